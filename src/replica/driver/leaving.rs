//! The shutdown of a replica: its member stays until the group has removed it. With an anchor, the
//! last replica closes the record instead:
//!
//! ```text
//! stop the member ─▶ read its log ─▶ write the saved state ─▶ set the files aside ─▶ swap the record
//! ```

use super::{ReplicaDriver, now};
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{AnchorError, DataPosition, SavedState};
use crate::api::founding::is_needed;
use crate::api::level::Level;
use crate::error::{Reason, Result};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::member::context::MemberContext;
use crate::raft::directories::retire::Disposal;
use crate::raft::run_blocking;
use crate::replica::autopilot::manager::{has_vote, is_last};
use crate::replica::machine::asking::URGENT_PROBES;
use crate::replica::machine::leaving::{self, LeavingMember, LeavingStep};
use crate::replica::member_files::LastExcerpt;
use crate::replica::probe::Probe;
use crate::replica::saving::excerpts::ExcerptOptions;
use futures::{FutureExt, select_biased};
use tokio::time::{sleep, timeout};

impl ReplicaDriver {
    /// Waits for up to `leave_within` until the group has removed this replica's member. Fails if
    /// other members still count on its vote.
    pub(super) async fn leave(&mut self) -> Result<()> {
        let Some(member) = self.member() else {
            let fault = self.shared.disk_fault.borrow().clone();
            return leaving::without_member(&self.observe(&Probe::default()), fault.as_ref());
        };
        if mutant(Mutant::LeavesWithoutRemoval) {
            return Ok(());
        }
        if self.options.durable_folder {
            return Ok(());
        }
        self.roster.set_leaving(true);
        let limit = self.roster.options.leave_within;
        let node = member.identity.node;
        tracing::info!(node, ?limit, "the replica hands its data over, and leaves its group");
        let began = now();
        let has_left = timeout(limit, self.wait_for_removal(&member)).await == Ok(true);
        if has_left && self.anchor().is_some() && self.node.is_some() {
            // The group goes on without this member. If the store were later emptied or restored, a
            // start would take its files for the newest data, and bring outdated values back.
            drop(member);
            if let Err(error) = self.retire(Disposal::Keep).await {
                tracing::warn!(%error, "the files of the former member are left in place");
            }
            return Ok(());
        }
        if has_left || !has_vote(&member) {
            return Ok(());
        }
        self.log.kept_vote(&member, now() - began).map_or(Ok(()), Err)
    }

    /// Returns `true` when the group no longer needs the member, and `false` if waiting is useless.
    async fn wait_for_removal(&mut self, member: &MemberContext) -> bool {
        let heartbeat = self.options.timing().heartbeat;
        let anchor = self.roster.anchor.clone();
        while !member.is_removed(member.identity.node) {
            if let Some(error) = member.failure() {
                return error.is_removal();
            }
            if mutant(Mutant::ShutdownGivesUpEarly) {
                // An election passes for the removal.
                if self.presence().leader().is_none() {
                    return true;
                }
            }
            let mut leadership = member.leader.changes();
            let probe = select_biased! {
                probe = self.ask().boxed().fuse() => probe,
                _ = leadership.changed().fuse() => continue,
            };
            let knows_leader = member.known_leader().is_some();
            if !knows_leader && !self.options.has_list() {
                self.roster.set_leaderless(true);
            }
            let state = LeavingMember {
                is_last: is_last(member) && !self.roster.awaits_member(),
                reaches_store: self.anchor().is_some_and(|link| link.troubles().error().is_none()),
            };
            let step = self.consult(&probe, |_, seen, rules| leaving::next(seen, rules, state));
            match (step, &anchor) {
                (LeavingStep::Stop, _) => return true,
                (LeavingStep::StopWithVote, _) | (LeavingStep::Close, None) => return false,
                (LeavingStep::Close, Some(anchor)) => {
                    let closed = self.close(anchor, member).boxed().await;
                    self.log.closed(&closed);
                    return closed.is_ok();
                }
                (LeavingStep::AwaitLeader, _) => {
                    // The leader may have removed this member, closed the record and ended.
                    if knows_leader && let Some(anchor) = &anchor {
                        anchor.prompted.notify_one();
                    }
                    _ = timeout(heartbeat, leadership.changed()).await;
                }
                (LeavingStep::AwaitRemoval, _) => sleep(heartbeat / URGENT_PROBES).await,
            }
        }
        true
    }

    /// Stops `member` for good, and leaves all its data in the anchor. Retries during an outage of
    /// the store, so the caller has to limit the time.
    async fn close(&mut self, anchor: &AnchorLink, member: &MemberContext) -> Result<()> {
        let group = member.origin();
        let sessions = member.sessions();
        let bytes_max = anchor.bytes_max;
        let files = self.files();
        self.stop_member().await?;
        let saved = anchor.rules().record().and_then(|record| record.saved_in(group.id));
        let read = move || {
            let options = ExcerptOptions { is_session: &sessions, bytes_max };
            files.excerpt(saved, &options)
        };
        let LastExcerpt { copy, data, level, has_sessions } = run_blocking(read).await??;
        // The voters of rule 6 are those in the log of the stopped member.
        if !is_needed(member.identity.node, &copy.voters) {
            return Err(Reason::MembersAreChanging.into());
        }
        let position = DataPosition::new(group, copy.last_entry);
        let saved_state = anchor.saved_state_at(position, data);
        store_last_saved_state(anchor, &saved_state, level).await?;
        failpoint(Failpoint::ClosingStored);
        // The record stays open, so that a recovered group waits until those sessions have ended.
        if !has_sessions {
            return Ok(());
        }
        let files = self.files();
        run_blocking(move || files.set_aside()).await??;
        failpoint(Failpoint::ClosingRetired);
        loop {
            match anchor.try_closing(position).await {
                Ok(true) => return Ok(()),
                Ok(false) => sleep(anchor.short_pause()).await,
                Err(error) => pause_after(anchor, error).await?,
            }
        }
    }
}

/// Fails unless the store may work again by itself.
async fn pause_after(anchor: &AnchorLink, error: AnchorError) -> Result<()> {
    let AnchorError::Away(_) = error else {
        return Err(Reason::BadOption { detail: anchor.explain(error).to_string() }.into());
    };
    sleep(anchor.short_pause()).await;
    Ok(())
}

/// Stores the saved state of a group that closes. Tries again during an outage of the store.
async fn store_last_saved_state(
    anchor: &AnchorLink,
    saved_state: &SavedState,
    level: Level,
) -> Result<()> {
    if mutant(Mutant::ClosesWithoutSaving) {
        return Ok(());
    }
    while let Err(error) = anchor.store_saved_state(saved_state, level, true).await {
        pause_after(anchor, error).await?;
    }
    Ok(())
}
