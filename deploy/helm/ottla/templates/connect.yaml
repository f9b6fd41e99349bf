{{- if .Values.connect.enabled }}
{{- $connect := .Values.connect }}
{{- $security := include "ottla.security" . | fromJson }}
{{- $isDistributed := not (empty (include "ottla.connect.distributed" .)) }}
{{- $isPersistent := ($connect.state).persistent | default false }}
{{- if not (or $isDistributed $connect.connectors $connect.connectorFiles) }}
{{- fail "connect.connectors: no connectors are configured; set this or connect.connectorFiles, or set connect.mode to distributed" }}
{{- end }}
{{- if and $isDistributed $connect.connectorFiles }}
{{- fail "connect.connectorFiles: distributed workers read no connector files; move these connectors to connect.connectors, or create them through the REST API" }}
{{- end }}
# For the job that applies the connectors, and for workers that do not have these files in their template.
apiVersion: v1
kind: ConfigMap
{{ include "ottla.metadata" (dict "root" . "part" "connect") }}
data:
  worker.properties: |
    {{- include "ottla.connect.worker" . | trim | nindent 4 }}
  {{- range $name, $config := $connect.connectors }}
  connector-{{ $name }}.json: |
    {{- include "ottla.connect.connector" (dict "name" $name "config" $config "isMarked" $isDistributed) | nindent 4 }}
  {{- end }}
---
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $isPersistent }}
{{ include "ottla.metadata" (dict "root" . "part" "connect") }}
spec:
  {{- if not $connect.autoscaling.enabled }}
  replicas: {{ int $connect.replicas }}
  {{- end }}
  {{- if $isPersistent }}
  serviceName: {{ include "ottla.connect.fullname" . }}
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  # The volumes hold only copies of changelog topics.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Delete, whenScaled: Delete }
  # Immutable, so common labels and annotations do not apply.
  volumeClaimTemplates:
    - metadata:
        name: rule-state
        labels: {{- include "ottla.connect.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $connect.state.storageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources: { requests: { storage: {{ include "ottla.connect.stateSize" . | quote }} } }
  {{- else }}
  # A worker that does not start leaves the one before it at work.
  strategy: { type: RollingUpdate, rollingUpdate: { maxUnavailable: 0, maxSurge: 1 } }
  {{- end }}
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "ottla.connect.selector" . | nindent 6 }}
  template: {{- include "ottla.pod" (dict "root" . "part" "connect" "pod" (include "ottla.connect.pod" .)) | nindent 4 }}
{{- with $connect.autoscaling }}
{{- if .enabled }}
{{- if lt (int .maxReplicas) (int $connect.replicas) }}
{{- fail "connect.autoscaling.maxReplicas: must be at least connect.replicas" }}
{{- end }}
{{- $groups := .groups | default list }}
{{- range $name, $config := $connect.connectors }}
{{- /* KEDA takes every record of every topic for the lag of a group that has no offsets, so only real groups are listed. */}}
{{- if not (contains "HttpSource" (get $config "connector.class")) }}
{{- $groups = append $groups (get $config "consumer.override.group.id" | default (printf "connect-%s" $name)) }}
{{- end }}
{{- end }}
{{- if not $groups }}
{{- fail "connect.autoscaling.groups: list the consumer groups (connect-NAME) whose lag adds workers" }}
{{- end }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
{{ include "ottla.metadata" (dict "root" $ "part" "connect") }}
spec:
  scaleTargetRef: { {{ if $isPersistent }}kind: StatefulSet, {{ end }}name: {{ include "ottla.connect.fullname" $ }} }
  minReplicaCount: {{ int $connect.replicas }}
  maxReplicaCount: {{ int .maxReplicas }}
  triggers:
    {{- range $groups }}
    # Of all topics of the group; never more workers than it has partitions.
    - type: kafka
      metadata:
        bootstrapServers: {{ include "ottla.bootstrap" $ }}
        consumerGroup: {{ . | quote }}
        lagThreshold: {{ int64 $connect.autoscaling.lagRecords | toString | quote }}
        offsetResetPolicy: earliest
        {{- if $security.logsIn }}
        tls: enable
        sasl: scram_sha512
      authenticationRef: { name: {{ include "ottla.connect.fullname" $ }} }
        {{- end }}
    {{- end }}
{{- if $security.logsIn }}
---
apiVersion: v1
kind: Secret
{{ include "ottla.metadata" (dict "root" $ "part" "connect" "suffix" "-keda") }}
data: { username: {{ b64enc "ottla-connect" }} }
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
{{ include "ottla.metadata" (dict "root" $ "part" "connect") }}
spec:
  secretTargetRef:
    - { parameter: username, name: {{ include "ottla.connect.fullname" $ }}-keda, key: username }
    - { parameter: password, name: {{ $security.passwords | quote }}, key: connect-password }
    - { parameter: ca, name: {{ $security.tls | quote }}, key: ca.crt }
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.podDisruptionBudget.enabled (or $connect.autoscaling.enabled (gt (int $connect.replicas) 1)) }}
---
{{ include "ottla.budgetOfDisruption" (dict "root" . "part" "connect" "maxUnavailable" 1) }}
{{- end }}
---
# Its REST API and its metrics.
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" . "part" "connect" "labels" ($connect.service).labels "annotations" ($connect.service).annotations) }}
spec:
  selector: {{- include "ottla.connect.selector" . | nindent 4 }}
  ports:
    - { name: rest, port: {{ int $connect.port }}, targetPort: rest, appProtocol: {{ include "ottla.connect.scheme" . }} }
    - { name: metrics, port: {{ int .Values.ports.metrics }}, targetPort: metrics }
{{- $ingestPort := include "ottla.connect.ingestPort" . }}
{{- if $ingestPort }}
{{- $service := $connect.httpSource.service | default dict }}
---
# HTTP sources have their own Service, so that exposing them does not expose the REST API.
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" . "part" "connect" "suffix" "-ingest" "labels" $service.labels "annotations" $service.annotations) }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector: {{- include "ottla.connect.selector" . | nindent 4 }}
  ports:
    - { name: ingest, port: {{ $service.port | default 8084 | int }}, targetPort: ingest, appProtocol: {{ include "ottla.connect.scheme" . }} }
{{- end }}
{{- if $connect.serviceAccount.create }}
---
{{ include "ottla.serviceAccountObject" (dict "root" . "part" "connect" "account" $connect.serviceAccount) }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Out to wherever sinks are, in to the REST API, and to metrics as with brokers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "ottla.metadata" (dict "root" . "part" "connect") }}
spec:
  podSelector:
    matchLabels: {{- include "ottla.connect.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: rest }]
      {{- if $connect.clients }}
      from: {{- toYaml $connect.clients | nindent 8 }}
      {{- else }}
      from: [{ podSelector: {} }]
      {{- end }}
    {{- if $isDistributed }}
    # Workers forward requests to each other, and a job applies the connectors.
    - ports: [{ port: rest }]
      from:
        {{- range $part := list "connect" "admin" }}
        - podSelector: { matchLabels: {{ include "ottla.part.selector" (dict "root" $ "part" $part) | fromYaml | toJson }} }
        {{- end }}
    {{- end }}
    {{- if $ingestPort }}
    - ports: [{ port: ingest }]
      {{- with $connect.httpSource.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- else }}
      from: [{ podSelector: {} }]
      {{- end }}
    {{- end }}
    {{- include "ottla.console.ingress" (list . "rest") }}
    {{- with .Values.networkPolicy.extraIngress }}{{ toYaml . | nindent 4 }}{{ end }}
    - ports: [{ port: metrics }]
      {{- with .Values.networkPolicy.metrics }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
