//! Members and clients of a released version meet users and roles. `make upgrade` builds the programs and runs this.

use crate::process::{NEW, Process, form, newest_level, old};
use quorate_test_kit::PATIENCE;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// `make upgrade` copies this package to the same depth below the root of the repository.
const TLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/outside/tls");
const SECURE: [&str; 2] = ["secure", TLS];
/// A tenth of the client's timeout.
const DENIAL_MS_MAX: u64 = 2000;
/// The first format level with users and roles.
const AUTH_LEVEL: u64 = 3;

/// Repeats an order until the group has noticed that all its members support users.
fn enable(member: &mut Process, order: &str) {
    let began = Instant::now();
    loop {
        match member.ask(order) {
            answer if answer == "enabled" => return,
            answer => assert!(began.elapsed() < PATIENCE, "{answer}"),
        }
        thread::sleep(Duration::from_millis(100));
    }
}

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
    let folder = tempfile::tempdir().unwrap();
    let (mut members, addresses) = form([NEW; 3], SECURE, folder.path());
    // The certificate has the common name `client`, and the DNS name `client.example.com`.
    for (user, order) in
        [("client", "enable client"), ("billing", "enable billing client.example.com")]
    {
        enable(&mut members[0], order);
        addresses.iter().for_each(|address| check_old_client(address, user));
    }
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn authentication_can_be_switched_on_exactly_when_all_members_support_it() {
    let folder = tempfile::tempdir().unwrap();
    let ([mut first, mut second, last], addresses) =
        form([NEW, NEW, &old()], SECURE, folder.path());
    if newest_level(&old()) >= AUTH_LEVEL {
        enable(&mut first, "enable client");
        addresses.iter().for_each(|address| check_old_client(address, "client"));
    } else {
        for member in [&mut first, &mut second] {
            let answer = member.ask("enable client");
            println!("{answer}");
            assert!(answer.starts_with("refused") && answer.contains("0.1.2 or later"), "{answer}");
        }
    }
    drop(last);
    let upgraded = Process::member(NEW, SECURE, folder.path(), &addresses, 2);
    assert_eq!(upgraded.line(), "ready");
    enable(&mut first, "enable client");
    check_old_client(&addresses[2], "client");
}
