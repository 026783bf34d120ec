//! Changes the revisions of a restored state, before a group is founded on it.
//!
//! Invariant: keys that get new revisions keep their order, and stay below the first revision.

use super::generation::Generations;
use super::head::Head;
use super::records::{Image, KeyChange, LargeValue, Table, TableRow};
use super::store::Store;
use super::tables::{self, Tables};
use crate::api::Position;
use crate::api::founding::EarlierRevisions;
use crate::erased::sort_by_key;
use crate::error::Fault;
use crate::lmdb;
use crate::types::Revision;
use heed::RwTxn;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A file beside a state that was restored with the default bump. It has the backup's revision.
const BACKUP_REVISION: &str = "BACKUP_REVISION";
/// The time limit for closing the state. Closing waits only for open readers, and there are none.
const CLOSE_LIMIT: Duration = Duration::from_secs(10);

/// Adds `distance` to each revision of a key that is above `last`.
pub(super) fn renumber_keys(
    txn: &mut RwTxn<'_>,
    tables: Tables,
    head: &mut Head,
    last: Revision,
    distance: i64,
) -> Result<(), Fault> {
    let mut later = Vec::new();
    for row in tables.range(txn, Table::Latest, Unbounded, Unbounded)? {
        let (key, row) = row?;
        let image = Image::decode(key, row)?;
        if image.modified.revision > last {
            later.push((key.to_vec(), image));
        }
    }
    // A large value is stored under its position, and must not overwrite one that has yet to move.
    sort_by_key(&mut later, |(_, image)| image.modified);
    if distance > 0 {
        later.reverse();
    }
    let moved = |revision: Revision| match revision > last {
        true => Revision::from(revision.get().saturating_add_signed(distance)),
        false => revision,
    };
    for (key, mut image) in later {
        let before = tables::position_key(image.modified);
        head.subtract(image.hash(&key));
        image.create_revision = moved(image.create_revision);
        image.modified.revision = moved(image.modified.revision);
        head.add(image.hash(&key));
        tables.put(txn, &key, &image)?;
        if let Some(value) = tables.find::<LargeValue>(txn, &before)? {
            tables.remove(txn, Table::Values, &before)?;
            tables.put(txn, &tables::position_key(image.modified), &value)?;
        }
    }
    Ok(())
}

/// The closed state of a data folder into which a backup was restored. All methods block.
#[derive(Debug)]
pub(crate) struct RestoredState {
    folder: PathBuf,
    map_bytes: usize,
}

impl RestoredState {
    /// Lets a group begin at the clock even if the bump of the `state` leads beyond that. Otherwise
    /// the group would be ahead of the clock, and the next restore would repeat its revisions.
    pub(crate) fn note_backup(state: &Path, revision: Revision) -> Result<(), Fault> {
        lmdb::replace_file(&state.join(BACKUP_REVISION), format!("{revision}\n").as_bytes())
    }

    pub(crate) fn in_folder(data: &Path, map_bytes: usize) -> Result<Self, Fault> {
        Ok(Self { folder: Generations::open(data)?.current(), map_bytes })
    }

    /// `None` unless the state is restored, and no group has used it.
    pub(crate) fn earlier_revisions(&self) -> Result<Option<EarlierRevisions>, Fault> {
        let head = self.with_store(|store| Ok(store.read_head()?.0))?;
        let is_restored = head.applied.is_none() && head.revision > Revision::FIRST;
        Ok(is_restored.then(|| self.revisions_before(&head)))
    }

    fn revisions_before(&self, head: &Head) -> EarlierRevisions {
        let fallback = head.revision.get();
        let text = std::fs::read_to_string(self.folder.join(BACKUP_REVISION)).unwrap_or_default();
        let noted = text.strip_suffix('\n').and_then(|it| it.parse().ok());
        EarlierRevisions { last: noted.unwrap_or(fallback).min(fallback - 1), fallback }
    }

    /// Makes the state begin at the revision `first`, atomically and durably. Returns its hash.
    pub(crate) fn begin_at(&self, first: u64) -> Result<u128, Fault> {
        self.with_store(|store| {
            let mut head = store.read_head()?.0;
            let last = self.revisions_before(&head).last;
            if head.applied.is_some() || first <= last {
                return Err(Fault::assertion("only a restored state gets a later first revision"));
            }
            let distance = first.wrapping_sub(head.revision.get()) as i64;
            let marker = |head: &Head| tables::position_key(Position::start_of(head.revision));
            let mut txn = store.env.write_txn()?;
            store.tables.remove(&mut txn, Table::Events, &marker(&head))?;
            renumber_keys(&mut txn, store.tables, &mut head, last.into(), distance)?;
            head.revision = first.into();
            head.compact_revision = first.into();
            head.lease_chosen = head.lease_chosen.saturating_add_signed(distance);
            head.client_chosen = head.client_chosen.saturating_add_signed(distance);
            store.tables.put(&mut txn, &marker(&head), &KeyChange::restore())?;
            store.tables.put_meta(&mut txn, &head)?;
            txn.commit().map_err(lmdb::failed(&store.env))?;
            store.force_sync()?;
            Ok(head.state_hash())
        })
    }

    fn with_store<T>(&self, work: impl FnOnce(&Store) -> Result<T, Fault>) -> Result<T, Fault> {
        let store = Store::open(&self.folder, self.map_bytes)?;
        let done = work(&store);
        if store.close(CLOSE_LIMIT) { done } else { Err(Fault::already_open(&self.folder)) }
    }
}
