//! The locks of a service: work under a lock, and guards for code that manages a lock itself.

use super::handle::{App, stop_error};
use crate::client::Session;
use crate::error::{DefaultsTo, Error, Reason, Result, WorkError, with_causes};
use crate::recipes::LockGuard;
use crate::recipes::config::is_in_work;
use crate::recipes::lock::{LentGuard, is_under_lock, refuse_own_lock};
use crate::util::backoff::Backoff;
use crate::util::erased::Tasks;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tracing::instrument::WithSubscriber;
use tracing::{Instrument, Span};

/// A future that runs work under a distributed lock. Made by [`App::with_lock`].
#[must_use = "the work does not run until this is awaited"]
pub struct WithLock<F, E> {
    app: App,
    name: String,
    timeout: Option<Duration>,
    work: F,
    _error: PhantomData<fn() -> E>,
}

/// # Locks
impl App {
    /// Waits for the lock with this name, runs `work`, and releases the lock. The work gets the
    /// guard, for its [token](LockGuard::token), and may fail with [any error](crate::Work).
    ///
    /// ```
    /// # async fn pay(_: u64, _: quorate::FencingToken) -> std::io::Result<()> { Ok(()) }
    /// # async fn f(app: quorate::App, customer: u64) -> quorate::Result<()> {
    /// app.with_lock(format!("customer/{customer}"), async move |lock| {
    ///     pay(customer, lock.token()).await?;
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    ///
    /// - The wait has the [timeout](WithLock::timeout) of the client. The work has none.
    /// - If the lock is lost, the work is dropped at its current `await`.
    /// - Work that ends while it holds the lock returns its result, whatever becomes of the release.
    ///   The call waits at most half a second for that, so in a healthy group the lock is free when
    ///   the call returns. A slower release goes on in the background.
    /// - The work runs in the caller's tracing span. It need not see the caller's task-local values.
    /// - A [stop](Self::stop) of the service waits for the work, by default for 15 s.
    ///
    /// # Errors
    ///
    /// Once the work has begun, each error [says so](Error::may_have_applied). After any other
    /// error, the work has not run and never will.
    ///
    /// - The error of `work`, which [`Error::downcast`] gives back.
    /// - [`SessionLost`](Reason::SessionLost) if the lock was lost.
    /// - [`DeadlinePassed`](Reason::DeadlinePassed) if the wait ends without the lock.
    /// - [`BadOption`](Reason::BadOption) if the caller itself is work under this lock.
    /// - [`Closed`](Reason::Closed) if the service has stopped, and those of [`lock`](Self::lock).
    ///
    /// # Panics
    ///
    /// If `work` panics, after the lock is given up.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future during the wait withdraws from the queue. Work that has begun runs in a
    /// task of its own, and goes on, so that a client that hangs up on a request handler does not
    /// interrupt it. The exception is a call from the work of an election's leader, a shard, a job
    /// or another `with_lock`: the inner work is then dropped with the outer work.
    pub fn with_lock<T, F, E>(
        &self,
        name: impl AsRef<str>,
        work: impl FnOnce(Arc<LockGuard>) -> F + Send + 'static,
    ) -> WithLock<
        impl FnOnce(Arc<LockGuard>) -> BoxFuture<'static, Result<T>>
        + DefaultsTo<WorkError>
        + Send
        + 'static,
        E,
    >
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        E: Into<WorkError>,
    {
        WithLock {
            app: self.clone(),
            name: name.as_ref().to_owned(),
            timeout: None,
            work: move |lock| async move { work(lock).await.map_err(Error::of_work) }.boxed(),
            _error: PhantomData,
        }
    }

    /// Waits for the lock with this name without a time limit, also through an outage of the group.
    /// Code that has the guard is not interrupted when the lock is lost, unless it is inside
    /// [`LockGuard::run`]. [`with_lock`](Self::with_lock) both limits the wait and interrupts the
    /// work.
    ///
    /// # Errors
    ///
    /// As for [`session`](Self::session), and the error of the group if it refuses the lock.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws from the queue.
    pub async fn lock(&self, name: impl AsRef<str>) -> Result<LockGuard> {
        self.wait_for_lock(name.as_ref()).await
    }

    /// Takes the lock with this name, unless another contender holds it or waits for it. In an
    /// outage it waits for a session, and fails if that is lost.
    ///
    /// # Errors
    ///
    /// As for [`lock`](Self::lock).
    ///
    /// # Cancel safety
    ///
    /// As for `lock`.
    pub async fn try_lock(&self, name: impl AsRef<str>) -> Result<Option<LockGuard>> {
        self.session().await?.try_lock_as(name, self.address()).await
    }

    fn wait_for_lock<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<LockGuard>> {
        let lock =
            move |session: Session| async move { session.lock_as(name, self.address()).await };
        Box::pin(self.in_any_session(lock))
    }

    /// Like `try_lock`, but goes on after a lost session, and fails if the lock is held.
    fn take_free_lock<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<LockGuard>> {
        Box::pin(async move {
            let take = |session: Session| async move {
                refuse_own_lock(&session, name)?;
                session.try_lock_as(name, self.address()).await
            };
            self.in_any_session(take).await?.ok_or_else(|| {
                let text = format!("the lock {name:?} is held: see `quorate locks`");
                Error::new(Reason::DeadlinePassed { waited: Duration::ZERO }).worded(text)
            })
        })
    }

    /// Repeats `attempt` through outages, with a new session after each loss.
    async fn in_any_session<T, F>(&self, attempt: impl Fn(Session) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut pauses = Backoff::outage();
        loop {
            match attempt(self.session().await?).await {
                Err(error) if error.is_retryable() || *error.reason() == Reason::SessionLost => {}
                answered => return answered,
            }
            self.client().sleep(pauses.next()).await;
        }
    }

    fn lock_within<'a>(
        &'a self,
        name: &'a str,
        timeout: Option<Duration>,
    ) -> BoxFuture<'a, Result<LockGuard>> {
        Box::pin(async move {
            let sender = self.client().sender();
            // A first start with an anchor takes longer than the default timeout.
            sender.await_first_group(timeout).await?;
            let (locking, waited) = match timeout {
                // No group answers in no time, so zero can only be meant for the other holders.
                Some(Duration::ZERO) => (self.take_free_lock(name), self.default_timeout()),
                Some(timeout) => (self.wait_for_lock(name), timeout),
                None => (self.wait_for_lock(name), self.default_timeout()),
            };
            select_biased! {
                locked = locking.fuse() => return locked,
                () = self.client().sleep(waited).fuse() => {}
            }
            if let Some(error) = self.client().ended() {
                return Err(error);
            }
            let cause = if self.live_session().is_none() || timeout == Some(Duration::ZERO) {
                "the group is unavailable: see `quorate health`"
            } else {
                "it is held, or the time is too short: see `quorate locks`, or raise `timeout`"
            };
            let text = format!("the lock {name:?} is not taken after {waited:?}, because {cause}");
            Err(Error::new(Reason::DeadlinePassed { waited }).worded(text))
        })
    }

    /// The client of the participant has the timeout that the application has chosen.
    fn default_timeout(&self) -> Duration {
        let chosen = self.look(|participant| participant.client().sender().timeout());
        chosen.unwrap_or_else(|| self.client().sender().timeout())
    }

    /// Runs `work` in a task of its own, in the caller's span.
    fn spawn_in_span(&self, mut work: BoxFuture<'static, ()>) {
        let span = Span::current();
        // The span means something only to its own subscriber, which need not be the global one.
        if let Some(subscriber) = Span::with_subscriber(&span, |(_, own)| own.clone()) {
            // The block also closes the span under that subscriber.
            work = async move { work.instrument(span).await }.with_subscriber(subscriber).boxed();
        }
        let mut task = Tasks::default();
        task.spawn_boxed(work, Some(&self.0.runtime));
        task.detach_all();
    }
}

/// Runs `work`, stores how it has ended in `ended`, and then releases the lock. So the caller has the
/// result even if it drops this future during the release.
async fn run_and_release<T>(
    lock: LockGuard,
    name: String,
    work: impl FnOnce(Arc<LockGuard>) -> BoxFuture<'static, Result<T>>,
    ended: &mut Option<std::thread::Result<Result<T>>>,
) {
    let lent = LentGuard::new(lock);
    *ended = Some(AssertUnwindSafe(lent.run(name, work)).catch_unwind().await);
    lent.release().await;
}

/// Like [`run_and_release`], in a task that ends only with the service. The stop waits for it.
fn run_in_task<T: Send + 'static>(
    app: &App,
    lock: LockGuard,
    name: String,
    work: impl FnOnce(Arc<LockGuard>) -> BoxFuture<'static, Result<T>> + Send + 'static,
) -> oneshot::Receiver<std::thread::Result<Result<T>>> {
    let (sender, result) = oneshot::channel();
    let client = app.client().clone();
    let mut is_over = app.0.locked_work.subscribe();
    app.spawn_in_span(Box::pin(async move {
        let mut ended = None;
        select_biased! {
            () = is_over.wait_for(|is_over| *is_over).map(drop) => {}
            () = run_and_release(lock, name.clone(), work, &mut ended).fuse() => {}
        }
        if let Some(Err(Ok(Err(error)))) = ended.map(|ended| sender.send(ended)) {
            let detail = format_args!("{name:?}: {}", with_causes(&error));
            client.warn("work under a lock has failed after its caller has gone", detail);
        }
    }));
    result
}

impl<F, E> WithLock<F, E> {
    /// Sets how long to wait for the lock. The default is the timeout of the client, which is ten
    /// seconds unless you set it. `Duration::MAX` waits without a limit.
    ///
    /// `Duration::ZERO` takes the lock if no other contender holds it or waits for it, and fails
    /// otherwise. The group then has the timeout of the client to answer. Any other time includes
    /// the group's answer.
    pub fn timeout(mut self, wait: Duration) -> Self {
        self.timeout = Some(wait);
        self
    }
}

impl<T, F, E> IntoFuture for WithLock<F, E>
where
    T: Send + 'static,
    F: FnOnce(Arc<LockGuard>) -> BoxFuture<'static, Result<T>> + DefaultsTo<E> + Send + 'static,
{
    type Output = Result<T>;
    type IntoFuture = BoxFuture<'static, Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { app, name, timeout, work, .. } = self;
        Box::pin(async move {
            let lock = app.lock_within(&name, timeout).await?;
            let mut ended = None;
            // In a task of its own, the work would outlast the loss of the outer lock or work.
            if is_under_lock() || is_in_work() {
                run_and_release(lock, name, work, &mut ended).await;
            } else {
                ended = run_in_task(&app, lock, name, work).await.ok();
            }
            // Only the stop of the service drops the work without a result.
            let ended = ended.ok_or_else(|| stop_error().unknown_outcome())?;
            ended.unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}

impl<F, E> fmt::Debug for WithLock<F, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WithLock").field("name", &self.name).finish_non_exhaustive()
    }
}
