{{- /* Generated passwords and certificates. An upgrade keeps those that are installed. */}}
{{- with $security := include "ottla.security" . | fromJson }}
{{- $full := include "ottla.fullname" $ }}
{{- $given := $.Values.security }}
{{- $installed := include "ottla.installed" $ | fromYaml | dig "secrets" dict }}
{{- $secrets := dict }}

{{- if not $given.existingSecret }}
{{- $data := dig .passwords "data" dict $installed }}
{{- range list "node" "admin" "connect" }}
{{- $_ := merge $data (dict (printf "%s-password" .) (randAlphaNum 32 | b64enc)) }}
{{- end }}
{{- $_ := merge $data (dict "node-alternate-password" (get $data "node-password")) }}
{{- if .hasUserFiles }}
{{- /* The console forwards the Kafka password, so the copies follow it. `copied-admin` tells them from a line that was edited. */}}
{{- $admin := printf "admin=%s" (get $data "admin-password" | b64dec | trimSuffix "\n" | replace "\\" "\\\\") }}
{{- $copied := get $data "copied-admin" | b64dec | default $admin }}
{{- range $key := list "rest-users" "registry-users" }}
{{- $lines := list }}
{{- range get $data $key | b64dec | default (print $admin "\n") | splitList "\n" }}
{{- $lines = append $lines (ternary (replace $copied $admin .) . (eq (trimSuffix "\r" .) $copied)) }}
{{- end }}
{{- $_ := set $data $key (join "\n" $lines | b64enc) }}
{{- end }}
{{- $_ := set $data "copied-admin" (b64enc $admin) }}
{{- end }}
{{- $_ := set $secrets .passwords (dict "data" $data) }}
{{- end }}

{{- range $name, $user := $given.users }}
{{- $secret := include "ottla.security.userSecret" (list $ $name) }}
{{- if ($user).passwordSecret }}
{{- else if not ($user).deleted }}
{{- $password := dig $secret "data" "password" (randAlphaNum 32 | b64enc) $installed }}
{{- $_ := set $secrets $secret (dict "data" (dict "username" (b64enc $name) "password" $password)) }}
{{- else if hasKey $installed $secret }}
{{- /* Without this, the kept Secret would give a later user of the same name the old password. */}}
{{- $_ := set $secrets $secret (dict "data" dict) }}
{{- end }}
{{- end }}

{{- $certificates := include "ottla.security.certificates" $ | fromJson }}
{{- if .issuerRef }}
{{- range $name, $hosts := $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "ottla.metadata" (dict "root" $ "part" "" "name" $name) }}
spec:
  secretName: {{ $name }}
  issuerRef: {{ toJson $security.issuerRef }}
  dnsNames: {{ toJson $hosts.dns }}
  {{- with $hosts.ips }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, key encipherment, server auth, client auth]
{{- end }}
{{- else if not ($given.tls).existingSecret }}
{{- $caName := printf "%s-ca" $full }}
{{- $ca := dig $caName "data" dict $installed }}
{{- if not $ca }}
{{- $new := genCA (printf "%s CA" $full) 7300 }}
{{- $ca = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- $_ := set $secrets $caName (dict "type" "kubernetes.io/tls" "data" $ca) }}
{{- range $name, $hosts := $certificates }}
{{- /* A certificate lasts 825 days, the most that macOS accepts. The first upgrade of each calendar year renews it. */}}
{{- $issued := list $hosts (get $ca "tls.crt") (now | date "2006") | toJson | sha256sum }}
{{- $data := dig $name "data" dict $installed }}
{{- if ne $issued (dig $name "issued" "" $installed) }}
{{- $new := genSignedCert (trimSuffix "-tls" $name) $hosts.ips $hosts.dns 825 (buildCustomCert (get $ca "tls.crt") (get $ca "tls.key")) }}
{{- $data = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) "ca.crt" (get $ca "tls.crt") }}
{{- end }}
{{- $_ := set $secrets $name (dict "type" "kubernetes.io/tls" "data" $data "annotations" (dict "checksum/issued" $issued)) }}
{{- end }}
{{- end }}

{{- $isOffline := and $secrets (not $installed) (include "ottla.offline" $) }}
{{- range $name, $secret := $secrets }}
{{- /* Kept, so that clients still log in after a reinstall, and a value can name a Secret that the chart generated before. */}}
{{- $annotations := $secret.annotations | default dict }}
{{- if $secret.data }}{{ $_ := set $annotations "helm.sh/resource-policy" "keep" }}{{ end }}
---
apiVersion: v1
kind: Secret
{{ include "ottla.metadata" (dict "root" $ "part" "" "name" $name "annotations" $annotations) }}
type: {{ $secret.type | default "Opaque" }}
{{- if $isOffline }}
# Each rendering without a cluster generates other values, which would lock out the running nodes and clients. To apply
# the chart again, supply your own Secrets: docs/secure/setup.md#kubernetes.
immutable: true
{{- end }}
data: {{ toJson $secret.data }}
{{- end }}
{{- end }}
