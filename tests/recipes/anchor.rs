//! Services with an anchor: what their recipes and clients see of recoveries and of a bad store.

use crate::kit::{SECOND, assert_refused, session};
use quorate::admin::Alarm;
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate::auth::User;
use quorate::recipes::Schedule;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{App, AppBuilder, GroupEvent, NodeOptions, Problem, Reason, Result};
use std::sync::{Arc, Mutex};

pub(crate) async fn serve(_: usize, builder: AppBuilder) -> Result<()> {
    let main = async |app: App| {
        app.stopping().await;
        Result::<()>::Ok(())
    };
    builder.run(main).await
}

pub(crate) async fn start(count: usize, anchor: &MemoryAnchor) -> Result<Group> {
    Group::builder(count).anchor(anchor.clone()).start_service(serve).await
}

pub(crate) async fn alarms(group: &Group) -> Vec<Alarm> {
    group.on(0, async |client| client.status().await).await.unwrap().alarms
}

#[tokio::test]
async fn saved_changes_outlive_all_replicas_and_the_loss_of_others_is_reported() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    let large = vec![7; 100_000];
    let write = group.on(0, async |client| {
        // The history is larger than an anchor.
        for _ in 0..8 {
            client.put("large", large.clone()).ttl(SECOND * 3600).await?;
        }
        client.config("limit", 1).await?.set(&250).await?;
        client.unsaved().put("unsaved", "").await
    });
    let unsaved = write.await.unwrap();
    group.kill(0).await;

    let next = group.add_replica(serve).await.unwrap();
    let read = group.on(next, async |client| {
        assert_eq!(*client.config("limit", 1).await?.get(), 250);
        client.config("limit", 1).await?.set(&250).await?;
        assert_eq!(client.get("large").await?.unwrap().value, large);
        assert_eq!(client.get("unsaved").await?, None);
        let lost = client.anchor_status().await?.unwrap().lost.unwrap();
        assert!(lost.after < unsaved && unsaved < lost.before);
        assert_eq!(*client.saved(unsaved).await.unwrap_err().reason(), Reason::GroupReplaced);
        client.auth().add_user(User::new("ann")).await
    });
    read.await.unwrap();
    group.kill(next).await;
    let last = group.add_replica(serve).await.unwrap();
    group.on(last, async |client| client.auth().user("ann").await).await.unwrap();
}

#[tokio::test]
async fn a_remote_client_keeps_its_lock_when_one_of_two_replicas_dies_and_the_other_restarts() {
    let group = start(2, &MemoryAnchor::default()).await.unwrap();
    let outside = group.add_client().await.unwrap();
    let session = session(&group, outside, SECOND * 600).await;
    assert_eq!(session.ttl(), SECOND * 600);
    let lock = group.on(outside, async |_| session.lock("report").await).await.unwrap();
    let dead = group.leader().await;
    group.kill(dead).await;
    group.on(outside, async |client| client.get("key").await).await.unwrap();
    group.shutdown(1 - dead).await;
    group.restart(1 - dead).await.unwrap();
    group.run_for(SECOND * 35).await;
    let check = group.on(outside, async |client| {
        assert_eq!(client.anchor_status().await?.unwrap().lost, None);
        lock.run(client.txn().when(lock.held()).into_future()).await?
    });
    assert!(check.await.unwrap().succeeded);
}

#[tokio::test]
async fn silent_clients_do_not_delay_the_survivor_of_two_replicas() {
    let group = start(2, &MemoryAnchor::default()).await.unwrap();
    let silent = group.leader().await;
    let outside = group.add_client().await.unwrap();
    let survivor = group.addresses().remove(1 - silent);
    let connect = quorate::Client::builder().endpoints([survivor]).only_endpoints().plaintext();
    let _connected = group.on(outside, async |_| connect.connect().await).await.unwrap();
    group.pause(outside).await;
    group.pause(silent).await;
    let since = group.elapsed();
    group.on(1 - silent, async |client| client.get("key").await).await.unwrap();
    let waited = group.elapsed() - since;
    assert!(waited < SECOND * 8, "{waited:?}");
}

#[tokio::test]
async fn recipes_go_on_in_a_recovered_group_although_the_lost_one_was_ahead_of_it() {
    let anchor = MemoryAnchor::default();
    let group = start(3, &anchor).await.unwrap();
    let outside = group.add_client().await.unwrap();
    let app = group.app(0).await;
    let started = Arc::<Mutex<Vec<&str>>>::default();
    let spawn = group.on(0, async |_| {
        app.spawn_leader("relay", Arc::clone(&started), |started, lead| async move {
            started.lock().unwrap().push("leader");
            lead.stop_requested().await;
            Ok::<_, String>(())
        });
        app.spawn_shards("carts", 1, Arc::clone(&started), |started, shard| async move {
            started.lock().unwrap().push("shard");
            shard.stop_requested().await;
            Ok::<_, String>(())
        });
        let schedule = Schedule::every(SECOND * 2).unwrap();
        app.spawn_job("report", schedule, Arc::clone(&started), |started, _| async move {
            started.lock().unwrap().push("job");
            Ok::<_, String>(())
        });
        app.events().await
    });
    let mut events = spawn.await;
    let have_started =
        || ["leader", "shard", "job"].iter().all(|it| started.lock().unwrap().contains(it));
    let open = group.on(outside, async |client| {
        let registered = client.session(SECOND * 5).await?.register("api", &1).await?;
        client.put("limits/a", "1").await?;
        let mirror = client.map::<u32>("limits/").mirror().await?;
        Result::<_>::Ok((client.config("limits/a", 1).await?, mirror, registered))
    });
    let (config, mirror, _registered) = open.await.unwrap();
    group.run_until(have_started).await;

    group.isolate(0).await;
    group.run_for(SECOND * 3).await;
    anchor.set_fault(Some(AnchorFault::Away));
    group.on(1, async |client| client.unsaved().put("limits/a", "2").await).await.unwrap();
    group.run_until(|| *config.get() == 2).await;
    group.kill(1).await;
    group.kill(2).await;
    group.heal().await;
    anchor.set_fault(None);
    started.lock().unwrap().clear();
    group.run_until(have_started).await;
    group.run_until(|| *config.get() == 1 && mirror.get("a").unwrap() == Some(1.into())).await;
    let check = group.on(0, async |client| {
        while !matches!(events.recv().await.unwrap(), GroupEvent::WritesLost { .. }) {}
        while client.discover::<u32>("api").await.unwrap().snapshot().is_empty() {
            tokio::time::sleep(SECOND).await;
        }
    });
    check.await;
}

/// Kills two of three replicas, ends all faults, and gives `survivor` time to found a recovered
/// group.
async fn outlive(group: &Group, anchor: &MemoryAnchor, survivor: usize) {
    group.kill((survivor + 1) % 3).await;
    group.kill((survivor + 2) % 3).await;
    group.heal().await;
    anchor.set_fault(None);
    group.run_for(SECOND * 55).await;
}

#[tokio::test]
async fn an_uncommitted_write_of_a_deposed_leader_does_not_take_the_revision_of_a_lost_one() {
    let anchor = MemoryAnchor::default();
    let group = start(3, &anchor).await.unwrap();
    let outside = group.add_client().await.unwrap();
    let mirror = group.on(outside, async |it| it.map::<u32>("").mirror().await).await.unwrap();
    let mirrored = || mirror.get("limit").unwrap().map(|limit| *limit);
    group.run_for(SECOND * 5).await;
    // The recovered group would otherwise begin with a saved state of the next leader.
    anchor.set_fault(Some(AnchorFault::Away));
    let deposed = group.leader().await;
    let kept = group.on(deposed, async |it| it.unsaved().put("limit", "1").await).await.unwrap();
    group.isolate(deposed).await;
    let uncommitted =
        group.on(deposed, async |it| it.unsaved().put("limit", "2").timeout(SECOND * 3).await);
    assert!(uncommitted.await.unwrap_err().may_have_applied());
    let lost =
        group.on((deposed + 1) % 3, async |it| it.unsaved().put("limit", "3").await).await.unwrap();
    assert_eq!(lost, kept.next());
    group.run_until(|| mirrored() == Some(3)).await;

    outlive(&group, &anchor, deposed).await;
    assert_eq!(mirrored(), Some(1));
    let check = group.on(outside, async |client| {
        assert_eq!(client.anchor_status().await?.unwrap().lost.unwrap().after, kept);
        client.update_if("limit", lost, "4").await
    });
    assert_eq!(check.await.unwrap(), None);
}

#[tokio::test]
async fn without_an_anchor_such_a_write_is_kept_under_a_new_revision() {
    let group = Group::builder(3).start_service(serve).await.unwrap();
    group.run_for(SECOND * 3).await;
    let deposed = group.leader().await;
    let kept = group.on(deposed, async |it| it.put("kept", "").await).await.unwrap();
    group.isolate(deposed).await;
    let uncommitted = group.on(deposed, async |it| it.put("limit", "2").timeout(SECOND / 3).await);
    assert!(uncommitted.await.unwrap_err().may_have_applied());
    let lost = group.on((deposed + 1) % 3, async |it| it.put("limit", "3").await).await.unwrap();
    outlive(&group, &MemoryAnchor::default(), deposed).await;
    group.on(deposed, async |it| it.admin().refound().await).await.unwrap();
    group.run_for(SECOND * 15).await;
    let check = group.on(deposed, async |client| {
        assert_eq!(client.get("kept").await?.unwrap().mod_revision, kept);
        assert_eq!(client.get("limit").await?.unwrap().value, "2");
        client.update_if("limit", lost, "4").await
    });
    assert_eq!(check.await.unwrap(), None);
}

#[tokio::test]
async fn a_surviving_follower_keeps_the_last_unsaved_write() {
    let anchor = MemoryAnchor::default();
    let group = start(3, &anchor).await.unwrap();
    group.run_for(SECOND * 5).await;
    anchor.set_fault(Some(AnchorFault::Away));
    let leader = group.leader().await;
    group.on(leader, async |it| it.unsaved().put("unsaved", "").await).await.unwrap();
    group.run_for(SECOND / 4).await;
    let follower = (leader + 1) % 3;
    outlive(&group, &anchor, follower).await;
    assert!(group.on(follower, async |it| it.get("unsaved").await).await.unwrap().is_some());
}

/// A crash loses the latest commit index. Only the record then shows that the write is committed.
#[tokio::test]
async fn the_directory_of_a_killed_replica_replaces_a_missing_saved_state() {
    let anchor = MemoryAnchor::default();
    let group = start(3, &anchor).await.unwrap();
    group.run_for(SECOND * 5).await;
    let leader = group.leader().await;
    group.on(leader, async |it| it.put("saved", "").await).await.unwrap();
    for index in 0..3 {
        group.kill(index).await;
    }
    anchor.delete(Backup);
    group.restart(leader).await.unwrap();
    group.run_for(SECOND * 55).await;
    assert!(group.on(leader, async |it| it.get("saved").await).await.unwrap().is_some());
}

#[tokio::test]
async fn a_short_outage_of_the_store_costs_no_session_and_a_long_one_heals() {
    let anchor = MemoryAnchor::default();
    let group = start(3, &anchor).await.unwrap();
    let app = group.app(0).await;
    let session = session(&group, 0, SECOND * 5).await;
    let config = group.on(0, async |_| app.config("limit", 1).await).await.unwrap();
    group.on(0, async |_| config.set(&2).await).await.unwrap();
    group.run_for(SECOND * 6).await;
    let before = anchor.bytes_written();
    group.run_for(SECOND * 35).await;
    assert!(anchor.bytes_written() - before < 7 * 600, "an idle group writes only its record");

    anchor.set_fault(Some(AnchorFault::Away));
    // A new leader serves with the rest of the permit.
    group.restart(group.leader().await.max(1)).await.unwrap();
    group.run_for(SECOND * 18).await;
    assert!(group.on(0, async |_| session.is_alive()).await);
    assert!(alarms(&group).await.contains(&Alarm::AnchorFails));
    group.run_for(SECOND * 20).await;
    let check = group.on(0, async |client| {
        let error = client.put("key", "").await.unwrap_err();
        assert!(format!("{:#}", anyhow::Error::from(error)).contains("no permit"));
        assert!(!session.is_alive() && app.readiness().is_ok());
        assert_eq!(app.health().unwrap().problems, [Problem::NoPermit]);
        assert_eq!(*app.config("limit", 1).await.unwrap().get(), 2);
    });
    check.await;
    anchor.set_fault(Some(AnchorFault::LosesAnswers));
    group.on(0, async |client| client.saved(client.put("key", "").await?).await).await.unwrap();
    assert_eq!(group.on(0, async |it| it.anchor_status().await).await.unwrap().unwrap().lost, None);
}

#[tokio::test]
async fn a_slot_that_falls_into_an_outage_of_the_store_runs_once_after_it() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    group.set_clocks(std::time::UNIX_EPOCH + SECOND * (3_600_000 - 5)).await;
    let app = group.app(0).await;
    let attempts = Arc::<Mutex<Vec<u32>>>::default();
    let spawn = group.on(0, async |_| {
        let hourly = Schedule::every(SECOND * 3600).unwrap();
        app.spawn_job("report", hourly, Arc::clone(&attempts), |attempts, run| async move {
            attempts.lock().unwrap().push(run.attempt());
            Ok::<_, String>(())
        });
    });
    spawn.await;
    anchor.set_fault(Some(AnchorFault::Away));
    group.run_for(SECOND * 40).await;
    assert!(attempts.lock().unwrap().is_empty());
    anchor.set_fault(None);
    group.run_for(SECOND * 20).await;
    assert_eq!(*attempts.lock().unwrap(), [1]);
}

#[tokio::test]
#[should_panic(expected = "could not leave all data in its anchor")]
async fn the_last_shutdown_fails_if_the_store_is_away() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    anchor.set_fault(Some(AnchorFault::Away));
    group.shutdown(0).await;
}

#[tokio::test]
async fn an_anchor_that_cannot_be_used_ends_the_start_and_is_not_overwritten() {
    let anchor = MemoryAnchor::default();
    start(1, &anchor).await.unwrap().shutdown(0).await;
    let refuses = async |words| {
        let before = anchor.bytes_written();
        assert_refused(&start(1, &anchor).await.unwrap_err(), words);
        assert_eq!(anchor.bytes_written(), before);
    };
    let other = Group::builder(1).node(|it| it.group_name("mail")).anchor(anchor.clone());
    assert_refused(&other.start_service(serve).await.unwrap_err(), "an anchor of its own");
    anchor.put(Backup, "QANC");
    refuses("saved state is damaged").await;
    anchor.delete(Backup);
    refuses("quorate anchor accept-loss").await;
    anchor.put(Record, "");
    refuses("record is damaged").await;
    anchor.delete(Record);
    anchor.set_fault(Some(AnchorFault::Denies));
    refuses("denies access").await;
    anchor.set_fault(None);
    start(1, &anchor).await.unwrap();
}

#[tokio::test]
async fn wrong_options_of_an_anchor_are_named_without_its_password() {
    let address = ("QUORATE_ANCHOR", "postgres://ann:hunter2@host");
    let options = NodeOptions::from_vars("QUORATE", [address]).unwrap();
    assert!(!format!("{options:?}").contains("hunter2"));
    let without_adapters = serve(0, App::from_vars("test", [address]).unwrap()).await;
    assert_refused(&without_adapters.unwrap_err(), "quorate_anchors::open");
    for (variable, words) in [
        (("QUORATE_SOLO", "true"), "QUORATE_ANCHOR is set, but they exclude"),
        (("QUORATE_PERMIT", "1s"), "choose from 6s"),
        (("QUORATE_DURABLE_FOLDER", "true"), "so unset it"),
        (("QUORATE_ACCEPT_DATA_LOSS", "true"), "the anchor keeps the data"),
        (("QUORATE_ANCHOR", "'postgres://ann:hunter2@host"), "begins or ends with a quote"),
    ] {
        let start = async {
            let builder = App::from_vars("test", [address, variable])?;
            serve(0, builder.anchors(|_, _| Ok(Arc::new(MemoryAnchor::default())))).await
        };
        let error = start.await.unwrap_err();
        assert_refused(&error, words);
        assert!(!format!("{error:?}").contains("hunter2"));
    }
}

#[tokio::test]
async fn no_replica_that_has_had_data_founds_an_empty_group() {
    let anchor = MemoryAnchor::default();
    let errors = Arc::<Mutex<Vec<quorate::Error>>>::default();
    let noted = Arc::clone(&errors);
    let service = async move |index, builder| {
        let ended = serve(index, builder).await;
        noted.lock().unwrap().extend(ended.err());
        Ok(())
    };
    let group = Group::builder(3).anchor(anchor.clone()).start_service(service).await.unwrap();
    group.on(0, async |client| client.put("key", "").await).await.unwrap();
    group.run_for(SECOND * 10).await;
    for index in 0..3 {
        group.shutdown(index).await;
    }
    anchor.delete(Record);
    anchor.delete(Backup);
    // The files of the first two lack the writes after their shutdown.
    for index in 0..3 {
        group.restart(index).await.unwrap();
        group.run_for(SECOND * 10).await;
        assert_refused(&errors.lock().unwrap().pop().unwrap(), "`quorate anchor accept-loss`");
    }
    assert_eq!(anchor.get(Backup), None);
}
