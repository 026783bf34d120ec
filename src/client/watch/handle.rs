//! The handle through which watches use the [multiplexer](super::multiplexer), the task that fetches their changes.

use super::buffer::{Progress, WatchBuffer, lock};
use super::messages::{Message, WatchId, WatchPlan};
use super::multiplexer::MultiplexerLoop;
use super::prompts::Prompts;
use super::staleness::Staleness;
use crate::client::runtime::RuntimeHandle;
use crate::client::sender::RequestSender;
use crate::error::{Error, Reason, Result};
use crate::tuning::tuning;
use crate::types::{Changes, Revision};
use crate::util::erased::Tasks;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tokio::sync::{mpsc, watch};

/// The maximum number of watches of a client. A member has the same limit for each client.
const WATCHES_MAX: usize = 1 << 20;
/// The maximum total size of the range bounds of a client's watches. It is half of the member's limit, because the
/// member may still count watches that the client has closed.
fn range_bytes_max() -> usize {
    tuning().watch_range_bytes_max / 2
}

/// The handle of the task that receives changes for all watches.
#[derive(Debug)]
pub(crate) struct WatchMultiplexer {
    messages: mpsc::UnboundedSender<Message>,
    /// How many watches are open. The task decrements this when it handles a `Close`.
    open: Arc<AtomicUsize>,
    /// The total size of the range bounds of all open watches, in bytes.
    range_bytes: AtomicUsize,
    ids: AtomicU64,
    progress: Arc<Mutex<Progress>>,
    prompts: Arc<Prompts>,
    answered_prompt: watch::Receiver<u64>,
    pub(crate) staleness: Arc<Staleness>,
    runtime: RuntimeHandle,
    /// Owns the task. Dropping this field aborts the task.
    _task: Tasks,
}

impl WatchMultiplexer {
    pub(crate) fn start(sender: RequestSender) -> Self {
        let (messages, received) = mpsc::unbounded_channel();
        let progress = Arc::new(Mutex::new(Progress { step: 0, revision: Revision::from(0) }));
        let open = Arc::<AtomicUsize>::default();
        let mut task = Tasks::default();
        let (tokio, runtime) = (sender.tokio().clone(), sender.runtime().clone());
        let state = MultiplexerLoop::new(sender, received, open.clone(), progress.clone());
        let staleness = Arc::clone(&state.staleness);
        let (prompts, answered_prompt) = (state.prompts.clone(), state.answered_prompt.subscribe());
        task.spawn_on(state.run(), &tokio);
        let (range_bytes, ids) = (AtomicUsize::new(0), AtomicU64::new(0));
        Self {
            messages,
            open,
            range_bytes,
            ids,
            progress,
            prompts,
            answered_prompt,
            staleness,
            runtime,
            _task: task,
        }
    }

    /// Registers a watch with the task, which then fills `buffer` with changes, starting at the buffer's position.
    pub(super) fn open(&self, buffer: Arc<WatchBuffer>, plan: WatchPlan) -> Result<WatchId> {
        let bytes = plan.range.bytes();
        let are_many = self.open.fetch_add(1, Ordering::Relaxed) >= WATCHES_MAX;
        let are_long =
            self.range_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > range_bytes_max();
        if are_many || are_long {
            self.open.fetch_sub(1, Ordering::Relaxed);
            self.range_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(Error::new(Reason::TooManyRequests));
        }
        let id = WatchId(self.ids.fetch_add(1, Ordering::Relaxed));
        let message = Message::Open(id, buffer, plan);
        self.messages.send(message).map_err(|_| self.runtime.closed())?;
        Ok(id)
    }

    /// Takes the next revision's changes from a buffer. If that empties a full buffer, tells the task to refill it.
    pub(super) fn poll_take(
        &self,
        id: WatchId,
        buffer: &WatchBuffer,
        context: &Context<'_>,
    ) -> Poll<Result<Changes>> {
        // A watch must fail in a forked child process. But the check for a fork can cost a system call, so make it only
        // if `try_take` returns nothing. A child may therefore still receive changes that were buffered before the
        // fork, and gets the error after them.
        if let Some(changes) = buffer.try_take() {
            return Poll::Ready(Ok(changes));
        }
        if self.runtime.is_forked() {
            return Poll::Ready(Err(self.runtime.closed()));
        }
        let Poll::Ready(taken) = buffer.poll_take(context) else { return Poll::Pending };
        let (changes, resume) = taken?;
        if resume {
            // Sending fails only if the task has ended. The task has then already put an error into the buffer.
            let _ = self.messages.send(Message::Resume(id));
        }
        Poll::Ready(Ok(changes))
    }

    /// The first revision that the application has not received yet.
    pub(super) fn position(&self, buffer: &WatchBuffer) -> Revision {
        buffer.position(*lock(&self.progress))
    }

    /// Requests an immediate answer from the member. Returns the revision up to which `buffer` then has all changes.
    pub(super) async fn prompt(&self, buffer: &WatchBuffer) -> Result<Revision> {
        let (number, wakes) = self.prompts.add();
        if wakes {
            // Sending fails only if the task has ended. The wait below then fails too.
            let _ = self.messages.send(Message::Prompt);
        }
        let mut answered = self.answered_prompt.clone();
        let answered = answered.wait_for(|answered| *answered >= number).await.map(drop);
        answered.map_err(|_| self.runtime.closed())?;
        buffer.arrived(*lock(&self.progress))
    }

    /// Closes a watch, and subtracts `range_bytes`, the size of its range bounds, from the client's total.
    pub(super) fn close(&self, id: WatchId, range_bytes: usize) {
        if self.runtime.is_forked() {
            return;
        }
        self.range_bytes.fetch_sub(range_bytes, Ordering::Relaxed);
        let _ = self.messages.send(Message::Close(id));
    }
}
