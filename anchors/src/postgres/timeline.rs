//! Tells on which timeline of which anchor a server is.
//!
//! ```text
//! <uuid>/<system identifier>/<oid of the database>/<oid of the table>/<timeline, hexadecimal>
//! ```
//!
//! A standby has the first three numbers of its primary, and a promotion raises the fourth. A dump
//! gives other numbers, also in the same cluster. They are part of the record's version, so that
//! one statement reads both, and a swap fails after a failover, even through a pooler.

use quorate::anchor::StoreTimeline;
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, SqlState};

const SYSTEM: &str = "(pg_control_system()).system_identifier,
    (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())";
/// A standby refuses `pg_current_wal_lsn`.
const NUMBER: &str =
    "CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END";
/// The classes of errors for a lost connection, a conflict, a lack of resources, a shutdown and a
/// failing disk.
const PASSING_CLASSES: [&str; 5] = ["08", "40", "53", "57", "58"];

/// The expression for the version of a row.
pub(super) fn version(has_timeline: bool) -> String {
    match has_timeline {
        true => {
            format!("version || concat_ws('/', '', {SYSTEM}, quorate_anchor.tableoid, {NUMBER})")
        }
        false => "version::text".to_owned(),
    }
}

/// A query that fails if the role cannot read the timeline. Its first column is that of
/// [`row_of_primary`](super::connection::row_of_primary).
pub(super) fn probe() -> String {
    format!("SELECT pg_is_in_recovery(), concat({SYSTEM}, {NUMBER})")
}

/// The server's error, if it would refuse the [`probe`] again.
pub(super) fn lasting_refusal(error: &Error) -> Option<&DbError> {
    let refusal = error.as_db_error()?;
    let passes = PASSING_CLASSES.iter().any(|class| refusal.code().code().starts_with(class));
    (!passes).then_some(refusal)
}

pub(super) fn warn_of_lack(refusal: &DbError) {
    let remedy = match *refusal.code() {
        SqlState::INSUFFICIENT_PRIVILEGE => {
            "let the user execute pg_control_system, pg_current_wal_lsn and pg_walfile_name"
        }
        _ => "see \"Failover\" in the manual for the server's settings",
    };
    tracing::warn!(
        error = refusal.message(),
        hint = refusal.hint(),
        "the anchor cannot read the database's timeline, so a failover can give two leaders: \
         {remedy}, or use a synchronous standby, and stop the old primary before each promotion"
    );
}

/// The version of the row, and the rest.
pub(super) fn split(version: &str) -> (&str, &str) {
    version.split_at(version.find('/').unwrap_or(version.len()))
}

pub(super) fn of_version(version: &str) -> Option<StoreTimeline> {
    let [_, system, database, table, number] = Vec::from_iter(version.split('/'))[..] else {
        return None;
    };
    let system = system.parse::<i64>().ok()?.cast_unsigned();
    let place = database.parse::<u64>().ok()? << 32 | table.parse::<u64>().ok()?;
    // Two clusters of nearly the same age differ in few bits, which two oids must not cancel out.
    let system = system.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ place;
    Some(StoreTimeline { system, number: u32::from_str_radix(number, 16).ok()? })
}
