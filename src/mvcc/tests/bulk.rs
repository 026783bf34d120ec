//! Tests with large amounts of data: long histories, large revisions, large values and long ranges.

use super::kit::{Lab, TERM, body, cursor, follow, is_thorough, single, txn};
use crate::api::{Applied, Command, Position};
use crate::error::Reason;
use crate::mvcc::View;
use crate::types::{Compare, KeyRange, LeaseId, Op, OpResult, Page, Revision, SortBy, limits};
use bytes::Bytes;

const MAP_BYTES: usize = 1 << 30;

#[test]
fn a_command_sees_the_effects_of_earlier_commands_in_the_same_batch() {
    let mut lab = Lab::new();
    let put = |key: &str, if_version: u64| {
        let when = Compare::version("a").equals(if_version);
        Command::Txn(txn([when], [Op::put(key, "v").prev()], [Op::get("a")]))
    };
    let grant = Command::Grant { id: Some(7.into()), ttl: std::time::Duration::from_secs(9) };
    let leased = single(Op::put("l", "1").lease(7.into()));
    let commands = [
        put("a", 0),
        put("a", 1),
        put("b", 1),
        put("b", 2),
        grant,
        leased,
        Command::Revoke(7.into()),
        Command::Compact(Revision::from(5)),
        Command::Txn(txn([], [Op::range("a").at(Revision::from(4))], [])),
    ];
    let batch = lab.batch(commands);
    let shown: Vec<_> = batch.outcomes.iter().map(|outcome| format!("{outcome:?}")).collect();
    assert!(shown[1].contains("prev: Some("), "{shown:?}");
    assert!(shown[2].contains("succeeded: false"), "{shown:?}");
    assert!(shown[3].contains("succeeded: true, revision: Revision(4)"), "{shown:?}");
    assert!(shown[5].contains("revision: Revision(5)"), "{shown:?}");
    assert!(shown[6].contains("Revoked { revision: Revision(6) }"), "{shown:?}");
    assert!(shown[8].contains("Compacted"), "{shown:?}");
    let touched: Vec<_> = batch.touched().map(|(revision, _)| revision.get()).collect();
    assert_eq!(touched, [2, 3, 4, 5, 6]);
    assert_eq!(batch.compacted, Some(Revision::from(5)));
    lab.view().verify().unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn the_scans_of_reads_request_regions_of_the_file_and_those_of_writes_do_not() {
    let filled = || {
        let mut lab = Lab::with_map(MAP_BYTES);
        lab.batch((0..1000).map(|number| single(Op::put(format!("k{number:03}"), "v"))));
        lab
    };
    let has_requested = |lab: &Lab| lab.store().read_ahead().has_requested_a_region();
    for op in [Op::range(..), Op::range(..).count_only(), Op::range(..).at(Revision::from(9))] {
        let mut lab = filled();
        let write = txn([], [op.clone(), Op::delete(KeyRange::prefix("k1"))], []);
        lab.batch([Command::Txn(write), single(Op::delete(KeyRange::from("k2".."k6")))]);
        assert!(!has_requested(&lab), "{op:?}");
        assert_eq!(lab.page(Op::range(..).count_only()).count, 500);

        let lab = filled();
        lab.page(op.clone());
        assert!(has_requested(&lab), "{op:?}");
    }
}

#[test]
fn a_watch_of_a_long_history_gets_each_event_once_in_order_over_several_reads() {
    let events = if is_thorough() { 100_000 } else { 25_000 };
    let quiet = events / 2;
    let mut lab = Lab::with_map(MAP_BYTES);
    for first in (0..events).step_by(5000) {
        lab.batch((first..first + 5000).map(|number| {
            let key = if number == quiet { "quiet".into() } else { format!("k{}", number % 1000) };
            single(Op::put(key, number.to_string()))
        }));
    }
    let view = lab.view();
    let (all, steps) = follow(&view, cursor(.., 0), 256 * 1024).unwrap();
    let revisions = all.iter().map(|changes| changes.revision.get());
    assert!(revisions.eq(2..=events + 1), "every revision, in order, once");
    assert!(steps > events / 4000, "{steps}");

    let (all, steps) = follow(&view, cursor(KeyRange::prefix("q"), 0), usize::MAX).unwrap();
    assert_eq!((all.len(), all[0].revision.get()), (1, quiet + 2));
    assert_eq!(steps, events / 4096 + 1, "a step looks at so many rows at most");

    let (all, steps) = follow(&view, cursor("quiet", 0), usize::MAX).unwrap();
    assert_eq!((all.len(), steps), (1, 1), "one key is looked up, not searched for");
    assert_eq!(lab.page(Op::range(..).count_only()).count, 1001);
}

#[test]
fn a_revision_too_large_for_one_read_of_a_watch_is_split_across_several_reads() {
    const KEYS: u64 = 10_000;
    let mut lab = Lab::with_map(MAP_BYTES);
    for first in (0..KEYS).step_by(1000) {
        lab.batch((first..first + 1000).map(|n| single(Op::put(format!("k{n:05}"), "v"))));
    }
    let (result, revision) = lab.run(Op::delete(KeyRange::prefix("k"))).unwrap();
    assert!(matches!(result, OpResult::Deleted { count: KEYS, .. }));
    lab.put("after", "1");
    let view = lab.view();
    for (range, found) in [
        (KeyRange::all(), KEYS as usize),
        (KeyRange::prefix("k0777"), 10),
        (KeyRange::key("k09999"), 1),
        (KeyRange::key("none"), 0),
    ] {
        for bytes_max in [1000, 100_000, usize::MAX] {
            let (all, _) = follow(&view, cursor(range.clone(), 0), bytes_max).unwrap();
            let of_delete = all.iter().find(|changes| changes.revision.get() == revision);
            assert_eq!(of_delete.map_or(0, |changes| changes.events.len()), found);
        }
    }

    // The revision of the delete takes three steps (calls of `View::events`), and only one of them has matching events.
    // Each step must still return an entry for the revision, and the first two must set `fragment`.
    assert_eq!(
        steps(&view, "k0999", revision),
        [(4096, true, vec![0]), (8192, true, vec![0]), (0, false, vec![10])]
    );
    assert_eq!(
        steps(&view, "k0000", revision),
        [(4096, true, vec![10]), (8192, true, vec![0]), (0, false, vec![0])]
    );
}

/// Watches `prefix` through one revision. Returns a tuple for each call of `View::events`: the index within the
/// revision at which the next call continues, whether the revision is still incomplete, and the number of events in
/// each element of `changes`.
fn steps(view: &View, prefix: &str, revision: u64) -> Vec<(u32, bool, Vec<usize>)> {
    let mut cursor = cursor(KeyRange::prefix(prefix), revision);
    let mut steps = Vec::new();
    while cursor.next.revision <= Revision::from(revision) {
        let events = view.events(&cursor, view.revision(), usize::MAX).unwrap().unwrap();
        let counts: Vec<_> = events.changes.iter().map(|changes| changes.events.len()).collect();
        steps.push((events.next.sub, events.fragment, counts));
        cursor.next = events.next;
    }
    assert_eq!(cursor.next, Position::start_of(view.revision().next()));
    steps
}

fn pages(lab: &Lab, op: impl Fn(Bytes) -> Op) -> Vec<Page> {
    let mut pages = vec![lab.page(op(Bytes::from_static(b"a")))];
    while let Some(page) = pages.last().filter(|page| page.more) {
        let mut next = page.entries.last().unwrap().key.to_vec();
        next.push(0);
        pages.push(lab.page(op(next.into())));
    }
    pages
}

#[test]
fn a_range_read_above_the_page_size_limit_is_returned_in_consecutive_pages() {
    let mut lab = Lab::with_map(MAP_BYTES);
    for number in 0..9u8 {
        lab.run(Op::put([b'k', number], vec![9 - number; limits::VALUE_BYTES_MAX])).unwrap();
    }
    let all = pages(&lab, |start| Op::range(KeyRange { start, end: None }));
    let sizes = all.iter().map(|page| (page.entries.len(), page.more, page.count));
    assert_eq!(sizes.collect::<Vec<_>>(), [(3, true, 9), (3, true, 6), (3, false, 3)]);
    let keys_only = lab.page(Op::range(..).keys_only());
    assert_eq!((keys_only.entries.len(), keys_only.more), (9, false));
    for descending in [false, true] {
        let op = Op::range(..).sort(SortBy::Value);
        let page = lab.page(if descending { op.descending() } else { op });
        let keys: Vec<_> = page.entries.iter().map(|kv| kv.key[1]).collect();
        assert_eq!(keys, if descending { [0, 1, 2] } else { [8, 7, 6] });
        assert!(page.more && page.count == 9);
    }
}

/// The newest revision deletes all keys. Compaction can free their old data only after one more write. If that data
/// counted as used, the storage quota could stay exceeded, and the needed write would be rejected forever.
#[test]
fn data_deleted_by_the_newest_revision_does_not_count_as_used_space_after_compaction() {
    let mut lab = Lab::new();
    for number in 0..3000 {
        lab.put(&format!("{number:0200}"), "ten bytes.");
    }
    let used_after_compaction = |lab: &mut Lab| {
        let newest = lab.view().revision();
        lab.apply(Command::Compact(newest)).unwrap();
        while !lab.store().compact_step(1000).unwrap() {}
        lab.store().bytes_in_use().unwrap()
    };
    let before = used_after_compaction(&mut lab);
    lab.run(Op::delete(..)).unwrap();
    let after = used_after_compaction(&mut lab);
    assert!(after < before / 10, "{after} of {before}");
    lab.put("k", "v");
    assert!(used_after_compaction(&mut lab) < before / 10);
}

#[test]
fn deletion_of_compacted_rows_resumes_where_it_stopped_after_a_restart() {
    let mut lab = Lab::new();
    for round in 0..10u8 {
        lab.run(Op::put("large", vec![round; 1000])).unwrap();
        _ = lab.txn([], [Op::put("a", "1"), Op::put("b", "1"), Op::delete("c")], []).unwrap();
    }
    assert!(lab.store().compact_step(10).unwrap(), "nothing to do");
    lab.apply(Command::Compact(Revision::from(20))).unwrap();
    // 27 changes are below revision 20: nine puts of large values and eighteen puts of small values.
    for done in [false, false, true] {
        assert_eq!(lab.store().compact_step(10).unwrap(), done);
        lab.view().verify().unwrap();
        lab.reopen();
    }
    assert!(lab.store().compact_step(10).unwrap());
    let txn = lab.store().env.read_txn().unwrap();
    let count = |table| lab.store().tables.count(&txn, table).unwrap();
    assert_eq!(count(crate::mvcc::records::Table::Events), 3);
    assert_eq!(count(crate::mvcc::records::Table::History), 0, "no key has changed so often");
    assert_eq!(count(crate::mvcc::records::Table::Values), 2, "the last, and what it replaced");
}

#[test]
fn a_view_does_not_change_during_later_writes() {
    fn is_send<T: Send>(value: T) -> T {
        value
    }
    fn is_shared<T: Send + Sync + Clone>(_: &T) {}
    let mut lab = Lab::new();
    is_shared(lab.store());
    lab.put("a", "1");
    let old = is_send(lab.view());
    lab.put("a", "2");
    lab.apply(Command::Compact(Revision::from(3))).unwrap();
    lab.store().compact_step(100).unwrap();
    let read = std::thread::spawn(move || {
        let read = old.query(&txn([], [Op::get("a")], [])).unwrap().unwrap();
        old.verify().unwrap();
        (format!("{:?}", read.results), old.revision())
    });
    let (text, revision) = read.join().unwrap();
    assert!(text.contains("b\"1\"") && revision == Revision::from(2), "{text}");
}

#[test]
fn closing_a_store_times_out_while_a_view_of_it_is_open() {
    let mut lab = Lab::new();
    lab.put("a", "1");
    let view = lab.view();
    let store = lab.store().clone();
    assert!(!store.close(std::time::Duration::from_millis(1)));
    drop(view);
    lab.reopen();
    assert_eq!(lab.view().revision(), Revision::from(2));
    let entry = lab.entry(body(Command::Compact(Revision::from(2))));
    lab.store().apply(&[entry]).unwrap();
    lab.store().force_sync().unwrap();
}

#[test]
fn a_transaction_with_a_too_large_answer_is_rejected_without_effect() {
    let mut lab = Lab::with_map(MAP_BYTES);
    let value = "v".repeat(limits::VALUE_BYTES_MAX);
    for key in 0..4 {
        lab.put(&format!("k{key}"), &value);
    }
    let revision = lab.view().revision();
    let too_large = |result| {
        let limit = limits::ANSWER_BYTES_MAX as u64;
        assert_eq!(result, Err(Reason::ResultTooLarge { limit }));
    };
    let gets = |count: usize| (0..count).map(|n| Op::get(format!("k{}", n % 4)));
    let reads = |ops: Vec<Op>| lab.view().query(&txn([], ops, [])).unwrap();
    assert_eq!(reads(gets(11).collect()).unwrap().results.len(), 11);
    too_large(reads(gets(12).collect()));
    // Each page holds up to 4 MiB, so three pages fit into an answer and four do not.
    let pages = |count: usize| (0..count).map(|_| Op::range(KeyRange::prefix("k")));
    assert!(reads(pages(3).collect()).is_ok());
    too_large(reads(pages(4).collect()));
    // The results of nested transactions count towards the size of the answer.
    too_large(reads((0..6).map(|_| Op::txn([], gets(2), [])).collect()));

    // A read of a value that the same transaction has put counts towards the size of the answer.
    let own = |count: usize| {
        [Op::put("mine", value.clone())].into_iter().chain((0..count).map(|_| Op::get("mine")))
    };
    too_large(lab.txn([], own(12), []));
    assert_eq!(lab.view().revision(), revision, "it has changed nothing");
    _ = lab.txn([], own(11), []).unwrap();
    let range = [Op::put("k9", "small")].into_iter().chain(pages(3));
    _ = lab.txn([], range, []).unwrap();
    // The previous values that a delete returns count towards the size of the answer.
    for key in 0..12 {
        lab.put(&format!("p{key:02}"), &value);
    }
    too_large(lab.txn([], [Op::delete(KeyRange::prefix("p")).prev()], []));
    assert_eq!(lab.run(Op::delete(KeyRange::prefix("p"))).unwrap().0, deleted(12));
}

/// A transaction deletes a small entry, or moves it back in the sort order, and then reads pages with a limit of one
/// entry. A much larger entry takes its place in each page, and must count towards the estimated answer size.
#[test]
fn entries_shifted_into_a_page_by_earlier_writes_count_towards_the_answer_size_limit() {
    let mut lab = Lab::with_map(MAP_BYTES);
    let value = "v".repeat(limits::VALUE_BYTES_MAX - 100);
    lab.put("k0", "small");
    lab.put("k1", &value);
    let revision = lab.view().revision();
    let limit = limits::ANSWER_BYTES_MAX as u64;
    let first = || Op::range(KeyRange::prefix("k")).limit(1);
    let youngest = || first().sort(SortBy::ModRevision);
    let shifts: [(Op, &dyn Fn() -> Op); 3] = [
        (Op::delete("k0"), &first),
        (Op::delete("k0".."k1"), &first),
        (Op::put("k0", "again"), &youngest),
    ];
    for (shift, page) in shifts {
        let all = |pages: usize| [shift.clone()].into_iter().chain((0..pages).map(|_| page()));
        let refused = lab.txn([], all(13), []).map(|_| ());
        assert_eq!(refused, Err(Reason::ResultTooLarge { limit }), "{shift:?}");
        let nested = (0..13).map(|_| Op::txn([], [page()], []));
        let refused = lab.txn([], [shift.clone()].into_iter().chain(nested), []).map(|_| ());
        assert_eq!(refused, Err(Reason::ResultTooLarge { limit }), "{shift:?}");
        assert_eq!(lab.view().revision(), revision, "nothing has changed");
    }
    let all = [Op::delete("k0")].into_iter().chain((0..11).map(|_| first()));
    _ = lab.txn([], all, []).expect("it is not reckoned larger than it can be");
}

/// A transaction that writes may scan only a limited number of keys, because every member runs its comparisons and
/// reads, and cannot apply other entries meanwhile.
#[test]
fn a_write_that_scans_too_many_keys_is_rejected() {
    let mut lab = Lab::with_map(MAP_BYTES);
    let limit = crate::tuning::tuning().read_keys_max;
    for chunk in 0..limit / 100 {
        let puts = (0..100).map(|n| Op::put(format!("k{chunk:05}/{n:02}"), "v"));
        _ = lab.txn([], puts, []).unwrap();
    }
    let all = || KeyRange::prefix("k");
    let exist = || Compare::version(all()).above(0u64);
    let put = || Op::put("put", "v");
    let refused = Err(Reason::TooManyKeysRead { limit });
    _ = lab.txn([exist()], [put()], []).unwrap();
    _ = lab.txn([], [put(), Op::range(all()).count_only()], []).unwrap();
    let revision = lab.view().revision();
    assert_eq!(lab.txn([exist()], [put(), Op::range(all()).limit(1)], []).map(drop), refused);
    assert_eq!(lab.txn([exist(), exist()], [put()], []).map(drop), refused);
    let count = |keys: u64| Compare::count(all()).above(keys);
    assert_eq!(lab.txn([exist(), count(0)], [put()], []).map(drop), refused);
    assert_eq!(lab.txn([count(limit - 1), count(0)], [put()], []).map(drop), refused);
    // A count stops at the first key beyond its operand.
    assert!(lab.txn([count(limit - 2), count(0)], [], [put()]).unwrap().succeeded);
    // Locking (a put, then a read of a range's first keys) skips the answer size check, but not the scan limit.
    let first = || Op::range(KeyRange::all()).without_count().limit(1);
    let none = first().max_mod_revision(Revision::from(1));
    let long = first().limit(limit as u32 + 1);
    assert_eq!(lab.txn([exist()], [put(), first()], []).map(drop), refused);
    assert_eq!(lab.txn([], [put(), long], []).map(drop), refused);
    assert_eq!(lab.txn([], [put(), none], []).map(drop), refused);
    let nested = [put(), Op::txn([exist()], [Op::range(all()).count_only()], [])];
    assert_eq!(lab.txn([], nested, []).map(drop), refused);
    // In a scan of an old revision, keys that were created later also count towards the limit.
    let once = || Op::range(all()).count_only().at(Revision::from(2));
    assert_eq!(lab.txn([], [put(), once(), once()], []).map(drop), refused);
    // The limit also holds for a transaction that could write but takes a branch that only reads.
    assert_eq!(lab.txn([exist()], [Op::range(all()).count_only()], [put()]).map(drop), refused);
    assert_eq!(lab.view().revision(), revision, "nothing has changed");
    // Read-only transactions have no limit.
    let read = txn([exist(), exist()], [Op::range(all()).count_only()], []);
    assert!(lab.view().query(&read).unwrap().is_ok());
    // Deleted keys count until they are compacted, whether they are in a memtable or in the tables.
    _ = lab.txn([], [put(), once()], []).unwrap();
    assert_eq!(lab.run(Op::delete(all())).unwrap().0, deleted(limit));
    for _ in 0..2 {
        _ = lab.txn([], [put(), once()], []).unwrap();
        assert_eq!(lab.txn([], [put(), once(), once()], []).map(drop), refused);
        // Scan at the revision at which the transaction begins. After a put in the transaction, this is an old
        // revision, so the deleted keys count towards the limit. Before the put they do not.
        let newest = lab.view().revision();
        let present = || once().at(newest);
        assert_eq!(lab.txn([], [put(), present(), present()], []).map(drop), refused);
        _ = lab.txn([], [present(), present(), put()], []).unwrap();
        lab.reopen();
    }
    // A compared value counts towards the limit in proportion to its size.
    let value = "v".repeat(limits::VALUE_BYTES_MAX);
    lab.put("large", &value);
    let differs = |count: u64| (0..count).map(|_| Compare::value("large").differs("v"));
    _ = lab.txn(differs(limit / 256), [put()], []).unwrap();
    assert_eq!(lab.txn(differs(limit / 256 + 1), [put()], []).map(drop), refused);
    let sorted = || Op::range(KeyRange::key("large")).sort(SortBy::Value).limit(1).keys_only();
    let reads = |count: u64| [put()].into_iter().chain((0..count).map(|_| sorted()));
    _ = lab.txn([], reads(limit / 258), []).unwrap();
    assert_eq!(lab.txn([], reads(limit / 257 + 1), []).map(drop), refused);
}

fn deleted(count: u64) -> OpResult {
    OpResult::Deleted { count, prev: Vec::new() }
}

/// All keys of a lease are deleted in one revision, so the number of keys per lease is limited. An `Expire` command
/// that has deleted many keys leaves its remaining leases to a later command.
#[test]
fn a_full_lease_rejects_more_keys_and_its_expiry_postpones_the_expiry_of_other_leases() {
    let mut lab = Lab::with_map(MAP_BYTES);
    let [full, other, last] = [lab.grant(), lab.grant(), lab.grant()];
    let limit = limits::LEASE_KEYS_MAX;
    let chunks: Vec<u64> = (0..limit / 100).collect();
    for some in chunks.chunks(100) {
        let puts = |chunk: &u64| {
            let puts = (0..100).map(|n| Op::put(format!("{chunk:05}/{n:02}"), "v").lease(full));
            Command::Txn(txn([], puts, []))
        };
        let batch = lab.batch(some.iter().map(puts).collect::<Vec<_>>());
        assert!(batch.outcomes.iter().flatten().all(Result::is_ok));
    }
    let is_full = Err(Reason::LeaseFull { lease: full, limit });
    let put = |key: &str, lease| Op::put(key, "w").lease(lease);
    let revision = |done: Result<(OpResult, u64), Reason>| done.map(drop);
    assert_eq!(revision(lab.run(put("more", full))), is_full);
    let nested = Op::txn([], [put("more", full)], []);
    assert_eq!(revision(lab.run(nested)), is_full);
    // The number of keys of the lease is read from the state, so the lease is still full after a restart.
    lab.reopen();
    assert_eq!(revision(lab.run(put("more", full))), is_full);
    lab.run(put("00000/00", full)).expect("it has that one already");
    lab.run(put("00000/00", other)).unwrap();
    lab.run(put("more", full)).expect("another has gone");
    assert_eq!(revision(lab.run(put("00000/00", full))), is_full);
    lab.run(Op::delete("more")).unwrap();
    lab.run(put("00000/00", full)).unwrap();
    lab.run(put("more", last)).unwrap();

    let mut expire = |leases: &[LeaseId]| {
        let command = Command::Expire { deciding_term: TERM, leases: leases.to_vec() };
        let Ok(Applied::Expired { leases, .. }) = lab.apply(command) else { panic!("expired") };
        leases
    };
    assert_eq!(expire(&[other, full, last]), [full]);
    assert_eq!(expire(&[other, full, last]), [other, last]);
    assert_eq!(lab.view().keys(), 0);
}

#[test]
fn deleting_too_many_keys_is_rejected_and_smaller_ranges_succeed() {
    let mut lab = Lab::with_map(MAP_BYTES);
    let limit = limits::DELETED_KEYS_MAX;
    for chunk in 0..limit / 100 + 1 {
        let group = if chunk < limit / 100 { "allowed" } else { "more" };
        let puts = (0..100).map(|n| Op::put(format!("{group}/{chunk:05}/{n:02}"), "v"));
        _ = lab.txn([], puts, []).unwrap();
    }
    let all = Op::delete(KeyRange::all());
    assert_eq!(lab.run(all).map(|(result, _)| result), Err(Reason::TooManyKeys { limit }));
    assert_eq!(lab.view().keys(), limit + 100);
    let two = ["allowed", "more"].map(|group| Op::delete(KeyRange::prefix(group)));
    assert_eq!(lab.txn([], two, []).map(|_| ()), Err(Reason::TooManyKeys { limit }));
    assert_eq!(lab.run(Op::delete(KeyRange::prefix("allowed"))).unwrap().0, deleted(limit));
    assert_eq!(lab.view().keys(), 100);
}
