//! Starts the run of a slot that is due, and gives the start back if its work cannot begin.
//!
//! ```text
//! the transaction ─▶ the anchor saves it ─▶ the precondition holds ─▶ the work begins
//!                          └─ too slow, too late, or a shutdown ─▶ any process starts it again
//! ```

use super::{DueRun, JobRun, RunCause, Runner, START_WAIT_MAX, StartedRun};
use crate::client::Codec;
use crate::error::{Reason, Result};
use crate::fault::{Mutant, mutant};
use crate::recipes::job::metrics::JobMetrics;
use crate::recipes::job::missed::StoredMisses;
use crate::recipes::job::run_warnings::slot_text;
use crate::recipes::job::state::{JobState, RUNS_KEPT, StoredRun, order_of_run, overdue_after};
use crate::recipes::job::unused_start::UnusedStart;
use crate::recipes::support::range_mirror::RangeMirror;
use crate::recipes::support::retry::until_answered;
use crate::recipes::support::session_key::SessionKey;
use crate::types::limits::CALL_TIMEOUT_MAX;
use crate::types::{Compare, KeyRange, Op};
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// A start is given back if its work cannot begin within this time, or twice that of the last one.
/// In an outage of the anchor's store, the group takes that write only until its permit ends.
const BEGIN_WAIT_MIN: Duration = Duration::from_secs(3);
const BEGIN_WAIT_MAX: Duration = Duration::from_secs(10);

impl Runner<'_> {
    /// Returns `None` if another process was faster, or the slot has to be skipped by now.
    pub(super) async fn start(
        &self,
        DueRun { mirror, state, slot_ms, attempt, cause, mut missed }: DueRun,
    ) -> Result<Option<StartedRun>> {
        let (keys, process) = (&self.job.keys, self.process.clone());
        if mutant(Mutant::MissedSlotsLeaveNoTrace) {
            missed = None;
        }
        let record = StoredRun {
            slot_ms,
            attempt,
            process,
            started_ms: self.now(),
            took_ms: None,
            error: None,
            missed,
        };
        let record_keys = (0..RUNS_KEPT).map(|it| format!("{}{it:02}", keys.runs));
        // A missing key gives `None`, which sorts before all revisions.
        let record_key =
            record_keys.min_by_key(|it| mirror.get(it).map(order_of_run)).unwrap_or_default();
        let used_up = if cause == RunCause::Slot { slot_ms } else { 0 };
        let state = JobState { done_ms: state.done_ms.max(used_up), ..state };
        let mut writes = vec![
            Op::put(&keys.state, Codec::Json.encode(&state)?),
            Op::put(&record_key, Codec::Json.encode(&record)?),
        ];
        writes.extend((cause == RunCause::Request).then(|| Op::delete(&keys.requested)));
        let mut conditions = if mirror.get(&keys.requested).is_some() {
            vec![Compare::absent(&keys.running..&keys.suspended), Compare::exists(&keys.requested)]
        } else {
            vec![Compare::absent(KeyRange::prefix(&keys.running))]
        };
        conditions.push(mirror.unchanged(&keys.state));
        if mutant(Mutant::JobOnlyLocks) {
            conditions.pop();
        }
        // The start is saved below. A process that stops meanwhile can then give the slot back.
        let mut key = SessionKey::new(&self.session, &keys.running).unsaved();
        writes.push(key.put(self.process.clone().into()));
        let unused = |revision, is_newest| UnusedStart {
            revision,
            is_newest,
            record_key: record_key.clone(),
            record: record.clone(),
        };
        // The shutdown may come before the answer. The key then shows that the start was applied.
        self.forget_unanswered_start();
        self.unused_start().get_or_insert(unused(None, Compare::exists(key.key())));
        _ = key.insert(&conditions, writes).await?;
        if !key.is_created() {
            self.forget_unanswered_start();
            return Ok(None);
        }
        // Each start writes the state. Unlike the key, this condition outlasts the session.
        let is_newest = Compare::mod_revision(&keys.state).equals(key.created());
        *self.unused_start() = Some(unused(Some(key.created()), is_newest));
        self.report_passed(&mirror, cause, missed);
        let mut patience = (self.last_begin_wait * 2).clamp(BEGIN_WAIT_MIN, BEGIN_WAIT_MAX);
        // A second start has waited before it was sent. So a slow store cannot put it off for ever.
        if cause == RunCause::Interruption {
            patience = Duration::MAX;
        }
        if mutant(Mutant::StartOutlastsOutage) {
            patience = Duration::MAX;
        }
        let may_begin = async {
            // After a recovery from an older saved state, another process would run this slot again.
            let is_saved = self.save_start(&key).await?;
            self.until_precondition().await.map(|()| is_saved)
        };
        let is_delayed = select_biased! {
            is_saved = may_begin.fuse() => match is_saved? {
                true => false,
                false => return Ok(None),
            },
            () = self.session.client().sleep(patience).fuse() => true,
        };
        // If this process ended during a long wait, the slot would count as interrupted.
        if is_delayed || (cause != RunCause::Request && self.is_too_late(slot_ms)) {
            // After a failure the runner still knows the start as unused, and starts it again.
            _ = self.give_back(START_WAIT_MAX).await;
            return Ok(None);
        }
        let run = JobRun {
            key: key.watched()?,
            record_key,
            record,
            is_stop_requested: watch::Sender::new(false),
            is_stop_seen: AtomicBool::new(false),
            is_complete: AtomicBool::new(false),
            overdue_after: overdue_after(&keys.runs_in(&mirror), self.next_slot_in()),
        };
        Ok(Some(StartedRun(Arc::new(run))))
    }

    /// Logs and counts the slots that a start has left behind.
    fn report_passed(&self, mirror: &RangeMirror, cause: RunCause, missed: Option<StoredMisses>) {
        let job = &self.job.name;
        if let Some(missed) = missed {
            let store = self.session.client().metric_store();
            JobMetrics::new(&store, &self.job.label).count_missed(missed.count);
        }
        self.misses().note_recorded(job, missed);
        // A process that was killed has logged nothing.
        if let Some((_, run)) = self.newest_run(mirror)
            && cause != RunCause::Interruption
            && run.took_ms.is_none()
            && run.attempt > 0
            && run.process != self.process
        {
            let detail = format_args!("{job:?} at {} in {}", slot_text(run.slot_ms), run.process);
            self.session.client().warn("a run has not ended, and its slot is not repeated", detail);
        }
    }

    /// Waits until the anchor has all writes so far, and the precondition holds.
    pub(super) async fn until_work_can_begin(&self) -> Result<()> {
        let client = self.session.client();
        let save = || async {
            let revision = client.txn().await?.revision;
            client.saved(revision).timeout(CALL_TIMEOUT_MAX).await
        };
        match until_answered(&self.session, save).await {
            // The start saves itself, and notices what the recovery has undone.
            Err(error) if *error.reason() == Reason::GroupReplaced => {}
            saved => saved?,
        }
        self.until_precondition().await
    }

    async fn until_precondition(&self) -> Result<()> {
        match &self.precondition {
            Some(precondition) => self.session.unless_lost(precondition()).await,
            None => Ok(()),
        }
    }

    /// Waits until the group's anchor has the start that has created `key`. Returns `false` if a
    /// recovery has lost the start.
    async fn save_start(&self, key: &SessionKey) -> Result<bool> {
        if mutant(Mutant::JobStartIsNotSaved) {
            return Ok(true);
        }
        let client = self.session.client();
        let mut revision = key.token().get().into();
        loop {
            // Each attempt also waits for the writes since the previous one. In a busy group, short
            // attempts would therefore never outlast a slow store.
            let request = || client.saved(revision).timeout(CALL_TIMEOUT_MAX);
            let saved = || request().into_future();
            match until_answered(&self.session, saved).await {
                Err(error) if *error.reason() == Reason::GroupReplaced => {}
                saved => return saved.map(|()| true),
            }
            let read = || client.txn().when(key.held()).into_future();
            let read = until_answered(&self.session, read).await?;
            if !read.succeeded {
                return Ok(false);
            }
            revision = read.revision;
        }
    }

    pub(super) fn unused_start(&self) -> MutexGuard<'_, Option<UnusedStart>> {
        self.unused_start.lock().ignore_poison()
    }

    fn forget_unanswered_start(&self) {
        self.unused_start().take_if(|start| start.revision.is_none());
    }

    pub(super) fn half_of_stop(&self) -> Duration {
        self.job.stop_within.map_or(START_WAIT_MAX, |time| time / 2)
    }

    async fn give_back(&self, limit: Duration) -> Result<()> {
        let Some(start) = self.unused_start().clone() else { return Ok(()) };
        start.give_back(self.session.client(), limit).await?;
        *self.unused_start() = None;
        Ok(())
    }

    pub(super) fn give_back_unused_start(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.give_back(self.half_of_stop()).await
                && let Some(start) = self.unused_start().take()
            {
                let job = &self.job.name;
                let slot = slot_text(start.record.slot_ms);
                tracing::warn!(job, slot, %error, "a slot may be lost before its run");
            }
        })
    }
}
