{{/* Keys that the chart sets, and what to use in their place. */}}
{{- define "ottla.owned" -}}
process.roles: controllers
node.id: the pod's number
broker.id: the pod's number
controller.quorum.voters: controllers
controller.quorum.bootstrap.servers: controllers
controller.listener.names: ports
listeners: listenAddress and ports
advertised.listeners: externalAccess
listener.security.protocol.map: externalAccess
inter.broker.listener.name: ports
log.dir: persistence
log.dirs: persistence
broker.rack: rack.podLabel
ottla.metrics.listener: listenAddress and ports.metrics
ottla.registry.config: registry
ottla.shutdown.wait.ms: shutdown.waitSeconds
ottla.security.migration: security.migration
ottla.security.migration.listeners: security.migration
ottla.memory.bytes: resources.limits.memory and memory.budgetPercent
{{- end -}}

{{/* A value as text; .name is for errors. Whole numbers of YAML files arrive as floats. */}}
{{- define "ottla.text" -}}
{{- $text := toString .value -}}
{{- if kindIs "float64" .value -}}
{{- if or (gt .value 9007199254740992.0) (lt .value -9007199254740992.0) -}}
{{- fail (printf "%s: put a number this large in quotes, otherwise YAML rounds it" .name) -}}
{{- end -}}
{{- if eq .value (floor .value) }}{{ $text = printf "%.0f" .value }}{{ end -}}
{{- end -}}
{{- $text -}}
{{- end -}}

{{/* A value as .properties files write it. */}}
{{- define "ottla.property" -}}
{{- $text := include "ottla.text" . -}}
{{- if regexMatch "[\r\n]" $text }}{{ fail (printf "%s: the value must be a single line" .name) }}{{ end -}}
{{- $text | replace "\\" "\\\\" -}}
{{- end -}}

{{/* What a process plans with, of .resources; .name is for errors. */}}
{{- define "ottla.budget" -}}
{{- $limit := dig "limits" "memory" "" .resources | required (printf "%s.limits.memory: Ottla's memory budget is a share of it" .name) -}}
{{- $percent := int64 .root.Values.memory.budgetPercent -}}
{{- $budget := include "ottla.share" (dict "of" $limit "percent" $percent) | int64 -}}
{{- if lt $budget 268435456 -}}
{{- fail (printf "%s.limits.memory: %d%% of it is %d bytes, but Ottla needs 268435456 (256Mi) or more" .name $percent $budget) -}}
{{- end -}}
{{- $budget -}}
{{- end -}}

{{/* How many of the brokers are controllers, too: the first ones. */}}
{{- define "ottla.combined" -}}
{{- if .Values.controllers.separate }}0{{ else }}{{ min (int .Values.replicas) (int .Values.controllers.replicas) }}{{ end -}}
{{- end -}}

{{- define "ottla.voters" -}}
{{- $part := ternary "controller" "" .Values.controllers.separate -}}
{{- $voters := list -}}
{{- range $i := until (ternary .Values.controllers.replicas (include "ottla.combined" .) .Values.controllers.separate | int) -}}
{{- $node := dict "root" $ "part" $part "index" $i -}}
{{- $voters = append $voters (printf "%s@%s:%d" (include "ottla.id" $node) (include "ottla.host" $node) (int $.Values.ports.controller)) -}}
{{- end -}}
{{- join "," $voters -}}
{{- end -}}

{{/* node.id: a broker's number, or a hundred more than a controller's. */}}
{{- define "ottla.id" -}}
{{- if eq .part "controller" }}{{ add 100 .index }}{{ else }}{{ .index }}{{ end -}}
{{- end -}}

{{/* How far the brokers have moved to a port of their own: 0 (shared) to 3 (dedicated). `helm upgrade --reuse-values` leaves
interBroker unset. */}}
{{- define "ottla.interBroker.stage" -}}
{{- get (dict "shared" 0 "add" 1 "switch" 2 "dedicated" 3) (.Values.interBroker | default dict | dig "listener" "shared") -}}
{{- end -}}

{{/* That port; empty while there is none. */}}
{{- define "ottla.interBroker.port" -}}
{{- if include "ottla.interBroker.stage" . | int }}{{ .Values.interBroker.port | default 9091 | int }}{{ end -}}
{{- end -}}

{{/* bootstrap.servers of the listener on which nodes log in. */}}
{{- define "ottla.interBroker.bootstrap" -}}
{{- if ge (include "ottla.interBroker.stage" . | int) 2 -}}
{{ include "ottla.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ include "ottla.interBroker.port" . }}
{{- else -}}
{{ include "ottla.bootstrap" . }}
{{- end -}}
{{- end -}}

{{/* The whole server.properties of pod .index of .part. */}}
{{- define "ottla.properties" -}}
{{- $isController := or (eq .part "controller") (lt (int .index) (include "ottla.combined" .root | int)) -}}
{{- include "ottla.properties.of" (merge (dict "isController" $isController "id" (include "ottla.id" .) "nodePort" (include "ottla.externalPort" .)) .) -}}
{{- end -}}

{{/* The same for every pod of .part that .isController, with the placeholders of files/configure.bash. */}}
{{- define "ottla.properties.template" -}}
{{- include "ottla.properties.of" (merge (dict "index" "@INDEX@" "id" "@ID@" "nodePort" "@NODE_PORT@") .) -}}
{{- end -}}

{{- define "ottla.properties.of" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $owned := fromYaml (include "ottla.owned" $root) -}}
{{- range $key := concat (keys $values.config) (keys $values.configFromSecrets) -}}
{{- if eq $key "ottla.connect.config" }}{{ fail "config.ottla.connect.config: the chart does not run connectors in broker pods; set connect.enabled for separate workers" }}{{ end -}}
{{- if hasKey $owned $key }}{{ fail (printf "config.%s: the chart sets it, from %s" $key (get $owned $key)) }}{{ end -}}
{{- end -}}
{{- $copies := ternary 3 1 (ge (int $values.replicas) 3) -}}
{{- $config := merge (dict) $values.config (dict "default.replication.factor" $copies "offsets.topic.replication.factor" $copies "transaction.state.log.replication.factor" $copies) -}}
{{- /* A replaced pod's emptyDir never comes back, so partitions with no other replica would stay offline forever. */ -}}
{{- if and (include "ottla.ephemeral" $root) (not (hasKey $config "ottla.storage.accept.loss")) -}}
{{- $_ := set $config "ottla.storage.accept.loss" true -}}
{{- end -}}
{{- include "ottla.security.config" (dict "root" $root "config" $config) -}}
{{- include "ottla.tiering.config" (dict "root" $root "part" .part "config" $config) -}}
{{- $client := include "ottla.clientListener" $root -}}
{{- $protocol := ternary "PLAINTEXT" "SASL_SSL" (eq (include "ottla.security.stage" $root) "off") -}}
{{- $isBroker := ne .part "controller" -}}
{{- $isController := not (not .isController) -}}
{{- $listeners := list -}}
{{- $advertised := list -}}
{{- if $isBroker -}}
{{- $listeners = append $listeners (printf "%s://%s:%d" $client $values.listenAddress (int $values.ports.kafka)) -}}
{{- $advertised = append $advertised (printf "%s://%s:%d" $client (include "ottla.host" .) (int $values.ports.kafka)) -}}
{{- end -}}
{{- $stage := include "ottla.interBroker.stage" $root | int -}}
{{- if and $isBroker $stage -}}
{{- $listeners = append $listeners (printf "INTERNAL://%s:%s" $values.listenAddress (include "ottla.interBroker.port" $root)) -}}
{{- $advertised = append $advertised (printf "INTERNAL://%s:%s" (include "ottla.host" .) (include "ottla.interBroker.port" $root)) -}}
{{- end -}}
{{- if $isController -}}
{{- $listeners = append $listeners (printf "CONTROLLER://%s:%d" $values.listenAddress (int $values.ports.controller)) -}}
{{- end -}}
{{- if and $isBroker $values.externalAccess.enabled -}}
{{- $listeners = append $listeners (printf "EXTERNAL://%s:%d" $values.listenAddress (int $values.ports.external)) -}}
{{- $host := replace "{index}" (toString .index) $values.externalAccess.host -}}
{{- $advertised = append $advertised (printf "EXTERNAL://%s:%v" $host (ternary .nodePort (int $values.ports.external) (eq $values.externalAccess.type "NodePort"))) -}}
{{- range $key, $value := include "ottla.external.settings" $root | fromYaml -}}
{{- $_ := merge $config (dict (print "listener.name.external." $key) $value) -}}
{{- end -}}
{{- end -}}
{{- $hasRegistry := and $isBroker (include "ottla.registry.port" $root) -}}
process.roles={{ ternary "broker" "" $isBroker }}{{ ternary "," "" (and $isBroker $isController) }}{{ ternary "controller" "" $isController }}{{ if $hasRegistry }},registry{{ end }}
{{- if $hasRegistry }}
ottla.registry.config=/etc/ottla/registry.properties
{{- end }}
node.id={{ .id }}
controller.quorum.voters={{ include "ottla.voters" $root }}
controller.listener.names=CONTROLLER
listeners={{ join "," $listeners }}
{{- with $advertised }}
advertised.listeners={{ join "," . }}
{{- end }}
listener.security.protocol.map={{ $client }}:{{ $protocol }},CONTROLLER:{{ $protocol }}{{ if $values.externalAccess.enabled }},EXTERNAL:{{ ternary "SSL" $protocol (eq ($values.externalAccess.login | default "") "certificate") }}{{ end }}{{ if $stage }},INTERNAL:{{ $protocol }}{{ end }}
{{- if hasKey $config "ottla.security.migration" }}
ottla.security.migration.listeners={{ $client }},CONTROLLER{{ if $values.externalAccess.enabled }},EXTERNAL{{ end }}{{ if $stage }},INTERNAL{{ end }}
{{- end }}
{{- if ge $stage 2 }}
inter.broker.listener.name=INTERNAL
{{- else if or $isBroker (ne $protocol "PLAINTEXT") }}
inter.broker.listener.name={{ $client }}
{{- end }}
{{- if and $isBroker (has $stage (list 1 2)) }}
ottla.peer.extra.listeners={{ $client }},INTERNAL
{{- end }}
ottla.shutdown.wait.ms={{ mul $values.shutdown.waitSeconds 1000 }}
log.dirs=/var/lib/ottla
ottla.metrics.listener={{ $values.listenAddress }}:{{ int $values.ports.metrics }}
ottla.memory.bytes={{ include "ottla.budget" (ternary (dict "root" $root "name" "resources" "resources" $values.resources) (dict "root" $root "name" "controllers.resources" "resources" $values.controllers.resources) $isBroker) }}
{{- range $key, $value := $config }}
{{ $key }}={{ include "ottla.property" (dict "name" (printf "config.%s" $key) "value" $value) }}
{{- end }}
{{ end -}}

{{/* The client file of the `ottla` command in a node's pod. A broker lists itself first, because Services can lack pods that are
not ready, and the others for when it has stopped. */}}
{{- define "ottla.client.properties" -}}
{{- $root := .root -}}
{{- $logsIn := (include "ottla.security" $root | fromJson).logsIn -}}
{{- $addresses := list (ternary (include "ottla.interBroker.bootstrap" $root) (include "ottla.bootstrap" $root) (not (not $logsIn))) -}}
{{- if eq .part "" -}}
{{- $addresses = prepend $addresses (print (include "ottla.host" (dict "root" $root "part" "" "index" "@INDEX@")) (regexFind ":[0-9]+$" (first $addresses))) -}}
{{- end -}}
bootstrap.servers={{ join "," $addresses }}
{{- if $logsIn }}
{{ include "ottla.security.nodeClient" $root }}
{{- else if and (eq .part "") (include "ottla.registry.port" $root) }}
schema.registry.url=http://127.0.0.1:{{ include "ottla.registry.port" $root }}
{{- end }}
{{ end -}}

{{/* Which environment variable sets a key: KIP-975. */}}
{{- define "ottla.variable" -}}
KAFKA_{{ . | replace "_" "__" | replace "-" "___" | replace "." "_" | upper }}
{{- end -}}
