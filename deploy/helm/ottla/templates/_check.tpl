{{/* What values.schema.json can't say: values that do not go together, or not with what is installed. */}}
{{- define "ottla.check" -}}
{{- $replicas := int .Values.replicas }}
{{- $controllers := int .Values.controllers.replicas }}
{{- if eq $replicas 2 }}
{{- fail "replicas: two brokers keep only one copy of the data; use 1, or 3 or more" }}
{{- end }}
{{- if and (gt $replicas 1) (not .Values.controllers.separate) }}
{{- if eq $controllers 1 }}
{{- fail "controllers.replicas: a broker that is the only controller cannot form a cluster; use 3 or 5, or set controllers.separate" }}
{{- end }}
{{- if gt $controllers $replicas }}
{{- fail (printf "controllers.replicas: %d controllers are more than the %d brokers; use fewer, or set controllers.separate" $controllers $replicas) }}
{{- end }}
{{- end }}
{{- range $key := list "default.replication.factor" "offsets.topic.replication.factor" }}
{{- if gt (get $.Values.config $key | int) $replicas }}
{{- fail (printf "config.%s: %v copies need at least as many brokers (replicas: %d)" $key (get $.Values.config $key) $replicas) }}
{{- end }}
{{- end }}
{{- range $name, $topic := .Values.topics }}
{{- if gt (($topic).replicationFactor | int) $replicas }}
{{- fail (printf "topics.%s.replicationFactor: %v copies need at least as many brokers (replicas: %d)" $name $topic.replicationFactor $replicas) }}
{{- end }}
{{- end }}
{{- if .Values.externalAccess.enabled }}{{ include "ottla.check.external" . }}{{ end }}
{{- $ports := .Values.ports }}
{{- if ne 4 (len (uniq (list (int $ports.kafka) (int $ports.controller) (int $ports.external) (int $ports.metrics)))) }}
{{- fail "ports: all ports must be different" }}
{{- end }}
{{- if has (include "ottla.interBroker.port" . | int) (list (int $ports.kafka) (int $ports.controller) (int $ports.external) (int $ports.metrics)) }}
{{- fail "interBroker.port: must differ from all ports" }}
{{- end }}
{{- if and (include "ottla.ephemeral" .) .Values.controllers.separate (eq $controllers 1) }}
{{- fail "controllers.replicas: without persistence, the only controller would start a new cluster after each upgrade, which the brokers cannot join; use 3, or unset controllers.separate" }}
{{- end }}
{{- include "ottla.check.variables" (dict "name" "extraEnv" "env" .Values.extraEnv "owned" (include "ottla.owned" .) "prefix" "KAFKA_") }}
{{- include "ottla.check.variables" (dict "name" "controllers.extraEnv" "env" .Values.controllers.extraEnv "owned" (include "ottla.owned" .) "prefix" "KAFKA_") }}
{{- include "ottla.check.variables" (dict "name" "connect.extraEnv" "env" .Values.connect.extraEnv "owned" (include "ottla.connect.owned" .) "prefix" "CONNECT_") }}
{{- range concat (.Values.extraVolumes | default list) (.Values.controllers.extraVolumes | default list) }}
{{- if eq .name "data" }}{{ fail "extraVolumes: the chart already uses the name \"data\"" }}{{ end }}
{{- end }}
{{- include "ottla.check.security" . }}
{{- include "ottla.check.installed" . }}
{{- end -}}

{{/* A variable overrides the configuration file, so the variables .env must not set a key that the chart owns. The rack is
free if rack.podLabel is empty; otherwise ottla.pod rejects the duplicate. */}}
{{- define "ottla.check.variables" -}}
{{- range $variable := .env }}
{{- range $key, $source := omit (fromYaml $.owned) "broker.rack" }}
{{- if eq $variable.name (include "ottla.variable" $key | replace "KAFKA_" $.prefix) }}
{{- fail (printf "%s: %s overrides %s; the chart sets it, from %s" $.name $variable.name $key $source) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "ottla.check.installed" -}}
{{- $installed := include "ottla.installed" . | fromYaml }}
{{- $before := splitList "," $installed.voters | compact }}
{{- if $before }}
{{- if ne (hasPrefix "100@" $installed.voters) .Values.controllers.separate }}
{{- fail "controllers.separate: cannot be changed after the first install; migrate the data to a new release" }}
{{- end }}
{{- $voters := include "ottla.voters" . | splitList "," }}
{{- if gt (len $before) (len $voters) }}
{{- fail (printf "%s: cannot reduce the cluster's %d controllers" (ternary "replicas" "controllers.replicas" (eq 1 (int .Values.replicas))) (len $before)) }}
{{- end }}
{{- include "ottla.check.address" (list "ports.controller" (first $before) (first $voters)) }}
{{- end }}
{{- with $installed.address }}
{{- $step := sub (include "ottla.interBroker.stage" $ | int) ($installed.interBroker | default 0 | int) }}
{{- if gt (mul $step $step) 1 }}
{{- fail "interBroker.listener: change it one step at a time (shared, add, switch, dedicated), or restarted brokers cannot reach the others" }}
{{- end }}
{{- $address := printf "%s:%d" (include "ottla.host" (dict "root" $ "part" "" "index" 0)) (int $.Values.ports.kafka) }}
{{- include "ottla.check.address" (list "ports.kafka" . $address) }}
{{- end }}
{{- $kept := $installed.keptBrokers | default 0 | int }}
{{- if and (gt $kept (int .Values.replicas)) (not .Values.repair) }}
{{- fail (printf "replicas: the kept volumes hold the data of %d brokers. Start them with replicas=%d and then lower it, which drains the others. If their data is lost, pass --set repair=true" $kept $kept) }}
{{- end }}
{{- $full := include "ottla.fullname" . }}
{{- /* Newer versions of Kubernetes accept such a name, so a release may already have one. */}}
{{- if and (regexMatch "^[0-9]" $full) (not (or $installed.hasService $installed.hasKeptVolume)) }}
{{- fail (printf "%s: a Service name must start with a letter, and %q does not; set fullnameOverride, for example to %q" (ternary "release name" "fullnameOverride" (empty .Values.fullnameOverride)) $full (print "ottla-" $full | trunc 40 | trimSuffix "-")) }}
{{- end }}
{{- $sizes := dict $full (list "persistence.size" .Values.persistence.size) (printf "%s-controller" $full) (list "controllers.size" .Values.controllers.size) }}
{{- range $name, $set := $installed.sets }}
{{- $wanted := get $sizes $name }}
{{- if ne (empty $set.size) (not (empty (include "ottla.ephemeral" $))) }}
{{- fail "persistence.enabled: cannot be changed after the first install; install a new release" }}
{{- end }}
{{- if and $set.size (ne (include "ottla.bytes" $set.size) (include "ottla.bytes" (last $wanted))) }}
{{- fail (printf "%s: the volumes of a StatefulSet cannot be changed by an upgrade (%s); see docs/operate/kubernetes.md#a-larger-volume" (first $wanted) $set.size) }}
{{- end }}
{{- if and $set.size (ne $set.storageClass ($.Values.persistence.storageClass | default "" | trimPrefix "-")) }}
{{- fail (printf "persistence.storageClass: the volumes of a StatefulSet cannot be changed by an upgrade (%s)" ($set.storageClass | default "the default class")) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Of (value, address before, address now): pods are restarted one by one, and those with other addresses would not find each other. */}}
{{- define "ottla.check.address" -}}
{{- $before := index . 1 }}
{{- $now := index . 2 }}
{{- if ne (regexFind "[0-9]+$" $before) (regexFind "[0-9]+$" $now) }}
{{- fail (printf "%s: is part of the brokers' addresses and cannot be changed after the first install (%s)" (first .) (regexFind "[0-9]+$" $before)) }}
{{- end }}
{{- if ne $before $now }}
{{- fail (printf "clusterDomain: is part of the brokers' addresses and cannot be changed after the first install (%s)" $before) }}
{{- end }}
{{- end -}}

{{/* Kubernetes restarts the last pod that is not of the new .template, even while another one is down. Where none is ready there is nothing
to take away. .name is the StatefulSet's. */}}
{{- define "ottla.check.ready" -}}
{{- $set := include "ottla.installed" .root | fromYaml | dig "sets" .name dict }}
{{- $ready := dig "ready" 0 $set | int }}
{{- if and $ready (lt $ready (int $set.replicas)) (ne $set.template .template) (not .root.Values.repair) }}
{{- fail (printf "repair: %d of %d pods of %s are ready, and this upgrade restarts them all, so partitions could lose their majority. Wait for the other pods or, if this upgrade fixes them, pass --set repair=true (docs/operate/kubernetes.md#upgrade)" $ready (int $set.replicas) .name) }}
{{- end }}
{{- end -}}
