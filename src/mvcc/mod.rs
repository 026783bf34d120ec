//! The replicated state machine: keys with their history, leases, and the rules by which commands change them.
//!
//! [`Core::apply`] applies committed log entries to the state in memory, where a *memtable* collects the changes. At
//! intervals a [`Flush`] writes the memtable to the tables of LMDB. A [`View`] reads one version of the state.
//!
//! ```text
//!            entries                                                     ┌─ query: ranges, read-only transactions
//! raft ──────────────▶ Core::apply ──▶ memtable ──▶ StateVersion ─▶ View ─┼─ events: one step of a watch
//!      ◀── Batch: outcomes,               │ Flush, within 2 s              ├─ leases
//!          changed keys                   ▼                                └─ snapshot, hash
//!                                       LMDB
//! ```
//!
//! Each command that changes a key creates a revision. In the example below, the group begins at revision 1.
//! The table `latest`
//! contains the current state of each key. The table `ev` contains the history as changes, and each change also
//! contains the key's previous state. The *position* 2.0 stands for change 0 of revision 2. The table `gone` has the
//! position of the last change of each deleted key:
//!
//! ```text
//! put a=1   revision 2    ev[2.0] = put a "1", replaces nothing   latest[a] = "1" {created 2, modified 2, version 1}
//! put a=2   revision 3    ev[3.0] = put a "2", replaces "1"       latest[a] = "2" {created 2, modified 3, version 2}
//! del a     revision 4    ev[4.0] = del a,     replaces "2"       latest[a]   -      gone[a] = 4.0
//! ```
//!
//! This layout has four effects:
//! - reading the current state takes one lookup, however long the history is;
//! - a watch reads `ev` in order, and finds the previous values there;
//! - a read of a key at an old revision returns the state that the key's next change replaced (`read.rs`);
//! - compaction deletes rows from the front of `ev` (`compact.rs`).
//!
//! Rejected designs
//! - Versions stored by key and revision. A plain read would search among the versions.
//! - etcd's index in memory. It has to be rebuilt at each start.
//! - An index row for every change. Each write would insert at a random place of a large tree.
//!
//! Invariants
//! - The module is deterministic: it reads no clock, draws no random numbers, and performs no network calls.
//! - One atomic update, in memory and on disk, covers the keys, the revision, the log position, the membership, the
//!   leases, the answers kept for retried requests, and the hash of the state.
//! - A rejection ([`Reason`](crate::error::Reason)) is an answer, and all members give the same one. A rejected command
//!   changes only the log position and the answers that are kept for its client.
//! - A [`Fault`](crate::error::Fault) is an error of this member alone. It changes nothing, and the node stops.
//! - Revisions increase without gaps, and a reader sees a revision completely or not at all.
//! - No answer depends on anything that differs between members, such as which compacted rows are already deleted.
//!
//! | files | |
//! |---|---|
//! | `apply`, `batch`, `plan`, `lease`, `deadlines`, `compact`, `sweep`, `dedup` | the rules for commands |
//! | `auth`, `policy`, `policy_changes`, `rights`, `tokens` | users, roles and tokens, and the right that each operation needs |
//! | `memtable`, `versioned_map`, `store`, `deferred` | the state in memory and on disk, and flushes from one to the other |
//! | `records`, `tables`, `hash` | the format of the tables |
//! | `view`, `read`, `page`, `events`, `lease_keys`, `row_cursor` | reads and watches |
//! | `verify`, `history_size` | checks of a whole state, and the size of its history |
//! | `snapshot`, `dead_values`, `backup`, `totals`, `excerpt`, `restore` | a whole state as a stream: to another member, and to another group |
//! | `generation`, `replay` | the directories of several states next to each other, and a copy that catches up |

mod apply;
mod auth;
mod backup;
mod batch;
mod compact;
mod dead_values;
mod deadlines;
mod dedup;
mod deferred;
mod events;
mod excerpt;
mod first_revision;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../tooling/fuzz/mvcc/mod.rs"]
pub(crate) mod fuzz;
mod generation;
mod hash;
mod head;
mod history_size;
mod lease;
mod lease_keys;
mod memtable;
mod page;
mod plan;
mod policy;
mod policy_changes;
mod read;

mod records;
mod renumber;
mod replay;
mod restore;
mod rights;
mod row_cursor;
mod snapshot;
mod store;
mod sweep;
mod tables;
mod tokens;
mod totals;
mod verify;
mod versioned_map;
mod view;

pub(crate) use apply::{CommittedEntry, Core, EntryBody, HASH_CHECKPOINT_INTERVAL};
pub(crate) use auth::PolicyRecord;
pub(crate) use backup::{BackupOrigin, BackupReader, BackupVerifier};
pub(crate) use batch::{Batch, HashCheckpoint, LeaseChange};
pub(crate) use events::Events;
pub(crate) use excerpt::{
    ChangedRows, Excerpt, ExcerptOptions, LEASE_BYTES, TxnReach, keys_of_backup, merge_changes,
};
pub(crate) use first_revision::{hash_at_first_revision, set_first_revision};
pub(crate) use generation::{Generations, RestoreDirectory};
pub(crate) use hash::HASH_FORMAT;
pub(crate) use head::LeaseTime;
pub(crate) use history_size::HistoryPiece;
pub(crate) use memtable::RecentFlushes;
pub(crate) use policy::PolicyState;
pub(crate) use policy::StoredUser;
pub(crate) use read::{LISTED_KEY_BYTES, StoredLease};
pub(crate) use records::LogPosition;
pub(crate) use renumber::{RestoredOutline, RestoredState};
pub(crate) use replay::ReplayStep;
pub(crate) use restore::Restorer;
pub(crate) use rights::Rights;
pub(crate) use snapshot::{ANOTHER_VERSION, LoadError, SnapshotLoader, SnapshotReader};
pub(crate) use store::{Flush, StateVersion, Store};
pub(crate) use verify::{FullScan, VERIFIED_BYTES};
#[cfg(any(test, feature = "bench"))]
pub(crate) use view::read;
pub(crate) use view::{View, read_if};

#[cfg(test)]
mod tests;
