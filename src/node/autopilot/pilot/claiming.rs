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

use super::{Pilot, founder};
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{AnchorBackup, AnchorError, AnchorRecord, CopyPosition, RecordPhase};
use crate::anchor::rules::{
    ClaimGround, ClaimSource, Claimant, Sighting, choose_source, is_needed, takes_unconfirmed,
};
use crate::api::locate::{GroupOrigin, LastEntry};
use crate::erased::boxed;
use crate::error::{Error, Reason, Result};
use crate::fault::{Bug, Point, bug, point};
use crate::member::backup::for_anchor::verified_revision;
use crate::member::backup::in_place::StoppedCopy;
use crate::node::autopilot::route::CallRoute;
use crate::node::builder::Entrance;
use crate::raft::identity::{
    Base, BootstrapRecord, random_incarnation, random_u64, random_u128, wall_clock,
};
use crate::raft::run_blocking;
use tokio::time::{Instant, sleep};

/// The data of a successor. The numbers are the revisions of the copies.
enum FirstState {
    Staged(u64),
    Backup(u64, AnchorBackup),
    /// An operator has restored a backup into the folder, and the anchor has no data.
    Restored(Base),
    Empty,
}

impl Pilot {
    /// Founds a successor if this replica wins the record. Otherwise it goes on as before.
    #[boxed]
    pub(super) async fn claim(
        &mut self,
        anchor: &AnchorLink,
        ground: ClaimGround,
        old: &Sighting,
    ) -> Result<()> {
        let outcome = self.win_record(anchor, ground, old).await;
        anchor.prompted.notify_one();
        if let Ok(Some((record, state))) = outcome {
            point(Point::ClaimWritten);
            self.claim_failure = None;
            return self.found_successor(&record, state).await;
        }
        if self.node.is_none() && self.vacancy.is_none() {
            self.open().await?;
        }
        if let Err(error) = outcome {
            self.fail_start(&error)?;
            if self.majority_lost.holds().is_some() {
                tracing::error!(group = self.roster.name, %error, "the replica cannot found a group");
            }
            self.claim_failure = Some((error, Instant::now()));
        }
        Ok(())
    }

    /// Returns `None` if another replica has written the record first.
    async fn win_record(
        &mut self,
        anchor: &AnchorLink,
        ground: ClaimGround,
        old: &Sighting,
    ) -> Result<Option<(AnchorRecord, FirstState)>, AnchorError> {
        let own = self.presence();
        let backup = match ground {
            ClaimGround::NeededVoter => Ok(None),
            _ => anchor.read_backup().await,
        };
        let choose = |own| match ground {
            ClaimGround::NeededVoter => Ok(ClaimSource::OwnCopy),
            _ => choose_source(&old.record, own, backup.clone().map(|it| it.map(|it| it.position))),
        };
        let staged = match (choose(CopyPosition::of(&own))?, own.group) {
            (ClaimSource::OwnCopy, Some(group)) => {
                let saved = old.record.saved;
                let takes =
                    move |it| takes_unconfirmed(ground, saved, CopyPosition::new(group, it));
                self.stage_copy(takes).await.map(|copy| (group, copy))
            }
            _ => None,
        };
        let has_all = |(_, it): &(_, StoppedCopy)| {
            own.member_id().is_some_and(|id| is_needed(id, &it.voters))
        };
        if ground == ClaimGround::NeededVoter && !staged.as_ref().is_some_and(has_all) {
            let text =
                "the replica's copy is unreadable, or may lack writes: it waits for a permit";
            return Err(AnchorError::Away(text.to_owned()));
        }
        let source =
            choose(staged.as_ref().map(|(group, it)| CopyPosition::new(*group, it.last_entry)))?;
        let restored = self.restored.filter(|_| old.record.revision == 0);
        let (copy, state) = match (source, staged, backup) {
            (ClaimSource::OwnCopy, Some((group, it)), _) => {
                (Some((group.into(), it.revision)), FirstState::Staged(it.revision))
            }
            (ClaimSource::Backup, _, Ok(Some(backup))) => {
                let revision = verified_revision(&backup.data).map_err(|it| unrestorable(&it))?;
                (Some((backup.position.group, revision)), FirstState::Backup(revision, backup))
            }
            _ => (None, restored.map_or(FirstState::Empty, FirstState::Restored)),
        };
        point(Point::ClaimPrepared);
        let claimant = Claimant {
            ground,
            address: own.address,
            copy,
            clock: wall_clock(),
            random: random_u128(),
        };
        let mut swap = anchor.rules().claim(Instant::now(), old, claimant);
        if let (FirstState::Restored(base), Some(group)) = (&state, &mut swap.record.group) {
            group.first_revision = base.revision;
        }
        // A store that refuses writes has also kept the leader from renewing its permit.
        let swapped =
            anchor.swap_record(&swap).await.inspect_err(|_| anchor.rules().restart_watch());
        Ok(swapped?.then_some((swap.record, state)))
    }

    /// Stops the member, and stages its data. Returns `None` if its files cannot be read.
    async fn stage_copy(
        &mut self,
        takes: impl Fn(LastEntry) -> bool + Send + 'static,
    ) -> Option<StoppedCopy> {
        let files = self.files();
        let staged = async {
            self.release().await?;
            run_blocking(move || files.stage_member(&takes)).await?
        };
        let error = match staged.await {
            Ok(copy) => return Some(copy),
            Err(error) => error,
        };
        if self.majority_lost.holds().is_some() {
            tracing::error!(%error, "the replica cannot found a group from its own copy");
        }
        None
    }

    async fn found_successor(&mut self, record: &AnchorRecord, state: FirstState) -> Result<()> {
        let Some(group) = record.group else { return Ok(()) };
        let first = group.first_revision;
        let files = self.files();
        self.shared.route.send_replace(CallRoute::None);
        self.release().await?;
        let (base, from) = match state {
            FirstState::Staged(last) => {
                (run_blocking(move || files.replace(last, first)).await??.0, "its own copy")
            }
            FirstState::Backup(last, backup) => {
                let restore =
                    move || files.stage(&backup.data).and_then(|()| files.replace(last, first));
                (run_blocking(restore).await??.0, "the anchor's backup")
            }
            FirstState::Restored(base) => (base, "the restored folder"),
            FirstState::Empty => {
                run_blocking(move || files.set_aside()).await??;
                (Base::empty_at(first), "no data")
            }
        };
        self.prune_retired().await;
        tracing::info!(
            group = self.roster.name,
            revision = first,
            "the replica founds a group from {from}"
        );
        self.announce(record);
        self.roster.own().incarnation = random_incarnation();
        let founders = vec![founder(&self.roster.presence())];
        let name = self.roster.name.clone();
        self.start(Entrance::Found(BootstrapRecord {
            group: group.id,
            name,
            founders,
            base: Some(base),
        }))
        .await
    }

    /// Stops the member `id` of `group` for good, and leaves all its data in the anchor. Retries
    /// during an outage of the store, so the caller has to limit the time.
    #[boxed]
    pub(super) async fn close(
        &mut self,
        anchor: &AnchorLink,
        group: GroupOrigin,
        id: u64,
    ) -> Result<()> {
        let files = self.files();
        self.release().await?;
        let (copy, data) = run_blocking(move || files.excerpt()).await??;
        if !is_needed(id, &copy.voters) {
            return Err(Reason::MembersAreChanging.into());
        }
        let position = CopyPosition::new(group, copy.last_entry);
        while !bug(Bug::ClosesWithoutBackup)
            && let Err(error) = anchor.store_backup(position, data.clone()).await
        {
            pause_after(anchor, error).await?;
        }
        point(Point::ClosingStored);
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
        return Err(Reason::BadOption { detail: error.to_string() }.into());
    };
    sleep(anchor.short_pause()).await;
    Ok(())
}

/// The checksum of the backup is right, so a newer version has written it.
fn unrestorable(error: &Error) -> AnchorError {
    AnchorError::Refused(format!(
        "this version of quorate cannot restore the anchor's backup: {error}. Run the version that \
         has written it"
    ))
}
