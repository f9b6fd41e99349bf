{{/* The schema registry's port; empty if it is off. `helm upgrade --reuse-values` leaves `registry` unset. */}}
{{- define "ottla.registry.port" -}}
{{- if (.Values.registry).enabled -}}
{{- $port := .Values.registry.port | default 8081 | int -}}
{{- range append (values .Values.ports) (include "ottla.interBroker.port" .) -}}
{{- if eq (int .) $port }}{{ fail "registry.port: must differ from all ports and from interBroker.port" }}{{ end -}}
{{- end -}}
{{- $port -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the registry requires HTTPS and a login, which it does once the Kafka ports refuse plaintext. */}}
{{- define "ottla.registry.secured" -}}
{{- if and (include "ottla.registry.port" .) (has (include "ottla.security.stage" .) (list "done" "installed")) }}true{{ end -}}
{{- end -}}

{{- define "ottla.registry.scheme" -}}
{{- if include "ottla.registry.secured" . }}https{{ else }}http{{ end -}}
{{- end -}}

{{/* The settings that registry.config can override. */}}
{{- define "ottla.registry.defaults" -}}
{{- $stage := include "ottla.security.stage" . -}}
{{- if include "ottla.registry.secured" . }}
{{ include "ottla.security.stores" "" }}
{{ include "ottla.security.restLogins" (list . "/etc/ottla-registry/users") }}
{{- else if ne $stage "off" }}
ottla.rest.allow.unauthenticated: true
{{- end }}
{{- if eq $stage "prepare" }}
{{- /* The topic's leader may be a broker that has not restarted yet. */}}
kafkastore.security.protocol: PLAINTEXT
{{- end }}
{{- end -}}

{{/* The file of ottla.registry.config. */}}
{{- define "ottla.registry.properties" -}}
{{- $config := include "ottla.registry.defaults" . | fromYaml -}}
{{- range $key, $value := .Values.registry.config -}}
{{- if eq $key "listeners" }}{{ fail "registry.config.listeners: the chart sets it, from registry.port" }}{{ end -}}
{{- $_ := set $config $key $value -}}
{{- end -}}
listeners={{ include "ottla.registry.scheme" . }}://{{ .Values.listenAddress }}:{{ include "ottla.registry.port" . }}
{{- range $key, $value := $config }}
{{ $key }}={{ include "ottla.property" (dict "name" (printf "registry.config.%s" $key) "value" $value) }}
{{- end }}
{{- end -}}
