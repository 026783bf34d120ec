//! Reads certificates and private keys from PEM files (RFC 7468). One file may have both.
//!
//! Invariants
//! - No certificate is skipped, because a missing authority would lock its clients out.
//! - No error has a part of the file. The errors of the parser can quote a line of a key, so they
//!   are dropped.

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::io;

/// Words in the labels of the blocks that may stand beside certificates.
const OTHER_LABELS: [&str; 4] = ["KEY", "PARAMETERS", "CRL", "REQUEST"];

/// All certificates of a file, in their order, and at least one. The error does not name the file.
pub fn certificates(file: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = lines(file)?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
    // The parser takes a block for a comment if it does not know the first line.
    let blocks = count_boundaries(&text, "BEGIN ").max(count_boundaries(&text, "--END "));
    if found.len() < blocks {
        return Err(invalid(format!(
            "only {} of its {blocks} certificates can be read: each needs a line \
             `-----BEGIN CERTIFICATE-----`, base64, and a line `-----END CERTIFICATE-----`. \
             `openssl x509` and `openssl pkcs7 -print_certs` convert other blocks",
            found.len()
        )));
    }
    if found.is_empty() {
        return Err(invalid("it has no certificate, which begins `-----BEGIN CERTIFICATE-----`"));
    }
    Ok(found)
}

/// The private keys of a file, and at least one. The error does not name the file.
pub fn private_keys(file: &[u8]) -> io::Result<Vec<PrivateKeyDer<'static>>> {
    let found: Vec<_> = PrivateKeyDer::pem_slice_iter(lines(file)?.as_bytes()).flatten().collect();
    if found.is_empty() {
        return Err(invalid(
            "it has no private key that can be read: a key has to be unencrypted, in base64 \
             between the lines that `openssl pkey` writes, such as `-----BEGIN PRIVATE KEY-----`",
        ));
    }
    Ok(found)
}

/// The text of a file, without comments and without white space around its lines.
fn lines(file: &[u8]) -> io::Result<String> {
    let text = super::decode(file).map_err(|cause| {
        invalid(format!("{cause}, or convert it to PEM with `openssl` if it is DER or PKCS #12"))
    })?;
    // UTF-16 has no such bytes. A block that was appended in UTF-8 decodes as other letters.
    let is_utf16 = file.starts_with(b"\xff\xfe") || file.starts_with(b"\xfe\xff");
    if is_utf16 && String::from_utf8_lossy(file).contains("BEGIN ") {
        return Err(invalid("it begins in UTF-16 and goes on in UTF-8: save each part as UTF-8"));
    }
    // Files that were joined have a byte order mark in front of each part.
    let lines = text.split(['\r', '\n']).map(|line| line.trim_start_matches('\u{feff}').trim());
    Ok(lines.filter(|line| !line.starts_with('#')).flat_map(|line| [line, "\n"]).collect())
}

/// How often `marker` stands before a label that may be meant for a certificate.
fn count_boundaries(text: &str, marker: &str) -> usize {
    let labels = text.split(marker).skip(1).filter_map(|rest| rest.split(['-', '\n']).next());
    labels.filter(|label| !OTHER_LABELS.iter().any(|other| label.contains(other))).count()
}

fn invalid(cause: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.into())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_block_in_utf8_that_follows_one_in_utf16_is_not_skipped() {
        let block = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n\n";
        let marked = format!("\u{feff}{block}");
        let mut file: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(super::certificates(&file).unwrap().len(), 1);
        file.extend(block.as_bytes());
        let error = super::certificates(&file).unwrap_err().to_string();
        assert!(error.contains("goes on in UTF-8"), "{error}");
    }
}
