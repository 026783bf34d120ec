//! The shutdown of a replica: its member stays until the group has removed it.

use super::{Pilot, URGENT_ROUNDS, is_removal};
use crate::error::{Error, Reason, Result};
use crate::fault::{Bug, bug};
use crate::member::autopilot::manager::{has_vote, is_last};
use crate::member::context::MemberContext;
use crate::replica::course::leaving::{self, Closable, Parting};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use tokio::time::{Instant, sleep, timeout};

impl Pilot {
    /// Waits for up to `leave_within` until the group has removed this replica's member. Fails if
    /// other members still count on its vote.
    pub(super) fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(context) = self.context() else { return self.leave_without_copy() };
            if self.autopilot.is_folder_durable || bug(Bug::LeavesWithoutRemoval) {
                return Ok(());
            }
            self.roster.set_leaving(true);
            let limit = self.roster.options.leave_within;
            let node = context.identity.node;
            tracing::info!(node, ?limit, "the replica hands its data over, and leaves its group");
            let began = Instant::now();
            if timeout(limit, self.wait_for_removal(&context)).await == Ok(true)
                || !has_vote(&context)
            {
                return Ok(());
            }
            tracing::warn!(
                node,
                ?limit,
                "no other replica has taken over: the group still counts on this data folder"
            );
            let waited = began.elapsed();
            if is_last(&context) {
                let Some(anchor) = context.anchor().filter(|it| !it.is_adopting) else {
                    return Ok(());
                };
                return Err(Error::from(Reason::DeadlinePassed { waited }).worded(format!(
                    "the last replica has stopped, but could not leave all data in its anchor ({}): \
                     unsaved writes are only in the folder {}",
                    anchor.status(context.identity.group),
                    self.builder.folder.display()
                )));
            }
            Err(Error::from(Reason::DeadlinePassed { waited }).worded(format!(
                "the replica has stopped, but could not give its vote back in {waited:.1?}, so the \
                 group still counts on member {node}: if the group has no leader now, start a replica \
                 with the folder {}",
                self.builder.folder.display()
            )))
        })
    }

    /// `None` unless the member could leave its data in an anchor.
    fn closable(&self, context: &MemberContext) -> Option<Closable> {
        let anchor = self.roster.anchor.as_ref().filter(|it| !it.is_adopting)?;
        if context.known_leader().is_none() {
            // Makes the replica read the record more often.
            self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
        }
        let record = anchor.rules().record().cloned()?;
        let is_last = is_last(context) && !self.roster.awaits_member();
        let is_reverted = anchor.rules().setback.is_some();
        let can_save = !is_reverted && anchor.troubles().error().is_none();
        Some(Closable { record, is_last, can_save })
    }

    /// Returns whether the anchor has all data now.
    async fn leave_through_anchor(&mut self, context: &MemberContext) -> bool {
        let Some(anchor) = self.roster.anchor.clone() else { return false };
        let closed = self.close(&anchor, context).await;
        match &closed {
            Ok(()) => tracing::info!("the last replica has left the data in the anchor"),
            Err(error) => tracing::warn!(%error, "the replica cannot leave the data in the anchor"),
        }
        closed.is_ok()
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
            let asked = Instant::now();
            let round = select_biased! {
                round = self.ask().fuse() => round,
                _ = leadership.changed().fuse() => continue,
            };
            let closable = self.closable(context);
            match leaving::next(&self.observe(&round, asked), context.origin(), closable) {
                Parting::Released => return true,
                Parting::NeverReleased => return false,
                Parting::Close => return self.leave_through_anchor(context).await,
                Parting::AwaitLeader => {
                    // The leader may have removed this member, closed the record and ended.
                    if let Some(anchor) = &self.roster.anchor
                        && context.known_leader().is_some()
                    {
                        anchor.prompted.notify_one();
                    }
                    _ = timeout(timing.heartbeat, leadership.changed()).await;
                }
                Parting::AwaitRemoval => sleep(timing.heartbeat / URGENT_ROUNDS).await,
            }
        }
        true
    }
}
