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
//! the group's level has no changes, if the store has no room for the change, and if the secrets
//! have changed.
//!
//! Before the changes fill their room, or when they are old, the task *rewrites* the saved state.
//! Appends go on meanwhile, so no client waits for megabytes to cross a slow link:
//!
//! ```text
//! saved state   at 10 ──── is written for position 20 ────▶ at 20
//! changes       10–15, 15–20, and meanwhile 20–21, 21–23 ─────────▶ one swap leaves only 20–23
//! ```
//!
//! At each moment, the stored changes lead from the stored state to the saved position.
//!
//! The task also checks that the store still has the saved state, at least three times in a permit.
//! A check counts the changes, asks for the version of the saved state, and reads that if it has
//! changed.

use super::excerpts::ChangedRows;
use super::transfers::{Transfer, VerifiedVersion, store};
use crate::anchor::link::{
    AnchorLink, CHANGE_BYTES_MAX, CHANGE_BYTES_MIN, FoundSavedState, RecordedSave, SaveProgress,
};
use crate::anchor::objects::{AnchorChange, AnchorError, DataPosition, SavedState};
use crate::api::level::Level;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::logging::LoggedCondition;
use crate::member::context::MemberContext;
use crate::types::AnchorUsage;
use crate::util::backoff::Backoff;
use futures::future::OptionFuture;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Damage in the store shows only in a read. So the leader reads a saved state this often although
/// its version is the same, and replaces changes of this age by a rewrite.
const TRUSTED_FOR: Duration = Duration::from_secs(600);
/// The least time from one whole save to the next, for a state that fills the anchor.
const WHOLE_SAVES_APART: Duration = Duration::from_secs(1);
/// A rewrite begins when only this part of the room for changes is left for the appends beside it.
const SPARE_PART: usize = 8;

struct Saver<'a> {
    anchor: &'a Arc<AnchorLink>,
    leader: &'a MemberContext,
    logged: &'a mut SaverConditions,
    /// The position of the latest whole save of this leadership.
    written: Option<DataPosition>,
    verified: Option<VerifiedVersion>,
    /// `None` if the next save has to be a whole one.
    appended: Option<AppendedChanges>,
    rewrite: Option<Rewrite>,
    /// The read that looks for damage. It gives whether the saved state is intact.
    reading: Option<Transfer<bool>>,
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
    /// How many of them are not empty.
    count: usize,
    bytes: usize,
    since: Instant,
}

impl AppendedChanges {
    /// After a swap that has dropped all changes.
    fn none(position: DataPosition, since: Instant) -> Self {
        Self { position, number: 0, count: 0, bytes: 0, since }
    }
}

/// A write of the saved state beside which appends go on.
struct Rewrite {
    write: Transfer<Option<VerifiedVersion>>,
    /// The position of the new saved state.
    position: DataPosition,
    began: Instant,
    /// The rows of all saves after the position `from`, which is not above `position`.
    rows: ChangedRows,
    from: DataPosition,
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
    anchor: &Arc<AnchorLink>,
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
        anchor: &'a Arc<AnchorLink>,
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
            rewrite: None,
            reading: None,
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
            if self.is_rewrite_due() {
                self.begin_rewrite().await;
            }
            if Instant::now() >= self.next_check {
                self.check().await;
            }
            if !is_due {
                let written =
                    self.rewrite.as_mut().map(|rewrite| rewrite.write.outcome().boxed().fuse());
                select_biased! {
                    _ = OptionFuture::from(written) => {}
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
        if self.rewrite.as_ref().is_some_and(|rewrite| rewrite.write.has_ended()) {
            return true;
        }
        let has_work = self.leader.needed_position() > Some(examined);
        progress.renewals != self.renewals && (has_work || self.is_seal_outdated())
    }

    fn is_seal_outdated(&self) -> bool {
        self.anchor.keys.is_seal_outdated(self.leader.level.current())
    }

    async fn save(&mut self) {
        let began = Instant::now();
        let before = *self.anchor.saving.borrow();
        self.renewals = before.renewals;
        let outcome = self.write(before).await;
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

    /// Saves all entries that are applied now, in the cheapest way.
    async fn write(&mut self, before: SaveProgress) -> Result<DataPosition, SaveFailure> {
        let mut rewrite = self.rewrite.take();
        let may_append = before.saved.is_some() && !self.is_seal_outdated();
        let old = self.appended.take();
        let (true, Some(old), Some(rows)) =
            (may_append, old, self.leader.state.journal.take_rows())
        else {
            drop(rewrite);
            return self.save_whole_state(before.is_failing).await;
        };
        let applied = rows.applied().map(|entry| self.leader.position_of(entry));
        let position = applied.unwrap_or(old.position).max(old.position);
        if let Some(rewrite) = &mut rewrite {
            if mutant(Mutant::RewriteForgetsAppends) {
                rewrite.rows = ChangedRows::default();
            }
            rewrite.rows.extend(&rows);
        }
        let is_written = rewrite.as_ref().is_some_and(|rewrite| rewrite.write.has_ended());
        if !is_written && let Some((change, appended)) = self.next_change(old, position, rows) {
            self.rewrite = rewrite;
            let number = old.number + 1;
            let save = RecordedSave { position, after: Some(old.position), number, change };
            return self.record(&save, Some(AppendedChanges { number, ..appended })).await;
        }
        match rewrite {
            Some(rewrite) => self.end_rewrite(rewrite, old.position, position).await,
            None => self.save_whole_state(before.is_failing).await,
        }
    }

    /// The change that leads from `old` to `position`, and all changes with it. `None` if there is
    /// no such change, or no room for it.
    fn next_change(
        &mut self,
        old: AppendedChanges,
        position: DataPosition,
        rows: ChangedRows,
    ) -> Option<(Vec<u8>, AppendedChanges)> {
        if position <= old.position {
            return None;
        }
        let change = AnchorChange { from: old.position, to: position, rows: rows.encode() };
        // After a failure, the whole save reports the cause.
        let change = self.anchor.keys.seal_change(&change).ok()?;
        let bytes = old.bytes + change.len().max(CHANGE_BYTES_MIN);
        if bytes > self.anchor.changes_bytes_max || change.len() > CHANGE_BYTES_MAX {
            // The changes are large themselves, so a pause would spare the store little.
            self.next_whole_save = Instant::now();
            return None;
        }
        Some((change, AppendedChanges { position, count: old.count + 1, bytes, ..old }))
    }

    fn is_rewrite_due(&self) -> bool {
        let Some(changes) = self.appended else { return false };
        let room = self.anchor.changes_bytes_max;
        let is_full = changes.bytes >= room - room / SPARE_PART;
        // A rewrite can leave a change that has only the position. With locks alone, each rewrite
        // would otherwise cause the next.
        let is_old =
            changes.since.elapsed() >= TRUSTED_FOR && self.leader.needed_position() > self.written;
        self.rewrite.is_none() && changes.count > 0 && (is_full || is_old)
    }

    async fn begin_rewrite(&mut self) {
        let began = Instant::now();
        let (Some(appended), Ok((saved_state, level))) = (self.appended, self.read_state().await)
        else {
            // A whole save follows, and reports the cause.
            self.appended = None;
            return self.anchor.doubt_saved_state();
        };
        let position = saved_state.position;
        let anchor = Arc::clone(self.anchor);
        let known = self.verified.take();
        let write =
            Transfer::begin(async move { store(&anchor, known, &saved_state, level).await });
        let rows = ChangedRows::default();
        self.rewrite = Some(Rewrite { write, position, began, rows, from: appended.position });
    }

    /// Waits for the new saved state. Then moves the record from `saved` to `position`, and in the
    /// same swap replaces all changes by one that has the rows since the start of the rewrite.
    async fn end_rewrite(
        &mut self,
        rewrite: Rewrite,
        saved: DataPosition,
        position: DataPosition,
    ) -> Result<DataPosition, SaveFailure> {
        let Rewrite { mut write, position: written, began, rows, from } = rewrite;
        self.verified = write.outcome().await.map_err(|error| self.failure(error))?;
        failpoint(Failpoint::SavedStateStored);
        self.written = Some(written);
        self.note_in_store(began);
        let last = match position > written {
            true => self.next_change(AppendedChanges::none(from, began), position, rows),
            false => Some((Vec::new(), AppendedChanges::none(position, began))),
        };
        let Some((change, appended)) = last else { return self.save_whole_state(false).await };
        let save = RecordedSave { position, after: Some(saved), number: 0, change };
        self.record(&save, Some(appended)).await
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
        self.leader.state.journal.restart_rows();
        let (saved_state, level) = self.read_state().await?;
        let position = saved_state.position;
        let save = RecordedSave { position, after: None, number: 0, change: Vec::new() };
        if mutant(Mutant::ChangesAreDroppedFirst) {
            self.record(&save, None).await?;
        }
        let stored = store(self.anchor, self.verified.take(), &saved_state, level).await;
        self.verified = stored.map_err(|error| self.failure(error))?;
        failpoint(Failpoint::SavedStateStored);
        self.written = Some(position);
        self.note_in_store(began);
        if mutant(Mutant::WholeSaveNeedsNoRecord) {
            return Ok(position);
        }
        // A replica of a lower level would read the saved state without its changes.
        let may_append = level >= Level::SAVED_WRITES;
        self.record(&save, may_append.then_some(AppendedChanges::none(position, began))).await
    }

    /// The data after all entries that are committed now, and its level.
    async fn read_state(&mut self) -> Result<(SavedState, Level), SaveFailure> {
        let began = Instant::now();
        let journal = &self.leader.state.journal;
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
        Ok((self.anchor.saved_state_at(position, data), excerpt.level))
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
        let appended = self.appended.map_or(0, |changes| changes.count);
        if appended > 0 && self.anchor.count_changes().await? < appended {
            return Ok(false);
        }
        // The version is about to change, and a read would only compete for the link.
        if self.rewrite.is_some() {
            return Ok(true);
        }
        if let Some(known) = &self.verified
            && self.anchor.saved_state_version().await?.as_ref() == Some(&known.version)
            && self.is_trusted().await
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

    /// Whether the verified saved state counts as intact. When that has not been seen for too long,
    /// a task reads it again, and it counts until that read has failed.
    async fn is_trusted(&mut self) -> bool {
        let Some(known) = &mut self.verified else { return false };
        if known.read_at.elapsed() < TRUSTED_FOR {
            self.reading = None;
            return true;
        }
        let anchor = Arc::clone(self.anchor);
        let read = async move { Ok(anchor.fetch_saved_state().await?.opened.is_some()) };
        let reading = self.reading.get_or_insert_with(|| Transfer::begin(read));
        if !reading.has_ended() {
            return true;
        }
        let is_intact = reading.outcome().await == Ok(true);
        self.reading = None;
        if is_intact {
            known.read_at = Instant::now();
        }
        is_intact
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
