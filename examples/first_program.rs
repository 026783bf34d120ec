//! The first program of the README: `QUORATE_SOLO=true cargo run --example first_program`.
#![allow(clippy::print_stdout, reason = "an example prints")]

use futures::{StreamExt, TryStreamExt};
use quorate::{App, Map, Result, recipes::Leadership};
use std::{sync::Arc, time::Duration};

/// Runs in one process at a time. If it fails, another process takes over.
async fn relay(counts: Map<u64>, lead: Arc<Leadership>) -> Result<()> {
    while !lead.is_stop_requested() {
        counts.update("sent", |sent| Some(sent.unwrap_or(0) + 1)).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

async fn service(app: App) -> Result<()> {
    let counts = app.client().map::<u64>("counts/"); // a table that all processes share
    app.spawn_leader("relay", counts.clone(), relay);
    let watch = counts.watch().await?.take_until(app.stopping());
    watch.map_ok(|batch| println!("{:?}", batch.changes)).try_collect().await
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt::init();
    App::from_env("billing")?.stop_on_signals().run(service).await
}
