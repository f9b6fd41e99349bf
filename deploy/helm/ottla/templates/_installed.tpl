{{/* What runs already, as YAML: brokers, voters, the first broker's address, and the StatefulSets with their replicas, ready pods, template and
volumes; the security stage, users, serviceAcls and generated Secrets, the last three of which outlast an uninstall, as do keptBrokers. Nothing at a first
install, and nothing where helm can't ask (`helm template`). Tests put another file in its place. */}}
{{- define "ottla.installed" -}}
{{- $full := include "ottla.fullname" . -}}
{{- $files := lookup "v1" "ConfigMap" .Release.Namespace $full | dig "data" dict -}}
{{- $file := get $files (printf "%s-0.properties" $full) -}}
{{- $sets := dict -}}
{{- range $name := list $full (printf "%s-controller" $full) -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name -}}
{{- $claim := dig "spec" "volumeClaimTemplates" list . | first | default dict -}}
{{- $set := dict "replicas" (dig "spec" "replicas" 0 .) "ready" (dig "status" "readyReplicas" 0 .) -}}
{{- $_ := set $set "template" (dig "metadata" "annotations" "checksum/template" "" .) -}}
{{- $_ := set $set "size" (dig "spec" "resources" "requests" "storage" "" $claim) -}}
{{- $_ := set $set "storageClass" (dig "spec" "storageClassName" "" $claim) -}}
{{- $_ := set $sets $name $set -}}
{{- end -}}
{{- end -}}
{{- $access := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-access" $full) | dig "data" dict -}}
{{- /* Without security it has only topics and quotas. */ -}}
{{- if not (hasKey $access "node.properties") }}{{ $access = dict }}{{ end -}}
{{- /* Other installs and upgrades need no right to read claims. */ -}}
{{- $hasKeptVolume := false -}}
{{- if and (not $file) (or $access (regexMatch "^[0-9]" $full)) -}}
{{- $hasKeptVolume = not (empty (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $full))) -}}
{{- end -}}
{{- /* Brokers that have a volume but no pod cannot be drained: after an uninstall, or during maintenance. */ -}}
{{- $stopped := 0 -}}
{{- if not $file -}}
{{- $stopped = lookup "v1" "ConfigMap" .Release.Namespace (include "ottla.members.record" .) | dig "data" "replicas" 0 -}}
{{- else if not (dig $full "replicas" 0 $sets) -}}
{{- $stopped = regexFindAll (printf "(?m)^%s-[0-9]+\\.properties$" $full) (keys $files | join "\n") -1 | len -}}
{{- end -}}
{{- $kept := 0 -}}
{{- range untilStep (int .Values.replicas) (int $stopped) 1 -}}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $full .) }}{{ $kept = add1 . }}{{ end -}}
{{- end -}}
keptBrokers: {{ $kept }}
hasService: {{ not (empty (lookup "v1" "Service" .Release.Namespace $full)) }}
hasKeptVolume: {{ $hasKeptVolume }}
hasSecuredVolume: {{ and $hasKeptVolume (not (empty $access)) (not (hasKey $access "accepts-plaintext")) }}
replicas: {{ dig $full "replicas" 0 $sets }}
voters: {{ regexFind "controller.quorum.voters=.*" $file | trimPrefix "controller.quorum.voters=" | quote }}
address: {{ regexFind "advertised.listeners=[A-Z]+://[^,\n]*" $file | splitList "://" | last | quote }}
{{- $extra := regexMatch "ottla.peer.extra.listeners=(PLAINTEXT|CLIENT),INTERNAL" $file }}
interBroker: {{ ternary (ternary 2 3 $extra) (ternary 1 0 $extra) (contains "inter.broker.listener.name=INTERNAL" $file) }}
sets: {{ toJson $sets }}
{{- $secured := ternary "installed" (ternary "done" "off" (contains "PLAINTEXT:SASL_SSL" $file)) (contains "CLIENT:SASL_SSL" $file) }}
security: {{ regexFind "ottla.security.migration=.*" $file | splitList "=" | last | default $secured | quote }}
{{- if (.Values.security).enabled }}
{{- if or $file $hasKeptVolume }}
users: {{ dig "users.json" "{}" $access | fromJson | dig "users" dict | toJson }}
{{- end }}
{{- if or (hasKey $access "service-acls") (hasKey $access "no-service-acls") (and $file $access) }}
serviceAcls: {{ hasKey $access "service-acls" }}
{{- end }}
{{- $names := list (printf "%s-passwords" $full) (printf "%s-ca" $full) (printf "%s-tls" $full) (printf "%s-connect-tls" $full) (printf "%s-console-tls" $full) }}
{{- range $name, $_ := .Values.security.users }}{{ $names = append $names (include "ottla.security.userSecret" (list $ $name)) }}{{ end }}
{{- $secrets := dict }}
{{- range $name := $names }}
{{- with lookup "v1" "Secret" $.Release.Namespace $name }}
{{- $_ := set $secrets $name (dict "data" (.data | default dict) "issued" (dig "metadata" "annotations" "checksum/issued" "" .)) }}
{{- end }}
{{- end }}
secrets: {{ toJson $secrets }}
{{- end }}
{{- end -}}
