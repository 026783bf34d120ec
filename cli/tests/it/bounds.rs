//! Large and endless input: it is handled in pieces, or refused with its limit.

use crate::auth::{ask, command};
use crate::kit::{Group, copy_environment, run, run_with_input};
use std::process::Command;

#[test]
fn endless_input_is_refused_with_its_limit_within_256_mb() {
    let group = Group::start(1);
    for (words, cause) in [
        ("import /dev/zero --dry-run", "line 1: it has more than 11010048 bytes"),
        ("import", "more than 11010048 bytes"),
        ("config set k --file /dev/zero", "more than 3145728 bytes"),
        ("config set k", "more than 3145728 bytes"),
        ("put k", "more than"),
        ("txn", "more than"),
        ("auth apply -", "more than"),
        ("user add ann --new-password-file -", "more than"),
        ("status --user ann --password-file /dev/zero", "more than"),
        ("status --token-file /dev/zero", "more than"),
        ("status --cacert /dev/zero", "more than 4194304 bytes"),
        ("status --secret-file /dev/zero", "more than 4194304 bytes"),
        ("inspect -", "no backup"),
    ] {
        let inner = command(&group, words);
        let mut capped = Command::new("sh");
        capped.args(["-c", r#"ulimit -d 250000; exec "$@" < /dev/zero"#, "sh"]);
        capped.arg(inner.get_program()).args(inner.get_args());
        // Each thread's stack counts, and a large machine would start many.
        capped.env("TOKIO_WORKER_THREADS", "2");
        let ran = run(copy_environment(&inner, &mut capped));
        assert!(matches!(ran.code, Some(1 | 2)) && ran.stderr.contains(cause), "{words}: {ran:?}");
    }
}

#[test]
fn a_prefix_above_the_limit_of_a_transaction_is_deleted_in_pieces_that_spare_recipes() {
    let group = Group::start(1);
    let keys = (0..100_001).map(|number| format!("q{}{number:06}", ["a", "z"][number % 2]));
    let recipes = (0..12_000).map(|number| format!("quorate/counter/{number}/value"));
    let lines = keys.chain(recipes).map(|key| format!("{{\"key\":\"{key}\",\"value\":\"1\"}}\n"));
    run_with_input(&mut command(&group, "import --force"), String::from_iter(lines).as_bytes())
        .ok();
    assert_eq!(ask(&group, "delete q --prefix").ok().stdout, "deleted 100001 keys\n");
    assert_eq!(ask(&group, "get q --prefix --count").ok().stdout, "12000\n");
}
