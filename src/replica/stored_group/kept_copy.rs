//! Makes and opens the [encrypted copy](crate::anchor::kept_copy) of an anchor's old saved state.

use super::{AnchorContents, StoredGroup};
use crate::anchor::kept_copy;
use crate::anchor::objects::{AnchorError, SavedState};
use crate::error::{Reason, Result};
use crate::node::NodeOptions;
use bytes::Bytes;

impl StoredGroup {
    /// For quorate's own programs, and no part of the API: the bytes of `contents` for a file. They
    /// are encrypted unless this value has no key.
    #[doc(hidden)]
    pub fn copy_to_keep(&self, contents: &AnchorContents) -> Result<Option<Bytes>> {
        let (Some(data), Some(position)) = (contents.bytes.clone(), contents.position) else {
            // An object that could not be opened is kept as the store has it.
            return Ok(contents.bytes.clone());
        };
        let saved_state = SavedState { name: self.name.clone(), position, data };
        kept_copy::seal(saved_state, &self.keys).map(Some).map_err(|error| self.error(error))
    }
}

impl NodeOptions {
    /// For quorate's own programs, and no part of the API: decrypts a result of
    /// [`StoredGroup::copy_to_keep`] with the secret or the `anchor_key`, and returns the backup.
    #[doc(hidden)]
    pub fn open_kept_copy(&self, copy: &[u8]) -> Result<Bytes> {
        kept_copy::open(copy, self.tool_keys()?).map_err(|error| {
            let detail = match error {
                AnchorError::OtherSecret => "the file is encrypted: set QUORATE_SECRET or \
                    QUORATE_ANCHOR_KEY as it was when the file was written"
                    .to_owned(),
                AnchorError::DamagedSavedState => "the encrypted file is damaged".to_owned(),
                other => other.to_string(),
            };
            Reason::BadOption { detail }.into()
        })
    }
}
