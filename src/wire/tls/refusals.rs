//! Says why a certificate or a handshake was refused, and logs the handshakes that a member has refused.
//!
//! A rustls error shows only the name of its enum variant, and algorithms as raw bytes. This file turns that into what
//! an operator needs: the name of the algorithm, and how to fix the problem.

use super::der::{self, DerValues, KeyAlgorithm};
use crate::logging::LoggedCondition;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04];
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
const NIST: &[u8] = &[0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x03];

/// Returns the rustls error that an I/O error wraps, if there is one.
pub(super) fn of_rustls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes a certificate whose signature cannot be checked, because `ring` lacks the algorithm.
pub(super) fn unsupported_signature(error: &Error) -> Option<String> {
    use CertificateError::{
        UnsupportedSignatureAlgorithmContext as Algorithm,
        UnsupportedSignatureAlgorithmForPublicKeyContext as Key,
    };
    match error {
        Error::InvalidCertificate(Algorithm { signature_algorithm_id: id, .. }) => {
            Some(signed_with(DerValues(id).expect(der::OBJECT).map_or(&[], |it| it.content)))
        }
        Error::InvalidCertificate(Key { public_key_algorithm_id: id, .. }) => {
            let KeyAlgorithm::Unsupported(name) = KeyAlgorithm::read(DerValues(id))? else {
                return None;
            };
            Some(format!("a certificate is signed with {}", der::unsupported(name)))
        }
        _ => None,
    }
}

/// Builds the error text for an unsupported signature algorithm, given its object identifier: its name, and the fix.
fn signed_with(algorithm: &[u8]) -> String {
    const HASH: &str = "sign it with SHA-256 or SHA-384 (`openssl x509 -req -sha256`)";
    const SALT: &str = "supported are SHA-256, SHA-384 and SHA-512 with a salt as long as the hash \
        (`-sigopt rsa_pss_saltlen:digest`)";
    const KEY: &str = "an authority needs a key for P-256, P-384, Ed25519 or RSA";
    let after = |start| algorithm.strip_prefix(start);
    let (name, remedy) = match (after(ECDSA), after(RSA), after(NIST)) {
        (Some([1]), ..) => ("ECDSA and SHA-1", HASH),
        (Some([3, 1]), ..) => ("ECDSA and SHA-224", HASH),
        (Some([3, 4]), ..) => ("ECDSA and SHA-512", HASH),
        (_, Some([4]), _) => ("RSA and MD5", HASH),
        (_, Some([5]), _) => ("RSA and SHA-1", HASH),
        (_, Some([14]), _) => ("RSA and SHA-224", HASH),
        (_, Some([10]), _) => ("these parameters of RSA-PSS", SALT),
        (.., Some([1..=8])) => ("DSA", KEY),
        (.., Some([9..=16])) => ("SHA-3", HASH),
        _ if algorithm == der::ED448 => ("Ed448", KEY),
        _ => ("an unknown algorithm", KEY),
    };
    format!("a certificate is signed with {name}, which quorate cannot verify: {remedy}")
}

/// Explains the error of a failed TLS handshake to an operator. Both the client and the server use this.
pub(super) fn describe(error: &Error) -> String {
    use AlertDescription as Alert;
    if let Some(cause) = unsupported_signature(error) {
        return cause;
    }
    let meaning = match error {
        Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)
        | Error::AlertReceived(Alert::AccessDenied) => {
            return "the other side has another secret: give both the same QUORATE_SECRET".into();
        }
        Error::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension)
        | Error::AlertReceived(Alert::HandshakeFailure) => {
            "does one side have a secret, and the other certificates?"
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "no authority that this side trusts has signed it"
        }
        Error::InvalidCertificate(CertificateError::BadSignature) => {
            "another authority of the same name has signed it, or an RSA key of its chain does not have 2048 to 8192 bits"
        }
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            "it needs a name of members itself, and a wildcard does not count"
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
