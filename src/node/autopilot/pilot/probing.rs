//! Concludes from each round whether a [rollout](crate::node::autopilot::rollout) has to wait.
//!
//! For a while a DNS cache lacks each new replica, and still has the address that the rollout has
//! just deleted. Each step would wait for that cache. So a new replica also relies on an earlier
//! one, which has seen the deleted address refuse connections.

use super::{Pilot, SETTLED_HEARTBEATS};
use crate::api::locate::Presence;
use crate::erased::boxed;
use crate::node::autopilot::rollout::RolloutState::{Holds, Joined, Released};
use crate::node::autopilot::round::Round;
use crate::wire::refuses_connections;
use futures::stream::{self, StreamExt};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// An address counts as silent unless it refuses a connection within this many heartbeats.
const REFUSAL_HEARTBEATS: u32 = 2;
/// For how long after its last refusal a silent address counts as deleted: twice as long as
/// Kubernetes caches DNS.
const DELETED_FOR: Duration = Duration::from_secs(60);
const CONNECTIONS_AT_ONCE: usize = 8;

impl Pilot {
    #[boxed]
    pub(super) async fn check_rollout(&mut self, round: &Round) {
        let state = self.shared.rollout.state();
        let is_vacant = state != Joined && self.shows_no_member(round);
        let sees_no_group = is_vacant && self.do_all_others_refuse(round).await;
        self.roster.own().sees_no_group = sees_no_group && state == Released;
        let is_told = is_vacant && round.reports().any(|it| it.details.sees_no_group);
        let shown = match state {
            Joined => return,
            _ if round.nodes().any(|node| node.leader().is_some()) => Holds,
            _ if sees_no_group || is_told => Released,
            unchanged => unchanged,
        };
        self.shared.rollout.note_replicas(round.answers.len());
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

    /// Whether each address that has not answered refuses connections, or seems to have been
    /// deleted by the rollout that this replica has released.
    async fn do_all_others_refuse(&mut self, round: &Round) -> bool {
        // A list that lacks this replica, or is too short for a founding, may lack members too.
        if !round.answers.contains_key(&self.roster.process)
            || round.answers.len() + round.unanswered.len() < self.roster.options.expect as usize
        {
            return false;
        }
        let is_released = self.shared.rollout.state() == Released;
        self.refused.retain(|_, at| is_released && at.elapsed() < DELETED_FOR);
        let limit = self.roster.heartbeats(REFUSAL_HEARTBEATS);
        let security = &self.builder.security;
        let connect = |address: String| async move {
            let refuses = timeout(limit, refuses_connections(&address, security)).await;
            (address, refuses == Ok(true))
        };
        let addresses = stream::iter(round.unanswered.clone());
        let mut attempts = addresses.map(connect).buffer_unordered(CONNECTIONS_AT_ONCE);
        while let Some((address, refuses)) = attempts.next().await {
            if refuses {
                self.refused.insert(address, Instant::now());
            } else if !self.refused.contains_key(&address) {
                return false;
            }
        }
        true
    }
}
