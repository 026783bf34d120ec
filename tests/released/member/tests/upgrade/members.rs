//! Upgrades a group of three processes from a released version to the current one, and goes back, under writes from
//! inside and outside. `make upgrade` builds the programs and runs this.
//!
//! ```text
//! member 0, 1, 2          each process writes its own key,         ┐
//! old client, new client  and watches all keys                     ├─ lines ─▶ Group::hear ─▶ one history
//!                                                                  ┘
//! ```
//!
//! Each revision is the next version of one key. So there is one history, and every process has to see all of it, once
//! and in order. `Group::hear` checks each event when it comes, and `Group::finish` whether each acknowledged write is
//! in the history.

use crate::group::{Group, NEW_LEVEL, OLD_LEVEL, Stop, Version};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Restarts members one after the other, and checks the group. Each step names a member and its next version.
fn roll(round: &str, stop: Stop, steps: &[(usize, Version)]) -> Group {
    let mut group = Group::start();
    for (member, version) in steps {
        group.all_write();
        group.stop(*member, stop);
        group.all_write();
        group.start_member(*member, *version);
    }
    group.all_write();
    println!("{round}, {stop:?}: {}", group.summary());
    group
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn no_write_or_event_is_lost_during_an_upgrade() {
    for stop in [Stop::Shutdown, Stop::Kill] {
        let steps = [(0, Version::New), (1, Version::New), (2, Version::New)];
        let mut group = roll("upgrade", stop, &steps);
        group.wait_for_level(*NEW_LEVEL);
        if *NEW_LEVEL > *OLD_LEVEL {
            check_refusal(&mut group);
        } else {
            // Both versions have the same formats, so a member can still go back.
            group.stop(0, stop);
            group.start_member(0, Version::Old);
            group.all_write();
        }
        group.finish();
    }
}

/// A member of the old version cannot read the new formats. It must not change the directory before it fails.
fn check_refusal(group: &mut Group) {
    group.stop(0, Stop::Shutdown);
    let before = files(&group.dir(0));
    let error = group.start_refused(0, Version::Old);
    println!("the old version is refused: {error}");
    assert!(error.contains("version"), "the error does not say what to do: {error}");
    let after = files(&group.dir(0));
    let changed: Vec<&PathBuf> =
        before.keys().chain(after.keys()).filter(|it| before.get(*it) != after.get(*it)).collect();
    assert_eq!(changed, Vec::<&PathBuf>::new(), "the old version has changed files");
    group.start_member(0, Version::New);
    group.all_write();
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn no_write_or_event_is_lost_when_a_partial_upgrade_is_rolled_back() {
    for stop in [Stop::Shutdown, Stop::Kill] {
        let steps = [(0, Version::New), (1, Version::New), (1, Version::Old), (0, Version::Old)];
        roll("two members upgraded, and back", stop, &steps).finish();
    }
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn all_members_can_be_downgraded_if_one_has_kept_the_format_level_from_rising() {
    for stop in [Stop::Shutdown, Stop::Kill] {
        let new = [(0, Version::NewThatHolds), (1, Version::New), (2, Version::New)];
        let old = [(1, Version::Old), (2, Version::Old), (0, Version::Old)];
        roll("all members upgraded, and back", stop, &[new, old].concat()).finish();
    }
}

#[test]
#[ignore = "`make upgrade` runs it"]
fn a_rolling_restart_converts_the_group_into_replicas_that_replace_wiped_members() {
    for stop in [Stop::Shutdown, Stop::Kill] {
        let steps = [0, 1, 2].map(|member| (member, Version::Replica));
        let mut group = roll("converted into replicas", stop, &steps);
        // A group that did not replace its voters would lose its majority with the second
        // directory.
        for member in 0..3 {
            group.stop(member, stop);
            std::fs::remove_dir_all(group.dir(member)).unwrap();
            group.start_member(member, Version::Replica);
            group.all_write();
        }
        println!("all directories wiped in turn, {stop:?}: {}", group.summary());
        group.finish();
    }
}

/// All files in a directory, with their bytes.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => files.extend(self::files(&path)),
            false => drop(files.insert(path.clone(), std::fs::read(path).unwrap())),
        }
    }
    files
}
