//! Kills, stops and restarts real processes under load, with real disks and sockets.
//!
//! ```text
//!          SIGKILL, SIGSTOP, SIGCONT                    output: each request, its time and result
//! crash ──────────────────────────────▶ 3 member processes ──────────────────────────────────────────▶ check
//!          failpoints: kill it here, or pause it here    output: the events of each watch
//! ```
//!
//! | file | |
//! |---|---|
//! | `check` | compares the output of the members with the history of the group |
//! | `outside` | remote clients |
//! | `pauses` | members that are stopped for a while |
//! | `failpoints` | a kill and a pause at every failpoint, which only `make stress` runs |
//!
//! `KILLS=300 PAUSES=50 OUTSIDE=600` sets how long the tests run; see `make stress ONLY=crash`.

mod check;
mod failpoints;
mod outside;
mod pauses;

use crate::kit::process::Group;
use crate::kit::{Dice, is_thorough};
use check::{Tally, check};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A group keeps its whole history. With more kills, sending large snapshots would take most of the time.
const KILLS_OF_A_GROUP: usize = 30;

/// Lets these tests run one after the other. Each keeps all processors busy, and several groups under such load at the
/// same time would lose their leaders.
fn one_at_a_time() -> MutexGuard<'static, ()> {
    static BUSY: Mutex<()> = Mutex::new(());
    BUSY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A number from the environment, or the default for a quick or a thorough run.
fn number(name: &str, quick: usize, thorough: usize) -> usize {
    let default = if is_thorough() { thorough } else { quick };
    std::env::var(name).map_or(default, |number| number.parse().unwrap())
}

/// After all kills and pauses: no acknowledged write is lost, no revision is used twice, no read is stale, no client
/// acts under a lock that another one holds, all members have the same state, and every watch has delivered each event
/// once and in order.
#[test]
fn kills_and_pauses_lose_nothing() {
    let _alone = one_at_a_time();
    let (kills, pauses) = (number("KILLS", 3, 30), number("PAUSES", 1, 6));
    let mut dice = Dice::new("kills_and_pauses_lose_nothing");
    let (mut done, mut killed, mut paused) = (0, 0, pauses::Paused::default());
    let mut tally = Tally::default();
    while done < kills {
        let mut group = Group::new(3);
        group.start();
        for _ in 0..(kills - done).min(KILLS_OF_A_GROUP) {
            killed += kill_some(&mut group, &mut dice);
            done += 1;
            while paused.pauses * kills < done * pauses {
                paused.pause(&mut group, &mut dice);
            }
        }
        // The sessions of killed members expire, so the members that run can take the lock.
        group.wait_act(&[]);
        let end = group.settle();
        tally.add(&check(&group, end.revision));
        println!("{done} kills, of {killed} members; {paused}; {tally}");
    }
}

/// Kills and restarts one or more members. Returns the number of members.
fn kill_some(group: &mut Group, dice: &mut Dice) -> usize {
    group.wait_acks(20 + dice.roll(60), &[]);
    // Sometimes all members at once: an acknowledged write must be on the disks of a majority, not only in memory.
    let victims: Vec<usize> = match dice.roll(8) {
        0 => vec![0, 1, 2],
        1 => BTreeSet::from([dice.roll(3), 0, 1]).into_iter().take(2).collect(),
        _ => vec![dice.roll(3)],
    };
    victims.iter().for_each(|member| group.kill(*member));
    if victims.len() == 1 && dice.roll(2) == 0 {
        // Long enough for a new election, if the member was the leader.
        group.wait_acks(20 + dice.roll(200), &victims);
    }
    victims.iter().for_each(|member| group.spawn(*member));
    victims.iter().for_each(|member| group.begin(*member));
    victims.len()
}

/// A rolling restart of all members loses no write, and no write fails.
#[test]
fn no_write_fails_during_a_rolling_restart() {
    let _alone = one_at_a_time();
    let mut group = Group::new(3);
    // Only writes, so that a gap between two acknowledgements is caused by the group.
    group.order = "write 4";
    group.start();
    group.wait_acks(100, &[]);
    for member in 0..3 {
        group.shutdown(member);
        group.wait_acks(100, &[member]);
        group.spawn(member);
        group.begin(member);
        group.wait_acks(100, &[]);
    }
    let end = group.settle();
    println!("{}", check(&group, end.revision));
    let heard = group.heard.lock().unwrap();
    assert_eq!(heard.failures, [], "no write may fail");
    let gaps = heard.acks.windows(2).map(|pair| pair[1].at - pair[0].at);
    let longest = gaps.max().unwrap();
    println!("a rolling restart: {} writes, the longest gap {longest:?}", heard.acks.len());
    // The limit only tells a leadership transfer from an election after a timeout. It is not a measurement.
    assert!(longest < Duration::from_secs(20));
}
