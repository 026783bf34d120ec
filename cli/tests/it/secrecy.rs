//! A marker is stored as a value, a setting and a password, and is then sought where it must not
//! be.

use crate::kit::{self, Running, copy_environment, quorate, run, run_with_input};
use quorate_test_kit::{Postgres, SECRET, free_address, needs};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const MARKER: &str = "sk-live-4242";
const NOBODY: u32 = 65534;
/// Each command that reads, and does not ask for values.
const COMMANDS: [&str; 19] = [
    "--help",
    "anchor show",
    "anchor show --json",
    "auth status",
    "config status",
    "elections",
    "events",
    "get payments/ --prefix --keys-only",
    "health",
    "jobs",
    "lease list",
    "locks",
    "members",
    "serve --help",
    "shards",
    "status",
    "status --json",
    "user list",
    "work",
];

/// Whether another user of the machine finds the marker below `path`.
fn is_found_by_other_user(path: &Path) -> bool {
    if rustix::process::geteuid().is_root() {
        let mut grep = Command::new("grep");
        return grep.args(["-rqs", MARKER]).arg(path).uid(NOBODY).status().unwrap().success();
    }
    // Only root can act as another user, so this follows the modes.
    if path.metadata().unwrap().mode() & 0o044 == 0 {
        return false;
    }
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_found_by_other_user(&entry.path())),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).contains(MARKER),
    }
}

/// Runs a service with the defaults, and returns the places that show the marker.
async fn leaks(program: &str) -> Vec<&'static str> {
    let mut store = Postgres::new().await;
    store.execute(&format!("CREATE USER shop PASSWORD '{MARKER}'"));
    store.execute("CREATE DATABASE shop OWNER shop");
    store.execute("ALTER SYSTEM SET log_statement = 'all'");
    store.execute("SELECT pg_reload_conf()");
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(&dir, PermissionsExt::from_mode(0o755)).unwrap();
    let address = format!("postgres://shop:{MARKER}@127.0.0.1:{}/shop", store.port());
    let command = |words: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", r#"umask 022 && exec "$@""#, "sh", program]).args(words.split(' '));
        copy_environment(&quorate(&[]), &mut command).current_dir(&dir);
        command.env("QUORATE_ANCHOR", &address).env("QUORATE_GROUP_NAME", "shop");
        command.env("QUORATE_SECRET", SECRET).env("QUORATE_TIMEOUT", "20s");
        command
    };
    run(&mut command("anchor end-wait")).ok();
    let [listen, probes] = [(); 2].map(|()| free_address());
    let serve = format!("serve --data-dir data --listen {listen} --http-listen {probes}");
    let replica = Running::start(&mut command(&serve));
    replica.stderr_line("serves requests");
    let write = |words, input: &str| run_with_input(&mut command(words), input.as_bytes()).ok();
    write("put payments/key", MARKER);
    write("user add ada --new-password-file -", MARKER);
    write("config set --create payments/setting", &format!("\"{MARKER}\""));
    run(&mut command("backup shop.backup")).ok();

    let mut texts = BTreeMap::<_, String>::new();
    for words in COMMANDS {
        let ran = run(&mut command(words));
        assert_ne!(ran.code, Some(2), "{words}: {ran:?}");
        *texts.entry("commands").or_default() += &(ran.stdout + &ran.stderr);
    }
    let other_secret = "a81d03c7e95f42b6d0173e8c5b9a64f2";
    let ran = run(command("get payments/key --timeout 2s").env("QUORATE_SECRET", other_secret));
    texts.insert("a command with another secret", ran.stdout + &ran.stderr);
    texts.insert("metrics", kit::http(&probes, "GET /metrics", "localhost"));
    let dump = store.program("pg_dump").arg(store.url() + "/shop").output().unwrap();
    texts.insert("a dump", String::from_utf8(dump.stdout).unwrap());
    let mut is_in_files = is_found_by_other_user(dir.path());
    replica.signal(Signal::TERM);
    texts.insert("the service's log", replica.finish().ok().stderr);
    is_in_files |= is_found_by_other_user(dir.path());
    store.stop().await;
    let log = fs::read_to_string(store.dir().join("log")).unwrap();
    texts.insert("the database's log", log);

    let hex = String::from_iter(MARKER.bytes().map(|byte| format!("{byte:02x}")));
    for place in ["a dump", "the database's log"] {
        assert!(texts[place].contains("quorate_anchor"), "{place} lacks the anchor");
    }
    texts.retain(|_, text| [MARKER, &hex, SECRET].iter().any(|sought| text.contains(sought)));
    texts.into_keys().chain(is_in_files.then_some("the files")).collect()
}

#[needs(postgres)]
#[tokio::test]
async fn no_file_dump_log_metric_or_command_shows_a_value_or_a_password() {
    assert_eq!(leaks(env!("CARGO_BIN_EXE_quorate")).await, [""; 0]);
}

#[tokio::test]
#[ignore = "`make upgrade ONLY=leaks` runs it"]
async fn the_same_search_finds_the_marker_in_version_0_1_5() {
    let Ok(program) = std::env::var("OLD_COMMAND") else { return };
    let expected = ["a command with another secret", "a dump", "the database's log", "the files"];
    assert_eq!(leaks(&program).await, expected);
}
