//! The leader hands the leadership over to another voter: for a shutdown, on request, or because
//! its disk has stalled or is nearly full.
//!
//! ```text
//! the leader stops accepting writes ─▶ tells all voters ─▶ the successor waits for the last entry ─▶ starts an election
//! ```
//!
//! A hand-over cannot be cancelled. If the successor does not start its election, writes wait for an election timeout.
//! So the leader chooses only a voter that answers and has caught up. No data is at risk either way, because the
//! successor still needs the votes of a majority.

use crate::api::Response;
use crate::error::{Error, Reason};
use crate::fault::{Failpoint, failpoint};
use crate::member::admission::Admission;
use crate::member::local_member::LocalMember;
use crate::raft::Types;
use crate::raft::calls::{self, Trigger};
use crate::types::NodeId;
use futures::FutureExt;
use futures::future::{BoxFuture, try_join};
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How many times per heartbeat the leader checks whether a successor has caught up. The checks are frequent because a
/// follower usually needs only a round trip, and because during a shutdown all writes wait for the hand-over.
const LOOKS_PER_HEARTBEAT: u32 = 50;
/// The minimum time, in heartbeats, between two hand-overs that one member makes because of its
/// disk. Without it, the leadership could circulate among members whose disks all stall or fill up
/// now and then.
pub(crate) const DISK_PAUSE_HEARTBEATS: u32 = 100;

fn metrics(local: &LocalMember) -> RaftMetrics<Types> {
    local.raft.metrics().borrow_watched().clone()
}

/// Returns the id of each other voter that has answered this leader in the last `within`, together with the last log
/// index on that voter's disk.
fn answering(
    local: &LocalMember,
    metrics: &RaftMetrics<Types>,
    within: Duration,
) -> Vec<(u64, Option<u64>)> {
    let voters = metrics.membership_config.membership().voter_ids();
    let progress = |voter: u64| {
        let heard = metrics.heartbeat.as_ref()?.get(&voter)?.as_ref()?;
        let matched = metrics.replication.as_ref()?.get(&voter)?.map(|id| id.index);
        (heard.elapsed() <= within).then_some((voter, matched))
    };
    voters.filter(|voter| *voter != local.identity.node).filter_map(progress).collect()
}

/// Tells openraft to hand the leadership over. Returns `false` if openraft has ended.
pub(crate) async fn begin(local: &LocalMember, successor: u64) -> bool {
    let term = local.leader.current().term;
    failpoint(Failpoint::HandOverBegins);
    let has_begun =
        calls::trigger(&local.raft, Trigger::TransferLeader { to: successor }).await.is_ok();
    local.leader.note_hand_over(term);
    has_begun
}

/// Hands the leadership over before a shutdown. Does nothing if this member does not lead, or if no other voter
/// answers.
///
/// First refuses new writes, and waits for the running ones. An entry that is not committed before the hand-over would
/// have an unknown outcome.
pub(crate) fn before_shutdown<'a>(
    local: &'a LocalMember,
    admission: &'a Admission,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let limit = local.timing.patience();
        admission.end(limit).await;
        let mut leadership = local.leader.changes();
        let until = Instant::now() + limit;
        while local.leader.current().is_me && Instant::now() < until {
            let metrics = metrics(local);
            let voters = answering(local, &metrics, limit);
            match voters.iter().find(|(_, matched)| *matched >= metrics.last_log_index) {
                Some((successor, _)) => {
                    if begin(local, *successor).await {
                        let _ = timeout(limit, leadership.wait_for(|now| !now.is_me)).await;
                    }
                    return;
                }
                None if voters.is_empty() => return,
                None => sleep(local.timing.heartbeat / LOOKS_PER_HEARTBEAT).await,
            }
        }
    })
}

/// Serves an operator's request for [`hand_to`].
pub(crate) async fn move_leader(local: &LocalMember, to: NodeId) -> Result<Response, Error> {
    let moved = hand_to(local, to).await?;
    let node = local.identity.node;
    if to.get() != node {
        tracing::info!(node, successor = to.get(), "the leadership is handed over on request");
    }
    Ok(moved)
}

/// Hands the leadership to the member `to`, and waits until that member leads. Call this only on the leader.
pub(crate) fn hand_to(local: &LocalMember, to: NodeId) -> BoxFuture<'_, Result<Response, Error>> {
    Box::pin(async move {
        let (own, asked, successor) = (local.identity.node, Instant::now(), to.get());
        if local.read_index.confirm().await?.node != own {
            return Err(Reason::LeaderChanged.into());
        }
        if successor == own {
            return Ok(Response::MoveLeader);
        }
        let members = local.membership();
        let Some(peer) = members.get_node(&successor) else {
            return Err(Reason::MemberNotFound { node: to }.into());
        };
        if members.get_joint_config().len() > 1 {
            return Err(Reason::MembersAreChanging.into());
        }
        if !members.voter_ids().any(|voter| voter == successor) {
            let detail = format!("member {to} is a learner, and cannot lead: choose a voter");
            return Err(Reason::BadMembers { detail }.into());
        }
        // Connect while this member still leads. If its message had to wait for a slow connection,
        // this member would take the hand-over for failed, and win the next election itself.
        let mut client = local.peer_client(successor, peer);
        let opened = client.open().map(Ok);
        let (opened, ()) = try_join(opened, wait_for_successor(local, successor, asked)).await?;
        if opened.is_ok() {
            local.spares.put((successor, peer.clone()), client);
        }
        if !local.leader.current().is_me {
            return Err(Reason::LeaderChanged.into());
        }
        let mut leadership = local.leader.changes();
        tracing::debug!(node = own, successor, "handing the leadership over");
        if !begin(local, successor).await {
            return Err(local.stopped());
        }
        let replaced = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != own));
        match timeout(local.timing.patience(), replaced).await {
            Ok(Ok(now)) if now.leader == Some(successor) => Ok(Response::MoveLeader),
            // This error is retryable, so the request is sent again to the next leader.
            _ => Err(Reason::LeaderChanged.into()),
        }
    })
}

/// Waits until `successor` has all entries that the leader's log has now, and has answered a message that was sent
/// after `asked`, the start of the request. An older answer does not count, because `successor` may have crashed since.
pub(crate) async fn wait_for_successor(
    local: &LocalMember,
    successor: u64,
    asked: Instant,
) -> Result<(), Error> {
    let last = metrics(local).last_log_index;
    loop {
        let voters = answering(local, &metrics(local), asked.elapsed());
        let matched = voters.into_iter().find(|(voter, _)| *voter == successor).map(|it| it.1);
        if matched.is_some_and(|matched| matched >= last) {
            return Ok(());
        }
        if !local.leader.current().is_me {
            return Err(Reason::LeaderChanged.into());
        }
        if asked.elapsed() > local.timing.election_max() {
            let Some(matched) = matched else {
                let detail = format!(
                    "member {successor} does not answer the leader: start it, or choose another voter"
                );
                return Err(Reason::BadMembers { detail }.into());
            };
            let behind = Some(last.unwrap_or(0).saturating_sub(matched.unwrap_or(0)));
            return Err(Reason::NotCaughtUp { node: successor.into(), behind }.into());
        }
        sleep(local.timing.heartbeat / LOOKS_PER_HEARTBEAT).await;
    }
}

/// Hands the leadership over if this leader's disk has stalled while the disks of the other voters still work.
#[derive(Debug, Default)]
pub(crate) struct StallGuard {
    /// The leader's last log index when it noticed the stall. If another voter has synced this entry, that voter's disk
    /// is assumed to work.
    last_index: Option<u64>,
    handed_over: Option<Instant>,
}

impl StallGuard {
    /// Begins a hand-over if this leader's disk has stalled and a successor is ready. Call this once per heartbeat.
    pub(crate) fn check<'a>(&'a mut self, local: &'a LocalMember) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let heartbeat = local.timing.heartbeat;
            let pause = heartbeat * DISK_PAUSE_HEARTBEATS;
            let may_hand_over = local.leader.current().is_me
                && self.handed_over.is_none_or(|at| at.elapsed() >= pause);
            let Some(lasted) = local.disk_stall().filter(|_| may_hand_over) else {
                self.last_index = None;
                return;
            };
            let metrics = metrics(local);
            self.last_index = self.last_index.or(metrics.last_log_index);
            let mut voters = answering(local, &metrics, heartbeat * 2);
            voters.retain(|(_, matched)| *matched >= self.last_index);
            // This member cannot vote for the successor, because it would have to write the vote to
            // its stalled disk. So the other working voters must be a majority without it.
            let has_enough = |all: &BTreeSet<u64>| {
                voters.iter().filter(|(voter, _)| all.contains(voter)).count() * 2 > all.len()
            };
            let members = metrics.membership_config.membership();
            let successor =
                voters.iter().max_by_key(|(_, matched)| *matched).map(|(voter, _)| *voter);
            let Some(successor) =
                successor.filter(|_| members.get_joint_config().iter().all(has_enough))
            else {
                return;
            };
            let node = local.identity.node;
            tracing::warn!(
                node,
                successor,
                ?lasted,
                "the disk has stalled: handing the leadership over"
            );
            self.handed_over = Some(Instant::now());
            // Limit the wait, so that a full queue in openraft does not block the monitor task,
            // which calls this method.
            let _ = timeout(heartbeat, begin(local, successor)).await;
        })
    }
}
