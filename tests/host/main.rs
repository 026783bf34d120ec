//! A program that uses rustls itself: linking quorate does not change how rustls behaves in it.
//!
//! The cargo features of rustls select the cryptography provider for the whole program. If two providers are enabled,
//! or `custom-provider` is, `ClientConfig::builder()` panics until the program installs a provider, and so does
//! everything built on it.

use quorate::{Client, Node, Tls};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::crypto::CryptoProvider;
use std::fs;
use std::process::Command;

/// Checks the features that cargo resolves for a program that uses quorate with TLS. Compiling such a program would
/// take minutes.
#[test]
fn quorate_enables_no_cryptography_provider_of_rustls() {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let tree = |features: &[&str]| {
        let tree = Command::new(&cargo)
            .args(["tree", "--locked", "--offline", "--package", "quorate", "--edges", "normal"])
            .args(["--prefix", "none", "--format", "{p}|{f}", "--features", "tls"])
            .args(features)
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .output()
            .unwrap();
        assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
        String::from_utf8(tree.stdout).unwrap()
    };
    for features in [&[][..], &["--no-default-features"], &["--features", "discover"]] {
        let tree = tree(features);
        let rustls = tree.lines().find_map(|line| line.strip_prefix("rustls v"));
        let (_, enabled) = rustls.expect("quorate uses rustls").split_once('|').unwrap();
        assert_eq!(enabled, "std", "another feature may change what rustls does in the host");
        assert!(!tree.contains("aws-lc"), "a second cryptography library is linked");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[allow(
    deprecated,
    reason = "programs call `ClientConfig::builder`, which later versions of rustls advise against"
)]
async fn using_tls_does_not_install_a_default_rustls_crypto_provider_in_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let path = |file: &str| dir.path().join(file);
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(path("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["member.quorate.internal".to_owned()]).unwrap();
    fs::write(path("member.pem"), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    fs::write(path("member.key"), key.serialize_pem()).unwrap();
    let tls = Tls::new(path("ca.pem")).identity(path("member.pem"), path("member.key"));

    let node = Node::builder(path("data")).listen("127.0.0.1:0").tls(tls.clone());
    let node = node.solo().await.unwrap();
    let address = node.local_address().unwrap().to_string();
    let client = Client::builder().endpoints([address]).tls(tls).connect().await.unwrap();
    client.put("k", "v").await.unwrap();
    assert!(CryptoProvider::get_default().is_none(), "quorate has installed a default provider");

    let config = rustls::ClientConfig::builder();
    let provider = format!("{:?}", config.crypto_provider());
    let expected = format!("{:?}", rustls::crypto::ring::default_provider());
    assert_eq!(provider, expected, "the provider that the features of the program select");
    node.shutdown().await.unwrap();
}
