//! Compares the states of the members. Every few seconds each member asks all others for their hash checkpoints (the
//! hashes of their states at certain log indexes), and checks its own state. A member that differs from a majority
//! marks its data directory as untrusted.
//!
//! ```text
//! checkpoints of all members ─▶ judge ─┬─ equal
//!                                      ├─ another member differs: log a warning
//!                                      ├─ no majority agrees: log an error, and report it in `Status`
//!                                      └─ this member differs: mark the directory ─▶ fail ─▶ repair at next start
//! ```
//!
//! Checksums find bytes that have changed on a disk. The comparison finds rows that were wrong before they got a
//! checksum: because of a bug in applying entries, a lost write, or faulty memory.
//!
//! If a checksum finds damage in the LMDB tables, the member also marks its directory as untrusted, provided that the
//! group has another voter to fetch the state from. A damaged log is not repaired: it records this member's own vote
//! and the entries that it has acknowledged, which no other member can supply.
//!
//! A member never marks or stops another member. It asks for the hashes over the same kind of connection as Raft
//! messages use. Both ends of such a connection identify themselves, so answers cannot come from another group.
//!
//! Rejected designs
//! - etcd's alarm, which stops all members. It undoes no wrong read, and turns each flipped bit
//!   into an outage.
//! - Replacing the state in a running member. Its watches, its lease deadlines and openraft's
//!   position all come from the wrong state.
//!
//! Invariants
//! - A member that differs marks its directory before it fails, so that no later start opens the state. If the disk
//!   does not answer, it fails without the mark.
//! - A member that differs fails like any faulty member: it stops applying entries, refuses reads, and leaves Raft.

use super::repair::DistrustReason;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::local_member::LocalMember;
use crate::raft::config::Quota;
use crate::raft::replication::connection_log::ConnectionLog;
use crate::raft::replication::network::{method, read_answer};
use crate::raft::replication::refusals::Refusals;
use crate::raft::state::hash_checkpoints::{HashReport, Verdict, judge};
use crate::raft::{Membership, Peer, random_part_of};
use crate::telemetry::metrics::names::Labelled;
use crate::util::erased::join_all;
use crate::util::vec_map::VecMap;
use crate::wire::PeerClient;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The average time between two comparisons, in heartbeats. That is 4 s with the default heartbeat interval.
const EVERY_HEARTBEATS: u32 = 20;

/// The latest results of comparing this member's state and storage quota with those of the other members.
#[derive(Debug)]
pub(crate) struct Comparison {
    local: Arc<LocalMember>,
    quota: Quota,
    pub(crate) verdict: watch::Sender<Verdict>,
    /// Whether another member has reported a different quota.
    pub(crate) quotas_differ: AtomicBool,
}

impl Comparison {
    pub(crate) fn new(local: Arc<LocalMember>, quota: Quota) -> Self {
        let verdict = watch::Sender::new(Verdict::Unknown);
        Self { local, quota, verdict, quotas_differ: AtomicBool::new(false) }
    }

    /// The hash checkpoints of this member, and the storage quota that it is configured with.
    pub(crate) fn report(&self) -> HashReport {
        let mut report = self.local.state.report();
        report.quota = self.quota.0;
        if mutant(Mutant::ReportsAnotherHash) {
            // The mutant reports a hash that no other member has.
            let other = u128::from(self.local.identity.incarnation);
            report.checkpoints.iter_mut().for_each(|mark| mark.hash ^= other);
        }
        report
    }

    /// If the last comparison found different states and no majority for any of them, the log index of the difference.
    pub(crate) fn states_differ_at(&self) -> Option<u64> {
        match *self.verdict.borrow() {
            Verdict::Undecided { index } => Some(index),
            Verdict::Unknown
            | Verdict::Equal
            | Verdict::Others { .. }
            | Verdict::OwnFault { .. } => None,
        }
    }
}

/// The background task that compares this member's state with the others.
pub(crate) fn compare(
    comparison: Arc<Comparison>,
    refusals: Refusals,
    log: ConnectionLog,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let local = &comparison.local;
        let mut peers = Peers { clients: VecMap::new(), refusals, log };
        let mut quotas = VecMap::new();
        loop {
            // Sleep for a random time, so that the members do not all ask for hashes at once.
            let time = local.timing.heartbeat * EVERY_HEARTBEATS;
            tokio::time::sleep(time / 2 + random_part_of(time)).await;
            local.state.repair_sources.drop_idle();
            local.state.backups.drop_too_large();
            let membership = local.membership();
            let reports = peers.ask(local, &membership).await;
            if note_quotas(comparison.quota.0, &reports, &mut quotas) {
                let (node, quota) = (local.identity.node, comparison.quota.0);
                tracing::warn!(
                    node,
                    quota,
                    others = ?quotas,
                    "members have different quotas: the quota of the current leader applies"
                );
            }
            quotas.retain(|node, _| membership.get_node(node).is_some());
            comparison.quotas_differ.store(!quotas.is_empty(), Ordering::Relaxed);
            // Take this member's report after the others have answered. This member may have
            // applied more entries meanwhile, and so has more checkpoint indexes in common with
            // them.
            let own = comparison.report();
            let voters: BTreeSet<u64> = membership.voter_ids().collect();
            let verdict = judge(local.identity.node, &voters, &own, &reports);
            if let Verdict::OwnFault { index, own, others } = verdict {
                isolate(local, &membership, Reason::StateDiffers { index, own, others }).await;
                return;
            }
            tell(&comparison, verdict);
        }
    })
}

/// Updates `different`, which holds the storage quota of each member whose quota is not `own`. Returns true if the map
/// has changed and is not empty. A member that does not answer keeps its entry.
fn note_quotas(
    own: u64,
    reports: &VecMap<u64, HashReport>,
    different: &mut VecMap<u64, u64>,
) -> bool {
    let before = different.clone();
    for (node, quota) in reports.iter().map(|(node, report)| (*node, report.quota)) {
        if quota == own {
            different.remove(&node);
        } else {
            different.insert(node, quota);
        }
    }
    !different.is_empty() && *different != before
}

/// Marks the directory as untrusted and stops this member.
async fn isolate(local: &LocalMember, membership: &Membership, reason: Reason) {
    tracing::error!(node = local.identity.node, %reason, "the state of this member differs from the group's");
    // If the disk stalls or fails, the member stops without the mark. The next start will then find the difference
    // again.
    // Different hashes do not show whether the state is damaged or has writes that the group has lost: a leader on an
    // old copy of its directory can use its term twice, and the log ids then agree.
    mark(local, DistrustReason::NotKept(None), membership).await;
    local.state.fail(Fault::from_reason(reason));
}

/// Marks the directory as untrusted if this member has failed because of damaged tables and the group has another
/// voter. Returns whether the next start will repair the state.
pub(crate) fn mark_damaged(local: &LocalMember) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        if !local.state.check().is_err_and(|fault| fault.is_of_tables()) {
            return false;
        }
        let membership = local.membership();
        // A repair needs another member that has the state. Count only voters, because a learner
        // may not have it yet.
        let is_alone = membership.voter_ids().all(|node| node == local.identity.node);
        !is_alone && mark(local, DistrustReason::IsDamaged, &membership).await
    })
}

/// Marks the state as untrusted, and returns whether the mark is on the disk.
pub(super) async fn mark(
    local: &LocalMember,
    why: DistrustReason,
    membership: &Membership,
) -> bool {
    // Only `IsDamaged` leaves an existing mark in place. A state marked as damaged can be opened again if
    // a later check finds all rows correct. A state that differs must never be opened again.
    let replaces = why != DistrustReason::IsDamaged;
    let marked = local.state.distrust(why.encode(Some(membership)), replaces);
    match timeout(local.timing.patience(), marked).await {
        Ok(Ok(())) => true,
        Ok(Err(fault)) => {
            let error = Error::from(fault);
            tracing::error!(node = local.identity.node, %error, "the state could not be marked as untrusted");
            false
        }
        Err(_) => false,
    }
}

/// Stores the result of a comparison, and logs it if states differ. A result that repeats the previous one, even at
/// another log index, is not logged again.
fn tell(comparison: &Comparison, verdict: Verdict) {
    if verdict == Verdict::Unknown {
        return;
    }
    let node = comparison.local.identity.node;
    let was = comparison.verdict.send_replace(verdict.clone());
    match (was, verdict) {
        (Verdict::Undecided { .. }, Verdict::Undecided { .. }) => {}
        (_, Verdict::Undecided { index }) => {
            tracing::error!(node, index, "members have different states, and no majority has one");
        }
        (Verdict::Others { nodes: before, .. }, Verdict::Others { nodes, .. })
            if nodes == before => {}
        (_, Verdict::Others { index, nodes }) => {
            tracing::warn!(node, index, ?nodes, "these members have another state than a majority");
        }
        (_, Verdict::Unknown | Verdict::Equal | Verdict::OwnFault { .. }) => {}
    }
}

/// The connections to the other members.
struct Peers {
    clients: VecMap<u64, (Peer, PeerClient)>,
    refusals: Refusals,
    log: ConnectionLog,
}

impl Peers {
    /// Asks all members at once, and returns the answers that arrive in time.
    async fn ask(
        &mut self,
        local: &LocalMember,
        membership: &Membership,
    ) -> VecMap<u64, HashReport> {
        self.follow(local, membership);
        let patience = local.timing.election_max();
        let (refusals, log) = (&self.refusals, &self.log);
        let asked = self.clients.iter_mut().map(|(node, (peer, client))| async move {
            let sent = Instant::now();
            let answer = client.call(method::HASH_CHECKPOINTS, Bytes::new(), patience).await;
            // Record this call's round-trip time as a metric. It measures the network better than a heartbeat does,
            // because the answer to this call does not wait for a disk.
            if answer.is_ok() {
                let took = sent.elapsed();
                local.state.metrics.labelled(Labelled::RoundTrip { peer: *node, took });
            }
            // Record whether the call was refused: the refusal may say that the group has removed this member. A
            // learner finds that out through this call, because it sends no vote requests that could be refused.
            refusals.note(*node, &answer);
            log.called(*node, peer, &answer);
            Some((*node, answer.and_then(read_answer::<HashReport>).ok()?))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Keeps one connection for each other member in `membership`, and drops all other connections.
    fn follow(&mut self, local: &LocalMember, membership: &Membership) {
        let others = membership.nodes().filter(|(node, _)| **node != local.identity.node);
        let others: VecMap<u64, &Peer> = others.map(|(node, peer)| (*node, peer)).collect();
        self.clients.retain(|node, (peer, _)| others.get(node).is_some_and(|now| *now == peer));
        for (node, peer) in others {
            self.clients.get_or_insert_with(node, || (peer.clone(), local.peer_client(node, peer)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_members_with_different_quotas_are_reported_only_when_a_quota_changes() {
        let said = |quotas: &[(u64, u64)]| -> VecMap<u64, HashReport> {
            let report = |quota| HashReport { format: 1, checkpoints: Vec::new(), quota };
            quotas.iter().map(|(node, quota)| (*node, report(*quota))).collect()
        };
        let mut different = VecMap::new();
        let mut round = |quotas: &[(u64, u64)]| {
            let is_news = note_quotas(8, &said(quotas), &mut different);
            (is_news, different.len())
        };
        assert_eq!(round(&[(2, 8)]), (false, 0));
        assert_eq!(round(&[(2, 8), (3, 4)]), (true, 1));
        assert_eq!(round(&[(2, 8), (3, 4)]), (false, 1));
        assert_eq!(round(&[(2, 8)]), (false, 1), "a member that does not answer keeps its entry");
        assert_eq!(round(&[(2, 6), (3, 4)]), (true, 2));
        assert_eq!(round(&[(2, 8), (3, 8)]), (false, 0));
        assert_eq!(round(&[(3, 4)]), (true, 1));
    }
}
