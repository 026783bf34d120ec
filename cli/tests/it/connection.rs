//! Tests of the global flags and their variables, with and without certificates.

use crate::kit::{Group, quorate, run, tls_file};
use serde_json::Value;

#[test]
fn wrong_flags_are_named_with_the_next_step() {
    let fails = |args: &[&str], words| drop(run(&mut quorate(args)).exits(2, words));
    fails(&["status", "--endpoints", ""], "QUORATE_ENDPOINTS");
    // Even without the check, `--key` alone stops these before they connect to the default endpoint.
    fails(&["remove", "3", "--key", "unused"], "no endpoint is given");
    fails(&["member", "remove", "3", "--key", "unused"], "no endpoint is given");
    fails(&["refound", "--key", "unused"], "no endpoint is given");
    fails(&["status", "--endpoints", "localhost"], "has no port");
    fails(&["status", "--timeout", "5"], "5s or 5ms");
    fails(&["status", "--timeout", "2m"], "at most 60s");
    run(quorate(&["status"]).env("QUORATE_PLAINTEXT", "perhaps")).exits(2, "true or false");

    let error =
        run(&mut quorate(&["get", "a", "--json", "--endpoints", "localhost"])).exits(2, "").stderr;
    assert_eq!(serde_json::from_str::<Value>(&error).unwrap()["exit_code"], 2);
}

#[test]
fn variables_are_read_as_files_deliver_them_and_flags_win() {
    let group = Group::start(1);
    let (address, unused) = (&group.members[0].address, group.free_address());
    let mut command = quorate(&["put", "a", "1"]);
    command.env("QUORATE_ENDPOINTS", format!(" {unused}, HTTP://{address}/\r"));
    command.envs([("QUORATE_TIMEOUT", " 30S\r"), ("QUORATE_PLAINTEXT", "True\r")]);
    run(command.envs(["CACERT", "CERT", "KEY"].map(|it| (format!("QUORATE_{it}"), "")))).ok();

    for args in [["--endpoints", address, "get", "a"], ["get", "a", "--endpoints", address]] {
        run(group.command(&args).env("QUORATE_ENDPOINTS", &unused)).ok();
    }
    group.run(&["get", "a", "--endpoints", &unused, "--timeout", "200ms"]).exits(4, &unused);
}

#[test]
fn strict_identities_cannot_be_switched_off() {
    let group = Group::start(1);
    let put =
        |value| run(group.command(&["put", "a", "1"]).env("QUORATE_STRICT_IDENTITIES", value));
    put("true").ok();
    put("").ok();
    put("false").exits(2, "identities are always strict");
    group.run(&["--strict-identities", "get", "a"]).ok();
}

#[test]
fn certificates_come_from_flags_or_variables() {
    let group = Group::start_with(2, true, |_| {});
    group.run(&["put", "a", "1"]).ok();
    assert!(group.run(&["status"]).ok().stdout.contains("2 of 2 voters answer"));
    group.run(&["lock", "name", "--", "true"]).ok();

    let get = |flags: &[&str]| {
        let common = ["get", "a", "--timeout", "30s", "--endpoints", &group.members[0].address];
        run(quorate(&common).args(flags))
    };
    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(tls_file);
    let both = group.path("both.pem");
    std::fs::write(&both, [&cert, &key].map(|it| std::fs::read(it).unwrap()).concat()).unwrap();
    get(&["--cacert", &format!("{ca}\r"), "--cert", &cert, "--key", &key]).ok();
    get(&["--cacert", &ca, "--cert", &both, "--member-names", "a.test,member.quorate.internal"])
        .ok();

    get(&["--cacert", &ca, "--cert", &both, "--member-names", "a.test"]).exits(6, "");
    get(&["--cacert", &ca]).exits(6, "--cert and --key");
    // The library tries this again until the timeout.
    let plain = ["get", "a", "--timeout", "3s", "--endpoints", &group.members[0].address];
    run(&mut quorate(&plain)).exits(4, "--cacert");
    get(&["--cacert", &ca, "--plaintext"]).exits(2, "exclude each other");
    get(&["--cert", &cert, "--key", &key]).exits(2, "add --cacert");
    get(&["--cacert", &ca, "--key", &key]).exits(2, "add --cert");
    get(&["--cacert", &key]).exits(2, "client.key: it has no certificate");
    get(&["--cacert", &group.path("missing.pem")]).exits(2, "missing.pem");
}
