//! Runs each command that a message in the source of the command line advises.

use crate::anchor::{Service, stop};
use crate::auth::{ask, ask_as, command_as};
use crate::kit::{Group, Ran, Running, run_with_input, wait_for};
use crate::ui::Ui;
use quorate::recipes::Schedule;
use quorate_test_kit::needs;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// The advice that no command has followed yet.
struct Unfollowed(BTreeSet<String>);

impl Unfollowed {
    fn of_source() -> Self {
        let mut advice = BTreeSet::new();
        add_advice(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut advice);
        assert!(advice.len() > 40, "{advice:?}");
        Self(advice)
    }

    /// Runs `line`, which has to succeed. It follows each advice with which it begins.
    #[track_caller]
    fn follow(&mut self, line: &str, run: impl FnOnce(&str) -> Ran) -> Ran {
        self.note(line);
        run(line).ok()
    }

    fn note(&mut self, line: &str) {
        let is_placeholder =
            |word: &str| word.starts_with('{') || !word.contains(char::is_lowercase);
        self.0.retain(|advice| {
            let mut typed = line.split(' ');
            let fits = |word| typed.next().is_some_and(|own| own == word || is_placeholder(word));
            !advice.split(' ').all(fits)
        });
    }
}

fn add_advice(path: &Path, advice: &mut BTreeSet<String>) {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .for_each(|file| add_advice(&file.unwrap().path(), advice));
    }
    let source = fs::read_to_string(path).unwrap();
    let lines = source.lines().take_while(|line| *line != "#[cfg(test)]").map(str::trim);
    let code = lines.filter(|line| !line.starts_with("//")).map(|line| line.trim_end_matches('\\'));
    let code = String::from_iter(code);
    let quoted = code.split("`quorate ").skip(1).filter_map(|rest| rest.split('`').next());
    advice.extend(quoted.map(str::to_owned));
}

#[needs(postgres)]
#[tokio::test(flavor = "multi_thread")]
async fn each_advised_command_works() {
    let mut advice = Unfollowed::of_source();
    let mut service = Service::new().await;
    tokio::task::block_in_place(|| {
        follow_on_service(&mut advice);
        follow_on_users(&mut advice);
        follow_on_members(&mut advice);
        follow_on_anchor(&mut advice, &service);
    });
    service.store.stop().await;
    assert!(advice.0.is_empty(), "this test does not run {:?}", advice.0);
}

fn follow_on_service(advice: &mut Unfollowed) {
    let group = Group::start(1);
    let _follower = crate::config::follower(&group, "north", 100);
    let _service = crate::service_work::service(&group, "south", |app| {
        let daily = Schedule::every(Duration::from_secs(86_400)).unwrap();
        app.spawn_job("bill", daily, (), async |(), _| io::Result::Ok(()));
    });
    let holder = Running::start(&mut group.command(&["lock", "nightly", "--", "sleep", "600"]));
    wait_for("the job", || ask(&group, "work bill").code == Some(0));
    wait_for("the job's state", || ask(&group, "jobs bill").code == Some(0));
    wait_for("the lock", || ask(&group, "locks").stdout.contains("nightly"));
    let lines = "status, health, work, members, locks, elections, leases, services, shards, jobs, \
        jobs bill --run-now, jobs bill --suspend, leases force-out nightly, config set limit 5, \
        config status, config history limit, get limit, delete limit, backup @backup, \
        restore @backup @restored, help status, recover --help, restore --help, refound --help";
    for line in lines.split(", ") {
        advice.follow(line, |line| ask(&group, line));
    }
    drop(holder);
    Ui::start(&group).verdict("healthy");
    advice.note("ui");
}

fn follow_on_users(advice: &mut Unfollowed) {
    let group = Group::start(1);
    fs::write(group.path("root"), "correct horse").unwrap();
    let lines = "user add root --role root --no-password, user revoke root root, \
        user grant root root, user passwd root --new-password-file @root, role add app, \
        role grant app monitor, role show app, role list, user list, auth enable";
    for line in lines.split(", ") {
        advice.follow(line, |line| ask(&group, line));
    }
    let policy = ask_as(&group, "root", "auth export --json").ok().stdout;
    let apply =
        |line: &str| run_with_input(&mut command_as(&group, "root", line), policy.as_bytes());
    advice.follow("auth apply -", apply);
}

fn follow_on_members(advice: &mut Unfollowed) {
    let mut group = Group::start(3);
    let [first, second] = [group.join(), group.join()].map(|at| group.members[at].id);
    group.kill(2);
    let lost = group.members[2].id;
    advice.follow(&format!("replace {lost} --with {first}"), |line| ask(&group, line));
    advice.follow(&format!("remove {second}"), |line| ask(&group, line));

    let address = group.free_address();
    let line =
        format!("serve --join {} --listen {address} --data-dir @new", group.members[0].address);
    let joiner =
        Running::start(crate::auth::command(&group, &line).env_remove("QUORATE_ENDPOINTS"));
    wait_for("the learner", || ask(&group, "members").stdout.contains(&address));
    advice.note(&line);
    advice.follow(&format!("promote {address}"), |line| ask(&group, line));
    drop((joiner, group));

    let mut replicas = Group::of_replicas(3);
    wait_for("three voters", || ask(&replicas, "status").stdout.contains("3 of 3 voters"));
    replicas.kill(1);
    replicas.kill(2);
    wait_for("the advice", || ask(&replicas, "health").stderr.contains("run `quorate refound`"));
    advice.follow("refound", |line| ask(&replicas, line));
}

fn follow_on_anchor(advice: &mut Unfollowed, service: &Service) {
    let run = |line: &str| service.run(line);
    advice.follow("config set --create mode 1", run);
    stop(service.start());
    let lines = "anchor show, get --serializable mode, backup stale --allow-stale, backup file, \
        restore file --into-anchor";
    for line in lines.split(", ") {
        advice.follow(line, run);
    }
    service.store.execute("UPDATE quorate_anchor SET content = substring(content FOR 20)");
    advice.follow("anchor accept-loss", run);
}
