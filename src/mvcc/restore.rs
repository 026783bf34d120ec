//! Restores a backup: creates a new state with the keys and leases of the backup.
//!
//! ```text
//! kept       current keys and values, leases, and the key list of each lease; the policy, on or off as it was
//! dropped    history with its old values, log position, members, answers kept for retried requests, tokens
//! new        revision + gap, lease and client ids + gap; compact_revision = the new revision
//! ```
//!
//! Clients of the new group can still hold numbers from the old group: revisions, which are also fencing tokens, and
//! ids of leases and clients. The new group starts a new log, but must not issue any of these numbers again. The
//! restore therefore adds a `gap` to each of the three counters. If the first revision of the new
//! group is not known yet, its founders [renumber](super::renumber) the state later.
//!
//! The new history (the table `ev`) has only a marker row at the new revision, so a watch from a revision of the old
//! group fails with `Compacted`.
//!
//! Invariants
//! - A key keeps its value, lease, revisions and version, and the `sequence` counter that numbers its changes.
//!   Only revisions that the backup marks as unconfirmed rise with the gap.
//! - The new state can be opened only after the whole backup was verified. It is durable when `finish` returns.
//! - The same backup and the same gap always give the same state with the same hash.

use super::backup::{BackupVerifier, VerifiedBackup};
use super::dedup::ClientRow;
use super::head::{Head, LeaseTime};
use super::policy::PolicyRow;
use super::records::{
    COUNT_MAX, Format, Image, KeyChange, MembershipRow, MetaRow, StoredValue, Table, TableRow,
};
use super::renumber::renumber_keys;
use super::snapshot::{LoadError, SnapshotRow, check_loaded};
use super::store::{Store, open_environment};
use super::tables::{self, Tables};
use super::tokens::TokenRow;
use crate::api::Position;
use crate::api::founding::LeaseDeadlines;
use crate::error::{Fault, Reason};
use crate::lmdb;
use crate::types::{BackupInfo, Revision};
use heed::RwTxn;
use std::path::Path;

/// Loads a backup into a new environment. After an error the directory must be deleted.
pub(crate) struct Restorer {
    env: lmdb::Env,
    tables: Tables,
    verifier: BackupVerifier,
    gap: u64,
    /// The sum of the hashes of the backup's registered clients and tokens. The new state drops them, so `finish`
    /// subtracts this sum from its hash.
    forgotten: u128,
    policy: Option<PolicyRow>,
    disables_auth: bool,
    deadlines: LeaseDeadlines,
    values: CurrentValues,
}

/// The positions of the current values that have not come yet. A backup of a version before 0.3 also
/// has the replaced values.
#[derive(Default)]
struct CurrentValues {
    positions: Vec<Position>,
    is_sorted: bool,
}

impl CurrentValues {
    /// Whether the value at `position` is current. The values come in ascending order, after all keys.
    fn take(&mut self, position: Position) -> bool {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.positions.sort_unstable_by(|one, other| other.cmp(one));
        }
        // If a value is missing, the verifier refuses the backup at its end.
        self.positions.pop_if(|next| *next == position).is_some()
    }
}

impl std::fmt::Debug for Restorer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Restorer").field(&self.verifier).finish()
    }
}

impl Restorer {
    /// Starts a restore in a directory that contains no state. The new revisions begin `gap` above those of the backup.
    pub(crate) fn new(dir: &Path, map_bytes: usize, gap: u64) -> Result<Self, Fault> {
        Self::new_with(dir, map_bytes, gap, lmdb::Sync::LastCommitMayBeLost)
    }

    pub(super) fn new_with(
        dir: &Path,
        map_bytes: usize,
        gap: u64,
        sync: lmdb::Sync,
    ) -> Result<Self, Fault> {
        // Refuse a `gap` that is 0 or too large before any file is created.
        raised(0, gap)?;
        let env = open_environment(dir, map_bytes, sync)?;
        let tables = Tables::make(&env)?;
        let verifier = BackupVerifier::new();
        Ok(Self {
            env,
            tables,
            verifier,
            gap,
            forgotten: 0,
            policy: None,
            disables_auth: false,
            deadlines: LeaseDeadlines::Restart,
            values: CurrentValues::default(),
        })
    }

    /// Sets whether authentication is switched off in the new state. Its users and roles stay.
    pub(crate) fn disabling_auth(self, disables_auth: bool) -> Self {
        Self { disables_auth, ..self }
    }

    /// Sets whether the leases go on with their logged deadlines.
    pub(crate) fn with_deadlines(self, deadlines: LeaseDeadlines) -> Self {
        Self { deadlines, ..self }
    }

    /// Parses the next bytes of the backup, and writes the rows that the new state keeps in one transaction.
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Result<(), Fault> {
        let Self { env, tables, verifier, forgotten, policy, values, .. } = self;
        let mut txn = env.write_txn()?;
        verifier.push(chunk, |row| {
            if row.table == Table::Dedup
                && let Some(client) = tables::parse_client_key(&row.key)
            {
                // The old group's clients are not restored. Sum their hashes, which `finish` subtracts from the total.
                let hash = ClientRow::decode(&row.key, &row.row)?.hash(client);
                *forgotten = forgotten.wrapping_add(hash);
            }
            if row.table == Table::Meta && row.key == TokenRow::KEY {
                *forgotten = forgotten.wrapping_add(TokenRow::decode(&row.key, &row.row)?.hash());
            } else if row.table == Table::Meta && row.key == PolicyRow::KEY {
                *policy = Some(PolicyRow::decode(&row.key, &row.row)?);
            }
            keep(&mut txn, *tables, values, row)
        })?;
        txn.commit().map_err(lmdb::failed(env))?;
        Ok(())
    }

    /// The group that the restored one replaces, if the backup names one.
    pub(crate) fn replaced_group(&self) -> Option<u128> {
        self.verifier.replaced_group()
    }

    /// Completes the restore. Returns the new store and the backup's description, or an error if the backup is invalid.
    pub(crate) fn finish(self) -> Result<(Store, BackupInfo), Fault> {
        let Self {
            env, tables, verifier, gap, forgotten, policy, disables_auth, deadlines, ..
        } = self;
        let VerifiedBackup { info, head, confirmed, membership } = verifier.finish()?;
        let members = membership.as_ref().map_or(0, MembershipRow::hash);
        let revision = raised(head.revision.get(), gap)?;
        let lease_time = match deadlines.are_kept(head.level) {
            true => head.lease_time,
            // The old group may have renewed a lease after the backup. So the clock begins at zero.
            // No deadline is below its lease's time to live, and each lease gets all that again.
            false => LeaseTime { grants: head.lease_time.grants, ..LeaseTime::default() },
        };
        let mut head = Head {
            applied: None,
            revision: Revision::from(revision),
            compact_revision: Revision::from(revision),
            keys: head.keys,
            lease_chosen: raised(head.lease_chosen, gap)?,
            client_chosen: raised(head.client_chosen, gap)?,
            rows_hash: head.rows_hash.wrapping_sub(members).wrapping_sub(forgotten),
            level: head.level,
            lease_time,
            ..Head::empty()
        };
        let mut txn = env.write_txn()?;
        let at = tables::position_key(Position::start_of(head.revision));
        tables.append(&mut txn, &at, &KeyChange::restore())?;
        if let Some(confirmed) = confirmed {
            renumber_keys(&mut txn, tables, &mut head, confirmed, gap as i64 - 1)?;
        }
        if let Some(policy) = policy {
            head.subtract(policy.hash());
            let policy = if disables_auth { policy.disabled() } else { policy };
            head.add(policy.hash());
            tables.put_meta(&mut txn, &policy)?;
        }
        tables.put_meta(&mut txn, &Format::of(head.level))?;
        tables.put_meta(&mut txn, &head)?;
        txn.commit().map_err(lmdb::failed(&env))?;
        let store = Store::of(lmdb::DataFile::of(&env)?, env, tables);
        check_loaded(&store.view()?).map_err(|error| match error {
            LoadError::Malformed(_) => {
                let offset = info.bytes;
                let detail =
                    format!("the keys and leases do not match each other: at byte {offset}");
                Fault::from_reason(Reason::BackupDamaged { offset, detail })
            }
            LoadError::Fault(fault) => fault,
        })?;
        store.force_sync()?;
        Ok((store, info))
    }
}

/// Writes a row of the backup if it holds a current key, value or lease. Skips all other rows.
fn keep(
    txn: &mut RwTxn<'_>,
    tables: Tables,
    values: &mut CurrentValues,
    row: &SnapshotRow,
) -> Result<(), Fault> {
    let SnapshotRow { table, key, row } = row;
    let is_kept = match table {
        Table::Leases | Table::Attachments => true,
        Table::Latest => {
            let image = Image::decode_checked(key, row)?;
            if matches!(image.value, StoredValue::Large { .. }) {
                values.positions.push(image.modified);
            }
            true
        }
        Table::Values => tables::parse_position_key(key).is_some_and(|at| values.take(at)),
        Table::Tombstones | Table::Events | Table::History | Table::Dedup | Table::Meta => false,
    };
    if is_kept { tables.append_raw(txn, *table, key, row) } else { Ok(()) }
}

/// Adds `gap` to a counter of the old group. Fails if `gap` is 0 or the result is too large.
fn raised(number: u64, gap: u64) -> Result<u64, Fault> {
    // Stay within half of `COUNT_MAX`, so that the new group can still increase the counter.
    let raised = number.checked_add(gap).filter(|raised| gap > 0 && *raised <= COUNT_MAX / 2);
    raised.ok_or_else(|| {
        let detail = format!("revisions cannot continue {gap} above {number}");
        Fault::from_reason(Reason::BadOption { detail })
    })
}
