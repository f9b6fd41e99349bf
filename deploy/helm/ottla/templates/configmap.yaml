{{- include "ottla.check" . }}
# Each node's server.properties, for maintenance pods, the checks of an upgrade, and the pods of earlier charts that an upgrade has
# not replaced yet. Other pods have their files in their template.
apiVersion: v1
kind: ConfigMap
{{- /* Argo CD compares no hooks, so a change of the links alone would start no sync. */}}
{{- $links := ternary dict (dict "checksum/links" (toJson .Values.links | sha256sum)) (empty .Values.links) }}
{{ include "ottla.metadata" (dict "root" . "part" "" "annotations" $links) }}
data:
{{- if not .Values.repair }}
  # For files/members.bash. In the pod template, a new count would restart every broker.
  replicas: "{{ int .Values.replicas }}"
{{- end }}
{{- range $i := until (int .Values.replicas) }}
  {{ include "ottla.fullname" $ }}-{{ $i }}.properties: |
    {{- include "ottla.properties" (dict "root" $ "part" "" "index" $i) | trim | nindent 4 }}
{{- end }}
{{- if include "ottla.registry.port" . }}
  registry.properties: |
    {{- include "ottla.registry.properties" . | nindent 4 }}
{{- end }}
{{- if .Values.controllers.separate }}
{{- range $i := until (int .Values.controllers.replicas) }}
  {{ include "ottla.fullname" $ }}-controller-{{ $i }}.properties: |
    {{- include "ottla.properties" (dict "root" $ "part" "controller" "index" $i) | trim | nindent 4 }}
{{- end }}
{{- end }}
{{- if and (gt (int .Values.replicas) 1) (not (include "ottla.ephemeral" .)) (eq .Values.persistence.whenDeleted "Retain") }}
---
# Kept with the volumes, so that a reinstall with fewer brokers is refused.
apiVersion: v1
kind: ConfigMap
{{ include "ottla.metadata" (dict "root" . "part" "" "name" (include "ottla.members.record" .) "annotations" (dict "helm.sh/resource-policy" "keep")) }}
data: { replicas: "{{ int .Values.replicas }}" }
{{- end }}
