//! Services of `App`: as replicas of a test group, and alone with real threads.

use futures::FutureExt;
use quorate::recipes::{Config, Leadership, Schedule};
use quorate::testing::Group;
use quorate::{App, AppBuilder, ErrorKind, Owner, Result};
use quorate_test_kit::{free_address, until};
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// What all processes of a test share.
#[derive(Default)]
struct Database {
    is_down: AtomicBool,
    tokens: Mutex<Vec<i64>>,
    limit: Mutex<Option<Config<u32>>>,
}

impl Database {
    async fn relay(self: Arc<Self>, lead: Arc<Leadership>) -> anyhow::Result<()> {
        while !lead.is_stop_requested() {
            anyhow::ensure!(!self.is_down.load(Ordering::Relaxed), "the database is down");
            self.tokens.lock().unwrap().push(lead.token().try_into()?);
            sleep(SECOND / 10).await;
        }
        Ok(())
    }

    async fn serve(self: Arc<Self>, builder: AppBuilder) -> Result<()> {
        let main = async |app: App| {
            let limit = app.config("limit", 1).await?;
            *self.limit.lock().unwrap() = Some(limit);
            app.spawn_leader("relay", Arc::clone(&self), Self::relay);
            app.spawn_shards("carts", 6, (), |(), shard| async move {
                shard.stop_requested().await;
                Ok::<_, String>(())
            });
            app.stopping().await;
            std::io::Result::Ok(())
        };
        builder.stop_on_signals().run(main).await
    }

    async fn is_written(&self, group: &Group) {
        let before = self.tokens.lock().unwrap().len();
        group.run_until(|| self.tokens.lock().unwrap().len() > before).await;
        assert!(self.tokens.lock().unwrap().is_sorted());
    }
}

async fn start(count: usize) -> (Group, Arc<Database>) {
    let database = Arc::<Database>::default();
    let shared = Arc::clone(&database);
    let group = Group::builder(count).start_service(async move |_, it| shared.serve(it).await);
    let group = group.await.unwrap();
    database.is_written(&group).await;
    group.on(0, async |client| client.put("limit", "250").await).await.unwrap();
    (group, database)
}

fn alone(dir: &Path) -> AppBuilder {
    let variables = [("QUORATE_SOLO", " True\r"), ("QUORATE_DATA_DIR", dir.to_str().unwrap())];
    App::from_vars("test", variables).unwrap()
}

#[tokio::test]
async fn work_that_fails_everywhere_and_a_rolling_update_lose_no_setting() {
    let (group, database) = start(3).await;
    database.is_down.store(true, Ordering::Relaxed);
    group.run_for(3 * SECOND).await;
    database.is_down.store(false, Ordering::Relaxed);
    database.is_written(&group).await;

    let shared = Arc::clone(&database);
    let new = group.rolling_update(async move |_, it| shared.serve(it).await).await.unwrap();
    assert_eq!(new, [3, 4, 5]);
    database.is_written(&group).await;
    assert!(new.contains(&group.leader().await));
    assert_eq!(*database.limit.lock().unwrap().take().unwrap().get(), 250);
}

#[tokio::test]
async fn a_release_that_fails_with_a_vote_leaves_the_only_old_replica_working() {
    let (group, database) = start(1).await;
    let main = async |app: App| {
        until("a vote", || app.status().is_some_and(|it| it.voters.len() == 2)).await;
        Err("wrong password")
    };
    let error = group.rolling_update(async move |_, it| it.run(main).await).await.unwrap_err();
    assert_eq!(error.to_string(), "wrong password");
    group.run_for(10 * SECOND).await;
    database.is_written(&group).await;
}

#[tokio::test]
async fn a_lock_waits_through_an_outage_and_gets_a_new_session() {
    let (group, _) = start(3).await;
    let app = group.app(0).await;
    let first = group.on(0, async |_| app.lock("customer").await).await.unwrap();
    group.isolate(0).await;
    let outage = group.run_for(20 * SECOND).then(|()| group.heal());
    let (second, ()) = tokio::join!(group.on(0, async |_| app.lock("customer").await), outage);
    assert!(second.unwrap().token() > first.token());
}

#[tokio::test]
async fn in_an_outage_a_configuration_opens_with_the_value_or_the_default_of_the_copy() {
    let (group, database) = start(3).await;
    group.run_for(10 * SECOND).await;
    group.kill(1).await;
    group.kill(2).await;
    database.limit.lock().unwrap().take();
    group.restart(0).await.unwrap();
    group.run_until(|| database.limit.lock().unwrap().is_some()).await;
    let limit = database.limit.lock().unwrap().take().unwrap();
    assert!(*limit.get() == 250 && limit.is_stale());

    let app = group.app(0).await;
    let other = group.on(0, async |_| app.config("other", 7).await).await.unwrap();
    let doubled = group.on(0, async |_| other.map(|it| anyhow::Ok(it * 2)).await).await.unwrap();
    assert!(*other.get() == 7 && other.is_stale() && doubled.is_stale());

    group.restart(1).await.unwrap();
    group.run_until(|| !limit.is_stale() && !doubled.is_stale()).await;
    group.on(1, async |client| client.put("other", "8").await).await.unwrap();
    group.run_until(|| *doubled.get() == 16).await;
}

#[tokio::test]
async fn all_processes_name_the_same_leader_and_owner_also_after_a_hand_over() {
    fn address<T>(app: &App, owner: Result<Owner<T>>) -> String {
        match owner.unwrap() {
            Owner::Here(_) => app.address().to_owned(),
            Owner::At(address) => address,
        }
    }
    let (group, _) = start(3).await;
    let mut running = vec![0, 1, 2];
    while running.len() > 1 {
        let mut named = Vec::new();
        for &index in &running {
            let app = group.app(index).await;
            let find = async |_| {
                let leader = address(&app, app.find_leader("relay").await);
                let owner = address(&app, app.find_shard("carts", "17").await);
                assert_eq!(app.leadership("relay").is_some(), leader == app.address());
                assert_eq!(app.shard("carts", "17").is_some(), owner == app.address());
                (leader, owner)
            };
            named.push(group.on(index, find).await);
        }
        named.dedup();
        let [(leader, _)] = &named[..] else { panic!("{named:?}") };
        let at = running.iter().position(|it| *leader == format!("process-{it}")).unwrap();
        group.shutdown(running.remove(at)).await;
    }
    let app = group.app(running[0]).await;
    let error = group.on(running[0], async |_| app.find_leader("relai").await).await.unwrap_err();
    assert!(error.to_string().contains("check the name"), "{error}");
}

#[tokio::test]
async fn a_job_and_shards_go_to_another_process_if_they_panic_in_one() {
    let runs = Arc::<Mutex<Vec<usize>>>::default();
    let shared = Arc::clone(&runs);
    let service = async move |index: usize, builder: AppBuilder| {
        let main = async |app: App| {
            app.spawn_job("job", Schedule::every(2 * SECOND)?, shared, move |runs, _| async move {
                runs.lock().unwrap().push(index);
                assert_eq!(index, 2, "a panic that the test expects");
                anyhow::Ok(())
            });
            app.spawn_shards("carts", 3, index, async |index, shard| {
                assert_eq!(index, 2, "a panic that the test expects");
                shard.stop_requested().map(anyhow::Ok).await
            });
            app.stopping().map(anyhow::Ok).await
        };
        builder.run(main).await
    };
    let group = Group::builder(3).start_service(service).await.unwrap();
    group.run_until(|| runs.lock().unwrap().len() >= 8).await;
    assert!(runs.lock().unwrap().iter().filter(|it| **it != 2).count() <= 2);
    let app = group.app(2).await;
    let has_all = || (0..20u8).all(|key| app.shard("carts", [key]).is_some());
    group.on(2, async |_| until("all shards", has_all).await).await;
}

#[tokio::test]
async fn each_end_drains_the_work_and_releases_the_directory_and_the_locks() {
    let dir = tempfile::tempdir().unwrap();
    for end in ["return", "error", "panic", "future"] {
        let has_drained = Arc::<AtomicBool>::default();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let mut kept = None;
        let builder = alone(dir.path()).time_to_live(600 * SECOND).stop_on(stopped);
        let running = builder.run(async |app| {
            kept = Some((app.lock("lock").await?, app.clone()));
            app.spawn_leader("relay", Arc::clone(&has_drained), async |has_drained, lead| {
                lead.stop_requested().await;
                sleep(SECOND / 20).await;
                has_drained.store(true, Ordering::Relaxed);
                anyhow::Ok(())
            });
            app.find_leader("relay").await?;
            match end {
                "return" => return Ok(()),
                "error" => return Err("no database".into()),
                "panic" => panic!("a panic that the test expects"),
                _ => stop.send(()).unwrap(),
            }
            app.stopping().await;
            Ok(())
        });
        let outcome = AssertUnwindSafe(running).catch_unwind().await;
        match (end, outcome.map(|it| it.map_err(|it| it.kind()))) {
            ("return" | "future", Ok(Ok(())))
            | ("error", Ok(Err(ErrorKind::Work)))
            | ("panic", Err(_)) => {}
            other => panic!("{other:?}"),
        }
        assert!(has_drained.load(Ordering::Relaxed), "{end}");
        let (lock, app) = kept.unwrap();
        lock.lost().await;
        assert_eq!(app.lock("lock").await.unwrap_err().kind(), ErrorKind::Closed);
    }
}

#[tokio::test]
async fn invalid_work_of_the_start_ends_the_service() {
    let dir = tempfile::tempdir().unwrap();
    let running = alone(dir.path()).run(async |app| {
        app.spawn_shards("carts", 0, (), |(), _| pending::<Result<()>>());
        app.stopping().await;
        Ok(())
    });
    assert_eq!(running.await.unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[tokio::test]
async fn an_application_that_ignores_the_stop_is_dropped_and_tokens_outlast_its_directory() {
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let dir = tempfile::tempdir().unwrap();
        let running = alone(dir.path()).stop_within(SECOND / 10).run(async |app| {
            app.spawn_leader("relay", (), |(), _| pending::<Result<()>>());
            let Owner::Here(lead) = app.find_leader("relay").await? else { panic!() };
            tokens.push(lead.token());
            app.stop();
            pending::<Result<()>>().await
        });
        running.await.unwrap();
    }
    assert!(tokens[0] < tokens[1], "{tokens:?}");
}

#[tokio::test]
async fn a_client_without_a_group_runs_and_ends_well_while_it_waits() {
    let builder = App::from_vars("test", [("QUORATE_ENDPOINTS", free_address())]).unwrap();
    let running = builder.run(async |app| {
        assert!(app.config("limit", 1).default_in_outage().await?.is_stale());
        assert!(app.liveness().is_ok() && app.readiness().is_err());
        tokio::join!(app.lock("lock"), async { app.stop() }).0.map(drop)?;
        anyhow::bail!("there is no group")
    });
    tokio::spawn(running).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_work_fails_the_liveness_and_loses_its_leadership_only_on_request() {
    for gives_up in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let builder = alone(dir.path()).time_to_live(3 * SECOND);
        let builder = if gives_up { builder.give_up_when_frozen() } else { builder };
        let running = builder.run(async |app| {
            let (_thaw, frozen) = std::sync::mpsc::channel::<()>();
            app.spawn_leader("relay", Arc::new(Mutex::new(frozen)), async |frozen, _| {
                tokio::task::block_in_place(|| frozen.lock().unwrap().recv())
            });
            let error = until("the liveness fails", || app.liveness().err()).await;
            assert!(error.to_string().contains("\"relay\" is frozen"), "{error}");
            match gives_up {
                true => {
                    until("the loss", || app.leadership("relay").is_none()).await;
                    drop(app.session().await?.election("relay").campaign("other").await?);
                }
                false => assert!(app.leadership("relay").is_some()),
            }
            Ok(())
        });
        running.await.unwrap();
    }
}

#[test]
fn missing_or_conflicting_variables_are_named_with_the_next_step() {
    for (variables, words) in [
        ("", "QUORATE_SOLO=true to run alone"),
        ("SOLO=false ENDPOINTS=", "QUORATE_PEERS="),
        ("SOLO=true PEERS=a:1", "exclude each other"),
        ("SOLO=true ENDPOINTS=a:1", "exclude each other"),
        ("FORM=a:1", "QUORATE_DATA_DIR is not set"),
        ("ENDPOINTS=a:1 DATA_DIR=data", "which a client does not use"),
        ("ENDPOINTS=a:1 USER=billing", "QUORATE_PASSWORD_FILE"),
        ("ENDPOINTS=a:1 CERT=a.pem", "QUORATE_CACERT is not set"),
    ] {
        let pairs = variables.split(' ').filter_map(|it| it.split_once('='));
        let error = App::from_vars("test", pairs.map(|it| (format!("QUORATE_{}", it.0), it.1)))
            .unwrap_err();
        assert!(error.to_string().contains(words), "{variables}: {error}");
    }
}
