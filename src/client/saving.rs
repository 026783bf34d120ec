//! Requests about the anchor of a group: wait until it has a write, and read its status.

use super::Client;
use super::answers::unexpected;
use super::sender::request;
use crate::api::{Request, Response};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{AnchorStatus, Revision};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// With less time than this, another request for a save would end before the store could answer.
const ATTEMPT_MIN: Duration = Duration::from_millis(300);

impl Client {
    /// Waits until the write with this revision, and all earlier ones, outlive the loss of all
    /// replicas. That takes up to four calls of the store. In a group without an
    /// [anchor](crate::_docs::anchor), the request succeeds at once.
    ///
    /// # Errors
    ///
    /// [`Reason::NotSaved`] if the data is too large for the anchor or the store is away, and
    /// [`Reason::GroupReplaced`]. No error undoes the write, so each
    /// [may have applied](crate::Error::may_have_applied).
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let revision = client.put("migrations/17", "done").await?;
    /// client.saved(revision).await?;
    /// # Ok(()) }
    /// ```
    pub fn saved(&self, revision: Revision) -> Saved<'_> {
        Saved { client: self, revision, may_be_too_large: false, timeout: None }
    }

    /// Runs `writes`, and waits until they and all earlier writes in the group are
    /// [saved](Self::saved). Use it for calls that return no revision, as those of counters and
    /// queues. The call begins before the writes, so that it notices a recovery that loses one.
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
    /// let number = client.saving(client.counter("invoices").add(1)).await?;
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
    pub(super) fn go_on_saving(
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

    /// The permit, the age of the backup and the latest loss. `None` without an anchor.
    ///
    /// # Errors
    ///
    /// If no leader answers, or the user lacks the permission to monitor.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn anchor_status(&self) -> Result<Option<AnchorStatus>> {
        self.ask_anchor(None, None).await
    }

    async fn ask_anchor(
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

/// The request of [`Client::saved`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Saved<'a> {
    client: &'a Client,
    revision: Revision,
    may_be_too_large: bool,
    timeout: Option<Duration>,
}
request!(Saved -> ());

impl Saved<'_> {
    /// Succeeds without saving if the data is too large for the anchor. The leader then has the
    /// alarm [`NotSaved`](crate::admin::Alarm::NotSaved).
    pub(crate) fn unless_too_large(mut self) -> Self {
        self.may_be_too_large = true;
        self
    }

    async fn send(self) -> Result<()> {
        let Err(error) = self.client.save(self.revision, self.timeout).await else { return Ok(()) };
        match error.reason() {
            Reason::NotSaved { is_too_large: true, .. } if self.may_be_too_large => Ok(()),
            _ => Err(error),
        }
    }
}
