//! Tracks the backups that are being read from this member's state. Each backup holds a read transaction open, which
//! prevents LMDB from reusing pages and so makes the state's file grow.

use crate::mvcc::BackupReader;
use crate::util::poison::IgnorePoison;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// The backups in progress. A backup prevents LMDB from reusing pages even if its future is no longer polled, so the
/// member needs this list to cancel such a backup.
#[derive(Debug, Default)]
pub(crate) struct Backups(Mutex<Vec<Weak<Reading>>>);

/// A backup in progress.
#[derive(Debug)]
pub(crate) struct Reading {
    /// `None` after the backup was completed or cancelled.
    reader: Mutex<Option<BackupReader>>,
    /// The size of the state's file at which the backup is cancelled.
    file_max: u64,
    /// Set when this member shuts down. A read that is under way then releases `reader` when it completes.
    pub(crate) is_over: AtomicBool,
}

impl Reading {
    pub(crate) fn reader(&self) -> MutexGuard<'_, Option<BackupReader>> {
        self.reader.lock().ignore_poison()
    }

    pub(crate) fn is_too_large(&self, reader: &BackupReader) -> bool {
        // Ignore an error here: reading the backup will then fail too, and report a more useful error.
        reader.store().bytes().is_ok_and(|bytes| bytes > self.file_max)
    }
}

impl Backups {
    pub(crate) fn begin(&self, reader: BackupReader, file_max: u64) -> Arc<Reading> {
        let reading = Arc::new(Reading {
            reader: Mutex::new(Some(reader)),
            file_max,
            is_over: AtomicBool::new(false),
        });
        let mut all = self.0.lock().ignore_poison();
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&reading));
        reading
    }

    fn all(&self) -> Vec<Arc<Reading>> {
        let all = self.0.lock().ignore_poison();
        all.iter().filter_map(Weak::upgrade).collect()
    }

    /// Cancels each backup during which the state's file has grown too much. Skips a backup that is reading from the
    /// disk at this moment: that backup checks the file's size itself after the read.
    pub(crate) fn drop_too_large(&self) {
        for reading in self.all() {
            if let Ok(mut reader) = reading.reader.try_lock() {
                drop(reader.take_if(|reader| reading.is_too_large(reader)));
            }
        }
    }

    /// Cancels all backups without waiting for the disk. A backup that is reading ends after that read.
    pub(crate) fn close(&self) {
        for reading in self.all() {
            reading.is_over.store(true, Ordering::SeqCst);
            if let Ok(mut reader) = reading.reader.try_lock() {
                drop(reader.take());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::raft::state::State;

    impl State {
        /// The number of backups in progress.
        pub(crate) fn backups_for_test(&self) -> usize {
            self.backups.all().iter().filter(|reading| reading.reader().is_some()).count()
        }
    }
}
