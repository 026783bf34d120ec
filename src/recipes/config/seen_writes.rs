//! Shows whether the history of a configuration has a gap.
//!
//! ```text
//! quorate/config/api%2Flimits/seen = {"created":41,"first":41,"first_version":1,…}
//! ```
//!
//! A value gets no history entry if an operator replaces it while no process runs. After a compaction or a
//! recovery, only the version of the key shows that there was such a write. It may have turned a
//! switch off, so a service must not start work with a value from before it.

use crate::types::{KeyValue, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Consecutive writes of a key. Processes have accepted the first one, and have accepted or refused
/// each further one. If `first` is 0, they have used the default before the key was created.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SeenWrites {
    created: Revision,
    first: Revision,
    first_version: u64,
    pub(super) last: Revision,
    last_version: u64,
}

impl SeenWrites {
    pub(super) fn of(entry: &KeyValue) -> Self {
        Self {
            created: entry.create_revision,
            first: entry.mod_revision,
            first_version: entry.version,
            last: entry.mod_revision,
            last_version: entry.version,
        }
    }

    /// The writes from a good value to `refused`. `first_version` is 0 if it is unknown.
    pub(super) fn since(first: Revision, first_version: u64, refused: &KeyValue) -> Self {
        Self { first, first_version, ..Self::of(refused) }
    }

    /// Whether processes have used the default before these writes.
    pub(super) fn follow_default(&self) -> bool {
        self.first.get() == 0
    }

    /// Whether processes have used the default, and have then seen each write before `entry`.
    pub(super) fn lead_from_default_to(&self, entry: &KeyValue) -> bool {
        self.follow_default()
            && self.created == entry.create_revision
            && entry.version <= self.last_version.saturating_add(1)
    }

    /// Both series as one. `None` if a write lies between them.
    pub(super) fn joined(self, later: Self) -> Option<Self> {
        if self.created != later.created
            || later.first_version > self.last_version.saturating_add(1)
        {
            return None;
        }
        Some(Self { last: later.last, last_version: later.last_version, ..self })
    }

    /// Whether a write may lie between the history entry `earlier` and the write `refused` that no process
    /// has seen.
    pub(super) fn has_gap(
        &self,
        history_entries: &BTreeSet<Revision>,
        earlier: Revision,
        refused: &KeyValue,
    ) -> bool {
        if self.created != refused.create_revision {
            return false;
        }
        let begins_later = history_entries
            .iter()
            .any(|history_entry| earlier < *history_entry && *history_entry <= self.first);
        // Clients outside of a service add history entries without updating this record.
        // Each such entry counts as one more write that was seen.
        let added = history_entries.iter().filter(|history_entry| {
            self.last < **history_entry && **history_entry < refused.mod_revision
        });
        let seen = self.last_version.saturating_add(added.count() as u64);
        begins_later || refused.version.saturating_sub(seen) > 1
    }
}
