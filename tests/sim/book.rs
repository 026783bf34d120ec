//! The event log of a run: what all clients did and saw, in the order in which it happened.
//!
//! A run has one thread, so this order is exact. A stamp is the simulated time, made larger than the previous stamp.

use crate::access::Records;
use crate::deadlines::DeadlineRecords;
use crate::history::{Mode, Moment, Operation, Outcome, Txn};
use crate::net::HostId;
use crate::recipes::RecipeRecords;
use crate::transact::Closures;
use quorate::{Changes, KeyValue};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The event log of a run. Clones share it.
#[derive(Clone, Default)]
pub struct Book(Arc<Inner>);

#[derive(Default)]
struct Inner {
    pages: Mutex<Pages>,
    clients: AtomicU32,
    is_closing: AtomicBool,
    is_tight: AtomicBool,
    speaks: AtomicBool,
}

/// The contents of the event log.
#[derive(Clone, Default)]
pub struct Pages {
    now: Moment,
    /// Hosts that were stopped in the middle of a step. What they do until the end of the step does not count.
    fallen: BTreeSet<HostId>,
    pub operations: Vec<Operation>,
    /// When an operation was refused, by its index in `operations`.
    refused_at: BTreeMap<usize, Moment>,
    pub reads: Vec<RangeRead>,
    pub watches: Vec<Watched>,
    pub leases: Vec<Lease>,
    pub acts: Vec<Act>,
    pub access: Records,
    pub closures: Closures,
    pub recipes: RecipeRecords,
    pub deadlines: DeadlineRecords,
    /// The revisions that clients asked to compact to.
    pub compactions: Vec<u64>,
    /// The addresses of members that never come back.
    pub gone: BTreeSet<String>,
    /// The number of successful writes after all faults were healed.
    pub probed: usize,
    /// The number of writes that were refused because the quota was reached.
    pub quota_refusals: u64,
    /// The newest revision that the checks have seen.
    pub observed: u64,
    /// When each revision was first seen at any member.
    pub seen_at: BTreeMap<u64, Moment>,
    /// Violations that were found during the run.
    pub violations: Vec<String>,
}

/// A read of all keys.
#[derive(Clone, Debug)]
pub struct RangeRead {
    /// The client that reads.
    pub client: u32,
    pub mode: Mode,
    pub start: Moment,
    pub end: Moment,
    /// The revision that was asked for, if any.
    pub at: Option<u64>,
    pub revision: u64,
    pub entries: Vec<KeyValue>,
}

/// A watch, and the events that it delivered.
#[derive(Clone, Debug)]
pub struct Watched {
    /// The client of the watch.
    pub client: u32,
    pub name: String,
    pub prefix: String,
    pub puts: bool,
    pub deletes: bool,
    pub from: u64,
    pub delivered: Vec<Changes>,
    /// When each element of `delivered` was delivered.
    pub delivered_at: Vec<Moment>,
    /// The reported positions, each with the number of batches that were delivered before it.
    pub positions: Vec<(usize, u64)>,
    /// The revision at which the watch was compacted, if it was.
    pub compacted: Option<u64>,
    /// Whether the client still reads the watch.
    pub is_alive: bool,
    /// The member that serves the watch, for a client that knows no other member.
    pub endpoint: String,
}

/// A lease, as its client knows it.
#[derive(Clone, Debug)]
pub struct Lease {
    pub ttl: Duration,
    pub key: String,
    /// The start of the last renewal that was acknowledged. The lease lives for its TTL from then on, at least.
    pub renewed: Moment,
    /// Whether a client may have revoked it.
    pub is_revoked: bool,
    /// Whether a client may still renew it.
    pub is_held: bool,
}

/// A moment at which a client believed that it held a lock or a leadership.
#[derive(Clone, Debug)]
pub struct Act {
    pub what: String,
    pub who: String,
    pub token: u64,
    pub at: Moment,
}

impl Watched {
    /// The watch as it was at an earlier time, when its client stopped reading.
    fn as_of(&self, at: Moment) -> Self {
        let delivered = self.delivered_at.partition_point(|delivered_at| *delivered_at <= at);
        let (mut delivered_at, mut positions) = (self.delivered_at.clone(), self.positions.clone());
        delivered_at.truncate(delivered);
        // The last position may have been reported later.
        positions.retain(|(after, _)| *after < delivered);
        let delivered = self.delivered[..delivered].to_vec();
        Self {
            delivered,
            delivered_at,
            positions,
            compacted: None,
            is_alive: false,
            ..self.clone()
        }
    }
}

impl Lease {
    /// The lease when no client renews it any more. It may have been revoked.
    fn forgotten(&self) -> Self {
        Self { is_revoked: true, is_held: false, ..self.clone() }
    }
}

impl Book {
    /// An event log with existing contents.
    pub fn of(pages: Pages) -> Self {
        Self(Arc::new(Inner { pages: Mutex::new(pages), ..Inner::default() }))
    }

    pub fn pages(&self) -> MutexGuard<'_, Pages> {
        self.0.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the time forward to `now`.
    pub fn turn(&self, now: Moment) {
        let mut pages = self.pages();
        pages.now = pages.now.max(now);
    }

    pub fn stamp(&self) -> Moment {
        self.pages().stamp()
    }

    /// The time of the current step. Unlike a stamp, it does not depend on whether events are printed.
    pub fn now(&self) -> Moment {
        Duration::from_millis(self.pages().now.as_millis() as u64)
    }

    /// Prints all events from now on.
    pub fn speak(&self) {
        self.0.speaks.store(true, Ordering::Relaxed);
    }

    pub fn say(&self, what: impl FnOnce() -> String) {
        if self.0.speaks.load(Ordering::Relaxed) {
            let now = self.stamp();
            println!("{:10.4} {}", now.as_secs_f64(), what());
        }
    }

    /// Ignores what a host does from now on.
    pub fn fall(&self, host: HostId) {
        self.pages().fallen.insert(host);
    }

    pub fn rise(&self, host: HostId) {
        self.pages().fallen.remove(&host);
    }

    pub fn has_stopped(&self, host: HostId) -> bool {
        self.pages().fallen.contains(&host)
    }

    /// Makes clients write large values, so that the group reaches its quota.
    pub fn use_large_values(&self) {
        self.0.is_tight.store(true, Ordering::Relaxed);
    }

    pub fn is_tight(&self) -> bool {
        self.0.is_tight.load(Ordering::Relaxed)
    }

    /// Returns a new client number.
    pub fn client(&self) -> u32 {
        self.0.clients.fetch_add(1, Ordering::Relaxed)
    }

    /// Tells all clients to begin no new operations.
    pub fn close(&self) {
        self.0.is_closing.store(true, Ordering::Relaxed);
    }

    pub fn is_closing(&self) -> bool {
        self.0.is_closing.load(Ordering::Relaxed)
    }

    /// Records the start of an operation. Its outcome is unknown until `end`.
    pub fn begin(&self, client: u32, mode: Mode, txn: Txn) -> usize {
        let mut pages = self.pages();
        let start = pages.stamp();
        let outcome = Outcome::Unknown;
        pages.operations.push(Operation { client, mode, txn, start, outcome });
        pages.operations.len() - 1
    }

    pub fn end(&self, operation: usize, outcome: impl FnOnce(Moment) -> Outcome) {
        let mut pages = self.pages();
        let now = pages.stamp();
        let outcome = outcome(now);
        if outcome == Outcome::Refused {
            pages.refused_at.insert(operation, now);
        }
        pages.operations[operation].outcome = outcome;
    }

    pub fn watch(&self, watched: Watched) -> usize {
        let mut pages = self.pages();
        pages.watches.push(watched);
        pages.watches.len() - 1
    }

    pub fn watched(&self, watch: usize, note: impl FnOnce(&mut Watched)) {
        note(&mut self.pages().watches[watch]);
    }

    /// Records a batch of events that a watch delivered.
    pub fn delivered(&self, watch: usize, changes: Changes, position: u64) {
        let mut pages = self.pages();
        let now = pages.stamp();
        let watched = &mut pages.watches[watch];
        watched.delivered.push(changes);
        watched.delivered_at.push(now);
        watched.positions.push((watched.delivered.len(), position));
    }

    pub fn lease(&self, lease: Lease) -> usize {
        let mut pages = self.pages();
        pages.leases.push(lease);
        pages.leases.len() - 1
    }

    pub fn leased(&self, lease: usize, note: impl FnOnce(&mut Lease)) {
        note(&mut self.pages().leases[lease]);
    }

    pub fn act(&self, act: impl FnOnce(Moment) -> Act) {
        let mut pages = self.pages();
        let now = pages.stamp();
        pages.acts.push(act(now));
    }

    pub fn violation(&self, what: String) {
        self.say(|| format!("VIOLATION {what}"));
        self.pages().violations.push(what);
    }
}

impl Pages {
    /// Records the revision at which the group has begun. It has no history before that.
    pub fn note_first_revision(&mut self, first: u64) {
        self.seen_at.insert(first, self.now);
        self.compactions.push(first);
    }

    /// Records that a member has shown all revisions up to `upto`.
    pub fn note_seen(&mut self, upto: u64) {
        let known = self.seen_at.last_key_value().map_or(1, |(revision, _)| *revision);
        let now = self.now;
        self.seen_at.extend((known + 1..=upto).map(|revision| (revision, now)));
    }

    /// When a revision was first seen at any member.
    pub fn seen_at(&self, revision: u64) -> Option<Moment> {
        self.seen_at.get(&revision).copied()
    }

    /// The newest revision that was seen.
    pub fn newest(&self) -> u64 {
        self.seen_at.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    /// The log as if all members and clients had stopped at time `at`. Leases and holders are marked so that no check
    /// compares them with a clock.
    pub fn as_of(&self, at: Moment) -> Self {
        let mut then = Self { now: at, compactions: self.compactions.clone(), ..Self::default() };
        let begun = self.operations.iter().filter(|operation| operation.start <= at);
        then.operations = begun.cloned().collect();
        for (index, operation) in then.operations.iter_mut().enumerate() {
            let end = operation.end().or_else(|| self.refused_at.get(&index).copied());
            if end > Some(at) {
                operation.outcome = Outcome::Unknown;
            }
        }
        then.reads = self.reads.iter().filter(|read| read.end <= at).cloned().collect();
        then.watches = self.watches.iter().map(|watched| watched.as_of(at)).collect();
        then.leases = self.leases.iter().map(Lease::forgotten).collect();
        then.seen_at =
            self.seen_at.iter().filter(|(_, seen)| **seen <= at).map(|(r, s)| (*r, *s)).collect();
        then
    }

    /// Whether a watch can still deliver events.
    pub fn is_heard(&self, watched: &Watched) -> bool {
        watched.is_alive && !self.gone.contains(&watched.endpoint)
    }

    fn stamp(&mut self) -> Moment {
        self.now += Duration::from_nanos(1);
        self.now
    }
}
