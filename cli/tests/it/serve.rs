//! Tests of `serve`, and of the default endpoint.

use crate::kit::{self, Ran, Running, quorate, run, tls_file, wait_for};
use quorate_test_kit::free_address;
use rustix::process::Signal;
use std::fs;
use std::process::Command;
use tempfile::{TempDir, tempdir};

fn serve(dir: &TempDir, flags: &str) -> Command {
    let mut command = quorate(&["serve"]);
    command.args(flags.split_whitespace()).current_dir(dir);
    command
}

fn start(command: &mut Command) -> Running {
    Running::start(command.args(["--http-listen", "127.0.0.1:0"]))
}

/// Waits until the answer for `path` has this status and these words.
#[track_caller]
fn probe(member: &Running, path: &str, status: u16, words: &str) {
    let line = member.stderr_line("probes and metrics");
    let address = line.split_once("http://").unwrap().1;
    wait_for(&format!("{status} {words} at {path}"), || {
        let answer = kit::http(address, &format!("GET {path}"), address);
        (answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains(words)).then_some(())
    });
}

fn ask(endpoints: &str, line: &str) -> Ran {
    run(quorate(&["--timeout", "30s", "--endpoints", endpoints]).args(line.split(' ')))
}

fn stop(member: Running) {
    // SIGHUP must not end the member.
    member.signal(Signal::HUP);
    member.signal(Signal::TERM);
    member.finish().ok();
}

#[test]
fn flags_win_over_variables_and_those_over_the_file_and_the_data_outlasts_a_restart() {
    let (dir, address) = (tempdir().unwrap(), free_address());
    let file = "\u{feff}data-dir = 'data'\r\nsolo = true\r\nquota = '64MiB'\r\ngroup_name = 'file'\r\ndisplay_name = 'file'";
    fs::write(dir.path().join("a.toml"), file).unwrap();
    let mut command =
        serve(&dir, &format!("--config a.toml --listen {address} --display-name flag"));
    command.envs([("QUORATE_GROUP_NAME", "variable"), ("QUORATE_DISPLAY_NAME", "variable")]);
    // A member does not log in, so it must not ask for this user's password.
    command.envs([("QUORATE_DATA_DIR", ""), ("QUORATE_USER", "ann")]);
    let member = start(&mut command);
    probe(&member, "/readyz", 200, "ready");
    ask(&address, "put a 1").ok();
    let status = ask(&address, "status --json").ok().json();
    assert!(
        status["group_name"] == "variable" && status["members"][0]["name"] == "flag",
        "{status}"
    );
    probe(&member, "/metrics", 200, "quorate_is_leader");
    probe(&member, "/metrics", 200, "_seconds_bucket");
    stop(member);

    let [ca, cert, key] = ["ca.pem", "member.pem", "member.key"].map(tls_file);
    command.args(["--cacert", &ca, "--cert", &cert, "--key", &key, "--anonymous-clients"]);
    let member = Running::start(&mut command);
    member.stderr_line("serves requests");
    let get =
        ["get", "a", "--value-only", "--timeout", "30s", "--endpoints", &address, "--cacert", &ca];
    assert_eq!(run(&mut quorate(&get)).ok().stdout, "1");
}

#[test]
fn the_secret_in_a_file_of_options_is_used() {
    let (dir, address) = (tempdir().unwrap(), free_address());
    let secret = quorate_test_kit::SECRET;
    let file = format!("data_dir = 'data'\nsolo = true\nlisten = '{address}'\nsecret = '{secret}'");
    fs::write(dir.path().join("a.toml"), file).unwrap();
    let member = Running::start(&mut serve(&dir, "--config a.toml"));
    member.stderr_line("serves requests");
    run(quorate(&["status", "--endpoints", &address]).env("QUORATE_SECRET", secret)).ok();
}

#[test]
fn a_wrong_option_is_named_as_it_was_written_and_makes_no_directory() {
    let dir = tempdir().unwrap();
    let fails = |flags, words| drop(run(&mut serve(&dir, flags)).exits(2, words));
    fails("", "--data-dir is not set");
    fails("--data-dir d --solo=false", "set --form to");
    fails("--data-dir d --heartbeat 200", "--heartbeat is \"200\"");
    fails("--plaintext --cacert a", "--plaintext is");
    fails("--data-dir d --http-listen 80", "--http-listen");
    fails("--config a", "cannot read the options from a");
    run(serve(&dir, "").env("QUORATE_QUOTA", "8G")).exits(2, "QUORATE_QUOTA is");
    for (text, words) in [
        ("sole = true", "unknown field `sole`"),
        ("\nsolo: true", "line 2 is not TOML"),
        (r#"{"keep_revisions": 5}"#, "`keep_revisions` in a is"),
    ] {
        fs::write(dir.path().join("a"), text).unwrap();
        fails("--data-dir d --config a --keep-all-history", words);
    }
    assert!(!dir.path().join("d").exists());
    fails("--data-dir d --solo --listen 0.0.0.0:0", "traffic with --plaintext");
}

#[test]
fn founders_wait_for_each_other_and_a_learner_is_ready_after_its_promotion() {
    let (dir, addresses) = (tempdir().unwrap(), [(); 3].map(|()| free_address()));
    let founders = addresses[..2].join(",");
    let member = |at: usize, how| {
        start(&mut serve(
            &dir,
            &format!("--data-dir {at} --listen {} {how} {founders}", addresses[at]),
        ))
    };
    let first = member(0, "--form");
    probe(&first, "/livez", 200, "alive");
    probe(&first, "/readyz", 503, "waits for the others");
    stop(first);
    let (first, _second) = (member(0, "--form"), member(1, "--form"));
    probe(&first, "/readyz", 200, "ready");
    let third = member(2, "--join");
    probe(&third, "/readyz", 503, "`quorate promote ");
    ask(&founders, &format!("promote {}", addresses[2])).ok();
    probe(&third, "/readyz", 200, "ready");
    ask(&founders, &format!("remove {}", addresses[2])).ok();
    third.finish().exits(1, "the member has stopped");
}

#[test]
fn replicas_found_a_group_and_one_leaves_it_at_sigterm() {
    let (dir, addresses) = (tempdir().unwrap(), [(); 3].map(|()| free_address()));
    let peers = addresses.join(",");
    let replicas = [0, 1, 2].map(|at| {
        let flags = format!("--data-dir {at} --listen {} --expect 3 --group-name a", addresses[at]);
        start(serve(&dir, &flags).env("QUORATE_PEERS", &peers))
    });
    replicas.iter().for_each(|it| probe(it, "/readyz", 200, "ready"));
    ask(&peers, "put a 1").ok();
    let [first, _second, _third] = replicas;
    stop(first);
    ask(&addresses[1..].join(","), "get a").ok();
}

/// Commands run without an endpoint only while this test's member has the port, so they reach no other group.
#[test]
fn a_command_without_an_endpoint_reaches_a_solo_member_without_an_address() {
    let _port = crate::kit::reserve_default_port();
    let dir = tempdir().unwrap();
    let member = Running::start(&mut serve(&dir, "--solo --data-dir data"));
    member.stderr_line("at 127.0.0.1:7401 serves requests");
    run(&mut quorate(&["put", "a", "1", "--timeout", "30s"])).ok();
    assert_eq!(ask("127.0.0.1:7401", "get a --value-only").ok().stdout, "1");
    run(quorate(&["get", "a"]).env("QUORATE_ENDPOINTS", " \r\n")).exits(2, "--endpoints");
    // This member has no certificate.
    let encrypted = ["get", "a", "--timeout", "300ms", "--cacert", &tls_file("ca.pem")];
    run(&mut quorate(&encrypted)).exits(4, "is the default endpoint");
}

#[test]
fn a_member_starts_with_a_new_secret_and_a_policy_whose_keys_can_be_replaced() {
    let dir = tempdir().unwrap();
    let address = free_address();
    let new_secret = || run(&mut quorate(&["secret"])).ok().stdout;
    let secret = new_secret();
    let keys =
        |x: &str| format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","x":"{}"}}]}}"#, x.repeat(43));
    let policy = format!("[[issuers]]\nname = 'login'\naudience = 'q'\nkeys = '{}'", keys("A"));
    for (name, text) in [("secret", &secret), ("policy", &policy), ("keys", &keys("E"))] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    let flags = format!(
        "--solo --data-dir data --listen {address} --secret-file secret --policy-file policy"
    );
    let member = start(&mut serve(&dir, &flags));
    let ask = |secret: &str, line: &str| {
        let mut command = quorate(&["--timeout", "30s", "--endpoints", &address]);
        run(command.args(line.split(' ')).env("QUORATE_SECRET", secret).current_dir(&dir))
    };
    wait_for("the policy", || ask(&secret, "auth export").stdout.contains("AAA").then_some(()));
    for has_changed in [true, false] {
        assert_eq!(
            ask(&secret, "auth keys login keys --json").ok().json()["has_changed"],
            has_changed
        );
    }
    ask(&secret, "auth keys login policy").exits(2, "not JSON");
    ask(&secret, "auth keys other keys").exits(3, "no issuer");
    ask(&new_secret(), "get a").exits(6, "another secret");
    ask("short", "get a").exits(2, "too short");
    stop(member);
}

#[test]
fn a_syntax_error_names_its_line() {
    let dir = tempdir().unwrap();
    for (text, words) in [
        ("// first\n{\"solo\":true}", "at line 1 column 1"),
        ("# first\n{\"solo\":true}", "at line 1 column 1"),
        ("solo = true // alone", "line 1 is not TOML"),
        ("solo = true\ndata_dir =\u{a0}\"b\"", "line 2 is not TOML"),
        ("data_dir = “b”", "line 1 is not TOML"),
    ] {
        fs::write(dir.path().join("file"), text).unwrap();
        for flags in ["--config file", "--solo --data-dir a --policy-file file"] {
            run(&mut serve(&dir, flags)).exits(2, words);
        }
    }
}

#[test]
fn a_command_refuses_a_group_of_another_name_and_accepts_one_without_a_name() {
    let (dir, address) = (tempdir().unwrap(), free_address());
    let ask_as = |name: &str, line: &str| {
        let mut command = quorate(&["--timeout", "30s", "--endpoints", &address]);
        run(command.args(line.split(' ')).env("QUORATE_GROUP_NAME", name).current_dir(&dir))
    };
    let start = |flags: &str| {
        let member =
            Running::start(&mut serve(&dir, &format!("--solo --listen {address} {flags}")));
        member.stderr_line("serves requests");
        member
    };
    let member = start("--data-dir named --group-name shop");
    let refusal = r#"the group "shop", and QUORATE_GROUP_NAME is "billing""#;
    for line in ["put a 1", "get a", "status", "health", "backup file", "ui --listen 0"] {
        ask_as("billing", line).exits(2, refusal);
    }
    ask_as("billing", "lock report -- true").exits(125, refusal);
    ask_as("shop", "get a").exits(3, "");
    ask_as("shop", "status").ok();
    ask_as("", "put a 1").ok();
    stop(member);
    let _member = start("--data-dir unnamed");
    ask_as("billing", "put a 1").ok();
}

#[test]
fn an_empty_secret_is_refused_unless_plaintext_is_set() {
    let (dir, address) = (tempdir().unwrap(), free_address());
    let mut command = serve(&dir, &format!("--solo --data-dir data --listen {address}"));
    run(command.env("QUORATE_SECRET", "")).exits(2, "QUORATE_SECRET is empty");
    let member = Running::start(command.arg("--plaintext"));
    member.stderr_line("serves requests");
    let mut status = quorate(&["status", "--timeout", "30s", "--endpoints", &address]);
    run(status.env("QUORATE_SECRET", "")).exits(2, "QUORATE_SECRET is empty");
    run(status.arg("--plaintext")).ok();
}
