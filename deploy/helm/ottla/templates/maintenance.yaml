{{- /* One idle pod for each node's volume. They are not the StatefulSets' pods: those would be replaced one at a time afterwards, and the
first would wait for a majority for ever. */}}
{{- if .Values.maintenance }}
{{- if include "ottla.ephemeral" . }}
{{- fail "maintenance: without persistence, stopping the pods deletes all data" }}
{{- end }}
{{- $sets := dict "" .Values }}
{{- if .Values.controllers.separate }}{{ $_ := set $sets "controller" .Values.controllers }}{{ end }}
{{- range $part, $values := $sets }}
{{- $node := dict "root" $ "part" $part }}
{{- $own := dict "root" $ "part" (print $part "-maintenance" | trimPrefix "-") "labels" (dict "app.kubernetes.io/component" "maintenance") }}
{{- $settings := include "ottla.settings" $node | fromJson }}
{{- range $index := until (int $values.replicas) }}
{{- $claim := printf "data-%s-%d" (include "ottla.part.fullname" $node) $index }}
{{- $draft := include "ottla.maintenancePod" (dict "root" $ "part" $own.part "claim" $claim "memory" $values.resources.limits.memory) }}
{{- $pod := include "ottla.pod" (dict "root" $ "part" $own.part "pod" $draft) | fromYaml }}
{{- /* It writes as the node's user. A restored claim may be bound where its first pod runs, so it is placed like the node too. */}}
{{- $spec := omit $pod.spec "nodeSelector" "tolerations" "affinity" }}
{{- $_ := set $spec "securityContext" $settings.podSecurityContext }}
{{- $_ := set (first $spec.containers) "securityContext" $settings.securityContext }}
{{- /* `ottla recover bucket` reads the node's configuration, with its variables and files. */}}
{{- if include "ottla.tiering.hasBucket" $node }}
{{- $original := include "ottla.pod" (dict "root" $ "part" $part "pod" (include "ottla.nodePod" (dict "root" $ "part" $part "resources" "{}"))) | fromYaml }}
{{- range $field, $value := pick (first $original.spec.containers) "env" "envFrom" "volumeMounts" }}{{ $_ := set (first $spec.containers) $field $value }}{{ end }}
{{- $volumes := append $spec.volumes (dict "name" "config" "configMap" (dict "name" (include "ottla.fullname" $))) }}
{{- range $original.spec.volumes }}{{ if ne .name "config" }}{{ $volumes = append $volumes . }}{{ end }}{{ end }}
{{- $_ := set $spec "volumes" $volumes }}
{{- /* They have no profile. */}}
{{- $_ := set (first $spec.containers) "env" (without (first $spec.containers).env (dict "name" "OTTLA_PROFILE" "value" "node")) }}
{{- end }}
{{- with $settings.nodeSelector }}{{ $_ := set $spec "nodeSelector" (include "ottla.strings" (list .) | fromJson) }}{{ end }}
{{- with $settings.tolerations }}{{ $_ := set $spec "tolerations" . }}{{ end }}
{{- with merge (pick ($settings.affinity | default dict) "nodeAffinity") (omit ($pod.spec.affinity | default dict) "nodeAffinity") }}{{ $_ := set $spec "affinity" . }}{{ end }}
---
apiVersion: v1
kind: Pod
{{ include "ottla.metadata" (dict "root" $ "part" $own.part "suffix" (printf "-%d" $index) "labels" (merge (dict) $own.labels $pod.metadata.labels) "annotations" $pod.metadata.annotations) }}
spec: {{- toYaml $spec | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
{{- define "ottla.maintenancePod" -}}
spec:
  serviceAccountName: {{ include "ottla.serviceAccount" (dict "root" .root "part" "") | quote }}
  automountServiceAccountToken: false
  # As process 1, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  {{- include "ottla.spread" (dict "root" .root "part" .part "nodes" .root.Values.spread.nodes "zones" .root.Values.spread.zones) | nindent 2 }}
  containers:
    - name: ottla
      command: [/bin/sleep, infinity]
      resources: { requests: { cpu: 50m, memory: 64Mi }, limits: { memory: {{ toJson .memory }} } }
      volumeMounts: [{ name: data, mountPath: /var/lib/ottla }]
  volumes:
    - name: data
      persistentVolumeClaim: { claimName: {{ .claim | quote }} }
{{- end -}}
