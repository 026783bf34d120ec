//! What an anchor saves and when, and what a caller learns if it does not.

use crate::anchor::{alarms, serve, start};
use crate::kit::{SECOND, session};
use futures::future::{join_all, try_join_all};
use quorate::admin::{Alarm, StoredGroup};
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate::auth::User;
use quorate::recipes::Schedule;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{Client, Error, ErrorKind, KeyRange, Reason, Result};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::{Instant, sleep};

/// One anchor like that in Kubernetes, and one like that in PostgreSQL.
fn anchors() -> [MemoryAnchor; 2] {
    [MemoryAnchor::default(), MemoryAnchor::with_changes(1 << 20)]
}

async fn has_key(group: &Group, process: usize, key: &str) -> bool {
    group.on(process, async |client| client.get(key).await).await.unwrap().is_some()
}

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
    assert!(
        read.await
            .unwrap()
            .into_iter()
            .map(|it| it.value)
            .eq([8, 7, 6, 5].map(value).into_iter().chain([String::new()]))
    );
}

#[tokio::test]
async fn each_acknowledged_write_outlives_all_replicas() {
    for anchor in anchors() {
        let group = start(3, &anchor).await.unwrap();
        let outside = group.add_client().await.unwrap();
        group.run_for(SECOND * 3).await;
        for process in [0, 1, 2, outside] {
            let write = group.on(process, async |client| {
                let puts = (0..20)
                    .map(|at| client.put(format!("{process}/{at}"), vec![7; 99]).into_future());
                try_join_all(puts).await?;
                client.delete(format!("{process}/0")).await?;
                client.counter("invoices").add(1).await?;
                client.queue("mail").push(&process).await?;
                client.auth().add_user(User::new(format!("user{process}"))).await?;
                let ended = client.lease_grant(SECOND * 100).await?.id;
                client.put(format!("ended/{process}"), "").lease(ended).await?;
                client.lease_revoke(ended).await?;
                client.put(format!("ban/{process}"), "").ttl(SECOND * 3600).await
            });
            write.await.unwrap();
        }
        let read = async |client: Client| {
            let (mut entries, _) = client.range(..).read_all().await.unwrap();
            entries.retain(|entry| !entry.key.starts_with(b"quorate/work/"));
            (entries, client.auth().user(format!("user{outside}")).await.is_ok())
        };
        let before = group.on(0, read).await;
        assert!(before.0.len() > 80 && before.1);
        for process in 0..3 {
            group.kill(process).await;
        }
        let next = group.add_replica(serve).await.unwrap();
        assert_eq!(group.on(next, read).await, before);
    }
}

#[tokio::test]
async fn an_answer_that_shows_an_unsaved_write_waits_for_its_save() {
    for anchor in anchors() {
        let group = start(1, &anchor).await.unwrap();
        group.run_for(SECOND * 3).await;
        let write = group.on(0, async |client| {
            client.unsaved().put("taken", "first").await?;
            assert_eq!(client.put_if_absent("taken", "second").await?, None);
            client.put("gone", "").await?;
            client.unsaved().delete("gone").await?;
            client.delete("gone").await
        });
        assert_eq!(write.await.unwrap(), 0);
        group.kill(0).await;
        let next = group.add_replica(serve).await.unwrap();
        assert!(has_key(&group, next, "taken").await && !has_key(&group, next, "gone").await);
    }
}

#[tokio::test]
async fn an_update_that_finds_its_key_deleted_waits_for_the_save_of_that_delete() {
    let group = start(1, &MemoryAnchor::default()).await.unwrap();
    let revoke = group.on(0, async |client| {
        client.map::<u8>("keys/").put("old", &1).await?;
        client.unsaved().delete("keys/old").await?;
        client.map::<u8>("keys/").update("old", |_| None).await
    });
    assert_eq!(revoke.await.unwrap(), None);
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    assert!(!has_key(&group, next, "keys/old").await);
}

#[tokio::test]
async fn in_an_outage_no_answer_shows_an_unsaved_removal() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    let session = session(&group, 0, SECOND * 10).await;
    let calls = group.on(0, async |client| {
        client.put("plain", "").await?;
        client.auth().add_user(User::new("eve")).await?;
        let lease = client.lease_grant(SECOND * 100).await?.id;
        anchor.set_fault(Some(AnchorFault::Away));
        let replaced = client.put("plain", "").lease(session.lease_id()).timeout(SECOND).await;
        assert_not_saved(&replaced.unwrap_err(), "not reached");
        client.put("new", "").lease(session.lease_id()).await?;
        let remove = async || {
            let revoked = client.lease_revoke(lease).timeout(SECOND).await.unwrap_err();
            [revoked, client.auth().remove_user("eve").await.unwrap_err()]
        };
        for error in remove().await {
            assert_not_saved(&error, "not reached");
        }
        for error in remove().await {
            let is_away = matches!(error.reason(), Reason::AnchorAway { .. });
            assert!(is_away && !error.may_have_applied(), "{error:?}");
        }
        anchor.set_fault(None);
        sleep(SECOND * 3).await;
        Result::<_>::Ok(remove().await.map(|error| error.kind()))
    });
    assert_eq!(calls.await.unwrap(), [ErrorKind::NotFound; 2]);
}

#[tokio::test]
async fn the_leader_notices_a_change_that_the_store_has_lost() {
    let anchor = MemoryAnchor::with_changes(1 << 20);
    let group = start(1, &anchor).await.unwrap();
    group.run_for(SECOND * 6).await;
    let put = async |key: &str| group.on(0, async |it| it.put(key, "").await).await.unwrap();
    put("before").await;
    group.run_for(SECOND * 12).await;
    assert!(!has(&anchor, "before"), "a check of an intact store causes no whole save");
    anchor.delete_change(1);
    put("after").await;
    group.run_for(SECOND * 12).await;
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    assert!(has_key(&group, next, "before").await && has_key(&group, next, "after").await);
}

#[tokio::test]
async fn with_changes_the_cost_of_a_save_follows_the_write_and_not_the_state() {
    let anchor = MemoryAnchor::with_changes(100 * 1024);
    let group = start(1, &anchor).await.unwrap();
    group.on(0, async |it| it.put("large", vec![0; 400_000]).await).await.unwrap();
    group.run_for(SECOND * 6).await;
    let before = anchor.bytes_written();
    let put = async |count| {
        for at in 0..count {
            group
                .on(0, async |it| it.put(format!("small/{}", at % 7), vec![1; 300]).await)
                .await
                .unwrap();
        }
    };
    put(100).await;
    assert!(anchor.bytes_written() - before < 100 * 1500, "{}", anchor.bytes_written() - before);
    put(100).await;
    assert_eq!(
        (anchor.bytes_written() - before) / 400_000,
        1,
        "the changes reach their limit once"
    );
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    let last = group.on(next, async |it| it.get("small/1").await).await.unwrap().unwrap();
    assert_eq!(last.version, 30);
}

#[tokio::test]
async fn the_anchor_has_each_acknowledged_write_throughout_rewrites_of_its_saved_state() {
    let anchor = MemoryAnchor::with_changes(16 * 1024);
    let group = start(1, &anchor).await.unwrap();
    let stored = StoredGroup::new(anchor.clone(), "test");
    let mut saved_states = BTreeSet::new();
    for round in 0..60_usize {
        let write = group.on(0, async |client| {
            // With late answers, this write overlaps a rewrite that the previous one has caused.
            anchor.set_fault(Some(AnchorFault::Slow(SECOND / 10)));
            let put = client.put(format!("key/{round}"), vec![7; round % 7 * 400]).await.unwrap();
            let old = format!("key/{}", round.wrapping_sub(3));
            client.delete(old).await.unwrap();
            anchor.set_fault(None);
            let contents = stored.contents().await.unwrap();
            assert!(contents.has_all_writes() && contents.backup.unwrap().revision >= put);
        });
        write.await;
        saved_states.insert(anchor.get(Backup));
    }
    assert!(saved_states.len() > 4, "{}", saved_states.len());
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    for round in 0..60 {
        assert_eq!(has_key(&group, next, &format!("key/{round}")).await, round >= 57, "{round}");
    }
}

#[tokio::test]
async fn old_changes_are_rewritten_once_and_an_idle_saved_state_is_only_read() {
    let anchor = MemoryAnchor::with_changes(1 << 20);
    let group = start(1, &anchor).await.unwrap();
    group.run_for(SECOND * 6).await;
    group.on(0, async |client| client.put("aged", vec![7; 300_000]).await).await.unwrap();
    assert!(!has(&anchor, "aged"));
    group.run_for(SECOND * 620).await;
    assert!(has(&anchor, "aged"));
    let saved_state = anchor.get(Backup);
    let before = anchor.bytes_read();
    group.run_for(SECOND * 620).await;
    assert_eq!((anchor.bytes_read() - before) / 300_000, 1);
    assert!(anchor.get(Backup) == saved_state && alarms(&group).await.is_empty());
}

#[tokio::test]
async fn a_full_anchor_refuses_growth_and_lets_all_else_go_on() {
    for anchor in anchors() {
        let group = start(2, &anchor).await.unwrap();
        let session = session(&group, 1, SECOND * 10).await;
        let fill = group.on(1, async |client| {
            let queue = client.queue("mail");
            let mut pushed = 0;
            for bytes in [40_000, 4_000, 400, 1] {
                let error = loop {
                    match queue.push(&"x".repeat(bytes)).await {
                        Ok(_) => pushed += 1,
                        Err(error) => break error,
                    }
                };
                assert!(
                    error.kind() == ErrorKind::NoSpace && !error.may_have_applied(),
                    "{error:?}"
                );
                assert!(error.to_string().contains("delete keys"), "{error}");
            }
            let refused = client.unsaved().put("other", vec![0; 200]).await.unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::NoSpace);
            pushed
        });
        let pushed = fill.await;
        group.run_for(SECOND * 11).await;
        let leader = group.leader().await;
        let status = group.on(leader, async |it| it.status().await).await.unwrap();
        assert_eq!(status.alarms, [Alarm::AnchorNearlyFull]);
        let has_run = Arc::new(AtomicBool::new(false));
        let app = group.app(1).await;
        let others = group.on(1, async |client| {
            let usage = client.anchor_status().await?.unwrap().usage.unwrap();
            assert_eq!(usage.largest[0].0, "quorate/queue/mail/");
            assert!(usage.bytes.abs_diff(usage.bytes_max / 16 * 15) < 200, "{usage:?}");
            session.lock("report").await?.release().await?;
            client.config("limit", 1).await?.set(&250).await?;
            client.auth().add_user(User::new("ann")).await?;
            client.ids("orders").next().await?;
            app.spawn_job(
                "sweep",
                Schedule::every(SECOND)?,
                Arc::clone(&has_run),
                async |flag, _| {
                    flag.store(true, Ordering::SeqCst);
                    anyhow::Ok(())
                },
            );
            Result::<_>::Ok(())
        });
        others.await.unwrap();
        group.run_until(|| has_run.load(Ordering::SeqCst)).await;
        let drain = group.on(1, async |client| {
            let queue = client.queue::<String>("mail");
            for _ in 0..pushed {
                queue.take(&session).await?.ack().await?;
            }
            client.put("other", vec![0; 400_000]).await
        });
        drain.await.unwrap();
        group.run_for(SECOND * 2).await;
        assert!(!alarms(&group).await.contains(&Alarm::NotSaved));
    }
}

#[tokio::test]
async fn concurrent_writes_do_not_pass_the_quota_together() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    let write = group.on(0, async |client| {
        let put = |at| client.put(format!("files/{at}"), vec![0; 100_000]).into_future();
        join_all((0..30).map(put)).await
    });
    let kinds = Vec::from_iter(write.await.iter().filter_map(|it| Some(it.as_ref().err()?.kind())));
    assert_eq!(kinds, [ErrorKind::NoSpace; 26]);
}

#[tokio::test]
async fn in_an_outage_puts_are_not_applied_and_locks_go_on() {
    for anchor in anchors() {
        let group = start(2, &anchor).await.unwrap();
        for process in [0, 1, group.add_client().await.unwrap()] {
            let session = session(&group, process, SECOND * 5).await;
            let outage = group.on(process, async |client| {
                client.put("old", "").await?;
                anchor.set_fault(Some(AnchorFault::Away));
                let auth = client.auth();
                let began = Instant::now();
                let held = async {
                    sleep(SECOND).await;
                    let put = |at| client.put(format!("held/{at}"), "").into_future();
                    join_all((0..50).map(put)).await
                };
                let locks = async {
                    sleep(SECOND * 2).await;
                    session.lock("report").await?.release().await?;
                    session.register("api", &1).await?.leave().await?;
                    client.put("own", "").lease(session.lease_id()).await?;
                    client.delete("own").await?;
                    client.session(SECOND * 5).await?.close().await?;
                    client.unsaved().put("cache", "").await?;
                    Result::<_>::Ok(began.elapsed())
                };
                let (deleted, added, held, locks) = tokio::join!(
                    client.delete("old"),
                    auth.add_user(User::new(format!("user{process}"))),
                    held,
                    locks,
                );
                assert!(locks? < SECOND * 5 / 2);
                for error in [deleted.unwrap_err(), added.unwrap_err()] {
                    assert_not_saved(&error, "store is not reached");
                    assert!(error.is_retryable());
                }
                for error in held.into_iter().map(Result::unwrap_err) {
                    assert!(
                        error.kind() == ErrorKind::Timeout && !error.may_have_applied(),
                        "{error:?}"
                    );
                    assert!(error.to_string().contains("store is not reached"), "{error}");
                }
                assert_eq!(client.range(KeyRange::prefix("held/")).await?.count, 0);

                // A write that waits succeeds when the store returns, also a slow one.
                let mend = async {
                    sleep(SECOND).await;
                    anchor.set_fault(Some(AnchorFault::Slow(SECOND / 2)));
                };
                tokio::join!(client.put("late", ""), mend).0
            });
            outage.await.unwrap();
            anchor.set_fault(None);
            group.run_for(SECOND * 6).await;
        }
    }
}

#[tokio::test]
async fn a_write_is_applied_once_although_the_store_loses_answers() {
    for anchor in anchors() {
        let group = start(1, &anchor).await.unwrap();
        group.run_for(SECOND * 3).await;
        anchor.set_fault(Some(AnchorFault::LosesAnswers));
        for expected in 1..=5 {
            let added = group.on(0, async |it| it.counter("steps").add(1).await).await;
            assert_eq!(added.unwrap(), expected);
        }
        group.kill(0).await;
        anchor.set_fault(None);
        let next = group.add_replica(serve).await.unwrap();
        assert_eq!(group.on(next, async |it| it.counter("steps").add(1).await).await.unwrap(), 6);
    }
}

#[tokio::test]
async fn unsaved_writes_share_the_save_after_a_renewal_and_locks_cause_none() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    let session = session(&group, 0, SECOND * 10).await;
    group.on(0, async |it| it.put("large", vec![0; 200_000]).await).await.unwrap();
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
        group.on(0, async |it| it.unsaved().counter("steps").add(1).await).await.unwrap();
        group.run_for(SECOND).await;
    }
    assert_eq!((anchor.bytes_written() - before) / 200_000, 12);
    assert_eq!(alarms(&group).await, []);
    let add = async |client: Client| client.saving(client.unsaved().counter("steps").add(1)).await;
    group.on(0, add).await.unwrap();
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    assert_eq!(group.on(next, add).await.unwrap(), 62);
}

#[tokio::test]
async fn the_renewal_of_a_long_lease_is_answered_when_the_anchor_has_its_deadline() {
    let anchor = MemoryAnchor::with_changes(1 << 20);
    let group = start(1, &anchor).await.unwrap();
    let grant = async |ttl| group.on(0, async |it| it.lease_grant(ttl).await).await.unwrap().id;
    let long = grant(SECOND * 100).await;
    group.run_for(SECOND * 80).await;
    let short = grant(SECOND * 14).await;
    anchor.set_fault(Some(AnchorFault::Away));
    let renew = async |lease| {
        group.on(0, async |it| it.lease_keep_alive(lease).timeout(SECOND * 3).await).await
    };
    for _ in 0..2 {
        assert!(matches!(renew(long).await.unwrap_err().reason(), Reason::AnchorAway { .. }));
        renew(short).await.unwrap();
    }
    anchor.set_fault(None);
    renew(long).await.unwrap();
    group.kill(0).await;
    let next = group.add_replica(serve).await.unwrap();
    let left = group.on(next, async |it| it.lease_time_to_live(long).await).await;
    assert!(left.unwrap().unwrap().remaining > SECOND * 60);
}

#[tokio::test]
async fn the_leader_replaces_a_missing_damaged_or_older_backup_or_raises_an_alarm() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    group.run_for(SECOND * 2).await;
    let old = [Backup, Record].map(|slot| (slot, anchor.get(slot).unwrap()));
    group.on(0, async |it| it.put("switch", "").await).await.unwrap();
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

#[tokio::test]
async fn other_writers_of_the_record_get_through_beside_a_busy_leader() {
    let anchor = MemoryAnchor::with_changes(1 << 20);
    let group = start(3, &anchor).await.unwrap();
    group.run_for(SECOND * 3).await;
    anchor.set_fault(Some(AnchorFault::Slow(SECOND / 50)));
    let leader = group.leader().await;
    group.isolate((leader + 1) % 3).await;
    let busy = group.on(leader, async |client| {
        let write = async {
            loop {
                _ = client.put("busy", "").await;
            }
        };
        let others = async {
            sleep(SECOND * 25).await;
            assert!(client.status().await?.alarms.contains(&Alarm::ReplicaLost));
            StoredGroup::new(anchor.clone(), "test").take_over(true).await.map(drop)
        };
        tokio::select! {
            taken = others => taken,
            never = write => never,
        }
    });
    busy.await.unwrap();
}
