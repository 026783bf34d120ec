//! Finds for how long the holder of a lock or an election has held it.
//!
//! A hold begins at the first revision at which the holder's key exists, and no older key of its
//! queue does. A binary search reads the queue at the revisions whose ages the member knows.
//!
//! ```text
//! revision   41 ──────── 44 ──────────────── 52 ──────────── now
//!            A queues    B queues            A releases
//!                        └──── B waits ──────┴──── B holds ────
//! ```
//!
//! Invariant: a time is never too long. If the start is not known, the time is a lower bound.

use crate::output::rounded;
use quorate::admin::{RevisionMark, Status};
use quorate::{Client, Consistency, KeyRange, Op, OpResult, Result, Revision};
use std::fmt;
use std::time::Duration;

/// A younger hold counts as just begun. That spares most reads of the history of busy locks.
const RESOLUTION: Duration = Duration::from_secs(1);

/// For how long a holder has been the head of its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) time: Duration,
    /// Whether the hold may have begun much earlier.
    pub(crate) is_lower_bound: bool,
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time {
            Duration::ZERO => f.write_str("0s"),
            time if self.is_lower_bound => write!(f, "at least {}", rounded(time)),
            time => f.write_str(&rounded(time)),
        }
    }
}

/// The holder of a queue.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub(crate) queue: KeyRange,
    pub(crate) created: Revision,
}

/// The ages of the revisions up to the one at which the holders were read.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// Only the last mark is younger than [`RESOLUTION`], or has reached that revision.
    marks: Vec<RevisionMark>,
    compacted: u64,
    /// How many past states of queues were read.
    pub(crate) reads: u64,
}

/// The marks among which a hold has begun.
struct Search {
    /// The first mark that covers the holder's key.
    created: usize,
    /// The first mark at whose revision the queue can still be read.
    readable: usize,
    low: usize,
    /// The holder has been the head at this mark.
    high: usize,
}

impl Search {
    fn middle(&self) -> usize {
        self.low.midpoint(self.high)
    }
}

impl Timeline {
    /// `member` is the status of the client's member. Without its marks, no time is known.
    pub(crate) async fn read(client: &Client, member: &Status, revision: Revision) -> Self {
        let mut marks = client.admin().revision_marks().await.unwrap_or_default();
        let Some(end) = marks.iter().position(|mark| mark.revision >= revision) else {
            return Self::default();
        };
        marks.truncate(end + 1);
        if let Some(young) = marks.iter().position(|mark| mark.age < RESOLUTION) {
            marks[young].is_exact = marks[young..].iter().all(|mark| mark.is_exact);
            marks[young].age = Duration::ZERO;
            marks[young].revision = revision;
            marks.truncate(young + 1);
        }
        Self { marks, compacted: member.compact_revision.get(), reads: 0 }
    }

    /// The time of each head, or `None` if nothing is known about it.
    pub(crate) async fn held(&mut self, client: &Client, heads: &[Head]) -> Vec<Option<Held>> {
        let Some(last) = self.marks.len().checked_sub(1) else { return vec![None; heads.len()] };
        let covering = |revision: u64| {
            self.marks.partition_point(|mark| mark.revision.get() < revision).min(last)
        };
        let begin = |head: &Head| {
            let created = covering(head.created.get());
            let readable = created.max(covering(self.compacted));
            Search { created, readable, low: readable, high: last }
        };
        let mut searches: Vec<_> = heads.iter().map(begin).collect();
        let chunk = quorate::limits::TXN_OPERATIONS_MAX;
        for (heads, searches) in heads.chunks(chunk).zip(searches.chunks_mut(chunk)) {
            // After a failure, as by a compaction, the searches keep the bounds that they have.
            if self.narrow(client, heads, searches).await.is_err() {
                break;
            }
        }
        searches.iter().map(|search| self.result(search)).collect()
    }

    async fn narrow(
        &mut self,
        client: &Client,
        heads: &[Head],
        searches: &mut [Search],
    ) -> Result<()> {
        // Most holders have not waited, so the first read is at the lowest mark.
        let mut choose: fn(&Search) -> usize = |search| search.low;
        loop {
            let all = heads.iter().zip(searches.iter_mut());
            let open: Vec<_> = all.filter(|(_, search)| search.low < search.high).collect();
            if open.is_empty() {
                return Ok(());
            }
            let mut reads = client.txn().consistency(Consistency::Serializable);
            for (head, search) in &open {
                reads = reads.then(older_key(head).at(self.marks[choose(search)].revision));
            }
            self.reads += open.len() as u64;
            for ((_, search), result) in open.into_iter().zip(reads.await?.results) {
                let mark = choose(search);
                match result {
                    OpResult::Range(older) if older.entries.is_empty() => search.high = mark,
                    _ => search.low = mark + 1,
                }
            }
            choose = Search::middle;
        }
    }

    fn result(&self, search: &Search) -> Option<Held> {
        let mark = &self.marks[search.high];
        let has_seen_start = search.low == search.high
            && (search.high == search.created || search.high > search.readable);
        let is_exact = has_seen_start && mark.is_exact;
        (is_exact || !mark.age.is_zero())
            .then_some(Held { time: mark.age, is_lower_bound: !is_exact })
    }
}

/// Reads a key that is before `head` in its queue.
fn older_key(head: &Head) -> Op {
    let before = head.created.get().saturating_sub(1);
    let keys = Op::range(head.queue.clone()).max_create_revision(before.into());
    keys.keys_only().limit(1).without_count()
}
