{{- /* A pod cannot tell `kubectl scale` from a restart, so only the API server can prevent a removal without a drain. */}}
{{- if (.Values.scaleGuard).enabled }}
{{- $sets := dict (include "ottla.fullname" .) (int .Values.replicas) }}
{{- if .Values.controllers.separate }}
{{- $_ := set $sets (include "ottla.part.fullname" (dict "root" . "part" "controller")) (int .Values.controllers.replicas) }}
{{- end }}
{{- $name := printf "%s.%s" (include "ottla.fullname" .) .Release.Namespace }}
{{- $metadata := omit (include "ottla.metadata" (dict "root" . "part" "" "name" $name) | fromYaml).metadata "namespace" }}
{{- $mayStopAll := or (include "ottla.ephemeral" .) (eq .Values.persistence.whenScaled "Retain") }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{ toJson $metadata }}
spec:
  matchConstraints:
    namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: {{ .Release.Namespace | quote }} } }
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: {{ keys $sets | sortAlpha | toJson }}
  variables:
    - { name: wanted, expression: "object.?spec.?replicas.orValue(0)" }
    # A StatefulSet carries the count of its own values, because it can be applied before this policy.
    - name: declared
      expression: >-
        request.kind.kind == "Scale" ? {{ toJson $sets }}[request.name]
        : int(object.metadata.?annotations[?"ottla/replicas"].orValue("0"))
  validations:
    - expression: >-
        variables.wanted >= variables.declared || variables.wanted >= oldObject.?spec.?replicas.orValue(0)
        {{- if $mayStopAll }} || variables.wanted == 0{{ end }}
      reason: Forbidden
      message: >-
        This would remove Ottla nodes without draining them. Lower replicas in the chart's values instead, or set
        maintenance=true to stop all nodes.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{ toJson $metadata }}
spec:
  policyName: {{ $name | quote }}
  validationActions: [Deny]
{{- end }}
