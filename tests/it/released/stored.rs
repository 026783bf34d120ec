//! Data that programs have stored as JSON: later versions read it, and write what the released one reads.

use quorate::admin::{Member, Status};
use quorate::{
    Changes, Codec, Consistency, Event, FencingToken, KeyRange, KeyValue, LeaseId, LeaseStatus,
    Node, NodeId, OpResult, Page, Revision, SortBy, TxnOutcome, limits,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::time::Duration;

const KEY_VALUE: &str = r#"
    {"key":[107],"value":[118,255],"create_revision":2,"mod_revision":3,"version":2,"lease":7}"#;
const UNLEASED: &str = r#"
    {"key":[107],"value":[],"create_revision":2,"mod_revision":2,"version":1,"lease":null}"#;

/// An entry as the released version has written it.
fn key_value() -> KeyValue {
    read(KEY_VALUE)
}

/// Reads a text of the released version, and checks that the value is written with at least the same fields.
pub(super) fn read<T: Serialize + DeserializeOwned>(text: &str) -> T {
    let value: T = serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    let written = serde_json::to_string(&value).unwrap();
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    assert!(has_fields_of(&parse(&written), &parse(text)), "{text} is now written as {written}");
    value
}

fn has_fields_of(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(name, old)| new.get(name).is_some_and(|new| has_fields_of(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| has_fields_of(new, old))
        }
        (new, old) => new == old,
    }
}

#[test]
fn released_json_of_entries_and_events_still_round_trips() {
    let kv = key_value();
    assert_eq!((&kv.key[..], &kv.value[..]), (&b"k"[..], &b"v\xff"[..]));
    assert_eq!((kv.create_revision.get(), kv.mod_revision.get(), kv.version), (2, 3, 2));
    assert_eq!(kv.lease, Some(LeaseId::from(7)));
    let before: KeyValue = read(UNLEASED);
    assert!(before.lease.is_none() && before.value.is_empty());

    let put = format!(r#"{{"Put":{{"kv":{KEY_VALUE},"prev":{UNLEASED}}}}}"#);
    let delete = r#"{"Delete":{"key":[107],"revision":4,"prev":null}}"#;
    let changes: Changes = read(&format!(r#"{{"revision":4,"events":[{put},{delete}]}}"#));
    let delete = Event::Delete { key: kv.key.clone(), revision: 4.into(), prev: None };
    assert_eq!(changes.revision.get(), 4);
    assert_eq!(changes.events, [Event::Put { kv, prev: Some(before) }, delete]);
}

#[test]
fn released_json_of_read_and_transaction_results_still_round_trips() {
    let kv = key_value();
    let page = format!(r#"{{"entries":[{KEY_VALUE}],"more":true,"count":2,"revision":5}}"#);
    let inner = r#"{"succeeded":false,"revision":5,"results":[]}"#;
    let results = format!(
        r#"[{{"Put":{{"prev":null}}}},{{"Get":{KEY_VALUE}}},
            {{"Deleted":{{"count":1,"prev":[{KEY_VALUE}]}}}},{{"Range":{page}}},{{"Txn":{inner}}}]"#
    );
    let outcome: TxnOutcome =
        read(&format!(r#"{{"succeeded":true,"revision":5,"results":{results}}}"#));
    assert!(outcome.succeeded && outcome.revision.get() == 5);
    let (page, inner): (Page, TxnOutcome) = (read(&page), read(inner));
    assert_eq!((&page.entries[..], page.more, page.count), (&[kv.clone()][..], true, 2));
    assert!(page.revision.get() == 5 && !inner.succeeded);
    let expected = [
        OpResult::Put { prev: None },
        OpResult::Get(Some(kv.clone())),
        OpResult::Deleted { count: 1, prev: vec![kv] },
        OpResult::Range(page),
        OpResult::Txn(inner),
    ];
    assert_eq!(outcome.results, expected);
}

#[test]
fn released_json_of_member_and_lease_status_still_round_trips() {
    let status: Status = read(
        r#"{"id":1,"group":340282366920938463463374607431768211455,"leader":2,"term":3,
            "revision":4,"applied_index":5,"state_hash":6,"bytes_in_use":7,"bytes_on_disk":8,
            "quota":9,"is_short_of_room":true,"members":[[1,"127.0.0.1:7401"]],
            "states_differ_at":10}"#,
    );
    assert_eq!((status.id.get(), status.group, status.leader), (1, u128::MAX, Some(2.into())));
    assert_eq!((status.term, status.revision.get(), status.applied_index), (3, 4, Some(5)));
    assert_eq!((status.state_hash, status.bytes_in_use, status.bytes_on_disk), (6, 7, 8));
    assert_eq!(
        (status.quota, status.is_short_of_room, status.states_differ_at),
        (9, true, Some(10))
    );
    assert_eq!(status.members, [(NodeId::from(1), "127.0.0.1:7401".to_owned())]);

    let member: Member = read(
        r#"{"id":1,"address":"127.0.0.1:7401","is_voter":true,"is_leader":false,"behind":2,
            "silent_for":{"secs":0,"nanos":5000000}}"#,
    );
    assert_eq!((member.id.get(), &*member.address), (1, "127.0.0.1:7401"));
    assert!(member.is_voter && !member.is_leader);
    assert_eq!((member.behind, member.silent_for), (Some(2), Some(Duration::from_millis(5))));

    let lease: LeaseStatus = read(
        r#"{"id":7,"ttl":{"secs":30,"nanos":0},"remaining":{"secs":29,"nanos":500000000},
            "keys":[[107]]}"#,
    );
    assert_eq!((lease.id.get(), lease.ttl), (7, Duration::from_secs(30)));
    assert_eq!((lease.remaining, &lease.keys[0][..]), (Duration::from_millis(29_500), &b"k"[..]));
}

#[test]
fn released_json_of_ranges_options_and_ids_still_round_trips() {
    assert_eq!(read::<KeyRange>(r#"{"start":[97],"end":[98]}"#), KeyRange::prefix("a"));
    assert_eq!(read::<KeyRange>(r#"{"start":[],"end":null}"#), KeyRange::all());
    let consistencies: [Consistency; 2] = read(r#"["Linearizable","Serializable"]"#);
    assert_eq!(consistencies, [Consistency::Linearizable, Consistency::Serializable]);
    let orders: [SortBy; 5] = read(r#"["Key","Value","CreateRevision","ModRevision","Version"]"#);
    let expected =
        [SortBy::Key, SortBy::Value, SortBy::CreateRevision, SortBy::ModRevision, SortBy::Version];
    assert_eq!(orders, expected);
    let numbers: (Revision, NodeId, LeaseId, FencingToken) = read("[1,2,3,4]");
    assert_eq!(numbers, (1.into(), 2.into(), 3.into(), 4.into()));
}

/// A program may have stored pages without field names. A further field would make them unreadable.
#[tokio::test]
async fn a_page_is_serialized_with_exactly_the_released_fields() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).solo().await.unwrap();
    let page = node.client().range(..).await.unwrap();
    let revision = page.revision;
    let expected = format!(r#"{{"entries":[],"more":false,"count":0,"revision":{revision}}}"#);
    assert_eq!(serde_json::to_string(&page).unwrap(), expected);
}

#[tokio::test]
async fn a_map_reads_and_writes_the_released_bytes_of_a_value() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Limit {
        name: String,
        per_second: u32,
    }
    let limit = Limit { name: "api".to_owned(), per_second: 300 };
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).solo().await.unwrap();
    let client = node.client();
    for (codec, bytes) in [
        (Codec::Json, &br#"{"name":"api","per_second":300}"#[..]),
        (Codec::Bincode, b"\x03api\xfb\x2c\x01"),
    ] {
        let map = client.map::<Limit>("map/").codec(codec);
        client.put("map/old", bytes).await.unwrap();
        assert_eq!(map.get("old").await.unwrap().as_ref(), Some(&limit));
        map.put("new", &limit).await.unwrap();
        assert_eq!(client.get("map/new").await.unwrap().unwrap().value, bytes);
    }
}

/// A member that replays an old log would refuse writes that the group has acknowledged.
#[test]
fn no_limit_of_a_write_is_lower_than_in_a_release() {
    let sizes = [
        (limits::KEY_BYTES_MAX, 1024),
        (limits::ESCAPED_KEY_BYTES_MAX, 1900),
        (limits::REQUEST_BYTES_MAX, 3 << 19),
        (limits::TXN_OPERATIONS_MAX, 128),
        (limits::TXN_OPERATIONS_ALL_MAX, 4096),
        (limits::TXN_DEPTH_MAX, 8),
        (limits::ANSWER_BYTES_MAX, 12 << 20),
        (limits::CLIENTS_MAX, 100_000),
        (limits::OUTSTANDING_MAX, 4096),
    ];
    assert!(sizes.iter().all(|(now, released)| now >= released), "{sizes:?}");
    let counts = [
        (limits::LEASE_KEYS_MAX, 100_000),
        (limits::DELETED_KEYS_MAX, 100_000),
        (limits::READ_KEYS_MAX, 1_000_000),
        (limits::TTL_MAX.as_secs(), 100 * 365 * 24 * 3600),
    ];
    assert!(counts.iter().all(|(now, released)| now >= released), "{counts:?}");
}
