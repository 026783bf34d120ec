//! Logs why the TLS handshakes of etcd's clients fail. A client often shows only a timeout.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// The shortest time between two warnings with the same advice.
const WARNING_TIME: Duration = Duration::from_secs(60);

/// When each advice was last logged. One client that keeps failing then does not hide a client with another fault.
#[derive(Debug, Default)]
pub(crate) struct HandshakeLog(BTreeMap<&'static str, Instant>);

impl HandshakeLog {
    pub(crate) fn refused(&mut self, caller: SocketAddr, cause: &Error) {
        let advice = advice(cause);
        if self.0.get(advice).is_none_or(|at| at.elapsed() >= WARNING_TIME) {
            self.0.insert(advice, Instant::now());
            tracing::warn!(%caller, %cause, "the TLS handshake of an etcd client was refused: {advice}");
        }
    }
}

fn advice(cause: &Error) -> &'static str {
    match cause {
        // rustls has no variant for this cause, and only wraps the error of its parser.
        Error::InvalidCertificate(CertificateError::Other(other))
            if format!("{other:?}").contains("UnsupportedCertVersion") =>
        {
            "its certificate has X.509 version 1. Issue it again with an extension, such as extendedKeyUsage=clientAuth"
        }
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => {
            "its certificate has an unsupported signature, such as one with P-521 or SHA-1. Issue it again with P-256 or RSA, and SHA-256"
        }
        Error::InvalidCertificate(_) => {
            "give the client a valid certificate of the trusted authority"
        }
        // A client whose key fits none of the offered signatures either gives up or sends no certificate.
        Error::NoCertificatesPresented
        | Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "it has no certificate of the trusted authority, or one with an unsupported key, such as P-521. Give it one \
             with P-256, P-384, Ed25519 or RSA"
        }
        Error::AlertReceived(_) => "check that the client trusts this member's certificate",
        _ => {
            "check that the client uses https://, and a version of TLS and a cipher that this member offers"
        }
    }
}
