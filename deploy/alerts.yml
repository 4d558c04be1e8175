# SPDX-License-Identifier: Apache-2.0
# Rules for Prometheus. The thresholds suit a local network. When one fires, run rguard-status.
# Each runbook_url names a page of the manual. Put the address of your copy before "docs/".
# A restart resets the counters, so some rules also read the incidents, which come from the history.
groups:
  - name: raftguard
    rules:
      - alert: RaftguardDown
        expr: up{job=~"raftguard.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook_url: "docs/reference/troubles.md#down"

      - alert: RaftguardNoLeader
        expr: raftguard_has_leader == 0 unless ignoring (standing) raftguard_standing{standing="removed"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          runbook_url: "docs/reference/troubles.md#no_leader"

      - alert: RaftguardNotServing
        expr: raftguard_ladder{state!~"serving|blocked"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} stays in the state {{ $labels.state }}"
          runbook_url: "docs/operate/troubleshooting.md#troubleshooting"

      - alert: RaftguardBlocked
        expr: raftguard_blocked_index > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot apply entry {{ $value | printf \"%.0f\" }}, nor any after it"
          runbook_url: "docs/reference/troubles.md#blocked"

      - alert: RaftguardEntryRejected
        expr: increase(raftguard_rejected_entries_total[15m]) > 0
          or sum without (code) (raftguard_recent_incidents{code="rejected"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has applied a command as nothing, because it kept failing; rguard-status says where its bundle is"
          runbook_url: "docs/reference/troubles.md#rejected"

      - alert: RaftguardBugTolerated
        expr: raftguard_mitigations > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} tolerates a memory bug, which has yet to be fixed"
          runbook_url: "docs/reference/troubles.md#tolerated"

      - alert: RaftguardBugSurvived
        expr: raftguard_heap_survived_total > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has gone on after a bad {{ $labels.access }}, which has yet to be fixed"
          runbook_url: "docs/reference/troubles.md#survived"

      - alert: RaftguardWriteLost
        expr: raftguard_heap_lost_writes_total > 0
          or sum without (code) (raftguard_recent_incidents{code="write_lost"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "The engine on {{ $labels.instance }} has lost a write by keeping a pointer across realloc(), so its data may be wrong"
          runbook_url: "docs/reference/troubles.md#write_lost"

      - alert: RaftguardViolation
        expr: increase(raftguard_violations_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had a memory error: {{ $labels.kind }}"
          runbook_url: "docs/reference/troubles.md#violation"

      - alert: RaftguardKeepsRestarting
        expr: increase(raftguard_restarts_total[15m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} restarts in place again and again"
          runbook_url: "docs/reference/troubles.md#crash"

      # Some upgrades take three rolling restarts.
      - alert: RaftguardKeepsEnding
        expr: changes(raftguard_start_time_seconds[30m]) > 2 unless (raftguard_stopped_cleanly == 1 and changes(raftguard_start_time_seconds[30m]) <= 6)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} ends and is started again and again"
          runbook_url: "docs/reference/troubles.md#unclean_end"

      - alert: RaftguardDiskFull
        expr: raftguard_disk_full == 1 or increase(raftguard_disk_filled_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has run out of disk space"
          runbook_url: "docs/reference/troubles.md#disk_full"

      # A node needs room for its next snapshot, which is about half of what its two snapshot files take.
      - alert: RaftguardDiskFillsUp
        expr: (raftguard_disk_free_bytes < 0.1 * raftguard_disk_size_bytes
          or raftguard_disk_free_bytes < 0.6 * raftguard_snapshot_bytes
          or (raftguard_disk_free_bytes < 0.4 * raftguard_disk_size_bytes
          and predict_linear(raftguard_disk_free_bytes[6h], 24 * 3600) < 0))
          unless raftguard_disk_full == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon run out of disk space, of which {{ $value | humanize1024 }}B are free"
          runbook_url: "docs/operate/monitoring.md#alerts"

      - alert: RaftguardContentInDoubt
        expr: raftguard_content_doubt == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} may have other content than its peers: {{ $labels.reason }}"
          runbook_url: "docs/reference/troubles.md#tie"

      - alert: RaftguardWrongLoad
        expr: raftguard_wrong_load == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has loaded another state than was saved: the engine's load or save is wrong"
          runbook_url: "docs/reference/troubles.md#wrong_load"

      - alert: RaftguardDiverged
        expr: increase(raftguard_comparisons_total{outcome="outvoted"}[15m]) > 0
          or label_replace(sum without (code) (raftguard_recent_incidents{code="outvoted"}) > 0, "outcome", "outvoted", "", "")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had other content than the majority"
          runbook_url: "docs/reference/troubles.md#outvoted"

      - alert: RaftguardLogDamaged
        expr: raftguard_log_damaged_places > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damage in its log that no peer has repaired"
          runbook_url: "docs/reference/troubles.md#log_damaged"

      - alert: RaftguardDiskRepaired
        expr: increase(raftguard_repairs_total{kind=~"log|meta|snapshot|resync"}[15m]) > 0
          or label_replace(sum without (code) (raftguard_recent_incidents{code="repaired"}) > 0, "kind", "log", "", "")
          or label_replace(sum without (code) (raftguard_recent_incidents{code="bad_snapshot"}) > 0, "kind", "snapshot", "", "")
          or label_replace(sum without (code) (raftguard_recent_incidents{code="resync"}) > 0, "kind", "resync", "", "")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damage on its disk: {{ $labels.kind }}"
          runbook_url: "docs/reference/troubles.md#corruption"

      - alert: RaftguardFrequentElections
        expr: increase(raftguard_unplanned_leader_changes_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps losing its leader without a planned handover"
          runbook_url: "docs/operate/monitoring.md#alerts"

      - alert: RaftguardMemberDown
        expr: raftguard_member_up == 0 and on (job, instance) raftguard_role{role="leader"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not hear from member {{ $labels.member }}"
          runbook_url: "docs/reference/troubles.md#down"

      - alert: RaftguardMemberLags
        expr: raftguard_member_lag_entries > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is far ahead of member {{ $labels.member }}"
          runbook_url: "docs/operate/monitoring.md#alerts"

      - alert: RaftguardSlowCommits
        expr: histogram_quantile(0.99, rate(raftguard_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} commits slowly"
          runbook_url: "docs/operate/monitoring.md#alerts"

      - alert: RaftguardSlowDisk
        expr: histogram_quantile(0.99, rate(raftguard_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} writes its log slowly"
          runbook_url: "docs/reference/troubles.md#slow_disk"

      - alert: RaftguardRequestsFail
        expr: sum without (outcome) (rate(raftguard_requests_total{outcome!~"ok|stopping"}[5m])) > 0.05 * sum without (outcome) (rate(raftguard_requests_total[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails over 5 % of its requests of the kind {{ $labels.kind }}"
          runbook_url: "docs/operate/monitoring.md#alerts"

      - alert: RaftguardDescriptorsRunOut
        expr: raftguard_open_descriptors > 0.7 * raftguard_max_descriptors
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will soon refuse clients for want of file descriptors"
          runbook_url: "docs/operate/monitoring.md#alerts"

      - alert: RaftguardSnapshotsFail
        expr: increase(raftguard_snapshots_total{outcome="failed"}[15m]) > 2 or raftguard_snapshot_crashes > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot store snapshots"
          runbook_url: "docs/reference/troubles.md#snapshot_fails"

      # An idle node sweeps its heap only rarely.
      - alert: RaftguardScrubIsLate
        expr: raftguard_scrub_age_seconds > 900
          or (raftguard_heap_sweep_age_seconds > 900 and delta(raftguard_applied_index[5m]) > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has memory that goes unchecked"
          runbook_url: "docs/operate/monitoring.md#alerts"

      - alert: RaftguardCertificateExpires
        expr: raftguard_certificate_expires_soon == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate for its peers that ends soon, or has ended"
          runbook_url: "docs/reference/troubles.md#certificate"

      - alert: RaftguardClientCertificateExpires
        expr: raftguard_client_certificate_expires_soon == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a certificate for its clients that ends soon, or has ended"
          runbook_url: "docs/reference/troubles.md#certificate"

      - alert: RaftguardCredentialsStale
        expr: raftguard_credentials_stale == 1 or raftguard_client_credentials_stale == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed key, certificate or users file, and may not start again"
          runbook_url: "docs/reference/troubles.md#stale_credentials"

      - alert: RaftguardUdpBlocked
        expr: raftguard_member_udp_ok == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.member }} by UDP, so a failover takes an election timeout"
          runbook_url: "docs/reference/troubles.md#udp_blocked"

      - alert: RaftguardClockOffset
        expr: abs(raftguard_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a clock that is {{ $value }} s from that of the majority"
          runbook_url: "docs/reference/troubles.md#clock"

      - alert: RaftguardDuplicateId
        expr: raftguard_member_duplicate == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees two processes with the id {{ $labels.member }}"
          runbook_url: "docs/reference/troubles.md#duplicate_id"

      - alert: RaftguardOutputDropped
        expr: increase(raftguard_dropped_log_lines_total[15m]) > 0 or increase(raftguard_dropped_events_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops log lines or events"
          runbook_url: "docs/operate/monitoring.md#alerts"

      # `rguard-backup metrics` prints this series. The timer runs every ten minutes.
      - alert: RaftguardArchiveIsLate
        expr: time() - raftguard_archive_time_seconds > 1800
        labels: {severity: warning}
        annotations:
          summary: "The archive on {{ $labels.instance }} lacks the writes of the last {{ $value | humanizeDuration }}"
          runbook_url: "docs/operate/backup.md#regular-backups"

      - alert: RaftguardNotReady
        expr: raftguard_ready == 0 unless ignoring (standing) raftguard_standing{standing="removed"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready for clients; its page /ready says why"
          runbook_url: "docs/operate/troubleshooting.md#troubleshooting"

      - alert: RaftguardNobodyReady
        expr: raftguard_ready == 0 unless on (job) raftguard_ready == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Neither {{ $labels.instance }} nor any other member is ready for clients"
          runbook_url: "docs/operate/troubleshooting.md#troubleshooting"

      # This leaves out the troubles that have a rule above, those of a member that is not ready yet, and hints.
      - alert: RaftguardTrouble
        expr: raftguard_trouble{
          code!~"no_leader|poisoned|blocked|tolerated|survived|lost_writes|disk_full|diverged|tie|wrong_load|log_damaged",
          code!~"certificate|stale_credentials|udp_blocked|clock|duplicate_id|unreachable",
          code!~"loading|receiving|recovering|behind|asking|joining|probation|undecided|repairing|resyncing",
          code!~"removed|slow_entry|slow_disk|slow_snapshot|bad_frames|other_addresses"} == 1
          or (raftguard_trouble{code="unreachable"} == 1
          unless on (job) (raftguard_member_up == 0 and on (job, instance) raftguard_role{role="leader"} == 1))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has the trouble {{ $labels.code }}"
          runbook_url: "docs/reference/troubles.md#{{ $labels.code }}"

      # This leaves out the incidents that have a rule above, and troubles of the setup that somebody has fixed.
      - alert: RaftguardIncident
        expr: raftguard_recent_incidents{
          code!~"rejected|write_lost|violation|disk_full|outvoted|diverged|repaired|bad_snapshot|resync|repairing|resyncing|log_damaged|snapshot_fails",
          code!~"certificate|stale_credentials|udp_blocked|clock|withholds"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had the incident {{ $labels.code }}; see rguard-status --history"
          runbook_url: "docs/reference/troubles.md#{{ $labels.code }}"
