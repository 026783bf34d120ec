//! Stops a member whose leader lacks entries that this member knows to be committed.
//!
//! Raft rules that out, unless a member has lost what it had acknowledged. Say that A and B have
//! committed entry 20 while C was down. B is started on an old copy of its directory, and elects a
//! leader with C while A is down. That leader writes another entry 20. openraft takes A's committed
//! entries for the leader's without comparing them, so A would go on with another state.
//!
//! The member marks its state and stops. Its next start keeps that state in a file, and then
//! [repairs](super::repair) it.
//!
//! This needs the leader's entries. If the leader has purged them, and sends a snapshot at a higher
//! index, nothing shows the difference.
//!
//! Invariant: after a contradiction the member acknowledges nothing more. So the repair may drop
//! its whole log.

use super::compare::mark;
use super::repair::DistrustReason;
use crate::error::{Error, Fault, Reason};
use crate::member::local_member::LocalMember;
use crate::raft::{LogId, Vote};
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use tokio::sync::watch;

/// Once it is found: this member's last committed entry, and one that the group has committed instead.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contradiction(watch::Sender<Option<(LogId, LogId)>>);

impl Contradiction {
    /// Fails if openraft must not see a message of `leader`. The message names the entries `sent` of
    /// the leader's log, and says that the leader has `committed` one.
    pub(crate) fn check(
        &self,
        local: &LocalMember,
        leader: &Vote,
        sent: impl Iterator<Item = LogId>,
        committed: Option<LogId>,
    ) -> Result<(), Error> {
        let refusal = || {
            let detail = format!("member {} has committed other entries", local.identity.node);
            Err(Reason::Unreachable { detail }.into())
        };
        if self.0.borrow().is_some() {
            return refusal();
        }
        let (own, vote) = {
            let metrics = local.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.local_committed, metrics.vote)
        };
        let Some(own) = own else { return Ok(()) };
        // A deposed leader may lack committed entries, and openraft tells it the later term.
        if leader.leader_id <= own.leader_id || leader.leader_id < vote.leader_id {
            return Ok(());
        }
        if !sent.chain(committed).any(|entry| excludes(entry, own)) {
            return Ok(());
        }
        // Until the leader has committed an entry of its own, a member with the missing entries
        // can still be elected, and then no write is lost.
        if let Some(committed) = committed.filter(|entry| entry.leader_id == leader.leader_id) {
            self.0.send_replace(Some((own, committed)));
        }
        refusal()
    }

    /// The task that stops the member. A message's own future can be dropped with its connection.
    pub(crate) fn stop_when_found(self, local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let found = self.0.subscribe().wait_for(Option::is_some).await.map(|found| *found);
            let Ok(Some((own, of_group))) = found else { return };
            mark(&local, DistrustReason::NotKept(Some(of_group)), &local.membership()).await;
            let (index, (_, hash)) = (own.index, local.state.summary());
            let reason = Reason::StateDiffers { index, own: hash, others: 0 };
            local.state.fail(Fault::from_reason(reason).worded(format!(
                "the group lacks entry {index}, which this member has applied: another member was \
                 started on an old copy of its directory, or its disk loses synced writes. Start \
                 this member again: it keeps its state in a file, and gets that of another member"
            )));
        })
    }
}

/// Whether no log has both entries. The leaders of a log's entries never go back.
fn excludes(one: LogId, other: LogId) -> bool {
    (one.leader_id > other.leader_id && one.index <= other.index)
        || (one.leader_id < other.leader_id && one.index >= other.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::LogPosition;
    use crate::raft::format::log_id;

    #[test]
    fn two_entries_exclude_each_other_if_their_terms_and_indexes_are_in_different_orders() {
        let entry = |term, index| log_id(LogPosition { term, node: 1, index });
        for (term, index) in [(6, 19), (6, 20), (4, 20), (4, 21)] {
            assert!(excludes(entry(term, index), entry(5, 20)), "{term} {index}");
        }
        for (term, index) in [(4, 19), (5, 19), (5, 20), (5, 21), (6, 21)] {
            assert!(!excludes(entry(term, index), entry(5, 20)), "{term} {index}");
        }
    }
}
