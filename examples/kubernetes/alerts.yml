# Alert rules for services that use quorate. docs/metrics.md explains the metrics, and alerts.test.yml has the tests.
#
# Critical: work does not run, writes fail, or data may be wrong. Warning: the service works, and needs an operator soon.
# The times suit the default options, and a scrape at least once a minute, which is Prometheus'
# default. So a single sample pages no one. The labels `cluster`, `namespace` and `job` tell services
# apart: give all processes of one service the same job, with any name.
groups:
  - name: quorate-work
    rules:
      # The first start takes about 40 s. The ranges span two scrapes that miss: a process in a
      # crash loop is often down, and a leader in a rollout can end before its first scrape.
      # If pods live for less than three scrapes, Prometheus can meet only standbys for minutes.
      # The first half leaves such pods out, and the second half gives them ten minutes.
      - alert: QuorateWorkDoesNotRun
        expr: |
          max by (cluster, namespace, job, kind, work) (max_over_time(quorate_work_running[150s])) == 0
          and max by (cluster, namespace, job, kind, work) (
            max_over_time(quorate_work_declared[150s])
            unless on (cluster, namespace, job, instance) count_over_time(up[5m]) < 3
          ) > 0
          or
          max by (cluster, namespace, job, kind, work) (max_over_time(quorate_work_running[10m])) == 0
          and max by (cluster, namespace, job, kind, work) (max_over_time(quorate_work_declared[150s])) > 0
          and max by (cluster, namespace, job, kind, work) (max_over_time(quorate_work_declared[5m] offset 9m)) > 0
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: No process does the work {{ $labels.work }} ({{ $labels.kind }}). `quorate work` shows why.

      # The processes of this service are remote clients, so QuorateAllMembersDown does not see them.
      - alert: QuorateAllProcessesDown
        expr: |
          count by (cluster, namespace, job) (last_over_time(quorate_work_declared[1d]))
          unless count by (cluster, namespace, job) (last_over_time(quorate_work_declared[90s]))
          unless count by (cluster, namespace, job) (last_over_time(quorate_has_leader[1d]))
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: No process of the service {{ $labels.job }} answers Prometheus, so its work does not run.

      - alert: QuorateWorkIsStalled
        expr: max by (cluster, namespace, job, kind, work) (max_over_time(quorate_work_stalled[90s])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A process holds the work {{ $labels.work }} ({{ $labels.kind }}) without progress. `quorate work` names it.

      - alert: QuorateJobFails
        expr: max by (cluster, namespace, job, job_name) (quorate_job_failures_in_a_row) >= 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The last {{ $value }} runs of the job {{ $labels.job_name }} have failed. `quorate jobs NAME` has the errors.

      - alert: QuorateJobWasInterrupted
        expr: max by (cluster, namespace, job, job_name) (quorate_job_interrupted) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A run of the job {{ $labels.job_name }} may be half done. `quorate jobs NAME --run-now` runs it again.

      - alert: QuorateConfigurationStopsService
        expr: min by (cluster, namespace, job) (quorate_config_blocked) > 0
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: All processes refuse a configuration, and do no work. `quorate config status` shows why.

      - alert: QuorateConfigurationRefused
        expr: max by (cluster, namespace, job) (quorate_config_refusing) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A process refuses a stored configuration. `quorate config status` shows which.

      # A process that has just started has no earlier sample from which its counter could rise.
      - alert: QuorateSlotsMissed
        expr: |
          max by (cluster, namespace, job, job_name) (
            increase(quorate_job_missed_slots_total[15m]) > 0
            or (quorate_job_missed_slots_total > 0 unless quorate_job_missed_slots_total offset 15m)
          )
        labels: { severity: warning }
        annotations:
          summary: Slots of the job {{ $labels.job_name }} have not run. `quorate jobs NAME` lists them.

      - alert: QuorateTasksDead
        expr: |
          max by (cluster, namespace, job) (
            increase(quorate_queue_dead_tasks_total[15m]) > 0
            or (quorate_queue_dead_tasks_total > 0 unless quorate_queue_dead_tasks_total offset 15m)
          )
        labels: { severity: warning }
        annotations:
          summary: A worker has given a task up as dead. Its log has the key.

  - name: quorate
    rules:
      # A group that was removed on purpose is forgotten after a day.
      - alert: QuorateAllMembersDown
        expr: |
          count by (cluster, namespace, job, group) (last_over_time(quorate_has_leader[1d]))
          unless count by (cluster, namespace, job, group) (quorate_has_leader)
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: No member of group {{ $labels.group }} answers Prometheus, so the other rules see nothing.

      - alert: QuorateMemberDown
        expr: up == 0 and on (cluster, namespace, job, instance) last_over_time(quorate_has_leader[1d])
        for: 90s
        labels: { severity: warning }
        annotations:
          summary: The member at {{ $labels.instance }} does not answer Prometheus. Start it, or replace it.

      - alert: QuorateNoLeader
        expr: max by (cluster, namespace, job, group) (quorate_has_leader) == 0
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} has no leader, so writes fail. Start the members that are down.

      - alert: QuorateMajorityLost
        expr: max by (cluster, namespace, job, group) (quorate_majority_lost) == 1 unless max by (cluster, namespace, job, group) (quorate_has_leader) == 1
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: >-
            The replicas of group {{ $labels.group }} have lost their majority. Start the voters with their directories.
            `quorate health` has the next step if they are lost for good.

      - alert: QuorateTwoGroups
        expr: max by (cluster, namespace, job, group) (quorate_alarms{name="two_groups"}) > 0
        labels: { severity: critical }
        annotations:
          summary: Two groups are named {{ $labels.group }}, and each can grant the same lock. Stop all replicas of one.

      - alert: QuoratePermitEnds
        expr: quorate_anchor_permit_left_seconds < quorate_anchor_permit_seconds / 2
        for: 90s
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
          sum by (cluster, namespace, job, group) (quorate_is_ready * (1 - quorate_is_learner)) == max by (cluster, namespace, job, group) (quorate_quorum)
          and max by (cluster, namespace, job, group) (quorate_voters) > max by (cluster, namespace, job, group) (quorate_quorum)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.group }} loses its majority with the next voter that fails. Stop no member now.

      - alert: QuorateTooFewReplicas
        expr: |
          max by (cluster, namespace, job, group) (
            quorate_autopilot_voters_wanted > quorate_voters unless quorate_anchor_permit_seconds > 0
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.group }} has fewer voters than it wants, and no anchor. Start another replica.

      # A replica that has become a client keeps the series of its former member, so groups of replicas are left out.
      - alert: QuorateMemberNotReady
        expr: quorate_is_ready == 0 unless on (cluster, namespace, job, group) quorate_autopilot_voters_wanted > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} is not ready. `quorate health` shows why.

      # A group of replicas keeps learners as spares, and promotes them by itself.
      - alert: QuorateLearnerWaits
        expr: |
          quorate_is_learner == 1
          unless on (cluster, namespace, job, group) (quorate_autopilot_voters_wanted > 0 or quorate_majority_lost == 1)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} has no vote. Run `quorate replace` if a voter is lost, and otherwise `quorate promote`.

      # A rolling update of five members can change the leader five times.
      - alert: QuorateFrequentLeaderChanges
        expr: max by (cluster, namespace, job, group) (increase(quorate_leader_changes_total[15m])) > 6
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The leader of group {{ $labels.group }} changes often. `quorate events` shows why.

      - alert: QuorateWritesFail
        expr: sum by (cluster, namespace, job, group) (rate(quorate_proposals_failed_total[3m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Writes to group {{ $labels.group }} keep failing for lack of a leader, of time or of capacity.

      # Without a list of buckets, the exporter of the crate `metrics` gives quantiles.
      - alert: QuorateSlowLog
        expr: |
          histogram_quantile(0.99, rate(quorate_log_sync_seconds_bucket[5m])) > 0.1
          or quorate_log_sync_seconds{quantile="0.99"} > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} needs more than 100 ms to sync its log. Give the log a faster disk.

      - alert: QuorateSlowNetwork
        expr: |
          histogram_quantile(0.99, rate(quorate_peer_round_trip_seconds_bucket[5m])) > 0.1
          or quorate_peer_round_trip_seconds{quantile="0.99"} > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Calls from member {{ $labels.member }} to member {{ $labels.peer }} take more than 100 ms.

      - alert: QuorateCriticalAlarm
        expr: quorate_alarms{name=~"no_space|states_differ|diverged"} > 0
        labels: { severity: critical }
        annotations:
          summary: Member {{ $labels.member }} has raised the alarm {{ $labels.name }}. See docs/health.md of quorate.

      - alert: QuorateWritesAreNotSaved
        expr: max by (cluster, namespace, job, group) (quorate_alarms{name="not_saved"}) > 0
        for: 90s
        labels: { severity: critical }
        annotations:
          summary: The anchor of group {{ $labels.group }} cannot save, so writes fail. `quorate status` shows why.

      # All other alarms, such as a quota that is used to 80 %, and those that later versions add.
      - alert: QuorateAlarm
        expr: quorate_alarms{name!~"two_groups|no_space|states_differ|diverged|not_saved"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Member {{ $labels.member }} has raised the alarm {{ $labels.name }}. See docs/health.md of quorate.
