//! Decides whether a certificate belongs to a member: the authority must have signed it, and it must be valid for one
//! of the names in `Tls::member_names` or `Tls::set_further_member_names`.
//!
//! The node id that a member claims is not checked against its certificate. A member could therefore impersonate
//! another member, but every member is trusted with the whole state anyway.

use super::files::bad_option;
use crate::error::Result;
use crate::util::poison::IgnorePoison;
use crate::wire::shown::CertificateNames;
use std::sync::{Arc, RwLock};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    self, CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

/// The names of members that the application changes while the node runs. All clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct FurtherNames(Arc<RwLock<Vec<ServerName<'static>>>>);

impl FurtherNames {
    pub(super) fn set(&self, names: &[String]) -> Result<()> {
        *self.0.write().ignore_poison() = parse_names(names)?;
        Ok(())
    }

    fn get(&self) -> Vec<ServerName<'static>> {
        self.0.read().ignore_poison().clone()
    }
}

fn parse_names(names: &[String]) -> Result<Vec<ServerName<'static>>> {
    let parsed = names.iter().map(|name| {
        ServerName::try_from(name.clone()).map_err(|error| {
            bad_option(format!("{name:?} is not a valid name of members: {error}"))
        })
    });
    parsed.collect()
}

/// Verifies the certificates of members.
#[derive(Debug)]
pub(super) struct MemberVerifier {
    chain: Arc<WebPkiServerVerifier>,
    /// The names that mark a certificate as that of a member. Never empty.
    names: Vec<ServerName<'static>>,
    further: FurtherNames,
}

impl MemberVerifier {
    /// Accepts certificates that one of the authorities in `roots` has signed for one of the names.
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        provider: Arc<CryptoProvider>,
        names: &[String],
        further: FurtherNames,
    ) -> Result<Self> {
        let names = parse_names(names)?;
        if names.is_empty() {
            return Err(bad_option(
                "members need at least one name, which tells them from clients".to_owned(),
            ));
        }
        let chain = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
        Ok(Self { chain: chain.map_err(|error| bad_option(error.to_string()))?, names, further })
    }

    /// The server name (SNI) that a client sends in the handshake. Any of `names` would work, because a member shows
    /// the same certificate whichever name the client asks for.
    pub(super) fn first_name(&self) -> ServerName<'static> {
        self.names.first().expect("there is at least one").clone()
    }

    /// Whether `certificate` is valid for one of the member names. The caller must already have verified its chain.
    pub(super) fn has(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
        // rustls also accepts a wildcard, which would make each web server of a domain a member.
        let is_listed = |name: &ServerName<'_>| {
            let ServerName::DnsName(name) = name else { return true };
            let name = name.as_ref().trim_end_matches('.').to_ascii_lowercase();
            CertificateNames::read(certificate).alternative.contains(&name)
        };
        let is_valid =
            |name: &ServerName<'_>| verify_server_name(&parsed, name).is_ok() && is_listed(name);
        self.names.iter().chain(&self.further.get()).any(is_valid)
    }

    /// Verifies the certificate of a server as rustls does, but accepts any of the names.
    pub(super) fn verify(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        ocsp: &[u8],
        now: UnixTime,
    ) -> core::result::Result<ServerCertVerified, rustls::Error> {
        let mut verified =
            Err(rustls::Error::from(CertificateError::ApplicationVerificationFailure));
        for name in self.names.iter().chain(&self.further.get()) {
            verified = self.chain.verify_server_cert(shown, between, name, ocsp, now);
            if verified.is_ok() {
                break;
            }
        }
        if verified.is_ok() && !self.has(shown) {
            return Err(CertificateError::NotValidForName.into());
        }
        verified
    }
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> core::result::Result<ServerCertVerified, rustls::Error> {
        self.verify(shown, between, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> core::result::Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls12_signature(message, shown, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> core::result::Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
