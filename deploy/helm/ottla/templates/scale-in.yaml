{{- /* A broker drains itself when it is removed: files/stop.bash. Where Helm can see the removal coming, these jobs also refuse an
impossible one before anything changes, and cover brokers that are down or run an earlier chart's pod. */}}
{{- $leaving := untilStep (int .Values.replicas) (include "ottla.installed" . | fromYaml | dig "replicas" 0 | int) 1 }}
{{- if $leaving }}
{{- range $hook, $words := dict "pre-upgrade" (list "drain" "--all-or-nothing") "post-upgrade" (list "forget") }}
{{- $job := dict "root" $ "name" (first $words) "hooks" $hook "container" (dict "command" (list "/usr/bin/ottla") "args" (prepend $words "broker")) }}
{{- include "ottla.hook.connect" $job }}
{{- $_ := set $job.container "args" (concat $job.container.args $leaving | toStrings) }}
---
{{ include "ottla.hookJob" $job }}
{{- end }}
{{- end }}
