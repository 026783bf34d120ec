//! What a secret contributes to the encryption of an anchor.

use std::fmt;

/// No value exists without the feature `tls`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SealingKey(
    #[cfg(feature = "tls")] pub(crate) [u8; 32],
    #[cfg(not(feature = "tls"))] pub(crate) !,
);

impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealingKey(..)")
    }
}
