# Alert rules for revstore. Give each cluster a job of its own, under any name.
# docs/monitoring.md says what to do about each alert.
groups:
  - name: revstore
    rules:
      # A member that is down exports nothing, and a deleted pod is not even a target.
      # So a cluster is known by what it has exported earlier, or else by its job's name.
      # A learner never campaigns, so it goes on reporting a leader that is gone.
      - alert: RevstoreQuorumLost
        expr: |
          count by (job, namespace) (
            last_over_time(etcd_server_has_leader[1h])
            or (up and on (job, namespace) last_over_time(etcd_server_has_leader[1w]))
            or up{job=~"(.*/)?(etcd|.*revstore)"}
          )
          unless count by (job, namespace) (
            etcd_server_has_leader == 1 unless etcd_server_is_learner == 1
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No voter of {{ $labels.job }} reports a leader: it has lost its quorum, or cannot be scraped."
          runbook_url: docs/monitoring.md#revstorequorumlost
      - alert: RevstoreNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader."
          runbook_url: docs/monitoring.md#revstorenoleader
      - alert: RevstoreMemberDown
        expr: |
          (
            (up and on (job, namespace) last_over_time(etcd_server_has_leader[1w]))
            or up{job=~"(.*/)?(etcd|.*revstore)"}
          ) == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down, or cannot be scraped."
          runbook_url: docs/monitoring.md#revstorememberdown
      - alert: RevstoreMemberMissing
        expr: |
          max by (job, namespace) (count without (Remote) (etcd_network_known_peers))
          > count by (job, namespace) (up)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} members, but fewer are targets; a pod may be pending or deleted."
          runbook_url: docs/monitoring.md#revstoremembermissing
      # A rolling restart of five members can change the leader five times.
      - alert: RevstoreLeaderChangesOften
        expr: max by (job, namespace) (increase(etcd_server_leader_changes_seen_total[15m])) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} keeps changing its leader."
          runbook_url: docs/monitoring.md#revstoreleaderchangesoften
      - alert: RevstoreCallsFailing
        expr: |
          sum by (job, namespace) (rate(grpc_server_handled_total{grpc_type="unary", grpc_code=~"Unavailable|Internal|DataLoss"}[5m]))
          / sum by (job, namespace) (rate(grpc_server_handled_total{grpc_type="unary"}[5m]))
          > 0.05
          and count by (job, namespace) (etcd_server_has_leader)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} fails {{ $value | humanizePercentage }} of its calls."
          runbook_url: docs/monitoring.md#revstorecallsfailing
      # The alarm stays when the store shrinks again, so no size can stand for it.
      - alert: RevstoreNoSpace
        expr: max by (job, namespace) (etcd_debugging_server_alarms{alarm_type="NOSPACE"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} refuses writes until its NOSPACE alarm is cleared."
          runbook_url: docs/monitoring.md#revstorenospace
      - alert: RevstoreAlarm
        expr: max by (job, namespace, server_id, alarm_type) (etcd_debugging_server_alarms{alarm_type!="NOSPACE"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Member {{ $labels.server_id }} of {{ $labels.job }} has the alarm {{ $labels.alarm_type }}."
          runbook_url: docs/monitoring.md#revstorealarm
      - alert: RevstoreQuotaAlmostFull
        expr: |
          revstore_quota_used_bytes / (etcd_server_quota_backend_bytes > 0) > 0.95
          unless revstore_quota_discardable_bytes / etcd_server_quota_backend_bytes > 0.05
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          runbook_url: docs/monitoring.md#revstorequotaalmostfull
      - alert: RevstoreQuotaFillingUp
        expr: |
          (
            revstore_quota_used_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
            or (
              revstore_quota_used_bytes / (etcd_server_quota_backend_bytes > 0) > 0.5
              and predict_linear(revstore_quota_used_bytes[4h], 4 * 3600) > etcd_server_quota_backend_bytes
            )
          )
          unless revstore_quota_discardable_bytes / etcd_server_quota_backend_bytes > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota, and may soon reach it."
          runbook_url: docs/monitoring.md#revstorequotafillingup
      - alert: RevstoreDiskAlmostFull
        expr: revstore_disk_free_bytes < clamp_max(revstore_disk_size_bytes / 10, 10 * 2^30)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B free for its {{ $labels.directory }} directory."
          runbook_url: docs/monitoring.md#revstorediskalmostfull
      - alert: RevstoreDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} needs more than half a second for 1% of its log's syncs."
          runbook_url: docs/monitoring.md#revstorediskslow
      - alert: RevstoreDiskOverloaded
        expr: rate(revstore_disk_held_back_seconds_total[5m]) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} holds writes back, because its disk cannot keep up."
          runbook_url: docs/monitoring.md#revstorediskoverloaded
      - alert: RevstoreStorageStalled
        expr: revstore_storage_stalled == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk ({{ $labels.part }})."
          runbook_url: docs/monitoring.md#revstorestoragestalled
      - alert: RevstoreStorageStallsOften
        expr: increase(revstore_storage_stalls_total[1h]) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a disk that keeps stalling."
          runbook_url: docs/monitoring.md#revstorestoragestallsoften
      - alert: RevstoreDataDamaged
        expr: revstore_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has damaged data and is not serving; see its /readyz."
          runbook_url: docs/monitoring.md#revstoredatadamaged
      - alert: RevstoreMemberDiverged
        expr: max without (instance) (max_over_time(revstore_member_diverged[2m])) == 1
        labels:
          severity: critical
        annotations:
          summary: "Member {{ $labels.name }} ({{ $labels.member }}) has different data from its peers; the members' logs say what to do."
          runbook_url: docs/monitoring.md#revstorememberdiverged
      - alert: RevstoreMemberRepaired
        expr: increase(revstore_repairs_total[1h]) > 0 or (revstore_repairs_total > 0 unless revstore_repairs_total offset 1h > 0)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data; check its disk and memory."
          runbook_url: docs/monitoring.md#revstorememberrepaired
      - alert: RevstoreScrubStalled
        expr: time() - revstore_scrub_last_completed_timestamp_seconds > 3600
        for: 23h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not verified its data for a day; see --scrub-rate-bytes."
          runbook_url: docs/monitoring.md#revstorescrubstalled
      - alert: RevstoreArchiveLagging
        expr: revstore_archive_lag_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has changes that cannot be restored from its archive; its log has the reason."
          runbook_url: docs/monitoring.md#revstorearchivelagging
      - alert: RevstoreArchiveFailing
        expr: increase(revstore_archive_failures_total[10m]) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps failing to archive, for example its base backups; its log has the reason."
          runbook_url: docs/monitoring.md#revstorearchivefailing
      - alert: RevstoreArchiveGap
        expr: increase(revstore_archive_gaps_total[1h]) > 0 or (revstore_archive_gaps_total > 0 unless revstore_archive_gaps_total offset 1h > 0)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has left or found a gap in its archive; see 'revstore archive list'."
          runbook_url: docs/monitoring.md#revstorearchivegap
      - alert: RevstoreCertificateExpiresSoon
        expr: revstore_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A certificate in {{ $labels.file }} on {{ $labels.instance }} expires within 14 days."
          runbook_url: docs/monitoring.md#revstorecertificateexpiressoon
      - alert: RevstoreCertificateExpiring
        expr: revstore_tls_certificate_expiry_timestamp_seconds - time() < 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A certificate in {{ $labels.file }} on {{ $labels.instance }} expires within a day, or has expired."
          runbook_url: docs/monitoring.md#revstorecertificateexpiring
      - alert: RevstoreTlsReloadFailing
        expr: revstore_tls_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reload {{ $labels.file }}; its log has the reason."
          runbook_url: docs/monitoring.md#revstoretlsreloadfailing
      - alert: RevstoreOpenFilesHigh
        expr: process_open_fds / process_max_fds > 0.8 and etcd_server_has_leader
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          runbook_url: docs/monitoring.md#revstoreopenfileshigh
      - alert: RevstoreLogLinesDropped
        expr: increase(revstore_log_lines_dropped_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has lost log lines, which may include security events."
          runbook_url: docs/monitoring.md#revstoreloglinesdropped
