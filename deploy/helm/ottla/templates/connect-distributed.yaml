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
{{- $env := list }}
{{- $host := printf "%s-distributed.%s.svc.%s" $full .Release.Namespace .Values.clusterDomain }}
{{- range $name, $value := dict "REST_HOST" $host "REST_PORT" (int $connect.port) "TIMEOUT_SECONDS" ($connect.applyTimeoutSeconds | default 240 | int) }}
{{- $env = append $env (dict "name" $name "value" (toString $value)) }}
{{- end }}
{{- $container := dict "command" (include "ottla.script" (dict "root" . "name" "apply-connectors.bash") | fromJsonArray) "env" $env }}
{{- $_ := set $container "volumeMounts" (list (dict "name" "release" "mountPath" "/etc/ottla-connect/release" "readOnly" true)) }}
{{- /* Without connectors, a first install has nothing to apply or delete. */}}
{{- $hooks := print (ternary "post-install," "" (not (empty $connect.connectors))) "post-upgrade,post-rollback" }}
{{- /* Helm stops at a failed hook. The weight lets the forget job run first, because a repeated upgrade would not run it. */}}
{{- $job := dict "root" . "name" "connectors" "hooks" $hooks "weight" 1 "container" $container "volumes" (list (dict "name" "release" "configMap" (dict "name" $full))) }}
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
