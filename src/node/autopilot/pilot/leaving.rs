//! The shutdown of a replica: its member stays until the group has removed it.

use super::{Pilot, URGENT_ROUNDS, is_leader_for, is_removal};
use crate::api::locate::Instruction;
use crate::erased::boxed;
use crate::error::{Error, Reason, Result};
use crate::fault::{Bug, bug};
use crate::member::autopilot::manager::{has_vote, is_last};
use crate::member::context::MemberContext;
use futures::{FutureExt, select_biased};
use tokio::time::{Instant, sleep, timeout};

impl Pilot {
    /// Waits for up to `leave_within` until the group has removed this replica's member. Fails if
    /// other members still count on its vote.
    #[boxed]
    pub(super) async fn leave(&mut self) -> Result<()> {
        let Some(context) = self.context() else { return Ok(()) };
        if self.autopilot.is_folder_durable || bug(Bug::LeavesWithoutRemoval) {
            return Ok(());
        }
        self.roster.set_leaving(true);
        let limit = self.roster.options.leave_within;
        let node = context.identity.node;
        tracing::info!(
            node,
            ?limit,
            "the replica leaves its group, when another one has its data and its vote"
        );
        let began = Instant::now();
        if timeout(limit, self.wait_for_removal(&context)).await == Ok(true) || !has_vote(&context)
        {
            return Ok(());
        }
        tracing::warn!(
            node,
            ?limit,
            "no other replica has taken over: the group still counts on this data folder"
        );
        if is_last(&context) {
            return Ok(());
        }
        let waited = began.elapsed();
        Err(Error::from(Reason::DeadlinePassed { waited }).worded(format!(
            "the replica has stopped, but could not give its vote back in {waited:.1?}, so the \
             group still counts on member {node}: if the group has no leader now, start a replica \
             with the folder {}",
            self.builder.folder.display()
        )))
    }

    /// Returns `true` when the group no longer needs the member, and `false` if waiting is useless.
    /// The lack of a leader does not end the wait, because the network or a voter may return.
    async fn wait_for_removal(&mut self, context: &MemberContext) -> bool {
        let timing = self.builder.timing;
        while !context.is_removed(context.identity.node) {
            if let Some(error) = context.failure() {
                return is_removal(&error);
            }
            let own = self.presence();
            if bug(Bug::ShutdownGivesUpEarly) && own.leader().is_none() {
                return true;
            }
            let mut leadership = context.leader.changes();
            let round = select_biased! {
                round = self.ask().fuse() => round,
                _ = leadership.changed().fuse() => continue,
            };
            if round.successor_of(context.origin()).is_some() {
                return true;
            }
            match round.answers.values().find(|(_, it)| is_leader_for(&own, &it.callee)) {
                Some((_, it)) if it.instruction == Some(Instruction::Stop) => return true,
                // A leader that was started with `form` or `join` removes no member by itself.
                Some((_, it)) if it.callee.replica.is_none() => return false,
                None if !own.leads() => drop(timeout(timing.heartbeat, leadership.changed()).await),
                _ => sleep(timing.heartbeat / URGENT_ROUNDS).await,
            }
        }
        true
    }
}
