{{- if and .Values.connect.enabled (include "ottla.connect.distributed" .) }}
{{- $connect := .Values.connect }}
{{- $full := include "ottla.connect.fullname" . }}
# For the job below. While a release switches modes, the workers' main Service also reaches standalone workers, which would
# accept a connector and then lose it.
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" . "part" "connect" "suffix" "-distributed") }}
spec:
  selector:
    {{- include "ottla.connect.selector" . | nindent 4 }}
    ottla/connect-mode: distributed
  ports:
    - { name: rest, port: {{ int $connect.port }}, targetPort: rest, appProtocol: {{ include "ottla.connect.scheme" . }} }
{{- $host := printf "%s-distributed.%s.svc.%s" $full .Release.Namespace .Values.clusterDomain }}
{{- $env := include "ottla.variables" (dict "REST_HOST" $host "REST_PORT" (int $connect.port) "TIMEOUT_SECONDS" ($connect.applyTimeoutSeconds | default 240 | int)) | fromJsonArray }}
{{- $container := dict "command" (include "ottla.script" (dict "root" . "names" (list "rest" "apply-connectors")) | fromJsonArray) "env" $env }}
{{- $_ := set $container "volumeMounts" (list (dict "name" "release" "mountPath" "/etc/ottla-connect/release" "readOnly" true)) }}
{{- /* Without connectors, a first install has nothing to apply or delete. */}}
{{- $hooks := print (ternary "post-install," "" (not (empty $connect.connectors))) "post-upgrade,post-rollback" }}
{{- /* Helm stops at a failed hook. The weight lets the forget job run first, because a repeated upgrade would not run it. */}}
{{- $job := dict "root" . "name" "connectors" "hooks" $hooks "weight" 1 "container" $container "volumes" (list (dict "name" "release" "configMap" (dict "name" $full))) }}
{{- /* Makes kubectl report a job that is still busy with other connectors. */}}
{{- $_ := set $job "annotations" (dict "checksum/connectors" (toJson $connect.connectors | sha256sum)) }}
{{- $security := include "ottla.security" . | fromJson }}
{{- if $security.logsIn }}
{{- include "ottla.security.trust" (dict "hook" $job "secret" $security.connectTls) }}
{{- if $security.hasUserFiles }}
{{- include "ottla.hook.mount" (dict "hook" $job "path" "/etc/ottla-rest" "volume" (include "ottla.connect.restUsers" . | fromJson)) }}
{{- else }}
{{- $password := include "ottla.security.variable" (dict "name" "ADMIN_PASSWORD" "secret" $security.passwords "key" "admin-password") | fromJson }}
{{- $_ := set $container "env" (append $container.env $password) }}
{{- end }}
{{- end }}
---
{{ include "ottla.hookJob" $job }}
{{- end }}
