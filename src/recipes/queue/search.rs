//! Finds tasks that are due, that no worker has claimed, and that the workers can decode.
//!
//! The workers of one process share a search, which gives each of them another task. Its cost does
//! not grow with the number of tasks behind these, or of those whose pause is in their key.

use super::keys::{QueueKeys, TaskState};
use super::pauses::{LocalPauses, PAUSE_MAX};
use super::suspects::SuspectTurns;
use crate::client::{Client, first_after};
use crate::error::{Reason, Result};
use crate::recipes::job::to_millis;
use crate::recipes::support::offers::{Offer, Offers};
use crate::types::{Consistency, KeyRange, KeyValue, Op, OpResult, Page, Revision};
use crate::util::backoff::random;
use crate::util::erased::join_all;
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use futures::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// One read lists at most this many tasks.
const PAGE_MAX: usize = 4096;
/// After races that it has lost to other processes, a search chooses at random among up to this
/// many further tasks.
pub(super) const CHOICE_MAX: usize = 256;
/// So many tasks of the largest size fit into one answer.
const TASKS_PER_READ: usize = 8;
/// An idle worker searches again after this time if another one was offered a task. That worker may
/// be dropped before its claim, which no watch would show.
const OFFER_CHECK: Duration = Duration::from_millis(100);

/// The searches keep a wider choice for this long after a lost race.
const CHOICE_KEPT: Duration = Duration::from_millis(250);

/// The tasks that a worker cannot decode, each with the revision of its last write.
pub(super) type Undecodable = Mutex<BTreeMap<Bytes, Revision>>;

#[derive(Clone)]
pub(super) struct TaskSearch {
    pub(super) client: Client,
    pub(super) keys: QueueKeys,
    pub(super) undecodable: Arc<Undecodable>,
    pub(super) decode: fn(&KeyValue) -> Result<()>,
    pub(super) pauses: Arc<LocalPauses>,
    pub(super) turns: Arc<SuspectTurns>,
    /// Whether the search offers suspects even while this process holds one.
    pub(super) may_share: bool,
}

pub(super) enum Found {
    Task(KeyValue, TaskState, Offer),
    Nothing(Idle),
}

#[derive(Clone, Copy)]
pub(super) struct Idle {
    /// No task was free at this revision.
    pub(super) revision: Revision,
    /// The time until a task may be free without a change of the queue.
    pub(super) next_due: Option<Duration>,
    /// The tasks that the worker cannot decode.
    pub(super) passed_over: u64,
    /// Whether a suspect waits for its turn.
    pub(super) has_suspects: bool,
}

/// The choice after the last lost race of this process, and the time of that loss.
#[derive(Default)]
struct LastLoss(Mutex<Option<(usize, Instant)>>);

impl LastLoss {
    /// Without this, each batch that has no loser would race for the oldest tasks again.
    fn widen(&self, asked: usize) -> usize {
        let mut last = self.0.lock().ignore_poison();
        let recent = last.filter(|(_, lost)| lost.elapsed() < CHOICE_KEPT);
        let choice = recent.map_or(asked, |(earlier, _)| earlier.max(asked));
        if asked > 1 {
            *last = Some((choice, Instant::now()));
        }
        choice
    }
}

/// The progress of one search.
struct Selection {
    revision: Revision,
    /// The ids of the tasks that are claimed, offered, or paused in this process.
    taken: BTreeSet<u64>,
    skips_suspects: bool,
    has_skipped_suspects: bool,
    wanted: usize,
    /// The search chooses at random among this many of the oldest tasks.
    among: usize,
    tasks: Vec<(KeyValue, TaskState)>,
}

impl Selection {
    fn missing(&self) -> usize {
        self.wanted - self.tasks.len()
    }

    fn admits(&mut self, task: &TaskState) -> bool {
        if self.taken.contains(&task.id) {
            return false;
        }
        let is_skipped = self.skips_suspects && task.is_suspect();
        self.has_skipped_suspects |= is_skipped;
        !is_skipped
    }

    /// Removes as many tasks from `free` as are missing.
    fn choose(&self, free: &mut Vec<(Bytes, TaskState)>) -> Vec<(Bytes, TaskState)> {
        let among = free.len().min(self.among);
        let count = among.min(self.missing());
        if count < among {
            (0..count).for_each(|at| free.swap(at, at + random() as usize % (among - at)));
        }
        free.drain(..count).collect()
    }
}

impl TaskSearch {
    /// The search looks at `choice` times as many tasks as it needs.
    pub(super) async fn join_batch(&self, choice: usize) -> Result<Found> {
        // Workers of different types can decode different tasks.
        let batch_key = format!("{}{:p}/{}", self.keys.prefix, self.decode, self.may_share);
        let search = self.clone();
        let run = |choices: Vec<usize>| async move { search.run(&choices).await }.boxed();
        self.client.in_batch(&batch_key, choice, run).await
    }

    /// Has a result for each of `choices`.
    async fn run(&self, choices: &[usize]) -> Result<Vec<Found>> {
        let Self { client, keys, .. } = self;
        let offers = client.local_state::<Offers>(&keys.prefix);
        let offered = offers.open();
        let wanted = choices.len();
        let asked = choices.iter().copied().max().unwrap_or(1);
        let choice = client.local_state::<LastLoss>(&keys.prefix).widen(asked);
        let among = (wanted * choice).min(wanted + CHOICE_MAX);
        // The tasks that are being worked on come first.
        let limit = (among + wanted + offered.len() + 16).min(PAGE_MAX) as u32;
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
            read = read.then(first_keys(range.clone(), limit));
        }
        let read = read.await?;
        let mut results = read.results.into_iter();
        let mut next_page = || match results.next() {
            Some(OpResult::Range(page)) => Ok(page),
            _ => Err(Reason::Malformed { what: "result of a range".to_owned() }),
        };
        let revision = read.revision;
        let claims = match next_page()? {
            page if !page.more => page.entries,
            _ => client.range(keys.all("claim")).keys_only().at(revision).await?.entries,
        };
        let mut taken = BTreeSet::from_iter(claims.iter().filter_map(|kv| keys.id("claim", kv)));
        let has_open_offers = !offered.is_subset(&taken);
        taken.extend(offered);
        let next_paused = next_page()?.entries.first().and_then(|kv| keys.state(kv));
        // A local pause begins before its claim is deleted, so it has to be read after the claims.
        let local_pause_end = self.pauses.list(&mut taken);
        let mut selection = Selection {
            revision,
            taken,
            skips_suspects: !self.may_share && self.turns.is_taken(),
            has_skipped_suspects: false,
            wanted,
            among,
            tasks: Vec::new(),
        };
        for range in ranges {
            self.select_from(range, next_page()?, &mut selection).await?;
        }
        let pause_end =
            next_paused.map(|task| Duration::from_millis(task.due_ms.saturating_sub(now)));
        let offer_check = (has_open_offers || !selection.tasks.is_empty()).then_some(OFFER_CHECK);
        let next_due = [pause_end, local_pause_end, offer_check].into_iter().flatten().min();
        let passed_over = self.undecodable.lock().ignore_poison().len() as u64;
        let has_suspects = selection.has_skipped_suspects;
        let idle = Idle { revision, next_due, passed_over, has_suspects };
        let offer = |(task, state): (_, TaskState)| Found::Task(task, state, offers.make(state.id));
        let mut found = Vec::from_iter(selection.tasks.into_iter().map(offer));
        found.resize_with(wanted, || Found::Nothing(idle));
        Ok(found)
    }

    /// `page` has the first keys of `range` at the revision of the search.
    async fn select_from(
        &self,
        mut range: KeyRange,
        mut page: Page,
        selection: &mut Selection,
    ) -> Result<()> {
        let mut free = Vec::new();
        while selection.missing() > 0 {
            let next = match page.entries.last() {
                Some(last) if page.more => Some(first_after(&last.key)),
                _ => None,
            };
            let end = next.clone().or_else(|| range.end.clone());
            let listed = KeyRange { start: range.start.clone(), end };
            let decodable = self.without_undecodable(&page.entries, &listed).into_iter();
            free.extend(decodable.filter(|(_, state)| selection.admits(state)));
            let enough = if next.is_some() { selection.among } else { 1 };
            while free.len() >= enough && selection.missing() > 0 {
                let chosen = selection.choose(&mut free);
                let reads =
                    chosen.chunks(TASKS_PER_READ).map(|some| self.read(some, selection.revision));
                for tasks in join_all(reads).await {
                    selection.tasks.extend(tasks?);
                }
            }
            range.start = match next {
                Some(next) if selection.missing() > 0 => next,
                _ => break,
            };
            let limit = (page.entries.len() * 4).min(PAGE_MAX) as u32;
            let read = self.client.range(range.clone()).keys_only().limit(limit);
            page = read.at(selection.revision).consistency(Consistency::Serializable).await?;
        }
        Ok(())
    }

    /// Reads the values of the tasks, and leaves out those that do not decode. The client has seen
    /// `revision`, so any member can answer.
    async fn read(
        &self,
        tasks: &[(Bytes, TaskState)],
        revision: Revision,
    ) -> Result<Vec<(KeyValue, TaskState)>> {
        let read = self.client.txn().consistency(Consistency::Serializable);
        let read = tasks.iter().fold(read, |read, (key, _)| read.then(Op::get(key).at(revision)));
        let decodable = |(result, (_, state)): (OpResult, &(Bytes, TaskState))| match result {
            OpResult::Get(Some(task)) if self.can_decode(&task) => Some((task, *state)),
            _ => None,
        };
        Ok(read.await?.results.into_iter().zip(tasks).filter_map(decodable).collect())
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
