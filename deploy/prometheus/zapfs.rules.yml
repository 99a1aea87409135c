# Alerts for ZapFS. They find it by jobs whose names contain "zapfs": one job for each cluster, or server of its own.
# docs/monitoring.md explains how to use this file, and what to do about each alert.
groups:
  - name: zapfs
    rules:
      # --- clients notice

      - alert: ZapfsNotServing
        expr: group by (job) (up{job=~".*zapfs.*"}) unless on (job) zapfs_ready{role=~"server|metadata"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} does not serve S3"
          description: >-
            No server or gateway of {{ $labels.job }} is ready. /ready of each says why; where nothing answers, start
            the service or the machine.
          runbook_url: docs/monitoring.md#clients-notice

      - alert: ZapfsRequestsFail
        expr: >-
          (
            sum by (job) (rate(zapfs_requests_total{status="5xx", operation!~"blob .*"}[5m]))
            - sum by (job) (rate(zapfs_requests_limited_total{of="requests"}[5m]))
          ) / sum by (job) (rate(zapfs_requests_total{operation!~"blob .*"}[5m])) > 0.01
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail"
          description: >-
            They are answered 5xx, not counting those that a rate limit refused. The log has the reason of each:
            look for "status": 5 and the code.
          runbook_url: docs/monitoring.md#clients-notice

      # --- objects are at risk

      - alert: ZapfsObjectsLost
        expr: >-
          max by (job) (sum by (job, instance) (zapfs_cluster_chunks{redundancy="lost"})) > 0
          or max by (job) (zapfs_redundancy{level="lost"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Objects of {{ $labels.job }} cannot be read"
          description: >-
            Too many of their copies or fragments are on disks that are away. Bring back any of these disks: do not give
            them up as lost.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsRedundancyCritical
        expr: >-
          max by (job) (sum by (job, instance) (zapfs_cluster_chunks{redundancy="critical"})) > 0
          or max by (job) (zapfs_redundancy{level="critical"}) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The next failure may lose objects of {{ $labels.job }}"
          description: >-
            Some chunks have no copy or fragment to spare. Bring back the disks and hosts that are down,
            and replace none that works.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsRedundancyReduced
        expr: max by (job) (sum by (job, instance) (zapfs_cluster_chunks{redundancy="reduced"})) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "The redundancy of {{ $labels.job }} has been reduced for hours"
          description: >-
            {{ $value }} chunks lack copies or fragments, and healing has not restored them. It may be slow, or have no
            room on the disks that work.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseNotCopied
        expr: zapfs_database_copied == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.instance }} is on one disk only"
          description: >-
            If that disk fails, the names of all objects, accounts and keys are lost. The server copies them as soon as
            another disk works and has room.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsMetadataProblem
        expr: max by (job) (zapfs_metadata_problems) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.job }} is damaged, or a gateway cannot serve"
          description: >-
            `zapfs admin status` names the problem and the next step; in a cluster, `zapfs admin cluster status`.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsMetadataSingleCopy
        expr: >-
          max by (job) (zapfs_metadata_losses_survived) == 0
          and max by (job) (zapfs_cluster_host_losses_survived) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The database or the manager of {{ $labels.job }} is a single point of failure"
          description: >-
            Object data survives the loss of a host, but the metadata does not. Add a synchronous replica of the
            database, and run three managers.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsBackupOld
        expr: >-
          min by (job) (zapfs_backup_age_seconds) > 2 * max by (job) (zapfs_backup_interval_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had no backup for {{ $value | humanizeDuration }}"
          description: >-
            Backups of accounts, policies, keys and layout fail. `zapfs admin backups` names the reason.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsServerBackupFailing
        expr: >-
          zapfs_server_backup_failed > 0
          or (zapfs_server_backup_age_seconds > 2 * zapfs_server_backup_interval_seconds
          and zapfs_server_backup_interval_seconds > 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled backups of {{ $labels.instance }} fail or are overdue"
          description: >-
            `zapfs backup status` shows the reason.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsCheckpointOld
        expr: >-
          zapfs_checkpoint_age_seconds > 2 * zapfs_checkpoint_interval_seconds and zapfs_checkpoint_interval_seconds > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no recent metadata checkpoint"
          description: >-
            `zapfs checkpoint status` shows the reason.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsIntegrityCheckFailed
        expr: >-
          zapfs_database_integrity_failed > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.instance }} failed its integrity check"
          description: >-
            No checkpoints or backups are made, and garbage collection is paused. /ready shows the damage.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsServerIsolated
        expr: >-
          zapfs_server_isolated > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was restored from a backup and is still isolated"
          description: >-
            It makes no backups and does not replicate. If it replaces the original, run `zapfs backup promote`.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseSuspect
        expr: max by (job) (zapfs_gc_too_many_orphans) > 0 or max by (job) (zapfs_gc_references_without_owner) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.job }} does not match the stored data"
          description: >-
            It may be empty, old or damaged. The data that it does not know is kept. See `zapfs admin gc status`.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsClockJumped
        expr: zapfs_clock_jump_seconds > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} jumped {{ $value | humanizeDuration }} ahead"
          description: >-
            Lifecycle rules are paused. Correct the clock, or confirm it with `zapfs admin gc resume --clock`.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      - alert: ZapfsCollectionPaused
        expr: max by (job) (zapfs_gc_paused) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "Garbage collection of {{ $labels.job }} is paused"
          description: >-
            Deleted objects keep their space. `zapfs admin gc status` shows the reason.
          runbook_url: docs/monitoring.md#objects-are-at-risk

      # --- a machine needs attention

      - alert: ZapfsNodeDown
        expr: up{job=~".*zapfs.*"} == 0 or zapfs_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is down"
          description: >-
            Prometheus cannot read its metrics, or it is not ready. The others serve; /ready of this node says why it
            does not.
          runbook_url: docs/monitoring.md#a-machine-needs-attention

      - alert: ZapfsDiskFails
        expr: zapfs_device_up == 0 or delta(zapfs_device_faults[6h]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk at {{ $labels.path }} of {{ $labels.instance }} fails"
          description: >-
            It does not work, or calls failed or returned damaged data in the last 6 hours. Its data is restored from the
            others. Check the mount, the cable and smartctl, and replace the disk.
          runbook_url: docs/monitoring.md#a-machine-needs-attention

      - alert: ZapfsSpaceLow
        expr: max by (job) (zapfs_cluster_free_bytes / zapfs_cluster_size_bytes) < 0.15
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has {{ $value | humanizePercentage }} of its space left"
          description: >-
            Without room there is no healing after a failure, and in the end no upload. Add disks or hosts, or delete.
          runbook_url: docs/monitoring.md#a-machine-needs-attention

      - alert: ZapfsDataDirFull
        expr: zapfs_data_dir_free_bytes / zapfs_data_dir_size_bytes < 0.10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The data directory of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          description: >-
            A full disk stops uploads, and on a manager changes of accounts. Free space, or move the directory to a
            larger disk.
          runbook_url: docs/monitoring.md#a-machine-needs-attention

      - alert: ZapfsCertificateExpires
        expr: zapfs_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.certificate }} of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: >-
            Clients refuse an expired certificate. Renew the file; the server reads it again by itself.
          runbook_url: docs/monitoring.md#a-machine-needs-attention

      # --- the cluster needs a decision

      - alert: ZapfsManagersUnreachable
        expr: zapfs_control_unconfirmed_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had no manager for {{ $value | humanizeDuration }}"
          description: >-
            It goes on with the accounts and policies that it knows; nothing can be changed. More than half of the
            managers must run and be reachable.
          runbook_url: docs/monitoring.md#a-machine-needs-attention

      - alert: ZapfsWarning
        expr: max by (job) (zapfs_cluster_warnings) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The status of {{ $labels.job }} shows a warning"
          description: >-
            `zapfs admin cluster status` has its text, such as less redundancy for new objects, or nodes of different
            releases.
          runbook_url: docs/monitoring.md#a-machine-needs-attention

      # --- background work

      - alert: ZapfsTaskUnfinished
        expr: >-
          zapfs_task_unfinished_seconds{task!="former disk"} > 86400
          or zapfs_task_unfinished_seconds > 3600 and increase(zapfs_task_failures_total[2h]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The task {{ $labels.task }} of {{ $labels.instance }} does not finish"
          description: >-
            It fails, hangs or has more to do than it can, for {{ $value | humanizeDuration }}. The log names the reason
            in lines with "task": "{{ $labels.task }}".
          runbook_url: docs/monitoring.md#background-work

      - alert: ZapfsEventsNotDelivered
        expr: >-
          min by (job) (min_over_time(zapfs_notifications_waiting[1h])) > 0
          and sum by (job) (increase(zapfs_notification_failures_total[1h])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} events of {{ $labels.job }} wait for their target"
          description: >-
            A webhook of notification_targets refuses them or does not answer. They are given up after
            notification_retention_days.
          runbook_url: docs/monitoring.md#background-work

      - alert: ZapfsReplicationLate
        expr: max by (job) (zapfs_replication_lag_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replication of {{ $labels.job }} is {{ $value | humanizeDuration }} behind"
          description: >-
            A destination is away, refuses everything, or is slower than what is written here. `zapfs admin replication
            status` has the last error of each. Nothing is lost.
          runbook_url: docs/monitoring.md#background-work

      - alert: ZapfsReplicationRefused
        expr: sum by (job) (increase(zapfs_replication_failed_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A destination of {{ $labels.job }} refused versions"
          description: >-
            They have the status FAILED. `zapfs admin replication status` has the reason; `resync --failed` sends them
            again once it is mended.
          runbook_url: docs/monitoring.md#background-work

      - alert: ZapfsAuditLinesLost
        expr: sum by (job, instance, sink) (increase(zapfs_audit_dropped_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit log of {{ $labels.instance }} has gaps"
          description: >-
            The {{ $labels.sink }} did not take its lines for too long. A line "dropped" in the log says how many are
            missing.
          runbook_url: docs/monitoring.md#background-work
