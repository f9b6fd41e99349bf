{{- if include "ottla.security" . | fromJson }}
{{- $file := dict }}
{{- $env := list }}
{{- range $name, $user := include "ottla.security.users" . | fromJson }}
{{- $entry := dict "deleted" true }}
{{- if not $user.deleted }}
{{- $variable := printf "PASSWORD_%d" (len $env) }}
{{- $entry = dict "passwordVariable" $variable "acls" ($user.acls | default list) }}
{{- $env = append $env (dict "name" $variable "valueFrom" (dict "secretKeyRef" $user.passwordSecret)) }}
{{- end }}
{{- $_ := set $file $name $entry }}
{{- end }}
{{- /* Kept, because the users and their rights stay on the volumes, and a reinstall must know them as an upgrade does. */}}
apiVersion: v1
kind: ConfigMap
{{ include "ottla.metadata" (dict "root" . "part" "" "suffix" "-access" "annotations" (dict "helm.sh/resource-policy" "keep")) }}
data:
  {{- if include "ottla.security.serviceAcls" . }}
  service-acls: "true"
  {{- else if include "ottla.security.inheritsNoServiceAcls" . }}
  no-service-acls: "true"
  {{- end }}
  users.json: |
    {{- dict "users" $file | toPrettyJson | nindent 4 }}
  node.properties: |
    {{- range $key, $value := include "ottla.security.client" "ottla-node" | fromYaml }}
    {{ $key }}={{ $value }}
    {{- end }}
    sasl.password=${chart:NODE_PASSWORD}
    config.providers=chart
    config.providers.chart.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
---
{{- $args := list "access" "apply" "/etc/ottla-access/users.json" "--timeout-seconds" (.Values.security.applyTimeoutSeconds | default 1800 | int | toString) }}
{{- $job := dict "root" . "container" (dict "command" (list "/usr/bin/ottla") "args" $args "env" $env) }}
{{- include "ottla.security.asNode" $job }}
{{- $pod := include "ottla.hookPod" $job }}
{{- /* A Job is immutable, so each revision has its own. It is no hook: with --wait, Helm would run a hook only after the Connect
workers are ready, and they need their user first. */}}
apiVersion: batch/v1
kind: Job
{{ include "ottla.metadata" (dict "root" . "part" "admin" "name" (printf "%s-access-%s" (include "ottla.fullname" .) (list $pod $file .Release.Revision | toJson | sha256sum | trunc 8))) }}
spec:
  backoffLimit: 2
  template: {{- $pod | nindent 4 }}
{{- end }}
