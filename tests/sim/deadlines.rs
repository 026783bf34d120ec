//! The scenarios `deadlines` and `deadlines-anchor`: their clients, and the checks.
//!
//! **No key is deleted before its deadline, and no linearizable request sees a key after it.** The
//! checks use the simulated time, which no fault changes, and allow for the differences of right
//! clocks. At most one host has a wrong clock.
//!
//! Each write stores a key together with a permanent *witness*, which says when the key may end at
//! the earliest. So a reader can judge a missing key, also after a restore of older data.

use crate::book::{Book, Pages};
use crate::check::agreement::Truth;
use crate::check::replay::{State, text};
use crate::dice::Dice;
use crate::net::HostId;
use crate::system::wall_time;
use quorate::{
    Client, Compare, Event, Expiry, KeyRange, KeyValue, Op, OpResult, Result, TxnOutcome,
};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const KEYS: u64 = 16;
/// A right clock is up to 300 ms ahead, and the leader's monotonic clock can gain 150 ms between
/// two readings of the others.
const AHEAD_MAX: Duration = Duration::from_millis(500);
/// No right clock is behind, so only the second cause remains.
const BEHIND_MAX: Duration = Duration::from_millis(200);

/// What the clients of the scenario have done.
#[derive(Clone, Debug, Default)]
pub struct DeadlineRecords {
    /// The highest revision that a write has returned.
    acknowledged: u64,
    /// How many durations the group has turned into deadlines. That shows that it has read its clocks.
    pub durations: u64,
    pub counts: BTreeMap<String, u64>,
}

pub struct DeadlineClient<'a> {
    pub book: &'a Book,
    pub host: HostId,
    pub dice: &'a mut Dice,
}

impl DeadlineClient<'_> {
    /// Makes one request, and judges the answer.
    pub async fn step(&mut self, client: &Client) -> Result<()> {
        let key = format!("d/{:02}", self.dice.roll(KEYS));
        let witness = format!("{key}/witness");
        let began = SystemTime::now();
        let acknowledged = self.book.pages().deadlines.acknowledged;
        let both = || Op::range(KeyRange::prefix(&key));
        match self.dice.roll(100) {
            0..20 => self.write(client, &key, &witness).await,
            20..40 => {
                let found = client.get(&key).await?;
                found.iter().for_each(|entry| self.judge_seen(entry, began));
                Ok(())
            }
            40..70 => {
                let prefix = if self.dice.percent(70) { &key } else { "d/" };
                let entries = client.range(KeyRange::prefix(prefix)).await?.entries;
                self.judge(&entries, began, u64::MAX);
                Ok(())
            }
            _ => {
                let edit = Op::put(&key, "edited").expiry(Expiry::Keep);
                let txn = client.txn().when(Compare::exists(&key[..])).then(both()).then(edit);
                let outcome = txn.otherwise(both()).await?;
                // A write can see the key of a concurrent put, as if both had come in time.
                self.judge(&self.entries_of(&outcome), began, acknowledged);
                Ok(())
            }
        }
    }

    async fn write(&mut self, client: &Client, key: &str, witness: &str) -> Result<()> {
        let time = Duration::from_millis(self.dice.within(1, 2500));
        let earliest = from_millis(millis(SystemTime::now() + time));
        let is_moment = self.dice.percent(50);
        let expiry = if is_moment { Expiry::At(earliest) } else { Expiry::After(time) };
        let txn = client.txn().then(Op::put(key, "").expiry(expiry));
        let txn = txn.then(Op::put(witness, millis(earliest).to_string()));
        let entries = self.entries_of(&txn.then(Op::range(key)).await?);
        // Below the level of deadlines, the key gets a lease.
        let Some(deadline) = entries[0].expires_at else { return Ok(()) };
        let is_right = match is_moment {
            true => deadline == earliest,
            false => deadline <= SystemTime::now() + time + AHEAD_MAX,
        };
        self.book.pages().deadlines.durations += u64::from(!is_moment);
        self.expect(is_right, "deadlines given", || format!("{expiry:?} has become {entries:?}"));
        Ok(())
    }

    fn entries_of(&self, outcome: &TxnOutcome) -> Vec<KeyValue> {
        if !self.book.has_stopped(self.host) {
            let acknowledged = &mut self.book.pages().deadlines.acknowledged;
            *acknowledged = outcome.revision.get().max(*acknowledged);
        }
        let pages = outcome.results.iter().filter_map(|result| match result {
            OpResult::Range(page) => Some(page.entries.clone()),
            _ => None,
        });
        pages.flatten().collect()
    }

    /// Judges keys and witnesses that a request has returned. Keys after `revision_max` may be overdue.
    fn judge(&self, entries: &[KeyValue], began: SystemTime, revision_max: u64) {
        for witness in entries {
            let Some(key) = witness.key.strip_suffix(b"/witness") else { continue };
            let earliest = from_millis(text(&witness.value).parse().unwrap()) - BEHIND_MAX;
            let Some(entry) = entries.iter().find(|entry| entry.key == key) else {
                let is_due = SystemTime::now() + AHEAD_MAX >= earliest;
                self.expect(is_due, "expired keys missed", || format!("{witness:?} is early"));
                continue;
            };
            let is_kept = entry.lease.is_some() || entry.expires_at >= Some(earliest);
            self.expect(is_kept, "deadlines read", || format!("{entry:?} has lost {witness:?}"));
            if entry.mod_revision.get() <= revision_max {
                self.judge_seen(entry, began);
            }
        }
    }

    fn judge_seen(&self, entry: &KeyValue, began: SystemTime) {
        let is_in_time = entry.expires_at.is_none_or(|deadline| began <= deadline + BEHIND_MAX);
        let late = || format!("a request that began at {began:?} has seen {entry:?}");
        self.expect(is_in_time, "keys seen", late);
    }

    fn expect(&self, is_right: bool, what: &str, violation: impl FnOnce() -> String) {
        if self.book.has_stopped(self.host) {
            return;
        }
        *self.book.pages().deadlines.counts.entry(format!("deadlines: {what}")).or_default() += 1;
        if !is_right {
            self.book.violation(format!("deadlines: {}", violation()));
        }
    }
}

fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn from_millis(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis)
}

/// Checks the time of each expiry in the history. No client deletes a key.
pub fn check(pages: &Pages, truth: &Truth, violations: &mut Vec<String>) {
    let mut state = State { revision: 1, ..State::default() };
    for (revision, changes) in &truth.history {
        let shown = wall_time(pages.seen_at(*revision).expect("a member has shown it"));
        for event in changes.events.iter().filter(|event| matches!(event, Event::Delete { .. })) {
            let entry = &state.keys[&text(event.key())];
            if entry.expires_at.is_some_and(|deadline| shown + AHEAD_MAX < deadline) {
                violations.push(format!("deadlines: {entry:?} was deleted at {shown:?}"));
            }
        }
        state.advance(truth, *revision);
    }
}

/// The keys that should have expired by now, although no request may have asked for them.
pub fn overdue(truth: &Truth) -> Vec<String> {
    let mut state = State { revision: 1, ..State::default() };
    state.advance(truth, truth.head());
    let is_overdue = |deadline| deadline + BEHIND_MAX < SystemTime::now();
    state.keys.retain(|_, entry| entry.expires_at.is_some_and(is_overdue));
    state.keys.into_keys().collect()
}
