//! Which byte strings are valid keys.

use crate::error::Reason;
use crate::types::limits;

/// Refuses a key that is empty, reserved or too long. A second length limit counts each zero byte as two bytes.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Reason> {
    let within = |actual: usize, limit: usize| match actual <= limit {
        true => Ok(()),
        false => Err(Reason::KeyTooLong { actual: actual as u64, limit: limit as u64 }),
    };
    match key.first() {
        None => Err(Reason::EmptyKey),
        Some(&limits::RESERVED_FIRST_BYTE) => Err(Reason::ReservedKey),
        Some(_) => {
            within(key.len(), limits::KEY_BYTES_MAX)?;
            let zeros = key.iter().filter(|byte| **byte == 0).count();
            within(key.len() + zeros, limits::ESCAPED_KEY_BYTES_MAX)
        }
    }
}
