//! Tests of `get`, `put`, `delete`, `watch` and `leases`.

use crate::kit::{Group, Running, run, run_with_input, wait_for};
use quorate::Op;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

#[test]
fn keys_are_written_read_and_deleted() {
    let group = Group::start_at_revision_1(1);
    let first = group.run(&["put", "a/1", "old", "--json"]).ok().json()["revision"].to_string();
    group.run(&["put", "a/1", "new"]).ok();
    group.run(&["put", "a/2", "-5"]).ok();
    group.run(&["put", "b", ""]).ok();

    let get = |args: &[&str]| group.run(&[&["get"], args].concat()).ok().stdout;
    let table = "KEY  REVISION  LEASE  EXPIRES  VALUE\n\
        a/1  3         -      -        new\na/2  4         -      -        -5\n";
    assert_eq!(get(&["a/", "--prefix"]), table);
    assert_eq!(get(&["a/1", "--value-only"]), "new");
    assert_eq!(get(&["a/1", "--value-only", "--revision", &first]), "old");
    assert_eq!(get(&["", "--prefix", "--keys-only", "--limit", "2"]), "a/1\na/2\n");
    assert_eq!(get(&["", "--prefix", "--count"]), "3\n");
    assert_eq!(group.run(&["get", "c", "--prefix", "--json"]).ok().json()["entries"], json!([]));
    group.run(&["get", "a/"]).exits(3, "there is no key \"a/\"");
    group.run(&["get", "b", "--revision", "999"]).exits(8, "");
    group.run(&["put", "", "value"]).exits(2, "at least one byte");
    group.run(&["--json", "get", "b", "--value-only"]).exits(2, "exclude each other");

    group.run(&["delete", "", "--prefix"]).exits(2, "add --all");
    group.run(&["delete", ""]).exits(2, "at least one byte");
    assert_eq!(group.run(&["delete", "a/"]).ok().stdout, "deleted 0 keys\n");
    assert_eq!(group.run(&["delete", "a/", "--prefix", "--json"]).ok().json()["deleted"], 2);
    assert_eq!(group.run(&["delete", "", "--prefix", "--all"]).ok().stdout, "deleted 1 key\n");
}

#[test]
fn binary_keys_and_values_survive_and_do_not_reach_a_terminal() {
    let group = Group::start(1);
    let (key, value) = (OsStr::from_bytes(b"\xff\x1b[2J"), (0..=255).collect::<Vec<u8>>());
    run_with_input(group.command(&["put", "--lease", &group.grant("1h")]).arg(key), &value).ok();
    assert_eq!(run(group.command(&["get", "--value-only"]).arg(key)).ok().stdout_bytes, value);

    let entry = &group.run(&["get", "", "--prefix", "--json"]).ok().json()["entries"][0];
    assert_eq!((&entry["key"], &entry["key_base64"]), (&Value::Null, &json!("/xtbMko=")));
    assert!(entry["value_base64"].as_str().unwrap().starts_with("AAECAwQF"));
    assert_eq!(group.run(&["get", "--base64", "/xtbMko=", "--value-only"]).stdout_bytes, value);

    for args in [&["get", "", "--prefix"][..], &["leases"]] {
        let table = group.run(args).ok().stdout;
        assert!(table.contains(r"\xff\x1b[2J") && table.lines().count() == 2, "{table}");
        assert!(table.chars().all(|it| it == '\n' || !it.is_control()), "{table:?}");
    }

    let largest = vec![b'x'; quorate::limits::REQUEST_BYTES_MAX - "large".len()];
    run_with_input(&mut group.command(&["put", "large"]), &largest).ok();
    let too_large = [&largest[..], b"y"].concat();
    run_with_input(&mut group.command(&["put", "large"]), &too_large).exits(2, "more than");
    group.run(&["put", "large"]).exits(2, "standard input is empty");
    assert!(group.run(&["get", "large", "--value-only"]).ok().stdout_bytes == largest);
    group.run(&["put", "large", ""]).ok();
    assert_eq!(group.run(&["get", "large", "--value-only"]).ok().stdout, "");
}

#[tokio::test]
async fn large_range_is_read_in_pages_and_a_closed_pipe_ends_it_silently() {
    let group = Group::start(1);
    let client = group.client().await;
    let keys: Vec<_> = (0..2500).map(|number| format!("k{number:04}")).collect();
    for keys in keys.chunks(100) {
        _ = keys.iter().fold(client.txn(), |txn, key| txn.then(Op::put(key, "v"))).await.unwrap();
    }
    let read = group.run(&["get", "k", "--prefix", "--json"]).ok().json();
    let entries = read["entries"].as_array().unwrap();
    assert!(entries.iter().map(|it| it["key"].as_str().unwrap()).eq(&keys));
    assert_eq!(read["count"], 2500);
    let some = group.run(&["get", "k", "--prefix", "--keys-only", "--limit", "1500"]).ok().stdout;
    assert!(some.lines().eq(&keys[..1500]));

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let ended = group.command(&["get", "k", "--prefix"]).stdout(writer).output().unwrap();
    assert_eq!((ended.status.code(), &ended.stderr[..]), (Some(141), &b""[..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn services_are_listed_with_their_instances() {
    let group = Group::start(1);
    let client = group.client().await.namespace("shop/");
    let session = client.session(Duration::from_secs(600)).await.unwrap();
    let (_health, is_healthy) = tokio::sync::watch::channel(false);
    let serving = session.register("a/b", &"10.0.0.7:80").await.unwrap();
    let _down = session.register_with_health("a/b", &"10.0.0.8:80", is_healthy).await.unwrap();

    let run = |args: &[&str]| group.run(&[&["services", "--namespace", "shop/"], args].concat());
    assert_eq!(run(&[]).ok().stdout, "NAME  SERVING  DOWN\na/b   1        1\n");
    let instances = run(&["a/b", "--json"]).ok().json()["instances"].take();
    assert_eq!(
        (&instances[0]["id"], &instances[1]["state"]),
        (&json!(serving.id()), &json!("down"))
    );
    assert!(run(&["a/b"]).ok().stdout.contains("10.0.0.8:80"));
    run(&["other"]).exits(3, "lists the names");
    assert_eq!(group.run(&["services", "--json"]).ok().json()["services"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_show_their_owners_and_keys_and_can_be_revoked() {
    let group = Group::start(1);
    let session = group.client().await.session(Duration::from_secs(600)).await.unwrap();
    let written =
        group.run(&["put", "a", "1", "--lease", &group.grant("1h"), "--json"]).ok().json();
    let lease = written["lease"].as_str().unwrap();
    group.run(&["put", "b", "2", "--lease", lease]).ok();
    group.run(&["put", "c", "2", "--ttl", "1h", "--lease", lease]).exits(2, "cannot be used");

    let listed = group.run(&["leases", "--json"]).ok().json();
    let leases = listed["leases"].as_array().unwrap();
    assert_eq!(leases.len(), 2);
    let find = |id: &str| leases.iter().find(|it| it["id"] == id).unwrap();
    assert_eq!(find(lease)["keys"], json!([{ "key": "a" }, { "key": "b" }]));
    assert_eq!(find(&session.lease_id().to_string())["owner"], "remote_client");
    assert!(group.run(&["leases", "list"]).ok().stdout.contains("a, b"));

    group.run(&["leases", "revoke", lease]).ok();
    group.run(&["get", "a"]).exits(3, "no key");
    group.run(&["leases", "revoke", lease]).exits(3, lease);
    group.run(&["put", "b", "2", "--lease", lease]).exits(3, lease);
}

#[test]
fn watch_prints_changes_and_says_when_it_may_be_stale() {
    let mut group = Group::start_at_revision_1(2);
    group.run(&["put", "w/past", "1"]).ok();
    let mut command = group.command(&["watch", "w/", "--prefix"]);
    let watch = Running::start(command.env("QUORATE_ENDPOINTS", &group.members[0].address));
    watch.stderr_line("watching from revision 3");
    group.run(&["put", "other", "1"]).ok();
    group.run(&["put", "w/a", "two\nlines"]).ok();
    watch.stdout_line("w/a");

    group.kill(1);
    watch.stderr_line("may be stale");
    group.restart(1);
    watch.stderr_line("current again");
    group.run(&["delete", "w/a"]).ok();
    watch.stdout_line("delete");
    assert_eq!(watch.stdout(), "4  put     w/a  two\\nlines\n5  delete  w/a\n");

    let replay = Running::start(&mut group.command(&["watch", "w/a", "--from", "1", "--json"]));
    let deletion: Value = serde_json::from_str(&replay.stdout_line("delete")).unwrap();
    assert_eq!(deletion, json!({ "type": "delete", "key": "w/a", "revision": 5 }));
    wait_for("the put", || replay.stdout().contains(r#""value":"two\nlines""#).then_some(()));
}
