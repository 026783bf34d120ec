//! Six workers share two GPUs.
//!
//! `cargo run --example semaphore` starts a group with one member in a temporary directory, and workers that connect
//! over TCP, as separate processes would.
//!
//! What it shows: at most two workers render at once, and a worker with another number of permits is refused.

#![allow(clippy::print_stdout)] // an example prints what it does

use quorate::{Client, Node, Result};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const GPUS: u32 = 2;
const TTL: Duration = Duration::from_secs(10);
static RENDERING: AtomicU32 = AtomicU32::new(0);

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    let address = node.local_address().expect("it listens").to_string();
    futures::future::try_join_all((1..=6).map(|number| worker(&address, number))).await?;

    let session = node.client().session(TTL).await?;
    let permit = session.semaphore("gpu", GPUS).acquire().await?;
    let refusal =
        session.semaphore("gpu", GPUS + 1).acquire().await.expect_err("the numbers differ");
    println!("refused: {refusal}");
    permit.release().await?;
    node.shutdown().await
}

async fn worker(address: &str, number: u32) -> Result<()> {
    let session = Client::connect([address]).await?.session(TTL).await?;
    let permit = session.semaphore("gpu", GPUS).acquire().await?;
    permit.run(render(number)).await?; // stops rendering if the permit is lost
    permit.release().await
}

async fn render(number: u32) {
    let busy = RENDERING.fetch_add(1, Ordering::SeqCst) + 1;
    assert!(busy <= GPUS, "no more workers than permits");
    println!("worker {number} renders; {busy} of {GPUS} GPUs are busy");
    tokio::time::sleep(Duration::from_millis(100)).await;
    RENDERING.fetch_sub(1, Ordering::SeqCst);
}
