//! An anchor in memory, whose store a test can break.

use crate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// An in-memory [`Anchor`] for tests, with fault injection. Clones share the objects and the fault.
/// By default each save writes all data, as in Kubernetes.
///
/// ```
/// use quorate::testing::{AnchorFault, Group, MemoryAnchor};
///
/// let anchor = MemoryAnchor::default();
/// let builder = Group::builder(2).anchor(anchor.clone());
/// anchor.set_fault(Some(AnchorFault::Away));
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryAnchor(Arc<Mutex<MemoryStore>>);

/// A fault that a test injects into a [`MemoryAnchor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnchorFault {
    /// Each call fails.
    Away,
    /// Each call is refused for lack of a right.
    Denies,
    /// Each swap takes effect, and then fails.
    LosesAnswers,
    /// Each call takes effect, and is answered after this time.
    Slow(Duration),
}

#[derive(Debug, Default)]
struct MemoryStore {
    objects: VecMap<AnchorSlot, StoredObject>,
    changes: BTreeMap<u32, Vec<u8>>,
    changes_bytes_max: usize,
    fault: Option<AnchorFault>,
    writes: u64,
    bytes_written: usize,
    bytes_read: usize,
}

impl MemoryStore {
    fn put(&mut self, slot: AnchorSlot, bytes: Vec<u8>) {
        self.writes += 1;
        self.bytes_written += bytes.len();
        self.objects.insert(slot, StoredObject { bytes, version: self.writes.to_string() });
    }

    fn swap(&mut self, slot: AnchorSlot, old: Option<&str>, new: Vec<u8>) -> SwapOutcome {
        if self.objects.get(&slot).map(|object| &*object.version) != old {
            return SwapOutcome::Refused;
        }
        self.put(slot, new);
        SwapOutcome::Written(Some(self.writes.to_string()))
    }

    fn answer(&self, outcome: SwapOutcome) -> io::Result<SwapOutcome> {
        match self.fault {
            Some(AnchorFault::LosesAnswers) => Err(io::ErrorKind::ConnectionReset.into()),
            _ => Ok(outcome),
        }
    }
}

impl MemoryAnchor {
    /// An anchor that keeps up to `bytes_max` of changes beside its saved state, as PostgreSQL
    /// does.
    #[must_use]
    pub fn with_changes(bytes_max: usize) -> Self {
        let anchor = Self::default();
        anchor.store().changes_bytes_max = bytes_max;
        anchor
    }

    fn store(&self) -> MutexGuard<'_, MemoryStore> {
        self.0.lock().ignore_poison()
    }

    /// Begins a fault, or ends it with `None`.
    pub fn set_fault(&self, fault: Option<AnchorFault>) {
        self.store().fault = fault;
    }

    /// The content of an object, whatever the fault.
    #[must_use]
    pub fn get(&self, slot: AnchorSlot) -> Option<Vec<u8>> {
        self.store().objects.get(&slot).map(|it| it.bytes.clone())
    }

    /// Overwrites an object, as an operator could.
    pub fn put(&self, slot: AnchorSlot, bytes: impl Into<Vec<u8>>) {
        self.store().put(slot, bytes.into());
    }

    /// Deletes an object, as an operator could. The changes stay.
    pub fn delete(&self, slot: AnchorSlot) {
        self.store().objects.remove(&slot);
    }

    /// Deletes the change with this number, as an operator could.
    pub fn delete_change(&self, number: u32) {
        self.store().changes.remove(&number);
    }

    /// The size of all writes so far.
    #[must_use]
    pub fn bytes_written(&self) -> usize {
        self.store().bytes_written
    }

    /// The size of all objects that [`Anchor::read`] has returned so far.
    #[must_use]
    pub fn bytes_read(&self) -> usize {
        self.store().bytes_read
    }

    async fn call<T>(&self, work: impl FnOnce(&mut MemoryStore) -> io::Result<T>) -> io::Result<T> {
        let fault = self.store().fault;
        let answer = match fault {
            Some(AnchorFault::Away) => Err(io::ErrorKind::ConnectionRefused.into()),
            Some(AnchorFault::Denies) => Err(io::ErrorKind::PermissionDenied.into()),
            _ => work(&mut self.store()),
        };
        if let Some(AnchorFault::Slow(delay)) = fault {
            tokio::time::sleep(delay).await;
        }
        answer
    }
}

impl Anchor for MemoryAnchor {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(self.call(move |store| {
            let found = store.objects.get(&slot).cloned();
            store.bytes_read += found.as_ref().map_or(0, |it| it.bytes.len());
            Ok(found)
        }))
    }

    fn read_version(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<String>> {
        Box::pin(self.call(move |store| Ok(store.objects.get(&slot).map(|it| it.version.clone()))))
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(self.call(move |store| {
            let outcome = store.swap(slot, old.as_deref(), new);
            store.answer(outcome)
        }))
    }

    fn changes_bytes_max(&self) -> usize {
        self.store().changes_bytes_max
    }

    fn append(
        &self,
        old: String,
        record: Vec<u8>,
        number: u32,
        change: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(self.call(move |store| {
            let outcome = store.swap(AnchorSlot::Record, Some(&old), record);
            if outcome.is_written() {
                store.changes.retain(|_, _| number > 0);
                store.bytes_written += change.len();
                store.changes.insert(number, change);
            }
            store.answer(outcome)
        }))
    }

    fn read_changes(&self) -> AnchorFuture<'_, Vec<Vec<u8>>> {
        Box::pin(self.call(|store| {
            store.bytes_read += store.changes.values().map(Vec::len).sum::<usize>();
            Ok(store.changes.values().cloned().collect())
        }))
    }

    fn count_changes(&self) -> AnchorFuture<'_, usize> {
        Box::pin(self.call(|store| Ok(store.changes.values().filter(|it| !it.is_empty()).count())))
    }

    fn interrupt(&self) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(self.call(|store| {
            if let Some(record) = store.objects.get(&AnchorSlot::Record).cloned() {
                store.put(AnchorSlot::Record, record.bytes);
            }
            Ok(store.objects.get(&AnchorSlot::Record).cloned())
        }))
    }
}
