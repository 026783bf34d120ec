//! The commands through an anchor in PostgreSQL, with and without a running replica.

use crate::kit::{Ran, Running, quorate, reserve_default_port, run, run_with_input, wait_for};
use quorate_test_kit::{Postgres, SECRET, free_address, needs};
use rustix::process::Signal;
use std::process::Command;
use tempfile::TempDir;

pub struct Service {
    name: &'static str,
    pub store: Postgres,
    dir: TempDir,
    address: String,
}

impl Service {
    pub async fn new() -> Self {
        Self {
            name: "shop",
            store: Postgres::new().await,
            dir: TempDir::new().unwrap(),
            address: free_address(),
        }
    }

    pub fn command(&self, words: &str) -> Command {
        let mut command = quorate(&Vec::from_iter(words.split(' ')));
        command.env("QUORATE_ANCHOR", self.store.url()).env("QUORATE_GROUP_NAME", self.name);
        command.env("QUORATE_PERMIT", "6s").env("QUORATE_TIMEOUT", "20s").current_dir(&self.dir);
        command.env("QUORATE_ANCHOR_KEY", SECRET);
        command
    }

    #[track_caller]
    pub fn run(&self, words: &str) -> Ran {
        run(&mut self.command(words))
    }

    fn serve(&self) -> Command {
        self.command(&format!("serve --data-dir data --listen {}", self.address))
    }

    pub fn start(&self) -> Running {
        let replica = Running::start(&mut self.serve());
        replica.stderr_line("serves requests");
        replica
    }

    /// Starts a further replica, with a directory of its own.
    pub fn join(&self) -> Running {
        let address = free_address();
        let words = format!("serve --data-dir data-{address} --listen {address}");
        let replica = Running::start(&mut self.command(&words));
        replica.stderr_line("serves requests");
        replica
    }

    fn mode(&self) -> String {
        self.run("config get mode").ok().stdout
    }
}

pub fn stop(replica: Running) {
    replica.signal(Signal::TERM);
    replica.finish().ok();
}

#[needs(postgres)]
#[tokio::test]
async fn a_lock_gives_up_in_time_without_members_and_without_the_store() {
    let mut service = Service::new().await;
    service.run("lock report --wait 2s -- true").exits(124, "has no record");
    service.store.stop().await;
    service.run("elect sweeper --wait 2s -- true").exits(124, "is not reached");
}

#[needs(postgres)]
#[tokio::test]
async fn commands_reach_the_data_of_a_running_a_killed_and_a_stopped_service() {
    let mut service = Service::new().await;
    service.run("config set mode 1").exits(4, "check QUORATE_ANCHOR");
    let replica = service.start();
    let good =
        service.run("config set mode 1 --no-wait --json").ok().json()["revision"].as_u64().unwrap();
    service.run(&format!("put quorate/config/mode/{good:020} 1")).ok();
    service.run("lock report -- true").ok();
    service.run("config set mode 2").ok();
    assert!(service.run("status").ok().stdout.contains("8.00 MiB"));
    let mistyped = service.store.url() + "?shema=copy";
    run(service.command("anchor show").env("QUORATE_ANCHOR", mistyped)).exits(0, "shema");

    // A clone of the store names the running replica, which must not get the write.
    service
        .store
        .execute("CREATE SCHEMA copy; CREATE TABLE copy.quorate_anchor AS TABLE quorate_anchor");
    let copy = service.store.url() + "?options=-csearch_path%3Dcopy";
    run(service.command("put mode 9").env("QUORATE_ANCHOR", copy)).exits(4, "store is a copy");

    drop(replica);
    assert_eq!(service.run("config get mode").exits(0, "the anchor's saved state").stdout, "2");
    assert_eq!(service.run("backup killed --json").ok().json()["is_current"], true);
    assert_eq!(service.run("inspect killed --json").ok().json()["is_stale"], false);
    service.run("put mode 3").exits(4, "without members");
    service.run("config rollback mode 7").exits(3, "no value of revision 7");
    service.run("config set mood 3").exits(13, "give --create");
    service.run("get mood").exits(3, "mood");
    let undone = service.run(&format!("config rollback mode {good}")).ok();
    let kept = undone.stderr.split_whitespace().find(|it| it.ends_with(".backup")).unwrap();
    let replica = service.start();
    assert_eq!(service.mode(), "1", "the old directory does not bring the value back");
    service.run(&format!("restore {kept} --into-anchor")).exits(6, "stop all replicas");
    stop(replica);

    service.run(&format!("restore {kept} --into-anchor")).ok();
    assert_eq!(service.mode(), "2");
    run(service.command("config set mode 4").env_remove("QUORATE_GROUP_NAME")).ok();
    assert_eq!(service.run("backup file --json").ok().json()["is_current"], true);
    let _replica = service.start();
    assert_eq!(service.mode(), "4");
    service.store.stop().await;
    let direct = format!("config set mode 5 --timeout 3s --endpoints {}", service.address);
    service.run(&format!("{direct} --take-over")).exits(2, "remove --endpoints");
    service.run(&direct).exits(12, "in force, but not saved");
}

#[needs(postgres)]
#[tokio::test]
async fn a_backup_from_the_anchor_of_0_1_needs_an_orderly_end_and_each_one_needs_a_record() {
    let mut service = Service::new().await;
    let start_held = || {
        let replica = Running::start(service.serve().arg("--hold-format-level"));
        replica.stderr_line("serves requests");
        replica
    };
    let replica = start_held();
    service.run("config set mode 1 --no-wait").ok();
    stop(replica);
    service.run("backup file").ok();
    let good = std::fs::read(service.dir.path().join("file")).unwrap();
    let replica = start_held();
    service.run("config set mode 2").ok();
    drop(replica);
    service.run("config get mode").exits(4, "has not ended in order");
    service.run("backup file --force").exits(4, "has not ended in order");
    assert_eq!(std::fs::read(service.dir.path().join("file")).unwrap(), good);

    stop(service.start());
    service.store.execute("DELETE FROM quorate_anchor WHERE slot = 'record'");
    for words in ["backup other", "config get mode", "export m"] {
        service.run(words).exits(4, "has lost its record");
    }
    let shown = service.run("anchor show --json").exits(0, "has lost its record");
    assert_eq!(shown.json()["is_current"], false);
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_backup_is_taken_from_the_anchor_if_the_members_have_no_majority() {
    let mut service = Service::new().await;
    let _first = service.start();
    let others = [service.join(), service.join()];
    wait_for("three voters", || service.run("status").stdout.contains("3 of 3 voters"));
    service.run("config set mode 1 --no-wait").ok();
    drop(others);
    let saved = service.run("backup file --json --timeout 1s").exits(0, "the anchor's saved state");
    assert_eq!(saved.json()["is_current"], true);
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_user_with_the_permission_accepts_the_loss_of_saved_writes() {
    let mut service = Service::new().await;
    let replica = service.start();
    std::fs::write(service.dir.path().join("password"), "open sesame").unwrap();
    let as_root =
        |words: &str| service.run(&format!("{words} --user root --password-file password"));
    service.run("config set mode 1 --no-wait").ok();
    let add = "user add root --role root --new-password-file -";
    run_with_input(&mut service.command(add), b"open sesame").ok();
    service.run("auth enable").ok();
    stop(replica);
    service.run("anchor accept-loss").exits(6, "no loss");
    for words in ["get mode", "config set mode 2", "backup file"] {
        service.run(words).exits(6, "log in");
    }
    service.store.execute("CREATE TABLE old AS TABLE quorate_anchor");
    as_root("config set mode 2").ok();
    service.store.execute(
        "DELETE FROM quorate_anchor WHERE slot = 'backup';
         INSERT INTO quorate_anchor SELECT * FROM old WHERE slot = 'backup'",
    );
    run(&mut service.serve()).exits(2, "quorate anchor accept-loss").exits(2, "('shop', 'backup')");
    service.run("anchor show").exits(7, "lacks saved writes");
    as_root("config set mode 3").exits(6, "accept-loss");
    for words in ["backup file", "get mode", "config get mode", "config history mode", "export m"] {
        assert_eq!(as_root(words).exits(4, "lacks saved writes").stdout, "");
    }
    let stale = as_root("get mode --serializable").exits(0, "may lack").stdout;
    assert!(stale.trim_end().ends_with(" 1"), "{stale}");
    assert_eq!(as_root("backup file --allow-stale --json").ok().json()["is_current"], false);
    assert_eq!(service.run("inspect file --json").ok().json()["is_stale"], true);
    assert!(service.run("inspect file").ok().stdout.contains("stale"));
    service.run("restore file restored").ok();
    service.run("anchor accept-loss").exits(6, "log in");
    as_root("anchor accept-loss").exits(0, "old saved state is in");
    assert_eq!(as_root("config get mode").ok().stdout, "1");

    service.store.execute("UPDATE quorate_anchor SET content = substring(content FOR 20)");
    run(service.command("anchor accept-loss").env_remove("QUORATE_PERMIT"))
        .exits(2, "30s by default");
    service.run("anchor accept-loss").exits(0, "without data");
    let replica = service.start();
    service.run("get mode").exits(3, "no key");
    service.run("backup file --force").exits(0, "is kept as");
    stop(replica);
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_command_does_not_replace_the_data_of_a_member_that_runs_without_its_store() {
    let mut service = Service::new().await;
    let _replica = service.start();
    service.run("config set mode 1 --no-wait").ok();
    service.store.execute(
        "CREATE SCHEMA moved; ALTER TABLE quorate_anchor SET SCHEMA moved;
         CREATE TABLE quorate_anchor ()",
    );
    let direct = format!("get mode --timeout 2s --endpoints {}", service.address);
    wait_for("the end of the permit", || service.run(&direct).stdout.is_empty());
    let health = service.run(&direct.replace("get mode", "health")).exits(4, "anchor's store");
    assert!(!health.stderr.contains("refound"), "{}", health.stderr);
    let moved = service.store.url() + "?options=-csearch_path%3Dmoved";
    for words in ["config set mode 2 --timeout 3s", "get mode --timeout 3s"] {
        run(service.command(words).env("QUORATE_ANCHOR", &moved)).exits(4, "a member runs");
    }
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn an_operator_ends_the_wait_for_a_long_permit_unless_the_group_runs() {
    let mut service = Service::new().await;
    let start = || {
        let replica = Running::start(service.serve().env("QUORATE_PERMIT", "1h"));
        replica.stderr_line("serves requests");
        replica
    };
    service.run("anchor end-wait").exits(0, "split brain");
    let replica = start();
    service.run("config set mode 1 --no-wait").ok();
    service.run("anchor end-wait").exits(6, "the group serves");
    // With another secret, the command reaches only the store.
    run(service.command("anchor end-wait").env("QUORATE_SECRET", "0123456789abcdef".repeat(4)))
        .exits(6, "being renewed");

    drop(replica);
    std::fs::remove_dir_all(service.dir.path().join("data")).unwrap();
    service.run("anchor end-wait").ok();
    let replica = start();
    assert_eq!(service.mode(), "1");
    stop(replica);
    assert_eq!(service.run("anchor end-wait --json").ok().json()["has_ended_wait"], false);
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn without_its_store_a_command_uses_a_local_replica_only_of_that_store() {
    // The commands of the other tests ask at this port too, and must not find their group there.
    let address = "127.0.0.1:7401".to_owned();
    let service = Service { name: "local", address, ..Service::new().await };
    let _port = reserve_default_port();
    let _replica = service.start();
    service.run("config set mode 1 --no-wait").ok();

    let mut elsewhere = service.command("config set mode 2");
    elsewhere.env("QUORATE_ANCHOR", format!("postgres://user@{}/shop", free_address()));
    run(&mut elsewhere).exits(4, "store is not reached");
    run(elsewhere.env("QUORATE_DATA_DIR", "data")).exits(4, "give --endpoints");
    assert_eq!(service.mode().trim(), "1");

    let denied = service.store.url() + "?user=unknown";
    let ran = run(service.command("config set mode 3").env("QUORATE_ANCHOR", denied));
    ran.exits(0, "uses 127.0.0.1:7401, and not the anchor");
    assert_eq!(service.mode().trim(), "3");
}

#[track_caller]
fn assert_harmless(ran: &Ran) {
    let said = format!("{}{}", ran.stdout, ran.stderr);
    assert!(!said.contains("recover") && !said.contains("refound"), "{said}");
}

#[needs(postgres)]
#[tokio::test]
async fn health_and_status_say_why_replicas_wait_and_for_how_long() {
    let mut service = Service::new().await;
    service.run("health").exits(4, "");
    let start = || Running::start(service.serve().env("QUORATE_PERMIT", "1h"));
    let health_with = |words: &str| {
        wait_for(words, || {
            let ran = service.run("health --json --timeout 2s");
            assert_harmless(&ran);
            ran.stdout.contains(words).then(|| ran.exits(4, "").json())
        })
    };
    let replica = start();
    let first = health_with("normal at a first start");
    assert_eq!(first["problems"].as_array().unwrap().len(), 1, "{first}");
    let left = first["wait_left_ms"].as_u64().unwrap();
    assert!((3_000_000..=3_780_000).contains(&left), "{first}");
    wait_for("a shorter wait", || {
        health_with("more seconds")["wait_left_ms"].as_u64() < Some(left)
    });
    service.run("status").exits(4, "more seconds before they found their group");
    let direct = format!("health --timeout 2s --endpoints {}", service.address);
    let without_anchor = || run(service.command(&direct).env_remove("QUORATE_ANCHOR"));
    wait_for("the hint", || without_anchor().stderr.contains("at a first start"));

    service.run("anchor end-wait").ok();
    replica.stderr_line("serves requests");
    drop(replica);
    std::fs::remove_dir_all(service.dir.path().join("data")).unwrap();
    health_with("has lost its majority");
    let _replica = start();
    health_with("no longer renews the anchor");
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn no_advice_names_recover_or_refound_if_only_the_members_know_the_anchor() {
    let mut service = Service::new().await;
    let first = service.start();
    let others = [service.join(), service.join()];
    wait_for("three voters", || service.run("status").stdout.contains("3 of 3 voters"));
    // Without the store, the remaining replica cannot replace the group.
    service.store.stop().await;
    drop(others);
    let direct = |command: &str| {
        let ran = run(&mut quorate(&[command, "--endpoints", &service.address, "--timeout", "2s"]));
        assert_harmless(&ran);
        ran
    };
    wait_for("the loss", || direct("health").stdout.contains("no leader is known"));
    direct("health").exits(4, "by themselves");
    direct("members").exits(4, "");
    direct("status");
    drop(first);
    direct("health").exits(4, "by themselves");
}

#[needs(postgres)]
#[tokio::test]
async fn health_stays_available_while_replicas_join_and_leave() {
    let mut service = Service::new().await;
    let start = |words: String| {
        // A starved machine must not end the permit.
        let replica = Running::start(service.command(&words).env("QUORATE_PERMIT", "10m"));
        replica.stderr_line("serves requests");
        replica
    };
    let join = || start(format!("serve --data-dir data-{0} --listen {0}", free_address()));
    service.run("anchor end-wait").ok();
    let mut replicas = vec![join(), join()];
    wait_for("good health", || service.run("health").code == Some(0));
    let verdicts = std::thread::scope(|scope| {
        let rollout = scope.spawn(|| {
            for _ in 0..3 {
                replicas.push(join());
                stop(replicas.remove(0));
            }
        });
        let mut verdicts = Vec::new();
        while !rollout.is_finished() {
            verdicts.push(service.run("health"));
        }
        verdicts
    });
    for ran in verdicts {
        // A starved machine can raise true alarms, such as that of a slow disk.
        assert!(matches!(ran.code, Some(0 | 7)) && !ran.stdout.contains("endpoint:"), "{ran:?}");
    }
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_replica_that_receives_its_first_snapshot_is_no_fault_of_the_group() {
    let mut service = Service::new().await;
    service.run("anchor end-wait").ok();
    let replica = service.start();
    for key in 0..5 {
        run_with_input(&mut service.command(&format!("put {key}")), &vec![b'x'; 1_000_000]).ok();
    }
    stop(replica);
    // The log of a recovered group lacks the data, so a joiner needs a snapshot.
    let start = |mut serve: Command| {
        Running::start(serve.env("QUORATE_SNAPSHOT_RATE", "1MiB").env("QUORATE_PERMIT", "10m"))
    };
    let leader = start(service.serve());
    leader.stderr_line("serves requests");
    let address = free_address();
    let joiner = start(service.command(&format!("serve --data-dir joiner --listen {address}")));
    wait_for("the end of the transfer", || {
        // A starved machine can raise true alarms, such as that of a slow disk.
        let health = service.run("health --json").json();
        let mut problems = health["problems"].as_array().unwrap().iter();
        assert!(problems.all(|text| text.as_str().unwrap().starts_with("alarm of")), "{health}");
        let alone = service.run(&format!("health --timeout 1s --endpoints {address}"));
        assert!(!alone.stdout.contains("is no member"), "{alone:?}");
        assert_harmless(&alone);
        joiner.stderr().contains("serves requests")
    });
    service.store.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_new_service_starts_with_the_values_that_were_created_before() {
    let service = Service::new().await;
    service.run("config set mode 1").exits(4, "config set --create");
    assert!(service.run("config set mode 1 --create --dry-run").ok().stdout.contains('1'));
    service.run("config get mode").exits(4, "the anchor has no data");
    service.run("config set mode 1 --create").ok();
    service.run("config set other 2 --create").ok();
    let _replica = service.start();
    assert_eq!(service.mode(), "1");
    service.run("config set mode 3 --create").ok();
    assert_eq!(service.run("config get other").ok().stdout, "2");
}

#[needs(postgres)]
#[tokio::test]
async fn a_value_is_created_while_a_replica_waits_for_its_first_permit() {
    let service = Service::new().await;
    let replica = Running::start(service.serve().env("QUORATE_PERMIT", "18s"));
    wait_for("the wait", || service.run("health").stdout.contains("more seconds"));
    service.run("config set mode 1 --create").ok();
    replica.stderr_line("serves requests");
    assert_eq!(service.mode(), "1");
}

#[needs(postgres)]
#[tokio::test]
async fn a_command_does_not_take_a_living_group_over_and_does_not_advise_that() {
    let service = Service::new().await;
    let secret = || service.run("secret").ok().stdout;
    let replica = Running::start(service.serve().env("QUORATE_SECRET", secret()));
    replica.stderr_line("serves requests");
    wait_for("a backup", || service.run("config get mode").code == Some(3));
    let health = service.run("health").exits(4, "").stdout;
    assert!(health.contains("QUORATE_SECRET") && !health.contains("majority"), "{health}");
    let set = || service.command("config set mode 1 --create --timeout 3s");
    for refused in [run(&mut set()), run(set().env("QUORATE_SECRET", secret()))] {
        let said = refused.exits(6, "set QUORATE_SECRET as the replicas have it").stderr;
        assert!(!said.contains("take-over") && !said.contains("waits"), "{said}");
    }
}

#[needs(postgres)]
#[tokio::test]
async fn only_the_secret_or_an_operator_that_has_lost_it_replaces_an_encrypted_anchor() {
    let service = Service::new().await;
    let other = service.run("secret").ok().stdout;
    let with_other = |mut command: Command| run(command.env("QUORATE_ANCHOR_KEY", other.trim()));
    let without_key = |words| run(service.command(words).env_remove("QUORATE_ANCHOR_KEY"));
    without_key("config set mode 1 --create").exits(2, "no key encrypts the anchor");
    without_key("anchor end-wait").exits(2, "no key encrypts the anchor");
    run(service.serve().env_remove("QUORATE_ANCHOR_KEY")).exits(2, "set QUORATE_SECRET");
    service.run("anchor end-wait").ok();
    let replica = service.start();
    service.run("config set mode 1 --no-wait").ok();
    service.run("backup file").ok();
    stop(replica);

    let locked = "no secret that opens it";
    with_other(service.serve()).exits(2, locked);
    for words in ["get mode", "config set mode 2 --create", "anchor accept-loss", "anchor show"] {
        with_other(service.command(words)).exits(2, locked);
        without_key(words).exits(2, locked);
    }
    with_other(service.command("restore file --into-anchor")).exits(2, "--secret-is-lost");
    assert_eq!(service.mode(), "1");
    with_other(service.command("restore file --into-anchor --secret-is-lost")).ok();
    assert_eq!(with_other(service.command("config get mode")).ok().stdout, "1");
    service.run("config get mode").exits(2, locked);
}

#[needs(postgres)]
#[tokio::test]
async fn after_a_dropped_table_a_replica_with_its_directory_waits_for_the_operator() {
    let service = Service::new().await;
    service.run("anchor end-wait").ok();
    let replica = service.start();
    service.run("config set mode 1 --no-wait").ok();
    stop(replica);
    service.store.execute("DROP TABLE quorate_anchor");
    service.run("anchor accept-loss").exits(4, "check QUORATE_ANCHOR");
    run(&mut service.serve()).exits(2, "quorate anchor accept-loss");
    service.run("anchor accept-loss").exits(0, "without data");
    let _replica = service.start();
    service.run("get mode").exits(3, "no key");
}

#[needs(postgres)]
#[tokio::test]
async fn the_old_saved_state_is_kept_encrypted_and_is_inspected_and_restored_with_the_key() {
    let service = Service::new().await;
    let scratch = TempDir::new().unwrap();
    let kept_by = |words: &str| {
        let said =
            run(service.command(words).env("TMPDIR", scratch.path())).exits(0, "(encrypted)");
        let name = said.stderr.split_whitespace().find(|word| word.ends_with(".backup")).unwrap();
        let bytes = std::fs::read(service.dir.path().join(name)).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("4242424242"), "{words}");
        assert_eq!(scratch.path().read_dir().unwrap().count(), 0, "{words}");
        (name.to_owned(), bytes)
    };
    service.run("anchor end-wait").ok();
    service.run("config set mode 4242424242 --create").ok();
    let (kept, bytes) = kept_by("config set mode 2");

    let without_store = |words: &str| {
        let mut command = service.command(words);
        command.env_remove("QUORATE_ANCHOR").env_remove("QUORATE_ANCHOR_KEY");
        command
    };
    run(&mut without_store(&format!("inspect {kept}"))).exits(2, "the file is encrypted");
    let mut inspect = without_store("inspect - --json");
    inspect.env("QUORATE_SECRET", SECRET);
    assert_eq!(run_with_input(&mut inspect, &bytes).ok().json()["group_name"], "shop");
    run_with_input(&mut inspect, &bytes[..bytes.len() - 1]).exits(2, "damaged");
    run(without_store(&format!("restore {kept} new")).env("QUORATE_SECRET", SECRET)).ok();

    kept_by(&format!("restore {kept} --into-anchor"));
    assert_eq!(service.mode(), "4242424242");
}

#[needs(postgres)]
#[tokio::test]
async fn a_weak_secret_stores_no_first_value_and_an_anchor_without_a_key_is_kept_plain() {
    let service = Service::new().await;
    let with = |words: &str, name: &str, value: &str| {
        run(service.command(words).env_remove("QUORATE_ANCHOR_KEY").env(name, value))
    };
    let create = "config set mode 1 --create";
    with(create, "QUORATE_SECRET", "/run/secrets/quorate/group-secret").exits(2, "like a path");
    with(create, "QUORATE_PLAINTEXT", "true").ok();
    let said = with("config set mode 2", "QUORATE_PLAINTEXT", "true").exits(0, "(not encrypted)");
    let kept = said.stderr.split_whitespace().find(|word| word.ends_with(".backup")).unwrap();
    with(&format!("inspect {kept}"), "QUORATE_PLAINTEXT", "true").ok();
}
