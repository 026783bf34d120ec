//! Closes a data or log directory to other users, and keeps it out of Git.
//!
//! New files and directories are private from their creation on. Those of 0.1 have the modes of the
//! umask, so each start tightens them.
//!
//! Invariants
//! - Only names that quorate makes are changed. The directory itself is changed only if it has no
//!   other names, because a service may keep its data beside files that others need.
//! - A failure fails no start. The file system may lack modes, or the owner may be another user.

use crate::lmdb;
use std::fs::{self, Metadata, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// An empty file that says that the anchor has had data of this replica's group.
pub(crate) const ANCHORED: &str = "ANCHORED";
/// A file with the id of this member's group, if a recovered group has replaced it.
pub(crate) const REPLACED: &str = "REPLACED";
/// The beginning of `dropped-<time>.backup`, a state that had writes which the group lacks.
pub(crate) const DROPPED: &str = "dropped";
const GITIGNORE: &str = ".gitignore";
/// The names in the top of the directory. `PEERS` is that of quorate-etcd.
const OWN_NAMES: [&str; 19] = [
    GITIGNORE,
    ANCHORED,
    "CURRENT",
    "LOCK",
    "OWNER",
    "PEERS",
    "PROCESS",
    REPLACED,
    "RESTORING",
    "UNTRUSTED",
    "discarded",
    "disk-test",
    DROPPED,
    "raft",
    "raft-log",
    "raft.move",
    "refounding",
    "refounding.backup",
    "retiring",
];
/// A number follows each of these.
const OWN_PREFIXES: [&str; 4] = ["dropped-", "foreign-", "retired-", "state-"];
/// The permissions of the group and of all other users.
const OF_OTHERS: u32 = 0o077;

/// Blocks. The caller holds the lock of `dir`.
pub(crate) fn tighten(dir: &Path) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    let mut is_shared = false;
    for entry in entries.flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if is_own(&name) {
            _ = tighten_tree(&entry.path());
        } else if name != "lost+found" {
            is_shared = true;
        }
    }
    if is_shared {
        return;
    }
    _ = fs::metadata(dir).and_then(|metadata| close(dir, &metadata));
    let ignore = dir.join(GITIGNORE);
    // The file is not synced, so a loss of power can leave it empty.
    if !ignore.metadata().is_ok_and(|metadata| metadata.len() > 0) {
        _ = lmdb::create_file(&ignore).and_then(|mut file| file.write_all(b"*\n"));
    }
}

fn is_own(name: &str) -> bool {
    let name = name.trim_suffix(".draft");
    let is_numbered = |prefix: &&str| {
        name.strip_prefix(prefix)
            .is_some_and(|rest| rest.trim_suffix(".backup").parse::<u64>().is_ok())
    };
    OWN_NAMES.contains(&name) || OWN_PREFIXES.iter().any(is_numbered)
}

fn tighten_tree(path: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    // An operator has made the link, and its target may belong to something else.
    if metadata.is_symlink() {
        return Ok(());
    }
    _ = close(path, &metadata);
    if metadata.is_dir() {
        for entry in fs::read_dir(path)?.flatten() {
            _ = tighten_tree(&entry.path());
        }
    }
    Ok(())
}

fn close(path: &Path, metadata: &Metadata) -> io::Result<()> {
    // The platform has chosen the mode of a volume, and other containers may depend on it.
    if metadata.mode() & OF_OTHERS == 0
        || (metadata.is_dir() && lmdb::is_mount_point(path, metadata)?)
    {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(metadata.mode() & !OF_OTHERS))
}
