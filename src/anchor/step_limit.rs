//! The time limit of a call of the store. It tells a slow store from one that hangs.
//!
//! One call can take many round trips: an adapter may have to connect, log in and find its table.
//! A call that is dropped loses all that, so one limit for all steps would end each attempt at the
//! same point. Each answer of the store wakes the call's future, which shows that a step has ended.

use super::store::AnchorFuture;
use futures::task::AtomicWaker;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A whole call may take as long as this many steps. An adapter's own timers also wake its future.
const STEPS_MAX: u32 = 12;

/// The waker of one call. Other futures of the same task do not use it.
#[derive(Default)]
struct CallWaker {
    has_stepped: AtomicBool,
    task: AtomicWaker,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.has_stepped.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

/// Drops `call` when one of its steps has taken `limit`.
pub(super) async fn limit_steps<T>(
    mut call: AnchorFuture<'_, T>,
    limit: Duration,
) -> io::Result<T> {
    let end = Instant::now() + limit * STEPS_MAX;
    let mut timer = pin!(sleep(limit));
    let steps = Arc::new(CallWaker::default());
    let waker = Waker::from(Arc::clone(&steps));
    let limited = poll_fn(|task| {
        steps.task.register(task.waker());
        if let Poll::Ready(answer) = call.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Poll::Ready(answer);
        }
        let now = Instant::now();
        if steps.has_stepped.swap(false, Ordering::SeqCst) && now < end {
            timer.as_mut().reset(end.min(now + limit));
        }
        timer.as_mut().poll(task).map(|()| Err(io::ErrorKind::TimedOut.into()))
    });
    limited.await
}
