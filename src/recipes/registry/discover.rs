//! [`Mirror::changes`]: the instances of a service as a [`tower::discover::Discover`], for load balancers.
//!
//! A tower load balancer stops working if its stream of changes fails or ends, so this stream never fails or ends.
//! During an outage, and after the client was shut down, the balancer keeps the last known instances.

use crate::recipes::mirror::{Mirror, Snapshot};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use tower::discover::Change;

/// The state of the stream: the mirror's entries at the last comparison, and the changes that are not yielded yet.
struct ChangeStream<T> {
    mirror: Mirror<T>,
    known: Snapshot<T>,
    changes: VecDeque<Change<String, Arc<T>>>,
    is_first: bool,
}

impl<T: Send + Sync + 'static> Mirror<T> {
    /// Returns the entries as a stream of changes, which implements tower's `Discover`. The stream never fails or ends.
    /// Needs the feature `discover`.
    ///
    /// The stream begins with an insertion of each existing entry. An entry that changes is inserted again. A slow
    /// consumer gets only the newest state of an entry. `examples/balance` in the repository has a gRPC channel that
    /// uses this stream.
    ///
    /// The stream has only the readable entries, because a balancer can call no others: an entry
    /// that becomes unreadable is removed. To tell that from a deletion, use [`changes_since`](Self::changes_since).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use futures::StreamExt;
    /// use tower::discover::Change;
    ///
    /// let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let registration = session.register("billing", &"10.0.0.7:80".to_owned()).await?;
    /// let mut changes = client.discover::<String>("billing").await?.changes();
    ///
    /// let Some(Ok(Change::Insert(id, address))) = changes.next().await else { panic!() };
    /// assert_eq!((&*id, &**address), (registration.id(), "10.0.0.7:80"));
    /// # Ok(()) }
    /// ```
    #[must_use = "a stream does nothing until it is polled"]
    pub fn changes(self) -> BoxStream<'static, Result<Change<String, Arc<T>>, !>> {
        let first = ChangeStream {
            mirror: self,
            known: Snapshot::default(),
            changes: VecDeque::new(),
            is_first: true,
        };
        stream::unfold(first, async |mut changes| {
            let change = changes.next().await;
            Some((Ok(change), changes))
        })
        .boxed()
    }
}

impl<T> ChangeStream<T> {
    async fn next(&mut self) -> Change<String, Arc<T>> {
        loop {
            if let Some(change) = self.changes.pop_front() {
                return change;
            }
            let has_ended =
                !std::mem::take(&mut self.is_first) && self.mirror.changed().await.is_err();
            self.compare_with_mirror();
            if has_ended && self.changes.is_empty() {
                // Never return, so that the consumer keeps the entries that it has.
                pending::<()>().await;
            }
        }
    }

    fn compare_with_mirror(&mut self) {
        let differences = self.mirror.changes_since(&mut self.known);
        self.changes.extend(differences.into_iter().filter_map(|entry| {
            match (entry.old, entry.new) {
                (_, Ok(Some(value))) => Some(Change::Insert(entry.key, value)),
                // The address of an unreadable instance is unknown, and the earlier one is outdated.
                (Ok(Some(_)), _) => Some(Change::Remove(entry.key)),
                _ => None,
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use crate::client::fake::Fake;
    use crate::types::Op;
    use futures::{Stream, StreamExt};
    use std::time::Duration;
    use tower::discover::{Change, Discover};

    type Item = Result<Change<String, std::sync::Arc<u64>>, !>;

    /// Returns the next change as `+key=value` or `-key`.
    async fn next(changes: &mut (impl Stream<Item = Item> + Unpin)) -> String {
        match changes.next().await {
            Some(Ok(Change::Insert(key, value))) => format!("+{key}={value}"),
            Some(Ok(Change::Remove(key))) => format!("-{key}"),
            None => panic!("it ends"),
        }
    }

    fn is_discover(_: &impl Discover<Key = String>) {}

    #[tokio::test(start_paused = true)]
    async fn the_stream_yields_insertions_and_removals_and_stays_pending_in_an_outage() {
        let fake = Fake::new();
        fake.put("s/a", "1");
        let client = fake.client();
        let mut changes = client.mirror::<u64>("s/").await.unwrap().changes();
        is_discover(&changes);
        assert_eq!(next(&mut changes).await, "+a=1");
        fake.commit(vec![Op::put("s/a", "2"), Op::put("s/b", "3")]);
        assert_eq!(next(&mut changes).await, "+a=2");
        assert_eq!(next(&mut changes).await, "+b=3");
        fake.commit(vec![Op::delete("s/a"), Op::put("s/c", "4")]);
        assert_eq!(next(&mut changes).await, "-a");
        assert_eq!(next(&mut changes).await, "+c=4");
        fake.commit(vec![Op::put("s/a", "typo"), Op::put("s/b", "typo")]);
        assert_eq!(next(&mut changes).await, "-b");
        fake.commit(vec![Op::delete("s/a"), Op::put("s/b", "5")]);
        assert_eq!(next(&mut changes).await, "+b=5");
        fake.down();
        let hour = Duration::from_secs(3600);
        assert!(tokio::time::timeout(hour, changes.next()).await.is_err(), "it waits");
    }

    #[tokio::test(start_paused = true)]
    async fn the_stream_stays_pending_instead_of_ending_after_the_client_is_closed() {
        let fake = Fake::new();
        let client = fake.client();
        fake.put("s/a", "1");
        let mut changes = client.mirror::<u64>("s/").await.unwrap().changes();
        assert_eq!(next(&mut changes).await, "+a=1");
        fake.outage(Some(crate::error::Reason::Closed));
        let hour = Duration::from_secs(3600);
        assert!(tokio::time::timeout(hour, changes.next()).await.is_err(), "it waits");
    }
}
