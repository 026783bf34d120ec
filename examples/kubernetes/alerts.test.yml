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
      - { series: 'up{job="shop", instance="a"}', values: 1x9 0x5 }
      - { series: 'quorate_has_leader{job="shop", instance="a", group="g"}', values: 1x9 stale }
      - { series: 'up{job="shop", instance="b"}', values: 1 0 1 1 0x11 }
      - { series: 'quorate_has_leader{job="shop", instance="b", group="g"}', values: 1 stale 1 1 stale }
      - { series: 'up{job="shop", instance="sidecar"}', values: 0x15 }
    promql_expr_test:
      - eval_time: 90s
        expr: &firing count without (alertstate) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateMemberDown", severity="warning", job="shop", instance="b"}' }
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateAllMembersDown", severity="critical", job="shop", group="g"}' }
          - { value: 1, labels: '{alertname="QuorateMemberDown", severity="warning", job="shop", instance="a"}' }
          - { value: 1, labels: '{alertname="QuorateMemberDown", severity="warning", job="shop", instance="b"}' }

  - name: one member without a leader is cut off, but all of them are an outage
    interval: 1m
    input_series:
      - { series: 'quorate_has_leader{group="g", member="1"}', values: 0x9 }
      - { series: 'quorate_has_leader{group="g", member="2"}', values: 1x3 0x5 }
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples: []
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader", severity="critical", group="g"}' }

  - name: a voter that is not ready leaves none to spare
    interval: 1m
    input_series:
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

  - name: the leader of a group with an anchor alerts for its permit and its saved state, and no other member does
    interval: 1m
    input_series:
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
      - eval_time: 14m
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

  - name: a crash loop is an alert although scrapes miss it for over two minutes
    interval: 135s
    input_series:
      - { series: 'quorate_work_declared{job="quorate", kind="election", work="relay"}', values: 1x9 }
      - { series: 'quorate_work_running{job="quorate", kind="election", work="relay"}', values: 0x9 }
    promql_expr_test:
      - eval_time: 390s
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWorkDoesNotRun", severity="critical", job="quorate", kind="election", work="relay"}' }

  - name: a rollout is no alert although three scrapes in a row miss its short-lived leaders
    interval: 1m
    input_series:
      - { series: 'quorate_work_declared{job="quorate", kind="election", work="relay"}', values: 1x9 }
      - { series: 'quorate_work_running{job="quorate", kind="election", work="relay"}', values: 1 0 0 0 1x5 }
    promql_expr_test:
      - eval_time: 9m
        expr: count(max_over_time(ALERTS{alertstate="firing"}[10m]))
        exp_samples: []

  - name: short-lived pods that are all standbys are an alert only after ten minutes
    interval: 1m
    input_series:
      - { series: 'up{job="quorate", instance="0"}', values: 1 1 stale }
      - { series: 'quorate_work_declared{job="quorate", instance="0", kind="election", work="relay"}', values: 1 1 stale }
      - { series: 'quorate_work_running{job="quorate", instance="0", kind="election", work="relay"}', values: 0 0 stale }
      - { series: 'up{job="quorate", instance="1"}', values: _x2 1 1 stale }
      - { series: 'quorate_work_declared{job="quorate", instance="1", kind="election", work="relay"}', values: _x2 1 1 stale }
      - { series: 'quorate_work_running{job="quorate", instance="1", kind="election", work="relay"}', values: _x2 0 0 stale }
      - { series: 'up{job="quorate", instance="2"}', values: _x4 1 1 stale }
      - { series: 'quorate_work_declared{job="quorate", instance="2", kind="election", work="relay"}', values: _x4 1 1 stale }
      - { series: 'quorate_work_running{job="quorate", instance="2", kind="election", work="relay"}', values: _x4 0 0 stale }
      - { series: 'up{job="quorate", instance="3"}', values: _x6 1 1 stale }
      - { series: 'quorate_work_declared{job="quorate", instance="3", kind="election", work="relay"}', values: _x6 1 1 stale }
      - { series: 'quorate_work_running{job="quorate", instance="3", kind="election", work="relay"}', values: _x6 0 0 stale }
      - { series: 'up{job="quorate", instance="4"}', values: _x8 1 1 stale }
      - { series: 'quorate_work_declared{job="quorate", instance="4", kind="election", work="relay"}', values: _x8 1 1 stale }
      - { series: 'quorate_work_running{job="quorate", instance="4", kind="election", work="relay"}', values: _x8 0 0 stale }
      - { series: 'up{job="quorate", instance="5"}', values: _x10 1 1 stale }
      - { series: 'quorate_work_declared{job="quorate", instance="5", kind="election", work="relay"}', values: _x10 1 1 stale }
      - { series: 'quorate_work_running{job="quorate", instance="5", kind="election", work="relay"}', values: _x10 0 0 stale }
    promql_expr_test:
      - eval_time: 10m
        expr: count(max_over_time(ALERTS{alertstate="firing"}[10m]))
        exp_samples: []
      - eval_time: 11m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWorkDoesNotRun", severity="critical", job="quorate", kind="election", work="relay"}' }

  - name: a blocked process beside one that works is a warning, and is critical when it is alone
    interval: 30s
    input_series:
      - { series: 'quorate_config_blocked{job="quorate", instance="old"}', values: 0x19 stale }
      - { series: 'up{job="quorate", instance="sidecar"}', values: 1x40 }
      - { series: 'quorate_work_declared{job="quorate", instance="old", kind="election", work="relay"}', values: 1x19 stale }
      - { series: 'quorate_work_running{job="quorate", instance="old", kind="election", work="relay"}', values: 1x19 stale }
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

  - name: a healthy group of the same name in another namespace silences no alert
    interval: 1m
    input_series:
      - { series: 'quorate_has_leader{namespace="production", group="g"}', values: 0x9 }
      - { series: 'quorate_majority_lost{namespace="production", group="g"}', values: 1x9 }
      - { series: 'quorate_has_leader{namespace="staging", group="g"}', values: 1x9 }
      - { series: 'quorate_majority_lost{namespace="staging", group="g"}', values: 0x9 }
    promql_expr_test:
      - eval_time: 5m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateNoLeader", severity="critical", namespace="production", group="g"}' }
          - { value: 1, labels: '{alertname="QuorateMajorityLost", severity="critical", namespace="production", group="g"}' }

  - name: with a scrape a minute, one bad sample pages no one, and a lasting stall does
    interval: 1m
    input_series:
      - { series: 'quorate_has_leader{group="g"}', values: 1 0 1x20 }
      - { series: 'quorate_anchor_permit_seconds{group="g"}', values: 30x22 }
      - { series: 'quorate_anchor_permit_left_seconds{group="g"}', values: 25 5 25x20 }
      - { series: 'quorate_work_stalled{kind="election", work="relay"}', values: 0 1 0x7 1x12 }
    promql_expr_test:
      - eval_time: 9m
        expr: count(max_over_time(ALERTS{alertstate="firing"}[10m]))
        exp_samples: []
      - eval_time: 13m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWorkIsStalled", severity="critical", kind="election", work="relay"}' }

  - name: missed slots and dead tasks are a warning for a while, also in a new process
    interval: 1m
    input_series:
      - { series: 'quorate_job_missed_slots_total{instance="a", job_name="old"}', values: 0x19 2x30 }
      - { series: 'quorate_job_missed_slots_total{instance="a", job_name="punctual"}', values: 0x50 }
      - { series: 'quorate_queue_dead_tasks_total{instance="a"}', values: _x20 1x30 }
    promql_expr_test:
      - eval_time: 25m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateSlotsMissed", severity="warning", job_name="old"}' }
          - { value: 1, labels: '{alertname="QuorateTasksDead", severity="warning"}' }
      - eval_time: 45m
        expr: *firing
        exp_samples: []

  - name: a slow log is an alert also if the exporter makes no buckets
    interval: 1m
    input_series:
      - { series: 'quorate_log_sync_seconds{member="1", quantile="0.99"}', values: 0.2x20 }
      - { series: 'quorate_log_sync_seconds{member="2", quantile="1"}', values: 0.2x20 }
    promql_expr_test:
      - eval_time: 15m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateSlowLog", severity="warning", member="1", quantile="0.99"}' }

  - name: one interrupted run is a warning, and an anchor that cannot save pages only if that lasts
    interval: 1m
    input_series:
      - { series: 'quorate_job_interrupted{job="shop", job_name="bill"}', values: 1x3 0x6 }
      - { series: 'quorate_alarms{job="shop", group="g", name="not_saved"}', values: 0 1 0 0 0 1x5 }
    promql_expr_test:
      - eval_time: 150s
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateJobWasInterrupted", severity="warning", job="shop", job_name="bill"}' }
      - eval_time: 8m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateWritesAreNotSaved", severity="critical", job="shop", group="g"}' }

  - name: remote processes that are all gone page, and too few voters warn only without an anchor
    interval: 1m
    input_series:
      - { series: 'quorate_work_declared{job="remote", kind="job", work="bill"}', values: 1x3 stale }
      - { series: 'quorate_autopilot_voters_wanted{group="disks"}', values: 3x12 }
      - { series: 'quorate_voters{group="disks"}', values: 1x12 }
      - { series: 'quorate_autopilot_voters_wanted{group="pods"}', values: 3x12 }
      - { series: 'quorate_voters{group="pods"}', values: 1x12 }
      - { series: 'quorate_anchor_permit_seconds{group="pods"}', values: 30x12 }
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
        exp_samples: []
      - eval_time: 10m
        expr: *firing
        exp_samples:
          - { value: 1, labels: '{alertname="QuorateAllProcessesDown", severity="critical", job="remote"}' }
          - { value: 1, labels: '{alertname="QuorateTooFewReplicas", severity="warning", group="disks"}' }
