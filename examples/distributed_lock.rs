//! Five workers update the same balance, one at a time.
//!
//! `cargo run --example distributed_lock` runs a service alone, in a temporary directory. Its
//! workers are tasks, and the same calls also exclude other replicas. It ends after three rounds.
//!
//! What it shows: no update of the balance is lost, although each worker reads it, waits, and writes it back. A worker
//! that has lost the lock without knowing it cannot write.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::{App, NodeOptions, Op, Result};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

const WORKERS: u64 = 5;
const ROUNDS: u64 = 3;

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    // A real service calls `App::from_env`, so that its deployment chooses these options.
    let mut options = NodeOptions::default();
    options.solo = true;
    options.data_dir = Some(dir.path().into());
    App::from_options("billing", options)?.run(service).await
}

async fn service(app: App) -> Result<()> {
    for round in 1..=ROUNDS {
        let mut workers = JoinSet::new();
        for worker in 1..=WORKERS {
            workers.spawn(add_one(app.clone(), worker));
        }
        while let Some(done) = workers.join_next().await {
            done.expect("no worker panics")?;
        }
        let balance = read_balance(&app).await?;
        assert_eq!(balance, round * WORKERS, "no addition is lost");
        println!("round {round}: the balance is {balance}");
    }
    a_stale_holder_cannot_write(&app).await
}

/// Reads the balance, waits a moment, and writes one more.
async fn add_one(app: App, worker: u64) -> Result<()> {
    let lock = app.lock("billing/balance").await?; // workers get it in the order in which they ask
    let balance = read_balance(&app).await?;
    sleep(Duration::from_millis(10)).await;
    let write = Op::put("balance", (balance + 1).to_string());
    // The lock alone is not enough, because this process could be paused here. The group checks that it still holds the
    // lock.
    let done = app.client().txn().when(lock.held()).then(write).await?;
    assert!(done.succeeded, "the session lives, so the lock is held");
    println!("worker {worker} with token {}: {balance} -> {}", lock.token(), balance + 1);
    lock.release().await // or drop it: it is then released in the background
}

async fn read_balance(app: &App) -> Result<u64> {
    let stored = app.client().get("balance").await?;
    Ok(stored.map_or(0, |kv| {
        let text = std::str::from_utf8(&kv.value).expect("workers write digits");
        text.parse().expect("workers write digits")
    }))
}

/// Revokes the lease of a holder, which then tries to write.
async fn a_stale_holder_cannot_write(app: &App) -> Result<()> {
    let lock = app.lock("billing/balance").await?;
    // The group does the same if this process is paused for too long.
    app.client().lease_revoke(app.session().await?.lease_id()).await?;

    let next = app.lock("billing/balance").await?; // `App` opens a new session
    assert!(next.token() > lock.token());

    let late = app.client().txn().when(lock.held()).then(Op::put("balance", "0")).await?;
    assert!(!late.succeeded, "a stale holder cannot write");
    println!("token {} was refused, for {} holds the lock", lock.token(), next.token());
    next.release().await
}
