//! An anchor in a folder that the processes of a test share.

use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::path::PathBuf;

pub(crate) struct FolderAnchor(pub(crate) PathBuf);

impl FolderAnchor {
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
}

impl Anchor for FolderAnchor {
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
            // The rename keeps a crash from leaving half of an object.
            let draft = self.0.join("anchor.new");
            fs::write(&draft, new)?;
            fs::rename(draft, self.path(slot)).map(|()| SwapOutcome::Written(None))
        })
    }
}
