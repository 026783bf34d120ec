//! [`Commit`]: the future of a write that can also tell its revision.

use crate::error::{DefaultsTo, Result, Work};
use crate::types::Revision;
use futures::FutureExt;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The future of an optimistic transaction, such as [`Client::transact`](crate::Client::transact)
/// or [`Map::update`](crate::Map::update). `E` is the error type of the application's closure, as
/// in [`Work`].
#[must_use = "nothing is written until this is awaited"]
pub struct Commit<F, E = !>(Work<F, E>);

impl<F, E> Commit<F, E> {
    pub(super) fn new(write: F) -> Self {
        Self(Work::new(write))
    }

    /// Also returns the revision of the write, for example for
    /// [`Mirror::wait_for`](crate::recipes::Mirror::wait_for). If the call has changed nothing,
    /// that is the revision at which it has read, or 0 for a transaction without reads. An `update`
    /// that leaves its entry unchanged returns the revision of that entry.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let visits = client.map::<u64>("visits/");
    /// let raise = visits.update("front", |count| Some(count.unwrap_or(0) + 1));
    /// let (count, revision) = raise.with_revision().await?;
    /// # Ok(()) }
    /// ```
    pub fn with_revision(self) -> Work<F, E> {
        self.0
    }
}

impl<T, F, E> Future for Commit<F, E>
where
    F: Future<Output = Result<(T, Revision)>> + DefaultsTo<E>,
{
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T>> {
        self.0.poll_unpin(context).map_ok(|(result, _)| result)
    }
}

impl<F, E> fmt::Debug for Commit<F, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Commit").finish_non_exhaustive()
    }
}
