//! Tracks which member leads the group, as far as this member can know.
//!
//! openraft keeps reporting a dead leader until a new one is elected, which can take days without a majority. This
//! module reports a leader only while there are *signs* that the leader still leads:
//!
//! ```text
//! this member          sign of a leader                           no leader after
//! follows              a message of the leader                    two election timeouts without a sign
//! leads                answers of a majority                      the same
//! is the only voter    none is needed                             never
//! has just started     none yet                                   known only after a message, or its own election
//! ```
//!
//! The second election timeout begins only when the task `follow_leadership` notices that the first has passed. So if
//! the whole process is paused, the pause cannot use up both timeouts. This member then has time to read the messages
//! that arrived during the pause before it reports that there is no leader.

use super::last_signs::LastSigns;
use crate::error::{Error, ErrorKind, LoginRefusal, Reason};
use crate::logging::{Due, LoggedCondition};
use crate::raft::Types;
use crate::raft::config::Timing;
use crate::raft::identity::Identity;
use crate::raft::replication::addresses::Addresses;
use crate::raft::state::state_machine::Raft;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use crate::wire::{Endpoint, RpcClient, Security};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ForwardToLeader;
use openraft::{Instant as _, ServerState};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// The tracker keeps at most this many clients. Members that are replaced every day leave many addresses behind.
const CLIENTS_MAX: usize = 16;

/// The leader of the group, as far as this member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeadershipTerm {
    pub(crate) term: u64,
    /// The leader's member id. `None` if no leader is known, or if there was no sign of it for two election timeouts.
    pub(crate) leader: Option<u64>,
    pub(crate) address: Option<Arc<str>>,
    /// Whether this member leads. If a majority stops answering this member, `is_me` stays true and `leader` becomes
    /// `None`.
    pub(crate) is_me: bool,
}

impl LeadershipTerm {
    /// Whether this member leads, and has led without a break since `before`. A period in which no majority answered,
    /// and `leader` was `None`, is not a break.
    pub(crate) fn has_lasted_since(&self, before: &Self) -> bool {
        self.is_me && before.is_me && self.term == before.term
    }
}

/// Tracks the leader, and connects to it.
#[derive(Debug)]
pub(crate) struct LeaderTracker {
    identity: Identity,
    timing: Timing,
    security: Security,
    addresses: Addresses,
    runtime: Handle,
    published: watch::Sender<LeadershipTerm>,
    /// When `published` has last changed.
    changed: Mutex<Instant>,
    /// The RPC clients for calls to other members, by address.
    clients: Mutex<HashMap<String, RpcClient>>,
    started: Instant,
    /// The time of each leader's last message, by member id. Messages can briefly arrive from two leaders, because a
    /// replaced leader keeps sending until it learns of its successor.
    heard: Mutex<VecMap<u64, Instant>>,
    /// For each term, when its leader has last sent a message. For a term in which this member has led, when that
    /// leadership ended.
    signs: LastSigns,
    /// Notified when a leader sends a message while no leader is known.
    heard_from_leader: Notify,
    /// Notified when this member should check whether it can still connect to the leader.
    probe_requested: Notify,
    /// Since when this member's lease renewals have reached the leader only through other members, and not directly.
    relayed_since: Mutex<Option<Instant>>,
    /// The latest term whose leader has begun to hand the leadership over.
    handed_over: AtomicU64,
    /// The latest term in which this member failed to connect to the leader.
    unreachable: AtomicU64,
}

impl LeaderTracker {
    /// Creates a tracker. Its calls to other members run on the current tokio runtime.
    pub(crate) fn new(
        identity: Identity,
        timing: Timing,
        security: Security,
        addresses: Addresses,
    ) -> Self {
        Self {
            identity,
            timing,
            security,
            addresses,
            runtime: Handle::current(),
            published: watch::Sender::new(LeadershipTerm::default()),
            changed: Mutex::new(Instant::now()),
            clients: Mutex::default(),
            started: Instant::now(),
            heard: Mutex::default(),
            signs: LastSigns::new(),
            heard_from_leader: Notify::new(),
            probe_requested: Notify::new(),
            relayed_since: Mutex::default(),
            handed_over: AtomicU64::new(0),
            unreachable: AtomicU64::new(0),
        }
    }

    pub(crate) fn current(&self) -> LeadershipTerm {
        self.published.borrow().clone()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<LeadershipTerm> {
        self.published.subscribe()
    }

    /// When the leader or the term has last changed.
    pub(crate) fn changed_at(&self) -> Instant {
        *self.changed.lock().ignore_poison()
    }

    /// An RPC client for calls to the leader, if the leader is another member.
    pub(crate) fn client(&self, leadership: &LeadershipTerm) -> Option<RpcClient> {
        let address = leadership.address.as_ref().filter(|_| !leadership.is_me)?;
        Some(self.client_of(address))
    }

    /// An RPC client for calls to the member at `address`.
    pub(crate) fn client_of(&self, address: &str) -> RpcClient {
        let mut clients = self.clients.lock().ignore_poison();
        if let Some(client) = clients.get(address) {
            return client.clone();
        }
        let client = self.new_client(address.to_owned());
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients.insert(address.to_owned(), client.clone());
        client
    }

    /// An RPC client for calls to the member at `address`, with a connection of its own.
    pub(crate) fn new_client(&self, address: String) -> RpcClient {
        let own = Endpoint::new(self.identity.group, self.identity.node);
        RpcClient::new(address, own, self.security.clone(), self.runtime.clone())
    }

    /// Records that the leader of `term` hands the leadership over.
    pub(crate) fn note_hand_over(&self, term: u64) {
        self.handed_over.fetch_max(term, Ordering::Relaxed);
    }

    /// Whether the leader of `term` has handed the leadership over.
    pub(crate) fn was_handed_over(&self, term: u64) -> bool {
        self.handed_over.load(Ordering::Relaxed) == term
    }

    /// Records that this member could not connect to the leader of `term`.
    pub(crate) fn note_unreachable(&self, term: u64) {
        self.unreachable.fetch_max(term, Ordering::Relaxed);
    }

    /// Whether this member could not connect to the leader of `term`.
    pub(crate) fn was_unreachable(&self, term: u64) -> bool {
        self.unreachable.load(Ordering::Relaxed) == term
    }

    /// Asks a background task to try to connect to the leader. If the connection fails, the task starts an election.
    pub(crate) fn request_probe(&self) {
        self.probe_requested.notify_one();
    }

    /// Records that the leader has answered a lease renewal: through another member if `is_relayed`, or else directly.
    pub(crate) fn note_renewal(&self, is_relayed: bool) {
        let mut since = self.relayed_since.lock().ignore_poison();
        *since = is_relayed.then(|| since.unwrap_or_else(Instant::now));
    }

    /// For how long this member's lease renewals have reached the leader only through other members, and not directly.
    pub(crate) fn relayed_for(&self) -> Duration {
        let since = self.relayed_since.lock().ignore_poison();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits for a call of [`Self::request_probe`]. Only one task may wait.
    pub(crate) async fn probe_requested(&self) {
        self.probe_requested.notified().await;
    }

    /// Waits until another member has replaced the leader in `leadership`, and then for one more heartbeat. An old
    /// leader that has only stepped down, and not crashed, can answer pending calls in that heartbeat.
    pub(crate) async fn wait_until_replaced(&self, leadership: &LeadershipTerm) -> Reason {
        let mut changes = self.changes();
        let is_another =
            |now: &LeadershipTerm| now.leader.is_some() && now.leader != leadership.leader;
        if changes.wait_for(is_another).await.is_err() {
            // The channel has closed because this member has stopped. The caller learns of that by another path.
            return std::future::pending().await;
        }
        sleep(self.timing.heartbeat).await;
        Reason::LeaderChanged
    }

    /// Converts the leader's error for a forwarded request into the error that this member returns to its client.
    pub(crate) fn convert_leader_error(&self, error: Error) -> Error {
        convert_leader_error(self.identity.node, error)
    }

    fn heard(&self) -> MutexGuard<'_, VecMap<u64, Instant>> {
        self.heard.lock().ignore_poison()
    }

    /// The time since the last message of any leader.
    pub(crate) fn silent_for(&self) -> Duration {
        self.heard().values().max().unwrap_or(&self.started).elapsed()
    }

    /// On the leader: the time since it sent the latest message that a majority has acknowledged.
    pub(crate) fn unanswered_for(&self, raft: &Raft) -> Duration {
        let sign = self.last_sign(raft, &self.current(), Some(self.changed_at()));
        sign.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Whether `leader` has sent no message for the shortest election timeout.
    pub(crate) fn is_silent(&self, leader: u64) -> bool {
        self.heard().get(&leader).is_none_or(|at| at.elapsed() >= self.timing.election_min())
    }

    /// Records that a message has arrived from `leader`, the leader of `term`.
    pub(crate) fn note_message(&self, leader: u64, term: u64) {
        // Do not count a message from an earlier term as a sign: this member rejects it, so its sender cannot renew a
        // lease based on the answer. Such messages arrive when the host of an earlier leader reconnects.
        if term >= self.published.borrow().term {
            self.signs.note(term);
        }
        let is_new = self.heard().insert(leader, Instant::now()).is_none();
        if is_new {
            // Ids are never reused, so each replaced leader would stay in the map.
            self.heard().retain(|_, at| at.elapsed() <= self.timing.patience());
        }
        if self.published.borrow().leader.is_none() {
            self.heard_from_leader.notify_one();
        }
    }

    /// Records a message on a snapshot connection as a sign of a leader. The sender's term is not known, so this uses
    /// term 0, the cautious choice: `earlier_silent_for` then always treats the sender as an earlier leader.
    pub(crate) fn note_snapshot(&self) {
        self.signs.note(0);
    }

    /// Returns for how long this member has certainly not been part of any quorum of an *earlier leader*, that is, a
    /// leader whose term is below `term`.
    ///
    /// Call this only after this member has voted in `term` or later. Until that vote it can still acknowledge an
    /// earlier leader, which would make the result wrong.
    pub(crate) fn earlier_silent_for(&self, term: u64) -> Duration {
        let now = self.current();
        // The earlier leader may be this member itself. If `now` still shows it as the leader, return zero. Otherwise
        // `signs` already has the time at which this member stopped leading, because `follow_leadership` records that
        // time before it publishes the change.
        if now.is_me && now.term < term { Duration::ZERO } else { self.signs.silence_before(term) }
    }

    /// Turns openraft's "not the leader" error into `Reason::NotLeader`. The error names the leader that openraft
    /// suggests only if this tracker currently reports the same leader.
    pub(crate) fn not_leader(&self, forward: &ForwardToLeader<Types>) -> Error {
        let known = self.published.borrow().leader;
        let leader = forward.leader_id.filter(|leader| known == Some(*leader));
        Reason::NotLeader { leader: leader.map(Into::into) }.into()
    }

    /// The time of the last sign of the leader. `led_since` is when this member became the leader, or `None`.
    fn last_sign(
        &self,
        raft: &Raft,
        leadership: &LeadershipTerm,
        led_since: Option<Instant>,
    ) -> Option<Instant> {
        let Some(led_since) = led_since else {
            return self.heard().get(&leadership.leader?).copied();
        };
        let metrics = raft.metrics().borrow_watched().clone();
        let own = self.identity.node;
        let is_alone = metrics.membership_config.membership().voter_ids().all(|id| id == own);
        let answered = metrics.last_quorum_acked.map(|at| at.elapsed());
        match answered {
            _ if is_alone => Some(Instant::now()),
            // No answers yet, but a majority has just elected this member.
            None => Some(led_since),
            Some(silent) => Instant::now().checked_sub(silent).max(Some(led_since)),
        }
    }

    /// The leader according to openraft. `None` if openraft has ended.
    fn reported_by_raft(&self, raft: &Raft) -> Option<LeadershipTerm> {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let is_me = metrics.state == ServerState::Leader && metrics.vote.committed;
        // After a restart, openraft reports this member as the leader if it led before the restart. Ignore that report.
        let leader = metrics.current_leader.filter(|it| is_me || *it != self.identity.node);
        let members = metrics.membership_config.membership();
        let peer = leader.and_then(|leader| members.get_node(&leader));
        let address = peer.map(|peer| self.addresses.of(peer).into());
        let term = metrics.vote.leader_id.term;
        (metrics.state != ServerState::Shutdown).then_some(LeadershipTerm {
            term,
            leader,
            address,
            is_me,
        })
    }
}

/// The background task that publishes each change of leader. It publishes "no leader" if the leader falls silent.
pub(crate) fn follow_leadership(leader: Arc<LeaderTracker>, raft: Raft) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut changes, mut addresses) = (raft.server_metrics(), leader.addresses.changes());
        let (limit, heartbeat) = (leader.timing.election_max(), leader.timing.heartbeat);
        let mut led_since = None;
        // The time at which this task noticed that the first of the two election timeouts had
        // passed without a sign.
        let mut silent_since: Option<Instant> = None;
        let mut log = LeaderLog::new(&leader);
        loop {
            // Mark the metrics as seen before reading them, so that every later change ends the
            // wait below.
            drop(changes.borrow_and_update());
            addresses.mark_unchanged();
            // Once openraft has ended, the last report stays. Requests then fail with the cause.
            let Some(mut now) = leader.reported_by_raft(&raft) else { return };
            led_since = now.is_me.then(|| led_since.unwrap_or_else(Instant::now));
            let sign = leader.last_sign(&raft, &now, led_since);
            let pause = match sign.map(|at| at.elapsed()) {
                Some(silent) if silent < limit => {
                    silent_since = None;
                    limit - silent
                }
                Some(_) if silent_since.get_or_insert_with(Instant::now).elapsed() < limit => {
                    heartbeat
                }
                _ => {
                    (now.leader, now.address) = (None, None);
                    heartbeat
                }
            };
            log.record(&now);
            let before = leader.current();
            if before.is_me && !now.has_lasted_since(&before) {
                leader.signs.note(before.term);
            }
            if before != now {
                *leader.changed.lock().ignore_poison() = Instant::now();
                leader.published.send_replace(now);
            }
            let has_ended = async {
                select_biased! {
                    changed = changes.changed().fuse() => changed.is_err(),
                    () = leader.heard_from_leader.notified().fuse() => false,
                    _ = addresses.changed().fuse() => false,
                }
            };
            if timeout(pause, has_ended).await == Ok(true) {
                return;
            }
        }
    })
}

/// Writes rate-limited log messages when the leader changes, or while there is no leader.
struct LeaderLog {
    node: u64,
    last: Option<u64>,
    changes: LoggedCondition,
    none: LoggedCondition,
}

impl LeaderLog {
    fn new(leader: &LeaderTracker) -> Self {
        let (changes, none) = (Duration::ZERO, leader.timing.patience());
        let (changes, none) = (LoggedCondition::new(changes), LoggedCondition::new(none));
        Self { node: leader.identity.node, last: None, changes, none }
    }

    fn record(&mut self, now: &LeadershipTerm) {
        let (node, term) = (self.node, now.term);
        let Some(leader) = now.leader else {
            match self.none.holds() {
                Some(Due::Begins) => {
                    tracing::warn!(
                        node,
                        term,
                        "the group has no leader: writes and linearizable reads wait"
                    );
                }
                Some(Due::Lasts(lasted)) => {
                    tracing::warn!(node, term, ?lasted, "the group still has no leader");
                }
                None => {}
            }
            return;
        };
        let is_another = self.last.replace(leader) != Some(leader);
        if let Some(lasted) = self.none.ends() {
            tracing::warn!(node, term, leader, ?lasted, "the group has a leader again");
        } else if is_another && self.changes.holds().is_some() {
            tracing::info!(node, term, leader, "the group has a leader");
        }
        self.changes.ends();
    }
}

/// Member `own` has forwarded a client's request, and the leader has returned `error`. Returns the error for the
/// client. If the leader has failed, was shut down or was removed, the client gets an error that it can retry, because
/// `own` still works and the group will soon have another leader. The client can also retry if `own` and the leader do
/// not trust each other, which can happen while certificates are replaced.
fn convert_leader_error(own: u64, error: Error) -> Error {
    let is_its_end = match error.reason() {
        Reason::MemberRemoved { node } => node.get() != own,
        Reason::GroupMismatch => true,
        // Apply gives these refusals about the client of a write, so each later leader would give them too.
        Reason::Unauthenticated { cause: LoginRefusal::Ended | LoginRefusal::NoCredentials } => {
            false
        }
        _ => matches!(
            error.kind(),
            ErrorKind::Storage | ErrorKind::Closed | ErrorKind::Unauthenticated
        ),
    };
    match (is_its_end, error.may_have_applied()) {
        (false, _) => error,
        (true, false) => Reason::NoLeader.into(),
        (true, true) => Error::from(Reason::LeaderChanged).unknown_outcome(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl LeaderTracker {
        pub(crate) fn publish_for_test(&self, leadership: LeadershipTerm) {
            self.published.send_replace(leadership);
        }
    }

    /// If a follower passed on the leader's error unchanged, the client would believe that the follower was removed or
    /// shut down, and give up.
    #[test]
    fn the_error_of_a_stopped_or_removed_leader_becomes_retryable_for_the_client() {
        let removed = |node: u64| Error::from(Reason::MemberRemoved { node: node.into() });
        assert_eq!(*convert_leader_error(1, removed(2)).reason(), Reason::NoLeader);
        assert_eq!(*convert_leader_error(1, removed(1)).reason(), *removed(1).reason());
        let detail = || "a certificate has expired".to_owned();
        for end in [
            Reason::Closed,
            // Another group uses the address of the leader now.
            Reason::GroupMismatch,
            Reason::AssertionFailed { detail: "a bug".to_owned() },
            Reason::Untrusted { detail: detail() },
        ] {
            let converted = convert_leader_error(1, end.clone().into());
            assert!(converted.is_retryable() && !converted.may_have_applied());
            let converted = convert_leader_error(1, Error::from(end).unknown_outcome());
            assert_eq!(*converted.reason(), Reason::LeaderChanged);
            assert!(converted.may_have_applied());
        }
        let refused = Error::from(Reason::NoSpace);
        assert_eq!(*convert_leader_error(1, refused).reason(), Reason::NoSpace);
    }

    /// Otherwise the next leader would assume that leases were renewed recently, and they would expire too late.
    #[tokio::test(start_paused = true)]
    async fn a_message_from_an_outdated_term_does_not_reset_the_time_since_a_leader_was_heard() {
        let identity = Identity { group: 1, node: 1, incarnation: 1 };
        let tracker = LeaderTracker::new(
            identity,
            Timing::default(),
            Security::Loopback,
            Addresses::default(),
        );
        tracker.publish_for_test(LeadershipTerm { term: 4, ..LeadershipTerm::default() });
        let second = Duration::from_secs(1);
        sleep(second).await;
        tracker.note_message(2, 4);
        sleep(second).await;
        tracker.note_message(3, 3);
        assert_eq!(tracker.earlier_silent_for(5), second);
    }

    #[test]
    fn a_leadership_is_interrupted_by_a_new_term_but_not_by_a_silent_majority() {
        let leads = LeadershipTerm { term: 3, leader: Some(1), address: None, is_me: true };
        let unanswered = LeadershipTerm { leader: None, ..leads.clone() };
        assert!(leads.has_lasted_since(&unanswered) && unanswered.has_lasted_since(&leads));
        let again = LeadershipTerm { term: 5, ..leads.clone() };
        let follows = LeadershipTerm { is_me: false, ..leads.clone() };
        assert!(!again.has_lasted_since(&leads));
        assert!(!follows.has_lasted_since(&leads) && !leads.has_lasted_since(&follows));
    }
}
