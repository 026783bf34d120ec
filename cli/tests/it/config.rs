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

    run_with_input(&mut group.command(&["config", "set", "a", "--create"]), saved.as_bytes())
        .exits(0, "no process has confirmed it");
    group.run(&["config", "set", "b", "--no-wait", "--file", &group.path("limits.json")]).ok();
    for key in ["a", "b"] {
        assert_eq!(group.run(&["config", "get", key]).ok().stdout, clean);
    }
    let revision =
        group.run(&["config", "set", "c", "-5", "--create", "--json"]).ok().json()["revision"]
            .take();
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
    set(br#"{"a":[{"on":1,"on":2}]}"#).exits(2, "a key is repeated at line 1 column 18");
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
    let first = json!(workers.set(&4).await.unwrap());

    // The reader handles values in order. So once the third is in the history, the second would be there too.
    let (_, good) = (set("0"), set("8"));
    wait_for("the copy", || (revisions(&history()).len() > 1).then_some(()));
    assert_eq!(revisions(&history()), [&good, &first]);
    let table =
        format!("REVISION          CURRENT  VALUE\n{good}  yes      8\n{first}  -        4\n");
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
    let seen =
        group.client().await.config_with("a", 1).await.unwrap().set(&7).await.unwrap().to_string();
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

#[test]
fn toml_and_yaml_become_json_and_a_dry_run_only_shows_the_changes() {
    let group = Group::start(1);
    let set = |name: &str, text: &str, flags: &[&str]| {
        let path = group.path(name);
        std::fs::write(&path, format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"))).unwrap();
        group.run(&[&["config", "set", "k", "--create", "--file", &path], flags].concat())
    };
    let stored = || group.run(&["config", "get", "k"]).ok().json();
    set("a.TOML", "on = true # why\n[limits]\nfrom = 2027-01-01", &[]).exits(0, "adds the value");
    let first = json!({ "on": true, "limits": { "from": "2027-01-01" } });
    let yaml = "---\non: false # why\nlimits:\n  zones: ['no', eu]";
    assert_eq!(
        set("a.yml", yaml, &["--dry-run"]).ok().stdout,
        "removes limits.from: \"2027-01-01\"\nadds limits.zones: [\"no\",\"eu\"]\n\
         changes on: true -> false\n"
    );
    for (name, text, words) in [
        ("a.yaml", "a:\n  payouts: off", "line 2 has a word that is ambiguous"),
        ("a.yaml", "mode: 0755", "line 1 has a number that is ambiguous"),
        ("a.yaml", "a: 1\na: 2", "line 2"),
        ("a.yaml", "a: 1\n---\na: 2", "further documents"),
        ("a.yaml", "a: .inf", "line 1"),
        ("a.yaml", "a:\n\u{a0}\u{a0}b: 1", "line 2 has a special space"),
        ("a.yaml", "a = 1", "one text"),
        ("a.yaml", "# none", "no settings"),
        ("a.toml", "", "no settings"),
        ("a.toml", "a = nan", "no nan"),
        ("a.conf", "a = 1", "--format"),
    ] {
        set(name, text, &[]).exits(2, words);
    }
    assert_eq!(stored(), first);
    set("a.conf", yaml, &["--format", "YAML"]).exits(0, "adds limits.zones, changes on\n");
    assert_eq!(stored(), json!({ "on": false, "limits": { "zones": ["no", "eu"] } }));
}

/// Runs a service whose check takes a `limit` up to `limit_max`, until the runtime is dropped.
pub fn follower(group: &Group, name: &str, limit_max: u32) -> tokio::runtime::Runtime {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let builder = quorate::App::from_vars("shop", [("QUORATE_ENDPOINTS", &group.addresses()[0])]);
    runtime.spawn(builder.unwrap().address(name).run(async move |app| {
        let check = move |it: &u32| if *it <= limit_max { Ok(()) } else { Err("it is too high") };
        let _limit = app.config("limit", 1).validate(check).await?;
        std::future::pending::<quorate::Result<()>>().await
    }));
    wait_for(name, || group.run(&["config", "status"]).stdout.contains(name));
    runtime
}

#[test]
fn a_wait_succeeds_only_if_all_processes_take_the_value() {
    let group = Group::start(1);
    let set = |key, value, flags: &[&str]| {
        group.run(&[&["config", "set", key, value, "--wait"], flags].concat())
    };
    set("limit", "5", &["--timeout=2s"]).exits(13, "nothing was written");
    group.run(&["config", "status"]).exits(3, "no process");
    let _services = [follower(&group, "north", 100), follower(&group, "south", 10)];
    assert_eq!(set("limit", "5", &["--json"]).ok().json()["taken_by"], 2);
    set("limit", "5", &[]).exits(0, "changes no field");
    group.run(&["config", "status", "limit"]).ok();

    set("limit", "50", &[]).exits(13, "south refuses it: ").exits(13, "it is too high");
    let status = group.run(&["config", "status", "--json"]).exits(7, "").json();
    assert_eq!(
        [0, 1].map(|at| status[0]["processes"][at]["state"].clone()),
        ["refuses", "current"]
    );
    set("limit", "6", &["--processes=3", "--timeout=2s"]).exits(13, "only 2 of 3");

    let report = r#"{"process":"paused","member":"elsewhere:1"}"#;
    group.put_leased("quorate/config-use/limit/1", report, "60s");
    set("limit", "7", &["--timeout=2s"]).exits(13, "paused is silent").exits(13, "the member ");
}

#[test]
fn health_is_degraded_while_a_configuration_keeps_a_process_from_working() {
    let group = Group::start(1);
    group.run(&["config", "set", "limit", "50", "--create"]).ok();
    let _service = follower(&group, "south", 10);
    wait_for("the report", || group.run(&["health"]).stdout.contains("1 of 1 processes"));
    group.run(&["health"]).exits(7, "");
    group.run(&["config", "set", "limit", "5"]).ok();
    wait_for("good health", || group.run(&["health"]).stdout.starts_with("healthy"));
}

#[test]
fn deleting_a_setting_deletes_its_history_although_no_process_runs() {
    let group = Group::start(1);
    for key in ["api/key", "api/keys", "mail/key"] {
        group.run(&["config", "set", key, "1", "--create"]).ok();
        let copy = format!("quorate/config/{}/{:020}", key.replace('/', "%2F"), 1);
        group.run(&["put", &copy, "1"]).ok();
    }
    let copies = || group.run(&["get", "quorate/config/", "--prefix", "--count"]).ok().stdout;
    group.run(&["delete", "api/key", "--if-value", "2"]).exits(11, "nothing was changed");
    assert_eq!(copies(), "3\n");
    group.run(&["delete", "api/key"]).exits(0, "history is deleted too");
    assert_eq!(copies(), "2\n");
    group.run(&["delete", "api/", "--prefix"]).ok();
    assert_eq!(copies(), "1\n");
}

#[test]
fn a_plain_set_succeeds_only_if_the_service_uses_the_value_and_undoes_a_refused_one() {
    let group = Group::start(1);
    let set = |key, value| group.run(&["config", "set", key, value]);
    let get = || group.run(&["config", "get", "limit"]).ok();
    let _services = [follower(&group, "north", 100), follower(&group, "south", 10)];
    assert_eq!(get().exits(0, "this is the default").stdout, "1");
    set("limt", "5").exits(13, "nothing was written").exits(13, "did you mean \"limit\"");
    group.run(&["get", "limt"]).exits(3, "");

    set("limit", "500").exits(13, "it is too high").exits(13, "so the default applies");
    group.run(&["get", "limit"]).exits(3, "");
    assert!(set("limit", "5").ok().stdout.contains("taken by 2 processes"));
    set("limit", "\"many\"").exits(13, "the earlier value is stored again");
    assert_eq!(get().stdout, "5");
    // One release uses this value, so the command does not take it away.
    set("limit", "50").exits(13, "is stored at revision").exits(13, "south refuses it");
    assert_eq!(get().stdout, "50");

    group.run(&["config", "set", "later", "1", "--no-wait"]).exits(0, "no process has confirmed");
    set("later", "2").exits(0, "no process has confirmed");
}

#[test]
fn a_refused_value_is_not_undone_over_a_later_write_and_a_member_need_not_follow_the_key() {
    let group = Group::start(2);
    let report = |member: &str, rest: &str| {
        let report = format!(r#"{{"process":"p","member":"{member}"{rest}}}"#);
        group.put_leased("quorate/config-use/k/1", &report, "1h");
    };
    let member = &group.addresses()[0];
    report(member, r#","revision":4611686018427387904"#);
    group.run(&["config", "set", "k", "1"]).ok();

    report(member, "");
    let set = Running::start(&mut group.command(&["config", "set", "k", "2", "--timeout=60s"]));
    set.stderr_line("the write");
    group.run(&["put", "k", "2"]).ok();
    report(member, r#","refused":{"revision":4611686018427387904,"reason":"no"}"#);
    set.finish().exits(13, "another write has replaced it meanwhile");
    assert_eq!(group.run(&["config", "get", "k"]).ok().stdout, "2");
}

#[test]
fn health_and_the_page_are_degraded_while_all_processes_refuse_a_value() {
    let group = Group::start(1);
    let _services = [follower(&group, "north", 100), follower(&group, "south", 10)];
    let ui = crate::ui::Ui::start(&group);
    group.run(&["config", "set", "limit", "50"]).exits(13, "south refuses it");
    group.run(&["health"]).ok();
    group.run(&["put", "limit", "500"]).ok();
    let words = "all processes refuse the stored value of the configuration \"limit\"";
    wait_for("the refusals", || group.run(&["health"]).stdout.contains(words));
    assert_eq!(ui.verdict(words)["verdict"]["level"], "warning");
    group.run(&["config", "set", "limit", "5"]).ok();
    group.run(&["health"]).ok();
    ui.verdict("healthy");
}
