//! Tests of the memtable.

use super::*;
use crate::api::Position;
use crate::types::Revision;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn change(revision: u64, value: Option<&[u8]>) -> MemtableChange {
    let at = Position::start_of(Revision::from(revision));
    let new = value.map(|value| Image {
        create_revision: at.revision,
        modified: at,
        version: 1,
        lifetime: Lifetime::Permanent,
        sequence: 1,
        value: StoredValue::Inline(Bytes::copy_from_slice(value)),
    });
    MemtableChange { at, new, prev: None, deleted_at: None, sequence: 1, large: None }
}

/// A change in a test: the key, the revision, and the new value. A value of `None` stands for a delete.
type FlushedChange<'a> = (&'a str, u64, Option<&'a [u8]>);

fn flushed(changes: &[FlushedChange<'_>]) -> Arc<Memtable> {
    let memtable = Memtable::new(7, 0);
    for (key, revision, value) in changes {
        memtable.add_bytes(value.map_or(0, <[u8]>::len));
        memtable.put_change(Bytes::copy_from_slice(key.as_bytes()), change(*revision, *value));
    }
    Arc::new(memtable)
}

fn shown(recent: &RecentFlushes, key: &str) -> Option<(u64, bool)> {
    let change = recent.newest_change(key.as_bytes())?;
    Some((change.at.revision.get(), change.new.is_some()))
}

#[test]
fn a_cache_lookup_finds_the_newest_change_of_a_key() {
    let mut recent = RecentFlushes::default();
    assert_eq!(shown(&recent, "a"), None);
    let steps: [&[FlushedChange<'_>]; 3] = [
        &[("a", 2, Some(b"1")), ("a", 3, Some(b"2")), ("b", 4, Some(b"1"))],
        &[("b", 5, None)],
        &[("c", 6, Some(b"1")), ("a", 7, Some(b"3"))],
    ];
    for changes in steps {
        recent = recent.followed_by(&flushed(changes));
    }
    assert_eq!(shown(&recent, "a"), Some((7, true)));
    assert_eq!(shown(&recent, "b"), None, "the merge has dropped the put and the delete");
    assert_eq!(shown(&recent, "c"), Some((6, true)));
    assert_eq!(shown(&recent, "d"), None);
}

#[test]
fn keys_that_are_created_and_deleted_do_not_fill_the_cache() {
    let mut recent = RecentFlushes::default();
    for number in 1..1000u64 {
        let key = format!("lock{number}");
        recent = recent.followed_by(&flushed(&[(&key, 2 * number, Some(b"v"))]));
        recent = recent.followed_by(&flushed(&[(&key, 2 * number + 1, None)]));
    }
    assert!(recent.indexed.parts.is_empty());
    assert!(recent.small.iter().map(|it| it.changes.len()).sum::<u32>() <= 2);
}

#[test]
fn a_merge_keeps_a_delete_if_an_older_small_or_indexed_memtable_has_the_key() {
    for bytes in [tuning().cache_indexed_bytes / 2, tuning().cache_indexed_bytes] {
        let recent = RecentFlushes::default()
            .followed_by(&flushed(&[("a", 2, Some(&vec![0; bytes]))]))
            .followed_by(&flushed(&[("a", 3, None)]))
            .followed_by(&flushed(&[("b", 4, None)]));
        assert_eq!(shown(&recent, "a"), Some((3, false)));
        assert_eq!(shown(&recent, "b"), None);
    }
}

#[test]
fn a_lookup_by_position_finds_a_change_if_the_oldest_memtable_has_no_changes() {
    for bytes in [1, tuning().cache_indexed_bytes] {
        let only_leases = flushed(&[]);
        for lease in 0..10 {
            only_leases.lease(&[lease], None);
        }
        let recent = RecentFlushes::default().followed_by(&only_leases).followed_by(&flushed(&[(
            "a",
            2,
            Some(&vec![0; bytes]),
        )]));
        assert_eq!(recent.small.len() + recent.indexed.parts.len(), 2);
        let at = Position::start_of(Revision::from(2));
        assert_eq!(recent.newest_change_since(b"a", at).map(|change| change.at), Some(at));
    }
}

#[test]
fn many_small_flushes_are_merged_into_few_memtables() {
    let mut recent = RecentFlushes::default();
    for number in 0..1000u64 {
        let key = format!("k{}", number % 300);
        recent = recent.followed_by(&flushed(&[(&key, number + 2, Some(b"v"))]));
        assert!(recent.small.len() <= 12, "{} memtables", recent.small.len());
    }
    assert!(!recent.indexed.parts.is_empty());
    for number in 700..1000u64 {
        assert_eq!(shown(&recent, &format!("k{}", number % 300)), Some((number + 2, true)));
    }
}

#[test]
fn the_cache_evicts_its_oldest_memtables_when_it_exceeds_its_size_limit() {
    let large = vec![0; tuning().cache_bytes / 11];
    let mut recent = RecentFlushes::default();
    for number in 0..30u64 {
        recent = recent.followed_by(&flushed(&[(&format!("k{number}"), number + 2, Some(&large))]));
        let parts = recent.indexed.parts.iter().map(|part| &part.memtable);
        let bytes: usize = parts.chain(recent.small.iter()).map(|it| it.bytes()).sum();
        assert!(bytes <= tuning().cache_bytes, "{bytes}");
    }
    assert_eq!(shown(&recent, "k29"), Some((31, true)));
    assert_eq!(shown(&recent, "k0"), None);
    // A memtable above `cache_bytes` is not cached. All older memtables must then be evicted too,
    // or lookups would find outdated values in them.
    let huge = vec![0; tuning().cache_bytes];
    recent = recent.followed_by(&flushed(&[("k29", 40, Some(&huge))]));
    assert_eq!(shown(&recent, "k29"), None);
    assert_eq!(shown(&recent, "k28"), None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48, failure_persistence: None, ..ProptestConfig::default()
    })]

    /// The flushes have random sizes, so that memtables are merged, indexed and dropped. A lookup must return the
    /// newest change of a key, or nothing if that change is a delete or was evicted from the cache.
    #[test]
    fn a_cache_lookup_never_returns_an_outdated_change(
        flushes in vec(vec((0u16..400, 0usize..3000, any::<bool>()), 1..60), 1..60),
    ) {
        let (mut recent, mut revision) = (RecentFlushes::default(), 1);
        let mut model = BTreeMap::new();
        for (flush, changes) in flushes.iter().enumerate() {
            let values: Vec<_> = changes.iter().map(|(_, length, _)| vec![0; *length]).collect();
            let keys: Vec<_> = changes.iter().map(|(key, ..)| format!("k{key}")).collect();
            let mut steps: Vec<FlushedChange<'_>> = Vec::new();
            for (at, (_, _, is_put)) in changes.iter().enumerate() {
                revision += 1;
                steps.push((&keys[at], revision, is_put.then_some(&values[at][..])));
                model.insert(keys[at].clone(), (revision, *is_put, flush));
            }
            recent = recent.followed_by(&flushed(&steps));
            let (mut shown_first, mut hidden_last) = (usize::MAX, None);
            for (key, (revision, is_put, flush)) in &model {
                match shown(&recent, key) {
                    Some(found) => {
                        prop_assert_eq!(found, (*revision, *is_put));
                        let at = Position::start_of(Revision::from(*revision));
                        prop_assert!(recent.newest_change_since(key.as_bytes(), at).is_some());
                        shown_first = shown_first.min(*flush);
                    }
                    None if !is_put => {}
                    None => hidden_last = hidden_last.max(Some(*flush)),
                }
            }
            prop_assert!(hidden_last.is_none_or(|hidden| hidden < shown_first), "a gap");
            let slots = recent.indexed.slots.len();
            prop_assert!(slots == 0 || recent.indexed.keys * 2 <= slots);
        }
    }
}
