//! Encrypts the data of a saved state or a change, so that each of several secrets opens it.
//!
//! ```text
//! secret ── HKDF, with the object's salt ──▶ wrapping key ── AES-256-GCM ──▶ wrapped object key
//! data, and its label ── AES-256-GCM, with the random object key ──▶ body
//!
//! sealed data   salt ++ count: u8 ++ wrapped keys ++ nonce ++ body ++ tag
//! ```
//!
//! The *label* is the name of the group and the positions. It is authenticated and not encrypted.
//! A wrapping key encrypts only one object key, so its nonce can be constant.

use super::objects::AnchorError;
use crate::wire::SealingKey;
use bytes::Bytes;

const KEY_BYTES: usize = 32;
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
/// Twice as many as a process can list. Only a tool keeps the wrapped keys of other processes.
const WRAPPED_MAX: usize = 16;

type WrappedKey = [u8; KEY_BYTES + TAG_BYTES];

/// The key of one object, and that key wrapped for each secret.
#[derive(Clone)]
pub(super) struct Envelope {
    key: [u8; KEY_BYTES],
    salt: [u8; SALT_BYTES],
    wrapped: Vec<WrappedKey>,
}

impl Envelope {
    pub(super) fn new() -> Result<Self, AnchorError> {
        Ok(Self { key: random()?, salt: random()?, wrapped: Vec::new() })
    }

    /// Lets each of `secrets` open the object too.
    pub(super) fn add(&mut self, secrets: &[SealingKey]) -> Result<(), AnchorError> {
        for secret in secrets {
            let mut wrapped: WrappedKey = [0; KEY_BYTES + TAG_BYTES];
            let (key, tag) = wrapped.split_at_mut(KEY_BYTES);
            key.copy_from_slice(&self.key);
            let wrapping = cipher::derive(secret, &self.salt);
            tag.copy_from_slice(&cipher::encrypt(&wrapping, [0; NONCE_BYTES], &[], key)?);
            self.wrapped.retain(|known| *known != wrapped);
            self.wrapped.insert(0, wrapped);
        }
        self.wrapped.truncate(WRAPPED_MAX);
        Ok(())
    }

    pub(super) fn seal(&self, label: &[u8], data: &[u8]) -> Result<Bytes, AnchorError> {
        let nonce = random()?;
        let count = [self.wrapped.len() as u8];
        let head = [&self.salt[..], &count, self.wrapped.as_flattened(), &nonce].concat();
        let mut sealed = Vec::with_capacity(head.len() + data.len() + TAG_BYTES);
        sealed.extend_from_slice(&head);
        sealed.extend_from_slice(data);
        let tag = cipher::encrypt(&self.key, nonce, label, &mut sealed[head.len()..])?;
        sealed.extend_from_slice(&tag);
        Ok(sealed.into())
    }

    /// Returns the data in `sealed`, and its envelope.
    pub(super) fn open(
        sealed: &[u8],
        label: &[u8],
        secrets: &[SealingKey],
    ) -> Result<(Bytes, Self), AnchorError> {
        let parts = SealedParts::of(sealed).ok_or(AnchorError::DamagedSavedState)?;
        let key = secrets.iter().find_map(|secret| parts.object_key(secret));
        let key = key.ok_or(AnchorError::OtherSecret)?;
        let mut data = parts.body.to_vec();
        let length = cipher::decrypt(&key, parts.nonce, label, &mut data);
        data.truncate(length.ok_or(AnchorError::DamagedSavedState)?);
        Ok((data.into(), Self { key, salt: parts.salt, wrapped: parts.wrapped.to_vec() }))
    }
}

struct SealedParts<'a> {
    salt: [u8; SALT_BYTES],
    wrapped: &'a [WrappedKey],
    nonce: [u8; NONCE_BYTES],
    /// It ends with the tag.
    body: &'a [u8],
}

impl<'a> SealedParts<'a> {
    fn of(sealed: &'a [u8]) -> Option<Self> {
        let (salt, rest) = sealed.split_first_chunk()?;
        let (count, rest) = rest.split_first()?;
        let (wrapped, rest) =
            rest.split_at_checked(usize::from(*count) * size_of::<WrappedKey>())?;
        let (nonce, body) = rest.split_first_chunk()?;
        Some(Self { salt: *salt, wrapped: wrapped.as_chunks().0, nonce: *nonce, body })
    }

    fn object_key(&self, secret: &SealingKey) -> Option<[u8; KEY_BYTES]> {
        let wrapping = cipher::derive(secret, &self.salt);
        self.wrapped.iter().copied().find_map(|mut wrapped| {
            cipher::decrypt(&wrapping, [0; NONCE_BYTES], &[], &mut wrapped)?;
            wrapped.first_chunk().copied()
        })
    }
}

fn random<const BYTES: usize>() -> Result<[u8; BYTES], AnchorError> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).map_err(|error| {
        AnchorError::Away(format!("the system gives no random numbers for a key: {error}"))
    })?;
    Ok(bytes)
}

#[cfg(feature = "tls")]
mod cipher {
    use super::{AnchorError, KEY_BYTES, NONCE_BYTES, SealingKey};
    use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
    use ring::hmac;

    /// The step *expand* of HKDF, for one block.
    pub(super) fn derive(secret: &SealingKey, salt: &[u8]) -> [u8; KEY_BYTES] {
        let mut key = [0; KEY_BYTES];
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret.0);
        key.copy_from_slice(hmac::sign(&secret, &[salt, &[1]].concat()).as_ref());
        key
    }

    fn aead(key: &[u8; KEY_BYTES]) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, key).ok().map(LessSafeKey::new)
    }

    /// Returns the tag.
    pub(super) fn encrypt(
        key: &[u8; KEY_BYTES],
        nonce: [u8; NONCE_BYTES],
        label: &[u8],
        data: &mut [u8],
    ) -> Result<Vec<u8>, AnchorError> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let seal =
            |aead: LessSafeKey| aead.seal_in_place_separate_tag(nonce, Aad::from(label), data);
        match aead(key).map(seal) {
            Some(Ok(tag)) => Ok(tag.as_ref().to_vec()),
            _ => Err(AnchorError::Refused("the data is too large to encrypt".to_owned())),
        }
    }

    /// Returns the length of the data at the start of `sealed`.
    pub(super) fn decrypt(
        key: &[u8; KEY_BYTES],
        nonce: [u8; NONCE_BYTES],
        label: &[u8],
        sealed: &mut [u8],
    ) -> Option<usize> {
        let nonce = Nonce::assume_unique_for_key(nonce);
        Some(aead(key)?.open_in_place(nonce, Aad::from(label), sealed).ok()?.len())
    }
}

/// Without the feature `tls` a process has no secret, so it calls none of these.
#[cfg(not(feature = "tls"))]
mod cipher {
    use super::{AnchorError, KEY_BYTES, NONCE_BYTES, SealingKey};

    pub(super) fn derive(secret: &SealingKey, _: &[u8]) -> [u8; KEY_BYTES] {
        match secret.0 {}
    }

    pub(super) fn encrypt(
        _: &[u8],
        _: [u8; NONCE_BYTES],
        _: &[u8],
        _: &mut [u8],
    ) -> Result<Vec<u8>, AnchorError> {
        Err(AnchorError::OtherSecret)
    }

    pub(super) fn decrypt(_: &[u8], _: [u8; NONCE_BYTES], _: &[u8], _: &mut [u8]) -> Option<usize> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: SealingKey = SealingKey([1; 32]);
    const NEW: SealingKey = SealingKey([2; 32]);

    fn sealed_for(secrets: &[SealingKey]) -> Bytes {
        let mut envelope = Envelope::new().unwrap();
        envelope.add(secrets).unwrap();
        envelope.seal(b"label", b"marker").unwrap()
    }

    fn open(sealed: &[u8], secrets: &[SealingKey]) -> Result<Bytes, AnchorError> {
        Envelope::open(sealed, b"label", secrets).map(|(data, _)| data)
    }

    #[test]
    fn each_listed_secret_opens_the_data_and_no_other_does() {
        let sealed = sealed_for(&[NEW, OLD]);
        assert!(!sealed.windows(6).any(|bytes| bytes == b"marker"));
        assert_ne!(sealed, sealed_for(&[NEW, OLD]));
        assert_eq!(open(&sealed, &[OLD]).unwrap(), "marker");
        assert_eq!(open(&sealed, &[NEW]).unwrap(), "marker");
        assert_eq!(open(&sealed, &[]), Err(AnchorError::OtherSecret));
        assert_eq!(open(&sealed_for(&[NEW]), &[OLD]), Err(AnchorError::OtherSecret));
    }

    #[test]
    fn another_label_a_changed_byte_and_a_missing_end_are_refused() {
        let sealed = sealed_for(&[OLD]);
        assert!(Envelope::open(&sealed, b"other", &[OLD]).is_err());
        for index in 0..sealed.len() {
            let mut changed = sealed.to_vec();
            changed[index] ^= 1;
            assert!(open(&changed, &[OLD]).is_err() && open(&sealed[..index], &[OLD]).is_err());
        }
    }

    #[test]
    fn an_opened_envelope_keeps_the_secrets_that_its_reader_lacks() {
        let (_, mut envelope) = Envelope::open(&sealed_for(&[NEW, OLD]), b"label", &[OLD]).unwrap();
        envelope.add(&[OLD]).unwrap();
        assert_eq!(envelope.wrapped.len(), 2);
        assert_eq!(open(&envelope.seal(b"label", b"next").unwrap(), &[NEW]).unwrap(), "next");
    }
}
