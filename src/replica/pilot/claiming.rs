//! A replica claims the anchor's record for a successor group, or closes it for its own group.
//!
//! ```text
//! claim   read the backup ─▶ stop the member ─▶ read its log ─▶ swap ─▶ restore ─▶ found alone
//! close   stop the member ─▶ read its log ─▶ write the backup ─▶ retire the files ─▶ swap
//! ```
//!
//! Invariants
//! - The voters of rules 5 and 6 are those in the log of the stopped member.
//! - The member's files are retired before a successor can serve. So a restart cannot give the old
//!   group its majority back while its permit lasts.
//! - A claim that a crash interrupts is never continued. The record then expires.

use super::Pilot;
use super::founding::{FirstState, Founding};
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{AnchorError, AnchorRecord, CopyPosition, RecordPhase};
use crate::anchor::rules::{
    ClaimGround, ClaimSource, Claimant, Descent, RecordSwap, Sighting, choose_source, is_needed,
    tail,
};
use crate::error::{Reason, Result};
use crate::fault::{Bug, Point, bug, point};
use crate::member::backup::for_anchor::{ExcerptOptions, verified};
use crate::member::backup::in_place::{LastExcerpt, StoppedCopy};
use crate::member::context::MemberContext;
use crate::raft::identity::{random_u64, random_u128, wall_clock};
use crate::raft::run_blocking;
use crate::replica::course::start_error;
use crate::replica::route::CallRoute;
use crate::types::{Alarm, GroupEvent};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

/// The known bugs that the comparison of a copy with the record would hide from the simulation.
const HIDDEN_BY_COMPARISON: [Bug; 5] = [
    Bug::RevertedFolderCounts,
    Bug::AnyVoterClaims,
    Bug::VoterClaimsOtherGroup,
    Bug::ClaimsWithOlderCopy,
    Bug::JointStepIsSkipped,
];

impl Pilot {
    /// Founds a successor if this replica wins the record. Otherwise it goes on as before.
    pub(super) fn claim<'a>(
        &'a mut self,
        ground: ClaimGround,
        old: &'a Sighting,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(anchor) = self.roster.anchor.clone() else { return Ok(()) };
            self.check_room_to_found().await?;
            let had_others = self.context().is_some_and(|it| !it.other_addresses().is_empty());
            let outcome = self.win_record(&anchor, ground, old).await;
            anchor.prompted.notify_one();
            if let Ok(Some((record @ AnchorRecord { group: Some(new), .. }, state))) = outcome {
                point(Point::ClaimWritten);
                self.course.note_won_claim();
                self.shared.route.send_replace(CallRoute::None);
                self.announce(&record);
                if had_others && ground != ClaimGround::Closed {
                    self.roster.own().lost_replica = Some(Instant::now());
                    tracing::warn!(group = self.roster.name, "{}", Alarm::ReplicaLost);
                }
                self.found(Founding { group: new.into(), state, reserved: None }).await?;
                // A round with the silent members would delay the renewals of this process's
                // sessions.
                self.contacts.searched = Some(Instant::now());
                return Ok(());
            }
            if self.node.is_none() && self.vacancy.is_none() {
                self.open().await?;
            }
            if let Err(error) = outcome.map_err(|it| anchor.explain(it)) {
                self.check_start(&error)?;
                if self.logged.majority_lost.holds().is_some() {
                    tracing::error!(group = self.roster.name, %error, "the replica cannot found a group");
                }
                self.course.note_failed_claim(Instant::now(), error);
            }
            Ok(())
        })
    }

    fn check_start(&self, error: &AnchorError) -> Result<()> {
        let may_serve = *self.shared.has_started.borrow() || self.shared.rollout.has_been_ready();
        start_error(may_serve, error).map_or(Ok(()), Err)
    }

    /// Fails only if the store refuses the write of a replica that is starting.
    pub(super) async fn write_notes(&self, swap: &RecordSwap) -> Result<()> {
        let Some(anchor) = &self.roster.anchor else { return Ok(()) };
        anchor.write_notes(swap).await.or_else(|it| self.check_start(&anchor.explain(it)))
    }

    /// Returns `None` if another replica has written the record first.
    async fn win_record(
        &mut self,
        anchor: &AnchorLink,
        ground: ClaimGround,
        old: &Sighting,
    ) -> Result<Option<(AnchorRecord, FirstState)>, AnchorError> {
        let own = self.presence();
        let mut old = old.clone();
        if ground == ClaimGround::NeededVoter {
            // The other voter may have renewed the record just before its end.
            anchor.read_record().await?;
            let is_same = |it: &Sighting| {
                it.record.group == old.record.group && it.record.phase != RecordPhase::Closed
            };
            let Some(new) = anchor.rules().current().cloned().filter(is_same) else {
                return Ok(None);
            };
            old = new;
            self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
        }
        let backup = match ground {
            ClaimGround::NeededVoter => Ok(None),
            _ => anchor.read_backup().await,
        };
        // The backup may have just shown that the copy is foreign. The next round sets it aside.
        let descent = |it: CopyPosition| anchor.rules().descent(it.group, anchor.is_adopting);
        if CopyPosition::of(&own).map(descent) == Some(Descent::Foreign) {
            return Ok(None);
        }
        let choose = |own| match ground {
            ClaimGround::NeededVoter => Ok(ClaimSource::OwnCopy),
            _ => choose_source(&old.record, own, backup.clone().map(|it| it.map(|it| it.position))),
        };
        // The folder may have been put back to an older state, so compare it with the record.
        let compared = Some(&old.record).filter(|_| !HIDDEN_BY_COMPARISON.into_iter().any(bug));
        let staged = match (choose(CopyPosition::of(&own))?, own.group) {
            (ClaimSource::OwnCopy, Some(group)) => {
                let saved = compared.and_then(|it| it.saved_in(group.id));
                let staged = self.stage_copy(tail(ground, old.record.saved, group.id), saved).await;
                if let Err(error) = &staged
                    && self.logged.majority_lost.holds().is_some()
                {
                    tracing::error!(%error, "the replica cannot found a group from its own copy");
                }
                staged.ok().map(|copy| (group, copy))
            }
            _ => None,
        };
        let has_all = |(_, it): &(_, StoppedCopy)| {
            let is_reverted = compared.is_some_and(|record| it.revision < record.revision);
            !is_reverted && own.member_id().is_some_and(|id| is_needed(id, &it.voters))
        };
        if ground == ClaimGround::NeededVoter && !staged.as_ref().is_some_and(has_all) {
            let text =
                "the replica's copy is unreadable, or may lack writes: it waits for a permit";
            return Err(AnchorError::Away(text.to_owned()));
        }
        let source =
            choose(staged.as_ref().map(|(group, it)| CopyPosition::new(*group, it.last_entry)))?;
        let restored = self.restored.filter(|_| source == ClaimSource::Empty);
        let (copy, state) = match (source, staged, backup) {
            (ClaimSource::OwnCopy, Some((group, it)), _) => {
                (Some((group.into(), it.revision)), FirstState::Staged(it.revision))
            }
            (ClaimSource::Backup, _, Ok(Some(backup))) => {
                let revision = verified(&backup.data)?.revision.get();
                (
                    Some((backup.position.group, revision)),
                    FirstState::AnchorBackup(revision, backup.data),
                )
            }
            _ => (None, restored.map_or(FirstState::Empty, |_| FirstState::Restored)),
        };
        point(Point::ClaimPrepared);
        let claimant = Claimant {
            ground,
            address: own.address,
            copy,
            restored,
            clock: wall_clock(),
            random: random_u128(),
        };
        let swap = anchor.rules().claim(Instant::now(), &old, claimant);
        // A store that refuses writes has also kept the leader from renewing its permit.
        let swapped =
            anchor.swap_record(&swap).await.inspect_err(|_| anchor.rules().restart_watch());
        Ok(swapped?.then_some((swap.record, state)))
    }

    /// Tells the application that the group of `record` replaces this replica's group.
    pub(super) fn announce(&self, record: &AnchorRecord) {
        let Some(new) = record.group else { return };
        let known = self.group().map(|it| it.revision);
        if known.is_some() {
            self.shared.events.push(GroupEvent::Refounded { group: new.id });
        }
        let is_news = |first: u64| known.map_or(first == new.first_revision, |it| it < first);
        if let Some(lost) = record.lost.filter(|it| is_news(it.before.get())) {
            tracing::warn!(group = self.roster.name, "{lost}");
            self.shared.events.push(GroupEvent::WritesLost { lost });
        }
    }

    /// Stops `member` for good, and leaves all its data in the anchor. Retries
    /// during an outage of the store, so the caller has to limit the time.
    pub(super) fn close<'a>(
        &'a mut self,
        anchor: &'a AnchorLink,
        member: &'a MemberContext,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let group = member.origin();
            let sessions = member.sessions();
            let bytes_max = anchor.bytes_max;
            let files = self.files();
            self.release().await?;
            let saved = anchor.rules().record().and_then(|it| it.saved_in(group.id));
            let read = move || {
                files.excerpt(
                    saved,
                    &ExcerptOptions { is_session: &sessions, bytes_max, known_digest: None },
                )
            };
            let LastExcerpt { copy, data, has_sessions } = run_blocking(read).await??;
            if !is_needed(member.identity.node, &copy.voters) {
                return Err(Reason::MembersAreChanging.into());
            }
            let position = CopyPosition::new(group, copy.last_entry);
            let backup = anchor.backup_at(position, data);
            while !bug(Bug::ClosesWithoutBackup)
                && let Err(error) = anchor.store_backup(&backup, true).await
            {
                pause_after(anchor, error).await?;
            }
            point(Point::ClosingStored);
            // The record stays open, so that a successor waits until those sessions have ended.
            if !has_sessions {
                return Ok(());
            }
            let files = self.files();
            run_blocking(move || files.set_aside()).await??;
            point(Point::ClosingRetired);
            loop {
                match try_closing(anchor, position).await {
                    Ok(true) => return Ok(()),
                    Ok(false) => sleep(anchor.short_pause()).await,
                    Err(error) => pause_after(anchor, error).await?,
                }
            }
        })
    }
}

/// Returns `true` if the record no longer lets the group of `position` serve.
async fn try_closing(anchor: &AnchorLink, position: CopyPosition) -> Result<bool, AnchorError> {
    anchor.read_record().await?;
    let swap = anchor.rules().closing(Instant::now(), position, random_u64());
    if let Some(swap) = swap {
        anchor.swap_record(&swap).await?;
    }
    let is_open =
        |it: &AnchorRecord| it.names(position.group.id) && it.phase != RecordPhase::Closed;
    Ok(!anchor.rules().record().is_some_and(is_open))
}

/// Fails unless the store may work again by itself.
async fn pause_after(anchor: &AnchorLink, error: AnchorError) -> Result<()> {
    let AnchorError::Away(_) = error else {
        return Err(Reason::BadOption { detail: anchor.explain(error).to_string() }.into());
    };
    sleep(anchor.short_pause()).await;
    Ok(())
}
