{{/* The pod settings of .part, as JSON. Dedicated controllers inherit all top-level settings. Other pods inherit metadata,
placement and security only: the brokers' variables, volumes, probes and pod affinities do not suit them. */}}
{{- define "ottla.settings" -}}
{{- $values := .root.Values -}}
{{- $maps := list "commonLabels" "commonAnnotations" "podLabels" "podAnnotations" "podSecurityContext" "securityContext" -}}
{{- $shared := concat $maps (list "nodeSelector" "tolerations" "priorityClassName" "schedulerName" "runtimeClassName" "dnsPolicy" "dnsConfig" "hostAliases") -}}
{{- $specific := list "affinity" "topologySpreadConstraints" "extraEnv" "extraEnvFrom" "extraVolumes" "extraVolumeMounts" "initContainers" "sidecars" "startupProbe" "livenessProbe" "readinessProbe" -}}
{{- $own := get (dict "controller" $values.controllers "connect" $values.connect "console" $values.console) .part | default dict -}}
{{- $isNode := has .part (list "" "controller") -}}
{{- $settings := dict "affinity" (pick ($values.affinity | default dict) "nodeAffinity") -}}
{{- range $key := concat $shared $specific -}}
{{- if or $isNode (has $key $shared) }}{{ $_ := set $settings $key (index $values $key) }}{{ end -}}
{{- $value := index $own $key -}}
{{- if has $key $maps -}}
{{- $merged := get $settings $key | default dict | deepCopy -}}
{{- range $name, $entry := $value -}}
{{- $_ := set $merged $name $entry -}}
{{- if kindIs "invalid" $entry }}{{ $_ := unset $merged $name }}{{ end -}}
{{- end -}}
{{- $_ := set $settings $key $merged -}}
{{- else if not (kindIs "invalid" $value) -}}
{{- $_ := set $settings $key $value -}}
{{- end -}}
{{- end -}}
{{- toJson $settings -}}
{{- end -}}

{{/* The pod template .pod (YAML, with one container) of .part, completed with the image, the labels and the user's settings. */}}
{{- define "ottla.pod" -}}
{{- $root := .root -}}
{{- $settings := include "ottla.settings" . | fromJson -}}
{{- $prefix := get (dict "controller" "controllers." "connect" "connect." "console" "console.") .part -}}
{{- $pod := fromYaml .pod -}}
{{- $spec := $pod.spec -}}
{{- $container := first $spec.containers -}}

{{- $own := ternary (dict "kubectl.kubernetes.io/default-container" $container.name) dict (hasKey $spec "initContainers") -}}
{{- $labels := include "ottla.labels" (dict "root" $root "part" .part "more" (list $settings.podLabels (dig "metadata" "labels" dict $pod))) | fromJson -}}
{{- $annotations := include "ottla.strings" (list $own $settings.podAnnotations (dig "metadata" "annotations" dict $pod)) | fromJson -}}
{{- $metadata := dict "labels" $labels -}}
{{- with $annotations }}{{ $_ := set $metadata "annotations" . }}{{ end -}}

{{- range append ($spec.initContainers | default list) $container -}}
{{- $_ := set . "image" (include "ottla.image" $root) -}}
{{- $_ := set . "imagePullPolicy" $root.Values.image.pullPolicy -}}
{{- $_ := set . "securityContext" $settings.securityContext -}}
{{- end -}}
{{- with $settings.extraEnvFrom }}{{ $_ := set $container "envFrom" . }}{{ end -}}
{{- range $settings.extraEnv -}}
{{- if not (kindIs "invalid" .value) }}{{ $_ := set . "value" (include "ottla.text" (dict "name" (printf "%sextraEnv.%s" $prefix .name) "value" .value)) }}{{ end -}}
{{- end -}}
{{- range list (list $container "env" "extraEnv" "name") (list $container "volumeMounts" "extraVolumeMounts" "mountPath") (list $spec "volumes" "extraVolumes" "name") (list $spec "containers" "sidecars" "name") (list $spec "initContainers" "initContainers" "name") -}}
{{- include "ottla.pod.append" (dict "into" (index . 0) "field" (index . 1) "extra" (get $settings (index . 2)) "name" (print $prefix (index . 2)) "key" (index . 3)) -}}
{{- end -}}
{{- $volumes := ternary (list "data") list (has .part (list "" "controller")) -}}
{{- range $spec.volumes }}{{ $volumes = append $volumes .name }}{{ end -}}
{{- range $settings.extraVolumeMounts -}}
{{- if not (has .name $volumes) }}{{ fail (printf "%sextraVolumeMounts: there is no volume %q; add it to %sextraVolumes" $prefix .name $prefix) }}{{ end -}}
{{- end -}}
{{- range $name := list "startupProbe" "livenessProbe" "readinessProbe" -}}
{{- with get $settings $name -}}
{{- $probe := get $container $name -}}
{{- if pick . "exec" "tcpSocket" "grpc" }}{{ $_ := unset $probe "httpGet" }}{{ end -}}
{{- $_ := mergeOverwrite $probe (omit . "enabled") -}}
{{- if not (dig "enabled" true .) }}{{ $_ := unset $container $name }}{{ end -}}
{{- end -}}
{{- end -}}

{{- /* The variables of a Service named kafka would be read as broker settings. */ -}}
{{- $_ := set $spec "enableServiceLinks" false -}}
{{- $_ := set $spec "securityContext" $settings.podSecurityContext -}}
{{- $secrets := list -}}
{{- /* The parent chart defines the format of its globals. */ -}}
{{- $global := ($root.Values.global).imagePullSecrets -}}
{{- range concat ($root.Values.imagePullSecrets | default list) (ternary $global list (kindIs "slice" $global)) -}}
{{- $secrets = append $secrets (ternary . (dict "name" .) (kindIs "map" .)) -}}
{{- end -}}
{{- with uniq $secrets }}{{ $_ := set $spec "imagePullSecrets" . }}{{ end -}}
{{- with $settings.nodeSelector }}{{ $_ := set $spec "nodeSelector" (include "ottla.strings" (list .) | fromJson) }}{{ end -}}
{{- $selector := dict "matchLabels" (include "ottla.part.selector" . | fromYaml) -}}
{{- range $settings.topologySpreadConstraints -}}
{{- if not .labelSelector }}{{ $_ := set . "labelSelector" $selector }}{{ end -}}
{{- end -}}
{{- range $key, $value := pick $settings "topologySpreadConstraints" "tolerations" "priorityClassName" "schedulerName" "runtimeClassName" "dnsPolicy" "dnsConfig" "hostAliases" -}}
{{- if $value }}{{ $_ := set $spec $key $value }}{{ end -}}
{{- end -}}
{{- range $kind, $rules := $settings.affinity -}}
{{- $_ := set $spec "affinity" (set ($spec.affinity | default dict) $kind $rules) -}}
{{- end -}}
{{- dict "metadata" $metadata "spec" $spec | toYaml -}}
{{- end -}}

{{/* Appends the entries .extra of the value .name to the list .field of .into. Their .key must not repeat one of the chart's. */}}
{{- define "ottla.pod.append" -}}
{{- if .extra -}}
{{- $entries := get .into .field | default list -}}
{{- range $extra := .extra -}}
{{- range $entries -}}
{{- if eq (get . $.key) (get $extra $.key) }}{{ fail (printf "%s: the chart already uses the %s %q" $.name $.key (get . $.key)) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $_ := set .into .field (concat $entries .extra) -}}
{{- end -}}
{{- end -}}

{{/* The value .name, .resources, as JSON. A request that is still the default of values.yaml (.defaults) follows a lower limit. */}}
{{- define "ottla.resources" -}}
{{- $resources := deepCopy .resources -}}
{{- range $key, $request := $resources.requests -}}
{{- with get ($resources.limits | default dict) $key -}}
{{- if gt (include "ottla.quantity" $request | float64) (include "ottla.quantity" . | float64) -}}
{{- if ne (toString $request) (get $.defaults $key) -}}
{{- fail (printf "%s.requests.%s: %v is above %s.limits.%s (%v); raise the limit too" $.name $key $request $.name $key .) -}}
{{- end -}}
{{- $_ := set $resources.requests $key . -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $resources -}}
{{- end -}}

{{/* Fields of a pod spec that spread the pods of .part over .nodes and .zones, which are as in the value `spread`. */}}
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

{{/* The init container that writes a pod's files into its .volume (`config`), as JSON: .scripts with .args, .variables, .resources, and further .env and .mounts.

The texts are in the pod template itself, which unlike a ConfigMap does not change under a pod that an upgrade has not reached. They are
no annotations, because log collectors copy those into every line. */}}
{{- define "ottla.configContainer" -}}
{{- $env := list (dict "name" "POD_NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name"))) -}}
{{- $container := dict "name" "ottla-config" "env" (concat $env (.env | default list) (include "ottla.variables" .variables | fromJsonArray)) "resources" (fromJson .resources) -}}
{{- $_ := set $container "command" (concat (include "ottla.script" (dict "root" .root "names" .scripts) | fromJsonArray) (prepend .args (last .scripts))) -}}
{{- set $container "volumeMounts" (prepend (.mounts | default list) (dict "name" (.volume | default "config") "mountPath" "/etc/ottla")) | toJson -}}
{{- end -}}

{{/* The same for the texts .files, by name. */}}
{{- define "ottla.filesContainer" -}}
{{- $names := keys .files | sortAlpha -}}
{{- $variables := dict -}}
{{- range $number, $name := $names }}{{ $_ := set $variables (printf "FILE_%d" $number) (get $.files $name) }}{{ end -}}
{{- include "ottla.configContainer" (merge (dict "scripts" (list "files") "args" $names "variables" $variables) .) -}}
{{- end -}}

{{- define "ottla.configVolume" -}}
{ name: {{ . }}, emptyDir: { medium: Memory, sizeLimit: 4Mi } }
{{- end -}}

{{/* The command that runs the scripts .names of files/ with bash. Values reach a script only as variables and files. Kubernetes
rewrites $$ and $(VARIABLE) in a command, so the scripts use no $$, and name no function like a variable. */}}
{{- define "ottla.script" -}}
{{- $text := "" -}}
{{- range prepend .names "common" }}{{ $text = print $text ($.root.Files.Get (printf "files/%s.bash" .)) }}{{ end -}}
{{- list "/bin/bash" "-c" $text | toJson -}}
{{- end -}}

{{/* A map as a container's variables, as JSON. Kubernetes turns $$ into $. */}}
{{- define "ottla.variables" -}}
{{- $env := list -}}
{{- range $name, $value := . }}{{ $env = append $env (dict "name" $name "value" (toString $value | replace "$" "$$")) }}{{ end -}}
{{- toJson $env -}}
{{- end -}}
