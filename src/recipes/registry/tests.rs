//! Tests of service discovery.

use super::Registration;
use crate::client::fake::{Fake, Fault, Kind};
use crate::client::fixtures::group_with_client;
use crate::client::{Client, Session};
use crate::error::{ErrorKind, Reason};
use crate::recipes::Mirror;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(10);

async fn session(client: &Client) -> Session {
    client.session(TTL).await.unwrap()
}

fn shown(mirror: &Mirror<String>) -> Vec<String> {
    mirror.snapshot().values().map(|it| (**it).clone()).collect()
}

async fn register(session: &Session, address: &str) -> Registration {
    session.register("billing", &address.to_owned()).await.unwrap()
}

/// A new group in which the instance `a` is registered, on a session of the client that `connect` creates.
async fn one_instance(connect: fn(&Fake) -> Client) -> (Fake, Session, Registration) {
    let fake = Fake::new();
    let session = session(&connect(&fake)).await;
    let registration = register(&session, "a").await;
    (fake, session, registration)
}

#[tokio::test(start_paused = true)]
async fn discover_reflects_the_registration_update_and_removal_of_instances() {
    let (fake, client) = group_with_client();
    let (first, second) = (session(&client).await, session(&client).await);
    let mut found = client.discover::<String>("billing").await.unwrap();
    let one = register(&first, "a").await;
    found.changed().await.unwrap();
    let two = register(&second, "b").await;
    found.changed().await.unwrap();
    assert_eq!(shown(&found), ["a", "b"]);
    assert_eq!(found.get(two.id()).unwrap().as_deref().map(String::as_str), Some("b"));
    assert!(client.discover::<String>("bill").await.unwrap().snapshot().is_empty());
    one.update(&"c".to_owned()).await.unwrap();
    found.changed().await.unwrap();
    assert_eq!(shown(&found), ["c", "b"]);
    one.leave().await.unwrap();
    assert_eq!(fake.keys().len(), 1, "when it returns the key is gone");
    found.changed().await.unwrap();
    drop(two);
    found.changed().await.unwrap();
    assert!(shown(&found).is_empty());
    // An instance is removed when its lease expires, and a later `update` does not recreate its key.
    let three = register(&first, "d").await;
    found.changed().await.unwrap();
    fake.expire(first.lease_id());
    found.changed().await.unwrap();
    let late = three.update(&"e".to_owned()).await.unwrap_err();
    assert_eq!(*late.reason(), Reason::SessionLost);
    let dead = first.register("billing", &"f".to_owned()).await.unwrap_err();
    assert_eq!(dead.kind(), ErrorKind::NotFound);
    assert!(fake.keys().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_registration_that_is_dropped_before_it_completes_leaves_no_key() {
    let (fake, client) = group_with_client();
    let session = session(&client).await;
    fake.next(Kind::Propose, Fault::DelayAnswer(Duration::from_secs(1)));
    let instance = "a".to_owned();
    let registering = session.register("billing", &instance);
    assert!(tokio::time::timeout(Duration::from_millis(500), registering).await.is_err());
    tokio::time::sleep(Duration::from_secs(30)).await;
    fake.settle().await;
    assert!(fake.keys().is_empty(), "{:?}", fake.keys());
}

#[tokio::test(start_paused = true)]
async fn after_its_lease_expires_an_instance_is_registered_again_with_its_latest_value() {
    let (fake, session, registration) = one_instance(Fake::client).await;
    let id = registration.id().to_owned();
    registration.update(&"b".to_owned()).await.unwrap();
    let mut found = session.client().discover::<String>("billing").await.unwrap();
    for content in ["b", "c"] {
        let holder = registration.entry.state().holder.clone();
        fake.expire(holder.lease_id());
        found.changed().await.unwrap();
        assert!(shown(&found).is_empty());
        holder.lost().await;
        found.changed().await.unwrap();
        assert_eq!(found.get(&id).unwrap().as_deref().map(String::as_str), Some(content));
        assert!(!session.is_alive(), "a lost session stays lost");
        registration.update(&"c".to_owned()).await.unwrap();
        found.changed().await.unwrap();
        assert_eq!(shown(&found), ["c"]);
    }
    let keys = fake.keys();
    assert!(keys.len() == 1 && keys[0].ends_with(&id), "{keys:?}");
    assert!(registration.ended().is_none());
    // An update fails while the instance is not registered, but its description is used when the instance is registered
    // again.
    let holder = registration.entry.state().holder.clone();
    fake.expire(holder.lease_id());
    let late = registration.update(&"d".to_owned()).await.unwrap_err();
    assert_eq!(*late.reason(), Reason::SessionLost);
    sleep(TTL).await;
    assert_eq!(shown(&found), ["d"]);
    registration.leave().await.unwrap();
    assert!(fake.keys().is_empty());
    sleep(TTL * 3).await;
    assert!(fake.keys().is_empty());
}

/// The client cannot renew its lease, and treats its session as lost. The lease still exists in the group, because each
/// change of the Raft leader restarts its time to live.
#[tokio::test(start_paused = true)]
async fn an_instance_stays_listed_while_it_moves_from_a_lost_session_to_a_new_lease() {
    let (fake, session, registration) = one_instance(Fake::client).await;
    let found = session.client().discover::<String>("billing").await.unwrap();
    fake.cut_off(session.lease_id());
    let mut old = 0;
    while session.is_alive() || old < 20 {
        fake.change_leader();
        sleep(Duration::from_millis(500)).await;
        assert_eq!(shown(&found), ["a"], "it is there once, all the time");
        old += usize::from(!session.is_alive());
    }
    fake.expire(session.lease_id());
    sleep(TTL * 3).await;
    assert_eq!(shown(&found), ["a"]);
    drop(registration);
    sleep(Duration::from_secs(1)).await;
    assert!(fake.keys().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_registration_backs_off_during_a_long_outage_and_registers_again_afterwards() {
    let (fake, session, registration) = one_instance(Fake::client).await;
    fake.down();
    session.lost().await;
    let calls = fake.count(Kind::Propose);
    sleep(Duration::from_secs(600)).await;
    let calls = fake.count(Kind::Propose) - calls;
    assert!(calls < 3000, "{calls} calls in 600 s");
    fake.outage(None);
    sleep(TTL).await;
    assert_eq!(fake.keys().len(), 1);
    assert!(registration.ended().is_none());
}

#[tokio::test(start_paused = true)]
async fn ending_a_registration_while_it_registers_again_leaves_no_key() {
    // Registering again takes two calls: the grant of a new lease, and the write of the key. The test answers the first
    // `answered` calls at once, and delays the next call.
    for answered in [0, 1] {
        for way in ["drop", "leave", "close"] {
            let (fake, session, registration) = one_instance(Fake::client).await;
            fake.expire(session.lease_id());
            for _ in 0..answered {
                fake.next(Kind::Propose, Fault::DelayAnswer(Duration::ZERO));
            }
            fake.next(Kind::Propose, Fault::Delay(Duration::from_secs(1)));
            session.lost().await;
            sleep(Duration::from_millis(500)).await;
            assert!(fake.keys().is_empty(), "{way}: it is under way");
            match way {
                "drop" => drop(registration),
                "leave" => registration.leave().await.unwrap(),
                _ => {
                    session.clone().close().await.unwrap();
                    assert_eq!(registration.ended().unwrap().kind(), ErrorKind::LeaseExpired);
                }
            }
            sleep(TTL * 3).await;
            assert!(fake.keys().is_empty(), "{way}: {:?}", fake.keys());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn closing_the_first_session_removes_an_instance_that_was_registered_again() {
    let (fake, session, registration) = one_instance(Fake::client).await;
    fake.expire(session.lease_id());
    session.lost().await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(fake.keys().len(), 1);
    session.close().await.unwrap();
    assert!(fake.keys().is_empty(), "when it returns the key is gone");
    sleep(TTL * 3).await;
    assert!(fake.keys().is_empty());
    assert!(registration.ended().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_permanent_refusal_of_the_new_lease_ends_a_registration_and_is_reported() {
    let (fake, session, registration) = one_instance(Fake::client).await;
    fake.expire(session.lease_id());
    let floor = TTL * 2;
    fake.next(Kind::Propose, Fault::RefuseEach(Reason::TtlTooSmall { floor }));
    session.lost().await;
    let ended = async {
        while registration.ended().is_none() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TTL, ended).await.unwrap();
    assert_eq!(*registration.ended().unwrap().reason(), Reason::TtlTooSmall { floor });
}

#[tokio::test(start_paused = true)]
async fn an_instance_is_registered_again_after_a_member_has_refused_its_key() {
    let (fake, session, registration) = one_instance(Fake::remote_client).await;
    fake.expire(session.lease_id());
    // The new lease is granted. The key is written, but the answer is lost and the retry is refused.
    fake.next(Kind::Propose, Fault::Delay(Duration::ZERO));
    fake.next(Kind::Propose, Fault::LoseAnswer);
    fake.next(Kind::Propose, Fault::RefuseEach(Reason::DiskFailed { detail: String::new() }));
    sleep(TTL * 3).await;
    assert!(registration.ended().is_none());
    assert_eq!(fake.world().keys.values().next().unwrap().version, 2, "the key was never deleted");
}

#[tokio::test(start_paused = true)]
async fn a_registration_ends_when_another_group_answers_at_the_endpoints() {
    let (fake, _session, registration) = one_instance(Fake::remote_client).await;
    fake.outage(Some(Reason::GroupMismatch));
    sleep(TTL * 3).await;
    assert_eq!(registration.ended().map(|error| error.kind()), Some(ErrorKind::WrongGroup));
}

#[test]
fn a_registration_ends_when_the_runtime_of_its_client_is_dropped() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let registration = runtime.block_on(async { one_instance(Fake::remote_client).await.2 });
    assert!(registration.ended().is_none());
    drop(runtime);
    assert_eq!(registration.ended().expect("nothing registers it again").kind(), ErrorKind::Closed);
}

/// All instances register on one session. After that session is lost, each registration opens a session of its own.
/// Closing the original session must still remove them all.
#[tokio::test(start_paused = true)]
async fn a_thousand_instances_survive_a_lost_session_and_are_removed_when_it_is_closed() {
    const INSTANCES: usize = 1000;
    let (fake, client) = group_with_client();
    let session = session(&client).await;
    let mut registrations = Vec::new();
    for _ in 0..INSTANCES {
        registrations.push(register(&session, "a").await);
    }
    for _ in 0..2 {
        let holders = registrations.iter().map(|it| it.entry.state().holder.lease_id());
        let holders: std::collections::BTreeSet<_> = holders.collect();
        holders.into_iter().for_each(|lease| fake.expire(lease));
        sleep(TTL).await;
        assert_eq!(fake.keys().len(), INSTANCES);
    }
    session.close().await.unwrap();
    assert!(fake.keys().is_empty());
}

/// A new group in which the instance `a` serves, and the sender of its health signal.
async fn instance_with_health() -> (Fake, watch::Sender<bool>, Registration) {
    let fake = Fake::new();
    let (health, signal) = watch::channel(true);
    let session = session(&fake.remote_client()).await;
    let registration = session.register_with_health("billing", &"a", signal).await.unwrap();
    (fake, health, registration)
}

/// The kind in each key.
fn places(fake: &Fake) -> Vec<String> {
    fake.keys().iter().map(|key| key.split('/').nth(1).unwrap().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn the_last_health_arrives_although_a_move_is_refused_delayed_or_not_answered() {
    let failed = || Fault::RefuseEach(Reason::DiskFailed { detail: String::new() });
    for last in [true, false] {
        for faults in [
            vec![Fault::LoseAnswer],
            vec![Fault::LoseAnswer, failed()],
            vec![Fault::Refuse(Reason::DeadlinePassed { waited: TTL })],
            vec![Fault::Delay(TTL * 2)],
            vec![Fault::DelayAnswer(TTL * 2)],
            vec![Fault::RefuseEach(Reason::NoSpace); 3],
        ] {
            let (fake, health, registration) = instance_with_health().await;
            faults.iter().for_each(|fault| fake.next(Kind::Propose, fault.clone()));
            health.send_replace(false);
            sleep(Duration::from_millis(1)).await;
            health.send_replace(last);
            for _ in 0..600 {
                sleep(Duration::from_millis(100)).await;
                assert_eq!(fake.keys().len(), 1, "{faults:?}");
            }
            assert_eq!(
                places(&fake),
                [if last { "service" } else { "service-down" }],
                "{faults:?}"
            );
            assert!(registration.ended().is_none());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ending_a_registration_while_a_move_is_unanswered_leaves_no_key() {
    let second = Duration::from_secs(1);
    for fault in [Fault::Delay(second), Fault::DelayAnswer(second)] {
        for leaves in [true, false] {
            let (fake, health, registration) = instance_with_health().await;
            let session = registration.session().clone();
            fake.next(Kind::Propose, fault.clone());
            health.send_replace(false);
            sleep(second / 2).await;
            match leaves {
                true => registration.leave().await.unwrap(),
                false => drop(registration),
            }
            sleep(TTL).await;
            assert!(session.is_alive() && fake.keys().is_empty(), "{fault:?}: {:?}", fake.keys());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_stops_serving_while_its_lost_lease_still_exists_is_never_in_both_places()
{
    let (fake, health, registration) = instance_with_health().await;
    // The move is still unanswered when the session is lost.
    fake.cut_off(registration.session().lease_id());
    sleep(TTL * 8 / 10).await;
    fake.next(Kind::Propose, Fault::Hang);
    health.send_replace(false);
    for _ in 0..40 {
        fake.change_leader();
        sleep(Duration::from_millis(500)).await;
        assert_eq!(fake.keys().len(), 1);
    }
    assert!(!registration.session().is_alive());
    fake.expire(registration.session().lease_id());
    assert_eq!(places(&fake), ["service-down"]);
}
