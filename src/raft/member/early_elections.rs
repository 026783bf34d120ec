//! Elects a leader without waiting for an election timeout: after this member's start, and after the leader's process
//! has ended.
//!
//! ```text
//! this member starts ─────────────────────────────────┬─▶ give way to voters ─▶ for one election timeout,
//! the leader's process ends ─▶ disable its Raft lease ┘   with lower ids        pre-vote while no member leads
//! ```
//!
//! A voter refuses votes and pre-votes for some time after it has heard from the leader: this is the leader's *Raft
//! lease*. So a pre-vote does not disturb a working leader. It succeeds early only if each voter of a majority has
//! noticed the leader's exit, or has heard from no leader since its own start. An election is safe at any time: at
//! worst it replaces a running leader, and no data is at risk.

use crate::fault::{Point, point};
use crate::logging::{Library, quietly};
use crate::raft::Vote;
use crate::raft::consensus::context::MemberContext;
use futures::FutureExt;
use futures::future::select;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Voters ask for votes in the order of their ids, `heartbeat / TURN_PART` apart. If two voters asked at the same time,
/// the second could depose the first.
const TURN_PART: u32 = 10;
/// The pause between two pre-votes begins at `heartbeat / FIRST_PAUSE_PART`, because the other voters notice an exit
/// within milliseconds. It doubles up to `heartbeat / LAST_PAUSE_PART`.
const FIRST_PAUSE_PART: u32 = 50;
const LAST_PAUSE_PART: u32 = 8;

/// The end of the process of this member's leader.
#[derive(Clone, Copy, PartialEq)]
struct LeaderExit {
    /// This member's vote for that leader.
    vote: Vote,
    noticed: Instant,
}

/// Campaigns after the start, and again after each exit of a leader.
pub(super) async fn elect_early(context: Arc<MemberContext>) {
    let mut last: Option<LeaderExit> = None;
    loop {
        let campaign = campaign(&context, last.map(|exit| exit.vote.leader_id.node_id));
        let (next, campaign) =
            (pin!(next_exit(&context, last)), pin!(campaign.then(|_| pending())));
        let (exit, _) = select(next, campaign).await.factor_first();
        let (node, member) = (context.identity.node, exit.vote.leader_id.node_id);
        // Disable the old leader's Raft lease, so that this member can grant votes. openraft does that when it is told
        // of a leadership transfer, so report a transfer from the old leader to itself, which has no other effect.
        let nowhere = TransferLeaderRequest::new(exit.vote, member, None);
        let disabled = quietly(Library::Openraft, context.raft.handle_transfer_leader(nowhere));
        let _ = timeout(context.timing.patience(), disabled).await;
        point(Point::LeaderEnded);
        if last.replace(exit).is_none_or(|last| last.vote != exit.vote) {
            tracing::info!(
                node,
                member,
                "the process of the leader has ended: this node starts an election"
            );
        }
    }
}

/// Waits until the leader's process has ended and this member is a voter. Ignores `last`, the previous result.
async fn next_exit(context: &MemberContext, last: Option<LeaderExit>) -> LeaderExit {
    let (mut ended, mut leadership) = (context.exits.ended(), context.leader.changes());
    loop {
        let vote = context.raft.server_metrics().borrow_watched().vote;
        let noticed = ended.borrow_and_update().get(&vote.leader_id.node_id).copied();
        if let Some(exit) = noticed.map(|noticed| LeaderExit { vote, noticed })
            && vote.committed
            && last != Some(exit)
            && turn(context, None).is_some()
        {
            return exit;
        }
        // `context` owns the senders of both channels, so neither closes.
        let _ = select(pin!(ended.changed()), pin!(leadership.changed())).await;
    }
}

/// For one election timeout, asks for votes whenever no member leads. `ended` is the leader whose process has ended.
async fn campaign(context: &MemberContext, ended: Option<u64>) -> Option<()> {
    let heartbeat = context.timing.heartbeat;
    let until = Instant::now() + context.timing.election_max();
    let turn = turn(context, ended)?;
    let mut vote = current_vote(context).await?;
    let mut pause = heartbeat / FIRST_PAUSE_PART;
    sleep(turn).await;
    // Keep checking after a leader is elected, because a second election may be needed. A voter whose pre-vote was
    // granted just before the first election may still raise the term. That deposes the new leader, even if the voter's
    // log is too short to win.
    while Instant::now() < until {
        let before = std::mem::replace(&mut vote, current_vote(context).await?);
        if vote != before && !vote.committed {
            // This member or another one has become a candidate. Wait, so that the voters can write their votes to
            // disk: another pre-vote could restart the election.
            sleep(heartbeat + turn).await;
            continue;
        }
        let leader = context.leader.current().leader;
        if leader.is_none_or(|leader| context.exits.ended().borrow().contains_key(&leader)) {
            quietly(Library::Openraft, context.raft.trigger().elect(true)).await.ok()?;
        }
        sleep(pause).await;
        pause = (pause * 2).min(heartbeat / LAST_PAUSE_PART);
    }
    Some(())
}

/// How long this member waits before it asks for votes, so that voters with lower ids, except `ended`, can ask first.
/// `None` if this member is not a voter, or is the only voter, which openraft elects at once.
fn turn(context: &MemberContext, ended: Option<u64>) -> Option<Duration> {
    let own = context.identity.node;
    let voters: BTreeSet<u64> = context.membership().voter_ids().collect();
    let before = voters.range(..own).filter(|id| Some(**id) != ended);
    let turn = before.map(|_| context.timing.heartbeat / TURN_PART).sum();
    (voters.contains(&own) && voters.len() > 1).then_some(turn)
}

/// Returns this member's vote after openraft has finished its earlier work, such as writing a vote to the disk. `None`
/// if openraft has ended.
async fn current_vote(context: &MemberContext) -> Option<Vote> {
    let vote = context.raft.with_raft_state(|state| *state.vote_ref());
    quietly(Library::Openraft, vote).await.ok()
}
