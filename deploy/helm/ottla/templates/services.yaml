# Names of the single pods. They must find each other before they can be ready.
{{- range $part := ternary (list "" "controller") (list "") .Values.controllers.separate }}
{{- $of := dict "root" $ "part" $part }}
---
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" $ "part" $part "suffix" "-headless") }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "ottla.part.selector" $of | nindent 4 }}
  ports:
    {{- if not $part }}
    - { name: kafka, port: {{ int $.Values.ports.kafka }}, targetPort: kafka, appProtocol: kafka.apache.org/protocol }
    {{- end }}
    {{- if or $part (not $.Values.controllers.separate) }}
    - { name: controller, port: {{ int $.Values.ports.controller }}, targetPort: controller }
    {{- end }}
    - { name: metrics, port: {{ int $.Values.ports.metrics }}, targetPort: metrics }
{{- end }}
---
# bootstrap.servers of clients.
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" . "part" "" "labels" .Values.service.labels "annotations" .Values.service.annotations) }}
spec:
  type: ClusterIP
  selector: {{- include "ottla.selector" . | nindent 4 }}
  ports:
    - { name: kafka, port: {{ int .Values.ports.kafka }}, targetPort: kafka, appProtocol: kafka.apache.org/protocol }
    {{- with include "ottla.registry.port" . }}
    - { name: registry, port: {{ . }}, targetPort: registry, appProtocol: {{ include "ottla.registry.scheme" $ }} }
    {{- end }}
---
# One port for each broker of `replicas`, by which a stopping broker learns whether it is being removed: files/stop.bash.
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" . "part" "" "suffix" "-members") }}
spec:
  type: ClusterIP
  publishNotReadyAddresses: true
  selector: {{- include "ottla.selector" . | nindent 4 }}
  ports:
    {{- range until (int .Values.replicas) }}
    - { name: broker-{{ . }}, port: {{ add (include "ottla.members.port" $) . }}, targetPort: metrics }
    {{- end }}
    # Last, because a network plugin that opens only the first port of each target would otherwise fake a removal.
    - { name: comparison, port: {{ sub (include "ottla.members.port" .) 1 }}, targetPort: metrics }
{{- if .Values.externalAccess.enabled }}
{{- $external := .Values.externalAccess }}
{{- range $i := until (int .Values.replicas) }}
{{- $port := include "ottla.externalPort" (dict "root" $ "index" $i) }}
---
{{ include "ottla.external.service" (dict "root" $ "index" $i "host" (replace "{index}" (toString $i) $external.host) "port" $port "annotations" (list $external.annotations)) }}
{{- end }}
{{- with ($external.bootstrap).host }}
{{- $port := include "ottla.external.bootstrapPort" $ }}
---
{{ include "ottla.external.service" (dict "root" $ "index" "bootstrap" "host" . "port" $port "annotations" (list $external.annotations $external.bootstrap.annotations)) }}
{{- end }}
{{- end }}
