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
use super::retry::until_answered;
use super::session_key::SessionKey;
use crate::client::{Client, Codec, Session};
use crate::error::{ErrorKind, Reason, Result};
use crate::types::{
    Compare, FencingToken, KeyRange, KeyValue, Op, OpResult, Revision, limits, recipe_prefix,
};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;

const DELIVERIES_MAX: u32 = 5;
/// A worker that has lost races for the oldest task chooses at random among up to this many tasks.
const CHOICE_MAX: u32 = 256;

/// A queue of tasks of the type `T`. Made by [`Client::queue`]. The [module](self) has a program.
pub struct WorkQueue<T> {
    keys: QueueKeys,
    client: Client,
    deliveries_max: u32,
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
        WorkQueue { keys, client: self.clone(), deliveries_max: DELIVERIES_MAX, _task: PhantomData }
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
        let id = self.client.put(format!("{}sequence", self.keys.prefix), "").await?.get();
        self.client.put(self.keys.of("task", id), value).await?;
        Ok(id)
    }

    /// Waits for a task that no other worker has, and takes it. The worker's requests go through the client of `session`,
    /// which has to be in the same [namespace](Client::namespace) as the queue.
    ///
    /// # Errors
    ///
    /// - [`SessionLost`](Reason::SessionLost) if the session was lost during the wait.
    /// - [`WrongType`](Reason::WrongType) if the next task is not a `T`. That task is then dead, so call again.
    /// - [`NoSpace`](Reason::NoSpace) if the group is full, because taking a task is a write. Raise the quota then, or
    ///   delete other keys. Producers can check [`count`](Self::count) to keep the queue from filling the group.
    /// - [`BadOption`](Reason::BadOption) if `deliveries_max` is 0.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped just after it has taken a task, the task returns to the queue. That counts as a delivery.
    pub async fn take(&self, session: &Session) -> Result<QueueTask<T>> {
        if self.deliveries_max == 0 {
            return Err(bad_option(
                "with deliveries_max 0 all tasks would be dead: give at least 1".to_owned(),
            ));
        }
        let mut choice = 1;
        loop {
            let (id, task) = self.keys.next_free(session, choice).await?;
            let delivery = task.version;
            if delivery > self.deliveries_max.into() {
                self.keys.move_to_dead(session, id, &task).await?;
                continue;
            }
            let value = match from_json(&task) {
                Ok(value) => value,
                Err(error) => {
                    return self.keys.move_to_dead(session, id, &task).await.and(Err(error));
                }
            };
            if let Some(key) = self.keys.claim(session, id, &task).await? {
                return Ok(QueueTask { key, task_key: task.key, id, delivery, value });
            }
            choice = (choice * 4).min(CHOICE_MAX);
        }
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

    /// Waits for tasks without a claim, and returns one of the `choice` oldest.
    async fn next_free(&self, session: &Session, choice: u32) -> Result<(u64, KeyValue)> {
        let client = session.client();
        loop {
            let (free, revision) =
                until_answered(session, || self.read_free(client, choice)).await?;
            if let Some(free) = free {
                return Ok(free);
            }
            let watch = client.watch(KeyRange::prefix(&self.prefix)).from(revision.next());
            if let Err(error) = session.run(async { watch.await?.recv().await }).await?
                && !(error.is_retryable() || error.kind() == ErrorKind::Compacted)
            {
                return Err(error);
            }
        }
    }

    /// Reads the claims and the oldest tasks at one revision. The cost does not grow with the number of waiting tasks.
    async fn read_free(
        &self,
        client: &Client,
        choice: u32,
    ) -> Result<(Option<(u64, KeyValue)>, Revision)> {
        let claims = Op::range(self.all("claim")).keys_only();
        let mut limit = choice + 16;
        loop {
            let tasks = Op::range(self.all("task")).keys_only().without_count().limit(limit);
            let read = client.txn().then(claims.clone()).then(tasks).await?;
            let [OpResult::Range(claims), OpResult::Range(tasks)] = &read.results[..] else {
                return Err(Reason::Malformed { what: "result of a range".to_owned() }.into());
            };
            let claimed: BTreeSet<_> =
                claims.entries.iter().filter_map(|kv| self.id("claim", kv)).collect();
            let tasks_by_id =
                tasks.entries.iter().filter_map(|kv| Some((self.id("task", kv)?, &kv.key)));
            let free: Vec<_> =
                tasks_by_id.filter(|(id, _)| !claimed.contains(id)).take(choice as usize).collect();
            match free.get(getrandom::u32().unwrap_or(0) as usize % free.len().max(1)) {
                Some((id, key)) => {
                    let task = client.get(key).at(read.revision).await?;
                    return Ok((task.map(|task| (*id, task)), read.revision));
                }
                None if tasks.entries.len() < limit as usize => return Ok((None, read.revision)),
                None => limit = limit.saturating_mul(4),
            }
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
        Self { keys: self.keys.clone(), client: self.client.clone(), ..*self }
    }
}

impl<T> fmt::Debug for WorkQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkQueue").field("prefix", &self.keys.prefix).finish_non_exhaustive()
    }
}
