# promtool test rules: each alert fires when it should, and not otherwise. @ALERTS@ is put in by test_monitoring.py.
rule_files: ['@ALERTS@']
evaluation_interval: 1m
tests:
  - name: a broker goes down and comes back
    interval: 1m
    input_series:
      - series: 'up{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '1 1 0 0 0 0 1 1'
    alert_rule_test:
      - { alertname: OttlaBrokerDown, eval_time: 2m, exp_alerts: [] }
      - alertname: OttlaBrokerDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Ottla on a:9644 is down"
              runbook_url: docs/runbooks/OttlaBrokerDown.md
      - { alertname: OttlaBrokerDown, eval_time: 7m, exp_alerts: [] }

  - name: one of three pods waits for a node, and is scraped again; then all are gone, and nobody is scraped
    interval: 1m
    input_series:
      - series: 'up{job="ottla", instance="ottla-0", ottla_cluster="events/ottla"}'
        values: '1x12 stale'
      - series: 'up{job="ottla", instance="ottla-1", ottla_cluster="events/ottla"}'
        values: '1x12 stale'
      - series: 'up{job="ottla", instance="ottla-2", ottla_cluster="events/ottla"}'
        values: '1 stale _x5 1x5 stale'
      - series: 'up{job="ottla", instance="ottla-0", ottla_cluster="tests/ottla"}'
        values: '1x22'
      - series: 'up{job="ottla-connect", instance="ottla-connect-x", ottla_cluster="events/ottla"}'
        values: '1x22'
    alert_rule_test:
      - { alertname: OttlaBrokerDown, eval_time: 6m, exp_alerts: [] }
      - { alertname: OttlaPodsMissing, eval_time: 2m, exp_alerts: [] }
      - alertname: OttlaPodsMissing
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, ottla_cluster: events/ottla }
            exp_annotations:
              summary: "2 of 3 brokers and controllers of events/ottla are up"
              runbook_url: docs/runbooks/OttlaPodsMissing.md
      - { alertname: OttlaPodsMissing, eval_time: 10m, exp_alerts: [] }
      - alertname: OttlaPodsMissing
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, ottla_cluster: events/ottla }
            exp_annotations:
              summary: "0 of 3 brokers and controllers of events/ottla are up"
              runbook_url: docs/runbooks/OttlaPodsMissing.md

  - name: a worker ends at each of its starts, then its pod is gone
    interval: 1m
    input_series:
      - series: 'up{job="ottla-connect", instance="ottla-connect-x", ottla_cluster="events/ottla"}'
        values: '1 1 0x5 stale'
      - series: 'up{job="ottla", instance="ottla-0", ottla_cluster="events/ottla"}'
        values: '1x20'
      - series: 'up{job="ottla", instance="ottla-1", ottla_cluster="events/ottla"}'
        values: '1x20'
      - series: 'up{job="ottla", instance="ottla-2", ottla_cluster="events/ottla"}'
        values: '1x20'
    alert_rule_test:
      - { alertname: OttlaWorkerDown, eval_time: 1m, exp_alerts: [] }
      - alertname: OttlaWorkerDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla-connect, instance: ottla-connect-x, ottla_cluster: events/ottla }
            exp_annotations:
              summary: "Connect worker ottla-connect-x is down"
              runbook_url: docs/runbooks/OttlaWorkerDown.md
      - alertname: OttlaPodsMissing
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla-connect, ottla_cluster: events/ottla }
            exp_annotations:
              summary: "0 of 1 workers of events/ottla are up"
              runbook_url: docs/runbooks/OttlaPodsMissing.md

  - name: of three controllers one is missing, then none
    interval: 1m
    input_series:
      - series: 'ottla_quorum_voters{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '3x12'
      - series: 'ottla_quorum_voters{job="ottla", instance="b:9644", ottla_cluster="x"}'
        values: '0x12'
      - series: 'ottla_quorum_voters_present{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '3 2x5 3x5'
      - series: 'ottla_quorum_voters_present{job="ottla", instance="b:9644", ottla_cluster="x"}'
        values: '0x12'
    alert_rule_test:
      - { alertname: OttlaQuorumAtRisk, eval_time: 0m, exp_alerts: [] }
      - alertname: OttlaQuorumAtRisk
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x }
            exp_annotations:
              summary: "2 controllers of cluster x are up: one more failure loses the metadata quorum"
              runbook_url: docs/runbooks/OttlaQuorumAtRisk.md
      - { alertname: OttlaQuorumAtRisk, eval_time: 9m, exp_alerts: [] }

  - name: a broker alone has no quorum to lose
    interval: 1m
    input_series:
      - series: 'up{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '1x10'
      - series: 'ottla_quorum_voters{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '1x10'
      - series: 'ottla_quorum_voters_present{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '1x10'
    alert_rule_test:
      - { alertname: OttlaQuorumAtRisk, eval_time: 9m, exp_alerts: [] }
      - { alertname: OttlaBrokerDown, eval_time: 9m, exp_alerts: [] }

  - name: of five controllers four are enough
    interval: 1m
    input_series:
      - series: 'ottla_quorum_voters{job="ottla", instance="a", ottla_cluster="x"}'
        values: '5x10'
      - series: 'ottla_quorum_voters_present{job="ottla", instance="a", ottla_cluster="x"}'
        values: '4x10'
    alert_rule_test:
      - { alertname: OttlaQuorumAtRisk, eval_time: 9m, exp_alerts: [] }

  - name: no controller
    interval: 1m
    input_series:
      - series: 'kafka_controller_kafkacontroller_activecontrollercount{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '1 1 0x5 1x3'
    alert_rule_test:
      - { alertname: OttlaNoController, eval_time: 1m, exp_alerts: [] }
      - alertname: OttlaNoController
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x }
            exp_annotations:
              summary: "Cluster x has 0 active controllers, expected 1"
              runbook_url: docs/runbooks/OttlaNoController.md
      - { alertname: OttlaNoController, eval_time: 9m, exp_alerts: [] }

  - name: two controllers
    interval: 1m
    input_series:
      - series: 'kafka_controller_kafkacontroller_activecontrollercount{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '1x5'
      - series: 'kafka_controller_kafkacontroller_activecontrollercount{job="ottla", instance="b:9644", ottla_cluster="x"}'
        values: '0 1x5'
    alert_rule_test:
      - { alertname: OttlaNoController, eval_time: 0m, exp_alerts: [] }
      - alertname: OttlaNoController
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x }
            exp_annotations:
              summary: "Cluster x has 2 active controllers, expected 1"
              runbook_url: docs/runbooks/OttlaNoController.md

  - name: partitions lose their leader
    interval: 1m
    input_series:
      - series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 7x5 0x3'
    alert_rule_test:
      - { alertname: OttlaPartitionsWithoutLeader, eval_time: 0m, exp_alerts: [] }
      - alertname: OttlaPartitionsWithoutLeader
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x }
            exp_annotations:
              summary: "7 partitions of cluster x have no leader"
              runbook_url: docs/runbooks/OttlaPartitionsWithoutLeader.md
      - { alertname: OttlaPartitionsWithoutLeader, eval_time: 8m, exp_alerts: [] }

  - name: replicas are gone on two brokers, for a while
    interval: 1m
    input_series:
      - series: 'kafka_server_replicamanager_underreplicatedpartitions{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 3x10 0x5'
      - series: 'kafka_server_replicamanager_underreplicatedpartitions{job="ottla", instance="b:9644", ottla_cluster="x"}'
        values: '0 4x10 0x5'
    alert_rule_test:
      - { alertname: OttlaUnderReplicated, eval_time: 4m, exp_alerts: [] }
      - alertname: OttlaUnderReplicated
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x }
            exp_annotations:
              summary: "7 partitions of cluster x are under-replicated"
              runbook_url: docs/runbooks/OttlaUnderReplicated.md
      - { alertname: OttlaUnderReplicated, eval_time: 14m, exp_alerts: [] }
  - name: storage fails
    interval: 1m
    input_series:
      - series: 'kafka_log_logmanager_offlinelogdirectorycount{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 0 1'
    alert_rule_test:
      - { alertname: OttlaStorageFailed, eval_time: 1m, exp_alerts: [] }
      - alertname: OttlaStorageFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Storage of a:9644 has failed and rejects writes until a restart"
              runbook_url: docs/runbooks/OttlaStorageFailed.md

  - name: a disk stalls, then fails
    interval: 1m
    input_series:
      - series: 'ottla_disk_state{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 1 4 4'
      - series: 'kafka_log_logmanager_offlinelogdirectorycount{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 0 0 1'
    alert_rule_test:
      - { alertname: OttlaDiskStalled, eval_time: 1m, exp_alerts: [] }
      - alertname: OttlaDiskStalled
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "The disk of a:9644 is hung or very slow"
              runbook_url: docs/runbooks/OttlaDiskStalled.md
      - { alertname: OttlaDiskStalled, eval_time: 3m, exp_alerts: [] }

  - name: damage is read; a full disk is none
    interval: 1m
    input_series:
      - series: 'ottla_storage_failures_total{job="ottla", instance="a:9644", ottla_cluster="x", kind="damaged"}'
        values: '0 0 0 1x70'
      - series: 'ottla_storage_failures_total{job="ottla", instance="a:9644", ottla_cluster="x", kind="no_space"}'
        values: '0+1x70'
    alert_rule_test:
      - { alertname: OttlaDamagedData, eval_time: 2m, exp_alerts: [] }
      - alertname: OttlaDamagedData
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x, kind: damaged }
            exp_annotations:
              summary: "Broker a:9644 has detected corrupt data"
              runbook_url: docs/runbooks/OttlaDamagedData.md
      - { alertname: OttlaDamagedData, eval_time: 70m, exp_alerts: [] }

  - name: a follower does not catch up, another one does within minutes
    interval: 1m
    input_series:
      - series: 'ottla_raft_follower_lag_ms{ottla_cluster="x", instance="a", follower="2"}'
        values: '0+60000x60 0x10'
      - series: 'ottla_raft_follower_lag_ms{ottla_cluster="x", instance="b", follower="2"}'
        values: '0x70'
      - series: 'ottla_raft_follower_lag_ms{ottla_cluster="x", instance="a", follower="1"}'
        values: '0+60000x5 0x65'
      - series: 'up{job="ottla", instance="c", ottla_cluster="x"}'
        values: '1x70'
    alert_rule_test:
      - { alertname: OttlaFollowerBehind, eval_time: 30m, exp_alerts: [] }
      - alertname: OttlaFollowerBehind
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, follower: "2" }
            exp_annotations:
              summary: "Broker 2 of cluster x has not caught up with its leaders for 30 minutes"
              runbook_url: docs/runbooks/OttlaFollowerBehind.md
      - { alertname: OttlaFollowerBehind, eval_time: 65m, exp_alerts: [] }

  - name: a follower is gone
    interval: 1m
    input_series:
      - series: 'ottla_raft_follower_lag_ms{ottla_cluster="x", instance="a", follower="2"}'
        values: '0+60000x60'
      - series: 'up{job="ottla", instance="a", ottla_cluster="x"}'
        values: '1x60'
      - series: 'up{job="ottla", instance="c", ottla_cluster="x"}'
        values: '0x60'
    alert_rule_test:
      - { alertname: OttlaFollowerBehind, eval_time: 50m, exp_alerts: [] }

  - name: a broker is killed once, then the network fails every few minutes
    interval: 1m
    input_series:
      - series: 'ottla_raft_elections_total{ottla_cluster="x", instance="a"}'
        values: '3x10 6x60 7x5 9x5 10x5 12x5 13x5 14x5 15x5 17x5 18x5'
      - series: 'ottla_raft_elections_total{ottla_cluster="x", instance="b"}'
        values: '0x130'
    alert_rule_test:
      - { alertname: OttlaElectionsRepeat, eval_time: 50m, exp_alerts: [] }
      - alertname: OttlaElectionsRepeat
        eval_time: 115m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x }
            exp_annotations:
              summary: "Cluster x has had repeated leader elections for 30 minutes"
              runbook_url: docs/runbooks/OttlaElectionsRepeat.md

  - name: the disk is full
    interval: 1m
    input_series:
      - series: 'ottla_disk_full{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 1 0'
    alert_rule_test:
      - { alertname: OttlaDiskFull, eval_time: 0m, exp_alerts: [] }
      - alertname: OttlaDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Broker a:9644 refuses new records: its disk is full"
              runbook_url: docs/runbooks/OttlaDiskFull.md
      - { alertname: OttlaDiskFull, eval_time: 2m, exp_alerts: [] }

  - name: 100 GB shrink by 300 MB a minute
    interval: 1m
    input_series:
      - series: 'ottla_disk_free_bytes{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '100000000000-300000000x100'
      - series: 'ottla_disk_reserve_bytes{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '4000000000x100'
    alert_rule_test:
      - { alertname: OttlaDiskFillsSoon, eval_time: 10m, exp_alerts: [] }
      - &fills
        alertname: OttlaDiskFillsSoon
        eval_time: 90m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Broker a:9644 will run out of disk space within six hours at the last hour's rate"
              runbook_url: docs/runbooks/OttlaDiskFillsSoon.md

  - name: 8 GB shrink by 10 MB a minute, so that something would be left in six hours, and 4 GB of it are the reserve
    interval: 1m
    input_series:
      - series: 'ottla_disk_free_bytes{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '8000000000-10000000x100'
      - series: 'ottla_disk_reserve_bytes{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '4000000000x100'
    alert_rule_test: [*fills]

  - name: 100 GB shrink by 100 MB a minute
    interval: 1m
    input_series:
      - series: 'ottla_disk_free_bytes{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '100000000000-100000000x100'
      - series: 'ottla_disk_reserve_bytes{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '4000000000x100'
    alert_rule_test:
      - { alertname: OttlaDiskFillsSoon, eval_time: 90m, exp_alerts: [] }

  - name: ten Produce a minute take 800 ms each
    interval: 1m
    input_series:
      - series: 'kafka_network_requestmetrics_totaltimems_sum{job="ottla", instance="a:9644", ottla_cluster="x", request="Produce"}'
        values: '0+8000x40'
      - series: 'kafka_network_requestmetrics_totaltimems_count{job="ottla", instance="a:9644", ottla_cluster="x", request="Produce"}'
        values: '0+10x40'
    alert_rule_test:
      - { alertname: OttlaProduceSlow, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaProduceSlow
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Mean Produce latency is 800 ms on a:9644"
              runbook_url: docs/runbooks/OttlaProduceSlow.md

  - name: slow Fetch is waiting, and fast Produce is none
    interval: 1m
    input_series:
      - series: 'kafka_network_requestmetrics_totaltimems_sum{job="ottla", instance="a:9644", ottla_cluster="x", request="Fetch"}'
        values: '0+8000x40'
      - series: 'kafka_network_requestmetrics_totaltimems_count{job="ottla", instance="a:9644", ottla_cluster="x", request="Fetch"}'
        values: '0+10x40'
      - series: 'kafka_network_requestmetrics_totaltimems_sum{job="ottla", instance="a:9644", ottla_cluster="x", request="Produce"}'
        values: '0+80x40'
      - series: 'kafka_network_requestmetrics_totaltimems_count{job="ottla", instance="a:9644", ottla_cluster="x", request="Produce"}'
        values: '0+10x40'
    alert_rule_test:
      - { alertname: OttlaProduceSlow, eval_time: 30m, exp_alerts: [] }

  - name: two errors a second
    interval: 1m
    input_series:
      - series: 'kafka_server_brokertopicmetrics_failedproducerequests_total{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0+60x40'
      - series: 'kafka_server_brokertopicmetrics_failedfetchrequests_total{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0+60x40'
    alert_rule_test:
      - { alertname: OttlaRequestsFail, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaRequestsFail
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Broker a:9644 returns 2 partition errors per second for Produce and Fetch"
              runbook_url: docs/runbooks/OttlaRequestsFail.md

  - name: an error now and then
    interval: 1m
    input_series:
      - series: 'kafka_server_brokertopicmetrics_failedproducerequests_total{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0+3x40'
      - series: 'kafka_server_brokertopicmetrics_failedfetchrequests_total{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0x40'
    alert_rule_test:
      - { alertname: OttlaRequestsFail, eval_time: 30m, exp_alerts: [] }

  - name: connections are refused for a while
    interval: 1m
    input_series:
      - series: 'ottla_connections_refused_total{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 0 0+5x15 75x20'
      - series: 'ottla_connections_slow_closed_total{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0x40'
    alert_rule_test:
      - { alertname: OttlaConnectionsRefused, eval_time: 1m, exp_alerts: [] }
      - alertname: OttlaConnectionsRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Broker a:9644 closes connections because a limit is reached"
              runbook_url: docs/runbooks/OttlaConnectionsRefused.md
      - { alertname: OttlaConnectionsRefused, eval_time: 35m, exp_alerts: [] }

  - name: a limit is reached once
    interval: 1m
    input_series:
      - series: 'ottla_limit_reached_total{job="ottla", instance="a:9644", ottla_cluster="x", limit="request_size"}'
        values: '0x10 1x30'
    alert_rule_test:
      - { alertname: OttlaLimitReached, eval_time: 10m, exp_alerts: [] }
      - alertname: OttlaLimitReached
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x, limit: request_size }
            exp_annotations:
              summary: "Broker a:9644 has reached the limit request_size"
              runbook_url: docs/runbooks/OttlaLimitReached.md
      - { alertname: OttlaLimitReached, eval_time: 30m, exp_alerts: [] }

  - name: a zone is lost for a while
    interval: 1m
    input_series:
      - series: 'ottla_placement_blocked_groups{job="ottla", instance="a:9644", ottla_cluster="x", reason="lost_rack"}'
        values: '0 18x15 0x15'
    alert_rule_test:
      - { alertname: OttlaPlacementNeedsRepair, eval_time: 3m, exp_alerts: [] }
      - alertname: OttlaPlacementNeedsRepair
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, reason: lost_rack }
            exp_annotations:
              summary: "The placement of 18 Raft groups in cluster x cannot be repaired (lost_rack)"
              runbook_url: docs/runbooks/OttlaPlacementNeedsRepair.md
      - { alertname: OttlaPlacementNeedsRepair, eval_time: 20m, exp_alerts: [] }

  - name: erasure is overdue for a while
    interval: 1m
    input_series:
      - series: 'ottla_log_erasure_overdue{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 1x80 0x10'
    alert_rule_test:
      - { alertname: OttlaErasureOverdue, eval_time: 30m, exp_alerts: [] }
      - alertname: OttlaErasureOverdue
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Broker a:9644 has not erased deleted records in time"
              runbook_url: docs/runbooks/OttlaErasureOverdue.md
      - { alertname: OttlaErasureOverdue, eval_time: 85m, exp_alerts: [] }

  - name: markers are retried during one failover, and later without end
    interval: 1m
    input_series:
      - series: 'ottla_transaction_marker_retries_total{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 9x20 9+60x20'
    alert_rule_test:
      - { alertname: OttlaTransactionsStuck, eval_time: 12m, exp_alerts: [] }
      - alertname: OttlaTransactionsStuck
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "Broker a:9644 cannot write transaction markers"
              runbook_url: docs/runbooks/OttlaTransactionsStuck.md

  - name: a transaction hangs
    interval: 1m
    input_series:
      - series: 'kafka_server_replicamanager_partitionswithlatetransactionscount{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 2x20'
    alert_rule_test:
      - { alertname: OttlaTransactionHanging, eval_time: 3m, exp_alerts: [] }
      - alertname: OttlaTransactionHanging
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "2 partitions on a:9644 have a transaction that outlived its timeout"
              runbook_url: docs/runbooks/OttlaTransactionHanging.md

  - name: a partition cannot be compacted
    interval: 1m
    input_series:
      - series: 'kafka_log_logcleanermanager_uncleanable_partitions_count{job="ottla", instance="a:9644", ottla_cluster="x"}'
        values: '0 2x30'
    alert_rule_test:
      - { alertname: OttlaCompactionBlocked, eval_time: 10m, exp_alerts: [] }
      - alertname: OttlaCompactionBlocked
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: "a:9644", ottla_cluster: x }
            exp_annotations:
              summary: "2 partitions on a:9644 cannot be compacted"
              runbook_url: docs/runbooks/OttlaCompactionBlocked.md

  - name: syncs take 20 ms, then 400
    interval: 1m
    input_series:
      - series: 'ottla_log_flush_total{instance="a"}'
        values: '0+600x40'
      - series: 'ottla_log_flush_micros_total{instance="a"}'
        values: '0+12000000x20 480000000+240000000x20'
    alert_rule_test:
      - { alertname: OttlaSyncSlow, eval_time: 20m, exp_alerts: [] }
      - alertname: OttlaSyncSlow
        eval_time: 38m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "Mean disk sync latency is 400 ms on a"
              runbook_url: docs/runbooks/OttlaSyncSlow.md

  - name: a broker that syncs nothing has no slow sync
    interval: 1m
    input_series:
      - series: 'ottla_log_flush_total{instance="a"}'
        values: '5x40'
      - series: 'ottla_log_flush_micros_total{instance="a"}'
        values: '900000000x40'
    alert_rule_test:
      - { alertname: OttlaSyncSlow, eval_time: 38m, exp_alerts: [] }

  - name: a clock runs behind, another one is a little ahead
    interval: 1m
    input_series:
      - series: 'ottla_clock_skew_ms{instance="a"}'
        values: '0x5 -2500x20 0x10'
      - series: 'ottla_clock_skew_ms{instance="b"}'
        values: '900x40'
    alert_rule_test:
      - { alertname: OttlaClockSkew, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaClockSkew
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The clock of a is 2.5k ms off from the active controller's"
              runbook_url: docs/runbooks/OttlaClockSkew.md
      - { alertname: OttlaClockSkew, eval_time: 35m, exp_alerts: [] }

  - name: a group falls behind, another one catches up, a third is far behind and holds its place
    interval: 1m
    input_series:
      - series: 'ottla_group_lag_records{ottla_cluster="x", instance="a"}'
        values: '0+5000x120'
      - series: 'ottla_group_lag_records{ottla_cluster="x", instance="a", group="fraud", topic="payments"}'
        values: '0+5000x120'
      - series: 'ottla_group_lag_records{ottla_cluster="x", instance="b", group="fraud", topic="refunds"}'
        values: '900000-5000x120'
      - series: 'ottla_group_lag_records{ottla_cluster="x", instance="b", group="archive", topic="payments"}'
        values: '500000x120'
    alert_rule_test:
      - { alertname: OttlaLagGrows, eval_time: 30m, exp_alerts: [] }
      - alertname: OttlaLagGrows
        eval_time: 60m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, group: fraud, topic: payments }
            exp_annotations:
              summary: "Consumer group fraud has growing lag on topic payments of cluster x"
              runbook_url: docs/runbooks/OttlaLagGrows.md

  - name: one of two tasks fails, and is restarted
    interval: 1m
    input_series:
      - series: 'ottla_connect_tasks{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="archive", state="failed"}'
        values: '0x2 1x5 0x5'
      - series: 'ottla_connect_tasks{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="archive", state="running"}'
        values: '2x2 1x5 2x5'
    alert_rule_test:
      - { alertname: OttlaConnectorFailed, eval_time: 2m, exp_alerts: [] }
      - alertname: OttlaConnectorFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, instance: "w:8083", ottla_cluster: x, connector: archive }
            exp_annotations:
              summary: "1 tasks of connector archive on w:8083 have failed"
              runbook_url: docs/runbooks/OttlaConnectorFailed.md
      - { alertname: OttlaConnectorFailed, eval_time: 10m, exp_alerts: [] }

  - name: a task finds a gap as soon as it starts
    interval: 1m
    input_series:
      - series: 'ottla_connect_task_retention_lost_records_total{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="archive", task="0"}'
        values: '20x90'
      - series: 'ottla_connect_task_retention_lost_records_total{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="search", task="0"}'
        values: '0x70 5x20'
    alert_rule_test:
      - alertname: OttlaConnectorLostRecords
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, instance: "w:8083", ottla_cluster: x, connector: archive }
            exp_annotations:
              summary: "Records were deleted before connector archive on w:8083 delivered them"
              runbook_url: docs/runbooks/OttlaConnectorLostRecords.md
      - { alertname: OttlaConnectorLostRecords, eval_time: 65m, exp_alerts: [] }
      - alertname: OttlaConnectorLostRecords
        eval_time: 75m
        exp_alerts:
          - exp_labels: { severity: critical, instance: "w:8083", ottla_cluster: x, connector: search }
            exp_annotations:
              summary: "Records were deleted before connector search on w:8083 delivered them"
              runbook_url: docs/runbooks/OttlaConnectorLostRecords.md

  - name: the rules of a worker together fill its state volume
    interval: 1m
    input_series:
      - series: 'ottla_connect_sql_disk_bytes{instance="w:8083", ottla_cluster="x", connector="a", task="0"}'
        values: '3000x30'
      - series: 'ottla_connect_sql_disk_bytes{instance="w:8083", ottla_cluster="x", connector="b", task="0"}'
        values: '0x10 3000x20'
      - series: 'ottla_connect_sql_disk_available_bytes{instance="w:8083", ottla_cluster="x", connector="a", task="0"}'
        values: '4024x10 1024x20'
      - series: 'ottla_connect_sql_disk_available_bytes{instance="w:8083", ottla_cluster="x", connector="stateless", task="0"}'
        values: '0x30'
    alert_rule_test:
      - { alertname: OttlaSqlStateDiskLow, eval_time: 12m, exp_alerts: [] }
      - alertname: OttlaSqlStateDiskLow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8083", ottla_cluster: x }
            exp_annotations:
              summary: "The state of rules on w:8083 has 1kiB of disk space left"
              runbook_url: docs/runbooks/OttlaSqlStateDiskLow.md

  - name: the state of a rule grows, and records become late
    interval: 1m
    input_series:
      - series: 'ottla_connect_sql_state_bytes{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="velocity", task="0"}'
        values: '500x10 900x30'
      - series: 'ottla_connect_sql_state_max_bytes{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="velocity", task="0"}'
        values: '1000x41'
      - series: 'ottla_connect_sql_late_records_total{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="velocity", task="0"}'
        values: '0+1x20 120+100x20'
      - series: 'kafka_connect_sink_task_metrics_sink_record_read_total{job="ottla-connect", instance="w:8083", ottla_cluster="x", connector="velocity", task="0"}'
        values: '0+1000x41'
    alert_rule_test:
      - { alertname: OttlaSqlStateNearLimit, eval_time: 12m, exp_alerts: [] }
      - alertname: OttlaSqlStateNearLimit
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla-connect, instance: "w:8083", ottla_cluster: x, connector: velocity, task: "0" }
            exp_annotations:
              summary: "Task 0 of connector velocity uses 90% of sql.state.max.bytes"
              runbook_url: docs/runbooks/OttlaSqlStateNearLimit.md
      - { alertname: OttlaSqlRecordsLate, eval_time: 20m, exp_alerts: [] }
      - alertname: OttlaSqlRecordsLate
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, connector: velocity }
            exp_annotations:
              summary: "Connector velocity ignores 10% of its records because they are late"
              runbook_url: docs/runbooks/OttlaSqlRecordsLate.md

  - name: one sender of an HTTP source keeps an old key
    interval: 1m
    input_series:
      - series: 'ottla_connect_http_source_requests_total{instance="w:8083", ottla_cluster="x", connector="logs", outcome="written"}'
        values: '0+300x41'
      - series: 'ottla_connect_http_source_requests_total{instance="w:8083", ottla_cluster="x", connector="logs", outcome="unauthorized"}'
        values: '0+1x20 120+100x20'
    alert_rule_test:
      - { alertname: OttlaHttpSourceRequestsFail, eval_time: 20m, exp_alerts: [] }
      - alertname: OttlaHttpSourceRequestsFail
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, connector: logs, outcome: unauthorized }
            exp_annotations:
              summary: "Connector logs refuses 25% of its requests as unauthorized"
              runbook_url: docs/runbooks/OttlaHttpSourceRequestsFail.md

  - name: a replica diverges and rejoins
    interval: 1m
    input_series:
      - series: 'ottla_raft_groups_stopped{job="ottla", instance="a:9404", ottla_cluster="x"}'
        values: '0x2 2x5 0x5'
    alert_rule_test:
      - { alertname: OttlaGroupStopped, eval_time: 2m, exp_alerts: [] }
      - alertname: OttlaGroupStopped
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: ottla, instance: "a:9404", ottla_cluster: x }
            exp_annotations:
              summary: "Broker a:9404 has stopped 2 Raft groups; keep its data directory"
              runbook_url: docs/runbooks/OttlaGroupStopped.md
      - { alertname: OttlaGroupStopped, eval_time: 10m, exp_alerts: [] }

  - name: a certificate nears its end, and another one's renewal is unusable
    interval: 1m
    input_series:
      - series: 'ottla_tls_certificate_expiry_timestamp_seconds{instance="a:9404", listener="CLIENT", store="keystore"}'
        values: '1210800x60'
      - series: 'ottla_tls_reload_failing{instance="b:9404", listener="CLIENT"}'
        values: '0x20 1x40'
    alert_rule_test:
      - { alertname: OttlaCertificateExpiring, eval_time: 19m, exp_alerts: [] }
      - alertname: OttlaCertificateExpiring
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9404", listener: CLIENT, store: keystore }
            exp_annotations:
              summary: "A certificate of listener CLIENT on a:9404 expires soon, or its renewal cannot be loaded"
              runbook_url: docs/runbooks/OttlaCertificateExpiring.md
          - exp_labels: { severity: warning, instance: "b:9404", listener: CLIENT }
            exp_annotations:
              summary: "A certificate of listener CLIENT on b:9404 expires soon, or its renewal cannot be loaded"
              runbook_url: docs/runbooks/OttlaCertificateExpiring.md

  - name: a CRL is not updated
    interval: 1m
    input_series:
      - series: 'ottla_tls_crl_next_update_timestamp_seconds{instance="a:9404", listener="CLIENT"}'
        values: '600x30 90000x30'
    alert_rule_test:
      - { alertname: OttlaCrlStale, eval_time: 15m, exp_alerts: [] }
      - alertname: OttlaCrlStale
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9404", listener: CLIENT }
            exp_annotations:
              summary: "A CRL of listener CLIENT on a:9404 is past its next update"
              runbook_url: docs/runbooks/OttlaCrlStale.md
      - { alertname: OttlaCrlStale, eval_time: 35m, exp_alerts: [] }

  - name: a client keeps trying a wrong password
    interval: 1m
    input_series:
      - series: 'kafka_server_socketservermetrics_failed_authentication_total{instance="a:9404", listener="CLIENT"}'
        values: '0+1x20 80+60x30'
    alert_rule_test:
      - { alertname: OttlaLoginsFail, eval_time: 20m, exp_alerts: [] }
      - alertname: OttlaLoginsFail
        eval_time: 45m
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9404", listener: CLIENT }
            exp_annotations:
              summary: "Logins keep failing on listener CLIENT of a:9404"
              runbook_url: docs/runbooks/OttlaLoginsFail.md

  - name: a registry loses its topic briefly, then for good
    interval: 1m
    input_series:
      - series: 'ottla_registry_ready{instance="a:9404"}'
        values: '1 0 0 1 0x10'
    alert_rule_test:
      - { alertname: OttlaRegistryUnavailable, eval_time: 7m, exp_alerts: [] }
      - alertname: OttlaRegistryUnavailable
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, instance: "a:9404" }
            exp_annotations:
              summary: "The schema registry on a:9404 cannot listen or cannot read its topic"
              runbook_url: docs/runbooks/OttlaRegistryUnavailable.md

  - name: the problem move_blocked lasts, and then clears
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="move_blocked", subject_type="cluster", subject="c1"}'
        values: '0+60x12 stale'
    alert_rule_test:
      - { alertname: OttlaClusterUnhealthy, eval_time: 10m, exp_alerts: [] }
      - alertname: OttlaClusterUnhealthy
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, kind: move_blocked }
            exp_annotations:
              summary: "Cluster x has had the problem move_blocked for 10 minutes"
              runbook_url: docs/runbooks/OttlaClusterUnhealthy.md
      - { alertname: OttlaClusterUnhealthy, eval_time: 14m, exp_alerts: [] }

  - name: a link that is broken on two brokers is one alert
    interval: 1m
    input_series:
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="link_broken", subject_type="cluster", subject="link old"}'
        values: '3x13 stale'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="link_broken", subject_type="cluster", subject="link old"}'
        values: '0+60x13 stale'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="b", kind="link_broken", subject_type="cluster", subject="link old"}'
        values: '3x13 stale'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="b", kind="link_broken", subject_type="cluster", subject="link old"}'
        values: '0+60x13 stale'
    alert_rule_test:
      - { alertname: OttlaLinkProblem, eval_time: 1m, exp_alerts: [] }
      - alertname: OttlaLinkProblem
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x, kind: link_broken, subject: link old }
            exp_annotations:
              summary: "Records are not copied: link_broken of link old"
              runbook_url: docs/runbooks/OttlaLinkProblem.md
      - { alertname: OttlaFault, eval_time: 12m, exp_alerts: [] }
      - { alertname: OttlaWarning, eval_time: 12m, exp_alerts: [] }
      - { alertname: OttlaClusterUnhealthy, eval_time: 12m, exp_alerts: [] }
      - { alertname: OttlaLinkProblem, eval_time: 15m, exp_alerts: [] }

  - name: a link lags, and then catches up
    interval: 1m
    input_series:
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="link_lagging", subject_type="cluster", subject="link old"}'
        values: '2x13 stale'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="link_lagging", subject_type="cluster", subject="link old"}'
        values: '0+60x13 stale'
    alert_rule_test:
      - { alertname: OttlaLinkProblem, eval_time: 9m, exp_alerts: [] }
      - alertname: OttlaLinkProblem
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, kind: link_lagging, subject: link old }
            exp_annotations:
              summary: "The copy is behind or incomplete: link_lagging of link old"
              runbook_url: docs/runbooks/OttlaLinkProblem.md
      - { alertname: OttlaFault, eval_time: 12m, exp_alerts: [] }
      - { alertname: OttlaWarning, eval_time: 12m, exp_alerts: [] }
      - { alertname: OttlaClusterUnhealthy, eval_time: 12m, exp_alerts: [] }
      - { alertname: OttlaLinkProblem, eval_time: 15m, exp_alerts: [] }

  - name: the problem group_never_committed lasts, and then clears
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="group_never_committed", subject_type="group", subject="billing"}'
        values: '0+60x7 stale'
    alert_rule_test:
      - { alertname: OttlaConsumersStalled, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaConsumersStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, kind: group_never_committed, subject: billing }
            exp_annotations:
              summary: "Group billing makes no progress while records wait (group_never_committed)"
              runbook_url: docs/runbooks/OttlaConsumersStalled.md
      - { alertname: OttlaConsumersStalled, eval_time: 9m, exp_alerts: [] }

  - name: streams groups get no tasks
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="streams_group_not_ready", subject_type="group", subject="joins"}'
        values: '0+60x7'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="streams_assignment_blocked", subject_type="group", subject="counts"}'
        values: '0+60x7'
    alert_rule_test:
      - alertname: OttlaConsumersStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, kind: streams_group_not_ready, subject: joins }
            exp_annotations:
              summary: "Group joins makes no progress while records wait (streams_group_not_ready)"
              runbook_url: docs/runbooks/OttlaConsumersStalled.md
          - exp_labels: { severity: warning, ottla_cluster: x, kind: streams_assignment_blocked, subject: counts }
            exp_annotations:
              summary: "Group counts makes no progress while records wait (streams_assignment_blocked)"
              runbook_url: docs/runbooks/OttlaConsumersStalled.md

  - name: blocked dead letters on two brokers are one alert
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="dead_letters_blocked", subject_type="share_group", subject="workers"}'
        values: '0+60x7'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="b", kind="dead_letters_blocked", subject_type="share_group", subject="workers"}'
        values: '0+60x7'
    alert_rule_test:
      - alertname: OttlaConsumersStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, kind: dead_letters_blocked, subject: workers }
            exp_annotations:
              summary: "Group workers makes no progress while records wait (dead_letters_blocked)"
              runbook_url: docs/runbooks/OttlaConsumersStalled.md

  - name: the problem group_without_members lasts, and then clears
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="group_without_members", subject_type="share_group", subject="billing"}'
        values: '0+60x62 stale'
    alert_rule_test:
      - { alertname: OttlaConsumersMissing, eval_time: 60m, exp_alerts: [] }
      - alertname: OttlaConsumersMissing
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: info, ottla_cluster: x, subject: billing }
            exp_annotations:
              summary: "Records have waited an hour for group billing, which has no members"
              runbook_url: docs/runbooks/OttlaConsumersMissing.md
      - { alertname: OttlaConsumersMissing, eval_time: 64m, exp_alerts: [] }

  - name: the problem transaction_open lasts, and then clears
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="transaction_open", subject_type="topic", subject="orders"}'
        values: '0+60x12 stale'
    alert_rule_test:
      - { alertname: OttlaTransactionOpen, eval_time: 10m, exp_alerts: [] }
      - alertname: OttlaTransactionOpen
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, subject: orders }
            exp_annotations:
              summary: "A transaction has blocked topic orders for 10 minutes"
              runbook_url: docs/runbooks/OttlaTransactionOpen.md
      - { alertname: OttlaTransactionOpen, eval_time: 14m, exp_alerts: [] }

  - name: the problem access_denied lasts, and then clears
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="access_denied", subject_type="topic", subject="orders"}'
        values: '0+60x7 stale'
    alert_rule_test:
      - { alertname: OttlaAccessDenied, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaAccessDenied
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, subject_type: topic, subject: orders }
            exp_annotations:
              summary: "A client keeps being denied access to topic orders"
              runbook_url: docs/runbooks/OttlaAccessDenied.md
      - { alertname: OttlaAccessDenied, eval_time: 9m, exp_alerts: [] }

  - name: the problem destination_unavailable lasts, and then clears
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="destination_unavailable", subject_type="connector", subject="notify"}'
        values: '0+60x7 stale'
    alert_rule_test:
      - { alertname: OttlaConnectorProblem, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaConnectorProblem
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x, kind: destination_unavailable, subject: notify }
            exp_annotations:
              summary: "Connector notify has had the problem destination_unavailable for 5 minutes"
              runbook_url: docs/runbooks/OttlaConnectorProblem.md
      - { alertname: OttlaConnectorProblem, eval_time: 9m, exp_alerts: [] }

  - name: the problem column_missing lasts, and then clears
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="column_missing", subject_type="rule", subject="large"}'
        values: '0+60x7 stale'
    alert_rule_test:
      - { alertname: OttlaRuleProblem, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaRuleProblem
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x, kind: column_missing, subject: large }
            exp_annotations:
              summary: "Rule large has had the problem column_missing for 5 minutes"
              runbook_url: docs/runbooks/OttlaRuleProblem.md
      - { alertname: OttlaRuleProblem, eval_time: 9m, exp_alerts: [] }

  - name: a bucket is unavailable to two brokers, and then returns
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="remote_storage_unavailable", subject_type="broker", subject="1"}'
        values: '0+60x7 stale'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="b", kind="remote_storage_unavailable", subject_type="broker", subject="2"}'
        values: '0+60x7 stale'
    alert_rule_test:
      - { alertname: OttlaTieredStorageFails, eval_time: 5m, exp_alerts: [] }
      - alertname: OttlaTieredStorageFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x, kind: remote_storage_unavailable }
            exp_annotations:
              summary: "Cluster x cannot upload or read tiered records (remote_storage_unavailable)"
              runbook_url: docs/runbooks/OttlaTieredStorageFails.md
      - { alertname: OttlaTieredStorageFails, eval_time: 9m, exp_alerts: [] }

  - name: unmanaged objects are only a warning
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="remote_objects_unmanaged", subject_type="topic", subject="orders"}'
        values: '0+60x12'
    alert_rule_test:
      - { alertname: OttlaTieredStorageFails, eval_time: 11m, exp_alerts: [] }
      - alertname: OttlaClusterUnhealthy
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, kind: remote_objects_unmanaged }
            exp_annotations:
              summary: "Cluster x has had the problem remote_objects_unmanaged for 10 minutes"
              runbook_url: docs/runbooks/OttlaClusterUnhealthy.md

  - name: a warning of a new kind becomes a fault, and then a notice
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="later", subject_type="user", subject="app"}'
        values: '0+60x30'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="later", subject_type="user", subject="app"}'
        values: '2x10 3x5 1x13'
    alert_rule_test:
      - { alertname: OttlaWarning, eval_time: 4m, exp_alerts: [] }
      - alertname: OttlaWarning
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, ottla_cluster: x, kind: later, subject_type: user, subject: app }
            exp_annotations:
              summary: "Needs attention: later of user app"
              runbook_url: docs/runbooks/OttlaWarning.md
      - { alertname: OttlaFault, eval_time: 12m, exp_alerts: [] }
      - alertname: OttlaFault
        eval_time: 13m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x, kind: later, subject_type: user, subject: app }
            exp_annotations:
              summary: "Data is being lost or cannot flow: later of user app"
              runbook_url: docs/runbooks/OttlaFault.md
      - { alertname: OttlaFault, eval_time: 29m, exp_alerts: [] }
      - { alertname: OttlaWarning, eval_time: 29m, exp_alerts: [] }

  - name: an old warning of a rule pages once it has been a fault for 5 minutes
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="events_waiting", subject_type="rule", subject="large"}'
        values: '0+60x30'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="events_waiting", subject_type="rule", subject="large"}'
        values: '2x10 3x19'
    alert_rule_test:
      - { alertname: OttlaRuleProblem, eval_time: 15m, exp_alerts: [] }
      - alertname: OttlaRuleProblem
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: critical, ottla_cluster: x, kind: events_waiting, subject: large }
            exp_annotations:
              summary: "Rule large has had the problem events_waiting for 5 minutes"
              runbook_url: docs/runbooks/OttlaRuleProblem.md
      - { alertname: OttlaFault, eval_time: 16m, exp_alerts: [] }

  - name: warnings do not page, and notices do not warn
    interval: 1m
    input_series:
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="remote_upload_stalled", subject_type="topic", subject="orders"}'
        values: '0+60x30'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="remote_upload_stalled", subject_type="topic", subject="orders"}'
        values: '2x30'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="records_dead_lettered", subject_type="connector", subject="notify"}'
        values: '0+60x30'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="records_dead_lettered", subject_type="connector", subject="notify"}'
        values: '2x30'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="transaction_open", subject_type="topic", subject="orders"}'
        values: '0+60x30'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="transaction_open", subject_type="topic", subject="orders"}'
        values: '1x30'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="group_blocked", subject_type="group", subject="billing"}'
        values: '0+60x30'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="group_blocked", subject_type="group", subject="billing"}'
        values: '1x30'
      - series: 'ottla_problem_age_seconds{ottla_cluster="x", instance="a", kind="access_denied", subject_type="group", subject="billing"}'
        values: '0+60x30'
      - series: 'ottla_problem_severity{ottla_cluster="x", instance="a", kind="access_denied", subject_type="group", subject="billing"}'
        values: '1x30'
    alert_rule_test:
      - { alertname: OttlaFault, eval_time: 20m, exp_alerts: [] }
      - { alertname: OttlaTieredStorageFails, eval_time: 20m, exp_alerts: [] }
      - { alertname: OttlaConnectorProblem, eval_time: 20m, exp_alerts: [] }
      - { alertname: OttlaTransactionOpen, eval_time: 20m, exp_alerts: [] }
      - { alertname: OttlaConsumersStalled, eval_time: 20m, exp_alerts: [] }
      - { alertname: OttlaAccessDenied, eval_time: 20m, exp_alerts: [] }

  - name: a broker, a worker and a registry are down while others work
    interval: 1m
    input_series:
      - series: 'up{job="ottla", instance="a"}'
        values: '0x10'
      - series: 'up{job="ottla", instance="b"}'
        values: '1x10'
      - series: 'up{job="ottla-connect", instance="a"}'
        values: '0x10'
      - series: 'up{job="ottla-connect", instance="b"}'
        values: '1x10'
      - series: 'ottla_registry_ready{instance="a"}'
        values: '0x10'
      - series: 'ottla_registry_ready{instance="b"}'
        values: '1x10'
    alert_rule_test:
      - alertname: OttlaBrokerDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla, instance: a }
            exp_annotations:
              summary: "Ottla on a is down"
              runbook_url: docs/runbooks/OttlaBrokerDown.md
      - alertname: OttlaWorkerDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, job: ottla-connect, instance: a }
            exp_annotations:
              summary: "Connect worker a is down"
              runbook_url: docs/runbooks/OttlaWorkerDown.md
      - alertname: OttlaRegistryUnavailable
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The schema registry on a cannot listen or cannot read its topic"
              runbook_url: docs/runbooks/OttlaRegistryUnavailable.md

  - name: a disk hangs, and no other node can take over
    interval: 1m
    input_series:
      - series: 'ottla_disk_state{instance="a"}'
        values: '2x2'
    alert_rule_test:
      - alertname: OttlaDiskStalled
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The disk of a is hung or very slow"
              runbook_url: docs/runbooks/OttlaDiskStalled.md
