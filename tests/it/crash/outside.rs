//! Remote clients, while members are killed one after the other.

use super::{number, one_at_a_time};
use crate::kit::process::Group;
use crate::kit::{Dice, wait_for};
use futures::future::join_all;
use quorate::{Client, Consistency, KeyRange, Revision};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const WRITERS: usize = 8;
/// How long a writer waits between two writes, so that the members and not the writers use the processors.
const PAUSE: Duration = Duration::from_millis(10);

/// The progress of a writer.
#[derive(Default)]
struct Done {
    writes: AtomicU64,
}

/// No call fails, each write is applied once, no read goes back in time, and a watch delivers each change once.
/// `OUTSIDE=600` sets the number of seconds.
#[test]
fn calls_of_remote_clients_succeed_while_members_are_killed() {
    let _alone = one_at_a_time();
    let time = Duration::from_secs(number("OUTSIDE", 1, 8) as u64);
    // How often each writer writes between two kills, at least. A run of a few seconds has time for few writes.
    let writes_min = time.as_secs().clamp(2, 10) as usize;
    let mut dice = Dice::new("calls_of_remote_clients_succeed_while_members_are_killed");
    let mut group = Group::new(3);
    group.order = "pause";
    group.start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    let stop = Arc::new(AtomicBool::new(false));
    let done: Arc<Vec<Done>> = Arc::new((0..WRITERS).map(|_| Done::default()).collect());
    let clients = join_all((0..WRITERS).map(|n| Client::connect([group.addresses[n % 3].clone()])));
    let clients: Vec<Client> = runtime.block_on(clients).into_iter().map(Result::unwrap).collect();
    let mut seen =
        runtime.block_on(clients[0].watch(KeyRange::prefix("w/")).into_future()).unwrap();
    let mut writers = JoinSet::new();
    for (n, client) in clients.iter().enumerate() {
        writers.spawn(write(n, client.clone(), Arc::clone(&done), Arc::clone(&stop)));
    }
    let began = Instant::now();
    let mut kills = 0;
    while kills < 3 || began.elapsed() < time {
        let member = kills % 3;
        all_write(&done, (writes_min + dice.roll(5 * writes_min)) as u64);
        group.kill(member);
        if dice.roll(2) == 0 {
            all_write(&done, writes_min as u64);
        }
        group.spawn(member);
        group.begin(member);
        kills += 1;
    }
    stop.store(true, Ordering::Relaxed);
    let longest = runtime.block_on(writers.join_all()).into_iter().max().unwrap();
    let counts: Vec<u64> = done.iter().map(|it| it.writes.load(Ordering::Relaxed)).collect();
    let writes: u64 = counts.iter().sum();
    let mut next = [1; WRITERS];
    for _ in 0..writes {
        let changes = runtime.block_on(seen.recv()).unwrap();
        assert_eq!(changes.events.len(), 1, "a revision with several writes");
        let quorate::Event::Put { kv, .. } = &changes.events[0] else { panic!("{changes:?}") };
        let writer: usize = std::str::from_utf8(&kv.key[2..]).unwrap().parse().unwrap();
        assert_eq!(kv.version, next[writer], "an event is missing, repeated or out of order");
        next[writer] += 1;
    }
    println!(
        "{writes} writes, {kills} kills in {:?}; the longest pause {longest:?}",
        began.elapsed()
    );
}

/// Writes and reads one key, and checks that no write is lost or repeated and that reads do not go back. Returns the
/// longest time between two writes.
async fn write(n: usize, client: Client, done: Arc<Vec<Done>>, stop: Arc<AtomicBool>) -> Duration {
    let key = format!("w/{n}");
    let (mut count, mut newest) = (0, Revision::from(0));
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let (revision, before) = client.put(&key, format!("{count}")).prev().await.unwrap();
        assert_eq!(
            before.map_or(0, |kv| kv.version),
            count,
            "a write is lost or was applied twice"
        );
        count += 1;
        longest = longest.max(last.elapsed());
        last = Instant::now();
        done[n].writes.fetch_add(1, Ordering::Relaxed);
        let consistency = match count % 2 {
            0 => Consistency::Serializable,
            _ => Consistency::Linearizable,
        };
        let read = client.get(&key).consistency(consistency).await.unwrap().unwrap();
        assert!(read.mod_revision >= revision && read.mod_revision >= newest);
        newest = read.mod_revision;
        tokio::time::sleep(PAUSE).await;
    }
    longest
}

/// Waits until each writer has written so many more times.
fn all_write(done: &[Done], times: u64) {
    let before: Vec<u64> = done.iter().map(|it| it.writes.load(Ordering::Relaxed)).collect();
    for (n, (writer, before)) in done.iter().zip(before).enumerate() {
        let has_written = || writer.writes.load(Ordering::Relaxed) >= before + times;
        wait_for(&format!("writer {n} writes {times} times"), || has_written().then_some(()));
    }
}
