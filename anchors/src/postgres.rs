//! The record and the backup are two rows of the table `quorate_anchor`, with random versions.
//!
//! Each call is one unnamed statement, and leaves no state in its session. So the adapter works
//! behind a pooler that changes the connection after each transaction.

mod address;
mod tls;

use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject};
use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};
use tokio::task::JoinSet;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Row};
use tokio_postgres_rustls::MakeRustlsConnect;

/// Each save writes the whole backup, and has to end within a sixth of the permit.
const BACKUP_BYTES_MAX: usize = 8 << 20;
/// The lock keeps concurrent creations from failing. Its number spells "quorate".
const CREATE: &str = "SELECT pg_advisory_xact_lock(x'71756f72617465'::bigint);
    SET LOCAL client_min_messages = warning;
    CREATE TABLE IF NOT EXISTS quorate_anchor (
        name text, slot text, version uuid NOT NULL, content bytea NOT NULL,
        PRIMARY KEY (name, slot))";
/// Returns one row, also if the object is missing. Its content is empty unless `$3` is true. An
/// empty name stands for the only group in the table.
const READ: &str =
    "SELECT pg_is_in_recovery(), version::text, CASE WHEN $3 THEN content ELSE '' END
    FROM (SELECT) one LEFT JOIN quorate_anchor ON slot = $2 AND name = coalesce(nullif($1, ''),
        (SELECT min(name) FROM quorate_anchor HAVING min(name) = max(name)), '')";
/// A read creates no table. One that an operator's command made could be closed to the service.
const READ_WITHOUT_TABLE: &str = "SELECT pg_is_in_recovery(), NULL::text, NULL::bytea";
const INSERT: &str =
    "INSERT INTO quorate_anchor VALUES ($1, $2, gen_random_uuid(), $3) ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE quorate_anchor SET version = gen_random_uuid(), content = $3
    WHERE name = $1 AND slot = $2 AND version::text = $4";
/// A commit that a crash undoes would give a permit that no other replica sees.
const DURABLY: &str = "RETURNING set_config('synchronous_commit', 'on', true)";

pub(crate) struct Postgres {
    config: Config,
    tls: MakeRustlsConnect,
    name: String,
    /// A call takes the connection, and returns it only after a success. So a connection that
    /// hangs ends with its call.
    idle: Mutex<Option<Connection>>,
}

struct Connection {
    client: Client,
    _task: JoinSet<Result<(), tokio_postgres::Error>>,
}

impl Postgres {
    /// `address` is a URL without its scheme.
    pub(crate) fn new(address: &str, name: &str) -> io::Result<Self> {
        let (config, trust) = address::parse(address)?;
        Ok(Self { config, tls: trust.connector()?, name: name.to_owned(), idle: Mutex::default() })
    }

    async fn connection(&self) -> Result<Connection, tokio_postgres::Error> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(open) = idle.filter(|it| !it.client.is_closed()) {
            return Ok(open);
        }
        let (client, connection) = self.config.connect(self.tls.clone()).await?;
        Ok(Connection { client, _task: JoinSet::from_iter([connection]) })
    }

    /// The name and the slot are the first two parameters of `statement`.
    async fn query(
        &self,
        statement: &str,
        slot: AnchorSlot,
        more: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        let slot = slot_name(slot);
        let key: [(&(dyn ToSql + Sync), Type); 2] = [(&self.name, Type::TEXT), (&slot, Type::TEXT)];
        let parameters = [&key, more].concat();
        let connection = self.connection().await?;
        let rows = match connection.client.query_typed(statement, &parameters).await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) && statement == READ => {
                connection.client.query_typed(READ_WITHOUT_TABLE, &[]).await?
            }
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
                connection.client.batch_execute(CREATE).await?;
                connection.client.query_typed(statement, &parameters).await?
            }
            rows => rows?,
        };
        *self.idle.lock().unwrap_or_else(PoisonError::into_inner) = Some(connection);
        Ok(rows)
    }

    async fn select(
        &self,
        slot: AnchorSlot,
        with_content: bool,
    ) -> io::Result<Option<StoredObject>> {
        let rows = self.query(READ, slot, &[(&with_content, Type::BOOL)]).await.map_err(convert)?;
        let Some(row) = rows.first().filter(|it| matches!(it.try_get(0), Ok(false))) else {
            // The next connection may reach the primary.
            self.idle.lock().unwrap_or_else(PoisonError::into_inner).take();
            return Err(io::Error::other("the server is a standby, which may have old rows"));
        };
        let version: Option<String> = row.try_get(1).map_err(convert)?;
        let bytes: Option<Vec<u8>> = row.try_get(2).map_err(convert)?;
        Ok(bytes.zip(version).map(|(bytes, version)| StoredObject { bytes, version }))
    }
}

impl Anchor for Postgres {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(self.select(slot, true))
    }

    fn read_version(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<String>> {
        Box::pin(async move { Ok(self.select(slot, false).await?.map(|it| it.version)) })
    }

    fn backup_bytes_max(&self) -> usize {
        BACKUP_BYTES_MAX
    }

    fn object_name(&self, slot: AnchorSlot) -> String {
        format!("the row ('{}', '{}') of the table quorate_anchor", self.name, slot_name(slot))
    }

    fn swap(&self, slot: AnchorSlot, old: Option<String>, new: Vec<u8>) -> AnchorFuture<'_, bool> {
        Box::pin(async move {
            let statement = format!("{} {DURABLY}", if old.is_some() { UPDATE } else { INSERT });
            match self.query(&statement, slot, &[(&new, Type::BYTEA), (&old, Type::TEXT)]).await {
                // This is how the loser of a race fails at a higher level of isolation.
                Err(error) if error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE) => {
                    Ok(false)
                }
                rows => Ok(!rows.map_err(convert)?.is_empty()),
            }
        })
    }
}

fn slot_name(slot: AnchorSlot) -> &'static str {
    if slot == AnchorSlot::Record { "record" } else { "backup" }
}

fn convert(error: tokio_postgres::Error) -> io::Error {
    let kind = match error.code().map_or("", SqlState::code) {
        // A refused login, a wrong password, or a missing privilege.
        "28000" | "28P01" | "42501" => ErrorKind::PermissionDenied,
        // A missing database or schema, or a table with other columns.
        "3D000" | "3F000" | "42703" => ErrorKind::InvalidInput,
        _ => ErrorKind::Other,
    };
    io::Error::new(kind, error)
}
