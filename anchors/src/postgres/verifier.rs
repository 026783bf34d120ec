//! Checks the certificate of the server as far as `sslmode` demands.
//!
//! The commands in PostgreSQL's manual make certificates that rustls alone refuses.
//!
//! | certificate | accepted |
//! |---|---|
//! | of X.509 version 1, or self-signed | if nothing is checked, or `sslrootcert` has a copy of it |
//! | with only a common name | if `sslrootcert` names a file, and no authority restricts names |

use crate::invalid;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::io;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::{ID_CE_NAME_CONSTRAINTS, ID_CE_SUBJECT_ALT_NAME};
use x509_cert::der::{Decode, Encode};
use x509_cert::{Certificate, TbsCertificate};

/// Each check includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    Nothing,
    Authority,
    Name,
}

#[derive(Debug)]
pub(super) struct Verifier {
    check: Check,
    roots: RootCertStore,
    /// The certificates in `sslrootcert`. Empty if the system's authorities count.
    given: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Blocks.
    pub(super) fn new(
        check: Check,
        given: Option<Vec<CertificateDer<'static>>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        if check != Check::Nothing {
            let of_system = || rustls_native_certs::load_native_certs().certs;
            roots.add_parsable_certificates(given.clone().unwrap_or_else(of_system));
            if roots.is_empty() {
                return Err(invalid(
                    "no certificate authority is found: set sslrootcert to a PEM file",
                ));
            }
        }
        Ok(Self { check, roots, given: given.unwrap_or_default(), algorithms })
    }

    fn has_common_name(&self, own: &[u8], chain: &[CertificateDer<'_>], host: &str) -> bool {
        // rustls applies the constraints of an authority only to alternative names.
        let is_unrestricted = |der: &CertificateDer<'_>| {
            parse(der).is_ok_and(|it| lacks(&it, ID_CE_NAME_CONSTRAINTS))
        };
        let Ok(own) = parse(own) else { return false };
        let name = own.subject().iter().find(|it| it.oid == COMMON_NAME).map(|it| it.value.value());
        !self.given.is_empty()
            && lacks(&own, ID_CE_SUBJECT_ALT_NAME)
            && self.given.iter().chain(chain).all(is_unrestricted)
            && name.is_some_and(|it| it.eq_ignore_ascii_case(host.as_bytes()))
    }
}

fn parse(der: &[u8]) -> Result<TbsCertificate, Error> {
    Ok(Certificate::from_der(der).or(Err(CertificateError::BadEncoding))?.tbs_certificate().clone())
}

fn lacks(certificate: &TbsCertificate, extension: ObjectIdentifier) -> bool {
    certificate.extensions().into_iter().flatten().all(|it| it.extn_id != extension)
}

fn check_dates(der: &[u8], now: UnixTime) -> Result<(), Error> {
    let validity = *parse(der)?.validity();
    match now.as_secs() {
        now if now < validity.not_before.to_unix_duration().as_secs() => {
            Err(CertificateError::NotValidYet.into())
        }
        now if now > validity.not_after.to_unix_duration().as_secs() => {
            Err(CertificateError::Expired.into())
        }
        _ => Ok(()),
    }
}

/// The public key of a certificate that rustls cannot parse.
fn key_if_unparsed(der: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    ParsedCertificate::try_from(der).err()?;
    Some(parse(der).ok()?.subject_public_key_info().to_der().ok()?.into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = || ParsedCertificate::try_from(own);
        if self.given.iter().any(|it| it == own) {
            check_dates(own, now)?;
        } else if self.check != Check::Nothing {
            let all = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed()?, &self.roots, chain, now, all)?;
        }
        if self.check == Check::Name && !self.has_common_name(own, chain, &name.to_str()) {
            verify_server_name(&parsed().or(Err(CertificateError::NotValidForName))?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = key_if_unparsed(own) else {
            return verify_tls12_signature(message, own, signed, &self.algorithms);
        };
        let key =
            webpki::RawPublicKeyEntity::try_from(&key).or(Err(CertificateError::BadEncoding))?;
        let of_scheme = self.algorithms.mapping.iter().filter(|it| it.0 == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|it| it.1);
        match algorithms.any(|it| key.verify_signature(*it, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match key_if_unparsed(own) {
            Some(key) => {
                verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
            }
            None => verify_tls13_signature(message, own, signed, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
