//! Elects a leader soon after all members have started.
//!
//! A member that has just started may only have missed the messages of the leader, so openraft waits for a whole
//! election timeout. But a pre-vote shows at once whether there is a leader: voters that hear from a leader refuse the
//! pre-vote, and nothing changes. So this member asks for votes whenever there is no leader in its first election
//! timeout.

use crate::logging::{Library, quietly};
use crate::raft::consensus::context::MemberContext;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// A voter pauses for `heartbeat / PAUSE_PART` between two attempts. Voters begin in the order of their ids,
/// `heartbeat / TURN_PART` apart. If two voters began at the same time, they could split the votes.
const PAUSE_PART: u32 = 8;
const TURN_PART: u32 = 32;

pub(super) async fn elect_after_start(context: Arc<MemberContext>) {
    let (own, timing) = (context.identity.node, context.timing);
    let until = Instant::now() + timing.election_max();
    let voters: BTreeSet<u64> = context.membership().voter_ids().collect();
    let before = u32::try_from(voters.range(..own).count()).unwrap_or(u32::MAX);
    // openraft elects the only voter of a group at once.
    if !voters.contains(&own) || voters.len() == 1 {
        return;
    }
    sleep(timing.heartbeat / TURN_PART * before.min(TURN_PART)).await;
    let mut campaigns = None;
    while Instant::now() < until {
        // Wait with an empty request until openraft has finished its earlier work, such as writing its vote to the
        // disk.
        let asked = context.raft.with_raft_state(|_| ());
        if quietly(Library::Openraft, asked).await.is_err() {
            return;
        }
        // An election lasts until the voters have written their votes to disk. A new attempt would restart the
        // election, so give a running one a heartbeat to finish.
        let is_candidate = {
            let metrics = context.raft.server_metrics();
            metrics.borrow_watched().state == ServerState::Candidate
        };
        let since = is_candidate.then(|| *campaigns.get_or_insert_with(Instant::now));
        let can_campaign = since.is_none_or(|since| since.elapsed() > timing.heartbeat);
        // Stay in the loop even if there is a leader: a candidate that has asked for votes earlier may depose the first
        // leader at once.
        if can_campaign && context.leader.current().leader.is_none() {
            campaigns = None;
            let _ = quietly(Library::Openraft, context.raft.trigger().elect(true)).await;
        }
        sleep(timing.heartbeat / PAUSE_PART).await;
    }
}
