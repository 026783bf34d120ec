//! Runs a migration once, before the service listens. `main` keeps its own error and exit code.
//!
//! ```sh
//! cargo run --example migration
//! ```
#![allow(clippy::print_stdout)]

use quorate::{App, NodeOptions};
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

const SCHEMA: &str = "2";

/// Returns whether this call has migrated. The file stands for the service's database.
async fn migrate(app: &App, database: &Path) -> quorate::Result<bool> {
    let database = database.to_owned();
    // The database records its own version. A mark in the group could be missing after a crash
    // between the two writes, or remain after a restore of the database.
    let migration = app.with_lock("migration", async move |_| {
        let is_old = tokio::fs::read_to_string(&database).await? != SCHEMA;
        if is_old {
            tokio::fs::write(&database, SCHEMA).await?;
        }
        Ok(is_old)
    });
    // The other replicas wait however long it takes, so none of them serves with the old schema.
    migration.timeout(Duration::MAX).await
}

#[tokio::main]
async fn main() -> Result<ExitCode, Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let database = dir.path().join("database");
    std::fs::write(&database, "1")?;
    let mut options = NodeOptions::default();
    options.solo = true;
    options.data_dir = Some(dir.path().join("quorate"));
    let app = App::from_options("shop", options)?.start().await?;

    // The two calls stand for two replicas that start together.
    let (first, second) = tokio::try_join!(migrate(&app, &database), migrate(&app, &database))?;
    println!("migrated by the first: {first}; by the second: {second}");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    println!("listening on {}", listener.local_addr()?);

    app.shutdown().await?;
    Ok(if first == second { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
