//! Reads the names by which a verified certificate identifies a user or a member.

use super::der::{DerValues, OBJECT};
use crate::api::canonical_certificate_name;
use crate::wire::shown::CertificateNames;
use tokio_rustls::rustls::pki_types::CertificateDer;

/// The object identifier of the attribute `CN`.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// The tags of UTF8String, PrintableString, TeletexString and IA5String.
const TEXT: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];

impl CertificateNames {
    /// Reads the names of a certificate. One that cannot be read has none.
    pub(crate) fn read(der: &[u8]) -> Self {
        let der = CertificateDer::from(der);
        let Ok(certificate) = webpki::EndEntityCert::try_from(&der) else { return Self::default() };
        let alternative = certificate.valid_dns_names().chain(certificate.valid_uri_names());
        Self {
            common_name: common_name(certificate.subject()),
            alternative: alternative.map(canonical_certificate_name).collect(),
        }
    }
}

/// `webpki` gives the subject only as DER: sets of attributes, each with a type and a value.
fn common_name(subject: &[u8]) -> Option<String> {
    let mut names = Vec::new();
    for attribute in DerValues(subject).flat_map(|set| DerValues(set.content)) {
        let mut parts = DerValues(attribute.content);
        if parts.expect(OBJECT)?.content == COMMON_NAME {
            names.push(parts.next()?);
        }
    }
    // With several common names, the authority may have checked another one than this code takes.
    let [name] = names[..] else { return None };
    if !TEXT.contains(&name.tag) {
        return None;
    }
    String::from_utf8(name.content.to_vec()).ok()
}
