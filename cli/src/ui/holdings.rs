//! Reads the locks, elections and sessions of a group. The more there are, the less often it reads them.
//!
//! A lock or an election is a queue of keys, `quorate/<kind>/<escaped name>/<contender>`. The key with the smallest
//! create revision is the holder, and that revision is its fencing token.
//!
//! A member visits all keys of a range to count them, and the Raft leader lists all leases at once. So each read
//! reports its cost, and a [`Reading`] pauses in proportion to it.

use super::text::printable;
use crate::holders::held::{Head, Held, Timeline};
use crate::holders::unescape;
use crate::scan::after_prefix;
use quorate::admin::Status;
use quorate::{
    Client, Consistency, KeyRange, KeyValue, LeaseId, LeaseStatus, NodeId, Page, Reason,
};
use quorate::{Result, Revision, SortBy};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How many rows of each kind the page lists.
pub(super) const ROWS_MAX: usize = 100;
/// How many contenders of one queue the page lists, with the holder.
const CONTENDERS_MAX: usize = 4;
/// The keys in one page, and the pages in one read of the locks or of the elections.
const PAGE_KEYS_MAX: u32 = 1000;
const PAGES_MAX: usize = 4;
/// The cost that one second of pause pays for. A key or a lease costs 1, and so do [`BYTES_PER_COST`] bytes of values.
const COST_PER_SECOND: u64 = 2500;
pub(super) const BYTES_PER_COST: u64 = 100;
const PAUSE_MIN: Duration = Duration::from_millis(1500);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// The pause after a failed read doubles up to this limit.
const PAUSE_AFTER_FAILURE_MAX: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(5);

/// The last result of a read that is repeated, and the time of the next one.
#[derive(Debug)]
pub(super) struct Reading<T> {
    pub(super) last: Option<(T, Instant)>,
    /// Why the latest attempt has failed.
    pub(super) error: Option<String>,
    pub(super) pause: Duration,
    /// `None` while a read runs.
    due: Option<Instant>,
}

/// The result of a read, and its cost.
pub(super) type Costed<T> = Result<(T, u64)>;

impl<T> Reading<T> {
    pub(super) fn new() -> Self {
        Self { last: None, error: None, pause: PAUSE_MIN, due: Some(Instant::now()) }
    }

    /// Returns `true` if a read is due. The caller then starts one, and passes its result to [`finish`](Self::finish).
    pub(super) fn start(&mut self, now: Instant) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn finish(&mut self, result: Costed<T>, now: Instant) {
        match result {
            Ok((value, cost)) => {
                self.pause =
                    Duration::from_secs(cost / COST_PER_SECOND).clamp(PAUSE_MIN, PAUSE_MAX);
                (self.last, self.error) = (Some((value, now)), None);
            }
            Err(error) if matches!(error.reason(), Reason::ResultTooLarge { .. }) => {
                self.pause = PAUSE_MAX;
                self.error = Some("there are too many for one answer".to_owned());
            }
            Err(error) => {
                self.pause = (self.pause * 2).min(PAUSE_AFTER_FAILURE_MAX).max(self.pause);
                self.error = Some(error.to_string());
            }
        }
        self.due = Some(now + self.pause);
    }

    /// Forgets a read that was aborted. The pause still applies, because the group may have done the work.
    pub(super) fn abort(&mut self, now: Instant) {
        self.due.get_or_insert(now + self.pause);
    }
}

/// The locks and elections in the state of one member.
#[derive(Debug)]
pub(super) struct Queues {
    /// The elections, then the locks, each in the order of their keys.
    pub(super) listed: Vec<Queue>,
    /// The number of contenders in all queues, also in those that are not listed.
    pub(super) contenders: u64,
    pub(super) is_complete: bool,
    /// The member that was read, if it knew no Raft leader: its state may be out of date.
    pub(super) leaderless_source: Option<NodeId>,
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) length: u64,
    /// The holder and the next waiters, in order.
    pub(super) first: Vec<Contender>,
    /// For how long the holder has held it at the time of the read. `None` if that is not known.
    pub(super) held: Option<Held>,
    head: Head,
    revision: Revision,
}

#[derive(Debug)]
pub(super) struct Contender {
    pub(super) lease: Option<LeaseId>,
    pub(super) token: u64,
    pub(super) value: String,
}

/// Reads the queues from the member that has answered with `source`. That needs no majority.
pub(super) async fn read_queues(client: &Client, source: &Status) -> Costed<Queues> {
    let leaderless_source = source.leader.is_none().then_some(source.id);
    let mut queues = Queues { listed: vec![], contenders: 0, is_complete: true, leaderless_source };
    let mut cost = 0;
    for kind in ["election", "lock"] {
        cost += read_kind(client, kind, &mut queues).await?;
    }
    // A holder of an earlier page has no older key before it at a later revision either.
    if let Some(revision) = queues.listed.iter().map(|queue| queue.revision).max() {
        let heads: Vec<_> = queues.listed.iter().map(|queue| queue.head.clone()).collect();
        let mut timeline = Timeline::read(client, source, revision).await;
        for (queue, held) in queues.listed.iter_mut().zip(timeline.held(client, &heads).await) {
            queue.held = held;
        }
        cost += timeline.reads;
    }
    Ok((queues, cost))
}

/// Adds the first queues of one kind, and returns the cost.
async fn read_kind(client: &Client, kind: &'static str, queues: &mut Queues) -> Result<u64> {
    let prefix = format!("quorate/{kind}/");
    let (mut start, end) = (prefix.clone().into_bytes(), after_prefix(prefix.as_bytes()));
    let read = |range| client.range(range).consistency(Consistency::Serializable).timeout(TIMEOUT);
    let (mut listed, mut cost, mut is_complete) = (Vec::new(), 0, false);
    for number in 0..PAGES_MAX {
        let page = read(KeyRange::from(&start..&end)).limit(PAGE_KEYS_MAX).with_count().await?;
        cost += cost_of(&page);
        if number == 0 {
            queues.contenders += page.count;
        }
        let name_of = |entry| escaped_name(entry, &prefix);
        let last = page.entries.last().filter(|_| page.more);
        // The page can end within a queue, before its holder. That queue is read by itself below.
        let cut = last.and_then(name_of);
        for entries in
            page.entries.chunk_by(|a, b| escaped_name(a, &prefix) == escaped_name(b, &prefix))
        {
            if let Some(name) = name_of(&entries[0]).filter(|name| Some(*name) != cut) {
                listed.push(Queue::new(kind, name, entries, entries.len() as u64, page.revision));
            }
        }
        is_complete = !page.more;
        let Some(last) = last.filter(|_| listed.len() < ROWS_MAX) else { break };
        start = [&last.key[..], b"\0"].concat();
        if let Some(name) = cut {
            let keys = [prefix.as_bytes(), name, b"/"].concat();
            let sorted = read(KeyRange::prefix(&keys)).sort(SortBy::CreateRevision);
            let head = sorted.limit(CONTENDERS_MAX as u32).await?;
            cost += cost_of(&head);
            if !head.entries.is_empty() {
                listed.push(Queue::new(kind, name, &head.entries, head.count, head.revision));
            }
            start = after_prefix(&keys);
        }
    }
    queues.is_complete &= is_complete && listed.len() <= ROWS_MAX;
    queues.listed.extend(listed.into_iter().take(ROWS_MAX));
    Ok(cost)
}

impl Queue {
    /// `entries` is not empty.
    fn new(
        kind: &'static str,
        escaped_name: &[u8],
        entries: &[KeyValue],
        length: u64,
        revision: Revision,
    ) -> Self {
        let mut entries: Vec<&KeyValue> = entries.iter().collect();
        entries.sort_by_key(|entry| entry.create_revision);
        let first = entries.iter().take(CONTENDERS_MAX).map(|entry| Contender {
            lease: entry.lease,
            token: entry.create_revision.get(),
            value: printable(&entry.value),
        });
        let prefix = [b"quorate/", kind.as_bytes(), b"/", escaped_name, b"/"].concat();
        let head = Head { queue: KeyRange::prefix(prefix), created: entries[0].create_revision };
        let name = printable(&unescape(escaped_name));
        Self { kind, name, length, first: first.collect(), held: None, head, revision }
    }
}

fn cost_of(page: &Page) -> u64 {
    let bytes: usize = page.entries.iter().map(|entry| entry.value.len()).sum();
    page.count + bytes as u64 / BYTES_PER_COST
}

/// The name in the key of a contender; `None` for a key that belongs to no queue.
fn escaped_name<'a>(entry: &'a KeyValue, prefix: &str) -> Option<&'a [u8]> {
    let rest = entry.key.strip_prefix(prefix.as_bytes())?;
    Some(&rest[..rest.iter().position(|byte| *byte == b'/')?])
}

/// The leases of the group.
#[derive(Debug)]
pub(super) struct Leases {
    pub(super) listed: Vec<LeaseStatus>,
    pub(super) count: usize,
}

/// Reads the leases from the Raft leader. It lists those in `holders` first, then other sessions, then plain leases.
pub(super) async fn read_leases(
    client: &Client,
    source: &Status,
    holders: &BTreeSet<LeaseId>,
) -> Costed<Leases> {
    let mut listed = client.lease_list().without_keys().timeout(TIMEOUT).await?;
    let count = listed.len();
    listed.sort_by_cached_key(|lease| {
        (!holders.contains(&lease.id), source.session_owner(lease.id).is_none(), lease.id)
    });
    listed.truncate(ROWS_MAX);
    listed.shrink_to_fit();
    Ok((Leases { listed, count }, count as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unescaped_and_broken_escapes_stay() {
        assert_eq!(unescape(b"billing%2Fnightly%20run%FF"), b"billing/nightly run\xff");
        assert_eq!(unescape(b"%%+1%4"), b"%%+1%4");
    }

    #[test]
    fn the_pause_grows_with_the_cost_and_after_failures() {
        let mut reading = Reading::new();
        let now = Instant::now();
        assert!(reading.start(now) && !reading.start(now + PAUSE_MAX), "one read at a time");
        reading.finish(Ok(((), 100_000)), now);
        assert!(!reading.start(now + Duration::from_secs(39)));
        assert!(reading.start(now + Duration::from_secs(40)));
        reading.finish(Err(Reason::NoLeader.into()), now);
        assert_eq!(reading.pause, Duration::from_secs(40), "a failure does not shorten the pause");
        assert!(reading.last.is_some() && reading.error.is_some());

        reading.finish(Ok(((), 10)), now);
        assert_eq!((reading.pause, &reading.error), (PAUSE_MIN, &None));
        reading.finish(Err(Reason::NoLeader.into()), now);
        assert_eq!(reading.pause, PAUSE_MIN * 2);
    }
}
