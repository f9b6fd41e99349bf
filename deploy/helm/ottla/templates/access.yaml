{{- /* The job that applies users, quotas and topics. */}}
{{- $isSecured := not (empty (include "ottla.security" . | fromJson)) }}
{{- $file := dict }}
{{- $env := list }}
{{- $rights := dict }}
{{- /* Unlike the option, the variable also works with an older image. */}}
{{- $owner := dict "name" "OTTLA_ACCESS_OWNER" "value" "helm" }}
{{- if $isSecured }}
{{- $_ := set $file "users" dict }}
{{- range $name, $user := include "ottla.security.users" . | fromJson }}
{{- $entry := dict "deleted" true }}
{{- if not $user.deleted }}
{{- /* A job that is still waiting reads a later revision's file. It must not find another user's password under this name. */}}
{{- $variable := print "PASSWORD_" (toJson $user.passwordSecret | sha256sum | trunc 16 | upper) }}
{{- $entry = dict "passwordVariable" $variable "acls" ($user.acls | default list) }}
{{- $env = append $env (dict "name" $variable "valueFrom" (dict "secretKeyRef" $user.passwordSecret)) | uniq }}
{{- end }}
{{- $_ := set $file.users $name $entry }}
{{- $_ := set $rights $name (omit $entry "passwordVariable") }}
{{- end }}
{{- $env = append $env $owner }}
{{- end }}
{{- if kindIs "slice" .Values.quotas }}{{ $_ := set $file "quotas" .Values.quotas }}{{ end }}
{{- range $name, $topic := .Values.topics }}
{{- if not (or (kindIs "invalid" $topic) (include "ottla.link.of" (list $ $name))) }}
{{- $config := dict }}
{{- range $key, $value := $topic.config }}
{{- $_ := set $config $key (include "ottla.text" (dict "name" (printf "topics.%s.config.%s" $name $key) "value" $value)) }}
{{- end }}
{{- $_ := set $file "topics" (set ($file.topics | default dict) $name (set (omit $topic "config") "config" $config)) }}
{{- end }}
{{- end }}
{{- if $file }}
{{- /* Kept, because the users and their rights stay on the volumes, and a reinstall must know them as an upgrade does. */}}
apiVersion: v1
kind: ConfigMap
{{ include "ottla.metadata" (dict "root" . "part" "" "suffix" "-access" "annotations" (ternary (dict "helm.sh/resource-policy" "keep") dict $isSecured)) }}
data:
  users.json: |
    {{- toPrettyJson $file | nindent 4 }}
  {{- if $isSecured }}
  {{- if include "ottla.security.serviceAcls" . }}
  service-acls: "true"
  {{- else if include "ottla.security.inheritsNoServiceAcls" . }}
  no-service-acls: "true"
  {{- end }}
  {{- if include "ottla.security.acceptsPlaintext" . }}
  accepts-plaintext: "true"
  {{- end }}
  rights.json: |
    {{- toJson (dict "users" $rights) | nindent 4 }}
  node.properties: |
    {{- include "ottla.security.nodeClient" . | nindent 4 }}
  {{- end }}
{{- /* During maintenance no broker would answer. */}}
{{- if not .Values.maintenance }}
---
{{- $timeout := (.Values.security).applyTimeoutSeconds | default 1800 | int | toString }}
{{- $args := list "access" "apply" "/etc/ottla-access/users.json" "--timeout-seconds" $timeout }}
{{- $job := dict "root" . "retries" 2 "container" (dict "command" (list "/usr/bin/ottla") "args" $args "env" $env) }}
{{- if $isSecured }}
{{- include "ottla.security.asNode" $job }}
{{- /* That container waits for every user's Secret. A missing one must not delay revocations. */}}
{{- $init := dict "name" "rights" "command" (list "/usr/bin/ottla") "args" (list "access" "apply" "/etc/ottla-access/rights.json" "--timeout-seconds" $timeout) "env" (list $owner) }}
{{- include "ottla.security.asNode" (dict "root" . "container" $init) }}
{{- $_ := set $job "init" $init }}
{{- else }}
{{- include "ottla.hook.connect" $job }}
{{- include "ottla.hook.mount" (dict "hook" $job "path" "/etc/ottla-access" "volume" (dict "name" "access" "configMap" (dict "name" (printf "%s-access" (include "ottla.fullname" .))))) }}
{{- end }}
{{- $spec := include "ottla.job.spec" $job }}
{{- /* A Job is immutable, so each revision has its own. It is no Helm hook: with --wait, Helm would run a hook only after the Connect
workers are ready, and they need their user first. Argo CD has no revisions, but a kind of hook that runs during the sync. */}}
{{- $name := printf "%s-access-%s" (include "ottla.fullname" .) (list $spec $file .Release.Revision | toJson | sha256sum | trunc 8) }}
{{- $argo := dict "argocd.argoproj.io/hook" "Sync" "argocd.argoproj.io/hook-delete-policy" "BeforeHookCreation,HookSucceeded" }}
apiVersion: batch/v1
kind: Job
{{ include "ottla.metadata" (dict "root" . "part" "admin" "name" $name "annotations" $argo) }}
spec: {{- $spec | nindent 2 }}
{{- end }}
{{- end }}
