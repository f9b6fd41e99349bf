# Alerts for Prometheus, also rendered as a PrometheusRule. They go by the labels job="ottla" (brokers and controllers) and, where one
# Prometheus watches several clusters, ottla_cluster. The chart adds those of monitoring.yaml. tests/deploy/alerts.test.yaml tries each of them.
# An alert is critical only if data is being lost or cannot flow. Some have two rules, because that depends on whether others take over.
groups:
  - name: ottla
    rules:
      - alert: OttlaBrokerDown
        expr: up{job="ottla"} == 0 unless on (ottla_cluster) up{job="ottla"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Ottla on {{ $labels.instance }} is down"
          runbook_url: docs/runbooks/OttlaBrokerDown.md

      - alert: OttlaBrokerDown
        expr: up{job="ottla"} == 0 and on (ottla_cluster) up{job="ottla"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Ottla on {{ $labels.instance }} is down"
          runbook_url: docs/runbooks/OttlaBrokerDown.md

      - alert: OttlaWorkerDown
        expr: up{job="ottla-connect"} == 0 unless on (ottla_cluster) up{job="ottla-connect"} == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Connect worker {{ $labels.instance }} is down"
          runbook_url: docs/runbooks/OttlaWorkerDown.md

      - alert: OttlaWorkerDown
        expr: up{job="ottla-connect"} == 0 and on (ottla_cluster) up{job="ottla-connect"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Connect worker {{ $labels.instance }} is down"
          runbook_url: docs/runbooks/OttlaWorkerDown.md

      - alert: OttlaQuorumAtRisk
        expr: >-
          sum by (ottla_cluster) (ottla_quorum_voters_present) <= floor(sum by (ottla_cluster) (ottla_quorum_voters) / 2) + 1
          and sum by (ottla_cluster) (ottla_quorum_voters) > 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} controllers of cluster {{ $labels.ottla_cluster }} are up: one more failure loses the metadata quorum"
          runbook_url: docs/runbooks/OttlaQuorumAtRisk.md

      - alert: OttlaNoController
        expr: sum by (ottla_cluster) (kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.ottla_cluster }} has {{ $value }} active controllers, expected 1"
          runbook_url: docs/runbooks/OttlaNoController.md

      - alert: OttlaPartitionsWithoutLeader
        expr: max by (ottla_cluster) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of cluster {{ $labels.ottla_cluster }} have no leader"
          runbook_url: docs/runbooks/OttlaPartitionsWithoutLeader.md

      - alert: OttlaUnderReplicated
        expr: sum by (ottla_cluster) (kafka_server_replicamanager_underreplicatedpartitions) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions of cluster {{ $labels.ottla_cluster }} are under-replicated"
          runbook_url: docs/runbooks/OttlaUnderReplicated.md

      # A broker that is gone has an alert of its own.
      - alert: OttlaFollowerBehind
        expr: >-
          max by (ottla_cluster, follower) (ottla_raft_follower_lag_ms) > 1800000
          unless on (ottla_cluster) up{job="ottla"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.follower }} of cluster {{ $labels.ottla_cluster }} has not caught up with its leaders for 30 minutes"
          runbook_url: docs/runbooks/OttlaFollowerBehind.md

      - alert: OttlaElectionsRepeat
        expr: sum by (ottla_cluster) (increase(ottla_raft_elections_total[10m])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Cluster {{ $labels.ottla_cluster }} has had repeated leader elections for 30 minutes"
          runbook_url: docs/runbooks/OttlaElectionsRepeat.md

      - alert: OttlaStorageFailed
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: { severity: critical }
        annotations:
          summary: "Storage of {{ $labels.instance }} has failed and rejects writes until a restart"
          runbook_url: docs/runbooks/OttlaStorageFailed.md

      - alert: OttlaDiskStalled
        expr: ottla_disk_state == 2 unless kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is hung or very slow"
          runbook_url: docs/runbooks/OttlaDiskStalled.md

      - alert: OttlaDiskStalled
        expr: ottla_disk_state > 2 unless kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is hung or very slow"
          runbook_url: docs/runbooks/OttlaDiskStalled.md

      # Data that stays corrupt is the fault data_corrupt.
      - alert: OttlaDamagedData
        expr: increase(ottla_storage_failures_total{kind="damaged"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} has detected corrupt data"
          runbook_url: docs/runbooks/OttlaDamagedData.md

      - alert: OttlaGroupStopped
        expr: ottla_raft_groups_stopped > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Broker {{ $labels.instance }} has stopped {{ $value }} Raft groups; keep its data directory"
          runbook_url: docs/runbooks/OttlaGroupStopped.md

      - alert: OttlaDiskFull
        expr: ottla_disk_full > 0
        labels: { severity: critical }
        annotations:
          summary: "Broker {{ $labels.instance }} refuses new records: its disk is full"
          runbook_url: docs/runbooks/OttlaDiskFull.md

      - alert: OttlaDiskFillsSoon
        expr: predict_linear(ottla_disk_free_bytes[1h], 6 * 3600) < ottla_disk_reserve_bytes
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} will run out of disk space within six hours at the last hour's rate"
          runbook_url: docs/runbooks/OttlaDiskFillsSoon.md

      - alert: OttlaProduceSlow
        expr: >-
          sum by (ottla_cluster, instance) (rate(kafka_network_requestmetrics_totaltimems_sum{request="Produce"}[5m]))
          / sum by (ottla_cluster, instance) (rate(kafka_network_requestmetrics_totaltimems_count{request="Produce"}[5m]))
          > 500
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Mean Produce latency is {{ $value | humanize }} ms on {{ $labels.instance }}"
          runbook_url: docs/runbooks/OttlaProduceSlow.md

      - alert: OttlaRequestsFail
        expr: >-
          rate(kafka_server_brokertopicmetrics_failedproducerequests_total[5m])
          + rate(kafka_server_brokertopicmetrics_failedfetchrequests_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} returns {{ $value | humanize }} partition errors per second for Produce and Fetch"
          runbook_url: docs/runbooks/OttlaRequestsFail.md

      - alert: OttlaConnectionsRefused
        expr: rate(ottla_connections_refused_total[5m]) + rate(ottla_connections_slow_closed_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} closes connections because a limit is reached"
          runbook_url: docs/runbooks/OttlaConnectionsRefused.md

      - alert: OttlaLimitReached
        expr: increase(ottla_limit_reached_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} has reached the limit {{ $labels.limit }}"
          runbook_url: docs/runbooks/OttlaLimitReached.md

      - alert: OttlaCertificateExpiring
        expr: ottla_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400 or ottla_tls_reload_failing == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A certificate of listener {{ $labels.listener }} on {{ $labels.instance }} expires soon, or its renewal cannot be loaded"
          runbook_url: docs/runbooks/OttlaCertificateExpiring.md

      - alert: OttlaCrlStale
        expr: ottla_tls_crl_next_update_timestamp_seconds < time()
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A CRL of listener {{ $labels.listener }} on {{ $labels.instance }} is past its next update"
          runbook_url: docs/runbooks/OttlaCrlStale.md

      - alert: OttlaLoginsFail
        expr: rate(kafka_server_socketservermetrics_failed_authentication_total[5m]) > 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Logins keep failing on listener {{ $labels.listener }} of {{ $labels.instance }}"
          runbook_url: docs/runbooks/OttlaLoginsFail.md

      - alert: OttlaPlacementNeedsRepair
        expr: max by (ottla_cluster, reason) (ottla_placement_blocked_groups) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The placement of {{ $value }} Raft groups in cluster {{ $labels.ottla_cluster }} cannot be repaired ({{ $labels.reason }})"
          runbook_url: docs/runbooks/OttlaPlacementNeedsRepair.md

      - alert: OttlaErasureOverdue
        expr: ottla_log_erasure_overdue == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} has not erased deleted records in time"
          runbook_url: docs/runbooks/OttlaErasureOverdue.md

      - alert: OttlaTransactionsStuck
        expr: rate(ottla_transaction_marker_retries_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} cannot write transaction markers"
          runbook_url: docs/runbooks/OttlaTransactionsStuck.md

      - alert: OttlaTransactionHanging
        expr: kafka_server_replicamanager_partitionswithlatetransactionscount > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} have a transaction that outlived its timeout"
          runbook_url: docs/runbooks/OttlaTransactionHanging.md

      - alert: OttlaCompactionBlocked
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} cannot be compacted"
          runbook_url: docs/runbooks/OttlaCompactionBlocked.md

      - alert: OttlaSyncSlow
        expr: >-
          rate(ottla_log_flush_micros_total[5m]) / rate(ottla_log_flush_total[5m]) / 1000 > 100
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Mean disk sync latency is {{ $value | humanize }} ms on {{ $labels.instance }}"
          runbook_url: docs/runbooks/OttlaSyncSlow.md

      - alert: OttlaClockSkew
        expr: abs(ottla_clock_skew_ms) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanize }} ms off from the active controller's"
          runbook_url: docs/runbooks/OttlaClockSkew.md

      # More than it was half an hour ago, and at no moment in between caught up.
      - alert: OttlaLagGrows
        expr: >-
          max by (ottla_cluster, group, topic) (min_over_time(ottla_group_lag_records{group!=""}[30m])) > 10000
          and max by (ottla_cluster, group, topic) (ottla_group_lag_records{group!=""})
          > max by (ottla_cluster, group, topic) (ottla_group_lag_records{group!=""} offset 30m)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Consumer group {{ $labels.group }} has growing lag on topic {{ $labels.topic }} of cluster {{ $labels.ottla_cluster }}"
          runbook_url: docs/runbooks/OttlaLagGrows.md

      - alert: OttlaConnectorFailed
        expr: sum by (ottla_cluster, instance, connector) (ottla_connect_tasks{state="failed"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} tasks of connector {{ $labels.connector }} on {{ $labels.instance }} have failed"
          runbook_url: docs/runbooks/OttlaConnectorFailed.md

      # The counter can be above 0 when it is first scraped, which increase() does not see.
      - alert: OttlaConnectorLostRecords
        expr: |
          sum by (ottla_cluster, instance, connector) (
            (ottla_connect_task_retention_lost_records_total unless ottla_connect_task_retention_lost_records_total offset 1h)
            or increase(ottla_connect_task_retention_lost_records_total[1h])
          ) > 0
        labels: { severity: critical }
        annotations:
          summary: "Records were deleted before connector {{ $labels.connector }} on {{ $labels.instance }} delivered them"
          runbook_url: docs/runbooks/OttlaConnectorLostRecords.md

      - alert: OttlaSqlStateNearLimit
        expr: ottla_connect_sql_state_bytes / ottla_connect_sql_state_max_bytes > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Task {{ $labels.task }} of connector {{ $labels.connector }} uses {{ $value | humanizePercentage }} of sql.state.max.bytes"
          runbook_url: docs/runbooks/OttlaSqlStateNearLimit.md

      - alert: OttlaSqlStateDiskLow
        expr: >-
          max by (ottla_cluster, instance) (ottla_connect_sql_disk_available_bytes)
          < sum by (ottla_cluster, instance) (ottla_connect_sql_disk_bytes) / 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The state of rules on {{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left"
          runbook_url: docs/runbooks/OttlaSqlStateDiskLow.md

      - alert: OttlaSqlRecordsLate
        expr: >-
          sum by (ottla_cluster, connector) (rate(ottla_connect_sql_late_records_total[5m]))
          / sum by (ottla_cluster, connector) (rate(kafka_connect_sink_task_metrics_sink_record_read_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Connector {{ $labels.connector }} ignores {{ $value | humanizePercentage }} of its records because they are late"
          runbook_url: docs/runbooks/OttlaSqlRecordsLate.md

      # The connector's task keeps running while its requests are refused.
      - alert: OttlaHttpSourceRequestsFail
        expr: >-
          sum by (ottla_cluster, connector, outcome) (rate(ottla_connect_http_source_requests_total{outcome!="written"}[5m]))
          / ignoring (outcome) group_left
          sum by (ottla_cluster, connector) (rate(ottla_connect_http_source_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Connector {{ $labels.connector }} refuses {{ $value | humanizePercentage }} of its requests as {{ $labels.outcome }}"
          runbook_url: docs/runbooks/OttlaHttpSourceRequestsFail.md

      # The broker stays ready while its registry fails.
      - alert: OttlaRegistryUnavailable
        expr: ottla_registry_ready == 0 unless on (ottla_cluster) ottla_registry_ready == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The schema registry on {{ $labels.instance }} cannot listen or cannot read its topic"
          runbook_url: docs/runbooks/OttlaRegistryUnavailable.md

      - alert: OttlaRegistryUnavailable
        expr: ottla_registry_ready == 0 and on (ottla_cluster) ottla_registry_ready == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The schema registry on {{ $labels.instance }} cannot listen or cannot read its topic"
          runbook_url: docs/runbooks/OttlaRegistryUnavailable.md

      # The problems of `ottla cluster health`. Their severity is 1 for a notice, 2 for a warning and 3 for a fault.
      # The first two rules take every fault and warning that no later rule of the same severity does.
      - alert: OttlaFault
        expr: >-
          max by (ottla_cluster, kind, subject_type, subject)
          (ottla_problem_severity{subject_type!~"connector|worker|rule", kind!~"link_.+",
          kind!~"remote_storage_unavailable|remote_storage_fenced|remote_upload_stalled|remote_data_corrupt|remote_recovery_waiting"}) == 3
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Data is being lost or cannot flow: {{ $labels.kind }} of {{ $labels.subject_type }} {{ $labels.subject }}"
          runbook_url: docs/runbooks/OttlaFault.md

      - alert: OttlaWarning
        expr: >-
          max by (ottla_cluster, kind, subject_type, subject)
          (ottla_problem_severity{subject_type!~"cluster|broker|topic", kind!="access_denied",
          kind!~"group_stalled|group_never_committed|group_blocked|dead_letters_blocked|streams_group_not_ready|streams_assignment_blocked"}) == 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Needs attention: {{ $labels.kind }} of {{ $labels.subject_type }} {{ $labels.subject }}"
          runbook_url: docs/runbooks/OttlaWarning.md

      # These use `unless`, so that they also fire for older releases, which export no severity.
      - alert: OttlaClusterUnhealthy
        expr: >-
          max by (ottla_cluster, kind)
          (ottla_problem_age_seconds{subject_type=~"cluster|broker|topic", kind!="transaction_open", kind!="access_denied", kind!~"link_.+"}
          unless ottla_problem_severity == 1) > 600
        labels: { severity: warning }
        annotations:
          summary: "Cluster {{ $labels.ottla_cluster }} has had the problem {{ $labels.kind }} for 10 minutes"
          runbook_url: docs/runbooks/OttlaClusterUnhealthy.md

      # OttlaClusterUnhealthy covers the other problems of tiered storage.
      - alert: OttlaTieredStorageFails
        expr: >-
          max by (ottla_cluster, kind)
          (ottla_problem_age_seconds{kind=~"remote_storage_unavailable|remote_storage_fenced|remote_upload_stalled|remote_data_corrupt|remote_recovery_waiting"} > 0
          unless ottla_problem_severity < 3)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Cluster {{ $labels.ottla_cluster }} cannot upload or read tiered records ({{ $labels.kind }})"
          runbook_url: docs/runbooks/OttlaTieredStorageFails.md

      - alert: OttlaLinkProblem
        expr: max by (ottla_cluster, kind, subject) (ottla_problem_severity{kind=~"link_.+"}) == 3
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Records are not copied: {{ $labels.kind }} of {{ $labels.subject }}"
          runbook_url: docs/runbooks/OttlaLinkProblem.md

      - alert: OttlaLinkProblem
        expr: max by (ottla_cluster, kind, subject) (ottla_problem_severity{kind=~"link_.+"}) == 2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The copy is behind or incomplete: {{ $labels.kind }} of {{ $labels.subject }}"
          runbook_url: docs/runbooks/OttlaLinkProblem.md

      - alert: OttlaConsumersStalled
        expr: >-
          max by (ottla_cluster, kind, subject)
          (ottla_problem_age_seconds{kind=~"group_stalled|group_never_committed|group_blocked|dead_letters_blocked|streams_group_not_ready|streams_assignment_blocked"}
          unless ottla_problem_severity == 1) > 300
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.subject }} makes no progress while records wait ({{ $labels.kind }})"
          runbook_url: docs/runbooks/OttlaConsumersStalled.md

      - alert: OttlaConsumersMissing
        expr: >-
          max by (ottla_cluster, subject)
          (ottla_problem_age_seconds{kind="group_without_members"}) > 3600
        labels: { severity: info }
        annotations:
          summary: "Records have waited an hour for group {{ $labels.subject }}, which has no members"
          runbook_url: docs/runbooks/OttlaConsumersMissing.md

      - alert: OttlaTransactionOpen
        expr: >-
          max by (ottla_cluster, subject)
          (ottla_problem_age_seconds{kind="transaction_open"}
          unless ottla_problem_severity == 1) > 600
        labels: { severity: warning }
        annotations:
          summary: "A transaction has blocked topic {{ $labels.subject }} for 10 minutes"
          runbook_url: docs/runbooks/OttlaTransactionOpen.md

      - alert: OttlaAccessDenied
        expr: >-
          max by (ottla_cluster, subject_type, subject)
          (ottla_problem_age_seconds{kind="access_denied"}
          unless ottla_problem_severity == 1) > 300
        labels: { severity: warning }
        annotations:
          summary: "A client keeps being denied access to {{ $labels.subject_type }} {{ $labels.subject }}"
          runbook_url: docs/runbooks/OttlaAccessDenied.md

      - alert: OttlaConnectorProblem
        expr: >-
          max by (ottla_cluster, kind, subject)
          (ottla_problem_age_seconds{subject_type=~"connector|worker"} > 0
          unless ottla_problem_severity < 3)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Connector {{ $labels.subject }} has had the problem {{ $labels.kind }} for 5 minutes"
          runbook_url: docs/runbooks/OttlaConnectorProblem.md

      - alert: OttlaRuleProblem
        expr: >-
          max by (ottla_cluster, kind, subject)
          (ottla_problem_age_seconds{subject_type="rule"} > 0
          unless ottla_problem_severity < 3)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Rule {{ $labels.subject }} has had the problem {{ $labels.kind }} for 5 minutes"
          runbook_url: docs/runbooks/OttlaRuleProblem.md
