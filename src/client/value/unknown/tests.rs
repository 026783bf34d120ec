//! Tests of the fields that a type does not know: they are found, and a write keeps them.

use crate::client::{Codec, Overwrite};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv6Addr;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Old {
    rate: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Plain {
        rate: u32,
    },
    Secure {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<u32>,
    },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Rich {
    #[serde(alias = "former")]
    renamed: Option<Old>,
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<serde_json::Value>,
    tagged: Vec<Tagged>,
    tenants: BTreeMap<String, Old>,
    #[serde(flatten)]
    flat: Option<Old>,
}

fn edited<T: Serialize + DeserializeOwned>(
    stored: &str,
    edit: fn(&mut T),
) -> (String, Vec<String>) {
    let mut value = Codec::Json.decode(b"", stored.as_bytes()).unwrap();
    edit(&mut value);
    let written = Codec::Json.encode_over(&value, stored.as_bytes(), Overwrite::AllFields);
    let (new, dropped) = written.unwrap();
    (String::from_utf8(new.into()).unwrap(), dropped)
}

#[test]
fn unknown_fields_are_found_at_any_depth_and_aliases_and_omitted_fields_are_known() {
    let stored = r#" {"former": {"rate":1, "a":1}, "omitted":null, "rate":2, "b":[],
        "tagged":[{"kind":"Plain","rate":1,"key":2}, {"kind":"Secure","key":null}],
        "tenants":{"sk-123":{"rate":1,"c":{"d":1}}}} "#;
    let found = Codec::Json.unknown_fields::<Rich>(format!("\u{feff}{stored}").as_bytes());
    assert_eq!(found, ["former.a", "b", "tagged.0.key", "tenants.*.c"]);
    let (_, reported) = Codec::Json.decode_with_ignored::<Rich>(b"", stored.as_bytes()).unwrap();
    assert_eq!(reported, ["former.a", "tenants.*.c"]);
    assert!(Codec::Json.unknown_fields::<BTreeMap<Ipv6Addr, u8>>(br#"{"0::1":1}"#).is_empty());
    assert!(Codec::Json.unknown_fields::<serde_json::Value>(stored.as_bytes()).is_empty());

    let many = format!("[{}]", vec![r#"{"omitted":null,"new":1}"#; 5000].join(","));
    assert_eq!(Codec::Json.unknown_fields::<Vec<Rich>>(many.as_bytes()).len(), 5000);
    let deep = format!(r#"{{"rate":1,"x":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert_eq!(Codec::Json.unknown_fields::<Old>(deep.as_bytes()), ["x"]);
}

#[test]
fn unknown_fields_stay_with_their_item_or_are_named_as_dropped() {
    let long = r#"{"rate":1,"id":123456789012345678901234567890}"#;
    assert_eq!(edited(long, |it: &mut Old| it.rate = 2).0, long.replace(":1,", ":2,"));

    let list = r#"[{"rate":2,"b":2},{"rate":1,"a":1}]"#;
    let of_list = |edit| edited::<Vec<Old>>(list, edit);
    assert_eq!(of_list(|it| it.reverse()).0, r#"[{"rate":1,"a":1},{"rate":2,"b":2}]"#);
    assert_eq!(
        of_list(|it| it[0] = Old { rate: 3 }),
        (r#"[{"rate":3},{"rate":1,"a":1}]"#.into(), vec!["0.b".into()])
    );
    assert_eq!(
        of_list(|it| _ = it.remove(0)),
        (r#"[{"rate":1,"a":1}]"#.into(), vec!["0.b".into()])
    );
    assert_eq!(edited(list, |_: &mut BTreeSet<Old>| {}).1, ["0.b", "1.a"]);

    let twins = r#"[{"rate":1,"id":1},{"rate":1,"id":2}]"#;
    assert_eq!(
        edited::<Vec<Old>>(twins, |it| it[0].rate = 2).0,
        r#"[{"rate":2},{"rate":1,"id":2}]"#
    );
    let shuffled = r#"[[{"rate":1,"id":1},[1,2,3,4,5,6,7,8,9]]]"#;
    assert!(edited::<Vec<(Old, HashSet<u8>)>>(shuffled, |_| {}).0.contains("id"));

    let undecodable = br#"{"rate":"fast","burst":1}"#;
    let written = Codec::Json.encode_over(&Old { rate: 1 }, undecodable, Overwrite::AllFields);
    assert_eq!(written.unwrap().1, ["burst"]);

    let plain = r#"{"kind":"Plain","rate":1,"key":2}"#;
    let secure = edited(plain, |it| *it = Tagged::Secure { key: None });
    assert_eq!(secure, (r#"{"kind":"Secure"}"#.into(), vec!["key".into()]));
}

#[test]
fn a_renamed_field_keeps_the_last_change_of_either_release() {
    #[derive(Serialize, Deserialize)]
    struct One {
        seats: u32,
        mail: Option<u32>,
    }
    #[derive(Serialize, Deserialize)]
    struct Two {
        seats: u32,
        #[serde(alias = "mail")]
        email: Option<u32>,
    }
    let email =
        |it: &str| Codec::Json.decode::<Two>(b"", it.as_bytes()).map(|it| it.email.unwrap());
    let compact = |json: &str| json.replace([' ', '\t'], "");
    let (stored, dropped) = edited(r#"{"seats":1,"mail":7,"next":1}"#, |it: &mut Two| it.seats = 2);
    assert_eq!((&*compact(&stored), dropped.len()), (r#"{"seats":2,"next":1,"email":7}"#, 0));
    let stored = edited(&stored, |it: &mut One| it.seats = 3).0;
    assert_eq!(compact(&stored), r#"{"seats":3,"next":1,"email":7,"mail":null}"#);
    assert_eq!(email(&stored).unwrap(), 7);
    let stored = edited(&stored, |it: &mut One| it.mail = Some(8)).0;
    let stored = edited(&stored, |it: &mut One| it.seats = 4).0;
    assert_eq!(email(&stored).unwrap(), 8);
    assert_eq!(compact(&edited(&stored, |_: &mut Two| {}).0), r#"{"seats":4,"next":1,"email":8}"#);
    let of_version_0_1_4 = "{\"seats\":4,\"email\":7,\"mail\":\t8}";
    assert_eq!(email(of_version_0_1_4).unwrap(), 8);
    for ambiguous in [r#""email":1,"email":2"#, r#""email":1,"mail":2"#, r#""mail":1,"email":2"#] {
        email(&format!(r#"{{"seats":1,{ambiguous}}}"#)).unwrap_err();
    }
}

#[test]
fn a_renamed_field_stays_readable_in_a_tagged_enum_and_in_many_items() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum One {
        Plan { seats: u32, extra: Option<u32>, mail: Option<u32> },
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind")]
    enum Two {
        Plan {
            #[serde(alias = "mail")]
            email: Option<u32>,
        },
    }
    let plan = serde_json::json!({ "kind": "Plan", "seats": 1, "email": 7 });
    let stored = BTreeMap::from_iter((0..200).map(|tenant| (tenant, &plan)));
    let stored = serde_json::to_string(&stored).unwrap();
    let (stored, dropped) = edited(&stored, |plans: &mut BTreeMap<u32, One>| {
        plans.insert(0, One::Plan { seats: 1, extra: None, mail: Some(8) });
        plans.insert(1, One::Plan { seats: 1, extra: Some(1), mail: None });
    });
    assert!(dropped.is_empty());
    let plans: BTreeMap<u32, Two> = Codec::Json.decode(b"", stored.as_bytes()).unwrap();
    for (tenant, plan) in plans {
        assert_eq!(plan, Two::Plan { email: Some(if tenant == 0 { 8 } else { 7 }) });
    }
}

#[test]
fn a_write_stores_a_default_beside_an_unknown_field() {
    #[derive(Serialize, Deserialize)]
    struct Present {
        #[serde(default)]
        payouts: bool,
    }
    let (stored, _) = edited(r#"{"beta":true}"#, |value: &mut Present| value.payouts = false);
    let stored: serde_json::Value = serde_json::from_str(&stored).unwrap();
    assert_eq!(stored, serde_json::json!({ "beta": true, "payouts": false }));
}

#[test]
fn a_write_keeps_unknown_fields_in_tagged_enums_and_beside_flatten() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Limit { rate: u32 },
        Name(String),
    }
    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        inner: Old,
    }
    let kept = |json: &str| (json.to_owned(), Vec::new());
    let plain = r#"{"kind":"Plain","rate":1,"burst":false}"#;
    assert_eq!(
        edited(plain, |value| *value = Tagged::Plain { rate: 2 }),
        kept(r#"{"kind":"Plain","rate":2,"burst":false}"#)
    );
    let stored = r#"{"rate":1,"burst":[5]}"#;
    let expected = kept(r#"{"rate":2,"burst":[5]}"#);
    assert_eq!(edited(stored, |value: &mut Flat| value.inner.rate = 2), expected);
    assert_eq!(edited(stored, |value| *value = Untagged::Limit { rate: 2 }), expected);
}

#[test]
fn a_write_drops_a_field_that_the_type_reads_and_does_not_write() {
    #[derive(Serialize, Deserialize)]
    struct Migrating {
        rate: u32,
        #[serde(skip_serializing)]
        legacy_rate: Option<u32>,
    }
    let migrate = |value: &mut Migrating| value.rate = value.legacy_rate.take().unwrap();
    let written = edited(r#"{"rate":1,"legacy_rate":9,"next":2}"#, migrate);
    assert_eq!(written, (r#"{"rate":9,"next":2}"#.into(), vec!["legacy_rate".into()]));
}

#[test]
fn an_error_names_the_field() {
    for value in ["\"fast\"", "-1", "[1]", "{}", "true", "null"] {
        let stored = format!("{{\r\n \"tenants\": {{\"sk-1\": {{\"rate\": {value}}}}}}}");
        let error = Codec::Json.decode::<Rich>(b"", stored.as_bytes()).err().unwrap();
        assert!(error.to_string().contains("in `tenants.*.rate`"), "{error}");
    }
}
