//! A rolling upgrade under writes with a time to live. `OLD_EXPIRING` names today's program, built with
//! the library of the release.

use crate::process::{NEW, Process, addresses, newest_level};
use quorate::{Client, KeyRange};
use quorate_test_kit::wait_for;
use std::process::Command;
use std::time::Duration;

const NEW_EXPIRING: &str = env!("CARGO_BIN_EXE_released-expiring");

/// Waits until each process has made some more rounds of writes.
fn let_write(processes: &mut [Process]) {
    for process in processes {
        let mut written = || process.ask("written").parse::<u64>().unwrap();
        let before = written();
        wait_for("further writes", || written() > before + 5);
    }
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn no_key_becomes_permanent_and_an_old_client_keeps_a_deadline_in_its_edits() {
    let old = std::env::var("OLD_EXPIRING").expect("`make upgrade` runs this");
    let dir = tempfile::tempdir().unwrap();
    let addresses: [String; 3] = addresses();
    let member = |program: &str, at: usize| {
        Process::member(program, ["member", &at.to_string()], dir.path(), &addresses, at)
    };
    let remote = |program: &str, name| {
        Process::start(Command::new(program).args(["client", name]).args(&addresses))
    };
    let mut members = Vec::from([0, 1, 2].map(|at| member(&old, at)));
    members.iter().for_each(|member| assert_eq!(member.line(), "ready"));
    let mut clients = [remote(&old, "old"), remote(NEW_EXPIRING, "new")];
    clients.iter().for_each(|client| assert_eq!(client.line(), "ready"));
    for at in 0..3 {
        let_write(&mut members);
        let_write(&mut clients);
        drop(members.remove(at));
        members.insert(at, member(NEW_EXPIRING, at));
        assert_eq!(members[at].line(), "ready");
    }

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect(addresses.clone())).unwrap();
    let level = || runtime.block_on(async { client.status().await }).unwrap().format_level;
    let newest = newest_level(NEW);
    wait_for("the new level", || u64::from(level()) == newest);
    let_write(&mut members);
    let_write(&mut clients);

    let trial = || runtime.block_on(async { client.get("trial").await }).unwrap().unwrap();
    let hour = Duration::from_secs(3600);
    runtime.block_on(async { client.put("trial", "1").ttl(hour).await }).unwrap();
    let deadline = trial().expires_at.expect("the key has a deadline");
    assert_eq!(clients[0].ask("edit trial"), "done");
    let edited = trial();
    assert_eq!((&edited.value[..], edited.expires_at), (&b"4"[..], Some(deadline)));
    let left = clients[0].ask("left trial");
    assert!((3500..=3600).contains(&left.parse::<u64>().expect(&left)), "{left}");

    members.iter_mut().chain(&mut clients).for_each(|process| drop(process.ask("stop")));
    wait_for("the expiry of all keys", || {
        let read = async { client.range(KeyRange::prefix("load/")).limit(3).await };
        let left = runtime.block_on(read).unwrap().entries;
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?} are left")) }
    });
}
