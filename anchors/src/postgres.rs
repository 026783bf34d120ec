//! The record and the backup are two rows of the table `quorate_anchor`, with random versions.
//!
//! Each statement is unnamed, is its own transaction, and leaves no state in its session. So the
//! adapter works behind a pooler that changes the connection after each statement.
//!
//! ```text
//! address ─▶ parameters ─▶ servers, with password and tls ─▶ connection, pool ─▶ table ─▶ two rows
//! ```

mod address;
mod connection;
mod errors;
mod parameters;
mod password;
mod pool;
mod servers;
mod table;
mod tls;
mod verifier;

use crate::lock;
use crate::pause::Pause;
use connection::{Connection, row_of_primary};
use errors::{convert, is_refusal};
use parameters::{Parameters, own_name};
use pool::Pool;
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use servers::Servers;
use std::io;
use std::sync::Mutex;
use table::{TableSearch, Tables, qualified};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

/// Each save writes the whole backup, and has to end within a sixth of the permit.
const BACKUP_BYTES_MAX: usize = 8 << 20;
/// Returns one row, also if the object is missing. Its content is empty unless `$3` is true. An
/// empty name stands for the only group in the table.
const READ: &str =
    "SELECT pg_is_in_recovery(), version::text, CASE WHEN $3 THEN content ELSE '' END
    FROM (SELECT) one LEFT JOIN :table ON slot = $2 AND name = coalesce(nullif($1, ''),
        (SELECT min(name) FROM :table HAVING min(name) = max(name)), '')";
const INSERT: &str =
    "INSERT INTO :table VALUES ($1, $2, gen_random_uuid(), $3) ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE :table SET version = gen_random_uuid(), content = $3
    WHERE name = $1 AND slot = $2 AND version::text = $4";
/// Changes nothing, but its commit waits until the standby has all earlier commits.
const TOUCH: &str = "UPDATE :table SET version = version WHERE name = $1 AND slot = $2";
/// More than the swaps that a replica can begin between a failed one and its next read.
const UNCONFIRMED_MAX: usize = 8;
/// A commit that a crash undoes would give a permit that no other replica sees.
/// [`Connection::check_replicated`] needs the warnings.
const DURABLY: &str = "RETURNING set_config('synchronous_commit', 'on', true),
    set_config('client_min_messages', 'warning', true)";

pub(crate) struct Postgres {
    servers: Servers,
    search: TableSearch,
    name: String,
    /// The comment that begins each statement on the table. It names the group.
    mark: String,
    /// The result of the search that has found the group. It holds while that table exists.
    found: Mutex<Tables>,
    /// The latest records whose swap has not succeeded. The primary may show one that its standby
    /// lacks, and the replica would take a read of it for the lost answer.
    unconfirmed: Mutex<Vec<Vec<u8>>>,
    pool: Pool,
    /// Applies only to new connections.
    pause: Mutex<Pause>,
}

/// Whether `address` is a list such as `host=db user=billing`.
pub(crate) fn is_list(address: &str) -> bool {
    address.split_once('=').is_some_and(|(name, _)| own_name(name).is_some() || name == "service")
}

impl Postgres {
    /// `address` is a URL without its scheme, or a list.
    pub(crate) fn new(address: &str, name: &str) -> io::Result<Self> {
        let parameters = Parameters::new(match is_list(address) {
            true => address::split_list(address)?,
            false => address::split_url(address, |it| own_name(it).is_some())?,
        })?;
        Ok(Self {
            search: TableSearch::new(&parameters, name)?,
            servers: Servers::new(parameters)?,
            name: name.to_owned(),
            mark: format!(
                "/* quorate {} */",
                name.replace(|it: char| !it.is_ascii_alphanumeric(), "-")
            ),
            found: Mutex::default(),
            unconfirmed: Mutex::default(),
            pool: Pool::default(),
            pause: Mutex::default(),
        })
    }

    async fn connection(&self, slot: AnchorSlot) -> io::Result<Connection> {
        if let Some(open) = self.pool.take() {
            return Ok(open);
        }
        // The leader's renewals never pause, so they get the next free connection.
        if slot != AnchorSlot::Record || !self.pool.is_writer() {
            lock(&self.pause).check()?;
        }
        let connected = self.servers.connect().await;
        match &connected {
            Err(error) if is_refusal(error) => lock(&self.pause).note_refusal(error, None),
            _ => lock(&self.pause).end(),
        }
        let mut connection = connected?;
        connection.check_load(&self.mark, self.pool.stalled_after()).await?;
        Ok(connection)
    }

    async fn tables(&self, connection: &Connection) -> io::Result<Tables> {
        let known = lock(&self.found).clone();
        if known.has_group {
            return Ok(known);
        }
        let tables = self.search.run(&connection.client, &self.mark, &known.others).await?;
        if tables.has_group {
            lock(&self.found).clone_from(&tables);
        }
        Ok(tables)
    }

    /// The name and the slot are the first two parameters of `statement`. Returns `None` if the
    /// table is missing.
    async fn query(
        &self,
        connection: &Connection,
        statement: &str,
        slot: AnchorSlot,
        more: &[(&(dyn ToSql + Sync), Type)],
    ) -> io::Result<Option<Vec<Row>>> {
        let slot = slot_name(slot);
        let key: [(&(dyn ToSql + Sync), Type); 2] = [(&self.name, Type::TEXT), (&slot, Type::TEXT)];
        let mut has_searched_again = false;
        loop {
            let tables = self.tables(connection).await?;
            let Some(schema) = tables.own else { return Ok(None) };
            let text =
                format!("{} {}", self.mark, statement.replace(":table", &qualified(&schema)));
            let rows = match connection.client.query_typed(&text, &[&key, more].concat()).await {
                Ok(rows) => rows,
                // The table was dropped or moved, so search again.
                Err(error)
                    if error.code() == Some(&SqlState::UNDEFINED_TABLE) && !has_searched_again =>
                {
                    has_searched_again = true;
                    lock(&self.found).has_group = false;
                    continue;
                }
                // This is how the loser of a race fails at a higher level of isolation.
                Err(error)
                    if error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE)
                        && statement != READ =>
                {
                    Vec::new()
                }
                Err(error) => return Err(convert(error)),
            };
            if statement != READ && !rows.is_empty() {
                self.pool.note_write();
            }
            if statement != READ
                && !rows.is_empty()
                && !tables.has_group
                && !tables.doubtful.is_empty()
            {
                tracing::warn!(
                    schema,
                    others = tables.doubtful.join(", "),
                    "the anchor is new, and other schemas have an anchor's table too. If this \
                     service has used one of them, add schema=<name> to the address"
                );
            }
            return Ok(Some(rows));
        }
    }

    /// A read creates no table. One that an operator's command made would be closed to the service.
    async fn select(
        &self,
        slot: AnchorSlot,
        with_content: bool,
    ) -> io::Result<Option<StoredObject>> {
        let connection = self.connection(slot).await?;
        let loan = self.pool.begin_loan();
        let found =
            match self.query(&connection, READ, slot, &[(&with_content, Type::BOOL)]).await? {
                Some(rows) => {
                    let row = row_of_primary(rows)?;
                    let version: Option<String> = row.try_get(1).map_err(convert)?;
                    let bytes: Option<Vec<u8>> = row.try_get(2).map_err(convert)?;
                    bytes.zip(version).map(|(bytes, version)| StoredObject { bytes, version })
                }
                None => connection.check_primary().await.map(|()| None)?,
            };
        if let Some(own) = found.as_ref().filter(|it| lock(&self.unconfirmed).contains(&it.bytes)) {
            let rows = self.query(&connection, &format!("{TOUCH} {DURABLY}"), slot, &[]).await?;
            connection.check_replicated()?;
            if rows.is_none_or(|it| it.is_empty()) {
                return Err(io::Error::other("the record has changed during the read"));
            }
            lock(&self.unconfirmed).retain(|it| *it != own.bytes);
        }
        loan.give_back(connection);
        Ok(found)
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
        let row =
            format!("the row ('{}', '{}') of the table quorate_anchor", self.name, slot_name(slot));
        match lock(&self.found).own.as_deref() {
            None | Some("public") => row,
            Some(schema) => format!("{row} in the schema {schema}"),
        }
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(async move {
            let write = if old.is_some() { UPDATE } else { INSERT };
            let statement = format!("{write} {DURABLY}, version::text");
            let values: [(&(dyn ToSql + Sync), Type); 2] =
                [(&new, Type::BYTEA), (&old, Type::TEXT)];
            let connection = self.connection(slot).await?;
            let loan = self.pool.begin_loan();
            if slot == AnchorSlot::Record {
                let mut unconfirmed = lock(&self.unconfirmed);
                unconfirmed.insert(0, new.clone());
                unconfirmed.truncate(UNCONFIRMED_MAX);
            }
            let mut rows = self.query(&connection, &statement, slot, &values).await?;
            if rows.is_none() && old.is_none() {
                let seen = self.tables(&connection).await?;
                if seen.own.is_none() {
                    self.search.create(&connection.client, &self.mark, &seen).await?;
                }
                rows = self.query(&connection, &statement, slot, &values).await?;
            }
            connection.check_replicated()?;
            lock(&self.unconfirmed).retain(|it| *it != new);
            loan.give_back(connection);
            Ok(match rows.unwrap_or_default().first() {
                Some(row) => SwapOutcome::Written(row.try_get("version").ok()),
                None => SwapOutcome::Refused,
            })
        })
    }
}

fn slot_name(slot: AnchorSlot) -> &'static str {
    if slot == AnchorSlot::Record { "record" } else { "backup" }
}
