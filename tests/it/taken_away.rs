//! An operator takes away what a recipe relies on, in a real group. The sessions live for an hour, so that no renewal and
//! no expiry helps. `src/client/session/key_watch/tests.rs` checks the times.

use crate::kit::PATIENCE;
use crate::kit::group::Nodes;
use quorate::{Client, KeyRange, Reason};
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_forced_out_stops_before_the_next_one_begins() {
    struct Working<'a>(&'a Mutex<Vec<String>>, &'a str);
    impl Drop for Working<'_> {
        fn drop(&mut self) {
            self.0.lock().unwrap().push(format!("{} stops", self.1));
        }
    }
    let group = Nodes::start_steady(3).await;
    let (operator, log) = (group.client(0), Mutex::new(Vec::new()));
    let remote = Client::connect(group.addresses.clone()).await.unwrap().namespace("team/");
    let a = remote.session(TTL).await.unwrap();
    let b = group.client(1).namespace("team/").session(TTL).await.unwrap();
    let lead = async |session: &quorate::Session, name: &str| {
        let election = session.election("scheduler");
        let work = election.run_as_leader(name, async |_| {
            log.lock().unwrap().push(format!("{name} begins"));
            let _working = Working(&log, name);
            pending::<quorate::Result<()>>().await
        });
        work.await
    };
    let logged = async |lines: usize| {
        crate::kit::until("the log grows", || (log.lock().unwrap().len() == lines).then_some(()))
            .await;
    };
    let second = async {
        logged(1).await;
        lead(&b, "b").await
    };
    let operating = async {
        while operator.range(KeyRange::prefix("team/")).await.unwrap().count < 2 {
            sleep(Duration::from_millis(5)).await;
        }
        operator.force_out(a.lease_id()).await.unwrap();
        logged(3).await;
        assert_eq!(*log.lock().unwrap(), ["a begins", "a stops", "b begins"]);
        let gone = operator.force_out(a.lease_id()).await.unwrap_err();
        assert_eq!(*gone.reason(), Reason::LeaseNotFound { lease: a.lease_id() });
    };
    tokio::select! {
        ended = lead(&a, "a") => panic!("{ended:?}"),
        ended = second => panic!("{ended:?}"),
        done = timeout(PATIENCE, operating) => done.expect("the holder stops"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forcing_out_a_session_with_many_locks_removes_all_its_keys_and_its_lease() {
    let group = Nodes::start_steady(1).await;
    let (operator, session) = (group.client(0), group.client(0).session(TTL).await.unwrap());
    let locks = (0..300).map(|number| session.lock(number.to_string()));
    let locks = futures::future::try_join_all(locks).await.unwrap();
    let holder = async {
        session.lost().await;
        drop(locks);
    };
    let both = async { tokio::join!(holder, operator.force_out(session.lease_id())).1 };
    timeout(PATIENCE, both).await.expect("the holder stops").unwrap();
    assert_eq!(operator.range(KeyRange::all()).await.unwrap().count, 0);
    assert_eq!(operator.lease_list().await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_and_a_registration_notice_a_revoked_lease_before_the_next_renewal() {
    let group = Nodes::start_steady(3).await;
    let session =
        Client::connect(group.addresses.clone()).await.unwrap().session(TTL).await.unwrap();
    let lock = session.lock("l").await.unwrap();
    let registration = session.register("billing", &"instance").await.unwrap();
    let operator = group.client(0);
    let mut instances =
        operator.watch(KeyRange::prefix("quorate/service/")).puts_only().await.unwrap();
    operator.lease_revoke(session.lease_id()).await.unwrap();
    let noticed = async { tokio::join!(lock.lost(), session.lost(), instances.recv()).2 };
    let again = timeout(PATIENCE, noticed).await.expect("all have noticed").unwrap();
    assert!(again.events[0].key().ends_with(registration.id().as_bytes()));
}
