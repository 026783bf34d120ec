//! Tests of conditions, `txn`, ranges, `compact`, the commands for one lease, and `watch -- COMMAND`.

use crate::auth::{ask, command};
use crate::kit::{Group, Running, run_with_input, wait_for};

fn value(group: &Group, key: &str) -> String {
    group.run(&["get", key, "--value-only"]).ok().stdout
}

#[test]
fn a_write_whose_condition_fails_changes_nothing() {
    let group = Group::start(1);
    let racers = [1, 2, 3]
        .map(|it| Running::start(&mut command(&group, &format!("put a {it} --if-absent"))));
    let mut codes = racers.map(|it| it.finish().code.unwrap());
    codes.sort();
    assert_eq!(codes, [0, 11, 11]);
    ask(&group, "put a x --if-value 9 --ttl 10m").exits(11, "last written at revision");
    let swap = format!("put a x --json --if-value {}", value(&group, "a"));
    let revision = ask(&group, &swap).ok().json()["revision"].take();
    ask(&group, &format!("put a y --if-revision {revision}")).ok();
    ask(&group, &format!("delete a --if-revision {revision}")).exits(11, "");
    ask(&group, "delete a --prefix --if-value y").exits(2, "cannot be used");
    assert_eq!(ask(&group, "delete a --if-value y").ok().stdout, "deleted 1 key\n");
    ask(&group, "put a z --if-value y").exits(11, "does not exist");
}

#[test]
fn txn_takes_one_branch_and_names_a_wrong_line() {
    let group = Group::start(1);
    let flags = [
        "txn",
        "--if",
        "create(a)=0",
        "--then",
        "put a '1 2'",
        "--then",
        "put b/1 -1",
        "--else",
        "get a",
    ];
    group.run(&flags).ok();
    assert!(group.run(&flags).exits(11, "").stdout.ends_with("found 1 key\n  a  1 2\n"));
    let txn = |text: &str| run_with_input(&mut command(&group, "txn --json"), text.as_bytes());
    let script = "\u{feff}value(\"a\") = \"1 2\"\r\nmod(\"a\") > \"0\"\r\nver(a) < 2\r\nlease(a) != 7\r\n\r\n\
        put a \"x\\ny\"\r\ndel b/ --prefix\r\n\r\nget a\r\n\r\n";
    assert_eq!(txn(script).ok().json()["results"][1]["deleted"], 1);
    assert_eq!(txn(script).exits(11, "").json()["results"][0]["entries"][0]["value"], "x\ny");
    for (script, words) in [
        ("", "is empty"),
        ("\nput a --lease=5", "line 2: a key or a value is missing"),
        ("\nput a --ignore-value", "missing before --ignore-value"),
        ("\ndel --prefix", "missing before --prefix"),
        ("\nput 'a'b", "line 2: a space has to follow"),
        ("put a 1", "line 1: a condition is"),
        ("mod(a) >= 1", "line 1: a condition is"),
        ("\nput a 1\nput b two words", "line 3: an operation is"),
        ("\nput a \"1", "line 2: a quote"),
        ("\ndel '' --prefix", "line 2: the prefix is empty"),
        ("\nput a 1\n\nput b 1", "line 4: this would never run"),
        ("\n\n\nput a 1", "line 4 follows"),
    ] {
        txn(script).exits(2, words);
    }
    assert_eq!(value(&group, "a"), "x\ny");
    txn("\nput a '--lease=5'").ok();
    assert_eq!(value(&group, "a"), "--lease=5");
}

#[test]
fn ranges_have_bounds_an_order_and_a_limit_and_compact_ends_their_history() {
    let group = Group::start(1);
    let [first, .., last] = ["c 1", "a 3", "d 2", "b 4"]
        .map(|it| ask(&group, &format!("put {it} --json")).ok().json()["revision"].take());
    let keys =
        |line: &str| ask(&group, &format!("get --keys-only {line}")).ok().stdout.replace('\n', "");
    assert_eq!((keys("b d"), keys("x y")), ("bc".into(), "".into()));
    assert_eq!(keys("b --from-key --order descend"), "dcb");
    assert_eq!(keys("a z --sort-by value --limit 3"), "cda");
    assert_eq!(keys("a z --sort-by MODIFY --order DESCEND --limit 2"), "bd");
    ask(&group, "get d b").exits(2, "END has to come after KEY");
    ask(&group, "delete a c").exits(2, "--range");
    group.run(&["delete", "", "c", "--range"]).exits(2, "--all");
    group.run(&["delete", "", "--from-key", "--range"]).exits(2, "--all");
    ask(&group, "delete a --from-key").exits(2, "--range");
    assert_eq!(ask(&group, "delete a c --range").ok().stdout, "deleted 2 keys\n");
    assert_eq!(ask(&group, "delete d --from-key --range").ok().stdout, "deleted 1 key\n");

    ask(&group, "compact 0").exits(2, "0 is no revision");
    ask(&group, &format!("compact {}", 1_u64 << 60)).exits(8, "");
    ask(&group, &format!("compact {last}")).ok();
    ask(&group, &format!("get c --revision {first}")).exits(8, "");
    assert_eq!(keys(&format!("a z --revision {last}")), "abcd");
}

#[test]
fn keep_alive_renews_a_lease_through_an_outage_until_it_is_revoked() {
    let mut group = Group::start(1);
    let id = ask(&group, "lease grant 6").ok().stdout.trim().to_owned();
    let renewing = Running::start(&mut command(&group, &format!("lease keep-alive {id}")));
    renewing.stdout_line("is renewed for 6s");
    group.run(&["txn", "--then", &format!("put a 1 --lease={id}")]).ok();
    group.kill(0);
    renewing.stderr_line("trying again");
    let before = renewing.stdout();
    group.restart(0);
    wait_for("another renewal", || (renewing.stdout() != before).then_some(()));
    assert_eq!(ask(&group, &format!("lease show {id} --json")).ok().json()["keys"][0]["key"], "a");
    ask(&group, &format!("lease keep-alive {id} --once")).ok();
    ask(&group, &format!("lease revoke {id}")).ok();
    renewing.finish().exits(3, "");
    ask(&group, &format!("lease show {id}")).exits(3, "");
}

#[test]
fn watch_runs_its_command_for_each_change_until_that_fails() {
    let group = Group::start(1);
    let first =
        group.run(&["put", "a1", "x $y", "--json"]).ok().json()["revision"].as_u64().unwrap();
    run_with_input(&mut command(&group, "put a2"), &[b'v'; 200_000]).ok();
    run_with_input(&mut command(&group, "put a3"), b"\0").ok();
    ask(&group, "delete a1").ok();
    let watch = |words: &[&str]| {
        Running::start(command(&group, &format!("watch a --prefix --from {first} --")).args(words))
            .finish()
    };
    let script = r#"echo "$QUORATE_WATCH_KEY,${QUORATE_WATCH_VALUE-unset},$(wc -c)"; [ $QUORATE_WATCH_TYPE = put ]"#;
    let ran = watch(&["sh", "-c", script]).exits(1, &format!("--from {}", first + 3));
    assert_eq!(ran.stdout, "a1,x $y,4\na2,unset,200000\na3,unset,1\na1,,0\n");
    let without_reading = format!("[ $QUORATE_WATCH_REVISION != {} ]", first + 2);
    watch(&["sh", "-c", &without_reading]).exits(1, &format!("--from {}", first + 2));
    watch(&[&group.path("missing")]).exits(127, "cannot run");

    let after_signal = "[ $QUORATE_WATCH_KEY = a2 ] || exit 0; kill -TERM $PPID; wc -c";
    assert_eq!(watch(&["sh", "-c", after_signal]).stdout, "200000\n");

    let page = include_str!("../../../docs/cli.md");
    let example = page
        .lines()
        .find_map(|it| it.strip_prefix("quorate watch config/proxy --with-existing -- "));
    let script = format!("{} && [ $QUORATE_WATCH_TYPE = put ]", example.unwrap());
    let mut documented = command(&group, &format!("watch a1 --from {first} -- sh -c"));
    Running::start(documented.arg(script).current_dir(group.path(""))).finish().exits(1, "--from");
    assert_eq!(std::fs::read_to_string(group.path("proxy.conf")).unwrap(), "x $y");

    ask(&group, "put -- -a hyphen").ok();
    Running::start(&mut command(&group, &format!("watch --from {first} -- -a")))
        .stdout_line("hyphen");
    ask(&group, "watch -- echo a").exits(2, "the key is missing");
}
