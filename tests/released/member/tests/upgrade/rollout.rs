//! Rolls replicas without volumes from a released version to the current one, as a Deployment with
//! a surge of one does. `make upgrade` builds the programs, and runs this.
//!
//! Each replica has a new address and an empty directory. It writes, watches, and stands in an
//! election. An old remote client writes, watches, and holds a lock throughout.

use crate::process::{NEW, Process, addresses, leaders, newest_level, old};
use quorate_test_kit::wait_for;
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Instant;

/// All replicas, the three founders first. A name begins with the version, or with how a new
/// replica finds its group.
const REPLICAS: [&str; 19] = [
    "old-1", "old-2", "old-3", "new-1", "new-2", "old-4", "old-5", "new-3", "new-4", "new-5",
    "new-6", "both-1", "both-2", "both-3", "anchor-1", "anchor-2", "old-6", "old-7", "old-8",
];
const CLIENT: &str = "client";
/// How often each process writes before the next replica starts or stops.
const WRITES: u64 = 10;
/// The first start waits this long. With half of it, a busy machine can lose a session.
const PERMIT: &str = "20s";
const SECRET: &str = "5d1c7e0b94a3f6288be4017c6fa9d352";

/// How the replicas of a service start.
#[derive(Clone, Copy, PartialEq)]
enum Entrance {
    Autopilot,
    /// With an anchor and a secret, and without a list of peers.
    App,
}

/// One step of a rolling update.
#[derive(Debug)]
struct Step {
    /// The leader of Raft when the step begins.
    leader: &'static str,
    joins: &'static str,
    leaves: &'static str,
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn replicas_without_volumes_lose_nothing_in_a_rollout_that_is_undone_and_repeated() {
    let old_level = newest_level(&old()).to_string();
    let new_level = newest_level(NEW).to_string();
    let mut service = Service::start(Entrance::Autopilot);
    service.expect("level", &old_level);
    service.roll(&Step { leader: "old-1", joins: "new-1", leaves: "old-1" });
    service.roll(&Step { leader: "new-1", joins: "new-2", leaves: "old-2" });

    // The undo: an old replica joins the mixed group under a leader of each version.
    service.roll(&Step { leader: "new-1", joins: "old-4", leaves: "new-1" });
    service.roll(&Step { leader: "old-3", joins: "old-5", leaves: "new-2" });

    service.roll(&Step { leader: "old-4", joins: "new-3", leaves: "old-3" });
    service.roll(&Step { leader: "new-3", joins: "new-4", leaves: "old-4" });
    service.expect("level", &old_level);
    service.roll(&Step { leader: "old-5", joins: "new-5", leaves: "old-5" });
    service.expect("level", &new_level);

    // The old client also has to follow a group that uses the newest level.
    service.roll(&Step { leader: "new-3", joins: "new-6", leaves: "new-3" });
    service.shut_down("new-4");
    service.shut_down("new-5");
    // The last replica is killed when the test ends. Its shutdown would wait for a successor.
    service.shut_down(CLIENT);
    service.check_leaders();
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn replicas_without_volumes_gain_an_anchor_in_two_rollouts() {
    let mut service = Service::start(Entrance::Autopilot);
    service.roll(&Step { leader: "old-1", joins: "both-1", leaves: "old-1" });
    service.roll(&Step { leader: "both-1", joins: "both-2", leaves: "old-2" });
    service.roll(&Step { leader: "old-3", joins: "both-3", leaves: "old-3" });
    service.roll(&Step { leader: "both-1", joins: "anchor-1", leaves: "both-1" });
    for name in ["both-2", "both-3", CLIENT] {
        service.shut_down(name);
    }
    service.recreate("anchor-1", "anchor-2");
    service.check_leaders();
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn an_app_with_an_anchor_and_a_secret_loses_nothing_in_a_rollout_and_its_undo() {
    let old_level = newest_level(&old()).to_string();
    let new_level = newest_level(NEW).to_string();
    let mut service = Service::start(Entrance::App);
    service.expect("level", &old_level);
    // A higher level would close the way back.
    service.holds_level = new_level != old_level;
    // A replica of each version joins under a leader of each version.
    for step in [
        Step { leader: "old-1", joins: "new-1", leaves: "old-1" },
        Step { leader: "new-1", joins: "new-2", leaves: "old-2" },
        Step { leader: "old-3", joins: "new-3", leaves: "old-3" },
        Step { leader: "new-1", joins: "old-4", leaves: "new-1" },
        Step { leader: "old-4", joins: "old-5", leaves: "new-2" },
        Step { leader: "new-3", joins: "old-6", leaves: "new-3" },
    ] {
        service.raise_limit(step.leaves);
        service.roll(&step);
        service.expect("level", &old_level);
    }

    for name in [CLIENT, "old-4", "old-5"] {
        service.shut_down(name);
    }
    service.holds_level = false;
    service.recreate("old-6", "new-4");
    service.expect("level", &new_level);
    if new_level == old_level {
        // The old version joins a group that the new one has founded, and opens its closed anchor.
        service.raise_limit("new-4");
        service.roll(&Step { leader: "new-4", joins: "old-7", leaves: "old-7" });
        service.recreate("new-4", "old-8");
    }
    service.check_leaders();
}

struct Service {
    entrance: Entrance,
    /// Whether an `App` that starts now keeps the format level from rising.
    holds_level: bool,
    /// The latest acknowledged value of the configuration.
    limit: u64,
    processes: BTreeMap<&'static str, Process>,
    addresses: BTreeMap<&'static str, String>,
    /// The number of acknowledged writes of each process that has ended.
    written: BTreeMap<&'static str, String>,
    dir: tempfile::TempDir,
}

impl Service {
    fn start(entrance: Entrance) -> Self {
        let mut service = Self {
            entrance,
            holds_level: false,
            limit: 0,
            processes: BTreeMap::new(),
            addresses: REPLICAS.into_iter().zip(addresses::<{ REPLICAS.len() }>()).collect(),
            written: BTreeMap::new(),
            dir: tempfile::tempdir().unwrap(),
        };
        service.publish();
        REPLICAS[..3].iter().for_each(|name| service.spawn(name));
        service.processes.values().for_each(|replica| assert_eq!(replica.line(), "ready"));

        // The client gets the addresses of the later replicas too, in place of a name in DNS.
        let mut command = Command::new(old());
        command.args(["outside", CLIENT]).args(REPLICAS.map(|name| &service.addresses[name]));
        if entrance == Entrance::App {
            command.env("QUORATE_SECRET", SECRET);
        }
        let client = Process::start(&mut command);
        assert_eq!(client.line(), "ready");
        service.processes.insert(CLIENT, client);
        service.check();
        service
    }

    fn spawn(&mut self, name: &'static str) {
        let program = if name.starts_with("old") { old() } else { NEW.to_owned() };
        let mut command = Command::new(program);
        let shared = self.dir.path();
        let address = &self.addresses[name];
        match self.entrance {
            Entrance::Autopilot => command.arg("rolled").arg(shared).args([name, address]),
            Entrance::App => command
                .arg("app")
                .arg(shared)
                .arg(name)
                .env("QUORATE_ANCHOR", shared)
                .env("QUORATE_PERMIT", PERMIT)
                .env("QUORATE_SECRET", SECRET)
                .env("QUORATE_LISTEN", address)
                .env("QUORATE_DATA_DIR", shared.join(name))
                .env("QUORATE_HOLD_FORMAT_LEVEL", self.holds_level.to_string()),
        };
        self.processes.insert(name, Process::start(&mut command));
        self.publish();
    }

    /// The sorted addresses of the running replicas.
    fn listed(&self) -> Vec<String> {
        let running = self.processes.keys().filter_map(|name| self.addresses.get(name));
        let mut listed: Vec<String> = running.cloned().collect();
        listed.sort();
        listed
    }

    /// Lists the running replicas. The rename keeps a replica from reading half of the list.
    fn publish(&self) {
        let draft = self.dir.path().join("peers.new");
        fs::write(&draft, self.listed().join("\n")).unwrap();
        fs::rename(draft, self.dir.path().join("peers")).unwrap();
    }

    fn roll(&mut self, step: &Step) {
        let began = Instant::now();
        let order = format!("move-leader {}", self.addresses[step.leader]);
        assert_eq!(self.processes.get_mut(step.leader).unwrap().ask(&order), "done", "{step:?}");
        self.spawn(step.joins);
        assert_eq!(self.processes[step.joins].line(), "ready", "{step:?}");
        self.all_write();
        self.shut_down(step.leaves);
        println!("{step:?}: {:.1?}", began.elapsed());
    }

    /// Ends the last replica before the next one starts, so that only the anchor has the data.
    fn recreate(&mut self, last: &'static str, next: &'static str) {
        self.end(last);
        self.spawn(next);
        assert_eq!(self.processes[next].line(), "ready", "{next}");
        self.check();
    }

    /// Changes the configuration through the process `name`.
    fn raise_limit(&mut self, name: &str) {
        self.limit += 1;
        let order = format!("set-limit {}", self.limit);
        assert_eq!(self.processes.get_mut(name).unwrap().ask(&order), "done", "{name}");
    }

    fn shut_down(&mut self, name: &'static str) {
        self.end(name);
        self.check();
    }

    fn end(&mut self, name: &'static str) {
        let mut process = self.processes.remove(name).unwrap();
        self.written.insert(name, process.ask("stop"));
        assert_eq!(process.ask("end"), "ended", "{name}");
        drop(process);
        self.publish();
    }

    /// Checks that exactly the running replicas are members and vote, that one of them leads the
    /// election, and that each process finds the configuration and all writes of the ended ones.
    fn check(&mut self) {
        self.expect("members", &self.listed().join(" "));
        self.expect("limit", &self.limit.to_string());
        self.all_write();
        wait_for("a leader", || match leaders(self.dir.path()).pop() {
            Some(line) if self.processes.keys().any(|name| line.starts_with(name)) => Ok(()),
            last => Err(format!("no running replica leads the election after {last:?}")),
        });
        for (writer, count) in self.written.clone() {
            for (name, process) in &mut self.processes {
                let stored = process.ask(&format!("stored load/{writer}"));
                assert_eq!(stored, count, "the writes of {writer}, as {name} reads them");
            }
            self.expect(&format!("watched load/{writer}"), &count);
        }
    }

    /// Waits until each process gives this answer.
    fn expect(&mut self, question: &str, expected: &str) {
        for (name, process) in &mut self.processes {
            wait_for(question, || match process.ask(question) {
                answer if answer == expected => Ok(()),
                answer => Err(format!("{question} of {name}: {answer:?}, not {expected:?}")),
            });
        }
    }

    /// Waits until each process has written some more.
    fn all_write(&mut self) {
        let written = |process: &mut Process| process.ask("written").parse::<u64>().unwrap();
        let before: Vec<u64> = self.processes.values_mut().map(written).collect();
        for ((name, process), before) in self.processes.iter_mut().zip(before) {
            wait_for("more writes", || match written(process) - before {
                WRITES.. => Ok(()),
                few => Err(format!("{name} has written only {few} times")),
            });
        }
    }

    /// Checks that the leaders of the election have worked one at a time, with rising tokens, and
    /// that each has led until its shutdown.
    fn check_leaders(&self) {
        let leaders = leaders(self.dir.path());
        println!("leaders: {leaders:?}\nwrites: {:?}", self.written);
        let token = |line: &String| line.split_once(' ').unwrap().1.parse::<u64>().expect(line);
        assert!(leaders.iter().map(token).is_sorted_by(|one, next| one < next), "{leaders:?}");
        for name in REPLICAS {
            let terms = leaders.iter().filter(|line| line.starts_with(name)).count();
            assert!(terms <= 1, "{name} has lost its leadership: {leaders:?}");
        }
    }
}
