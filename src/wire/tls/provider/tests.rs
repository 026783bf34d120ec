//! Tests the cryptography provider against the test vectors of RFC 8448, and in handshakes with rustls' own provider.

use super::records::{self, Cipher, Direction};
use super::*;
use crate::wire::tls::der::{INTEGER, OCTET_STRING, SEQUENCE, contents};
use crate::wire::tls::files;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SignatureAlgorithm};
use ring::aead;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::cipher::{
    InboundOpaqueMessage, Iv, MessageDecrypter, MessageEncrypter, OutboundChunks,
    OutboundPlainMessage,
};
use rustls::crypto::tls13::{OkmBlock, expand};
use rustls::pki_types::{CertificateDer, PrivatePkcs1KeyDer, PrivateSec1KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ClientConnection, Connection, ContentType, ProtocolVersion, RootCertStore,
    ServerConfig, ServerConnection,
};
use std::io::{Read, Write};
use std::path::Path;

/// The size limit of the plaintext in one TLS record, in bytes.
const CONTENT_BYTES_MAX: usize = 1 << 14;

fn hex(text: &str) -> Vec<u8> {
    text.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect()
}

/// Builds the client's record cipher from the secret in the example handshake of RFC 8448, section 3.
fn of_trace() -> Direction {
    let secret = hex("9e 40 64 6c e7 9a 7f 9d c0 5a f8 88 9b ce 65 52 \
                      87 5a fa 0b 06 df 00 87 f7 92 eb b7 c1 75 04 a5");
    let secret = records::AES_128.hkdf_provider.expander_for_okm(&OkmBlock::new(&secret));
    let key: [u8; 16] = expand(&*secret, &[b"\x00\x10\x09tls13 key\x00"]);
    let iv: Iv = expand::<_, 12>(&*secret, &[b"\x00\x0c\x08tls13 iv\x00"]);
    assert_eq!(key[..], hex("17 42 2d da 59 6e d5 d9 ac d8 90 e3 c6 3f 50 51"));
    Cipher(&aead::AES_128_GCM).direction(&key, iv)
}

fn encrypt(by: &mut Direction, content: &[u8], number: u64) -> Vec<u8> {
    let payload = OutboundChunks::from(content);
    let (typ, version) = (ContentType::ApplicationData, ProtocolVersion::TLSv1_3);
    let message = OutboundPlainMessage { typ, version, payload };
    by.encrypt(message, number).unwrap().encode()
}

fn decrypt(by: &mut Direction, record: &[u8], number: u64) -> Result<Vec<u8>, Error> {
    let mut payload = record[5..].to_vec();
    let (typ, version) = (ContentType::ApplicationData, ProtocolVersion::TLSv1_2);
    let message = InboundOpaqueMessage::new(typ, version, &mut payload);
    by.decrypt(message, number).map(|plain| plain.payload.to_vec())
}

#[test]
fn derived_keys_and_encrypted_records_match_the_test_vectors_of_rfc_8448() {
    let expected = hex("17 03 03 00 43 a2 3f 70 54 b6 2c 94 d0 af fa fe 82 28 ba 55 cb ef ac ea \
                        42 f9 14 aa 66 bc ab 3f 2b 98 19 a8 a5 b4 6b 39 5b d5 4a 9a 20 44 1e 2b \
                        62 97 4e 1f 5a 62 92 a2 97 70 14 bd 1e 3d ea e6 3a ee bb 21 69 49 15 e4");
    let content: Vec<u8> = (0..50).collect();
    assert_eq!(encrypt(&mut of_trace(), &content, 0), expected);
    assert_eq!(decrypt(&mut of_trace(), &expected, 0).unwrap(), content);
}

#[test]
fn a_changed_truncated_or_reordered_record_is_refused() {
    for algorithm in [&aead::AES_128_GCM, &aead::AES_256_GCM, &aead::CHACHA20_POLY1305] {
        let key = vec![7; algorithm.key_len()];
        let mut cipher = Cipher(algorithm).direction(&key, Iv::from([3; 12]));
        let record = encrypt(&mut cipher, b"content", 5);
        assert_eq!(decrypt(&mut cipher, &record, 5).unwrap(), b"content");
        let refused = Err(Error::DecryptError);
        for index in 5..record.len() {
            let mut changed = record.clone();
            changed[index] ^= 1;
            assert_eq!(decrypt(&mut cipher, &changed, 5), refused);
            assert_eq!(decrypt(&mut cipher, &record[..index], 5), refused);
        }
        assert_eq!(decrypt(&mut cipher, &record, 6), refused);
        let other = vec![8; algorithm.key_len()];
        let mut other = Cipher(algorithm).direction(&other, Iv::from([3; 12]));
        assert_eq!(decrypt(&mut other, &record, 5), refused);
    }
}

#[test]
fn a_record_longer_than_tls_allows_is_refused() {
    let mut cipher = of_trace();
    let longest = vec![1; CONTENT_BYTES_MAX];
    let record = encrypt(&mut cipher, &longest, 0);
    assert_eq!(decrypt(&mut cipher, &record, 0).unwrap(), longest);
    for length in [CONTENT_BYTES_MAX + 1, CONTENT_BYTES_MAX + 256] {
        let record = encrypt(&mut cipher, &vec![1; length], 0);
        assert_eq!(decrypt(&mut cipher, &record, 0), Err(Error::PeerSentOversizedRecord));
    }
}

#[test]
fn an_invalid_public_key_fails_the_key_exchange() {
    for group in provider().kx_groups {
        let length = group.start().unwrap().pub_key().len();
        for peer in [vec![0; length], vec![4; length - 1], Vec::new()] {
            let refused = group.start().unwrap().complete(&peer).err();
            assert_eq!(refused, Some(PeerMisbehaved::InvalidKeyShare.into()), "{group:?}");
        }
    }
}

/// A certificate for `key` from a new authority, and the roots that trust this authority.
fn issue(key: &KeyPair) -> (Arc<RootCertStore>, Vec<CertificateDer<'static>>) {
    let authority = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let mut roots = RootCertStore::empty();
    roots.add(params.self_signed(&authority).unwrap().der().clone()).unwrap();
    let issuer = Issuer::new(params, authority);
    let params = CertificateParams::new(vec!["peer.example.com".to_owned()]).unwrap();
    let certificate = params.signed_by(key, &issuer).unwrap();
    (Arc::new(roots), vec![certificate.der().clone()])
}

/// Passes the pending records of `from` to `to`, and appends their content to `received`. Returns the size sent.
fn transfer(from: &mut Connection, to: &mut Connection, received: &mut Vec<u8>) -> usize {
    let mut wire = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut wire).unwrap();
    }
    let mut rest = &wire[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets().unwrap();
        let _ = to.reader().read_to_end(received);
    }
    wire.len()
}

/// Makes a handshake in which both sides show a certificate with `key`. Returns the names of the negotiated cipher
/// suite and key exchange group.
fn handshake(
    sides: [CryptoProvider; 2],
    key: &PrivateKeyDer<'static>,
    (roots, chain): (Arc<RootCertStore>, Vec<CertificateDer<'static>>),
) -> String {
    let [client, server] = sides.map(Arc::new);
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&client));
    let client = ClientConfig::builder_with_provider(client)
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_webpki_verifier(verifier.build().unwrap())
        .with_client_auth_cert(chain.clone(), key.clone_key())
        .unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&server));
    let server = ServerConfig::builder_with_provider(server)
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(chain, key.clone_key())
        .unwrap();
    let name = ServerName::try_from("peer.example.com").unwrap();
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), name).unwrap());
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
    // Send enough data to fill more than two TLS records in each direction.
    let content = vec![9; 3 * CONTENT_BYTES_MAX - 100];
    client.writer().write_all(&content).unwrap();
    server.writer().write_all(&content).unwrap();
    let (mut at_client, mut at_server) = (Vec::new(), Vec::new());
    while at_client.len() < content.len() || at_server.len() < content.len() {
        let to_server = transfer(&mut client, &mut server, &mut at_server);
        let to_client = transfer(&mut server, &mut client, &mut at_client);
        assert!(to_server + to_client > 0, "the handshake stands still");
    }
    assert!(at_client == content && at_server == content);
    let suite = client.negotiated_cipher_suite().unwrap().suite();
    format!("{suite:?} {:?}", client.negotiated_key_exchange_group().unwrap().name())
}

/// Returns `key` in each encoding that its algorithm has: PKCS #8, and also PKCS #1 for RSA or SEC 1 for ECDSA.
fn encodings(key: &KeyPair) -> Vec<PrivateKeyDer<'static>> {
    let pkcs8 = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let mut fields = contents(pkcs8.secret_der(), SEQUENCE).unwrap();
    fields.expect(INTEGER).unwrap();
    fields.expect(SEQUENCE).unwrap();
    let inner = fields.expect(OCTET_STRING).unwrap().content.to_vec();
    let algorithm = key.algorithm();
    let other = if algorithm == &rcgen::PKCS_RSA_SHA256 {
        Some(PrivatePkcs1KeyDer::from(inner).into())
    } else if algorithm == &rcgen::PKCS_ED25519 {
        None
    } else {
        Some(PrivateSec1KeyDer::from(inner).into())
    };
    [Some(pkcs8), other].into_iter().flatten().collect()
}

/// Reads an RSA key in PEM from a file, because `ring` cannot generate RSA keys.
fn rsa() -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/keys");
    std::fs::read_to_string(dir.join("rsa.key")).unwrap()
}

/// Members of an earlier version use rustls' provider, and may be in the same group.
#[test]
fn this_provider_interoperates_with_that_of_rustls_and_negotiates_the_same_algorithms() {
    #[expect(deprecated, reason = "rustls prefers providers with post-quantum ciphers")]
    let theirs = rustls::crypto::ring::default_provider;
    let generate = |algorithm: &'static SignatureAlgorithm| KeyPair::generate_for(algorithm);
    let keys = [
        generate(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        generate(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap(),
        generate(&rcgen::PKCS_ED25519).unwrap(),
        KeyPair::from_pem(&rsa()).unwrap(),
    ];
    for key in &keys {
        let issued = issue(key);
        for key in encodings(key) {
            let before = handshake([theirs(), theirs()], &key, issued.clone());
            for sides in [[provider(), theirs()], [theirs(), provider()], [provider(), provider()]]
            {
                assert_eq!(handshake(sides, &key, issued.clone()), before);
            }
        }
    }
    // Test every cipher suite with every key exchange group, with each of the two providers as the server.
    let issued = issue(&keys[0]);
    let key = encodings(&keys[0]).remove(0);
    for suite in provider().cipher_suites {
        for group in provider().kx_groups {
            let ours = || {
                let mut ours = provider();
                ours.cipher_suites.retain(|it| it.suite() == suite.suite());
                ours.kx_groups.retain(|it| it.name() == group.name());
                ours
            };
            let expected = format!("{:?} {:?}", suite.suite(), group.name());
            assert_eq!(handshake([ours(), theirs()], &key, issued.clone()), expected);
            assert_eq!(handshake([theirs(), ours()], &key, issued.clone()), expected);
        }
    }
}

#[test]
fn this_provider_accepts_the_same_signature_algorithms_as_the_rustls_provider() {
    #[expect(deprecated, reason = "rustls prefers providers with post-quantum ciphers")]
    let (ours, theirs) = (provider(), rustls::crypto::ring::default_provider());
    let schemes = |of: &CryptoProvider| {
        of.signature_verification_algorithms.mapping.iter().map(|it| it.0).collect::<Vec<_>>()
    };
    assert_eq!(schemes(&ours), schemes(&theirs));
    let all = |of: &CryptoProvider| format!("{:?}", of.signature_verification_algorithms.all);
    assert_eq!(all(&ours), all(&theirs));
}

/// The `Debug` output of a rustls configuration includes that of its keys, so a key must not print its secret.
#[test]
fn debug_of_a_key_shows_only_its_algorithm() {
    let key = files::private_keys(Path::new("rsa.key"), rsa().as_bytes(), &[]).unwrap().remove(0);
    assert_eq!(format!("{key:?}"), "Key { algorithm: RSA, .. }");
    let signing = key.choose_scheme(&[SignatureScheme::RSA_PSS_SHA256]).unwrap();
    assert_eq!(format!("{signing:?}"), "Signing { scheme: RSA_PSS_SHA256, .. }");
}
