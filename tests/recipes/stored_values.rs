//! Values that another release or an operator has written: unknown fields, and the same bytes.

use crate::kit::*;
use quorate::{Client, Codec, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv6Addr;
use std::sync::Mutex;
use tokio::time::{sleep, timeout};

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
    let (new, dropped) = Codec::Json.encode_over(&value, stored.as_bytes()).unwrap();
    (String::from_utf8(new.into()).unwrap(), dropped)
}

async fn on_a_client(work: impl AsyncFnOnce(Client) -> Result<()>) {
    warnings("");
    with_clients(1).await.on(1, work).await.unwrap();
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
    assert_eq!(Codec::Json.encode_over(&Old { rate: 1 }, undecodable).unwrap().1, ["burst"]);

    let plain = r#"{"kind":"Plain","rate":1,"key":2}"#;
    let secure = edited(plain, |it| *it = Tagged::Secure { key: None });
    assert_eq!(secure, (r#"{"kind":"Secure"}"#.into(), vec!["key".into()]));
}

#[tokio::test]
async fn a_configuration_names_keeps_or_refuses_unknown_fields() {
    on_a_client(async |client| {
        let mut old = client.config_with("api", Old { rate: 1 }).await?;
        let strict = client.config_with("api", Old { rate: 1 }).deny_unknown_fields().await?;
        let revision = client.put("api", r#"{"rate":2,"readonly":true}"#).await?;
        old.changed().await?;
        assert!(old.set_if(&Old { rate: 3 }, revision).await?);
        old.set(&Old { rate: 4 }).await?;
        assert_eq!(client.get("api").await?.unwrap().value, r#"{"rate":4,"readonly":true}"#);
        assert!(warnings("readonly").iter().any(|it| it.contains("have no effect")));
        assert!(strict.last_error().unwrap().to_string().contains("readonly"));
        assert_eq!(strict.get().rate, 1);
        strict.set(&Old { rate: 5 }).await?;
        assert!(warnings("readonly").iter().any(|it| it.contains("drops")));
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_map_keeps_unknown_fields_in_updates_and_transactions_and_warns_before_a_put() {
    on_a_client(async |client| {
        let map = client.map::<Old>("m/");
        client.put("m/a", r#"{"rate":1,"of_next_release":1}"#).await?;
        map.update("a", |_| Some(Old { rate: 2 })).await?;
        let raise = client.transact(async |tx| {
            let rate = map.get_in(tx, "a").await?.unwrap().rate;
            map.put_in(tx, "a", &Old { rate })?;
            map.put_in(tx, "a", &Old { rate: rate + 1 })
        });
        raise.await?;
        assert_eq!(client.get("m/a").await?.unwrap().value, r#"{"rate":3,"of_next_release":1}"#);
        map.get("a").await?;
        map.entries().await?;
        assert_eq!(warnings("of_next_release").len(), 1);
        client.put("other/a", r#"{"rate":1,"of_next_release":1}"#).await?;
        client.transact(async |tx| client.map::<Old>("other/").entries_in(tx).await).await?;
        assert_eq!(warnings("of_next_release").len(), 2);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn the_same_bytes_cause_no_reload_no_copy_and_no_conflict() {
    on_a_client(async |client| {
        let mut limit = client.config_with("limit", 100u32).await?;
        let first = limit.set(&1).await?;
        limit.changed().await?;
        let mut derived = limit.map(|it| u8::try_from(*it)).await?;
        assert_eq!(limit.set(&1).await?, first);
        for _ in 0..25 {
            client.put("limit", "1").await?;
        }
        limit.rollback(limit.rollback(first).await?).await?;
        let _restarted = client.config_with("limit", 100u32).await?;
        timeout(3 * SECOND, limit.changed()).await.unwrap_err();
        timeout(SECOND, derived.changed()).await.unwrap_err();
        assert_eq!(derived.revision(), limit.revision());
        let copies = async || client.range(quorate::KeyRange::prefix("quorate/config/")).await;
        assert_eq!(copies().await?.count, 3, "two copies, and the revision of the last rewrite");
        assert!(limit.set_if(&2, first).await?);
        limit.set(&1).await?;
        assert!(!limit.set_if(&3, first).await?, "the value was another one in between");
        assert!(limit.history().await?.iter().map(|it| it.value).eq([1, 2, 1, 100]));

        client.delete("limit").await?;
        client.put("limit", "1").await?;
        sleep(3 * SECOND).await;
        client.put("limit", "bad").await?;
        compact(client.clone()).await;
        assert_eq!(*client.config_with("limit", 100u32).await?.get(), 1);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_process_reads_its_own_write_and_a_late_event_does_not_undo_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = quorate::Node::builder(folder.path()).solo().await.unwrap();
    // The check of this value holds the watch back until the gate is dropped.
    let (gate, wait) = std::sync::mpsc::channel::<()>();
    let wait = Mutex::new(wait);
    let (checked, mut has_checked) = tokio::sync::watch::channel(0);
    let check = move |value: &u32| {
        checked.send_replace(*value);
        if *value >= 100 {
            _ = wait.lock().unwrap().recv();
        }
        Ok::<_, String>(())
    };
    let limit = node.client().config_with("limit", 0).keep(0).validate(check).await.unwrap();
    for late in ["100", "101"] {
        node.client().put("limit", late).await.unwrap();
    }
    let revision = limit.set(&1).await.unwrap();
    assert_eq!(*limit.get(), 1);
    assert!(limit.set_if(&2, revision).await.unwrap());
    gate.send(()).unwrap();
    has_checked.wait_for(|it| *it == 101).await.unwrap();
    assert_eq!(*limit.get(), 2);
}

#[tokio::test]
async fn concurrent_writes_of_the_same_bytes_do_not_conflict() {
    on_a_client(async |client| {
        let limit = client.config("limit", 1).await?;
        let seen = limit.revision();
        assert_eq!(tokio::try_join!(limit.set_if(&1, seen), limit.set_if(&1, seen))?, (true, true));
        compact(client.clone()).await;
        assert!(limit.set_if(&2, seen).await?);
        compact(client.clone()).await;
        assert!(!limit.set_if(&3, seen).await?);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_write_of_the_same_bytes_repeats_a_build_that_has_failed() {
    on_a_client(async |client| {
        let results = Mutex::new(vec![Ok(2), Err("the file is missing"), Ok(1)]);
        let build = move |_: &u32| results.lock().unwrap().pop().unwrap();
        let mut derived = client.config("file", 1).await?.map(build).await?;
        client.put("file", "2").await?;
        timeout(SECOND, derived.changed()).await.unwrap_err();
        client.put("file", "2").await?;
        assert_eq!(*derived.changed().await?, 2);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_read_decodes_once_and_a_type_sees_only_stored_values() {
    static SEEN: Mutex<Vec<String>> = Mutex::new(Vec::new());
    #[derive(Serialize, Deserialize)]
    #[serde(from = "serde_json::Value")]
    struct Switch {
        enabled: bool,
    }
    impl From<serde_json::Value> for Switch {
        fn from(it: serde_json::Value) -> Self {
            SEEN.lock().unwrap().push(it.to_string());
            Self { enabled: it.get("active").unwrap_or(&it["enabled"]) == true }
        }
    }
    on_a_client(async |client| {
        let [old, new] = [r#"{"active":true}"#, r#"{"enabled":false}"#];
        client.put("switch", old).await?;
        assert!(client.map::<Switch>("").get("switch").await?.unwrap().enabled);
        assert_eq!(*SEEN.lock().unwrap(), [old]);
        let switch = client.config("switch", Switch { enabled: false }).await?;
        switch.set(&Switch { enabled: false }).await?;
        assert_eq!(client.get("switch").await?.unwrap().value, new);
        assert!(SEEN.lock().unwrap().iter().all(|it| it == old || it == new));
        Ok(())
    })
    .await;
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

#[tokio::test]
async fn a_caller_can_remove_a_field_wait_for_its_set_and_return_to_a_rewrite() {
    on_a_client(async |client| {
        for key in ["a", "b"] {
            client.put(key, r#"{"rate":1,"password":"x"}"#).await?;
        }
        client.map::<Old>("").drop_unknown_fields().update("a", |it| it).await?;
        client.config("b", Old { rate: 0 }).await?.replace(&Old { rate: 1 }).await?;
        for key in ["a", "b"] {
            assert_eq!(client.get(key).await?.unwrap().value, r#"{"rate":1}"#);
        }

        let mut limit = client.config_with("limit", 100).await?;
        let rewrite = client.put("limit", "100").await?;
        assert_eq!(limit.set(&100).await?, rewrite);
        assert_eq!(*limit.changed().await?, 100);
        let refused = client.put("limit", "bad").await?;
        client.compact(limit.set(&1).await?).await?;
        limit.rollback(refused).await.unwrap_err();
        limit.rollback(rewrite).await?;
        assert_eq!(*limit.get(), 100);
        Ok(())
    })
    .await;
}
