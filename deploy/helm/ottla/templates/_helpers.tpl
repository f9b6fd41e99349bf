{{/* `helm upgrade --reuse-values` does not apply the defaults of values.yaml. Every value that was added after 0.1.0 can therefore
be unset, and the templates repeat its default. */}}

{{- define "ottla.name" -}}
{{- regexReplaceAll "[-_]+$" (default .Chart.Name .Values.nameOverride | trunc 40) "" -}}
{{- end -}}

{{/* At most 40 bytes, so that it fits into a DNS label with any suffix. A release name can contain dots, and an alias
underscores and capitals; a Service name cannot. */}}
{{- define "ottla.fullname" -}}
{{- $name := include "ottla.name" . -}}
{{- $full := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name)) -}}
{{- regexReplaceAll "-+$" ($full | lower | replace "." "-" | replace "_" "-" | trunc 40) "" -}}
{{- end -}}

{{/* The release has parts: brokers (no name), "controller", "connect", "console", "admin". Names and labels of part .part of .root. */}}
{{- define "ottla.part.fullname" -}}
{{ include "ottla.fullname" .root }}{{ with .part }}-{{ . }}{{ end }}
{{- end -}}

{{- define "ottla.part.selector" -}}
app.kubernetes.io/name: "{{ include "ottla.name" .root }}{{ with .part }}-{{ . }}{{ end }}"
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- end -}}

{{- define "ottla.selector" -}}{{ include "ottla.part.selector" (dict "root" . "part" "") }}{{- end -}}
{{- define "ottla.connect.fullname" -}}{{ include "ottla.part.fullname" (dict "root" . "part" "connect") }}{{- end -}}
{{- define "ottla.connect.selector" -}}{{ include "ottla.part.selector" (dict "root" . "part" "connect") }}{{- end -}}

{{/* A list of maps, merged into one JSON object of strings. Later maps take precedence. */}}
{{- define "ottla.strings" -}}
{{- $merged := dict -}}
{{- range . -}}
{{- range $key, $value := . | default dict -}}
{{- $_ := set $merged $key (include "ottla.text" (dict "name" $key "value" $value)) -}}
{{- end -}}
{{- end -}}
{{- toJson $merged -}}
{{- end -}}

{{/* The labels of .part with those in the list .more, as JSON. Nothing overrides the selector labels. */}}
{{- define "ottla.labels" -}}
{{- $chart := printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_" | trunc 63 -}}
{{- $standard := dict "app.kubernetes.io/version" .root.Chart.AppVersion "app.kubernetes.io/managed-by" .root.Release.Service "helm.sh/chart" (regexReplaceAll "[-_.]+$" $chart "") -}}
{{- $common := (include "ottla.settings" . | fromJson).commonLabels -}}
{{- include "ottla.strings" (concat (list $standard $common) .more (list (include "ottla.part.selector" . | fromYaml))) -}}
{{- end -}}

{{/* The metadata field of an object of .part. Optional: .name or a .suffix of the part's name, .labels and .annotations. */}}
{{- define "ottla.metadata" -}}
{{- $common := (include "ottla.settings" . | fromJson).commonAnnotations -}}
metadata:
  name: {{ .name | default (print (include "ottla.part.fullname" .) (.suffix | default "")) | quote }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels: {{- include "ottla.labels" (dict "root" .root "part" .part "more" (list .labels)) | fromJson | toYaml | nindent 4 }}
  {{- with include "ottla.strings" (list $common .annotations) | fromJson }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* A LabelSelector of brokers and controllers, wherever those run. */}}
{{- define "ottla.nodes" -}}
matchLabels: { app.kubernetes.io/instance: {{ .Release.Name | quote }} }
matchExpressions:
  - { key: app.kubernetes.io/name, operator: In, values: ["{{ include "ottla.name" . }}", "{{ include "ottla.name" . }}-controller"] }
{{- end -}}

{{/* The name of the ServiceAccount of .part, "" or "connect". */}}
{{- define "ottla.serviceAccount" -}}
{{- $account := ternary .root.Values.connect.serviceAccount .root.Values.serviceAccount (eq .part "connect") -}}
{{- $account.name | default (ternary (include "ottla.part.fullname" .) "default" (not (not $account.create))) -}}
{{- end -}}

{{/* Ignores global.imageRegistry, which would redirect the image of a release that was installed with chart 0.1.0. */}}
{{- define "ottla.image" -}}
{{- $image := .Values.image -}}
{{- $name := $image.repository -}}
{{- $registry := $image.registry -}}
{{- if regexMatch "^([^/]*[.:][^/]*|localhost)/" $name -}}
{{- if $image.registry }}{{ fail "image.registry: image.repository already names a registry; use only one of them" }}{{ end -}}
{{- else if $registry -}}
{{- $name = printf "%s/%s" (trimSuffix "/" $registry) $name -}}
{{- end -}}
{{- if $image.digest -}}
{{ $name }}@{{ $image.digest }}
{{- else -}}
{{- $tag := include "ottla.text" (dict "name" "image.tag" "value" (dig "tag" "" $image)) -}}
{{- if and (kindIs "float64" $image.tag) (contains "." $tag) -}}
{{- fail (printf "image.tag: put it in quotes; YAML reads both %s and %s0 as the same number" $tag $tag) -}}
{{- end -}}
{{ $name }}:{{ $tag | default .Chart.AppVersion }}
{{- end -}}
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

{{/* The port of broker 0 in the Service RELEASE-members. */}}
{{- define "ottla.members.port" -}}20000{{- end -}}

{{/* The ConfigMap that records the number of brokers beyond an uninstall. Another release can have the same fullname later, and
could not adopt it. */}}
{{- define "ottla.members.record" -}}
{{ include "ottla.fullname" . }}-members-{{ sha256sum .Release.Name | trunc 8 }}
{{- end -}}

{{/* Not empty if nodes keep their data on emptyDir volumes. */}}
{{- define "ottla.ephemeral" -}}
{{- if not (dig "enabled" true .Values.persistence) }}true{{ end -}}
{{- end -}}

{{/* A Kubernetes quantity as a plain number. The schema has checked its form. mulf multiplies in decimal, so 1.1G is exact. */}}
{{- define "ottla.quantity" -}}
{{- $units := dict "n" 1e-9 "u" 1e-6 "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 -}}
{{- $units = merge $units (dict "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 "Ei" 1152921504606846976) -}}
{{- $text := toString . -}}
{{- $suffix := regexFind "[A-Za-z]*$" $text -}}
{{- mulf (trimSuffix $suffix $text) (get $units $suffix) -}}
{{- end -}}

{{/* A quantity in whole bytes, rounded up as Kubernetes does. */}}
{{- define "ottla.bytes" -}}
{{- include "ottla.quantity" . | float64 | ceil | printf "%.0f" -}}
{{- end -}}

{{/* .percent of the quantity .of, in whole bytes. */}}
{{- define "ottla.share" -}}
{{- mulf (include "ottla.bytes" .of) .percent 0.01 | floor | printf "%.0f" -}}
{{- end -}}

{{/* Not empty if the chart is rendered without a cluster. A list exists even in a namespace that does not. Helm itself lists Secrets. */}}
{{- define "ottla.offline" -}}
{{- if not (lookup "v1" "Secret" .Release.Namespace "") }}true{{ end -}}
{{- end -}}
