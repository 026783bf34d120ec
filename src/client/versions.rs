//! Lists the versions of one key that the history still has, with the existing reads and watches.
//!
//! ```text
//! history     C           put   delete   put   put   put      C: the oldest revision that can be read
//! walk                                    ◀─────◀─────◀       reads the key at the revision before each write
//! replay      ───────────────────────────────────────▶        watches the key from C
//! ```
//!
//! A walk takes one read for each version, however long the history is. But a read of a missing key does not say when the
//! key was deleted. So the client walks if the key has had more writes since its creation than the application asks for,
//! and replays otherwise. A member finds the changes of one key without looking at those of other keys.

use super::Client;
use super::answers::{malformed, single_result, with_total_wait};
use super::sender::{Freshness, request};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{
    Consistency, Event, GetOp, KeyValue, OpKind, OpResult, Revision, TxnOp, limits,
};
use crate::util::backoff::Backoff;
use bytes::Bytes;
use futures::{FutureExt, select_biased};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The longest walk. Each version takes a round trip, so a replay is faster for more.
const WALK_MAX: u32 = 100;

/// # The history of a key
impl Client {
    /// Lists the history of a key: its puts and deletions, the newest first.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::Event;
    ///
    /// client.put("colour", "red").await?;
    /// client.delete("colour").await?;
    /// client.put("colour", "blue").await?;
    ///
    /// let versions = client.versions("colour").limit(10).await?;
    /// let [Event::Put { kv: new, .. }, Event::Delete { .. }, Event::Put { kv: old, .. }] = &versions.events[..] else {
    ///     panic!("the key has changed three times");
    /// };
    /// assert!(new.value == "blue" && old.value == "red");
    /// assert!(!versions.more); // the history has no others
    /// # Ok(()) }
    /// ```
    ///
    /// The list has no gaps, and includes every write that was acknowledged before the call. It reaches back as far as the
    /// group's history, which is an hour by default. It ends with the value that the key had when that history begins.
    ///
    /// With a [limit](VersionsRead::limit) of at most 100 that is below the key's [`version`](KeyValue::version), the
    /// client fetches only that many versions. Otherwise it fetches all retained versions of the key, which takes
    /// longer.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get). The timeout applies to the whole call.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub fn versions(&self, key: impl AsRef<[u8]>) -> VersionsRead<'_> {
        let key = Bytes::copy_from_slice(key.as_ref());
        VersionsRead { client: self, key, limit: 0, timeout: None }
    }
}

/// The retained versions of a key. [`Client::versions`] has an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyVersions {
    /// The puts and deletions of the key, the newest first. They have no `prev`.
    pub events: Vec<Event>,
    /// Whether the history has older versions, which the limit has left out.
    pub more: bool,
    /// If the list ends because older history was compacted: the oldest revision that can still be read. The key may have
    /// had other versions before it. It certainly had if the last event is a deletion, or has a `version` above 1.
    /// A group that has begun at the clock counts as compacted at its first revision.
    pub compacted: Option<Revision>,
    /// The revision of the group at the time of the read. To get all later changes, watch from the next revision.
    pub revision: Revision,
}

/// A request that lists the retained versions of a key. Returned by [`Client::versions`], which has
/// an example.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct VersionsRead<'a> {
    client: &'a Client,
    key: Bytes,
    limit: u32,
    timeout: Option<Duration>,
}
request!(VersionsRead -> KeyVersions);

impl VersionsRead<'_> {
    /// Returns only the newest `versions` puts and deletions. Zero means no limit, which is the default.
    pub fn limit(mut self, versions: u32) -> Self {
        self.limit = versions;
        self
    }

    async fn send(self) -> Result<KeyVersions> {
        let sender = self.client.sender();
        sender.await_first_group(self.timeout).await?;
        let total = self.timeout.unwrap_or(sender.timeout()).min(limits::CALL_TIMEOUT_MAX);
        let (deadline, mut backoff) = (Instant::now() + total, Backoff::contention());
        loop {
            let pause = backoff.next();
            match self.read(deadline).await {
                // A compaction has overtaken the replay.
                Err(error)
                    if error.kind() == ErrorKind::Compacted
                        && Instant::now() + pause < deadline =>
                {
                    sender.sleep(pause).await;
                }
                read => return read.map_err(|error| with_total_wait(error, total)),
            }
        }
    }

    async fn read(&self, deadline: Instant) -> Result<KeyVersions> {
        let (revision, current) = self.get(None, deadline).await?;
        // One version beyond the limit shows whether there are more.
        let wanted =
            if self.limit == 0 { usize::MAX } else { (self.limit as usize).saturating_add(1) };
        let (mut events, compacted) = match current {
            Some(kv) if (1..=WALK_MAX).contains(&self.limit) && kv.version >= wanted as u64 => {
                self.walk(kv, wanted, deadline).await?
            }
            _ => {
                let last = current.map_or(revision, |kv| kv.mod_revision);
                self.replay((last, revision), wanted, deadline).await?
            }
        };
        let more = events.len() == wanted;
        events.truncate(wanted - 1);
        Ok(KeyVersions { events, more, compacted: compacted.filter(|_| !more), revision })
    }

    /// Returns `wanted` versions from `newest` back, or fewer and the revision at which the history begins.
    async fn walk(
        &self,
        newest: KeyValue,
        wanted: usize,
        deadline: Instant,
    ) -> Result<(Vec<Event>, Option<Revision>)> {
        let mut written = newest.mod_revision;
        let mut events = vec![Event::Put { kv: newest, prev: None }];
        while events.len() < wanted {
            let before = Revision::from(written.get().saturating_sub(1));
            let kv = match self.get(Some(before), deadline).await {
                Ok((_, found)) => {
                    found.ok_or_else(|| malformed("history: a version is missing"))?
                }
                Err(error) => return Ok((events, Some(history_start(error)?))),
            };
            written = kv.mod_revision;
            events.push(Event::Put { kv, prev: None });
        }
        Ok((events, None))
    }

    /// Returns the newest `wanted` versions up to `revision`, and the revision at which a compacted history begins. The key
    /// has not changed between `last` and `revision`.
    async fn replay(
        &self,
        (last, revision): (Revision, Revision),
        wanted: usize,
        deadline: Instant,
    ) -> Result<(Vec<Event>, Option<Revision>)> {
        let compacted = self.get(Some(Revision::FIRST), deadline).await.err();
        let compacted = compacted.map(history_start).transpose()?;
        let mut events = VecDeque::new();
        if let Some(start) = compacted {
            // If `revision` itself was compacted meanwhile, this read fails, and the call begins again.
            let oldest = self.get(Some(start.min(revision)), deadline).await?.1;
            // The watch yields a write at `start` itself.
            let oldest = oldest.filter(|kv| kv.mod_revision < start);
            events.extend(oldest.map(|kv| Event::Put { kv, prev: None }));
        }
        let start = compacted.unwrap_or(Revision::FIRST);
        if start > last {
            return Ok((events.into(), compacted));
        }
        let (sender, mut backoff) = (self.client.sender(), Backoff::contention());
        let mut watch = self.client.watch(&self.key).from(start).await?;
        while watch.position() <= last {
            // Without a report, the position could stay behind the last change of the key for many seconds.
            let progress = watch.progress();
            let progress = async {
                match progress.await {
                    Ok(reached) if reached >= last => {}
                    // The member lags, or does not answer. `recv` returns the errors that end the watch.
                    _ => sender.sleep(backoff.next()).await,
                }
            };
            let changes = select_biased! {
                changes = watch.recv().fuse() => changes?,
                () = sender.sleep_until(deadline).fuse() => return Err(sender.late(Duration::ZERO)),
                () = progress.fuse() => continue,
            };
            if changes.revision <= last {
                changes.events.into_iter().for_each(|event| events.push_front(event));
                events.truncate(wanted);
            }
        }
        Ok((events.into(), compacted))
    }

    /// Reads the key, and the group's revision. A past revision is the same on every member, so it needs no quorum.
    async fn get(
        &self,
        at: Option<Revision>,
        deadline: Instant,
    ) -> Result<(Revision, Option<KeyValue>)> {
        let consistency = at.map_or(Consistency::Linearizable, |_| Consistency::Serializable);
        let fresh = Freshness { consistency, revision_min: at };
        let get = TxnOp::single(OpKind::Get(GetOp { key: self.key.clone(), at }));
        let left = deadline.saturating_duration_since(Instant::now());
        match single_result(self.client.sender().query(get, fresh, Some(left)).await?)? {
            (revision, OpResult::Get(found)) => Ok((revision, found)),
            _ => Err(malformed("outcome of a get")),
        }
    }
}

/// The oldest readable revision, if `error` says that a read has asked for an older one. Returns any other error.
fn history_start(error: Error) -> Result<Revision> {
    match error.reason() {
        Reason::Compacted { at } => Ok(*at),
        _ => Err(error),
    }
}
