{{/* Keys of a worker that the chart sets, and what to use in their place. */}}
{{- define "ottla.connect.owned" -}}
bootstrap.servers: the release
listeners: connect.port
ottla.metrics.listener: ports.metrics
ottla.ingest.listeners: connect.httpSource
ottla.ingest.memory.bytes: connect.resources.limits.memory
rest.advertised.host.name: the pod's address
offset.storage.file.filename: the brokers keep offsets
ottla.connect.spool.dir: connect.spoolSize
ottla.connect.spool.bytes: connect.spoolSize
ottla.connect.state.dir: connect.state
ottla.connect.state.bytes: connect.state.size
ottla.connect.memory.bytes: connect.resources.limits.memory
{{- end -}}

{{/* Not empty if the workers are distributed. */}}
{{- define "ottla.connect.distributed" -}}
{{- if eq (dig "mode" "standalone" .Values.connect) "distributed" }}true{{ end -}}
{{- end -}}

{{/* The size of a worker's volume for the state of rules. Reused values of an earlier chart have none. */}}
{{- define "ottla.connect.stateSize" -}}
{{- include "ottla.text" (dict "name" "connect.state.size" "value" ((.Values.connect.state).size | default "10Gi")) -}}
{{- end -}}

{{/* The workers' port for HTTP sources, or nothing if it is disabled. */}}
{{- define "ottla.connect.ingestPort" -}}
{{- with .Values.connect.httpSource }}{{ if .enabled }}
{{- $port := .port | default 8084 | int }}
{{- if has $port (list (int $.Values.connect.port) (int $.Values.ports.metrics)) }}
{{- fail "connect.httpSource.port: must differ from connect.port and ports.metrics" }}
{{- end }}
{{- $port }}
{{- end }}{{ end -}}
{{- end -}}

{{/* The settings of a distributed worker that connect.config can override. */}}
{{- define "ottla.connect.defaults" -}}
group.id: ottla-connect
{{- range list "config" "offset" "status" }}
{{ . }}.storage.topic: ottla-connect-{{ . }}
{{ . }}.storage.replication.factor: -1
{{- end }}
{{- /* Sinks store nothing in the offset topic. */}}
offset.storage.partitions: 1
{{- /* Connectors created through REST can use only the listed providers. These expose the Secrets given to connectors. */}}
{{- if not (hasKey (.Values.connect.config | default dict) "config.providers") }}
config.providers: env,directory,file
config.providers.env.class: org.apache.kafka.common.config.provider.EnvVarConfigProvider
config.providers.env.param.allowlist.pattern: "^({{ .Values.connect.secretVariables | default dict | keys | sortAlpha | join "|" }})$"
{{- range list "directory" "file" }}
config.providers.{{ . }}.class: org.apache.kafka.common.config.provider.{{ title . }}ConfigProvider
config.providers.{{ . }}.param.allowed.paths: /etc/ottla-connect/secrets
{{- end }}
{{- end }}
{{- end -}}

{{- define "ottla.connect.scheme" -}}
{{- if (include "ottla.security" . | fromJson).logsIn }}https{{ else }}http{{ end -}}
{{- end -}}

{{/* The settings of a secured worker that connect.config can override. */}}
{{- define "ottla.connect.security" -}}
{{ include "ottla.security.client" "ottla-connect" }}
{{ include "ottla.security.stores" "listeners.https." }}
{{- /* Workers forward requests to pod addresses, which no certificate lists. */}}
listeners.https.ssl.endpoint.identification.algorithm: ""
{{ include "ottla.security.restLogins" (list . "/etc/ottla-rest/users") }}
{{- end -}}

{{/* The volume with the users of the REST API, as JSON. */}}
{{- define "ottla.connect.restUsers" -}}
{{- $secret := dict "secretName" (include "ottla.security" . | fromJson).passwords "items" (list (dict "key" "rest-users" "path" "users")) -}}
{{- dict "name" "rest-users" "secret" $secret | toJson -}}
{{- end -}}

{{- define "ottla.connect.worker" -}}
{{- $limit := dig "limits" "memory" "" .Values.connect.resources | required "connect.resources.limits.memory: half of it is for open objects" -}}
{{- $config := dict -}}
{{- $security := include "ottla.security" . | fromJson -}}
bootstrap.servers={{ include "ottla.bootstrap" . }}
listeners={{ include "ottla.connect.scheme" . }}://{{ .Values.listenAddress }}:{{ int .Values.connect.port }}
ottla.metrics.listener={{ .Values.listenAddress }}:{{ int .Values.ports.metrics }}
{{- if include "ottla.connect.distributed" . }}
{{- $config = include "ottla.connect.defaults" . | fromYaml }}
{{- else }}
offset.storage.file.filename=/var/lib/ottla-connect/offsets
{{- end }}
ottla.connect.spool.dir=/var/lib/ottla-connect/spool
{{- /* A pod whose volume is larger than its limit is evicted. */}}
ottla.connect.spool.bytes={{ include "ottla.share" (dict "of" .Values.connect.spoolSize "percent" 90) }}
ottla.connect.state.dir=/var/lib/ottla-state
{{- if not (.Values.connect.state).persistent }}
{{- /* Compactions write beyond this. */}}
ottla.connect.state.bytes={{ include "ottla.share" (dict "of" (include "ottla.connect.stateSize" .) "percent" 80) }}
{{- end }}
ottla.connect.memory.bytes={{ include "ottla.share" (dict "of" $limit "percent" 50) }}
{{- with include "ottla.connect.ingestPort" . }}
ottla.ingest.listeners={{ include "ottla.connect.scheme" $ }}://{{ $.Values.listenAddress }}:{{ . }}
ottla.ingest.memory.bytes={{ include "ottla.share" (dict "of" $limit "percent" 25) | int64 | max 33554432 }}
{{- end }}
{{- if $security.logsIn }}{{ $_ := merge $config (include "ottla.connect.security" . | fromYaml) }}{{ end }}
{{- $owned := fromYaml (include "ottla.connect.owned" .) -}}
{{- range $key, $value := .Values.connect.config }}
{{- if hasKey $owned $key }}{{ fail (printf "connect.config.%s: the chart sets it, from %s" $key (get $owned $key)) }}{{ end }}
{{- $_ := set $config $key $value }}
{{- end }}
{{- range $key, $value := $config }}
{{ $key }}={{ include "ottla.property" (dict "name" (printf "connect.config.%s" $key) "value" $value) }}
{{- end }}
{{ end -}}

{{/* A connector's file, as the REST API takes it. The worker ignores the marker, which files/apply-connectors.bash looks for.
The marker includes the name, so that a copy made through the REST API does not belong to the chart. */}}
{{- define "ottla.connect.connector" -}}
{{- $config := dict -}}
{{- range $key, $value := .config -}}
{{- $_ := set $config $key (include "ottla.text" (dict "name" (printf "connect.connectors.%s.%s" $.name $key) "value" $value)) -}}
{{- end -}}
{{- if .isMarked }}{{ $_ := set $config "_managed.by" (print "helm:" .name) }}{{ end -}}
{{ dict "name" .name "config" $config | toPrettyJson }}
{{- end -}}

{{/* The workers' pod template, before ottla.pod completes it. */}}
{{- define "ottla.connect.pod" -}}
{{- $connect := .Values.connect -}}
{{- $isDistributed := include "ottla.connect.distributed" . -}}
{{- $files := $connect.connectorFiles | default list | uniq -}}
{{- $security := include "ottla.security" . | fromJson -}}
{{- $sleep := ternary 0 (int .Values.shutdown.sleepSeconds) (empty (include "ottla.connect.ingestPort" .)) -}}
{{- $probe := printf "{ path: /health, port: rest%s }" (ternary ", scheme: HTTPS" "" (not (not $security.logsIn))) -}}
{{- $texts := dict "worker.properties" (include "ottla.connect.worker" .) -}}
{{- range $name, $config := ternary $connect.connectors dict (empty $isDistributed) -}}
{{- $_ := set $texts (printf "connector-%s.json" $name) (include "ottla.connect.connector" (dict "name" $name "config" $config)) -}}
{{- end -}}
{{- $resources := include "ottla.resources" (dict "name" "connect.resources" "resources" $connect.resources "defaults" (dict "cpu" "250m" "memory" "1Gi")) -}}
{{- /* Linux limits a variable to 128 KiB. */ -}}
{{- $fits := lt (toJson $texts | len) 131072 -}}
metadata:
  {{- if $isDistributed }}
  labels: { ottla/connect-mode: distributed }
  {{- end }}
  annotations: { checksum/files: {{ toJson $texts | sha256sum | quote }} }
spec:
  serviceAccountName: {{ include "ottla.serviceAccount" (dict "root" . "part" "connect") | quote }}
  automountServiceAccountToken: {{ $connect.serviceAccount.automountServiceAccountToken | default false }}
  # It closes its objects, commits, and leaves its groups.
  terminationGracePeriodSeconds: {{ add $sleep (int $connect.graceSeconds) }}
  {{- /* Never more than preferred: an upgrade starts one more worker before it ends another. */}}
  {{- $nodes := ternary "none" "preferred" (eq .Values.spread.nodes "none") }}
  {{- $zones := ternary "none" "ScheduleAnyway" (eq .Values.spread.zones "none") }}
  {{- include "ottla.spread" (dict "root" . "part" "connect" "nodes" $nodes "zones" $zones) | nindent 2 }}
  {{- $isGuarded := and $security.logsIn (include "ottla.security.assumesNoServiceAcls" .) }}
  {{- if or $fits $isGuarded }}
  initContainers:
    {{- if $fits }}
    - {{ include "ottla.filesContainer" (dict "root" . "volume" "release" "files" $texts "resources" $resources) }}
    {{- end }}
    {{- if $isGuarded }}
    - {{ include "ottla.security.serviceAclsGuard" (dict "root" . "resources" $resources) }}
    {{- end }}
  {{- end }}
  containers:
    - name: connect
      command: [/usr/bin/ottla]
      args:
        - connect-{{ if $isDistributed }}distributed{{ else }}standalone{{ end }}
        - /etc/ottla-connect/release/worker.properties
        {{- if not $isDistributed }}
        {{- range $name, $_ := $connect.connectors }}
        - /etc/ottla-connect/release/connector-{{ $name }}.json
        {{- end }}
        {{- range $files }}
        - {{ printf "/etc/ottla-connect/files/%s/%s" .name .key | quote }}
        {{- end }}
        {{- end }}
      env:
        {{- range list "POD_IP" "CONNECT_REST_ADVERTISED_HOST_NAME" }}
        - name: {{ . }}
          valueFrom: { fieldRef: { fieldPath: status.podIP } }
        {{- end }}
        {{- if $security.logsIn }}
        - {{ include "ottla.security.variable" (dict "name" "CONNECT_SASL_PASSWORD" "secret" $security.passwords "key" "connect-password") }}
        {{- end }}
        {{- range $name, $from := $connect.secretVariables }}
        - name: {{ $name | quote }}
          valueFrom: { secretKeyRef: {{ toJson $from }} }
        {{- end }}
        {{- with $connect.logLevels }}
        - name: RUST_LOG
          value: {{ . | quote }}
        {{- end }}
      ports:
        - { name: rest, containerPort: {{ int $connect.port }} }
        - { name: metrics, containerPort: {{ int .Values.ports.metrics }} }
        {{- with include "ottla.connect.ingestPort" . }}
        - { name: ingest, containerPort: {{ . }} }
        {{- end }}
      # Answered once a standalone worker has started its connectors, or a distributed one has read its topics.
      startupProbe:
        httpGet: {{ $probe }}
        periodSeconds: 5
        timeoutSeconds: 3
        failureThreshold: 24
      livenessProbe:
        httpGet: {{ $probe }}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
        # What hangs does not end by itself.
        terminationGracePeriodSeconds: {{ add $sleep 10 }}
      readinessProbe:
        httpGet: {{ $probe }}
        periodSeconds: 5
        timeoutSeconds: 3
        failureThreshold: 2
      {{- if $sleep }}
      lifecycle:
        # HTTP sources keep answering until the Service sends new connections to other workers.
        preStop: { sleep: { seconds: {{ $sleep }} } }
      {{- end }}
      resources: {{ $resources }}
      volumeMounts:
        - { name: release, mountPath: /etc/ottla-connect/release, readOnly: true }
        {{- range $files }}
        - { name: file-{{ printf "%s/%s" .name .key | sha256sum | trunc 16 }}, mountPath: {{ printf "/etc/ottla-connect/files/%s/%s" .name .key | quote }}, subPath: {{ .key | quote }}, readOnly: true }
        {{- end }}
        {{- range $connect.secrets }}
        - { name: secret-{{ . | sha256sum | trunc 16 }}, mountPath: {{ printf "/etc/ottla-connect/secrets/%s" . | quote }}, readOnly: true }
        {{- end }}
        - { name: spool, mountPath: /var/lib/ottla-connect }
        - { name: rule-state, mountPath: /var/lib/ottla-state }
        {{- if $security.logsIn }}
        - { name: tls, mountPath: /etc/ottla-tls, readOnly: true }
        {{- if $security.hasUserFiles }}
        - { name: rest-users, mountPath: /etc/ottla-rest, readOnly: true }
        {{- end }}
        {{- end }}
  volumes:
    {{- if $security.logsIn }}
    - name: tls
      secret: { secretName: {{ $security.connectTls | quote }} }
    {{- if $security.hasUserFiles }}
    - {{ include "ottla.connect.restUsers" . }}
    {{- end }}
    {{- end }}
    {{- if $fits }}
    - {{ include "ottla.configVolume" "release" }}
    {{- else }}
    - { name: release, configMap: { name: {{ include "ottla.connect.fullname" . }} } }
    {{- end }}
    {{- range $files }}
    - name: file-{{ printf "%s/%s" .name .key | sha256sum | trunc 16 }}
      configMap: { name: {{ .name | quote }}, items: [{ key: {{ .key | quote }}, path: {{ .key | quote }} }] }
    {{- end }}
    {{- range $connect.secrets }}
    - name: secret-{{ . | sha256sum | trunc 16 }}
      secret: { secretName: {{ . | quote }} }
    {{- end }}
    - name: spool
      emptyDir: { sizeLimit: {{ include "ottla.text" (dict "name" "connect.spoolSize" "value" $connect.spoolSize) | quote }} }
    {{- if not ($connect.state).persistent }}
    - name: rule-state
      emptyDir: { sizeLimit: {{ include "ottla.connect.stateSize" . | quote }} }
    {{- end }}
{{- end -}}
