//! Tests of `export` and `import`.

use crate::auth::{ask, ask_as, command, protect};
use crate::kit::{Group, Ran, run_with_input};
use crate::terminal::on_terminal;
use quorate_test_kit::needs;
use serde_json::json;

fn line(key: &str, value: &str) -> String {
    format!("{}\n", json!({ "key": key, "value": value }))
}

fn lines(count: u32) -> String {
    (0..count).map(|it| line(&format!("a/{it:04}"), "ü\r\n")).collect()
}

fn import(group: &Group, input: impl AsRef<[u8]>) -> Ran {
    run_with_input(&mut command(group, "import"), input.as_ref())
}

#[needs(script)]
#[test]
fn an_export_of_imported_keys_equals_the_file_and_leaves_out_leased_keys() {
    let group = Group::start(1);
    let large = ["a/x", "a/y"].map(|key| line(key, &"v".repeat(800_000))).concat();
    let text = lines(1100) + &large + "{\"key_base64\":\"YS//\",\"value_base64\":\"AP8=\"}\n";
    let file = group.path("keys");
    std::fs::write(&file, &text).unwrap();
    assert_eq!(ask(&group, "import @keys --dry-run").ok().stdout, "would import 1103 keys\n");
    assert_eq!(ask(&group, "export a/").ok().stdout, "");
    let shown = on_terminal(&group, &format!("import {file}")).finish().ok().stdout;
    assert!(shown.contains("importing [") && shown.contains("imported 1103 keys"), "{shown}");
    assert_eq!(ask(&group, "get YS// --base64 --value-only").ok().stdout_bytes, [0, 0xff]);
    let descending = ask(&group, "get a/0 a/2 --order descend --keys-only").ok().stdout;
    assert!(descending.lines().eq((0..1100).rev().map(|it| format!("a/{it:04}"))));

    let before = ask(&group, "put b 1 --json").ok().json()["revision"].take();
    group.put_leased("a/leased", "1", "10m");
    let shown = on_terminal(&group, &format!("export a/ > {file}")).finish().ok().stdout;
    assert!(shown.contains("exporting [") && shown.contains("left out 1 key"), "{shown}");
    assert!(std::fs::read_to_string(&file).unwrap() == text);
    assert_eq!(ask(&group, "export a/l --with-leased").ok().stdout, line("a/leased", "1"));
    assert_eq!(
        ask(&group, &format!("export a/l --with-leased --revision {before}")).ok().stdout,
        ""
    );
}

#[test]
fn a_file_as_editors_save_it_gives_the_same_keys() {
    let (group, clean) = (Group::start(1), lines(3));
    let saved = format!("\u{feff}{}", clean.replace('\n', " \r\n\t\r\n"));
    let wide = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let joined = clean.trim_end().replace('{', "\u{feff}{");
    for input in [saved.into_bytes(), wide, joined.into_bytes()] {
        import(&group, input).ok();
        assert_eq!(ask(&group, "export a/").ok().stdout, clean);
        ask(&group, "delete a/ --prefix").ok();
    }
}

#[test]
fn a_bad_line_is_named_before_any_write_and_a_denied_import_says_how_far_it_came() {
    let group = Group::start(1);
    for (bad, words) in [
        (r#"{"key":"b","value":"1"#, "column 21"),
        (r#"{"key":"b","value":1}"#, "expected a string"),
        (r#"{"key":"b"}"#, "`value` is missing"),
        (r#"{"key":"b","value":"","ttl":5}"#, "unknown field `ttl`"),
        (r#"{"key":"b","value_base64":"?"}"#, "not base64"),
        (r#"["b",null,"1",null]"#, "not a JSON object"),
        (&line("a/0004", ""), "line 5 has the key"),
        (&line("", ""), "at least one byte"),
        (&line("\0", ""), "begin"),
        (&line(&"k".repeat(1025), ""), "1025"),
        (&line("b", &"v".repeat(1536 * 1024)), "1572865"),
    ] {
        import(&group, lines(200) + "\n" + bad).exits(2, "line 202: ").exits(2, words);
    }
    import(&group, b"{\"key\":\"\xfc\"}").exits(2, "line 1: it is not UTF-8");
    import(&group, "").exits(2, "the standard input has no keys");
    std::fs::write(group.path("empty"), "").unwrap();
    ask(&group, "import @empty --dry-run --user bob").exits(0, "the input has no keys");
    ask(&group, "import @missing").exits(2, "cannot read the keys");
    assert_eq!(ask(&group, "get a --from-key --count").ok().stdout, "0\n");

    protect(&group);
    ask_as(&group, "root", "role grant app write prefix a/").ok();
    std::fs::write(group.path("keys"), lines(200) + &line("b", "")).unwrap();
    ask_as(&group, "app", "import @keys").exits(10, "line 129 on, after writing 128 keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn recipes_are_imported_only_into_a_group_that_cannot_repeat_their_ids() {
    let [old, new] = [1, 1].map(Group::start_at_revision_1);
    let from = old.client().await.namespace("shop/");
    let to = new.client().await.namespace("shop/");
    let task = from.queue("mail").push(&1).await.unwrap();
    let id = from.ids("orders").next().await.unwrap();
    let file = old.run(&["export", ""]).ok().stdout;
    let import = |file: &str| run_with_input(&mut new.command(&["import"]), file.as_bytes());
    import(&file).exits(11, "shop/quorate/ids/orders/");
    import(r#"{"key":"quorate/barrier/a/released","value":"9"}"#).exits(11, "barrier/a/");
    assert_eq!(to.range(..).await.unwrap().count, 0);

    assert_eq!(to.queue("mail").push(&2).await.unwrap(), task);
    to.put("a", "").await.unwrap();
    import(&file).exits(11, "another task has the id");
    to.delete(..).await.unwrap();
    import(&file).ok();
    import(&file).ok();
    assert!(to.ids("orders").next().await.unwrap() > id);

    let of_0_1_2 = r#"{"key":"quorate/ids/a/reserved","value":""}"#;
    import(of_0_1_2).exits(11, "--force");
    run_with_input(&mut new.command(&["import", "--force"]), of_0_1_2.as_bytes()).ok();
    import(of_0_1_2).ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_are_imported_into_a_new_group_and_keep_rising() {
    let old = Group::start(1);
    let id = old.client().await.ids("orders").next().await.unwrap();
    let new = Group::start(1);
    import(&new, old.run(&["export", ""]).ok().stdout).ok();
    assert!(new.client().await.ids("orders").next().await.unwrap() > id);
}

#[tokio::test]
async fn a_queue_of_0_1_2_is_imported_and_later_pushes_replace_no_task() {
    let group = Group::start_at_revision_1(1);
    let client = group.client().await;
    client.counter("invoices").add(50).await.unwrap();
    let mut file = r#"{"key":"quorate/counter/invoices/value","value":"7"}
        {"key":"quorate/queue/mail/sequence","value":""}"#
        .to_owned();
    for id in 6..11 {
        file += &format!("\n{{\"key\":\"quorate/queue/mail/task/{id:020}\",\"value\":\"1\"}}");
    }
    run_with_input(&mut group.command(&["import"]), file.as_bytes())
        .exits(0, "lowers quorate/counter/invoices/");
    let queue = client.queue("mail");
    for _ in 0..10 {
        queue.push(&2).await.unwrap();
    }
    assert_eq!(queue.count().await.unwrap(), 15);
}

#[test]
fn an_export_of_another_store_is_refused_with_the_way_to_convert_it() {
    let group = Group::start(1);
    let consul =
        "[\n\t{\n\t\t\"key\": \"a\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"MQ==\"\n\t}\n]\n";
    import(&group, consul).exits(2, "'.[] | {key, value_base64");
    let etcd = r#"{"header":{"revision":2},"kvs":[{"key":"YQ==","value":"MQ=="}],"count":1}"#;
    import(&group, etcd).exits(2, "select(.lease | not) | {key_base64");
    import(&group, line("a", r#"{"key":1,"flags":2,"header":3}"#)).ok();
}

#[test]
fn a_backup_passes_through_a_pipe() {
    let group = Group::start(1);
    ask(&group, "put a 1").ok();
    let piped = command(&group, "backup -").output().unwrap();
    assert!(piped.status.success(), "{piped:?}");
    let backup = piped.stdout;
    let inspected = run_with_input(&mut command(&group, "inspect - --json"), &backup).ok();
    assert_eq!(inspected.json()["keys"], 1);
    let restore = |dir, bytes| run_with_input(&mut command(&group, dir), bytes);
    assert_ne!(restore("restore - @cut", &backup[..backup.len() - 1]).code, Some(0));
    restore("restore - @whole", &backup).ok();
    ask(&group, "backup - --json").exits(2, "");
}

#[test]
fn a_number_is_not_compared_as_text_unless_it_has_quotes() {
    let group = Group::start(1);
    ask(&group, "put build 100").ok();
    let lower = |condition| group.run(&["txn", "--if", condition, "--then", "put build 99"]);
    lower(r#"value("build") < 99"#).exits(2, "100 is below 99");
    lower(r#"value("build") = 99"#).exits(11, "");
    lower(r#"value("build") < "99""#).ok();
}

#[test]
fn a_watch_whose_command_fails_at_an_existing_key_advises_no_compacted_revision() {
    let group = Group::start(1);
    ask(&group, "put conf/a 1").ok();
    let revision = ask(&group, "put other 1 --json").ok().json()["revision"].take();
    ask(&group, &format!("compact {revision}")).ok();
    ask(&group, "watch conf/ --prefix --with-existing -- false").exits(1, "--with-existing begins");
}
