//! Tests which certificate and key files are accepted, and the error messages for files that are refused.

use super::authority::{Authority, MEMBER};
use crate::error::Reason;
use crate::logging::tests::Records;
use crate::wire::{CertificateNames, Tls};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tracing::Level;

/// Reads a file from `tests/keys`: keys and certificates that the tests cannot generate.
fn sample(name: &str) -> Vec<u8> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/keys");
    fs::read(dir.join(name)).unwrap()
}

/// The certificate, key and authority files of a member. Each test replaces the files that it examines.
struct Files {
    authority: Authority,
    other: TempDir,
}

impl Files {
    fn new() -> Self {
        let authority = Authority::new();
        authority.issue("member", &[MEMBER]);
        Self { authority, other: tempfile::tempdir().unwrap() }
    }

    fn text(&self, file: &str) -> String {
        fs::read_to_string(self.authority.path(file)).unwrap()
    }

    fn write(&self, file: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.other.path().join(file);
        fs::write(&path, bytes).unwrap();
        path
    }

    fn with_authority(&self, bytes: impl AsRef<[u8]>) -> Tls {
        let (certificate, key) =
            (self.authority.path("member.pem"), self.authority.path("member.key"));
        Tls::new(self.write("new_ca.pem", bytes)).identity(certificate, key)
    }

    fn with_certificate(&self, bytes: impl AsRef<[u8]>) -> Tls {
        let key = self.authority.path("member.key");
        self.authority.anonymous().identity(self.write("new.pem", bytes), key)
    }

    fn with_key(&self, bytes: impl AsRef<[u8]>) -> Tls {
        let certificate = self.authority.path("member.pem");
        self.authority.anonymous().identity(certificate, self.write("new.key", bytes))
    }
}

pub(super) fn refusal(tls: &Tls) -> String {
    let error = tls.check().expect_err("the file is refused");
    let Reason::BadOption { detail } = error.reason() else { panic!("{error:?}") };
    detail.clone()
}

fn utf16(text: &str) -> Vec<u8> {
    let units = std::iter::once('\u{feff}').chain(text.chars()).map(|it| it as u16);
    units.flat_map(|unit| [unit.to_be_bytes()[1], unit.to_be_bytes()[0]]).collect()
}

fn base64_of(pem: &str) -> String {
    pem.lines().filter(|line| !line.starts_with('-')).collect()
}

fn decoded(pem: &str) -> Vec<u8> {
    use tokio_rustls::rustls::pki_types::pem::{PemObject, SectionKind};
    <(SectionKind, Vec<u8>)>::from_pem_slice(pem.as_bytes()).unwrap().1
}

/// Returns variants of `text` as different systems and editors would save it, each with a description.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let texts = [
        ("a byte order mark", format!("\u{feff}{text}")),
        ("CRLF", text.replace('\n', "\r\n")),
        ("CR", text.replace('\n', "\r")),
        ("blanks around lines", text.replace('\n', " \t\n  ")),
        ("empty lines", text.replace('\n', "\n\n")),
        ("no line end", text.trim_end().to_owned()),
        ("text around it", format!("Certificate:\n    Data: 00:11\n{text}# the end\n")),
    ];
    let mut all = Vec::from(texts.map(|(how, text)| (how, text.into_bytes())));
    all.push(("UTF-16", utf16(&text.replace('\n', "\r\n"))));
    all
}

#[test]
fn pem_files_are_accepted_with_any_line_endings_whitespace_or_surrounding_text() {
    let files = Files::new();
    for (how, text) in saved(&files.text("ca.pem")) {
        files.with_authority(text).check().unwrap_or_else(|error| panic!("{how}: {error}"));
    }
    for (how, text) in saved(&files.text("member.pem")) {
        files.with_certificate(text).check().unwrap_or_else(|error| panic!("{how}: {error}"));
    }
    for (how, text) in saved(&files.text("member.key")) {
        files.with_key(text).check().unwrap_or_else(|error| panic!("{how}: {error}"));
    }
    // `openssl ecparam -genkey` writes the parameters in front of the key.
    let curve = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
    let both = files.text("member.pem") + curve + &files.text("member.key");
    files.with_certificate(&both).check().unwrap();
    files.with_key(&both).check().unwrap();
    let keys = String::from_utf8(sample("p256.key")).unwrap() + &files.text("member.key");
    files.with_key(keys).check().expect("the key of the certificate is found among several");
}

#[test]
fn all_authorities_in_a_file_are_trusted() {
    let (old, new) = (Files::new(), Files::new());
    let (first, second) = (old.text("ca.pem"), new.text("ca.pem"));
    for both in [
        format!("{first}{second}"),
        format!("\u{feff}{first}{second}"),
        format!("{first}\u{feff}{second}"),
    ] {
        for files in [&old, &new] {
            files.with_authority(&both).check().unwrap_or_else(|error| panic!("{error}\n{both}"));
        }
    }
}

#[test]
fn a_bundle_is_refused_if_one_of_its_certificates_cannot_be_read() {
    let files = Files::new();
    let (ca, other) = (files.text("ca.pem"), Files::new().text("ca.pem"));
    let lines: Vec<&str> = other.lines().collect();
    let without = |index: usize| {
        let rest = lines.iter().enumerate().filter(|(line, _)| *line != index);
        rest.map(|(_, line)| format!("{line}\n")).collect::<String>()
    };
    let text_of = |name| String::from_utf8(sample(name)).unwrap();
    for broken in [
        without(0),
        without(lines.len() - 1),
        other.replace('\n', " ") + "\n",
        other.replace('\n', "\\n") + "\n",
        other.replace("-----", "—"),
        other.replacen("-----", "----", 1),
        other.replace("CERTIFICATE", "X509 CERTIFICATE"),
        other.replace("CERTIFICATE", "Certificate"),
        other.replace("MI", "M*"),
        text_of("pkcs7.pem"),
        text_of("trusted.pem"),
    ] {
        for bundle in [format!("{ca}{broken}"), format!("{broken}{ca}")] {
            let refused = refusal(&files.with_authority(&bundle));
            assert!(refused.contains("new_ca.pem: only "), "{refused}\n{bundle}");
            assert!(refused.contains("of its 2 certificates can be read"), "{refused}\n{bundle}");
        }
    }
    let joined = refusal(&files.with_authority(format!("{}{other}", ca.trim_end())));
    assert!(joined.contains("only 1 of its 2 certificates"), "{joined}");
    let shortened = refusal(&files.with_authority(ca.clone() + &without(2)));
    assert!(shortened.contains("certificate 2 is damaged"), "{shortened}");
    // A certificate that is commented out was disabled on purpose, so it is not an error.
    let comment: String = other.lines().map(|line| format!("# {line}\n")).collect();
    files.with_authority(format!("{comment}{ca}")).check().unwrap();
    refusal(&files.with_authority(other.clone() + &ca.replace("-----B", "#-----B")));
}

#[test]
fn the_error_for_an_unusable_key_or_certificate_names_the_file_and_the_cause() {
    let files = Files::new();
    let (ca, member, key) =
        (files.text("ca.pem"), files.text("member.pem"), files.text("member.key"));
    for (bytes, text) in [
        (sample("encrypted.key"), "has to be unencrypted"),
        (sample("encrypted_sec1.key"), "has to be unencrypted"),
        (sample("openssh.key"), "`openssl pkey`"),
        (sample("no_public.key"), "has no public part, and belongs to no certificate here"),
        (sample("public.key"), "no private key"),
        (sample("p256.key"), "do not go together"),
        (member.clone().into(), "no private key"),
        (Vec::new(), "no private key"),
        (decoded(&key), "convert it to PEM"),
    ] {
        let refused = refusal(&files.with_key(bytes));
        assert!(refused.contains(text) && refused.contains("new.key"), "{refused} for {text}");
    }
    for (bytes, text) in [
        (format!("{ca}{member}").into_bytes(), "not that of the first certificate"),
        (sample("request.pem"), "no certificate"),
        (key.clone().into(), "no certificate"),
        (decoded(&member), "convert it to PEM"),
        (Vec::new(), "no certificate"),
    ] {
        let refused = refusal(&files.with_certificate(bytes));
        assert!(refused.contains(text) && refused.contains("new.pem"), "{refused} for {text}");
    }
    for (bytes, text) in [
        (Files::new().text("ca.pem").into_bytes(), "another authority of the same name"),
        (sample("p521.pem"), "no authority that this side trusts"),
        (key.into(), "no certificate"),
    ] {
        let refused = refusal(&files.with_authority(&bytes));
        assert!(refused.contains(text) && refused.contains("new_ca.pem"), "{refused} for {text}");
    }
    // The key lacks its public part, so this error also shows that the certificate has supplied it.
    let own = files.write("own.key", sample("no_public.key"));
    let version1 = files.write("version1.pem", sample("version1.pem"));
    let refused = refusal(&files.authority.anonymous().identity(version1, own));
    assert!(refused.contains("issue one of X.509 version 3"), "{refused}");
}

#[test]
fn the_names_in_a_certificate_of_openssl_are_read() {
    let names_in = |file| CertificateNames::read(&decoded(str::from_utf8(&sample(file)).unwrap()));
    for file in ["signed/ecdsa_sha256.pem", "signed/rsa_sha512.pem", "signed/by_ed448.pem"] {
        let names = names_in(file);
        assert_eq!(names.common_name.as_deref(), Some("member"), "{file}");
        assert_eq!(names.alternative, [MEMBER], "{file}");
    }
    let names = names_in("many_names.pem");
    assert_eq!(names.common_name.as_deref(), Some("Jürgen"));
    assert_eq!(names.alternative, ["pay_1.example.org", "*.example.org", "spiffe://a/Pay"]);
    assert_eq!(names_in("two_common_names.pem").common_name, None);
    for names in [names_in("version1.pem"), names_in("request.pem"), CertificateNames::read(b"")] {
        assert_eq!((names.common_name, names.alternative.len()), (None, 0));
    }
}

/// `openssl x509 -req` makes a certificate without the CA flag if the command names no extensions.
#[test]
fn an_authority_certificate_without_the_ca_flag_is_trusted() {
    let authority = Authority::new();
    authority.issue_below_unmarked("member", &[MEMBER]);
    authority.as_one("member").of_member().check().unwrap();
    authority.anonymous().check().unwrap();
}

#[test]
fn a_chain_needs_its_intermediate_after_the_own_certificate() {
    let files = Files::new();
    let (middle, end) = files.authority.issue_below("below", &[MEMBER]);
    let key = files.authority.path("below.key");
    let tls = |chain: String| {
        files.authority.anonymous().identity(files.write("chain.pem", chain), key.clone())
    };
    tls(format!("{end}{middle}")).of_member().check().unwrap();
    let refused = refusal(&tls(end.clone()));
    assert!(refused.contains("an intermediate certificate is missing"), "{refused}");
    let refused = refusal(&tls(format!("{middle}{end}")));
    assert!(refused.contains("not that of the first certificate"), "{refused}");
}

/// Whether `text` contains a part of the secret bytes of `key`, in base64, in hex, or as a list of numbers.
///
/// Only a match of 48 bits counts, in each form. A shorter part of the random key could match unrelated text by chance,
/// such as the protocol name, which `Debug` prints as a list of numbers.
fn shows(text: &str, key: &str) -> bool {
    // These ranges locate the secret in a P-256 key in PKCS #8 format. The rest of the file is not secret.
    let secret = &decoded(key)[36..66];
    let base64 = &base64_of(key)[48..88];
    let list = |bytes: &[u8]| bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(", ");
    let hex = |bytes: &[u8]| bytes.iter().map(|it| format!("{it:02x}")).collect::<String>();
    let raw = secret.windows(6).flat_map(|part| [list(part), hex(part), hex(part).to_uppercase()]);
    let encoded = base64.as_bytes().windows(8);
    let encoded = encoded.flat_map(|part| [list(part), String::from_utf8_lossy(part).into_owned()]);
    raw.chain(encoded).any(|part| text.contains(&part))
}

#[test]
fn no_error_and_no_debug_output_shows_a_part_of_a_key() {
    let files = Files::new();
    let key = files.text("member.key");
    assert!(shows(&format!("error: {:?}", key.as_bytes()), &key), "`shows` finds a key");
    assert!(shows(&key.replace('\n', " "), &key), "`shows` finds a key");
    assert!(shows(&format!("{:?}", &decoded(&key)[40..46]), &key), "`shows` finds six bytes");
    assert!(!shows(&format!("{:?}", &decoded(&key)[40..45]), &key), "fewer can match by chance");
    let half = &key[..key.len() / 2];
    let variants = [
        key.clone().into_bytes(),
        key.replace('\n', " ").into(),
        key.replace('\n', "\\n").into(),
        key.replace('\n', "").into(),
        key.replace('\n', "\t").into(),
        key.replace('\n', ":").into(),
        key.replace("-----", "----").into(),
        key.replace("-----\n", "\n").into(),
        key.replace("-----\n", "----- ").into(),
        key.replace("PRIVATE KEY", "CERTIFICATE").into(),
        key.replace("PRIVATE KEY", "RSA PRIVATE KEY").into(),
        key.replace("PRIVATE KEY", "EC PRIVATE KEY").into(),
        key.replace("PRIVATE KEY", "TRUSTED CERTIFICATE").into(),
        key.replace("-----END", "-----BEGIN").into(),
        key.replace("/", "\\/").replace('M', "_").into(),
        format!("\"{}\"", key.replace('\n', "\\n")).into(),
        format!("KEY='{key}'").into(),
        format!("-----BEGIN {}", base64_of(&key)).into(),
        base64_of(&key).into(),
        half.into(),
        decoded(&key),
        decoded(&key)[..60].to_vec(),
        utf16(&key),
    ];
    let mut refused = 0;
    for bytes in variants {
        for tls in [
            files.with_key(&bytes),
            files.with_certificate(&bytes),
            files.with_authority(&bytes),
            Tls::new(files.write("new_ca.pem", &bytes)),
        ] {
            let message = match tls.check() {
                Ok(()) => String::new(),
                Err(error) => format!("{error} {error:?}"),
            };
            refused += usize::from(!message.is_empty());
            assert!(!shows(&format!("{message} {tls:?} {tls:#?}"), &key), "{message}");
        }
    }
    assert!(refused > 80, "{refused}");
}

#[tokio::test(start_paused = true)]
async fn reloading_an_invalid_key_file_logs_a_warning_at_once_and_then_every_minute() {
    let files = Files::new();
    let key = files.text("member.key");
    let tls = files.with_key(&key);
    let log = Records::up_to(Level::WARN);
    let _guard = tracing::subscriber::set_default(log.clone());
    tls.check().unwrap();
    assert_eq!(log.take(), [""; 0]);

    files.write("new.key", key.replace('\n', " "));
    for _ in 0..59 {
        tls.reload_or_warn();
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    let logged = log.take();
    assert_eq!(logged.len(), 1, "{logged:?}");
    assert!(logged[0].contains("new.key") && !shows(&logged[0], &key), "{logged:?}");
    tokio::time::advance(Duration::from_secs(1)).await;
    tls.reload_or_warn();
    tls.reload_or_warn();
    assert_eq!(log.take(), logged, "a minute later");

    files.write("new.key", &key);
    tls.reload_or_warn();
    assert_eq!(log.take(), [""; 0]);
    files.write("new.key", "");
    tls.reload_or_warn();
    assert!(log.take()[0].contains("no private key"), "the file is invalid again");
}

#[test]
fn expired_certificates_load_at_startup_with_a_warning() {
    let files = Files::new();
    let log = Records::up_to(Level::WARN);
    let _guard = tracing::subscriber::set_default(log.clone());
    files.authority.issue_expired("expired", &[MEMBER]);
    files.authority.as_one("expired").of_member().check().unwrap();
    let logged = log.take();
    assert_eq!(logged.len(), 1, "{logged:?}");
    assert!(logged[0].contains("expired.pem") && logged[0].contains("certificate expired"));
    // The dates of an authority do not count.
    Authority::expired().as_new("member", &[MEMBER]).of_member().check().unwrap();
    assert_eq!(log.take(), [""; 0]);
}
