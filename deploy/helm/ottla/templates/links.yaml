{{- /* One job for each link, which sees only that link's Secret. During maintenance no broker would answer. */}}
{{- range $name, $link := ternary dict (.Values.links | default dict) (not (not .Values.maintenance)) }}
{{- if $link }}
{{- $args := list "link" "create" $name "--replace" (print "--source=" $link.source) (print "--topics=" $link.topics) }}
{{- with $link.excludeTopics }}{{ $args = append $args (print "--exclude-topics=" .) }}{{ end }}
{{- if kindIs "string" $link.groups }}{{ $args = append $args (print "--groups=" $link.groups) }}{{ end }}
{{- if not (dig "access" true $link) }}{{ $args = append $args "--no-access" }}{{ end }}
{{- with $link.throttle }}{{ $args = append $args (print "--throttle=" (include "ottla.bytes" .)) }}{{ end }}
{{- if $link.existingSecret }}{{ $args = append $args "--source-config=/etc/ottla-link/client.properties" }}{{ end }}
{{- /* The first word is the script's $0. Kubernetes would rewrite $$ and $(VARIABLE) in a pattern. */}}
{{- $words := list "apply-link" }}
{{- range $args }}{{ $words = append $words (replace "$" "$$" .) }}{{ end }}
{{- $env := list (dict "name" "TIMEOUT_SECONDS" "value" ($link.applyTimeoutSeconds | default 240 | int | toString)) }}
{{- $container := dict "command" (include "ottla.script" (dict "root" $ "names" (list "apply-link")) | fromJsonArray) "args" $words "env" $env }}
{{- /* A Job's name has at most 63 characters. */}}
{{- $short := regexReplaceAll "[^a-z0-9]+" (lower $name) "-" | trunc 8 | trimAll "-" }}
{{- $suffix := ternary $name (printf "%s-%s" $short (sha256sum $name | trunc 8)) (regexMatch "^[a-z0-9]([-a-z0-9]{0,15}[a-z0-9])?$" $name) }}
{{- /* Helm stops at a failed hook, and a link can fail because of its source. So the other hooks run first. */}}
{{- $job := dict "root" $ "name" (print "link-" $suffix) "hooks" "post-install,post-upgrade,post-rollback" "weight" 2 "container" $container }}
{{- with $link.existingSecret }}
{{- include "ottla.hook.mount" (dict "hook" $job "path" "/etc/ottla-link" "volume" (dict "name" "link" "secret" (dict "secretName" .))) }}
{{- end }}
{{- include "ottla.hook.connect" $job }}
---
{{ include "ottla.hookJob" $job }}
{{- end }}
{{- end }}
{{/* Of (root, topic): the link that mirrors it. A topic that was created first would keep the link from doing so. */}}
{{- define "ottla.link.of" -}}
{{- $topic := last . -}}
{{- range $name, $link := (first .).Values.links -}}
{{- if and $link (regexMatch (printf "^(?:%s)$" $link.topics) $topic) (not (regexMatch (printf "^(?:%s)$" ($link.excludeTopics | default "")) $topic)) }}{{ $name }} {{ end -}}
{{- end -}}
{{- end -}}
