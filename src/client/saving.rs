//! What a client does about the anchor of a group: write without waiting for it, and wait until it
//! has a write.

use super::Client;
use super::answers::unexpected;
use super::sender::request;
#[cfg(feature = "node")]
use crate::api::locate::Locate;
use crate::api::{Request, Response, WriteFlags};
use crate::error::{Error, ErrorKind, Reason, Result};
#[cfg(feature = "node")]
use crate::types::StoreTimeline;
use crate::types::{AnchorStatus, Revision};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// With less time than this, another request for a save would end before the store could answer.
const ATTEMPT_MIN: Duration = Duration::from_millis(300);

/// # Durability with an anchor
///
/// An [anchor](crate::_docs::anchor) is an external store in which the group saves its data. By
/// default a write returns only once it is saved there.
impl Client {
    /// Returns a client whose writes do not wait until the [anchor](crate::_docs::anchor) has saved
    /// them. They are as fast as in a group without an anchor, and still succeed while the anchor's
    /// store is unavailable.
    ///
    /// **If all replicas are lost, so are the unsaved writes of the last five seconds,** or all
    /// since the store became unavailable. Use it for data that is cheap to lose, such as a cache.
    /// Readers see them at once. The next write of any other client saves them too. They count towards the anchor's size.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// client.unsaved().put("last-seen/ann", "12:00").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn unsaved(&self) -> Self {
        self.flagged(|flags| flags.is_unsaved = true)
    }

    /// Returns a client that can still write when the anchor is full for other clients. The last
    /// sixteenth of the anchor's size is reserved for configurations, jobs and such clients, so
    /// keep their writes few and small.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// client.with_reserve().put("maintenance", "on").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_reserve(&self) -> Self {
        self.flagged(|flags| flags.may_use_reserve = true)
    }

    /// Undoes [`with_reserve`](Self::with_reserve), for writes whose number has no bound.
    pub(crate) fn without_reserve(&self) -> Self {
        self.flagged(|flags| flags.may_use_reserve = false)
    }

    /// Returns a client for the bookkeeping of recipes, which a recovery may lose. Neither an
    /// outage of the anchor's store nor a full anchor stops its writes.
    pub(crate) fn for_sessions(&self) -> Self {
        self.flagged(|flags| *flags = WriteFlags::OF_SESSION)
    }

    fn flagged(&self, change: impl FnOnce(&mut WriteFlags)) -> Self {
        Self::of(self.sender().flagged(change), Arc::clone(&self.shared.tasks))
    }

    /// Waits until the [anchor](crate::_docs::anchor) has saved the write with this revision and
    /// all earlier ones, so that they survive the loss of all replicas. A write already waits for
    /// that itself, unless it is [`unsaved`](Self::unsaved). In a group without an anchor, the
    /// request succeeds at once.
    ///
    /// # Errors
    ///
    /// [`Reason::NotSaved`] if the data is too large for the anchor or the store is unavailable,
    /// and [`Reason::GroupReplaced`]. No error undoes the write, so each [may have
    /// applied](crate::Error::may_have_applied).
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let revision = client.unsaved().put("migrations/17", "done").await?;
    /// client.saved(revision).await?;
    /// # Ok(()) }
    /// ```
    pub fn saved(&self, revision: Revision) -> Saved<'_> {
        Saved { client: self, revision, timeout: None }
    }

    /// Runs `writes`, and waits until they and all earlier writes in the group are
    /// [saved](Self::saved). With it, many [`unsaved`](Self::unsaved) writes in a row share one
    /// save. It takes the writes as an argument so that it can notice if a recovery of the group
    /// loses one of them.
    ///
    /// # Errors
    ///
    /// The error of `writes` or of the group, [`Reason::NotSaved`], or [`Reason::GroupReplaced`].
    ///
    /// # Cancel safety
    ///
    /// As for `writes`.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let fast = client.unsaved();
    /// let import = async {
    ///     for row in 0..1000 {
    ///         fast.put(format!("rows/{row}"), "").await?;
    ///     }
    ///     Ok::<_, quorate::Error>(())
    /// };
    /// client.saving(import).await?;
    /// # Ok(()) }
    /// ```
    pub async fn saving<T, E: From<Error>>(
        &self,
        writes: impl IntoFuture<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let before = self.txn().await?.revision;
        let result = writes.await?;
        self.save(before, None).await?;
        Ok(result)
    }

    /// For an edit that has nothing to write: waits as its write would have, until the anchor has
    /// the state that was read at `revision`. Returns `false` if a recovery has replaced that state.
    pub(crate) async fn is_read_saved(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> Result<bool> {
        let (_, flags, _) = self.sender().request_rules();
        if flags.is_unsaved {
            return Ok(true);
        }
        match self.save(revision, Some(timeout)).await {
            Err(error) if *error.reason() == Reason::GroupReplaced => Ok(false),
            saved => saved.map(|()| true),
        }
    }

    /// Waits until the anchor has all that the group of `revision` has committed.
    fn save(&self, revision: Revision, timeout: Option<Duration>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let began = Instant::now();
            let Err(error) = self.ask_anchor(Some(revision), timeout).await else { return Ok(()) };
            self.go_on_saving(error.unknown_outcome(), began, timeout).await
        })
    }

    /// If `error` says that the store was too slow for one attempt of a request, waits for the
    /// save during the rest of the request's timeout. Returns any other error as it is.
    fn go_on_saving(
        &self,
        error: Error,
        began: Instant,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Reason::NotSaved { revision, is_too_large: false, .. } = *error.reason() else {
                return Err(error);
            };
            let timeout = timeout.unwrap_or(self.sender().timeout());
            while let Some(left) =
                timeout.checked_sub(began.elapsed()).filter(|it| *it > ATTEMPT_MIN)
            {
                let request = Request::Anchor { save: Some(revision), forwarded: false };
                match self.sender().call(request, Some(left)).await {
                    Ok(_) => return Ok(()),
                    Err(it) if matches!(it.kind(), ErrorKind::NotSaved | ErrorKind::Conflict) => {
                        return Err(it.unknown_outcome());
                    }
                    Err(it) if it.is_retryable() => self.sleep(ATTEMPT_MIN / 2).await,
                    Err(_) => break,
                }
            }
            Err(error)
        })
    }

    /// Asks the leader to renew the anchor's record now.
    #[cfg(feature = "node")]
    pub(crate) async fn ask_for_renewal(&self) {
        _ = self.ask_anchor(Some(0.into()), Some(Duration::from_secs(1))).await;
    }

    /// The timeline on which this client's member reads its anchor, if it tells that.
    #[cfg(feature = "node")]
    pub(crate) async fn members_timeline(&self, own: StoreTimeline) -> Option<StoreTimeline> {
        let request = Request::Locate(Arc::new(Locate::of_timeline(own)));
        match self.sender().call_with_retry(request, Some(Duration::from_secs(2))).await {
            Ok(Response::Located(located)) => located.callee.anchor()?.timeline,
            _ => None,
        }
    }

    pub(crate) async fn ask_anchor(
        &self,
        save: Option<Revision>,
        timeout: Option<Duration>,
    ) -> Result<Option<AnchorStatus>> {
        let request = Request::Anchor { save, forwarded: false };
        match self.sender().call_with_retry(request, timeout).await? {
            Response::Anchor(status) => Ok(status.map(Arc::unwrap_or_clone)),
            other => Err(unexpected(&other)),
        }
    }
}

/// A request that waits until the anchor has saved a revision. Returned by [`Client::saved`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Saved<'a> {
    client: &'a Client,
    revision: Revision,
    timeout: Option<Duration>,
}
request!(Saved -> ());

impl Saved<'_> {
    async fn send(self) -> Result<()> {
        self.client.save(self.revision, self.timeout).await
    }
}
