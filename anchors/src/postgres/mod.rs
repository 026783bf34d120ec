//! The record and the saved state are two rows of the table `quorate_anchor`, with random versions.
//! Each change is a further row, `change/<number>`.
//!
//! Each statement is unnamed, is its own transaction, and leaves no state in its session. So the
//! adapter works behind a pooler that changes the connection after each statement.
//!
//! ```text
//! address ─▶ parameters ─▶ servers, with password and tls ─▶ connection, pool ─▶ table ─▶ rows
//! ```
//!
//! The version of the record ends with the server's [`timeline`], if the role can read that.
//!
//! Invariant: a statement that writes a change has first locked the record, and gives the record a
//! new version.

mod address;
mod connection;
mod errors;
mod parameters;
mod password;
mod pool;
mod scram_only;
mod servers;
mod table;
mod timeline;
mod tls;
mod verifier;

use crate::lock;
use crate::pause::Pause;
use connection::{Connection, row_of_primary};
use errors::{convert, is_refusal, needs_key};
use parameters::{Parameters, own_name};
use pool::Pool;
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoreTimeline, StoredObject, SwapOutcome};
use servers::Servers;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, Once};
use table::{TableSearch, Tables, hex, qualified};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Row, SimpleQueryMessage};

/// Writes wait for the first save of each Raft leader, which reads and writes the whole state.
const SAVED_STATE_BYTES_MAX: usize = 8 << 20;
/// With less, the whole saves of a large state would cause most of the WAL.
const CHANGES_BYTES_MAX: usize = SAVED_STATE_BYTES_MAX;
/// The slot of a change is this, followed by its number.
const CHANGE_PREFIX: &str = "change/";
/// Returns one row, also if the object is missing. Its content is empty unless `$3` is true. An
/// empty name stands for the only group in the table.
const READ: &str = "SELECT pg_is_in_recovery(), :version, CASE WHEN $3 THEN content ELSE '' END
    FROM (SELECT) one LEFT JOIN :table ON slot = $2 AND name = coalesce(nullif($1, ''),
        (SELECT min(name) FROM :table HAVING min(name) = max(name)), '')";
/// Like `READ`, for all slots that begin with `$2`. One statement sees one moment at each level of
/// isolation.
const READ_CHANGES: &str = "SELECT pg_is_in_recovery(), content
    FROM (SELECT) one LEFT JOIN :table ON starts_with(slot, $2) AND octet_length(content) > 0
        AND name = coalesce(nullif($1, ''),
            (SELECT min(name) FROM :table HAVING min(name) = max(name)), '')";
/// Like `READ_CHANGES`. It reads no content, because a stored value knows its length.
const COUNT_CHANGES: &str = "SELECT pg_is_in_recovery(), count(*)
    FROM :table WHERE name = $1 AND starts_with(slot, $2) AND octet_length(content) > 0";
const INSERT: &str =
    "INSERT INTO :table VALUES ($1, $2, gen_random_uuid(), $3) ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE :table SET version = gen_random_uuid(), content = $3
    WHERE name = $1 AND slot = $2 AND :version = $4";
/// Follows `UPDATE` under the name `record`, and so does nothing if that is refused.
const STORE_CHANGE: &str = "INSERT INTO :table SELECT $1, $5, version, $6 FROM record
    ON CONFLICT (name, slot) DO UPDATE SET version = excluded.version, content = excluded.content";
/// Empties the rows, because the documented grants lack `DELETE`.
///
/// It sees only the rows of the statement's snapshot, also after a wait for the record's lock. No
/// row can be newer: its append would have changed the record's version, and refused this one.
const DROP_CHANGES: &str = "UPDATE :table SET content = '' FROM record
    WHERE name = $1 AND starts_with(slot, $7) AND slot <> $5 AND octet_length(content) > 0";
/// At a higher level of isolation, this would fail after each wait for an append. Only a query
/// without parameters can set the level in the same round trip.
const INTERRUPT: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    UPDATE :table SET version = gen_random_uuid()
    WHERE name = convert_from(decode(':name', 'hex'), 'UTF8') AND slot = 'record'
    RETURNING :version, encode(content, 'hex')";
/// Changes nothing, but its commit waits until the standby has all earlier commits.
const TOUCH: &str = "UPDATE :table SET version = version WHERE name = $1 AND slot = $2";
/// More than the swaps that a replica can begin between a failed one and its next read.
const UNCONFIRMED_MAX: usize = 8;
/// A commit that a crash undoes would give a permit that no other replica sees.
/// [`Connection::check_replicated`] needs the warnings.
const DURABLY: &str = "set_config('synchronous_commit', 'on', true),
    set_config('client_min_messages', 'warning', true)";
/// How often a statement is sent again that the level of isolation has rolled back.
const CONFLICTS_MAX: usize = 20;

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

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
    /// Whether the library encrypts the data.
    is_sealed: AtomicBool,
    lack_of_timeline: Once,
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
            is_sealed: AtomicBool::new(false),
            lack_of_timeline: Once::new(),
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
        slot: &str,
        more: &[Parameter<'_>],
    ) -> io::Result<Option<Vec<Row>>> {
        let key: [Parameter<'_>; 2] = [(&self.name, Type::TEXT), (&slot, Type::TEXT)];
        let is_write = !statement.starts_with("SELECT");
        let has_timeline = slot == slot_name(AnchorSlot::Record) && connection.has_timeline();
        let statement = statement.replace(":version", &timeline::version(has_timeline));
        let mut has_searched_again = false;
        let mut conflicts = 0;
        loop {
            let tables = self.tables(connection).await?;
            let Some(schema) = tables.own else { return Ok(None) };
            // The table would refuse only the first save, when the replica is ready already.
            let is_first_write = is_write && !tables.has_group;
            if is_first_write && tables.is_sealed_only && !self.is_sealed.load(Ordering::SeqCst) {
                return Err(needs_key());
            }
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
                // At a higher level of isolation, the loser of a race fails like this. So does an
                // append beside that of another group. A new snapshot tells the two apart.
                Err(error)
                    if error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE)
                        && conflicts < CONFLICTS_MAX =>
                {
                    conflicts += 1;
                    continue;
                }
                Err(error) => return Err(convert(error)),
            };
            let has_written = is_write && !rows.is_empty();
            if has_written {
                self.pool.note_write();
            }
            if has_written && let Some(refusal) = &connection.timeline_refusal {
                self.lack_of_timeline.call_once(|| timeline::warn_of_lack(refusal));
            }
            if has_written && !tables.has_group && !tables.doubtful.is_empty() {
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
        let slot = slot_name(slot);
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
            let touch = format!("{TOUCH} RETURNING {DURABLY}");
            let rows = self.query(&connection, &touch, slot, &[]).await?;
            connection.check_replicated()?;
            if rows.is_none_or(|it| it.is_empty()) {
                return Err(io::Error::other("the record has changed during the read"));
            }
            lock(&self.unconfirmed).retain(|it| *it != own.bytes);
        }
        loan.give_back(connection);
        Ok(found)
    }

    /// Sends a statement that returns the new version of `slot`, or no row if it is refused. Its
    /// parameters are the name, the slot, `new`, `old`, and then `more`.
    async fn write(
        &self,
        statement: &str,
        slot: AnchorSlot,
        old: Option<&str>,
        new: &[u8],
        more: &[Parameter<'_>],
    ) -> io::Result<SwapOutcome> {
        let own: [Parameter<'_>; 2] = [(&new, Type::BYTEA), (&old, Type::TEXT)];
        let values = [&own, more].concat();
        let connection = self.connection(slot).await?;
        let loan = self.pool.begin_loan();
        if slot == AnchorSlot::Record {
            let mut unconfirmed = lock(&self.unconfirmed);
            unconfirmed.insert(0, new.to_vec());
            unconfirmed.truncate(UNCONFIRMED_MAX);
        }
        let slot = slot_name(slot);
        let mut rows = self.query(&connection, statement, slot, &values).await?;
        if rows.is_none() && old.is_none() {
            let seen = self.tables(&connection).await?;
            if seen.own.is_none() {
                let is_sealed = self.is_sealed.load(Ordering::SeqCst);
                self.search.create(&connection.client, &self.mark, &seen, is_sealed).await?;
            }
            rows = self.query(&connection, statement, slot, &values).await?;
        }
        connection.check_replicated()?;
        self.forget_attempt(new);
        loan.give_back(connection);
        Ok(match rows.unwrap_or_default().first() {
            Some(row) => SwapOutcome::Written(row.try_get("version").ok()),
            None => SwapOutcome::Refused,
        })
    }

    /// An append keeps the nonce, so a second attempt has the bytes of the first. If the first has
    /// taken effect, the second is refused, and must not make the first count as confirmed.
    fn forget_attempt(&self, record: &[u8]) {
        let mut unconfirmed = lock(&self.unconfirmed);
        if let Some(latest) = unconfirmed.iter().position(|attempt| attempt == record) {
            unconfirmed.remove(latest);
        }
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
        SAVED_STATE_BYTES_MAX
    }

    fn timeline(&self, version: &str) -> Option<StoreTimeline> {
        timeline::of_version(version)
    }

    fn expect_sealed(&self) {
        self.is_sealed.store(true, Ordering::SeqCst);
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
            let statement = format!("{write} RETURNING {DURABLY}, :version AS version");
            self.write(&statement, slot, old.as_deref(), &new, &[]).await
        })
    }

    fn changes_bytes_max(&self) -> usize {
        CHANGES_BYTES_MAX
    }

    fn append(
        &self,
        old: String,
        record: Vec<u8>,
        number: u32,
        change: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(async move {
            let slot = format!("{CHANGE_PREFIX}{number}");
            // An append gives no permit, and its version shows that the server has all earlier
            // ones. So it need not spend time on the timeline.
            let (old, of_timeline) = timeline::split(&old);
            let update = UPDATE.replace(":version", &timeline::version(false));
            let mut steps =
                format!("record AS ({update} RETURNING version), change AS ({STORE_CHANGE})");
            let mut values: Vec<Parameter<'_>> = vec![(&slot, Type::TEXT), (&change, Type::BYTEA)];
            if number == 0 {
                steps += &format!(", dropped AS ({DROP_CHANGES})");
                values.push((&CHANGE_PREFIX, Type::TEXT));
            }
            let statement = format!("WITH {steps} SELECT {DURABLY}, version::text FROM record");
            Ok(
                match self
                    .write(&statement, AnchorSlot::Record, Some(old), &record, &values)
                    .await?
                {
                    SwapOutcome::Written(new) => {
                        SwapOutcome::Written(new.map(|new| new + of_timeline))
                    }
                    SwapOutcome::Refused => SwapOutcome::Refused,
                },
            )
        })
    }

    fn read_changes(&self) -> AnchorFuture<'_, Vec<Vec<u8>>> {
        Box::pin(async move {
            let connection = self.connection(AnchorSlot::Backup).await?;
            let loan = self.pool.begin_loan();
            let mut changes = Vec::new();
            match self.query(&connection, READ_CHANGES, CHANGE_PREFIX, &[]).await? {
                Some(rows) => {
                    for row in &rows {
                        changes.extend(row.try_get::<_, Option<Vec<u8>>>(1).map_err(convert)?);
                    }
                    row_of_primary(rows)?;
                }
                None => connection.check_primary().await?,
            }
            loan.give_back(connection);
            Ok(changes)
        })
    }

    fn count_changes(&self) -> AnchorFuture<'_, usize> {
        Box::pin(async move {
            let connection = self.connection(AnchorSlot::Backup).await?;
            let loan = self.pool.begin_loan();
            let count = match self.query(&connection, COUNT_CHANGES, CHANGE_PREFIX, &[]).await? {
                Some(rows) => row_of_primary(rows)?.try_get::<_, i64>(1).map_err(convert)?,
                None => connection.check_primary().await.map(|()| 0)?,
            };
            loan.give_back(connection);
            usize::try_from(count).map_err(io::Error::other)
        })
    }

    fn interrupt(&self) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(async move {
            // The read finds a table that has moved, and refuses a standby.
            if self.select(AnchorSlot::Record, false).await?.is_none() {
                return Ok(None);
            }
            let connection = self.connection(AnchorSlot::Record).await?;
            let loan = self.pool.begin_loan();
            let Some(schema) = self.tables(&connection).await?.own else { return Ok(None) };
            let update = INTERRUPT.replace(":name", &hex(&self.name));
            let update = update.replace(":version", &timeline::version(connection.has_timeline()));
            let update = update.replace(":table", &qualified(&schema));
            let statement = format!("{} {update}, {DURABLY}", self.mark);
            let answer = connection.client.simple_query(&statement).await.map_err(convert)?;
            connection.check_replicated()?;
            loan.give_back(connection);
            interrupted_record(&answer)
        })
    }
}

/// Reads the answer to `INTERRUPT`.
fn interrupted_record(answer: &[SimpleQueryMessage]) -> io::Result<Option<StoredObject>> {
    for message in answer {
        let SimpleQueryMessage::Row(row) = message else { continue };
        let version = row.try_get(0).map_err(convert)?.unwrap_or_default().to_owned();
        let digits = row.try_get(1).map_err(convert)?.unwrap_or_default();
        let mut bytes = Vec::new();
        for pair in digits.as_bytes().chunks(2) {
            let byte = u8::from_str_radix(&String::from_utf8_lossy(pair), 16);
            bytes.push(byte.map_err(io::Error::other)?);
        }
        return Ok(Some(StoredObject { bytes, version }));
    }
    Ok(None)
}

fn slot_name(slot: AnchorSlot) -> &'static str {
    if slot == AnchorSlot::Record { "record" } else { "backup" }
}
