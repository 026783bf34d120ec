//! Revisions and ids, ranges, comparisons, operations, options and limits.

use bytes::Bytes;
use quorate::client::Codec;
use quorate::{
    Comparand, Compare, Consistency, Event, FencingToken, KeyRange, KeyValue, LeaseId, NodeId, Op,
    Revision, SortBy, limits,
};
use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

macro_rules! check_number {
    ($type:ident) => {{
        const fn get(number: $type) -> u64 {
            number.get()
        }
        let number: $type = 7.into();
        assert_eq!((get(number), format!("{number:>3}")), (7, "  7".to_owned()));
        assert!(number == $type::from(7u64) && number < 8.into());
        assert_eq!(BTreeSet::from([number, 8.into()]).last(), Some(&8.into()));
        assert!(HashSet::from([number]).contains(&number));
    }};
}

#[test]
fn revisions_ids_and_tokens_convert_compare_and_print_like_numbers() {
    const fn after(revision: Revision) -> u64 {
        revision.next().get()
    }
    check_number!(Revision);
    check_number!(NodeId);
    check_number!(LeaseId);
    check_number!(FencingToken);
    assert_eq!(after(Revision::from(7)), 8);
}

#[test]
fn a_key_range_can_be_built_from_strings_bytes_and_rust_ranges() {
    let (text, bytes) = ("a".to_owned(), Bytes::from("a"));
    let keys: [KeyRange; 9] = [
        "a".into(),
        (&text).into(),
        text.clone().into(),
        b"a".into(),
        b"a"[..].as_ref().into(),
        vec![b'a'].into(),
        (&bytes).into(),
        bytes.clone().into(),
        KeyRange::key([b'a']),
    ];
    assert!(keys.iter().all(|key| *key == KeyRange::key("a")));
    let bounds: [KeyRange; 5] = [
        ("a".."b").into(),
        (text.clone().."b".to_owned()).into(),
        (b"a"..b"b").into(),
        (bytes.."b".into()).into(),
        KeyRange::prefix(&text),
    ];
    assert!(bounds.iter().all(|range| *range == KeyRange::prefix("a")));
    assert!(
        bounds.iter().all(|range| range.contains(b"a7") && !range.contains(text[1..].as_ref()))
    );
    assert_eq!(KeyRange::from(..), KeyRange::all());
    assert_eq!((KeyRange::from(""..), KeyRange::from(text..)), (KeyRange::all(), ("a"..).into()));
}

#[test]
fn each_comparison_accepts_values_of_the_type_of_the_compared_field() {
    let value: fn(&'static str) -> Comparand<Bytes> = Compare::value;
    let created: fn(&'static str) -> Comparand<Revision> = Compare::create_revision;
    let written: fn(&'static str) -> Comparand<Revision> = Compare::mod_revision;
    let version: fn(&'static str) -> Comparand<u64> = Compare::version;
    let lease: fn(&'static str) -> Comparand<LeaseId> = Compare::lease;
    let comparisons: [Compare; 12] = [
        value("k").equals("v"),
        value("k").differs("v".to_owned()),
        value("k").below(vec![b'v']),
        value("k").above(Bytes::from("v")),
        created("k").differs(0),
        created("k").above(Revision::from(0)),
        written("k").below(7),
        version("k").equals(7u64),
        version("k").differs(7u32),
        lease("k").equals(LeaseId::from(7)),
        Compare::exists("k"),
        Compare::absent("k"),
    ];
    let different = |(at, one): (usize, &Compare)| !comparisons[..at].contains(one);
    assert!(comparisons.iter().enumerate().all(different));
    assert_eq!(Compare::absent("a"..), Compare::create_revision("a"..).equals(0));
}

#[test]
fn operations_take_options_in_any_order() {
    let (lease, revision) = (LeaseId::from(7), Revision::from(7));
    let put = Op::put("k", "v").lease(lease).prev();
    assert_eq!(put, Op::put(b"k", Bytes::from("v")).prev().lease(lease));
    assert_ne!(put, Op::put(vec![b'k'], "").ignore_value().ignore_lease());
    assert_eq!(Op::get(vec![b'k']).at(revision), Op::get("k").at(revision));
    assert_eq!(Op::delete("k").prev(), Op::delete(KeyRange::key("k")).prev());
    let read = Op::range("a".."b").at(revision).limit(7).keys_only();
    assert_eq!(read, Op::range(KeyRange::prefix("a")).keys_only().limit(7).at(revision));
    assert_ne!(read, Op::range(..).count_only());
    let nested = Op::txn([Compare::exists("k")], vec![put], []);
    assert_eq!(
        nested.clone(),
        Op::txn(Some(Compare::exists("k")), [Op::put("k", "v").lease(lease).prev()], None)
    );
}

#[test]
fn the_defaults_are_sorting_by_key_linearizable_reads_and_json() {
    let name = |sort| match sort {
        SortBy::Key => "key",
        SortBy::Value => "value",
        SortBy::CreateRevision => "create revision",
        SortBy::ModRevision => "mod revision",
        SortBy::Version => "version",
        _ => "of a later version",
    };
    let is_fresh = |consistency| match consistency {
        Consistency::Linearizable => true,
        Consistency::Serializable => false,
        _ => false,
    };
    let is_text = |codec| match codec {
        Codec::Json => true,
        Codec::Bincode => false,
        _ => false,
    };
    assert_eq!(name(SortBy::default()), "key");
    assert!(is_fresh(Consistency::default()) && is_text(Codec::default()));
}

#[test]
fn applications_can_construct_and_destructure_events_with_all_their_fields() {
    let kv: KeyValue = super::stored::key_value();
    let put = Event::Put { kv: kv.clone(), prev: None };
    let delete = Event::Delete { key: kv.key.clone(), revision: 9.into(), prev: Some(kv.clone()) };
    for event in [put, delete] {
        let (key, revision): (&Bytes, Revision) = (event.key(), event.revision());
        match &event {
            Event::Put { kv, prev: None } => {
                assert_eq!((key, revision), (&kv.key, kv.mod_revision))
            }
            Event::Delete { key: gone, revision: at, prev: Some(before) } => {
                assert_eq!((key, revision), (gone, *at));
                assert_eq!(before, &kv);
            }
            _ => panic!("{event:?}"),
        }
    }
}

/// Programs choose their keys, values and timeouts by these limits.
#[test]
fn no_public_limit_is_lower_than_in_the_released_version() {
    static LONGEST_KEY: [u8; limits::KEY_BYTES_MAX] = [b'k'; limits::KEY_BYTES_MAX];
    let sizes: [(usize, usize); 11] = [
        (LONGEST_KEY.len(), 1024),
        (limits::ESCAPED_KEY_BYTES_MAX, 1900),
        (limits::VALUE_BYTES_MAX, 1 << 20),
        (limits::REQUEST_BYTES_MAX, 3 << 19),
        (limits::TXN_OPERATIONS_MAX, 128),
        (limits::TXN_OPERATIONS_ALL_MAX, 4096),
        (limits::TXN_DEPTH_MAX, 8),
        (limits::PAGE_BYTES_MAX, 4 << 20),
        (limits::ANSWER_BYTES_MAX, 12 << 20),
        (limits::CLIENTS_MAX, 100_000),
        (limits::OUTSTANDING_MAX, 4096),
    ];
    let counts: [(u64, u64); 3] = [
        (limits::LEASE_KEYS_MAX, 100_000),
        (limits::DELETED_KEYS_MAX, 100_000),
        (limits::READ_KEYS_MAX, 1_000_000),
    ];
    let times: [(Duration, Duration); 3] = [
        (limits::TTL_MAX, Duration::from_secs(100 * 365 * 24 * 3600)),
        (limits::CALL_TIMEOUT_MAX, Duration::from_secs(60)),
        (limits::CLIENT_IDLE, Duration::from_secs(3600)),
    ];
    assert!(sizes.iter().all(|(now, released)| now >= released), "{sizes:?}");
    assert!(counts.iter().all(|(now, released)| now >= released), "{counts:?}");
    assert!(times.iter().all(|(now, released)| now >= released), "{times:?}");

    // These concern the traffic between members. Programs cannot reach them.
    let internal: [usize; 2] = [limits::BATCH_MAX, limits::EXPIRE_LEASES_MAX];
    assert!(internal.iter().all(|limit| *limit > 0));
    let reserved: u8 = limits::RESERVED_FIRST_BYTE;
    assert_eq!(reserved, 0, "keys that programs have stored would be reserved");
}

/// An application may have stored pages in a format without field names, which a further field would make unreadable.
#[tokio::test]
async fn a_range_page_is_serialized_with_exactly_the_fields_of_the_first_release() {
    let folder = tempfile::tempdir().unwrap();
    let node = quorate::Node::builder(folder.path()).solo().await.unwrap();
    let page = node.client().range(..).await.unwrap();
    let text = serde_json::to_string(&page).unwrap();
    assert_eq!(text, r#"{"entries":[],"more":false,"count":0,"revision":1}"#);
}
