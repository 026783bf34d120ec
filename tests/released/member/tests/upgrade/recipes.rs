//! Processes of a released version and of the current one share the recipes. `make upgrade` builds
//! the programs and runs this.

use crate::process::{NEW, Process, form, leaders, old};
use quorate_test_kit::wait_for;

const OLD: usize = 0;
const LOW: usize = 1;
const HIGH: usize = 2;

struct Mixed {
    members: [Process; 3],
    dir: tempfile::TempDir,
}

impl Mixed {
    /// Starts one member of the old version, and two of the new version.
    fn start(mode: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mode = [mode, dir.path().to_str().unwrap()];
        Self { members: form([&old(), NEW, NEW], mode, dir.path()).0, dir }
    }

    fn order(&mut self, member: usize, order: &str) {
        assert_eq!(self.members[member].ask(order), "done");
    }

    /// Waits until each of these members gives this answer.
    fn expect(&mut self, members: &[usize], question: &str, expected: &str) {
        for member in members {
            wait_for(question, || match self.members[*member].ask(question) {
                answer if answer == expected => Ok(()),
                answer => Err(format!("{question} of {member}: {answer:?}, not {expected:?}")),
            });
        }
    }

    /// Waits until `name` works as the leader, and checks that all members name that leader with its token.
    fn expect_leader(&mut self, name: &str) {
        let line = wait_for("a leader", || match leaders(self.dir.path()).pop() {
            Some(line) if line.split(' ').next() == Some(name) => Ok(line),
            other => Err(format!("the last leader is {other:?}, not {name}")),
        });
        for member in &mut self.members {
            assert_eq!(member.ask("leader"), line);
        }
    }

    fn expect_instances(&mut self, serving: &str, or_all: &str) {
        self.expect(&[OLD, LOW, HIGH], "instances", serving);
        self.expect(&[LOW, HIGH], "instances-or-all", or_all);
    }
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn old_and_new_candidates_lead_one_at_a_time_with_rising_tokens() {
    let mut it = Mixed::start("recipes");
    it.order(OLD, "stand old 0");
    it.expect_leader("old");
    it.order(LOW, "stand low 1");
    it.expect(&[OLD], "candidates", "2");
    it.order(HIGH, "stand high 10");
    it.expect(&[OLD], "candidates", "3");
    it.expect_leader("old");

    // The priority counts before the order of arrival.
    it.order(OLD, "withdraw");
    it.expect_leader("high");
    it.order(OLD, "stand old 0");
    it.expect(&[OLD], "candidates", "3");

    it.order(LOW, "eligible false");
    it.expect(&[OLD], "candidates", "2");
    it.order(HIGH, "eligible false");
    it.expect_leader("old");

    it.order(LOW, "eligible true");
    it.expect(&[OLD], "candidates", "2");
    it.order(OLD, "withdraw");
    it.expect_leader("low");

    let leaders = leaders(it.dir.path());
    println!("{leaders:?}");
    let parse = |line: &String| {
        let (name, token) = line.split_once(' ').unwrap();
        (name.to_owned(), token.parse::<u64>().expect(line))
    };
    let (names, tokens): (Vec<_>, Vec<_>) = leaders.iter().map(parse).unzip();
    assert_eq!(names, ["old", "high", "old", "low"]);
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn old_and_new_consumers_see_the_serving_instances_of_both_versions() {
    let mut it = Mixed::start("recipes");
    it.order(LOW, "register a");
    it.order(HIGH, "register b");
    it.expect_instances("", "a b");
    it.order(OLD, "serving true");
    it.order(OLD, "register old");
    it.expect_instances("old", "old");
    it.order(LOW, "serving true");
    it.expect_instances("a old", "a old");
    it.order(HIGH, "serving true");
    it.order(LOW, "serving false");
    it.expect_instances("b old", "b old");
    it.order(OLD, "leave");
    it.expect_instances("b", "b");
    it.order(HIGH, "serving false");
    it.expect_instances("", "a b");
    it.order(LOW, "leave");
    it.expect_instances("", "b");
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn both_versions_share_configurations_queues_shards_and_jobs() {
    let mut it = Mixed::start("work");
    for (one, other) in [(OLD, LOW), (LOW, OLD)] {
        it.order(one, "set 1");
        it.order(one, "set 1");
        it.expect(&[other], "get", "1");
        it.order(other, "undo");
        it.expect(&[OLD, LOW], "get", "0");
        it.order(one, "push a");
        it.order(other, "push b");
        assert_eq!([other, one].map(|at| it.members[at].ask("take")), ["a", "b"]);
    }

    let writes = |it: &mut Mixed, prefix: &str| -> u64 {
        it.members[LOW].ask(&format!("writes {prefix}")).parse().unwrap()
    };
    let rests = |it: &mut Mixed, prefix| {
        let before = writes(it, prefix);
        std::thread::sleep(std::time::Duration::from_secs(1));
        (writes(it, prefix) == before).then_some(before).ok_or("it is written")
    };
    for member in [LOW, OLD, HIGH] {
        it.order(member, &format!("own {member}"));
        wait_for("plans that both versions accept", || rests(&mut it, "quorate/shards/"));
    }
    it.expect(&[OLD, LOW], "balanced", "8");

    let until_runs = |it: &mut Mixed, count| {
        wait_for("runs", || (writes(it, "ran/") >= count).then_some(()).ok_or("too few"));
    };
    it.order(OLD, "job");
    until_runs(&mut it, 1);
    it.expect(&[LOW], "control suspend", "true");
    it.expect(&[LOW], "running", "false");
    let runs = writes(&mut it, "ran/");
    it.expect(&[LOW], "control run", "true");
    until_runs(&mut it, runs + 1);
    assert_eq!(rests(&mut it, "ran/"), Ok(runs + 1));
    it.order(LOW, "job");
    assert_eq!(rests(&mut it, "ran/"), Ok(runs + 1));
    it.expect(&[LOW], "control resume", "true");
    until_runs(&mut it, runs + 10);
    it.expect(&[OLD], "get", "0");
}
