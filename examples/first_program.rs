//! The first program of the README: `QUORATE_SOLO=true cargo run --example first_program`.
#![allow(clippy::print_stdout, reason = "an example prints")]

use quorate::{App, Result, recipes::Config, recipes::Leadership};
use std::{sync::Arc, time::Duration};

/// Runs in one process at a time. If it fails, another process takes over.
async fn relay(batch: Config<u32>, lead: Arc<Leadership>) -> std::io::Result<()> {
    while !lead.is_stop_requested() {
        println!("leading with token {}, in batches of {}", lead.token(), batch.get());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Runs in each process.
async fn service(app: App) -> Result<()> {
    let batch = app.config("batch", 100).await?; // reloads everywhere
    app.spawn_leader("relay", batch, relay);
    app.stopping().await; // your server, whose handlers call `app.with_lock`
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt::init();
    App::from_env("billing")?.stop_on_signals().run(service).await
}
