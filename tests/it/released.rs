//! Opens the data of released versions: every key, revision, event and lease has to be there.
//!
//! `tests/released/README.md` says what the archives contain, and how to add one. The upgrade of running members is
//! tested by `make upgrade`.

#[path = "../released/member/src/data.rs"]
mod data;

use crate::kit::{PATIENCE, until};
use data::{ADDRESSES, AFTER, Contents, read_keys, read_leases, start_solo, start_three};
use quorate::{Backup, Client, Node};
use std::fmt::Debug;
use std::fs;
use std::io::Read;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use tempfile::TempDir;
use tokio::time::timeout;

/// The archives in `tests/released`: one for each level of formats.
const VERSIONS: [&str; 2] = ["5fdf7b6", "level-2"];

#[tokio::test(flavor = "multi_thread")]
async fn a_solo_member_of_an_earlier_release_restarts_with_all_its_data() {
    for folder in VERSIONS.map(unpack) {
        let expected = noted(&folder.path().join("solo.json"));
        // The first start may convert the data.
        for _ in 0..2 {
            let node = start_solo(folder.path()).await.unwrap();
            check(&node.client(), &expected).await;
            node.client().put(AFTER, "the upgrade").await.unwrap();
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_group_of_an_earlier_release_restarts_with_all_its_data() {
    let _ports = reserve_ports();
    for folder in VERSIONS.map(unpack) {
        let expected = noted(&folder.path().join("three.json"));
        for _ in 0..2 {
            let nodes = timeout(PATIENCE, start_three(folder.path())).await.unwrap().unwrap();
            for node in &nodes {
                check(&node.client(), &expected).await;
            }
            nodes[0].client().put(AFTER, "the upgrade").await.unwrap();
            for node in nodes {
                node.shutdown().await.unwrap();
            }
        }
    }
}

/// A backup has no history, but the keys keep their revisions.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_an_earlier_release_is_restored_with_every_key_and_lease() {
    for folder in VERSIONS.map(unpack) {
        let mut expected = noted(&folder.path().join("three.json"));
        // This key was written after the backup.
        let (revision, late, ..) = expected.events.pop().unwrap();
        expected.keys.remove(&late).unwrap();

        let (path, data) = (folder.path().join("three.backup"), folder.path().join("restored"));
        let info = Backup::inspect(&path).await.unwrap();
        assert_eq!((info.revision.get(), info.keys), (revision - 1, expected.keys.len() as u64));
        let restored = Backup::restore(&path, &data).await.unwrap();
        assert_eq!(restored.backup, info);
        let node = Node::builder(&data).solo().await.unwrap();
        let (revision, keys) = read_keys(&node.client()).await.unwrap();
        assert_eq!(revision, restored.revision.get());
        assert_same(keys, expected.keys);
        assert_same(read_leases(&node.client()).await.unwrap(), expected.leases);
        node.shutdown().await.unwrap();
    }
}

/// Unpacks the archive of a version into a new folder.
fn unpack(version: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let archive = format!("{}/tests/released/{version}.tar.br", env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    let archive = fs::File::open(archive).unwrap();
    brotli_decompressor::Decompressor::new(archive, 4096).read_to_end(&mut files).unwrap();
    unpack_tar(&files, folder.path());
    folder
}

/// Unpacks files with short names. Each begins at a multiple of 512 bytes, after a header of that size.
fn unpack_tar(mut archive: &[u8], folder: &Path) {
    while let Some((header, rest)) = archive.split_at_checked(512).filter(|it| it.0[0] != 0) {
        let text =
            |from, to| str::from_utf8(&header[from..to]).unwrap().trim_end_matches(['\0', ' ']);
        let (path, size) = (folder.join(text(0, 100)), text(124, 136));
        let size = usize::from_str_radix(size, 8).unwrap();
        if path.to_string_lossy().ends_with('/') {
            fs::create_dir_all(path).unwrap();
        } else {
            fs::write(path, &rest[..size]).unwrap();
        }
        archive = &rest[size.next_multiple_of(512)..];
    }
}

/// What a client of the released version has found in a group.
fn noted(file: &Path) -> Contents {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

async fn check(client: &Client, expected: &Contents) {
    let found = timeout(PATIENCE, Contents::read(client)).await.unwrap().unwrap();
    assert_eq!(found.revision, expected.revision);
    assert_same(&found.keys, &expected.keys);
    assert_same(&found.events, &expected.events);
    assert_same(&found.leases, &expected.leases);
}

/// Panics with the first difference, because everything together is too long to read.
#[track_caller]
fn assert_same<T: Debug + PartialEq>(
    found: impl IntoIterator<Item = T>,
    expected: impl IntoIterator<Item = T>,
) {
    let (mut found, mut expected) = (found.into_iter(), expected.into_iter());
    loop {
        let next = (found.next(), expected.next());
        assert_eq!(next.0, next.1);
        if next.0.is_none() {
            return;
        }
    }
}

/// Lets one test at a time use the addresses of the released groups, also if several test runs share this machine.
/// Members use TCP, so a UDP port of the same number can serve as the lock.
fn reserve_ports() -> UdpSocket {
    let lock = || UdpSocket::bind(ADDRESSES[0]).ok();
    let lock = until("another test run uses the ports of the released groups", lock);
    for address in ADDRESSES {
        if let Err(error) = TcpListener::bind(address) {
            panic!(
                "{address}: {error}. The released data folders name this address, so the test cannot use another one. \
                 End the program that listens there"
            );
        }
    }
    lock
}
