//! The tables, and the fence that keeps a former holder of a lock or a leadership out of them.

use anyhow::{Context, Result, ensure};
use quorate::FencingToken;
use tokio_postgres::{Client, NoTls, Transaction};

/// The advisory lock lets several processes run this at once.
pub const SCHEMA: &str = "
    SET client_min_messages = warning;
    SELECT pg_advisory_xact_lock(1);
    CREATE TABLE IF NOT EXISTS fences (name text PRIMARY KEY, token bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS balances (customer text PRIMARY KEY, cents bigint NOT NULL);
    CREATE TABLE IF NOT EXISTS outbox (id bigserial PRIMARY KEY, customer text);
    CREATE TABLE IF NOT EXISTS sent (number bigserial, id bigint, customer text, token bigint);
    CREATE TABLE IF NOT EXISTS invoices (slot timestamptz, process text)";

/// Stands in for a pool of connections.
#[expect(clippy::disallowed_methods, reason = "the task ends when its client is dropped")]
pub async fn connect(url: &str) -> Result<Client> {
    let (client, connection) =
        tokio_postgres::connect(url, NoTls).await.context("cannot connect to DATABASE_URL")?;
    tokio::spawn(connection);
    Ok(client)
}

/// Begins a transaction, unless the database has seen a larger token for `name`.
///
/// The transaction locks the row of `name`. A holder that is paused inside it would block its
/// successor, so the database ends a transaction that is idle for three seconds.
pub async fn fenced<'a>(
    db: &'a mut Client,
    name: &str,
    token: FencingToken,
) -> Result<Transaction<'a>> {
    let transaction = db.transaction().await?;
    transaction.batch_execute("SET LOCAL idle_in_transaction_session_timeout = '3s'").await?;
    let raise = "INSERT INTO fences VALUES ($1, $2)
        ON CONFLICT (name) DO UPDATE SET token = $2 WHERE fences.token <= $2";
    let raised = transaction.execute(raise, &[&name, &i64::try_from(token)?]).await?;
    ensure!(raised == 1, "the token {token} for {name} is outdated");
    Ok(transaction)
}
