//! Opens the data of released versions: every key, revision, event and lease has to be there.
//!
//! `tests/released/README.md` says how to add an archive. `make upgrade` tests running members.
//!
//! | path in an archive | since | what it has |
//! |---|---|---|
//! | `solo` | 0.1.0 | a group of one that was shut down |
//! | `three/*` | 0.1.0 | a group of three that was killed. `three.backup` lacks its last write |
//! | `replicas/*` | 0.1.2 | three replicas. The third was shut down, and the others were killed |
//! | `anchor-closed` | 0.1.3 | an anchor after a shutdown |
//! | `anchor-crashed` | 0.1.3 | an anchor that lacks the last write, and the killed replica |
//! | `anchor-with-notes` | 0.1.4 | a closed anchor with a permit of 36 s, whose record has notes |
//! | `recovered.backup` | 0.1.4 | format 2, from a leader whose last write no follower had |
//! | `log-dir/*` | 0.1.5 | a killed group of one, with its log in a directory of its own |
//! | `held/*` | only 0.1.5 | a group of three at level 1. The third member lacks the last lease |
//! | `raised/*` | 0.1.5 | the same, but only the third member stopped before the level rose |
//! | `anchor-created` | 0.1.5 | an anchor as `quorate config set --create` leaves it |
//! | `anchor-with-changes` | 0.2.0 | like `anchor-crashed`, with a timeline, and its data in changes |
//! | `anchor-sealed` | 0.2.0 | the same, encrypted |
//! | `typed` | 0.2.0 | a group of one, with values that an older type has edited, and a paused task |
//!
//! A grant counts only from level 3 on, and the count is in the hash of the state. So the members of
//! `held` and `raised` differ if one applies a grant at another level than the others did.

#[path = "../../released/member/src/anchor.rs"]
mod anchor;
#[path = "../../released/member/src/anchor_data.rs"]
mod anchor_data;
#[path = "../../released/member/src/data.rs"]
mod data;
mod forms;
mod groups;
#[path = "../../released/member/src/replica_data.rs"]
mod replica_data;
mod stored;
mod typed;

use crate::kit::{PATIENCE, free_address, wait_for};
use anchor_data::{
    AnchorNotes, CLOSED, CRASHED, CREATED, FIRST_VALUE, PERMIT, SEALED, WITH_CHANGES, WITH_NOTES,
    next_token, start_anchored, start_on_anchor,
};
use data::{ADDRESSES, AFTER, Contents, read_keys, read_leases, start_solo, start_with_log_dir};
use groups::{assert_equal_states, join};
use quorate::admin::Backup;
use quorate::auth::Credentials;
use quorate::recipes::job::RunOutcome;
use quorate::{Client, ErrorKind, Node, Replica, Revision};
use replica_data::{LEASE_TTL, PASSWORD, ReplicaNotes, log_in, start_replicas};
use std::fmt::Debug;
use std::fs;
use std::io::Read;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

/// The archives in `tests/released`: one for each release.
const VERSIONS: [&str; 7] =
    ["5fdf7b6", "level-2", "1a65871d", "159d9de4", "9b011ff7", "ed280927", "7a7f9811"];
/// The archives that also have a group of replicas, with users and the records of recipes.
const WITH_REPLICAS: [&str; 5] = ["1a65871d", "159d9de4", "9b011ff7", "ed280927", "7a7f9811"];
/// The archives that also have the records and saved states of anchors.
const WITH_ANCHORS: [&str; 4] = ["159d9de4", "9b011ff7", "ed280927", "7a7f9811"];
/// The archives that also have a backup of format 2, and a record with notes.
const SINCE_LEVEL_5: [&str; 3] = ["9b011ff7", "ed280927", "7a7f9811"];
/// The archives that also have a log directory, and an anchor that a tool has created.
const WITH_LOG_DIR: [&str; 2] = ["ed280927", "7a7f9811"];
/// The archives that also have anchors with changes and encryption, and the group `typed`.
const SINCE_LEVEL_6: [&str; 1] = ["7a7f9811"];
/// A restart may add one tick of 10 s to the stored lease. Starting its time again would add 90 s.
const LEASE_GAIN_MAX: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn a_solo_member_of_an_earlier_release_restarts_with_all_its_data() {
    for dir in VERSIONS.map(unpack) {
        let expected = noted(&dir.path().join("solo.json"));
        // The first start may convert the data.
        for _ in 0..2 {
            let node = start_solo(dir.path()).await.unwrap();
            check(&node.client(), &expected).await;
            node.client().put(AFTER, "the upgrade").await.unwrap();
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_member_with_a_log_directory_restarts_with_all_its_data() {
    for dir in WITH_LOG_DIR.map(unpack) {
        let expected = noted(&dir.path().join("log-dir.json"));
        for _ in 0..2 {
            let node = start_with_log_dir(dir.path()).await.unwrap();
            check(&node.client(), &expected).await;
            node.client().put(AFTER, "the upgrade").await.unwrap();
            node.shutdown().await.unwrap();
        }
    }
}

/// A backup has no history, but the keys keep their revisions.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_an_earlier_release_is_restored_with_every_key_and_lease() {
    for dir in VERSIONS.map(unpack) {
        let mut expected = noted(&dir.path().join("three.json"));
        // This key was written after the backup.
        let (revision, late, ..) = expected.events.pop().unwrap();
        expected.keys.remove(&late).unwrap();

        let (path, data) = (dir.path().join("three.backup"), dir.path().join("restored"));
        let info = Backup::inspect(&path).await.unwrap();
        assert_eq!((info.revision.get(), info.keys), (revision - 1, expected.keys.len() as u64));
        let restored = Backup::restore(&path, &data).await.unwrap();
        assert_eq!(restored.backup, info);
        let address = free_address();
        let founder = Node::builder(&data).listen(&address).form([&address]).await.unwrap();
        let nodes = [join(&dir.path().join("joiner"), &address).await, founder];
        assert_equal_states(nodes.iter().map(Node::client)).await;
        for node in nodes {
            let (revision, keys) = read_keys(&node.client()).await.unwrap();
            assert!(revision > info.revision.get());
            assert_same(&keys, &expected.keys);
            assert_same(&read_leases(&node.client()).await.unwrap(), &expected.leases);
            node.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_an_earlier_release_restart_with_their_users_leases_and_recipes() {
    let _ports = reserve_ports().await;
    for dir in WITH_REPLICAS.map(unpack) {
        let notes = replica_notes(dir.path());
        let began = Instant::now();
        // The first start may convert the data.
        for is_last in [false, true] {
            let replicas = timeout(PATIENCE, start_replicas(dir.path())).await.unwrap().unwrap();
            assert_same(replicas.iter().map(Replica::member_id), notes.members.clone());
            let client = replicas[0].client();
            check_long_lease(&client, &notes, began).await;
            for (replica, address) in replicas.iter().zip(ADDRESSES) {
                assert_eq!(replica.client().status().await.unwrap().group, notes.group);
                check_keys_and_users(&replica.client(), address, &notes).await;
                let billing = log_in(address, Credentials::token(&notes.token)).await.unwrap();
                assert_eq!(billing.auth().status().await.unwrap().user.unwrap(), "billing");
            }
            if is_last {
                timeout(PATIENCE, continue_recipes(&client, &notes)).await.unwrap();
            }
            assert_equal_states(replicas.iter().map(Replica::client)).await;
            for replica in replicas {
                replica.shutdown().await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_replica_joins_those_of_an_earlier_release_and_gets_their_state() {
    let _ports = reserve_ports().await;
    for dir in WITH_REPLICAS.map(unpack) {
        let notes = replica_notes(dir.path());
        fs::remove_dir_all(dir.path().join("replicas/3")).unwrap();
        let replicas = timeout(PATIENCE, start_replicas(dir.path())).await.unwrap().unwrap();
        assert_equal_states(replicas.iter().map(Replica::client)).await;
        check_keys_and_users(&replicas[2].client(), ADDRESSES[2], &notes).await;
        for replica in replicas {
            replica.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_an_earlier_release_is_restored_with_users_and_recipes_but_no_tokens() {
    for dir in WITH_REPLICAS.map(unpack) {
        let notes = replica_notes(dir.path());
        let data = dir.path().join("restored");
        Backup::restore(dir.path().join("replicas.backup"), &data).await.unwrap();
        let node = Node::builder(&data).listen("127.0.0.1:0").solo().await.unwrap();
        let address = node.local_address().unwrap().to_string();
        check_keys_and_users(&node.client(), &address, &notes).await;
        let login = node.authenticator().log_in(&Credentials::token(&notes.token)).await;
        assert_eq!(login.unwrap_err().kind(), ErrorKind::Unauthenticated);
        timeout(PATIENCE, continue_recipes(&node.client(), &notes)).await.unwrap();
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_anchor_of_an_earlier_release_opens_with_all_data_and_higher_tokens() {
    let _ports = reserve_ports().await;
    for dir in WITH_ANCHORS.map(unpack) {
        check_anchor(&dir.path().join(CLOSED), UnsavedWrite::Kept).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_anchored_replica_of_an_earlier_release_restarts_with_its_unsaved_write() {
    let _ports = reserve_ports().await;
    for dir in WITH_ANCHORS.map(unpack) {
        check_anchor(&dir.path().join(CRASHED), UnsavedWrite::Kept).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_of_an_earlier_release_keeps_the_saved_writes_of_a_lost_replica() {
    let _ports = reserve_ports().await;
    for dir in WITH_ANCHORS.map(unpack) {
        let store = dir.path().join(CRASHED);
        fs::remove_dir_all(store.join("replica")).unwrap();
        check_anchor(&store, UnsavedWrite::Lost).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plain_or_encrypted_changes_of_an_earlier_release_give_all_saved_writes() {
    let _ports = reserve_ports().await;
    for dir in SINCE_LEVEL_6.map(unpack) {
        for (name, format) in [(WITH_CHANGES, 1), (SEALED, 2)] {
            let store = dir.path().join(name);
            let read = |object: &str| fs::read(store.join(object)).unwrap();
            assert_eq!(read("Backup")[..5], [b'Q', b'A', b'N', b'C', format], "{name}");
            assert_eq!(read("changes/1")[..5], [b'Q', b'C', b'H', b'G', format], "{name}");
            assert!(String::from_utf8(read("Record")).unwrap().contains(r#""timeline":"#));
            fs::remove_dir_all(store.join("replica")).unwrap();
            check_anchor(&store, UnsavedWrite::Lost).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_replica_of_an_earlier_release_restarts_on_its_encrypted_anchor() {
    let _ports = reserve_ports().await;
    for dir in SINCE_LEVEL_6.map(unpack) {
        check_anchor(&dir.path().join(SEALED), UnsavedWrite::Kept).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_with_the_notes_of_an_earlier_release_opens_with_all_data() {
    let _ports = reserve_ports().await;
    for dir in SINCE_LEVEL_5.map(unpack) {
        let store = dir.path().join(WITH_NOTES);
        assert!(fs::read_to_string(store.join("Record")).unwrap().contains(r#""notes":"#));
        check_anchor(&store, UnsavedWrite::Kept).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_anchor_that_a_tool_of_an_earlier_release_has_created_opens_with_its_value() {
    let _ports = reserve_ports().await;
    for dir in WITH_LOG_DIR.map(unpack) {
        let store = dir.path().join(CREATED);
        let noted = fs::read(store.join("notes.json")).unwrap();
        let written: Revision = serde_json::from_slice(&noted).unwrap();
        let (key, value) = FIRST_VALUE;
        for _ in 0..2 {
            let replica = timeout(PATIENCE, start_anchored(&store, PERMIT)).await.unwrap().unwrap();
            let client = replica.client();
            let found = client.get(key).await.unwrap().unwrap();
            assert_eq!((&found.value[..], found.mod_revision), (value.as_bytes(), written));
            let token = timeout(PATIENCE, next_token(&client)).await.unwrap().unwrap();
            assert!(token.get() > written.get(), "{token} follows {written}");
            check_second_replica(&store, &replica).await;
            replica.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_2_is_restored_with_a_new_revision_for_its_uncommitted_write() {
    for dir in SINCE_LEVEL_5.map(unpack) {
        let backup = dir.path().join("recovered.backup");
        assert!(fs::read(&backup).unwrap().starts_with(b"QBKP\x02"));
        let noted = fs::read(dir.path().join("recovered.json")).unwrap();
        let committed: Revision = serde_json::from_slice(&noted).unwrap();

        let data = dir.path().join("restored");
        Backup::restore(&backup, &data).await.unwrap();
        let node = Node::builder(&data).solo().await.unwrap();
        let client = node.client();
        assert_eq!(client.get("committed").await.unwrap().unwrap().mod_revision, committed);
        let uncommitted = client.get(AFTER).await.unwrap().unwrap();
        assert_eq!(uncommitted.value, "the loss of the majority");
        assert!(uncommitted.mod_revision > committed.next());
        node.shutdown().await.unwrap();
    }
}

/// What becomes of the write that followed the last save.
#[derive(Clone, Copy, PartialEq)]
enum UnsavedWrite {
    Kept,
    Lost,
}

/// Starts a replica on the anchor in `store`, and checks its data and its fencing tokens.
async fn check_anchor(store: &Path, unsaved: UnsavedWrite) {
    let notes = fs::read(store.join("notes.json")).unwrap();
    let notes: AnchorNotes = serde_json::from_slice(&notes).unwrap();
    let mut last_token = notes.last_token;
    // The second start opens what this version has made of the record and the backup.
    for is_last in [false, true] {
        let replica = timeout(PATIENCE, start_anchored(store, PERMIT)).await.unwrap().unwrap();
        let client = replica.client();
        check_keys_and_users(&client, ADDRESSES[0], &notes.saved).await;
        let found = client.get(AFTER).await.unwrap().map(|kv| kv.mod_revision);
        assert_eq!(found, (unsaved == UnsavedWrite::Kept).then_some(notes.unsaved));
        let lost = client.anchor_status().await.unwrap().unwrap().lost;
        let is_reported =
            lost.is_some_and(|it| it.after < notes.unsaved && notes.unsaved < it.before);
        assert_eq!(is_reported, unsaved == UnsavedWrite::Lost, "{lost:?}");
        let token = timeout(PATIENCE, next_token(&client)).await.unwrap().unwrap();
        assert!(token > last_token, "{token} follows {last_token}");
        last_token = token;
        if is_last {
            timeout(PATIENCE, continue_recipes(&client, &notes.saved)).await.unwrap();
        } else {
            check_second_replica(store, &replica).await;
        }
        replica.shutdown().await.unwrap();
    }
}

/// Checks that a new replica on the anchor in `store` gets the state of `first`.
async fn check_second_replica(store: &Path, first: &Replica) {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path()).listen(ADDRESSES[1]);
    let second = timeout(PATIENCE, start_on_anchor(store, PERMIT, builder)).await.unwrap().unwrap();
    assert_equal_states([first.client(), second.client()]).await;
    second.shutdown().await.unwrap();
}

fn replica_notes(dir: &Path) -> ReplicaNotes {
    serde_json::from_slice(&fs::read(dir.join("replicas.json")).unwrap()).unwrap()
}

/// Checks that the lease continues its time in a group that has run at most since `began`.
async fn check_long_lease(client: &Client, notes: &ReplicaNotes, began: Instant) {
    let lease = client.lease_time_to_live(notes.lease).await.unwrap().unwrap();
    assert_eq!(lease.ttl, LEASE_TTL);
    let least = notes.lease_remaining.saturating_sub(began.elapsed());
    let expected = least..notes.lease_remaining + LEASE_GAIN_MAX;
    assert!(expected.contains(&lease.remaining), "{lease:?}, not {expected:?}");
}

/// Checks the member that has this client and listens at `address`.
async fn check_keys_and_users(client: &Client, address: &str, notes: &ReplicaNotes) {
    assert_same(&read_keys(client).await.unwrap().1, &notes.keys);
    assert_eq!(client.auth().policy().await.unwrap(), notes.policy);
    let billing = log_in(address, Credentials::password("billing", PASSWORD)).await.unwrap();
    assert!(billing.get("billing/counted").await.unwrap().is_some());
    assert_eq!(billing.get("api/limit").await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    // Any user could revoke the lease if it had lost its owner.
    let guest = log_in(address, Credentials::password("guest", PASSWORD)).await.unwrap();
    let denial = guest.lease_revoke(notes.lease).await.unwrap_err();
    assert_eq!(denial.kind(), ErrorKind::PermissionDenied);
}

/// Checks that each recipe goes on from its stored records. This changes keys.
async fn continue_recipes(client: &Client, notes: &ReplicaNotes) {
    assert_eq!(client.counter("visits").add(1).await.unwrap(), -6);
    assert!(client.ids("orders").next().await.unwrap() > notes.last_id);

    let limit = client.config_with("api/limit", 0_u32).await.unwrap();
    let history = limit.history().await.unwrap();
    assert_same(history.iter().map(|version| version.value), [30, 20, 10, 0]);
    limit.rollback(history[2].revision).await.unwrap();
    assert_eq!(client.get("api/limit").await.unwrap().unwrap().value, "10");

    let mails = client.queue::<String>("mail");
    let dead = mails.dead().await.unwrap();
    assert_same(dead.iter().map(|(_, task)| task.as_deref().unwrap()), ["dead"]);
    let session = client.session(PATIENCE).await.unwrap();
    for expected in [("delivered", 2), ("waiting", 1)] {
        let task = mails.take(&session).await.unwrap();
        assert_eq!((task.value().as_str(), task.delivery()), expected);
        task.ack().await.unwrap();
    }

    // The job does not run again here: its stored slots can be ahead of this machine's clock.
    let mut job = client.job_status("report").await.unwrap().unwrap();
    assert_eq!(job.next, Some(notes.slots[1] + Duration::from_secs(1)));
    job.runs.sort_by_key(|run| run.slot);
    assert_same(job.runs.iter().map(|run| run.slot), notes.slots);
    let outcomes = [RunOutcome::Succeeded, RunOutcome::Failed("no paper".to_owned())];
    assert_same(job.runs.iter().map(|run| &run.outcome), &outcomes);
}

/// Unpacks the archive of a version into a new directory.
fn unpack(version: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = format!("{}/tests/released/{version}.tar.br", env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    let archive = fs::File::open(archive).unwrap();
    brotli_decompressor::Decompressor::new(archive, 4096).read_to_end(&mut files).unwrap();
    unpack_tar(&files, dir.path());
    dir
}

/// Unpacks files with short names. Each begins at a multiple of 512 bytes, after a header of that size.
fn unpack_tar(mut archive: &[u8], dir: &Path) {
    while let Some((header, rest)) = archive.split_at_checked(512).filter(|it| it.0[0] != 0) {
        let text =
            |from, to| str::from_utf8(&header[from..to]).unwrap().trim_end_matches(['\0', ' ']);
        let (path, size) = (dir.join(text(0, 100)), text(124, 136));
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
async fn reserve_ports() -> (UdpSocket, MutexGuard<'static, ()>) {
    // The tests of this run wait here, so that their turns do not count against `PATIENCE`.
    static TURN: Mutex<()> = Mutex::const_new(());
    let turn = TURN.lock().await;
    let lock = || UdpSocket::bind(ADDRESSES[0]).ok();
    let lock = wait_for("another test run uses the ports of the released groups", lock);
    for address in ADDRESSES {
        if let Err(error) = TcpListener::bind(address) {
            panic!(
                "{address}: {error}. The released data directories name this address, so the test cannot use another one. \
                 End the program that listens there"
            );
        }
    }
    (lock, turn)
}
