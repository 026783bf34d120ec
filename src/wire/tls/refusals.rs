//! Says why a certificate or a handshake was refused, and logs the handshakes that a member has refused.
//!
//! Most errors of rustls show only the name of their variant, so this file adds the next step.

use crate::logging::LoggedCondition;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

/// Returns the rustls error that an I/O error wraps, if there is one.
pub(super) fn of_rustls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Explains why a certificate is refused, at the start or in a handshake.
pub(super) fn describe_certificate(error: &CertificateError) -> String {
    let meaning = match error {
        // The text of rustls lists all algorithms as bytes.
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            return "a signature of its chain has an unsupported algorithm: sign with P-256, P-384, \
                    Ed25519 or RSA, with SHA-256 or SHA-384, and for PSS with a salt as long as the hash"
                .to_owned();
        }
        CertificateError::UnknownIssuer => {
            "no authority that this side trusts has signed it, or an intermediate certificate is missing"
        }
        CertificateError::BadSignature => {
            "another authority of the same name has signed it, or an RSA key of its chain does not have 2048 to 8192 bits"
        }
        CertificateError::NotValidForName => {
            "it needs a name of members itself, and a wildcard does not count"
        }
        _ => return error.to_string(),
    };
    format!("{error} ({meaning})")
}

/// Explains the error of a failed TLS handshake to an operator. Both the client and the server use this.
pub(super) fn describe(error: &Error) -> String {
    use AlertDescription as Alert;
    let meaning = match error {
        Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)
        | Error::AlertReceived(Alert::AccessDenied) => {
            return "the other side has another secret: give both the same QUORATE_SECRET".into();
        }
        Error::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension)
        | Error::AlertReceived(Alert::HandshakeFailure) => {
            "does one side have a secret, and the other certificates?"
        }
        Error::InvalidCertificate(error) => {
            return format!("invalid peer certificate: {}", describe_certificate(error));
        }
        Error::NoCertificatesPresented => {
            "it has none, or none with a key for P-256, P-384, Ed25519 or RSA"
        }
        Error::AlertReceived(Alert::UnknownCA) => {
            "the other side does not trust the authority of this side's certificate"
        }
        Error::AlertReceived(Alert::DecryptError) => {
            "the other side cannot verify a signature of this side's certificate, and has the cause in its own log or error"
        }
        Error::InvalidMessage(_) => "does the other side use TLS?",
        Error::PeerIncompatible(_) => {
            "quorate needs TLS 1.3, and keys for P-256, P-384, Ed25519 or RSA"
        }
        _ => return error.to_string(),
    };
    format!("{error} ({meaning})")
}

/// Rate-limits the log records about failed incoming handshakes to a few a minute.
#[derive(Debug)]
pub(super) struct RefusalLog {
    limit: LoggedCondition,
    /// The number of failures that were not logged since the last log record.
    skipped: u64,
}

impl Default for RefusalLog {
    fn default() -> Self {
        Self { limit: LoggedCondition::new(Duration::ZERO), skipped: 0 }
    }
}

impl RefusalLog {
    /// Counts a failure. If it should be logged, returns how many failures were skipped since the last log record.
    pub(super) fn count(&mut self) -> Option<u64> {
        let is_due = self.limit.holds().is_some();
        // Treat each failure as a new event: that allows a few log records a minute, an ongoing event only one.
        self.limit.ends();
        if is_due {
            return Some(std::mem::take(&mut self.skipped));
        }
        self.skipped += 1;
        None
    }
}

/// Logs a failed handshake. `ends` has the addresses of the caller and of this side.
pub(super) fn log(error: &Error, ends: [Option<SocketAddr>; 2], skipped: u64) {
    let [caller, address] = ends.map(|end| end.map(tracing::field::display));
    let cause = describe(error);
    tracing::warn!(caller, address, cause, skipped, "a TLS handshake was refused");
}
