//! The error type of *work*: the application's closure or future, passed to a call such as `Election::run_as_leader`.
//!
//! Applications write such work in two ways, and both have to compile without a type annotation:
//!
//! ```text
//! async |_| run_jobs().await                   the error type is that of `run_jobs`
//! async |_| { run_jobs().await?; Ok(()) }      nothing in the closure determines the error type
//! ```
//!
//! With a fixed error type the first form would not compile, and with a plain type parameter the second form would not.
//! So the error type is a parameter with a default, which [`Work`] supplies.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The future of a call that runs the application's own code (its *work*), which can fail with `E`.
///
/// `E` is any `'static` type that converts into `Box<dyn Error + Send + Sync>`, as `std::io::Error`, `anyhow::Error` and
/// `String` do. If the compiler cannot infer `E`, it defaults to [`WorkError`](crate::WorkError), so `?` accepts all of
/// these errors.
///
/// If the work fails with an [`Error`](crate::Error) of this crate, the call returns that error. Any other error becomes
/// the [`source`](std::error::Error::source) of an error with [`WorkFailed`](crate::Reason::WorkFailed). It keeps its type,
/// also inside an `anyhow::Error`: [`downcast`](crate::Error::downcast), [`downcast_ref`](crate::Error::downcast_ref) and
/// [`into_anyhow`](crate::Error::into_anyhow) give it back.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// use std::num::ParseIntError;
///
/// let error = session.try_run(async { "seven".parse::<u8>() }).await.unwrap_err();
/// assert_eq!(*error.reason(), quorate::Reason::WorkFailed);
/// assert!(error.downcast::<ParseIntError>().is_ok());
/// # Ok(()) }
/// ```
#[must_use = "the work does not run until this is awaited"]
pub struct Work<F, E> {
    future: Pin<Box<F>>,
    _error: PhantomData<fn() -> E>,
}

/// A marker trait that gives the error type of a [`Work`] a default. Every type implements it. [`Work::new`] has an
/// example.
///
/// A call returns an `F` that is declared as `impl DefaultsTo<WorkError>`, and awaiting it requires
/// `F: DefaultsTo<E>`. If `E` is still unknown then, the compiler uses the declared bound, so `E` becomes `WorkError`.
pub trait DefaultsTo<E> {}

impl<T, E> DefaultsTo<E> for T {}

impl<F, E> Work<F, E> {
    /// Wraps a future that runs the application's work. Use it to write your own function like `Session::try_run`.
    ///
    /// ```
    /// use quorate::{DefaultsTo, Error, Result, Session, Work, WorkError};
    ///
    /// fn try_run<T, E: Into<WorkError>>(
    ///     session: &Session,
    ///     work: impl Future<Output = Result<T, E>>,
    /// ) -> Work<impl Future<Output = Result<T>> + DefaultsTo<WorkError>, E> {
    ///     Work::new(async { session.run(work).await?.map_err(Error::of_work) })
    /// }
    /// ```
    pub fn new(future: F) -> Self {
        Self { future: Box::pin(future), _error: PhantomData }
    }
}

impl<F: Future + DefaultsTo<E>, E> Future for Work<F, E> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.future.as_mut().poll(context)
    }
}

impl<F, E> fmt::Debug for Work<F, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work").finish_non_exhaustive()
    }
}
