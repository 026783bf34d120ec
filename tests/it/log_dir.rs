//! The log in a directory of its own: directories that do not belong together are refused and stay as they are, and the
//! log can be moved. `src/raft/directories/mod.rs` has the steps whose interruption these tests build by hand.

use crate::bad_input::{builder, refused};
use crate::kit::addresses;
use crate::kit::damage::{copy, flip};
use futures::future::join_all;
use quorate::admin::Backup;
use quorate::{ErrorKind, Node, Reason, Result};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Every file below `dir` with its content, and every directory.
pub(crate) fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(contents(&path));
        }
        found.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    found
}

/// A place for the directories of members, which the tests call by name.
struct Disk(TempDir);

impl Disk {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// The directories `data` and `log` of a member that has run once.
    async fn with_member() -> Self {
        let disk = Self::new();
        disk.run("data", Some("log"), 1).await;
        disk
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(name)
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.at(from), self.at(to)).unwrap();
    }

    fn copy(&self, from: &str, to: &str) {
        match self.at(from).is_dir() {
            true => copy(&self.at(from), &self.at(to)),
            false => drop(fs::copy(self.at(from), self.at(to)).unwrap()),
        }
    }

    fn remove(&self, name: &str) {
        fs::remove_dir_all(self.at(name)).or_else(|_| fs::remove_file(self.at(name))).unwrap();
    }

    fn names(&self, dir: &str) -> Vec<String> {
        let names = fs::read_dir(self.at(dir)).unwrap().map(|it| it.unwrap().file_name());
        let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    async fn start(&self, data: &str, log: Option<&str>) -> Result<Node> {
        match log {
            Some(log) => builder(&self.at(data)).log_dir(self.at(log)).solo().await,
            None => builder(&self.at(data)).solo().await,
        }
    }

    /// Starts a member, writes a key, and stops the member. The key's version shows that this is run number `number`.
    async fn run(&self, data: &str, log: Option<&str>, number: u64) {
        let node = self.start(data, log).await.unwrap();
        node.client().put("runs", "").await.unwrap();
        assert_eq!(node.client().get("runs").await.unwrap().unwrap().version, number);
        node.shutdown().await.unwrap();
    }

    /// Checks that a start is refused with these texts, and that it changes no file.
    async fn refuses(&self, data: &str, log: Option<&str>, texts: &[&str]) {
        let before = contents(self.0.path());
        let error = self.start(data, log).await.expect_err("the member has started");
        assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error:?}");
        let said = error.to_string().replace(self.at("").to_str().unwrap(), "");
        texts.iter().for_each(|it| assert!(said.contains(it), "{said:?} does not say {it:?}"));
        assert!(before == contents(self.0.path()), "the refused start has changed files: {said}");
    }
}

const DATA_DIRECTORY: [&str; 5] = [".gitignore", "CURRENT", "LOCK", "raft", "state-000001"];

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_log_directories_keeps_its_writes_after_a_crash() {
    let (disk, addresses) = (Disk::new(), addresses(3));
    for run in 1..=2 {
        let form = |member: usize| {
            let builder = builder(&disk.at(&format!("data-{member}"))).listen(&addresses[member]);
            builder.log_dir(disk.at(&format!("log-{member}"))).form(addresses.clone())
        };
        let nodes: Vec<_> =
            join_all((0..3).map(form)).await.into_iter().map(Result::unwrap).collect();
        nodes[0].ready().await.unwrap();
        nodes[0].client().put("runs", "").await.unwrap();
        assert_eq!(nodes[1].client().get("runs").await.unwrap().unwrap().version, run);
    }
    assert!(disk.at("data-0/raft").is_file() && disk.at("log-0/raft-log/log-00000001").is_file());
}

#[tokio::test]
async fn the_log_link_file_has_a_fixed_format_and_a_damaged_or_newer_one_is_refused() {
    let disk = Disk::with_member().await;
    assert_eq!(disk.names("data"), DATA_DIRECTORY);
    assert_eq!(disk.names("log"), [".gitignore", "LOCK", "OWNER", "raft-log"]);
    let link = |starts: u32| {
        let (data, log) = (disk.at("data"), disk.at("log"));
        let rest =
            format!("token {:032x}\nstarts {starts}\ndata {data:?}\nlog {}\n", 7, log.display());
        format!("quorate log link 1\ncrc32c {:08x}\n{rest}", crc32c::crc32c(rest.as_bytes()))
    };
    let files = [disk.at("data/raft"), disk.at("log/OWNER")];
    files.iter().for_each(|file| fs::write(file, link(41)).unwrap());
    disk.run("data", Some("log"), 2).await;
    files.iter().for_each(|file| assert_eq!(fs::read_to_string(file).unwrap(), link(42)));

    assert_eq!(flip(&files[0], b"starts 42", 7), 1);
    refused(
        disk.start("data", Some("log")).await,
        ErrorKind::Storage,
        "copy the other one over it",
    );
    fs::write(&files[0], link(42).replace("link 1", "link 2")).unwrap();
    refused(disk.start("data", Some("log")).await, ErrorKind::Storage, "has format 2");
    disk.copy("log/OWNER", "data/raft");
    disk.run("data", Some("log"), 3).await;
}

#[tokio::test]
async fn a_restart_with_log_dir_omitted_added_or_changed_is_refused() {
    let disk = Disk::with_member().await;
    disk.refuses("data", None, &["last at log: set log_dir"]).await;
    disk.refuses("data", Some("other"), &["other does not have the log of data", "was log at"])
        .await;
    disk.refuses("log", Some("data"), &["log is a log directory", "data directory \"data\""]).await;
    disk.refuses("log", None, &["log is a log directory"]).await;
    disk.run("data", Some("log"), 2).await;

    disk.run("inside", None, 1).await;
    disk.refuses("inside", Some("other"), &["leave log_dir out", "rename raft to raft.move"]).await;
    disk.run("inside", None, 2).await;
}

#[tokio::test]
async fn a_start_is_refused_if_the_log_volume_or_data_volume_is_unmounted_or_wiped() {
    let disk = Disk::with_member().await;
    for (volume, text) in
        [("log", "mount the volume of the log"), ("data", "mount the volume of the data")]
    {
        disk.rename(volume, "away");
        disk.refuses("data", Some("log"), &[text]).await;
        fs::create_dir(disk.at(volume)).unwrap();
        disk.refuses("data", Some("log"), &[text]).await;
        disk.rename("away", volume);
    }
    disk.rename("log/raft-log", "away");
    disk.refuses("data", Some("log"), &["has lost the log of data"]).await;
    disk.rename("away", "log/raft-log");
    disk.run("data", Some("log"), 2).await;
}

#[tokio::test]
async fn a_log_dir_that_holds_the_log_or_data_of_another_member_is_refused() {
    let disk = Disk::with_member().await;
    disk.run("data-2", Some("log-2"), 1).await;
    disk.run("inside", None, 1).await;
    disk.refuses("data", Some("log-2"), &["another member, whose data directory was \"data-2\""])
        .await;
    disk.refuses("data-2", Some("log"), &["another member, whose data directory was \"data\""])
        .await;
    disk.refuses("new", Some("log"), &["new is not that member", "an empty log directory"]).await;
    for other in ["data", "inside", "inside/raft", "log/raft-log"] {
        disk.refuses("new", Some(other), &["give the log a directory of its own"]).await;
    }
    for own in ["new", "new/.", "new/raft"] {
        disk.refuses("new", Some(own), &["overlaps"]).await;
    }
    refused(builder(&disk.at("new")).log_dir("").solo().await, ErrorKind::InvalidInput, "is empty");
    disk.run("new", Some("new/fast"), 1).await;
}

#[tokio::test]
async fn only_one_of_two_new_members_starts_if_both_use_the_same_log_directory() {
    let disk = Disk::new();
    let started = join_all(["a", "b"].map(|data| disk.start(data, Some("log")))).await;
    assert_eq!(started.iter().flatten().count(), 1, "{started:?}");
    let (first, second) = if started[0].is_ok() { ("a", "b") } else { ("b", "a") };
    for node in started.into_iter().flatten() {
        node.shutdown().await.unwrap();
    }
    disk.refuses(second, Some("log"), &["is not that member"]).await;
    disk.run(first, Some("log"), 1).await;
}

#[tokio::test]
async fn a_copy_of_the_data_directory_cannot_open_a_log_that_is_in_use() {
    let disk = Disk::new();
    let node = disk.start("data", Some("log")).await.unwrap();
    fs::create_dir(disk.at("copy")).unwrap();
    disk.copy("data/raft", "copy/raft");
    refused(
        disk.start("copy", Some("log")).await,
        ErrorKind::Storage,
        "log is open in another node",
    );
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_restored_data_directory_needs_an_empty_log_directory() {
    let disk = Disk::with_member().await;
    let mut backup = Vec::new();
    Backup::from_folder(disk.at("data"), Some(&disk.at("log")), &mut backup).await.unwrap();
    fs::write(disk.at("backup"), backup).unwrap();
    refused(
        Backup::restore(disk.at("backup"), disk.at("log")).await,
        ErrorKind::InvalidInput,
        "in the way",
    );
    disk.remove("data");
    Backup::restore(disk.at("backup"), disk.at("data")).await.unwrap();
    disk.refuses("data", Some("log"), &["has a restored backup, give it an empty log directory"])
        .await;
    disk.run("data", Some("new-log"), 2).await;
}

#[tokio::test]
async fn a_member_starts_from_relocated_data_and_log_directories_but_not_from_an_outdated_copy() {
    let disk = Disk::with_member().await;
    disk.copy("log", "log-2");
    disk.copy("data", "data-2");
    disk.run("data-2", Some("log-2"), 2).await;
    disk.refuses("data-2", Some("log"), &["log is an older copy", "was log-2 at"]).await;
    disk.run("data-2", Some("log-2"), 3).await;
    disk.refuses("data", Some("log-2"), &["data is an older copy", "last at \"data-2\""]).await;
}

#[tokio::test]
async fn a_member_starts_even_if_updating_the_start_counter_in_its_log_link_files_fails() {
    let disk = Disk::with_member().await;
    disk.copy("data/raft", "before");
    for run in 2..=3 {
        disk.copy("before", "data/raft");
        disk.run("data", Some("log"), run).await;
    }
    // Neither file can be replaced, as on a full disk.
    fs::create_dir(disk.at("log/OWNER.draft")).unwrap();
    disk.run("data", Some("log"), 4).await;
}

#[tokio::test]
async fn the_log_moves_to_a_log_directory_then_to_another_and_back_to_the_data_directory() {
    let disk = Disk::new();
    disk.run("data", None, 1).await;
    let mut before = None;
    for (run, log) in [(2, Some("log")), (4, Some("log-2")), (6, None)] {
        disk.rename("data/raft", "data/raft.move");
        disk.refuses("data", before, &["the options name the place where it is"]).await;
        disk.run("data", log, run).await;
        assert_eq!(disk.names("data"), DATA_DIRECTORY);
        before.into_iter().for_each(|old| assert_eq!(disk.names(old), [".gitignore", "LOCK"]));
        disk.refuses("data", before, &[]).await;
        disk.run("data", log, run + 1).await;
        before = log;
    }
    assert!(disk.at("data/raft/log-00000001").is_file());
}

#[tokio::test]
async fn moving_the_log_to_another_directory_is_refused_if_the_log_could_be_lost() {
    let disk = Disk::with_member().await;
    disk.run("inside", None, 1).await;
    disk.rename("inside/raft", "inside/raft.moved");
    refused(disk.start("inside", Some("new")).await, ErrorKind::Storage, "has lost the log");
    assert!(!disk.at("new").exists() && !disk.at("inside/raft").exists());
    disk.rename("inside/raft.moved", "inside/raft.move");
    disk.refuses("inside", Some("log"), &["is not that member"]).await;
    // Version 0.1.0 does not know `raft.move`, and creates an empty log beside it.
    disk.copy("log/raft-log", "inside/raft");
    disk.refuses("inside", None, &["has both raft and raft.move"]).await;

    disk.copy("data/raft", "data/raft.move");
    disk.refuses("data", Some("log"), &["has both raft and raft.move"]).await;
    disk.remove("data/raft");
    disk.refuses("data", Some("log/raft-log/new"), &["which the move deletes"]).await;
    disk.rename("log", "away");
    disk.refuses("data", None, &["rename it back to raft", "mount the volume"]).await;
    disk.rename("away", "log");
    disk.run("data", None, 2).await;
}

/// Writes what a start leaves after the first `steps` steps of setting up the directory `log`.
fn set_up(disk: &Disk, steps: usize, from: Option<&str>) {
    let rest =
        format!("token {:032x}\nstarts 0\ndata \"data\"\nlog {}\n", 7, disk.at("log").display());
    let link =
        format!("quorate log link 1\ncrc32c {:08x}\n{rest}", crc32c::crc32c(rest.as_bytes()));
    ["data", "log"].iter().for_each(|name| fs::create_dir_all(disk.at(name)).unwrap());
    for step in 0..steps {
        match (step, from) {
            (0, _) => fs::write(disk.at("data/raft.draft"), &link[..30]).unwrap(),
            (1, _) => fs::write(disk.at("data/raft.new"), &link).unwrap(),
            (2, _) => fs::write(disk.at("log/OWNER.draft"), &link[..30]).unwrap(),
            (3, _) => fs::write(disk.at("log/OWNER"), &link).unwrap(),
            (4, _) => fs::create_dir(disk.at("log/raft-log")).unwrap(),
            (5, Some(_)) => fs::write(disk.at("log/raft-log/log-00000001"), "QLOG").unwrap(),
            (6, Some(from)) => disk.copy(from, "log/raft-log"),
            (7, _) => disk.rename("data/raft.new", "data/raft"),
            (8, Some(from)) => disk.remove(&format!("{from}/log-00000001")),
            _ => {}
        }
    }
}

#[tokio::test]
async fn an_interrupted_setup_of_a_log_directory_is_completed_by_the_next_start() {
    let interrupted = async |steps| {
        let disk = Disk::new();
        set_up(&disk, steps, None);
        disk.run("data", Some("log"), 1).await;
        disk.run("data", Some("log"), 2).await;
    };
    join_all([1, 2, 3, 4, 5, 8].map(interrupted)).await;
}

#[tokio::test]
async fn an_interrupted_move_of_the_log_to_a_log_directory_is_completed_by_the_next_start() {
    let interrupted = async |steps| {
        let disk = Disk::new();
        disk.run("data", None, 1).await;
        disk.rename("data/raft", "data/raft.move");
        set_up(&disk, steps, Some("data/raft.move"));
        disk.run("data", Some("log"), 2).await;
        assert_eq!(disk.names("data"), DATA_DIRECTORY, "after {steps} steps");
    };
    join_all((1..=9).map(interrupted)).await;
}

#[tokio::test]
async fn an_interrupted_move_of_the_log_to_the_data_directory_is_completed_by_the_next_start() {
    let interrupted = async |steps| {
        let disk = Disk::with_member().await;
        disk.rename("data/raft", "data/raft.move");
        fs::create_dir(disk.at("data/raft.copy")).unwrap();
        for step in 0..steps {
            match step {
                0 => fs::write(disk.at("data/raft.copy/log-00000001"), "QLOG").unwrap(),
                1 => disk.copy("log/raft-log", "data/raft.copy"),
                2 => disk.rename("data/raft.copy", "data/raft"),
                3 => disk.remove("log/raft-log"),
                _ => disk.remove("log/OWNER"),
            }
        }
        disk.run("data", None, 2).await;
        assert_eq!(disk.names("data"), DATA_DIRECTORY, "after {steps} steps");
        assert_eq!(disk.names("log"), [".gitignore", "LOCK"], "after {steps} steps");
    };
    join_all((0..=5).map(interrupted)).await;
}
