//! A cryptography provider for rustls, built on the crate `ring`, for TLS 1.3 only.
//!
//! quorate passes this provider to its own configurations, and enables none of the providers built into rustls. Those
//! are enabled by cargo features, which apply to the whole program. If quorate enabled one and the application another,
//! the application's calls of `ClientConfig::builder()` would panic, unless it had installed a default provider.
//!
//! Invariants
//! - The default provider of the process is neither set nor used.
//! - The algorithms and their order match rustls' own `ring` provider. An earlier version of quorate uses that
//!   provider, and members of both versions may be in one group.

mod records;

use super::keys;
use ring::agreement::{self, EphemeralPrivateKey, UnparsedPublicKey};
use ring::rand::SystemRandom;
use std::sync::Arc;
use tokio_rustls::rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, GetRandomFailed, KeyProvider, SecureRandom, SharedSecret,
    SupportedKxGroup, WebPkiSupportedAlgorithms,
};
use tokio_rustls::rustls::ffdhe_groups::FfdheGroup;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::sign::SigningKey;
use tokio_rustls::rustls::{
    Error, NamedGroup, PeerMisbehaved, SignatureScheme, SupportedCipherSuite,
};
use webpki::ring as verify;

/// The provider for all configurations in this crate.
pub(super) fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![
            SupportedCipherSuite::Tls13(&records::AES_256),
            SupportedCipherSuite::Tls13(&records::AES_128),
            SupportedCipherSuite::Tls13(&records::CHACHA20),
        ],
        kx_groups: vec![&X25519, &P256, &P384],
        signature_verification_algorithms: VERIFIED,
        secure_random: &Ring,
        key_provider: &Ring,
    }
}

/// The accepted signature algorithms: `all` in certificates, `mapping` in handshakes.
static VERIFIED: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[
        verify::ECDSA_P256_SHA256,
        verify::ECDSA_P256_SHA384,
        verify::ECDSA_P384_SHA256,
        verify::ECDSA_P384_SHA384,
        verify::ED25519,
        verify::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
        verify::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
        verify::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
        verify::RSA_PKCS1_2048_8192_SHA256,
        verify::RSA_PKCS1_2048_8192_SHA384,
        verify::RSA_PKCS1_2048_8192_SHA512,
        verify::RSA_PKCS1_2048_8192_SHA256_ABSENT_PARAMS,
        verify::RSA_PKCS1_2048_8192_SHA384_ABSENT_PARAMS,
        verify::RSA_PKCS1_2048_8192_SHA512_ABSENT_PARAMS,
    ],
    // Each scheme maps to one algorithm, because in TLS 1.3 the scheme determines the curve. The PKCS #1 schemes never
    // sign a handshake, but are listed because some certificates are signed with them, and a peer may use this list to
    // decide which certificates it can show.
    mapping: &[
        (SignatureScheme::ECDSA_NISTP384_SHA384, &[verify::ECDSA_P384_SHA384]),
        (SignatureScheme::ECDSA_NISTP256_SHA256, &[verify::ECDSA_P256_SHA256]),
        (SignatureScheme::ED25519, &[verify::ED25519]),
        (SignatureScheme::RSA_PSS_SHA512, &[verify::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA384, &[verify::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA256, &[verify::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (SignatureScheme::RSA_PKCS1_SHA512, &[verify::RSA_PKCS1_2048_8192_SHA512]),
        (SignatureScheme::RSA_PKCS1_SHA384, &[verify::RSA_PKCS1_2048_8192_SHA384]),
        (SignatureScheme::RSA_PKCS1_SHA256, &[verify::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

/// Provides random numbers and private keys to rustls.
#[derive(Debug)]
struct Ring;

impl SecureRandom for Ring {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        ring::rand::SecureRandom::fill(&SystemRandom::new(), bytes).map_err(|_| GetRandomFailed)
    }
}

impl KeyProvider for Ring {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        keys::load(&key, &[]).map_err(|cause| Error::General(cause.to_owned()))
    }
}

/// A group for the Diffie-Hellman key exchange over an elliptic curve.
#[derive(Debug)]
struct KxGroup {
    name: NamedGroup,
    algorithm: &'static agreement::Algorithm,
}

static X25519: KxGroup = KxGroup { name: NamedGroup::X25519, algorithm: &agreement::X25519 };
static P256: KxGroup = KxGroup { name: NamedGroup::secp256r1, algorithm: &agreement::ECDH_P256 };
static P384: KxGroup = KxGroup { name: NamedGroup::secp384r1, algorithm: &agreement::ECDH_P384 };

impl SupportedKxGroup for KxGroup {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let secret = EphemeralPrivateKey::generate(self.algorithm, &SystemRandom::new());
        let secret = secret.map_err(|_| GetRandomFailed)?;
        let public = secret.compute_public_key().map_err(|_| GetRandomFailed)?;
        Ok(Box::new(Exchange { name: self.name, secret, public }))
    }

    fn name(&self) -> NamedGroup {
        self.name
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }
}

/// A key exchange in progress: this side has generated its key pair, and still needs the peer's public key.
struct Exchange {
    name: NamedGroup,
    secret: EphemeralPrivateKey,
    public: agreement::PublicKey,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let peer = UnparsedPublicKey::new(self.secret.algorithm(), peer);
        agreement::agree_ephemeral(self.secret, &peer, |shared| SharedSecret::from(shared))
            .map_err(|_| PeerMisbehaved::InvalidKeyShare.into())
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn group(&self) -> NamedGroup {
        self.name
    }
}

#[cfg(test)]
mod tests;
