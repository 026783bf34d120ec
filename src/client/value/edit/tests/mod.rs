//! Examples of each rule of an edit. `random` has the property tests.

mod random;
mod renames;
mod skipped;

use crate::client::{Codec, Edit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
enum Plan {
    Free,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
struct Limit {
    rate: u32,
}

/// Returns the stored text after the edit, or the error's text.
fn try_edit<T: Serialize + DeserializeOwned>(
    stored: &str,
    change: impl FnOnce(&mut T),
) -> Result<String, String> {
    let mut value = Codec::Json.decode(b"", stored.as_bytes()).unwrap();
    let edit = Edit::of_read(Codec::Json, stored.as_bytes(), &value);
    change(&mut value);
    let written = edit.encode(&value).map_err(|error| error.to_string())?;
    Ok(String::from_utf8(written.into()).unwrap())
}

#[track_caller]
fn edit<T: Serialize + DeserializeOwned>(stored: &str, change: impl FnOnce(&mut T)) -> String {
    try_edit(stored, change).unwrap()
}

#[track_caller]
fn assert_refused<T: Serialize + DeserializeOwned>(
    stored: &str,
    change: impl FnOnce(&mut T),
    cause: &str,
) {
    let error = try_edit(stored, change).unwrap_err();
    for words in [cause, "#[serde(flatten)]", "drop_unknown_fields"] {
        assert!(error.contains(words), "{error}");
    }
}

fn parsed(json: &str) -> Value {
    serde_json::from_str(json).unwrap()
}

#[test]
fn unchanged_variants_digits_and_unknown_fields_stay() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Payout {
        Bank,
        #[serde(other)]
        Unknown,
    }
    #[derive(Serialize, Deserialize)]
    struct Tenant {
        seats: u32,
        plan: Plan,
        payout: Payout,
        share: f32,
    }
    let stored = r#"{"seats":1,"plan":"Enterprise","payout":{"type":"Wallet","address":"w"},
        "share":0.123456789012,"id":123456789012345678901234567890}"#
        .replace([' ', '\n'], "");
    let of_tenant = |change: fn(&mut Tenant)| edit(&stored, change);
    assert_eq!(of_tenant(|tenant| tenant.seats = 2), stored.replace(":1,", ":2,"));
    assert_eq!(of_tenant(|tenant| tenant.plan = Plan::Free), stored.replace("Enterprise", "Free"));
    assert_eq!(
        of_tenant(|tenant| tenant.payout = Payout::Bank),
        stored.replace(r#""Wallet","address":"w""#, r#""Bank""#)
    );
    assert_eq!(edit(r#""Enterprise""#, |_: &mut Plan| {}), r#""Enterprise""#);
}

#[test]
fn an_edit_stores_each_field_of_its_type_at_any_depth() {
    #[derive(Serialize, Deserialize)]
    struct User {
        #[serde(default)]
        newsletter: bool,
    }
    assert_eq!(edit("{}", |_: &mut User| {}), r#"{"newsletter":false}"#);
    let nested = edit(r#"{"a":[{},{"x":1}]}"#, |_: &mut BTreeMap<String, Vec<User>>| {});
    assert_eq!(
        parsed(&nested),
        json!({"a": [{"newsletter": false}, {"x": 1, "newsletter": false}]})
    );
}

#[test]
fn an_unchanged_value_with_all_its_fields_keeps_its_bytes() {
    for stored in ["{ \"rate\": 1 }\n", "\u{feff}{\"next\":2,\"rate\":1}", r#"{"r\u0061te":1}"#] {
        assert_eq!(edit(stored, |_: &mut Limit| {}), stored);
    }
    type Tags = HashMap<u8, HashSet<(u8, u8)>>;
    let tags = || Tags::from_iter((0..9).map(|key| (key, (0..9).map(|tag| (key, tag)).collect())));
    let stored = serde_json::to_string(&tags()).unwrap();
    assert_eq!(edit(&stored, |old: &mut Tags| *old = tags()), stored);
    for _ in 0..20 {
        let rebuild = |set: &mut HashSet<u8>| *set = HashSet::from([1, 2]);
        assert_eq!(edit("[1,2]", rebuild), "[1,2]");
    }
    assert_eq!(edit("[1,2]", |list: &mut Vec<u8>| list.reverse()), "[2,1]");

    let stored = Codec::Bincode.encode(&tags()).unwrap();
    let read: Tags = Codec::Bincode.decode(b"", &stored).unwrap();
    assert_eq!(Edit::of_read(Codec::Bincode, &stored, &read).encode(&read).unwrap(), stored);
}

#[test]
fn dropping_unknown_fields_writes_once() {
    let dropped = |stored: &str| {
        let edit = Edit::of_stored::<Limit>(Codec::Json, stored.as_bytes()).keep_unknown(false);
        edit.encode(&Limit { rate: 1 }).unwrap()
    };
    assert_eq!(dropped(r#"{"rate":1,"next":2}"#), r#"{"rate":1}"#);
    assert_eq!(dropped(r#"{ "rate": 1 }"#), r#"{ "rate": 1 }"#);
}

#[test]
fn only_an_unchanged_item_keeps_its_unknown_data() {
    let [a, b, c] = [r#"{"rate":1,"token":"a"}"#, r#"{"rate":2,"token":"b"}"#, r#"{"rate":3}"#];
    let stored = format!("[{a},{b},{c}]");
    let of_list = |change: fn(&mut Vec<Limit>)| edit(&stored, change);
    assert_eq!(of_list(|list| list.reverse()), format!("[{c},{b},{a}]"));
    assert_eq!(of_list(|list| _ = list.remove(0)), format!("[{b},{c}]"));
    assert_eq!(of_list(|list| list[2].rate = 4), format!(r#"[{a},{b},{{"rate":4}}]"#));
    assert_eq!(
        of_list(|list| list.push(Limit { rate: 1 })),
        format!(r#"[{a},{b},{c},{{"rate":1}}]"#)
    );
    assert_refused(&stored, |list: &mut Vec<Limit>| list[1].rate = 4, "`1`: this item");
    assert_refused(&stored, |list: &mut Vec<Limit>| list[0].rate = 2, "this item");
    let array = |list: &mut [Limit; 3]| list.swap(0, 1);
    assert_eq!(edit(&stored, array), format!("[{b},{a},{c}]"));
    let tuple = |tuple: &mut (Limit, Limit, Limit)| tuple.0.rate = 4;
    assert_eq!(edit(&stored, tuple), stored.replacen('1', "4", 1));
}

/// All lists of up to five items, of which many look alike to the type.
#[test]
fn of_items_that_look_alike_the_right_one_is_removed_or_none() {
    let items = [json!({"rate": 1}), json!({"rate": 1, "a": 1}), json!({"rate": 1, "b": 1})];
    let items = [&items[..], &[json!({"rate": 2, "a": 1})]].concat();
    for (length, number) in (1..=5).flat_map(|len| (0..1 << (2 * len)).map(move |n| (len, n))) {
        let list = Vec::from_iter((0..length).map(|at| items[number >> (2 * at) & 3].clone()));
        let stored = json!(list).to_string();
        let pushed = edit(&stored, |list: &mut Vec<Limit>| list.push(Limit { rate: 1 }));
        assert_eq!(parsed(&pushed), json!([&list[..], &items[..1]].concat()));

        let at = number % length;
        let mut expected = list.clone();
        expected.remove(at);
        match try_edit(&stored, |list: &mut Vec<Limit>| _ = list.remove(at)) {
            Ok(removed) => assert_eq!(parsed(&removed), json!(expected), "{stored} without {at}"),
            Err(_) => {
                let neighbours = [at.wrapping_sub(1), at + 1].map(|other| list.get(other));
                let is_alike = |other: &&Value| other["rate"] == list[at]["rate"];
                assert!(neighbours.iter().flatten().any(is_alike), "{stored} without {at}");
            }
        }
    }
}

#[test]
fn unknown_variants_stay_apart_in_lists_sets_and_keys() {
    let insert = |plans: &mut BTreeSet<Plan>| _ = plans.insert(Plan::Free);
    assert_eq!(edit(r#"["Admin","Bill"]"#, insert), r#"["Free","Admin","Bill"]"#);
    let stored = r#"["Admin","Free","Bill"]"#;
    let without = |plan| move |plans: &mut HashSet<Plan>| _ = plans.remove(&plan);
    assert_eq!(edit(stored, without(Plan::Unknown)), r#"["Free"]"#);
    assert_eq!(edit(stored, without(Plan::Free)), r#"["Admin","Bill"]"#);
    let of_list = |change: fn(&mut Vec<Plan>)| edit(stored, change);
    assert_eq!(of_list(|plans| _ = plans.remove(0)), r#"["Free","Bill"]"#);
    assert_eq!(of_list(|plans| _ = plans.pop()), r#"["Admin","Free"]"#);
    assert_refused(r#"["Admin","Bill"]"#, |plans: &mut Vec<Plan>| _ = plans.pop(), "which of them");

    let raise =
        |quotas: &mut BTreeMap<Plan, u32>| quotas.values_mut().for_each(|quota| *quota += 1);
    assert_eq!(edit(r#"{"Admin":2,"Free":1}"#, raise), r#"{"Free":2,"Admin":3}"#);
    assert_eq!(edit(r#"{"Admin":2,"Bill":2}"#, raise), r#"{"Admin":2,"Bill":3}"#);
}

#[test]
fn items_that_the_type_skips_stay_in_their_place() {
    #[derive(Serialize, Deserialize)]
    #[serde(from = "Vec<Value>")]
    struct Lenient(Vec<Limit>);
    impl From<Vec<Value>> for Lenient {
        fn from(items: Vec<Value>) -> Self {
            Self(items.into_iter().filter_map(|item| serde_json::from_value(item).ok()).collect())
        }
    }
    let stored = r#"[{"rate":1},{"rate":"auto"},{"rate":2},{"off":true}]"#;
    let pushed = edit(stored, |list: &mut Lenient| list.0.push(Limit { rate: 3 }));
    assert_eq!(pushed, stored.replace(']', r#",{"rate":3}]"#));
    let removed = edit(stored, |list: &mut Lenient| _ = list.0.remove(0));
    assert_eq!(removed, stored.replace(r#"{"rate":1},"#, ""));
}

#[test]
fn another_spelling_is_no_unknown_data() {
    #[derive(Serialize, Deserialize)]
    struct Route {
        to: std::net::IpAddr,
        name: String,
        share: f64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }
    let stored = r#"[{"to":"0::1","name":"caf\u00e9","share":1e0,"note":null}]"#;
    let edited = edit(stored, |routes: &mut Vec<Route>| routes[0].share = 0.5);
    assert_eq!(edited, r#"[{"to":"0::1","name":"café","share":0.5,"note":null}]"#);

    let stored = json!(Vec::from_iter((1..50).map(|host| format!("0::{host}")))).to_string();
    let remove = |all: &mut HashSet<std::net::IpAddr>| _ = all.remove(&"::7".parse().unwrap());
    let rest: Vec<String> = serde_json::from_str(&edit(&stored, remove)).unwrap();
    assert!(rest.len() == 48 && !rest.contains(&"0::7".to_owned()), "{rest:?}");
}

#[test]
fn a_part_that_moves_with_unknown_data_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Board {
        open: Vec<Limit>,
        done: Vec<Limit>,
    }
    let stored = r#"{"open":[{"rate":1,"owner":"ada"},{"rate":2}],"done":[]}"#;
    let finish = |at| move |board: &mut Board| board.done.push(board.open.remove(at));
    assert_refused(stored, finish(0), "`open.0`");
    assert_eq!(
        edit(stored, finish(1)),
        r#"{"open":[{"rate":1,"owner":"ada"}],"done":[{"rate":2}]}"#
    );
    let rename = |limits: &mut HashMap<u8, Limit>| {
        let limit = limits.remove(&1).unwrap();
        limits.insert(2, limit);
    };
    assert_refused(r#"{"1":{"rate":1,"owner":"ada"}}"#, rename, "elsewhere");
}

#[test]
fn unknown_fields_go_with_their_variant() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Target {
        Webhook { url: String, limit: Limit },
        Chat { url: String, limit: Limit },
    }
    let to_chat = |target: &mut Target| {
        let Target::Webhook { url, limit } = target else { return };
        *target = Target::Chat { url: url.clone(), limit: limit.clone() };
    };
    let stored = r#"{"type":"Webhook","url":"a","token":"t","limit":{"rate":1,"burst":2}}"#;
    assert_eq!(edit(stored, to_chat), r#"{"type":"Chat","url":"a","limit":{"rate":1,"burst":2}}"#);

    #[derive(Serialize, Deserialize)]
    struct Hook {
        #[serde(flatten)]
        target: Target,
    }
    assert_refused(stored, |hook: &mut Hook| to_chat(&mut hook.target), "flattened enum");

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type", content = "with")]
    enum Adjacent {
        Webhook { url: u8 },
        Chat { url: u8 },
    }
    let stored = r#"{"type":"Webhook","with":{"url":1,"token":"t"}}"#;
    let set = |new| edit(stored, |target: &mut Adjacent| *target = new);
    assert_eq!(set(Adjacent::Chat { url: 1 }), r#"{"type":"Chat","with":{"url":1}}"#);
    assert_eq!(set(Adjacent::Webhook { url: 2 }), stored.replace('1', "2"));
}

#[test]
fn a_handwritten_serialize_keeps_unknown_fields() {
    use serde::ser::SerializeStruct;
    #[derive(Deserialize)]
    struct User {
        name: String,
        raw: Box<serde_json::value::RawValue>,
        seat: (Limit, u8),
    }
    impl Serialize for User {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            let mut user = to.serialize_struct("User", 3)?;
            user.serialize_field("name", self.name.as_str())?;
            user.serialize_field("raw", &self.raw)?;
            user.serialize_field("seat", &self.seat)?;
            user.end()
        }
    }
    let stored = r#"{"name":"a","raw":[[], {}],"seat":[{"rate":1,"x":0},0],"next":true}"#;
    let edited = edit(stored, |user: &mut User| (user.name, user.seat.0.rate) = ("b".into(), 2));
    assert_eq!(edited, stored.replace("\"a\"", "\"b\"").replace('1', "2"));
}

#[test]
fn unknown_fields_stay_in_untagged_enums_and_beside_flatten() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Bursty { rate: u32, burst: Vec<u8> },
        Steady { speed: u32 },
        Plain { rate: u32 },
    }
    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        inner: Limit,
    }
    let stored = r#"{"rate":1,"next":[5]}"#;
    assert_eq!(edit(stored, |value: &mut Flat| value.inner.rate = 2), stored.replace('1', "2"));
    assert_eq!(
        edit(stored, |value| *value = Untagged::Plain { rate: 2 }),
        stored.replace('1', "2")
    );
    let to_plain = |value: &mut Untagged| *value = Untagged::Plain { rate: 2 };
    assert_refused(r#"{"speed":1,"burst":[5]}"#, to_plain, "read as another");
}

#[test]
fn a_field_that_the_type_reads_and_does_not_write_is_dropped() {
    #[derive(Serialize, Deserialize)]
    struct Migrating {
        rate: u32,
        #[serde(skip_serializing)]
        legacy_rate: Option<u32>,
    }
    let migrate = |value: &mut Migrating| value.rate = value.legacy_rate.take().unwrap();
    assert_eq!(edit(r#"{"rate":1,"legacy_rate":9,"next":2}"#, migrate), r#"{"rate":9,"next":2}"#);

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Target {
        Webhook {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            token: Option<u8>,
        },
        Chat {},
    }
    let stored = r#"[{"type":"Webhook","token":null},{"type":"Chat","token":7}]"#;
    let reversed = edit(stored, |targets: &mut Vec<Target>| targets.reverse());
    assert_eq!(reversed, r#"[{"type":"Chat","token":7},{"type":"Webhook","token":null}]"#);
}

#[test]
fn a_default_that_differs_at_each_read_costs_no_unknown_data() {
    #[derive(Serialize, Deserialize)]
    struct Line {
        plan: Plan,
        #[serde(default = "random")]
        id: u64,
    }
    fn random() -> u64 {
        std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0)
    }
    let edited = parsed(&edit(r#"{"plan":"Team","next":1}"#, |line: &mut Line| line.id = 7));
    assert_eq!(edited, json!({"plan": "Team", "next": 1, "id": 7}));
    assert_refused(r#"[{"plan":"Team"}]"#, |lines: &mut Vec<Line>| lines[0].id = 7, "this item");
}

#[test]
fn a_value_that_cannot_be_read_is_overwritten_only_if_no_other_field_is_lost() {
    let set = |stored: &str| {
        Edit::of_stored::<Limit>(Codec::Json, stored.as_bytes()).encode(&Limit { rate: 1 })
    };
    for stored in ["", "no JSON", r#"{"rate":"fast"}"#] {
        assert_eq!(set(stored).unwrap(), r#"{"rate":1}"#);
    }
    let error = set(r#"{"rate":"fast","burst":2}"#).unwrap_err().to_string();
    assert!(error.contains("`burst`") && error.contains("Config::replace"), "{error}");
}

#[test]
fn a_large_value_takes_few_decodings() {
    thread_local!(static READS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    #[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct Key {
        #[serde(alias = "number")]
        id: u32,
        plan: Plan,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(from = "HashSet<Key>")]
    struct Keys(HashSet<Key>);
    impl From<HashSet<Key>> for Keys {
        fn from(keys: HashSet<Key>) -> Self {
            READS.set(READS.get() + 1);
            Self(keys)
        }
    }
    let key = |id: u32| json!({ "number": id, "plan": format!("P{id}"), format!("own{id}"): true });
    let stored = json!(Vec::from_iter((0..2000).map(key))).to_string();
    let edited = edit(&stored, |keys: &mut Keys| keys.0.retain(|key| key.id != 7));
    let mut edited: Vec<Value> = serde_json::from_str(&edited).unwrap();
    edited.sort_by_key(|key| key["number"].as_u64());
    assert_eq!(edited, Vec::from_iter((0..2000).filter(|id| *id != 7).map(key)));
    assert!(READS.get() < 40, "{}", READS.get());

    let deep = format!(r#"{{"rate":1,"x":{}{}}}"#, "[".repeat(10_000), "]".repeat(10_000));
    assert_eq!(edit(&deep, |limit: &mut Limit| limit.rate = 2), deep.replace('1', "2"));
}
