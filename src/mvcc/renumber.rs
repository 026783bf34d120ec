//! Changes the revisions of a restored state, before a group is founded on it.
//!
//! Invariant: keys that get new revisions keep their order, and stay below the first revision.

use super::excerpt::ExcerptOptions;
use super::generation::Generations;
use super::head::Head;
use super::records::{Image, KeyChange, LargeValue, Table, TableRow};
use super::store::Store;
use super::tables::{self, Tables};
use crate::api::Position;
use crate::api::founding::EarlierRevisions;
use crate::error::Fault;
use crate::lmdb;
use crate::types::{AnchorUsage, Revision};
use crate::util::erased::sort_by_key;
use heed::{RoTxn, RwTxn};
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A file beside a restored state, with the backup's revision. Some restores of 0.1 lack it.
const BACKUP_REVISION: &str = "BACKUP_REVISION";
/// A file beside a restored state, with the id of the group that it replaces.
const REPLACED_GROUP: &str = "REPLACED_GROUP";
/// The time limit for closing the state. Closing waits only for open readers, and there are none.
const CLOSE_LIMIT: Duration = Duration::from_secs(10);

/// The keys with a revision above `last`, in the order of their writes.
fn keys_after(
    txn: &RoTxn<'_>,
    tables: Tables,
    last: Revision,
) -> Result<Vec<(Vec<u8>, Image)>, Fault> {
    let mut later = Vec::new();
    for row in tables.range(txn, Table::Latest, Unbounded, Unbounded)? {
        let (key, row) = row?;
        let image = Image::decode(key, row)?;
        if image.modified.revision > last {
            later.push((key.to_vec(), image));
        }
    }
    sort_by_key(&mut later, |(_, image)| image.modified);
    Ok(later)
}

/// Adds `distance` to those revisions of `image` that are above `last`.
fn renumber_key(head: &mut Head, key: &[u8], image: &mut Image, last: Revision, distance: i64) {
    head.subtract(image.hash(key));
    for revision in [&mut image.create_revision, &mut image.modified.revision] {
        if *revision > last {
            *revision = revision.get().saturating_add_signed(distance).into();
        }
    }
    head.add(image.hash(key));
}

/// Adds `distance` to each revision of a key that is above `last`.
pub(super) fn renumber_keys(
    txn: &mut RwTxn<'_>,
    tables: Tables,
    head: &mut Head,
    last: Revision,
    distance: i64,
) -> Result<(), Fault> {
    let mut later = keys_after(txn, tables, last)?;
    // A large value is stored under its position, and must not overwrite one that has yet to move.
    if distance > 0 {
        later.reverse();
    }
    for (key, mut image) in later {
        let before = tables::position_key(image.modified);
        renumber_key(head, &key, &mut image, last, distance);
        tables.put(txn, &key, &image)?;
        if let Some(value) = tables.find::<LargeValue>(txn, &before)? {
            tables.remove(txn, Table::Values, &before)?;
            tables.put(txn, &tables::position_key(image.modified), &value)?;
        }
    }
    Ok(())
}

/// Moves the counters of a restored state to the revision `first`. Returns the distance.
fn renumber_head(head: &mut Head, first: u64) -> i64 {
    let distance = first.wrapping_sub(head.revision.get()) as i64;
    head.revision = first.into();
    head.compact_revision = first.into();
    // A group that has run since the backup may have begun its ids at its own first revision.
    head.lease_chosen = head.lease_chosen.saturating_add_signed(distance).max(first);
    head.client_chosen = head.client_chosen.saturating_add_signed(distance).max(first);
    distance
}

/// The parts of a restored state that depend on its first revision. Founders agree on the hash of
/// the renumbered state before any of them changes its directory.
#[derive(Debug)]
pub(crate) struct RestoredOutline {
    pub(crate) earlier: EarlierRevisions,
    head: Head,
    unconfirmed: Vec<(Vec<u8>, Image)>,
}

impl RestoredOutline {
    /// What [`RestoredState::begin_at`] would return.
    pub(crate) fn hash_at(&self, first: u64) -> u128 {
        let mut head = self.head;
        let distance = renumber_head(&mut head, first);
        for (key, image) in &self.unconfirmed {
            renumber_key(&mut head, key, &mut image.clone(), self.earlier.last.into(), distance);
        }
        head.state_hash()
    }
}

/// The closed state of a data directory into which a backup was restored. All methods block.
#[derive(Debug)]
pub(crate) struct RestoredState {
    dir: PathBuf,
    map_bytes: usize,
}

impl RestoredState {
    /// Lets a group begin at the clock even if the `state` has a higher revision. Otherwise
    /// the group would be ahead of the clock, and the next restore would repeat its revisions.
    pub(crate) fn note_backup(state: &Path, revision: Revision) -> Result<(), Fault> {
        lmdb::replace_file(&state.join(BACKUP_REVISION), format!("{revision}\n").as_bytes())
    }

    pub(crate) fn note_replaced_group(state: &Path, group: u128) -> Result<(), Fault> {
        lmdb::replace_file(&state.join(REPLACED_GROUP), format!("{group:032x}\n").as_bytes())
    }

    /// The group that one founded on this state replaces, if its backup names one.
    pub(crate) fn replaced_group(&self) -> Result<Option<u128>, Fault> {
        let path = self.dir.join(REPLACED_GROUP);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(lmdb::cannot("read", &path))?,
        };
        let damaged = |_| Fault::corrupt(format!("{} is damaged: restore again", path.display()));
        u128::from_str_radix(text.trim_end(), 16).map(Some).map_err(damaged)
    }

    pub(crate) fn in_directory(data: &Path, map_bytes: usize) -> Result<Self, Fault> {
        Ok(Self { dir: Generations::open(data)?.current(), map_bytes })
    }

    /// `None` unless the state is restored, and no group has used it.
    pub(crate) fn earlier_revisions(&self) -> Result<Option<EarlierRevisions>, Fault> {
        let head = self.with_store(|store| Ok(store.read_head()?.0))?;
        let is_restored = head.applied.is_none() && head.revision > Revision::FIRST;
        Ok(is_restored.then(|| self.revisions_before(&head)))
    }

    /// Call this only for a state that no group has used. It reads all keys.
    pub(crate) fn outline(&self) -> Result<RestoredOutline, Fault> {
        self.with_store(|store| {
            let view = store.view()?;
            let head = *view.head();
            let earlier = self.revisions_before(&head);
            let unconfirmed = keys_after(view.reader().txn, store.tables, earlier.last.into())?;
            Ok(RestoredOutline { earlier, head, unconfirmed })
        })
    }

    /// The room that the state needs in an anchor of `bytes_max`. The group that begins with it has
    /// another id, and so takes the old sessions for plain leases.
    pub(crate) fn usage(&self, bytes_max: usize) -> Result<AnchorUsage, Fault> {
        let options = ExcerptOptions { is_session: &|_| false, bytes_max };
        self.with_store(|store| store.view()?.usage(&options))
    }

    fn revisions_before(&self, head: &Head) -> EarlierRevisions {
        let fallback = head.revision.get();
        let text = std::fs::read_to_string(self.dir.join(BACKUP_REVISION)).unwrap_or_default();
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
            let marker = |head: &Head| tables::position_key(Position::start_of(head.revision));
            let mut txn = store.env.write_txn()?;
            store.tables.remove(&mut txn, Table::Events, &marker(&head))?;
            let distance = renumber_head(&mut head, first);
            renumber_keys(&mut txn, store.tables, &mut head, last.into(), distance)?;
            store.tables.put(&mut txn, &marker(&head), &KeyChange::restore())?;
            store.tables.put_meta(&mut txn, &head)?;
            txn.commit().map_err(lmdb::failed(&store.env))?;
            store.force_sync()?;
            Ok(head.state_hash())
        })
    }

    fn with_store<T>(&self, work: impl FnOnce(&Store) -> Result<T, Fault>) -> Result<T, Fault> {
        let store = Store::open(&self.dir, self.map_bytes)?;
        let done = work(&store);
        if store.close(CLOSE_LIMIT) { done } else { Err(Fault::already_open(&self.dir)) }
    }
}
