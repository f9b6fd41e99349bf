{{- if dig "enabled" true (.Values.tests | default dict) }}
{{- $container := dict "command" (include "ottla.script" (dict "root" . "names" (list "rest" "produce-consume")) | fromJsonArray) }}
{{- $_ := set $container "env" (list (dict "name" "CONNECT_BOOTSTRAP_SERVERS" "value" (include "ottla.bootstrap" .))) }}
{{- $_ := set $container "volumeMounts" (list (dict "name" "tmp" "mountPath" "/tmp")) }}
{{- $hook := dict "root" . "container" $container "volumes" (list (dict "name" "tmp" "emptyDir" dict)) }}
{{- with include "ottla.security" . | fromJson }}
{{- $env := append $container.env (include "ottla.security.variable" (dict "name" "CONNECT_SASL_PASSWORD" "secret" .passwords "key" "admin-password") | fromJson) }}
{{- range $key, $value := include "ottla.security.client" "admin" | fromYaml }}
{{- $env = append $env (dict "name" (include "ottla.variable" $key | replace "KAFKA_" "CONNECT_") "value" $value) }}
{{- end }}
{{- $_ := set $container "env" $env }}
{{- include "ottla.security.trust" (dict "hook" $hook "secret" .tls) }}
{{- end }}
{{- $pod := include "ottla.hookPod" $hook | fromYaml }}
{{- /* The pod is kept until the next test, for `helm test --logs`. */}}
{{- $annotations := merge (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation") ($pod.metadata.annotations | default dict) }}
apiVersion: v1
kind: Pod
{{ include "ottla.metadata" (dict "root" . "part" "admin" "name" (printf "%s-test" (include "ottla.fullname" .)) "labels" $pod.metadata.labels "annotations" $annotations) }}
spec: {{- toYaml $pod.spec | nindent 2 }}
{{- end }}
