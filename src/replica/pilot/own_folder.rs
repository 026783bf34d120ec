//! What the pilot knows about its disk, and about the note in its folder.

use crate::api::locate::GroupOrigin;
use crate::erased::Tasks;
use crate::error::Error;
use crate::replica::folder_note::{FolderNote, NoteFile};
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct OwnDisk {
    /// Since when the member has led with a nearly full disk.
    pub(super) full_since: Option<Instant>,
    pub(super) fault: Option<Error>,
    /// The group of the files in the folder, as far as the replica knows.
    pub(super) group: Option<GroupOrigin>,
    /// How many faults have followed the first one, and when the disk has last passed its test.
    pub(super) repeats: u32,
    pub(super) tested: Option<Instant>,
    /// Ends when the member has stopped, and the disk has passed its test.
    pub(super) recovery: Tasks,
}

#[derive(Default)]
pub(super) struct OwnNotes {
    /// Whether an earlier process of the member has been ready with the same address of the store.
    /// An outage is then no sign of a wrong address.
    pub(super) knows_store: bool,
    pub(super) file: Option<Arc<Mutex<NoteFile>>>,
    pub(super) written: Option<FolderNote>,
    /// At most one write. The pilot does not wait for it, because the disk may hang.
    pub(super) writing: Tasks,
}
