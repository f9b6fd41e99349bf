{{/* The port that clients outside use for broker .index. */}}
{{- define "ottla.externalPort" -}}
{{- $external := .root.Values.externalAccess -}}
{{- if eq $external.type "NodePort" }}{{ add (int $external.nodePort) .index }}{{ else }}{{ int .root.Values.ports.external }}{{ end -}}
{{- end -}}

{{/* The port of the external bootstrap address. */}}
{{- define "ottla.external.bootstrapPort" -}}
{{- $external := .Values.externalAccess -}}
{{- if eq $external.type "NodePort" }}{{ $external.bootstrap.nodePort | default (sub $external.nodePort 1) | int }}{{ else }}{{ int .Values.ports.external }}{{ end -}}
{{- end -}}

{{/* The Secrets of the external listener, by the name of their volume, as JSON. */}}
{{- define "ottla.external.secrets" -}}
{{- $secrets := dict -}}
{{- if .Values.externalAccess.enabled -}}
{{- with (.Values.externalAccess.tls).existingSecret }}{{ $_ := set $secrets "external-tls" (dict "secretName" .) }}{{ end -}}
{{- with (.Values.externalAccess.tls).clientCaSecret -}}
{{- $_ := set $secrets "external-ca" (dict "secretName" . "items" (list (dict "key" "ca.crt" "path" "ca.crt"))) -}}
{{- end -}}
{{- end -}}
{{- toJson $secrets -}}
{{- end -}}

{{/* The login and certificate of the external listener, as YAML without the listener's prefix. */}}
{{- define "ottla.external.settings" -}}
{{- $external := .Values.externalAccess -}}
{{- with get (dict "scram" "SCRAM-SHA-512" "oauth" "OAUTHBEARER") ($external.login | default "") }}
sasl.enabled.mechanisms: {{ . }}
{{- end }}
{{- if ($external.tls).existingSecret }}
ssl.keystore.type: PEM
ssl.keystore.location: /etc/ottla-external-tls/tls.crt
ottla.ssl.key.location: /etc/ottla-external-tls/tls.key
{{- end }}
{{- if ($external.tls).clientCaSecret }}
ssl.client.auth: required
ssl.truststore.type: PEM
ssl.truststore.location: /etc/ottla-external-ca/ca.crt
{{- end }}
{{- end -}}

{{/* The external Service of broker .index, or of all for the index `bootstrap`, with .host, .port and a list of .annotations. */}}
{{- define "ottla.external.service" -}}
{{- $external := .root.Values.externalAccess -}}
{{- $annotations := dict -}}
{{- range $key, $value := include "ottla.strings" .annotations | fromJson -}}
{{- $_ := set $annotations $key ($value | replace "{index}" (toString $.index) | replace "{host}" $.host) -}}
{{- end -}}
apiVersion: v1
kind: Service
{{ include "ottla.metadata" (dict "root" .root "part" "" "suffix" (printf "-%v-external" .index) "annotations" $annotations) }}
spec:
  type: {{ $external.type }}
  externalTrafficPolicy: {{ ternary "Local" "Cluster" (eq $external.type "LoadBalancer") }}
  {{- if eq $external.type "LoadBalancer" }}
  {{- with $external.loadBalancerClass }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  ports:
    - name: external
      port: {{ int .root.Values.ports.external }}
      targetPort: external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ .port }}
      {{- end }}
  selector:
    {{- include "ottla.selector" .root | nindent 4 }}
  {{- if ne (toString .index) "bootstrap" }}
    statefulset.kubernetes.io/pod-name: {{ include "ottla.fullname" .root }}-{{ .index }}
  publishNotReadyAddresses: true
  {{- end }}
{{- end -}}

{{- define "ottla.check.external" -}}
{{- $external := .Values.externalAccess -}}
{{- $replicas := int .Values.replicas -}}
{{- if not $external.host -}}
{{- fail "externalAccess.host: set the name or address at which clients reach the brokers, such as kafka-{index}.example.com" -}}
{{- end -}}
{{- if and (gt $replicas 1) (eq $external.type "LoadBalancer") (not (contains "{index}" $external.host)) -}}
{{- fail "externalAccess.host: several load balancers need several names; put {index} into it" -}}
{{- end -}}
{{- if and .Values.networkPolicy.enabled (not $external.sourceRanges) -}}
{{- fail "externalAccess.sourceRanges: list the address ranges of the clients; 0.0.0.0/0 allows all, including pods of this cluster" -}}
{{- end -}}
{{- if eq $external.type "NodePort" -}}
{{- $last := add (int $external.nodePort) $replicas -1 -}}
{{- if gt $last 32767 -}}
{{- fail (printf "externalAccess.nodePort: the last broker would have %d, but the highest node port is 32767" $last) -}}
{{- end -}}
{{- if ($external.bootstrap).host -}}
{{- $port := include "ottla.external.bootstrapPort" . | int -}}
{{- if or (lt $port 30000) (and (ge $port (int $external.nodePort)) (le $port $last)) -}}
{{- fail (printf "externalAccess.bootstrap.nodePort: %d is below 30000 or belongs to a broker; choose another" $port) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $stage := include "ottla.security.stage" . -}}
{{- if and (include "ottla.external.settings" . | or $external.login) (not (has $stage (list "installed" "done"))) -}}
{{- fail "externalAccess: login and tls need security.enabled, and a security.migration that is empty or done" -}}
{{- end -}}
{{- if and (eq ($external.login | default "") "certificate") (not ($external.tls).clientCaSecret) -}}
{{- fail "externalAccess.tls.clientCaSecret: the login `certificate` needs the CA that issues the clients' certificates" -}}
{{- end -}}
{{- if eq ($external.login | default "") "oauth" -}}
{{- if not (regexMatch "sasl\\.oauthbearer\\.jwks\\.endpoint\\.url|ottla\\.oauth\\.issuers" (keys .Values.config .Values.configFromSecrets | join ",")) -}}
{{- fail "externalAccess.login: oauth needs sasl.oauthbearer.jwks.endpoint.url or ottla.oauth.issuers under config" -}}
{{- end -}}
{{- end -}}
{{- end -}}
