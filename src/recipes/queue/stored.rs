//! The writes that move a task from one key to another.
//!
//! A claim raises the version of the task's key, and so counts as the death of a worker until that
//! worker, still alive, says otherwise:
//!
//! ```text
//!          ┌─ pause ──▶ retry/…, or dead/…   the program has dropped the task
//! claimed ─┼─ excuse ─▶ retry/…              its process holds several suspects; the delivery goes on
//!          └─ rewind ─▶ alias ─▶ old key     the program has not seen it, or the others find no room
//! ```
//!
//! Invariants
//! - Each write leaves the task under exactly one key, and has no effect if another worker has
//!   claimed the task since. So a worker can stop between any two writes.
//! - No write uses the anchor's reserve, and a rewind needs no room.

use super::keys::{QueueKeys, TaskState};
use super::pauses::{LocalPauses, pause_after};
use crate::client::{Client, Session};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::fault::{Mutant, mutant};
use crate::recipes::job::to_millis;
use crate::recipes::support::retry::{Repeats, repeat_while, until_answered};
use crate::recipes::support::session_key::SessionKey;
use crate::types::{Compare, KeyValue, Op, Revision};
use crate::util::metrics::{CounterMetric, Metric};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The first death makes a task a suspect, and the other four happen in its own turns.
const DEATHS_MAX: u64 = 5;
/// A task is logged from this many drops on.
const DROPS_LOGGED: u64 = 3;

const DEAD: Metric = Metric {
    name: "quorate_queue_dead_tasks_total",
    meaning: "Tasks that a worker in this process has given up as dead",
};

/// A task as the worker with `session` has read it.
#[derive(Debug)]
pub(super) struct StoredTask {
    pub(super) session: Session,
    pub(super) keys: QueueKeys,
    pub(super) entry: KeyValue,
    pub(super) state: TaskState,
    pub(super) deliveries_max: Option<u32>,
    pub(super) pauses: Arc<LocalPauses>,
}

/// A task from its claim to the end of that delivery.
#[derive(Debug)]
pub(super) struct ClaimedTask {
    read: StoredTask,
    /// Another worker of this process can [excuse](Self::excuse) the task at any time.
    place: Mutex<TaskPlace>,
}

/// Where a task is after the last write that this worker knows of.
#[derive(Debug)]
struct TaskPlace {
    key: Bytes,
    revision: Revision,
    version: u64,
    /// Whether the delivery is excused or has ended.
    is_settled: bool,
}

impl TaskPlace {
    /// Each claim also writes the task's key. So this proves that none was made since.
    fn is_unchanged(&self) -> Compare {
        Compare::mod_revision(&self.key).equals(self.revision)
    }
}

impl StoredTask {
    /// Why the task gets no further delivery.
    pub(super) fn cause_of_death(&self, state: TaskState) -> Option<String> {
        match self.deliveries_max {
            Some(most) if state.deliveries >= most.into() => {
                Some(format!("it was delivered {} times", state.deliveries))
            }
            None if state.deaths() >= DEATHS_MAX => {
                Some(format!("its worker has died or lost its session {DEATHS_MAX} times"))
            }
            _ => None,
        }
    }

    fn place(&self) -> TaskPlace {
        let KeyValue { ref key, mod_revision, version, .. } = self.entry;
        TaskPlace { key: key.clone(), revision: mod_revision, version, is_settled: false }
    }

    /// Writes `claim`. Returns `None` if another worker was faster.
    pub(super) async fn claim(
        self,
        claim: &mut SessionKey,
        worker: Bytes,
    ) -> Result<Option<ClaimedTask>> {
        let mut place = self.place();
        let writes = vec![Op::put(&place.key, Bytes::new()).ignore_value(), claim.put(worker)];
        if let Err(error) = claim.insert(&[place.is_unchanged()], writes).await {
            return self.unless_overtaken(&place, error).await.map(|()| None);
        }
        if !claim.is_created() {
            return Ok(None);
        }
        place.revision = claim.created();
        place.version += 1;
        Ok(Some(ClaimedTask { read: self, place: Mutex::new(place) }))
    }

    /// Does nothing if another worker has claimed or moved the task since it was read.
    pub(super) async fn move_to_dead(&self, cause: &str) -> Result<()> {
        let dead = self.keys.of("dead", self.state.id).into();
        if self.write(&mut self.place(), dead, None).await? {
            self.note_death(cause);
        }
        Ok(())
    }

    fn note_death(&self, cause: &str) {
        CounterMetric::new(&self.client().metric_store(), DEAD, &[]).increment();
        let detail = format_args!("{}: {cause}", self.keys.of("dead", self.state.id));
        self.client().warn("a task is given up as dead; `retry_dead` brings it back", detail);
    }

    fn client(&self) -> &Client {
        self.session.client()
    }

    /// Moves the task to `key`, or raises its version if it is there. Also deletes `claim`.
    /// Returns `false` if the task is no longer at `place`.
    async fn write(
        &self,
        place: &mut TaskPlace,
        key: Bytes,
        claim: Option<&SessionKey>,
    ) -> Result<bool> {
        let (mut writes, version) = if key == place.key {
            (vec![Op::put(&key, Bytes::new()).ignore_value()], place.version + 1)
        } else {
            (vec![Op::delete(&place.key), Op::put(&key, self.entry.value.clone())], 1)
        };
        writes.extend(claim.map(|claim| Op::delete(claim.key())));
        // A recovery that loses the write leaves the task where it was.
        let client = self.client().unsaved().without_reserve();
        // The worker lives, and the condition does not need its session. So the loss of the session
        // prevents no first attempt, and only ends the retries.
        let may_retry = |error: &Error| error.is_retryable() && self.session.is_alive();
        let write = || {
            let txn = client.txn().when(place.is_unchanged());
            writes.iter().fold(txn, |txn, write| txn.then(write.clone())).into_future()
        };
        let outcome = match repeat_while(&client, Repeats::Logged, may_retry, write).await {
            Ok(outcome) => outcome,
            Err(error) => return self.unless_overtaken(place, error).await.map(|()| false),
        };
        if outcome.succeeded {
            *place = TaskPlace { key, revision: outcome.revision, version, ..*place };
            claim.inspect(|claim| claim.set_removed());
        }
        Ok(outcome.succeeded)
    }

    /// The Raft leader checks the anchor's room before the conditions of a write. So if the task's
    /// key is gone, it sees growth in a write that would have done nothing.
    async fn unless_overtaken(&self, place: &TaskPlace, error: Error) -> Result<()> {
        if error.kind() != ErrorKind::NoSpace {
            return Err(error);
        }
        let check = || self.client().txn().when(place.is_unchanged()).into_future();
        match until_answered(&self.session, check).await {
            Ok(checked) if !checked.succeeded => Ok(()),
            _ => Err(error),
        }
    }
}

impl ClaimedTask {
    /// The task's state with this delivery, counted as a drop.
    fn dropped(&self) -> TaskState {
        let state = self.read.state;
        TaskState { deliveries: state.deliveries + 1, drops: state.drops + 1, ..state }
    }

    fn excused_key(&self) -> Bytes {
        let state = TaskState { shared: self.read.state.shared + 1, ..self.dropped() };
        self.read.keys.retry(state).into()
    }

    fn alias(&self) -> Bytes {
        self.read.keys.alias(&self.read.entry.key, self.read.state)
    }

    /// Deletes each key that the task can have while the claim exists. An acknowledgement can be
    /// applied during an excuse, or during the rewind that follows its own cancellation.
    pub(super) fn deletions(&self) -> impl Iterator<Item = Op> {
        let excused = self.read.state.is_suspect().then(|| self.excused_key());
        [self.read.entry.key.clone(), self.alias()].into_iter().chain(excused).map(Op::delete)
    }

    /// Keeps the death of this process from counting against the task. The delivery goes on.
    pub(super) async fn excuse(&self) {
        let mut place = self.place.lock().await;
        if std::mem::replace(&mut place.is_settled, true) {
            return;
        }
        let excused = match self.read.write(&mut place, self.excused_key(), None).await {
            Err(error) if !error.is_retryable() => self.rewind(&mut place, None).await,
            moved => moved.map(drop),
        };
        if let Err(error) = excused {
            let message = "a crash would count against a task that need not be its cause";
            self.read.client().warn(message, error);
        }
    }

    /// Ends a delivery that the program has dropped. Fails with `SessionLost` if the task is gone.
    pub(super) async fn pause(&self, claim: &SessionKey) -> Result<()> {
        let Self { read, place } = self;
        let mut place = place.lock().await;
        place.is_settled = true;
        let earlier_drops = read.state.drops.saturating_sub(read.state.shared);
        let pause = pause_after(earlier_drops);
        let due_ms = to_millis(read.client().system_time() + pause);
        let mut state = TaskState { due_ms, ..self.dropped() };
        if mutant(Mutant::DropCountsAsDeath) {
            state.drops = 0;
        }
        let cause_of_death = read.cause_of_death(state);
        let key = match cause_of_death {
            Some(_) => read.keys.of("dead", state.id),
            None => read.keys.retry(state),
        };
        match read.write(&mut place, key.clone().into(), Some(claim)).await {
            Ok(true) => {}
            Ok(false) => return Err(Reason::SessionLost.into()),
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => {
                let detail = format!("{key}: {error}");
                read.client().warn("a dropped task is paused only in this process", detail);
                read.pauses.begin(state.id, earlier_drops);
                return self.rewind(&mut place, Some(claim)).await;
            }
        }
        if let Some(cause) = cause_of_death {
            read.note_death(&cause);
        } else if earlier_drops + 1 >= DROPS_LOGGED {
            let detail = format_args!("{key} is delivered again after {pause:?}");
            read.client().warn("workers keep dropping a task", detail);
        }
        Ok(())
    }

    /// Ends the delivery as if it had not happened. After an error, another call goes on from there.
    pub(super) async fn give_back(&self, claim: &SessionKey) -> Result<()> {
        let mut place = self.place.lock().await;
        place.is_settled = true;
        self.rewind(&mut place, Some(claim)).await
    }

    /// Gives the task the key and the version that it had before the claim. A version only falls
    /// when its key is deleted, and one transaction cannot both delete and put a key.
    async fn rewind(&self, place: &mut TaskPlace, claim: Option<&SessionKey>) -> Result<()> {
        let KeyValue { key, version, .. } = &self.read.entry;
        while place.key != *key || place.version != *version {
            let next_version = if place.key == *key { place.version + 1 } else { 1 };
            let next_key = if next_version > *version { self.alias() } else { key.clone() };
            // The claim keeps other workers away until the last write.
            let ended_claim = if next_version == *version { claim } else { None };
            if !self.read.write(place, next_key, ended_claim).await? {
                return Err(Reason::SessionLost.into());
            }
        }
        Ok(())
    }
}
