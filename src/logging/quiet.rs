//! Keeps the records of openraft and tarpc out of the application's log.
//!
//! ```text
//! application's subscriber ◀── quorate's records
//!         ▲ only if it asks for the records of the library
//!         └──────────── openraft, tarpc: polled by `quietly`
//!                          └─ calls back into quorate (storage, network): polled by `audible`
//! ```
//!
//! tracing has one current subscriber for each thread. [`quietly`] polls a future of such a library with a subscriber
//! that discards everything, and restores the application's subscriber when the poll ends. The application's default
//! subscriber and its levels are not changed.
//!
//! Invariants
//! - If the application has no subscriber, this module sets none either. Such an application may get its records
//!   through the `log` crate, and tracing stops forwarding to `log` once any subscriber is set.
//! - Each poll decides anew whether to discard records, so a subscriber that is installed or reloaded later takes
//!   effect.
//! - This module queries the application's filter only after it has registered [`SILENCE`], the discarding subscriber.
//!   [`Library::is_wanted`] explains why.

use futures::future::BoxFuture;
use std::cell::RefCell;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use tracing::dispatcher::{self, DefaultGuard, Dispatch};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Event, Level, Metadata, Subscriber, event_enabled};

/// A dependency whose log records are discarded by default, because most applications do not want them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Library {
    Openraft,
    Tarpc,
}

impl Library {
    /// Whether the application's subscriber enables TRACE for the library, or singles it out for
    /// DEBUG. A service that sets DEBUG for everything would get thousands of records a second.
    fn is_wanted(self) -> bool {
        // Register `SILENCE` first, or the `event_enabled!` query below could make the application lose a record:
        // - A layer with its own filter (`tracing_subscriber::Layer::with_filter`) remembers a "no" that it gave to the
        //   query. It then drops the next record, unless the filter runs again for that record.
        // - tracing does not run the filter for a callsite that all registered subscribers always enable.
        // - `SILENCE` enables no callsite. So once it is registered, the filter runs for every record.
        LazyLock::force(&SILENCE);
        let (has_debug, has_trace) = match self {
            Self::Openraft => (
                event_enabled!(target: "openraft", Level::DEBUG),
                event_enabled!(target: "openraft", Level::TRACE),
            ),
            Self::Tarpc => (
                event_enabled!(target: "tarpc", Level::DEBUG),
                event_enabled!(target: "tarpc", Level::TRACE),
            ),
        };
        has_trace || (has_debug && !event_enabled!(target: "any_other_crate", Level::DEBUG))
    }
}

/// Discards all records.
struct Silence;

impl Subscriber for Silence {
    /// Returns `never`, so that callsites which the application has filtered out stay cheap. tracing disables a
    /// callsite only if all subscribers return `never`. Otherwise it asks the current subscriber about each record.
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::never()
    }

    /// Returns `OFF`, so that this subscriber does not raise the global maximum level. tracing sets that level to the
    /// most verbose hint of all subscribers.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, _: &Event<'_>) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// The subscriber that discards everything.
///
/// Do not use `Dispatch::none()` instead: it could disable the application's callsites. tracing does not register that
/// dispatcher, and so would assume that the process has only one subscriber. With one subscriber, tracing asks the
/// thread's current subscriber whether a new callsite is enabled, and caches the answer for the whole process. So a
/// callsite that is first reached under `Dispatch::none()` would stay disabled for ever.
static SILENCE: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Silence));

thread_local! {
    /// The application's subscriber, while this thread uses [`SILENCE`].
    static APPLICATION: RefCell<Option<Dispatch>> = const { RefCell::new(None) };
}

/// A guard that replaces the subscriber of this thread. Dropping the guard restores the previous subscriber.
struct Scope {
    application: Option<Dispatch>,
    _default: DefaultGuard,
}

impl Scope {
    fn new(application: Option<Dispatch>, default: &Dispatch) -> Self {
        let application = APPLICATION.try_with(|it| it.replace(application)).ok().flatten();
        Self { application, _default: dispatcher::set_default(default) }
    }

    fn silent(library: Library) -> Option<Self> {
        if LevelFilter::current() == LevelFilter::OFF || library.is_wanted() {
            return None;
        }
        let application = dispatcher::get_default(Dispatch::clone);
        let takes_nothing = application.is::<NoSubscriber>() || application.is::<Silence>();
        (!takes_nothing).then(|| Self::new(Some(application), &SILENCE))
    }

    fn audible() -> Option<Self> {
        let application = APPLICATION.try_with(|it| it.borrow().clone()).ok().flatten()?;
        Some(Self::new(None, &application))
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        let application = self.application.take();
        drop(APPLICATION.try_with(|it| it.replace(application)));
    }
}

/// Runs `work` and discards its log records, unless the application asks for those of `library`.
pub(crate) fn quiet<T>(library: Library, work: impl FnOnce() -> T) -> T {
    let _scope = Scope::silent(library);
    work()
}

/// Polls a future of `library` and discards its log records, unless the application asks for those of `library`.
#[inline(always)] // see `Tasks::spawn`
pub(crate) fn quietly<'a, T>(
    library: Library,
    future: impl Future<Output = T> + Send + 'a,
) -> ScopedFuture<'a, T> {
    ScopedFuture { silenced: Some(library), future: Box::pin(future) }
}

/// Polls `future` with the application's subscriber restored. Use it where openraft or tarpc calls back into quorate,
/// so that quorate's records reach the application's log.
#[inline(always)]
pub(crate) fn audible<'a, T>(future: impl Future<Output = T> + Send + 'a) -> ScopedFuture<'a, T> {
    ScopedFuture { silenced: None, future: Box::pin(future) }
}

/// The future of [`quietly`] and [`audible`]. It is boxed, because the futures of these libraries are large.
#[must_use = "a future does nothing unless it is polled"]
pub(crate) struct ScopedFuture<'a, T> {
    silenced: Option<Library>,
    future: BoxFuture<'a, T>,
}

impl<T> Future for ScopedFuture<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let _scope = self.silenced.map_or_else(Scope::audible, Scope::silent);
        self.future.as_mut().poll(cx)
    }
}
