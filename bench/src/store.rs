//! The operations that the workloads use, as traits that each side implements.
//!
//! Workloads are generic over [`Store`], so all sides run the same loops with the same keys and values. An adapter maps
//! each operation to the call that a user of that side would write, without additional layers.
//!
//! ```text
//! work ──▶ Store ─┬─ quorate::Client   in a member's process, or remote
//!                 └─ etcd              gRPC over tonic
//! ```

use bytes::Bytes;
use std::future::Future;
use std::time::Duration;

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// The consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fresh {
    Linearizable,
    Serializable,
}

/// A caller's access to a group. Clones are cheap, and share a connection if there is one.
pub(crate) trait Store: Clone + Send + Sync + 'static {
    type Watch: Watch;
    type Session: Session;

    fn put(&self, key: &Bytes, value: &Bytes) -> impl Future<Output = Result> + Send;

    /// Puts all `pairs` in one transaction, to fill a group quickly. At most 100.
    fn put_all(&self, pairs: Vec<(Bytes, Bytes)>) -> impl Future<Output = Result> + Send;

    /// A transaction with one comparison, which holds because `guard` exists, and two puts.
    fn txn(
        &self,
        guard: &Bytes,
        puts: [&Bytes; 2],
        value: &Bytes,
    ) -> impl Future<Output = Result> + Send;

    /// Reads an existing key, and returns the length of its value.
    fn get(&self, key: &Bytes, fresh: Fresh) -> impl Future<Output = Result<usize>> + Send;

    /// Reads all keys with a prefix and their values, linearizably, in the fastest way of this side: in one reply or in
    /// pages. Returns the number of keys.
    fn range(&self, prefix: &Bytes) -> impl Future<Output = Result<u64>> + Send;

    /// Counts the keys with a prefix without sending them, linearizably.
    fn count(&self, prefix: &Bytes) -> impl Future<Output = Result<u64>> + Send;

    /// Watches a prefix from now on. All changes after the return are delivered.
    fn watch(&self, prefix: &Bytes) -> impl Future<Output = Result<Self::Watch>> + Send;

    /// Grants a lease. The group chooses its id.
    fn grant(&self, ttl: Duration) -> impl Future<Output = Result<u64>> + Send;

    /// Puts a key that is attached to a lease.
    fn put_leased(
        &self,
        key: &Bytes,
        value: &Bytes,
        lease: u64,
    ) -> impl Future<Output = Result> + Send;

    /// Renews one lease. Concurrent calls should be as cheap as this side allows.
    fn keep_alive(&self, lease: u64) -> impl Future<Output = Result> + Send;

    /// Revokes a lease, which deletes its keys.
    fn revoke(&self, lease: u64) -> impl Future<Output = Result> + Send;

    /// Creates a lease that is renewed in the background, for locks and elections.
    fn session(&self, ttl: Duration) -> impl Future<Output = Result<Self::Session>> + Send;
}

/// A stream of changes. Dropping it cancels the watch.
pub(crate) trait Watch: Send + 'static {
    /// Waits for the next changes, at least one.
    fn next(&mut self) -> impl Future<Output = Result<Vec<Change>>> + Send;
}

/// A change that a watch has delivered.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) key: Bytes,
    /// `None` if the key was deleted.
    pub(crate) value: Option<Bytes>,
}

/// Takes locks and campaigns in elections.
pub(crate) trait Session: Send + Sync + 'static {
    type Held: Held;

    /// Waits for the lock.
    fn lock(&self, name: &str) -> impl Future<Output = Result<Self::Held>> + Send;

    /// Waits for the leadership. The leader publishes `value`.
    fn campaign(&self, name: &str, value: &str) -> impl Future<Output = Result<Self::Held>> + Send;

    /// Ends the session, and revokes its lease.
    fn close(self) -> impl Future<Output = Result> + Send;
}

/// A lock or a leadership.
pub(crate) trait Held: Send + 'static {
    /// Releases it, and waits until the group has confirmed that.
    fn release(self) -> impl Future<Output = Result> + Send;
}
