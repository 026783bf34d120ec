//! Turns the bytes of a file into text, for this crate and for the other crates of quorate.
//!
//! It is no part of the API, and can change with any version.

#[cfg(feature = "pem")]
pub mod pem;

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// A bundle of all public authorities has about a twentieth of this.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark. Line ends stay.
///
/// The error contains none of the bytes, which may be secret.
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // No text has a zero byte. UTF-16 without its mark has many, and would be a wrong password.
    if is_malformed || text.contains('\0') {
        let cause = "it is not UTF-8, or UTF-16 with a byte order mark: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
    }
    Ok(text)
}

/// Reads a whole file, and [decodes](decode) it. The error does not name the file.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&read_bytes(path)?)?.into_owned())
}

/// Reads a file of settings, secrets or certificates. A wrong path can name one without an end.
pub fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        let cause = format!("it has more than {FILE_BYTES_MAX} bytes: check the path");
        return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
    }
    Ok(bytes)
}

/// Whether a character has no shape, or reorders the text around it. The joiners are not among
/// these, because some scripts need them.
#[must_use]
pub fn is_invisible(char: char) -> bool {
    matches!(char, '\u{ad}' | '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

#[cfg(test)]
#[expect(clippy::little_endian_bytes, reason = "Windows saves UTF-16 in that order")]
mod tests {
    use super::decode;

    const TEXT: &str = "pässword 🔑\r\n";

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn each_encoding_with_a_byte_order_mark_gives_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        let little = utf16(&marked, u16::to_le_bytes);
        let big = utf16(&marked, u16::to_be_bytes);
        for bytes in [TEXT.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
    }

    #[test]
    fn other_bytes_are_refused_and_never_replaced() {
        let latin1 = b"p\xe4ssword";
        let cut_off = b"\xff\xfep\0a";
        let lone_surrogate = b"\xff\xfe\x3d\xd8";
        let utf32 = b"\xff\xfe\0\0p\0\0\0";
        let unmarked = utf16("password", u16::to_le_bytes);
        for bytes in [&latin1[..], cut_off, lone_surrogate, utf32, &unmarked] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.ends_with("save it as UTF-8"), "{bytes:?}: {error}");
        }
    }
}
