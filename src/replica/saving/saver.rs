//! The Raft leader's task that saves the changes outside sessions in the anchor, one save at a
//! time.
//!
//! | it saves | when |
//! |---|---|
//! | at once | at the start of a leadership, if a client waits, and if the store has lost data |
//! | after the next renewal of the permit | if no client waits for a change |
//!
//! A save appends the rows that the [journal](crate::raft::state::journal) has collected. It writes
//! the whole state instead if it is the first one, if the previous one has failed, if the store or
//! the group's level has no changes, if the changes are too many or too old, and if the secrets
//! have changed.
//!
//! The task also checks that the store still has the saved state, at least three times in a permit.
//! A check counts the changes, asks for the version of the saved state, and reads that if it has
//! changed.

use crate::anchor::SwapOutcome;
use crate::anchor::link::{
    AnchorLink, CHANGE_BYTES_MIN, FoundSavedState, RecordedSave, SaveProgress,
};
use crate::anchor::objects::{AnchorChange, AnchorError, DataPosition, SavedState};
use crate::api::level::Level;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::logging::LoggedCondition;
use crate::member::context::MemberContext;
use crate::types::AnchorUsage;
use crate::util::backoff::Backoff;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Damage in the store shows only in a read. So the leader reads a saved state this often although
/// its version is the same, and replaces changes of this age by a whole save.
const TRUSTED_FOR: Duration = Duration::from_secs(600);
/// The least time from one whole save to the next, for a state that fills the anchor.
const WHOLE_SAVES_APART: Duration = Duration::from_secs(1);

struct Saver<'a> {
    anchor: &'a AnchorLink,
    leader: &'a MemberContext,
    logged: &'a mut SaverConditions,
    /// The position of the latest whole save of this leadership.
    written: Option<DataPosition>,
    verified: Option<VerifiedVersion>,
    /// `None` if the next save has to be a whole one.
    appended: Option<AppendedChanges>,
    /// The count of renewals at the start of the latest save.
    renewals: u64,
    next_whole_save: Instant,
    next_check: Instant,
    retries: Backoff,
}

/// The changes that follow the saved state in the store.
#[derive(Clone, Copy)]
struct AppendedChanges {
    /// The position and the number of the last one.
    position: DataPosition,
    number: u32,
    bytes: usize,
    since: Instant,
}

/// A version of the stored object that the task has written, or has read and found good.
struct VerifiedVersion {
    version: String,
    position: DataPosition,
    /// When the task has last read a saved state.
    read_at: Instant,
}

enum SaveFailure {
    /// The member has lost its majority, so the leadership is about to end.
    NoQuorum,
    TooLarge(DataPosition, AnchorUsage),
    Other(String),
}

#[derive(Default)]
struct SaverConditions {
    failing: LoggedCondition,
    missing: LoggedCondition,
    nearly_full: LoggedCondition,
}

pub(in crate::replica) async fn save_while_leading(
    anchor: &AnchorLink,
    member: &MemberContext,
) -> ! {
    let mut leadership = member.leader.changes();
    let mut logged = SaverConditions::default();
    while let Ok(term) = leadership.wait_for(|now| now.is_me).await.map(|now| now.term) {
        let saver = Saver::begin(anchor, member, &mut logged);
        select_biased! {
            () = leadership.wait_for(|now| !now.is_me || now.term != term).map(drop) => {}
            never = saver.run().fuse() => never,
        }
    }
    pending().await
}

impl Drop for Saver<'_> {
    fn drop(&mut self) {
        // Without the journal, a request takes any save for enough. So this comes first.
        self.anchor.saving.send_replace(SaveProgress::default());
        self.leader.state.journal.end();
        self.anchor.troubles().saved_state = Default::default();
    }
}

impl<'a> Saver<'a> {
    fn begin(
        anchor: &'a AnchorLink,
        leader: &'a MemberContext,
        logged: &'a mut SaverConditions,
    ) -> Self {
        let now = Instant::now();
        anchor.troubles().saved_state.current_at = Some(now);
        anchor.wanted.send_replace(None);
        leader.state.journal.begin(Box::new(leader.sessions()), anchor.changes_bytes_max);
        Self {
            anchor,
            leader,
            logged,
            written: None,
            verified: None,
            appended: None,
            renewals: 0,
            next_whole_save: now,
            next_check: now,
            retries: Backoff::new(anchor.short_pause() / 50, anchor.short_pause()),
        }
    }

    async fn run(mut self) -> ! {
        let mut progress = self.anchor.saving.subscribe();
        let mut wanted = self.anchor.wanted.subscribe();
        loop {
            while !self.leader.may_serve() {
                _ = timeout(self.anchor.period(), progress.changed()).await;
            }
            let is_due = self.is_due(*progress.borrow_and_update(), *wanted.borrow_and_update());
            if is_due {
                self.save().await;
            }
            if Instant::now() >= self.next_check {
                self.check().await;
            }
            if !is_due {
                select_biased! {
                    _ = wanted.changed().fuse() => {}
                    _ = progress.changed().fuse() => {}
                    () = sleep_until(self.next_check).fuse() => {}
                }
            }
        }
    }

    fn is_due(&self, progress: SaveProgress, wanted: Option<DataPosition>) -> bool {
        let Some(examined) = progress.too_large.or(progress.saved) else { return true };
        // A request of the replica's previous member may still wait.
        if progress.is_failing
            || wanted.is_some_and(|at| at.group == examined.group && at > examined)
        {
            return true;
        }
        let has_old_changes =
            |changes: AppendedChanges| changes.number > 0 && changes.since.elapsed() >= TRUSTED_FOR;
        let has_work = self.leader.needed_position() > Some(examined)
            || self.appended.is_some_and(has_old_changes);
        progress.renewals != self.renewals && (has_work || self.is_seal_outdated())
    }

    fn is_seal_outdated(&self) -> bool {
        self.anchor.keys.is_seal_outdated(self.leader.level.current())
    }

    async fn save(&mut self) {
        let began = Instant::now();
        let before = *self.anchor.saving.borrow();
        self.renewals = before.renewals;
        let outcome = match self.next_change().filter(|_| before.saved.is_some()) {
            Some((save, appended)) => self.record(&save, Some(appended)).await,
            None => self.save_whole_state(before.is_failing).await,
        };
        let error = match &outcome {
            Ok(_) => None,
            Err(SaveFailure::NoQuorum) => return sleep(self.retries.next()).await,
            Err(SaveFailure::TooLarge(_, usage)) => Some(usage.excess()),
            Err(SaveFailure::Other(error)) => Some(error.clone()),
        };
        self.log(error.as_ref());
        let unsaved = &self.leader.state.unsaved;
        if let Some(cause) = error.clone() {
            unsaved.note_failure(cause, matches!(outcome, Err(SaveFailure::TooLarge(..))));
        }
        self.anchor.troubles().saved_state.write_error = error;
        self.anchor.saving.send_modify(|progress| {
            progress.is_failing = matches!(outcome, Err(SaveFailure::Other(_)));
            progress.too_large = None;
            match &outcome {
                Ok(position) if progress.doubts == before.doubts => {
                    // Before the writers get their answers, so that their next reads do not wait.
                    unsaved.note_saved(position.index());
                    progress.saved = Some(*position);
                }
                Err(SaveFailure::TooLarge(position, _)) => progress.too_large = Some(*position),
                _ => {}
            }
        });
        match outcome {
            Ok(_) => {
                self.retries.reset();
                self.note_current(began);
                // The alarm for a nearly full anchor must not lag behind a quick growth.
                if self.unmeasured_bytes() > self.anchor.bytes_max as u64 / 32 {
                    self.next_check = self.next_check.min(began + self.anchor.short_pause());
                }
            }
            Err(SaveFailure::Other(_)) => sleep(self.retries.next()).await,
            Err(_) => {}
        }
    }

    /// The next append, and the changes after it. `None` if the whole state has to be saved.
    fn next_change(&mut self) -> Option<(RecordedSave, AppendedChanges)> {
        let old = self.appended.take().filter(|old| old.since.elapsed() < TRUSTED_FOR)?;
        if self.is_seal_outdated() {
            return None;
        }
        let rows = self.leader.state.journal.take_rows()?;
        let position = self.leader.position_of(rows.applied()?);
        if position <= old.position {
            return None;
        }
        let change = AnchorChange { from: old.position, to: position, rows: rows.encode() };
        // After a failure, the whole save reports the cause.
        let change = self.anchor.keys.seal_change(&change).ok()?;
        let bytes = old.bytes + change.len().max(CHANGE_BYTES_MIN);
        let number = old.number + 1;
        let save = RecordedSave { position, after: Some(old.position), number, change };
        let appended = AppendedChanges { position, number, bytes, since: old.since };
        if bytes > self.anchor.changes_bytes_max {
            // The store has just taken as many bytes of changes, so a pause would spare it little.
            self.next_whole_save = Instant::now();
            return None;
        }
        Some((save, appended))
    }

    /// `appended` is what the next append would follow.
    async fn record(
        &mut self,
        save: &RecordedSave,
        appended: Option<AppendedChanges>,
    ) -> Result<DataPosition, SaveFailure> {
        let may_append =
            self.anchor.record_save(save).await.map_err(|error| self.failure(error))?;
        failpoint(Failpoint::SaveRecorded);
        self.appended = appended.filter(|_| may_append);
        Ok(save.position)
    }

    fn failure(&self, error: AnchorError) -> SaveFailure {
        SaveFailure::Other(self.anchor.explain(error).to_string())
    }

    async fn save_whole_state(&mut self, is_failing: bool) -> Result<DataPosition, SaveFailure> {
        // During an outage, each attempt would otherwise read the whole state in vain.
        if is_failing {
            self.anchor.saved_state_version().await.map_err(|error| self.failure(error))?;
        }
        sleep_until(self.next_whole_save).await;
        let began = Instant::now();
        let journal = &self.leader.state.journal;
        journal.restart_rows();
        journal.begin_measuring();
        let (last, excerpt) =
            self.leader.excerpt(self.anchor.bytes_max).await.map_err(|error| {
                match error.is_retryable() {
                    true => SaveFailure::NoQuorum,
                    false => SaveFailure::Other(error.to_string()),
                }
            })?;
        journal.note_measured(last.index, excerpt.usage.bytes);
        self.note_usage(&excerpt.usage);
        let position = DataPosition::new(self.leader.origin(), last);
        let bytes = excerpt.bytes.as_ref().map_or(self.anchor.bytes_max, |bytes| bytes.len());
        let part_of_limit = bytes as f64 / self.anchor.bytes_max as f64;
        self.next_whole_save = began + WHOLE_SAVES_APART.mul_f64(part_of_limit);
        let data = excerpt.bytes.ok_or(SaveFailure::TooLarge(position, excerpt.usage))?;
        let save = RecordedSave { position, after: None, number: 0, change: Vec::new() };
        if mutant(Mutant::ChangesAreDroppedFirst) {
            self.record(&save, None).await?;
        }
        let saved_state = self.anchor.saved_state_at(position, data);
        self.store(&saved_state, excerpt.level).await.map_err(|error| self.failure(error))?;
        failpoint(Failpoint::SavedStateStored);
        self.written = Some(position);
        self.note_in_store(began);
        if mutant(Mutant::WholeSaveNeedsNoRecord) {
            return Ok(position);
        }
        // A replica of a lower level would read the saved state without its changes.
        let may_append = excerpt.level >= Level::SAVED_WRITES;
        let appended = AppendedChanges { position, number: 0, bytes: 0, since: began };
        self.record(&save, may_append.then_some(appended)).await
    }

    async fn store(&mut self, saved_state: &SavedState, level: Level) -> Result<(), AnchorError> {
        let position = saved_state.position;
        let mut read_at = Instant::now();
        let mut outcome = SwapOutcome::Refused;
        if let Some(old) = self.verified.take().filter(|old| old.position < position) {
            outcome = self.anchor.swap_saved_state(Some(old.version), saved_state, level).await?;
            read_at = old.read_at;
        }
        let version = match outcome {
            SwapOutcome::Written(version) => version,
            SwapOutcome::Refused => {
                self.anchor.store_saved_state(saved_state, level, false).await?
            }
        };
        self.verified = version.map(|version| VerifiedVersion { version, position, read_at });
        Ok(())
    }

    /// Records that the store has had the saved state in a call that has begun at `began`.
    fn note_in_store(&mut self, began: Instant) {
        self.next_check = began + self.anchor.period() * 2;
        let report = &mut self.anchor.troubles().saved_state;
        report.check_error = None;
        report.is_in_store = self.written.is_some();
    }

    /// Records that the anchor has all that was applied at `time`.
    fn note_current(&mut self, time: Instant) {
        let report = &mut self.anchor.troubles().saved_state;
        report.current_at = report.current_at.max(Some(time));
    }

    /// By how much appends have changed the size of the state since it was last measured.
    fn unmeasured_bytes(&self) -> u64 {
        let measured = self.anchor.troubles().saved_state.usage.as_ref().map(|usage| usage.bytes);
        let both = measured.zip(self.leader.state.journal.used());
        both.map_or(0, |(measured, used)| measured.abs_diff(used))
    }

    /// Only a reading of the state shows its largest prefixes, and corrects the journal's count.
    async fn measure(&mut self) {
        let journal = &self.leader.state.journal;
        journal.begin_measuring();
        if let Ok((last, usage)) = self.leader.usage(self.anchor.bytes_max).await {
            journal.note_measured(last.index, usage.bytes);
            self.note_usage(&usage);
        }
    }

    /// Makes the next save a whole one if the store has lost the saved state.
    async fn check(&mut self) {
        let began = Instant::now();
        match self.has_saved_state().await {
            Ok(true) => {
                self.note_in_store(began);
                let saved = self.anchor.saving.borrow().saved;
                if saved.is_some() && saved >= self.leader.needed_position() {
                    self.note_current(began);
                }
                self.logged.missing.ends();
                if self.unmeasured_bytes() > 0 {
                    self.measure().await;
                }
            }
            Ok(false) => {
                self.written = None;
                self.note_in_store(began);
                self.anchor.doubt_saved_state();
                if self.logged.missing.holds().is_some() {
                    tracing::warn!(
                        "the anchor's store has lost the latest saved state: the leader writes it \
                         again"
                    );
                }
            }
            Err(error) => {
                self.next_check = Instant::now() + self.anchor.short_pause();
                if self.anchor.lacks_saved_state() {
                    let error = self.anchor.explain(error).to_string();
                    self.log(Some(&error));
                    self.anchor.troubles().saved_state.check_error = Some(error);
                }
            }
        }
    }

    /// Whether the store has this task's changes, and its saved state or a later one.
    async fn has_saved_state(&mut self) -> Result<bool, AnchorError> {
        if mutant(Mutant::SavedStateIsNotChecked) {
            return Ok(true);
        }
        let Some(written) = self.written else { return Ok(true) };
        // After a gap, a reader could use none of the later changes either.
        let appended = self.appended.map_or(0, |changes| changes.number as usize);
        if appended > 0 && self.anchor.count_changes().await? < appended {
            return Ok(false);
        }
        if let Some(known) = &self.verified
            && known.read_at.elapsed() < TRUSTED_FOR
            && self.anchor.saved_state_version().await?.as_ref() == Some(&known.version)
        {
            return Ok(true);
        }
        self.verified = None;
        let found = self.anchor.fetch_saved_state().await?;
        let FoundSavedState { version: Some(version), opened: Some(found), .. } = found else {
            return Ok(false);
        };
        let position = found.position;
        if position < written || position.group != written.group {
            return Ok(false);
        }
        self.verified = Some(VerifiedVersion { version, position, read_at: Instant::now() });
        Ok(true)
    }

    fn note_usage(&mut self, usage: &AnchorUsage) {
        let is_nearly_full = self.anchor.troubles().saved_state.note_usage(usage.clone());
        if self.logged.nearly_full.is_due(is_nearly_full) {
            tracing::warn!("{usage}: delete keys, because a full anchor refuses writes that grow");
        }
    }

    fn log(&mut self, error: Option<&String>) {
        if self.logged.failing.is_due(error.is_some()) {
            tracing::error!(error, "the anchor cannot save, so writes outside sessions fail");
        }
    }
}
