# Every value has a default, so `helm install ottla deploy/helm/ottla` needs none. values.schema.json validates them.
# docs/reference/chart.md explains them. As a dependency, the chart also accepts `enabled`, for the parent's condition, and
# reads global.imagePullSecrets.

# Number of brokers: 1, or 3 or more. Lowering it drains the removed brokers; see
# docs/operate/kubernetes.md#remove-brokers.
replicas: 3

# An upgrade that restarts pods is rejected while some pods are not ready. Pass `--set repair=true` for an upgrade that
# fixes those pods, or to start without brokers whose data is lost. Do not set it in a values file.
repair: false

# Stops all brokers and controllers, and mounts each of their volumes in an idle pod, for `ottla doctor` and `ottla recover`.
# See docs/operate/recover.md#restore-with-the-helm-chart.
maintenance: false

# The metadata quorum: 1, 3 or 5 controllers. The count can be raised but not lowered. A single broker is its own
# controller.
controllers:
  replicas: 3
  # false: the first brokers are also controllers. true: dedicated controller pods, isolated from broker load;
  # recommended from about ten brokers. Cannot be changed after the first install.
  separate: false
  # Resources and volume size of dedicated controller pods.
  resources:
    requests: { cpu: 250m, memory: 1Gi }
    limits: { memory: 1Gi }
  size: 10Gi
  # Dedicated controllers inherit all pod settings (see below). Set any of them here to override it.

image:
  # Prefixed to a repository that names no registry.
  registry: ""
  repository: ottla
  # Defaults to the chart's appVersion. Quote a tag such as "1.10".
  tag: ""
  # An image digest (sha256:...). Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
# Secrets of type kubernetes.io/dockerconfigjson, as names or as { name: NAME }.
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""
# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local

# Broker settings for server.properties: any key in docs/reference/broker-keys.md that the chart does not set itself.
#   config:
#     log.retention.hours: 24
#     num.partitions: 6
config: {}
# Broker settings whose values come from Secrets:
#   configFromSecrets:
#     some.key: { name: my-secret, key: its-entry }
configFromSecrets: {}
# Log levels in RUST_LOG syntax. Defaults to info.
logLevels: ""

# Topics by name. A job creates them, adds partitions and applies `config`. It never deletes a topic.
# Write `{}` for the defaults, because Helm drops an entry without a value.
#   topics:
#     payments: { partitions: 12, replicationFactor: 3, config: { retention.ms: 604800000 } }
topics: {}
# All client quotas of the cluster: the job removes any others. null leaves the quotas alone.
#   quotas:
#     - { defaultUser: true, config: { producer_byte_rate: 10000000 } }
#     - { user: payments, clientId: import, config: { producer_byte_rate: 50000000 } }
quotas: null

# Any Kubernetes quantity works here and in the sizes below. A default request follows a lower limit.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }
memory:
  # The broker's memory budget (ottla.memory.bytes) as a percentage of limits.memory. The remainder covers code, thread
  # stacks, allocator overhead and the page cache.
  budgetPercent: 75

persistence:
  # false keeps the data in emptyDir volumes of at most `size`, which are deleted with their pods. For tests only. Cannot
  # be changed after the first install.
  enabled: true
  size: 20Gi
  # Defaults to the cluster's default storage class. "-" binds only to existing volumes that have no class.
  storageClass: ""
  annotations: {}
  # Whether to Retain or Delete volumes when the release is uninstalled, and when brokers are removed by scaling in.
  whenDeleted: Retain
  whenScaled: Retain

# An S3 bucket for the older records of topics that have remote.storage.enable=true. See docs/operate/tiered-storage.md.
tieredStorage:
  enabled: false
  bucket: ""
  region: ""
  # The URL of an S3-compatible store, such as http://minio.storage:9000. Defaults to Amazon S3.
  endpoint: ""
  # A directory within the bucket. Do not change it, or the bucket, once records are tiered.
  prefix: ""
  # A Secret with the entries AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Without it, the brokers use the IAM role of
  # their service account; see serviceAccount.annotations.
  existingSecret: ""
  # The id, alias or ARN of the KMS key that encrypts uploads. Defaults to the bucket's encryption.
  kmsKeyId: ""
  # Former clusters that this one was copied or restored from, as `ottla cluster health` names them. Their objects are
  # then deleted like its own.
  adoptedClusters: []
  # NetworkPolicyPeers of the store, and of STS for an IAM role. An empty list allows their ports at all addresses.
  destinations: []

# Cluster links by name, which mirror the topics of another cluster. Only source and topics are required.
#   links:
#     old:
#       source: kafka-0.example.com:9093,kafka-1.example.com:9093
#       # Regular expressions that match whole names. groups: "" copies no offsets.
#       topics: shop\..*
#       excludeTopics: .*\.tmp
#       groups: .*
#       # Whether to copy ACLs and quotas.
#       access: true
#       # The most bytes per second that each broker copies. Defaults to no limit.
#       throttle: 20Mi
#       # A Secret with the entry client.properties, for TLS and SASL, and with the stores that it names.
#       existingSecret: old-kafka
#       # NetworkPolicyPeers of the source. An empty list allows the ports of `source` at all addresses.
#       destinations: []
#       # How long the job that applies the link retries. Keep it below `helm --timeout`.
#       applyTimeoutSeconds: 240
links: {}

# Use "[::]" if pods have IPv6 addresses. It accepts IPv4 connections too.
listenAddress: 0.0.0.0
ports:
  kafka: 9092
  controller: 9093
  external: 9094
  metrics: 9644

# TLS, SCRAM logins and ACLs on all Kafka ports, and HTTPS with logins for the Connect REST API. See docs/secure/setup.md.
security:
  enabled: false
  # A release that already runs in plaintext needs three upgrades: to prepare, to switch, and to done, where it stays.
  migration: ""
  # By default the chart creates a CA and certificates. That and generated passwords need `helm install` or `helm upgrade`;
  # the output of `helm template` or Argo CD has new ones each time, so it can be applied only once.
  tls:
    # A cert-manager issuer that provides ca.crt, such as { name: my-ca, kind: ClusterIssuer }.
    issuerRef: {}
    # Or a Secret with tls.crt, tls.key and ca.crt. docs/secure/setup.md lists the host names that it needs.
    existingSecret: ""
    # More host names and IP addresses for the certificates.
    extraHosts: []
  # A Secret in place of the generated one, with node-password, node-alternate-password, admin-password, connect-password
  # and, with httpUsers: file, rest-users and registry-users if the registry is enabled.
  # The two node passwords cannot contain a double quote, a backslash or a line break.
  existingSecret: ""
  # Who can log in to Connect's REST API and the registry. scram: admin and the users below, with their Kafka passwords.
  # file: the NAME=PASSWORD lines in rest-users and registry-users.
  httpUsers: file
  # SCRAM users and their ACLs. The password is generated into the Secret RELEASE-user-NAME, unless passwordSecret names one.
  #   users:
  #     payments:
  #       passwordSecret: { name: my-secret, key: its-entry }
  #       acls:
  #         - { topic: payments, operations: [Read, Write] }
  #         - { group: payments-, prefixed: true, operations: [Read] }
  #         - { connector: payments-, prefixed: true, operations: [Alter] }
  #         - { storage: "s3://lake/payments/", prefixed: true, operations: [Write] }
  #     former: { deleted: true }
  users: {}
  # Applies ACLs to connectors and subjects (docs/secure/teams.md). If null, an upgrade or a reinstall keeps the
  # previous choice. Where the chart sees none, it is on, except with existingSecret or migration.
  serviceAcls: null
  # The topics that connectors may use. Workers also get their own topics, groups and transactional ids.
  connectAcls:
    - { topic: "*", operations: [Read, Write, Create, DescribeConfigs] }
    # SQL rules delete processed records from their internal topics, and add partitions to them.
    - { topic: connect-, prefixed: true, operations: [Delete, Alter] }
  # How long the job that applies users, quotas and topics waits for the brokers.
  applyTimeoutSeconds: 1800

# Brokers replicate over the client port by default (shared), so without `security` any client can act as a broker. With
# `dedicated` they use a port of their own, which the NetworkPolicy opens to the nodes only. A new release can start with it.
# An installed one needs three upgrades: to `add`, to `switch`, and to `dedicated`.
interBroker:
  listener: shared
  port: 9091

# The bootstrap Service, which routes to all ready brokers.
service:
  labels: {}
  annotations: {}

# Access from outside Kubernetes, through one Service per broker. Without `security`, anyone who can
# reach these Services can read and write all data.
externalAccess:
  enabled: false
  # NodePort or LoadBalancer.
  type: NodePort
  # The host name advertised to clients. {index} is replaced with the broker's index: kafka-{index}.example.com
  host: ""
  # NodePort only: the port of broker 0. Broker N uses this port plus N.
  nodePort: 31090
  # Allowed client address ranges as the pods see them, for example [10.0.0.0/8]. With NodePort, use the nodes'
  # addresses. 0.0.0.0/0 admits everyone, including pods that networkPolicy.clients excludes. Required when
  # networkPolicy is enabled, and also applied to load balancers.
  sourceRanges: []
  # LoadBalancer only: Service annotations, which can contain {index} and {host} (for external-dns), and the class.
  annotations: {}
  loadBalancerClass: ""
  # With a host, one more Service leads to all ready brokers, so that clients need only one address. nodePort defaults to
  # the port below broker 0's. The annotations are added to those above, in which {index} is `bootstrap`.
  bootstrap: { host: "", nodePort: null, annotations: {} }
  # With `security`, how these clients log in: scram, oauth (with its keys under `config`) or certificate. Defaults to
  # the mechanisms of the other ports.
  login: ""
  tls:
    # A Secret with the tls.crt and tls.key of this listener, for `host` and bootstrap.host. Defaults to the brokers'.
    existingSecret: ""
    # A Secret with a ca.crt. Clients then need a certificate of that CA, which with `login: certificate` names the user.
    clientCaSecret: ""

# The pod label that supplies broker.rack; empty sets no rack. Kubernetes 1.35 and newer copies the node's zone to this
# label. For older versions, see docs/reference/chart.md#zones.
rack:
  podLabel: topology.kubernetes.io/zone

# Pod placement. nodes (anti-affinity): preferred, required or none. zones (topology spread): ScheduleAnyway,
# DoNotSchedule or none. For Connect workers, both are preferences at most.
spread:
  nodes: preferred
  zones: ScheduleAnyway

# Allows only one broker or worker to be evicted at a time. Applies only when there are several.
podDisruptionBudget:
  enabled: true

# Refuses to remove brokers or controllers with `kubectl scale`, an edit or an autoscaler, which would skip the drain.
# It installs a ValidatingAdmissionPolicy, so the installer needs cluster-wide rights.
scaleGuard:
  enabled: false

# Shutdown phases. The pod's termination grace period is their sum.
#   sleepSeconds: the broker keeps serving while Kubernetes removes it from Services.
#   drainSeconds: the longest it keeps running to be drained, only if `replicas` no longer includes it. Keep it well
#     below a Karpenter NodePool's terminationGracePeriod, or pods are deleted regardless of the disruption budget.
#   waitSeconds: the longest it waits for another broker that is down or catching up.
#   graceSeconds: the time to complete in-flight requests and exit. Ottla needs at most 30 s.
shutdown:
  sleepSeconds: 5
  drainSeconds: 21600
  waitSeconds: 60
  graceSeconds: 60
# The startup timeout, which must cover replaying the write-ahead log.
startup:
  limitSeconds: 600

serviceAccount:
  create: true
  # Defaults to the release's name.
  name: ""
  annotations: {}
  # Ottla does not use the Kubernetes API. Enable this for a sidecar that does.
  automountServiceAccountToken: false

# Pod settings, part 1: for all pods. `controllers` and `connect` accept the same keys. There, labels, annotations and
# security contexts are merged with these, and other settings replace them.
#
# For every object. The labels also apply to pods. Neither changes selectors or volume claim templates.
commonLabels: {}
commonAnnotations: {}
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
nodeSelector: {}
tolerations: []
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""
dnsPolicy: ""
dnsConfig: {}
hostAliases: []

# Pod settings, part 2: for brokers and controllers. Set them under `connect` for workers. All have Kubernetes' format.
#
# podAntiAffinity replaces spread.nodes. nodeAffinity applies to all pods, as nodeSelector does.
affinity: {}
# Replaces spread.zones. A constraint without a labelSelector selects the pods of the same workload.
topologySpreadConstraints: []
# For example [{ name: TZ, value: UTC }] and [{ secretRef: { name: my-secret } }].
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# The data volume is named `data`. To let these containers reach other hosts, see networkPolicy.extraEgress.
initContainers: []
sidecars: []
# Fields that override the chart's probes, such as { periodSeconds: 20 }. { enabled: false } removes a probe. Rolling
# upgrades depend on the readiness probe to keep partitions available.
startupProbe: {}
livenessProbe: {}
readinessProbe: {}

# More objects to install with the release. An object is used as it is; a string is rendered as a template first.
extraObjects: []

# Resources of the chart's jobs and of the pod of `helm test`. CPU and ephemeral storage default to those of `resources`.
jobs:
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { memory: 256Mi }

# The pod that `helm test` runs. Disable it if you apply the output of `helm template` with kubectl.
tests:
  enabled: true

networkPolicy:
  enabled: true
  # Lists of NetworkPolicyPeer objects. An empty list allows all sources. If you use KEDA, include it in clients.
  clients: []
  metrics: []
  # More rules, for sidecars or the brokers' JWKS endpoint. Ingress rules apply to brokers, controllers and workers.
  # Workers' egress is not restricted.
  extraIngress: []
  extraEgress: []

# A schema registry in every broker, behind the brokers' Service. See docs/use/schemas.md.
registry:
  enabled: false
  port: 8081
  # Keys of schema-registry.properties, such as schema.compatibility.level. A change restarts the brokers.
  config: {}

# The web console. See docs/use/console.md. All pod settings except probes are accepted here too.
console:
  enabled: false
  port: 8080
  # With `security`, the console has a Service, serves HTTPS, and users sign in. Without it, the console listens on loopback,
  # for `kubectl port-forward`. This adds the Service anyway: anyone who reaches it can read and change everything.
  allowUnauthenticated: false
  # The addresses that users open through an Ingress, such as [https://console.example.com].
  publicUrls: []
  # NetworkPolicyPeers that can reach the Service, such as the Ingress controller. Defaults to this namespace's pods.
  clients: []
  # Keys of `ottla console --config`.
  config: {}
  # The limit leaves room for backtests.
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { memory: 2560Mi }
  service:
    labels: {}
    annotations: {}

# Connect workers that run connectors against this release's brokers. See docs/pipelines/workers.md. All pod settings are
# accepted here too.
connect:
  enabled: false
  # standalone: every worker runs all connectors, and forgets changes made through the REST API when it restarts.
  # distributed: the workers share the tasks, and store connectors in topics.
  mode: standalone
  replicas: 1
  # Adds workers beyond `replicas` while connectors lag. Requires KEDA (keda.sh), which reads the lag from the brokers.
  autoscaling:
    enabled: false
    maxReplicas: 4
    # Uncommitted records per worker. Records in open S3 objects count as lag, so use several times flush.size.
    lagRecords: 100000
    # Consumer groups of the connectors that are not in `connectors`, for example [connect-audit].
    groups: []
  # Worker settings that the chart does not set itself.
  config:
    key.converter: org.apache.kafka.connect.storage.StringConverter
    value.converter: org.apache.kafka.connect.json.JsonConverter
    value.converter.schemas.enable: false
  # Connector configurations by name. In standalone mode, an invalid value makes the new worker exit at startup, and the old
  # worker keeps running. In distributed mode, a job applies them after each install, upgrade and rollback, and an invalid
  # value fails that job.
  #   connectors:
  #     archive: { connector.class: S3SinkConnector, topics: payments, s3.bucket.name: archive }
  connectors: {}
  # How long that job retries. Keep it below `helm --timeout`.
  applyTimeoutSeconds: 240
  # Standalone mode only. Connector files in ConfigMaps: a list of { name: CONFIGMAP, key: FILE.json }. Restart the workers
  # after a change.
  connectorFiles: []
  # Environment variables from Secrets, for ${env:NAME} in connectors. Format: NAME: { name: my-secret, key: its-entry }
  secretVariables: {}
  # Names of Secrets to mount, for certificates and for ${directory:/etc/ottla-connect/secrets/SECRET:ENTRY}.
  secrets: []
  logLevels: ""
  # The worker's memory budget (ottla.connect.memory.bytes) is half of limits.memory. Open S3 objects can use half of
  # that budget, then spill to spool files.
  resources:
    requests: { cpu: 250m, memory: 1Gi }
    limits: { memory: 1Gi }
  # Node-local disk space for spool files.
  spoolSize: 4Gi
  # Each worker's volume for the state of SQL rules. A worker that has lost it reads the rules' changelog topics again.
  state:
    size: 10Gi
    # false uses node-local disk space, which is deleted with the pod. true runs the workers as a StatefulSet with
    # persistent volumes.
    persistent: false
    # As persistence.storageClass.
    storageClass: ""
  port: 8083
  # NetworkPolicyPeers that can reach the REST API, and therefore change connectors. Defaults to this namespace's pods.
  clients: []
  # A port on every worker, and a Service, for HTTP source connectors. See docs/pipelines/http-source.md.
  httpSource:
    enabled: false
    port: 8084
    # NetworkPolicyPeers that can reach this port. Defaults to this namespace's pods.
    clients: []
    service:
      type: ClusterIP
      # Firehose delivers only to port 443.
      port: 8084
      labels: {}
      annotations: {}
  graceSeconds: 60
  serviceAccount:
    create: true
    # Defaults to the worker's name.
    name: ""
    annotations: {}
    automountServiceAccountToken: false
  service:
    labels: {}
    annotations: {}

monitoring:
  # Requires the Prometheus Operator's CustomResourceDefinitions.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  rules:
    enabled: false
    labels: {}
    # The base URL at which you publish docs/runbooks, for example https://wiki.example.com/runbooks/. If set, alerts
    # link to their runbook (runbook_url). Otherwise they only name the page (runbook).
    runbookBase: ""
  # Dashboard ConfigMaps, which the Grafana sidecar discovers by label. They can be installed without Grafana.
  dashboards:
    enabled: true
    labels: { grafana_dashboard: "1" }
    annotations: {}
