//! Tests of users, roles and logins, and of the other commands for a user with few rights.

use crate::kit::{self, Group, Ran, Running, run, run_with_input, tls_file};
use crate::terminal::on_terminal;
use crate::ui::Ui;
use quorate_test_kit::needs;
use serde_json::json;
use std::fs;
use std::process::Command;

/// The command with the words of `line`. A word that begins with `@` is a file in the group's directory.
pub fn command(group: &Group, line: &str) -> Command {
    let word = |it: &str| it.strip_prefix('@').map_or(it.to_owned(), |name| group.path(name));
    let mut command = group.command(&[]);
    command.args(line.split(' ').map(word));
    command
}

/// The same as `user`, whose password is in the file of its name.
pub fn command_as(group: &Group, user: &str, line: &str) -> Command {
    let mut command = command(group, line);
    command.env("QUORATE_USER", user).env("QUORATE_PASSWORD_FILE", group.path(user));
    command
}

#[track_caller]
pub fn ask(group: &Group, line: &str) -> Ran {
    run(&mut command(group, line))
}

#[track_caller]
pub fn ask_as(group: &Group, user: &str, line: &str) -> Ran {
    run(&mut command_as(group, user, line))
}

/// Switches authentication on, with the users `root` and `app`. `app` has the role `app`, which allows nothing.
pub fn protect(group: &Group) {
    ask(group, "role add app").ok();
    for user in ["root", "app"] {
        fs::write(group.path(user), format!("secret of {user}\n")).unwrap();
        ask(group, &format!("user add {user} --role {user} --new-password-file @{user}")).ok();
    }
    ask(group, "auth enable").ok();
}

#[test]
fn an_open_group_gets_tls_a_root_user_and_a_service_with_its_own_prefix_and_lock() {
    let mut group = Group::start(1);
    ask(&group, "put mail/1 sent").ok();
    group.restart_with_tls();
    // As `>` writes it in PowerShell.
    let utf16 = "\u{feff}correct horse\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    fs::write(group.path("root"), Vec::from_iter(utf16)).unwrap();

    ask(&group, "auth enable").exits(2, "`quorate user add root --role root`");
    ask(&group, "user add root --role root --no-password").ok();
    ask(&group, "auth enable").exits(6, "`quorate user passwd root`");
    let mut passwd = command(&group, "user passwd root --new-password-file -");
    run_with_input(&mut passwd, b"correct horse").ok();
    ask(&group, "role add billing").ok();
    ask(&group, "role grant billing read-write prefix billing/").ok();
    ask(&group, "role grant billing lock nightly").ok();
    ask(
        &group,
        "user add billing --role billing --certificate-name client.example.com --no-password",
    )
    .ok();
    assert_eq!(ask(&group, "auth enable").ok().stderr, "");

    // The certificate now identifies the service.
    let status = ask(&group, "auth status --json").ok().json();
    assert_eq!((&status["is_enabled"], &status["user"]), (&json!(true), &json!("billing")));
    ask(&group, "put billing/1 paid --ttl 1m").ok();
    ask(&group, "lock nightly -- true").ok();
    ask(&group, "get mail/1").exits(10, "`quorate role grant ROLE read key mail/1`");
    ask(&group, "lock other -- true").exits(125, "`quorate role grant ROLE lock other`");
    ask(&group, "auth disable").exits(10, "--user root");
    assert!(ask(&group, "role show billing").ok().stdout.contains("lock nightly"));
    assert_eq!(ask_as(&group, "root", "get mail/1 --value-only").ok().stdout, "sent");
    assert_eq!(ask(&group, "health").ok().stdout, "healthy\n");

    // A member's certificate is the way back in after a lost password.
    let mut list = command(&group, "user list");
    list.env("QUORATE_CERT", tls_file("member.pem")).env("QUORATE_KEY", tls_file("member.key"));
    assert!(run(&mut list).ok().stdout.contains("client.example.com"));
}

#[test]
fn a_user_without_rights_sees_what_is_open_and_is_denied_the_rest_at_once() {
    let group = Group::start(1);
    group.put_leased("other", "1", "5m");
    protect(&group);
    let app = |line: &str| ask_as(&group, "app", line);
    for line in ["status", "members", "user show app", "check --duration 0 --heartbeat 10s"] {
        app(line).ok();
    }
    // A member raises its alarms once in each heartbeat.
    kit::wait_for("the alarm", || app("health").stdout.contains("without TLS"));
    app("health").exits(7, "");
    ask(&group, "status").ok();
    ask(&group, "get a").exits(6, "--user or --token-file");
    let began = tokio::time::Instant::now();
    for (line, needs) in [
        ("put a 1", "write key a"),
        ("delete a/ --prefix", "write prefix a/"),
        ("watch a", "read key a"),
        ("events", "monitor"),
        ("leases", "monitor"),
        ("ui --listen 0", "monitor"),
        ("backup @file", "backup"),
        (&format!("move-leader {}", group.members[0].id), "operate"),
    ] {
        app(line).exits(10, &format!("`quorate role grant ROLE {needs}`"));
    }
    app("elect boss -- true").exits(125, "ROLE election boss`");
    app("user passwd root").exits(10, "lacks the role root");
    assert!(began.elapsed().as_secs() < 30, "a command has waited for its timeout");

    let root = |line: &str| ask_as(&group, "root", line).ok();
    root("role grant app monitor");
    assert_eq!(app("leases --json").ok().json()["leases"].as_array().unwrap().len(), 1);
    root("role grant app write key a");
    assert!(root("role grant app read key a").stdout.contains("instead of `write key a`"));
    let watch = Running::start(&mut command_as(&group, "app", "watch a"));
    watch.stderr_line("watching");
    root("user revoke app app");
    watch.finish().exits(10, "read key a");
}

#[test]
fn secrets_come_from_files_and_appear_in_no_message() {
    let group = Group::start(1);
    protect(&group);
    fs::write(group.path("new"), "hunter2").unwrap();
    fs::write(group.path("utf-16"), b"a\0b\0").unwrap();
    fs::write(group.path("two-lines"), "hunter2\n   \n").unwrap();
    fs::write(group.path("spaced"), "hunter2 \r\n").unwrap();
    fs::write(group.path("latin-1"), b"hunter2\xe4").unwrap();
    for (line, code, words) in [
        ("get a --user app:hunter2", 2, "--password-file"),
        ("user add bob:hunter2", 2, "--new-password-file"),
        ("user add bob --new-password-file @two-lines", 2, "a second line"),
        ("user add bob --new-password-file @spaced", 2, "a space at its end"),
        ("get a --user app", 2, "no terminal"),
        ("get a --password-file @new", 2, "add --user"),
        ("get a --user app --token-file @new", 2, "excludes"),
        ("get a --user app --password-file @utf-16", 2, "save it as UTF-8"),
        ("get a --user app --password-file @latin-1", 2, "save it as UTF-8"),
        ("get a --user app --password-file -", 2, "it is empty"),
        ("status --user app --password-file @new", 6, "password is wrong"),
        ("check --token-file @new", 6, "token is refused"),
        ("lock a --token-file @new -- true", 125, "token is refused"),
    ] {
        assert!(!ask(&group, line).exits(code, words).stderr.contains("hunter2"), "{line}");
    }
    let help = run(command(&group, "--help").env("QUORATE_USER", "app:hunter2"));
    assert!(!help.ok().stdout.contains("hunter2"));

    fs::write(group.path("token"), ask_as(&group, "app", "auth token").ok().stdout).unwrap();
    assert_eq!(ask(&group, "auth status --json --token-file @token").ok().json()["user"], "app");
    ask_as(&group, "app", "user passwd app --new-password-file @new").ok();
    ask(&group, "auth status --token-file @token").exits(6, "has ended");
    run_with_input(
        &mut command(&group, "status --user app --password-file /dev/stdin"),
        b"hunter2",
    )
    .ok();
}

#[needs(script)]
#[test]
fn a_terminal_asks_for_passwords() {
    let group = Group::start(1);
    let type_in = |line: &str, answers: &[(&str, &str)]| {
        let mut running = on_terminal(&group, line);
        for (prompt, answer) in answers {
            kit::wait_for(prompt, || running.stdout().contains(prompt).then_some(()));
            running.type_in(&format!("{answer}\n"));
        }
        running.finish()
    };
    let add = "user add root --role root";
    type_in(add, &[("New password of root", "one"), ("again", "two")]).exits(2, "");
    type_in(add, &[("New password of root", "one"), ("again", "one")]).ok();
    ask(&group, "auth enable").exits(0, "warning: this connection has no TLS");
    let locked = type_in("lock job --user root -- true", &[("Password of root", "one")]).ok();
    assert_eq!(locked.stdout.matches("Password").count(), 1, "{}", locked.stdout);
}

const POLICY: &str = r#"
[[users]]
name = "root"
roles = ["root"]

[[users]]
name = "mail"
roles = ["mail"]
certificate_names = ["Mail.Example.org"]

[[roles]]
name = "mail"
permissions = ["read prefix mail/", "write prefix mail/"]
"#;

#[test]
fn a_file_replaces_the_policy_and_an_export_changes_nothing() {
    let group = Group::start(1);
    protect(&group);
    let apply = |text: &str, flags: &str| {
        fs::write(group.path("policy"), text).unwrap();
        ask_as(&group, "root", &format!("auth apply @policy{flags}"))
    };
    apply("", "").exits(2, "it is empty");
    apply("users = []", " --dry-run").exits(2, "root");
    apply(&POLICY.replace("[\"mail\"]", "[\"male\"]"), " --dry-run").exits(2, "\"male\"");

    let changes = "remove role app\nadd role mail\n  + read-write prefix mail/\nremove user app\n  - role app\n\
                   add user mail\n  + certificate name mail.example.org\n  + role mail\n";
    let dry = apply(POLICY, " --dry-run").ok().stdout;
    assert_eq!(dry, format!("{changes}4 changes, not applied because of --dry-run\n"));
    let windows = format!("\u{feff}{}", POLICY.replace('\n', "\r\n"));
    assert_eq!(apply(&windows, "").ok().stdout, format!("{changes}applied 4 changes\n"));

    let revision = || ask(&group, "auth status --json").ok().json()["revision"].clone();
    let before = revision();
    for export in ["auth export", "auth export --json"] {
        let text = ask_as(&group, "root", export).ok().stdout;
        assert_eq!(apply(&text, " --json").ok().json()["changes"], json!([]));
    }
    assert_eq!(revision(), before);
}

#[test]
fn a_restored_group_still_denies_unless_it_is_restored_without_auth() {
    let old = Group::start(1);
    protect(&old);
    ask_as(&old, "root", "role grant app backup").ok();
    ask_as(&old, "app", "backup @file").ok();
    for (flag, code) in [("", 6), (" --without-auth", 0)] {
        let new = Group::start_with(1, false, |dir| {
            ask(&old, &format!("restore @file {}{flag}", dir.display())).ok();
        });
        ask(&new, "put a 1").exits(code, "");
    }
}

#[test]
fn the_page_of_a_user_needs_its_secret_and_says_when_monitor_is_revoked() {
    let group = Group::start(1);
    protect(&group);
    ask_as(&group, "root", "role grant app monitor").ok();
    let ui = Ui::of(&mut command_as(&group, "app", "ui --listen 0"));
    ui.verdict("authentication is on without TLS");
    ui.state_with("the switch", |state| state["has_auth"] == true);
    for path in ["/", "/state.json", &format!("/{:032}/state.json", 0)] {
        assert!(ui.get(path).starts_with("HTTP/1.1 403"), "{path}");
    }
    ask_as(&group, "root", "role revoke app monitor").ok();
    ui.verdict("needs a user with the permission `monitor`");
}

#[test]
fn the_page_needs_its_secret_also_without_tls_and_authentication() {
    let group = Group::start(1);
    let ui = Ui::start(&group);
    ui.state_with("the switch", |state| state["has_auth"] == false);
    for path in ["/", "/state.json", "/keys.json?prefix=", "/guess/state.json"] {
        assert!(ui.get(path).starts_with("HTTP/1.1 403"), "{path}");
    }
}
