//! The readers in each replica with an anchor, and their judge: no reader has seen a change that a
//! recovery takes back. That holds from level 7 on, unless the store itself has lost data.
//!
//! They read the keys of [`super::acknowledged`], preferably one whose put is in flight.

use super::anchored_work::AnchoredWork;
use super::process::Process;
use quorate::{Client, Error, Event, KeyRange, KeyValue, Op, OpResult};
use std::collections::BTreeMap;

/// The keys that readers have seen, each with a report on its first reader.
#[derive(Clone, Default)]
pub struct Shown(BTreeMap<String, String>);

impl Shown {
    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// The shown keys that the `stored` ones lack. Nobody deletes such a key.
    pub fn taken_back<'a>(&'a self, stored: &'a [KeyValue]) -> impl Iterator<Item = &'a String> {
        let is_lost = |key: &String| !stored.iter().any(|entry| entry.key == *key);
        self.0.iter().filter(move |(key, _)| is_lost(key)).map(|(_, reader)| reader)
    }
}

impl AnchoredWork {
    /// Reads the key of the latest put, in one of the ways that promise a saved value.
    pub async fn read_saved(&self, process: &Process, client: &Client) -> Result<(), Error> {
        let Some(key) = self.done.lock().unwrap().acknowledged.latest_attempt.clone() else {
            return Ok(());
        };
        let way = process.shared.lock().unwrap().dice.roll(4);
        let (reader, found) = match way {
            0 => ("a get", client.get(&key).await?),
            1 => ("a range", client.range(KeyRange::prefix(&key)).await?.entries.pop()),
            2 => {
                let revision = client.range(KeyRange::key("never written")).await?.revision;
                let read = client.get(&key).at(revision);
                (
                    "the second read of a transaction",
                    read.consistency(quorate::Consistency::Serializable).await?,
                )
            }
            _ => {
                let unsaved = client.unsaved();
                let txn = unsaved.txn().then(Op::get(&key)).then(Op::delete("never written"));
                match txn.await?.results.swap_remove(0) {
                    OpResult::Get(found) => ("an unsaved write", found),
                    other => unreachable!("{other:?}"),
                }
            }
        };
        if let Some(entry) = found {
            self.note_shown(process, reader, &entry);
        }
        Ok(())
    }

    pub async fn watch_saved(&self, process: &Process, client: &Client) -> Result<(), Error> {
        let mut watch = client.watch(KeyRange::prefix("h")).await?;
        loop {
            for event in watch.recv().await?.events {
                if let Event::Put { kv, .. } = event {
                    self.note_shown(process, "a watch", &kv);
                }
            }
        }
    }

    fn note_shown(&self, process: &Process, reader: &str, entry: &KeyValue) {
        let key = String::from_utf8_lossy(&entry.key);
        // The other keys with this name begin as unsaved writes.
        let has_waited = key.contains("/saved/") && !entry.value.is_empty();
        let mut done = self.done.lock().unwrap();
        let has_level = !done.has_old_replicas && !self.holds_level;
        if has_waited && has_level && !process.book.has_stopped(process.host) {
            let text = format!("{reader} on h{} has shown {key}", process.host);
            done.shown.0.entry(key.into_owned()).or_insert(text);
        }
    }
}

/// The keys that the replicas have written, saved or not. In the slowest store, a linearizable read
/// of keys that are being written can time out, just as a put can.
pub async fn all_keys(client: Client) -> Result<Vec<KeyValue>, Error> {
    // This makes the member apply all acknowledged writes.
    _ = client.txn().await?;
    let all = client.range(KeyRange::prefix("h")).consistency(quorate::Consistency::Serializable);
    Ok(all.read_all().await?.0)
}
