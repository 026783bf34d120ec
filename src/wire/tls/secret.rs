//! TLS with a shared secret in place of certificates.
//!
//! ```text
//! secret ── HKDF-SHA256 ──▶ Ed25519 key ──▶ shown by both sides as a raw public key (RFC 7250)
//! ```
//!
//! The keys only sign handshakes, so a leaked secret does not decrypt recorded traffic.
//! A process can have several secrets. Each side lists its public keys in the extension
//! `certificate_authorities`, and the other side shows one of them. So two processes connect if
//! they have any secret in common.

use super::files::bad_option;
use super::keys;
use super::provider::provider;
use crate::error::Result;
use crate::wire::sealing_key::SealingKey;
use ring::hkdf;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};

/// Every caller gets a public key, and can test guesses against it without a limit.
const CHARACTERS_MIN: usize = 32;
const SECRETS_MAX: usize = 4;
/// Fewer than one in ten million random secrets have fewer different characters.
const DIFFERENT_CHARACTERS_MIN: usize = 8;
const ADVICE: &str = "make one with `quorate secret` or `openssl rand -hex 32`";
/// With another salt or label, the same secret would give another key than in other versions.
const SALT: &[u8] = b"quorate group secret";
const LABEL: &[u8] = b"Ed25519 key for TLS 1.3";
const ANCHOR_LABEL: &[u8] = b"key for the anchor";

/// Builds the configurations from a list of secrets. `origin` names the list in errors.
pub(super) fn configs(list: &[u8], origin: &str) -> Result<(ClientConfig, ServerConfig)> {
    let refuse = |why: String| bad_option(format!("{origin} {why}"));
    let keys = split(list).map_err(refuse)?.into_iter().map(|secret| derive(&secret));
    let keys: Option<Vec<_>> = keys.collect();
    let keys = keys.ok_or_else(|| refuse("gives no key: make another secret".to_owned()))?;
    let provider = Arc::new(provider());
    let keys = Arc::new(SecretKeys {
        names: keys.iter().map(|key| key.cert[0].to_vec().into()).collect(),
        keys,
        algorithms: provider.signature_verification_algorithms,
    });
    let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| bad_option(error.to_string()))?
        .dangerous() // rustls has no verifier of its own for raw public keys.
        .with_custom_certificate_verifier(Arc::clone(&keys) as Arc<_>)
        .with_client_cert_resolver(Arc::clone(&keys) as Arc<_>);
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| bad_option(error.to_string()))?
        .with_client_cert_verifier(Arc::clone(&keys) as Arc<_>)
        .with_cert_resolver(keys);
    Ok((client, server))
}

/// Warnings about secrets that are valid, but not random. They quote no part of the list.
pub(super) fn warnings(list: &[u8], origin: &str) -> Vec<String> {
    let warning = |secret: &str| {
        // Base64 with `/` has capital letters, and neither `-` nor `_`.
        let may_be_base64 = secret.contains(char::is_uppercase) && !secret.contains(['-', '_']);
        let different = (0..=u8::MAX).filter(|it| secret.as_bytes().contains(it)).count();
        if secret.contains('/') && !may_be_base64 {
            return Some(format!(
                "{origin} looks like a path, and that text itself is used as the secret: give the \
                 secret's value, or name its file in QUORATE_SECRET_FILE"
            ));
        }
        (different < DIFFERENT_CHARACTERS_MIN).then(|| format!("{origin} can be guessed: {ADVICE}"))
    };
    split(list).unwrap_or_default().iter().filter_map(|secret| warning(secret)).collect()
}

/// The secrets of a list. The error quotes no part of the list.
fn split(list: &[u8]) -> Result<Vec<String>, String> {
    let text =
        crate::util::text::decode(list).map_err(|cause| format!("cannot be read: {cause}"))?;
    let is_separator = |character: char| character.is_whitespace() || character == ',';
    let lines = text.lines().filter(|it| !it.trim_start_matches(is_separator).starts_with('#'));
    let secrets: Vec<_> =
        lines.flat_map(|it| it.split(is_separator)).filter(|it| !it.is_empty()).collect();
    // An unexpanded variable can be long enough, and is known to strangers.
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "+/=-_".contains(it);
    match secrets.iter().map(|it| it.len()).min() {
        None => Err(format!("is empty: {ADVICE}")),
        Some(length @ ..CHARACTERS_MIN) if secrets.len() > 1 => Err(format!(
            "has a part of {length} characters, which is too short. A line break, a space or a \
             comma begins another secret: join a wrapped line, and give a comment a line of its \
             own. Or {ADVICE}"
        )),
        Some(length @ ..CHARACTERS_MIN) => Err(format!(
            "is too short, with {length} characters in place of at least {CHARACTERS_MIN}: {ADVICE}"
        )),
        _ if !secrets.iter().all(|it| it.chars().all(is_plain)) => {
            Err(format!("has a character besides letters, digits and `+/=-_`: {ADVICE}"))
        }
        _ if secrets.len() > SECRETS_MAX => {
            Err(format!("lists more than {SECRETS_MAX} secrets: remove the old ones"))
        }
        _ => Ok(secrets.into_iter().map(str::to_owned).collect()),
    }
}

/// Blocks. The error leaves the path out if that is a secret in the wrong option.
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>> {
    crate::util::text::read_bytes(path).map_err(|error| {
        let name = path.as_os_str().as_encoded_bytes();
        bad_option(match split(name).is_ok() && warnings(name, "").is_empty() {
            true => format!(
                "cannot read the file with the secret, whose name looks like a secret itself: \
                 {error}. For that text, use the option without _FILE"
            ),
            false => format!("cannot read {}: {error}", path.display()),
        })
    })
}

/// The keys for the anchor, from a list of secrets. `origin` names the list in errors.
pub(super) fn sealing_keys(list: &[u8], origin: &str) -> Result<Vec<SealingKey>> {
    let secrets = split(list).map_err(|why| bad_option(format!("{origin} {why}")))?;
    let keys = secrets.iter().map(|secret| expand(secret, ANCHOR_LABEL).map(SealingKey));
    keys.collect::<Option<_>>().ok_or_else(|| bad_option(format!("{origin} gives no key")))
}

/// Reads the option `anchor_key`. A secret gives the same key there, so that a group can move to
/// certificates and keep its anchor.
#[cfg(feature = "node")]
pub(crate) fn read_anchor_key(list: &[u8], origin: &str) -> Result<Vec<SealingKey>> {
    if !warnings(list, origin).is_empty() {
        return Err(bad_option(format!("{origin} is a path, or can be guessed: {ADVICE}")));
    }
    sealing_keys(list, origin)
}

fn expand(secret: &str, label: &[u8]) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, SALT).extract(secret.as_bytes());
    extracted.expand(&[label], hkdf::HKDF_SHA256).ok()?.fill(&mut key).ok()?;
    Some(key)
}

fn derive(secret: &str) -> Option<Arc<CertifiedKey>> {
    let key = keys::from_seed(&expand(secret, LABEL)?)?;
    let public = key.public_key()?.to_vec();
    Some(Arc::new(CertifiedKey::new(vec![public.into()], key)))
}

/// Shows and verifies the keys of the secrets, on both sides of a connection.
#[derive(Debug)]
struct SecretKeys {
    keys: Vec<Arc<CertifiedKey>>,
    /// The public part of each key.
    names: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SecretKeys {
    /// A key that the peer has listed, or else any. The peer then refuses that key with an alert,
    /// from which both sides learn that their secrets differ.
    fn choose(&self, listed: &[impl AsRef<[u8]>]) -> Option<Arc<CertifiedKey>> {
        let is_listed =
            |key: &&Arc<CertifiedKey>| listed.iter().any(|it| it.as_ref() == key.cert[0].as_ref());
        self.keys.iter().find(is_listed).or(self.keys.first()).cloned()
    }

    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        match self.names.iter().any(|own| own.as_ref() == shown.as_ref()) {
            true => Ok(()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }
}

impl ResolvesServerCert for SecretKeys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.choose(hello.certificate_authorities().unwrap_or_default())
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }
}

impl ResolvesClientCert for SecretKeys {
    fn resolve(&self, listed: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.choose(listed)
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The methods that the verifiers of both sides have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = shown.as_ref().into();
            verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for SecretKeys {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.names)
    }

    verify_signatures!();
}

impl ClientCertVerifier for SecretKeys {
    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    verify_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_rustls::rustls::client::AlwaysResolvesClientRawPublicKeys;
    use tokio_rustls::rustls::server::AlwaysResolvesServerRawPublicKeys;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    /// OpenSSL has computed the expected key.
    #[test]
    fn a_secret_keeps_its_public_key() {
        let key = derive(SECRET).unwrap();
        let hex: String = key.cert[0][12..].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "f0d73eac958a84de528c22ebb96e2388e3f1ad9599419a23a44c462d092f26cf");
    }

    #[test]
    fn line_ends_and_spaces_do_not_matter_and_errors_quote_no_secret() {
        for list in ["S", "S\n", "\u{feff}S\r\n", " S ", "S,", "\u{feff}# of May\r\nS"] {
            assert_eq!(split(list.replace('S', SECRET).as_bytes()).unwrap(), [SECRET]);
        }
        let errors = [
            ("\n", "empty"),
            ("0123", "short"),
            ("S\n0123", "line break"),
            ("${S}", "letters"),
            ("\"S\"", "letters"),
            ("S S S S S", "more"),
        ];
        for (list, cause) in errors {
            let error = split(list.replace('S', SECRET).as_bytes()).unwrap_err();
            assert!(error.contains(cause) && !error.contains("0123"), "{error}");
        }
    }

    #[test]
    fn a_secret_in_place_of_its_file_is_not_quoted() {
        let error = |path: &str| read_file(path.as_ref()).unwrap_err().to_string();
        assert!(!error(SECRET).contains("0123"));
        assert!(error("/run/secrets/quorate/missing-secret").contains("missing-secret"));
    }

    #[test]
    fn a_path_and_a_repeated_character_get_a_warning() {
        let of = |list: &str| warnings(list.as_bytes(), "it").concat();
        assert!(of("/run/secrets/quorate/group-secret").contains("QUORATE_SECRET_FILE"));
        assert!(of("projects/shop/secrets/quorate/versions/latest").contains("path"));
        assert!(of(&"0".repeat(32)).contains("guessed"));
        assert_eq!(of(&format!("{SECRET} /Qk3vX/9pLw0aZr7Tn2+uY5cHd8eJm4sB1gF6iOx=")), "");
    }

    #[tokio::test]
    async fn each_side_refuses_another_key_and_the_right_public_key_without_its_secret() {
        let right = derive(SECRET).unwrap();
        let other = derive("other").unwrap();
        let copied = Arc::new(CertifiedKey::new(right.cert.clone(), other.key.clone()));
        let connects = async |client_key: &Arc<_>, server_key: &Arc<_>| {
            let (mut client, mut server) = configs(SECRET.as_bytes(), "").unwrap();
            client.client_auth_cert_resolver =
                Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(client_key)));
            server.cert_resolver =
                Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(server_key)));
            let (near, far) = tokio::io::duplex(1 << 16);
            let near = TlsConnector::from(Arc::new(client)).connect("a".try_into().unwrap(), near);
            tokio::try_join!(near, TlsAcceptor::from(Arc::new(server)).accept(far)).is_ok()
        };
        assert!(connects(&right, &right).await);
        for wrong in [other, copied] {
            assert!(!connects(&wrong, &right).await && !connects(&right, &wrong).await);
        }
    }
}
