//! Transactions as closures. Most tests cause a conflict at an exact moment: the first run of the closure writes through
//! the client, after its reads and before its commit.

use quorate::client::Transaction;
use quorate::testing::Group;
use quorate::{Client, Compare, KeyRange, KeyValue, Op, Reason, Result};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// More keys than a transaction can compare one by one, and than one page has.
const MANY: usize = 1100;

async fn on_one_member(test: impl AsyncFnOnce(Client)) {
    Group::start(1).await.unwrap().on(0, test).await;
}

fn seats() -> KeyRange {
    KeyRange::prefix("seats/")
}

fn seat(number: usize) -> String {
    format!("seats/{number:04}")
}

async fn fill(client: &Client, keys: usize) {
    client.delete(..).await.unwrap();
    for some in (0..keys).collect::<Vec<_>>().chunks(100) {
        let txn = some.iter().fold(client.txn(), |txn, it| txn.then(Op::put(seat(*it), "")));
        _ = txn.await.unwrap();
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the callers pass the result of a read")]
fn pairs(entries: Vec<KeyValue>) -> Vec<(String, String)> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    entries.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

async fn revision(client: &Client) -> u64 {
    client.txn().await.unwrap().revision.get()
}

/// How often a closure runs that reads with `read` and writes, if `changes` happen one by one during its first run.
async fn runs_with(
    client: &Client,
    read: impl AsyncFn(&mut Transaction) -> Result<()>,
    changes: &[Op],
) -> u32 {
    let runs = Cell::new(0);
    let work = client.transact(async |tx| {
        read(tx).await?;
        if runs.replace(runs.get() + 1) == 0 {
            for change in changes {
                _ = client.txn().then(change.clone()).await?;
            }
        }
        tx.put("result", runs.get().to_string());
        Ok(())
    });
    work.await.unwrap();
    assert_eq!(client.get("result").await.unwrap().unwrap().value, runs.get().to_string());
    runs.get()
}

/// Tries each kind of change on a range with this many keys.
async fn check_conflicts_of_range(client: &Client, keys: usize) {
    let (first, last) = (seat(0), seat(keys - 1));
    let put = |key: &str| Op::put(key, "new");
    let delete = |key: &str| Op::delete(key);
    for (changes, of_range, of_count) in [
        (vec![put("seats/new")], 2, 2),
        (vec![put(&last)], 2, 1),
        (vec![delete(&first)], 2, 2),
        (vec![delete(&last)], 2, 2),
        (vec![Op::delete(seats())], 2, 2),
        (vec![delete(&first), put("seats/new")], 2, 1),
        (vec![delete(&last), put(&last)], 2, 1),
        (vec![put("seats/new"), delete("seats/new")], 1, 1),
        (vec![put("seats"), put("seats0")], 1, 1),
    ] {
        fill(client, keys).await;
        let runs = runs_with(client, async |tx| tx.range(seats()).await.map(drop), &changes).await;
        assert_eq!(runs, of_range, "a range of {keys} keys: {changes:?}");
        fill(client, keys).await;
        let runs = runs_with(client, async |tx| tx.count(seats()).await.map(drop), &changes).await;
        assert_eq!(runs, of_count, "a count of {keys} keys: {changes:?}");
    }
}

#[tokio::test]
async fn each_change_of_a_range_is_a_conflict_whatever_its_size() {
    on_one_member(async |client| {
        for keys in [1, 128, MANY] {
            check_conflicts_of_range(&client, keys).await;
        }
    })
    .await;
}

// etcd-io/etcd#7184: "the mod revision is at most that of the read" also holds for a deleted key.
#[tokio::test]
async fn a_key_that_was_deleted_after_its_read_is_a_conflict() {
    on_one_member(async |client| {
        client.put("key", "old").await.unwrap();
        let read = async |tx: &mut Transaction| tx.get("key").await.map(drop);
        assert_eq!(runs_with(&client, read, &[Op::delete("key")]).await, 2);
    })
    .await;
}

#[tokio::test]
async fn a_key_that_appears_where_the_closure_found_none_is_a_conflict() {
    on_one_member(async |client| {
        let read = async |tx: &mut Transaction| tx.get("key").await.map(drop);
        assert_eq!(runs_with(&client, read, &[Op::put("key", "")]).await, 2);
        let read = async |tx: &mut Transaction| tx.range(seats()).await.map(drop);
        assert_eq!(runs_with(&client, read, &[Op::put(seat(0), "")]).await, 2);
    })
    .await;
}

// pachyderm/pachyderm#3718: the commit had both the delete of a range and a put into it, and was refused.
#[tokio::test]
async fn a_put_after_the_delete_of_its_range_changes_the_key_once() {
    on_one_member(async |client| {
        fill(&client, 3).await;
        let mut watch = client.watch(..).await.unwrap();
        let work = client.transact(async |tx| {
            tx.put("seats/dropped", "");
            tx.delete(seats());
            tx.put(seat(1), "first");
            tx.put(seat(1), "kept");
            Ok(())
        });
        work.await.unwrap();
        let left = pairs(client.range(..).await.unwrap().entries);
        assert_eq!(left, [(seat(1), "kept".to_owned())]);
        assert_eq!(watch.recv().await.unwrap().events.len(), 3);
    })
    .await;
}

#[tokio::test]
async fn random_reads_and_writes_in_a_namespace_match_an_ordered_map() {
    const KEYS: [&str; 8] = ["a", "a\0", "a\0\0", "ab", "b", "b\0", "c", "d"];
    let state = Cell::new(1u64);
    let roll = |sides: usize| {
        state.set(state.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        (state.get() >> 33) as usize % sides
    };
    let range = || match (roll(KEYS.len() - 1), roll(5)) {
        (_, 0) => KeyRange::all(),
        (first, 1) => KeyRange::from(KEYS[first]..),
        (first, 2) => KeyRange::key(KEYS[first]),
        (first, _) => KeyRange::from(KEYS[first]..KEYS[first + 1 + roll(KEYS.len() - 1 - first)]),
    };
    on_one_member(async |root| {
        let client = root.namespace("shop/");
        _ = root.txn().then(Op::put("shop", "")).then(Op::put("shop0", "")).await.unwrap();
        let mut stored = BTreeMap::<String, String>::new();
        for round in 0..300 {
            let work = client.transact(async |tx| {
                let mut model = stored.clone();
                for step in 0..roll(12) {
                    let (key, value) = (KEYS[roll(KEYS.len())], format!("{round}.{step}"));
                    if roll(3) == 0 {
                        let range = range();
                        model.retain(|key, _| !range.contains(key.as_bytes()));
                        tx.delete(range);
                    } else {
                        model.insert(key.to_owned(), value.clone());
                        tx.put(key, value);
                    }
                    let (key, range) = (KEYS[roll(KEYS.len())], range());
                    let found = tx.get(key).await?.map(|kv| kv.value.to_vec());
                    assert_eq!(found, model.get(key).cloned().map(String::into_bytes));
                    let mut inside = Vec::from_iter(model.clone());
                    inside.retain(|(key, _)| range.contains(key.as_bytes()));
                    assert_eq!(tx.count(range.clone()).await?, inside.len() as u64);
                    assert_eq!(pairs(tx.range(range).await?), inside);
                }
                Ok(model)
            });
            stored = work.await.unwrap();
            let all = pairs(client.range(..).await.unwrap().entries);
            assert_eq!(all, Vec::from_iter(stored.clone()));
        }
        assert_eq!(root.range(..).await.unwrap().count, stored.len() as u64 + 2);
    })
    .await;
}

#[tokio::test]
async fn a_closure_that_only_reads_sees_one_revision_runs_once_and_has_no_limit() {
    on_one_member(async |client| {
        fill(&client, MANY).await;
        let work = client.transact(async |tx| {
            let mut found = u64::from(tx.get(seat(0)).await?.is_some());
            assert_eq!(client.delete(seats()).await?, MANY as u64, "it has run before");
            for number in 1..MANY {
                found += u64::from(tx.get(seat(number)).await?.is_some());
            }
            Ok((found, tx.count(seats()).await?))
        });
        assert_eq!(work.await.unwrap(), (MANY as u64, MANY as u64));
    })
    .await;
}

#[tokio::test]
async fn a_closure_that_only_reads_adds_nothing_to_the_log() {
    on_one_member(async |client| {
        fill(&client, 3).await;
        let before = client.status().await.unwrap().applied_index;
        let work = client.transact(async |tx| {
            tx.require(Compare::exists(seat(0)));
            tx.count(seats()).await
        });
        assert_eq!(work.await.unwrap(), 3);
        assert_eq!(client.status().await.unwrap().applied_index, before);
    })
    .await;
}

#[tokio::test]
async fn a_compaction_makes_the_closure_run_again_however_it_treats_the_error() {
    on_one_member(async |client| {
        for treatment in ["wraps", "ignores", "has read everything"] {
            let runs = Cell::new(0);
            let work = client.transact(async |tx| {
                tx.range(seats()).await?;
                if runs.replace(runs.get() + 1) == 0 {
                    client.compact(client.put("other", "").await?).await?;
                }
                match treatment {
                    "wraps" => drop(tx.get("key").await.map_err(|error| error.to_string())?),
                    "ignores" => drop(tx.get("key").await),
                    _ => {}
                }
                tx.put("result", runs.get().to_string());
                Ok(())
            });
            work.await.unwrap();
            assert_eq!(client.get("result").await.unwrap().unwrap().value, "2", "it {treatment}");
        }
    })
    .await;
}

#[tokio::test]
async fn an_error_of_the_closure_or_of_an_ignored_read_prevents_the_commit() {
    on_one_member(async |client| {
        let before = revision(&client).await;
        let own = client.transact(async |tx| {
            tx.put("key", "");
            "seven".parse::<u8>()
        });
        let own = own.await.unwrap_err();
        assert_eq!(*own.reason(), Reason::WorkFailed);
        assert!(own.source().unwrap().is::<std::num::ParseIntError>());

        type Mistake = fn(&mut Transaction);
        let mistakes: [(Mistake, Reason); 3] = [
            (|tx| tx.delete("b".."a"), Reason::EmptyRange),
            (|tx| tx.put("", ""), Reason::EmptyKey),
            (|tx| tx.put_leased("a", "", 7.into()), Reason::LeaseNotFound { lease: 7.into() }),
        ];
        for (mistake, reason) in mistakes {
            let work = client.transact(async |tx| {
                tx.put("key", "");
                mistake(tx);
                Ok(())
            });
            assert_eq!(*work.await.unwrap_err().reason(), reason);
        }
        let ignoring = client.transact(async |tx| {
            assert!(tx.range("b".."a").await.is_err());
            tx.put("key", "");
            Ok(())
        });
        assert_eq!(*ignoring.await.unwrap_err().reason(), Reason::EmptyRange);
        assert_eq!(revision(&client).await, before);
    })
    .await;
}

#[tokio::test]
async fn a_closure_beyond_the_limits_gets_a_clear_error_and_changes_nothing() {
    on_one_member(async |client| {
        fill(&client, 128).await;
        let run = async |reads: usize, range: KeyRange, writes: usize| {
            let work = client.transact(async |tx| {
                for number in 0..reads {
                    tx.get(seat(number)).await?;
                }
                if range != KeyRange::all() {
                    tx.range(range.clone()).await?;
                }
                (0..writes).for_each(|number| tx.put(format!("out/{number}"), ""));
                Ok(())
            });
            work.await
        };
        let before = revision(&client).await;
        for (error, says) in [
            (run(129, KeyRange::all(), 1).await, "needs 129 comparisons for its reads"),
            (run(0, KeyRange::all(), 129).await, "needs 129 operations for its writes"),
        ] {
            let error = error.unwrap_err();
            assert!(error.to_string().contains(says), "{error}");
            assert!(!error.is_retryable() && !error.may_have_applied(), "{error}");
        }
        assert_eq!(revision(&client).await, before);
        run(128, KeyRange::all(), 128).await.unwrap();
        assert_eq!(revision(&client).await, before + 1);
    })
    .await;
}

#[tokio::test]
async fn a_lost_lock_fails_the_call_at_once_and_a_conflict_under_a_held_lock_does_not() {
    on_one_member(async |client| {
        let session = client.session(Duration::from_secs(10)).await.unwrap();
        let lock = session.lock("billing").await.unwrap();
        let read = async |tx: &mut Transaction| {
            tx.require(lock.held());
            tx.get("key").await.map(drop)
        };
        assert_eq!(runs_with(&client, read, &[Op::put("key", "")]).await, 2);

        client.lease_revoke(session.lease_id()).await.unwrap();
        let (before, runs) = (revision(&client).await, Cell::new(0));
        for writes in [true, false] {
            let work = client.transact(async |tx| {
                runs.set(runs.get() + 1);
                read(tx).await?;
                if writes {
                    tx.put("key", "late");
                }
                Ok(())
            });
            assert_eq!(*work.await.unwrap_err().reason(), Reason::ConditionFailed);
        }
        assert_eq!((revision(&client).await, runs.get()), (before, 2));
    })
    .await;
}

#[tokio::test]
async fn endless_conflicts_and_a_slow_closure_time_out_with_a_known_outcome() {
    on_one_member(async |client| {
        let began = tokio::time::Instant::now();
        let conflicting = client.transact(async |tx| {
            tx.get("key").await?;
            client.put("key", "").await?;
            tx.put("result", "");
            Ok(())
        });
        let conflicting = conflicting.await.unwrap_err();
        assert!((9..=10).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        assert!(conflicting.to_string().contains("other clients have changed"), "{conflicting}");
        let slow = client.transact(async |tx| {
            sleep(Duration::from_secs(11)).await;
            tx.put("result", "");
            Ok(())
        });
        for error in [conflicting, slow.await.unwrap_err()] {
            assert_eq!(*error.reason(), Reason::DeadlinePassed { waited: Duration::from_secs(10) });
            assert!(!error.may_have_applied());
        }
        assert_eq!(client.get("result").await.unwrap(), None);
    })
    .await;
}

/// Increments a counter on the leader, which is cut off for `outage` just before the commit. Returns the result, and the
/// number of runs.
async fn increment_across(group: &Group, outage: Duration) -> (Result<()>, u32) {
    let leader = group.leader().await;
    let shared = Arc::new((AtomicU32::new(0), Notify::new(), Mutex::new(None)));
    let (runs, is_cut_off, result) = &*shared;
    let in_task = Arc::clone(&shared);
    let task = async move |client: Client| {
        let (runs, is_cut_off, result) = &*in_task;
        let counters = client.map::<u32>("");
        let work = client.transact(async |tx| {
            let count = counters.get_in(tx, "count").await?.unwrap_or(0);
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                is_cut_off.notified().await;
            }
            counters.put_in(tx, "count", &(count + 1))
        });
        let ended = work.await;
        *result.lock().unwrap() = Some(ended);
    };
    group.on(leader, async |client| drop(tokio::spawn(async move { task(client).await }))).await;
    group.run_until(|| runs.load(Ordering::Relaxed) == 1).await;
    group.isolate(leader).await;
    is_cut_off.notify_one();
    group.run_for(outage).await;
    group.heal().await;
    group.run_until(|| result.lock().unwrap().is_some()).await;
    let result = result.lock().unwrap().take().unwrap();
    (result, runs.load(Ordering::Relaxed))
}

#[tokio::test]
async fn a_commit_without_an_answer_does_not_make_the_closure_run_again() {
    let group = Group::start(3).await.unwrap();
    group.on(group.leader().await, async |client| client.put("count", "0").await).await.unwrap();
    let (result, runs) = increment_across(&group, Duration::from_secs(12)).await;
    assert!(result.unwrap_err().may_have_applied());
    assert_eq!(runs, 1);
}

#[tokio::test]
async fn a_commit_that_is_sent_again_to_a_new_leader_is_applied_once() {
    let group = Group::start(3).await.unwrap();
    let (result, runs) = increment_across(&group, Duration::from_secs(3)).await;
    result.unwrap();
    let count = group.on(0, async |client| client.get("count").await).await.unwrap().unwrap();
    assert_eq!((runs, &count.value[..], count.version), (1, &b"1"[..], 1));
}

/// The closure borrows `name`, which the bound `AsyncFnMut` would not allow inside `tokio::spawn`.
async fn book(client: &Client, name: &str) -> Result<bool> {
    let work = client.transact(async |tx| {
        let is_free = tx.count(seats()).await? < 10;
        if is_free {
            tx.put(format!("seats/{name}"), "taken");
        }
        Ok(is_free)
    });
    work.await
}

#[tokio::test]
async fn spawned_closures_of_a_remote_client_fill_a_range_exactly_to_its_limit() {
    let group = Group::start(3).await.unwrap();
    let remote = group.add_client().await.unwrap();
    let test = async |client: Client| {
        let spawn = |number: u32| {
            let client = client.clone();
            tokio::spawn(async move { book(&client, &number.to_string()).await.unwrap() })
        };
        let booked = futures::future::try_join_all((0..40).map(spawn)).await.unwrap();
        assert_eq!(booked.iter().filter(|is_booked| **is_booked).count(), 10);
        assert_eq!(client.range(seats()).await.unwrap().count, 10);
    };
    group.on(remote, test).await;
}

#[tokio::test]
async fn maps_of_inner_namespaces_join_a_transaction_and_those_outside_are_refused() {
    on_one_member(async |root| {
        let shop = root.namespace("shop/");
        let (stock, sold) = (shop.map::<u32>("stock/"), root.map::<u32>("sold/"));
        stock.put("apples", &3).await.unwrap();
        let lease = root.lease_grant(Duration::from_secs(60)).await.unwrap().id;
        let work = root.transact(async |tx| {
            for (name, count) in stock.entries_in(tx).await? {
                stock.delete_in(tx, &name)?;
                sold.put_in(tx, &name, &count)?;
            }
            tx.put_leased("receipt", "", lease);
            sold.get_in(tx, "apples").await
        });
        assert_eq!(work.await.unwrap(), Some(3));
        let all = root.range(..).await.unwrap().entries;
        assert_eq!((all.len(), all[0].lease), (2, Some(lease)));
        assert_eq!(all[1].key, "sold/apples");

        let outside = shop.transact(async |tx| sold.put_in(tx, "pears", &1)).await.unwrap_err();
        assert!(
            outside.to_string().contains("outside of the transaction's namespace"),
            "{outside}"
        );
    })
    .await;
}
