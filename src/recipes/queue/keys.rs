//! The keys of a queue.
//!
//! | key below `quorate/queue/<name>/` | content |
//! |---|---|
//! | `sequence` | nothing. The revision of a write of this key is the id of a new task |
//! | `task/<id>` | the task in JSON. Each delivery raises the key's version |
//! | `retry/<due>/<id>/<deliveries>/<drops>` | the same, for a task that a worker has dropped |
//! | `claim/<id>/<suffix>` | the name of the worker, under the lease of its session |
//! | `dead/<id>` | a dead task |
//!
//! A task has one key at a time. `due` is the end of its pause, in milliseconds since 1970, so a
//! search passes over no task that is paused. The two counts are those at the drop.

use crate::recipes::range_copy::number_after;
use crate::types::{KeyRange, KeyValue};

#[derive(Clone, Debug)]
pub(super) struct QueueKeys {
    pub(super) prefix: String,
}

/// What the key of a task says about it.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskState {
    pub(super) id: u64,
    /// 0 for a task that was never dropped.
    pub(super) due_ms: u64,
    pub(super) deliveries: u64,
    /// The deliveries that a living worker has ended.
    pub(super) drops: u64,
}

impl QueueKeys {
    /// The number has a fixed width, so that the order of the keys is that of the numbers.
    pub(super) fn of(&self, folder: &str, number: u64) -> String {
        format!("{}{folder}/{number:020}", self.prefix)
    }

    /// The keys of all numbers in a folder.
    pub(super) fn all(&self, folder: &str) -> KeyRange {
        (self.of(folder, 0)..self.of(folder, u64::MAX)).into()
    }

    pub(super) fn id(&self, folder: &str, kv: &KeyValue) -> Option<u64> {
        let rest = kv.key.strip_prefix(self.prefix.as_bytes())?.strip_prefix(folder.as_bytes())?;
        number_after("/", rest)
    }

    pub(super) fn retry(&self, TaskState { id, due_ms, deliveries, drops }: TaskState) -> String {
        format!("{}/{id:020}/{deliveries}/{drops}", self.of("retry", due_ms))
    }

    /// A key that does not exist, and is as long as that of a task after a million drops.
    pub(super) fn longest(&self) -> String {
        self.retry(TaskState { id: 0, due_ms: 0, deliveries: 1_000_000, drops: 1_000_000 })
    }

    /// `None` for a key that is neither below `task/` nor below `retry/`.
    pub(super) fn state(&self, kv: &KeyValue) -> Option<TaskState> {
        let deliveries_here = kv.version.saturating_sub(1);
        if let Some(id) = self.id("task", kv) {
            return Some(TaskState { id, due_ms: 0, deliveries: deliveries_here, drops: 0 });
        }
        let rest = str::from_utf8(&kv.key).ok()?.strip_prefix(&self.prefix)?;
        let mut numbers = rest.strip_prefix("retry/")?.split('/').map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        let (due_ms, id, earlier, drops) = (next()?, next()?, next()?, next()?);
        Some(TaskState { id, due_ms, deliveries: earlier.saturating_add(deliveries_here), drops })
    }
}
