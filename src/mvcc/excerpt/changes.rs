//! The rows outside sessions that have changed since an [excerpt](super), and how they are merged
//! into it.
//!
//! ```text
//! change   a list of (table: u8, key, row or none), with the rows as the tables encode them:
//!          keys, their large values, leases, the policy if it has changed, and the head
//! ```
//!
//! Invariant: a change has the final rows. So it fits each state between its start and its end.

use super::SortedRows;
use super::growth::{LEASE_BYTES, needed_bytes, policy_bytes};
use crate::codec::layout::{Layout, Malformed};
use crate::error::Fault;
use crate::mvcc::backup::{BackupOrigin, BackupVerifier};
use crate::mvcc::head::Head;
use crate::mvcc::policy::{PolicyRow, PolicyState};
use crate::mvcc::records::{Image, LargeValue, LeaseRow, MetaRow, StoredValue, Table, TableRow};
use crate::mvcc::snapshot::SnapshotRow;
use crate::mvcc::{Batch, LeaseChange};
use crate::mvcc::{LogPosition, tables};
use crate::types::{LeaseId, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// About what a changed row takes, apart from its key and value.
const ROW_BYTES: usize = 100;

/// The table, the key, and the row unless it is deleted.
type ChangedRow = ((u8, Bytes), Option<Bytes>);

/// Collects the final rows of a series of batches.
#[derive(Debug, Default)]
pub(crate) struct ChangedRows {
    /// Each image with its large value. `None` if the key is deleted, or now belongs to a session.
    keys: BTreeMap<Bytes, Option<(Image, Option<Bytes>)>>,
    leases: BTreeMap<LeaseId, Option<LeaseRow>>,
    policy: Option<Arc<PolicyState>>,
    head: Option<Head>,
    bytes: usize,
}

/// What a batch of entries means for an anchor.
#[derive(Debug, Default)]
pub(crate) struct BatchEffect {
    /// Whether the batch has changed anything outside sessions.
    pub(crate) is_needed: bool,
    /// By how many bytes the needed rows of an excerpt have grown.
    pub(crate) growth: i64,
    /// The revisions that have changed only keys of sessions, in ascending order.
    pub(crate) of_sessions: Vec<Revision>,
}

impl Batch {
    /// The changed keys that no reader may see before an anchor has them, in order.
    pub(crate) fn changes_to_save<'a>(
        &'a self,
        is_session: &'a dyn Fn(LeaseId) -> bool,
    ) -> impl Iterator<Item = (Revision, &'a Bytes)> {
        let is_kept = move |image: &Image| !image.lease().is_some_and(is_session);
        self.key_changes().filter_map(move |(key, change)| {
            let revision = change.at.revision;
            let next = self.unsaved_revisions.partition_point(|range| range.end <= revision.get());
            let next = self.unsaved_revisions.get(next);
            let is_exempt = next.is_some_and(|range| range.contains(&revision.get()));
            (!is_exempt && change.prev.iter().chain(&change.new).any(is_kept))
                .then_some((revision, key))
        })
    }

    /// Also adds the changes outside sessions to `rows`.
    pub(crate) fn effect_on_anchor(
        &self,
        is_session: &dyn Fn(LeaseId) -> bool,
        mut rows: Option<&mut ChangedRows>,
    ) -> BatchEffect {
        let mut effect = BatchEffect { is_needed: self.is_head_needed, ..BatchEffect::default() };
        let is_kept = |image: &&Image| !image.lease().is_some_and(is_session);
        let mut last_needed = None;
        for (key, change) in self.key_changes() {
            let revision = change.at.revision;
            let prev = change.prev.as_ref().filter(is_kept);
            let new = change.new.as_ref().filter(is_kept);
            if prev.is_none() && new.is_none() {
                if last_needed != Some(revision) && effect.of_sessions.last() != Some(&revision) {
                    effect.of_sessions.push(revision);
                }
                continue;
            }
            effect.of_sessions.pop_if(|last| *last == revision);
            last_needed = Some(revision);
            effect.is_needed = true;
            let bytes = |image: &Image| needed_bytes(key, image.value.len(), image.lifetime);
            effect.growth += new.map_or(0, bytes) - prev.map_or(0, bytes);
            if let Some(rows) = &mut rows {
                rows.bytes += ROW_BYTES + 2 * key.len() + new.map_or(0, |new| new.value.len());
                rows.keys.insert(key.clone(), new.map(|new| (new.clone(), change.large.clone())));
            }
        }
        for change in &self.leases {
            effect.growth += match *change {
                LeaseChange::Granted { id, .. } if !is_session(id) => LEASE_BYTES,
                LeaseChange::Ended { id } if !is_session(id) => -LEASE_BYTES,
                _ => 0,
            };
        }
        for (id, row) in self.lease_rows.iter().filter(|(id, _)| !is_session(*id)) {
            effect.is_needed = true;
            if let Some(rows) = &mut rows {
                rows.bytes += ROW_BYTES;
                rows.leases.insert(*id, *row);
            }
        }
        if let Some([old, new]) = &self.policy {
            effect.is_needed = true;
            effect.growth += policy_bytes(new.row()) - policy_bytes(old.row());
            if let Some(rows) = &mut rows {
                rows.policy = Some(Arc::clone(new));
            }
        }
        if let Some(rows) = rows {
            rows.head = Some(self.head);
        }
        effect
    }
}

impl ChangedRows {
    /// About the size of all changes that were added, also of those that later ones have replaced.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last entry whose changes were added.
    pub(crate) fn applied(&self) -> Option<LogPosition> {
        self.head?.applied
    }

    /// Adds the rows of the batches that follow these.
    pub(crate) fn extend(&mut self, later: &Self) {
        self.keys.extend(later.keys.clone());
        self.leases.extend(&later.leases);
        self.policy = later.policy.clone().or(self.policy.take());
        self.head = later.head.or(self.head);
        self.bytes += later.bytes;
    }

    pub(crate) fn encode(self) -> Bytes {
        fn row<R: TableRow>(key: &[u8], row: Option<&R>) -> ChangedRow {
            let encoded = row.map(|row| row.with_encoded(key, Bytes::copy_from_slice));
            ((R::TABLE as u8, Bytes::copy_from_slice(key)), encoded)
        }
        let mut rows = Vec::new();
        for (key, new) in self.keys {
            rows.push(row(&key, new.as_ref().map(|(image, _)| image)));
            if let Some((image, Some(value))) = new {
                let at = tables::position_key(image.modified);
                rows.push(row(&at, Some(&LargeValue { key, value })));
            }
        }
        for (id, lease) in self.leases {
            rows.push(row(&tables::lease_key(id), lease.as_ref()));
        }
        rows.extend(self.policy.map(|policy| row(PolicyRow::KEY, Some(policy.row()))));
        rows.extend(self.head.map(|head| row(Head::KEY, Some(&head))));
        rows.to_bytes()
    }
}

/// The excerpt that follows from the excerpt `backup`, and its encoded `changes` in their order.
pub(crate) fn merge_changes(backup: &[u8], changes: &[Bytes]) -> Result<Bytes, Fault> {
    let mut all = BTreeMap::new();
    let mut verifier = BackupVerifier::new();
    verifier.push(backup, |SnapshotRow { table, key, row }| {
        all.insert((*table as u8, key.clone()), row.clone());
        Ok(())
    })?;
    let info = verifier.info()?;
    for change in changes {
        let rows = Vec::<ChangedRow>::from_bytes(change.clone());
        for (key, row) in rows.map_err(|Malformed| Fault::format("a change cannot be decoded"))? {
            match row {
                Some(row) => all.insert(key, row),
                None => all.remove(&key),
            };
        }
    }
    let find = |table: Table, key: &[u8]| all.get(&(table as u8, Bytes::copy_from_slice(key)));
    let must_find = |table: Table, key: &[u8]| find(table, key).ok_or_else(|| table.missing(key));
    let mut rows = SortedRows::new(&Head::decode(Head::KEY, must_find(Table::Meta, Head::KEY)?)?);
    for ((table, key), row) in &all {
        if *table == Table::Leases as u8 {
            rows.add_lease(key, row)?;
        }
        if *table != Table::Latest as u8 {
            continue;
        }
        let image = Image::decode(key, row)?;
        // A change lacks the grants of sessions. The leader takes the session of a removed member
        // for a plain lease, so a change can have its keys, or its end.
        if image.lease().is_some_and(|id| find(Table::Leases, &tables::lease_key(id)).is_none()) {
            continue;
        }
        if let StoredValue::Large { .. } = image.value {
            let at = tables::position_key(image.modified);
            rows.add(Table::Values, &at, must_find(Table::Values, &at)?);
        }
        rows.add_key(key, &image, row);
    }
    let policy = find(Table::Meta, PolicyRow::KEY);
    let policy = policy.map(|row| PolicyRow::decode(PolicyRow::KEY, row)).transpose()?;
    rows.into_backup(policy, &BackupOrigin::new(info.group, info.group_name))
}
