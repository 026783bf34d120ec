//! Requests about the anchor of a group: wait until it has a write, and read its status.

use super::Client;
use super::answers::unexpected;
use super::sender::request;
use crate::api::{Request, Response};
use crate::error::{Reason, Result};
use crate::types::{AnchorStatus, Revision};
use std::sync::Arc;
use std::time::Duration;

impl Client {
    /// Waits until the write with this revision, and all earlier ones, outlive the loss of all
    /// replicas. That takes four calls of the store. In a group without an
    /// [anchor](crate::_docs::anchor), the request succeeds at once.
    ///
    /// # Errors
    ///
    /// [`Reason::TooLargeToSave`], [`Reason::GroupReplaced`], or a timeout during an outage of the
    /// store. No error undoes the write, so each [may have applied](crate::Error::may_have_applied).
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
            // A member before level 4 was asked for its status instead.
            Response::Status(_) => Ok(None),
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
    /// alarm [`NotSaved`](crate::Alarm::NotSaved).
    pub fn unless_too_large(mut self) -> Self {
        self.may_be_too_large = true;
        self
    }

    async fn send(self) -> Result<()> {
        match self.client.ask_anchor(Some(self.revision), self.timeout).await {
            Err(error) if self.may_be_too_large && *error.reason() == Reason::TooLargeToSave => {
                Ok(())
            }
            Err(error) => Err(error.unknown_outcome()),
            Ok(_) => Ok(()),
        }
    }
}
