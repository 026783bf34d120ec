//! Tracks which other members' processes seem to have ended.
//!
//! When a member's process exits, its connections close, and its port refuses new ones. A firewall or proxy can cause
//! the same symptoms, so ports are probed only with `detect_exits(true)`. Open connections are always counted.
//!
//! ```text
//! its last connection closes, or a call fails ─▶ suspected ─▶ does its port refuse connections? ─ yes ─▶ ended since now
//!                                                                                         └ no ──▶ it lives
//! the member connects, sends a message, answers a call, or renews its sessions ─▶ it lives
//! ```

use crate::api::member_leases::MemberLeases;
use crate::error::{Error, Reason};
use crate::fault::{Bug, bug};
use crate::poison::IgnorePoison;
use crate::types::LeaseId;
use crate::vec_map::VecMap;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The open connections, suspected exits and refusing ports of the other members. Clones share this data.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessExits(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    links: Mutex<Links>,
    has_suspects: Notify,
    /// The members whose ports refuse connections, and since when.
    ended: watch::Sender<VecMap<u64, Instant>>,
    /// The member that has most recently lost its last connection to this member.
    left: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Links {
    /// The number of open connections from each member.
    open: VecMap<u64, usize>,
    suspects: BTreeSet<u64>,
}

impl ProcessExits {
    fn links(&self) -> MutexGuard<'_, Links> {
        self.0.links.lock().ignore_poison()
    }

    /// Counts a new connection from `member`, which is also a sign of life.
    pub(crate) fn connected(&self, member: u64) {
        *self.links().open.get_or_default(member) += 1;
        self.lives(member);
    }

    /// Counts a closed connection from `member`. If it was the last one, suspects that the member's process has ended.
    pub(crate) fn disconnected(&self, member: u64) {
        let is_last = match self.links().open.get_mut(&member) {
            Some(open) => {
                *open = open.saturating_sub(1);
                *open == 0
            }
            None => true,
        };
        if is_last {
            // The member may be in `ended` already, because its port refused a new connection while the old connection
            // was still open. An open connection is a sign of life, so reset the member's time in `ended` to now.
            self.0.ended.send_if_modified(|ended| match ended.get_mut(&member) {
                Some(since) => {
                    *since = Instant::now();
                    true
                }
                None => false,
            });
            self.0.left.send_replace(member);
            self.suspect(member);
        }
    }

    /// Records the result of a call to `member`. Success is a sign of life; a connection error suggests an exit.
    pub(crate) fn called<T>(&self, member: u64, answer: &Result<T, Error>) {
        match answer.as_ref().map_err(Error::reason) {
            Ok(_) => self.lives(member),
            Err(Reason::ConnectionLost | Reason::Unreachable { .. }) => self.suspect(member),
            Err(_) => {}
        }
    }

    fn suspect(&self, member: u64) {
        if !self.0.ended.borrow().contains_key(&member) {
            self.links().suspects.insert(member);
            self.0.has_suspects.notify_one();
        }
    }

    /// Records a sign of life from `member`, so that its process no longer counts as ended.
    pub(crate) fn lives(&self, member: u64) {
        if self.0.ended.borrow().contains_key(&member) && !bug(Bug::ExitWithoutProof) {
            self.0.ended.send_modify(|ended| {
                ended.remove(&member);
            });
        }
    }

    /// Treats a renewal of `leases` as a sign of life of the members whose processes own them, even if their ports
    /// refuse connections. The id of a session's lease encodes the member in whose process the session runs.
    pub(crate) fn renewed(&self, group: u128, leases: &[LeaseId]) {
        let ended: Vec<u64> = self.0.ended.borrow().keys().copied().collect();
        for member in ended {
            let of_member = MemberLeases::new(group, member);
            if leases.iter().any(|lease| of_member.contains(*lease)) {
                self.lives(member);
            }
        }
    }

    /// Waits until at least one member is suspected of having exited, then removes and returns all such members.
    pub(crate) async fn suspects(&self) -> BTreeSet<u64> {
        loop {
            self.0.has_suspects.notified().await;
            let suspects = std::mem::take(&mut self.links().suspects);
            if !suspects.is_empty() {
                return suspects;
            }
        }
    }

    /// Records that the port of a member refuses connections.
    pub(crate) fn note_ended(&self, member: u64) {
        self.0.ended.send_modify(|ended| {
            ended.get_or_insert_with(member, Instant::now);
        });
    }

    /// Forgets the closed connections of nodes that are no longer members. Ids are never reused,
    /// so each replaced member would otherwise leave its entries behind.
    pub(crate) fn forget_removed(&self, is_member: impl Fn(&u64) -> bool) {
        let mut links = self.links();
        links.open.retain(|id, open| *open > 0 || is_member(id));
        links.suspects.retain(is_member);
    }

    /// Forgets which ports have refused connections. A member counts as ended again only after a new probe is refused.
    pub(crate) fn forget_ended(&self) {
        self.0.ended.send_modify(VecMap::clear);
    }

    /// Subscribes to the members whose ports refuse connections, each with the time since which it counts as ended.
    pub(crate) fn ended(&self) -> watch::Receiver<VecMap<u64, Instant>> {
        self.0.ended.subscribe()
    }

    /// Whether `member` has an open connection to this member.
    pub(crate) fn is_connected(&self, member: u64) -> bool {
        self.links().open.get(&member).is_some_and(|open| *open > 0)
    }

    /// Whether the process of `member` still counts as ended: it has given no sign of life after `since`, and has no
    /// open connection to this member. `since` must be the time that `ended` has reported for `member`.
    pub(crate) fn has_ended(&self, member: u64, since: Instant) -> bool {
        let is_connected = self.is_connected(member) && !bug(Bug::ExitWithoutProof);
        !is_connected && self.0.ended.borrow().get(&member) == Some(&since)
    }

    /// Subscribes to disconnections: the value is the member whose last connection to this member closed most recently.
    pub(crate) fn left(&self) -> watch::Receiver<u64> {
        self.0.left.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    fn has_ended(exits: &ProcessExits, member: u64) -> bool {
        let since = exits.ended().borrow().get(&member).copied();
        since.is_some_and(|since| exits.has_ended(member, since))
    }

    #[test]
    fn a_member_no_longer_counts_as_exited_after_it_answers_a_call_or_renews_a_session() {
        let exits = ProcessExits::default();
        exits.connected(2);
        assert!(exits.suspects().now_or_never().is_none());
        exits.disconnected(2);
        assert_eq!(exits.suspects().now_or_never(), Some(BTreeSet::from([2])));
        exits.note_ended(2);
        assert!(has_ended(&exits, 2) && !has_ended(&exits, 3));
        exits.called(2, &Err::<(), _>(Reason::ConnectionLost.into()));
        assert!(exits.suspects().now_or_never().is_none(), "that is known");
        exits.called(2, &Ok(()));
        assert!(!has_ended(&exits, 2));

        let (of_it, of_another) = (MemberLeases::new(7, 2), MemberLeases::new(7, 3));
        let lease = |of| crate::api::member_leases::ProcessLeases::new(of, true, 1).next();
        exits.note_ended(2);
        exits.renewed(7, &[lease(of_another), LeaseId::from(1)]);
        assert!(has_ended(&exits, 2));
        exits.renewed(7, &[LeaseId::from(1), lease(of_it)]);
        assert!(!has_ended(&exits, 2));
    }

    #[test]
    fn removed_members_are_forgotten_unless_they_are_connected() {
        let exits = ProcessExits::default();
        (2..=4).for_each(|member| exits.connected(member));
        (2..=3).for_each(|member| exits.disconnected(member));
        exits.forget_removed(|id| *id == 2);
        assert_eq!(exits.links().open, VecMap::from_iter([(2, 0), (4, 1)]));
        assert_eq!(exits.links().suspects, BTreeSet::from([2]));
    }

    /// A firewall or a proxy can refuse new connections to a process that is still running.
    #[tokio::test(start_paused = true)]
    async fn a_member_that_refuses_new_connections_but_has_an_open_one_is_not_seen_as_exited() {
        let exits = ProcessExits::default();
        exits.connected(2);
        exits.connected(2);
        exits.disconnected(2);
        assert!(exits.suspects().now_or_never().is_none());
        exits.note_ended(2);
        assert!(!has_ended(&exits, 2));
        tokio::time::advance(std::time::Duration::from_secs(9)).await;
        exits.disconnected(2);
        assert!(has_ended(&exits, 2));
        assert!(exits.has_ended(2, Instant::now()), "the time without a sign of life begins now");
    }
}
