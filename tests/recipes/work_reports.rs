//! What the processes of a service report about their work, and the metrics for it.

use futures::FutureExt;
use quorate::recipes::work_reports::{WorkReport, WorkState};
use quorate::recipes::{Leadership, Schedule};
use quorate::testing::{Group, MemoryAnchor};
use quorate::{App, AppBuilder, KeyRange};
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

async fn start(processes: usize, spawn: fn(&App)) -> Group {
    let service = async move |_, builder: AppBuilder| {
        let app = builder.start().await?;
        spawn(&app);
        app.stopping().await;
        app.shutdown().await
    };
    let group = Group::builder(processes).start_service(service).await.unwrap();
    group.run_for(15 * SECOND).await;
    group
}

async fn reports(group: &Group) -> Vec<WorkReport> {
    group.on(0, async |client| client.admin().work_reports(None).await).await.unwrap()
}

async fn count(group: &Group, state: WorkState) -> usize {
    reports(group).await.iter().filter(|report| report.state == state).count()
}

/// How often the present reports have been written.
async fn writes(group: &Group) -> u64 {
    let keys = KeyRange::prefix("quorate/work-report/");
    let page = group.on(0, async |client| client.range(keys).await).await.unwrap();
    page.entries.iter().map(|entry| entry.version).sum()
}

/// The sum of the series that begin with `name`, over the first `processes`.
async fn gauge(group: &Group, processes: usize, name: &str) -> f64 {
    let mut values = Vec::new();
    for index in 0..processes {
        let text = group.app(index).await.client().metrics();
        let lines = text.lines().filter(|line| line.starts_with(name));
        values.extend(lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()));
    }
    assert!(values.len() >= processes, "a process lacks {name}");
    values.iter().sum()
}

async fn lead_until_stop((): (), lead: Arc<Leadership>) -> io::Result<()> {
    lead.stop_requested().map(Ok).await
}

#[tokio::test]
async fn sound_work_is_reported_once_and_ended_work_no_longer() {
    let group = start(3, |app| {
        app.spawn_leader("relay", (), lead_until_stop);
        app.spawn_leader("poll", (), async |(), _| io::Result::Ok(()));
        app.spawn_job("tick", Schedule::every(SECOND).unwrap(), (), async |(), _| anyhow::Ok(()));
        app.spawn_shards("orders", 6, (), async |(), _| pending::<io::Result<()>>().await);
    })
    .await;
    let relay =
        group.on(0, async |client| client.admin().work_reports(Some("relay")).await).await.unwrap();
    let leader = group.on(0, async |client| client.election_leader("relay").await).await;
    let running = Vec::from_iter(relay.iter().filter(|report| report.state == WorkState::Running));
    assert_eq!((relay.len(), running.len()), (3, 1));
    assert_eq!(running[0].process, leader.unwrap().unwrap().name);
    assert_eq!(gauge(&group, 3, "quorate_work_declared").await, 12.0);
    for (work, running) in [("election\",work=\"relay", 1.0), ("job", 3.0), ("shards", 3.0)] {
        let series = format!("quorate_work_running{{kind=\"{work}");
        assert_eq!(gauge(&group, 3, &series).await, running, "{work}");
    }

    let before = writes(&group).await;
    group.run_for(25 * SECOND).await;
    assert_eq!(writes(&group).await, before);

    let app = group.app(1).await;
    group.on(1, async |_| app.end_work("tick").await).await;
    group.run_for(SECOND).await;
    assert_eq!(reports(&group).await.len(), 11);
}

#[tokio::test]
async fn work_that_always_fails_is_reported_with_few_writes_until_an_attempt_lasts() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(true);
    static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
    let group = start(2, |app| {
        app.spawn_leader("relay", (), async |(), lead| {
            ATTEMPTS.fetch_add(1, Relaxed);
            sleep(2 * SECOND).await;
            anyhow::ensure!(!IS_BROKEN.load(Relaxed), "attempt {ATTEMPTS:?} has no database");
            lead.stop_requested().map(Ok).await
        });
    })
    .await;
    let before = (writes(&group).await, ATTEMPTS.load(Relaxed));
    for _ in 0..20 {
        group.run_for(7 * SECOND).await;
        assert_eq!(count(&group, WorkState::Failing).await, 2);
        assert_eq!(gauge(&group, 2, "quorate_work_running").await, 0.0);
    }
    assert!(ATTEMPTS.load(Relaxed) - before.1 > 24);
    assert!(writes(&group).await - before.0 <= 6);
    let report = &reports(&group).await[0];
    assert!(report.failures >= 8 && report.detail.as_ref().unwrap().contains("no database"));

    IS_BROKEN.store(false, Relaxed);
    group.run_for(20 * SECOND).await;
    assert_eq!(count(&group, WorkState::Running).await, 1);
    assert_eq!(gauge(&group, 2, "quorate_work_running").await, 1.0);
    group.run_for(70 * SECOND).await;
    assert_eq!(count(&group, WorkState::Standby).await, 1);
}

#[tokio::test]
async fn one_failure_that_the_next_attempt_mends_is_never_failing() {
    static FAILS_ONCE: AtomicBool = AtomicBool::new(false);
    let group = start(1, |app| {
        app.spawn_leader("relay", (), async |(), _| {
            while !FAILS_ONCE.swap(false, Relaxed) {
                sleep(SECOND).await;
            }
            io::Result::<()>::Err(io::Error::other("a lost connection"))
        });
    })
    .await;
    for _ in 0..2 {
        let since = reports(&group).await[0].since_ms;
        FAILS_ONCE.store(true, Relaxed);
        for _ in 0..70 {
            group.run_for(SECOND).await;
            assert_eq!(count(&group, WorkState::Failing).await, 0);
        }
        let report = &reports(&group).await[0];
        assert_eq!((report.state, report.failures), (WorkState::Running, 0));
        assert!(report.since_ms > since);
    }
}

#[tokio::test]
async fn a_shard_that_keeps_failing_is_named_while_the_others_work() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(true);
    let group = start(2, |app| {
        app.spawn_shards("orders", 8, (), async |(), shard| {
            anyhow::ensure!(shard.index() != 5 || !IS_BROKEN.load(Relaxed), "a bad order");
            shard.stop_requested().map(Ok).await
        });
    })
    .await;
    let failing = async || {
        Vec::from_iter(reports(&group).await.into_iter().flat_map(|report| report.failing_shards))
    };
    assert_eq!(failing().await, [5]);
    assert_eq!(count(&group, WorkState::Running).await, 2);
    assert_eq!(gauge(&group, 2, "quorate_work_stalled").await, 1.0);
    IS_BROKEN.store(false, Relaxed);
    group.run_for(20 * SECOND).await;
    assert!(failing().await.is_empty());
    assert_eq!(gauge(&group, 2, "quorate_work_stalled").await, 0.0);
}

#[tokio::test]
async fn a_job_counts_the_failures_of_all_processes_and_a_hanging_run_is_overdue() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(true);
    static RUN_SECONDS: AtomicU32 = AtomicU32::new(0);
    let group = start(2, |app| {
        app.spawn_job("invoices", Schedule::every(5 * SECOND).unwrap(), (), async |(), _| {
            anyhow::ensure!(!IS_BROKEN.load(Relaxed), "no printer");
            sleep(SECOND * RUN_SECONDS.load(Relaxed)).await;
            Ok(())
        });
    })
    .await;
    let failures = async || gauge(&group, 1, "quorate_job_failures_in_a_row").await;
    assert!(failures().await >= 2.0);
    group.on(0, async |client| client.suspend_job("invoices").await).await.unwrap();
    group.run_for(SECOND).await;
    assert_eq!(failures().await, 0.0);

    IS_BROKEN.store(false, Relaxed);
    RUN_SECONDS.store(100, Relaxed);
    group.on(0, async |client| client.resume_job("invoices").await).await.unwrap();
    group.run_for(50 * SECOND).await;
    RUN_SECONDS.store(1000, Relaxed);
    // The second run begins after 100 s, and may take twice as long as the first.
    group.run_for(240 * SECOND).await;
    assert_eq!((count(&group, WorkState::Overdue).await, failures().await), (0, 0.0));
    group.run_for(20 * SECOND).await;
    assert_eq!(count(&group, WorkState::Overdue).await, 1);
    assert_eq!(gauge(&group, 2, "quorate_work_stalled").await, 1.0);
}

#[tokio::test]
async fn blocked_work_has_its_series_and_names_the_configuration() {
    let service = async |_, builder: AppBuilder| {
        let app = builder.start().await?;
        let _limit = app.config("limit", 1_u32).keep(0).await?;
        app.spawn_leader("relay", (), lead_until_stop);
        app.stopping().await;
        app.shutdown().await
    };
    let group = Group::builder(1).start_service(service).await.unwrap();
    group.run_for(2 * SECOND).await;
    group.on(0, async |client| client.put("limit", "many").await).await.unwrap();
    group.restart(0).await.unwrap();
    group.run_for(10 * SECOND).await;
    let report = &reports(&group).await[0];
    assert_eq!(report.state, WorkState::Blocked);
    assert!(report.detail.as_ref().unwrap().contains("refuses the configuration limit"));
    assert_eq!(gauge(&group, 1, "quorate_config_blocked").await, 1.0);
    assert_eq!(gauge(&group, 1, "quorate_work_running").await, 0.0);

    group.on(0, async |client| client.put("limit", "5").await).await.unwrap();
    group.run_for(10 * SECOND).await;
    assert_eq!(count(&group, WorkState::Running).await, 1);
    assert_eq!(gauge(&group, 1, "quorate_config_blocked").await, 0.0);
}

#[tokio::test]
async fn a_campaign_is_reported_also_on_a_new_session() {
    let group = start(1, |app| {
        let app = app.clone();
        tokio::spawn(async move {
            while let Ok(lead) = app.campaign("controllers").await {
                lead.stop_requested().await;
            }
        });
    })
    .await;
    assert_eq!(count(&group, WorkState::Running).await, 1);
    group.lose_sessions(0).await;
    group.run_for(15 * SECOND).await;
    assert_eq!((count(&group, WorkState::Running).await, reports(&group).await.len()), (1, 1));
}

#[tokio::test]
async fn work_counts_as_failing_after_a_crash_until_it_has_lasted() {
    let service = async |_, builder: AppBuilder| {
        let app = builder.start().await?;
        app.spawn_leader("relay", (), lead_until_stop);
        app.stopping().await;
        app.shutdown().await
    };
    let group = Group::builder(1).anchor(MemoryAnchor::default());
    let group = group.start_service(service).await.unwrap();
    group.run_for(3 * SECOND).await;
    assert_eq!(count(&group, WorkState::Running).await, 1);
    group.restart(0).await.unwrap();
    let app = group.app(0).await;
    group.run_until(|| app.leadership("relay").is_some()).await;
    group.run_for(SECOND / 2).await;
    let report = &reports(&group).await[0];
    assert_eq!(report.state, WorkState::Failing);
    assert!(report.detail.as_ref().unwrap().contains("after a crash"));
    group.run_for(7 * SECOND).await;
    assert_eq!(count(&group, WorkState::Running).await, 1);
}

#[tokio::test]
async fn reports_go_on_as_soon_as_a_full_group_has_space_again() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(false);
    let service = async |_, builder: AppBuilder| {
        let app = builder.start().await?;
        app.spawn_leader("relay", (), async |(), _| -> io::Result<()> {
            while !IS_BROKEN.load(Relaxed) {
                sleep(SECOND / 10).await;
            }
            Err(io::Error::other("the broker is down"))
        });
        app.stopping().await;
        app.shutdown().await
    };
    let group = Group::builder(1).fixed_members().node(|node| node.quota(1 << 20));
    let group = group.start_service(service).await.unwrap();
    group.run_for(10 * SECOND).await;
    group.on(0, async |client| crate::kit::fill(&client).await).await;
    IS_BROKEN.store(true, Relaxed);
    group.run_for(6 * SECOND).await;
    let free = async |client: quorate::Client| {
        let (_, revision) = client.delete(KeyRange::prefix("fill/")).with_revision().await?;
        client.compact(revision).await
    };
    group.on(0, free).await.unwrap();
    group.run_for(30 * SECOND).await;
    assert_eq!(count(&group, WorkState::Failing).await, 1);
}
