# The rules of the PrometheusRule. templates/prometheus-rule.yaml replaces each ${name} and makes runbook_url absolute.
# In the group pliantdb-clusters, it also excludes hibernated clusters and sets the label namespace to the cluster's.
#
# A cluster is identified by cluster_namespace and cluster_name. Every expression aggregates away the labels of the pod
# that reports about another object, so that a new meta leader or operator pod does not change an alert's identity.
groups:
  - name: pliantdb-clusters
    rules:
      # Pods that are missing or pending are not scrape targets, so the operator's gauge stands in for them. The second
      # operand excludes clusters that have not started yet or have no metrics port; ALERTS extends it through a long
      # outage. The last operand excludes a ready cluster whose meta leader merely cannot be scraped.
      - alert: PliantDBQuorumLost
        expr: |
          group by (cluster_namespace, cluster_name) (
            up{job="${podJob}", component="node"} or pliant_operator_cluster_ready{job="${operatorJob}"} == 0
          )
          and on (cluster_namespace, cluster_name) (
            last_over_time(pliantdb_cluster_is_meta_leader{job="${podJob}"}[15m])
            or last_over_time(ALERTS{alertname="PliantDBQuorumLost"}[15m])
          )
          unless on (cluster_namespace, cluster_name) pliantdb_cluster_is_meta_leader{job="${podJob}"} == 1
          unless on (cluster_namespace, cluster_name) (
            pliant_operator_cluster_ready{job="${operatorJob}"} == 1
            unless on (cluster_namespace, cluster_name)
              count by (cluster_namespace, cluster_name) (pliantdb_cluster_nodes{job="${podJob}"})
              >= max by (cluster_namespace, cluster_name) (pliantdb_cluster_nodes{job="${podJob}"})
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The cluster has lost its quorum.
          description: No node of ${cluster} is the meta leader. Too many nodes are down or cannot reach each other.
          runbook_url: lost-quorum.md

      - alert: PliantDBLeaderLost
        expr: |
          sum by (cluster_namespace, cluster_name) (pliantdb_cluster_databases_led{job="${podJob}"}) == 0
          and on (cluster_namespace, cluster_name) pliantdb_cluster_replicas{job="${podJob}"} > 0
          and on (cluster_namespace, cluster_name) pliantdb_cluster_node_last_contact_seconds{job="${podJob}"} > 30
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No database has a leader.
          description: A node of ${cluster} is unreachable, and no other node leads a database. Writes fail.
          runbook_url: lost-leader.md

      - alert: PliantDBShardLeaderless
        expr: max by (cluster_namespace, cluster_name, database, slots) (pliantdb_cluster_shard_leaderless{job="${podJob}"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A shard has no leader.
          description: Requests for slots {{ $labels.slots }} of the database {{ $labels.database }} in ${cluster} fail.
          runbook_url: lost-quorum.md

      - alert: PliantDBShardUnderReplicated
        expr: |
          max by (cluster_namespace, cluster_name, database, slots) (
            pliantdb_cluster_shard_missing_voters{job="${podJob}"} unless pliantdb_cluster_shard_leaderless{job="${podJob}"} > 0
          ) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A shard is under-replicated.
          description: Slots {{ $labels.slots }} of the database {{ $labels.database }} in ${cluster} lack {{ $value }} of their voters.
          runbook_url: under-replicated-shards.md

      - alert: PliantDBNodeUnreachable
        expr: max by (cluster_namespace, cluster_name, node) (pliantdb_cluster_node_last_contact_seconds{job="${podJob}"}) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node is unreachable.
          description: The meta leader of ${cluster} has not reached {{ $labels.node }} for {{ $value | humanizeDuration }}.
          runbook_url: unavailable-node.md

      - alert: PliantDBClusterNotReady
        expr: max by (cluster_namespace, cluster_name) (pliant_operator_cluster_ready{job="${operatorJob}"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster is not ready.
          description: The Ready condition of ${cluster} has been False for 15 minutes.
          runbook_url: unavailable-node.md

      # During an outage, clients often time out first. Such an abandoned request has no duration. The excluded operations
      # wait by design, or repeat a request that a server has counted.
      - alert: PliantDBRequestsFailing
        expr: |
          sum by (cluster_namespace, cluster_name) (rate(pliantdb_operation_errors_total{
            job="${podJob}", operation!~"backup|changes|internal|subscribe|task",
            error=~"abandoned|busy|corrupt|disconnected|disk_full|storage|timed_out|unavailable|unknown_outcome"
          }[5m]))
          / sum by (cluster_namespace, cluster_name) (
            rate(pliantdb_operation_duration_seconds_count{
              job="${podJob}", operation!~"backup|changes|internal|subscribe|task"
            }[5m])
            or rate(pliantdb_operation_errors_total{
              job="${podJob}", operation!~"backup|changes|internal|subscribe|task", error="abandoned"
            }[5m])
          )
          > ${failedRequestPercent} / 100
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Requests fail with server errors.
          description: '{{ $value | humanizePercentage }} of the requests to ${cluster} fail with a server error, or time out.'
          runbook_url: failing-requests.md

      - alert: PliantDBReplicationLag
        expr: |
          max by (cluster_namespace, cluster_name, node) (pliantdb_cluster_replica_lag_entries{job="${podJob}"})
          > ${replicationLagEntries}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A replica lags behind its leader.
          description: A replica on {{ $labels.node }} of ${cluster} is {{ $value | humanize }} log entries behind its leader.
          runbook_url: replication-lag.md

      - alert: PliantDBReplicaHalted
        expr: max by (cluster_namespace, cluster_name, pod) (pliantdb_cluster_replicas_halted{job="${podJob}"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica has halted.
          description: A replica on {{ $labels.pod }} of ${cluster} has halted and has not been replaced.
          runbook_url: storage-errors.md

      # increase() misses an increment before a process's first scrape. The test of the uptime covers it, here and below.
      - alert: PliantDBForcedFailover
        expr: |
          sum by (cluster_namespace, cluster_name) (
            pliantdb_cluster_forced_failovers_total{job="${podJob}"} > 0
            and (
              increase(pliantdb_cluster_forced_failovers_total{job="${podJob}"}[1h]) > 0
              or pliantdb_uptime_seconds{job="${podJob}"} < 3600
            )
          )
        labels: {severity: warning}
        annotations:
          summary: A forced failover may have lost writes.
          description: The ${cluster} had a forced or automatic failover in the last hour. Unreplicated writes may be lost.
          runbook_url: lost-leader.md#recover-the-lost-writes

      - alert: PliantDBWritesLost
        expr: |
          sum by (cluster_namespace, cluster_name, pod) (
            pliantdb_cluster_entries_lost_total{job="${podJob}"} > 0
            and (
              increase(pliantdb_cluster_entries_lost_total{job="${podJob}"}[1h]) > 0
              or pliantdb_uptime_seconds{job="${podJob}"} < 3600
            )
          )
        labels: {severity: critical}
        annotations:
          summary: A forced failover lost writes.
          description: '{{ $labels.pod }} of ${cluster} had unreplicated log entries that were lost in a forced failover.'
          runbook_url: lost-leader.md#recover-the-lost-writes

      - alert: PliantDBClockDrift
        expr: |
          sum by (cluster_namespace, cluster_name) (
            pliantdb_cluster_clock_drifts_total{job="${podJob}"} > 0
            and (
              increase(pliantdb_cluster_clock_drifts_total{job="${podJob}"}[1h]) > 0
              or pliantdb_uptime_seconds{job="${podJob}"} < 3600
            )
          )
        labels: {severity: warning}
        annotations:
          summary: A node's clock drifts.
          description: In the last hour, the clock of a node of ${cluster} drifted more than leases allow.
          runbook_url: clock-drift.md

      # A recreated pod keeps its volume but starts a new series. The subquery joins these series into one trend.
      - alert: PliantDBDiskFillingUp
        expr: |
          predict_linear(
            (min by (cluster_namespace, cluster_name, pod) (pliantdb_disk_free_bytes{job="${podJob}"}))[6h:5m], 86400
          )
          < max by (cluster_namespace, cluster_name, pod) (pliantdb_disk_reserve_bytes{job="${podJob}"})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A disk will be full within a day.
          description: At the rate of the last six hours, {{ $labels.pod }} of ${cluster} will refuse writes within a day.
          runbook_url: full-disk.md

      - alert: PliantDBDiskSpaceLow
        expr: |
          min by (cluster_namespace, cluster_name, pod) (
            pliantdb_disk_free_bytes{job="${podJob}"}
            < ${diskReserveMultiple} * pliantdb_disk_reserve_bytes{job="${podJob}"}
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A disk is nearly full.
          description: '{{ $labels.pod }} of ${cluster} has {{ $value | humanize1024 }}B of free disk space.'
          runbook_url: full-disk.md

      - alert: PliantDBWritesRefused
        expr: min by (cluster_namespace, cluster_name, pod) (pliantdb_store_writable{job="${podJob}"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A node refuses writes.
          description: '{{ $labels.pod }} of ${cluster} refuses writes, because its disk is full or has failed.'
          runbook_url: full-disk.md

      - alert: PliantDBWritesStalled
        expr: max by (cluster_namespace, cluster_name, pod) (avg_over_time(pliantdb_store_stalled{job="${podJob}"}[5m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Writes wait for compaction.
          description: Writes on {{ $labels.pod }} of ${cluster} wait for a flush or compaction most of the time.
          runbook_url: storage-errors.md

      - alert: PliantDBStorageErrors
        expr: |
          sum by (cluster_namespace, cluster_name, pod) (
            pliantdb_store_background_errors_total{job="${podJob}"} > 0
            and (
              increase(pliantdb_store_background_errors_total{job="${podJob}"}[1h]) > 0
              or pliantdb_uptime_seconds{job="${podJob}"} < 3600
            )
          )
        labels: {severity: warning}
        annotations:
          summary: A flush or compaction failed.
          description: A flush or compaction failed on {{ $labels.pod }} of ${cluster} in the last hour.
          runbook_url: storage-errors.md

      - alert: PliantDBDamageFound
        expr: |
          sum by (cluster_namespace, cluster_name, pod) (
            pliantdb_cluster_damage_found_total{job="${podJob}"} > 0
            and (
              increase(pliantdb_cluster_damage_found_total{job="${podJob}"}[1h]) > 0
              or pliantdb_uptime_seconds{job="${podJob}"} < 3600
            )
          )
        labels: {severity: warning}
        annotations:
          summary: A node has found damaged data.
          description: '{{ $labels.pod }} of ${cluster} found damaged data in the last hour. Its disk may be failing.'
          runbook_url: storage-errors.md#damaged-data

      - alert: PliantDBDamageNotRepaired
        expr: max by (cluster_namespace, cluster_name, pod) (pliantdb_cluster_replicas_damaged{job="${podJob}"}) > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: Damaged data has not been repaired.
          description: '{{ $labels.pod }} of ${cluster} has had damaged replicas for 30 minutes. The Degraded condition has the reason.'
          runbook_url: storage-errors.md#damaged-data

      - alert: PliantDBScrubFoundDamage
        expr: min by (cluster_namespace, cluster_name) (pliantdb_cluster_scrub_replicas_unrepaired{job="${podJob}"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A scrub could not repair every replica.
          description: 'The last scrub of ${cluster} left {{ $value }} replicas damaged or in disagreement. status.lastScrub names them.'
          runbook_url: storage-errors.md#scrubs

      - alert: PliantDBScrubOverdue
        expr: |
          time() - max by (cluster_namespace, cluster_name) (pliantdb_cluster_scrub_finished_timestamp_seconds{job="${podJob}"} != 0)
          > 35 * 86400
          or max by (cluster_namespace, cluster_name) (
            pliantdb_uptime_seconds{job="${podJob}"} > 35 * 86400
            and pliantdb_cluster_scrub_finished_timestamp_seconds{job="${podJob}"} == 0
          )
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: No scrub has finished for five weeks.
          description: 'No scrub of ${cluster} has finished for five weeks, so damage to data that is not read stays unnoticed.'
          runbook_url: storage-errors.md#scrubs

      - alert: PliantDBCertificateExpiring
        expr: |
          min by (cluster_namespace, cluster_name) (pliantdb_cluster_certificate_expires_seconds{job="${podJob}"})
          < ${certificateDays} * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A node certificate has not been renewed.
          description: A node certificate of ${cluster} expires in {{ $value | humanizeDuration }}.
          runbook_url: expired-certificates.md

      - alert: PliantDBCertificateExpiryImminent
        expr: min by (cluster_namespace, cluster_name) (pliantdb_cluster_certificate_expires_seconds{job="${podJob}"}) < 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A node certificate expires within a day.
          description: A node certificate of ${cluster} expires in {{ $value | humanizeDuration }}. Nodes then cannot connect.
          runbook_url: expired-certificates.md

      - alert: PliantDBBackupFailed
        expr: max by (cluster_namespace, cluster_name, schedule) (pliant_operator_backup_missed{job="${operatorJob}"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A scheduled backup failed or is overdue.
          description: The last backup of the schedule {{ $labels.schedule }} of ${cluster} failed or missed its deadline.
          runbook_url: failed-backup.md

      - alert: PliantDBArchiveLagging
        expr: |
          max by (cluster_namespace, cluster_name, schedule) (
            pliant_operator_archive_lag_seconds{job="${operatorJob}"} and pliant_operator_archive_failing{job="${operatorJob}"} == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The continuous archive is failing or lagging.
          description: >-
            The last {{ $value | humanizeDuration }} of ${cluster} may not be recoverable. Show the recoverable range with
            `kubectl pliant backup {{ $labels.cluster_name }} --status -n {{ $labels.cluster_namespace }}`.
          runbook_url: archive-lag.md

      - alert: PliantDBArchiveGap
        expr: |
          max by (cluster_namespace, cluster_name, schedule) (
            pliant_operator_archive_last_gap_timestamp_seconds{job="${operatorJob}"} > 0 and (
              pliant_operator_archive_last_gap_timestamp_seconds{job="${operatorJob}"} > time() - 3600
              or changes(pliant_operator_archive_last_gap_timestamp_seconds{job="${operatorJob}"}[1h]) > 0
            )
          )
        labels: {severity: warning}
        annotations:
          summary: The continuous archive has a gap.
          description: The recoverable range of ${cluster} was interrupted at {{ $value | humanizeTimestamp }}.
          runbook_url: archive-lag.md

      - alert: PliantDBDiskFillsBeforeWindow
        expr: max by (cluster_namespace, cluster_name) (pliant_operator_disk_full_timestamp_seconds{job="${operatorJob}"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A disk will be full before the next maintenance window.
          description: >-
            A disk of ${cluster} will be full at about {{ $value | humanizeTimestamp }}. Add space, or run a pending plan now with
            `kubectl pliant approve {{ $labels.cluster_name }} -n {{ $labels.cluster_namespace }}`.
          runbook_url: full-disk.md

      - alert: PliantDBRebalanceBlocked
        expr: max by (cluster_namespace, cluster_name) (pliant_operator_rebalance_blocked{job="${operatorJob}"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Rebalancing cannot finish.
          description: A shard of ${cluster} cannot be moved, split or repacked, or its rebalancing plan fits no maintenance window.
          runbook_url: blocked-rebalance.md

      - alert: PliantDBRebalanceStalled
        expr: |
          max by (cluster_namespace, cluster_name) (
            pliant_operator_rebalance_running{job="${operatorJob}"} == 1
            and changes(pliant_operator_rebalance_remaining_bytes{job="${operatorJob}"}[30m]) == 0
          )
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Rebalancing makes no progress.
          description: The running rebalancing plan of ${cluster} has copied no data for at least 30 minutes.
          runbook_url: blocked-rebalance.md

      - alert: PliantDBScrapeFailing
        expr: max by (cluster_namespace, cluster_name, pod) (up{job="${podJob}"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape a pod.
          description: Prometheus cannot scrape {{ $labels.pod }} of ${cluster}, so the alerts about that pod cannot fire.
          runbook_url: missing-metrics.md

  - name: pliantdb-operator
    rules:
      - alert: PliantDBOperatorDown
        expr: absent(max(pliant_operator_leader{job="${operatorJob}"}) == 1)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The operator is down.
          description: No replica of the operator is the leader, or Prometheus cannot scrape it. Clusters are not managed.
          runbook_url: operator-down.md

      # The window is longer than the longest backoff, which is five minutes.
      - alert: PliantDBReconciliationFailing
        expr: sum(increase(pliant_operator_reconciliations_total{job="${operatorJob}", result="Error"}[10m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The operator cannot reconcile a cluster.
          description: Reconciliations have been failing for 30 minutes.
          runbook_url: operator-down.md#reconciliations-fail

      - alert: PliantDBRebalanceFailing
        expr: sum(increase(pliant_operator_rebalance_events_total{job="${operatorJob}", event="Failed"}[1h])) >= 3
        labels: {severity: warning}
        annotations:
          summary: Rebalancing plans fail repeatedly.
          description: Several rebalancing plans failed in the last hour. The events with the reason RebalanceFailed name the cluster.
          runbook_url: blocked-rebalance.md
