//! The empty state of a group whose revisions do not begin at 1.
//!
//! It is the state that a restored backup without keys would give. The counters for lease and client ids begin at the
//! same number, so the group repeats no number of an earlier group that began at a lower one.

use super::generation::Generations;
use super::head::Head;
use super::records::KeyChange;
use super::store::Store;
use super::tables;
use crate::api::Position;
use crate::error::Fault;
use crate::lmdb;
use crate::types::Revision;
use std::path::Path;
use std::time::Duration;

/// The time limit for closing the state. Closing waits only for open readers, and there are none.
const CLOSE_LIMIT: Duration = Duration::from_secs(10);

fn head_at(first: u64) -> Head {
    let revision = Revision::from(first);
    Head {
        revision,
        compact_revision: revision,
        lease_chosen: first,
        client_chosen: first,
        ..Head::empty()
    }
}

/// The hash of the empty state that begins at the revision `first`.
pub(crate) fn hash_at_first_revision(first: u64) -> u128 {
    head_at(first).state_hash()
}

/// Makes the state in the data directory begin at the revision `first`, durably. Changes no state that is in use
/// already.
pub(crate) fn set_first_revision(dir: &Path, map_bytes: usize, first: u64) -> Result<(), Fault> {
    let state = Generations::open(dir)?.current();
    let store = Store::open(&state, map_bytes)?;
    let written = write(&store, first);
    if store.close(CLOSE_LIMIT) { written } else { Err(Fault::already_open(&state)) }
}

fn write(store: &Store, first: u64) -> Result<(), Fault> {
    if store.read_head()?.0 == Head::empty() {
        let head = head_at(first);
        let mut txn = store.env.write_txn()?;
        let at = tables::position_key(Position::start_of(head.revision));
        store.tables.append(&mut txn, &at, &KeyChange::restore())?;
        store.tables.put_meta(&mut txn, &head)?;
        txn.commit().map_err(lmdb::failed(&store.env))?;
    }
    // Sync in any case: an earlier start may have crashed between its commit and its sync.
    store.force_sync()
}
