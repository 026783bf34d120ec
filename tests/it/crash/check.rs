//! Compares the results that the members reported with the history of the group.
//!
//! The history is what the watches of all three members delivered: the same events, without a gap. Then
//! - each acknowledged write is in the history at the reported revision, and no revision was reported twice;
//! - a write that failed definitely is not in the history. Other writes in it have an unknown outcome, or their member
//!   was killed before it could report them;
//! - the counter only ever went up by one, so its value is the number of increments;
//! - a read returned at least the newest revision that was acknowledged before the read began, and the counter as it
//!   was in the history;
//! - the acts under the lock are in the order of their fencing tokens, by the monotonic clock that all processes share.
//!   This includes members that were stopped. So are the writes that were guarded by the tokens.

use crate::kit::process::{COUNTER, FENCE, Group, Heard, SeenChanges, author};
use crate::kit::wait_for;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What was checked, as counts. A lost write fails the check and is not counted.
#[derive(Default)]
pub(crate) struct Tally {
    acknowledged: usize,
    unknown: usize,
    definite: usize,
    /// Applied writes whose member was killed before it could report them.
    in_flight: usize,
    revisions: usize,
    counted: usize,
    reads: usize,
    acts: usize,
    tokens: usize,
    losses: usize,
}

impl Tally {
    pub(crate) fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.definite += other.definite;
        self.in_flight += other.in_flight;
        self.revisions += other.revisions;
        self.counted += other.counted;
        self.reads += other.reads;
        self.acts += other.acts;
        self.tokens += other.tokens;
        self.losses += other.losses;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, unknown, definite, in_flight, revisions, .. } = self;
        let Self { counted, reads, acts, tokens, losses, .. } = self;
        write!(
            f,
            "{acknowledged} acknowledged, 0 lost, {unknown} failed with an unknown outcome, {definite} definitely, \
             {in_flight} applied but not reported because of a kill, {revisions} revisions; {counted} increments, \
             {reads} reads, {acts} acts under {tokens} tokens, a lock was lost {losses} times"
        )
    }
}

/// Checks the output of the members against the history up to revision `head`, the newest one.
pub(crate) fn check(group: &Group, head: u64) -> Tally {
    // Watches may deliver events later than the reply to the write.
    wait_for("all watches have seen the newest revision", || {
        (0..3).all(|member| group.seen(member) == head).then_some(())
    });
    let heard = group.heard.lock().unwrap();
    let history = history(&heard);
    let written = written(history);
    let in_flight = check_answers(&heard, &written);
    let counter = counter(history);
    check_reads(&heard, &counter, head);
    check_acts(&heard, history);
    let unknown = heard.failures.iter().filter(|failure| failure.is_unknown).count();
    Tally {
        acknowledged: heard.acks.len(),
        unknown,
        definite: heard.failures.len() - unknown,
        in_flight,
        revisions: history.len(),
        counted: counter.len(),
        reads: heard.reads.len(),
        acts: heard.acts.len(),
        tokens: heard.acts.iter().map(|act| act.token).collect::<BTreeSet<_>>().len(),
        losses: heard.losses,
    }
}

/// The history, after checking that all members have seen the same one.
fn history(heard: &Heard) -> &[SeenChanges] {
    let history = &heard.events[&0];
    assert_eq!(history.first().map(|changes| changes.revision), Some(2));
    let gap = history.windows(2).find(|pair| pair[0].revision + 1 != pair[1].revision);
    assert_eq!(gap, None, "a gap, disorder, or a revision that was seen twice");
    for member in 1..3 {
        let other = &heard.events[&member];
        let differ = history.iter().zip(other).find(|(ours, theirs)| ours != theirs);
        assert_eq!(differ, None, "member {member} has seen a different history than member 0");
        assert_eq!(other.len(), history.len());
    }
    history
}

/// The puts of a key: revision, value, previous value.
fn puts<'a>(
    history: &'a [SeenChanges],
    key: &'a str,
) -> impl Iterator<Item = (u64, &'a str, &'a str)> {
    history.iter().flat_map(move |seen| {
        seen.changes.iter().filter_map(move |change| {
            let words: Vec<&str> = change.split(' ').collect();
            (words[0] == "put" && words[1] == key).then(|| (seen.revision, words[2], words[3]))
        })
    })
}

/// The ids of all writes, with their revisions.
fn written(history: &[SeenChanges]) -> BTreeMap<&str, u64> {
    let mut written = BTreeMap::new();
    for seen in history {
        for change in &seen.changes {
            let words: Vec<&str> = change.split(' ').collect();
            let id = match words[..] {
                ["put", COUNTER, value, _] => value.split_once(':').unwrap().1,
                [what, key, ..] if key.starts_with("w/") => {
                    let id = key.strip_prefix("w/").unwrap();
                    assert_eq!((what, &words[2..]), ("put", &[id, "-"][..]), "{seen:?}");
                    id
                }
                _ => continue,
            };
            assert_eq!(written.insert(id, seen.revision), None, "{id} has happened twice");
        }
    }
    written
}

/// Checks the reported writes. Returns how many writes were applied but not reported.
fn check_answers(heard: &Heard, written: &BTreeMap<&str, u64>) -> usize {
    let (mut revisions, mut known) = (BTreeSet::new(), BTreeSet::new());
    for ack in &heard.acks {
        let found = written.get(&*ack.id);
        assert_eq!(found, Some(&ack.revision), "an acknowledged write is lost: {ack:?}");
        assert!(revisions.insert(ack.revision), "a revision was given twice: {ack:?}");
        known.insert(&*ack.id);
    }
    for failure in &heard.failures {
        let has_happened = written.contains_key(&*failure.id);
        assert!(failure.is_unknown || !has_happened, "a failed write was applied: {failure:?}");
        known.insert(&*failure.id);
    }
    for id in &heard.missed {
        assert!(
            !written.contains_key(&**id),
            "{id} was applied, but its condition was reported as false"
        );
    }
    let mut authors = BTreeSet::new();
    for id in written.keys().filter(|id| !known.contains(*id)) {
        let (life, _) = author(id);
        assert!(
            heard.killed.contains(life),
            "{id} was applied, and its member runs but did not report it"
        );
        assert!(authors.insert(author(id)), "{id}: a worker had two writes in progress");
    }
    authors.len()
}

/// The values of the counter by revision. Checks that each put has increased it by one.
fn counter(history: &[SeenChanges]) -> BTreeMap<u64, &str> {
    let mut counter = BTreeMap::new();
    let (mut last, mut count) = ("-", 0);
    for (revision, value, before) in puts(history, COUNTER) {
        assert_eq!(before, last, "revision {revision} does not follow the one before");
        count += 1;
        let text = value.split_once(':').unwrap().0;
        assert_eq!(text.parse(), Ok(count), "an increment is lost at revision {revision}");
        counter.insert(revision, value);
        last = value;
    }
    counter
}

fn check_reads(heard: &Heard, counter: &BTreeMap<u64, &str>, head: u64) {
    // The acknowledged revisions by time: of all keys, and of the counter.
    let (mut of_all, mut of_counter) = (Newest::default(), Newest::default());
    for ack in &heard.acks {
        of_all.acknowledged.push((ack.answered, ack.revision));
        if counter.contains_key(&ack.revision) {
            of_counter.acknowledged.push((ack.answered, ack.revision));
        }
    }
    of_all.sort();
    of_counter.sort();
    for read in &heard.reads {
        let floor = match &read.value {
            Some(value) => {
                assert_eq!(
                    counter.get(&read.revision),
                    Some(&&**value),
                    "the counter never had this value: {read:?}"
                );
                of_counter.before(read.begun)
            }
            None => of_all.before(read.begun),
        };
        let member = read.member;
        assert!(
            read.revision >= floor,
            "a stale read on member {member}: {floor} was acknowledged before {read:?}"
        );
        assert!(read.revision <= head, "a read at a revision that does not exist: {read:?}");
    }
}

/// Finds the newest revision that was acknowledged before a given time.
#[derive(Default)]
struct Newest {
    acknowledged: Vec<(u64, u64)>,
}

impl Newest {
    fn sort(&mut self) {
        self.acknowledged.sort_unstable();
        let mut newest = 0;
        for (_, revision) in &mut self.acknowledged {
            newest = newest.max(*revision);
            *revision = newest;
        }
    }

    fn before(&self, time: u64) -> u64 {
        let count = self.acknowledged.partition_point(|(answered, _)| *answered < time);
        count.checked_sub(1).map_or(0, |last| self.acknowledged[last].1)
    }
}

fn check_acts(heard: &Heard, history: &[SeenChanges]) {
    let mut acts: Vec<_> = heard.acts.iter().collect();
    acts.sort_by_key(|act| act.at);
    for pair in acts.windows(2) {
        assert!(pair[0].token <= pair[1].token, "an act after a newer holder has acted: {pair:?}");
        let is_other = pair[0].life != pair[1].life;
        assert!(
            !is_other || pair[0].token < pair[1].token,
            "two processes with the same token: {pair:?}"
        );
    }
    let mut newest = 0;
    for (revision, token, _) in puts(history, FENCE) {
        let token: u64 = token.parse().unwrap();
        assert!(token >= newest, "{token} was written after {newest}, at revision {revision}");
        newest = token;
    }
}
