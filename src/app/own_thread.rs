//! Runs the steps of a service on a thread of their own.
//!
//! Work can block all threads of the application's runtime, whose timers and signals then stand
//! still. The limits of a stop have to hold all the same.

use crate::error::{Error, Reason, Result};
use crate::util::poison::IgnorePoison;
use futures::channel::oneshot;
use futures::future::{BoxFuture, select};
use futures::{FutureExt, TryFutureExt};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, ready};
use std::thread;
use tokio::runtime::Builder;

/// Completes when the future of [`on_own_thread`] has returned, or was dropped.
pub(super) type OwnerGone = futures::future::Shared<oneshot::Receiver<()>>;

type Steps = BoxFuture<'static, Result<()>>;

/// Drops the steps in the dropping thread, so that the service has ended after that drop.
struct StepsOwner {
    steps: Arc<Mutex<Option<Steps>>>,
    _alive: oneshot::Sender<()>,
}

impl Drop for StepsOwner {
    fn drop(&mut self) {
        let steps = self.steps.lock().ignore_poison().take();
        drop(steps);
    }
}

/// Starts `steps`, and returns the future of their result. Dropping that future drops the steps.
/// The thread then runs `afterwards`.
pub(super) fn on_own_thread(
    steps: Steps,
    afterwards: impl FnOnce(OwnerGone) -> BoxFuture<'static, ()> + Send + 'static,
) -> Result<Steps> {
    // A simulated process has one thread, and a clock of its own.
    if crate::util::world::is_simulated() {
        return Ok(steps);
    }
    let steps = Arc::new(Mutex::new(Some(steps)));
    let (alive, owner_gone) = oneshot::channel();
    let owner = StepsOwner { steps: Arc::clone(&steps), _alive: alive };
    let (ended, result) = oneshot::channel();
    let run = async move {
        let owner_gone = owner_gone.shared();
        let polls = poll_fn(|context| {
            let mut steps = steps.lock().ignore_poison();
            let Some(running) = &mut *steps else { return Poll::Pending };
            let result = ready!(running.poll_unpin(context));
            *steps = None;
            Poll::Ready(result)
        });
        select(pin!(polls.map(|result| ended.send(result))), owner_gone.clone()).await;
        afterwards(owner_gone).await;
    };
    // The runtime is made on its thread, because the drop of one panics inside another.
    let (started, start) = std::sync::mpsc::channel();
    let main = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            _ = started.send(Ok(()));
            runtime.block_on(run);
        }
        Err(error) => _ = started.send(Err(error)),
    };
    thread::Builder::new().name("quorate-app".to_owned()).spawn(main).map_err(no_thread)?;
    start.recv().unwrap_or(Ok(())).map_err(no_thread)?;
    Ok(Box::pin(async move {
        let _owner = owner;
        result.unwrap_or_else(|_| Err(Reason::Closed.into())).await
    }))
}

fn no_thread(cause: std::io::Error) -> Error {
    let detail = "the service cannot start its thread: raise the limits for threads and open files";
    Error::new(Reason::BadOption { detail: detail.to_owned() }).because(cause)
}
