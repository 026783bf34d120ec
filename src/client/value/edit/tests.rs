//! Tests that an edit changes only what the program has changed.

use crate::client::{Codec, Overwrite};
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum OldPlan {
    Free,
    #[serde(other)]
    Unknown,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum OldPayout {
    Bank,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct OldUser {
    name: u8,
    logins: u8,
}

#[derive(Serialize, Deserialize)]
struct Old {
    seats: u32,
    plan: OldPlan,
    worker: Option<u8>,
    users: Vec<OldUser>,
    quotas: BTreeMap<u8, OldUser>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Plan {
    Free,
    Enterprise,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct User {
    name: u8,
    logins: u8,
    #[serde(default)]
    is_admin: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct New {
    seats: u32,
    plan: Plan,
    #[serde(alias = "worker")]
    host: Option<u8>,
    users: Vec<User>,
    quotas: BTreeMap<u8, User>,
    #[serde(default)]
    region: u8,
}

/// Returns the stored text after the edit, and the fields that it has dropped.
fn edit<T: Serialize + DeserializeOwned>(
    stored: &str,
    change: impl FnOnce(&mut T),
) -> (String, Vec<String>) {
    let mut value = Codec::Json.decode(b"", stored.as_bytes()).unwrap();
    change(&mut value);
    let written = Codec::Json.encode_over(&value, stored.as_bytes(), Overwrite::Changes);
    let (new, dropped) = written.unwrap();
    (String::from_utf8(new.into()).unwrap(), dropped)
}

#[test]
fn an_edit_keeps_variants_digits_and_missing_fields_that_it_has_not_changed() {
    #[derive(Serialize, Deserialize)]
    struct Tenant {
        seats: u32,
        plan: OldPlan,
        payout: OldPayout,
        share: f32,
        #[serde(default)]
        is_paused: bool,
    }
    let stored = r#"{"seats":1,"plan":"Enterprise","payout":{"type":"Wallet","address":"w"},
        "share":0.123456789012,"region":"north"}"#
        .replace([' ', '\n'], "");
    let edited = edit(&stored, |tenant: &mut Tenant| tenant.seats = 2);
    assert_eq!(edited, (stored.replace(":1,", ":2,"), Vec::new()));
    let edited = edit(&stored, |tenant: &mut Tenant| tenant.plan = OldPlan::Free);
    assert_eq!(edited.0, stored.replace("Enterprise", "Free"));
    assert_eq!(edit(r#""Enterprise""#, |_: &mut OldPlan| {}).0, r#""Enterprise""#);
    let plans = r#"["Enterprise","Free"]"#;
    let without_free = |plans: &mut BTreeSet<OldPlan>| _ = plans.remove(&OldPlan::Free);
    assert_eq!(edit(plans, without_free).0, r#"["Enterprise"]"#);
}

#[test]
fn an_edit_that_adds_no_field_leaves_plain_json_under_the_stored_name() {
    let rest = r#""plan":"Free","users":[],"quotas":{}"#;
    for name in ["host", "worker"] {
        let stored = format!(r#"{{"seats":1,"{name}":7,{rest}}}"#);
        let expected = (stored.replace(":1,", ":2,"), Vec::new());
        assert_eq!(edit(&stored, |old: &mut Old| old.seats = 2), expected);
        assert_eq!(edit(&stored, |new: &mut New| new.seats = 2), expected);
    }
    let stored = format!(r#"{{"seats":1,"host":7,{rest}}}"#);
    let (both, _) = edit(&stored, |old: &mut Old| old.worker = Some(8));
    let (plain, _) = edit(&both, |new: &mut New| new.seats = 2);
    assert_eq!(serde_json::from_str::<New>(&plain).unwrap().host, Some(8));
}

#[test]
fn an_edit_writes_each_field_under_its_stored_name() {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Key {
        #[serde(alias = "limit")]
        per_minute: u32,
        #[serde(alias = "rights")]
        scopes: Vec<OldPlan>,
        burst: u32,
    }
    let stored = r#"{"limit":0,"rights":["Admin"]}"#;
    let of_key = |change: fn(&mut Key)| edit(stored, change);
    let expected = |json: &str| (json.to_owned(), Vec::new());
    assert_eq!(
        of_key(|key| key.burst = 2),
        expected(r#"{"limit":0,"rights":["Admin"],"burst":2}"#)
    );
    assert_eq!(of_key(|key| key.per_minute = 2), expected(r#"{"limit":2,"rights":["Admin"]}"#));
    let pushed = of_key(|key| key.scopes.push(OldPlan::Free));
    assert_eq!(pushed, expected(r#"{"limit":0,"rights":["Admin","Free"]}"#));
    let raise = |quotas: &mut BTreeMap<OldPlan, u32>| quotas.values_mut().for_each(|it| *it += 1);
    assert_eq!(edit(r#"{"Admin":2,"Free":1}"#, raise), expected(r#"{"Admin":3,"Free":2}"#));
}

#[test]
fn an_edit_keeps_several_unknown_variants_apart_or_fails() {
    let insert = |plans: &mut BTreeSet<OldPlan>| _ = plans.insert(OldPlan::Free);
    assert_eq!(edit(r#"["Admin","Bill"]"#, insert).0, r#"["Free","Admin","Bill"]"#);
    let stored = r#"["Admin","Free","Bill"]"#;
    let only_free = |plans: &mut BTreeSet<OldPlan>| plans.retain(|plan| *plan == OldPlan::Free);
    assert_eq!(edit(stored, only_free).0, r#"["Free"]"#);
    assert_eq!(
        edit(stored, |plans: &mut Vec<OldPlan>| _ = plans.remove(0)).0,
        r#"["Free","Bill"]"#
    );
    assert_eq!(edit(stored, |plans: &mut Vec<OldPlan>| _ = plans.pop()).0, r#"["Admin","Free"]"#);

    let one_of_two = |stored: &str| {
        Codec::Json.encode_over(&vec![OldPlan::Unknown], stored.as_bytes(), Overwrite::Changes)
    };
    assert!(one_of_two(r#"["Admin","Bill"]"#).unwrap_err().to_string().contains("wrong one"));
    assert_eq!(one_of_two(r#"["Admin","Admin"]"#).unwrap().0, r#"["Admin"]"#);
}

#[test]
fn an_item_keeps_its_unknown_fields_unless_its_first_field_changes() {
    let stored = r#"[{"name":1,"logins":0,"is_admin":true},{"name":2,"logins":0}]"#;
    let of_list = |change: fn(&mut Vec<OldUser>)| edit(stored, change);
    assert_eq!(of_list(|users| users[0].logins = 5).0, stored.replacen(":0", ":5", 1));
    let (replaced, dropped) = of_list(|users| users[0].name = 3);
    assert!(!replaced.contains("is_admin") && dropped == ["0.is_admin"]);

    let set = r#"{"x":1,"users":[{"name":2,"logins":0,"b":1},{"name":1,"logins":0,"c":1}]}"#;
    #[derive(Serialize, Deserialize)]
    struct Team {
        users: BTreeSet<OldUser>,
    }
    let (edited, _) = edit(set, |team: &mut Team| _ = team.users.pop_first());
    assert!(edited.contains(r#""x":1"#) && edited.contains(r#""name":2"#), "{edited}");
    assert!(!edited.contains(r#""c":1"#), "{edited}");
}

#[test]
fn an_edit_drops_a_field_that_the_type_has_migrated() {
    #[derive(Serialize, Deserialize)]
    struct Migrating {
        rate: u32,
        #[serde(skip_serializing)]
        legacy_rate: Option<u32>,
    }
    let migrate = |value: &mut Migrating| value.rate = value.legacy_rate.take().unwrap();
    assert_eq!(edit(r#"{"rate":1,"legacy_rate":9,"next":2}"#, migrate).0, r#"{"rate":9,"next":2}"#);
}

/// Applies edit number `kind` to the stored text, and to the model.
fn edit_both(stored: &str, model: &mut New, kind: u8, number: u8) -> String {
    let at = usize::from(number) % model.users.len().max(1);
    let has_users = !model.users.is_empty();
    let user = User { name: number, logins: 0, is_admin: true };
    let of_old = |change: &dyn Fn(&mut Old)| edit(stored, change).0;
    let mut of_new = |change: &dyn Fn(&mut New)| {
        change(model);
        edit(stored, change).0
    };
    match kind {
        0 => of_new(&|new| {
            new.plan = [Plan::Free, Plan::Enterprise][usize::from(number % 2)].clone()
        }),
        1 => of_new(&|new| new.region = number),
        2 => of_new(&|new| new.host = (number > 0).then_some(number)),
        3 => of_new(&|new| _ = new.quotas.insert(number, user.clone())),
        4 => of_new(&|new| {
            new.users.retain(|other| other.name != number);
            new.users.push(user.clone());
        }),
        5 => {
            model.seats += 1;
            of_old(&|old| old.seats += 1)
        }
        6 => {
            // The old release cannot set a field to the value that it already seems to have.
            let seen = Codec::Json.decode::<Old>(b"", stored.as_bytes()).unwrap().worker;
            if seen != Some(number) {
                model.host = Some(number);
            }
            of_old(&|old| old.worker = Some(number))
        }
        7 if has_users => {
            model.users[at].logins += 1;
            of_old(&|old| old.users[at].logins += 1)
        }
        8 if has_users => {
            model.users.remove(at);
            of_old(&|old| _ = old.users.remove(at))
        }
        9 => {
            model.users.reverse();
            of_old(&|old| old.users.reverse())
        }
        _ => {
            model.quotas.values_mut().for_each(|user| user.logins = number);
            of_old(&|old| old.quotas.values_mut().for_each(|user| user.logins = number))
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn old_and_new_types_that_edit_in_turn_lose_nothing(
        edits in prop::collection::vec((0..11u8, 0..5u8), 1..40),
    ) {
        let first = r#"{"seats":0,"plan":"Free","worker":1,"users":[],"quotas":{}}"#;
        let mut stored = first.to_owned();
        let mut model: New = serde_json::from_str(&stored).unwrap();
        for (kind, number) in edits {
            stored = edit_both(&stored, &mut model, kind, number);
            let read = Codec::Json.decode::<New>(b"", stored.as_bytes()).unwrap();
            prop_assert_eq!(&read, &model, "{}", stored);
        }
    }
}
