{{/* The value `security` with its defaults, as JSON. Empty while security is off. */}}
{{- define "ottla.security" -}}
{{- $given := .Values.security | default dict -}}
{{- if $given.enabled -}}
{{- $full := include "ottla.fullname" . -}}
{{- $tls := $given.tls | default dict -}}
{{- $migration := $given.migration | default "" -}}
{{- $security := dict "migration" $migration "issuerRef" $tls.issuerRef "extraHosts" ($tls.extraHosts | default list) -}}
{{- $_ := set $security "passwords" ($given.existingSecret | default (printf "%s-passwords" $full)) -}}
{{- $_ := set $security "tls" ($tls.existingSecret | default (printf "%s-tls" $full)) -}}
{{- $_ := set $security "connectTls" ($tls.existingSecret | default (printf "%s-connect-tls" $full)) -}}
{{- $_ := set $security "hasUserFiles" (ne ($given.httpUsers | default "file") "scram") -}}
{{- /* Plaintext brokers are still running while `prepare` rolls out. */ -}}
{{- $_ := set $security "logsIn" (ne $migration "prepare") -}}
{{- toJson $security -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* off, a step of security.migration, or `installed` for a release that started out secured. */}}
{{- define "ottla.security.stage" -}}
{{- with include "ottla.security" . | fromJson }}{{ .migration | default "installed" }}{{ else }}off{{ end -}}
{{- end -}}

{{/* Not empty if clients need no login. */}}
{{- define "ottla.security.acceptsPlaintext" -}}
{{- if has (include "ottla.security.stage" .) (list "off" "prepare" "switch") }}true{{ end -}}
{{- end -}}

{{/* Not empty if ACLs apply to connectors and subjects. With existingSecret or migration they default to off, because the
clients may have no ACLs yet, and without a cluster an upgrade looks like an install. */}}
{{- define "ottla.security.serviceAcls" -}}
{{- $given := .Values.security -}}
{{- $on := $given.serviceAcls -}}
{{- if not (kindIs "bool" $on) -}}
{{- $installed := include "ottla.installed" . | fromYaml -}}
{{- if kindIs "bool" $installed.serviceAcls -}}
{{- $on = $installed.serviceAcls -}}
{{- else -}}
{{- $on = not (or $given.existingSecret $given.migration) -}}
{{- end -}}
{{- end -}}
{{- if $on }}true{{ end -}}
{{- end -}}

{{/* Not empty if those ACLs are off although the values do not say so. */}}
{{- define "ottla.security.inheritsNoServiceAcls" -}}
{{- if not (or (kindIs "bool" .Values.security.serviceAcls) (include "ottla.security.serviceAcls" .)) }}true{{ end -}}
{{- end -}}

{{/* Not empty if the chart also could not ask the cluster whether they were on. */}}
{{- define "ottla.security.assumesNoServiceAcls" -}}
{{- if and (include "ottla.security.inheritsNoServiceAcls" .) (include "ottla.offline" .) }}true{{ end -}}
{{- end -}}

{{/* The init container, with .resources, that fails if that assumption is wrong. As JSON. */}}
{{- define "ottla.security.serviceAclsGuard" -}}
{{- $record := dict "name" (printf "%s-service-acls" (include "ottla.fullname" .root)) "key" "enabled" "optional" true -}}
{{- $env := list (dict "name" "HAD_SERVICE_ACLS" "valueFrom" (dict "configMapKeyRef" $record)) -}}
{{- $command := include "ottla.script" (dict "root" .root "names" (list "service-acls")) | fromJsonArray -}}
{{- dict "name" "ottla-service-acls" "command" $command "env" $env "resources" (fromJson .resources) "terminationMessagePolicy" "FallbackToLogsOnError" | toJson -}}
{{- end -}}

{{/* Of (root, password file): the logins and rights of a REST API, as YAML. */}}
{{- define "ottla.security.restLogins" -}}
{{- $hasAcls := include "ottla.security.serviceAcls" (first .) -}}
{{- if (include "ottla.security" (first .) | fromJson).hasUserFiles -}}
ottla.rest.password.file: {{ last . }}
{{- else -}}
ottla.rest.scram.enable: true
{{- if not $hasAcls }}
ottla.rest.admin.users: admin
{{- end }}
{{- end }}
{{- if $hasAcls }}
ottla.rest.acls.enable: true
{{- end }}
{{- end -}}

{{/* The name of the client listener. It cannot change: brokers look up each other's addresses by it. */}}
{{- define "ottla.clientListener" -}}
{{- ternary "CLIENT" "PLAINTEXT" (eq (include "ottla.security.stage" .) "installed") -}}
{{- end -}}

{{/* Adds the security settings to the broker settings .config. The user's own take precedence, and lists are extended. */}}
{{- define "ottla.security.config" -}}
{{- $config := .config -}}
{{- with include "ottla.security" .root | fromJson -}}
{{- $superUsers := list "User:ottla-node" "User:admin" (get $config "super.users") -}}
{{- if has .migration (list "prepare" "switch") -}}
{{- $_ := set $config "ottla.security.migration" .migration -}}
{{- $superUsers = append $superUsers "User:ANONYMOUS" -}}
{{- end -}}
{{- $_ := set $config "super.users" (compact $superUsers | join ";") -}}
{{- $_ := set $config "config.providers" (list "chart" (get $config "config.providers") | compact | join ",") -}}
{{- $mechanisms := print "SCRAM-SHA-512," (get $config "sasl.enabled.mechanisms") | nospace | splitList "," -}}
{{- $_ := set $config "sasl.enabled.mechanisms" (compact $mechanisms | uniq | join ",") -}}
{{- $_ := merge $config (include "ottla.security.defaults" . | fromYaml) -}}
{{- end -}}
{{- end -}}

{{- define "ottla.security.defaults" -}}
authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
config.providers.chart.class: org.apache.kafka.common.config.provider.EnvVarConfigProvider
config.providers.chart.param.allowlist.pattern: ^NODE_(ALTERNATE_)?PASSWORD$
sasl.mechanism.inter.broker.protocol: SCRAM-SHA-512
sasl.mechanism.controller.protocol: SCRAM-SHA-512
sasl.jaas.config: >-
  org.apache.kafka.common.security.scram.ScramLoginModule required username="ottla-node"
  password="${chart:NODE_PASSWORD}" alternate_password="${chart:NODE_ALTERNATE_PASSWORD}";
{{ include "ottla.security.stores" "" }}
{{- end -}}

{{/* The settings for a mounted TLS Secret, as YAML, with a prefix. */}}
{{- define "ottla.security.stores" -}}
{{ . }}ssl.keystore.type: PEM
{{ . }}ssl.keystore.location: /etc/ottla-tls/tls.crt
{{ . }}ottla.ssl.key.location: /etc/ottla-tls/tls.key
{{ . }}ssl.truststore.type: PEM
{{ . }}ssl.truststore.location: /etc/ottla-tls/ca.crt
{{- /* A certificate loses names when brokers are removed, and its subject changes with the issuer. */}}
{{ . }}ssl.allow.san.changes: true
{{ . }}ssl.allow.dn.changes: true
{{- end -}}

{{/* The settings of a client that logs in as the given user, without the password, as YAML. */}}
{{- define "ottla.security.client" -}}
security.protocol: SASL_SSL
sasl.mechanism: SCRAM-SHA-512
sasl.username: {{ . }}
ssl.truststore.type: PEM
ssl.truststore.location: /etc/ottla-tls/ca.crt
{{- end -}}

{{/* The client file of a process that has the nodes' password in NODE_PASSWORD. */}}
{{- define "ottla.security.nodeClient" -}}
{{- range $key, $value := include "ottla.security.client" "ottla-node" | fromYaml -}}
{{ $key }}={{ $value }}
{{ end -}}
sasl.password=${chart:NODE_PASSWORD}
config.providers=chart
config.providers.chart.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
{{- end -}}

{{/* A variable .name from the entry .key of the Secret .secret, as JSON. */}}
{{- define "ottla.security.variable" -}}
{{- dict "name" .name "valueFrom" (dict "secretKeyRef" (dict "name" .secret "key" .key)) | toJson -}}
{{- end -}}

{{/* Gives the container of the hook .hook the CA certificate, without the private key beside it. */}}
{{- define "ottla.security.trust" -}}
{{- $volume := dict "name" "tls" "secret" (dict "secretName" .secret "items" (list (dict "key" "ca.crt" "path" "ca.crt"))) -}}
{{- include "ottla.hook.mount" (dict "hook" .hook "volume" $volume "path" "/etc/ottla-tls") -}}
{{- end -}}

{{/* Makes the `ottla` command of a hook log in as a node, which needs no stored user and works on the inter-broker listener only. */}}
{{- define "ottla.security.asNode" -}}
{{- $root := .root -}}
{{- $security := include "ottla.security" $root | fromJson -}}
{{- $full := include "ottla.fullname" $root -}}
{{- $password := include "ottla.security.variable" (dict "name" "NODE_PASSWORD" "secret" $security.passwords "key" "node-password") | fromJson -}}
{{- $_ := set .container "env" (append (.container.env | default list) $password) -}}
{{- $_ := set .container "args" (concat .container.args (list "--bootstrap-server" (include "ottla.interBroker.bootstrap" $root) "--command-config" "/etc/ottla-access/node.properties")) -}}
{{- include "ottla.security.trust" (dict "hook" . "secret" $security.tls) -}}
{{- include "ottla.hook.mount" (dict "hook" . "path" "/etc/ottla-access" "volume" (dict "name" "access" "configMap" (dict "name" (printf "%s-access" $full)))) -}}
{{- end -}}

{{/* The users that the chart manages, as JSON: by name, their .passwordSecret and .acls, or .deleted. */}}
{{- define "ottla.security.users" -}}
{{- $passwords := (include "ottla.security" . | fromJson).passwords -}}
{{- $users := dict "admin" (dict "passwordSecret" (dict "name" $passwords "key" "admin-password")) -}}
{{- if .Values.connect.enabled -}}
{{- $worker := merge (dict) (.Values.connect.config | default dict) (include "ottla.connect.defaults" . | fromYaml) -}}
{{- $data := list "Read" "Write" "Create" "DescribeConfigs" -}}
{{- $ofRules := dict "topic" "connect-" "prefixed" true "operations" (list "Delete" "Alter") -}}
{{- $acls := dig "connectAcls" (list (dict "topic" "*" "operations" $data) $ofRules) .Values.security -}}
{{- $acls = append $acls (dict "transactionalId" "connect-" "prefixed" true "operations" (list "Write")) -}}
{{- $acls = append $acls (dict "group" "connect-" "prefixed" true "operations" (list "Read" "Delete")) -}}
{{- range list "ottla-read-" "ottla-replay-" }}{{ $acls = append $acls (dict "group" . "prefixed" true "operations" (list "Read")) }}{{ end -}}
{{- $acls = append $acls (dict "group" (get $worker "group.id") "operations" (list "Read")) -}}
{{- if include "ottla.security.serviceAcls" . }}{{ $acls = append $acls (dict "cluster" true "operations" (list "Describe")) }}{{ end -}}
{{- range list "config" "offset" "status" -}}
{{- $acls = append $acls (dict "topic" (get $worker (printf "%s.storage.topic" .)) "operations" $data) -}}
{{- end -}}
{{- $_ := set $users "ottla-connect" (dict "passwordSecret" (dict "name" $passwords "key" "connect-password") "acls" $acls) -}}
{{- else -}}
{{- /* A reinstall may find no list of the earlier users, and the workers may be among them. */ -}}
{{- $installed := include "ottla.installed" . | fromYaml -}}
{{- $before := $installed.users | default dict -}}
{{- if or (and (not $before) $installed.secrets) (hasKey $before "ottla-connect") }}{{ $_ := set $users "ottla-connect" (dict "deleted" true) }}{{ end -}}
{{- end -}}
{{- range $name, $user := .Values.security.users -}}
{{- if has $name (list "admin" "ottla-node" "ottla-connect") }}{{ fail (printf "security.users.%s: the chart creates this user; choose another name" $name) }}{{ end -}}
{{- $generated := dict "passwordSecret" (dict "name" (include "ottla.security.userSecret" (list $ $name)) "key" "password") -}}
{{- $_ := set $users $name (merge (dict) ($user | default dict) $generated) -}}
{{- end -}}
{{- toJson $users -}}
{{- end -}}

{{/* Of (root, user name): the Secret with the user's generated password. A name that Kubernetes does not allow gets a hash. */}}
{{- define "ottla.security.userSecret" -}}
{{- $name := last . -}}
{{- $allowed := regexReplaceAll "[^a-z0-9]+" (lower $name) "-" | trunc 100 | trimAll "-" -}}
{{- include "ottla.fullname" (first .) }}-user-{{ $allowed }}{{ if ne $allowed $name }}-{{ sha256sum $name | trunc 8 }}{{ end -}}
{{- end -}}

{{/* The certificates that the release needs, as JSON: the host names and addresses by the name of the Secret. */}}
{{- define "ottla.security.certificates" -}}
{{- $security := include "ottla.security" . | fromJson -}}
{{- $full := include "ottla.fullname" . -}}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain -}}
{{- $hosts := dict $full (list (printf "%s-headless.%s" $full $domain) (printf "*.%s-headless.%s" $full $domain) (printf "*.%s-controller-headless.%s" $full $domain)) -}}
{{- if and .Values.externalAccess.enabled (not (.Values.externalAccess.tls).existingSecret) -}}
{{- range until (int .Values.replicas) -}}
{{- $_ := set $hosts $full (append (get $hosts $full) (replace "{index}" (toString .) $.Values.externalAccess.host | trimAll "[]")) -}}
{{- end -}}
{{- with (.Values.externalAccess.bootstrap).host }}{{ $_ := set $hosts $full (append (get $hosts $full) (trimAll "[]" .)) }}{{ end -}}
{{- end -}}
{{- if .Values.connect.enabled }}{{ $_ := set $hosts (printf "%s-connect" $full) (list (printf "%s-connect-distributed.%s" $full $domain)) }}{{ end -}}
{{- if and .Values.connect.enabled (include "ottla.connect.ingestPort" .) -}}
{{- $workers := printf "%s-connect" $full -}}
{{- range list (printf ".%s" $domain) (printf ".%s.svc" .Release.Namespace) (printf ".%s" .Release.Namespace) "" -}}
{{- $_ := set $hosts $workers (append (get $hosts $workers) (printf "%s-ingest%s" $workers .)) -}}
{{- end -}}
{{- end -}}
{{- if (.Values.console).enabled }}{{ $_ := set $hosts (printf "%s-console" $full) (list "localhost") }}{{ end -}}
{{- $certificates := dict -}}
{{- range $service, $more := $hosts -}}
{{- $names := list (printf "%s.%s" $service $domain) (printf "%s.%s.svc" $service $.Release.Namespace) (printf "%s.%s" $service $.Release.Namespace) $service -}}
{{- $dns := list -}}
{{- $ips := list -}}
{{- range concat $names $more $security.extraHosts | uniq -}}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $ips = append $ips . }}{{ else }}{{ $dns = append $dns . }}{{ end -}}
{{- end -}}
{{- $_ := set $certificates (printf "%s-tls" $service) (dict "dns" $dns "ips" $ips) -}}
{{- end -}}
{{- toJson $certificates -}}
{{- end -}}

{{/* Security values that do not go together, or not with the release that is installed. */}}
{{- define "ottla.check.security" -}}
{{- $given := .Values.security | default dict -}}
{{- $tls := $given.tls | default dict -}}
{{- if and (not $given.enabled) (or $given.migration $given.users) -}}
{{- fail "security.enabled: security.migration and security.users have no effect without it" -}}
{{- end -}}
{{- if and $tls.issuerRef $tls.existingSecret }}{{ fail "security.tls: set issuerRef or existingSecret, not both" }}{{ end -}}
{{- range $key := list "super.users" "config.providers" "sasl.enabled.mechanisms" -}}
{{- if and $given.enabled (hasKey $.Values.configFromSecrets $key) -}}
{{- fail (printf "configFromSecrets.%s: it would replace the entries that the nodes need; set it under config" $key) -}}
{{- end -}}
{{- end -}}
{{- $installed := include "ottla.installed" . | fromYaml -}}
{{- if and $installed.hasSecuredVolume (include "ottla.security.acceptsPlaintext" .) -}}
{{- fail (printf "security: the kept volumes belong to a secured release, and these values let anyone read them. Install with its security values or, to open the data, first delete the ConfigMap %s-access and then follow the log of each pod's container ottla-config" (include "ottla.fullname" .)) -}}
{{- end -}}
{{- if $installed.voters -}}
{{- $before := $installed.security | default "off" -}}
{{- $stage := include "ottla.security.stage" . -}}
{{- $steps := dict "off" 0 "prepare" 1 "switch" 2 "done" 3 "installed" 9 -}}
{{- $step := sub (get $steps $stage) (get $steps $before) -}}
{{- if and (eq $before "installed") $step -}}
{{- fail "security: this release was installed with security, which cannot be turned off; keep security.enabled and leave security.migration empty" -}}
{{- else if gt (mul $step $step) 1 -}}
{{- fail (printf "security.migration: the release is at %q. Change it one upgrade at a time (off, prepare, switch, done) and keep the last value, or restarted brokers cannot reach the others" $before) -}}
{{- end -}}
{{- end -}}
{{- range $name, $user := ternary ($installed.users | default dict) dict (not (not $given.enabled)) -}}
{{- if not (or $user.deleted (hasKey ($given.users | default dict) $name) (has $name (list "admin" "ottla-connect"))) -}}
{{- fail (printf "security.users.%s: the user would keep its access. Set deleted: true for one upgrade, then remove the entry" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
