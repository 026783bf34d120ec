//! The scenario `transact`: what its clients record, and the checks.
//!
//! **The writes of a closure are applied at most once, in a state in which its reads return the same.** Each run of a
//! closure writes its name into [`STAMP`], so the history shows which run each revision belongs to.
//!
//! Each revision also keeps the rules of the application:
//!
//! | rule | is broken by |
//! |---|---|
//! | the accounts have the same total | a lost update, or a deleted account that counts as unchanged |
//! | at most [`SEATS_MAX`] seats are taken | a missed insert |
//! | the last seat is never given up | a missed delete |
//! | [`TALLY`] has the number of seats, although its writers do not read it | either |

use crate::book::Pages;
use crate::check::agreement::Truth;
use crate::check::replay::{State, text};
use quorate::client::KeyVersions;
use quorate::{Event, KeyValue};
use std::collections::BTreeMap;

pub const ACCOUNTS: [&str; 4] = ["t/account/0", "t/account/1", "t/account/2", "t/account/3"];
/// The balance of an account that has no key. A transfer deletes the key of an account that returns to this balance.
pub const DEPOSIT: u64 = 3;
pub const SEATS: &str = "t/seat/";
pub const SEATS_MAX: u64 = 4;
pub const TALLY: &str = "t/tally";
pub const STAMP: &str = "t/stamp";

/// What the clients of the scenario have done.
#[derive(Clone, Debug, Default)]
pub struct Closures {
    /// The runs that have asked for a commit. The index of a run is its name.
    pub runs: Vec<ClosureRun>,
    /// The answers of `Client::versions`, each with its key and limit.
    pub versions: Vec<(&'static str, usize, KeyVersions)>,
    pub counts: BTreeMap<String, u64>,
}

#[derive(Clone, Debug)]
pub struct ClosureRun {
    pub reads: Vec<Read>,
    /// Whether the client has said that this run was committed. `None` if it could not know, or was killed.
    pub is_committed: Option<bool>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Read {
    Key(&'static str, Option<KeyValue>),
    Seats(Vec<KeyValue>),
    SeatCount(u64),
}

impl Closures {
    pub fn count(&mut self, what: &str) {
        *self.counts.entry(format!("closures: {what}")).or_default() += 1;
    }
}

/// The number in a value. `missing` if there is none.
pub fn number(kv: Option<&KeyValue>, missing: u64) -> u64 {
    kv.map_or(missing, |kv| text(&kv.value).parse().expect("only numbers are written"))
}

/// Runs the checks. Returns statistics.
pub fn check(pages: &Pages, truth: &Truth, violations: &mut Vec<String>) -> BTreeMap<String, u64> {
    let mut closures = pages.closures.clone();
    let mut applied = vec![0; closures.runs.len()];
    let mut state = State { revision: 1, ..State::default() };
    for (revision, changes) in &truth.history {
        let Some(index) = changes.events.iter().find_map(stamp) else { continue };
        applied[index] += 1;
        state.advance(truth, revision - 1);
        let reads = &closures.runs[index].reads;
        let stale = reads.iter().find(|read| **read != read_again(read, &state));
        let stale = stale.map(|read| format!("had read {read:?}, which has changed"));
        let seats_before = seats(&state).len();
        state.advance(truth, *revision);
        for what in broken_rule(&state, seats_before).into_iter().chain(stale) {
            violations.push(format!("closures: run {index}, at revision {revision}, {what}"));
        }
    }
    for (index, applied) in applied.into_iter().enumerate() {
        match (pages.closures.runs[index].is_committed, applied) {
            (Some(true), 1) | (Some(false), 0) => {}
            (None, 0) => closures.count("commits without an answer, not applied"),
            (None, 1) => closures.count("commits without an answer, applied"),
            (said, _) => violations.push(format!(
                "closures: run {index} was applied {applied} times, and its client said {said:?}"
            )),
        }
    }
    for (key, limit, got) in &closures.versions {
        if !are_versions_right(key, *limit, got, truth) {
            violations.push(format!("versions: wrong for {key} with the limit {limit}: {got:?}"));
        }
    }
    closures.counts
}

fn stamp(event: &Event) -> Option<usize> {
    let Event::Put { kv, .. } = event else { return None };
    (kv.key == STAMP).then(|| number(Some(kv), 0) as usize)
}

fn seats(state: &State) -> Vec<KeyValue> {
    state.keys.values().filter(|kv| kv.key.starts_with(SEATS.as_bytes())).cloned().collect()
}

fn read_again(read: &Read, state: &State) -> Read {
    match read {
        Read::Key(key, _) => Read::Key(key, state.keys.get(*key).cloned()),
        Read::Seats(_) => Read::Seats(seats(state)),
        Read::SeatCount(_) => Read::SeatCount(seats(state).len() as u64),
    }
}

fn broken_rule(state: &State, seats_before: usize) -> Option<String> {
    let total: u64 = ACCOUNTS.iter().map(|key| number(state.keys.get(*key), DEPOSIT)).sum();
    let (seats, tally) = (seats(state).len() as u64, number(state.keys.get(TALLY), 0));
    let is_kept = total == DEPOSIT * ACCOUNTS.len() as u64
        && seats <= SEATS_MAX
        && (seats > 0 || seats_before == 0)
        && tally == seats;
    (!is_kept).then(|| format!("leaves a total of {total}, {seats} seats and a tally of {tally}"))
}

/// Whether the list has the newest changes of the key without a gap, and ends for the cause that it names.
fn are_versions_right(key: &str, limit: usize, got: &KeyVersions, truth: &Truth) -> bool {
    let history = truth.history.range(..=got.revision.get()).rev();
    let all = history.flat_map(|(_, changes)| &changes.events).filter(|it| it.key() == key);
    let brief = |event: &Event| match event {
        Event::Put { kv, .. } => (event.revision(), Some(kv.clone())),
        _ => (event.revision(), None),
    };
    let (all, listed): (Vec<_>, Vec<_>) =
        (all.map(brief).collect(), got.events.iter().map(brief).collect());
    let ends_rightly = match (all.get(listed.len()), got.compacted) {
        (Some(_), None) => got.more && listed.len() == limit,
        (Some((next, _)), Some(start)) => !got.more && *next < start,
        (None, _) => !got.more,
    };
    all.starts_with(&listed) && ends_rightly
}
