# SPDX-License-Identifier: Apache-2.0
# Rules for Prometheus. The thresholds suit a local network. When one fires, run rguard-status.
groups:
  - name: raftguard
    rules:
      - alert: RaftguardDown
        expr: up{job=~"raftguard.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: RaftguardNoLeader
        expr: raftguard_has_leader == 0 unless ignoring (standing) raftguard_standing{standing="removed"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"

      - alert: RaftguardNotServing
        expr: raftguard_ladder{state!~"serving|blocked"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} stays in the state {{ $labels.state }}"

      - alert: RaftguardBlocked
        expr: raftguard_blocked_index > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot apply entry {{ $value | printf \"%.0f\" }}, nor any after it"

      - alert: RaftguardEntryRejected
        expr: increase(raftguard_rejected_entries_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has applied a command as nothing, because it kept failing; rguard-status says where its bundle is"

      - alert: RaftguardBugTolerated
        expr: raftguard_mitigations > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} tolerates a memory bug, which has yet to be fixed"

      - alert: RaftguardBugSurvived
        expr: raftguard_heap_survived_total > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has gone on after a bad {{ $labels.access }}, which has yet to be fixed"

      - alert: RaftguardWriteLost
        expr: raftguard_heap_lost_writes_total > 0
        labels: {severity: critical}
        annotations:
          summary: "The engine on {{ $labels.instance }} has lost a write by keeping a pointer across realloc(), so its data may be wrong"

      - alert: RaftguardViolation
        expr: increase(raftguard_violations_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had a memory error: {{ $labels.kind }}"

      - alert: RaftguardKeepsRestarting
        expr: increase(raftguard_restarts_total[15m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} restarts in place again and again"

      # Some upgrades take three rolling restarts.
      - alert: RaftguardKeepsEnding
        expr: changes(raftguard_start_time_seconds[30m]) > 2 unless (raftguard_stopped_cleanly == 1 and changes(raftguard_start_time_seconds[30m]) <= 6)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} ends and is started again and again"

      - alert: RaftguardDiskFull
        expr: raftguard_disk_full == 1 or increase(raftguard_disk_filled_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has run out of disk space"

      - alert: RaftguardContentInDoubt
        expr: raftguard_content_doubt == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} may have other content than its peers: {{ $labels.reason }}"

      - alert: RaftguardWrongLoad
        expr: raftguard_wrong_load == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has loaded another state than was saved: the engine's load or save is wrong"

      - alert: RaftguardDiverged
        expr: increase(raftguard_comparisons_total{outcome="outvoted"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had other content than the majority"

      - alert: RaftguardLogDamaged
        expr: raftguard_log_damaged_places > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damage in its log that no peer has repaired"

      - alert: RaftguardDiskRepaired
        expr: increase(raftguard_repairs_total{kind=~"log|meta|snapshot|resync"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damage on its disk: {{ $labels.kind }}"

      - alert: RaftguardFrequentElections
        expr: increase(raftguard_unplanned_leader_changes_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps losing its leader without a planned handover"

      - alert: RaftguardMemberDown
        expr: raftguard_member_up == 0 and on (job, instance) raftguard_role{role="leader"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not hear from member {{ $labels.member }}"

      - alert: RaftguardMemberLags
        expr: raftguard_member_lag_entries > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is far ahead of member {{ $labels.member }}"

      - alert: RaftguardSlowCommits
        expr: histogram_quantile(0.99, rate(raftguard_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} commits slowly"

      - alert: RaftguardSlowDisk
        expr: histogram_quantile(0.99, rate(raftguard_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} writes its log slowly"

      - alert: RaftguardRequestsFail
        expr: sum without (outcome) (rate(raftguard_requests_total{outcome!~"ok|stopping"}[5m])) > 0.05 * sum without (outcome) (rate(raftguard_requests_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails over 5 % of its requests of the kind {{ $labels.kind }}"

      - alert: RaftguardDescriptorsRunOut
        expr: raftguard_open_descriptors > 0.7 * raftguard_max_descriptors
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse clients for want of file descriptors"

      - alert: RaftguardSnapshotsFail
        expr: increase(raftguard_snapshots_total{outcome="failed"}[15m]) > 2 or raftguard_snapshot_crashes > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot store snapshots"

      - alert: RaftguardScrubIsLate
        expr: raftguard_scrub_age_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has memory that goes unchecked"

      - alert: RaftguardCertificateExpires
        expr: raftguard_certificate_expires_soon == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate for its peers that ends soon, or has ended"

      - alert: RaftguardClientCertificateExpires
        expr: raftguard_client_certificate_expires_soon == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate for its clients that ends soon, or has ended"

      - alert: RaftguardCredentialsStale
        expr: raftguard_credentials_stale == 1 or raftguard_client_credentials_stale == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed key, certificate or users file, and may not start again"

      - alert: RaftguardUdpBlocked
        expr: raftguard_member_udp_ok == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.member }} by UDP, so a failover takes an election timeout"

      - alert: RaftguardClockOffset
        expr: abs(raftguard_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a clock that is {{ $value }} s from that of the majority"

      - alert: RaftguardDuplicateId
        expr: raftguard_member_duplicate == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees two processes with the id {{ $labels.member }}"

      - alert: RaftguardOutputDropped
        expr: increase(raftguard_dropped_log_lines_total[15m]) > 0 or increase(raftguard_dropped_events_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops log lines or events"
