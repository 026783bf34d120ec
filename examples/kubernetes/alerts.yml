# Alert rules for services that use quorate. docs/metrics.md explains the metrics, and alerts.test.yml has the tests.
#
# Critical: work does not run, writes fail, or data may be wrong. Warning: the service works, and needs an operator soon.
# The times suit the default options, and a scrape at least every 30 s. The rules for the work expect one job for each
# service. The first two rules for the group expect the members in a job named `quorate`.
groups:
  - name: quorate-work
    rules:
      # The first start takes about 40 s. The ranges keep the series of a process in a crash loop.
      - alert: QuorateWorkDoesNotRun
        expr: |
          max by (namespace, job, kind, work) (max_over_time(quorate_work_running[1m])) == 0
          and max by (namespace, job, kind, work) (max_over_time(quorate_work_declared[1m])) > 0
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: No process does the work {{ $labels.work }} ({{ $labels.kind }}). `quorate work` shows why.

      - alert: QuorateWorkIsStalled
        expr: max by (namespace, job, kind, work) (max_over_time(quorate_work_stalled[30s])) > 0
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: A process holds the work {{ $labels.work }} ({{ $labels.kind }}) without progress. `quorate work` names it.

      - alert: QuorateJobFails
        expr: max by (namespace, job, job_name) (quorate_job_failures_in_a_row) >= 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The last {{ $value }} runs of the job {{ $labels.job_name }} have failed. `quorate jobs NAME` has the errors.

      - alert: QuorateConfigurationStopsService
        expr: count by (namespace, job) (quorate_config_blocked > 0) == count by (namespace, job) (up == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: All processes refuse a configuration, and do no work. `quorate config status` shows why.

      - alert: QuorateConfigurationRefused
        expr: max by (namespace, job) (quorate_config_refusing) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A process refuses a stored configuration. `quorate config status` shows which.

  - name: quorate
    rules:
      - alert: QuorateAllMembersDown
        expr: absent(up{job="quorate"} == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No member answers Prometheus, so the other rules see nothing.

      - alert: QuorateMemberDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The member at {{ $labels.instance }} does not answer Prometheus. Start it, or replace it.

      - alert: QuorateNoLeader
        expr: max by (group) (quorate_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} has no leader, so writes fail. Start the members that are down.

      - alert: QuorateMajorityLost
        expr: max by (group) (quorate_majority_lost) == 1 unless max by (group) (quorate_has_leader) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: >-
            The replicas of group {{ $labels.group }} have lost their majority. Start the voters with their folders.
            `quorate health` has the next step if they are lost for good.

      - alert: QuorateTwoGroups
        expr: max by (group) (quorate_alarms{name="two_groups"}) > 0
        labels: { severity: critical }
        annotations:
          summary: Two groups are named {{ $labels.group }}, and each can grant the same lock. Stop all replicas of one.

      - alert: QuoratePermitEnds
        expr: quorate_anchor_permit_left_seconds < quorate_anchor_permit_seconds / 2
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} cannot renew its permit, and stops without it. Check the store of its anchor.

      - alert: QuorateAnchorBackupIsOld
        expr: quorate_anchor_backup_age_seconds > 3 * quorate_anchor_permit_seconds
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The anchor of group {{ $labels.group }} lacks recent writes. `quorate status` shows why.

      # A group of one or two voters never has one to spare, and is left out.
      - alert: QuorateNoVoterToSpare
        expr: |
          sum by (group) (quorate_is_ready * (1 - quorate_is_learner)) == max by (group) (quorate_quorum)
          and max by (group) (quorate_voters) > max by (group) (quorate_quorum)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.group }} loses its majority with the next voter that fails. Stop no member now.

      # A replica that has become a client keeps the series of its former member, so groups of replicas are left out.
      - alert: QuorateMemberNotReady
        expr: quorate_is_ready == 0 unless on (group) quorate_autopilot_voters_wanted > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} is not ready. `quorate health` shows why.

      # A group of replicas keeps learners as spares, and promotes them by itself.
      - alert: QuorateLearnerWaits
        expr: |
          quorate_is_learner == 1
          unless on (group) (quorate_autopilot_voters_wanted > 0 or quorate_majority_lost == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} has no vote. Run `quorate replace` if a voter is lost, and otherwise `quorate promote`.

      # A rolling update of five members can change the leader five times.
      - alert: QuorateFrequentLeaderChanges
        expr: max by (group) (increase(quorate_leader_changes_total[15m])) > 6
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The leader of group {{ $labels.group }} changes often. `quorate events` shows why.

      - alert: QuorateWritesFail
        expr: sum by (group) (rate(quorate_proposals_failed_total[2m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Writes to group {{ $labels.group }} keep failing for lack of a leader, of time or of capacity.

      - alert: QuorateSlowLog
        expr: histogram_quantile(0.99, rate(quorate_log_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} needs more than 100 ms to sync its log. Give the log a faster disk.

      - alert: QuorateSlowNetwork
        expr: histogram_quantile(0.99, rate(quorate_peer_round_trip_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Calls from member {{ $labels.member }} to member {{ $labels.peer }} take more than 100 ms.

      - alert: QuorateCriticalAlarm
        expr: quorate_alarms{name=~"no_space|states_differ|diverged"} > 0
        labels: { severity: critical }
        annotations:
          summary: Member {{ $labels.member }} has raised the alarm {{ $labels.name }}. See docs/health.md of quorate.

      # All other alarms, such as a quota that is used to 80 %, and those that later versions add.
      - alert: QuorateAlarm
        expr: quorate_alarms{name!~"two_groups|no_space|states_differ|diverged"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} has raised the alarm {{ $labels.name }}. See docs/health.md of quorate.
