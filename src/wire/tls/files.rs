//! Reads certificates and private keys from PEM files. An error names the file, the fault, and the command that
//! corrects it.
//!
//! Files are read as OpenSSL reads them. A file may contain both certificates and keys. Other types of PEM blocks are
//! skipped, and so is text between the blocks. But where OpenSSL would silently ignore the rest of a file, this module
//! returns an error.

use super::der::{self, Certificate, DerValues};
use super::keys;
use super::pem::{self, PemBlock};
use crate::error::{Error, Reason, Result};
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer,
};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};

const SWAPPED: &str = "`Tls::new` takes the file of the authority, `identity` the file of the certificate and then \
    the file of its key";

pub(super) fn bad_option(detail: String) -> Error {
    Reason::BadOption { detail }.into()
}

fn bad_file(file: &Path, detail: &str) -> Error {
    bad_option(format!("{}: {detail}", file.display()))
}

/// Returns all certificates of a file in order, and fails if it has none. Adds a warning for the log to `notes` if a
/// part of the file is skipped.
pub(super) fn certificates(
    file: &Path,
    bytes: &[u8],
    notes: &mut Vec<String>,
) -> Result<Vec<CertificateDer<'static>>> {
    let (blocks, stray) = pem::blocks(bytes).map_err(|detail| bad_file(file, &detail))?;
    let (mut found, mut skipped) = (Vec::new(), stray);
    for block in &blocks {
        match certificate(block) {
            Ok(certificate) => found.extend(certificate.map(CertificateDer::from)),
            Err(detail) if is_of_openssl(block) => drop(skipped.get_or_insert(detail)),
            Err(detail) => return Err(bad_file(file, &detail)),
        }
    }
    if let Some(detail) = skipped {
        if found.is_empty() {
            return Err(bad_file(file, &detail));
        }
        notes.push(format!("{}: {detail}; this part is skipped", file.display()));
    }
    if found.is_empty() {
        let instead = instead_of_certificate(&blocks, bytes);
        return Err(bad_option(format!("{} has no certificate{instead}", file.display())));
    }
    Ok(found)
}

/// Whether the block is in OpenSSL's `TRUSTED CERTIFICATE` format, or is a PKCS #7 bundle. For compatibility with
/// quorate 0.1.0, an unreadable block of these types is skipped if the file has other certificates.
fn is_of_openssl(block: &PemBlock) -> bool {
    matches!(&*block.label, "TRUSTED CERTIFICATE" | "PKCS7" | "CMS")
}

/// The certificate in a block; `None` if the block contains something else.
fn certificate(block: &PemBlock) -> Result<Option<Vec<u8>>, String> {
    let line = block.line;
    let der = match &*block.label {
        "CERTIFICATE" | "X509 CERTIFICATE" => block.decode()?,
        "TRUSTED CERTIFICATE" => without_conditions(&block.decode()?).ok_or_else(|| {
            format!(
                "the certificate in line {line} has OpenSSL's conditions of trust, which do not \
                 count here: `openssl x509 -in OLD -out NEW` takes them off"
            )
        })?,
        "PKCS7" | "CMS" => {
            return Err(format!(
                "line {line} begins certificates in PKCS #7: `openssl pkcs7 -print_certs -in OLD \
                 -out NEW` takes them out"
            ));
        }
        _ => match block.decode() {
            Ok(der) if Certificate::read(&der).is_some() => {
                return Err(format!(
                    "line {line} begins a certificate, but does not say `-----BEGIN CERTIFICATE-----`"
                ));
            }
            _ => return Ok(None),
        },
    };
    if Certificate::read(&der).is_none() {
        return Err(format!("the certificate that begins in line {line} is damaged"));
    }
    Ok(Some(der))
}

/// Extracts the certificate from an OpenSSL `TRUSTED CERTIFICATE` block. Returns `None` if the block limits what the
/// certificate is trusted for.
fn without_conditions(der: &[u8]) -> Option<Vec<u8>> {
    let mut parts = DerValues(der);
    let certificate = parts.expect(der::SEQUENCE)?.whole.to_vec();
    let mut notes = parts.next().into_iter().flat_map(|notes| DerValues(notes.content));
    let has_condition = notes.any(|note| matches!(note.tag, der::SEQUENCE | der::FIELD_0));
    (!has_condition).then_some(certificate)
}

fn instead_of_certificate(blocks: &[PemBlock], bytes: &[u8]) -> String {
    let has = |label: &str| blocks.iter().any(|block| block.label.contains(label));
    if has("PRIVATE KEY") {
        format!(", but a private key: {SWAPPED}")
    } else if has("CERTIFICATE REQUEST") {
        ", but a request for one, which the authority has to sign: `openssl x509 -req \
         -copy_extensions copy -in REQUEST -CA CA -CAkey KEY -out NEW`"
            .to_owned()
    } else if has("PUBLIC KEY") {
        ", but a public key".to_owned()
    } else {
        nothing(bytes)
    }
}

fn nothing(bytes: &[u8]) -> String {
    let is_empty = bytes.iter().all(|byte| byte.is_ascii_whitespace());
    if is_empty { ": it is empty" } else { ": no line begins with `-----BEGIN`" }.to_owned()
}

/// Returns all private keys of a file, and fails if it has none. If a key comes without its public part, the public
/// part is taken from a certificate in `chain`.
pub(super) fn private_keys(
    file: &Path,
    bytes: &[u8],
    chain: &[CertificateDer<'_>],
) -> Result<Vec<Arc<dyn SigningKey>>> {
    let unreadable = |detail| {
        bad_option(format!("{} has no private key that can be read: {detail}", file.display()))
    };
    let (blocks, stray) = pem::blocks(bytes).map_err(unreadable)?;
    if let Some(detail) = stray.filter(|_| blocks.is_empty()) {
        return Err(unreadable(detail));
    }
    let (mut found, mut unfit) = (Vec::new(), None);
    for block in blocks.iter().filter(|block| block.label.contains("PRIVATE KEY")) {
        match private_key(block, chain) {
            Ok(key) => found.push(key),
            Err(detail) => unfit = unfit.or(Some(detail)),
        }
    }
    match unfit {
        _ if !found.is_empty() => Ok(found),
        Some(detail) => Err(bad_file(file, &detail)),
        None => {
            let instead = instead_of_key(&blocks, bytes);
            Err(bad_option(format!("{} has no private key{instead}", file.display())))
        }
    }
}

fn private_key(
    block: &PemBlock,
    chain: &[CertificateDer<'_>],
) -> Result<Arc<dyn SigningKey>, String> {
    let label = &*block.label;
    if block.is_encrypted || label == "ENCRYPTED PRIVATE KEY" {
        let remedy = "`openssl pkey -in OLD -out NEW` decrypts it";
        return Err(format!("its private key is encrypted: {remedy}"));
    }
    let key = match label {
        "PRIVATE KEY" => PrivatePkcs8KeyDer::from(block.decode()?).into(),
        "RSA PRIVATE KEY" => PrivatePkcs1KeyDer::from(block.decode()?).into(),
        "EC PRIVATE KEY" => PrivateSec1KeyDer::from(block.decode()?).into(),
        "DSA PRIVATE KEY" => return Err(format!("it has {}", der::unsupported("DSA"))),
        "OPENSSH PRIVATE KEY" => {
            let remedy = "`ssh-keygen -p -N '' -m PKCS8 -f FILE` converts it in place";
            return Err(format!("its private key is in the form of OpenSSH: {remedy}"));
        }
        _ => return Err(format!("line {} begins an unknown kind of private key", block.line)),
    };
    keys::load(&key, chain)
}

fn instead_of_key(blocks: &[PemBlock], bytes: &[u8]) -> String {
    let has = |label: &str| blocks.iter().any(|block| block.label.contains(label));
    if has("REQUEST") {
        ", but a request for a certificate".to_owned()
    } else if has("CERTIFICATE") {
        format!(", but a certificate: {SWAPPED}")
    } else if has("PUBLIC KEY") {
        ", but a public key".to_owned()
    } else {
        nothing(bytes)
    }
}

/// Combines a certificate chain with the key that belongs to its first certificate. `files` has the paths of the
/// certificate file and the key file, for error messages.
pub(super) fn certified(
    files: (&Path, &Path),
    chain: Vec<CertificateDer<'static>>,
    keys: &[Arc<dyn SigningKey>],
) -> Result<CertifiedKey> {
    let key_of = |certificate: &CertificateDer<'_>| {
        let wanted = Certificate::read(certificate)?.key;
        keys.iter().find(|key| key.public_key().is_some_and(|key| key.as_ref() == wanted))
    };
    let (file, key_file) = (files.0.display(), files.1.display());
    if let Some(key) = chain.first().and_then(key_of) {
        let key = Arc::clone(key);
        return Ok(CertifiedKey::new(chain, key));
    }
    let detail = match chain.iter().position(|certificate| key_of(certificate).is_some()) {
        Some(position) => format!(
            "{file}: the certificates are in the wrong order: that of the key in {key_file} has to \
             be the first, and is number {}",
            position + 1
        ),
        None => format!(
            "the certificate and the key do not go together: the key in {key_file} is not that of \
             the certificate in {file}"
        ),
    };
    Err(bad_option(detail))
}

/// Describes a defect of this process's certificate that makes peers refuse it, whichever authority has signed it.
/// Returns `None` if it finds no such defect.
pub(super) fn fault_of_own(der: &CertificateDer<'_>) -> Option<String> {
    let own = Certificate::read(der)?;
    if own.version != 3 {
        return Some(format!(
            "it is a certificate of version {}, which cannot have names: `openssl x509 -req` makes \
             one of version 3 with `-extfile` or `-copy_extensions copy`",
            own.version
        ));
    }
    if own.is_authority {
        return Some(
            "it is the certificate of an authority, which can be that of no member and no client: \
             have the authority sign another"
                .to_owned(),
        );
    }
    own.key_fault().map(|key| format!("it is for {key}"))
}

/// If every certificate in `authorities` is unusable as an authority, describes the defect of the last certificate.
pub(super) fn fault_of_authorities(authorities: &[CertificateDer<'_>]) -> Option<String> {
    let mut fault = None;
    for der in authorities {
        let authority = Certificate::read(der)?;
        // Detect a member's certificate that was passed as the authority by mistake. It lacks the CA flag, but so does
        // an authority's certificate without extensions. To tell them apart, also check that it has subject alternative
        // names and is not self-signed.
        let is_end =
            !authority.is_authority && authority.has_names && authority.issuer != authority.subject;
        let end = || {
            let issuer = der::common_name(authority.issuer);
            format!("it is not the certificate of an authority, but one that `{issuer}` has signed")
        };
        let key = || authority.key_fault().map(|key| format!("the authority has {key}"));
        fault = Some(if is_end { end() } else { key()? });
    }
    fault
}

/// Describes the first unsupported key among the issuers of `chain`, both intermediate and root authorities.
pub(super) fn fault_of_issuers(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<String> {
    let issuers: Vec<_> =
        chain.iter().filter_map(|it| Some(Certificate::read(it)?.issuer)).collect();
    let known = chain.iter().chain(authorities).filter_map(|it| Certificate::read(it));
    known.filter(|it| issuers.contains(&it.subject)).find_map(|issuer| {
        let name = der::common_name(issuer.subject);
        issuer.key_fault().map(|key| format!("the authority `{name}` has {key}"))
    })
}

/// Describes why `chain` does not lead to any of `authorities`. Compares only issuer and subject names, not signatures.
pub(super) fn missing_issuer(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<String> {
    let issued_by = |issuer: &[u8], list: &[CertificateDer<'_>]| {
        list.iter().position(|it| Certificate::read(it).is_some_and(|it| it.subject == issuer))
    };
    let mut last = Certificate::read(chain.first()?)?;
    for _ in chain {
        if issued_by(last.issuer, authorities).is_some() {
            let name = der::common_name(last.issuer);
            return Some(format!("another authority of the same name, `{name}`, has signed it"));
        }
        let Some(next) = issued_by(last.issuer, chain) else { break };
        last = Certificate::read(&chain[next])?;
    }
    let (subject, issuer) = (der::common_name(last.subject), der::common_name(last.issuer));
    Some(format!(
        "`{issuer}` has signed `{subject}`, and the certificate of `{issuer}` is neither in that file \
         nor in this one"
    ))
}
