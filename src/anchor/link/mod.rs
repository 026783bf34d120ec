//! The connection of one replica to its anchor: calls the store, and gives the results to the
//! [rules](super::rules). The replica's tasks and its member share it.
//!
//! Invariant: only tasks on the replica's runtime call the store. An adapter can tie its
//! connections to a runtime, and the runtime of a member ends with that member.

mod changes;
mod saved_state;

pub(crate) use changes::{CHANGE_BYTES_MAX, CHANGE_BYTES_MIN, RecordedSave};
pub(crate) use saved_state::FoundSavedState;

use super::keys::{AnchorKeys, KeyOptions};
use super::objects::{AnchorError, AnchorRecord, DataPosition, PERIODS, RecordPhase};
use super::rules::{AnchorRules, RecordSwap};
use super::step_limit::limit_steps;
use super::store::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use crate::error::with_causes;
use crate::types::{AnchorStatus, AnchorUsage};
use crate::util::backoff::random;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The alarm for a nearly full anchor rises at the first percentage, and ends below the second.
const NEARLY_FULL_PERCENT: [u64; 2] = [75, 73];

#[derive(Debug)]
pub(crate) struct AnchorLink {
    store: Arc<dyn Anchor>,
    name: String,
    pub(crate) keys: AnchorKeys,
    pub(crate) permit: Duration,
    period: Duration,
    /// Set by a tool: the time limit of each step in a call of the store.
    pub(crate) step_limit: Option<Duration>,
    /// The [`location_checksum`](crate::types::location_checksum) of the store's address.
    pub(crate) location: Option<u32>,
    /// How long the latest successful call has taken.
    answer_time: Mutex<Option<Duration>>,
    opened: Instant,
    pub(crate) bytes_max: usize,
    pub(crate) changes_bytes_max: usize,
    /// Whether the replica also has a list of peers, among which some may lack the anchor.
    pub(crate) is_adopting: bool,
    rules: Mutex<AnchorRules>,
    /// Counts the records that the rules have got, so that a slower read does not replace one.
    updates: AtomicU64,
    troubles: Mutex<AnchorTroubles>,
    /// Held from a read of the record to the swap that depends on it. Otherwise the saves of a busy
    /// leader would make each of its renewals fail.
    pub(crate) record_turn: tokio::sync::Mutex<()>,
    /// This replica's latest write of the record, and its version. A save then needs no read.
    written: Mutex<Option<(AnchorRecord, String)>>,
    pub(crate) saving: watch::Sender<SaveProgress>,
    /// The highest position for which a client has waited. It is not part of `saving`, because
    /// each waiting request would wake all others.
    pub(crate) wanted: watch::Sender<Option<DataPosition>>,
    /// Notified when the record should be read, or renewed, at once.
    pub(crate) prompted: Notify,
    /// Notified when no group serves this replica, and the saved state may have newer data than it.
    pub(crate) newer_saved_states: watch::Sender<()>,
}

#[derive(Debug, Default)]
pub(crate) struct AnchorTroubles {
    /// The latest error with the record, and since when each attempt has failed.
    pub(crate) record: Option<AnchorFailure>,
    pub(crate) saved_state: SavedStateReport,
    /// The address of a leader of this name that has no anchor, and so needs no permit.
    pub(crate) unanchored_leader: Option<String>,
    /// The record's nonce when this replica last handed the leadership over.
    handed_over_at: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct AnchorFailure {
    pub(crate) error: AnchorError,
    pub(crate) at: Instant,
}

/// What the leader knows about the saved state. It is empty on other replicas.
#[derive(Debug, Default)]
pub(crate) struct SavedStateReport {
    /// Whether the store had a saved state of this leader at the latest write or check.
    pub(crate) is_in_store: bool,
    /// When the store has last had all data apart from sessions, or else when the leadership began.
    pub(crate) current_at: Option<Instant>,
    pub(crate) write_error: Option<String>,
    pub(crate) check_error: Option<String>,
    pub(crate) usage: Option<AnchorUsage>,
    pub(crate) is_nearly_full: bool,
}

impl SavedStateReport {
    /// Returns whether the anchor is nearly full.
    pub(crate) fn note_usage(&mut self, usage: AnchorUsage) -> bool {
        let percent = NEARLY_FULL_PERCENT[usize::from(self.is_nearly_full)];
        self.is_nearly_full = usage.bytes * 100 / percent >= usage.bytes_max;
        self.usage = Some(usage);
        self.is_nearly_full
    }

    pub(crate) fn age(&self) -> Option<Duration> {
        self.current_at.map(|at| at.elapsed())
    }

    fn error(&self) -> Option<&String> {
        self.write_error.as_ref().or(self.check_error.as_ref())
    }
}

impl AnchorTroubles {
    pub(crate) fn error(&self) -> Option<String> {
        let of_record = self.record.as_ref().map(|failure| failure.error.to_string());
        of_record.or_else(|| self.saved_state.error().cloned())
    }
}

/// How far the saves of the present leadership have got.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SaveProgress {
    /// The position up to which the anchor has all changes outside sessions.
    pub(crate) saved: Option<DataPosition>,
    /// Set if the latest save has found the state too large: the position of that state.
    pub(crate) too_large: Option<DataPosition>,
    /// Whether the store has failed in the latest save.
    pub(crate) is_failing: bool,
    /// Counts the signs that the store has lost data. A save that such a sign overtakes is void.
    pub(crate) doubts: u64,
    /// Counts the renewals of the permit.
    pub(crate) renewals: u64,
}

impl AnchorLink {
    pub(crate) fn new(
        store: Arc<dyn Anchor>,
        name: &str,
        permit: Duration,
        period: Duration,
        is_adopting: bool,
        keys: KeyOptions,
    ) -> Self {
        if keys.has_secret() {
            store.expect_sealed();
        }
        Self {
            keys: AnchorKeys::new(keys, name),
            period,
            answer_time: Mutex::default(),
            opened: Instant::now(),
            newer_saved_states: watch::Sender::new(()),
            bytes_max: store.backup_bytes_max().max(1),
            changes_bytes_max: store.changes_bytes_max(),
            step_limit: None,
            location: None,
            store,
            name: name.to_owned(),
            permit,
            is_adopting,
            rules: Mutex::new(AnchorRules::new(name.to_owned(), permit, period, is_adopting)),
            updates: AtomicU64::new(0),
            troubles: Mutex::default(),
            record_turn: tokio::sync::Mutex::default(),
            written: Mutex::default(),
            saving: watch::Sender::default(),
            wanted: watch::Sender::default(),
            prompted: Notify::new(),
        }
    }

    pub(crate) fn rules(&self) -> MutexGuard<'_, AnchorRules> {
        self.rules.lock().ignore_poison()
    }

    pub(crate) fn troubles(&self) -> MutexGuard<'_, AnchorTroubles> {
        self.troubles.lock().ignore_poison()
    }

    /// The interval of renewals.
    pub(crate) fn period(&self) -> Duration {
        self.period
    }

    /// The permit, but at most the default one. It sets the times on which no guarantee depends.
    pub(crate) fn short_permit(&self) -> Duration {
        self.period * PERIODS
    }

    /// Why the latest use of the record has failed, or that the first one takes too long.
    pub(crate) fn record_error(&self) -> Option<AnchorError> {
        let is_silent = self.answer_time.lock().ignore_poison().is_none()
            && self.opened.elapsed() > self.period;
        let silence = || AnchorError::Away("the anchor's store has not answered yet".to_owned());
        let error = self.troubles().record.clone().map(|failure| failure.error);
        error.or_else(|| is_silent.then(silence))
    }

    /// Whether this replica should not lead, because it cannot renew the permit. It waits for more
    /// than a period, in which the other replicas notice an outage of the whole store.
    pub(crate) fn should_hand_over(&self) -> bool {
        let read = self.rules().current().map(|seen| seen.record.nonce);
        // If the store is read-only for all replicas, each of them tries only once.
        let is_first_try = read.is_none() || read != self.troubles().handed_over_at;
        is_first_try && self.has_failed_for(self.period * 7 / 5)
    }

    /// Whether all attempts to read or renew the record have failed for this `time`.
    fn has_failed_for(&self, time: Duration) -> bool {
        self.troubles().record.as_ref().is_some_and(|failure| failure.at.elapsed() >= time)
    }

    pub(crate) fn note_hand_over(&self) {
        let nonce = self.rules().record().map(|record| record.nonce);
        self.troubles().handed_over_at = nonce;
    }

    /// The pause between two calls while the group does not serve, or the store fails.
    pub(crate) fn short_pause(&self) -> Duration {
        (self.period() / 5).min(Duration::from_secs(1))
    }

    pub(crate) fn permit_left(&self, group: u128) -> Duration {
        self.rules().permit_left(Instant::now(), group)
    }

    /// Whether the leader of `group` refuses requests, as far as this replica knows.
    pub(crate) fn lacks_permit(&self, group: u128) -> bool {
        self.permit_left(group).is_zero() && self.troubles().unanchored_leader.is_none()
    }

    /// Whether all attempts to read or renew the record have failed for a period.
    pub(crate) fn keeps_failing(&self) -> bool {
        self.has_failed_for(self.period)
    }

    pub(crate) fn status(&self, group: u128) -> AnchorStatus {
        let lost = self.rules().record().and_then(|record| record.lost);
        let permit_left = self.permit_left(group);
        let troubles = self.troubles();
        let saved_state = &troubles.saved_state;
        AnchorStatus {
            permit: self.permit,
            permit_left,
            backup_age: if saved_state.is_in_store { saved_state.age() } else { None },
            lost,
            error: troubles.error(),
            usage: saved_state.usage.clone(),
            location: None,
        }
    }

    /// Whether this leader has failed to save, or has not seen a current saved state for too long.
    /// The last period of the permit is left for the monitor to raise the alarm.
    pub(crate) fn lacks_saved_state(&self) -> bool {
        let report = &self.troubles().saved_state;
        report.error().is_some() || report.age() > Some(self.short_permit() - self.period())
    }

    /// Confirms no save until the saver has written the whole state again.
    pub(crate) fn doubt_saved_state(&self) {
        self.saving.send_modify(|now| {
            now.saved = None;
            now.doubts += 1;
        });
    }

    /// Adds the names of the objects to an error that needs an operator.
    pub(crate) fn explain(&self, error: AnchorError) -> AnchorError {
        if let AnchorError::Away(_) | AnchorError::OtherSecret = error {
            return error;
        }
        let record = self.store.object_name(AnchorSlot::Record);
        let saved_state = self.store.object_name(AnchorSlot::Backup);
        AnchorError::Refused(format!(
            "{error}. The record is {record}, and the saved state is {saved_state}: see \
             `quorate anchor show`"
        ))
    }

    /// A step of a call may take a sixth of the permit. If the store has been quick, a late answer
    /// is probably lost, so the limit is one period, unless that may itself be stopping the group.
    fn next_limit(&self) -> Duration {
        let was_quick =
            self.answer_time.lock().ignore_poison().is_some_and(|time| time < self.period / 5);
        let has_permit = self.rules().has_any_permit(Instant::now());
        let troubles = self.troubles();
        let only_saves_fail = troubles.record.is_none() && troubles.saved_state.error().is_some();
        let is_short = was_quick && has_permit && !only_saves_fail;
        self.step_limit.unwrap_or(if is_short { self.period } else { self.permit / PERIODS })
    }

    async fn call<T>(&self, call: AnchorFuture<'_, T>) -> Result<T, AnchorError> {
        self.transfer(call, 0).await
    }

    /// Runs a `call` that sends or receives up to `bytes` of data.
    async fn transfer<T>(&self, call: AnchorFuture<'_, T>, bytes: usize) -> Result<T, AnchorError> {
        let began = Instant::now();
        let answer = limit_steps(call, self.next_limit(), bytes).await;
        if answer.is_ok() {
            *self.answer_time.lock().ignore_poison() = Some(began.elapsed());
        }
        answer.map_err(|error| {
            let cause = with_causes(&error);
            match error.kind() {
                ErrorKind::PermissionDenied => AnchorError::Refused(format!(
                    "the anchor's store denies access: {cause}. Let this service read, create and \
                     update both objects"
                )),
                ErrorKind::InvalidInput | ErrorKind::InvalidData => {
                    AnchorError::Refused(format!("the anchor cannot be used: {cause}"))
                }
                _ => AnchorError::Away(format!(
                    "the anchor's store is not reached: {cause}. Check the store and its address"
                )),
            }
        })
    }

    pub(crate) async fn fetch(
        &self,
        slot: AnchorSlot,
    ) -> Result<Option<StoredObject>, AnchorError> {
        let bytes = if slot == AnchorSlot::Backup { self.bytes_max } else { 0 };
        self.transfer(self.store.read(slot), bytes).await
    }

    pub(crate) async fn fetch_record(&self) -> Result<Option<(AnchorRecord, String)>, AnchorError> {
        self.decode_record(self.fetch(AnchorSlot::Record).await)
    }

    fn decode_record(
        &self,
        found: Result<Option<StoredObject>, AnchorError>,
    ) -> Result<Option<(AnchorRecord, String)>, AnchorError> {
        let Some(found) = found? else { return Ok(None) };
        let record = AnchorRecord::decode(&found.bytes, &self.name)?;
        Ok(Some((record.on_timeline(self.store.timeline(&found.version)), found.version)))
    }

    /// Gives the rules the present record. Creates a blank one if it is missing.
    pub(crate) fn read_record(&self) -> BoxFuture<'_, Result<(), AnchorError>> {
        self.take_record(false)
    }

    /// Like [`Self::read_record`], and makes a leader that appends leave time for one swap.
    pub(crate) fn interrupt(&self) -> BoxFuture<'_, Result<(), AnchorError>> {
        self.take_record(true)
    }

    fn take_record(&self, interrupts: bool) -> BoxFuture<'_, Result<(), AnchorError>> {
        Box::pin(async move {
            let updates = self.updates.load(Ordering::SeqCst);
            let saved = self.saving.borrow().saved;
            self.keys.refresh().await;
            let mut found = match interrupts {
                true => self.decode_record(self.call(self.store.interrupt()).await),
                false => self.fetch_record().await,
            };
            if let Ok(Some((record, _))) = &found
                && let Err(error) = self.check_keys(record).await
            {
                found = Err(error);
            }
            if !matches!(found, Ok(Some(_))) {
                self.rules().note_failed_read();
            }
            let Some((record, version)) = found? else {
                let blank = self.rules().blank(random());
                if self.swap_record(&blank).await? {
                    self.prompted.notify_one();
                }
                return Ok(());
            };
            // A store that has lost a write of the record may have lost the saved state too.
            if record.phase == RecordPhase::Blank || record.saved < saved {
                self.doubt_saved_state();
            }
            if updates == self.updates.load(Ordering::SeqCst) {
                self.updates.fetch_add(1, Ordering::SeqCst);
                self.rules().note_record(Instant::now(), record, Some(version));
            }
            if self.rules().needs_saved_state(Instant::now()) {
                // A claim reads the saved state again, and reports a failure.
                _ = self.read_saved_state_alone().await;
            }
            Ok(())
        })
    }

    /// Returns `false` if the record has changed. After an error, the write may still take effect.
    pub(crate) fn swap_record<'a>(
        &'a self,
        swap: &'a RecordSwap,
    ) -> BoxFuture<'a, Result<bool, AnchorError>> {
        Box::pin(async move {
            let is_written = match self.call_swap(swap).await {
                // Only the answer may be lost. A claim that is given up would cost a whole permit.
                Err(error @ AnchorError::Away(_)) => match self.fetch_record().await {
                    Ok(Some((found, _))) if found == swap.record => true,
                    _ => return Err(error),
                },
                answer => answer?,
            };
            if is_written {
                self.updates.fetch_add(1, Ordering::SeqCst);
                self.rules().note_record(Instant::now(), swap.record.clone(), None);
            }
            Ok(is_written)
        })
    }

    /// Writes the notes of `swap`, unless the record has changed, and reads the record again. The
    /// note of a replica that is cut off is also written into a changed record.
    pub(crate) async fn write_notes(&self, swap: &RecordSwap) -> Result<(), AnchorError> {
        let had_note = self.rules().record().is_some_and(|old| old.notes.has_cut_off_replica);
        let reports_cut_off = swap.record.notes.has_cut_off_replica && !had_note;
        // A busy leader writes the record faster than this replica can read and swap it.
        if !self.call_swap(swap).await? && reports_cut_off {
            self.interrupt().await?;
            let current = self.rules().current().cloned();
            if let Some(mut old) = current {
                old.record.notes.has_cut_off_replica = true;
                self.call_swap(&RecordSwap { version: old.version, record: old.record }).await?;
            }
        }
        self.read_record().await
    }

    async fn call_swap(&self, swap: &RecordSwap) -> Result<bool, AnchorError> {
        let call = self.store.swap(AnchorSlot::Record, swap.version.clone(), swap.record.encode());
        self.call_write(call, &swap.record, 0).await
    }

    /// Runs a `call` that writes `record`, and a change of `bytes`.
    async fn call_write(
        &self,
        call: AnchorFuture<'_, SwapOutcome>,
        record: &AnchorRecord,
        bytes: usize,
    ) -> Result<bool, AnchorError> {
        *self.written.lock().ignore_poison() = None;
        let SwapOutcome::Written(version) = self.transfer(call, bytes).await? else {
            return Ok(false);
        };
        *self.written.lock().ignore_poison() = version.map(|version| (record.clone(), version));
        Ok(true)
    }

    /// Rule 6. Returns `false` if the swap has to be tried again.
    pub(crate) async fn try_closing(&self, position: DataPosition) -> Result<bool, AnchorError> {
        self.read_record().await?;
        // Closing would allow a claim at once, beside a later group that the record has lost.
        if self.rules().forbids_resuming(Instant::now(), position.group.id) {
            return Ok(true);
        }
        let swap = self.rules().closing(Instant::now(), position, random());
        if let Some(swap) = swap {
            self.swap_record(&swap).await?;
        }
        Ok(!self.rules().record().is_some_and(|record| record.is_open_for(position.group.id)))
    }
}
