//! The time limit of a call of the store. It tells a slow store from one that hangs.
//!
//! One call can take many round trips: an adapter may have to connect, log in and find its table.
//! A call that is dropped loses all that, so one limit for all steps would end each attempt at the
//! same point. Each answer of the store wakes the call's future, which shows that a step has ended.
//!
//! A step that carries megabytes shows no progress until its end, so its limit grows with its size.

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
/// A call gets the time of one more step for this many bytes. With steps of 5 s, a saved state of
/// 8 MiB has 45 s, for which a link of 2 Mbit/s is enough.
pub(super) const STEP_BYTES: usize = 1 << 20;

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

/// Drops `call` when one of its steps has taken `limit`, and the time for up to `bytes` of data.
pub(super) async fn limit_steps<T>(
    mut call: AnchorFuture<'_, T>,
    limit: Duration,
    bytes: usize,
) -> io::Result<T> {
    // An adapter may give `usize::MAX` as its size.
    let transfer = limit.mul_f64(bytes.min(u32::MAX as usize) as f64 / STEP_BYTES as f64);
    let end = Instant::now() + limit * STEPS_MAX + transfer;
    let limit = limit + transfer;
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
