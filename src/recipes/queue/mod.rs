//! A distributed work queue with at-least-once delivery: a task is done by one of several workers,
//! even if the worker that has begun it dies.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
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
//! - A task stays in the group until a worker acknowledges it, so it is delivered **at least
//!   once**. No timeout takes it from a worker that is only slow.
//! - A delivery begins when [`take`](WorkQueue::take) returns the task. A call that is dropped
//!   earlier, as in a `select!`, leaves the task at its place with its count of deliveries.
//! - A task that its worker drops returns after a pause, which doubles from one second to five
//!   minutes. It is never given up, so it outlasts an outage of the system that the worker calls.
//! - A task whose worker dies or loses its session returns at once. If it keeps
//!   [crashing its workers](#a-task-that-crashes-its-process), it is kept as [dead](WorkQueue::dead).
//! - A worker passes over a task that it cannot decode, and logs a warning. The task stays for a
//!   worker of another release.
//! - A single worker gets the tasks in the order of the pushes. Several workers get them in roughly that order.
//! - Without fencing, a worker that was paused can go on for a moment beside the next worker. Its `ack` fails. Use
//!   [`QueueTask::id`] as an idempotency key, or [`QueueTask::token`] as a fencing token. Writes to this group happen
//!   exactly once with [`QueueTask::ack_with`].
//!
//! # A task that crashes its process
//!
//! A crash ends all deliveries of a process, and makes each of these tasks a *suspect*. A process
//! holds one suspect at a time, of all its queues, beside any number of other tasks. A suspect is
//! given up after four more deaths in such deliveries. So if one of eight images takes all memory,
//! that one is dead after five crashes, and the other seven are done. That is logged and counted.
//! A *process* is a node or a connection here, with all clients that are made from it.
//!
//! A worker that fills a batch with `take` would wait for ever if only suspects are left. So once a
//! process has held a suspect for a minute, a worker that finds no other task gets further ones.
//! A death then counts for none of them, and doubles that time for their next delivery. To avoid
//! the wait, `take` the first task of a batch, and add others with [`try_take`](WorkQueue::try_take).
//!
//! Only the worker can tell the group that it has dropped a task, or has not seen it. If it exits
//! first, or cannot write until another worker has the task, that delivery counts as a death.
//!
//! # A full anchor
//!
//! A queue adds no data to the part of an [anchor](crate::_docs::anchor) that is left to settings.
//! If the rest is full, `push` fails, and workers go on taking and acknowledging tasks. A drop that
//! finds no room does not count as a delivery, and pauses the task only for the dropping process.
//!
//! # Costs and keys
//!
//! A task costs four writes, and each push wakes all idle workers. Use a message broker for more than a small queue.
//! The keys are below `quorate/queue/<name>/`, in `task/`, `retry/`, `claim/` and `dead/`.

mod delivery;
mod keys;
mod pauses;
mod search;
mod stored;
mod suspects;

use super::bad_option;
use super::support::guard::guard_methods;
use super::support::range_mirror::from_json;
use super::support::retry::{report_retry, until_answered};
use crate::client::{Client, Codec, Session};
use crate::error::{ErrorKind, Reason, Result};
use crate::types::{
    Compare, FencingToken, KeyRange, KeyValue, Op, OpResult, limits, recipe_prefix,
};
use crate::util::backoff::Backoff;
use delivery::Delivery;
use futures::{FutureExt, select_biased};
use keys::{QueueKeys, TaskState};
use pauses::LocalPauses;
use search::{CHOICE_MAX, Found, Idle, TaskSearch, Undecodable};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::future::pending;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use stored::StoredTask;
use suspects::SuspectTurns;

/// Each search reads the keys of the tasks that the worker cannot decode. So an idle worker pauses
/// between two searches: a millisecond for each of these tasks, and at most this time.
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(5);

/// A distributed work queue with at-least-once delivery, for tasks of the type `T`. Made by
/// [`Client::queue`]. The [module](self) has a program.
pub struct WorkQueue<T> {
    keys: QueueKeys,
    client: Client,
    deliveries_max: Option<u32>,
    undecodable: Arc<Undecodable>,
    pauses: Arc<LocalPauses>,
    _task: PhantomData<fn(T) -> T>,
}

/// A task that this worker has taken from a [`WorkQueue`]. Dropping it returns it after a pause.
#[derive(Debug)]
#[must_use = "the task returns to the queue unless it is acknowledged"]
pub struct QueueTask<T> {
    claim: Delivery,
    id: u64,
    delivery: u64,
    value: T,
}

/// # Recipe: work queues
impl Client {
    /// Returns the [work queue](crate::recipes::queue) with this name. Its tasks are stored as
    /// JSON.
    #[must_use]
    pub fn queue<T>(&self, name: impl AsRef<str>) -> WorkQueue<T> {
        let keys = QueueKeys { prefix: recipe_prefix("queue", name.as_ref()) };
        WorkQueue {
            pauses: self.local_state(&keys.prefix),
            keys,
            client: self.clone(),
            deliveries_max: None,
            undecodable: Arc::default(),
            _task: PhantomData,
        }
    }
}

impl<T: Serialize + DeserializeOwned> WorkQueue<T> {
    /// Lets this worker give a task up as dead after this many deliveries, however they have ended.
    /// By default only a task that [crashes its process](self#a-task-that-crashes-its-process) is
    /// given up. A crash ends a delivery of each task in the process, so with 1 all of them are dead.
    #[must_use]
    pub fn deliveries_max(self, deliveries_max: u32) -> Self {
        Self { deliveries_max: Some(deliveries_max), ..self }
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
                .when(Compare::absent(self.keys.of("dead", id)))
                // This refuses a name that is too long for the keys that a worker needs.
                .when(Compare::absent(self.keys.longest()));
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
    /// - [`NoSpace`](Reason::NoSpace) if the group's disks or its quota are full, because taking a task is a write. Raise
    ///   the quota then, or delete other keys. Producers can check [`count`](Self::count) to keep the queue from filling
    ///   the group. A full anchor does not stop this call.
    /// - [`BadOption`](Reason::BadOption) if `deliveries_max` is 0, or the namespaces differ.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no task is delivered. One that it has claimed returns to its place
    /// in the background, which takes two more writes.
    pub async fn take(&self, session: &Session) -> Result<QueueTask<T>> {
        loop {
            let idle = match self.take_free(session).await? {
                Ok(task) => return Ok(task),
                Err(idle) => idle,
            };
            if idle.passed_over > 0 {
                let pause = Duration::from_millis(idle.passed_over).min(SEARCH_PAUSE_MAX);
                session.unless_lost(session.client().sleep(pause)).await?;
            }
            self.until_changed(session, idle).await?;
        }
    }

    /// Takes the task that [`take`](Self::take) would return. Returns `None` if that call would wait.
    ///
    /// # Errors
    ///
    /// As for [`take`](Self::take).
    ///
    /// # Cancel safety
    ///
    /// As for `take`.
    pub async fn try_take(&self, session: &Session) -> Result<Option<QueueTask<T>>> {
        Ok(self.take_free(session).await?.ok())
    }

    async fn take_free(&self, session: &Session) -> Result<Result<QueueTask<T>, Idle>> {
        self.check_worker(session)?;
        // Otherwise the search would pass over the task of a call that was just dropped.
        session.wait_for_deletions(&self.keys.prefix).await?;
        let mut search = TaskSearch {
            client: session.client().clone(),
            keys: self.keys.clone(),
            undecodable: Arc::clone(&self.undecodable),
            decode: |entry| from_json::<T>(entry).map(drop),
            pauses: Arc::clone(&self.pauses),
            turns: session.client().process_state(),
            may_share: false,
        };
        let mut choice = 1;
        loop {
            let found = until_answered(session, || search.join_batch(choice)).await?;
            let (entry, state, _offer) = match found {
                Found::Task(entry, state, offer) => (entry, state, offer),
                Found::Nothing(idle) if idle.has_suspects && search.turns.is_available() => {
                    search.may_share = true;
                    continue;
                }
                Found::Nothing(idle) => return Ok(Err(idle)),
            };
            let task = self.stored(session, entry.clone(), state);
            if let Some(cause) = task.cause_of_death(state) {
                session.unless_lost(task.move_to_dead(&cause)).await??;
                continue;
            }
            let mut turn = None;
            if state.is_suspect() {
                turn = search.turns.enter(state.shared, search.may_share);
                // Another worker of this process has begun a turn since the search.
                if turn.is_none() {
                    search.may_share = false;
                    continue;
                }
            }
            if let Some(claim) = Delivery::begin(task, turn).await? {
                let value = from_json(&entry)?;
                let delivery = state.deliveries + 1;
                return Ok(Ok(QueueTask { claim: claim.seen(), id: state.id, delivery, value }));
            }
            choice = (choice * 8).min(CHOICE_MAX);
        }
    }

    fn stored(&self, session: &Session, entry: KeyValue, state: TaskState) -> StoredTask {
        StoredTask {
            session: session.clone(),
            keys: self.keys.clone(),
            entry,
            state,
            deliveries_max: self.deliveries_max,
            pauses: Arc::clone(&self.pauses),
        }
    }

    /// Waits for a change of the queue, the end of a pause, or a suspect's turn. May return earlier.
    async fn until_changed(&self, session: &Session, idle: Idle) -> Result<()> {
        let client = session.client();
        let watch = client.watch(KeyRange::prefix(&self.keys.prefix)).from(idle.revision.next());
        let turn = async {
            match idle.has_suspects {
                true => client.process_state::<SuspectTurns>().until_available(client).await,
                false => pending().await,
            }
        };
        let changed = async {
            select_biased! {
                () = turn.fuse() => Ok(()),
                changed = async { watch.await?.recv().await }.fuse() => changed.map(drop),
                () = client.sleep(idle.next_due.unwrap_or(Duration::MAX)).fuse() => Ok(()),
            }
        };
        match session.unless_lost(changed).await? {
            Err(error) if error.is_retryable_after_reread() => {
                report_retry(client, &error);
                session.unless_lost(client.sleep(Backoff::outage().next())).await
            }
            changed => changed,
        }
    }

    fn check_worker(&self, session: &Session) -> Result<()> {
        if self.deliveries_max == Some(0) {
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

    /// The number of tasks that wait, are paused, or are being worked on.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    pub async fn count(&self) -> Result<u64> {
        let count = |dir| Op::range(self.keys.all(dir)).count_only();
        let both = self.client.txn().then(count("task")).then(count("retry")).await?;
        let counted = |result: &OpResult| match result {
            OpResult::Range(page) => page.count,
            _ => 0,
        };
        Ok(both.results.iter().map(counted).sum())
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
        self.claim.key().token()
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

    /// Acknowledges the task like [`ack`](Self::ack), and runs `writes` in the same transaction. They happen if and
    /// only if this call removes the task. There can be up to 124 of them.
    ///
    /// # Errors
    ///
    /// As for `ack`, and the errors of `writes`. If the anchor is full, [`NoSpace`](ErrorKind::NoSpace) unless the task
    /// frees as much room as `writes` take. The task then returns as after a drop.
    ///
    /// # Cancel safety
    ///
    /// As for `ack`.
    pub async fn ack_with(self, writes: impl IntoIterator<Item = Op>) -> Result<()> {
        self.claim.acknowledge(writes.into_iter().collect()).await
    }

    /// Returns the task to the queue as dropping it does, and waits for the group's confirmation.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](Reason::SessionLost) if another worker has taken the task meanwhile.
    /// [`NoSpace`](Reason::NoSpace) if the group refuses all puts: the release then continues in the background.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the release continues in the background.
    pub async fn release(self) -> Result<()> {
        self.claim.release().await
    }

    guard_methods!("the task", of claim.key());
}

impl<T> Clone for WorkQueue<T> {
    fn clone(&self) -> Self {
        Self {
            keys: self.keys.clone(),
            client: self.client.clone(),
            undecodable: self.undecodable.clone(),
            pauses: self.pauses.clone(),
            ..*self
        }
    }
}

impl<T> fmt::Debug for WorkQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkQueue").field("prefix", &self.keys.prefix).finish_non_exhaustive()
    }
}
