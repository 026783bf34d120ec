//! A service that moves from an advisory lock to quorate, as `docs/old-lock.md` describes.
//! `tests/faults/old_lock.rs` rolls it out. The variable `RELEASE` selects the release:
//!
//! | release | starts `App` | works while it holds |
//! |---|---|---|
//! | 0 | no | the advisory lock |
//! | 1 | yes | the advisory lock |
//! | 2 | yes | the leadership, and then the advisory lock |
//! | 3 | yes | the leadership |
//!
//! The work uses no fencing token, because a fence would hide a second leader from the test.

use anyhow::{Context, Result, ensure};
use quorate::App;
use quorate::recipes::Leadership;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

#[derive(Clone)]
struct Relay {
    database: String,
    release: i64,
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let database = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;
    let release = std::env::var("RELEASE").context("set RELEASE")?.parse()?;
    ensure!((0..=3).contains(&release), "RELEASE is {release}: set it to 0, 1, 2 or 3");
    let relay = Relay { database, release };
    if release == 0 {
        tracing::info!("the rollout may go on");
        return relay.lead_by_old_lock().await;
    }

    let builder = App::from_env("relay")?.anchors(quorate_anchors::open).stop_on_signals();
    let running = builder.run(async |app| {
        let work = async {
            if release == 1 {
                return relay.lead_by_old_lock().await;
            }
            app.spawn_leader("relay", relay, Relay::lead_by_quorate);
            std::future::pending().await
        };
        tokio::select! {
            ended = async { tokio::try_join!(work, report_readiness(&app)) } => ended.map(drop),
            () = app.stopping() => Ok(()),
        }
    });
    Ok(running.await?)
}

/// Stands in for a readiness probe.
async fn report_readiness(app: &App) -> Result<()> {
    while app.readiness().is_err() {
        sleep(Duration::from_millis(20)).await;
    }
    tracing::info!("the rollout may go on");
    Ok(())
}

impl Relay {
    async fn lead_by_old_lock(&self) -> Result<()> {
        let db = self.connect().await?;
        take_old_lock(&db).await?;
        loop {
            self.step(&db).await?;
        }
    }

    async fn lead_by_quorate(self, lead: Arc<Leadership>) -> Result<()> {
        let db = self.connect().await?;
        if self.release == 2 {
            tokio::select! {
                taken = take_old_lock(&db) => taken?,
                () = lead.stop_requested() => return Ok(()),
            }
        }
        while !lead.is_stop_requested() {
            self.step(&db).await?;
        }
        Ok(())
    }

    /// Each term has a connection of its own, so the id of its backend names the term.
    async fn step(&self, db: &Client) -> Result<()> {
        let record = "INSERT INTO steps (term, release) VALUES (pg_backend_pid(), $1)";
        db.execute(record, &[&self.release]).await?;
        sleep(Duration::from_millis(20)).await;
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "the task ends when its client is dropped")]
    async fn connect(&self) -> Result<Client> {
        let (client, connection) = tokio_postgres::connect(&self.database, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }
}

/// The lock lasts until `db` is dropped. The steps use the same connection, so they fail when the
/// lock is lost.
async fn take_old_lock(db: &Client) -> Result<()> {
    tracing::info!("asking for the old lock");
    Ok(db.batch_execute("SELECT pg_advisory_lock(17)").await?)
}
