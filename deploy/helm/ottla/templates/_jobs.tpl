{{/* The resources of jobs and of the test pod, as JSON. A ResourceQuota rejects a pod that lacks a limit or request which it covers,
so they also get those that the brokers have. */}}
{{- define "ottla.job.resources" -}}
{{- $given := (.Values.jobs).resources | default dict -}}
{{- $resources := mergeOverwrite (dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "256Mi")) (deepCopy $given) -}}
{{- range $kind := list "requests" "limits" -}}
{{- $_ := merge (get $resources $kind) (pick (get $.Values.resources $kind | default dict) "cpu" "ephemeral-storage") -}}
{{- end -}}
{{- include "ottla.resources" (dict "name" "jobs.resources" "resources" $resources "defaults" (dict "cpu" "50m" "memory" "64Mi")) -}}
{{- end -}}

{{/* The template of a pod that runs once. It has the field .container. Optional: the container .init, .volumes, .annotations and .restartPolicy. */}}
{{- define "ottla.hookPod" -}}
{{- $container := merge (dict "name" "ottla" "resources" (include "ottla.job.resources" .root | fromJson)) .container -}}
{{- $spec := dict "restartPolicy" (.restartPolicy | default "Never") "serviceAccountName" (include "ottla.serviceAccount" (dict "root" .root "part" "")) "automountServiceAccountToken" false "containers" (list $container) -}}
{{- with .init }}{{ $_ := set $spec "initContainers" (list (merge (pick $container "resources") .)) }}{{ end -}}
{{- with .volumes }}{{ $_ := set $spec "volumes" . }}{{ end -}}
{{- $pod := dict "metadata" (dict "annotations" (.annotations | default dict)) "spec" $spec -}}
{{- include "ottla.pod" (dict "root" .root "part" "admin" "pod" (toYaml $pod)) -}}
{{- end -}}

{{/* The spec of a Job with the pod of ottla.hookPod, which is retried .retries times. Optional: .keepSeconds after its end.

Helm and Argo CD replace a finished job, and pass the cluster's API resources. `helm template` alone has neither: kubectl would leave
a finished job of the same name in place, and run nothing. Such a job therefore deletes itself, and so that it cannot fail unseen, it
retries until it succeeds. */}}
{{- define "ottla.job.spec" -}}
{{- if .root.Capabilities.APIVersions.Has "batch/v1/Job" -}}
backoffLimit: {{ .retries }}
{{- with .keepSeconds }}
ttlSecondsAfterFinished: {{ . }}
{{- end }}
template: {{- include "ottla.hookPod" . | nindent 2 }}
{{- else -}}
backoffLimit: 2147483647
ttlSecondsAfterFinished: 0
template: {{- include "ottla.hookPod" (merge (dict "restartPolicy" "OnFailure") .) | nindent 2 }}
{{- end -}}
{{- end -}}

{{/* The Job .name of the Helm hooks .hooks, with the pod of ottla.hookPod. Optional: its .weight. */}}
{{- define "ottla.hookJob" -}}
{{- /* A failed job is kept for its log, for one week: Helm does not uninstall hooks. */ -}}
{{- $annotations := dict "helm.sh/hook" .hooks "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- with .weight }}{{ $_ := set $annotations "helm.sh/hook-weight" . }}{{ end -}}
apiVersion: batch/v1
kind: Job
{{ include "ottla.metadata" (dict "root" .root "part" "admin" "name" (printf "%s-%s" (include "ottla.fullname" .root) .name) "annotations" $annotations) }}
spec: {{- include "ottla.job.spec" (merge (dict "retries" 0 "keepSeconds" 604800) .) | nindent 2 }}
{{- end -}}

{{/* Mounts .volume at .path in the container of the hook .hook. */}}
{{- define "ottla.hook.mount" -}}
{{- $container := .hook.container -}}
{{- $_ := set .hook "volumes" (append (.hook.volumes | default list) .volume) -}}
{{- $_ := set $container "volumeMounts" (append ($container.volumeMounts | default list) (dict "name" .volume.name "mountPath" .path "readOnly" true)) -}}
{{- end -}}

{{/* Points the `ottla` command of a hook at the brokers, with a login if they need one. */}}
{{- define "ottla.hook.connect" -}}
{{- if (include "ottla.security" .root | fromJson).logsIn -}}
{{- include "ottla.security.asNode" . -}}
{{- else -}}
{{- $_ := set .container "args" (concat .container.args (list "--bootstrap-server" (include "ottla.bootstrap" .root))) -}}
{{- end -}}
{{- end -}}
