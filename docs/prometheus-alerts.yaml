groups:
  - name: revstore
    rules:
      - alert: RevstoreDataDamaged
        expr: revstore_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has damaged data and is not serving; see its /readyz."
      - alert: RevstoreMemberDiverged
        expr: max without (instance) (max_over_time(revstore_member_diverged[2m])) == 1
        labels:
          severity: critical
        annotations:
          summary: "Member {{ $labels.name }} ({{ $labels.member }}) has different data from its peers; the members' logs say what to do."
      - alert: RevstoreMemberRepaired
        expr: increase(revstore_repairs_total[1h]) > 0 or (revstore_repairs_total > 0 unless revstore_repairs_total offset 1h > 0)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data; check its disk and memory."
      - alert: RevstoreScrubStalled
        expr: time() - revstore_scrub_last_completed_timestamp_seconds > 3600
        for: 23h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not verified its data for a day; see --scrub-rate-bytes."
      - alert: RevstoreStorageStalled
        expr: revstore_storage_stalled == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk ({{ $labels.part }})."
      - alert: RevstoreStorageStallsOften
        expr: increase(revstore_storage_stalls_total[1h]) > 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has a disk that keeps stalling."
      - alert: RevstoreTlsReloadFailing
        expr: revstore_tls_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot reload {{ $labels.file }}; its log has the reason."
      - alert: RevstoreArchiveLagging
        expr: revstore_archive_lag_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has changes that cannot be restored from its archive; its log has the reason."
      - alert: RevstoreArchiveFailing
        expr: increase(revstore_archive_failures_total[10m]) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps failing to archive, for example its base backups; its log has the reason."
      - alert: RevstoreArchiveGap
        expr: increase(revstore_archive_gaps_total[1h]) > 0 or (revstore_archive_gaps_total > 0 unless revstore_archive_gaps_total offset 1h > 0)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has left or found a gap in its archive; see 'revstore archive list'."
