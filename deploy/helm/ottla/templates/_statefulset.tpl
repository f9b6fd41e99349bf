{{/* The StatefulSet of .part ("" or "controller") of .root, with .replicas, .resources (JSON) and volumes of .size. */}}
{{- define "ottla.statefulset" -}}
{{- $persistence := .root.Values.persistence -}}
{{- $isPersistent := not (include "ottla.ephemeral" .root) -}}
{{- $name := include "ottla.part.fullname" . -}}
{{- $pod := include "ottla.pod" (dict "root" .root "part" .part "pod" (include "ottla.nodePod" .)) -}}
{{- include "ottla.check.ready" (dict "root" .root "name" $name "template" (sha256sum $pod)) -}}
{{- $replicas := ternary (int .replicas) 0 (not .root.Values.maintenance) -}}
{{- $annotations := dict "checksum/template" (sha256sum $pod) -}}
{{- if (.root.Values.scaleGuard).enabled }}{{ $_ := set $annotations "ottla/replicas" (toString $replicas) }}{{ end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "ottla.metadata" (dict "root" .root "part" .part "annotations" $annotations) }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ $replicas }}
  # A majority must be up before any is ready. Upgrades still go one by one, and wait for readiness.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "ottla.part.selector" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  {{- if $isPersistent }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ $persistence.whenDeleted }}
    {{- /* Nothing drains a controller. */}}
    whenScaled: {{ if or .part .root.Values.maintenance }}Retain{{ else }}{{ $persistence.whenScaled }}{{ end }}
  # Immutable, so common labels and annotations do not apply.
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "ottla.part.selector" . | nindent 10 }}
        {{- with $persistence.annotations }}
        annotations: {{ include "ottla.strings" (list .) }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $persistence.storageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources: { requests: { storage: {{ include "ottla.text" (dict "name" "size" "value" .size) | quote }} } }
  {{- end }}
{{- end -}}

{{/* Its pod template, before ottla.pod completes it. */}}
{{- define "ottla.nodePod" -}}
{{- $part := . -}}
{{- $isBroker := eq .part "" -}}
{{- $security := include "ottla.security" .root | fromJson -}}
{{- $registryPort := and $isBroker (include "ottla.registry.port" .root) -}}
{{- $registryUsers := and $isBroker (include "ottla.registry.secured" .root) (include "ottla.security" .root | fromJson).hasUserFiles -}}
{{- $external := ternary (include "ottla.external.secrets" .root | fromJson) dict $isBroker -}}
{{- /* The pods below this index are controllers. */ -}}
{{- $controllers := ternary (include "ottla.combined" .root) 1000 $isBroker | int -}}
{{- /* Nothing here depends on the number of brokers, so adding one restarts no other. */ -}}
{{- $variables := dict "CLIENT" (include "ottla.client.properties" .) "CONTROLLERS" $controllers "FIRST_ID" (include "ottla.id" (dict "part" .part "index" 0)) -}}
{{- $_ := set $variables "FIRST_NODE_PORT" (ternary (int .root.Values.externalAccess.nodePort) 0 (and $isBroker .root.Values.externalAccess.enabled)) -}}
{{- $_ := set $variables "SECURITY" (include "ottla.security.stage" .root) -}}
{{- if $controllers }}{{ $_ := set $variables "CONTROLLER" (include "ottla.properties.template" (dict "root" .root "part" .part "isController" true)) }}{{ end -}}
{{- if $isBroker }}{{ $_ := set $variables "BROKER" (include "ottla.properties.template" (dict "root" .root "part" .part)) }}{{ end -}}
{{- if $registryPort }}{{ $_ := set $variables "REGISTRY" (include "ottla.registry.properties" .root) }}{{ end -}}
{{- $own := list -}}
{{- range (include "ottla.settings" . | fromJson).extraEnv }}{{ $own = append $own .name }}{{ end -}}
{{- with .root -}}
{{- $sleep := int .Values.shutdown.sleepSeconds -}}
{{- $members := list (printf "%s-members.%s.svc.%s." (include "ottla.fullname" .) .Release.Namespace .Values.clusterDomain) (include "ottla.members.port" .) -}}
{{- $count := dict "name" "REPLICAS" "valueFrom" (dict "configMapKeyRef" (dict "name" (include "ottla.fullname" .) "key" "replicas" "optional" true)) -}}
{{- $passwords := list -}}
{{- with $security -}}
{{- $passwords = append $passwords (include "ottla.security.variable" (dict "name" "NODE_PASSWORD" "secret" .passwords "key" "node-password") | fromJson) -}}
{{- $passwords = append $passwords (include "ottla.security.variable" (dict "name" "NODE_ALTERNATE_PASSWORD" "secret" .passwords "key" "node-alternate-password") | fromJson) -}}
{{- end -}}
{{- $drain := ternary (dig "drainSeconds" 21600 .Values.shutdown) 0 $isBroker | int -}}
spec:
  serviceAccountName: {{ include "ottla.serviceAccount" (dict "root" . "part" "") | quote }}
  automountServiceAccountToken: {{ .Values.serviceAccount.automountServiceAccountToken | default false }}
  terminationGracePeriodSeconds: {{ add $sleep $drain .Values.shutdown.waitSeconds .Values.shutdown.graceSeconds }}
  {{- include "ottla.spread" (dict "root" . "part" $part.part "nodes" .Values.spread.nodes "zones" .Values.spread.zones) | nindent 2 }}
  initContainers:
    - {{ include "ottla.configContainer" (dict "root" . "scripts" (list "members" "configure") "args" $members "variables" $variables "env" (prepend $passwords $count) "resources" $part.resources "mounts" (list (dict "name" "data" "mountPath" "/var/lib/ottla"))) }}
    {{- if and $isBroker (include "ottla.registry.secured" .) (include "ottla.security.assumesNoServiceAcls" .) }}
    - {{ include "ottla.security.serviceAclsGuard" $part }}
    {{- end }}
  containers:
    - name: ottla
      command: [/usr/bin/ottla]
      args: [server, /etc/ottla/$(POD_NAME).properties]
      env:
        - name: POD_NAME
          valueFrom: { fieldRef: { fieldPath: metadata.name } }
        {{- if not (or (has "OTTLA_PROFILE" $own) (has "XDG_CONFIG_HOME" $own)) }}
        # The `ottla` command then reads /etc/ottla/profiles/node.properties.
        - { name: OTTLA_PROFILE, value: node }
        - { name: XDG_CONFIG_HOME, value: /etc }
        {{- end }}
        {{- if and $isBroker .Values.rack.podLabel }}
        - name: KAFKA_BROKER_RACK
          valueFrom: { fieldRef: { fieldPath: {{ printf "metadata.labels['%s']" .Values.rack.podLabel | quote }} } }
        {{- end }}
        {{- range $passwords }}
        - {{ toJson . }}
        {{- end }}
        {{- with and (include "ottla.tiering.hasBucket" $part) .Values.tieredStorage.existingSecret }}
        {{- $secret := . }}
        {{- range $key, $entry := include "ottla.tiering.credentials" . | fromYaml }}
        - name: {{ include "ottla.variable" $key }}
          valueFrom: { secretKeyRef: {{ dict "name" $secret "key" $entry | toJson }} }
        {{- end }}
        {{- end }}
        {{- range $key, $from := .Values.configFromSecrets }}
        - name: {{ include "ottla.variable" $key }}
          valueFrom: { secretKeyRef: {{ toJson $from }} }
        {{- end }}
        {{- with .Values.logLevels }}
        - name: RUST_LOG
          value: {{ . | quote }}
        {{- end }}
      ports:
        {{- if $isBroker }}
        - { name: kafka, containerPort: {{ int .Values.ports.kafka }} }
        {{- end }}
        {{- if and $isBroker (include "ottla.interBroker.port" .) }}
        - { name: internal, containerPort: {{ include "ottla.interBroker.port" . }} }
        {{- end }}
        {{- if not (and $isBroker .Values.controllers.separate) }}
        - { name: controller, containerPort: {{ int .Values.ports.controller }} }
        {{- end }}
        {{- if and $isBroker .Values.externalAccess.enabled }}
        - { name: external, containerPort: {{ int .Values.ports.external }} }
        {{- end }}
        {{- with $registryPort }}
        - { name: registry, containerPort: {{ . }} }
        {{- end }}
        - { name: metrics, containerPort: {{ int .Values.ports.metrics }} }
      # Answered only once the database is open.
      startupProbe:
        httpGet: { path: /health/live, port: metrics }
        periodSeconds: 5
        timeoutSeconds: 3
        failureThreshold: {{ div (add (int .Values.startup.limitSeconds) 4) 5 }}
        terminationGracePeriodSeconds: {{ add $sleep .Values.shutdown.graceSeconds }}
      # Also fails once a member is offline after a storage failure. The minute until the restart lets a scrape see why.
      livenessProbe:
        httpGet: { path: /health/live, port: metrics }
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
        # What hangs does not end by itself: preStop, and a little more.
        terminationGracePeriodSeconds: {{ add $sleep 10 }}
      readinessProbe:
        httpGet: { path: /health/ready, port: metrics }
        periodSeconds: 5
        timeoutSeconds: 3
        failureThreshold: 2
      {{- $isSecured := has $variables.SECURITY (list "installed" "done") }}
      {{- if or $isSecured $isBroker $sleep }}
      lifecycle:
      {{- end }}
      {{- if $isSecured }}
        postStart: { exec: { command: {{ concat (include "ottla.script" (dict "root" . "names" (list "mark")) | fromJsonArray) (list "mark" $variables.SECURITY) | toJson }} } }
      {{- end }}
      {{- if $isBroker }}
      {{- $arguments := concat (list "stop") $members (list $controllers $drain $sleep) | toStrings }}
        preStop: { exec: { command: {{ concat (include "ottla.script" (dict "root" . "names" (list "members" "stop")) | fromJsonArray) $arguments | toJson }} } }
      {{- else if $sleep }}
        preStop: { sleep: { seconds: {{ $sleep }} } }
      {{- end }}
      resources: {{ $part.resources }}
      volumeMounts:
        - { name: config, mountPath: /etc/ottla, readOnly: true }
        - { name: data, mountPath: /var/lib/ottla }
        {{- if $security }}
        - { name: tls, mountPath: /etc/ottla-tls, readOnly: true }
        {{- end }}
        {{- if $registryUsers }}
        - { name: registry-users, mountPath: /etc/ottla-registry, readOnly: true }
        {{- end }}
        {{- range $name, $_ := $external }}
        - { name: {{ $name }}, mountPath: /etc/ottla-{{ $name }}, readOnly: true }
        {{- end }}
  volumes:
    {{- range $name, $secret := $external }}
    - { name: {{ $name }}, secret: {{ toJson $secret }} }
    {{- end }}
    {{- if $registryUsers }}
    - name: registry-users
      secret: { secretName: {{ $security.passwords | quote }}, items: [{ key: registry-users, path: users }] }
    {{- end }}
    {{- with $security }}
    - name: tls
      secret: { secretName: {{ .tls | quote }} }
    {{- end }}
    - {{ include "ottla.configVolume" "config" }}
    {{- if include "ottla.ephemeral" . }}
    - name: data
      emptyDir: { sizeLimit: {{ include "ottla.text" (dict "name" "size" "value" $part.size) | quote }} }
    {{- end }}
{{- end -}}
{{- end -}}
