//! The cipher suites of TLS 1.3, built on `ring`: how records are encrypted (RFC 8446, section 5.2), and which hash
//! function derives the keys.
//!
//! ```text
//!  record    header (5 bytes) │ ciphertext                                   │ tag
//!  decrypted                    content │ type of the content (1) │ zeros
//! ```
//!
//! Invariants
//! - The header is authenticated together with the ciphertext, and the nonce contains the number of the record. So a
//!   record that was changed, truncated, repeated or reordered cannot be decrypted.
//! - A record has at most 2^14 bytes of content, and at most 256 bytes more when it is encrypted.

use ring::{aead, digest, hmac};
use tokio_rustls::rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter,
    Nonce, OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm,
    UnsupportedOperationError, make_tls13_aad,
};
use tokio_rustls::rustls::crypto::hash::{self, HashAlgorithm, Output};
use tokio_rustls::rustls::crypto::hmac as interface;
use tokio_rustls::rustls::crypto::tls13::HkdfUsingHmac;
use tokio_rustls::rustls::{
    CipherSuite, CipherSuiteCommon, ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion,
    Tls13CipherSuite,
};

/// The largest ciphertext of a record, with its tag.
const CIPHERTEXT_BYTES_MAX: usize = (1 << 14) + 256;
/// The number of records after which rustls replaces an AES-GCM key. After many more records, an observer could tell
/// the ciphertext from random bytes. ChaCha20-Poly1305 has no such limit.
const AES_RECORDS_MAX: u64 = 1 << 24;

pub(super) static AES_256: Tls13CipherSuite = Tls13CipherSuite {
    common: CipherSuiteCommon {
        suite: CipherSuite::TLS13_AES_256_GCM_SHA384,
        hash_provider: &SHA384,
        confidentiality_limit: AES_RECORDS_MAX,
    },
    hkdf_provider: &HkdfUsingHmac(&SHA384),
    aead_alg: &Cipher(&aead::AES_256_GCM),
    quic: None,
};

pub(super) static AES_128: Tls13CipherSuite = Tls13CipherSuite {
    common: CipherSuiteCommon {
        suite: CipherSuite::TLS13_AES_128_GCM_SHA256,
        hash_provider: &SHA256,
        confidentiality_limit: AES_RECORDS_MAX,
    },
    hkdf_provider: &HkdfUsingHmac(&SHA256),
    aead_alg: &Cipher(&aead::AES_128_GCM),
    quic: None,
};

pub(super) static CHACHA20: Tls13CipherSuite = Tls13CipherSuite {
    common: CipherSuiteCommon {
        suite: CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        hash_provider: &SHA256,
        confidentiality_limit: u64::MAX,
    },
    hkdf_provider: &HkdfUsingHmac(&SHA256),
    aead_alg: &Cipher(&aead::CHACHA20_POLY1305),
    quic: None,
};

/// An algorithm for the encryption of records.
pub(super) struct Cipher(pub(super) &'static aead::Algorithm);

impl Cipher {
    pub(super) fn direction(&self, key: &[u8], iv: Iv) -> Direction {
        let key = aead::UnboundKey::new(self.0, key);
        let key = key.expect("rustls derives keys of the length that `key_len` says");
        Direction { key: aead::LessSafeKey::new(key), iv }
    }
}

impl Tls13AeadAlgorithm for Cipher {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(self.direction(key.as_ref(), iv))
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(self.direction(key.as_ref(), iv))
    }

    fn key_len(&self) -> usize {
        self.0.key_len()
    }

    /// Not supported: the keys of a connection are never exported.
    fn extract_keys(
        &self,
        _: AeadKey,
        _: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

/// The key for one direction of a connection.
pub(super) struct Direction {
    key: aead::LessSafeKey,
    iv: Iv,
}

impl Direction {
    fn nonce(&self, sequence: u64) -> aead::Nonce {
        aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, sequence).0)
    }
}

impl MessageEncrypter for Direction {
    fn encrypt(
        &mut self,
        message: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let length = self.encrypted_payload_len(message.payload.len());
        let mut payload = PrefixedPayload::with_capacity(length);
        payload.extend_from_chunks(&message.payload);
        payload.extend_from_slice(&[message.typ.into()]);
        let header = aead::Aad::from(make_tls13_aad(length));
        let tag = self
            .key
            .seal_in_place_separate_tag(self.nonce(sequence), header, payload.as_mut())
            .map_err(|_| Error::EncryptError)?;
        payload.extend_from_slice(tag.as_ref());
        // TLS 1.3 puts the version number of TLS 1.2 into the record header, because middleboxes block unknown
        // versions.
        let (outer, version) = (ContentType::ApplicationData, ProtocolVersion::TLSv1_2);
        Ok(OutboundOpaqueMessage::new(outer, version, payload))
    }

    fn encrypted_payload_len(&self, content: usize) -> usize {
        content + 1 + self.key.algorithm().tag_len()
    }
}

impl MessageDecrypter for Direction {
    fn decrypt<'a>(
        &mut self,
        mut message: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let length = message.payload.len();
        if length > CIPHERTEXT_BYTES_MAX {
            return Err(Error::PeerSentOversizedRecord);
        }
        let header = aead::Aad::from(make_tls13_aad(length));
        let plain = self
            .key
            .open_in_place(self.nonce(sequence), header, &mut message.payload)
            .map_err(|_| Error::DecryptError)?
            .len();
        message.payload.truncate(plain);
        message.into_tls13_unpadded_message()
    }
}

/// A SHA-2 hash function, and the HMAC that is built on it.
struct Sha {
    name: HashAlgorithm,
    digest: &'static digest::Algorithm,
    hmac: &'static hmac::Algorithm,
}

static SHA256: Sha =
    Sha { name: HashAlgorithm::SHA256, digest: &digest::SHA256, hmac: &hmac::HMAC_SHA256 };
static SHA384: Sha =
    Sha { name: HashAlgorithm::SHA384, digest: &digest::SHA384, hmac: &hmac::HMAC_SHA384 };

impl hash::Hash for Sha {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(Hashing(digest::Context::new(self.digest)))
    }

    fn hash(&self, data: &[u8]) -> Output {
        Output::new(digest::digest(self.digest, data).as_ref())
    }

    fn output_len(&self) -> usize {
        self.digest.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.name
    }
}

/// A hash in progress, over data that comes in parts.
struct Hashing(digest::Context);

impl hash::Context for Hashing {
    fn fork_finish(&self) -> Output {
        Output::new(self.0.clone().finish().as_ref())
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(Self(self.0.clone()))
    }

    fn finish(self: Box<Self>) -> Output {
        Output::new(self.0.finish().as_ref())
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }
}

impl interface::Hmac for Sha {
    fn with_key(&self, key: &[u8]) -> Box<dyn interface::Key> {
        Box::new(Mac(hmac::Key::new(*self.hmac, key)))
    }

    fn hash_output_len(&self) -> usize {
        self.digest.output_len()
    }
}

/// A key for message authentication codes (HMAC).
struct Mac(hmac::Key);

impl interface::Key for Mac {
    fn sign_concat(&self, first: &[u8], middle: &[&[u8]], last: &[u8]) -> interface::Tag {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(first);
        middle.iter().for_each(|part| context.update(part));
        context.update(last);
        interface::Tag::new(context.sign().as_ref())
    }

    fn tag_len(&self) -> usize {
        self.0.algorithm().digest_algorithm().output_len()
    }
}
