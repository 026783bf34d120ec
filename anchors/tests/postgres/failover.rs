//! A failover of PostgreSQL gives no second holder of a lock, and costs a healthy service little.

use crate::acknowledged::{PERMIT, start_replica, stored_group};
use quorate::Replica;
use quorate::admin::Alarm;
use quorate::anchor::AnchorSlot::Record;
use quorate::anchor::SwapOutcome;
use quorate_anchors::open;
use quorate_test_kit::{ChildProcess, Postgres, Signal, eventually, free_address, needs, until};
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Leads to one server, as a name in DNS does. A move ends the open connections.
struct Switch {
    url: String,
    port: watch::Sender<u16>,
    _task: JoinSet<()>,
}

impl Switch {
    async fn to(server: &Postgres) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("postgres://postgres@{}", listener.local_addr().unwrap());
        let (port, ports) = watch::channel(server.port());
        let accept = async move {
            let mut relays = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                relays.spawn(relay(client, ports.clone()));
            }
        };
        Self { url, port, _task: JoinSet::from_iter([accept]) }
    }

    fn move_to(&self, server: &Postgres) {
        self.port.send_if_modified(|port| std::mem::replace(port, server.port()) != server.port());
    }
}

async fn relay(mut client: TcpStream, mut ports: watch::Receiver<u16>) {
    let port = *ports.borrow_and_update();
    let Ok(mut server) = TcpStream::connect(("127.0.0.1", port)).await else { return };
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
        _ = ports.changed() => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "another test runs it, and kills it"]
async fn holds_in_a_process_of_its_own() {
    let Ok(line) = std::env::var("HOLDER") else { return };
    let [url, dir, address, steps] = Vec::from_iter(line.lines())[..] else { return };
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let replica = start_replica(url, dir.as_ref(), address).await;
    let file = File::options().create(true).append(true).open(steps).unwrap();
    let hold = async || {
        let lock = replica.client().session(PERMIT / 3).await?.lock("work").await?;
        let work = async {
            for _ in 0..40 {
                (&file).write_all(format!("{}\n", lock.token().get()).as_bytes()).unwrap();
                sleep(Duration::from_millis(25)).await;
            }
        };
        lock.run(work).await
    };
    loop {
        if hold().await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Three processes at fixed addresses. Each step of a holder adds its token to one file.
struct Holders {
    root: TempDir,
    switches: Vec<Switch>,
    addresses: [String; 3],
    processes: [Option<ChildProcess>; 3],
    starts: usize,
}

impl Holders {
    fn steps(&self) -> PathBuf {
        self.root.path().join("steps")
    }

    /// Kills a replica, and starts one with an empty directory at its address.
    async fn replace(&mut self, index: usize) {
        if let Some(mut old) = self.processes[index].take() {
            old.signal(Signal::KILL);
            old.ended().await;
        }
        self.starts += 1;
        let [data, steps] = [self.root.path().join(self.starts.to_string()), self.steps()];
        let [dir, steps] = [&data, &steps].map(|path| path.to_str().unwrap());
        let words = [&self.switches[index].url, dir, &self.addresses[index], steps];
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--nocapture", "holds_in_a_process_of_its_own"]);
        command.env("HOLDER", words.join("\n")).stdout(Stdio::null());
        let log = data.with_extension("log");
        self.processes[index] = Some(ChildProcess::with_log(&mut command, &log));
    }

    /// Fails if a holder has worked after one with a higher token. Returns the number of steps.
    fn check(&self) -> usize {
        let text = fs::read_to_string(self.steps()).unwrap_or_default();
        let tokens = Vec::from_iter(text.lines().map(|line| line.parse::<u64>().unwrap()));
        let fall = tokens.windows(2).find(|pair| pair[1] < pair[0]);
        assert_eq!(fall, None, "two holders, or a falling token");
        tokens.len()
    }

    async fn until_all_serve(&self, server: &Postgres) {
        let record = async || stored_group(&server.url()).record().await.unwrap();
        let has_all = async || record().await.is_some_and(|record| record.members.len() == 3);
        eventually("three members", has_all).await;
        let steps = self.check();
        until("a holder works", || self.check() > steps + 40).await;
    }
}

/// `PROMOTIONS` is the number of rounds, and `SEED` chooses their moments.
#[needs(postgres)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_has_one_holder_and_rising_tokens_through_promotions() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let seed = number("SEED", 1);
    println!("seed {seed}");
    let mut dice = fastrand::Rng::with_seed(seed);
    let mut primary = Postgres::new().await;
    stored_group(&primary.url()).end_wait().await.unwrap();
    let mut holders = Holders {
        root: tempfile::tempdir().unwrap(),
        switches: futures::future::join_all([&primary; 3].map(Switch::to)).await,
        addresses: [(); 3].map(|()| free_address()),
        processes: Default::default(),
        starts: 0,
    };
    for index in 0..3 {
        holders.replace(index).await;
    }
    holders.until_all_serve(&primary).await;
    for round in 0..number("PROMOTIONS", 2) {
        let standby = primary.add_standby().await;
        standby.stop_replication().await;
        // The standby may so lack a claim, or the promotion may come in the wait for one.
        let loses_all = dice.bool();
        for index in 0..if loses_all { 3 } else { 0 } {
            holders.replace(index).await;
        }
        sleep(PERMIT.mul_f64(dice.f64() * if loses_all { 1.7 } else { 0.3 })).await;

        let stays_writable = round % 2 == 0;
        if !stays_writable {
            primary.stop().await;
        }
        standby.promote();
        // One replica starts on the new primary. Another one may move there, and one stays behind.
        let first = dice.usize(..3);
        holders.switches[first].move_to(&standby);
        holders.replace(first).await;
        sleep(PERMIT.mul_f64(dice.f64() * 1.5)).await;
        if dice.bool() {
            holders.switches[(first + 1) % 3].move_to(&standby);
        }
        sleep(PERMIT.mul_f64(if stays_writable { 1.5 } else { dice.f64() })).await;

        holders.switches.iter().for_each(|switch| switch.move_to(&standby));
        if stays_writable {
            primary.stop().await;
        }
        primary = standby;
        holders.until_all_serve(&primary).await;
        let steps = holders.check();
        println!(
            "promotion {round}: writable {stays_writable}, all lost {loses_all}, {steps} steps"
        );
    }
    primary.stop().await;
}

async fn group_of(replica: &Replica) -> u128 {
    eventually("a write", async || replica.client().put("probe", "").await).await;
    replica.client().status().await.unwrap().group
}

async fn until_permit_ends(replica: &Replica) {
    until("the permit ends", || !replica.health().is_ready).await;
}

#[needs(postgres)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_the_group_and_a_synchronous_failover_keeps_the_data() {
    let mut first = Postgres::new().await;
    stored_group(&first.url()).end_wait().await.unwrap();
    let switch = Switch::to(&first).await;
    let dir = tempfile::tempdir().unwrap();
    let replica = start_replica(&switch.url, dir.path(), &free_address()).await;
    let group = group_of(&replica).await;
    first.stop().await;
    until_permit_ends(&replica).await;
    first.start().await;
    assert_eq!(group_of(&replica).await, group, "after a restart, the group resumes at once");

    let mut second = first.add_synchronous_standby().await;
    replica.client().put("kept", "").await.unwrap();
    first.stop().await;
    second.promote();
    switch.move_to(&second);
    group_of(&replica).await;

    // After an outage of a whole permit, a recovered group replaces the old one.
    let mut third = second.add_standby().await;
    second.stop().await;
    until_permit_ends(&replica).await;
    third.promote();
    switch.move_to(&third);
    assert_ne!(group_of(&replica).await, group);
    assert!(replica.client().get("kept").await.unwrap().is_some());
    drop(replica);
    third.stop().await;
}

#[needs(postgres)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_failover_that_is_called_off_the_named_command_brings_all_data_back() {
    let fail_back = async |is_recovered: bool| {
        let mut old = Postgres::new().await;
        stored_group(&old.url()).end_wait().await.unwrap();
        let switch = Switch::to(&old).await;
        let dir = tempfile::tempdir().unwrap();
        let replica = start_replica(&switch.url, dir.path(), &free_address()).await;
        group_of(&replica).await;
        let mut promoted = old.add_standby().await;
        if is_recovered {
            old.stop().await;
            until_permit_ends(&replica).await;
        }
        promoted.promote();
        switch.move_to(&promoted);
        // Only a renewal stamps the record with the new timeline. A put after a permit proves one.
        sleep(PERMIT).await;
        let client = replica.client();
        let last = eventually("a put", async || client.put("on the standby", "").await).await;
        promoted.stop().await;
        until_permit_ends(&replica).await;
        if is_recovered {
            old.start().await;
        }
        switch.move_to(&old);

        let names_step = |alarm: &Alarm| alarm.to_string().contains("quorate anchor end-wait");
        let alarms = async || client.status().await.map(|status| status.alarms).unwrap_or_default();
        eventually("the alarm", async || alarms().await.iter().any(names_step)).await;
        assert!(!replica.health().is_ready, "the promoted server may still have a group");
        assert!(stored_group(&old.url()).end_wait().await.unwrap());
        assert!(eventually("a put", async || client.put("back", "").await).await > last);
        assert!(client.get("on the standby").await.unwrap().is_some());
        assert!(stored_group(&old.url()).contents().await.unwrap().has_all_writes());
        drop(replica);
        old.stop().await;
    };
    fail_back(false).await;
    fail_back(true).await;
}

#[needs(postgres)]
#[tokio::test]
async fn the_warning_about_the_timeline_has_the_servers_error_and_advises_only_a_grant_that_helps()
{
    let mut server = Postgres::new().await;
    server.execute("CREATE USER shop; GRANT CREATE ON DATABASE postgres TO shop");
    let warning = async |name: &str| {
        let path = server.dir().join(name);
        let log =
            tracing_subscriber::fmt().with_ansi(false).with_writer(File::create(&path).unwrap());
        let _log = tracing::subscriber::set_default(log.finish());
        let anchor = open(&crate::tables::url_of(&server, "shop"), name).unwrap();
        anchor.swap(Record, None, vec![1]).await.unwrap();
        fs::read_to_string(path).unwrap()
    };
    server.execute("REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn FROM PUBLIC");
    let denied = warning("denied").await;
    assert!(denied.contains("permission denied") && denied.contains("let the user"), "{denied}");
    // This is how Aurora refuses.
    server.execute(
        "ALTER FUNCTION pg_current_wal_lsn RENAME TO hidden;
        CREATE FUNCTION public.pg_current_wal_lsn() RETURNS pg_lsn LANGUAGE plpgsql
            AS $$ BEGIN RAISE 'wal_level must be set to logical' USING ERRCODE = '55000'; END $$",
    );
    let refused = warning("refused").await;
    assert!(refused.contains("wal_level must") && !refused.contains("let the user"), "{refused}");
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_promotion_raises_the_timeline_and_refuses_a_swap_of_the_old_one() {
    let mut primary = Postgres::new().await;
    let old = open(&primary.url(), "billing").unwrap();
    let SwapOutcome::Written(Some(version)) = old.swap(Record, None, vec![1]).await.unwrap() else {
        panic!("the record is new");
    };
    let mut standby = primary.add_standby().await;
    standby.promote();
    let new = open(&standby.url(), "billing").unwrap();
    let promoted = new.read(Record).await.unwrap().unwrap().version;
    let [before, after] = [&version, &promoted].map(|version| old.timeline(version).unwrap());
    assert_eq!((after.system, after.number), (before.system, before.number + 1));
    assert!(!new.swap(Record, Some(version), vec![2]).await.unwrap().is_written());
    assert!(new.swap(Record, Some(promoted), vec![2]).await.unwrap().is_written());
    primary.stop().await;
    standby.stop().await;
}

#[needs(postgres)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_from_a_dump_is_a_service_of_its_own_even_in_a_cluster_that_has_failed_over() {
    let mut primary = Postgres::new().await;
    stored_group(&primary.url()).end_wait().await.unwrap();
    let switch = Switch::to(&primary).await;
    let dir = tempfile::tempdir().unwrap();
    let original = start_replica(&switch.url, &dir.path().join("1"), &free_address()).await;
    eventually("a put", async || original.client().put("key", "").await).await;
    let dump = primary.program("pg_dump").arg(primary.url()).output().unwrap().stdout;
    let mut standby = primary.add_standby().await;
    standby.promote();
    switch.move_to(&standby);

    standby.execute("CREATE DATABASE staging");
    fs::write(standby.dir().join("dump"), dump).unwrap();
    let staging = standby.url() + "/staging";
    let restored = standby.program("psql").args(["-Xqf", "dump", &staging]).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    let clone = start_replica(&staging, &dir.path().join("2"), &free_address()).await;
    assert_ne!(group_of(&clone).await, group_of(&original).await);
    assert!(clone.client().get("key").await.unwrap().is_some());
    drop((clone, original));
    primary.stop().await;
    standby.stop().await;
}

#[needs(postgres)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tool_does_not_take_the_other_primary_for_a_clone() {
    let mut primary = Postgres::new().await;
    stored_group(&primary.url()).end_wait().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let address = free_address();
    let replica = start_replica(&primary.url(), dir.path(), &address).await;
    group_of(&replica).await;
    let mut standby = primary.add_standby().await;
    standby.promote();
    let client = quorate::Client::connect([address]).await.unwrap();
    let error = stored_group(&standby.url()).is_renewed_by(&client).await.unwrap_err();
    assert!(error.to_string().contains("two primaries"), "{error}");
    assert!(stored_group(&primary.url()).is_renewed_by(&client).await.unwrap());
    drop(replica);
    primary.stop().await;
    standby.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_role_or_a_server_without_the_timeline_works_and_asks_for_it_only_once() {
    let mut server = Postgres::new().await;
    server.execute("CREATE USER shop; GRANT CREATE ON DATABASE postgres TO shop");
    let url = crate::tables::url_of(&server, "shop");
    for statement in [
        "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC",
        "ALTER FUNCTION pg_control_system RENAME TO missing",
    ] {
        server.execute(statement);
        let anchor = open(&url, "billing").unwrap();
        crate::conforms(&server, &anchor).await.unwrap();
        anchor.swap(Record, None, vec![1]).await.unwrap();
        assert_eq!(anchor.timeline(&anchor.read_version(Record).await.unwrap().unwrap()), None);
        server.execute("DROP SCHEMA quorate CASCADE");
    }
    let log = fs::read_to_string(server.dir().join("log")).unwrap();
    let errors = log.lines().filter(|line| line.contains("ERROR") && line.contains("pg_control"));
    // The check of the adapter begins several calls at once.
    assert!((2..=20).contains(&errors.count()), "{log}");
    server.stop().await;
}
