//! The keys of a queue.
//!
//! | key below `quorate/queue/<name>/` | content |
//! |---|---|
//! | `sequence` | nothing. The revision of a write of this key is the id of a new task |
//! | `task/<id>` | the task in JSON. Each claim raises the key's version |
//! | `retry/<due>/<id>/<deliveries>/<drops>[/<shared>]` | the same, for a task that a worker has dropped |
//! | `claim/<id>/<suffix>` | the name of the worker, under the lease of its session |
//! | `dead/<id>` | a dead task |
//!
//! A task has one key at a time. `due` is the end of its pause, in milliseconds since 1970, so a
//! search passes over no task that is paused. The counts are those at the key's creation.
//!
//! Invariant: workers of 0.2.0 find and decode each key that a task can have. They ignore `shared`.

use crate::recipes::support::range_mirror::number_after;
use crate::types::{KeyRange, KeyValue};
use bytes::Bytes;

#[derive(Clone, Debug)]
pub(super) struct QueueKeys {
    pub(super) prefix: String,
}

/// What the key of a task says about it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TaskState {
    pub(super) id: u64,
    /// 0 for a task that was never dropped.
    pub(super) due_ms: u64,
    pub(super) deliveries: u64,
    /// The deliveries that do not count as the death of a worker.
    pub(super) drops: u64,
    /// Those of `drops` in which the worker has died while it held several suspects.
    pub(super) shared: u64,
}

impl TaskState {
    pub(super) fn deaths(&self) -> u64 {
        self.deliveries.saturating_sub(self.drops)
    }

    /// Whether the task has outlived the death of a worker, which it may have caused.
    pub(super) fn is_suspect(&self) -> bool {
        self.deaths() > 0
    }
}

impl QueueKeys {
    /// The number has a fixed width, so that the order of the keys is that of the numbers.
    pub(super) fn of(&self, dir: &str, number: u64) -> String {
        format!("{}{dir}/{number:020}", self.prefix)
    }

    /// The keys of all numbers in a directory.
    pub(super) fn all(&self, dir: &str) -> KeyRange {
        (self.of(dir, 0)..self.of(dir, u64::MAX)).into()
    }

    pub(super) fn id(&self, dir: &str, kv: &KeyValue) -> Option<u64> {
        let rest = kv.key.strip_prefix(self.prefix.as_bytes())?.strip_prefix(dir.as_bytes())?;
        number_after("/", rest)
    }

    pub(super) fn retry(&self, state: TaskState) -> String {
        let TaskState { id, due_ms, deliveries, drops, shared } = state;
        let key = format!("{}/{id:020}/{deliveries}/{drops}", self.of("retry", due_ms));
        if shared == 0 { key } else { format!("{key}/{shared}") }
    }

    /// Another key for the task that is at `key`. It has the same length, so a full anchor takes
    /// it, and a task that a crash leaves there is still delivered.
    pub(super) fn alias(&self, key: &[u8], state: TaskState) -> Bytes {
        if let Some(rest) = key.strip_prefix(self.of("retry", state.due_ms).as_bytes()) {
            return [self.of("retry", state.due_ms ^ 1).as_bytes(), rest].concat().into();
        }
        let usual = self.of("task", state.id);
        if key != usual.as_bytes() {
            return usual.into();
        }
        // The slash takes the place of a leading zero.
        format!("{}task/0{:018}/", self.prefix, state.id).into()
    }

    /// A key that does not exist, and is as long as that of a task after a million drops.
    pub(super) fn longest(&self) -> String {
        self.retry(TaskState { deliveries: 1_000_000, drops: 1_000_000, ..TaskState::default() })
    }

    /// `None` for a key that is neither below `task/` nor below `retry/`.
    pub(super) fn state(&self, kv: &KeyValue) -> Option<TaskState> {
        let deliveries_here = kv.version.saturating_sub(1);
        if let Some(id) = self.id("task", kv) {
            return Some(TaskState { id, deliveries: deliveries_here, ..TaskState::default() });
        }
        let rest = str::from_utf8(&kv.key).ok()?.strip_prefix(&self.prefix)?;
        let mut numbers = rest.strip_prefix("retry/")?.split('/').map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        let (due_ms, id, earlier, drops) = (next()?, next()?, next()?, next()?);
        let deliveries = earlier.saturating_add(deliveries_here);
        Some(TaskState { id, due_ms, deliveries, drops, shared: next().unwrap_or(0) })
    }
}
