//! A billing service. One process relays the outbox, a lock protects each customer's balance,
//! carts are spread over the processes, and a job writes invoices.
//!
//! ```sh
//! QUORATE_SOLO=true DATABASE_URL=postgres://localhost/billing cargo run -p quorate-example-billing
//! curl -X POST 127.0.0.1:8080/charge/17
//! ```
//!
//! With several processes, set `HTTP` to the address at which the others reach each of them.
//! `QUORATE_ANCHOR="$DATABASE_URL"` and `QUORATE_SECRET` in place of `QUORATE_SOLO` make replicas.

mod database;
mod http;

use anyhow::{Context, Result, ensure};
use database::{SCHEMA, connect, fenced};
use quorate::App;
use quorate::recipes::{Config, JobRun, Leadership, LockGuard, Schedule, Shard};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{fmt, reload};

/// `quorate config set billing/settings '{"log":"debug","batch":10}'` changes these.
#[derive(serde::Serialize, serde::Deserialize)]
struct Settings {
    log: String,
    batch: u32,
}

#[derive(Clone)]
struct Billing {
    app: App,
    database: String,
    settings: Config<Settings>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let (filter, log) = reload::Layer::new("info".parse::<Targets>()?);
    let lines = fmt::layer().with_ansi(false).with_writer(std::io::stderr);
    tracing_subscriber::registry().with(filter).with(lines).init();
    let address = std::env::var("HTTP").unwrap_or("127.0.0.1:8080".to_owned());

    let builder = App::from_env("billing")?.address(&address).stop_on_signals();
    // A payment that still runs this long after SIGTERM is cut off, as by a crash.
    let builder = builder.stop_within(Duration::from_secs(10));
    let running = builder.anchors(quorate_anchors::open).run(async |app| {
        let database = std::env::var("DATABASE_URL").context("set DATABASE_URL")?;
        connect(&database).await?.batch_execute(SCHEMA).await?;
        let listener = TcpListener::bind(&address).await.context("cannot listen on HTTP")?;

        let settings = app
            .config("billing/settings", Settings { log: "info".to_owned(), batch: 100 })
            .validate(|it| it.log.parse::<Targets>().map(drop))
            .default_in_outage()
            .await?;
        let set_level = move |it: &Settings| anyhow::Ok(log.reload(it.log.parse::<Targets>()?)?);
        let _level = settings.map(set_level).await?;

        let billing = Billing { app: app.clone(), database, settings };
        let schedule = Schedule::cron("*/5 * * * * *", "UTC")?;
        app.spawn_leader("relay", billing.clone(), Billing::relay);
        app.spawn_shards("carts", 16, billing.clone(), Billing::keep_carts);
        app.spawn_job("invoices", schedule, billing.clone(), Billing::write_invoices);
        let routes = http::router(billing.clone());
        axum::serve(listener, routes).with_graceful_shutdown(app.stopping()).await?;
        anyhow::Ok(())
    });
    Ok(running.await?)
}

impl Billing {
    /// Moves the rows of the outbox to the table `sent`, which stands in for a message broker.
    async fn relay(self, lead: Arc<Leadership>) -> Result<()> {
        let mut db = connect(&self.database).await?;
        let token = i64::try_from(lead.token())?;
        while !lead.is_stop_requested() {
            let transaction = fenced(&mut db, "relay", lead.token()).await?;
            let oldest = "SELECT id, customer FROM outbox ORDER BY id LIMIT $1";
            for row in transaction.query(oldest, &[&i64::from(self.settings.get().batch)]).await? {
                let id: i64 = row.get("id");
                let customer: &str = row.get("customer");
                let send = "INSERT INTO sent (id, customer, token) VALUES ($1, $2, $3)";
                transaction.execute(send, &[&id, &customer, &token]).await?;
                transaction.execute("DELETE FROM outbox WHERE id = $1", &[&id]).await?;
            }
            transaction.commit().await?;
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    /// A real service would load the carts of the shard here, and save them after the wait.
    async fn keep_carts(self, shard: Arc<Shard>) -> Result<()> {
        shard.stop_requested().await;
        Ok(())
    }

    async fn write_invoices(self, run: Arc<JobRun>) -> Result<()> {
        let db = connect(&self.database).await?;
        db.execute("INSERT INTO invoices VALUES ($1, $2)", &[&run.slot(), &self.app.address()])
            .await?;
        Ok(())
    }

    /// A client that hangs up ends the wait for the lock, but not the payment.
    async fn charge(self, customer: String, payment: Duration) -> Result<i64> {
        let app = self.app.clone();
        let paid = app.with_lock(format!("customer/{customer}"), async move |lock| {
            ensure!(!self.app.is_stopping(), "the process is stopping: send the request again");
            self.pay(&customer, &lock, payment).await
        });
        Ok(paid.await?)
    }

    /// Adds a cent, and returns the new balance. No transaction spans the call of the payment
    /// provider, which takes `payment`. So only the lock prevents a lost update.
    ///
    /// A crash or a lost lock can still end this after the provider has charged. A real service
    /// therefore gives the provider an idempotency key, and the client repeats its request.
    async fn pay(&self, customer: &str, lock: &LockGuard, payment: Duration) -> Result<i64> {
        let name = format!("customer/{customer}");
        let mut db = connect(&self.database).await?;

        // The read is fenced too, or a former holder could still write after it.
        let transaction = fenced(&mut db, &name, lock.token()).await?;
        let read = "SELECT cents FROM balances WHERE customer = $1";
        let cents = 1 + transaction
            .query_opt(read, &[&customer])
            .await?
            .map_or(0, |it| it.get::<_, i64>(0));
        transaction.commit().await?;

        sleep(payment).await;

        let transaction = fenced(&mut db, &name, lock.token()).await?;
        let write = "INSERT INTO balances VALUES ($1, $2)
            ON CONFLICT (customer) DO UPDATE SET cents = $2";
        transaction.execute(write, &[&customer, &cents]).await?;
        transaction.execute("INSERT INTO outbox (customer) VALUES ($1)", &[&customer]).await?;
        transaction.commit().await?;
        Ok(cents)
    }
}
