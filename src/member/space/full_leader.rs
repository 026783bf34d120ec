//! A leader whose disk is nearly full hands the leadership to a voter with space.
//!
//! Only the leader's disk raises the space alarm, so one full disk would otherwise stop all writes
//! and locks. The leader learns the space of the other voters from their status.
//!
//! Invariants
//! - The leader hands over only if the voters with space are a majority. The successor accepts
//!   writes again, and these can fill the disks of the other voters until they fail.
//! - The leader asks only after the alarm has lasted for a moment. Each voter has then measured its
//!   disk with the margin that ends an alarm, so the successor is not about to hand over again.
//! - The quota causes no hand-over, because all members store the same rows.

use super::quota::{CHECK_EVERY, Space};
use crate::api::{Call, Request, Response};
use crate::member::elections::hand_over::{self, DISK_PAUSE_HEARTBEATS};
use crate::member::local_member::LocalMember;
use crate::raft::Peer;
use crate::types::Alarm;
use crate::util::erased::join_all;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// Hands the leadership over whenever this member leads with a nearly full disk, if that helps.
pub(crate) fn hand_over_when_full(space: Arc<Space>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let local = &space.local;
        let is_due = || {
            let has_alarm = || local.state.version().is_ok_and(|it| it.is_short_of_room());
            space.is_disk_short() && local.leader.current().is_me && has_alarm()
        };
        loop {
            while !is_due() {
                local.cadence.next(CHECK_EVERY).await;
            }
            // A voter needs one check to measure its disk, and one heartbeat to update its status.
            sleep((CHECK_EVERY + local.timing.heartbeat) * 2).await;
            if !is_due() {
                continue;
            }
            let Some(successor) = choose_successor(local).await.filter(|_| is_due()) else {
                continue;
            };
            let node = local.identity.node;
            tracing::warn!(node, successor, "the disk is nearly full: handing the leadership over");
            hand_over::begin(local, successor).await;
            sleep(local.timing.heartbeat * DISK_PAUSE_HEARTBEATS).await;
        }
    })
}

/// A voter that has space and has caught up, if the voters with space are a majority.
async fn choose_successor(local: &LocalMember) -> Option<u64> {
    let members = local.membership();
    let [voters] = &members.get_joint_config()[..] else { return None };
    let mut questions = Vec::new();
    for (&id, peer) in members.nodes() {
        if id != local.identity.node && voters.contains(&id) {
            questions.push(async move { has_space(local, id, peer).await.then_some(id) });
        }
    }
    let with_space: Vec<u64> = join_all(questions).await.into_iter().flatten().collect();
    if with_space.len() * 2 <= voters.len() {
        return None;
    }
    for voter in with_space {
        if hand_over::wait_for_successor(local, voter, Instant::now()).await.is_ok() {
            return Some(voter);
        }
    }
    None
}

/// Whether a member answers that it is ready, knows of the alarm, and has space on its disk.
async fn has_space(local: &LocalMember, id: u64, peer: &Peer) -> bool {
    let client = local.leader.client_of(&local.addresses.of(peer));
    let call = Call { request: Request::Status, timeout: local.timing.election_max() };
    let Ok(Response::Status(status)) = client.call(call).await else { return false };
    status.id.get() == id
        && status.health.as_ref().is_some_and(|health| health.is_ready)
        && status.alarms.contains(&Alarm::NoSpace)
        && !status.alarms.contains(&Alarm::DiskNearlyFull)
}
