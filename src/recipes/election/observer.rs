//! Derives the leader of an election from the changes of its queue. The leader is the candidate whose key has the
//! smallest create revision.

use crate::client::Client;
use crate::error::Result;
use crate::recipes::support::range_watch::{RangeUpdate, RangeWatch};
use crate::types::{Event, FencingToken, KeyRange, KeyValue, Revision};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::collections::BTreeMap;

/// The leader of an election, as the group sees it.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let election = session.election("scheduler");
/// assert_eq!(election.leader().await?, None);
/// let leadership = election.campaign("node-1").await?;
/// let leader = election.leader().await?.expect("node-1 leads");
/// assert_eq!((leader.name.as_str(), leader.token), ("node-1", leadership.token()));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The name that the leader passed to `campaign`, or has [proclaimed](super::Leadership::proclaim) since then.
    pub name: String,
    /// The leader's fencing token. A candidate gets a new token each time it becomes leader.
    pub token: FencingToken,
}

/// Returns a stream of the leaders of the queue with these keys. Its first item is ready at once.
pub(super) async fn leaders(
    client: &Client,
    queue: KeyRange,
) -> Result<BoxStream<'static, Result<Option<Leader>>>> {
    let (range, entries, _) = RangeWatch::open(client, queue).await?;
    let observer = Observer { range, candidates: Candidates::of(&entries), last_yielded: None };
    Ok(stream::unfold(Some(observer), async |observer| {
        let mut observer = observer?;
        match observer.next().await {
            Ok(leader) => Some((Ok(leader), Some(observer))),
            Err(error) => Some((Err(error), None)),
        }
    })
    .boxed())
}

impl Leader {
    pub(super) fn of(kv: &KeyValue) -> Self {
        let name = String::from_utf8_lossy(&kv.value).into_owned();
        Self { name, token: FencingToken::from(kv.create_revision.get()) }
    }
}

/// The candidates in the queue, oldest first.
#[derive(Default)]
struct Candidates {
    by_revision: BTreeMap<Revision, (Bytes, Leader)>,
    revisions: BTreeMap<Bytes, Revision>,
}

impl Candidates {
    fn of(entries: &[KeyValue]) -> Self {
        let mut candidates = Self::default();
        entries.iter().for_each(|kv| candidates.put(kv));
        candidates
    }

    fn put(&mut self, kv: &KeyValue) {
        self.remove(&kv.key);
        self.revisions.insert(kv.key.clone(), kv.create_revision);
        self.by_revision.insert(kv.create_revision, (kv.key.clone(), Leader::of(kv)));
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(created) = self.revisions.remove(key) {
            self.by_revision.remove(&created);
        }
    }

    fn head(&self) -> Option<Leader> {
        self.by_revision.first_key_value().map(|(_, (_, leader))| leader.clone())
    }
}

/// Derives the current leader from changes of the queue.
struct Observer {
    range: RangeWatch,
    candidates: Candidates,
    /// The leader that was yielded last; `None` until the first item is yielded.
    last_yielded: Option<Option<Leader>>,
}

impl Observer {
    /// Returns the leader as soon as it differs from `last_yielded`. Cancel safe, because the only await is
    /// `RangeWatch::next`, which is cancel safe.
    async fn next(&mut self) -> Result<Option<Leader>> {
        loop {
            let head = self.candidates.head();
            if self.last_yielded.as_ref() != Some(&head) {
                self.last_yielded = Some(head.clone());
                return Ok(head);
            }
            match self.range.next().await? {
                RangeUpdate::Reread(entries, _) => self.candidates = Candidates::of(&entries),
                RangeUpdate::Changes(changes) => {
                    for event in changes.events {
                        match event {
                            Event::Put { kv, .. } => self.candidates.put(&kv),
                            Event::Delete { key, .. } => self.candidates.remove(&key),
                        }
                    }
                }
            }
        }
    }
}
