{{/* The value `console` with its defaults, as JSON. Empty while the console is off. */}}
{{- define "ottla.console" -}}
{{- if (.Values.console).enabled -}}
{{- $console := deepCopy .Values.console -}}
{{- $logsIn := not (not (include "ottla.security" . | fromJson).logsIn) -}}
{{- $_ := merge $console (dict "port" 8080 "resources" (dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "2560Mi"))) -}}
{{- $_ := set $console "name" (include "ottla.part.fullname" (dict "root" . "part" "console")) -}}
{{- $_ := set $console "logsIn" $logsIn -}}
{{- $_ := set $console "scheme" (ternary "https" "http" $logsIn) -}}
{{- $_ := set $console "isExposed" (or $logsIn $console.allowUnauthenticated) -}}
{{- if and $console.publicUrls (not $console.isExposed) (not $console.sidecars) -}}
{{- fail "console.publicUrls: without sign-in, the console listens on loopback only; set security.enabled, or console.allowUnauthenticated" -}}
{{- end -}}
{{- toJson $console -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* A NetworkPolicy rule that admits the console to the given (root, port names). */}}
{{- define "ottla.console.ingress" -}}
{{- if ((first .).Values.console).enabled }}
    - ports: [{{ range $i, $port := rest . | compact }}{{ if $i }}, {{ end }}{ port: {{ $port }} }{{ end }}]
      from: [{ podSelector: { matchLabels: {{ include "ottla.part.selector" (dict "root" (first .) "part" "console") | fromYaml | toJson }} } }]
{{- end }}
{{- end -}}

{{/* The console's files, as YAML. They have no credentials: the console acts as the signed-in user. */}}
{{- define "ottla.console.files" -}}
{{- $console := include "ottla.console" . | fromJson -}}
{{- $client := dict "bootstrap.servers" (include "ottla.bootstrap" .) -}}
{{- $config := dict -}}
{{- if $console.logsIn -}}
{{- $_ := merge $client (omit (include "ottla.security.client" "" | fromYaml) "sasl.username") -}}
{{- $config = include "ottla.security.stores" "" | fromYaml -}}
{{- range list "connect" "registry" -}}
{{- $_ := set $config (print . ".ssl.truststore.type") "PEM" -}}
{{- $_ := set $config (print . ".ssl.truststore.location") "/etc/ottla-tls/ca.crt" -}}
{{- end -}}
{{- end -}}
{{- range $key, $value := $console.config }}{{ $_ := set $config $key $value }}{{ end -}}
{{- range $file, $entries := dict "client" $client "console" $config }}
{{ $file }}.properties: |
  # See docs/use/console.md.
  {{- range $key, $value := $entries }}
  {{ $key }}={{ include "ottla.property" (dict "name" (printf "console.config.%s" $key) "value" $value) }}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "ottla.console.pod" -}}
{{- $console := include "ottla.console" . | fromJson -}}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain -}}
{{- $port := int $console.port -}}
{{- $resources := include "ottla.resources" (dict "name" "console.resources" "resources" $console.resources "defaults" (dict "cpu" "50m" "memory" "64Mi")) -}}
spec:
  serviceAccountName: {{ include "ottla.serviceAccount" (dict "root" . "part" "") | quote }}
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 30
  initContainers:
    - {{ include "ottla.filesContainer" (dict "root" . "files" (include "ottla.console.files" . | fromYaml) "resources" $resources) }}
  containers:
    - name: console
      command: [/usr/bin/ottla]
      args:
        - console
        - --command-config=/etc/ottla-console/client.properties
        - --config=/etc/ottla-console/console.properties
        - --metrics-url=http://{host}:{{ int .Values.ports.metrics }}/metrics
        {{- if .Values.connect.enabled }}
        - --connect-url={{ include "ottla.connect.scheme" . }}://{{ include "ottla.connect.fullname" . }}.{{ $domain }}:{{ int .Values.connect.port }}
        {{- end }}
        {{- with include "ottla.registry.port" . }}
        - --registry-url={{ include "ottla.registry.scheme" $ }}://{{ include "ottla.fullname" $ }}.{{ $domain }}:{{ . }}
        {{- end }}
        {{- range $console.publicUrls }}
        - {{ print "--public-url=" . | quote }}
        {{- end }}
        {{- if not $console.isExposed }}
        - --listen=127.0.0.1:{{ $port }}
        {{- else }}
        - --listen={{ .Values.listenAddress }}:{{ $port }}
        - --public-url={{ $console.scheme }}://{{ $console.name }}.{{ $domain }}:{{ $port }}
        {{- if not $console.logsIn }}
        - --allow-unauthenticated
        {{- end }}
      {{- range $probe, $failures := dict "readinessProbe" 2 "livenessProbe" 12 }}
      {{ $probe }}:
        httpGet: { path: /health, port: console, scheme: {{ upper $console.scheme }} }
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: {{ $failures }}
      {{- end }}
      {{- end }}
      ports:
        - { name: console, containerPort: {{ $port }} }
      resources: {{ $resources }}
      volumeMounts:
        - { name: config, mountPath: /etc/ottla-console, readOnly: true }
        - { name: tmp, mountPath: /tmp }
        {{- if $console.logsIn }}
        - { name: tls, mountPath: /etc/ottla-tls, readOnly: true }
        {{- end }}
  volumes:
    # The input of two backtests.
    - { name: tmp, emptyDir: { sizeLimit: 5Gi } }
    - {{ include "ottla.configVolume" "config" }}
    {{- if $console.logsIn }}
    - { name: tls, secret: { secretName: {{ (.Values.security.tls).existingSecret | default (print $console.name "-tls") | quote }} } }
    {{- end }}
{{- end -}}
