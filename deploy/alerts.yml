# SPDX-License-Identifier: Apache-2.0
# Rules for Prometheus. The thresholds suit a local network.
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
        expr: raftguard_ladder{state!="serving"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} stays in the state {{ $labels.state }}"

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

      - alert: RaftguardFrequentElections
        expr: increase(raftguard_leader_changes_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps seeing new leaders"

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

      - alert: RaftguardSnapshotsFail
        expr: increase(raftguard_snapshots_total{outcome="failed"}[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot store snapshots"

      - alert: RaftguardScrubIsLate
        expr: raftguard_scrub_age_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has memory that goes unchecked"
