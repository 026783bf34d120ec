//! Randomized test: many fast and slow watches run on the same and on different keys, while calls to the member fail.
//! Each watch must yield its changes once and in order.

use crate::client::fake::{Fake, Fault, Kind};
use crate::client::{Client, Watch};
use crate::error::Reason;
use crate::types::{Changes, Event, KeyRange, Op, Revision};
use bytes::Bytes;
use std::time::Duration;

const STEPS: usize = 120;

struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(0x9e37_79b9);
        (self.0 >> 33) % sides
    }
}

/// A watch, its options, and the changes that it has yielded so far.
struct Watched {
    watch: Watch,
    range: KeyRange,
    from: u64,
    deletes: bool,
    seen: Vec<(u64, Vec<(Bytes, bool)>)>,
}

impl Watched {
    async fn open(client: &Client, dice: &mut Dice, newest: u64) -> Self {
        let range = match dice.roll(4) {
            0 => KeyRange::prefix("k"),
            number => KeyRange::key(format!("k{number}")),
        };
        let deletes = dice.roll(3) < 2;
        let from = match dice.roll(3) {
            0 => newest + 1,
            1 => 2 + dice.roll(newest),
            _ => newest + 1 + dice.roll(5),
        };
        let mut watch = client.watch(range.clone()).from(Revision::from(from));
        if !deletes {
            watch = watch.puts_only();
        }
        let watch = watch.await.unwrap();
        Self { watch, range, from, deletes, seen: Vec::new() }
    }

    fn take(&mut self, changes: &Changes) {
        let events = changes.events.iter();
        let events = events.map(|it| (it.key().clone(), matches!(it, Event::Put { .. })));
        self.seen.push((changes.revision.get(), events.collect()));
    }

    /// The part of the history that the watch must yield.
    fn due(&self, history: &[(u64, Vec<(Bytes, bool)>)]) -> Vec<(u64, Vec<(Bytes, bool)>)> {
        let matches =
            |(key, is_put): &&(Bytes, bool)| self.range.contains(key) && (*is_put || self.deletes);
        let later = history.iter().filter(|(revision, _)| *revision >= self.from);
        let due = later.map(|(revision, events)| {
            (*revision, events.iter().filter(matches).cloned().collect::<Vec<_>>())
        });
        due.filter(|(_, events)| !events.is_empty()).collect()
    }
}

/// Commits a random transaction, and adds its events to the history.
fn commit(fake: &Fake, dice: &mut Dice, history: &mut Vec<(u64, Vec<(Bytes, bool)>)>) {
    let first = dice.roll(4);
    let mut keys: Vec<u64> = (0..=dice.roll(5)).map(|n| (first + n) % 6).collect();
    keys.sort_unstable();
    let (mut ops, mut events) = (Vec::new(), Vec::new());
    for number in keys {
        let key = Bytes::from(format!("k{number}"));
        let is_there = fake.world().keys.contains_key(&key);
        if is_there && dice.roll(4) == 0 {
            ops.push(Op::delete(&key));
            events.push((key, false));
        } else {
            // The test makes a third of the values so large that a few of them fill the buffer of a watch.
            let size = if dice.roll(3) == 0 { 30_000 } else { 10 };
            ops.push(Op::put(&key, vec![b'v'; size]));
            events.push((key, true));
        }
    }
    history.push((fake.commit(ops).get(), events));
}

fn disturb(fake: &Fake, dice: &mut Dice) {
    let late = Duration::from_millis(dice.roll(50));
    let fault = match dice.roll(7) {
        0 => Fault::Forget,
        1 => Fault::Repeat,
        2 => Fault::Skip,
        3 => Fault::LoseAnswer,
        4 => Fault::Delay(late),
        5 => Fault::DelayAnswer(late),
        _ => Fault::Refuse(Reason::NoLeader),
    };
    fake.next(Kind::Watch, fault);
}

async fn run(seed: u64) {
    let (mut dice, fake) = (Dice(seed), Fake::new());
    let client = fake.client();
    // The fake group can resend old revisions (`stale`) or split revisions over several answers (`fragment`), but not
    // both at once. So each run picks one of the two.
    match dice.roll(3) {
        0 => fake.world().stale = 1 + dice.roll(3),
        _ => fake.world().fragment = 1 + dice.roll(6) as usize,
    }
    let (mut history, mut watches) = (Vec::new(), Vec::<Watched>::new());
    for _ in 0..STEPS {
        match dice.roll(8) {
            0..=2 => commit(&fake, &mut dice, &mut history),
            3 => {
                let newest = fake.world().revision;
                watches.push(Watched::open(&client, &mut dice, newest).await);
            }
            4 if watches.len() > 3 => {
                let gone = dice.roll(watches.len() as u64) as usize;
                drop(watches.swap_remove(gone));
            }
            5 => disturb(&fake, &mut dice),
            _ => {
                // About a third of the watches receive one revision. The others leave their changes in the buffer.
                let wait = Duration::from_millis(dice.roll(30));
                for watched in &mut watches {
                    if dice.roll(3) == 0
                        && let Ok(changes) = tokio::time::timeout(wait, watched.watch.recv()).await
                    {
                        watched.take(&changes.unwrap());
                    }
                }
            }
        }
    }
    // Commit more revisions, so that the history reaches the watches that begin at a future revision.
    for _ in 0..6 {
        commit(&fake, &mut dice, &mut history);
    }
    for (index, watched) in watches.iter_mut().enumerate() {
        let due = watched.due(&history);
        while watched.seen.len() < due.len() {
            let next = tokio::time::timeout(Duration::from_secs(600), watched.watch.recv()).await;
            let Ok(changes) = next else { break };
            watched.take(&changes.unwrap());
        }
        assert_eq!(watched.seen, due, "seed {seed}, watch {index} from {}", watched.from);
    }
    for watched in &mut watches {
        assert!(super::is_quiet(&mut watched.watch).await, "seed {seed}: nothing comes twice");
    }
}

#[tokio::test(start_paused = true)]
async fn each_watch_yields_its_changes_once_and_in_order_despite_failures() {
    // Run more seeds if `THOROUGH` is set, as `make stress ONLY=thorough` does.
    let seeds = if std::env::var_os("THOROUGH").is_some() { 300 } else { 60 };
    for seed in 1..=seeds {
        run(seed).await;
    }
}
