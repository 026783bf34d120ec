//! Elects a leader before openraft's own timer would: after this member's start, when the leader is
//! silent, and when it is *unreachable*, which means that a new connection to its address fails.
//!
//! ```text
//! the leader's last connection closes ─┐
//! a request does not reach the leader ─┼─▶ probe: a handshake ─ fails ─▶ disable the leader's Raft lease ─┐
//! another voter asks for a pre-vote ───┘                                                                  │
//! this member starts ─────────────────────────────────────────────────────────────────────────────────────┤
//! the leader is silent until its Raft lease ends ─────────────────────────────────────────────────────────┤
//!                 for one election timeout, pre-vote while no member leads ◀─ give way to voters with lower ids
//! ```
//!
//! The probe is a full handshake, because a proxy accepts connections even if the process behind it has ended. A leader
//! that sends heartbeats but accepts no connections also fails the probe: no follower can forward a request to it.
//!
//! A voter refuses votes and pre-votes for some time after it has heard from the leader: this is the leader's *Raft
//! lease*. So a pre-vote does not disturb a working leader. It succeeds early only if each voter of a majority has
//! found the leader unreachable, or has not heard from it for the time of the lease. An election is
//! safe on any network: at worst it replaces a running leader, and no data is at risk.

use crate::api::level::Levels;
use crate::error::Reason;
use crate::fault::{Failpoint, failpoint};
use crate::member::local_member::LocalMember;
use crate::raft::Vote;
use crate::raft::calls::{self, Trigger};
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::raft::replication::process_exits::ProcessExits;
use crate::wire::{identify, is_own_shortage};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Voters request votes in the order of their ids, `heartbeat / TURN_PART` apart. If two voters requested votes at the
/// same time, one of them could win the election and be deposed by the other right away.
const TURN_PART: u32 = 10;
/// The pause between two pre-votes begins at `heartbeat / FIRST_PAUSE_PART`, because the other voters notice within
/// milliseconds that the leader's process has exited. The pause doubles up to `heartbeat / LAST_PAUSE_PART`.
const FIRST_PAUSE_PART: u32 = 50;
const LAST_PAUSE_PART: u32 = 8;

/// A leader that this member has found unreachable.
#[derive(Clone, Copy)]
struct LostLeader {
    /// This member's vote for that leader.
    vote: Vote,
    noticed: Instant,
}

/// The background task that asks for votes after this member's start, and again whenever the leader
/// is silent or unreachable.
pub(crate) fn elect_early(local: Arc<LocalMember>, exits: ProcessExits) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut last: Option<LostLeader> = None;
        loop {
            let campaign = campaign(&local, last.map(|lost| lost.vote));
            let lost = select_biased! {
                lost = next_loss(&local, &exits, last).fuse() => lost,
                never = campaign.then(|_| campaign_after_silences(&local)).fuse() => never,
            };
            let (node, member) = (local.identity.node, lost.vote.leader_id.node_id);
            local.leader.note_unreachable(lost.vote.leader_id.term);
            let _ = timeout(local.timing.patience(), calls::disable_lease(&local.raft, lost.vote))
                .await;
            failpoint(Failpoint::LeaderEnded);
            if last.replace(lost).is_none_or(|last| last.vote != lost.vote) {
                tracing::info!(
                    node,
                    member,
                    "the leader of the group does not answer, so the members choose another"
                );
            }
        }
    })
}

/// Campaigns once each time that the leader's Raft lease ends without a message from it.
///
/// openraft would first wait for a further election timeout. That wait rarely saves a leader: one
/// that has had no quorum for the time of its lease pauses its heartbeats, so that it is replaced.
async fn campaign_after_silences(local: &LocalMember) -> ! {
    let lease = local.timing.election_max();
    let mut has_campaigned = false;
    loop {
        let left = lease.saturating_sub(local.leader.silent_for());
        if !left.is_zero() {
            has_campaigned = false;
            sleep(left).await;
        } else if has_campaigned {
            local.cadence.next(lease).await;
        } else {
            has_campaigned = true;
            let vote = local.raft.server_metrics().borrow_watched().vote;
            if vote.committed && vote.leader_id.node_id != local.identity.node {
                campaign(local, Some(vote)).await;
            }
        }
    }
}

/// Waits until the leader is unreachable and this member is a voter. The leader in `last`, the previous result, is not
/// probed again for two election timeouts. Otherwise this member would keep challenging a leader that others can reach.
async fn next_loss(
    local: &LocalMember,
    exits: &ProcessExits,
    last: Option<LostLeader>,
) -> LostLeader {
    let (mut left, mut leadership) = (exits.left(), local.leader.changes());
    let (heartbeat, patience) = (local.timing.heartbeat, local.timing.patience());
    let is_new =
        |vote: &Vote| last.is_none_or(|it| it.vote != *vote || it.noticed.elapsed() > patience);
    let mut is_requested = false;
    loop {
        left.mark_unchanged();
        let (now, began) = (leadership.borrow_and_update().clone(), Instant::now());
        let followed = vote_for(local, &now);
        let is_disconnected =
            followed.is_some_and(|vote| !exits.is_connected(vote.leader_id.node_id));
        if let Some(vote) = followed.filter(is_new).filter(|_| is_requested || is_disconnected) {
            let is_lost = select_biased! {
                is_lost = is_unreachable(local, &now).fuse() => is_lost,
                _ = leadership.changed().fuse() => continue,
            };
            if is_lost {
                return LostLeader { vote, noticed: Instant::now() };
            }
        }
        let again = async move {
            if is_disconnected {
                // Probe again soon: an exiting leader may close its listening port later than its connections.
                return sleep_until(began + heartbeat / 4).await;
            }
            if is_requested {
                sleep_until(began + heartbeat).await;
            }
            local.leader.probe_requested().await;
        };
        // Neither watch channel can close, because `exits` and `local` own their senders.
        is_requested = select_biased! {
            () = again.fuse() => true,
            _ = left.changed().fuse() => false,
            _ = leadership.changed().fuse() => false,
        };
    }
}

/// This member's vote for the leader in `leadership`. `None` unless this member is a voter and follows that leader.
fn vote_for(local: &LocalMember, leadership: &LeadershipTerm) -> Option<Vote> {
    let vote = local.raft.server_metrics().borrow_watched().vote;
    let follows = !leadership.is_me && leadership.leader == Some(vote.leader_id.node_id);
    (follows && vote.committed && turn(local, None).is_some()).then_some(vote)
}

/// Whether a handshake with the leader fails. The time limit is long, so that neither a lost
/// packet nor a slow handshake causes an election. A leader that has died is silent much sooner.
async fn is_unreachable(local: &LocalMember, leadership: &LeadershipTerm) -> bool {
    let Some(address) = &leadership.address else { return false };
    let handshake = identify(address, &local.security, Levels::all());
    match timeout(local.timing.patience() * 2, handshake).await {
        // A node that is starting or shutting down answers without its id, and so counts as unreachable.
        Ok(Ok((_, callee))) => Some(callee.node) != leadership.leader,
        Ok(Err(error)) if is_own_shortage(&error) => false,
        Ok(Err(error)) => matches!(error.reason(), Reason::Unreachable { .. }),
        Err(_) => true,
    }
}

/// For one election timeout, requests votes whenever the group has no leader. `lost` is this member's vote for the
/// silent or unreachable leader, if any. While that vote is current, the group counts as having no
/// leader.
async fn campaign(local: &LocalMember, lost: Option<Vote>) -> Option<()> {
    let heartbeat = local.timing.heartbeat;
    let until = Instant::now() + local.timing.election_max();
    let turn = turn(local, lost.map(|vote| vote.leader_id.node_id))?;
    let mut vote = calls::current_vote(&local.raft).await.ok()?;
    if vote.leader_id.term == 0 {
        // The group is new, and its first founder begins the first election.
        return None;
    }
    let mut pause = heartbeat / FIRST_PAUSE_PART;
    sleep(turn).await;
    // Keep checking after a leader is elected, because a second election may be needed. A voter whose pre-vote was
    // granted just before the first election may still raise the term. That deposes the new leader, even if the voter's
    // log is too short to win.
    while Instant::now() < until {
        let before = std::mem::replace(&mut vote, calls::current_vote(&local.raft).await.ok()?);
        if vote != before && !vote.committed {
            // This member or another one has become a candidate. Wait, so that the voters can write their votes to
            // disk: another pre-vote could restart the election.
            sleep(heartbeat + turn).await;
            continue;
        }
        if lost == Some(vote) || local.leader.current().leader.is_none() {
            calls::trigger(&local.raft, Trigger::Elect).await.ok()?;
        }
        sleep(pause).await;
        pause = (pause * 2).min(heartbeat / LAST_PAUSE_PART);
    }
    Some(())
}

/// How long this member waits before it requests votes, so that voters with lower ids can go first. The unreachable
/// leader `lost` is skipped. `None` if this member is not a voter, or is the only voter (openraft elects it at once).
fn turn(local: &LocalMember, lost: Option<u64>) -> Option<Duration> {
    let own = local.identity.node;
    let voters: BTreeSet<u64> = local.membership().voter_ids().collect();
    let before = voters.range(..own).filter(|id| Some(**id) != lost);
    let turn = before.map(|_| local.timing.heartbeat / TURN_PART).sum();
    (voters.contains(&own) && voters.len() > 1).then_some(turn)
}
