//! Allocates the lease ids of sessions, so that an id shows which process has opened the session.
//!
//! A session is a lease that a client renews in the background. A restarted member revokes the sessions of its earlier
//! processes, and the leader treats sessions differently from plain leases. For that, every member must be able to
//! recognize these leases, even after a restart of the whole group. So the lease id encodes the member:
//!
//! ```text
//! 0 1 | 31 bits: hash of group id and member id | 31 bits: a counter, which each process starts at a random value
//! ```
//!
//! Each member has a second, *retired* range. Version 0.1.5 used it with the option `detect_exits`,
//! and stored states can still have such leases. No process allocates from it.
//!
//! A remote client runs in no member's process. Its session leases encode the member id 0, which no member has. So a
//! newly elected leader can tell from the id alone that a lease is the session of a remote client.
//!
//! A plain lease is unlikely to be mistaken for a session lease. A client chooses ids between 2^52 and
//! 2^53. For a grant without an id, the group counts up from 1. Both are far below the session ids,
//! which begin at 2^62. If an application chooses a random id, that id falls into the ranges of a
//! given member with a probability of 1 in 2^32.
//!
//! No process uses a lease id twice, because a late request of an old session could otherwise affect a new session. A
//! restarted member reuses an id of its earlier process with a probability of 1 in 2^31 for each session.

use crate::types::{LeaseId, SessionOwner, Status};
use std::sync::atomic::{AtomicU64, Ordering};

const MARK: u64 = 1 << 62;
const NUMBERS: u64 = 1 << 31;

/// The ranges of ids for the session leases of one member, across all its restarts. Each field is the first id of a
/// range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberLeases {
    current: u64,
    retired: u64,
}

/// Allocates the ids of session leases for one process of a member, from its start to its exit.
#[derive(Debug)]
pub(crate) struct ProcessLeases {
    member: MemberLeases,
    first: u64,
    count: AtomicU64,
}

impl MemberLeases {
    pub(crate) fn new(group: u128, node: u64) -> Self {
        let group = (group >> 64) as u64 ^ group as u64;
        Self { current: range_of(!group, node), retired: range_of(group, node) }
    }

    /// The ranges of ids for the session leases of remote clients.
    pub(crate) fn of_remote_clients(group: u128) -> Self {
        Self::new(group, 0)
    }

    pub(crate) fn contains(self, lease: LeaseId) -> bool {
        is_in(self.current, lease) || is_in(self.retired, lease)
    }
}

/// Hashes `group` and `node` to the first id of a range, with the mixing function of the SplitMix64 generator.
fn range_of(group: u64, node: u64) -> u64 {
    let mut mixed = group ^ node.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    MARK | ((mixed ^ (mixed >> 31)) % MARK / NUMBERS * NUMBERS)
}

/// Whether the id has the form of a session's id, of any group and member.
pub(crate) fn may_be_session(lease: LeaseId) -> bool {
    lease.get() / MARK == 1
}

fn is_in(range: u64, lease: LeaseId) -> bool {
    lease.get() / NUMBERS == range / NUMBERS
}

impl Status {
    /// Tells from the id of a lease which process has opened it as a session. Returns `None` if the lease is not a
    /// session.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// let session = node.client().session(std::time::Duration::from_secs(10)).await?;
    /// let owner = node.status().session_owner(session.lease_id());
    /// assert_eq!(owner, Some(quorate::admin::SessionOwner::Member(node.id())));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn session_owner(&self, lease: LeaseId) -> Option<SessionOwner> {
        if MemberLeases::of_remote_clients(self.group).contains(lease) {
            return Some(SessionOwner::RemoteClient);
        }
        let mut members = self.members.iter().map(|(id, _)| *id);
        let owner = members.find(|id| MemberLeases::new(self.group, id.get()).contains(lease));
        owner.map(SessionOwner::Member)
    }
}

impl ProcessLeases {
    /// `random` chooses where in the member's range the ids of this process begin.
    pub(crate) fn new(member: MemberLeases, random: u64) -> Self {
        Self { member, first: random % NUMBERS, count: AtomicU64::new(0) }
    }

    /// Allocates the lease id for a new session.
    pub(crate) fn next(&self) -> LeaseId {
        let count = self.count.fetch_add(1, Ordering::SeqCst);
        LeaseId::from(self.member.current | ((self.first + count) % NUMBERS))
    }

    /// Whether the lease id is in this member's ranges but was not allocated by this process, so it predates a restart.
    pub(crate) fn is_of_earlier_process(&self, lease: LeaseId) -> bool {
        self.member.contains(lease) && !self.has_allocated(lease)
    }

    /// Whether [`next`](Self::next) has returned this lease id.
    pub(crate) fn has_allocated(&self, lease: LeaseId) -> bool {
        let since_first = (lease.get() % NUMBERS + NUMBERS - self.first) % NUMBERS;
        is_in(self.member.current, lease) && since_first < self.count.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_lease_id_matches_only_the_member_and_process_that_allocated_it() {
        let (one, other) = (MemberLeases::new(7, 1), MemberLeases::new(7, 2));
        let (earlier, now) = (ProcessLeases::new(one, 5), ProcessLeases::new(one, u64::MAX - 9));
        let leases: Vec<_> = (0..5000).map(|_| now.next()).collect();
        for lease in leases {
            assert!(one.contains(lease) && !other.contains(lease));
            assert!(!MemberLeases::new(8, 1).contains(lease));
            assert!(!now.is_of_earlier_process(lease) && earlier.is_of_earlier_process(lease));
            assert!(i64::try_from(lease.get()).is_ok_and(|id| id > 0), "as etcd's clients expect");
        }
        assert!((0..10_000).all(|chosen| !one.contains(LeaseId::from(chosen))));
    }

    #[test]
    fn a_member_recognizes_stored_leases_of_its_retired_range_and_allocates_none() {
        let process = ProcessLeases::new(MemberLeases::new(7, 1), 5);
        let retired = range_of(7, 1);
        assert!(!is_in(retired, process.next()));
        assert!(process.is_of_earlier_process(LeaseId::from(retired | 5)));
    }
}
