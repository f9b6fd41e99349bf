{{- /* Brokers that are to go are emptied first, and forgotten afterwards. Without an answer of the API server (`helm template`) there
are none: docs/operate/kubernetes.md#remove-brokers has the commands. */}}
{{- $leaving := untilStep (int .Values.replicas) (include "ottla.installed" . | fromYaml | dig "replicas" 0 | int) 1 }}
{{- if $leaving }}
{{- range $hook, $words := dict "pre-upgrade" (list "drain" "--all-or-nothing") "post-upgrade" (list "forget") }}
{{- $command := concat (list "broker") $words -}}
{{- $job := dict "root" $ "name" (first $words) "hooks" $hook "container" (dict "command" (list "/usr/bin/ottla") "args" $command) }}
{{- if (include "ottla.security" $ | fromJson).logsIn }}
{{- include "ottla.security.asNode" $job }}
{{- else }}
{{- $_ := set $job.container "args" (concat $command (list "--bootstrap-server" (include "ottla.bootstrap" $))) }}
{{- end }}
{{- $_ := set $job.container "args" (concat $job.container.args $leaving | toStrings) }}
---
{{ include "ottla.hookJob" $job }}
{{- end }}
{{- end }}
