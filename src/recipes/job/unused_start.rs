//! A start whose work has not begun. A process gives such a start back if it shuts down, or
//! if the work has to wait for long.
//!
//! Invariant: the runner forgets the start before it calls the work, so no slot runs twice.

use super::state::StoredRun;
use crate::client::{Client, Codec};
use crate::error::Result;
use crate::types::{Compare, Op, Revision};
use std::time::Duration;

#[derive(Clone)]
pub(super) struct UnusedStart {
    /// `None` while the group has not answered the start.
    pub(super) revision: Option<Revision>,
    /// Holds only if the group has applied this start, and no later one.
    pub(super) is_newest: Compare,
    pub(super) record_key: String,
    pub(super) record: StoredRun,
}

impl UnusedStart {
    /// Takes the attempt back, so that another process runs the slot.
    pub(super) async fn give_back(mut self, client: &Client, limit: Duration) -> Result<()> {
        self.record.attempt = self.record.attempt.saturating_sub(1);
        let put = Op::put(&self.record_key, Codec::Json.encode(&self.record)?);
        client.for_sessions().txn().when(self.is_newest).then(put).timeout(limit).await.map(drop)
    }
}
