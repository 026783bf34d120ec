//! One delivery of a task: its claim, and what becomes of a task that is not acknowledged.
//!
//! A worker that lives records the drop of a task. So each other delivery that has ended counts as
//! the death of a worker, which the task itself may have caused.

use super::keys::{QueueKeys, TaskState};
use crate::client::{Client, Session};
use crate::error::{Reason, Result};
use crate::fault::{Bug, bug};
use crate::meters::{CounterMeter, Metric};
use crate::recipes::job::to_millis;
use crate::recipes::process_name::process_name;
use crate::recipes::retry::until_answered;
use crate::recipes::session_key::SessionKey;
use crate::types::{Compare, KeyValue, Op, Revision};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::future::poll_fn;
use std::time::Duration;

const DEATHS_MAX: u64 = 5;
/// The pause after the first drop of a task. Each further drop doubles it.
const PAUSE_MIN: Duration = Duration::from_secs(1);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(300);
/// A task is logged from this many drops on.
const DROPS_LOGGED: u64 = 3;

const DEAD: Metric = Metric {
    name: "quorate_queue_dead_tasks_total",
    meaning: "Tasks that a worker in this process has given up as dead",
};

/// A task as a worker has read it.
#[derive(Clone, Debug)]
pub(super) struct StoredTask {
    pub(super) keys: QueueKeys,
    pub(super) entry: KeyValue,
    pub(super) state: TaskState,
    pub(super) deliveries_max: Option<u32>,
}

/// Pauses the task when it is dropped.
#[derive(Debug)]
pub(super) struct Delivery {
    /// `None` once the delivery has ended.
    claimed: Option<(SessionKey, StoredTask)>,
}

/// Lets a claim that was sent go on in the background, so that the drop of its task is recorded.
struct OpenClaim {
    client: Client,
    claim: Option<BoxFuture<'static, Result<Option<Delivery>>>>,
}

impl StoredTask {
    /// Why the task gets no further delivery.
    pub(super) fn cause_of_death(&self) -> Option<String> {
        let TaskState { deliveries, drops, .. } = self.state;
        match self.deliveries_max {
            Some(most) if deliveries >= most.into() => {
                Some(format!("it was delivered {deliveries} times"))
            }
            None if deliveries.saturating_sub(drops) >= DEATHS_MAX => {
                Some(format!("its worker has died or lost its session {DEATHS_MAX} times"))
            }
            _ => None,
        }
    }

    /// Each claim also writes the task's key. So this proves that none was made since the read.
    fn is_unchanged(&self) -> Compare {
        Compare::mod_revision(&self.entry.key).equals(self.entry.mod_revision)
    }

    /// Returns `None` if another worker was faster.
    pub(super) async fn claim(self, session: &Session) -> Result<Option<Delivery>> {
        let client = session.client().clone();
        let session = session.clone();
        let claim = async move {
            let count_delivery = vec![Op::put(&self.entry.key, Bytes::new()).ignore_value()];
            let prefix = self.keys.of("claim", self.state.id) + "/";
            let is_free = [self.is_unchanged()];
            let claim =
                SessionKey::create(&session, (&prefix, process_name()), &is_free, count_delivery);
            let Some(key) = claim.await?.map(SessionKey::watched).transpose()? else {
                return Ok(None);
            };
            let task = self.delivered_at(key.created());
            Ok(Some(Delivery { claimed: Some((key, task)) }))
        };
        let mut open = OpenClaim { client, claim: Some(claim.boxed()) };
        let claimed = poll_fn(|context| match &mut open.claim {
            Some(claim) => claim.poll_unpin(context),
            None => std::task::Poll::Pending,
        });
        let claimed = claimed.await;
        open.claim = None;
        claimed
    }

    fn delivered_at(mut self, revision: Revision) -> Self {
        self.entry.mod_revision = revision;
        self.state.deliveries += 1;
        self
    }

    /// Does nothing if another worker has claimed or moved the task since it was read.
    pub(super) async fn move_to_dead(&self, session: &Session, cause: &str) -> Result<()> {
        if self.move_to(session, self.keys.of("dead", self.state.id), None).await? {
            self.note_death(session.client(), cause);
        }
        Ok(())
    }

    fn note_death(&self, client: &Client, cause: &str) {
        CounterMeter::new(&client.metric_store(), DEAD, &[]).increment();
        let detail = format_args!("{}: {cause}", self.keys.of("dead", self.state.id));
        client.warn("a task is given up as dead; `retry_dead` brings it back", detail);
    }

    /// Returns whether the task has moved. Also deletes `claim`.
    async fn move_to(&self, session: &Session, key: String, claim: Option<&Bytes>) -> Result<bool> {
        // A recovery that loses the move leaves the task where it was.
        let client = session.client().for_sessions();
        let write = || {
            let txn = client.txn().when(self.is_unchanged()).then(Op::delete(&self.entry.key));
            let txn = txn.then(Op::put(&key, self.entry.value.clone()));
            claim.into_iter().fold(txn, |txn, claim| txn.then(Op::delete(claim))).into_future()
        };
        let moved = match until_answered(session, write).await {
            // The worker lives, and the condition does not need its session.
            Err(error) if claim.is_some() && *error.reason() == Reason::SessionLost => {
                write().await
            }
            moved => moved,
        };
        Ok(moved?.succeeded)
    }

    /// Ends a delivery without an acknowledgement. Fails with `SessionLost` if the task is gone.
    async fn pause(mut self, claim: SessionKey) -> Result<()> {
        let session = claim.session();
        let pause = PAUSE_MIN.saturating_mul(1 << self.state.drops.min(16)).min(PAUSE_MAX);
        self.state.due_ms = to_millis(session.client().system_time() + pause);
        self.state.drops += 1;
        if bug(Bug::DropCountsAsDeath) {
            self.state.drops = 0;
        }
        let cause_of_death = self.cause_of_death();
        let key = match cause_of_death {
            Some(_) => self.keys.of("dead", self.state.id),
            None => self.keys.retry(self.state),
        };
        if !self.move_to(session, key.clone(), Some(claim.key())).await? {
            return Err(Reason::SessionLost.into());
        }
        claim.set_removed();
        if let Some(cause) = cause_of_death {
            self.note_death(session.client(), &cause);
        } else if self.state.drops >= DROPS_LOGGED {
            let detail = format_args!("{key} is delivered again after {pause:?}");
            session.client().warn("workers keep dropping a task", detail);
        }
        Ok(())
    }
}

impl Delivery {
    pub(super) fn key(&self) -> &SessionKey {
        &self.claimed.as_ref().expect("only calls that consume the delivery end it").0
    }

    /// Removes the task, and runs `writes` in the same transaction.
    pub(super) async fn acknowledge(mut self, mut writes: Vec<Op>) -> Result<()> {
        if let Some((claim, task)) = &self.claimed {
            writes.push(Op::delete(&task.entry.key));
            claim.remove_with(writes).await?;
        }
        self.claimed = None;
        Ok(())
    }

    /// Like the drop, and waits for the result.
    pub(super) async fn release(mut self) -> Result<()> {
        let Some((claim, task)) = self.claimed.take() else { return Ok(()) };
        let client = claim.session().client().clone();
        let (paused, result) = futures::channel::oneshot::channel();
        client.clean_up_in_background(task.pause(claim).map(|done| _ = paused.send(done)));
        result.await.unwrap_or_else(|_| Err(client.ended().unwrap_or(Reason::Closed.into())))
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let Some((claim, task)) = self.claimed.take() else { return };
        let client = claim.session().client().clone();
        // After a failure the claim is deleted all the same, and the task returns at once.
        client.clean_up_in_background(task.pause(claim).map(drop));
    }
}

impl Drop for OpenClaim {
    fn drop(&mut self) {
        if let Some(claim) = self.claim.take() {
            self.client.clean_up_in_background(claim.map(drop));
        }
    }
}
