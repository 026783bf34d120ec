//! A log entry in memory.

use super::{EntryPayload, LogId, Membership, Types};
use openraft::alias::CommittedLeaderIdOf;
use openraft::entry::RaftEntry;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// The fields of an entry: `log_id` and `payload`.
pub(crate) type EntryFields = openraft::Entry<CommittedLeaderIdOf<Types>, EntryPayload>;

/// A log entry. Clones share it, because each member copies an entry into about five lists on its way to the state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry(Arc<EntryFields>);

impl Entry {
    /// The memory of an entry without the bytes of its command: the pointer, the two counts of `Arc`, and the fields.
    pub(crate) const OWN_BYTES: usize = 3 * size_of::<usize>() + size_of::<EntryFields>();

    pub(crate) fn new(log_id: LogId, payload: EntryPayload) -> Self {
        Self(Arc::new(EntryFields { log_id, payload }))
    }
}

impl Deref for Entry {
    type Target = EntryFields;

    fn deref(&self) -> &EntryFields {
        &self.0
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = CommittedLeaderIdOf<Types>;
    type Payload = EntryPayload;

    fn new(log_id: LogId, payload: EntryPayload) -> Self {
        Self::new(log_id, payload)
    }

    fn log_id_parts(&self) -> (&Self::CommittedLeaderId, u64) {
        self.0.log_id_parts()
    }

    fn set_log_id(&mut self, new: LogId) {
        Arc::make_mut(&mut self.0).log_id = new;
    }

    fn get_membership(&self) -> Option<Membership> {
        self.0.get_membership()
    }
}
