//! Reads and writes the DER values of which keys consist. `ring` has no parser for some of the
//! encodings that OpenSSL and Java write. Certificates are parsed by `webpki`.

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
/// `FIELD_n` is the context-specific tag of the optional field with the number n.
pub(super) const FIELD_0: u8 = 0xa0;
pub(super) const FIELD_1: u8 = 0xa1;

const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const ELLIPTIC: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const P384: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];

/// One DER value, which borrows from the input.
#[derive(Clone, Copy)]
pub(super) struct DerValue<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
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
        self.0 = rest;
        Some(DerValue { tag, content })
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
}

impl KeyAlgorithm {
    /// Reads the content of an `AlgorithmIdentifier`. `None` for an unsupported algorithm.
    pub(super) fn read(mut identifier: DerValues<'_>) -> Option<Self> {
        match identifier.expect(OBJECT)?.content {
            RSA => Some(Self::Rsa),
            ED25519 => Some(Self::Ed25519),
            ELLIPTIC => Self::of_curve(identifier.0),
            _ => None,
        }
    }

    /// Reads the parameters of an elliptic curve key. `None` unless they name a supported curve.
    pub(super) fn of_curve(parameters: &[u8]) -> Option<Self> {
        match contents(parameters, OBJECT)?.0 {
            P256 => Some(Self::P256),
            P384 => Some(Self::P384),
            _ => None,
        }
    }
}
