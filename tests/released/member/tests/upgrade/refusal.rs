//! This version meets a release that is too old for it. `make upgrade` runs these tests with the
//! program of that release as the old one.
//!
//! The version that has the group keeps serving. The other one has to keep its data, and must not
//! take the refusal for the absence of a group.

use crate::group::{CLIENTS, Group, MEMBERS, NEW_LEVEL, OLD_LEVEL, Stop, Version};
use crate::process::{NEW, Process, addresses, old};
use quorate::admin::{Backup, BackupInfo};
use quorate_test_kit::wait_for;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Three times the 25 heartbeats after which replicas found a group.
const FOUNDING_TIME: Duration = Duration::from_secs(15);

#[test]
#[ignore = "`make upgrade` runs it"]
fn an_old_member_and_an_old_client_are_refused_after_a_restart_with_the_new_version() {
    let mut group = Group::found();
    group.all_write();
    // A shutdown could wait for the majority that has just ended.
    group.stop(2, Stop::Shutdown);
    group.stop(1, Stop::Kill);
    group.stop(0, Stop::Kill);
    group.start_all(0..2, Version::New);
    group.all_write();

    let before = contents(&group.dir(2));
    // At the second start, the old version would refuse a directory whose level has risen.
    for number in [2, 2, CLIENTS.start] {
        let error = group.start_refused(number, Version::Old);
        println!("the old version is refused: {error}");
        assert!(error.contains("start a newer version here"), "{error}");
        assert_eq!(contents(&group.dir(2)), before);
    }
    group.start_member(2, Version::New);
    group.wait_for_level(*NEW_LEVEL);
    group.start_all(CLIENTS, Version::New);
    group.all_write();
    group.finish();
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn a_new_member_among_old_ones_is_told_how_to_upgrade_and_can_go_back() {
    let mut group = Group::found();
    assert_names_the_ways(&group.start_refused(CLIENTS.start, Version::New));
    group.start_all(CLIENTS, Version::Old);
    check_new_among_old(&mut group, Version::New, Version::Old);
    group.wait_for_level(*OLD_LEVEL);
    group.finish();
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn a_new_replica_with_a_volume_among_old_ones_is_told_how_to_upgrade_and_can_go_back() {
    let mut group = Group::found();
    for member in MEMBERS {
        group.stop(member, Stop::Shutdown);
        group.start_member(member, Version::OldReplica);
    }
    group.start_all(CLIENTS, Version::Old);
    check_new_among_old(&mut group, Version::Replica, Version::OldReplica);
    group.finish();
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn new_replicas_found_no_group_beside_old_ones() {
    // The start of a name says whether the replica has a list of peers or an anchor.
    for kind in ["listed", "anchor"] {
        let mut service = Replicas::start(kind, &old());
        for replica in service.add(kind, NEW) {
            assert_names_the_ways(&replica.refusal());
        }
        service.assert_undisturbed();
    }
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn old_replicas_found_no_group_beside_new_ones() {
    for kind in ["listed", "anchor"] {
        let mut service = Replicas::start(kind, NEW);
        // The old version waits for five minutes before it fails.
        let waiting = service.add(kind, &old());
        waiting[0].assert_silent(FOUNDING_TIME);
        waiting.iter().for_each(|replica| replica.assert_silent(Duration::ZERO));
        service.assert_undisturbed();
    }
}

/// Starts the first member as `new`, with its directory and with an empty one, and then as `old`.
fn check_new_among_old(group: &mut Group, new: Version, old: Version) {
    group.all_write();
    group.stop(0, Stop::Shutdown);
    let dir = group.dir(0);
    let before = contents(&dir);
    assert_names_the_ways(&group.start_refused(0, new));
    assert_eq!(contents(&dir), before);

    let kept = dir.with_extension("kept");
    fs::rename(&dir, &kept).unwrap();
    assert_names_the_ways(&group.start_refused(0, new));
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&kept, &dir).unwrap();

    group.all_write();
    group.start_member(0, old);
    group.all_write();
}

fn assert_names_the_ways(error: &str) {
    println!("the new version is refused: {error}");
    assert!(error.contains("to 0.2.0 first, or stop all"), "{error}");
}

/// Describes the data in the directory of a stopped member. The hash includes the format level.
fn contents(dir: &Path) -> BackupInfo {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut backup = Vec::new();
    runtime.block_on(Backup::from_folder(dir, None, &mut backup)).unwrap();
    let file = dir.with_extension("backup");
    fs::write(&file, backup).unwrap();
    runtime.block_on(Backup::inspect(file)).unwrap()
}

/// Three replicas without volumes that serve, and the directory with their list and their anchor.
struct Replicas {
    serving: Vec<Process>,
    addresses: Vec<String>,
    dir: tempfile::TempDir,
}

impl Replicas {
    fn start(kind: &str, program: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut replicas = Self { serving: Vec::new(), addresses: Vec::new(), dir };
        replicas.serving = replicas.add(kind, program);
        replicas.serving.iter().for_each(|replica| assert_eq!(replica.line(), "ready"));
        replicas.assert_undisturbed();
        replicas
    }

    /// Lists and starts three more replicas, which would be enough for a group.
    fn add(&mut self, kind: &str, program: &str) -> Vec<Process> {
        let first = self.addresses.len();
        self.addresses.extend(addresses::<3>());
        let shared = self.dir.path();
        // The rename keeps a replica from reading half of the list.
        fs::write(shared.join("peers.new"), self.addresses.join("\n")).unwrap();
        fs::rename(shared.join("peers.new"), shared.join("peers")).unwrap();
        let start = |number: usize| {
            let mut command = Command::new(program);
            command.arg("rolled").arg(shared).arg(format!("{kind}-{number}"));
            Process::start(command.arg(&self.addresses[number]))
        };
        (first..first + 3).map(start).collect()
    }

    /// Checks that the first three replicas are the members, and go on writing. Each of them fails
    /// if one of its writes is lost.
    fn assert_undisturbed(&mut self) {
        let mut members = self.addresses[..3].to_vec();
        members.sort();
        for replica in &mut self.serving {
            wait_for("three voters", || match replica.ask("members") {
                answer if answer == members.join(" ") => Ok(()),
                answer => Err(answer),
            });
            let written = replica.ask("written");
            wait_for("a further write", || replica.ask("written") != written);
        }
    }
}
