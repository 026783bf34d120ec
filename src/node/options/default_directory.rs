//! Keeps a solo service from starting with empty data in a second working directory.
//!
//! The default data directory is relative, because containers mount their volume there. So a note
//! among the user's files says where the service has it:
//!
//! ```text
//! ~/.local/state/quorate/solo/billing = /srv/billing/quorate-data/billing
//! ```

use super::bad_option;
use crate::error::Result;
use crate::lmdb::{private_directory, private_file};
use crate::util::erased::spawn_blocking;
use std::env;
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};

/// The data directory of a solo service that has chosen none.
pub(crate) struct DefaultDirectory {
    pub(super) service: String,
    pub(super) dir: PathBuf,
}

impl DefaultDirectory {
    /// Fails if the directory is new, and the service has one in another place.
    pub(crate) async fn claim(self) -> Result<()> {
        let Some(notes) = notes_directory() else { return Ok(()) };
        let service = self.service.clone();
        match spawn_blocking(move || self.note_in(&notes)).await {
            Ok(Ok(Some(other))) => Err(bad_option(format!(
                "the solo service {service:?} has its data in {other}, and would begin with empty \
                 data in this working directory: set QUORATE_DATA_DIR to that directory, or to \
                 another one for a separate service",
                other = other.display(),
            ))),
            // A container may have no home that it can write, and has one working directory.
            _ => Ok(()),
        }
    }

    /// Returns the other directory, if this one must not be made.
    fn note_in(&self, notes: &Path) -> io::Result<Option<PathBuf>> {
        let own = std::path::absolute(&self.dir)?;
        private_directory().recursive(true).create(notes)?;
        let mut options = private_file();
        let mut note =
            options.read(true).write(true).create(true).open(notes.join(&self.service))?;
        // Two first starts at once must not both find no note.
        note.lock()?;
        let noted = PathBuf::from(io::read_to_string(&note)?);
        if noted.is_dir() {
            return Ok((!own.is_dir()).then_some(noted));
        }
        private_directory().recursive(true).create(&own)?;
        note.set_len(0)?;
        note.rewind()?;
        note.write_all(own.to_string_lossy().as_bytes())?;
        Ok(None)
    }
}

fn notes_directory() -> Option<PathBuf> {
    let chosen = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let state = chosen.or_else(|| Some(env::home_dir()?.join(".local/state")))?;
    Some(state.join("quorate/solo"))
}
