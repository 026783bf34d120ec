//! One delivery of a task, from its claim to its end, wherever its caller is dropped.
//!
//! Invariant: a claim that was sent is followed up in the background. If it were only deleted, the
//! delivery would count as the death of a worker.

use super::stored::{ClaimedTask, StoredTask};
use super::suspects::SuspectTurn;
use crate::client::Session;
use crate::error::{ErrorKind, Reason, Result};
use crate::recipes::support::process_name::process_name;
use crate::recipes::support::session_key::{SessionKey, loss_of};
use crate::types::Op;
use crate::util::backoff::Backoff;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Returns the task to the queue when it is dropped.
#[derive(Debug)]
pub(super) struct Delivery {
    /// `None` once the delivery has ended.
    held: Option<HeldTask>,
}

#[derive(Debug)]
struct HeldTask {
    claim: SessionKey,
    task: Arc<ClaimedTask>,
    /// Whether the program has got the task.
    is_seen: bool,
    turn: Option<Arc<SuspectTurn>>,
}

/// A claim on its way. It goes on in the background when it is dropped.
struct OpenClaim {
    session: Session,
    prefix: String,
    claiming: Option<BoxFuture<'static, Result<Option<Delivery>>>>,
}

impl Delivery {
    /// Returns `None` if another worker was faster. A suspect needs a `turn`.
    pub(super) async fn begin(
        task: StoredTask,
        turn: Option<Arc<SuspectTurn>>,
    ) -> Result<Option<Self>> {
        let session = task.session.clone();
        let prefix = task.keys.of("claim", task.state.id) + "/";
        let claiming = Some(Self::claim(task, prefix.clone(), turn).boxed());
        session.unless_lost(OpenClaim { session: session.clone(), prefix, claiming }).await?
    }

    async fn claim(
        task: StoredTask,
        prefix: String,
        turn: Option<Arc<SuspectTurn>>,
    ) -> Result<Option<Self>> {
        if !task.session.is_alive() {
            return Err(loss_of(&task.session));
        }
        let mut claim = SessionKey::new(&task.session, &prefix).awaiting_answers();
        let Some(task) = task.claim(&mut claim, process_name()).await? else { return Ok(None) };
        let mut delivery = Self { held: None };
        let held = HeldTask { claim, task: Arc::new(task), is_seen: false, turn };
        let held = delivery.held.insert(held);
        held.claim.watch()?;
        if let Some(turn) = &held.turn {
            turn.add(&held.task).await;
        }
        Ok(Some(delivery))
    }

    /// Makes the delivery count. No `await` may lie between this call and the program.
    pub(super) fn seen(mut self) -> Self {
        if let Some(held) = &mut self.held {
            held.is_seen = true;
        }
        self
    }

    pub(super) fn key(&self) -> &SessionKey {
        &self.held.as_ref().expect("only calls that consume the delivery end it").claim
    }

    /// Removes the task, and runs `writes` in the same transaction.
    pub(super) async fn acknowledge(mut self, mut writes: Vec<Op>) -> Result<()> {
        if let Some(held) = &self.held {
            writes.extend(held.task.deletions());
            held.claim.remove_with(writes).await?;
        }
        self.held = None;
        Ok(())
    }

    /// Like the drop, and waits for the result.
    pub(super) async fn release(mut self) -> Result<()> {
        let client = self.key().session().client().clone();
        let ended = self.end_in_background().await;
        ended.unwrap_or_else(|_| Err(client.ended().unwrap_or(Reason::Closed.into())))
    }

    fn end_in_background(&mut self) -> oneshot::Receiver<Result<()>> {
        let (reply, result) = oneshot::channel();
        let Some(held) = self.held.take() else { return result };
        let session = held.claim.session().clone();
        if session.client().is_forked() {
            #[expect(
                clippy::mem_forget,
                reason = "a thread of the parent may have held its locks"
            )]
            std::mem::forget(held);
            return result;
        }
        let announced = session.announce_deletion(held.claim.key());
        session.client().clean_up_in_background(held.end(move |ended| {
            drop(announced);
            _ = reply.send(ended);
        }));
        result
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if self.held.is_some() {
            drop(self.end_in_background());
        }
    }
}

impl HeldTask {
    /// Returns the task to the queue, and reports the result of the first attempt.
    async fn end(self, report: impl FnOnce(Result<()>)) {
        let Self { claim, task, is_seen, turn } = self;
        let lacks_space = |ended: &Result<()>| {
            ended.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace)
        };
        let ended = if is_seen { task.pause(&claim).await } else { task.give_back(&claim).await };
        let mut is_open = lacks_space(&ended);
        // The caller of `report` may take the next suspect at once.
        drop(turn);
        report(ended);
        // A group whose disk is full refuses each put, and would only take the claim's deletion.
        // Keeping the claim delays no other worker, because none can take a task meanwhile.
        let session = claim.session();
        let mut backoff = Backoff::outage();
        while is_open && session.unless_lost(session.client().sleep(backoff.next())).await.is_ok() {
            is_open = lacks_space(&task.give_back(&claim).await);
        }
    }
}

impl Future for OpenClaim {
    type Output = Result<Option<Delivery>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(claiming) = &mut self.claiming else { return Poll::Pending };
        let claimed = ready!(claiming.poll_unpin(context));
        self.claiming = None;
        Poll::Ready(claimed)
    }
}

impl Drop for OpenClaim {
    fn drop(&mut self) {
        let Some(claiming) = self.claiming.take() else { return };
        if self.session.client().is_forked() {
            #[expect(
                clippy::mem_forget,
                reason = "a thread of the parent may have held its locks"
            )]
            std::mem::forget(claiming);
            return;
        }
        let announced = self.session.announce_deletion(self.prefix.as_bytes());
        self.session.client().clean_up_in_background(async move {
            if let Ok(Some(unseen)) = claiming.await {
                // After a failure the claim is deleted all the same.
                _ = unseen.release().await;
            }
            drop(announced);
        });
    }
}
