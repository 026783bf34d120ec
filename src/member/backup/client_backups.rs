//! The backups that clients are fetching from this member, one chunk with each request.
//!
//! Invariants
//! - Each chunk is sent only once, and only if it begins where the previous chunk ended. A late or repeated request
//!   gets an error, so a client never writes a backup with a gap or an overlap.
//! - A backup keeps LMDB from reusing pages, which makes the file grow. So no backup begins while [`BACKUPS_MAX`]
//!   others wait for a request, and a backup is dropped if its client has sent no request for `Tuning::backup_idle`.

use crate::error::{Error, Reason};
use crate::raft::state::running_backups::Reading;
use crate::tuning::tuning;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

const BACKUPS_MAX: usize = 4;

/// The backups in progress, by the random id that the client has chosen.
#[derive(Debug, Default)]
pub(crate) struct ClientBackups(Mutex<VecMap<u64, Transfer>>);

#[derive(Debug)]
struct Transfer {
    reading: Arc<Reading>,
    /// The number of bytes that were sent to the client so far, which is the offset of the next chunk.
    offset: u64,
    used: Instant,
}

impl ClientBackups {
    /// Fails if too many backups are in progress for a new one to begin.
    pub(crate) fn check_room(&self) -> Result<(), Error> {
        match self.0.lock().ignore_poison().len() < BACKUPS_MAX {
            true => Ok(()),
            false => Err(Reason::TooManyRequests.into()),
        }
    }

    /// Stores a backup in the map until its client requests the next chunk, which begins at `offset`.
    pub(crate) fn keep(&self, id: u64, offset: u64, reading: Arc<Reading>) -> Result<(), Error> {
        let mut transfers = self.0.lock().ignore_poison();
        // Allow twice the limit here, because `check_room` can admit too many backups: a backup is not in the map while
        // its next chunk is being read, so `check_room` does not count it.
        if transfers.len() >= 2 * BACKUPS_MAX {
            return Err(Reason::TooManyRequests.into());
        }
        transfers.insert(id, Transfer { reading, offset, used: Instant::now() });
        Ok(())
    }

    /// Takes the backup out of the map, if its next chunk begins at `offset`.
    pub(crate) fn take(&self, id: u64, offset: u64) -> Result<Arc<Reading>, Error> {
        let mut transfers = self.0.lock().ignore_poison();
        let is_next = transfers.get(&id).is_some_and(|transfer| transfer.offset == offset);
        let transfer = is_next.then(|| transfers.remove(&id)).flatten();
        transfer.map(|transfer| transfer.reading).ok_or_else(|| {
            let detail = "the backup was interrupted, and has to be made again".to_owned();
            Reason::Unreachable { detail }.into()
        })
    }

    pub(crate) fn drop_idle(&self) {
        self.0
            .lock()
            .ignore_poison()
            .retain(|_, transfer| transfer.used.elapsed() < tuning().backup_idle);
    }
}
