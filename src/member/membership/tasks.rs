//! The background tasks of the membership: the leader finishes incomplete changes, and a removed member stops.

use super::changes::{metrics, propose};
use crate::api::{Call, Request};
use crate::error::{Fault, Reason};
use crate::member::local_member::LocalMember;
use crate::member::space::log_limits::cut_log;
use crate::raft::Peer;
use crate::raft::replication::refusals::Refusals;
use crate::util::erased::join_all;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Finishes membership changes that an earlier leader has left incomplete.
pub(crate) fn reconcile(local: Arc<LocalMember>, refusals: Refusals) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut unfinished = None;
        loop {
            sleep(local.timing.patience()).await;
            purge_restored_log(&local).await;
            if !local.leader.current().is_me {
                check_removal(&local, &refusals).await;
                unfinished = None;
                continue;
            }
            let metrics = metrics(&local.raft);
            let members = &metrics.membership_config;
            let is_joint = members.membership().get_joint_config().len() > 1;
            let seen = members.log_id().filter(|_| is_joint);
            // Act only if the same joint membership was there one interval ago. Until then, the
            // request that began the change may still be running.
            if seen.is_some() && seen == unfinished {
                tracing::info!("finishing a membership change that an earlier leader has begun");
                let no_new_voters = ChangeMembers::AddVoterIds(BTreeSet::new());
                let finished = propose(&local, no_new_voters, members);
                // Ignore a failure: the next iteration of the loop retries.
                let _ = timeout(local.timing.patience(), finished).await;
            }
            unfinished = seen;
        }
    })
}

/// If the group was created from a backup, purges the log once, so that a joining member has to begin with a snapshot.
/// No log entry contains the backup's data, so a member that only replayed the log would lack that data.
async fn purge_restored_log(local: &LocalMember) {
    if local.bootstrap.began_restored() && metrics(&local.raft).purged.is_none() {
        cut_log(local).await;
    }
}

/// If no leader has sent a message for a long time, asks the other members whether this member was removed. A voter
/// learns of its removal when it asks for votes, but a learner never asks for votes.
async fn check_removal(local: &LocalMember, refusals: &Refusals) {
    if local.leader.silent_for() < 2 * local.timing.patience() {
        return;
    }
    let known: Vec<(u64, Peer)> = match local.membership() {
        none if none.nodes().next().is_none() => local.bootstrap.members().collect(),
        members => members.nodes().map(|(id, peer)| (*id, peer.clone())).collect(),
    };
    let others = known.into_iter().filter(|(id, _)| *id != local.identity.node);
    join_all(others.map(|(id, peer)| async move {
        // Use a new connection, because a removal is reported in the handshake.
        let other = local.leader.new_client(local.addresses.of(&peer));
        let call = Call { request: Request::Status, timeout: local.timing.patience() };
        let answer = other.call(call).await;
        // Record only errors. Recording a success would clear the record that this peer has refused a connection, but a
        // peer that answers a status request may still refuse this member's Raft messages.
        if answer.is_err() {
            refusals.note(id, &answer);
        }
    }))
    .await;
}

/// Stops this member when the group has removed it. Otherwise it would call the others for ever, and answer clients
/// with old data.
pub(crate) fn leave(local: Arc<LocalMember>, refusals: Refusals) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let node = local.identity.node;
        let mut changes = local.raft.server_metrics();
        loop {
            // A leader that has removed itself keeps running until it has stepped down, so that its
            // removal is replicated.
            if local.is_removed(node) && !local.leader.current().is_me {
                break;
            }
            // If the newest membership entry removes this member, poll every heartbeat until that
            // entry is committed.
            let may_be_removed = local.membership().get_node(&node).is_none();
            let pause =
                if may_be_removed { local.timing.heartbeat } else { Duration::from_secs(3600) };
            select_biased! {
                () = refusals.removed().fuse() => break,
                changed = timeout(pause, changes.changed()).fuse() => {
                    if let Ok(Err(_)) = changed {
                        return;
                    }
                }
            }
        }
        // A replica that has asked for its removal stops the member itself, and no fault should be
        // logged.
        if local.is_leaving() {
            return;
        }
        local.state.end_with(Fault::from_reason(Reason::MemberRemoved { node: node.into() }));
    })
}
