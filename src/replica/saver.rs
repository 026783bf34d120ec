//! The leader's task that writes the anchor's backup, and checks that the store still has it.
//!
//! | it writes | when |
//! |---|---|
//! | at the start of a leadership, and if a client waits | at once |
//! | after any other change, unless only sessions have changed | as soon as the budget allows |
//! | after the end of a job's run | with the next backup, or after five minutes |
//! | if the store has lost the backup | after the next check, of which a permit has at least three |
//!
//! A check asks only for the version of the backup. The task reads the backup if that has changed.
//! A write names the version of the previous one, so it needs no read either.

use crate::anchor::SwapOutcome;
use crate::anchor::link::{AnchorLink, SaveProgress};
use crate::anchor::objects::{AnchorBackup, AnchorError, CopyPosition};
use crate::fault::{Bug, Point, bug, point};
use crate::logging::LoggedCondition;
use crate::member::backup::for_anchor::KnownData;
use crate::member::context::MemberContext;
use crate::types::AnchorUsage;
use futures::{FutureExt, select_biased};
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The leader reads a backup this often although its version is the same, to find damage.
const READ_EVERY: Duration = Duration::from_secs(600);
/// The start of a job's next run causes a backup anyway. So the end of a run waits this long for it.
const RUN_END_DELAY: Duration = Duration::from_secs(300);
/// The pauses after the smallest and the largest backup for which a client has waited.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The delay after a change. The next writes of its client, and a request to save them, then share
/// one backup with it.
const GATHER_TIME: Duration = Duration::from_millis(100);
/// The budget of the backups for which no client waits, and the least that one of them counts.
const BUDGET_BYTES_PER_SECOND: f64 = 32.0 * 1024.0;
const BUDGET_BYTES_MIN: usize = 64 * 1024;
/// How many backups a group that was quiet may write ahead of the budget.
const BUDGET_AHEAD: u32 = 2;

struct Saver<'a> {
    anchor: &'a AnchorLink,
    leader: &'a MemberContext,
    logged: &'a mut SaverConditions,
    /// The newest backup that the store has had. If the store loses it while the data is too large,
    /// the leader cannot make another one.
    kept: Option<AnchorBackup>,
    written: Option<WrittenBackup>,
    verified: Option<VerifiedVersion>,
    /// The applied index at which the task has last examined the data. `None` after a failure.
    examined: Option<u64>,
    next_examination: Instant,
    /// Set while the backup lacks only the ends of runs: when it has to get them.
    run_ends_due: Option<Instant>,
    next_check: Instant,
    /// The time up to which earlier backups have used the budget.
    budget_used_until: Instant,
}

/// The latest backup of this leadership.
#[derive(Clone, Copy)]
struct WrittenBackup {
    position: CopyPosition,
    digest: u128,
    runs_digest: u128,
    /// The latest applied index, and the latest time, at which the data had that digest.
    same_until_index: u64,
    same_until: Instant,
}

/// A version of the stored object that the task has written, or has read and found good.
struct VerifiedVersion {
    version: String,
    position: CopyPosition,
    /// When the task has last read a backup.
    read_at: Instant,
}

#[derive(Default)]
struct SaverConditions {
    failing: LoggedCondition,
    missing: LoggedCondition,
    nearly_full: LoggedCondition,
}

pub(super) async fn save_while_leading(anchor: &AnchorLink, member: &MemberContext) -> Infallible {
    let mut leadership = member.leader.changes();
    let mut logged = SaverConditions::default();
    anchor.troubles().backup = Default::default();
    while let Ok(term) = leadership.wait_for(|now| now.is_me).await.map(|now| now.term) {
        let now = Instant::now();
        anchor.troubles().backup.current_at = Some(now);
        let saver = Saver {
            anchor,
            leader: member,
            logged: &mut logged,
            kept: None,
            written: None,
            verified: None,
            examined: None,
            next_examination: now,
            run_ends_due: None,
            next_check: now,
            budget_used_until: now,
        };
        select_biased! {
            () = leadership.wait_for(|now| !now.is_me || now.term != term).map(drop) => {}
            never = saver.run().fuse() => return never,
        }
        anchor.troubles().backup = Default::default();
    }
    pending().await
}

impl Saver<'_> {
    async fn run(mut self) -> Infallible {
        let mut progress = self.anchor.saving.subscribe();
        loop {
            // Each renewal of the permit also notifies `progress`.
            while !self.leader.has_permit() {
                _ = timeout(self.anchor.period(), progress.changed()).await;
            }
            let now = *progress.borrow();
            let is_changed =
                self.leader.progress().applied > self.examined || self.are_run_ends_due();
            let mut pause = Duration::ZERO;
            if self.is_awaited(&now) || (is_changed && Instant::now() >= self.next_examination) {
                pause = self.save().await;
            }
            let is_due = Instant::now() >= self.next_check || self.is_doubted(&progress.borrow());
            if is_due {
                pause = pause.max(self.check().await);
            }
            sleep(pause).await;
            let is_urgent = |now: &SaveProgress| self.is_awaited(now) || self.is_doubted(now);
            select_biased! {
                () = progress.wait_for(is_urgent).map(drop) => {}
                () = self.next_change().fuse() => {}
                () = sleep_until(self.next_check).fuse() => {}
            }
        }
    }

    /// Waits until the data may have changed, and the budget allows another backup.
    async fn next_change(&self) {
        sleep_until(self.next_examination).await;
        let mut progress = self.leader.state.progress_changes();
        progress.wait_for(|now| now.applied > self.examined).map(drop).await;
        sleep(GATHER_TIME).await;
    }

    fn are_run_ends_due(&self) -> bool {
        self.run_ends_due.is_some_and(|due| due <= Instant::now())
    }

    /// Whether a client waits for a position that the task has not tried to save.
    fn is_awaited(&self, progress: &SaveProgress) -> bool {
        let group = self.leader.identity.group;
        let own = |position: Option<CopyPosition>| position.filter(|at| at.group.id == group);
        own(progress.wanted) > own(progress.stored).max(own(progress.too_large))
    }

    /// Whether the store may have lost the backup, because it has lost a write of the record.
    fn is_doubted(&self, progress: &SaveProgress) -> bool {
        self.written.is_some() && progress.stored.is_none()
    }

    /// Writes a backup if one is needed. Returns the pause before the next call of the store.
    async fn save(&mut self) -> Duration {
        let saved = self.try_save().await;
        let pause = *saved.as_ref().unwrap_or(&PAUSE_MAX);
        self.log(saved.as_ref().err());
        self.anchor.troubles().backup.write_error = saved.err();
        pause
    }

    async fn try_save(&mut self) -> Result<Duration, String> {
        let began = Instant::now();
        let is_awaited = self.is_awaited(&self.anchor.saving.borrow());
        let known = match self.written {
            Some(WrittenBackup { digest, runs_digest, .. }) if !is_awaited => {
                let runs_digest = self.are_run_ends_due().then_some(runs_digest);
                Some(KnownData { digest, runs_digest })
            }
            _ => None,
        };
        self.examined = None;
        let (last, excerpt) = match self.leader.excerpt(self.anchor.bytes_max, known).await {
            Err(error) if error.is_retryable() => return Ok(PAUSE_MIN),
            read => read.map_err(|error| error.to_string())?,
        };
        let position = CopyPosition::new(self.leader.origin(), last);
        self.note_usage(&excerpt.usage);
        let Some(data) = excerpt.bytes else {
            self.examined = Some(last.index);
            self.next_examination = began + PAUSE_MAX;
            if !excerpt.usage.fits() {
                self.anchor.saving.send_modify(|progress| progress.too_large = Some(position));
                return Err(excerpt.usage.excess());
            }
            if let Some(written) = &mut self.written {
                written.same_until_index = last.index;
                written.same_until = began;
                let due = self.run_ends_due.unwrap_or(began + RUN_END_DELAY);
                self.run_ends_due = (written.runs_digest != excerpt.runs_digest).then_some(due);
            }
            return Ok(Duration::ZERO);
        };
        let bytes = data.len();
        let backup = self.anchor.backup_at(position, data);
        // A write that fails may have replaced the earlier backup.
        self.written = None;
        self.run_ends_due = None;
        if let Err(error) = self.store(&backup).await {
            // A store that refuses a large backup must not get it again each second.
            let cost = Duration::from_secs_f64(bytes as f64 / BUDGET_BYTES_PER_SECOND);
            self.next_examination = began + cost.min(self.anchor.short_permit() / 2);
            return Err(self.anchor.explain(error).to_string());
        }
        point(Point::BackupStored);
        self.kept = Some(backup);
        self.written = Some(WrittenBackup {
            position,
            digest: excerpt.digest,
            runs_digest: excerpt.runs_digest,
            same_until_index: last.index,
            same_until: began,
        });
        self.examined = Some(last.index);
        self.note_stored(began);
        if is_awaited {
            let part_of_limit = bytes as f64 / self.anchor.bytes_max as f64;
            return Ok(PAUSE_MAX.mul_f64(part_of_limit).max(PAUSE_MIN));
        }
        self.use_budget(began, bytes);
        Ok(Duration::ZERO)
    }

    /// However large the backup is, the next one follows within half a permit.
    fn use_budget(&mut self, now: Instant, bytes: usize) {
        let seconds = bytes.max(BUDGET_BYTES_MIN) as f64 / BUDGET_BYTES_PER_SECOND;
        let longest = self.anchor.short_permit() / 2;
        let cost = Duration::from_secs_f64(seconds).min(longest);
        self.budget_used_until = self.budget_used_until.max(now) + cost;
        let pause = (self.budget_used_until - now).saturating_sub(cost * BUDGET_AHEAD);
        self.next_examination = now + pause.clamp(PAUSE_MAX.min(longest) / 2, longest);
    }

    async fn store(&mut self, backup: &AnchorBackup) -> Result<(), AnchorError> {
        let position = backup.position;
        let mut read_at = Instant::now();
        let mut outcome = SwapOutcome::Refused;
        if let Some(old) = self.verified.take().filter(|old| old.position < position) {
            outcome = self.anchor.swap_backup(Some(old.version), backup).await?;
            read_at = old.read_at;
        }
        let version = match outcome {
            SwapOutcome::Written(version) => version,
            SwapOutcome::Refused => self.anchor.store_backup(backup, false).await?,
        };
        self.verified = version.map(|version| VerifiedVersion { version, position, read_at });
        Ok(())
    }

    /// Records that the store has had the kept backup in a call that has begun at `began`.
    fn note_stored(&mut self, began: Instant) {
        self.next_check = began + self.anchor.period() * 2;
        self.anchor.troubles().backup.check_error = None;
        let Some(written @ WrittenBackup { position, .. }) = self.written else { return };
        let is_same = self.leader.progress().applied == Some(written.same_until_index);
        let current_at = if is_same { began } else { written.same_until };
        let mut troubles = self.anchor.troubles();
        let report = &mut troubles.backup;
        report.current_at = report.current_at.max(Some(current_at));
        report.is_in_store = true;
        drop(troubles);
        if self.anchor.saving.send_if_modified(|now| now.stored.replace(position) != Some(position))
        {
            self.anchor.prompted.notify_one();
        }
    }

    /// Writes the kept backup again if the store has lost it. Returns the pause before the next
    /// call of the store.
    async fn check(&mut self) -> Duration {
        let began = Instant::now();
        let Err(error) = self.try_check().await else {
            self.note_stored(began);
            return self.anchor.short_pause() / 10;
        };
        let error = self.anchor.explain(error).to_string();
        let is_missing = !self.anchor.troubles().backup.is_in_store;
        if is_missing || self.anchor.lacks_backup() {
            self.log(Some(&error));
            self.anchor.troubles().backup.check_error = Some(error);
        }
        self.anchor.short_pause()
    }

    async fn try_check(&mut self) -> Result<(), AnchorError> {
        if bug(Bug::BackupIsNotChecked) {
            return Ok(());
        }
        if let Some(known) = &self.verified
            && known.read_at.elapsed() < READ_EVERY
            && self.anchor.backup_version().await?.as_ref() == Some(&known.version)
        {
            return Ok(());
        }
        self.verified = None;
        let (version, found) = self.anchor.fetch_backup().await?;
        let oldest = self.kept.as_ref().map(|kept| kept.position);
        let own_group = self.leader.origin().into();
        let is_good = |found: &AnchorBackup| {
            Some(found.position) >= oldest && found.position.group <= own_group
        };
        if let Some((version, found)) = version.zip(found.filter(is_good)) {
            let position = found.position;
            self.verified = Some(VerifiedVersion { version, position, read_at: Instant::now() });
            self.kept = Some(found);
            self.logged.missing.ends();
            return Ok(());
        }
        self.anchor.troubles().backup.is_in_store = false;
        self.anchor.doubt_backup();
        let Some(kept) = &self.kept else { return Ok(()) };
        if self.logged.missing.holds().is_some() {
            tracing::warn!(
                "the anchor's store has lost the latest backup: the leader writes it again"
            );
        }
        self.anchor.store_backup(kept, false).await.map(drop)
    }

    fn note_usage(&mut self, usage: &AnchorUsage) {
        let is_nearly_full = self.anchor.troubles().backup.note_usage(usage.clone());
        if self.logged.nearly_full.is_due(is_nearly_full) {
            tracing::warn!("{usage}: delete keys, because no change is saved above that limit");
        }
    }

    fn log(&mut self, error: Option<&String>) {
        if self.logged.failing.is_due(error.is_some()) {
            tracing::error!(error, "the anchor's backup cannot be written");
        }
    }
}
