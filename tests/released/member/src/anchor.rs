//! Anchors in a directory that the processes of a test share.

use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoreTimeline, StoredObject, SwapOutcome};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::path::PathBuf;

/// Takes the whole state at each save, as Kubernetes does.
pub(crate) struct DirectoryAnchor(pub(crate) PathBuf);

/// Also has changes and a timeline, as PostgreSQL does. Each change is a file in `changes`.
///
/// An append is atomic only for readers. So a process that uses it must not be killed in a save.
pub(crate) struct AppendingAnchor(pub(crate) DirectoryAnchor);

impl DirectoryAnchor {
    fn path(&self, slot: AnchorSlot) -> PathBuf {
        self.0.join(format!("{slot:?}"))
    }

    /// Returns the lock with the object. No test deletes an object, so a hash serves as its version.
    fn load(&self, slot: AnchorSlot) -> io::Result<(File, Option<StoredObject>)> {
        let lock = File::create(self.0.join("anchor.lock"))?;
        lock.lock()?;
        let object = fs::read(self.path(slot)).ok().map(|bytes| {
            let mut hasher = DefaultHasher::new();
            hasher.write(&bytes);
            StoredObject { bytes, version: hasher.finish().to_string() }
        });
        Ok((lock, object))
    }

    fn store(&self, slot: AnchorSlot, bytes: &[u8]) -> io::Result<SwapOutcome> {
        // The rename keeps a crash from leaving half of an object.
        let draft = self.0.join("anchor.new");
        fs::write(&draft, bytes)?;
        fs::rename(draft, self.path(slot)).map(|()| SwapOutcome::Written(None))
    }
}

impl Anchor for DirectoryAnchor {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(async move { Ok(self.load(slot)?.1) })
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(async move {
            let (_lock, found) = self.load(slot)?;
            if found.map(|it| it.version) != old {
                return Ok(SwapOutcome::Refused);
            }
            self.store(slot, &new)
        })
    }
}

impl AppendingAnchor {
    fn changes(&self) -> io::Result<PathBuf> {
        let directory = self.0.0.join("changes");
        fs::create_dir_all(&directory)?;
        Ok(directory)
    }
}

impl Anchor for AppendingAnchor {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        self.0.read(slot)
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        self.0.swap(slot, old, new)
    }

    fn changes_bytes_max(&self) -> usize {
        1 << 20
    }

    fn append(
        &self,
        old: String,
        record: Vec<u8>,
        number: u32,
        change: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(async move {
            let (_lock, found) = self.0.load(AnchorSlot::Record)?;
            if found.map(|object| object.version) != Some(old) {
                return Ok(SwapOutcome::Refused);
            }
            if number == 0 {
                fs::remove_dir_all(self.changes()?)?;
            }
            fs::write(self.changes()?.join(number.to_string()), change)?;
            self.0.store(AnchorSlot::Record, &record)
        })
    }

    fn read_changes(&self) -> AnchorFuture<'_, Vec<Vec<u8>>> {
        Box::pin(async move {
            let (_lock, _) = self.0.load(AnchorSlot::Record)?;
            fs::read_dir(self.changes()?)?.map(|entry| fs::read(entry?.path())).collect()
        })
    }

    fn timeline(&self, _version: &str) -> Option<StoreTimeline> {
        Some(StoreTimeline { system: 7, number: 1 })
    }
}
