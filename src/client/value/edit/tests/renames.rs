//! A renamed field keeps its value while the releases before and after the rename edit its entry.

use super::{Plan, edit};
use crate::client::Codec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize)]
struct Before {
    seats: u32,
    mail: Option<u32>,
}

#[derive(Serialize, Deserialize)]
struct After {
    seats: u32,
    #[serde(alias = "mail")]
    email: Option<u32>,
}

fn email(stored: &str) -> Option<u32> {
    Codec::Json.decode::<After>(b"", stored.as_bytes()).unwrap().email
}

#[test]
fn an_edit_writes_each_field_under_its_stored_name() {
    #[derive(Serialize, Deserialize)]
    struct Key {
        #[serde(alias = "limit")]
        per_minute: u32,
        #[serde(alias = "rights")]
        scopes: Vec<Plan>,
        #[serde(default, alias = "max", skip_serializing_if = "Option::is_none")]
        burst: Option<u32>,
    }
    let stored = r#"{"limit":0,"rights":["Admin"],"max":null}"#;
    let edited = edit(stored, |key: &mut Key| {
        (key.per_minute, key.burst) = (2, Some(3));
        key.scopes.push(Plan::Free);
    });
    assert_eq!(edited, r#"{"limit":2,"rights":["Admin","Free"],"max":3}"#);
    let in_list = edit(r#"[{"seats":1,"mail":7}]"#, |all: &mut Vec<After>| all[0].seats = 2);
    assert_eq!(in_list, r#"[{"seats":2,"mail":7}]"#);
}

#[test]
fn the_field_keeps_its_value_after_either_release_edits_another_one() {
    for name in ["mail", "email"] {
        // Each bit says which release makes the next edit.
        for releases in 0..16 {
            let mut stored = format!(r#"{{"seats":0,"{name}":7}}"#);
            for step in 0..4 {
                stored = match releases >> step & 1 {
                    0 => edit(&stored, |entry: &mut Before| entry.seats += 1),
                    _ => edit(&stored, |entry: &mut After| entry.seats += 1),
                };
                assert_eq!(email(&stored), Some(7), "{stored}");
                let before: Before = serde_json::from_str(&stored).unwrap();
                assert_eq!((before.seats, before.mail), (step + 1, (name == "mail").then_some(7)));
            }
        }
    }
}

#[test]
fn the_last_change_of_either_release_counts() {
    let stored = edit(r#"{"seats":1,"email":7}"#, |entry: &mut Before| entry.seats = 2);
    assert_eq!(stored, "{\"seats\":2,\"email\":7,\"mail\": \t null}");
    assert_eq!(edit(&stored, |_: &mut After| {}), stored, "two loops come to rest");
    let stored = edit(&stored, |entry: &mut Before| entry.mail = Some(8));
    assert_eq!(stored, "{\"seats\":2,\"email\":7,\"mail\":\t8}");
    let stored = edit(&stored, |entry: &mut Before| entry.seats = 3);
    assert_eq!(email(&stored), Some(8));
    assert_eq!(edit(&stored, |entry: &mut After| entry.seats = 4), r#"{"seats":4,"mail":8}"#);
}

#[test]
fn two_names_without_a_mark_are_an_error() {
    for names in [r#""email":1,"email":2"#, r#""email":1,"mail":2"#, r#""mail":1,"email":2"#] {
        Codec::Json
            .decode::<After>(b"", format!(r#"{{"seats":1,{names}}}"#).as_bytes())
            .err()
            .unwrap();
    }
}

#[test]
fn a_release_that_has_dropped_the_alias_leaves_the_entry_readable() {
    #[derive(Serialize, Deserialize)]
    struct Later {
        seats: u32,
        email: Option<u32>,
    }
    let stored = edit(r#"{"seats":1,"mail":7}"#, |entry: &mut Later| entry.seats = 2);
    assert_eq!(email(&stored), Some(7));
    assert_eq!(email(&edit(&stored, |entry: &mut Later| entry.email = Some(8))), Some(8));
}

#[test]
fn the_field_stays_readable_in_a_tagged_enum_and_in_many_entries() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Before {
        Plan { seats: u32, extra: Option<u32>, mail: Option<u32> },
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind")]
    enum After {
        Plan {
            #[serde(alias = "mail")]
            email: Option<u32>,
        },
    }
    let plan = serde_json::json!({ "kind": "Plan", "seats": 1, "email": 7 });
    let stored = BTreeMap::from_iter((0..200).map(|tenant| (tenant, &plan)));
    let stored = edit(&serde_json::to_string(&stored).unwrap(), |plans: &mut BTreeMap<u32, _>| {
        plans.insert(0, Before::Plan { seats: 1, extra: None, mail: Some(8) });
        plans.insert(1, Before::Plan { seats: 1, extra: Some(1), mail: None });
    });
    let plans: BTreeMap<u32, After> = Codec::Json.decode(b"", stored.as_bytes()).unwrap();
    for (tenant, plan) in plans {
        assert_eq!(plan, After::Plan { email: Some(if tenant == 0 { 8 } else { 7 }) });
    }
}

#[test]
fn a_type_that_reads_all_fields_marks_what_it_adds_and_keeps_the_marks() {
    #[derive(Serialize, Deserialize)]
    struct Open {
        seats: u32,
        mail: Option<u32>,
        #[serde(flatten)]
        rest: serde_json::Map<String, serde_json::Value>,
    }
    let mut stored = r#"{"seats":0,"email":7}"#.to_owned();
    for _ in 0..2 {
        stored = edit(&stored, |entry: &mut Open| entry.seats += 1);
        assert_eq!(email(&stored), Some(7), "{stored}");
    }
    stored = edit(&stored, |entry: &mut serde_json::Value| entry["seats"] = 5.into());
    assert_eq!(email(&stored), Some(7), "{stored}");
    assert_eq!(email(&edit(&stored, |entry: &mut Open| entry.mail = Some(8))), Some(8));
}

#[test]
fn clearing_a_skipped_field_does_not_bring_its_earlier_value_back() {
    #[derive(Serialize, Deserialize)]
    struct Skipping {
        seats: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        mail: Option<u32>,
    }
    let stored = edit(r#"{"seats":1,"email":7}"#, |entry: &mut Skipping| entry.mail = Some(8));
    let stored = edit(&stored, |entry: &mut Skipping| entry.mail = None);
    assert_eq!(email(&stored), None, "{stored}");
    assert_eq!(email(&edit(&stored, |entry: &mut Skipping| entry.seats = 2)), None);
}

#[test]
fn a_renamed_variant_of_a_flattened_enum_keeps_its_stored_name() {
    #[derive(Serialize, Deserialize)]
    enum Kind {
        #[serde(alias = "Old")]
        New(u8),
        Other(u8),
    }
    #[derive(Serialize, Deserialize)]
    struct Entry {
        #[serde(flatten)]
        kind: Kind,
    }
    let set = |kind| edit(r#"{"Old":1}"#, |entry: &mut Entry| entry.kind = kind);
    assert_eq!([set(Kind::New(1)), set(Kind::New(2))], [r#"{"Old":1}"#, r#"{"Old":2}"#]);
    assert_eq!(set(Kind::Other(2)).replace('\t', ""), r#"{"Other":2}"#);
}
