//! Decides whether a member stops when it finds damaged rows while it reads all of its tables.
//!
//! ```text
//!                        ┌ the other voters are a majority ─▶ the member fails; at its next start it repairs its state
//! damaged rows ──────────┤
//! (read for a snapshot,  │
//!  a repair, a backup    └ they are not ─▶ the member goes on with the data that the group has;
//!  or a full scan)                         only the operation that reads all rows fails
//! ```
//!
//! A member always fails if it cannot read a row that a client asks for, because it has no correct answer then.
//!
//! Invariant: for all operations that read whole tables, only [`State::report_damage`] makes this decision.

use crate::codec::layout::Layout;
use crate::error::{Error, Fault};
use crate::raft::Membership;
use crate::raft::state::State;
use std::collections::BTreeSet;

impl State {
    /// Handles a fault that was found while reading all rows, normally by stopping this member. If the fault is damaged
    /// rows and the group would have no majority without the members in `without`, only logs the fault. `without` lists
    /// this member, and any other member that is known to be unable to vote.
    ///
    /// The voters are taken from the current membership, not from the rows that were read: those rows can be from a
    /// time when the group had more voters.
    pub(crate) fn report_damage(&self, fault: Fault, without: &[u64]) -> Error {
        let is_spared = || {
            let (_, members) = self.version().ok()?.membership()?;
            Some(can_be_spared(&Membership::from_bytes(members).ok()?, without))
        };
        if self.check().is_err() || !fault.is_of_tables() || is_spared() == Some(true) {
            return self.fail(fault);
        }
        let error = Error::from(fault);
        tracing::error!(
            ?without,
            %error,
            "rows of this member are damaged, and the other members are not a majority without it: restore a backup"
        );
        error
    }
}

/// Whether the voters other than `without` are a majority. During a membership change this must hold for both the old
/// and the new voters.
fn can_be_spared(members: &Membership, without: &[u64]) -> bool {
    let is_left = |voters: &BTreeSet<u64>| {
        let left = voters.iter().filter(|node| !without.contains(node));
        left.count() > voters.len() / 2
    };
    members.get_joint_config().iter().all(is_left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Reason;
    use crate::mvcc::EntryBody;
    use crate::raft::Peer;
    use crate::raft::state::tests::{empty_state, entry_with};
    use std::sync::Arc;

    /// A membership of the nodes 1 to 9. Each number n in `configs` adds a voter set with the nodes 1 to n.
    fn members(configs: &[u64]) -> Membership {
        let peer = |id: u64| (id, Peer { address: format!("a:{id}"), incarnation: id });
        let nodes = (1..=9).map(peer).collect::<std::collections::BTreeMap<_, _>>();
        Membership::new(configs.iter().map(|last| (1..=*last).collect()).collect(), nodes).unwrap()
    }

    #[test]
    fn members_may_stop_only_if_the_remaining_voters_are_a_majority() {
        let spared = |without: &[u64]| {
            [1, 2, 3, 4, 5].map(|voters| can_be_spared(&members(&[voters]), without))
        };
        assert_eq!(spared(&[1]), [false, false, true, true, true]);
        assert_eq!(spared(&[1, 2]), [false, false, false, false, true]);
        // Stopping a member that is not a voter never costs the group its majority.
        assert_eq!(spared(&[9]), [true; 5]);
        assert_eq!(spared(&[9, 1]), [false, false, true, true, true]);
        assert!(!can_be_spared(&members(&[2, 3]), &[1]) && can_be_spared(&members(&[2, 3]), &[3]));
    }

    /// The state of a group that has `voters` voters now, and had five before.
    fn of(voters: u64) -> (tempfile::TempDir, Arc<State>) {
        let (dir, state) = empty_state();
        for (index, voters) in (1..).zip([5, voters]) {
            let body = EntryBody::Membership(members(&[voters]).to_bytes());
            state.apply_for_test(&[entry_with(index, body)]);
        }
        (dir, state)
    }

    #[tokio::test]
    async fn damaged_rows_stop_a_member_only_if_the_others_are_a_majority() {
        let damaged = || Fault::damaged("a row".to_owned());
        let other = || Fault::corrupt("the log".to_owned());
        for (fault, voters, is_end) in
            [(damaged(), 3, true), (damaged(), 1, false), (other(), 3, true), (other(), 1, true)]
        {
            let (_dir, state) = of(voters);
            let error = state.report_damage(fault.clone(), &[1]);
            assert_eq!(error.reason(), fault.reason());
            assert_eq!(state.check().is_err(), is_end, "{fault:?} of {voters}");
        }
        // An error about too many concurrent readers is not damage, so the member keeps running.
        let (_dir, state) = of(3);
        state.report_damage(Fault::from_reason(Reason::TooManyRequests), &[1]);
        state.check().unwrap();
    }
}
