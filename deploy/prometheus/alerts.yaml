# Alert rules for Prometheus. Each names the page of docs/operations that says what to do.
groups:
  - name: meridian
    rules:
      - alert: MeridianRegionLost
        expr: max by (region) (meridian_region_lost) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.region }} is Lost'
          runbook: docs/operations/lost-region.md
      - alert: MeridianRegionDegraded
        expr: max by (node_region) (meridian_region_condition{condition="degraded"}) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ or $labels.node_region "A region" }} is degraded: most of its partitions cannot commit writes promptly'
          runbook: docs/operations/degraded.md
      - alert: MeridianRegionNotCurrent
        expr: max by (node_region) (meridian_region_currency{state!="current"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ or $labels.node_region "A region" }} is catching up or may be stale'
          runbook: docs/operations/returning-region.md
      - alert: MeridianTrafficMoved
        expr: increase(meridian_router_moves_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: 'A router has moved its traffic to another region'
          runbook: docs/operations/lost-region.md
      # The last term is for a new router, which can fail to rejoin its group before it is first scraped.
      - alert: MeridianUnprovenHandover
        expr: >-
          increase(meridian_handovers_total{outcome="unproven"}[5m]) > 0
          or increase(meridian_handover_overrides_total[5m]) > 0
          or increase(meridian_router_handover_overrides_total[5m]) > 0
          or (meridian_router_handover_overrides_total > 0
          unless last_over_time(meridian_router_handover_overrides_total[1h] offset 5m))
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} let traffic move without a proven handover, so updates may be lost'
          runbook: docs/operations/router-problems.md
      - alert: MeridianRouterDown
        expr: up{job="meridian-router"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The router {{ $labels.instance }} does not answer Prometheus'
          runbook: docs/operations/router-problems.md
      # Compares counts, because a rollout in Kubernetes renames every router.
      - alert: MeridianRouterVanished
        expr: >-
          (count(up{job="meridian-router"}) or vector(0))
          < quantile_over_time(0.5, count(up{job="meridian-router"})[2h:1m])
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'Prometheus knows only {{ $value }} routers, which is fewer than before'
          runbook: docs/operations/router-problems.md
      - alert: MeridianRouterErrors
        expr: >-
          sum by (instance) (rate(meridian_router_server_errors_total[5m]))
          / sum by (instance) (rate(meridian_router_requests_total[5m])) > 0.01
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | humanizePercentage }} of the requests through {{ $labels.instance }} get a server error'
          runbook: docs/operations/router-problems.md
      - alert: MeridianRouterSlow
        expr: >-
          1 - sum by (instance) (rate(meridian_router_request_seconds_bucket{le=~"1|1.0"}[5m]))
          / sum by (instance) (rate(meridian_router_request_seconds_bucket{le="+Inf"}[5m])) > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the requests through {{ $labels.instance }} take more than 1 s'
          runbook: docs/operations/router-problems.md
      - alert: MeridianNodeUnreachable
        expr: min by (peer) (meridian_transport_connected) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Node {{ $labels.peer }} is not reached by another'
          runbook: docs/operations/lost-node.md
      - alert: MeridianNodeDown
        expr: up{job="meridian"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} does not answer Prometheus'
          runbook: docs/operations/lost-node.md
      - alert: MeridianNodeVanished
        expr: count(up{job="meridian"}) < quantile_over_time(0.5, count(up{job="meridian"})[2h:1m])
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Prometheus knows only {{ $value }} nodes, which is fewer than before'
          runbook: docs/operations/lost-node.md
      - alert: MeridianNotMonitored
        expr: absent(up{job="meridian"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'Prometheus knows no node, so no other alert about nodes can fire'
          runbook: docs/operations/lost-node.md
      - alert: MeridianNodeSlow
        expr: meridian_node_verdict > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is slow: {{ $labels.verdict }}'
          runbook: docs/operations/degraded.md
      - alert: MeridianPartitionsWithoutLeader
        expr: max by (instance) (meridian_partitions_without_leader) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} partitions take no writes'
          runbook: docs/operations/lost-node.md
      - alert: MeridianReplicasBehind
        expr: meridian_replicas_behind > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has {{ $value }} replicas that do not keep up, and is not ready'
          runbook: docs/operations/lost-node.md
      - alert: MeridianReplicationLag
        expr: max by (table, origin) (meridian_replication_lag_ms) > 10000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Writes of {{ $labels.origin }} to {{ $labels.table }} are {{ $value }} ms old when they arrive: the loss of the region would cost so much now'
          runbook: docs/operations/lost-region.md
      - alert: MeridianRpoLimitReached
        expr: increase(meridian_rpo_refusals_total[2m]) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} refuses writes to {{ $labels.table }}, because no other region has acknowledged them within the RPO limit'
          runbook: docs/operations/lost-region.md
      # The second term spares a cluster of one region.
      - alert: MeridianRegionLossUnprepared
        expr: >-
          min by (lost_region) (meridian_readiness_ready) == 0
          and on () count(count by (lost_region) (meridian_readiness_ready)) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'If {{ $labels.lost_region }} were lost now, a global table would stay down, at least until an operator acts'
          runbook: docs/operations/readiness.md
      - alert: MeridianClockWrong
        expr: abs(meridian_clock_ahead_ms) > 250
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The clock of {{ $labels.instance }} is off by {{ $value }} ms: the node leads nothing'
          runbook: docs/operations/lost-node.md
      - alert: MeridianFaultInjected
        expr: meridian_faults_active > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has an injected fault: {{ $labels.kind }}'
          runbook: docs/operations/drill-production.md
      - alert: MeridianDiskFillsUp
        expr: meridian_disk_free_bytes < 2e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space'
          runbook: docs/operations/disk-full.md
      - alert: MeridianDiskFull
        expr: meridian_disk_short == 1
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} is short of disk space or inodes, and leads nothing or refuses writes'
          runbook: docs/operations/disk-full.md
      - alert: MeridianDiskLost
        expr: meridian_disk_lost == 1
        labels:
          severity: critical
        annotations:
          summary: 'The data directory of {{ $labels.instance }} was deleted, replaced or unmounted; do not restart the node yet'
          runbook: docs/operations/damaged-data.md
      - alert: MeridianDiskUnchecked
        expr: meridian_disk_check_failed == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot check its data directory; `admin status` says why'
          runbook: docs/operations/disk-full.md
      - alert: MeridianDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(meridian_log_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A sync of the Raft log of {{ $labels.instance }} takes {{ $value | humanizeDuration }}; elections begin at 300 ms'
          runbook: docs/operations/degraded.md
      - alert: MeridianAuditLogIncomplete
        expr: increase(meridian_audit_lines_dropped_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} lines are missing in the audit log of {{ $labels.instance }}'
          runbook: docs/reference/security.md
      - alert: MeridianCertificateExpires
        expr: meridian_tls_certificate_days_left < 21
        labels:
          severity: warning
        annotations:
          summary: 'The certificate of {{ $labels.instance }} expires in {{ $value }} days'
          runbook: docs/operations/certificates.md
      - alert: MeridianAccessKeysUnusable
        expr: meridian_identities_usable == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} refuses the access keys of the cluster'
          runbook: docs/operations/refused-access-keys.md
      - alert: MeridianRequestsFail
        expr: sum by (operation) (rate(meridian_requests_total{outcome="failed"}[5m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} requests a second fail: {{ $labels.operation }}'
          runbook: docs/operations/lost-node.md
      - alert: MeridianRequestsSlow
        expr: >-
          1 - sum by (operation) (rate(meridian_request_seconds_bucket{le=~"1|1.0"}[5m]))
          / sum by (operation) (rate(meridian_request_seconds_bucket{le="+Inf"}[5m])) > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of {{ $labels.operation }} take more than 1 s'
          runbook: docs/operations/slow-requests.md
      - alert: MeridianPartitionHot
        expr: max by (table) (meridian_hot_partition_requests_per_second) > 3000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'One partition of {{ $labels.table }} gets {{ $value | humanize }} requests a second'
          runbook: docs/operations/slow-requests.md
      - alert: MeridianPartitionOversized
        expr: meridian_partitions_oversized > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} leads partitions that are too large and do not split; its log says why'
          runbook: docs/operations/scaling.md
      - alert: MeridianSplitStuck
        expr: meridian_partitions_splitting > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'A split on {{ $labels.instance }} does not end'
          runbook: docs/operations/scaling.md
      - alert: MeridianMoveStuck
        expr: meridian_replicas_incoming > 0 unless on () sum(increase(meridian_replica_moves_total[1h])) > 0
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is receiving replicas, but no move has ended for an hour'
          runbook: docs/operations/scaling.md
      - alert: MeridianStreamTrimmedEarly
        expr: increase(meridian_stream_records_trimmed_early_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'Stream records of {{ $labels.table }} are dropped before 24 hours because a disk is short of space'
          runbook: docs/operations/disk-full.md
      - alert: MeridianArchiveBehind
        expr: histogram_quantile(0.99, sum by (table, le) (rate(meridian_archive_lag_seconds_bucket[5m]))) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The archive of {{ $labels.table }} is {{ $value | humanizeDuration }} behind: the loss of the cluster would cost so much now'
          runbook: docs/operations/backups.md
      - alert: MeridianArchiveFails
        expr: increase(meridian_archive_failures_total[5m]) > 3 or meridian_partitions_unarchived > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Partitions are not archived; `admin status` says why'
          runbook: docs/operations/backups.md
      - alert: MeridianArchiveDamaged
        expr: increase(meridian_archive_damaged_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: 'The object store has lost or damaged objects that it had acknowledged'
          runbook: docs/operations/backups.md
      - alert: MeridianRestoreNeedsObject
        expr: increase(meridian_restore_failures_total{cause="archive"}[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'A restore waits for an object that is missing or damaged'
          runbook: docs/operations/restore.md
      - alert: MeridianBackupOverdue
        expr: max by (table) (meridian_backup_overdue) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A scheduled backup, copy or restore test of {{ $labels.table }} is overdue; `admin backup status` says which'
          runbook: docs/operations/backups.md
      - alert: MeridianBackupDamaged
        expr: max by (table) (meridian_backups_damaged) > 0
        labels:
          severity: critical
        annotations:
          summary: 'Backups of {{ $labels.table }} need a missing or damaged object; `admin backup list` names it'
          runbook: docs/operations/backups.md
      - alert: MeridianRestoreTestFailed
        expr: max by (table) (meridian_restore_test_failed) > 0
        labels:
          severity: critical
        annotations:
          summary: 'The newest backup of {{ $labels.table }} could not be restored; `admin backup status` says why'
          runbook: docs/operations/backups.md
      - alert: MeridianTriggerBehind
        expr: max by (table, trigger) (meridian_trigger_lag_seconds) > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Trigger {{ $labels.trigger }} of {{ $labels.table }} is over 10 minutes behind; `admin trigger status` says why'
          runbook: docs/operations/triggers.md
      - alert: MeridianTriggerDiscards
        expr: sum by (table, trigger) (increase(meridian_trigger_discarded_total[10m])) > 0
        labels:
          severity: critical
        annotations:
          summary: 'Trigger {{ $labels.trigger }} of {{ $labels.table }} has discarded records'
          runbook: docs/operations/triggers.md
      - alert: MeridianDataDiffers
        expr: meridian_comparison_differences > 0
        labels:
          severity: critical
        annotations:
          summary: 'Replicas or regions have different data; see `admin compare show`'
          runbook: docs/operations/differences.md
      - alert: MeridianDataRepaired
        expr: increase(meridian_comparison_repairs_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'A region had outdated items, which is a defect; see `admin compare show`'
          runbook: docs/operations/differences.md
      - alert: MeridianComparisonsOverdue
        expr: meridian_comparisons_overdue > 0
        labels:
          severity: warning
        annotations:
          summary: 'Some partitions are not being compared; see `admin compare show`'
          runbook: docs/operations/differences.md
      - alert: MeridianPanic
        expr: increase(meridian_panics_total[1h]) > 0 or increase(meridian_http_panics_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: 'A request or a background task panicked, which is a defect; see the log and `admin tasks`'
          runbook: docs/operations/lost-node.md
      # Tasks also fail while a node is unreachable, which has its own alert.
      - alert: MeridianTaskFails
        expr: meridian_tasks_failing > 0 unless on () min(meridian_transport_connected) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'A background task of {{ $labels.instance }} keeps failing or panicking; `admin tasks` says why'
          runbook: docs/operations/lost-node.md
      - alert: MeridianListenerExhausted
        expr: meridian_listener_exhausted > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} refuses new clients or requests for lack of {{ $labels.resource }}'
          runbook: docs/operations/lost-node.md
