//! Private keys that sign handshakes: ECDSA with P-256 and P-384, Ed25519, and RSA, in every encoding that OpenSSL
//! writes.
//!
//! Errors and `Debug` output may name the algorithm of a key, but never contain key material.

use super::der::{
    BIT_STRING, DerValues, FIELD_0, FIELD_1, INTEGER, KeyAlgorithm, OCTET_STRING, SEQUENCE,
    contents, encode,
};
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
};
use std::fmt;
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::sign::{Signer, SigningKey};
use tokio_rustls::rustls::{Error, SignatureAlgorithm, SignatureScheme};

const UNUSABLE: &str = "its private key is damaged, or of an unsupported kind: use the named \
    curve P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits and OpenSSL's defaults";

/// Loads a key. The caller puts the name of the file in front of the error text.
///
/// Java writes elliptic curve keys without their public part. For such a key, the public part is taken from one of the
/// `certificates`.
pub(super) fn load(
    key: &PrivateKeyDer<'_>,
    certificates: &[CertificateDer<'_>],
) -> Result<Arc<dyn SigningKey>, &'static str> {
    let pair = match key {
        PrivateKeyDer::Pkcs1(key) => rsa(key.secret_pkcs1_der()),
        PrivateKeyDer::Sec1(key) => elliptic(key.secret_sec1_der(), None, certificates),
        PrivateKeyDer::Pkcs8(key) => any(key.secret_pkcs8_der(), certificates),
        _ => Err(UNUSABLE),
    }?;
    Ok(signing_key(pair))
}

pub(super) fn from_seed(seed: &[u8; 32]) -> Option<Arc<dyn SigningKey>> {
    Ed25519KeyPair::from_seed_unchecked(seed).ok().map(Pair::Ed25519).map(signing_key)
}

fn signing_key(pair: Pair) -> Arc<dyn SigningKey> {
    let (algorithm, public) = match &pair {
        Pair::P256(pair) => (&alg_id::ECDSA_P256, pair.public_key().as_ref()),
        Pair::P384(pair) => (&alg_id::ECDSA_P384, pair.public_key().as_ref()),
        Pair::Ed25519(pair) => (&alg_id::ED25519, pair.public_key().as_ref()),
        Pair::Rsa(pair) => (&alg_id::RSA_ENCRYPTION, pair.public().as_ref()),
    };
    let algorithm = encode(SEQUENCE, &[algorithm.as_ref()]);
    // A bit string begins with the number of unused bits in its last byte.
    let public = encode(SEQUENCE, &[&algorithm, &encode(BIT_STRING, &[&[0], public])]);
    Arc::new(Key { public: public.into(), pair: Arc::new(pair) })
}

/// Loads a key of any supported algorithm from PKCS #8 format, whose header names the algorithm.
fn any(der: &[u8], certificates: &[CertificateDer<'_>]) -> Result<Pair, &'static str> {
    let parts = || {
        let mut fields = contents(der, SEQUENCE)?;
        fields.expect(INTEGER)?;
        let algorithm = KeyAlgorithm::read(DerValues(fields.expect(SEQUENCE)?.content))?;
        Some((algorithm, fields.expect(OCTET_STRING)?.content))
    };
    let (algorithm, key) = parts().ok_or(UNUSABLE)?;
    match algorithm {
        KeyAlgorithm::Rsa => rsa(key),
        KeyAlgorithm::P256 | KeyAlgorithm::P384 => elliptic(key, Some(algorithm), certificates),
        KeyAlgorithm::Ed25519 => {
            // Use the `maybe_unchecked` parser, because OpenSSL writes these keys without their public part. The strict
            // parser would refuse them.
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map_err(|_| UNUSABLE)?;
            Ok(Pair::Ed25519(pair))
        }
    }
}

fn rsa(der: &[u8]) -> Result<Pair, &'static str> {
    RsaKeyPair::from_der(der).map(Pair::Rsa).map_err(|_| UNUSABLE)
}

/// Loads an elliptic curve key in SEC 1 format. If PKCS #8 wrapped the key, `outside` is the curve in that wrapper.
fn elliptic(
    der: &[u8],
    outside: Option<KeyAlgorithm>,
    certificates: &[CertificateDer<'_>],
) -> Result<Pair, &'static str> {
    let parts = || {
        let mut fields = contents(der, SEQUENCE)?;
        fields.expect(INTEGER)?;
        let private = fields.expect(OCTET_STRING)?.content;
        let curve = match fields.optional(FIELD_0) {
            Some(parameters) => Some(KeyAlgorithm::of_curve(parameters.content)?),
            None => None,
        };
        Some((private, curve, fields.optional(FIELD_1)))
    };
    let (private, inner, public) = parts().ok_or(UNUSABLE)?;
    let by_length = if private.len() > 32 { KeyAlgorithm::P384 } else { KeyAlgorithm::P256 };
    let curve = outside.or(inner).unwrap_or(by_length);
    let pair = |public: &[u8]| {
        let random = SystemRandom::new();
        let pair = |algorithm: &'static EcdsaSigningAlgorithm| {
            EcdsaKeyPair::from_private_key_and_public_key(algorithm, private, public, &random).ok()
        };
        match curve {
            KeyAlgorithm::P384 => pair(&signature::ECDSA_P384_SHA384_ASN1_SIGNING).map(Pair::P384),
            _ => pair(&signature::ECDSA_P256_SHA256_ASN1_SIGNING).map(Pair::P256),
        }
    };
    if let Some(public) = public {
        let public = contents(public.content, BIT_STRING).and_then(|bits| bits.0.get(1..));
        return public.and_then(pair).ok_or(UNUSABLE);
    }
    let found = certificates.iter().find_map(|certificate| pair(&public_key(certificate)?));
    found.ok_or("its private key has no public part, and belongs to no certificate here")
}

/// The public key in a certificate, without its algorithm.
fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = webpki::anchor_from_trusted_cert(certificate).ok()?;
    let mut fields = DerValues(&parsed.subject_public_key_info);
    fields.expect(SEQUENCE)?;
    // A bit string begins with the number of unused bits in its last byte.
    Some(fields.expect(BIT_STRING)?.content.get(1..)?.to_vec())
}

enum Pair {
    P256(EcdsaKeyPair),
    P384(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    Rsa(RsaKeyPair),
}

impl Pair {
    /// The signature schemes of the key, the preferred one first.
    fn schemes(&self) -> &'static [SignatureScheme] {
        match self {
            Self::P256(_) => &[SignatureScheme::ECDSA_NISTP256_SHA256],
            Self::P384(_) => &[SignatureScheme::ECDSA_NISTP384_SHA384],
            Self::Ed25519(_) => &[SignatureScheme::ED25519],
            Self::Rsa(_) => &[
                SignatureScheme::RSA_PSS_SHA512,
                SignatureScheme::RSA_PSS_SHA384,
                SignatureScheme::RSA_PSS_SHA256,
            ],
        }
    }
}

struct Key {
    pair: Arc<Pair>,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("algorithm", &self.algorithm()).finish_non_exhaustive()
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = *self.pair.schemes().iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(Signing { pair: Arc::clone(&self.pair), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(self.public.as_ref()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match &*self.pair {
            Pair::P256(_) | Pair::P384(_) => SignatureAlgorithm::ECDSA,
            Pair::Ed25519(_) => SignatureAlgorithm::ED25519,
            Pair::Rsa(_) => SignatureAlgorithm::RSA,
        }
    }
}

/// A key with the scheme that was agreed for one handshake.
struct Signing {
    pair: Arc<Pair>,
    scheme: SignatureScheme,
}

impl fmt::Debug for Signing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signing").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}

impl Signer for Signing {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let random = SystemRandom::new();
        let failed = |_| Error::General("a handshake could not be signed".to_owned());
        match &*self.pair {
            Pair::P256(pair) | Pair::P384(pair) => {
                Ok(pair.sign(&random, message).map_err(failed)?.as_ref().to_vec())
            }
            Pair::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
            Pair::Rsa(pair) => {
                let encoding: &dyn RsaEncoding = match self.scheme {
                    SignatureScheme::RSA_PSS_SHA512 => &signature::RSA_PSS_SHA512,
                    SignatureScheme::RSA_PSS_SHA384 => &signature::RSA_PSS_SHA384,
                    _ => &signature::RSA_PSS_SHA256,
                };
                let mut signed = vec![0; pair.public().modulus_len()];
                pair.sign(encoding, &random, message, &mut signed).map_err(failed)?;
                Ok(signed)
            }
        }
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
