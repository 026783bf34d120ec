//! Turns the PEM files into certificates and a signing key. Each error names its file.

use super::keys;
use crate::error::{Error, Reason, Result};
use crate::util::text::pem;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};

pub(super) fn bad_option(detail: String) -> Error {
    Reason::BadOption { detail }.into()
}

fn bad_file(file: &Path, cause: impl Display) -> Error {
    bad_option(format!("{}: {cause}", file.display()))
}

/// Returns all certificates of a file in order, and fails if it has none.
pub(super) fn certificates(file: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let found = pem::certificates(bytes).map_err(|cause| bad_file(file, cause))?;
    for (index, certificate) in found.iter().enumerate() {
        // A block that has lost a line is still base64. And a key with the label of a certificate
        // must not be sent to peers. This call parses certificates of all versions.
        if let Err(error) = webpki::anchor_from_trusted_cert(certificate) {
            let number = index + 1;
            let cause = format!("certificate {number} is damaged ({error}): copy it again");
            return Err(bad_file(file, cause));
        }
    }
    Ok(found)
}

/// Returns the usable private keys of a file, and fails if it has none.
pub(super) fn private_keys(
    file: &Path,
    bytes: &[u8],
    chain: &[CertificateDer<'_>],
) -> Result<Vec<Arc<dyn SigningKey>>> {
    let mut usable = Vec::new();
    let mut refusal = None;
    for key in pem::private_keys(bytes).map_err(|cause| bad_file(file, cause))? {
        match keys::load(&key, chain) {
            Ok(key) => usable.push(key),
            Err(cause) => refusal = Some(cause),
        }
    }
    match refusal {
        Some(cause) if usable.is_empty() => Err(bad_file(file, cause)),
        _ => Ok(usable),
    }
}

/// Combines a chain with the key of its first certificate.
pub(super) fn certified(
    (file, key_file): (&Path, &Path),
    chain: Vec<CertificateDer<'static>>,
    keys: &[Arc<dyn SigningKey>],
) -> Result<CertifiedKey> {
    let own = chain.first().expect("`certificates` refuses a file without any");
    let own = webpki::EndEntityCert::try_from(own).map_err(|error| {
        let next = "issue one of X.509 version 3, without unknown critical extensions";
        bad_file(file, format!("its first certificate cannot be used ({error}): {next}"))
    })?;
    let wanted = own.subject_public_key_info();
    let Some(key) = keys.iter().find(|key| key.public_key().as_ref() == Some(&wanted)) else {
        return Err(bad_option(format!(
            "the certificate and the key do not go together: the key in {} is not that of the \
             first certificate in {}",
            key_file.display(),
            file.display()
        )));
    };
    Ok(CertifiedKey::new(chain, Arc::clone(key)))
}
