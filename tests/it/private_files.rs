//! The files of a member are closed to other users, and a start leaves foreign files alone.

use crate::kit::alone::is_alone_by;
use quorate::Node;
use quorate::admin::Backup;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
#[cfg(target_os = "linux")]
use std::process::Command;

/// `path` and all below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten();
    entries.flat_map(|entry| tree(&entry.unwrap().path())).chain([path.to_owned()]).collect()
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o777
}

fn open_paths(dir: &Path) -> Vec<PathBuf> {
    let is_open = |path: &PathBuf| mode(path) != if path.is_dir() { 0o700 } else { 0o600 };
    tree(dir).into_iter().filter(is_open).collect()
}

/// Gives the tree the modes that version 0.1.5 has left.
fn loosen(dir: &Path) {
    for path in tree(dir) {
        let mode = if path.is_dir() { 0o755 } else { 0o644 };
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
}

async fn run_once(dir: &Path) {
    Node::builder(dir).solo().await.unwrap().shutdown().await.unwrap();
}

#[tokio::test]
async fn new_directories_and_files_are_private_although_the_umask_allows_everything() {
    let name =
        "private_files::new_directories_and_files_are_private_although_the_umask_allows_everything";
    if !is_alone_by("sh", &["-c", r#"umask 0 && exec "$@""#, "sh"], name) {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let made = root.path().join("made");
    let node = Node::builder(made.join("data")).log_dir(made.join("log")).solo().await.unwrap();
    node.client().put("key", "value").await.unwrap();
    let mut backup = Vec::new();
    node.client().backup(&mut backup).await.unwrap();
    fs::write(root.path().join("backup"), backup).unwrap();
    Backup::restore(root.path().join("backup"), made.join("restored")).await.unwrap();
    assert_eq!(open_paths(&made), [] as [PathBuf; 0]);
    assert_eq!(fs::read(made.join("data/.gitignore")).unwrap(), b"*\n");
}

#[tokio::test]
async fn a_start_tightens_its_older_files_and_the_directory_only_if_that_has_no_others() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    run_once(&data).await;
    fs::create_dir_all(data.join("retired-17/raft")).unwrap();
    fs::write(data.join("retired-17/raft/log-00000001"), "old values").unwrap();
    loosen(&data);
    run_once(&data).await;
    assert_eq!(open_paths(&data), [] as [PathBuf; 0]);

    fs::remove_file(data.join(".gitignore")).unwrap();
    fs::write(data.join("index.html"), "").unwrap();
    loosen(&data);
    run_once(&data).await;
    assert_eq!(open_paths(&data), [data.join("index.html"), data.clone()]);
    assert!(!data.join(".gitignore").exists());
}

#[cfg(target_os = "linux")]
#[quorate_test_kit::needs(mount_namespaces)]
#[tokio::test]
async fn a_start_leaves_the_mode_of_a_mount_point_alone() {
    let flags = ["--user", "--map-root-user", "--mount"];
    let name = "private_files::a_start_leaves_the_mode_of_a_mount_point_alone";
    if !is_alone_by("unshare", &flags, name) {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let volume = root.path().join("volume");
    fs::create_dir(&volume).unwrap();
    loosen(&volume);
    assert!(Command::new("mount").arg("--bind").args([&volume; 2]).status().unwrap().success());
    run_once(&volume).await;
    assert_eq!(open_paths(&volume), std::slice::from_ref(&volume));
    assert!(Command::new("umount").arg("--lazy").arg(&volume).status().unwrap().success());
}
