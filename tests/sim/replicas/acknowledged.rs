//! The writes that wait for the anchor, and their judges. Each replica with an anchor makes them.
//!
//! | check | holds |
//! |---|---|
//! | the last group has each put, delete and setting, and each key that a comparison has found | unless the store has lost data |
//! | a counter gives no number twice | likewise |
//! | at any moment, a reader of the anchor finds no gap, and the latest put | likewise |
//!
//! While a replica of the release before may lead, only the settings count.

use super::anchored_work::AnchoredWork;
use super::process::{HEARTBEAT, Process};
use super::store::{StoreClient, StoreFault};
use crate::history::Moment;
use quorate::{Client, Error, KeyValue};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(40);
/// Enough for a first attempt and two whole saves in the slowest store.
const PUT_TIMEOUT: Duration = Duration::from_secs(60);

/// What the group has answered.
#[derive(Default)]
pub struct Acknowledged {
    /// Whether each key has to exist.
    keys: BTreeMap<String, bool>,
    latest_put: Option<String>,
    /// The key of the latest put that has begun.
    pub latest_attempt: Option<String>,
    numbers: BTreeSet<i64>,
    /// The least value of each setting.
    settings: BTreeMap<String, u64>,
    /// When the latest answered write has begun.
    pub latest_start: Moment,
    pub count: u64,
    /// Set for the check of liveness: in the slowest store, the other kinds can all time out.
    pub only_puts: bool,
}

impl Acknowledged {
    /// The acknowledged writes that the `stored` keys lack.
    pub fn lost_in(&self, stored: &[KeyValue]) -> Vec<String> {
        let find = |key: &str| stored.iter().find(|entry| entry.key == key);
        let keys = self.keys.iter().filter(|(key, exists)| find(key).is_some() != **exists);
        let mut lost = Vec::from_iter(keys.map(|(key, exists)| format!("{key} exists: {exists}")));
        for (key, least) in &self.settings {
            let value = find(key).and_then(|entry| serde_json::from_slice(&entry.value).ok());
            if value < Some(*least) {
                lost.push(format!("the setting {key} is {value:?}, and was {least}"));
            }
        }
        lost
    }
}

/// The kinds of writes, and what an answer promises.
enum Promise {
    Put(String),
    Key(String, bool),
    Number(i64),
    Setting(String, u64),
}

impl AnchoredWork {
    /// Makes one write of a random kind, and notes its answer.
    pub async fn write_saved(&self, process: &Process, client: &Client) -> Result<(), Error> {
        let (kind, pause) = {
            let dice = &mut process.shared.lock().unwrap().dice;
            (dice.roll(8), *dice.pick(&[0, 0, 1, 3, 8]))
        };
        sleep(HEARTBEAT * pause).await;
        let start = process.book.stamp();
        let may_have_old_leader = self.done.lock().unwrap().has_old_replicas;
        let key = format!("h{}/saved/{start:?}", process.host);
        let only_puts = self.done.lock().unwrap().acknowledged.only_puts;
        let promise = match if only_puts { u64::MAX } else { kind } {
            0 => Promise::Number(client.counter("numbers").add(1).await?),
            1 => {
                client.put(&key, "").timeout(TIMEOUT).await?;
                client.delete(&key).timeout(TIMEOUT).await?;
                Promise::Key(key, false)
            }
            2 => {
                client.unsaved().put(&key, "").await?;
                // A recovery may have lost the first write. The key exists in both cases.
                client.put_if_absent(&key, "").timeout(TIMEOUT).await?;
                Promise::Key(key, true)
            }
            3 => {
                let key = format!("h{}/setting", process.host);
                let value = start.as_micros() as u64;
                client.config(&key, 0).await?.set(&value).await?;
                Promise::Setting(key, value)
            }
            _ => {
                self.done.lock().unwrap().acknowledged.latest_attempt = Some(key.clone());
                client.put(&key, vec![7; 70]).timeout(PUT_TIMEOUT).await?;
                Promise::Put(key)
            }
        };
        if process.book.has_stopped(process.host) {
            return Ok(());
        }
        let done = &mut *self.done.lock().unwrap();
        let answers = &mut done.acknowledged;
        answers.latest_start = answers.latest_start.max(start);
        if may_have_old_leader && !matches!(promise, Promise::Setting(..)) {
            return Ok(());
        }
        answers.count += 1;
        match promise {
            Promise::Put(key) => {
                answers.keys.insert(key.clone(), true);
                answers.latest_put = Some(key);
            }
            Promise::Key(key, exists) => _ = answers.keys.insert(key, exists),
            Promise::Setting(key, value) => _ = answers.settings.insert(key, value),
            Promise::Number(number) => {
                if !answers.numbers.insert(number) && !done.is_wiped {
                    process.book.violation(format!("lost writes: the counter repeats {number}"));
                }
            }
        }
        Ok(())
    }

    /// Reads the anchor as a recovered group would, if all replicas were lost now.
    pub async fn read_anchor(&self, process: &Process) -> Result<(), Error> {
        let is_judged = || {
            let store = self.store.lock().unwrap();
            !store.has_lost_data
                && store.faults.get(&process.host) != Some(&StoreFault::UsesStandby)
        };
        let latest = self.done.lock().unwrap().acknowledged.latest_put.clone();
        let Some(key) = latest.filter(|_| is_judged()) else { return Ok(()) };
        if !self.store.lock().unwrap().counts_saves() {
            process.book.violation(format!("lost writes: the record does not count {key}"));
        }
        let store = StoreClient { host: process.host, store: Arc::clone(&self.store) };
        let contents = self.stored_group(store).contents().await?;
        let bytes = contents.bytes.unwrap_or_default();
        let lacks_key = !String::from_utf8_lossy(&bytes).contains(&key);
        if is_judged() && (lacks_key || contents.fault.is_some()) {
            let fault = contents.fault;
            process
                .book
                .violation(format!("lost writes: the anchor lacks {key}, or has {fault:?}"));
        }
        Ok(())
    }
}
