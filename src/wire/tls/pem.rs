//! Reads PEM files (RFC 7468), and tolerates the formatting changes that editors and tools commonly make.
//!
//! ```text
//!  subject=/CN=example         text between the blocks is skipped
//!  -----BEGIN CERTIFICATE-----
//!  MIIB...                     base64
//!  -----END CERTIFICATE-----   the next block may begin on the same line, for example after `cat` of a file without a
//!                              final line break
//! ```
//!
//! A byte order mark, the line breaks of any system, and white space around lines are allowed.
//!
//! Invariants
//! - An unreadable certificate or key block is an error, because silently skipping an authority would lock its clients
//!   out. Data without a BEGIN line only causes a warning, for compatibility with version 0.1.0.
//! - Errors contain line numbers and fixed text, but nothing from the file, because that could be a part of a key.

use super::der;
use std::borrow::Cow;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// One block of a PEM file: the text from a BEGIN line to its END line.
pub(super) struct PemBlock {
    /// The type that the BEGIN line names, such as `CERTIFICATE`.
    pub(super) label: String,
    /// The number of the BEGIN line; the first line of a file is 1.
    pub(super) line: usize,
    pub(super) is_encrypted: bool,
    base64: String,
}

impl PemBlock {
    fn holds_key_or_certificate(&self) -> bool {
        self.label.contains("KEY") || self.label.contains("CERTIFICATE")
    }

    pub(super) fn decode(&self) -> Result<Vec<u8>, String> {
        // Use the base64 decoder of rustls, because it runs in constant time. It accepts only a whole PEM block, so add
        // the BEGIN and END lines.
        let text =
            format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----", self.base64);
        let decoded = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes());
        let decoded = decoded.ok().map(|key| key.secret_pkcs8_der().to_vec());
        let is_whole = |der: &Vec<u8>| der::DerValues(der).next().is_some();
        let line = self.line;
        decoded.filter(is_whole).ok_or_else(|| {
            format!("the block that begins in line {line} is damaged, or a part of it is missing")
        })
    }
}

/// Returns all blocks of a file, and a warning if certificate or key data lies outside of the blocks. The error
/// describes what is wrong with the file.
pub(super) fn blocks(bytes: &[u8]) -> Result<(Vec<PemBlock>, Option<String>), String> {
    let text = text(bytes)?;
    let mut blocks = Vec::new();
    let (mut open, mut stray) = (None::<PemBlock>, None);
    for (index, line) in text.split('\n').enumerate() {
        let number = index + 1;
        let mut rest = line.trim_matches(is_blank);
        while !rest.is_empty() {
            if let Some(begin) = rest.strip_prefix(BEGIN) {
                if let Some(block) = open.take().filter(PemBlock::holds_key_or_certificate) {
                    return Err(missing_end(&block));
                }
                let label = begin.strip_suffix(DASHES).filter(|label| !label.contains("--"));
                let Some(label) = label else { return Err(joined_lines(number, line)) };
                let (label, base64) = (label.to_owned(), String::new());
                open = Some(PemBlock { label, line: number, is_encrypted: false, base64 });
                break;
            }
            let Some(block) = &mut open else {
                if looks_like_data(rest) {
                    stray.get_or_insert_with(|| {
                        format!(
                            "line {number} has data of a certificate or key, but no line \
                             `-----BEGIN …-----` is before it"
                        )
                    });
                }
                break;
            };
            if let Some(end) = rest.strip_prefix(END) {
                let after = end.strip_prefix(&*block.label).and_then(|it| it.strip_prefix(DASHES));
                if let Some(after) = after {
                    rest = after.trim_start_matches(is_blank);
                    blocks.extend(open.take());
                    continue;
                }
            }
            match block.add(number, rest) {
                Err(error) if block.holds_key_or_certificate() => return Err(error),
                _ => break,
            }
        }
    }
    match open.filter(PemBlock::holds_key_or_certificate) {
        Some(block) => Err(missing_end(&block)),
        None => Ok((blocks, stray)),
    }
}

impl PemBlock {
    fn add(&mut self, number: usize, line: &str) -> Result<(), String> {
        if line.contains(DASHES) || line.contains("\\n") {
            return Err(joined_lines(number, line));
        }
        // A line with a colon is a header and not data. OpenSSL's old key format marks an encrypted key with such a
        // header.
        if line.contains(':') {
            self.is_encrypted |= line.contains("ENCRYPTED");
            return Ok(());
        }
        let data = line.chars().filter(|letter| !is_blank(*letter));
        self.base64.extend(data);
        // Check that the line is base64, except in an encrypted key: its headers can continue on lines that have no
        // colon and are not base64.
        if !self.is_encrypted && !line.chars().all(|it| is_base64(it) || is_blank(it)) {
            return Err(format!("line {number} has characters that are not of base64"));
        }
        Ok(())
    }
}

/// The content of a file as text, with all line breaks as `\n`.
fn text(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let has_boundary = bytes.windows(DASHES.len()).any(|it| it == DASHES.as_bytes());
    if !has_boundary && let Some(what) = describe_binary(bytes) {
        return Err(what.to_owned());
    }
    let wide = b"-\0-\0-";
    let is_wide = bytes.windows(wide.len()).any(|it| it == wide);
    if is_wide || bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        let remedy = "save it as UTF-8 (PowerShell: `Set-Content -Encoding ascii`)";
        return Err(format!("it is saved as UTF-16, at least in part: {remedy}"));
    }
    // The text between the blocks may have any encoding.
    let text = String::from_utf8_lossy(bytes);
    if !text.contains('\r') {
        return Ok(text);
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").into())
}

/// If the file has a known binary format, returns a message with the format and the command that converts it to PEM.
fn describe_binary(bytes: &[u8]) -> Option<&'static str> {
    if bytes.starts_with(&[0xfe, 0xed, 0xfe, 0xed]) {
        return Some(
            "it is a keystore of Java, not PEM: `keytool -importkeystore -srckeystore OLD \
             -destkeystore NEW.p12 -deststoretype pkcs12`, then `openssl pkcs12 -in NEW.p12 -nodes`",
        );
    }
    let fields = der::contents(bytes, der::SEQUENCE)?;
    let tags: Vec<u8> = fields.map(|field| field.tag).take(3).collect();
    Some(match tags[..] {
        _ if der::Certificate::read(bytes).is_some() => {
            "it is a certificate in DER, not PEM: `openssl x509 -inform DER -in OLD -out NEW`"
        }
        [der::INTEGER, der::SEQUENCE, der::SEQUENCE] | [der::INTEGER, der::SEQUENCE]
            if fields.into_iter().next().is_some_and(|version| version.content == [3]) =>
        {
            "it is in PKCS #12, not PEM: `openssl pkcs12 -in OLD -nodes -nokeys -out CERTIFICATE`, \
             and `openssl pkcs12 -in OLD -nodes -nocerts -out KEY`"
        }
        [der::INTEGER, der::SEQUENCE | der::INTEGER | der::OCTET_STRING, ..] => {
            "it is a private key in DER, not PEM: `openssl pkey -inform DER -in OLD -out NEW`"
        }
        [der::OBJECT, ..] => {
            "it is in PKCS #7, not PEM: `openssl pkcs7 -inform DER -in OLD -print_certs -out NEW`"
        }
        _ => "it is in DER, not PEM: `openssl` converts it",
    })
}

fn missing_end(block: &PemBlock) -> String {
    format!("the block that begins in line {} has no end: the file is cut off", block.line)
}

/// The error message for a line in which line breaks are missing, so that several PEM lines are joined.
fn joined_lines(number: usize, line: &str) -> String {
    let remedy = if line.contains("\\n") {
        "it has `\\n` as two characters in place of line ends: `printf '%b'` writes real ones"
    } else {
        "`-----BEGIN …-----` and `-----END …-----` need lines of their own"
    };
    format!("line ends are missing in line {number}: {remedy}")
}

/// Whether a line outside of the blocks looks like a part of a certificate or key. If so, the BEGIN line of that
/// certificate or key is missing or misspelled.
fn looks_like_data(line: &str) -> bool {
    // In base64, every certificate begins with `MI`, and so do most keys.
    let is_data =
        |word: &str| word.len() >= 40 && word.starts_with("MI") && word.chars().all(is_base64);
    let is_boundary = line.starts_with(['-', '\u{2010}', '\u{2013}', '\u{2014}', '"', '\'']);
    is_data(line)
        || is_boundary && line.split([' ', '\\']).any(|word| is_data(word.trim_start_matches('n')))
}

fn is_blank(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{200b}' | '\0')
}

fn is_base64(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '+' | '/' | '=')
}
