//! What the runs of a job cost the anchor's store, and what a recovery knows of them.

use crate::anchor::serve;
use crate::kit::SECOND;
use futures::FutureExt;
use quorate::AppBuilder;
use quorate::anchor::AnchorSlot::Backup;
use quorate::recipes::Schedule;
use quorate::recipes::job::RunOutcome;
use quorate::testing::{Group, MemoryAnchor};
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

const DAY: Duration = Duration::from_secs(86_400);

async fn start(anchor: &MemoryAnchor, processes: usize, period: Duration, retries: u32) -> Group {
    let service = async move |_, builder: AppBuilder| {
        let app = builder.start().await?;
        let work = async |(), _| sleep(SECOND).map(anyhow::Ok).await;
        let schedule = Schedule::every(period)?;
        app.spawn_job_with("sweep", schedule, move |job| job.retry_interrupted(retries), (), work);
        app.stopping().await;
        app.shutdown().await
    };
    let group = Group::builder(processes).anchor(anchor.clone());
    group.start_service(service).await.unwrap()
}

#[tokio::test]
async fn a_run_causes_at_most_two_saves_and_a_save_reads_no_data() {
    let anchor = MemoryAnchor::default();
    let group = start(&anchor, 2, 10 * SECOND, 0).await;
    group.on(0, async |client| client.put("tenants", vec![7; 200_000]).await).await.unwrap();
    group.run_for(20 * SECOND).await;
    let written = anchor.bytes_written();
    let read = anchor.bytes_read();
    group.run_for(60 * SECOND).await;
    let size = anchor.get(Backup).unwrap().len();
    assert!((11..=12).contains(&((anchor.bytes_written() - written) / size)));
    assert!(anchor.bytes_read() - read < size / 4);
}

/// Lets a daily job run, loses all replicas after `wait`, and returns what the recovered group
/// knows.
async fn outcome_after_loss(retries: u32, wait: Duration) -> RunOutcome {
    let group = start(&MemoryAnchor::default(), 1, DAY, retries).await;
    group.run_for(5 * SECOND).await;
    group.set_clocks(SystemTime::now() + DAY).await;
    group.run_for(wait).await;
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    let status = group.on(next, async |client| client.job_status("sweep").await).await;
    status.unwrap().unwrap().runs.remove(0).outcome
}

#[tokio::test]
async fn the_end_of_a_run_is_saved_without_a_further_run() {
    assert_eq!(outcome_after_loss(0, 12 * SECOND).await, RunOutcome::Succeeded);
}

#[tokio::test]
async fn the_end_of_a_run_that_could_be_repeated_is_saved_at_once() {
    assert_eq!(outcome_after_loss(1, 5 * SECOND).await, RunOutcome::Succeeded);
}
