//! The runtime of openraft's tasks: tokio's, with two additions.
//!
//! - openraft's log messages reach the application's tracing subscriber only if the application enables them
//!   ([`quietly`]).
//! - The text of a panic is kept. openraft itself reports only that a task has panicked, or even only that a channel is
//!   closed.

use crate::logging::{Library, quietly};
use crate::util::poison::panic_text;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// The message of the first panic in the openraft tasks of one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Panic {
    text: Arc<OnceLock<String>>,
    happened: Arc<Notify>,
}

tokio::task_local! {
    /// Where the current task records a panic. Each task passes the value on to the tasks that it spawns.
    static PANIC: Panic;
}

impl Panic {
    /// Runs `start`, which starts openraft. A panic in any task that openraft spawns is recorded in `self`.
    pub(crate) async fn noted<T>(&self, start: BoxFuture<'_, T>) -> T {
        PANIC.scope(self.clone(), start).await
    }

    pub(crate) fn text(&self) -> Option<&str> {
        self.text.get().map(String::as_str)
    }

    /// Waits for a panic. openraft itself may notice it only with the next write.
    pub(crate) async fn happened(&self) {
        self.happened.notified().await;
    }
}

/// Wraps tokio's runtime for openraft. The tasks that it spawns record their panics and filter openraft's logging.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    #[inline(always)] // see `Tasks::spawn`
    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn_noted(Box::pin(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

fn spawn_noted<T: Send + 'static>(
    future: BoxFuture<'static, T>,
) -> <Runtime as AsyncRuntime>::JoinHandle<T> {
    let panic = PANIC.try_with(Panic::clone).unwrap_or_default();
    let noted = panic.clone();
    let task = async move {
        let ended = AssertUnwindSafe(future).catch_unwind().await;
        ended.unwrap_or_else(|payload| {
            let _ = panic.text.set(panic_text(&*payload));
            panic.happened.notify_one();
            resume_unwind(payload)
        })
    };
    TokioRuntime::spawn(quietly(Library::Openraft, PANIC.scope(noted, task)))
}
