//! Tests valid OpenSSL keys and certificates whose algorithms `ring` lacks. Errors and logs must name the real cause.

use super::authority::{Authority, MEMBER as MEMBER_NAME};
use super::tls::{client, refusal, server};
use super::*;
use crate::logging::tests::warnings;
use std::path::{Path, PathBuf};

/// Unsupported certificates in `tests/keys/signed`, as (file name, error text at start-up, error text in a handshake).
const REFUSED: [(&str, &str, &str); 9] = [
    ("ecdsa_sha512", "ECDSA and SHA-512", "ECDSA and SHA-512"),
    ("chain_sha512", "ECDSA and SHA-512", "ECDSA and SHA-512"),
    ("ecdsa_sha224", "ECDSA and SHA-224", "ECDSA and SHA-224"),
    ("ecdsa_sha1", "ECDSA and SHA-1", "ECDSA and SHA-1"),
    ("rsa_sha1", "RSA and SHA-1", "RSA and SHA-1"),
    ("pss_salt_max", "rsa_pss_saltlen:digest", "rsa_pss_saltlen:digest"),
    ("by_p521", "`p521` has a key for the curve P-521", "P-521"),
    ("by_ed448", "`ed448` has a key for Ed448", "Ed448"),
    ("by_rsa_1024", "`rsa_1024` has an RSA key of 1024 bits", "2048 to 8192 bits"),
];

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/keys").join(name)
}

fn anonymous() -> Tls {
    Tls::new(sample("signed/authorities.pem"))
}

fn signed(name: &str) -> Tls {
    anonymous().identity(sample(&format!("signed/{name}.pem")), sample("p256.key"))
}

/// Waits until the server of `kit` has logged at least `count` refused handshakes, and returns these log records.
async fn logged(kit: &Kit, count: usize) -> Vec<String> {
    let address = format!("address={}", kit.address);
    let records = async {
        loop {
            let records = warnings().containing(&["a TLS handshake was refused", &address]);
            if records.len() >= count {
                return records;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, records).await.expect("the refusal is logged")
}

#[test]
fn the_error_for_a_valid_but_unsupported_rsa_key_names_the_unsupported_property() {
    for (key, cause) in [
        ("rsa_2560.key", "has 2560 bits, and not 2048, 3072 or 4096"),
        ("rsa_1024.key", "has 1024 bits, and not 2048, 3072 or 4096"),
        ("rsa_exponent_3.key", "public exponent"),
        ("rsa_three_primes.key", "more than two primes"),
        ("rsa_pss.key", "RSA limited to PSS"),
    ] {
        let tls = anonymous().identity(sample("signed/ecdsa_sha256.pem"), sample(key));
        let error = tls.check().unwrap_err().to_string();
        assert!(error.contains(cause) && error.contains(key), "{error}");
    }
}

#[test]
fn the_error_for_an_unsupported_certificate_names_the_cause_and_not_a_wrong_authority() {
    let others = [("for_servers", "client authentication")];
    for (name, cause) in REFUSED.map(|(name, cause, _)| (name, cause)).into_iter().chain(others) {
        let error = signed(name).check().unwrap_err().to_string();
        assert!(error.contains(cause) && error.contains(name), "{error}");
        assert!(!error.contains("not of the authority"), "{error}");
    }
    // These certificates are accepted. An authority's RSA key may have a size that is refused for a member's key.
    for name in ["ecdsa_sha256", "rsa_sha512", "pss_salt_digest"] {
        signed(name).of_member().check().unwrap();
    }
}

#[tokio::test]
async fn client_and_server_both_name_the_algorithm_of_a_certificate_that_they_refuse() {
    warnings();
    for (name, _, cause) in REFUSED {
        let kit = server(&signed(name).unchecked()).await;
        let error = refusal(send_text(&client(&kit, &anonymous()), "hello").await);
        assert!(error.contains(cause), "{name}: {error}");
        assert!(logged(&kit, 1).await[0].contains("the other side cannot verify"), "{name}");

        let kit = server(&signed("ecdsa_sha256")).await;
        let error = refusal(send_text(&client(&kit, &signed(name).unchecked()), "hello").await);
        assert!(error.contains("the other side cannot verify"), "{name}: {error}");
        let record = &logged(&kit, 1).await[0];
        assert!(record.contains(cause) && record.contains("caller=127.0.0.1:"), "{name}: {record}");
    }
}

#[tokio::test]
async fn refused_handshakes_are_logged_at_most_three_times_a_minute_and_health_checks_never() {
    warnings();
    let authority = Authority::new();
    let kit = server(&authority.as_new("member", &[MEMBER_NAME])).await;
    // Imitate the health check of a load balancer, which connects and closes at once. It must not be logged.
    drop(kit.raw().await);
    send_text(&kit.client(), "plain text").await.unwrap_err();
    assert!(logged(&kit, 1).await[0].contains("does the other side use TLS?"));
    let refuse = async || refusal(send_text(&client(&kit, &authority.anonymous()), "hello").await);
    for _ in 0..10 {
        refuse().await;
    }
    let records = logged(&kit, 3).await;
    assert!(records.len() == 3 && records[2].contains("sent no certificates"), "{records:?}");

    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    refuse().await;
    assert!(logged(&kit, 4).await[3].contains("skipped=8"));
}
