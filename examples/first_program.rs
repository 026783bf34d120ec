//! The first program of the README: `QUORATE_SOLO=true cargo run --example first_program`.
#![allow(clippy::print_stdout, reason = "an example prints")]

use quorate::{App, Result, recipes::Config, recipes::Leadership};
use std::sync::Arc;

/// Runs in one process at a time. If it fails, another process takes over.
async fn relay(batch: Config<u32>, lead: Arc<Leadership>) -> std::io::Result<()> {
    println!("leading with token {}, in batches of {}", lead.token(), batch.get());
    lead.stop_requested().await; // your work
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let service = async |app: App| -> Result<()> {
        let batch = app.config("batch", 100).await?; // reloads in all processes
        app.spawn_leader("relay", batch, relay);

        let lock = app.lock("customer/17").await?;
        println!("locked with token {}", lock.token());
        lock.release().await?;

        app.stopping().await; // your server
        Ok(())
    };
    App::from_env("billing")?.stop_on_signals().run(service).await
}
