//! A log entry in memory.

use openraft::entry::{RaftEntry, RaftPayload};
use openraft::vote::RaftCommittedLeaderId;
use openraft::{Entry, LogId};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// openraft's log entry behind an `Arc`. Clones must be cheap, because each member copies an entry into about five
/// lists before it applies the entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SharedEntry<L: RaftCommittedLeaderId, P: RaftPayload>(Arc<Entry<L, P>>);

impl<L: RaftCommittedLeaderId, P: RaftPayload> SharedEntry<L, P> {
    /// The bytes that an entry uses besides its command: the pointer, the two reference counts, and the fields.
    pub(crate) const OWN_BYTES: usize = 3 * size_of::<usize>() + size_of::<Entry<L, P>>();

    pub(crate) fn new(log_id: LogId<L>, payload: P) -> Self {
        Self(Arc::new(Entry { log_id, payload }))
    }
}

impl<L: RaftCommittedLeaderId, P: RaftPayload> Deref for SharedEntry<L, P> {
    type Target = Entry<L, P>;

    fn deref(&self) -> &Entry<L, P> {
        &self.0
    }
}

impl<L: RaftCommittedLeaderId, P: RaftPayload> fmt::Display for SharedEntry<L, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl<L: RaftCommittedLeaderId, P: RaftPayload> RaftEntry for SharedEntry<L, P> {
    type CommittedLeaderId = L;
    type Payload = P;

    fn new(log_id: LogId<L>, payload: P) -> Self {
        Self::new(log_id, payload)
    }

    fn log_id_parts(&self) -> (&L, u64) {
        self.0.log_id_parts()
    }

    fn get_membership(&self) -> Option<P::Membership> {
        self.0.get_membership()
    }
}
