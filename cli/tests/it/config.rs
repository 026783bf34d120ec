//! Tests of `config get`, `set`, `history` and `rollback`.

use crate::kit::{Group, Running, run_with_input, wait_for};
use serde_json::{Value, json};

fn revisions(history: &Value) -> Vec<&Value> {
    history["versions"].as_array().unwrap().iter().map(|it| &it["revision"]).collect()
}

#[test]
fn values_as_editors_save_them_are_stored_as_clean_json() {
    let group = Group::start(1);
    let clean = "{\n  \"z\": 123456789012345678901234567890,\n  \"a\": \"grün\"\n}";
    let saved = format!("\u{feff}{}\r\n", clean.replace('\n', "\r\n"));
    let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(group.path("limits.json"), utf16).unwrap();

    run_with_input(&mut group.command(&["config", "set", "a"]), saved.as_bytes())
        .exits(0, "cannot run the application's check");
    group.run(&["config", "set", "b", "--file", &group.path("limits.json")]).ok();
    for key in ["a", "b"] {
        assert_eq!(group.run(&["config", "get", key]).ok().stdout, clean);
    }
    let revision =
        group.run(&["config", "set", "c", "-5", "--json"]).ok().json()["revision"].take();
    let read = group.run(&["config", "get", "c", "--json"]).ok().json();
    assert_eq!(read, json!({ "revision": revision, "value": "-5", "is_accepted": null }));
    group.run(&["config", "history", "c"]).exits(0, "the history is empty");
}

#[test]
fn invalid_json_is_refused_with_its_position_and_changes_nothing() {
    let group = Group::start(1);
    let set = |value: &[u8]| run_with_input(&mut group.command(&["config", "set", "k"]), value);
    set(b"{\r\n \"a\": 1,\r\n}").exits(2, "a comma follows the last item at line 3 column 1");
    set(b"hello").exits(2, "because it is not JSON: expected value at line 1 column 1");
    set(b"").exits(2, "it is empty");
    set(b"\"gr\xfcn\"").exits(2, "not UTF-8");
    group.run(&["config", "set", "k", "--file", &group.path("none")]).exits(2, "cannot read");
    group.run(&["config", "get", ""]).exits(2, "");
    for action in ["get", "history"] {
        group.run(&["config", action, "k"]).exits(3, "there is no key \"k\"");
    }
    assert_eq!(group.run(&["get", "", "--prefix", "--count"]).ok().stdout, "0\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_accepted_values_enter_the_history_and_a_rollback_replaces_a_refused_one() {
    let group = Group::start(1);
    let config = |args: &[&str]| group.run(&[&["config", "--namespace", "shop/"], args].concat());
    let history = || config(&["history", "api/workers", "--json"]).ok().json();
    let set =
        |value| config(&["set", "api/workers", value, "--json"]).ok().json()["revision"].take();
    let check = |workers: &u32| if *workers > 0 { Ok(()) } else { Err("no workers") };
    let client = group.client().await.namespace("shop/");
    let workers = client.config_with("api/workers", 4).validate(check).await.unwrap();
    let first = json!(workers.revision());

    // The reader handles values in order. So once the third is in the history, the second would be there too.
    let (_, good) = (set("0"), set("8"));
    wait_for("the copy", || (revisions(&history()).len() > 1).then_some(()));
    assert_eq!(revisions(&history()), [&good, &first]);
    let table = format!(
        "REVISION  CURRENT  VALUE\n{:8}  yes      8\n{:8}  -        4\n",
        good.to_string(),
        first.to_string()
    );
    assert_eq!(config(&["history", "api/workers"]).ok().stdout, table);
    assert_eq!(config(&["get", "api/workers", "--json"]).ok().json()["is_accepted"], true);

    let refused = set("0").to_string();
    wait_for("the refusal", || workers.last_error());
    config(&["history", "api/workers"]).exits(0, "is not in the history");
    assert_eq!(config(&["get", "api/workers", "--json"]).ok().json()["is_accepted"], false);
    config(&["rollback", "api/workers", &refused]).exits(3, "has no value of revision");
    assert_eq!(config(&["get", "api/workers"]).ok().stdout, "0");

    config(&["rollback", "api/workers", &first.to_string()]).ok();
    wait_for("the old value", || (*workers.get() == 4).then_some(()));
    assert!(workers.last_error().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conditional_write_of_the_same_value_counts_as_accepted_and_a_watch_begins_with_it() {
    let group = Group::start(1);
    let seen = group.client().await.config_with("a", 7).await.unwrap().revision().to_string();
    let set = || {
        run_with_input(
            &mut group.command(&["config", "set", "a", "-", "--if-revision", &seen]),
            b"7\n",
        )
    };
    set().ok();
    set().exits(11, "the condition does not hold");
    assert_eq!(group.run(&["config", "get", "a", "--json"]).ok().json()["is_accepted"], true);
    assert!(group.run(&["config", "history", "a"]).ok().stdout.contains("yes"));
    let history = group.run(&["config", "history", "a", "--json"]).ok().json();
    let current = &history["current_revision"];
    assert_eq!(revisions(&history), [current]);
    group.run(&["config", "set", "a", "8", "--if-revision", &current.to_string()]).ok();
    group.run(&["config", "rollback", "a", &current.to_string()]).ok();
    let watch = Running::start(&mut group.command(&["watch", "a", "--with-existing"]));
    assert!(watch.stdout_line("put").ends_with('7'));
}
