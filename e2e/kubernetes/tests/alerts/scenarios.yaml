# Scenarios for the chart's alerts. mod.rs converts them to unit tests for `promtool test rules`.
#
# targets: the series of a node (with `cluster` and `pod`), or of the operator. Values use promtool's notation, with one
#   sample per minute; quote "0x9", which YAML reads as a number. The operator is the leader unless a scenario says otherwise.
# firing: all alerts that fire at a time, as "NAME NAMESPACE/CLUSTER LABEL=VALUE".
#
# Every cluster also gets a hibernated copy with the same series, which must fire nothing.

- name: the majority is lost in one of three clusters with similar names
  targets:
    - {cluster: a/db, pliant_operator_cluster_ready: 1 1 0x4 1x3}
    - {cluster: a/db, pod: db-0, up: 1x9, pliantdb_cluster_is_meta_leader: 1 1 0x4 1x3, pliantdb_cluster_nodes: 3x9}
    - {cluster: a/other, pod: other-0, up: 1x9, pliantdb_cluster_is_meta_leader: 1x9}
    - {cluster: b/db, pod: db-0, up: 1x9, pliantdb_cluster_is_meta_leader: 1x9}
  firing: {3m: [], 4m: [PliantDBQuorumLost a/db], 7m: []}

- name: all nodes crash while the operator reports nothing
  targets:
    - {cluster: a/db, pod: db-0, up: 1 0x9, pliantdb_cluster_is_meta_leader: 1 stale}
  firing: {2m: [], 3m: [PliantDBQuorumLost a/db]}

- name: all pods are missing for long, the operator restarts, and the cluster is deleted
  targets:
    - {cluster: a/db, pliant_operator_cluster_ready: 1 0x19 stale 0x3 stale}
    - {cluster: a/db, pod: db-0, up: 1 stale, pliantdb_cluster_is_meta_leader: 1 stale}
  firing:
    3m: [PliantDBQuorumLost a/db]
    20m: [PliantDBQuorumLost a/db, PliantDBClusterNotReady a/db]
    24m: [PliantDBQuorumLost a/db]
    26m: []

- name: all nodes are ready but partitioned
  targets:
    - {cluster: a/db, pliant_operator_cluster_ready: 1x9}
    - {cluster: a/db, pod: db-0, up: 1x9, pliantdb_cluster_is_meta_leader: "0x9", pliantdb_cluster_nodes: 2x9}
    - {cluster: a/db, pod: db-1, up: 1x9, pliantdb_cluster_is_meta_leader: "0x9", pliantdb_cluster_nodes: 2x9}
  firing: {2m: [PliantDBQuorumLost a/db]}

- name: a new cluster, one without metrics, and one whose meta leader cannot be scraped have not lost their quorum
  targets:
    - {cluster: a/new, pliant_operator_cluster_ready: 0x9 1x9}
    - {cluster: a/new, pod: new-0, up: 0x9 1x9, pliantdb_cluster_is_meta_leader: _x10 1x9}
    - {cluster: a/unmonitored, pliant_operator_cluster_ready: "0x19"}
    - {cluster: a/db, pliant_operator_cluster_ready: 1x19}
    - {cluster: a/db, pod: db-0, up: 1 0x19, pliantdb_cluster_is_meta_leader: 1 stale}
    - {cluster: a/db, pod: db-1, up: 1x19, pliantdb_cluster_is_meta_leader: "0x19", pliantdb_cluster_nodes: 2x19}
  firing: {9m: [], 16m: [PliantDBClusterNotReady a/unmonitored, PliantDBScrapeFailing a/db pod=db-0]}

- name: the leader is lost in one cluster, and a follower in another
  targets:
    - cluster: a/db
      pod: db-1
      pliantdb_cluster_databases_led: "0x9"
      pliantdb_cluster_replicas: 2x9
      pliantdb_cluster_node_last_contact_seconds{node="db-0"}: 0+60x9
      pliantdb_cluster_node_last_contact_seconds{node="db-2"}: 1x9
    - cluster: b/db
      pod: db-0
      pliantdb_cluster_databases_led: 2x9
      pliantdb_cluster_replicas: 2x9
      pliantdb_cluster_node_last_contact_seconds{node="db-1"}: 0+60x9
  firing:
    2m: []
    3m: [PliantDBLeaderLost a/db]
    6m: [PliantDBLeaderLost a/db, PliantDBNodeUnreachable a/db node=db-0, PliantDBNodeUnreachable b/db node=db-1]

- name: one shard loses its majority, one a voter, and one has an election
  targets:
    - cluster: a/db
      pod: db-0
      pliantdb_cluster_shard_leaderless{database="shop", slots="0-3"}: 1x19
      pliantdb_cluster_shard_missing_voters{database="shop", slots="0-3"}: 2x19
      pliantdb_cluster_shard_leaderless{database="shop", slots="4-7"}: "0x19"
      pliantdb_cluster_shard_missing_voters{database="shop", slots="4-7"}: 1x19
      pliantdb_cluster_shard_leaderless{database="shop", slots="8-15"}: 0 1 0x17
      pliantdb_cluster_shard_missing_voters{database="shop", slots="8-15"}: 0 1 1 0x16
  firing:
    1m: []
    3m: [PliantDBShardLeaderless a/db database=shop slots=0-3]
    16m: [PliantDBShardLeaderless a/db database=shop slots=0-3, PliantDBShardUnderReplicated a/db database=shop slots=4-7]

- name: server errors count, and client errors do not
  targets:
    - cluster: a/db
      pod: db-0
      pliantdb_operation_duration_seconds_count: 0+100x12
      pliantdb_operation_errors_total{error="unavailable"}: 0+6x12
    - cluster: b/db
      pod: db-0
      pliantdb_operation_duration_seconds_count: 0+100x12
      pliantdb_operation_errors_total{error="unavailable"}: 0+4x12
      pliantdb_operation_errors_total{error="denied"}: 0+50x12
  firing: {10m: [], 11m: [PliantDBRequestsFailing a/db]}

- name: clients time out during an outage, and cancelled long polls do not count
  targets:
    - cluster: a/db
      pod: db-0
      pliantdb_operation_duration_seconds_count{operation="internal"}: 0+1000x12
      pliantdb_operation_errors_total{operation="transact", error="abandoned"}: 0+5x12
    - cluster: b/db
      pod: db-0
      pliantdb_operation_duration_seconds_count{operation="transact"}: 0+100x12
      pliantdb_operation_errors_total{operation="transact", error="abandoned"}: 0+5x12
      pliantdb_operation_errors_total{operation="changes", error="abandoned"}: 0+50x12
      pliantdb_operation_errors_total{operation="internal", error="abandoned"}: 0+50x12
  firing: {10m: [], 11m: [PliantDBRequestsFailing a/db]}

- name: a replica lags while the meta leader changes, and another halts
  targets:
    - cluster: a/db
      pod: db-0
      pliantdb_cluster_replica_lag_entries{node="db-2", database="shop"}: 10001x4 stale
      pliantdb_cluster_replicas_halted: 1x3 0x9
    - cluster: a/db
      pod: db-1
      pliantdb_cluster_replica_lag_entries{node="db-2", database="shop"}: _x5 10001x9
      pliantdb_cluster_replica_lag_entries{node="db-0", database="shop"}: 10000x14
      pliantdb_cluster_replicas_halted: 1x14
  firing: {4m: [], 10m: [PliantDBReplicationLag a/db node=db-2, PliantDBReplicaHalted a/db pod=db-1]}

- name: one node repairs its damage, and another cannot
  targets:
    - cluster: a/db
      pod: db-0
      pliantdb_cluster_damage_found_total: 0 1x39
      pliantdb_cluster_replicas_damaged: 0 2x3 0x35
    - cluster: a/db
      pod: db-1
      pliantdb_cluster_replicas_damaged: 1x40
  firing:
    20m: [PliantDBDamageFound a/db pod=db-0]
    35m: [PliantDBDamageFound a/db pod=db-0, PliantDBDamageNotRepaired a/db pod=db-1]

- name: a scrub leaves two replicas in disagreement, and another cluster has no recent scrub
  targets:
    - cluster: a/db
      pod: db-0
      pliantdb_cluster_scrub_replicas_unrepaired: 2x70
      pliantdb_cluster_scrub_finished_timestamp_seconds: 0 0x69
    - cluster: a/old
      pod: db-0
      pliantdb_cluster_scrub_replicas_unrepaired: 0 0x69
      pliantdb_cluster_scrub_finished_timestamp_seconds: -3024060x70
  firing:
    10m: [PliantDBScrubFoundDamage a/db]
    65m: [PliantDBScrubFoundDamage a/db, PliantDBScrubOverdue a/old]

- name: events fire for an hour, including those before a process's first scrape
  targets:
    - cluster: a/running
      pod: db-0
      pliantdb_uptime_seconds: 9000+60x64
      pliantdb_cluster_forced_failovers_total: 4 4 5x62
      pliantdb_cluster_entries_lost_total: 4 4 5x62
      pliantdb_cluster_clock_drifts_total: 4 4 5x62
      pliantdb_store_background_errors_total: 4 4 5x62
    - cluster: a/restarted
      pod: db-0
      pliantdb_uptime_seconds: _ _ 10+60x62
      pliantdb_cluster_forced_failovers_total: _ _ 1x62
      pliantdb_cluster_entries_lost_total: _ _ 1x62
      pliantdb_cluster_clock_drifts_total: _ _ 1x62
      pliantdb_store_background_errors_total: _ _ 1x62
    - cluster: a/healthy
      pod: db-0
      pliantdb_uptime_seconds: 10+60x64
      pliantdb_cluster_forced_failovers_total: "0x64"
      pliantdb_cluster_entries_lost_total: "0x64"
      pliantdb_cluster_clock_drifts_total: "0x64"
      pliantdb_store_background_errors_total: "0x64"
  firing:
    1m: []
    2m:
      - PliantDBForcedFailover a/running
      - PliantDBForcedFailover a/restarted
      - PliantDBWritesLost a/running pod=db-0
      - PliantDBWritesLost a/restarted pod=db-0
      - PliantDBClockDrift a/running
      - PliantDBClockDrift a/restarted
      - PliantDBStorageErrors a/running pod=db-0
      - PliantDBStorageErrors a/restarted pod=db-0
    63m: []

- name: one disk fills up within a day, and another within a week
  targets:
    - {cluster: a/db, pod: db-0, pliantdb_disk_free_bytes: 10000-10x70, pliantdb_disk_reserve_bytes: 100x70}
    - {cluster: a/db, pod: db-1, pliantdb_disk_free_bytes: 10000-1x70, pliantdb_disk_reserve_bytes: 100x70}
  firing: {60m: [], 65m: [PliantDBDiskFillingUp a/db pod=db-0]}

- name: one node's disk is nearly full and then full, and its writes stall
  targets:
    - cluster: a/db
      pod: db-0
      pliantdb_disk_free_bytes: 199x5 99x9
      pliantdb_disk_reserve_bytes: 100x15
      pliantdb_store_writable: 1x5 0x9
      pliantdb_store_stalled: 0 0 1 1 1 1 0 1 1 1 1
    - cluster: a/db
      pod: db-1
      pliantdb_disk_free_bytes: 200x15
      pliantdb_disk_reserve_bytes: 100x15
      pliantdb_store_writable: 1x15
      pliantdb_store_stalled: 0 0 1 0 0 0 1 0 0 0 1
  firing:
    4m: []
    5m: [PliantDBDiskSpaceLow a/db pod=db-0]
    10m: [PliantDBDiskSpaceLow a/db pod=db-0, PliantDBWritesRefused a/db pod=db-0, PliantDBWritesStalled a/db pod=db-0]

- name: certificates expire in eight days, in six days, and in an hour
  targets:
    - {cluster: a/db, pod: db-0, pliantdb_cluster_certificate_expires_seconds: 691200-60x15}
    - {cluster: b/db, pod: db-0, pliantdb_cluster_certificate_expires_seconds: 518400-60x15}
    - {cluster: c/db, pod: db-0, pliantdb_cluster_certificate_expires_seconds: 3600-60x15}
  firing:
    4m: []
    15m: [PliantDBCertificateExpiring b/db, PliantDBCertificateExpiring c/db, PliantDBCertificateExpiryImminent c/db]

- name: one of two backup schedules fails, and then succeeds
  targets:
    - cluster: a/db
      pliant_operator_backup_missed{schedule="hourly"}: "0x9"
      pliant_operator_backup_missed{schedule="nightly"}: 0 1x5 0 0
  firing: {5m: [], 6m: [PliantDBBackupFailed a/db schedule=nightly], 7m: []}

- name: one archive fails and recovers, while another takes its first base
  targets:
    - cluster: a/db
      pliant_operator_archive_failing{schedule="nightly"}: 0 1x5 0 0
      pliant_operator_archive_lag_seconds{schedule="nightly"}: 5+60x6 5 5
    - cluster: a/new
      pliant_operator_archive_failing{schedule="nightly"}: "0x9"
      pliant_operator_archive_lag_seconds{schedule="nightly"}: 0+60x9
  firing: {5m: [], 6m: [PliantDBArchiveLagging a/db schedule=nightly], 7m: []}

- name: a gap in the archive is reported for an hour
  targets:
    - cluster: a/db
      pliant_operator_archive_last_gap_timestamp_seconds{schedule="nightly"}: 0 0 120x62
  firing: {1m: [], 2m: [PliantDBArchiveGap a/db schedule=nightly], 61m: [PliantDBArchiveGap a/db schedule=nightly], 62m: []}

- name: a gap that is already an hour old when the archiver returns is still reported
  targets:
    - cluster: a/db
      pliant_operator_archive_last_gap_timestamp_seconds{schedule="nightly"}: 0x64 60x34
      # A new operator pod exports a gap that its predecessor has reported.
      pliant_operator_archive_last_gap_timestamp_seconds{schedule="known"}: _x65 60x34
      # The status no longer has a gap.
      pliant_operator_archive_last_gap_timestamp_seconds{schedule="cleared"}: 60x64 0x34
  firing: {64m: [], 65m: [PliantDBArchiveGap a/db schedule=nightly], 99m: [PliantDBArchiveGap a/db schedule=nightly]}

- name: a disk fills before the next window
  targets:
    - {cluster: a/filling, pliant_operator_disk_full_timestamp_seconds: 7200x15 0}
    - {cluster: a/steady, pliant_operator_disk_full_timestamp_seconds: "0x16"}
  firing: {14m: [], 15m: [PliantDBDiskFillsBeforeWindow a/filling], 16m: []}

- name: rebalancing is blocked, stalled, advancing, or waiting for a window
  targets:
    - {cluster: a/blocked, pliant_operator_rebalance_blocked: 1x30}
    - {cluster: a/stalled, pliant_operator_rebalance_running: 1x30, pliant_operator_rebalance_remaining_bytes: 900x30}
    - {cluster: a/advancing, pliant_operator_rebalance_running: 1x30, pliant_operator_rebalance_remaining_bytes: 900-1x30}
    - cluster: a/waiting
      pliant_operator_rebalance_blocked: "0x30"
      pliant_operator_rebalance_running: "0x30"
      pliant_operator_rebalance_remaining_bytes: 900x30
  firing: {29m: [], 30m: [PliantDBRebalanceBlocked a/blocked, PliantDBRebalanceStalled a/stalled]}

- name: the operator is on standby, then leads, and then is missing
  targets:
    - pliant_operator_leader: 0x10 1 stale
  firing: {9m: [], 10m: [PliantDBOperatorDown], 11m: [], 22m: [PliantDBOperatorDown]}

- name: reconciliations and rebalancing plans keep failing
  targets:
    - pliant_operator_reconciliations_total{result="Success"}: 0+5x32
      pliant_operator_reconciliations_total{result="Error"}: 0 1x4 2x4 3x4 4x4 5x4 6x4 7x4
      pliant_operator_rebalance_events_total{event="Completed"}: 0+1x32
      pliant_operator_rebalance_events_total{event="Failed"}: 0 1x19 2x4 3x9
  firing: {20m: [], 31m: [PliantDBReconciliationFailing, PliantDBRebalanceFailing]}
