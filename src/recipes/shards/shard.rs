//! One shard that this process owns, as its work sees it.

use super::keys::shard_of;
use crate::error::Result;
use crate::recipes::support::guard::guard_methods;
use crate::recipes::support::session_key::SessionKey;
use crate::types::{Compare, FencingToken};
use futures::future::select;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::watch;

/// A shard that this process owns. The work of [`Shards::own`](super::Shards::own) gets it.
///
/// It counts as [lost](Self::lost) once that work has ended, also for tasks that the work has spawned.
#[derive(Debug)]
pub struct Shard {
    pub(super) key: SessionKey,
    index: u32,
    count: u32,
    is_stop_requested: watch::Sender<bool>,
}

/// Gives the shard up when it is dropped, even if tasks of the application still have the [`Shard`].
pub(super) struct ClaimedShard(pub(super) Arc<Shard>);

impl Shard {
    pub(super) fn new(key: SessionKey, index: u32, count: u32) -> Self {
        Self { key, index, count, is_stop_requested: watch::Sender::new(false) }
    }

    /// The number of the shard, from 0.
    #[must_use]
    pub fn index(&self) -> u32 {
        self.index
    }

    /// Whether `key` [belongs to](shard_of) this shard.
    #[must_use]
    pub fn contains(&self, key: impl AsRef<[u8]>) -> bool {
        shard_of(key, self.count) == self.index
    }

    /// The fencing token. It is larger than that of every earlier owner of this shard. The tokens of different shards
    /// have no order, so a resource has to keep the largest one for each shard.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.key.token()
    }

    /// Whether the work should return, because the shard is to move or is lost.
    #[must_use]
    pub fn is_stop_requested(&self) -> bool {
        *self.is_stop_requested.borrow() || !self.key.is_held()
    }

    /// Completes when the work [should return](Self::is_stop_requested).
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn stop_requested(&self) {
        select(pin!(self.move_requested()), pin!(self.lost())).await;
    }

    pub(super) async fn move_requested(&self) {
        _ = self.is_stop_requested.subscribe().wait_for(|it| *it).await;
    }

    pub(super) fn request_stop(&self) {
        self.is_stop_requested.send_replace(true);
    }

    guard_methods!("the shard");
}

impl Drop for ClaimedShard {
    fn drop(&mut self) {
        self.0.key.give_up();
    }
}
