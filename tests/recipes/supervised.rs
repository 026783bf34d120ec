//! Supervised work that is ended, moved, interrupted, or fails in part.

use crate::kit::warnings;
use futures::FutureExt;
use quorate::recipes::job::RunOutcome;
use quorate::recipes::{JobRun, Schedule};
use quorate::testing::{self, AnchorFault, Group, GroupBuilder, MemoryAnchor};
use quorate::{App, AppBuilder, Result};
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);

async fn start(group: GroupBuilder, spawn: fn(&App)) -> Group {
    let service = async move |_, builder: AppBuilder| {
        let app = builder.start().await?;
        spawn(&app);
        app.stopping().await;
        app.shutdown().await
    };
    let group = group.start_service(service).await.unwrap();
    group.run_for(5 * SECOND).await;
    group
}

fn daily() -> Schedule {
    Schedule::every(DAY).unwrap()
}

fn index_of(process: &str) -> usize {
    process.strip_prefix("process-").unwrap().parse().unwrap()
}

/// Lets the next slot come, and shuts down the process that has won it. Returns another process.
async fn stop_the_winner(group: &Group, job: &str) -> usize {
    group.set_clocks(SystemTime::now() + DAY).await;
    group.run_for(3 * SECOND).await;
    let status = group.on(0, async |it| it.job_status(job).await).await.unwrap().unwrap();
    let winner = index_of(&status.runs[0].process);
    group.shutdown(winner).await;
    (winner + 1) % 3
}

#[tokio::test]
async fn ended_work_of_each_kind_never_starts_again_and_leaves_no_metrics() {
    static STARTS: AtomicU32 = AtomicU32::new(0);
    async fn ignore_stop<G>((): (), _: G) -> Result<()> {
        STARTS.fetch_add(1, Relaxed);
        pending().await
    }
    fn spawn(app: &App) {
        app.spawn_leader("tenant", (), ignore_stop);
        app.spawn_shards("tenant", 1, (), ignore_stop);
        app.spawn_job("tenant", Schedule::every(SECOND).unwrap(), (), ignore_stop);
    }
    let group = start(Group::builder(1), spawn).await;
    let app = group.app(0).await;
    group.run_until(|| STARTS.load(Relaxed) == 3).await;
    assert!(app.client().metrics().contains("\"tenant\""));
    assert!(group.on(0, async |_| app.end_work("tenant").await).await);
    group.run_for(60 * SECOND).await;
    assert_eq!(STARTS.load(Relaxed), 3);
    assert!(!app.client().metrics().contains("\"tenant\""));
    assert!(!group.on(0, async |_| app.end_work("tenant").await).await);

    group.on(0, async |_| spawn(&app)).await;
    group.run_until(|| STARTS.load(Relaxed) == 6).await;
}

#[tokio::test]
async fn work_can_end_itself() {
    let app = testing::app().await.unwrap();
    let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
    app.spawn_leader("tenant", (app.clone(), sender), async |(app, sender), _| {
        sender.send(app.end_work("tenant").await)
    });
    assert_eq!([results.recv().await, results.recv().await], [Some(true), None]);
}

#[tokio::test]
async fn a_leader_steps_down_on_request_and_its_process_keeps_its_locks() {
    let spawn = |app: &App| {
        app.spawn_leader("relay", (), async |(), lead| lead.stop_requested().map(anyhow::Ok).await);
    };
    let group = start(Group::builder(3), spawn).await;
    let leader =
        async || group.on(0, async |it| it.election_leader("relay").await).await.unwrap().unwrap();
    let old = leader().await;
    let own = index_of(&old.name);
    let app = group.app(own).await;
    let lock = group.on(own, async |_| app.lock("customer").await).await.unwrap();
    let ask =
        async |name| group.on(0, async |it| it.admin().ask_to_step_down(name).await).await.unwrap();
    assert_eq!([ask("relai").await, ask("relay").await], [None, Some(old.clone())]);
    let new = leader().await;
    group.run_for(20 * SECOND).await;
    assert!(new.name != old.name && new == leader().await);
    assert!(group.on(own, async |_| lock.is_held()).await);
}

#[tokio::test]
async fn one_failing_shard_does_not_slow_the_others_and_recovers() {
    static IS_BAD: AtomicBool = AtomicBool::new(false);
    static STEPS: [AtomicU32; 2] = [const { AtomicU32::new(0) }; 2];
    warnings("");
    let spawn = |app: &App| {
        app.spawn_shards("partly bad", 16, (), async |(), shard| {
            while !shard.is_stop_requested() {
                sleep(SECOND / 10).await;
                anyhow::ensure!(shard.index() != 7 || !IS_BAD.load(Relaxed), "a bad message");
                STEPS[usize::from(shard.index() == 7)].fetch_add(1, Relaxed);
            }
            Ok(())
        });
    };
    let group = start(Group::builder(3), spawn).await;
    let steps = async |is_bad| {
        IS_BAD.store(is_bad, Relaxed);
        group.run_for(40 * SECOND).await;
        STEPS.each_ref().map(|it| it.swap(0, Relaxed))
    };
    steps(false).await;
    let [others, bad] = steps(true).await;
    assert!(others > 15 * 390 && bad == 0, "{others} {bad}");
    assert_eq!(warnings("\"partly bad\" 7 a bad message").len(), 1);
    assert!(steps(false).await[1] > 250);
}

#[tokio::test]
async fn a_run_that_a_shutdown_drops_or_stops_is_repeated_on_request_and_always_named() {
    static DONE: AtomicU32 = AtomicU32::new(0);
    async fn bill(watches_stop: bool, run: Arc<JobRun>) -> anyhow::Result<()> {
        for _ in 0..25 {
            anyhow::ensure!(!watches_stop || !run.is_stop_requested(), "stopped");
            sleep(SECOND).await;
        }
        DONE.fetch_add(1, Relaxed);
        Ok(())
    }
    async fn bill_or_return((): (), run: Arc<JobRun>) -> anyhow::Result<()> {
        if timeout(25 * SECOND, run.stop_requested()).await.is_err() {
            DONE.fetch_add(1, Relaxed);
        }
        Ok(())
    }
    async fn check(job: &str, runs: u32, spawn: fn(&App)) {
        let group = start(Group::builder(3), spawn).await;
        stop_the_winner(&group, job).await;
        group.run_for(60 * SECOND).await;
        assert_eq!(DONE.swap(0, Relaxed), runs, "{job}");
        let words = if runs == 0 { "is not repeated" } else { "starts again" };
        let lines = warnings(job);
        assert!(
            lines.iter().any(|it| it.contains(words) && it.contains("T00:00:00Z")),
            "{lines:?}"
        );
    }
    warnings("");
    check("bill-a", 0, |app| app.spawn_job("bill-a", daily(), false, bill)).await;
    check("bill-b", 1, |app| {
        app.spawn_job_with("bill-b", daily(), |it| it.retry_interrupted(1), false, bill)
    })
    .await;
    check("bill-c", 1, |app| {
        app.spawn_job_with("bill-c", daily(), |it| it.retry_interrupted(1), true, bill)
    })
    .await;
    check("bill-d", 0, |app| app.spawn_job("bill-d", daily(), (), bill_or_return)).await;
    check("bill-e", 1, |app| {
        app.spawn_job_with("bill-e", daily(), |job| job.retry_interrupted(1), (), bill_or_return)
    })
    .await;
}

#[tokio::test]
async fn a_slot_runs_once_if_its_process_stops_before_the_start_is_saved() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let anchor = MemoryAnchor::default();
    let spawn = |app: &App| {
        app.spawn_job("unsaved", daily(), (), async |(), _| {
            RUNS.fetch_add(1, Relaxed);
            anyhow::Ok(())
        });
    };
    let group = start(Group::builder(3).anchor(anchor.clone()), spawn).await;
    anchor.set_fault(Some(AnchorFault::Away));
    let other = stop_the_winner(&group, "unsaved").await;
    assert_eq!(RUNS.load(Relaxed), 0);
    anchor.set_fault(None);
    group.run_for(60 * SECOND).await;
    assert_eq!(RUNS.load(Relaxed), 1);
    let status = group.on(other, async |it| it.job_status("unsaved").await).await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(status.runs.iter().map(|it| it.attempt)), [1]);
}

#[tokio::test]
async fn a_run_that_blocks_later_slots_is_warned_of_less_and_less_often() {
    warnings("");
    let spawn = |app: &App| {
        let schedule = Schedule::every(10 * SECOND).unwrap();
        app.spawn_job("hanging job", schedule, (), |(), _| pending::<Result<()>>());
    };
    let group = start(Group::builder(1), spawn).await;
    group.run_for(400 * SECOND).await;
    assert_eq!(warnings("hanging job").len(), 3);
}

/// Lets the slot come, and calls `interrupt` in its winner while that waits for the anchor.
async fn runs_once_after(interrupt: impl AsyncFnOnce(App)) {
    let spawn = |app: &App| {
        app.spawn_job("nightly", daily(), (), async |(), run| {
            anyhow::ensure!(!run.is_stop_requested(), "stopped before its first step");
            Ok(())
        });
    };
    let anchor = MemoryAnchor::default();
    let group = start(Group::builder(2).anchor(anchor.clone()), spawn).await;
    group.on(0, async |client| client.put("limit", "a typo").await).await.unwrap();
    anchor.set_fault(Some(AnchorFault::Slow(SECOND / 2)));
    group.set_clocks(SystemTime::now() + DAY).await;
    // Only a serializable read shows the start of the run before it is saved.
    let stored = async |part: &str| {
        let read = async |client: quorate::Client| {
            client.range(..).consistency(quorate::Consistency::Serializable).await
        };
        let mut entries = group.on(0, read).await.unwrap().entries.into_iter();
        entries.find(|entry| String::from_utf8_lossy(&entry.key).contains(part))
    };
    while stored("nightly/run/").await.is_none() {
        group.run_for(SECOND / 100).await;
    }
    let winner =
        index_of(str::from_utf8(&stored("nightly/running/").await.unwrap().value).unwrap());
    let app = group.app(winner).await;
    group.on(winner, async |_| interrupt(app).await).await;
    group.run_for(20 * SECOND).await;
    let status = group.on(1 - winner, async |client| client.job_status("nightly").await).await;
    let runs = status.unwrap().unwrap().runs;
    let outcomes = Vec::from_iter(runs.into_iter().map(|run| (run.attempt, run.outcome)));
    assert_eq!(outcomes, [(1, RunOutcome::Succeeded)]);
}

#[tokio::test]
async fn a_slot_runs_once_if_its_start_is_saved_after_a_request_to_stop() {
    runs_once_after(async |app| assert!(app.end_work("nightly").await)).await;
    runs_once_after(async |app| {
        let _limit = app.config("limit", 1).await;
        sleep(5 * SECOND).await;
    })
    .await;
    runs_once_after(async |app| app.stop()).await;
}

/// The work of two processes on eight shards.
#[derive(Default)]
struct Consumers {
    /// The shards that fail in process 0.
    failing: Mutex<Vec<u32>>,
    /// For each shard, the seconds in which it has worked.
    seconds: [AtomicU32; 8],
}

impl Consumers {
    async fn start(fails_everywhere: bool) -> (Group, Arc<Self>) {
        let consumers = Arc::<Self>::default();
        let state = Arc::clone(&consumers);
        let service = async move |process, builder: AppBuilder| {
            let app = builder.start().await?;
            app.spawn_shards("orders", 8, state, move |state, shard| async move {
                while timeout(SECOND, shard.stop_requested()).await.is_err() {
                    let is_listed = state.failing.lock().unwrap().contains(&shard.index());
                    anyhow::ensure!(!is_listed || (process != 0 && !fails_everywhere), "broken");
                    state.seconds[shard.index() as usize].fetch_add(1, Relaxed);
                }
                Ok(())
            });
            pending().await
        };
        let group = Group::builder(2).start_service(service).await.unwrap();
        group.run_for(10 * SECOND).await;
        (group, consumers)
    }

    /// Makes `count` of the four shards of process 0 fail, and returns them.
    async fn break_shards(&self, group: &Group, count: usize) -> Vec<u32> {
        let app = group.app(0).await;
        let own = async |_| Vec::from_iter((0..100u8).filter_map(|key| app.shard("orders", [key])));
        let own = BTreeSet::from_iter(group.on(0, own).await.iter().map(|shard| shard.index()));
        assert_eq!(own.len(), 4);
        let failing = Vec::from_iter(own.into_iter().take(count));
        self.failing.lock().unwrap().clone_from(&failing);
        failing
    }

    async fn seconds_of_work(&self, group: &Group, seconds: u32) -> [u32; 8] {
        self.seconds.iter().for_each(|counter| counter.store(0, Relaxed));
        group.run_for(seconds * SECOND).await;
        self.seconds.each_ref().map(|counter| counter.load(Relaxed))
    }
}

#[tokio::test]
async fn if_most_shards_fail_in_a_process_they_soon_work_in_another_one() {
    let (group, consumers) = Consumers::start(false).await;
    consumers.break_shards(&group, 3).await;
    let worked = consumers.seconds_of_work(&group, 50).await;
    assert!(worked.iter().all(|seconds| *seconds > 20), "{worked:?}");
}

#[tokio::test]
async fn if_few_shards_fail_in_a_process_they_move_to_another_one_and_stay_there() {
    for count in [1, 2] {
        let (group, consumers) = Consumers::start(false).await;
        consumers.break_shards(&group, count).await;
        group.run_for(80 * SECOND).await;
        let worked = consumers.seconds_of_work(&group, 30).await;
        assert!(worked.iter().all(|seconds| *seconds >= 29), "{worked:?}");
    }
}

#[tokio::test]
async fn a_shard_that_fails_in_every_process_hardly_delays_the_others() {
    let (group, consumers) = Consumers::start(true).await;
    let bad = consumers.break_shards(&group, 1).await;
    let mut worked = consumers.seconds_of_work(&group, 300).await.to_vec();
    assert_eq!(worked.remove(bad[0] as usize), 0);
    assert!(worked.iter().all(|seconds| *seconds >= 294), "{worked:?}");
}
