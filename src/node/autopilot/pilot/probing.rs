//! Concludes from each round whether a [rollout](crate::node::autopilot::rollout) has to wait.

use super::{Pilot, SETTLED_HEARTBEATS};
use crate::api::locate::Presence;
use crate::erased::boxed;
use crate::node::autopilot::rollout::RolloutState::{Holds, Joined, Released};
use crate::node::autopilot::round::Round;
use crate::wire::refuses_connections;
use tokio::time::timeout;

/// An address counts as silent unless it refuses a connection within this many heartbeats.
const REFUSAL_HEARTBEATS: u32 = 2;

impl Pilot {
    #[boxed]
    pub(super) async fn check_rollout(&self, round: &Round) {
        let shown = match self.shared.rollout.state() {
            Joined => return,
            _ if round.nodes().any(|node| node.leader().is_some()) => Holds,
            Holds if self.shows_no_group(round).await => Released,
            unchanged => unchanged,
        };
        self.shared.rollout.note_replicas(round.answers.len());
        let settled = self.roster.heartbeats(SETTLED_HEARTBEATS);
        let has_changed = self.shared.rollout.note_round(shown, settled);
        if has_changed && shown == Released && !round.unanswered.is_empty() {
            tracing::warn!(
                addresses = round.unanswered.join(", "),
                "the replica lets a rollout go on without a group, because these addresses refuse \
                 connections. If members have crashed there, use another port, or run behind a \
                 firewall that rejects this replica, their data is lost when the rollout deletes \
                 their folders"
            );
        }
    }

    /// Whether no listed address can have a member that this replica has to wait for.
    async fn shows_no_group(&self, round: &Round) -> bool {
        // A list that lacks this replica, or is too short for a founding, may lack members too.
        let is_whole = round.answers.contains_key(&self.roster.process)
            && round.answers.len() + round.unanswered.len() >= self.roster.options.expect as usize;
        // A member that has restarted belongs to its group already, also without a majority.
        let has_lost_majority = self.node.is_some() && self.roster.own().majority_lost.is_some();
        let stopped = self.group().filter(|_| has_lost_majority);
        let is_awaited = |node: &Presence| node.member.is_some() && node.group != stopped;
        if !is_whole || round.gaps.len() > round.unanswered.len() || round.nodes().any(is_awaited) {
            return false;
        }
        let limit = self.roster.heartbeats(REFUSAL_HEARTBEATS);
        for address in &round.unanswered {
            let refuses = refuses_connections(address, &self.builder.security);
            if timeout(limit, refuses).await != Ok(true) {
                return false;
            }
        }
        true
    }
}
