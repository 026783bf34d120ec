//! Concludes from each round whether a [rollout](crate::replica::rollout) has to wait.
//!
//! For a while a DNS cache lacks each new replica, and still has the address that the rollout has
//! just deleted. Each step would wait for that cache. So a new replica also relies on an earlier
//! one, which has seen the deleted address refuse connections.

use super::Pilot;
use crate::api::locate::Presence;
use crate::replica::course::SETTLED_HEARTBEATS;
use crate::replica::rollout::RolloutState::{Holds, Joined, Released};
use crate::replica::round::Round;
use crate::replica::saved_keys::complete_backup;
use crate::wire::{PortState, port_state};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use std::time::Duration;
use tokio::time::Instant;

/// An address counts as silent unless it refuses a connection within this many heartbeats.
const REFUSAL_HEARTBEATS: u32 = 2;
/// For how long after its last refusal a silent address counts as deleted: twice as long as
/// Kubernetes caches DNS.
const DELETED_FOR: Duration = Duration::from_secs(60);
const CONNECTIONS_AT_ONCE: usize = 8;

impl Pilot {
    /// If the backup lacks saved writes, the rollout could delete the last folder that has them.
    pub(super) fn release_rollout(&self, checks_backup: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(anchor) = &self.roster.anchor else { return };
            if !checks_backup || complete_backup(anchor).await.is_some() {
                self.shared.rollout.set(Released);
            }
        })
    }

    pub(super) fn check_rollout<'a>(&'a mut self, round: &'a Round) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let state = self.shared.rollout.state();
            let began = Instant::now();
            self.contacts.refused.retain(|_, at| state == Released && at.elapsed() < DELETED_FOR);
            let silent = match state != Joined && self.shows_no_member(round) {
                true => self.silent_addresses(round).await,
                false => None,
            };
            let explains_silence = |deleted: &Vec<String>| {
                silent
                    .as_ref()
                    .is_some_and(|all| all.iter().all(|address| deleted.contains(address)))
            };
            let deleted =
                self.contacts.refused.iter().filter(|(_, at)| **at < began).map(|it| it.0.clone());
            let own = self.is_list_whole(round).then(|| deleted.collect()).filter(explains_silence);
            let mut reported = round.reports().filter_map(|it| it.details.deleted.as_ref());
            let is_vacant = own.is_some() || reported.any(explains_silence);
            self.roster.own().deleted = own.filter(|_| state == Released);
            let shown = match state {
                Joined => return,
                _ if round.nodes().any(|node| node.leader().is_some()) => Holds,
                _ if is_vacant => Released,
                unchanged => unchanged,
            };
            // The group can be founded only after the last step of a rollout. The first replicas of
            // a large service must not give up before that.
            if self.shared.rollout.note_replicas(round.answers.len()) {
                self.shared.renew_patience();
            }
            let settled = self.roster.heartbeats(SETTLED_HEARTBEATS);
            let has_changed = self.shared.rollout.note_round(shown, settled);
            if has_changed && shown == Released && !round.unanswered.is_empty() {
                tracing::warn!(
                    addresses = round.unanswered.join(", "),
                    "the replica lets a rollout go on without a group, because these addresses have \
                     refused connections. If members have crashed there, use another port, or run behind a \
                     firewall that rejects this replica, their data is lost when the rollout deletes \
                     their folders"
                );
            }
        })
    }

    /// Whether the lookup has succeeded, and no answer shows a member or a foreign node that this
    /// replica has to wait for.
    fn shows_no_member(&self, round: &Round) -> bool {
        // A member that has restarted belongs to its group already, also without a majority.
        let has_lost_majority = self.node.is_some() && self.roster.own().majority_lost.is_some();
        let stopped = self.group().filter(|_| has_lost_majority);
        let is_awaited = |node: &Presence| node.member.is_some() && node.group != stopped;
        round.gaps.len() == round.unanswered.len() && !round.nodes().any(is_awaited)
    }

    /// A list that lacks this replica, or is too short for a founding, may lack members too.
    fn is_list_whole(&self, round: &Round) -> bool {
        round.answers.contains_key(&self.roster.process)
            && round.answers.len() + round.unanswered.len() >= self.roster.options.expect as usize
    }

    /// Connects to the addresses that have not answered. Records those that refuse, and returns the
    /// silent ones. Returns `None` if one accepts: it may have a member with other certificates.
    async fn silent_addresses(&mut self, round: &Round) -> Option<Vec<String>> {
        let limit = self.roster.heartbeats(REFUSAL_HEARTBEATS);
        let security = &self.builder.security;
        let connect = |at: String| async move { (port_state(&at, security, limit).await, at) };
        let addresses = stream::iter(round.unanswered.clone());
        let mut attempts = addresses.map(connect).buffer_unordered(CONNECTIONS_AT_ONCE);
        let mut silent = Vec::new();
        while let Some((state, address)) = attempts.next().await {
            match state {
                PortState::Refuses => drop(self.contacts.refused.insert(address, Instant::now())),
                PortState::Silent => silent.push(address),
                PortState::Accepts => {
                    self.contacts.refused.remove(&address);
                    return None;
                }
            }
        }
        Some(silent)
    }
}
