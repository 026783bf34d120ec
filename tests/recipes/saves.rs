//! What an anchor saves and when, and what a caller learns if it does not.

use crate::anchor::{alarms, serve, start};
use crate::kit::{SECOND, session};
use quorate::admin::Alarm;
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate::auth::User;
use quorate::limits::ANCHOR_BYTES_MAX;
use quorate::testing::{AnchorFault, MemoryAnchor};
use quorate::{Error, ErrorKind, Result};

fn has(anchor: &MemoryAnchor, text: &str) -> bool {
    anchor.get(Backup).is_some_and(|it| String::from_utf8_lossy(&it).contains(text))
}

#[track_caller]
fn assert_not_saved(error: &Error, cause: &str) {
    let text = error.to_string();
    assert!(error.kind() == ErrorKind::NotSaved && error.may_have_applied(), "{error:?}");
    assert!(text.contains("in force") && text.contains(cause), "{text}");
}

#[tokio::test]
async fn old_values_of_a_configuration_and_sessions_give_way_to_the_present_value() {
    let group = start(1, &MemoryAnchor::default()).await.unwrap();
    let value = |version: u32| version.to_string().repeat(100_000);
    let session = session(&group, 0, SECOND * 10).await;
    let write = group.on(0, async |client| {
        let _entry = session.register("api", &value(123_456)).await?;
        let routes = client.namespace("shop/").config_with("routes", String::new()).await?;
        for version in 1..=8 {
            routes.set(&value(version)).await?;
        }
        Result::<_>::Ok(())
    });
    write.await.unwrap();
    assert_eq!(alarms(&group).await, []);
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    let read = group.on(next, async |client| {
        client.namespace("shop/").config_with("routes", String::new()).await?.history().await
    });
    assert!(read.await.unwrap().into_iter().map(|it| it.value).eq([8, 7, 6, 5].map(value)));
}

#[tokio::test]
async fn a_filling_anchor_raises_an_alarm_and_then_fails_the_changes_that_promise_a_save() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    let large = vec![0; ANCHOR_BYTES_MAX / 4 * 3];
    group.on(0, async |it| it.put("files/a", large.clone()).await).await.unwrap();
    group.run_for(SECOND * 2).await;
    assert_eq!(alarms(&group).await, [Alarm::AnchorNearlyFull]);
    let write = group.on(0, async |client| {
        assert_eq!(client.anchor_status().await?.unwrap().usage.unwrap().largest[0].0, "files/");
        let revision = client.put("files/b", large).await?;
        assert_not_saved(&client.saved(revision).await.unwrap_err(), "keeps 512 KiB");
        let limit = client.config("limit", 1).await?;
        for _ in 0..2 {
            let error = limit.set(&2).await.unwrap_err();
            assert_not_saved(&error, "keeps 512 KiB");
            assert!(!error.is_retryable() && *limit.get() == 2);
        }
        assert_not_saved(
            &client.auth().add_user(User::new("ann")).await.unwrap_err(),
            "delete keys",
        );
        client.auth().user("ann").await
    });
    write.await.unwrap();
    anchor.delete(Backup);
    group.run_for(SECOND * 12).await;
    assert!(has(&anchor, "files/a"), "the last backup that has fitted is back");
    assert_eq!(alarms(&group).await, [Alarm::NotSaved, Alarm::AnchorNearlyFull]);
    for key in ["files/a", "files/b"] {
        group.on(0, async |client| client.delete(key).await).await.unwrap();
    }
    group.run_for(SECOND * 3).await;
    assert!(alarms(&group).await.is_empty() && has(&anchor, "limit"));
}

#[tokio::test]
async fn each_kind_of_client_learns_of_an_outage_and_waits_for_a_slow_store() {
    let anchor = MemoryAnchor::default();
    let group = start(2, &anchor).await.unwrap();
    for index in [0, 1, group.add_client().await.unwrap()] {
        let change = group.on(index, async |client| {
            let limit = client.config("limit", 9).await?;
            anchor.set_fault(Some(AnchorFault::Away));
            let auth = client.auth();
            let (set, added, saved) = tokio::join!(
                limit.set(&index),
                auth.add_user(User::new(format!("user{index}"))),
                async { client.saved(client.put("key", "").await?).await },
            );
            for error in [set.unwrap_err(), added.unwrap_err(), saved.unwrap_err()] {
                assert_not_saved(&error, "store is not reached");
                assert!(error.is_retryable());
            }
            anchor.set_fault(Some(AnchorFault::Slow(SECOND * 3 / 4)));
            limit.set(&index).await
        });
        change.await.unwrap();
    }
}

#[tokio::test]
async fn a_quiet_group_saves_soon_and_a_busy_one_keeps_to_its_budget() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    let session = session(&group, 0, SECOND * 10).await;
    group.on(0, async |it| it.put("large", vec![0; 200_000]).await).await.unwrap();
    group.run_for(SECOND * 20).await;
    for task in ["first task", "second task"] {
        group.on(0, async |it| it.queue("mail").push(&task.to_owned()).await).await.unwrap();
        group.run_for(SECOND * 2).await;
        assert!(has(&anchor, task));
    }
    group.run_for(SECOND * 12).await;

    let before = anchor.bytes_written() + anchor.bytes_read();
    for _ in 0..30 {
        group.on(0, async |_| session.lock("report").await.map(drop)).await.unwrap();
        group.run_for(SECOND).await;
    }
    let moved = anchor.bytes_written() + anchor.bytes_read() - before;
    assert!(moved < 20_000, "locks and checks have moved {moved} bytes");

    let before = anchor.bytes_written();
    for _ in 0..60 {
        group.on(0, async |it| it.counter("steps").add(1).await).await.unwrap();
        group.run_for(SECOND).await;
    }
    let backups = (anchor.bytes_written() - before) / 200_000;
    assert!((9..=13).contains(&backups), "{backups}");
    assert_eq!(alarms(&group).await, []);
    group.on(0, async |it| it.saving(it.counter("steps").add(1)).await).await.unwrap();
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    assert_eq!(group.on(next, async |it| it.counter("steps").add(1).await).await.unwrap(), 62);
}

#[tokio::test]
async fn the_leader_replaces_a_missing_damaged_or_older_backup_or_raises_an_alarm() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    group.run_for(SECOND * 2).await;
    let old = [Backup, Record].map(|slot| (slot, anchor.get(slot).unwrap()));
    group.on(0, async |it| it.saving(it.put("switch", "")).await).await.unwrap();
    for objects in [&[][..], &[(Backup, b"QANC".to_vec())], &old[..1], &old] {
        anchor.delete(Backup);
        objects.iter().for_each(|(slot, bytes)| anchor.put(*slot, bytes.clone()));
        group.run_for(SECOND * 12).await;
        assert!(has(&anchor, "switch") && alarms(&group).await.is_empty());
    }
    anchor.set_fault(Some(AnchorFault::Away));
    group.run_for(SECOND * 27).await;
    assert!(alarms(&group).await.contains(&Alarm::NotSaved));
}
