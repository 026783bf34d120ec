//! With an anchor, a reader sees a change only when it is saved.

use crate::anchor::{serve, start};
use crate::kit::{SECOND, session};
use futures::FutureExt;
use futures::future::join_all;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{
    Client, Compare, Consistency, Error, ErrorKind, KeyRange, Op, Reason, Result, Watch,
};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Three replicas and a remote client, with a free and a booked seat.
async fn seats(anchor: &MemoryAnchor) -> (Group, [usize; 4]) {
    let group = start(3, anchor).await.unwrap();
    let outside = group.add_client().await.unwrap();
    group.run_for(SECOND * 5).await;
    let fill = group.on(0, async |client| {
        client.put("seats/7", "free").await?;
        client.put("seats/8", "eve").await?;
        client.put("limit", "1").await?;
        client.put("other", "saved").await
    });
    fill.await.unwrap();
    (group, [0, 1, 2, outside])
}

/// Stops the store, books one seat, and deletes the other. Both changes are in force, and unsaved.
async fn change_in_outage(group: &Group, anchor: &MemoryAnchor) {
    anchor.set_fault(Some(AnchorFault::Away));
    let change = group.on(0, async |client| {
        let txn = client.txn().then(Op::put("seats/7", "ann")).then(Op::delete("seats/8"));
        txn.then(Op::put("limit", "2")).timeout(SECOND).await
    });
    assert_eq!(change.await.unwrap_err().kind(), ErrorKind::NotSaved);
}

#[track_caller]
fn assert_held(error: &Error) {
    assert!(matches!(error.reason(), Reason::AnchorAway { .. }), "{error:?}");
    assert!(error.to_string().contains("store is not reached"), "{error}");
}

async fn next_keys(watch: &mut Watch) -> Vec<String> {
    let changes = timeout(SECOND * 3, watch.recv()).await.unwrap().unwrap();
    changes.events.iter().map(|event| String::from_utf8_lossy(event.key()).into_owned()).collect()
}

/// Checks that only the readers of the seats wait.
async fn read_in_outage(client: &Client) -> Result<()> {
    let brief = SECOND / 2;
    assert_held(&client.get("seats/7").timeout(brief).await.unwrap_err());
    assert_held(&client.get("seats/8").timeout(brief).await.unwrap_err());
    assert_held(&client.range(KeyRange::prefix("seats/")).timeout(brief).await.unwrap_err());
    assert_eq!(client.get("other").timeout(brief).await?.unwrap().value, "saved");
    assert!(client.get("seats/9").timeout(brief).await?.is_none());
    let stale = client.get("seats/7").consistency(Consistency::Serializable).await?;
    assert_eq!(stale.unwrap().value, "ann");
    Ok(())
}

#[tokio::test]
async fn a_read_never_shows_a_booking_that_the_loss_of_all_replicas_takes_back() {
    for anchor in [MemoryAnchor::default(), MemoryAnchor::with_changes(1 << 20)] {
        let (group, processes) = seats(&anchor).await;
        change_in_outage(&group, &anchor).await;
        for process in processes {
            group.on(process, async |client| read_in_outage(&client).await).await.unwrap();
        }
        for process in 0..3 {
            group.kill(process).await;
        }
        anchor.set_fault(None);
        let next = group.add_replica(serve).await.unwrap();
        let seat = group.on(next, async |client| client.get("seats/7").await);
        assert_eq!(seat.await.unwrap().unwrap().value, "free");
    }
}

#[tokio::test]
async fn each_kind_of_transaction_waits_for_what_it_has_read() {
    let anchor = MemoryAnchor::default();
    let (group, processes) = seats(&anchor).await;
    change_in_outage(&group, &anchor).await;
    for process in processes {
        let session = session(&group, process, SECOND * 10).await;
        let calls = group.on(process, async |client| {
            let brief = SECOND / 2;
            let is_booked = || Compare::value("seats/7").equals("ann");
            assert_held(&client.txn().when(is_booked()).timeout(brief).await.unwrap_err());
            // The branch that is not taken shows nothing.
            let untaken = client.txn().when(Compare::absent("other")).then(Op::get("seats/7"));
            assert!(!untaken.timeout(brief).await?.succeeded);

            let unsaved = client.unsaved();
            let note = unsaved.txn().when(is_booked()).then(Op::put("note", ""));
            assert_eq!(note.timeout(brief).await.unwrap_err().kind(), ErrorKind::NotSaved);
            let own = Op::put("own", "").lease(session.lease_id());
            let own = client.txn().when(is_booked()).then(own).timeout(brief).await;
            assert_eq!(own.unwrap_err().kind(), ErrorKind::NotSaved);

            let second_read = client.transact(async |txn| {
                txn.get("other").await?;
                txn.get("seats/7").await
            });
            assert!(timeout(brief, second_read.into_future()).await.is_err());
            Result::<_>::Ok(())
        });
        calls.await.unwrap();
    }
}

#[tokio::test]
async fn waiting_reads_hold_up_no_other_read_and_get_the_new_value_when_the_store_returns() {
    for process in 0..4 {
        let anchor = MemoryAnchor::default();
        let (group, _) = seats(&anchor).await;
        change_in_outage(&group, &anchor).await;
        let reads = group.on(process, async |client| {
            let began = Instant::now();
            // A remote client sends these reads in shared calls.
            let read = async |key| (client.get(key).await.unwrap().unwrap().value, began.elapsed());
            let reads = join_all(["seats/7", "other"].repeat(100).into_iter().map(read));
            let mend = sleep(SECOND * 2).map(|()| anchor.set_fault(None));
            tokio::join!(reads, mend).0
        });
        for (value, took) in reads.await {
            match &value[..] {
                b"ann" => assert!(took >= SECOND * 2, "{took:?}"),
                b"saved" => assert!(took < SECOND / 2, "{took:?}"),
                other => panic!("{other:?}"),
            }
        }
    }
}

#[tokio::test]
async fn each_watch_of_a_client_is_held_separately_and_misses_nothing() {
    for process in 0..4 {
        let anchor = MemoryAnchor::default();
        let (group, _) = seats(&anchor).await;
        let open = group.on(process, async |client| {
            let seats = client.watch(KeyRange::prefix("seats/")).await?;
            let cache = client.watch(KeyRange::prefix("cache/")).await?;
            let quiet = client.mirror::<u8>("quiet/").await?;
            Result::<_>::Ok((seats, cache, quiet, client.config("limit", 0).await?))
        });
        let (mut seats, mut cache, quiet, limit) = open.await.unwrap();
        change_in_outage(&group, &anchor).await;
        let outage = group.on(process, async |client| {
            client.unsaved().put("seats/9", "").await?;
            let written = client.unsaved().put("cache/a", "").await?;
            assert_eq!(next_keys(&mut cache).await, ["cache/a"]);
            timeout(SECOND, quiet.wait_for(written)).await.unwrap()?;
            assert!(timeout(SECOND, seats.recv()).await.is_err());
            assert!(seats.progress().await? < written);
            Result::<_>::Ok(())
        });
        outage.await.unwrap();
        assert_eq!(*limit.get(), 1);
        anchor.set_fault(None);
        group
            .on(process, async |_| {
                assert_eq!(next_keys(&mut seats).await, ["seats/7", "seats/8"]);
                assert_eq!(next_keys(&mut seats).await, ["seats/9"]);
                sleep(SECOND).await;
            })
            .await;
        assert_eq!(*limit.get(), 2);
    }
}

#[tokio::test]
async fn a_setting_that_opens_in_an_outage_does_not_begin_with_an_unsaved_value() {
    for process in 0..4 {
        let anchor = MemoryAnchor::default();
        let (group, _) = seats(&anchor).await;
        change_in_outage(&group, &anchor).await;
        let opened = group.on(process, async |client| {
            let mut open = pin!(client.config_with("limit", 0).open_in_outage().into_future());
            assert!(timeout(SECOND * 8, &mut open).await.is_err());
            anchor.set_fault(None);
            open.await
        });
        assert_eq!(*opened.await.unwrap().get(), 2);
    }
}

#[tokio::test]
async fn exempt_changes_are_shown_at_once_on_each_member_during_an_outage() {
    let anchor = MemoryAnchor::default();
    let (group, processes) = seats(&anchor).await;
    let session = session(&group, 0, SECOND * 10).await;
    let expiring =
        group.on(0, async |client| client.put("free/expiring", "").ttl(SECOND * 2).await);
    expiring.await.unwrap();
    change_in_outage(&group, &anchor).await;
    let exempt = group.on(0, async |client| {
        client.put("free/of-session", "").lease(session.lease_id()).await?;
        client.unsaved().put("free/unsaved", "").await
    });
    exempt.await.unwrap();
    group.run_for(SECOND * 4).await;
    for process in processes {
        let read =
            async |client: Client| client.range(KeyRange::prefix("free/")).timeout(SECOND).await;
        let keys =
            group.on(process, read).await.unwrap().entries.into_iter().map(|entry| entry.key);
        assert!(keys.eq(["free/of-session", "free/unsaved"]));
    }
}

#[tokio::test]
async fn a_restarted_follower_and_a_new_leader_know_what_is_unsaved() {
    let anchor = MemoryAnchor::default();
    let (group, _) = seats(&anchor).await;
    change_in_outage(&group, &anchor).await;
    // The follower flushes the change, so that it does not apply it again after its restart.
    group.run_for(SECOND * 3).await;
    let leader = group.leader().await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    group.restart(followers[0]).await.unwrap();
    group.run_for(SECOND * 2).await;
    group.on(followers[0], async |client| read_in_outage(&client).await).await.unwrap();

    group.kill(leader).await;
    group.run_for(SECOND * 4).await;
    for process in followers {
        group.on(process, async |client| read_in_outage(&client).await).await.unwrap();
    }
}

#[tokio::test]
async fn a_watch_is_later_by_one_save_and_a_saved_key_is_read_without_the_store() {
    let anchor = MemoryAnchor::with_changes(1 << 20);
    let (group, processes) = seats(&anchor).await;
    let save = Duration::from_millis(300);
    anchor.set_fault(Some(AnchorFault::Slow(save)));
    for process in processes {
        let times = group.on(process, async |client| {
            let mut watch = client.watch("seats/7").await?;
            let began = Instant::now();
            let (written, seen) = tokio::join!(
                client.put("seats/7", "ann").into_future().map(|put| put.map(|_| began.elapsed())),
                next_keys(&mut watch).map(|_| began.elapsed()),
            );
            let began = Instant::now();
            client.get("seats/7").await?;
            Result::<_>::Ok((written?, seen, began.elapsed()))
        });
        let (written, seen, read) = times.await.unwrap();
        assert!(save <= seen && seen < written + save / 4, "{seen:?} {written:?}");
        assert!(read < save / 4, "{read:?}");
    }
}
