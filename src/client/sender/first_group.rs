//! Lets the requests of a service wait for the first group of its process.
//!
//! A first start with an anchor takes a whole permit, which is longer than the default timeout.
//! The application already runs by then, because its configurations open without a group.

use super::{FirstGroup, RequestSender};
use crate::error::Result;
use futures::FutureExt;
use std::time::Duration;

impl RequestSender {
    pub(in crate::client) fn awaiting(&self, first_group: FirstGroup) -> Self {
        self.clone().with(|parts| parts.first_group = Some(first_group))
    }

    /// The wait for a request that begins now. `None` if the caller has set a `timeout`, or if the
    /// wait is over.
    pub(super) fn first_group(&self, timeout: Option<Duration>) -> Option<FirstGroup> {
        let first_group = self.0.first_group.as_ref()?;
        if timeout.is_some() || first_group.peek().is_some() || self.has_ended() {
            return None;
        }
        match first_group.clone().now_or_never() {
            Some(_) => None,
            None => Some(first_group.clone()),
        }
    }

    /// A request calls this before it sets its deadline.
    pub(crate) async fn await_first_group(&self, timeout: Option<Duration>) -> Result<()> {
        match self.first_group(timeout) {
            Some(first_group) => first_group.await,
            None => Ok(()),
        }
    }
}
