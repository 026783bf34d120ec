//! `App` in a service that has its own `main`, settings, shutdown and metrics.

use crate::kit::{assert_refused, warnings};
use futures::FutureExt;
use quorate::testing::{self, Group, MemoryAnchor};
use quorate::{App, AppBuilder, Client, ErrorKind, NodeOptions, Result};
use quorate_test_kit::{ChildProcess, Signal, free_address, needs, until};
use std::future::pending;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

fn solo(dir: &Path) -> NodeOptions {
    let mut options = NodeOptions::default();
    options.solo = true;
    options.data_dir = Some(dir.into());
    options
}

async fn idle(_: usize, builder: AppBuilder) -> Result<()> {
    let app = builder.start().await?;
    app.stopping().await;
    app.shutdown().await
}

#[tokio::test]
async fn locks_work_through_a_long_drain_and_end_with_the_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let builder = App::from_options("test", solo(dir.path())).unwrap();
        let app = builder.stop_within(SECOND / 100).start().await.unwrap();
        app.ready().await.unwrap();
        app.stop();
        sleep(SECOND / 5).await;
        let first_lock = app.lock("customer").await.unwrap();
        assert!(first_lock.is_held() && app.readiness().is_err() && app.liveness().is_ok());
        tokio::try_join!(app.shutdown(), app.shutdown()).unwrap();
        assert!(!first_lock.is_held());
        assert_eq!(app.lock("customer").await.unwrap_err().kind(), ErrorKind::Closed);
    }
}

#[tokio::test]
async fn a_stop_before_the_connection_leaves_the_drain_its_locks_or_the_failure() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_address();
    let node = quorate::Node::builder(dir.path()).listen(&address).solo().await.unwrap();
    node.ready().await.unwrap();
    let stopped_at_once = async |endpoint: &str| {
        let app = App::from_client(Client::builder().endpoints([endpoint])).start().await.unwrap();
        app.stop();
        app
    };
    let app = stopped_at_once(&address).await;
    app.lock("customer").await.unwrap().release().await.unwrap();
    app.shutdown().await.unwrap();

    let app = stopped_at_once("127.0.0.1:0").await;
    until("the liveness probe fails", || app.liveness().is_err()).await;
    assert!(app.shutdown().await.unwrap_err().to_string().contains("has port 0"));
}

#[tokio::test]
async fn a_failure_after_the_start_reaches_both_probes_and_the_shutdown() {
    let app = testing::app().await.unwrap();
    app.spawn_shards("carts", 0, (), |(), _| pending::<Result<()>>());
    app.stopping().await;
    assert!(app.readiness().is_err() && app.liveness().is_err());
    assert_refused(&app.shutdown().await.unwrap_err(), "the count is 0");
}

#[tokio::test]
async fn work_that_is_not_send_leads_through_a_kill_and_ends_before_a_hand_over() {
    let log = Arc::<Mutex<Vec<(usize, &str)>>>::default();
    let shared = Arc::clone(&log);
    let service = async move |index, builder: AppBuilder| {
        let app = builder.start().await?;
        let log = Rc::new(shared);
        while let Ok(lead) = app.campaign("relay").await {
            assert!(app.leadership("relay").is_some());
            log.lock().unwrap().push((index, "begins"));
            lead.stop_requested().then(|()| sleep(SECOND)).await;
            log.lock().unwrap().push((index, "ends"));
        }
        app.shutdown().await
    };
    let group = Group::builder(4).start_service(service).await.unwrap();
    let line = async |index: usize| {
        group.run_until(|| log.lock().unwrap().len() > index).await;
        log.lock().unwrap()[index]
    };
    let first = line(0).await.0;
    group.shutdown(first).await;
    assert_eq!(line(1).await, (first, "ends"));
    group.run_for(10 * SECOND).await;
    group.kill(line(2).await.0).await;
    assert_eq!(line(3).await.1, "begins");
}

#[tokio::test]
async fn an_anchor_a_secret_and_a_client_are_set_with_types() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = solo(dir.path()).with_anchor(MemoryAnchor::default());
    assert_refused(&App::from_options("test", options.clone()).unwrap_err(), "`anchor` is set");
    assert_refused(&App::from_options("test", Default::default()).unwrap_err(), "Set `solo`");

    let secret = "5f1c9e0b7a3d48621fe0c4b8d97a35e2";
    let address = free_address();
    options.solo = false;
    options.listen = Some(address.clone());
    options.secret = Some(secret.into());
    options.permit = Some(6 * SECOND);
    // With `run`, this replica would give up before it can found its group.
    options.patience = Some(4 * SECOND);
    let replica = App::from_options("test", options).unwrap().start().await.unwrap();
    let _lock = replica.lock("customer").await.unwrap();
    assert!(replica.client().metrics().contains("quorate_has_leader{group=\"test\",member="));

    let client = Client::builder().endpoints([address]).tls(quorate::Tls::secret(secret));
    let remote = App::from_client(client).start().await.unwrap();
    assert!(remote.try_lock("customer").await.unwrap().is_none());
    drop(remote.lock("other").await.unwrap());
    drop(remote.client().session(5 * SECOND).await.unwrap().lock("other").await.unwrap());
    assert!(remote.client().metrics().contains("\nquorate_lock_wait_seconds_count 2\n"));
    remote.shutdown().await.unwrap();
    replica.shutdown().await.unwrap();
}

#[tokio::test]
async fn variables_override_the_times_of_the_program() {
    let dir = tempfile::tempdir().unwrap();
    let with = |time_to_live| {
        App::from_vars(
            "test",
            [
                ("QUORATE_SOLO", "true"),
                ("QUORATE_DATA_DIR", dir.path().to_str().unwrap()),
                ("QUORATE_TIME_TO_LIVE", time_to_live),
                ("QUORATE_STOP_WITHIN", "10ms"),
            ],
        )
    };
    for wrong in ["9", "0s", "never"] {
        assert_refused(&with(wrong).unwrap_err(), "QUORATE_TIME_TO_LIVE");
    }
    let builder = with(" 9S\r").unwrap().time_to_live(20 * SECOND).stop_within(3600 * SECOND);
    let app = builder.start().await.unwrap();
    assert_eq!(app.session().await.unwrap().ttl(), 9 * SECOND);
    let _kept = app.campaign("relay").await.unwrap();
    timeout(60 * SECOND, app.shutdown()).await.unwrap().unwrap();
}

#[needs(promtool)]
#[tokio::test]
async fn each_service_has_its_own_metrics_as_text_without_a_recorder() {
    let (app, other) = tokio::try_join!(testing::app(), testing::app()).unwrap();
    let _lead = app.campaign("a \"b\"\\\n").await.unwrap();
    drop(app.lock("customer").await.unwrap());
    let text = app.client().metrics();
    for line in [
        r#"quorate_election_leading{election="a \"b\"\\\n"} 1"#,
        r#"quorate_lock_held_seconds_bucket{le="+Inf"} 1"#,
        "quorate_sessions_lost_total 0",
        "# TYPE quorate_has_leader gauge",
    ] {
        assert_eq!(text.lines().filter(|it| *it == line).count(), 1, "{line} in {text}");
    }
    assert!(!other.client().metrics().contains("quorate_election_leading"));

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let mut promtool = Command::new("promtool");
    let checked = promtool.args(["check", "metrics"]).stdin(file.reopen().unwrap()).output();
    assert!(checked.as_ref().is_ok_and(|output| output.status.success()), "{checked:?}");
}

#[tokio::test]
async fn no_attempt_without_waiting_fails_against_an_own_dropped_guard() {
    let app = testing::app().await.unwrap();
    let session = app.client().namespace("shop/").session(60 * SECOND).await.unwrap();
    for _ in 0..30 {
        drop(app.try_lock("a").await.unwrap().unwrap());
    }
    for _ in 0..30 {
        drop(session.rw_lock("a").try_write().await.unwrap().unwrap());
        drop(session.rw_lock("a").try_read().await.unwrap().unwrap());
    }
    for _ in 0..30 {
        drop(session.semaphore("a", 1).try_acquire().await.unwrap().unwrap());
    }
    for _ in 0..30 {
        drop(session.election("a").try_campaign("me").await.unwrap().unwrap());
    }
    for _ in 0..30 {
        drop(session.try_worker_id("a", 1).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn a_lock_that_times_out_costs_a_few_log_entries_and_leaves_no_key() {
    let group = Group::builder(3).start_service(idle).await.unwrap();
    group.run_for(5 * SECOND).await;
    let leader = group.leader().await;
    let own = (leader + 1) % 3;
    let app = group.app(own).await;
    group.on(own, async |_| app.lock("first").await?.release().await).await.unwrap();
    let applied = async || group.on(own, async |_| app.status()?.applied_index).await.unwrap();
    let before = applied().await;
    group.pause(leader).await;
    let handlers = (0..100).map(|it| timeout(SECOND / 3, app.lock(format!("customer/{it}"))));
    let late = group.on(own, async |_| futures::future::join_all(handlers).await).await;
    assert!(late.iter().all(|it| it.is_err()));
    group.resume(leader).await;
    group.run_for(10 * SECOND).await;
    let keys = quorate::KeyRange::prefix("quorate/lock/");
    assert_eq!(group.on(own, async |it| it.range(keys).await).await.unwrap().entries, []);
    group.run_for(90 * SECOND).await;
    let entries = applied().await - before;
    assert!(entries < 500, "{entries}");
}

#[tokio::test]
async fn an_early_return_a_repeated_name_and_a_wildcard_address_are_warned_of() {
    warnings("");
    let dir = tempfile::tempdir().unwrap();
    let builder = App::from_options("test", solo(dir.path())).unwrap().address("0.0.0.0:8093");
    let running = builder.run(async |app| {
        (0..3).for_each(|_| app.spawn_leader("slips", (), |(), _| pending::<Result<()>>()));
        Ok(())
    });
    running.await.unwrap();
    let [twice, early] = &warnings("slips")[..] else { panic!("{:?}", warnings("slips")) };
    assert!(twice.contains("use two names") && early.contains("await `App::stopping`"));
    assert_eq!(warnings("0.0.0.0:8093").len(), 1);
}

/// The test starts itself again, because a handler of signals would stay in the process.
#[tokio::test]
async fn a_second_ctrl_c_ends_the_wait_of_a_shutdown() {
    if let Some(dir) = std::env::var_os("INTERRUPTED_IN") {
        let builder = App::from_options("test", solo(dir.as_ref())).unwrap();
        let running = builder.stop_on_signals().stop_within(3600 * SECOND).run(async |app| {
            eprintln!("it serves");
            app.stopping().then(|()| sleep(SECOND)).await;
            eprintln!("it drains");
            pending::<Result<()>>().await
        });
        return assert!(running.await.unwrap_err().to_string().contains("second Ctrl-C"));
    }
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["a_second_ctrl_c", "--nocapture"]).env("INTERRUPTED_IN", dir.path().join("data"));
    let mut child = ChildProcess::with_log(&mut command, &dir.path().join("log"));
    for line in ["it serves", "it drains"] {
        until(line, || child.log().contains(line)).await;
        child.signal(Signal::INT);
    }
    assert!(child.ended().await.success(), "{}", child.log());
}
