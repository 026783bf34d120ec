//! Decides when a leader counts a follower again whose log has lost acknowledged entries.
//!
//! Such a *reversion* shows that the follower's directory was put back to an older state. The
//! follower may also have forgotten a vote in a later term. If this leader counted it, the follower
//! could be in the majorities of two leaders.
//!
//! A candidate stores its term before it asks for votes, and then refuses earlier leaders. So if
//! every other voter still accepts this leader after the reversion, no such vote exists. A majority
//! of them is not enough: the candidate could still get its remaining votes later.
//!
//! ```text
//! counted ─ lacks an acknowledged entry ─▶ held ─ all other voters accept the leader ─▶ counted
//! ```
//!
//! Invariant: openraft takes a held follower for unreachable. Only afterwards does it see the
//! conflict, and send the lost entries again.

use crate::error::{Error, Reason};
use crate::raft::config::allows_reversion;
use crate::raft::{LogId, Types, Vote};
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use std::sync::{Arc, Mutex};

type ServerMetrics = WatchReceiverOf<Types, RaftServerMetrics<Types>>;

/// What the followers have answered to this leader. All its connections share one record.
#[derive(Clone, Default)]
pub(crate) struct Reversions(Arc<Mutex<ReversionRecord>>);

#[derive(Default)]
struct ReversionRecord {
    metrics: Option<ServerMetrics>,
    /// The leadership that `followers` belongs to.
    vote: Option<Vote>,
    /// The number of reversions so far. It tells whether a message was sent after one of them.
    found: u64,
    followers: VecMap<u64, FollowerRecord>,
}

#[derive(Default)]
struct FollowerRecord {
    acknowledged: Option<LogId>,
    /// The highest `found` among the messages in which the follower has accepted this leader.
    accepted_at: u64,
    /// The number of the reversion for which the follower is held.
    held_at: Option<u64>,
}

/// What the leader knew when it sent a message. Answers on other connections can overtake it.
pub(super) struct SentMessage {
    vote: Vote,
    target: u64,
    acknowledged: Option<LogId>,
    found: u64,
}

/// What a follower that accepts the leader says about its log.
pub(super) enum FollowerLog {
    Has(Option<LogId>),
    Lacks(LogId),
}

impl std::fmt::Debug for Reversions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reversions").finish_non_exhaustive()
    }
}

impl Reversions {
    /// Takes the voters from `metrics`. Call this before the member can be elected.
    pub(crate) fn follow(&self, metrics: ServerMetrics) {
        self.0.lock().ignore_poison().metrics = Some(metrics);
    }

    /// Call this before a heartbeat, entries or a snapshot are sent.
    pub(super) fn begin(&self, vote: Vote, target: u64) -> SentMessage {
        let mut record = self.0.lock().ignore_poison();
        if record.vote < Some(vote) {
            record.vote = Some(vote);
            record.followers.clear();
        }
        let acknowledged = record.followers.get(&target).and_then(|it| it.acknowledged);
        SentMessage { vote, target, acknowledged, found: record.found }
    }

    /// Records the answer to `sent`. Fails if openraft must not see that answer.
    pub(super) fn end(&self, sent: &SentMessage, log: &FollowerLog) -> Result<(), Error> {
        let record = &mut *self.0.lock().ignore_poison();
        if record.vote != Some(sent.vote) || !allows_reversion() {
            return Ok(());
        }
        let follower = record.followers.get_or_default(sent.target);
        follower.accepted_at = follower.accepted_at.max(sent.found);
        match *log {
            FollowerLog::Has(last) => follower.acknowledged = follower.acknowledged.max(last),
            FollowerLog::Lacks(id) if Some(id) <= sent.acknowledged => {
                record.found += 1;
                follower.acknowledged = None;
                if follower.held_at.replace(record.found).is_none() {
                    tracing::warn!(
                        node = sent.vote.leader_id.node_id,
                        member = sent.target,
                        "a member has lost log entries that it had acknowledged: its directory was \
                         put back to an older state, or its disk loses synced writes. It counts \
                         as silent until all other voters have answered, and then catches up"
                    );
                }
            }
            FollowerLog::Lacks(_) => {}
        }
        record.check(sent)
    }

    /// Fails while the target of `sent` is held.
    pub(super) fn check(&self, sent: &SentMessage) -> Result<(), Error> {
        self.0.lock().ignore_poison().check(sent)
    }
}

impl ReversionRecord {
    fn check(&mut self, sent: &SentMessage) -> Result<(), Error> {
        let node = sent.vote.leader_id.node_id;
        let member = sent.target;
        let Some(held_at) = self.followers.get(&member).and_then(|it| it.held_at) else {
            return Ok(());
        };
        let metrics = self.metrics.as_ref().ok_or(Reason::Starting)?;
        let members = Arc::clone(&metrics.borrow_watched().membership_config);
        let mut others = members.membership().voter_ids().filter(|id| ![node, member].contains(id));
        let is_awaited =
            |id: &u64| self.followers.get(id).is_none_or(|it| it.accepted_at < held_at);
        if let Some(voter) = others.find(is_awaited) {
            let detail = format!("member {member} has lost entries, and waits for member {voter}");
            return Err(Reason::Unreachable { detail }.into());
        }
        self.followers.get_or_default(member).held_at = None;
        tracing::info!(node, member, "a member gets its lost log entries again");
        Ok(())
    }
}
