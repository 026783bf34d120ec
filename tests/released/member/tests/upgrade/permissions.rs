//! Members and clients of a released version meet users and roles. `make upgrade` builds the programs and runs this.

use crate::process::{NEW, Process, form, old};
use std::process::Command;

const TLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/outside/tls");
const SECURE: [&str; 2] = ["secure", TLS];
/// A tenth of the client's timeout.
const DENIAL_MS_MAX: u64 = 2000;

/// Runs an old client, and checks that the group serves it as `user`.
fn check_old_client(address: &str, user: &str) {
    let client = Process::start(Command::new(old()).args(["limited", TLS, address]));
    for place in ["other", "own"] {
        for call in ["put", "get", "watch", "lock"] {
            let line = client.line();
            println!("{line}");
            let rest = line.strip_prefix(&format!("{call} {place} ")).expect(&line);
            let (ms, outcome) = rest.split_once(' ').unwrap();
            if place == "own" {
                assert_eq!(outcome, "ok");
            } else {
                assert!(outcome.contains(&format!("permission denied: user {user:?}")), "{line}");
                assert!(ms.parse::<u64>().unwrap() < DENIAL_MS_MAX, "{line}");
            }
        }
    }
    assert_eq!(client.line(), "ended");
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn an_old_client_is_known_by_its_certificate_and_fails_at_once_when_denied() {
    let dir = tempfile::tempdir().unwrap();
    let (mut members, addresses) = form([NEW; 3], SECURE, dir.path());
    // The certificate has the common name `client`, and the DNS name `client.example.com`.
    for (user, order) in
        [("client", "enable client"), ("billing", "enable billing client.example.com")]
    {
        assert_eq!(members[0].ask(order), "enabled");
        addresses.iter().for_each(|address| check_old_client(address, user));
    }
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn an_old_member_enforces_the_permissions_that_a_new_one_has_set() {
    let dir = tempfile::tempdir().unwrap();
    let ([mut first, _second, last], addresses) = form([NEW, NEW, &old()], SECURE, dir.path());
    assert_eq!(first.ask("enable client"), "enabled");
    addresses.iter().for_each(|address| check_old_client(address, "client"));
    drop(last);
    let upgraded = Process::member(NEW, SECURE, dir.path(), &addresses, 2);
    assert_eq!(upgraded.line(), "ready");
    check_old_client(&addresses[2], "client");
}
