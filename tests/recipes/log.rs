//! What the log of a service with an anchor says in its ordinary life, and in an outage.

use crate::anchor::serve;
use crate::kit::{SECOND, begin};
use futures::future::join_all;
use quorate::anchor::AnchorSlot;
use quorate::recipes::Leadership;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{App, AppBuilder, Result};
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// The most lines of one process for a start, a stop, or the loss of another process.
const HANDFUL: usize = 5;
const JARGON: [&str; 7] =
    ["{", "Some(", "wanted voters", "learner", "snapshot", "openraft", "tarpc"];

/// The lines from INFO up. A test group logs to the subscriber of the thread that starts it.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl<S: tracing::Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut line = format!("{} {}:", event.metadata().level(), event.metadata().target());
        event
            .record(&mut |field: &Field, value: &dyn Debug| line += &format!(" {field}={value:?}"));
        self.0.lock().unwrap().push(line);
    }
}

impl Log {
    fn capture() -> (Self, DefaultGuard) {
        let log = Self::default();
        let subscriber = tracing_subscriber::registry().with(log.clone()).with(LevelFilter::INFO);
        (log, tracing::subscriber::set_default(subscriber))
    }

    fn take(&self) -> Vec<String> {
        let lines = std::mem::take(&mut *self.0.lock().unwrap());
        println!("{}\n", lines.join("\n"));
        lines
    }

    /// Checks the new lines of `processes` processes, and returns the warnings among them.
    #[track_caller]
    fn take_warnings(&self, processes: usize) -> Vec<String> {
        let mut lines = self.take();
        assert!((1..=processes * HANDFUL).contains(&lines.len()), "{} lines", lines.len());
        for line in &lines {
            assert!(!JARGON.iter().any(|word| line.contains(word)), "{line}");
        }
        lines.retain(|line| !line.starts_with("INFO"));
        lines
    }
}

#[track_caller]
fn assert_has(lines: &[String], words: &str) {
    assert!(lines.iter().any(|line| line.contains(words)), "no line has {words:?}");
}

#[track_caller]
fn assert_no_harmful_advice(lines: &[String]) {
    for line in lines {
        let advice = ["quorate recover", "quorate refound", "delete it", "delete both"];
        assert!(!advice.iter().any(|words| line.contains(words)), "{line}");
    }
}

async fn relay((): (), lead: Arc<Leadership>) -> Result<()> {
    lead.stop_requested().await;
    Ok(())
}

/// Has a configuration and an election, and takes a lock twice a second.
async fn billing(index: usize, builder: AppBuilder) -> Result<()> {
    let main = async |app: App| {
        app.spawn_leader("relay", (), relay);
        let _batch = app.config("batch", 100).await?;
        while !app.is_stopping() {
            drop(app.lock(format!("customer/{index}")).await?);
            tokio::time::sleep(SECOND / 2).await;
        }
        Result::<()>::Ok(())
    };
    builder.run(main).await
}

async fn only_the_loss_of_the_leader_warns(replicas: usize) {
    let (log, _guard) = Log::capture();
    let builder = Group::builder(replicas).anchor(MemoryAnchor::default());
    let group = builder.start_service(billing).await.unwrap();
    group.run_for(SECOND * 10).await;
    assert_eq!(log.take_warnings(replicas), [""; 0], "the first start");

    let mut running = group.rolling_update(billing).await.unwrap();
    group.run_for(SECOND * 10).await;
    assert_eq!(log.take_warnings(replicas * 2), [""; 0], "a rollout");

    if replicas > 1 {
        let leader = group.leader().await;
        group.kill(leader).await;
        running.retain(|index| *index != leader);
        group.run_for(SECOND * 10).await;
        running.push(group.add_replica(billing).await.unwrap());
        // The group removes the dead member after a minute.
        group.run_for(SECOND * 55).await;
        let warnings = log.take_warnings(replicas);
        let loss = if replicas == 2 { "a replica has vanished" } else { "not reached" };
        assert_has(&warnings, loss);
        assert!(warnings.iter().all(|line| line.contains(loss)), "{warnings:#?}");
    }

    for index in running {
        group.shutdown(index).await;
    }
    assert_eq!(log.take_warnings(replicas), [""; 0], "a stop");
}

#[tokio::test]
async fn one_replica_starts_is_replaced_and_stops_without_a_warning() {
    only_the_loss_of_the_leader_warns(1).await;
}

#[tokio::test]
async fn two_replicas_warn_only_of_the_loss_of_their_leader() {
    only_the_loss_of_the_leader_warns(2).await;
}

#[tokio::test]
async fn three_replicas_warn_only_of_the_loss_of_their_leader() {
    only_the_loss_of_the_leader_warns(3).await;
}

#[tokio::test]
async fn replicas_that_stop_at_the_same_time_do_not_warn() {
    let (log, _guard) = Log::capture();
    // The leader does not always end before the others have heard of their removal.
    for replicas in [2, 2, 3, 3] {
        let builder = Group::builder(replicas).anchor(MemoryAnchor::default());
        let group = builder.start_service(serve).await.unwrap();
        group.run_for(SECOND * 5).await;
        log.take();
        for index in (0..replicas).rev() {
            let app = group.app(index).await;
            group.on(index, async |_| app.stop()).await;
        }
        join_all((0..replicas).rev().map(|index| group.shutdown(index))).await;
        assert_eq!(log.take_warnings(replicas), [""; 0]);
    }
}

#[tokio::test]
async fn a_store_that_is_away_at_a_start_is_logged_again_and_again() {
    let (log, _guard) = Log::capture();
    let anchor = MemoryAnchor::default();
    let group = Group::builder(1).anchor(anchor.clone()).start_service(serve).await.unwrap();
    group.shutdown(0).await;
    anchor.set_fault(Some(AnchorFault::Away));
    group.open_replica(billing).await.unwrap();
    for _ in 0..2 {
        log.take();
        group.run_for(SECOND * 70).await;
        let mut lines = log.take();
        lines.retain(|line| !line.starts_with("INFO"));
        assert_has(&lines, "the anchor's store is not reached");
    }
}

#[tokio::test]
async fn a_leader_that_stops_with_an_unanswered_write_logs_nothing_of_openraft() {
    let (log, _guard) = Log::capture();
    let group = Group::start(3).await.unwrap();
    let leader = group.leader().await;
    let client = group.on(leader, async |client| client).await;
    group.on(leader, async |client| client.put("key", "answered").await).await.unwrap();
    group.isolate(leader).await;
    let write = async move { client.put("key", "unanswered").timeout(SECOND * 600).await };
    let _write = begin(&group, leader, write).await;
    group.shutdown(leader).await;
    let lines = log.take();
    assert!(lines.iter().all(|line| line.contains(" quorate::")), "{lines:#?}");
}

#[tokio::test]
async fn a_lost_majority_and_a_missing_saved_state_bring_no_advice_for_groups_without_an_anchor() {
    let (log, _guard) = Log::capture();
    let anchor = MemoryAnchor::default();
    let group = Group::builder(3).anchor(anchor.clone()).start_service(billing).await.unwrap();
    group.run_for(SECOND * 5).await;
    group.kill(1).await;
    group.kill(2).await;
    group.run_for(SECOND * 15).await;
    let app = group.app(0).await;
    let health = group.on(0, async |_| app.health()).await.unwrap();
    assert!(!health.is_ready);
    assert_no_harmful_advice(&[health.to_string()]);
    group.run_for(SECOND * 60).await;
    let lines = log.take();
    assert_has(&lines, "the group has no leader");
    assert_no_harmful_advice(&lines);

    group.shutdown(0).await;
    anchor.delete(AnchorSlot::Backup);
    let refusal = group.add_replica(serve).await.unwrap_err().to_string();
    assert!(refusal.contains("lacks saved writes"), "{refusal}");
    assert_no_harmful_advice(&[refusal]);
}
