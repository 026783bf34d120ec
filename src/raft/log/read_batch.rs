//! Limits the size of one read of the log.

use crate::raft::Entry;
use crate::raft::format::entry_bytes;

/// Collects the entries of one read, up to a total size of `bytes_max`.
pub(super) struct ReadBatch {
    entries: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl ReadBatch {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { entries: Vec::new(), bytes: 0, bytes_max }
    }

    /// Adds an entry if it fits into `bytes_max`. Returns false if it does not fit, and the caller should stop reading.
    pub(super) fn take(&mut self, entry: Entry) -> bool {
        let fits = self.count(&entry);
        self.entries.extend(fits.then_some(entry));
        fits
    }

    /// Returns the collected entries, followed by as many of `later` as fit.
    pub(super) fn followed_by(mut self, mut later: Vec<Entry>) -> Vec<Entry> {
        later.truncate(later.iter().take_while(|entry| self.count(entry)).count());
        later.splice(..0, self.entries);
        later
    }

    /// Adds the entry's size to the total, and returns whether the entry fits. The first entry always fits. Once an
    /// entry does not fit, all later entries are rejected too, even small ones, so the result has no gap.
    fn count(&mut self, entry: &Entry) -> bool {
        let is_first = self.bytes == 0;
        self.bytes = self.bytes.saturating_add(entry_bytes(entry));
        is_first || self.bytes <= self.bytes_max
    }
}
