//! Tests valid OpenSSL keys and certificates whose algorithms `ring` lacks. Errors and logs must name the real cause.

use super::authority::{Authority, MEMBER as MEMBER_NAME};
use super::tls::{client, refusal, server};
use super::*;
use crate::logging::tests::warnings;
use std::path::{Path, PathBuf};

const ALGORITHM: &str = "a signature of its chain has an unsupported algorithm";
/// Unsupported certificates in `tests/keys/signed`, each with a part of the error.
const REFUSED: [(&str, &str); 9] = [
    ("ecdsa_sha512", ALGORITHM),
    ("chain_sha512", ALGORITHM),
    ("ecdsa_sha224", ALGORITHM),
    ("ecdsa_sha1", ALGORITHM),
    ("rsa_sha1", ALGORITHM),
    ("pss_salt_max", ALGORITHM),
    ("by_p521", ALGORITHM),
    ("by_ed448", ALGORITHM),
    ("by_rsa_1024", "2048 to 8192 bits"),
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
fn the_error_for_an_unsupported_key_names_the_supported_kinds() {
    let rsa = ["rsa_2560", "rsa_1024", "rsa_exponent_3", "rsa_three_primes", "rsa_pss"];
    for name in rsa.into_iter().chain(["p521", "secp256k1", "explicit", "ed448", "dsa"]) {
        let key = format!("{name}.key");
        let tls = anonymous().identity(sample("signed/ecdsa_sha256.pem"), sample(&key));
        let error = tls.check().unwrap_err().to_string();
        assert!(error.contains("P-256 or P-384") && error.contains(&key), "{error}");
    }
}

#[test]
fn the_error_for_an_unsupported_certificate_names_the_cause_and_not_a_wrong_authority() {
    let others = [("for_servers", "client authentication")];
    for (name, cause) in REFUSED.into_iter().chain(others) {
        let error = signed(name).check().unwrap_err().to_string();
        assert!(error.contains(cause) && error.contains(name), "{error}");
        assert!(!error.contains("no authority that"), "{error}");
    }
    // These certificates are accepted. An authority's RSA key may have a size that is refused for a member's key.
    for name in ["ecdsa_sha256", "rsa_sha512", "pss_salt_digest"] {
        signed(name).of_member().check().unwrap();
    }
}

#[tokio::test]
async fn client_and_server_both_say_why_they_refuse_a_certificate() {
    warnings();
    for (name, cause) in REFUSED {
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
