//! Lets background work spawn tasks and sleep on the client's runtime, and check whether the client still works.
//!
//! The application may await requests on any executor, may end the client's runtime, and may fork. `tokio::spawn` and
//! tokio's timers would then panic or hang, so recipes (locks, elections and the like) use these methods instead.

use super::Client;
use super::runtime::ForkSafe;
use super::sender::CallTarget;
use crate::error::{Error, Result};
use crate::util::erased::{Tasks, spawn_blocking};
use crate::util::poison::IgnorePoison;
use futures::FutureExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

/// A handle to a background task of [`Client::spawn`], which aborts the task when it is dropped. In a forked child,
/// dropping it does nothing.
///
/// ```
/// # fn f(client: quorate::Client) {
/// let task: quorate::client::Task = client.spawn(std::future::pending());
/// drop(task); // the runtime drops the future a moment later
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the task is aborted when this is dropped"]
pub struct Task {
    _owner: ForkSafe<Tasks>,
}

/// # Support for your own recipes
///
/// Only code that [implements a recipe](crate::_docs::recipes#write-your-own-recipe) needs most of
/// these methods.
impl Client {
    /// Logs a warning, unless this client or its node has logged `message` in the last minute.
    /// A recipe that retries without end calls this after each failure. Another thread writes the
    /// line, so a blocked subscriber does not block the caller.
    pub(crate) fn warn(&self, message: &'static str, detail: impl std::fmt::Display) {
        if self.ended().is_none() {
            self.sender().runtime().warnings().warn_in_background(message, &detail);
        }
    }

    /// Runs `work` on the tokio runtime of this client. The caller needs no runtime. If the client has
    /// [ended](Self::ended), `work` is dropped.
    ///
    /// The client of a node uses the node's runtime, so `work` must not block its thread: that would delay heartbeats.
    ///
    /// ```
    /// # fn f(client: quorate::Client) {
    /// let writer = client.clone();
    /// let task = client.spawn(async move { drop(writer.put("greeting", "hello").await) });
    /// # }
    /// ```
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Task {
        let mut tasks = Tasks::default();
        if !self.is_forked() {
            tasks.spawn_on(work, self.sender().tokio());
        }
        Task { _owner: ForkSafe::new(tasks) }
    }

    /// For a destructor: runs `work` to its end. A shutdown and `clear_up` wait for it.
    pub(crate) fn clean_up_in_background(&self, work: impl Future<Output = ()> + Send + 'static) {
        if self.is_forked() {
            return;
        }
        let counted = self.sender().runtime().count_cleanup();
        let mut tasks = Tasks::default();
        tasks.spawn_on(work.map(|()| drop(counted)), self.sender().tokio());
        tasks.detach_all();
    }

    /// Calls `work` on a thread for blocking work of this client's runtime, where it delays neither
    /// the renewal nor the loss of a session. In a [test group](crate::_docs::test_your_service),
    /// and if the runtime can get no thread at all, `work` runs on the calling thread. At most
    /// eight calls run at once, and further ones wait.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::Reason::Closed) if the client has [ended](Self::ended).
    ///
    /// # Panics
    ///
    /// If `work` panics.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after `work` has begun, `work` still runs to its end.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        if let Some(error) = self.ended() {
            return Err(error);
        }
        if crate::util::world::is_simulated() {
            return Ok(work());
        }
        let permit = self.sender().runtime().admit_blocking_call().await;
        let span = tracing::Span::current();
        let work = move || {
            let _permit = permit;
            // The work may be a callback of the application, whose log lines belong to the caller.
            let _subscriber =
                span.with_subscriber(|(_, own)| tracing::dispatcher::set_default(own));
            let _entered = span.entered();
            work()
        };
        // tokio panics if the system refuses a thread, and keeps the job queued. So both threads
        // can reach `work`, and the first one takes it.
        let shared = Arc::new(Mutex::new((Some(work), None)));
        let run_once = {
            let shared = Arc::clone(&shared);
            move || {
                let (work, output) = &mut *shared.lock().ignore_poison();
                if let Some(work) = work.take() {
                    *output = Some(catch_unwind(AssertUnwindSafe(work)));
                }
            }
        };
        let spawn = || {
            let _inside = self.sender().tokio().enter();
            spawn_blocking(run_once.clone())
        };
        match catch_unwind(AssertUnwindSafe(spawn)) {
            Ok(job) => drop(tokio::task::coop::unconstrained(job).await),
            Err(_) => run_once(),
        }
        let output = shared.lock().ignore_poison().1.take();
        let output = output.ok_or_else(|| self.sender().closed())?;
        Ok(output.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Sleeps for `duration`, or until the client has [ended](Self::ended). It works on any executor.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) {
    /// while client.get("go").await.is_err_and(|error| error.is_retryable()) {
    ///     client.sleep(std::time::Duration::from_secs(1)).await;
    /// }
    /// # }
    /// ```
    pub async fn sleep(&self, duration: Duration) {
        self.sender().sleep(duration).await;
    }

    /// The wall clock of this process, by which [jobs](crate::recipes::job) start. This is [`SystemTime::now`], except in a
    /// [test group](crate::_docs::test_your_service), which simulates the clock.
    ///
    /// ```
    /// # fn f(client: quorate::Client, run: quorate::recipes::JobRun) {
    /// let late = client.system_time().duration_since(run.slot());
    /// # }
    /// ```
    #[must_use]
    pub fn system_time(&self) -> SystemTime {
        crate::util::world::system_time()
    }

    /// Returns the error with which all requests fail if this client has ended for good: its node was shut down, its
    /// runtime has ended, or this process is a [forked child](Self::is_forked). Returns `None` until then, even while
    /// the group is unavailable.
    ///
    /// ```
    /// # fn f(client: quorate::Client) {
    /// if let Some(error) = client.ended() {
    ///     assert_eq!(error.kind(), quorate::ErrorKind::Closed);
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        self.sender().has_ended().then(|| self.sender().closed())
    }

    /// Whether this process is a fork of the client's original process. A destructor must then not take a lock that it
    /// shares with a [task](Self::spawn): a thread of the parent may have held that lock during the fork.
    ///
    /// ```
    /// # fn f(client: quorate::Client, shared: std::sync::Mutex<Vec<u8>>) {
    /// if !client.is_forked() {
    ///     shared.lock().unwrap().clear();
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn is_forked(&self) -> bool {
        self.sender().is_forked()
    }

    /// Whether `error`, returned by a read or a watch, is permanent, so that a background retry loop should stop.
    ///
    /// With a remote client, even most errors that are not [retryable](Error::is_retryable) can go away: a certificate
    /// may be renewed, or a failed member replaced. A member in this process does not recover from a failure.
    /// [`Compacted`](crate::ErrorKind::Compacted) is never final, because a new read uses a newer revision.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) {
    /// let error = client.get("").await.unwrap_err();
    /// assert!(client.is_final(&error));
    /// # }
    /// ```
    #[must_use]
    pub fn is_final(&self, error: &Error) -> bool {
        match self.sender().target() {
            CallTarget::Local => !error.is_retryable_after_reread(),
            CallTarget::Remote => error.is_final_on_every_member(),
        }
    }

    /// Whether the open watches of this client are [stale](super::Watch::is_stale): they may be missing changes. Use
    /// this if another task owns the `Watch`. The result has no meaning for a client without watches.
    ///
    /// ```
    /// # fn f(client: quorate::Client) {
    /// let status = if client.has_stale_watches() { 503 } else { 200 };
    /// # }
    /// ```
    #[must_use]
    pub fn has_stale_watches(&self) -> bool {
        let multiplexer = self.shared.tasks.multiplexer.get();
        self.sender().has_ended() || multiplexer.is_some_and(|it| it.staleness.is_stale())
    }
}

#[cfg(test)]
mod tests {
    use crate::client::fake::Fake;
    use futures::channel::oneshot;
    use futures::executor::block_on;
    use std::time::Duration;

    #[test]
    fn spawn_and_sleep_work_outside_tokio_and_sleep_returns_once_the_runtime_has_ended() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let client = runtime.block_on(async { Fake::new().remote_client() });
        let (running, dropped) = oneshot::channel::<()>();
        let task = client.spawn(async move {
            let _running = running;
            std::future::pending().await
        });
        block_on(client.sleep(Duration::from_millis(1)));
        drop(task);
        assert!(block_on(dropped).is_err() && client.ended().is_none());

        drop(runtime);
        block_on(client.sleep(Duration::MAX));
        assert!(client.is_final(&client.ended().unwrap()) && client.has_stale_watches());
    }
}
