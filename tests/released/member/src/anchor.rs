//! An anchor in a folder that the processes of a test share.

use quorate::Autopilot;
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::path::{Path, PathBuf};

/// The name of a replica says whether it has the list, the anchor, or both.
pub(crate) fn by_name(name: &str, listed: Autopilot, shared: &Path) -> Autopilot {
    let anchor = FolderAnchor(shared.to_owned());
    match name.split('-').next() {
        Some("both") => listed.with_anchor(anchor),
        Some("anchor") => Autopilot::anchor(anchor),
        _ => listed,
    }
}

struct FolderAnchor(PathBuf);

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

    fn swap(&self, slot: AnchorSlot, old: Option<String>, new: Vec<u8>) -> AnchorFuture<'_, bool> {
        Box::pin(async move {
            let (_lock, found) = self.load(slot)?;
            if found.map(|it| it.version) != old {
                return Ok(false);
            }
            fs::write(self.path(slot), new).map(|()| true)
        })
    }
}
