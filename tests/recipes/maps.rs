//! The typed store, through an embedded client, a remote one and a namespace.

use crate::kit::*;
use futures::TryStreamExt;
use quorate::testing::Group;
use quorate::{Client, Consistency, ErrorKind, MapChange, MapEntry, MapPage, Result};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const DAY: Duration = Duration::from_secs(24 * 3600);

async fn on_each_client(test: impl AsyncFn(Client) -> Result<()>) {
    for (process, namespace) in [(0, ""), (1, ""), (1, "shop/")] {
        let group = with_clients(1).await;
        group.on(process, async |client| test(client.namespace(namespace)).await).await.unwrap();
    }
}

fn keys<T>(entries: &[MapEntry<T>]) -> String {
    Vec::from_iter(entries.iter().map(|entry| entry.key.as_str())).join(" ")
}

#[tokio::test]
async fn edits_keep_the_expiry_and_a_created_key_gets_that_of_its_map() {
    on_each_client(async |client| {
        let plain = client.map::<u32>("m/");
        let expiring = plain.ttl(10 * SECOND);
        let raise = |count: Option<u32>| Some(count.unwrap_or(0) + 1);
        expiring.update("update", raise).await?;
        let revision = expiring.put_if_absent("update_if", &1).await?.unwrap();
        for key in ["put", "permanent"] {
            expiring.put(key, &1).await?;
        }
        client.transact(async |tx| expiring.put_in(tx, "put_in", &1)).await?;
        plain.put("existing", &1).await?;

        sleep(6 * SECOND).await;
        expiring.update("update", raise).await?;
        expiring.update("existing", raise).await?;
        assert!(plain.update_if("update_if", revision, &2).await?.is_some());
        let edit = client.transact(async |tx| {
            plain.get_in(tx, "put_in").await?;
            plain.put_in(tx, "put_in", &2)?;
            plain.put_in(tx, "put_in", &3)?;
            plain.put_in(tx, "later", &1)?;
            plain.set_ttl_in(tx, "later", DAY).await?;
            plain.put_in(tx, "later", &2)
        });
        edit.await?;
        assert!(plain.set_ttl("permanent", None).await? && !plain.set_ttl("none", DAY).await?);
        assert!(plain.time_to_live("put_in").await?.unwrap() <= 5 * SECOND);

        sleep(6 * SECOND).await;
        assert_eq!(keys(&plain.range().await?.entries), "existing later permanent");
        assert!(plain.time_to_live("later").await?.unwrap() > DAY / 2);
        assert_eq!(plain.time_to_live("permanent").await?, None);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_counter_that_expires_during_updates_always_has_an_expiry() {
    on_each_client(async |client| {
        let attempts = client.map::<u32>("logins/").ttl(TTL);
        let mut windows = 0;
        for _ in 0..400 {
            let count = attempts.update("ada", |count| Some(count.unwrap_or(0) + 1)).await?;
            windows += u32::from(count == Some(1));
            assert!(client.get("logins/ada").await?.is_none_or(|entry| entry.expires_at.is_some()));
            sleep(SECOND / 50).await;
        }
        assert!(windows >= 3, "{windows}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_transaction_replaces_a_revoked_shared_lease_but_not_one_of_the_application() {
    // Keys share leases only below the level of deadlines.
    let group = Group::builder(1).node(|node| node.hold_format_level()).start().await.unwrap();
    let test = async |client: Client| {
        let map = client.map::<u32>("m/").ttl(DAY);
        map.put("a", &1).await?;
        let shared = client.get("m/a").await?.unwrap().lease.unwrap();
        client.lease_revoke(shared).await?;
        client.transact(async |tx| map.put_in(tx, "b", &1)).await?;
        let with_own = client.transact(async |tx| {
            tx.put_leased("own", "", shared);
            map.put_in(tx, "c", &1)
        });
        assert_eq!(with_own.await.unwrap_err().kind(), ErrorKind::NotFound);
        assert_refused(&map.set_ttl("b", Duration::ZERO).await.unwrap_err(), "zero");
        assert_eq!(keys(&map.range().await?.entries), "b");
        Result::<()>::Ok(())
    };
    group.on(0, test).await.unwrap();
}

#[tokio::test]
async fn each_write_tells_its_revision_and_a_write_under_an_old_one_fails() {
    on_each_client(async |client| {
        let map = client.map::<u32>("m/");
        let (_, first) = map.update("a", |_| Some(1)).with_revision().await?;
        assert_eq!(map.entry("a").await?.unwrap().revision, first);
        let write = client.transact(async |tx| map.put_in(tx, "a", &2));
        let ((), second) = write.with_revision().await?;
        assert_eq!(second, first.next());
        assert_eq!(map.update_if("a", first, &3).await?, None);
        assert_eq!(map.put_if_absent("a", &3).await?, None);
        assert!(!map.delete_if("a", first).await?);
        assert_eq!(map.delete_if("a", second).with_revision().await?, (true, second.next()));
        assert_eq!(map.delete("a").with_revision().await?, (false, second.next()));

        let unreadable = client.put("m/a", r#""of a later release""#).await?;
        assert_eq!(map.update_if("a", unreadable, &1).await.unwrap_err().kind(), ErrorKind::Codec);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn pages_run_both_ways_from_any_key_and_list_unreadable_entries() {
    on_each_client(async |client| {
        let map = client.map::<u32>("m/");
        for key in ["m", "m/a", "m/b1", "m/b2", "m/d", "m0"] {
            client.put(key, "1").await?;
        }
        client.put("m/c", "text").await?;
        let shown = |page: MapPage<u32>| (keys(&page.entries), page.next.unwrap_or_default());
        for (read, entries, next) in [
            (map.range(), "a b1 b2 d", ""),
            (map.range().limit(2), "a b1", "b1"),
            (map.range().after("b1").limit(2), "b2", "c"),
            (map.range().from("b2"), "b2 d", ""),
            (map.range().descending().limit(1), "d", "d"),
            (map.range().descending().after("b2"), "b1 a", ""),
            (map.range().descending().from("b2").limit(2), "b2 b1", "b1"),
            (map.range().prefix("b").descending().after("z"), "b2 b1", ""),
            (map.range().prefix("b").after("z"), "", ""),
            (map.range().descending().after(""), "", ""),
        ] {
            assert_eq!(shown(read.await?), (entries.to_owned(), next.to_owned()));
        }
        assert_eq!(map.range().await?.unreadable[0].0, "c");
        let streamed: Vec<_> = map.range().descending().after("c").stream().try_collect().await?;
        assert_eq!(keys(&streamed), "b2 b1 a");
        assert_refused(&map.range().limit(0).await.unwrap_err(), "at least one");
        client.put(b"m/a\xfe", "1").await?;
        assert_eq!(shown(map.range().limit(2).await?), ("a b1".to_owned(), "b1".to_owned()));
        let all = client.map::<u32>("").range().descending().limit(2).await?;
        assert_eq!(keys(&all.entries), "m0 m/d");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn the_cursor_of_a_quiet_map_advances_past_a_compaction() {
    on_each_client(async |client| {
        let map = client.map::<u32>("m/");
        let mut watch = map.watch().await?;
        let first = watch.recv().await?;
        assert!(matches!(first.changes[..], [MapChange::Reset, MapChange::Synced]));
        timeout(60 * SECOND, watch.recv()).await.unwrap_err();
        compact(client.clone()).await;
        let quiet = watch.try_next().await?.unwrap();
        assert!(quiet.changes.is_empty());

        client.put("m/a", "text").await?;
        let resumed = map.watch().resume(quiet.cursor).await?.recv().await?;
        assert!(matches!(&resumed.changes[..], [MapChange::Unreadable(key, _)] if key == "a"));
        let late = map.watch().resume(first.cursor).await?.recv().await?;
        assert!(matches!(late.changes[..], [MapChange::Reset, _, MapChange::Synced]));
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_mirror_waits_for_any_revision_and_its_indexes_have_that_write() {
    on_each_client(async |client| {
        let map = client.map::<u32>("m/");
        let view = map.mirror().await?;
        let by_half = view.index(|value| 100 / value / 2);
        for (key, value) in [("a", 50), ("b", 50), ("c", 10), ("panics", 0), ("d", 100)] {
            view.wait_for(map.put(key, &value).await?).await?;
            assert_eq!(*view.entry(key)?.unwrap().value, value);
        }
        assert_eq!((keys(&by_half.get(&1)), by_half.count(&1)), ("a b".to_owned(), 2));
        assert_eq!(keys(&by_half.page(&1, Some("a"), 5)), "b");
        assert_eq!(keys(&by_half.range(..)), "d a b c");
        assert_eq!(keys(&by_half.range(1..5)), "a b");

        let began = Instant::now();
        let elsewhere = client.put("other", "").await?;
        view.wait_for(elsewhere).await?;
        client.discover_or_all::<u32>("s").await?.wait_for(client.put("other", "").await?).await?;
        assert!(began.elapsed() < MOMENT && view.revision() >= elsewhere);
        let never = view.wait_for(u64::MAX.into()).await.unwrap_err();
        assert_eq!(never.kind(), ErrorKind::Timeout);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_mirror_opens_from_its_own_member_without_a_majority() {
    let group = Group::start(3).await.unwrap();
    group.on(0, async |client| client.put("m/a", "1").await).await.unwrap();
    group.run_for(5 * SECOND).await;
    for process in 0..3 {
        group.kill(process).await;
    }
    group.restart(0).await.unwrap();
    let open =
        async |client: Client| client.map::<u32>("m/").mirror_with(Consistency::Serializable).await;
    let view = group.on(0, open).await.unwrap();
    assert!(group.on(0, async |_| view.is_stale()).await && view.get("a").unwrap().is_some());

    group.restart(1).await.unwrap();
    group.leader().await;
    let write = async |client: Client| view.wait_for(client.put("m/b", "2").await?).await;
    group.on(0, write).await.unwrap();
    group.run_for(3 * SECOND).await;
    assert!(!group.on(0, async |_| view.is_stale()).await && view.get("b").unwrap().is_some());
}

#[tokio::test]
async fn a_test_skips_days_of_a_time_to_live_and_keeps_its_sessions() {
    let group = Group::start(3).await.unwrap();
    let session = session(&group, 0, TTL).await;
    let put = async |key| {
        let trial = async |client: Client| client.map("m/").ttl(14 * DAY).put(key, &1).await;
        group.on(0, trial).await.unwrap()
    };
    put("first").await;
    let now = async || group.on(0, async |client| client.system_time()).await;
    let before = now().await;
    group.skip(13 * DAY).await;
    assert!(now().await >= before + 13 * DAY);
    assert!(group.on(0, async |_| session.is_alive()).await);
    put("second").await;
    assert_eq!(count(&group, "m/").await, 2);

    group.restart(group.leader().await).await.unwrap();
    group.skip(3 * DAY).await;
    assert_eq!(count(&group, "m/").await, 1);
    group.skip(13 * DAY).await;
    assert_eq!(count(&group, "m/").await, 0);
}
