{{- /* Records whether ACLs apply to connectors and subjects. A rendering that cannot know leaves the record as it is, and its pods check it. */}}
{{- if and (.Values.security).enabled (not (include "ottla.security.assumesNoServiceAcls" .)) }}
{{- $kept := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" "argocd.argoproj.io/compare-options" "IgnoreExtraneous" }}
apiVersion: v1
kind: ConfigMap
{{ include "ottla.metadata" (dict "root" . "part" "" "suffix" "-service-acls" "annotations" $kept) }}
data: { enabled: {{ include "ottla.security.serviceAcls" . | default "false" | quote }} }
{{- end }}
