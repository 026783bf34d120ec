# Tests of alerts.yml: promtool test rules alerts.test.yml
#
# Each test lists all alerts that fire at some moments, so it also fails if another rule fires. A series has one value
# a minute: "1x3 0x9" is four times 1 and then ten times 0.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a restart is no alert, but a member that stays down is
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x9 0x5 }
      - { series: 'up{job="quorate", instance="b"}', values: 1 0 1 1 0x11 }
    promql_expr_test:
      - eval_time: 90s
        expr: &firing count without (alertstate) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateMemberDown", severity="warning", job="quorate", instance="b"}' }
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateAllMembersDown", severity="critical"}' }
          - { value: 1, labels: '{alertname="QuorateMemberDown", severity="warning", job="quorate", instance="a"}' }
          - { value: 1, labels: '{alertname="QuorateMemberDown", severity="warning", job="quorate", instance="b"}' }

  - name: one member without a leader is cut off, but all of them are an outage
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_has_leader{group="g", member="1"}', values: 0x9 }
      - { series: 'quorate_has_leader{group="g", member="2"}', values: 1x3 0x5 }
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples: []
      - eval_time: 5m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader", severity="critical", group="g"}' }

  - name: a voter that is not ready leaves none to spare
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_voters{group="g", member="1"}', values: 3x30 }
      - { series: 'quorate_quorum{group="g", member="1"}', values: 2x30 }
      - { series: 'quorate_is_ready{group="g", member="1"}', values: 1x30 }
      - { series: 'quorate_is_learner{group="g", member="1"}', values: 0x30 }
      - { series: 'quorate_is_ready{group="g", member="2"}', values: 1x30 }
      - { series: 'quorate_is_learner{group="g", member="2"}', values: 0x30 }
      - { series: 'quorate_is_ready{group="g", member="3"}', values: 1x9 0x20 }
      - { series: 'quorate_is_learner{group="g", member="3"}', values: 0x30 }
    promql_expr_test:
      - eval_time: 14m
        expr: *firing
        exp_samples: []
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateMemberNotReady", severity="warning", group="g", member="3"}' }
          - { value: 1, labels: '{alertname="QuorateNoVoterToSpare", severity="warning", group="g"}' }

  - name: a learner does not make up for a lost voter until it has replaced that voter
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_voters{group="g", member="1"}', values: 3x30 }
      - { series: 'quorate_quorum{group="g", member="1"}', values: 2x30 }
      - { series: 'quorate_is_ready{group="g", member="1"}', values: 1x30 }
      - { series: 'quorate_is_learner{group="g", member="1"}', values: 0x30 }
      - { series: 'quorate_is_ready{group="g", member="2"}', values: 1x30 }
      - { series: 'quorate_is_learner{group="g", member="2"}', values: 0x30 }
      - { series: 'quorate_is_ready{group="g", member="4"}', values: 1x30 }
      - { series: 'quorate_is_learner{group="g", member="4"}', values: 1x9 0x20 }
    promql_expr_test:
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateLearnerWaits", severity="warning", group="g", member="4"}' }
          - { value: 1, labels: '{alertname="QuorateNoVoterToSpare", severity="warning", group="g"}' }
      - eval_time: 11m
        expr: *firing
        exp_samples: []

  - name: a group of one is no alert
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_voters{group="g", member="1"}', values: 1x30 }
      - { series: 'quorate_quorum{group="g", member="1"}', values: 1x30 }
      - { series: 'quorate_is_ready{group="g", member="1"}', values: 1x30 }
      - { series: 'quorate_is_learner{group="g", member="1"}', values: 0x30 }
    promql_expr_test:
      - eval_time: 20m
        expr: *firing
        exp_samples: []

  - name: a rolling update may change the leader, but not every minute
    interval: 1m
    input_series:
      - { series: 'quorate_leader_changes_total{group="g", member="1"}', values: 1x9 2+1x4 6x14 7+1x15 }
      - { series: 'up{job="quorate", instance="b"}', values: 1x50 }
    promql_expr_test:
      - eval_time: 20m
        expr: *firing
        exp_samples: []
      - eval_time: 40m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateFrequentLeaderChanges", severity="warning", group="g"}' }

  - name: writes that fail once are no alert, but writes that keep failing are
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_proposals_failed_total{group="g", member="1"}', values: 0 0 50x9 51+1x15 }
    promql_expr_test:
      - eval_time: 7m
        expr: *firing
        exp_samples: []
      - eval_time: 20m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWritesFail", severity="critical", group="g"}' }

  - name: more than one slow sync or call in a hundred is an alert
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_log_sync_seconds_bucket{group="g", member="1", le="0.1"}', values: 0+995x30 }
      - { series: 'quorate_log_sync_seconds_bucket{group="g", member="1", le="0.25"}', values: 0+1000x30 }
      - { series: 'quorate_log_sync_seconds_bucket{group="g", member="1", le="+Inf"}', values: 0+1000x30 }
      - { series: 'quorate_log_sync_seconds_bucket{group="g", member="2", le="0.1"}', values: 0+950x30 }
      - { series: 'quorate_log_sync_seconds_bucket{group="g", member="2", le="0.25"}', values: 0+1000x30 }
      - { series: 'quorate_log_sync_seconds_bucket{group="g", member="2", le="+Inf"}', values: 0+1000x30 }
      - { series: 'quorate_peer_round_trip_seconds_bucket{group="g", member="1", peer="2", le="0.1"}', values: 0+995x30 }
      - { series: 'quorate_peer_round_trip_seconds_bucket{group="g", member="1", peer="2", le="0.25"}', values: 0+1000x30 }
      - { series: 'quorate_peer_round_trip_seconds_bucket{group="g", member="1", peer="2", le="+Inf"}', values: 0+1000x30 }
      - { series: 'quorate_peer_round_trip_seconds_bucket{group="g", member="1", peer="3", le="0.1"}', values: 0+950x30 }
      - { series: 'quorate_peer_round_trip_seconds_bucket{group="g", member="1", peer="3", le="0.25"}', values: 0+1000x30 }
      - { series: 'quorate_peer_round_trip_seconds_bucket{group="g", member="1", peer="3", le="+Inf"}', values: 0+1000x30 }
    promql_expr_test:
      - eval_time: 9m
        expr: *firing
        exp_samples: []
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateSlowLog", severity="warning", group="g", member="2"}' }
          - { value: 1, labels: '{alertname="QuorateSlowNetwork", severity="warning", group="g", member="1", peer="3"}' }

  - name: critical alarms fire at once, and the others when they last
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_alarms{group="g", member="1", name="no_space"}', values: 0 1 0x10 }
      - { series: 'quorate_alarms{group="g", member="1", name="states_differ"}', values: 0 1 0x10 }
      - { series: 'quorate_alarms{group="g", member="1", name="diverged"}', values: 0 1 0x10 }
      - { series: 'quorate_alarms{group="g", member="1", name="slow_disk"}', values: 0 1 1 0x10 }
      - { series: 'quorate_alarms{group="g", member="1", name="quota_nearly_used"}', values: 0 2x10 }
    promql_expr_test:
      - eval_time: 1m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateCriticalAlarm", severity="critical", group="g", member="1", name="no_space"}' }
          - { value: 1, labels: '{alertname="QuorateCriticalAlarm", severity="critical", group="g", member="1", name="states_differ"}' }
          - { value: 1, labels: '{alertname="QuorateCriticalAlarm", severity="critical", group="g", member="1", name="diverged"}' }
      - eval_time: 7m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateAlarm", severity="warning", group="g", member="1", name="quota_nearly_used"}' }

  - name: replicas alert for a lost majority and for two groups, but not for a learner or a replica that is cut off
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_has_leader{group="g", member="1"}', values: 1x7 0x9 }
      - { series: 'quorate_autopilot_voters_wanted{group="g", member="1"}', values: 3x7 0x9 }
      - { series: 'quorate_is_learner{group="g", member="2"}', values: 1x17 }
      - { series: 'quorate_is_ready{group="g", member="3"}', values: 0x7 stale }
      - { series: 'quorate_majority_lost{group="g", member="2"}', values: 1x17 }
      - { series: 'quorate_alarms{group="h", member="1", name="two_groups"}', values: 0x7 1x9 }
    promql_expr_test:
      - eval_time: 7m
        expr: *firing
        exp_samples: []
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader", severity="critical", group="g"}' }
          - { value: 1, labels: '{alertname="QuorateMajorityLost", severity="critical", group="g"}' }
          - { value: 1, labels: '{alertname="QuorateTwoGroups", severity="critical", group="h"}' }

  - name: the leader of a group with an anchor alerts for its permit and its backup, and no other member does
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x30 }
      - { series: 'quorate_anchor_permit_seconds{group="g", member="1"}', values: 30x17 }
      - { series: 'quorate_anchor_permit_left_seconds{group="g", member="1"}', values: 25x7 0x9 }
      - { series: 'quorate_anchor_backup_age_seconds{group="g", member="1"}', values: 29x7 60+60x9 }
      - { series: 'quorate_anchor_permit_seconds{group="g", member="2"}', values: 0x17 }
      - { series: 'quorate_anchor_permit_left_seconds{group="g", member="2"}', values: 0x17 }
    promql_expr_test:
      - eval_time: 7m
        expr: *firing
        exp_samples: []
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuoratePermitEnds", severity="critical", group="g", member="1"}' }
          - { value: 1, labels: '{alertname="QuorateAnchorBackupIsOld", severity="warning", group="g", member="1"}' }

  - name: a first start, a hand-over and ended work are no alert, but work that no process does is
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x40 }
      - { series: 'quorate_work_declared{job="quorate", instance="a", kind="election", work="relay"}', values: 1x40 }
      - { series: 'quorate_work_running{job="quorate", instance="a", kind="election", work="relay"}', values: 0 0 1x5 0x32 }
      - { series: 'quorate_work_declared{job="quorate", instance="b", kind="election", work="relay"}', values: 1x40 }
      - { series: 'quorate_work_running{job="quorate", instance="b", kind="election", work="relay"}', values: 0x8 1x10 0x20 }
      - { series: 'quorate_election_leading{job="quorate", instance="b", election="relay"}', values: 0x40 }
      - { series: 'quorate_work_declared{job="quorate", instance="a", kind="job", work="ended"}', values: 1x3 0x36 }
      - { series: 'quorate_work_running{job="quorate", instance="a", kind="job", work="ended"}', values: 1x3 0x36 }
    promql_expr_test:
      - eval_time: 10m
        expr: count(max_over_time(ALERTS{alertstate="firing"}[10m]))
        exp_samples: []
      - eval_time: 13m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWorkDoesNotRun", severity="critical", job="quorate", kind="election", work="relay"}' }

  - name: a crash loop is an alert, although each process is seen only now and then
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1 0 1 0 1 0 1 0 1 }
      - { series: 'quorate_work_declared{job="quorate", instance="a", kind="election", work="relay"}', values: 1 stale 1 stale 1 stale 1 stale 1 }
      - { series: 'quorate_work_running{job="quorate", instance="a", kind="election", work="relay"}', values: 0 stale 0 stale 0 stale 0 stale 0 }
    promql_expr_test:
      - eval_time: 210s
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWorkDoesNotRun", severity="critical", job="quorate", kind="election", work="relay"}' }

  - name: a blocked process beside one that works is a warning, and is critical when it is alone
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="old"}', values: 1x19 stale }
      - { series: 'quorate_work_declared{job="quorate", instance="old", kind="election", work="relay"}', values: 1x19 stale }
      - { series: 'quorate_work_running{job="quorate", instance="old", kind="election", work="relay"}', values: 1x19 stale }
      - { series: 'up{job="quorate", instance="new"}', values: 1x40 }
      - { series: 'quorate_work_declared{job="quorate", instance="new", kind="election", work="relay"}', values: 1x40 }
      - { series: 'quorate_work_running{job="quorate", instance="new", kind="election", work="relay"}', values: 0x40 }
      - { series: 'quorate_config_blocked{job="quorate", instance="new"}', values: 1x40 }
      - { series: 'quorate_config_refusing{job="quorate", instance="new"}', values: 1x40 }
    promql_expr_test:
      - eval_time: 9m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateConfigurationRefused", severity="warning", job="quorate"}' }
      - eval_time: 14m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateConfigurationRefused", severity="warning", job="quorate"}' }
          - { value: 1, labels: '{alertname="QuorateConfigurationStopsService", severity="critical", job="quorate"}' }
          - { value: 1, labels: '{alertname="QuorateWorkDoesNotRun", severity="critical", job="quorate", kind="election", work="relay"}' }

  - name: one failed run and a short stall are no alert, but two failed runs and a lasting stall are
    interval: 30s
    input_series:
      - { series: 'up{job="quorate", instance="a"}', values: 1x40 }
      - { series: 'quorate_job_failures_in_a_row{job="quorate", instance="a", job_name="invoices"}', values: 1x19 2x20 }
      - { series: 'quorate_work_stalled{job="quorate", instance="a", kind="shards", work="orders"}', values: 0 1 0x17 1x20 }
    promql_expr_test:
      - eval_time: 9m
        expr: count(max_over_time(ALERTS{alertstate="firing"}[10m]))
        exp_samples: []
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateJobFails", severity="critical", job="quorate", job_name="invoices"}' }
          - { value: 1, labels: '{alertname="QuorateWorkIsStalled", severity="critical", job="quorate", kind="shards", work="orders"}' }
