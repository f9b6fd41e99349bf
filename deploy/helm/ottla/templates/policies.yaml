{{- if .Values.serviceAccount.create }}
{{ include "ottla.serviceAccountObject" (dict "root" . "part" "" "account" .Values.serviceAccount) }}
{{- end }}
{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.replicas) 1) }}
---
# A group of three replicas keeps its majority with one gone, however many brokers there are.
{{ include "ottla.budgetOfDisruption" (dict "root" . "part" "") }}
{{- end }}
{{- if and .Values.podDisruptionBudget.enabled .Values.controllers.separate (gt (int .Values.controllers.replicas) 1) }}
---
# Of five, too: while three become five, three vote.
{{ include "ottla.budgetOfDisruption" (dict "root" . "part" "controller") }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Brokers and controllers, wherever those run: a pod without the port of a rule is not meant by it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "ottla.metadata" (dict "root" . "part" "") }}
spec:
  podSelector: {{- include "ottla.nodes" . | nindent 4 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{ port: kafka }{{ if include "ottla.registry.port" . }}, { port: registry }{{ end }}]
      {{- with .Values.networkPolicy.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    # Connect workers, the jobs that drain brokers or apply links, and the test pod.
    - ports: [{ port: kafka }{{ if include "ottla.registry.port" . }}, { port: registry }{{ end }}]
      from:
        {{- range $part := list "connect" "admin" }}
        - podSelector: { matchLabels: {{ include "ottla.part.selector" (dict "root" $ "part" $part) | fromYaml | toJson }} }
        {{- end }}
    {{- if and (include "ottla.security" . | fromJson) (include "ottla.interBroker.port" .) }}
    # The jobs that create users and drain brokers log in as a node.
    - ports: [{ port: internal }]
      from: [{ podSelector: { matchLabels: {{ include "ottla.part.selector" (dict "root" . "part" "admin") | fromYaml | toJson }} } }]
    {{- end }}
    {{- if .Values.externalAccess.enabled }}
    - ports: [{ port: external }]
      from:
        {{- range .Values.externalAccess.sourceRanges }}
        - ipBlock: { cidr: {{ . | quote }} }
        {{- end }}
    {{- end }}
    - ports: [{ port: metrics }]
      {{- with .Values.networkPolicy.metrics }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{ port: kafka }, { port: controller }, { port: metrics }{{ if include "ottla.interBroker.port" . }}, { port: internal }{{ end }}]
      from: [{ podSelector: {{ include "ottla.nodes" . | fromYaml | toJson }} }]
    {{- include "ottla.console.ingress" (list . "kafka" "metrics" (and (include "ottla.registry.port" .) "registry")) }}
    {{- with .Values.networkPolicy.extraIngress }}{{ toYaml . | nindent 4 }}{{ end }}
  egress:
    - ports: [{ port: {{ int .Values.ports.kafka }} }, { port: {{ int .Values.ports.controller }} }, { port: {{ int .Values.ports.metrics }} }{{ with include "ottla.interBroker.port" . }}, { port: {{ . }} }{{ end }}]
      to: [{ podSelector: {{ include "ottla.nodes" . | fromYaml | toJson }} }]
    {{- if gt (int .Values.replicas) 1 }}
    # The Service of the members, for network plugins that filter before they translate addresses, such as Amazon's.
    - ports: [{ port: {{ sub (include "ottla.members.port" .) 1 }}, endPort: {{ add (include "ottla.members.port" .) .Values.replicas -1 }} }]
    {{- end }}
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
    {{- if (.Values.tieredStorage).enabled }}{{ include "ottla.tiering.egress" .Values.tieredStorage | nindent 4 }}{{ end }}
    {{- range .Values.links }}{{ with . }}{{ include "ottla.link.egress" . | nindent 4 }}{{ end }}{{ end }}
    {{- with .Values.networkPolicy.extraEgress }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
{{- define "ottla.link.egress" -}}
{{- $ports := list -}}
{{- range splitList "," .source }}{{ $ports = append $ports (dict "port" (regexFind "[0-9]+$" . | atoi)) }}{{ end -}}
- ports: {{ uniq $ports | toJson }}
  {{- with .destinations }}
  to: {{ toJson . }}
  {{- end }}
{{- end -}}
{{- define "ottla.serviceAccountObject" -}}
apiVersion: v1
kind: ServiceAccount
{{ include "ottla.metadata" (dict "root" .root "part" .part "name" (include "ottla.serviceAccount" .) "annotations" .account.annotations) }}
automountServiceAccountToken: {{ .account.automountServiceAccountToken | default false }}
{{- end -}}
{{- define "ottla.budgetOfDisruption" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "ottla.metadata" . }}
spec:
  maxUnavailable: 1
  # A pod that is not ready may still be a voter that others need: it goes only while enough of them are ready.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {{- include "ottla.part.selector" . | nindent 6 }}
{{- end -}}
