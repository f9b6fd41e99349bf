{{- /* Stops a rollback to fewer controllers, which can cost the quorum, before it changes anything. A release has an immutable
ConfigMap for each lower count, and first writes that of its own count as a hook. Unlike a job, this needs no running pod. */}}
{{- $count := include "ottla.voters" . | splitList "," | len }}
{{- $hook := dict "helm.sh/hook" "pre-rollback" "helm.sh/hook-delete-policy" "hook-succeeded" "argocd.argoproj.io/hook" "PreSync" "argocd.argoproj.io/hook-delete-policy" "HookSucceeded" }}
{{- range list 1 3 }}
{{- if le . $count }}
---
apiVersion: v1
kind: ConfigMap
{{ include "ottla.metadata" (dict "root" $ "part" "" "name" (printf "%s-controllers-exceed-%d" (include "ottla.fullname" $) .) "annotations" (ternary $hook dict (eq . $count))) }}
immutable: {{ lt . $count }}
data: { count: "{{ . }}" }
{{- end }}
{{- end }}
