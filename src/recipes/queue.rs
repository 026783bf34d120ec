//! A task has to be done by one of several workers, even if the worker that has begun it dies.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(folder.path()).solo().await?;
//! # let client = node.client();
//! # let session = client.session(std::time::Duration::from_secs(10)).await?;
//! let mails = client.queue::<String>("mail");
//! mails.push(&"ada@example.com".to_owned()).await?;
//!
//! let task = mails.take(&session).await?; // waits for a task
//! task.run(async { println!("sending to {}", task.value()) }).await?;
//! task.ack().await?; // without this, the task returns to the queue
//! assert_eq!(mails.count().await?, 0);
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - A task stays in the group until a worker acknowledges it, so it is delivered **at least once**. It returns to the
//!   queue when its worker drops it or loses its session. No timeout takes it from a worker that is only slow.
//! - After [five deliveries](WorkQueue::deliveries_max) without an acknowledgement, a task is kept as [dead](WorkQueue::dead).
//!   A dropped task is delivered again at once, so keep the task while you wait to retry its work.
//! - A worker passes over a task that it cannot decode, and logs a warning. The task stays for a
//!   worker of another release.
//! - A single worker gets the tasks in the order of the pushes. Several workers get them in roughly that order.
//! - Without fencing, a worker that was paused can go on for a moment beside the next worker. Its `ack` fails. Use
//!   [`QueueTask::id`] as an idempotency key, or [`QueueTask::token`] as a fencing token. Writes to this group happen
//!   exactly once with [`QueueTask::ack_with`].
//!
//! A task costs four writes, and each push wakes all idle workers. Use a message broker for more than a small queue.
//!
//! | key below `quorate/queue/<name>/` | content |
//! |---|---|
//! | `sequence` | nothing. The revision of a write of this key is the id of a new task |
//! | `task/<id>` | the task in JSON. Each delivery raises the key's version |
//! | `claim/<id>/<suffix>` | the name of the worker, under the lease of its session |
//! | `dead/<id>` | a dead task |

use super::bad_option;
use super::guard::guard_methods;
use super::process_name::process_name;
use super::range_copy::{from_json, number_after};
use super::retry::{report_retry, until_answered};
use super::session_key::SessionKey;
use crate::backoff::{Backoff, random};
use crate::client::{Client, Codec, Session};
use crate::erased::Gather;
use crate::error::{ErrorKind, Reason, Result};
use crate::poison::IgnorePoison;
use crate::types::{
    Compare, FencingToken, KeyRange, KeyValue, Op, OpResult, Revision, limits, recipe_prefix,
};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const DELIVERIES_MAX: u32 = 5;
/// A worker that has lost races for the oldest task chooses at random among up to this many tasks.
const CHOICE_MAX: u32 = 256;
/// One read lists at most this many tasks.
const PAGE_MAX: u32 = 4096;
/// Each search reads the keys of the tasks that the worker cannot decode. So an idle worker pauses
/// between two searches: a millisecond for each of these tasks, and at most this time.
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(5);

/// A queue of tasks of the type `T`. Made by [`Client::queue`]. The [module](self) has a program.
pub struct WorkQueue<T> {
    keys: QueueKeys,
    client: Client,
    deliveries_max: u32,
    /// The tasks that are no `T`, each with the revision of its last write.
    undecodable: Arc<Mutex<BTreeMap<u64, Revision>>>,
    _task: PhantomData<fn(T) -> T>,
}

#[derive(Clone, Debug)]
struct QueueKeys {
    prefix: String,
}

/// A task that this worker has taken from a [`WorkQueue`]. Dropping it returns it to the queue.
#[derive(Debug)]
#[must_use = "the task returns to the queue unless it is acknowledged"]
pub struct QueueTask<T> {
    /// The worker's claim.
    key: SessionKey,
    task_key: Bytes,
    id: u64,
    delivery: u64,
    value: T,
}

impl Client {
    /// The [work queue](crate::recipes::queue) with this name. Its tasks are stored as JSON.
    #[must_use]
    pub fn queue<T>(&self, name: impl AsRef<str>) -> WorkQueue<T> {
        let keys = QueueKeys { prefix: recipe_prefix("queue", name.as_ref()) };
        WorkQueue {
            keys,
            client: self.clone(),
            deliveries_max: DELIVERIES_MAX,
            undecodable: Arc::default(),
            _task: PhantomData,
        }
    }
}

impl<T: Serialize + DeserializeOwned> WorkQueue<T> {
    /// How often a task is delivered before this worker counts it as dead. The default is 5.
    #[must_use]
    pub fn deliveries_max(self, deliveries_max: u32) -> Self {
        Self { deliveries_max, ..self }
    }

    /// Adds a task at the end of the queue, and returns its id.
    ///
    /// # Errors
    ///
    /// - [`ValueTooLarge`](Reason::ValueTooLarge) above [`VALUE_BYTES_MAX`](limits::VALUE_BYTES_MAX).
    /// - The errors of [`Map::put`](crate::Map::put). If the write [may have been applied](crate::Error::may_have_applied),
    ///   another call can add the task twice.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the task may be added or not.
    pub async fn push(&self, task: &T) -> Result<u64> {
        let value = Codec::Json.encode_readable(task)?;
        // A task that fills a whole request would not fit into the transaction that moves it to the dead tasks.
        let (actual, limit) = (value.len() as u64, limits::VALUE_BYTES_MAX as u64);
        if actual > limit {
            return Err(Reason::ValueTooLarge { actual, limit }.into());
        }
        loop {
            // The write of the task saves this one too.
            let sequence = format!("{}sequence", self.keys.prefix);
            let id = self.client.unsaved().put(sequence, "").await?.get();
            // A task that was copied from another group can have this id.
            let key = self.keys.of("task", id);
            let txn = self
                .client
                .txn()
                .when(Compare::absent(&key))
                .when(Compare::absent(self.keys.of("dead", id)));
            match txn.then(Op::put(&key, value.clone())).await {
                Ok(outcome) if !outcome.succeeded => {}
                // A comparison needs the right to read, which a producer may lack.
                Err(error)
                    if error.kind() == ErrorKind::PermissionDenied && !error.may_have_applied() =>
                {
                    return self.client.put(key, value).await.map(|_| id);
                }
                pushed => return pushed.map(|_| id),
            }
        }
    }

    /// Waits for a task that no other worker has, and takes it. The worker's requests go through the client of `session`,
    /// which has to be in the same [namespace](Client::namespace) as the queue.
    ///
    /// # Errors
    ///
    /// - [`SessionLost`](Reason::SessionLost) if the session was lost during the wait.
    /// - [`NoSpace`](Reason::NoSpace) if the group is full, because taking a task is a write. Raise the quota then, or
    ///   delete other keys. Producers can check [`count`](Self::count) to keep the queue from filling the group.
    /// - [`BadOption`](Reason::BadOption) if `deliveries_max` is 0, or the namespaces differ.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped just after it has taken a task, the task returns to the queue. That counts as a delivery.
    pub async fn take(&self, session: &Session) -> Result<QueueTask<T>> {
        loop {
            let searched_at = match self.take_free(session).await? {
                Ok(task) => return Ok(task),
                Err(revision) => revision,
            };
            let passed_over = self.undecodable.lock().ignore_poison().len() as u64;
            if passed_over > 0 {
                let pause = Duration::from_millis(passed_over).min(SEARCH_PAUSE_MAX);
                session.run(session.client().sleep(pause)).await?;
            }
            self.keys.until_changed(session, searched_at).await?;
        }
    }

    /// Takes a task that no other worker has. Returns `None` if there is none.
    ///
    /// # Errors
    ///
    /// As for [`take`](Self::take).
    ///
    /// # Cancel safety
    ///
    /// As for `take`.
    pub async fn try_take(&self, session: &Session) -> Result<Option<QueueTask<T>>> {
        session.wait_for_deletions(&self.keys.prefix).await?;
        Ok(self.take_free(session).await?.ok())
    }

    /// Returns a task, or else a revision at which none was free.
    async fn take_free(&self, session: &Session) -> Result<Result<QueueTask<T>, Revision>> {
        self.check_worker(session)?;
        let mut choice = 1;
        loop {
            let (free, revision) =
                until_answered(session, || self.read_free(session.client(), choice)).await?;
            let Some((id, task)) = free else { return Ok(Err(revision)) };
            let delivery = task.version;
            if delivery > self.deliveries_max.into() {
                self.keys.move_to_dead(session, id, &task).await?;
                continue;
            }
            if let Some(key) = self.keys.claim(session, id, &task).await? {
                let value = from_json(&task)?;
                return Ok(Ok(QueueTask { key, task_key: task.key, id, delivery, value }));
            }
            choice = (choice * 4).min(CHOICE_MAX);
        }
    }

    fn check_worker(&self, session: &Session) -> Result<()> {
        if self.deliveries_max == 0 {
            return Err(bad_option(
                "with deliveries_max 0 all tasks would be dead: give at least 1".to_owned(),
            ));
        }
        let [own, other] = [&self.client, session.client()].map(Client::namespace_prefix);
        if own != other {
            return Err(bad_option(format!(
                "the queue is in the namespace \"{}\", and the session in \"{}\": open the session \
                 with the client of the queue",
                own.escape_ascii(),
                other.escape_ascii(),
            )));
        }
        Ok(())
    }

    /// Returns one of the `choice` oldest tasks that have no claim and are a `T`, and the revision of
    /// the read. The cost does not grow with the number of tasks behind it.
    async fn read_free(
        &self,
        client: &Client,
        choice: u32,
    ) -> Result<(Option<(u64, KeyValue)>, Revision)> {
        let keys = &self.keys;
        let mut limit = choice + 16;
        let claims = Op::range(keys.all("claim")).keys_only();
        let tasks = Op::range(keys.all("task")).keys_only().without_count().limit(limit);
        let read = client.txn().then(claims).then(tasks).await?;
        let Ok([OpResult::Range(claims), OpResult::Range(mut page)]) =
            <[_; 2]>::try_from(read.results)
        else {
            return Err(Reason::Malformed { what: "result of a range".to_owned() }.into());
        };
        let claimed: BTreeSet<_> =
            claims.entries.iter().filter_map(|kv| keys.id("claim", kv)).collect();
        let mut from = 0;
        loop {
            let listed =
                page.entries.iter().filter_map(|kv| Some((keys.id("task", kv)?, kv.mod_revision)));
            let listed: BTreeMap<_, _> = listed.gather();
            let last = listed.keys().next_back().copied().filter(|last| page.more && *last >= from);
            let end = last.map_or(u64::MAX, |last| last.saturating_add(1));
            let mut free = self.without_undecodable(&listed, from..end);
            free.retain(|id| !claimed.contains(id));
            while !free.is_empty() {
                let id = free.remove(random() as usize % free.len().min(choice as usize));
                let task = client.get(keys.of("task", id)).at(read.revision).await?;
                if let Some(task) = task.filter(|task| self.can_decode(id, task)) {
                    return Ok((Some((id, task)), read.revision));
                }
            }
            if end == u64::MAX {
                return Ok((None, read.revision));
            }
            from = end;
            limit = (limit * 4).min(PAGE_MAX);
            let rest = client.range(keys.of("task", from)..keys.of("task", u64::MAX));
            page = rest.keys_only().limit(limit).at(read.revision).await?;
        }
    }

    /// `listed` has all tasks among `ids`. Forgets the undecodable ones that are gone or changed.
    fn without_undecodable(
        &self,
        listed: &BTreeMap<u64, Revision>,
        ids: std::ops::Range<u64>,
    ) -> Vec<u64> {
        let mut known = self.undecodable.lock().ignore_poison();
        known.retain(|id, revision| !ids.contains(id) || listed.get(id) == Some(revision));
        listed.keys().filter(|id| !known.contains_key(id)).copied().collect()
    }

    fn can_decode(&self, id: u64, task: &KeyValue) -> bool {
        let Err(error) = from_json::<T>(task) else { return true };
        self.undecodable.lock().ignore_poison().insert(id, task.mod_revision);
        let message = "a task stays for a worker that can decode it; if none will, delete its key";
        self.client.warn(message, error);
        false
    }

    /// The number of tasks that wait or are being worked on.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    pub async fn count(&self) -> Result<u64> {
        Ok(self.client.range(self.keys.all("task")).count_only().await?.count)
    }

    /// The dead tasks by id, oldest first. A task that is not a `T` has the error of its decoding.
    ///
    /// # Errors
    ///
    /// As for [`count`](Self::count).
    pub async fn dead(&self) -> Result<Vec<(u64, Result<T>)>> {
        let (dead, _) = self.client.range(self.keys.all("dead")).read_all().await?;
        Ok(dead.iter().filter_map(|kv| Some((self.keys.id("dead", kv)?, from_json(kv)))).collect())
    }

    /// Puts a dead task back at its old place, with all its deliveries. Returns `false` if no dead task has this id.
    ///
    /// # Errors
    ///
    /// As for [`count`](Self::count).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the task is either dead or in the queue.
    pub async fn retry_dead(&self, id: u64) -> Result<bool> {
        let Some(dead) = self.client.get(self.keys.of("dead", id)).await? else { return Ok(false) };
        let txn = self.client.txn().when(Compare::exists(&dead.key)).then(Op::delete(&dead.key));
        Ok(txn.then(Op::put(self.keys.of("task", id), dead.value)).await?.succeeded)
    }

    /// Deletes a dead task. Returns `false` if no dead task has this id.
    ///
    /// # Errors
    ///
    /// As for [`count`](Self::count).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the task may be deleted or not.
    pub async fn delete_dead(&self, id: u64) -> Result<bool> {
        Ok(self.client.delete(self.keys.of("dead", id)).await? > 0)
    }
}

impl QueueKeys {
    /// The id has a fixed width, so that the order of the keys is that of the ids.
    fn of(&self, folder: &str, id: u64) -> String {
        format!("{}{folder}/{id:020}", self.prefix)
    }

    /// The keys of all ids in a folder.
    fn all(&self, folder: &str) -> KeyRange {
        (self.of(folder, 0)..self.of(folder, u64::MAX)).into()
    }

    fn id(&self, folder: &str, kv: &KeyValue) -> Option<u64> {
        number_after(&format!("{}{folder}/", self.prefix), &kv.key)
    }

    /// Waits for a change of the queue after `revision`. May return without one.
    async fn until_changed(&self, session: &Session, revision: Revision) -> Result<()> {
        let watch = session.client().watch(KeyRange::prefix(&self.prefix)).from(revision.next());
        match session.run(async { watch.await?.recv().await }).await? {
            Err(error) if error.is_retryable() || error.kind() == ErrorKind::Compacted => {
                report_retry(session.client(), &error);
                session.run(session.client().sleep(Backoff::outage().next())).await
            }
            changed => changed.map(drop),
        }
    }

    /// Claims a task that had no claim when it was read. Each claim also writes the task's key, so the comparison of its
    /// revision proves that no other worker has claimed it since.
    async fn claim(
        &self,
        session: &Session,
        id: u64,
        task: &KeyValue,
    ) -> Result<Option<SessionKey>> {
        let is_free = [Compare::mod_revision(&task.key).equals(task.mod_revision)];
        let count_delivery = vec![Op::put(&task.key, Bytes::new()).ignore_value()];
        let prefix = self.of("claim", id) + "/";
        let claim =
            SessionKey::create(session, (&prefix, process_name()), &is_free, count_delivery);
        claim.await?.map(SessionKey::watched).transpose()
    }

    /// Does nothing if another worker has claimed or moved the task since it was read.
    async fn move_to_dead(&self, session: &Session, id: u64, task: &KeyValue) -> Result<()> {
        let write = || {
            let is_free = Compare::mod_revision(&task.key).equals(task.mod_revision);
            let txn = session.client().txn().when(is_free).then(Op::delete(&task.key));
            txn.then(Op::put(self.of("dead", id), task.value.clone())).into_future()
        };
        until_answered(session, write).await.map(drop)
    }
}

impl<T> QueueTask<T> {
    /// The value that was pushed.
    #[must_use]
    pub fn value(&self) -> &T {
        &self.value
    }

    /// The id that [`WorkQueue::push`] has returned. It is the same in each delivery.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The number of this delivery, from 1.
    #[must_use]
    pub fn delivery(&self) -> u64 {
        self.delivery
    }

    /// The fencing token. It is larger than that of every earlier delivery of this task.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.key.token()
    }

    /// Removes the task from the queue, because it is done.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](Reason::SessionLost) if this worker has lost the task; the error of the group if it does not answer
    /// in time. After any error the task may be delivered again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the task is either removed or returns to the queue.
    pub async fn ack(self) -> Result<()> {
        self.ack_with([]).await
    }

    /// Like [`ack`](Self::ack), and runs `writes` in the same transaction. They happen if and only if this call removes the
    /// task.
    ///
    /// # Errors
    ///
    /// As for `ack`, and the errors of `writes`.
    ///
    /// # Cancel safety
    ///
    /// As for `ack`.
    pub async fn ack_with(self, writes: impl IntoIterator<Item = Op>) -> Result<()> {
        let all = writes.into_iter().chain([Op::delete(&self.task_key)]).collect();
        self.key.remove_with(all).await
    }

    guard_methods!("the task", release);
}

impl<T> Clone for WorkQueue<T> {
    fn clone(&self) -> Self {
        Self {
            keys: self.keys.clone(),
            client: self.client.clone(),
            undecodable: self.undecodable.clone(),
            ..*self
        }
    }
}

impl<T> fmt::Debug for WorkQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkQueue").field("prefix", &self.keys.prefix).finish_non_exhaustive()
    }
}
