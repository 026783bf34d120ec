//! Gets the request id of a write. The first write also registers the client with its group.

use super::RequestSender;
use super::retry::{ATTEMPT_MIN, ATTEMPT_PART};
use crate::api::{Applied, Command};
use crate::client::request_ids::RequestId;
use crate::error::{Reason, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

impl RequestSender {
    /// Waits for an id for a write; `None` if the group refuses to register this client.
    pub(super) fn request_id(
        &self,
        deadline: Instant,
        total: Duration,
    ) -> BoxFuture<'_, Result<Option<RequestId>>> {
        Box::pin(async move {
            let (ids, late) =
                (&self.0.writes.request_ids, Reason::DeadlinePassed { waited: total });
            let next =
                ids.next(&self.0.runtime, deadline, || self.without_request_ids().register());
            select_biased! {
                id = next.fuse() => id,
                () = self.sleep_until(deadline).fuse() => Err(match self.has_ended() {
                    true => self.closed(),
                    false => self.final_error(ids.last_error().unwrap_or(late.into()), total),
                }),
            }
        })
    }

    /// Returns a sender for the task that asks the group for a client id.
    ///
    /// The new sender gets its own `writes`: `self.0.writes` owns the task, so sharing it would create a reference cycle.
    fn without_request_ids(&self) -> Self {
        self.clone().with(|sender| sender.writes = Arc::default())
    }

    /// Asks the group for a client id. If the request is sent twice, the group gives two ids, and later forgets the
    /// unused one.
    fn register(self) -> BoxFuture<'static, Result<Applied>> {
        Box::pin(async move {
            let timeout = ATTEMPT_MIN * ATTEMPT_PART;
            let registered =
                self.propose_idempotent(Command::Register.into(), timeout, ATTEMPT_MIN).await;
            registered.map(|(applied, _)| applied)
        })
    }
}
