# Alerts for ZapFS. They select jobs whose names contain "zapfs". Use one job per cluster or standalone server.
# docs/reference/monitoring.md explains how to use this file and how to respond to each alert.
# Each health condition (docs/reference/health.md) raises one alert. The other terms of those alerts cover nodes before 0.4.0.
groups:
  - name: zapfs
    rules:
      # --- clients are affected

      - alert: ZapfsNotServing
        expr: >-
          group by (job) (up{job=~".*zapfs.*"}) unless on (job) zapfs_ready{role=~"server|metadata"} == 1
          or max by (job) (zapfs_condition{code=~"no_devices|no_gateway|database_stopped"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} is not serving S3"
          description: >-
            No server or gateway of {{ $labels.job }} is ready. Check /ready on each node for the reason. If a node does
            not respond, start its service or machine.
          runbook_url: docs/reference/monitoring.md#clients-are-affected

      - alert: ZapfsRequestsFail
        expr: >-
          (
            sum by (job) (rate(zapfs_requests_total{status="5xx", operation!~"blob .*"}[5m]))
            - sum by (job) (rate(zapfs_requests_limited_total{of="requests"}[5m]))
            - (sum by (job) (rate(zapfs_requests_refused_total[5m])) or 0 * sum by (job) (zapfs_requests_total))
          ) / sum by (job) (rate(zapfs_requests_total{operation!~"blob .*"}[5m])) > 0.01
          or on (job) max by (job) (zapfs_condition{code="requests_failing"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.job }} are failing"
          description: >-
            These requests return 5xx. Those refused by a rate limit or under overload are not counted. Search the log
            for "status": 5 to find the error code and reason of each.
          runbook_url: docs/reference/monitoring.md#clients-are-affected

      - alert: ZapfsCertificateExpired
        expr: max by (job, subject) (zapfs_condition{code="certificate_expired"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A TLS certificate of {{ $labels.job }} has expired"
          description: >-
            Clients reject it. `zapfs admin check` names the file. Renew it; the server reloads it automatically.
          runbook_url: docs/reference/monitoring.md#clients-are-affected

      - alert: ZapfsWritesUnavailable
        expr: >-
          max by (job, code)
          (zapfs_condition{code=~"writes_unavailable|database_disk_full"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} cannot store new objects"
          description: >-
            Disks are full or down. Run `zapfs admin status` or `zapfs admin cluster status` to see which.
          runbook_url: docs/reference/monitoring.md#clients-are-affected

      # --- objects are at risk

      - alert: ZapfsObjectsLost
        expr: >-
          max by (job) (sum by (job, instance) (zapfs_cluster_chunks{redundancy="lost"})) > 0
          or max by (job) (zapfs_redundancy{level="lost"}) > 0
          or max by (job) (zapfs_condition{code=~"objects_lost|objects_unreadable|reads_unavailable"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Objects in {{ $labels.job }} are unreadable"
          description: >-
            Too many of their copies or fragments are on unavailable disks. Bring back any of those disks, and do not
            declare them lost.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsRedundancyCritical
        expr: >-
          max by (job) (sum by (job, instance) (zapfs_cluster_chunks{redundancy="critical"})) > 0
          or max by (job) (zapfs_redundancy{level="critical"}) > 0
          or max by (job) (zapfs_condition{code="redundancy_critical"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The next failure can lose objects in {{ $labels.job }}"
          description: >-
            Some chunks have no redundancy left. Bring back the disks and hosts that are down, and do not replace
            working ones.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsRedundancyReduced
        expr: >-
          max by (job) (sum by (job, instance) (zapfs_cluster_chunks{redundancy="reduced"})) > 0
          or max by (job) (zapfs_condition{code="redundancy_reduced"})
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "The redundancy of {{ $labels.job }} has been reduced for 6 hours"
          description: >-
            {{ $value }} chunks are missing copies or fragments, and repair has not rebuilt them. Repair may be too
            slow, or the working disks may be full.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseNotCopied
        expr: >-
          zapfs_database_copied == 0
          or on (job) max by (job, instance) (zapfs_condition{code="no_standby"})
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.instance }} has no standby"
          description: >-
            The database is on one disk only. If that disk fails, all object names, accounts and keys are lost. The
            server creates a standby as soon as another working disk has enough space.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsMetadataProblem
        expr: >-
          max by (job) (zapfs_metadata_problems) > 0
          or max by (job) (zapfs_condition{code=~"database_problem|database_diverged|database_may_be_outdated|gateway_unready"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.job }} is damaged or may be outdated, or a gateway cannot serve"
          description: >-
            `zapfs admin status` shows the problem and the next step. In a cluster, use `zapfs admin cluster status`.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsMetadataSingleCopy
        expr: >-
          max by (job) (zapfs_metadata_losses_survived) == 0
          and max by (job) (zapfs_cluster_host_losses_survived) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The database or the manager of {{ $labels.job }} is a single point of failure"
          description: >-
            Object data tolerates the loss of a host, but the metadata does not. Add a synchronous database replica, and
            run three managers.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsSinglePointOfFailure
        expr: max by (job, component) (zapfs_single_point_of_failure{component!="database"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has a single point of failure: {{ $labels.component }}"
          description: >-
            The lines of `zapfs admin cluster status` that begin with `risk` describe it.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseMemberDown
        expr: >-
          max by (job) (zapfs_database_members{state!~"synced|unknown"}) > 0
          or max by (job) (zapfs_condition{code=~"database_member_down|database_on_one_disk|database_member_full|machine_excluded|database_link_bad"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A database member of {{ $labels.job }} is not synced, or is badly connected"
          description: >-
            The failure of another member may stop all S3 requests. `zapfs admin cluster status` shows the members.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsShardUnavailable
        expr: max by (job, subject) (zapfs_condition{code="shard_unavailable"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Shard {{ $labels.subject }} of the database of {{ $labels.job }} cannot be used"
          description: >-
            Its buckets are unavailable. `zapfs admin check` shows the cause and the next step.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseLag
        expr: max by (job) (zapfs_database_lag_transactions) > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A database member of {{ $labels.job }} is {{ $value }} transactions behind"
          description: >-
            A failover to this member waits until it has applied them. Check its disk and its CPU load.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseBackupOld
        expr: >-
          min by (job) (zapfs_database_backup_age_seconds)
          > 2 * (max by (job) (zapfs_database_backup_interval_seconds) > 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has no recent database backup"
          description: >-
            No database backup has been verified for two intervals. `zapfs admin cluster status` shows the last error.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseBackupFailing
        expr: >-
          max by (job) (zapfs_database_backup_failed) > 0
          or max by (job) (zapfs_condition{code="database_backup_failed"})
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Database backups of {{ $labels.job }} are failing"
          description: >-
            `zapfs admin cluster status` shows the error, such as a full or unreachable destination.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsBackupOld
        expr: >-
          min by (job) (zapfs_backup_age_seconds) > 2 * max by (job) (zapfs_backup_interval_seconds)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had no control state backup for {{ $value | humanizeDuration }}"
          description: >-
            Backups of accounts, policies, keys and the layout are failing. `zapfs admin backups` shows the reason.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsServerBackupFailing
        expr: >-
          zapfs_server_backup_failed > 0
          or (zapfs_server_backup_age_seconds > 2 * zapfs_server_backup_interval_seconds
          and zapfs_server_backup_interval_seconds > 0)
          or on (job) max by (job, instance) (zapfs_condition{code=~"server_backup_failed|restore_drill_failed"})
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Scheduled backups of {{ $labels.instance }} are failing or overdue"
          description: >-
            `zapfs backup status` shows the reason.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsCheckpointOld
        expr: >-
          zapfs_checkpoint_age_seconds > 2 * zapfs_checkpoint_interval_seconds and zapfs_checkpoint_interval_seconds > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no recent metadata checkpoint"
          description: >-
            `zapfs checkpoint status` shows the reason.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsIntegrityCheckFailed
        expr: >-
          zapfs_database_integrity_failed > 0
          or on (job) max by (job, instance) (zapfs_condition{code="integrity_check_failed"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.instance }} failed its integrity check"
          description: >-
            No checkpoints or backups are being created, and garbage collection is paused. /ready describes the damage.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsServerIsolated
        expr: >-
          zapfs_server_isolated > 0
          or on (job) max by (job, instance) (zapfs_condition{code="server_isolated"})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was restored from a backup and is still isolated"
          description: >-
            The server does not create backups or replicate. If it replaces the original, run `zapfs backup promote`.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsFollowerBehind
        expr: max by (job) (zapfs_condition{code=~"follower_stopped|follower_lagging|follower_identities_outdated"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The second site of {{ $labels.job }} is not current"
          description: >-
            A failover would lose recent writes, and revoked keys may still read at the follower. `zapfs backup follow`
            at the follower shows the cause.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsFollowerIncomplete
        expr: >-
          max by (job, code)
          (zapfs_condition{code=~"follower_keys_failing|follower_differs|follower_unfit|site_clocks_differ"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The second site of {{ $labels.job }} is not a complete substitute"
          description: >-
            The follower cannot copy some keys, has found differences, or could not take over without harm.
            `zapfs backup follow` names the reason.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsFailoverUnfinished
        expr: max by (job, code) (zapfs_condition{code=~"former_primary_writable|site_demoted|two_primaries"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The failover of {{ $labels.job }} is not finished"
          description: >-
            The former primary does not follow the promoted site, and accepts writes until it learns of the promotion.
            Direct all clients to the promoted site, then run `zapfs backup follow` at the former primary.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsDatabaseSuspect
        expr: >-
          max by (job) (zapfs_gc_too_many_orphans) > 0 or max by (job) (zapfs_gc_references_without_owner) > 0
          or max by (job) (zapfs_condition{code="too_many_orphans"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.job }} does not match the stored data"
          description: >-
            The database may be empty, out of date or damaged. Data that it does not record is being kept. See `zapfs
            admin gc status`.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsClockJumped
        expr: >-
          zapfs_clock_jump_seconds > 0
          or on (job) max by (job, instance) (zapfs_condition{code="clock_jumped"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} jumped by {{ $value | humanizeDuration }}"
          description: >-
            Nothing expires, and uploads with retention fail. Correct the clock, or confirm it with
            `zapfs admin gc resume --clock`.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsSnapshotOverdue
        expr: >-
          max by (job) (zapfs_snapshot_schedules_overdue) > 0
          or max by (job) (zapfs_condition{code="snapshots_overdue"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} snapshot schedules are overdue"
          description: >-
            Recent changes to these buckets cannot be undone. `zapfs admin status` names a bucket and the reason.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      - alert: ZapfsCollectionPaused
        expr: >-
          max by (job) (zapfs_gc_paused) > 0
          or max by (job) (zapfs_condition{code="gc_paused"})
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "Garbage collection of {{ $labels.job }} is paused"
          description: >-
            The space of deleted objects is not being freed. `zapfs admin gc status` shows the reason.
          runbook_url: docs/reference/monitoring.md#objects-are-at-risk

      # --- a machine needs attention

      - alert: ZapfsNodeDown
        expr: >-
          up{job=~".*zapfs.*"} == 0 or zapfs_ready == 0
          or on (job, instance)
          zapfs_condition{code=~"not_joined|no_leader|master_key_mismatch|control_state_outdated|database_unavailable"}
          or on (job, instance)
          zapfs_condition{code=~"bucket_not_created|workers_unavailable|no_working_device|not_responding"}
          or on (job) max by (job, subject) (zapfs_condition{code=~"host_down|manager_down"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance $labels.subject }} of {{ $labels.job }} is down"
          description: >-
            Prometheus cannot scrape the node, or the node is not ready. Check its /ready for the reason.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsDiskFails
        expr: >-
          zapfs_device_up == 0 or delta(zapfs_device_faults[6h]) > 0
          or on (job) max by (job, subject) (zapfs_condition{code="disk_down"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk at {{ or $labels.path $labels.subject }} on {{ or $labels.instance $labels.job }} is failing"
          description: >-
            The disk is down, or it had I/O errors or returned damaged data in the last 6 hours. Its data is rebuilt
            from the other disks. Check the mount, the cable and smartctl, and replace the disk.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsSpaceLow
        expr: >-
          max by (job) (1 - zapfs_cluster_fullest_device_ratio) < 0.15
          or max by (job) (zapfs_cluster_free_bytes / zapfs_cluster_size_bytes) < 0.15
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The fullest device of {{ $labels.job }} has {{ $value | humanizePercentage }} free"
          description: >-
            Without free space, repair after a failure is impossible, and uploads eventually fail. Add disks or hosts,
            or delete objects. `zapfs admin gc status` shows whether deleted data is waiting or held.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsDataDirFull
        expr: zapfs_data_dir_free_bytes / zapfs_data_dir_size_bytes < 0.10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The data directory of {{ $labels.instance }} has {{ $value | humanizePercentage }} free space"
          description: >-
            A full disk blocks uploads. On a manager, it blocks changes to accounts. Free some space, or move the
            directory to a larger disk.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsCertificateExpires
        expr: >-
          zapfs_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          unless zapfs_tls_certificate_expiry_timestamp_seconds - time() > zapfs_tls_certificate_lifetime_seconds / 6
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.certificate }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Clients reject an expired certificate. Renew it. The server reloads the file automatically.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsKeyServiceTokenExpires
        expr: zapfs_key_service_token_seconds < 259200 and resets((-zapfs_key_service_token_seconds)[30m:1m]) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The token of {{ $labels.instance }} for {{ $labels.service }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Renewal no longer extends the token. After it expires, objects that use keys of this service cannot be read
            or written. Write a new token to the token file.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsManagersUnreachable
        expr: zapfs_control_unconfirmed_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been unable to reach the managers for {{ $value | humanizeDuration }}"
          description: >-
            The node continues to serve with its cached accounts and policies, but they cannot be changed. A majority of
            the managers must be running and reachable.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsWarning
        expr: >-
          max by (job) (zapfs_cluster_warnings) > 0
          or max by (job) (
          zapfs_condition{code=~"checkpoint_failed|control_backup_failed|key_deletion_waiting|repair_paused"}
          or zapfs_condition{code=~"backup_hold_ended|recovery_file_outdated|rule_stopped|directory_unchecked"}
          or zapfs_condition{code=~"directory_dn_missing|in_minio_drive|overloaded|ports_blocked|mariadb_outdated"}
          or zapfs_condition{code=~"backup_not_scheduled|backup_outdated|managers_disagree|topology_unreachable"}
          or zapfs_condition{code=~"backup_missing|backup_shrunk|backup_lock_expiring|database_not_backed_up"}
          or zapfs_condition{code=~"move_blocked|conversion_incomplete|duplicate_host|foreign_device|state_rolled_back"}
          or zapfs_condition{code=~"layout_degraded|mixed_releases|node_tls_mismatch|settings_differ|rotation_unfinished|gateway_down|database_disk_nearly_full"}
          or zapfs_condition{code=~"zone_tolerance_low|key_destruction_pending|replica_differs|replication_behind"}
          or zapfs_condition{code=~"replication_failed|tier_failing|events_undelivered|migration_stalled|task_stalled"}
          or zapfs_condition{code=~"audit_incomplete|certificate_expiring|certificate_unusable|key_token_expiring|database_lagging"}
          or zapfs_condition{code=~"rebuild_waits_for_space|no_room_to_rebuild|small_disk"}
          or zapfs_condition{code=~"disk_full|disk_nearly_full|maintenance_paused|takeover_stalled|scrub_late|files_set_aside"})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The status of {{ $labels.job }} shows a warning"
          description: >-
            Run `zapfs admin status` or `zapfs admin cluster status` to see it. Common causes are reduced redundancy
            for new objects and nodes that run different releases.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      - alert: ZapfsHealthUnknown
        expr: >-
          max by (job, code)
          (zapfs_condition{code=~"objects_unconfirmed|check_failed|database_disk_unknown|managers_unreachable"}
          or zapfs_condition{code=~"database_unknown|reads_unconfirmed|writes_unconfirmed"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The health of {{ $labels.job }} cannot be checked: {{ $labels.code }}"
          description: >-
            Run `zapfs admin status` or `zapfs admin cluster status`, and check /ready on each node.
          runbook_url: docs/reference/monitoring.md#a-machine-needs-attention

      # --- background work

      - alert: ZapfsDataStillMoving
        expr: >-
          max by (job, code)
          (zapfs_condition{code=~"redundancy_unknown|census_incomplete|converting"})
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has been comparing or moving data for a day"
          description: >-
            Run `zapfs admin status` or `zapfs admin cluster status` to see the progress.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsTaskUnfinished
        expr: >-
          zapfs_task_unfinished_seconds{task!="former disk"} > 86400
          or zapfs_task_unfinished_seconds > 3600 and increase(zapfs_task_failures_total[2h]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The task {{ $labels.task }} on {{ $labels.instance }} is not finishing"
          description: >-
            The task has been failing, hung or backlogged for {{ $value | humanizeDuration }}. For the reason, search
            the log for "task": "{{ $labels.task }}".
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsDeletionBacklog
        expr: max by (job, subject) (zapfs_condition{code="deletion_backlog"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Deleted data of {{ $labels.job }} is not being freed fast enough"
          description: >-
            Deletions are falling behind, or wait for a device. `zapfs admin gc status` shows the amount and the cause.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsOldHold
        expr: max by (job, subject) (zapfs_condition{code="old_hold"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Deleted data of {{ $labels.job }} has been held for a long time: {{ $labels.subject }}"
          description: >-
            A read or a backup keeps its space in use. `zapfs admin gc status` shows the holder, the amount and the age.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsSpaceUnexplained
        expr: max by (job, subject) (zapfs_condition{code="space_unexplained"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The devices of {{ $labels.job }} occupy space that no data accounts for"
          description: >-
            `zapfs admin check` shows the amount, the likely cause and the next step.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsEventsNotDelivered
        expr: >-
          min by (job) (min_over_time(zapfs_notifications_waiting[1h])) > 0
          and sum by (job) (increase(zapfs_notification_failures_total[1h])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} events of {{ $labels.job }} are waiting for delivery"
          description: >-
            A target in notification_targets is rejecting events or is unreachable. Events are dropped after
            notification_retention_days.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsReplicationLate
        expr: max by (job) (zapfs_replication_lag_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replication of {{ $labels.job }} is {{ $value | humanizeDuration }} behind"
          description: >-
            A destination is unreachable, rejects all requests, or cannot keep up with local writes. No data is lost.
            `zapfs admin replication status` shows the last error of each destination.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsReplicationRefused
        expr: sum by (job) (increase(zapfs_replication_failed_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A replication destination of {{ $labels.job }} rejected versions"
          description: >-
            The versions have the status FAILED. `zapfs admin replication status` shows the reason. After you fix the
            cause, retry them with `resync --failed`.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsTierFailing
        expr: sum by (job) (increase(zapfs_tier_failures_total[90m])) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "Transitions, restores or deletions in a tier of {{ $labels.job }} keep failing"
          description: >-
            Data that is due for a transition stays on the local disks. `zapfs admin tier list` shows the last error of
            each tier.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsMigrationStalled
        expr: max by (job, migration, reason) (zapfs_migration_buckets_stalled) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The bucket migration {{ $labels.migration }} makes no progress: {{ $labels.reason }}"
          description: >-
            `zapfs admin migrate status` names the buckets and the cause. While the source is unreachable, requests for
            objects that have not been copied fail with 503.
          runbook_url: docs/reference/monitoring.md#background-work

      - alert: ZapfsAuditLinesLost
        expr: sum by (job, instance, sink) (increase(zapfs_audit_dropped_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit log of {{ $labels.instance }} has gaps"
          description: >-
            The audit {{ $labels.sink }} did not accept records for too long. A "dropped" record in the audit log gives
            the number of missing records.
          runbook_url: docs/reference/monitoring.md#background-work
