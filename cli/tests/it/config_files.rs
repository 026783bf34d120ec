//! Tests that `config set` stores a file as it is written, or names the cause and the line.

use crate::kit::{Group, Ran};
use quorate::limits::REQUEST_BYTES_MAX;
use serde_json::json;

fn set(group: &Group, format: &str, text: &str, flags: &[&str]) -> Ran {
    let path = group.path(&format!("value.{format}"));
    std::fs::write(&path, text).unwrap();
    group.run(&[&["config", "set", "k", "--create", "--file", &path], flags].concat())
}

#[track_caller]
fn assert_stored(format: &str, cases: &[(&str, &str)]) {
    let group = Group::start(1);
    for (text, json) in cases {
        set(&group, format, text, &[]).ok();
        assert_eq!(group.run(&["config", "get", "k"]).ok().stdout, *json);
    }
}

#[test]
fn fields_keep_their_order_and_a_new_order_is_a_change() {
    let group = Group::start(1);
    let json = r#"{"routes":{"/shop":1,"/":2},"a":[{"z":1,"b":2}]}"#;
    for (format, text) in [
        ("json", json),
        ("yaml", "routes:\n  /shop: 1\n  /: 2\na:\n- {z: 1, b: 2}"),
        ("toml", "[routes]\n'/shop' = 1\n'/' = 2\n[[a]]\nz = 1\nb = 2"),
    ] {
        set(&group, format, text, &[]).ok();
        assert_eq!(group.run(&["config", "get", "k"]).ok().stdout, json);
        set(&group, "json", json, &["--dry-run"]).exits(0, "no field would change");
    }
    let moved = "routes: {/: 2, /shop: 1}\na: [{b: 2, z: 1}]";
    assert_eq!(
        set(&group, "yaml", moved, &["--dry-run"]).ok().stdout,
        "changes a: [{\"z\":1,\"b\":2}] -> [{\"b\":2,\"z\":1}]\n\
         reorders routes: [\"/shop\",\"/\"] -> [\"/\",\"/shop\"]\n"
    );
    let changes = set(&group, "yaml", moved, &["--dry-run", "--json"]).ok().json();
    let order = json!({ "old": ["/shop", "/"], "new": ["/", "/shop"] });
    assert_eq!(changes["changes"][1]["order"], order);
    set(&group, "yaml", moved, &[]).exits(0, "the write changes a, reorders routes\n");
    set(&group, "yaml", "b: 1\nroutes: {/: 2, /shop: 1}", &[]).exits(0, "removes a, adds b\n");
}

#[test]
fn a_change_in_the_last_digit_of_a_long_number_is_reported() {
    let group = Group::start(1);
    set(&group, "json", r#"{"id":25000000000000000001,"f":1000.0,"t":"\u0041"}"#, &[]).ok();
    assert_eq!(
        set(&group, "yaml", "id: 25000000000000000002\nf: 1e3\nt: A", &["--dry-run"]).ok().stdout,
        "changes id: 25000000000000000001 -> 25000000000000000002\n"
    );
}

#[test]
fn toml_keeps_the_places_of_its_tables_and_the_digits_of_its_numbers() {
    let cases = [
        ("[z.y]\n[b]\n[z]\na = 1", r#"{"z":{"y":{},"a":1},"b":{}}"#),
        ("z.y = 1\nb = 2\nz.a = 3", r#"{"z":{"y":1,"a":3},"b":2}"#),
        ("[[z]]\n[b]\n[[z]]", r#"{"z":[{},{}],"b":{}}"#),
        (
            "a = [1.10, +1_0.5e06, 0.12345678901234567890, 25000000000000000001, 0x1f]",
            r#"{"a":[1.10,10.5e06,0.12345678901234567890,25000000000000000001,31]}"#,
        ),
    ];
    assert_stored("toml", &cases);
}

#[test]
fn yaml_keeps_the_digits_of_its_numbers() {
    let cases = [
        ("- 7305e12\n- 25000000000000000001\n- 1.10", "[7305e12,25000000000000000001,1.10]"),
        ("[+1, -0, .5, -1., 1.e3, 1_000, 0x1F, -0o17]", "[1,0,0.5,-1.0,1.0e3,1000,31,-15]"),
        (
            "[1.2.3, 12:30, -inf, 0x10000000000000000]",
            r#"["1.2.3","12:30","-inf","0x10000000000000000"]"#,
        ),
        ("[!!str 1, ! 2, !!float 3, !!int '4', !!binary aGk=]", r#"["1","2",3.0,4,"hi"]"#),
        ("1.10: ~\non: True", r#"{"1.10":null,"on":true}"#),
    ];
    assert_stored("yaml", &cases);
}

#[test]
fn aliases_comments_and_special_spaces_in_texts_are_ordinary_yaml() {
    let aliases = format!("- &free {{rate: 5}}\n{}", "- *free\n- <<: *free\n".repeat(11_000));
    let expanded = format!("[{}]", [r#"{"rate":5}"#; 22_001].join(","));
    let comments = format!("blocked:\n{}  - new", "  # - old\n".repeat(1000));
    let cases = [
        (&*aliases, &*expanded),
        (&comments, r#"{"blocked":["new"]}"#),
        ("a: |\n  Attention\u{a0}: ce soir\n", "{\"a\":\"Attention\u{a0}: ce soir\\n\"}"),
        ("- 'a\u{a0}: b'\n- Oui\u{202f}!", "[\"a\u{a0}: b\",\"Oui\u{202f}!\"]"),
        ("山\u{3000}田: \u{3000}注:\u{3000}雨", "{\"山\u{3000}田\":\"\u{3000}注:\u{3000}雨\"}"),
        ("&k a: &v b\n*v : *k\n---\n", r#"{"a":"b","b":"a"}"#),
        (
            "- &a {z: 1, y: 1}\n- {x: 0, <<: [*a, {z: 2, w: 2}], /: 0, y: 3}",
            r#"[{"z":1,"y":1},{"x":0,"z":1,"y":3,"w":2,"/":0}]"#,
        ),
    ];
    assert_stored("yaml", &cases);
}

#[test]
fn the_tags_of_serde_yaml_become_the_variants_of_an_enum() {
    #[derive(Debug, PartialEq, serde::Deserialize)]
    enum Retry {
        Backoff { first_ms: u32 },
        Between(u32, u32),
        Times(u32),
        Never,
    }
    let group = Group::start(1);
    let yaml = "- !Backoff\n  first_ms: 50\n- !Between [1, 2]\n- !Times 3\n- !Never\n- Never";
    set(&group, "yaml", yaml, &[]).ok();
    let read: Vec<Retry> =
        serde_json::from_str(&group.run(&["config", "get", "k"]).ok().stdout).unwrap();
    let backoff = Retry::Backoff { first_ms: 50 };
    assert_eq!(read, [backoff, Retry::Between(1, 2), Retry::Times(3), Retry::Never, Retry::Never]);
}

#[test]
fn a_refusal_names_its_cause_and_its_line_and_no_value() {
    let group = Group::start(1);
    let deep = format!("a: &a {0}{1}\nb: {0}*a{1}", "[".repeat(100), "]".repeat(100));
    for (format, text, words) in [
        ("yaml", "- {id: 1, axis: x}\n- {id: 2, axis: y}", "line 2 has a word that is ambiguous"),
        ("yaml", "a: 1\nb: 0123e45", "line 2 has a number that is ambiguous"),
        ("yaml", "a: 1\nb: 1234e567", "line 2 has a number that is out of range"),
        ("yaml", "a: 1\nb: 1e-999", "line 2 has a number that is out of range"),
        ("yaml", "a: 1\nb: !secret hunter2", "line 2 has a tag"),
        ("yaml", "a: !backoff\n  b: 1", "line 1 has a tag"),
        ("yaml", "a: !!int hunter2", "line 1 has a value that does not fit its tag"),
        ("yaml", "1: hunter2\n'1': 2", "line 2 repeats a key"),
        ("yaml", "a: 1\n[b]: 2", "line 2 has a list or a map as a key"),
        ("yaml", "a:\n  <<: hunter2", "line 2 has a `<<`"),
        ("yaml", "a: &a\n  b: *a", "line 2 has an alias inside of its own anchor"),
        (
            "yaml",
            "a: 1\nb: *hunter2",
            "line 2 is not YAML: while parsing node, found unknown anchor",
        ),
        ("yaml", "a: 1\nb: 'hunter2\n", "line 2 is not YAML: unclosed quote"),
        ("yaml", "a:\n\tb: 1", "line 2 is not YAML: tab"),
        ("yaml", "a:\u{a0}1\nb: 2", "line 1 has a special space"),
        ("yaml", "a:\n  b:\u{3000}1", "line 2 has a special space"),
        ("yaml", "a:\n  -\u{a0}b", "line 2 has a special space"),
        ("yaml", "a: 1\nb: false\u{a0}", "line 2 has a special space"),
        ("yaml", "a: 1\nb: eu\u{a0}# why", "line 2 has a special space"),
        ("yaml", &deep, "line 2 nests more than 127"),
        ("toml", "a = 1\nb = -inf", "line 2 has inf or nan"),
        ("toml", "a = 1\nb = 1e999", "line 2 has a number that is out of range"),
        ("toml", "a = 1\na = 'hunter2'", "line 2 is not TOML: duplicate key"),
    ] {
        let refused = set(&group, format, text, &[]).exits(2, words);
        assert!(!refused.stderr.contains("hunter2"), "{}", refused.stderr);
    }
    group.run(&["config", "get", "k"]).exits(3, "there is no key");
}

#[test]
fn the_limit_is_the_size_of_the_expanded_value() {
    let group = Group::start(1);
    let check = |format, text: &str| set(&group, format, text, &["--dry-run"]);
    let mut bomb = "- &0 [lol]\n".to_owned();
    for level in 1..30 {
        bomb += &format!("- &{level} [{}]\n", format!("*{}, ", level - 1).repeat(9));
    }
    check("yaml", &bomb).exits(2, "line 7 takes the value beyond the 1572864 bytes");
    let replaced = "- {<<: *a, k: 0}\n".repeat(1000);
    let unused = format!("- &a {{k: {}}}\n{replaced}", "x".repeat(500_000));
    check("yaml", &unused).exits(2, "line 51 makes anchors and aliases copy more than");

    let json = |text: &str| format!(r#"{{"a":[1,{{"b":true}},[]],"t":[{{"c":"{text}"}}]}}"#);
    let fitting = "x".repeat(REQUEST_BYTES_MAX - json("").len());
    for (text, code) in [(fitting.clone(), 0), (fitting + "x", 2)] {
        let toml = format!("a = [\n  0x01,\n  {{b = true}},\n  [],\n]\n[[t]]\nc = '{text}'\n");
        let yaml = format!("a: [1, {{b: true}}, []]\nt:\n- c: {text}");
        for (format, text) in [("json", json(&text)), ("toml", toml), ("yaml", yaml)] {
            check(format, &text).exits(code, if code == 0 { "" } else { "1572864" });
        }
    }
    let tables = format!("[[t]]\nname = '{}'\n", "x".repeat(1000)).repeat(2000);
    check("toml", &tables).exits(2, "more than the 1572864 allowed");
    let name = "x".repeat(1000);
    let keys = |key: &dyn Fn(usize) -> String| String::from_iter((0..2000).map(key));
    check("toml", &keys(&|at| format!("{name}.a{at} = 1\n"))).ok();
    check("toml", &keys(&|at| format!("[{name}.a{at}]\n"))).ok();
}

#[test]
fn a_fraction_with_leading_zeros_is_stored_as_by_version_0_1_4() {
    let group = Group::start(1);
    group
        .run(&["config", "set", "k", "[00.5, -01.25, 000.0, x]", "--create", "--format=yaml"])
        .ok();
    assert_eq!(group.run(&["config", "get", "k"]).ok().stdout.trim(), r#"[0.5,-1.25,0.0,"x"]"#);
}
