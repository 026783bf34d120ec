//! The entries that a watch [`with_existing`](super::WatchBuilder::with_existing) yields first.
//!
//! They come in the order of their revisions, and no table of a member has that order. So the client
//! reads the range in the order of its keys, and sorts it. Of a large range it keeps only the keys,
//! and fetches the values as the application asks for them.
//!
//! ```text
//! opening   all keys at revision 70 ─▶ sorted by their last write: 12 c, 31 a, 64 b
//! recv      get c, a at 70 ─▶ 12, 31      get b at 70 ─▶ 64      then the changes from 71 on
//! ```

use crate::client::Client;
use crate::client::answers::malformed;
use crate::client::pages::PageCollector;
use crate::client::sender::Freshness;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{
    Changes, Consistency, Event, GetOp, KeyValue, Op, OpKind, OpResult, Revision, TxnOp, limits,
};
use crate::util::backoff::Backoff;
use crate::util::erased::sort_by_key;
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

/// A range of up to this size is kept whole. A larger one is fetched in parts of about this size.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// What an entry takes in memory besides its key and its value.
const ENTRY_BYTES: usize = 256;
const PART_KEYS_MAX: usize = 8 * limits::TXN_OPERATIONS_MAX;

/// The result of reading the range: its entries while they are few, and otherwise its keys.
#[derive(Default)]
pub(super) struct ListedRange {
    entries: Vec<KeyValue>,
    bytes: usize,
    keys: ListedKeys,
}

#[derive(Default)]
struct ListedKeys {
    /// Each key after its length as a `u16`, in the order of the keys.
    names: Vec<u8>,
    /// The revision of each key's last write, and the key's offset in `names`.
    writes: Vec<(Revision, usize)>,
}

impl PageCollector for ListedRange {
    fn add(&mut self, page: Vec<KeyValue>) {
        self.bytes += bytes_of(&page);
        self.entries.extend(page);
        if self.needs_values() {
            return;
        }
        let ListedKeys { names, writes } = &mut self.keys;
        for entry in self.entries.drain(..) {
            writes.push((entry.mod_revision, names.len()));
            names.extend_from_slice(&(entry.key.len() as u16).to_be_bytes());
            names.extend_from_slice(&entry.key);
        }
    }

    fn needs_values(&self) -> bool {
        self.bytes <= KEPT_BYTES_MAX
    }
}

fn bytes_of(entries: &[KeyValue]) -> usize {
    entries.iter().map(|entry| ENTRY_BYTES + entry.key.len() + entry.value.len()).sum()
}

type Fetching = BoxFuture<'static, Result<(ValueFetcher, Vec<KeyValue>)>>;

/// The existing entries that the application has not received.
pub(super) struct UnreceivedEntries {
    fetched: VecDeque<Changes>,
    /// The revision of the first entry that is not fetched.
    unfetched: Option<Revision>,
    /// The mutex only makes the watch `Sync`.
    fetching: Mutex<Option<Fetching>>,
    failure: Option<Error>,
}

impl UnreceivedEntries {
    /// `client` has no namespace, and has read `range` at `revision`.
    pub(super) async fn new(
        client: Client,
        range: ListedRange,
        revision: Revision,
    ) -> Result<Self> {
        let ListedRange { mut entries, mut keys, .. } = range;
        sort_by_key(&mut entries, |entry| entry.mod_revision);
        if !keys.writes.is_empty() {
            // Millions of keys would hold the caller's thread for too long.
            let sort = move || {
                keys.writes.sort_unstable();
                keys
            };
            keys = client.run_blocking(sort).await?;
        }
        let mut unreceived = Self {
            fetched: VecDeque::new(),
            unfetched: None,
            fetching: Mutex::new(None),
            failure: None,
        };
        let fetcher = ValueFetcher { client, keys, next: 0, at: Some(revision), part_keys: 16 };
        unreceived.take(fetcher, entries);
        Ok(unreceived)
    }

    /// Adds `entries`, which are whole revisions in ascending order.
    fn take(&mut self, fetcher: ValueFetcher, entries: Vec<KeyValue>) {
        for kv in entries {
            let revision = kv.mod_revision;
            let event = Event::Put { kv, prev: None };
            match self.fetched.back_mut() {
                Some(changes) if changes.revision == revision => changes.events.push(event),
                _ => self.fetched.push_back(Changes { revision, events: vec![event] }),
            }
        }
        self.unfetched = fetcher.next_revision();
        self.fetching = Mutex::new(self.unfetched.map(|_| fetcher.fetch_revisions().boxed()));
    }

    /// The revision of the next entry, if there is one.
    pub(super) fn position(&self) -> Option<Revision> {
        self.fetched.front().map(|changes| changes.revision).or(self.unfetched)
    }

    /// The first revision for which [`poll_next`](Self::poll_next) would have to wait.
    pub(super) fn unfetched(&self) -> Option<Revision> {
        self.unfetched
    }

    pub(super) fn failure(&self) -> Option<&Error> {
        self.failure.as_ref()
    }

    /// The entries of the next revision, or `None` after the last. An error is final.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Changes>>> {
        loop {
            if let Some(error) = &self.failure {
                return Poll::Ready(Err(error.clone()));
            }
            match self.fetching.get_mut().ignore_poison() {
                Some(fetching) if self.fetched.is_empty() => {
                    match ready!(fetching.poll_unpin(context)) {
                        Ok((fetcher, entries)) => self.take(fetcher, entries),
                        Err(error) => self.failure = Some(error),
                    }
                }
                _ => return Poll::Ready(Ok(self.fetched.pop_front())),
            }
        }
    }
}

impl fmt::Debug for UnreceivedEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("UnreceivedEntries").field(&self.position()).finish()
    }
}

/// Reads the entries of sorted keys.
struct ValueFetcher {
    client: Client,
    keys: ListedKeys,
    /// An index of `keys.writes`.
    next: usize,
    /// The revision of the list, until it is compacted.
    at: Option<Revision>,
    /// How many keys the next call asks for. The sizes of their values are not known before.
    part_keys: usize,
}

impl ValueFetcher {
    fn next_revision(&self) -> Option<Revision> {
        self.keys.writes.get(self.next).map(|(revision, _)| *revision)
    }

    /// Raises `end`, a number of writes above 0, so that no revision is split there.
    fn end_of_revision(&self, end: usize) -> usize {
        let writes = &self.keys.writes;
        let (last, _) = writes[end.min(writes.len()) - 1];
        writes.partition_point(|(revision, _)| *revision <= last)
    }

    /// Reads the entries of the next whole revisions. Waits through an outage.
    async fn fetch_revisions(mut self) -> Result<(Self, Vec<KeyValue>)> {
        let mut end = self.end_of_revision(self.next + self.part_keys);
        let (mut entries, mut bytes, mut pauses) = (Vec::new(), 0, Backoff::outage());
        while self.next < end {
            let part_end = end.min(self.next + self.part_keys);
            match self.fetch(&self.keys.writes[self.next..part_end]).await {
                Ok(part) => {
                    let part_bytes = bytes_of(&part);
                    if part_end - self.next == self.part_keys && part_bytes < KEPT_BYTES_MAX / 2 {
                        self.part_keys = PART_KEYS_MAX.min(self.part_keys * 2);
                    }
                    entries.extend(part);
                    bytes += part_bytes;
                    self.next = part_end;
                    // These values are larger than the earlier ones, which have set `end`.
                    if bytes >= KEPT_BYTES_MAX {
                        end = self.end_of_revision(self.next);
                    }
                }
                Err(error) if matches!(error.reason(), Reason::ResultTooLarge { .. }) => {
                    self.part_keys = self.part_keys.div_ceil(2);
                }
                // The entries that were not changed since are still the same. The watch reports
                // the changes of the others, or ends with `Compacted` if it has missed one.
                Err(error) if error.kind() == ErrorKind::Compacted && self.at.is_some() => {
                    self.at = None;
                }
                Err(error) if error.is_retryable() => self.client.sleep(pauses.next()).await,
                Err(error) => return Err(error),
            }
        }
        Ok((self, entries))
    }

    /// The entries that are still those of `writes`.
    async fn fetch(&self, writes: &[(Revision, usize)]) -> Result<Vec<KeyValue>> {
        let get = |(_, offset): &(Revision, usize)| {
            let name = &self.keys.names[*offset..];
            let length = usize::from(u16::from_be_bytes([name[0], name[1]]));
            Op(OpKind::Get(GetOp {
                key: Bytes::copy_from_slice(&name[2..][..length]),
                at: self.at,
            }))
        };
        let all_of = |then| TxnOp { then, ..TxnOp::default() };
        let gets = writes.chunks(limits::TXN_OPERATIONS_MAX);
        let nested = gets.map(|part| Op(OpKind::Txn(all_of(part.iter().map(get).collect()))));
        // The client has seen the revision of the list, so no answer is older.
        let fresh = Freshness { consistency: Consistency::Serializable, revision_min: self.at };
        let outcome = self.client.sender().query(all_of(nested.collect()), fresh, None).await?;
        let results = outcome.results.into_iter().flat_map(|result| match result {
            OpResult::Txn(nested) => nested.results,
            _ => Vec::new(),
        });
        let (mut results, mut entries) = (results.fuse(), Vec::with_capacity(writes.len()));
        for (revision, _) in writes {
            let Some(OpResult::Get(found)) = results.next() else {
                return Err(malformed("outcome of a get"));
            };
            entries.extend(found.filter(|entry| entry.mod_revision == *revision));
        }
        Ok(entries)
    }
}
