//! The group's own tokens. A token is 32 random bytes in base64url.

use crate::api::auth::TokenDigest;
#[cfg(feature = "auth")]
use crate::error::Error;
#[cfg(feature = "auth")]
use crate::types::Secret;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecSet;
#[cfg(feature = "auth")]
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use std::sync::Mutex;

/// The tokens that callers of this member have used since its last report.
#[derive(Debug, Default)]
pub(crate) struct UsedTokens(Mutex<VecSet<TokenDigest>>);

impl UsedTokens {
    pub(crate) fn note(&self, digest: TokenDigest) {
        self.0.lock().ignore_poison().insert(digest);
    }

    pub(crate) fn take(&self) -> VecSet<TokenDigest> {
        std::mem::take(&mut *self.0.lock().ignore_poison())
    }
}

#[cfg(feature = "auth")]
pub(crate) fn new_token() -> Result<(Secret, TokenDigest), Error> {
    let bytes = super::passwords::random::<32>()?;
    Ok((Secret(URL_SAFE_NO_PAD.encode(bytes)), sha256(&bytes)))
}

/// `None` if the text does not have the form of a token.
#[cfg(feature = "auth")]
pub(crate) fn digest(token: &Secret) -> Option<TokenDigest> {
    URL_SAFE_NO_PAD.decode(&token.0).ok().filter(|bytes| bytes.len() == 32).map(|it| sha256(&it))
}

#[cfg(feature = "auth")]
fn sha256(bytes: &[u8]) -> TokenDigest {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let (halves, _) = digest.as_ref().as_chunks::<16>();
    TokenDigest((u128::from_be_bytes(halves[0]), u128::from_be_bytes(halves[1])))
}
