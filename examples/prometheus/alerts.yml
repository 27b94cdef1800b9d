# Alert rules for nodes that Prometheus scrapes as the job "dqlite". See docs/monitoring.md.
groups:
  - name: dqlite
    rules:
      - alert: DqliteNoLeader
        expr: max by (job) (dqlite_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader, so it cannot serve requests. Run `luadqlite status`.

      - alert: DqliteVoterDown
        expr: dqlite_member_up{role="voter"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The leader has not heard from voter {{ $labels.member }}.

      - alert: DqliteNodeDown
        expr: up{job="dqlite"} == 0 or dqlite_up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The node at {{ $labels.instance }} is not responding.

      - alert: DqliteMemberLagging
        expr: dqlite_member_lag_seconds > 5 and dqlite_member_up == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} is {{ $value | humanizeDuration }} behind the leader."

      - alert: DqliteDiskFailing
        expr: dqlite_disk_failing == 1
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: The disk on {{ $labels.instance }} is full or failing. See the node's log for the error.

      - alert: DqliteDiskNearlyFull
        expr: dqlite_disk_free_bytes / dqlite_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Only {{ $value | humanizePercentage }} of the disk on {{ $labels.instance }} is free.

      - alert: DqliteQuotaNearlyFull
        expr: max by (job) (dqlite_quota_state{state="nearly_full"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The data is approaching its quota. A database can still use its free pages. Run `luadqlite status`.

      - alert: DqliteQuotaFull
        expr: max by (job) (dqlite_quota_state{state="full"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The data has reached its quota, so writes that need more room fail. A database can still use its free pages. Run `luadqlite status`.

      - alert: DqliteQuotaNotEnforced
        expr: max by (job) (dqlite_quota_state{state="not_enforced"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The data exceeds a quota that is not enforced yet, so the nodes may run out of memory. Run `luadqlite status`.

      - alert: DqliteWriteLockStuck
        expr: dqlite_write_lock_seconds > 5
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: A client is blocking all writes to {{ $labels.database }}. `luadqlite status` identifies it.

      - alert: DqliteWalHeld
        expr: dqlite_wal_held == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A reader keeps the WAL of {{ $labels.database }} above max_wal_size. `luadqlite status` identifies it.

      - alert: DqliteSlowCommits
        expr: histogram_quantile(0.99, rate(dqlite_commit_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Commits are taking up to {{ $value | humanizeDuration }}. Check the disks and the network.

      - alert: DqliteFrequentElections
        expr: max by (job) (increase(dqlite_leader_changes_total[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: The leader keeps changing. Check the node logs for the cause.

      - alert: DqliteNodeCrashed
        expr: increase(dqlite_restarts_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The node at {{ $labels.instance }} crashed and was restarted.

      - alert: DqliteCertificateReloadFailed
        expr: dqlite_certificate_reload_failed == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The node at {{ $labels.instance }} cannot load its certificate files, and could not restart.

      - alert: DqliteCertificateExpiring
        expr: dqlite_certificate_expiry_timestamp_seconds - time() < 30 * 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: A certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.

  # These need the systemd collector of the node exporter. Remove them if you schedule backups in
  # another way.
  - name: dqlite-backups
    rules:
      - alert: DqliteBackupFailed
        expr: node_systemd_unit_state{name="dqlite-backup.service",state="failed"} == 1
        labels: { severity: warning }
        annotations:
          summary: The backup on {{ $labels.instance }} has failed. See `journalctl -u dqlite-backup`.

      - alert: DqliteBackupStopped
        expr: |
          time() - (node_systemd_timer_last_trigger_seconds{name="dqlite-backup.timer"} > 0) > 26 * 3600
          or node_systemd_timer_last_trigger_seconds{name="dqlite-backup.timer"} offset 26h == 0
            and node_systemd_timer_last_trigger_seconds{name="dqlite-backup.timer"} == 0
          or absent(node_systemd_timer_last_trigger_seconds{name="dqlite-backup.timer"})
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: No backup has run for more than a day. See `systemctl status dqlite-backup.timer`.
