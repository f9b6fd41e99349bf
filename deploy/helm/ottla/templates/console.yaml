{{- with $console := include "ottla.console" . | fromJson }}
{{- $part := dict "root" $ "part" "console" }}
{{- $selector := include "ottla.part.selector" $part | fromYaml | toJson }}
apiVersion: apps/v1
kind: Deployment
{{ include "ottla.metadata" $part }}
spec:
  # Sessions are kept in memory.
  replicas: 1
  selector: { matchLabels: {{ $selector }} }
  template: {{- include "ottla.pod" (dict "root" $ "part" "console" "pod" (include "ottla.console.pod" $)) | nindent 4 }}
{{- if .isExposed }}
---
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" $ "part" "console" "labels" (.service).labels "annotations" (.service).annotations) }}
spec:
  selector: {{ $selector }}
  ports:
    - { name: console, port: {{ int .port }}, targetPort: console, appProtocol: {{ .scheme }} }
{{- if $.Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "ottla.metadata" $part }}
spec:
  podSelector: { matchLabels: {{ $selector }} }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: console }]
      from: {{ .clients | default (list (dict "podSelector" dict)) | toJson }}
    {{- with $.Values.networkPolicy.extraIngress }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
{{- end }}
{{- end }}
