//! A small reader for DER, the binary format of certificates (RFC 5280) and keys. It extracts only the keys themselves
//! and the fields that error messages need, and the names that identify a user.
//!
//! It does not decide whether a certificate is trusted: `webpki` does that.

use crate::api::canonical_certificate_name;
use crate::wire::shown::CertificateNames;
use std::fmt::Write;

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT: u8 = 0x06;
const UTC_TIME: u8 = 0x17;
pub(super) const SEQUENCE: u8 = 0x30;
/// `FIELD_n` is the context-specific tag of the optional field with the number n.
pub(super) const FIELD_0: u8 = 0xa0;
pub(super) const FIELD_1: u8 = 0xa1;
const FIELD_3: u8 = 0xa3;

const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const ELLIPTIC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
pub(super) const ED448: &[u8] = &[0x2b, 0x65, 0x71];
const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const P384: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];

const UNNAMED_CURVE: &str = "a curve by parameters instead of its name (`openssl pkey -in OLD -ec_param_enc named_curve \
    -out NEW` names it)";

/// Unsupported algorithms and curves, by the first bytes of their object identifiers.
const UNSUPPORTED: &[(&[u8], &str)] = &[
    (&[0x2b, 0x81, 0x04, 0x00, 0x23], "the curve P-521"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x0a], "the curve secp256k1"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x21], "the curve P-224"),
    (&[0x2b, 0x24, 0x03, 0x03, 0x02, 0x08], "a Brainpool curve"),
    (ED448, "Ed448"),
    (&[0x2b, 0x65, 0x6e], "X25519, which does not sign"),
    (&[0x2a, 0x86, 0x48, 0xce, 0x38, 0x04], "DSA"),
    (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0a], "RSA limited to PSS"),
    (&[0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x03], "ML-DSA"),
];

/// One DER value, which borrows from the input.
#[derive(Clone, Copy)]
pub(super) struct DerValue<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// The encoded value: tag, length and content.
    pub(super) whole: &'a [u8],
}

/// An iterator over consecutive DER values. The field holds the input that has not been read yet.
#[derive(Clone, Copy)]
pub(super) struct DerValues<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for DerValues<'a> {
    type Item = DerValue<'a>;

    /// Returns `None` at the end of the input or at an invalid value. After an invalid value, the remaining input
    /// ([`DerValues::0`]) is not empty.
    fn next(&mut self) -> Option<DerValue<'a>> {
        let (&[tag, first], rest) = self.0.split_first_chunk::<2>()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (length, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        let whole = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(DerValue { tag, content, whole })
    }
}

impl<'a> DerValues<'a> {
    /// Consumes the next value, and returns it if its tag is `tag`.
    pub(super) fn expect(&mut self, tag: u8) -> Option<DerValue<'a>> {
        self.next().filter(|value| value.tag == tag)
    }

    /// Consumes and returns the next value if its tag is `tag`. Otherwise returns `None` and consumes nothing.
    pub(super) fn optional(&mut self, tag: u8) -> Option<DerValue<'a>> {
        if self.0.first() == Some(&tag) { self.next() } else { None }
    }
}

/// If `der` is exactly one value with this tag, returns a reader over the content of that value.
pub(super) fn contents(der: &[u8], tag: u8) -> Option<DerValues<'_>> {
    let mut all = DerValues(der);
    let value = all.expect(tag)?;
    all.0.is_empty().then_some(DerValues(value.content))
}

/// Encodes a value whose content is `parts`. The content must be smaller than 64 KiB.
pub(super) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u16::try_from(content.len()).expect("a public key is shorter than that");
    let mut value = match length.to_be_bytes() {
        [0, short @ 0..=0x7f] => vec![tag, short],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    value.extend(content);
    value
}

/// The algorithm of a key, with its curve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyAlgorithm {
    Rsa,
    P256,
    P384,
    Ed25519,
    /// Any other algorithm, with its name.
    Unsupported(&'static str),
}

impl KeyAlgorithm {
    /// Reads the content of an `AlgorithmIdentifier`.
    pub(super) fn read(mut identifier: DerValues<'_>) -> Option<Self> {
        let algorithm = identifier.expect(OBJECT)?.content;
        let named = match algorithm {
            RSA => return Some(Self::Rsa),
            ED25519 => return Some(Self::Ed25519),
            ELLIPTIC => match identifier.next()? {
                curve if curve.tag == OBJECT => curve.content,
                _ => return Some(Self::Unsupported(UNNAMED_CURVE)),
            },
            other => other,
        };
        Some(Self::of_curve(named))
    }

    /// Returns the algorithm for the curve that the parameters field of an elliptic curve key names.
    pub(super) fn of_curve_field(field: &[u8]) -> Self {
        contents(field, OBJECT)
            .map_or(Self::Unsupported(UNNAMED_CURVE), |name| Self::of_curve(name.0))
    }

    fn of_curve(curve: &[u8]) -> Self {
        let unsupported = || UNSUPPORTED.iter().find(|(start, _)| curve.starts_with(start));
        match curve {
            P256 => Self::P256,
            P384 => Self::P384,
            _ => Self::Unsupported(unsupported().map_or("an unknown algorithm", |(_, name)| name)),
        }
    }
}

/// The size of an RSA key in bits, which is the length of its modulus. In a public key the modulus is the first
/// integer. A private key begins with a one-byte version number, which this function skips.
pub(super) fn rsa_bits(key: &[u8]) -> Option<usize> {
    let numbers = contents(key, SEQUENCE)?.take_while(|value| value.tag == INTEGER);
    let mut numbers = numbers.map(|value| value.content).skip_while(|number| number.len() < 2);
    let modulus = numbers.next()?;
    let modulus = &modulus[modulus.iter().take_while(|byte| **byte == 0).count()..];
    Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
}

/// The fields of a certificate that error messages need.
pub(super) struct Certificate<'a> {
    pub(super) version: u8,
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    /// The encoded `SubjectPublicKeyInfo`.
    pub(super) key: &'a [u8],
    /// Whether the certificate has the CA flag, which marks a certificate authority.
    pub(super) is_authority: bool,
    /// Whether the certificate has subject alternative names, which the certificate of a member needs.
    pub(super) has_names: bool,
    extensions: &'a [u8],
    begins: DerValue<'a>,
    ends: DerValue<'a>,
}

impl<'a> Certificate<'a> {
    pub(super) fn read(der: &'a [u8]) -> Option<Self> {
        let mut fields = DerValues(contents(der, SEQUENCE)?.expect(SEQUENCE)?.content);
        let version = match fields.optional(FIELD_0) {
            Some(version) => contents(version.content, INTEGER)?.0.last()?.saturating_add(1),
            None => 1,
        };
        fields.expect(INTEGER)?;
        fields.expect(SEQUENCE)?;
        let issuer = fields.expect(SEQUENCE)?.content;
        let mut validity = DerValues(fields.expect(SEQUENCE)?.content);
        let subject = fields.expect(SEQUENCE)?.content;
        let key = fields.expect(SEQUENCE)?.whole;
        let extensions = fields.find(|field| field.tag == FIELD_3).map_or(&[][..], |it| it.content);
        Some(Self {
            version,
            issuer,
            subject,
            key,
            is_authority: allows_signing(extensions),
            has_names: extension(extensions, ALTERNATIVE_NAMES).is_some(),
            extensions,
            begins: validity.next()?,
            ends: validity.next()?,
        })
    }

    /// The public key without its algorithm, and without the bit string's first byte (the number of unused bits).
    pub(super) fn public_bits(&self) -> Option<&'a [u8]> {
        let mut fields = contents(self.key, SEQUENCE)?;
        fields.expect(SEQUENCE)?;
        fields.expect(BIT_STRING)?.content.get(1..)
    }

    /// Why the certificate's key is not supported; `None` if no fault is found.
    pub(super) fn key_fault(&self) -> Option<String> {
        let algorithm = contents(self.key, SEQUENCE)?.expect(SEQUENCE)?;
        match KeyAlgorithm::read(DerValues(algorithm.content))? {
            KeyAlgorithm::Unsupported(name) => Some(unsupported(name)),
            KeyAlgorithm::Rsa => match rsa_bits(self.public_bits()?)? {
                2048..=8192 => None,
                bits => Some(format!("an RSA key of {bits} bits, and not of 2048 to 8192")),
            },
            KeyAlgorithm::P256 | KeyAlgorithm::P384 | KeyAlgorithm::Ed25519 => None,
        }
    }

    /// Describes why the certificate is not valid at `now` (Unix seconds), with the date. `None` if it is valid then.
    pub(super) fn out_of_time(&self, now: u64) -> Option<String> {
        let (begins, ends) = (seconds(&self.begins)?, seconds(&self.ends)?);
        let now = i64::try_from(now).ok()?;
        if now < begins {
            Some(format!("is not valid before {}", day(&self.begins)?))
        } else if now > ends {
            Some(format!("has expired on {}", day(&self.ends)?))
        } else {
            None
        }
    }
}

impl CertificateNames {
    /// Reads the names of a certificate. One that cannot be read has none.
    pub(crate) fn read(der: &[u8]) -> Self {
        const DNS_NAME: u8 = 0x82;
        const URI: u8 = 0x86;
        /// UTF8String, PrintableString, TeletexString and IA5String.
        const TEXT: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];
        let Some(certificate) = Certificate::read(der) else { return Self::default() };
        let attributes = DerValues(certificate.subject).flat_map(|set| DerValues(set.content));
        let mut common = attributes.filter_map(|attribute| {
            let mut parts = DerValues(attribute.content);
            (parts.expect(OBJECT)?.content == COMMON_NAME).then(|| parts.next())?
        });
        let only = common.next().filter(|name| TEXT.contains(&name.tag) && common.next().is_none());
        let names = extension(certificate.extensions, ALTERNATIVE_NAMES);
        let names = names.and_then(|it| contents(it.content, SEQUENCE)).into_iter().flatten();
        let names = names.filter(|name| [DNS_NAME, URI].contains(&name.tag));
        let names = names.filter_map(|name| std::str::from_utf8(name.content).ok());
        Self {
            common_name: only.and_then(|name| String::from_utf8(name.content.to_vec()).ok()),
            alternative: names.map(canonical_certificate_name).collect(),
        }
    }
}

/// The common name (CN) in an encoded distinguished name, for messages only. Without a CN, returns the first non-empty
/// attribute.
pub(super) fn common_name(name: &[u8]) -> String {
    let attributes = DerValues(name).flat_map(|set| DerValues(set.content));
    let mut found = String::new();
    for attribute in attributes {
        let mut parts = DerValues(attribute.content);
        let (Some(kind), Some(text)) = (parts.expect(OBJECT), parts.next()) else { continue };
        if found.is_empty() || kind.content == COMMON_NAME {
            found.clear();
            // The name goes to the log. Escape line breaks and control characters.
            let text = String::from_utf8_lossy(text.content);
            let _ = write!(found, "{}", text.escape_debug());
        }
    }
    found
}

pub(super) fn unsupported(name: &str) -> String {
    format!("a key for {name}; supported are P-256, P-384, Ed25519 and RSA")
}

/// Returns the value of the certificate extension with the object identifier `kind`, if there is one.
fn extension<'a>(extensions: &'a [u8], kind: &[u8]) -> Option<DerValue<'a>> {
    contents(extensions, SEQUENCE)?.find_map(|extension| {
        let mut parts = DerValues(extension.content);
        (parts.expect(OBJECT)?.content == kind).then(|| parts.last())?
    })
}

fn allows_signing(extensions: &[u8]) -> bool {
    let found = extension(extensions, BASIC_CONSTRAINTS);
    let constraints = found.and_then(|value| contents(value.content, SEQUENCE));
    constraints.is_some_and(|it| it.0.starts_with(&[0x01, 0x01, 0xff]))
}

/// Converts a DER time to the form `YYYYMMDDhhmmss`.
fn digits(time: &DerValue<'_>) -> Option<String> {
    let text = std::str::from_utf8(time.content).ok()?.strip_suffix('Z')?;
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let text = match (time.tag, text.get(..2)?) {
        (UTC_TIME, year) if year < "50" => format!("20{text}"),
        (UTC_TIME, _) => format!("19{text}"),
        _ => text.to_owned(),
    };
    (text.len() == 14).then_some(text)
}

fn day(time: &DerValue<'_>) -> Option<String> {
    let digits = digits(time)?;
    Some(format!("{}-{}-{}", &digits[..4], &digits[4..6], &digits[6..8]))
}

/// Converts a DER time to seconds since the Unix epoch.
fn seconds(time: &DerValue<'_>) -> Option<i64> {
    let digits = digits(time)?;
    let part = |from: usize, to: usize| digits[from..to].parse::<i64>().ok();
    // Count years from March, so that a leap day is the last day of its year.
    let month = (part(4, 6)? + 9) % 12;
    let year = part(0, 4)? - i64::from(month >= 10);
    let days = 365 * year + year / 4 - year / 100 + year / 400;
    let days = days + (month * 153 + 2) / 5 + part(6, 8)? - 1 - 719_468;
    Some(((days * 24 + part(8, 10)?) * 60 + part(10, 12)?) * 60 + part(12, 14)?)
}
