{{- define "ottla.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* At most 40 bytes, so that what is appended still fits into a DNS label. */}}
{{- define "ottla.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- else if contains (include "ottla.name" .) .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name (include "ottla.name" .) | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* The release has parts: brokers (no name), "controller", "connect", "admin". Names and labels of part .part of .root. */}}
{{- define "ottla.part.fullname" -}}
{{ include "ottla.fullname" .root }}{{ with .part }}-{{ . }}{{ end }}
{{- end -}}

{{- define "ottla.part.selector" -}}
app.kubernetes.io/name: {{ include "ottla.name" .root }}{{ with .part }}-{{ . }}{{ end }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
{{- end -}}

{{- define "ottla.part.labels" -}}
{{ include "ottla.part.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "ottla.selector" -}}{{ include "ottla.part.selector" (dict "root" . "part" "") }}{{- end -}}
{{- define "ottla.labels" -}}{{ include "ottla.part.labels" (dict "root" . "part" "") }}{{- end -}}
{{- define "ottla.connect.fullname" -}}{{ include "ottla.part.fullname" (dict "root" . "part" "connect") }}{{- end -}}
{{- define "ottla.connect.selector" -}}{{ include "ottla.part.selector" (dict "root" . "part" "connect") }}{{- end -}}
{{- define "ottla.connect.labels" -}}{{ include "ottla.part.labels" (dict "root" . "part" "connect") }}{{- end -}}

{{/* A LabelSelector of brokers and controllers, wherever those run. */}}
{{- define "ottla.nodes" -}}
matchLabels: { app.kubernetes.io/instance: {{ .Release.Name }} }
matchExpressions:
  - { key: app.kubernetes.io/name, operator: In, values: [{{ include "ottla.name" . }}, {{ include "ottla.name" . }}-controller] }
{{- end -}}

{{- define "ottla.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "ottla.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "ottla.connect.serviceAccount" -}}
{{- if .Values.connect.serviceAccount.create -}}
{{- default (include "ottla.connect.fullname" .) .Values.connect.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.connect.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "ottla.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end -}}
{{- end -}}

{{/* What `kubectl run` needs for a pod of this name where namespaces take only harmless ones ("restricted"). */}}
{{- define "ottla.harmless" -}}
{{- $may := dict "runAsNonRoot" true "runAsUser" 10001 "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- dict "spec" (dict "containers" (list (dict "name" . "securityContext" $may))) | toJson -}}
{{- end -}}

{{/* The DNS name of pod .index of .part. */}}
{{- define "ottla.host" -}}
{{- $full := include "ottla.part.fullname" . -}}
{{ $full }}-{{ .index }}.{{ $full }}-headless.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain }}
{{- end -}}

{{/* bootstrap.servers within the cluster. */}}
{{- define "ottla.bootstrap" -}}
{{ include "ottla.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ int .Values.ports.kafka }}
{{- end -}}

{{/* The value of a quantity, in bytes. */}}
{{- define "ottla.bytes" -}}
{{- $units := dict "" 1 "k" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "P" 1000000000000000 "E" 1000000000000000000 -}}
{{- $units = merge $units (dict "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 "Ei" 1152921504606846976) -}}
{{- $text := toString . -}}
{{- if kindIs "float64" . }}{{ $text = printf "%.0f" . }}{{ end -}}
{{- if not (regexMatch "^[0-9]+([kMGTPE]|[KMGTPE]i)?$" $text) -}}
{{- fail (printf "%s is not an integer with an optional suffix k, M, G, T, P, E, Ki, Mi, Gi, Ti, Pi or Ei" $text) -}}
{{- end -}}
{{- mul (regexFind "^[0-9]+" $text | int64) (get $units (regexFind "[A-Za-z]*$" $text) | int64) -}}
{{- end -}}

{{/* Of a pod's spec: pods of .part on different .nodes and over .zones, as values.yaml has them for `spread`. */}}
{{- define "ottla.spread" -}}
{{- $selector := include "ottla.part.selector" . | fromYaml | toJson -}}
{{- $term := printf "{ topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: %s } }" $selector -}}
{{- if eq .nodes "required" }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
{{- else if eq .nodes "preferred" }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: {{ $term }} }]
{{- end }}
{{- if ne .zones "none" }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ .zones }}
    labelSelector: { matchLabels: {{ $selector }} }
{{- end }}
{{- end -}}
