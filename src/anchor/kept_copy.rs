//! The copy of a saved state that a tool keeps in a file, before it replaces the anchor's data.
//!
//! The file has the format of the store's own object, so it is as well encrypted as the anchor.

use super::keys::{AnchorKeys, KeyOptions};
use super::objects::{AnchorError, SavedState};
use crate::api::level::Level;
use bytes::Bytes;

/// Encrypts `saved_state` for all secrets in `keys`. Without a secret, returns its plain data.
pub(crate) fn seal(saved_state: SavedState, keys: &KeyOptions) -> Result<Bytes, AnchorError> {
    if !keys.has_secret() {
        return Ok(saved_state.data);
    }
    let keys = AnchorKeys::new(keys.clone(), &saved_state.name);
    Ok(keys.seal_saved_state(&saved_state, Level::SEALED_ANCHOR)?.0.into())
}

/// Returns the data of an encrypted copy, which is a backup.
pub(crate) fn open(copy: &[u8], keys: KeyOptions) -> Result<Bytes, AnchorError> {
    let (stored, form) = SavedState::decode_any(copy)?;
    Ok(AnchorKeys::new(keys, &stored.name).open_saved_state(stored, form)?.data)
}
