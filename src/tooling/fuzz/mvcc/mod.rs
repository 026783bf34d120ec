//! Fuzz targets for the state machine, used by [`mod@crate::fuzz`]. Each line shows a target, the format of its input,
//! and what the input stands for:
//!
//! ```text
//! tables      table: u8 ++ how: u8 (1: add a checksum) ++ key length: u16 ++ key ++ row     a single row
//! snapshot    how: u8 (bit 0: fix checksums; other bits: number of chunks) ++ a stream      the state of a member
//! backup      how: u8 (bit 0: fix checksums; other bits: number of chunks) ++ a backup      a file to restore
//! apply       how: u8 (bit 0: generate commands, else decode; other bits: batch size) ++ …  a committed log
//! lmdb_file   base file: u8 ++ patches, each: how: u8 ++ offset: u24 ++ bytes               a damaged file
//! ```
//!
//! The targets that need a disk share one directory, and delete the previous run's state first.

mod apply;
mod backup;
mod file;
mod snapshot;
mod tables;
pub(super) mod tape;

pub(crate) use apply::apply;
pub(crate) use backup::backup;
pub(crate) use file::lmdb_file;
pub(crate) use snapshot::snapshot;
pub(crate) use tables::tables;

#[cfg(test)]
pub(super) use snapshot::{repaired, rows as rows_of, written as stream_of_rows};

use super::store::Store;
use super::view::View;
use crate::lmdb::Sync;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size of LMDB's memory map for a state. No input needs more.
const MAP_BYTES: usize = 64 << 20;

/// Deletes the LMDB files of the previous run, and returns the directory for a new state.
fn emptied(dir: &Path) -> PathBuf {
    let state = dir.join("state");
    for file in ["data.mdb", "lock.mdb"] {
        let removed = fs::remove_file(state.join(file));
        let is_gone = removed.is_ok() || !state.join(file).exists();
        assert!(is_gone, "the last state cannot be removed: {removed:?}");
    }
    state
}

fn open(dir: &Path) -> Store {
    Store::open_with(dir, MAP_BYTES, Sync::Never).expect("an empty directory takes a state")
}

fn view(store: &Store) -> View {
    store.view().expect("a view can be opened")
}

/// Closes a state, so that its directory can be used again.
fn close(store: Store) {
    assert!(store.close(Duration::from_secs(10)), "something keeps the state open");
}

/// The state of a group that has applied `policy`.
pub(crate) fn stored(policy: crate::types::Policy) -> super::PolicyState {
    let change = crate::api::auth::PolicyChange::Apply(policy);
    let row = super::policy_changes::changed(&Default::default(), &change);
    super::PolicyState::new(row.ok().flatten().unwrap_or_default())
}

/// Named inputs for the initial corpus of these targets.
#[cfg(test)]
pub(crate) mod seeds {
    pub(crate) use super::apply::seeds as apply;
    pub(crate) use super::backup::seeds as backup;
    pub(crate) use super::file::seeds as lmdb_file;
    pub(crate) use super::snapshot::seeds as snapshot;
    pub(crate) use super::tables::seeds as tables;
}
