{{- if .Values.connect.enabled }}
{{- $connect := .Values.connect }}
{{- if not (or $connect.connectors $connect.connectorFiles) }}
{{- fail "connect.connectors: no connectors are configured; set this or connect.connectorFiles" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ottla.connect.fullname" . }}
  labels: {{- include "ottla.connect.labels" . | nindent 4 }}
data:
  worker.properties: |
    {{- include "ottla.connect.worker" . | trim | nindent 4 }}
  {{- range $name, $config := $connect.connectors }}
  connector-{{ $name }}.json: |
    {{- include "ottla.connect.connector" (dict "name" $name "config" $config) | nindent 4 }}
  {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "ottla.connect.fullname" . }}
  labels: {{- include "ottla.connect.labels" . | nindent 4 }}
spec:
  {{- if not $connect.autoscaling.enabled }}
  replicas: {{ int $connect.replicas }}
  {{- end }}
  # A worker that does not start leaves the one before it at work.
  strategy: { type: RollingUpdate, rollingUpdate: { maxUnavailable: 0, maxSurge: 1 } }
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "ottla.connect.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ottla.connect.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        # A worker reads its files at its start: a change rolls the pods.
        checksum/worker: {{ include "ottla.connect.worker" . | sha256sum }}
        checksum/connectors: {{ $connect.connectors | toJson | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "ottla.connect.serviceAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # It closes its objects, commits, and leaves its groups.
      terminationGracePeriodSeconds: {{ int $connect.graceSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- /* Never more than preferred: an upgrade starts one more worker before it ends another. */}}
      {{- $nodes := ternary "none" "preferred" (eq .Values.spread.nodes "none") }}
      {{- $zones := ternary "none" "ScheduleAnyway" (eq .Values.spread.zones "none") }}
      {{- with include "ottla.spread" (dict "root" . "part" "connect" "nodes" $nodes "zones" $zones) | trim }}
      {{- . | nindent 6 }}
      {{- end }}
      containers:
        - name: connect
          image: {{ include "ottla.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/bin/ottla]
          args:
            - connect-standalone
            - /etc/ottla-connect/release/worker.properties
            {{- range $name, $_ := $connect.connectors }}
            - /etc/ottla-connect/release/connector-{{ $name }}.json
            {{- end }}
            {{- range $connect.connectorFiles }}
            - /etc/ottla-connect/files/{{ .name }}/{{ .key }}
            {{- end }}
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            {{- range $name, $from := $connect.secretVariables }}
            - name: {{ $name }}
              valueFrom: { secretKeyRef: { name: {{ $from.name | quote }}, key: {{ $from.key | quote }} } }
            {{- end }}
            {{- with $connect.logLevels }}
            - name: RUST_LOG
              value: {{ . | quote }}
            {{- end }}
          ports:
            - { name: rest, containerPort: {{ int $connect.port }} }
            - { name: metrics, containerPort: {{ int .Values.ports.metrics }} }
          # Answered once every connector has been started.
          startupProbe:
            httpGet: { path: /health, port: rest }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 24
          livenessProbe:
            httpGet: { path: /health, port: rest }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # What hangs does not end by itself.
            terminationGracePeriodSeconds: 10
          readinessProbe:
            httpGet: { path: /health, port: rest }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          resources: {{- toYaml $connect.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - { name: release, mountPath: /etc/ottla-connect/release, readOnly: true }
            {{- range $connect.connectorFiles | uniq }}
            - { name: file-{{ printf "%s/%s" .name .key | sha256sum | trunc 16 }}, mountPath: {{ printf "/etc/ottla-connect/files/%s/%s" .name .key | quote }}, subPath: {{ .key | quote }}, readOnly: true }
            {{- end }}
            {{- range $connect.secrets }}
            - { name: secret-{{ . | sha256sum | trunc 16 }}, mountPath: {{ printf "/etc/ottla-connect/secrets/%s" . | quote }}, readOnly: true }
            {{- end }}
            - { name: spool, mountPath: /var/lib/ottla-connect }
      volumes:
        - name: release
          configMap: { name: {{ include "ottla.connect.fullname" . }} }
        {{- range $connect.connectorFiles | uniq }}
        - name: file-{{ printf "%s/%s" .name .key | sha256sum | trunc 16 }}
          configMap: { name: {{ .name | quote }}, items: [{ key: {{ .key | quote }}, path: {{ .key | quote }} }] }
        {{- end }}
        {{- range $connect.secrets }}
        - name: secret-{{ . | sha256sum | trunc 16 }}
          secret: { secretName: {{ . | quote }} }
        {{- end }}
        - name: spool
          emptyDir: { sizeLimit: {{ $connect.spoolSize | quote }} }
{{- with $connect.autoscaling }}
{{- if .enabled }}
{{- if lt (int .maxReplicas) (int $connect.replicas) }}
{{- fail "connect.autoscaling.maxReplicas: must be at least connect.replicas" }}
{{- end }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ include "ottla.connect.fullname" $ }}
  labels: {{- include "ottla.connect.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: { name: {{ include "ottla.connect.fullname" $ }} }
  minReplicaCount: {{ int $connect.replicas }}
  maxReplicaCount: {{ int .maxReplicas }}
  triggers:
    {{- $groups := .groups }}
    {{- range $name, $_ := $connect.connectors }}{{ $groups = append $groups (printf "connect-%s" $name) }}{{ end }}
    {{- range $groups }}
    # Of all topics of the group; never more workers than it has partitions.
    - type: kafka
      metadata:
        bootstrapServers: {{ include "ottla.bootstrap" $ }}
        consumerGroup: {{ . | quote }}
        lagThreshold: {{ int64 $connect.autoscaling.lagRecords | toString | quote }}
        offsetResetPolicy: earliest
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
metadata:
  name: {{ include "ottla.connect.fullname" . }}
  labels: {{- include "ottla.connect.labels" . | nindent 4 }}
spec:
  selector: {{- include "ottla.connect.selector" . | nindent 4 }}
  ports:
    - { name: rest, port: {{ int $connect.port }}, targetPort: rest, appProtocol: http }
    - { name: metrics, port: {{ int .Values.ports.metrics }}, targetPort: metrics }
{{- if $connect.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "ottla.connect.serviceAccount" . }}
  labels: {{- include "ottla.connect.labels" . | nindent 4 }}
  {{- with $connect.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# Out to wherever sinks are, in to the REST API, and to metrics as with brokers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "ottla.connect.fullname" . }}
  labels: {{- include "ottla.connect.labels" . | nindent 4 }}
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
    - ports: [{ port: metrics }]
      {{- with .Values.networkPolicy.metrics }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
