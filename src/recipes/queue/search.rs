//! Finds a task that is due, that no worker has claimed, and that this worker can decode.
//!
//! The cost does not grow with the number of tasks behind that one, or of those that are paused.

use super::delivery::PAUSE_MAX;
use super::keys::{QueueKeys, TaskState};
use crate::backoff::random;
use crate::client::{Client, first_after};
use crate::error::{Reason, Result};
use crate::poison::IgnorePoison;
use crate::recipes::job::to_millis;
use crate::types::{KeyRange, KeyValue, Op, OpResult, Page, Revision};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

/// One read lists at most this many tasks.
const PAGE_MAX: u32 = 4096;

/// The tasks that a worker cannot decode, each with the revision of its last write.
pub(super) type Undecodable = Mutex<BTreeMap<Bytes, Revision>>;

pub(super) struct TaskSearch<'a> {
    pub(super) client: &'a Client,
    pub(super) keys: &'a QueueKeys,
    pub(super) undecodable: &'a Undecodable,
    pub(super) decode: fn(&KeyValue) -> Result<()>,
    /// The worker chooses at random among this many of the oldest tasks.
    pub(super) choice: u32,
}

pub(super) enum Found {
    Task(KeyValue, TaskState),
    Nothing(Idle),
}

pub(super) struct Idle {
    /// No task was free at this revision.
    pub(super) revision: Revision,
    /// The time until the next pause ends.
    pub(super) next_due: Option<Duration>,
}

impl TaskSearch<'_> {
    pub(super) async fn run(&self) -> Result<Found> {
        let Self { client, keys, .. } = *self;
        let now = to_millis(client.system_time());
        let not_due = keys.of("retry", now + 1);
        // Only a clock that was far ahead makes a pause end so late. Such a task is due now.
        let too_late = keys.of("retry", now + 2 * PAUSE_MAX.as_millis() as u64);
        let due = KeyRange::from(&keys.of("retry", 0)..&not_due);
        let overdue = KeyRange::from(&too_late..&keys.of("retry", u64::MAX));
        let mut ranges = [keys.all("task"), due, overdue];
        // Neither new tasks nor those that keep failing may starve the others.
        if random().is_multiple_of(2) {
            ranges.reverse();
        }
        let first_keys = |range, limit| Op::range(range).keys_only().without_count().limit(limit);
        let mut read = client.txn().then(Op::range(keys.all("claim")).keys_only());
        read = read.then(first_keys((not_due..too_late).into(), 1));
        for range in &ranges {
            read = read.then(first_keys(range.clone(), self.first_limit()));
        }
        let read = read.await?;
        let mut results = read.results.into_iter();
        let mut next_page = || match results.next() {
            Some(OpResult::Range(page)) => Ok(page),
            _ => Err(Reason::Malformed { what: "result of a range".to_owned() }),
        };
        let claims = next_page()?.entries;
        let claimed = BTreeSet::from_iter(claims.iter().filter_map(|kv| keys.id("claim", kv)));
        let next_paused = next_page()?.entries.first().and_then(|kv| keys.state(kv));
        for range in ranges {
            let first = next_page()?;
            if let Some(found) = self.free_in(range, first, &claimed, read.revision).await? {
                return Ok(found);
            }
        }
        let next_due =
            next_paused.map(|task| Duration::from_millis(task.due_ms.saturating_sub(now)));
        Ok(Found::Nothing(Idle { revision: read.revision, next_due }))
    }

    fn first_limit(&self) -> u32 {
        self.choice + 16
    }

    /// `page` has the first keys of `range` at `revision`.
    async fn free_in(
        &self,
        mut range: KeyRange,
        mut page: Page,
        claimed: &BTreeSet<u64>,
        revision: Revision,
    ) -> Result<Option<Found>> {
        let mut limit = self.first_limit();
        loop {
            let next = page.entries.last().filter(|_| page.more).map(|last| first_after(&last.key));
            let end = next.clone().or_else(|| range.end.clone());
            let listed = KeyRange { start: range.start.clone(), end };
            let mut free = self.without_undecodable(&page.entries, &listed);
            free.retain(|(_, state)| !claimed.contains(&state.id));
            while !free.is_empty() {
                let among = free.len().min(self.choice as usize);
                let (key, state) = free.remove(random() as usize % among);
                if let Some(task) = self.client.get(key).at(revision).await?
                    && self.can_decode(&task)
                {
                    return Ok(Some(Found::Task(task, state)));
                }
            }
            let Some(next) = next else { return Ok(None) };
            range.start = next;
            limit = (limit * 4).min(PAGE_MAX);
            page = self.client.range(range.clone()).keys_only().limit(limit).at(revision).await?;
        }
    }

    /// `entries` has all keys of `listed`. Forgets the undecodable ones that are gone or changed.
    fn without_undecodable(
        &self,
        entries: &[KeyValue],
        listed: &KeyRange,
    ) -> Vec<(Bytes, TaskState)> {
        let mut known = self.undecodable.lock().ignore_poison();
        known.retain(|key, revision| match entries.binary_search_by(|kv| kv.key.cmp(key)) {
            Ok(at) => entries[at].mod_revision == *revision,
            Err(_) => !listed.contains(key),
        });
        let decodable = entries.iter().filter(|kv| !known.contains_key(&kv.key));
        decodable.filter_map(|kv| Some((kv.key.clone(), self.keys.state(kv)?))).collect()
    }

    fn can_decode(&self, task: &KeyValue) -> bool {
        let Err(error) = (self.decode)(task) else { return true };
        // A slice of the answer would keep the task's value in memory.
        let key = Bytes::copy_from_slice(&task.key);
        self.undecodable.lock().ignore_poison().insert(key, task.mod_revision);
        let message = "a task stays for a worker that can decode it; if none will, delete its key";
        self.client.warn(message, error);
        false
    }
}
