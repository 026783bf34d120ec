//! Tests of the versions, ciphers and certificates that the program accepts from clients.

use super::{authority, run};
use crate::kit::*;
use quorate_test_kit::needs;
use std::path::Path;
use tokio::process::Command;

/// Starts a member with TLS for its clients, and returns it with its URL.
async fn start(dir: &Path, limit: &str) -> (Process, String) {
    let (url, probes) = (format!("https://127.0.0.1:{}", free_port()), free_port());
    let flags = format!(
        "--listen-client-urls={url} --listen-metrics-urls=http://127.0.0.1:{probes} --cert-file=server.pem \
         --key-file=server.key {limit}"
    );
    let flags: Vec<_> = flags.split(' ').map(str::to_owned).collect();
    let member = Process::start(PROGRAM, dir, &probes.to_string(), (probes, free_port()), &flags);
    member.ready().await;
    (member, url)
}

async fn is_served(dir: &Path, url: &str, options: &str) -> bool {
    let mut curl = Command::new("curl");
    curl.current_dir(dir).args([
        "--fail",
        "--noproxy",
        "*",
        "--cacert",
        "ca.pem",
        &format!("{url}/version"),
    ]);
    curl.args(options.split(' ')).output().await.unwrap().status.success()
}

#[needs(curl)]
#[tokio::test]
async fn clients_get_only_the_chosen_versions_and_ciphers() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    authority(dir, "ca")("server");
    for (limit, accepted, refused) in [
        ("--tls-min-version=TLS1.3", "--tlsv1.3", "--tls-max 1.2"),
        ("--tls-max-version=TLS1.2", "--tls-max 1.2", "--tlsv1.3"),
        (
            "--cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA",
            "--tls-max 1.2 --ciphers CHACHA20",
            "--tls-max 1.2 --ciphers AESGCM",
        ),
    ] {
        let (_member, url) = start(dir, limit).await;
        assert!(is_served(dir, &url, accepted).await, "{limit}");
        assert!(!is_served(dir, &url, refused).await, "{limit}");
    }
    for (limit, text) in [
        ("--cipher-suites=TLS_RSA_WITH_RC4_128_SHA", "choose from TLS_"),
        ("--tls-min-version=TLS1.1", "must be TLS1.2 or TLS1.3"),
        ("--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "is above"),
    ] {
        let flags = format!(
            "--listen-client-urls=https://127.0.0.1:0 --cert-file=server.pem --key-file=server.key {limit}"
        );
        let output = run(dir, &flags.split(' ').collect::<Vec<_>>()).await;
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
    }
}

#[needs(curl, openssl)]
#[tokio::test]
async fn the_log_names_version_1_and_p_521_when_it_refuses_such_clients() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    authority(dir, "ca")("server");
    // rcgen can make neither certificate. Since version 3.2, OpenSSL writes version 1 only on request.
    let script = r#"
        new() { openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:$2 -subj /CN=$1 -keyout $1.key -out $1.pem $3; }
        signed='-CA clients.pem -CAkey clients.key -config /dev/null'
        new clients P-256
        new usual P-256 "$signed -addext extendedKeyUsage=clientAuth"
        new large P-521 "$signed -addext extendedKeyUsage=clientAuth"
        new old P-256 "$signed -x509v1" || new old P-256 "$signed""#;
    succeeded(Command::new("sh").current_dir(dir).args(["-ec", script]).output().await.unwrap());
    let (member, url) = start(dir, "--trusted-ca-file=clients.pem").await;
    assert!(is_served(dir, &url, "--cert usual.pem --key usual.key").await);
    for (name, cause) in [("old", "X.509 version 1"), ("large", "P-521")] {
        assert!(!is_served(dir, &url, &format!("--cert {name}.pem --key {name}.key")).await);
        eventually(cause, async || member.log().contains(cause)).await;
    }
}

#[needs(curl)]
#[tokio::test]
async fn without_client_cert_auth_a_certificate_names_no_user() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    authority(dir, "ca")("server");
    std::fs::write(dir.join("secret"), quorate_test_kit::SECRET).unwrap();
    for (flags, is_user) in [("--strict-identities", false), ("--client-cert-auth", true)] {
        let (_member, url) =
            start(dir, &format!("--trusted-ca-file=ca.pem --peer-secret-file=secret {flags}"))
                .await;
        let call = async |path: &str, body: &str| {
            let mut curl = Command::new("curl");
            curl.args("--noproxy * --cacert ca.pem --cert server.pem --key server.key".split(' '));
            curl.current_dir(dir).args(["--data", body, &format!("{url}/v3/{path}")]);
            String::from_utf8(curl.output().await.unwrap().stdout).unwrap()
        };
        let hashed = call("auth/user/add", r#"{"name":"root","hashedPassword":"x"}"#).await;
        assert!(hashed.contains("`hashedPassword` is not supported"), "{hashed}");
        for user in ["root", "rcgen self signed cert"] {
            call("auth/user/add", &format!(r#"{{"name":"{user}","password":"x"}}"#)).await;
            call("auth/user/grant", &format!(r#"{{"user":"{user}","role":"root"}}"#)).await;
        }
        call("auth/enable", "{}").await;
        let put = call("kv/put", r#"{"key":"aw=="}"#).await;
        assert!(put.contains(if is_user { "revision" } else { NO_USER }), "{flags}: {put}");
    }
}
