//! Changed bytes in a data directory are detected at the start or when they are read. They are never returned as data.

use super::{Kept, builder, refused};
use crate::kit::Dice;
use crate::kit::damage::{copy, files, flip, flip_at, flip_bit, log_file, state_file};
use crate::kit::opener::{keys, open_elsewhere, value_of};
use futures::TryStreamExt;
use quorate::{Client, Error, ErrorKind, KeyRange, Node, Reason};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::timeout;

/// The data directory of a group of one that holds [`keys`], each with the value [`value_of`] it, after a clean
/// shutdown.
struct Directory(TempDir);

impl Directory {
    async fn filled() -> Self {
        let dir = Self(tempfile::tempdir().unwrap());
        // A group that begins at the clock would purge the entries that the tests damage.
        let node = builder(&dir.path()).revisions_without_clock().solo().await.unwrap();
        for key in keys() {
            node.client().put(&key, value_of(key.as_bytes())).await.unwrap();
        }
        node.shutdown().await.unwrap();
        dir
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn log(&self) -> PathBuf {
        log_file(&self.path())
    }

    fn state(&self) -> PathBuf {
        state_file(&self.path())
    }

    async fn start(&self) -> quorate::Result<Node> {
        builder(&self.path()).solo().await
    }
}

/// Checks that an error reports damaged data and contains the text.
fn is_corrupt(error: &Error, text: &str) {
    assert_eq!(error.kind(), ErrorKind::Storage, "{error}");
    assert!(matches!(error.reason(), Reason::Corrupt { .. }), "{error:?}");
    assert!(!error.is_retryable(), "{error}");
    assert!(error.to_string().contains(text), "{:?} does not say {text:?}", error.to_string());
}

/// Reads all keys and checks their values. Returns the first error.
async fn read_all(client: &Client) -> quorate::Result<()> {
    for key in keys() {
        let found = client.get(&key).await?;
        let found = found.unwrap_or_else(|| panic!("{key} was written, and is missing"));
        assert_eq!(found.value, value_of(key.as_bytes()), "a wrong value of {key}");
    }
    let all: Vec<_> = client.range(KeyRange::prefix("k/")).stream().try_collect().await?;
    assert_eq!(all.len(), keys().count());
    assert!(all.iter().all(|kv| kv.value == value_of(&kv.key)));
    Ok(())
}

/// If a row of the state has changed, the node refuses to start and names the table. If the byte is restored, the node
/// starts and no data is lost.
#[tokio::test]
async fn a_node_refuses_to_start_if_a_stored_value_is_damaged() {
    let dir = Directory::filled().await;
    let small = value_of(b"k/11");
    let large = value_of(b"k/17");
    let at_end = large.len() - 1;
    // The first and the last byte of a short value, and of a long one.
    for (known, skip) in [(&small, 0), (&small, small.len() - 1), (&large, 0), (&large, at_end)] {
        assert!(flip(&dir.state(), known, skip) > 0);
        let error = refused(dir.start().await, ErrorKind::Storage, "damaged");
        is_corrupt(&error, "table ");
        let mut changed = known.clone();
        changed[skip] ^= 0x40;
        assert!(flip(&dir.state(), &changed, skip) > 0, "the changed value was not found");
    }
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    node.shutdown().await.unwrap();
}

/// If the bytes of a key have changed, the node refuses to start: otherwise it would report the key as missing.
#[tokio::test]
async fn a_node_refuses_to_start_if_a_stored_key_is_damaged() {
    let dir = Directory::filled().await;
    for key in ["k/00", "k/21", "k/39"] {
        assert!(flip(&dir.state(), key.as_bytes(), 2) > 0);
        let error = refused(dir.start().await, ErrorKind::Storage, "");
        is_corrupt(&error, "");
        let mut changed = key.as_bytes().to_vec();
        changed[2] ^= 0x40;
        assert!(flip(&dir.state(), &changed, 2) > 0, "the changed key was not found");
    }
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    node.shutdown().await.unwrap();
}

/// The table names are bytes on the disk too. If one has changed, the node must not create an empty table in its place.
#[tokio::test]
async fn a_node_refuses_to_start_if_a_table_name_is_damaged() {
    let dir = Directory::filled().await;
    let tables = ["latest", "val", "ev", "kidx", "lease", "lease_keys", "dedup", "meta"];
    let before = dir.0.path().join("before");
    copy(&dir.path(), &before);
    for table in tables {
        let node_of = |name: &str| {
            // A node of LMDB's main table: the length of the name, the name, and four zero bytes.
            let mut bytes = vec![u8::try_from(name.len()).unwrap(), 0];
            bytes.extend_from_slice(name.as_bytes());
            bytes.extend_from_slice(&[0; 4]);
            bytes
        };
        assert!(flip(&dir.state(), &node_of(table), 2) > 0, "the name of {table} was not found");
        let error = refused(dir.start().await, ErrorKind::Storage, "");
        is_corrupt(&error, "");
        fs::remove_dir_all(dir.path()).unwrap();
        copy(&before, &dir.path());
    }
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    node.shutdown().await.unwrap();
}

/// If any byte of the log has changed, in an entry, a vote or the member's identity, the node refuses to start and
/// names the position. This includes the last record. If the byte is restored, the node starts and no data is lost.
#[tokio::test]
async fn a_damaged_log_is_refused_at_the_start_with_the_position() {
    let mut dice = Dice::new("a_damaged_log_is_refused_at_the_start_with_the_position");
    let dir = Directory::filled().await;
    let used = fs::read(dir.log()).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    let places = (0..=used).step_by(512).map(|block| block + dice.roll(512)).chain([used]);
    for at in places.collect::<Vec<_>>() {
        let bit = dice.roll(8);
        flip_bit(&dir.log(), at, bit);
        let error = refused(dir.start().await, ErrorKind::Storage, "log-00000002: byte ");
        is_corrupt(&error, &format!("byte {}: ", at / 512 * 512));
        flip_bit(&dir.log(), at, bit);
    }
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    node.shutdown().await.unwrap();
}

/// If bytes change under a running node, the read that finds them fails, and so does the node. Later requests fail at
/// once with the same cause, and the process keeps running.
#[tokio::test]
async fn a_running_node_fails_when_it_reads_damaged_bytes() {
    let dir = Directory::filled().await;
    let node = dir.start().await.unwrap();
    let client = node.client();
    read_all(&client).await.unwrap();
    assert!(flip(&dir.state(), &value_of(b"k/23"), 3) > 0);

    let error = refused(client.get("k/23").await, ErrorKind::Storage, "k/23 is damaged");
    is_corrupt(&error, "table latest: the row ");
    let cause = timeout(Duration::from_secs(10), node.failed()).await.unwrap();
    is_corrupt(&cause, "k/23 is damaged");
    // Later requests fail at once, not at their deadline.
    let soon = Duration::from_secs(5);
    let write = timeout(soon, client.put("k/24", "v")).await.unwrap();
    is_corrupt(&write.unwrap_err(), "k/23 is damaged");
    let read = timeout(soon, client.get("k/24")).await.unwrap();
    is_corrupt(&read.unwrap_err(), "k/23 is damaged");
    is_corrupt(&timeout(soon, node.ready()).await.unwrap().unwrap_err(), "k/23 is damaged");
    node.shutdown().await.unwrap();

    // No other key was damaged.
    let mut changed = value_of(b"k/23");
    changed[3] ^= 0x40;
    assert!(flip(&dir.state(), &changed, 3) > 0);
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    Kept::write(&node.client(), "after").await.check(&node.client()).await;
    node.shutdown().await.unwrap();
}

/// If a write finds a damaged row, its error names the damage and does not claim a bug of quorate.
#[tokio::test]
async fn a_write_that_finds_a_damaged_row_fails_with_an_error_that_names_the_key() {
    let dir = Directory::filled().await;
    let node = dir.start().await.unwrap();
    assert!(flip(&dir.state(), &value_of(b"k/23"), 3) > 0);
    let error = node.client().put("k/23", "new").await.unwrap_err();
    is_corrupt(&error, "k/23 is damaged");
    assert!(
        error.may_have_applied(),
        "the write is in the log, and other members may have applied it"
    );
    let cause = timeout(Duration::from_secs(10), node.failed()).await.unwrap();
    is_corrupt(&cause, "k/23 is damaged");
    node.shutdown().await.unwrap();
}

/// Flips single bits anywhere in the log or the state, most often in page headers of LMDB, which it does not verify.
/// The process must not crash and must not return wrong data, and each error must be a storage error.
///
/// `QUORATE_FLIPS` sets the number of flips, `QUORATE_SEED` selects them.
#[tokio::test]
async fn a_flipped_bit_causes_neither_a_crash_nor_wrong_data() {
    let mut dice = Dice::new("a_flipped_bit_causes_neither_a_crash_nor_wrong_data");
    let flips = std::env::var("QUORATE_FLIPS").map_or(24, |flips| flips.parse().unwrap());
    let dir = Directory::filled().await;
    let copied = dir.0.path().join("copy");
    let mut served = 0;
    for flip in 0..flips {
        copy(&dir.path(), &copied);
        let file = &files(&copied)[flip % 2];
        let bytes = fs::read(file).unwrap();
        let at = match flip % 6 {
            // Anywhere in the file; in one of the two meta pages; in the header of any page.
            0 | 1 => dice.roll(bytes.len()),
            2 | 3 => dice.roll(2) * 4096 + dice.roll(160),
            _ => dice.roll(bytes.len() / 4096) * 4096 + dice.roll(40),
        };
        flip_bit(file, at, dice.roll(8));
        let opened = open_elsewhere(&copied);
        let flipped = format!("{} at {at}", file.strip_prefix(&copied).unwrap().display());
        assert_eq!(opened.crash, None, "{flipped}: the process has died: {opened:?}");
        assert_eq!(opened.said("wrong"), None, "{flipped}: a wrong answer: {opened:?}");
        let refusals = ["refused", "answered", "failed"].map(|word| opened.said(word));
        for refusal in refusals.into_iter().flatten() {
            assert!(refusal.starts_with("Storage "), "{flipped}: {refusal}");
            assert!(!refusal.contains(" bug"), "{flipped}: {refusal}");
        }
        let is_served = opened.said("served").is_some();
        assert!(is_served || refusals.iter().any(Option::is_some), "{flipped}: {opened:?}");
        served += usize::from(is_served);
        fs::remove_dir_all(&copied).unwrap();
    }
    println!("{flips} flips: {served} harmless, the others refused");
}

/// A state file is refused with the right reason if its header names another version of LMDB, or is not a header of
/// LMDB.
#[tokio::test]
async fn a_node_refuses_to_start_if_its_state_or_log_file_has_an_unsupported_format() {
    let dir = Directory::filled().await;
    let file = dir.state();
    // Both meta pages begin with 16 bytes of page header, the magic number and the version.
    [20, 4096 + 20].into_iter().for_each(|at| flip_at(&file, at));
    let error = refused(dir.start().await, ErrorKind::Storage, "MDB_VERSION_MISMATCH");
    assert!(matches!(error.reason(), Reason::UnreadableFormat { .. }), "{error:?}");
    assert!(error.to_string().contains(file.parent().unwrap().to_str().unwrap()));
    [20, 4096 + 20].into_iter().for_each(|at| flip_at(&file, at));
    [16, 4096 + 16].into_iter().for_each(|at| flip_at(&file, at));
    is_corrupt(&dir.start().await.unwrap_err(), "cannot open");
    [16, 4096 + 16].into_iter().for_each(|at| flip_at(&file, at));
    // The log file of the previous format.
    let older = dir.path().join("raft/data.mdb");
    fs::write(&older, "").unwrap();
    let error = refused(dir.start().await, ErrorKind::Storage, "a log of format 1");
    assert!(matches!(error.reason(), Reason::UnreadableFormat { .. }), "{error:?}");
    fs::remove_file(&older).unwrap();
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    node.shutdown().await.unwrap();
}

/// Damages `CURRENT`, the small file that names the directory of the state.
#[tokio::test]
async fn a_node_refuses_to_start_if_the_file_named_current_is_damaged_or_missing() {
    let dir = Directory::filled().await;
    let current = dir.path().join("CURRENT");
    let name = fs::read(&current).unwrap();
    for wrong in ["", "state-000009", "state-1", "../state-000001", "state-000001\n", "\u{fffd}"] {
        fs::write(&current, wrong).unwrap();
        is_corrupt(&dir.start().await.unwrap_err(), "");
    }
    fs::remove_file(&current).unwrap();
    is_corrupt(&dir.start().await.unwrap_err(), "no CURRENT that names it");
    // Each single bit of the file.
    for at in 0..name.len() * 8 {
        let mut flipped = name.clone();
        flipped[at / 8] ^= 1 << (at % 8);
        fs::write(&current, flipped).unwrap();
        is_corrupt(&dir.start().await.unwrap_err(), "");
    }
    fs::write(&current, name).unwrap();
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    node.shutdown().await.unwrap();
}

/// If the log is missing, the node refuses to start. If the state is missing, the node rebuilds it from the log, or
/// refuses to start if the log has been purged.
#[tokio::test]
async fn a_node_refuses_to_start_without_its_log_but_rebuilds_a_missing_state_from_the_log() {
    let dir = Directory::filled().await;
    let aside = dir.0.path().join("aside");
    fs::rename(dir.path().join("raft"), &aside).unwrap();
    for _ in 0..2 {
        let error = dir.start().await.unwrap_err();
        is_corrupt(&error, "has a state, and has lost the log that led to it");
    }
    fs::remove_dir_all(dir.path().join("raft")).unwrap();
    fs::rename(&aside, dir.path().join("raft")).unwrap();

    let lose_the_state = || {
        fs::remove_dir_all(dir.state().parent().unwrap()).unwrap();
        fs::remove_file(dir.path().join("CURRENT")).unwrap();
    };
    lose_the_state();
    let node = dir.start().await.unwrap();
    read_all(&node.client()).await.unwrap();
    node.shutdown().await.unwrap();

    let node = builder(&dir.path()).snapshot_every(10).solo().await.unwrap();
    for number in 0..30 {
        node.client().put(format!("more/{number}"), "v").await.unwrap();
    }
    node.shutdown().await.unwrap();
    lose_the_state();
    is_corrupt(&dir.start().await.unwrap_err(), "purged");
}

/// The log alone would give the writes other revisions than they had.
#[tokio::test]
async fn a_group_that_began_at_the_clock_refuses_to_start_without_its_state() {
    let dir = Directory(tempfile::tempdir().unwrap());
    let node = dir.start().await.unwrap();
    node.client().put("key", "value").await.unwrap();
    node.shutdown().await.unwrap();
    fs::remove_dir_all(dir.state().parent().unwrap()).unwrap();
    fs::remove_file(dir.path().join("CURRENT")).unwrap();
    is_corrupt(&dir.start().await.unwrap_err(), "the data directory has nothing");
}
