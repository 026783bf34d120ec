//! Three workers share a job that is due five times a second.
//!
//! `cargo run --example jobs` starts a group with one member in a temporary directory, and workers that connect over
//! TCP, as separate processes would. Each worker leaves after its second run.
//!
//! What it shows: each slot runs once, the job goes on when workers leave, and the group keeps a record of the runs.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::recipes::job::RunOutcome;
use quorate::recipes::{Missed, Schedule};
use quorate::{Client, Node, Result};
use std::time::Duration;
use tokio::sync::Notify;

const PERIOD: Duration = Duration::from_millis(200);

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    let address = node.local_address().expect("it listens").to_string();
    tokio::try_join!(worker(&address, "a"), worker(&address, "b"), worker(&address, "c"))?;

    let runs = node.client().job_status("report").await?.expect("the job exists").runs;
    assert_eq!(runs.len(), 6);
    assert!(runs.iter().all(|run| run.outcome == RunOutcome::Succeeded));
    assert!(
        runs.windows(2).all(|pair| pair[0].slot == pair[1].slot + PERIOD),
        "no slot repeats or is left out"
    );
    println!("six slots in a row have run, each once");
    node.shutdown().await
}

/// Each replica of a service runs this. There, the signal to shut down is SIGTERM.
async fn worker(address: &str, name: &str) -> Result<()> {
    let session = Client::connect([address]).await?.session(Duration::from_secs(10)).await?;
    // With the feature `cron`: Schedule::cron("30 2 * * *", "Europe/Berlin")?
    let job = session.job("report", Schedule::every(PERIOD)?).missed(Missed::RunUpTo(100));
    let (shutdown, mut runs) = (Notify::new(), 0);
    job.run_until(name, shutdown.notified(), async |run| {
        let slot = run.slot().duration_since(std::time::UNIX_EPOCH)?;
        println!("{name} runs the slot {slot:?} with token {}", run.token());
        runs += 1;
        if runs == 2 {
            shutdown.notify_one();
        }
        Ok(())
    })
    .await
}
