//! What the library needs from the external store behind an anchor: reads that bypass every cache,
//! and a durable compare-and-swap. The protection against split brain rests on these two.

use crate::types::StoreTimeline;
use std::pin::Pin;
use std::sync::Arc;
use std::{fmt, io};

/// The boxed future that the methods of an [`Anchor`] return.
pub type AnchorFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// The type of a function that opens an anchor from its address and the name of a group, without
/// contacting the store.
/// `quorate_anchors::open` is such a function.
pub type OpenAnchor = fn(&str, &str) -> io::Result<Arc<dyn Anchor>>;

/// An adapter for an external store with an atomic compare-and-swap, in which a group keeps its
/// anchor. Test an implementation with `quorate_anchors::check`.
///
/// The futures run on a tokio runtime of the replica, and must not block.
///
/// The replica drops a future that takes too long. Its time limit applies to each round trip, and
/// starts again whenever the future is woken. The limit is a sixth of the permit (the group's
/// lease), and a whole call may take twelve times as long. With the default permit of 30 s, that is
/// 5 s for each round trip and 60 s for the call. Both get another 5 s for each MiB that the call
/// writes, or that it may read by [`backup_bytes_max`](Self::backup_bytes_max) or
/// [`changes_bytes_max`](Self::changes_bytes_max). Other calls go on meanwhile, and should not have
/// to wait for a large one.
///
/// A longer permit does not always give more time. If the previous call took less than a second, a
/// late answer is probably lost, so the replica may keep to the limit of 5 s. With a permit of
/// 120 s, a round trip therefore has either 20 s or 5 s.
///
/// The errors are logged, so they must contain no password. An error of the kind
/// `PermissionDenied`, `InvalidInput` or `InvalidData` ends a replica that has not been ready yet.
/// All other errors count as an outage.
pub trait Anchor: Send + Sync + 'static {
    /// Reads an object, never from a cache. `None` means that the object certainly does not exist.
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>>;

    /// Writes an object durably if it has the version `old`, or if it is missing and `old` is
    /// `None`. A call that fails may have written the object. After a failed write of the record,
    /// the library reads the record through the same adapter. If it finds its write there, it takes
    /// that write as durable.
    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome>;

    /// Reads only the version of an object, as [`read`](Self::read) would return it. The Raft
    /// leader asks for that of the saved state at least three times in a permit, to notice if the
    /// store has lost it. By default this reads the whole object.
    fn read_version(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<String>> {
        Box::pin(async move { Ok(self.read(slot).await?.map(|object| object.version)) })
    }

    /// The largest amount of data that the store can keep, in bytes. The saved state can have up
    /// to 4 KiB more.
    fn backup_bytes_max(&self) -> usize {
        crate::types::limits::ANCHOR_BYTES_MAX
    }

    /// How many bytes of changes the store keeps beside the saved state. Each change counts as at
    /// least 512 bytes. With 0, which is the default, the Raft leader writes the whole saved state
    /// for each save. Otherwise it calls [`append`](Self::append), and the adapter has to implement
    /// that, [`read_changes`](Self::read_changes) and [`interrupt`](Self::interrupt).
    fn changes_bytes_max(&self) -> usize {
        0
    }

    /// Swaps the record of the version `old` for `record`, and stores `change` under its `number`,
    /// in one atomic and durable step. If the call is refused, it has changed nothing.
    ///
    /// The numbers count up from 0. The number 0 also drops all other changes, in the same step.
    fn append(
        &self,
        old: String,
        record: Vec<u8>,
        number: u32,
        change: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        _ = (old, record, number, change);
        let text = "the adapter has a limit for changes, but does not implement Anchor::append";
        Box::pin(async move { Err(io::Error::new(io::ErrorKind::InvalidInput, text)) })
    }

    /// Reads all changes as of one moment, in any order, and never from a cache. Empty ones may be
    /// left out.
    fn read_changes(&self) -> AnchorFuture<'_, Vec<Vec<u8>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// How many changes are not empty. The Raft leader asks at least three times in a permit, to
    /// notice a lost one. By default this reads them all.
    fn count_changes(&self) -> AnchorFuture<'_, usize> {
        Box::pin(async {
            Ok(self.read_changes().await?.iter().filter(|change| !change.is_empty()).count())
        })
    }

    /// Gives the record a new version, whichever it has, and returns it with its unchanged bytes.
    ///
    /// Each append changes the record's version. While the Raft leader appends all the time,
    /// another process could never swap the record, because the version would change between its
    /// read and its swap. This call makes the leader's next append fail, and the leader then pauses
    /// for that swap.
    fn interrupt(&self) -> AnchorFuture<'_, Option<StoredObject>> {
        self.read(AnchorSlot::Record)
    }

    /// The timeline on which the record had this `version`, for a store whose failover can lose
    /// writes. The version then has to include the timeline, so that a [`swap`](Self::swap) fails
    /// on another one. With `None`, such a failover can cause split brain.
    fn timeline(&self, version: &str) -> Option<StoreTimeline> {
        _ = version;
        None
    }

    /// Tells the adapter that the anchor is encrypted. The library calls this before its first
    /// write, if it has a key for the anchor. A saved state or a change in a new anchor then begins
    /// with one of [`SEALED_PREFIXES`](super::SEALED_PREFIXES), or is empty. If the adapter makes
    /// the store refuse all other bytes, it need not hide these objects from the store's readers.
    fn expect_sealed(&self) {}

    /// Tells an operator where an object is, such as "the Lease billing-anchor".
    fn object_name(&self, slot: AnchorSlot) -> String {
        format!("the store's object {slot:?}")
    }
}

/// The name of one of an anchor's two objects: the record or the saved state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AnchorSlot {
    /// A short JSON text, which the Raft leader writes at least six times in a permit.
    Record,
    /// The saved state: up to [`Anchor::backup_bytes_max`] of data, and a header. It has all values
    /// and the hashes of passwords, which are encrypted unless the group has chosen plain text.
    Backup,
}

/// An object of an anchor with its version, as [`Anchor::read`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    /// The bytes of the latest swap.
    pub bytes: Vec<u8>,
    /// Changes with the bytes. No version is used again, not even after a deletion.
    pub version: String,
}

/// The result of a compare-and-swap by [`Anchor::swap`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SwapOutcome {
    /// The object is written. The value is the version that this very write has made, if the store
    /// returns it. The Raft leader can then make its next save without reading the saved state
    /// first. Do not look the version up in a second call, which could find that of another writer.
    Written(Option<String>),
    /// The object did not have the expected version, and is unchanged.
    Refused,
}

impl SwapOutcome {
    /// Whether the object is written.
    #[must_use]
    pub fn is_written(&self) -> bool {
        matches!(self, Self::Written(_))
    }
}

impl<A: Anchor + ?Sized> Anchor for Arc<A> {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        (**self).read(slot)
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        (**self).swap(slot, old, new)
    }

    fn read_version(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<String>> {
        (**self).read_version(slot)
    }

    fn backup_bytes_max(&self) -> usize {
        (**self).backup_bytes_max()
    }

    fn changes_bytes_max(&self) -> usize {
        (**self).changes_bytes_max()
    }

    fn append(
        &self,
        old: String,
        record: Vec<u8>,
        number: u32,
        change: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        (**self).append(old, record, number, change)
    }

    fn read_changes(&self) -> AnchorFuture<'_, Vec<Vec<u8>>> {
        (**self).read_changes()
    }

    fn count_changes(&self) -> AnchorFuture<'_, usize> {
        (**self).count_changes()
    }

    fn interrupt(&self) -> AnchorFuture<'_, Option<StoredObject>> {
        (**self).interrupt()
    }

    fn timeline(&self, version: &str) -> Option<StoreTimeline> {
        (**self).timeline(version)
    }

    fn expect_sealed(&self) {
        (**self).expect_sealed();
    }

    fn object_name(&self, slot: AnchorSlot) -> String {
        (**self).object_name(slot)
    }
}

/// Shows no details, because they could contain a password.
impl fmt::Debug for dyn Anchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Anchor")
    }
}
