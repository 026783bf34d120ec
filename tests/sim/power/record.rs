//! Runs a group of real members, and records the changes of their disks and everything that their clients saw.
//!
//! The members are three nodes in this process, with their own threads and loopback sockets. One of them is stopped and
//! restarted, so that the recording includes starts and installed snapshots.

use super::MEMBERS;
use crate::book::{Book, Pages};
use crate::check::agreement::Truth;
use crate::dice::Dice;
use crate::disk::model::Change;
use crate::disk::{self, Entry};
use crate::group::{CLIENTS, Setup, dir};
use crate::history::Moment;
use crate::net::HostId;
use crate::work::{self, Worker};
use futures::future::join_all;
use quorate::Node;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The number of clients at each member, and of remote clients.
const WORKERS: usize = 10;
/// The interval at which the history of the members is read.
const LOOK: Duration = Duration::from_millis(5);

/// The approximate number of disk changes until three members have founded a group.
const FIRST_CHANGES: usize = 120;

/// The result of a recording.
pub struct Recording {
    pub dirs: [PathBuf; MEMBERS],
    pub journal: Vec<Entry>,
    pub pages: Pages,
    /// The history that the members have shown.
    pub truth: Truth,
    pub violations: Vec<String>,
    /// The time of the end.
    pub end: Moment,
}

/// The group that is recorded.
struct Live<'a> {
    setup: &'a Setup,
    root: &'a Path,
    book: Book,
    truth: Truth,
    violations: Vec<String>,
    nodes: [Option<Node>; MEMBERS],
    starts: [u32; MEMBERS],
}

impl Recording {
    /// How often a member has put a state into use: its first one, and later those of snapshots.
    pub fn published(&self) -> u64 {
        let is_named = |entry: &&Entry| matches!(&entry.change, Change::Rename { to, .. } if to.ends_with("CURRENT"));
        self.journal.iter().filter(is_named).count() as u64
    }

    /// A random moment. At the first moments no client has a reply yet, but the members must still be able to form a
    /// group. These moments are a small part of the time, so they are chosen more often.
    pub fn moment(&self, dice: &mut Dice) -> Moment {
        let end = match dice.percent(20) {
            true => self.journal.get(FIRST_CHANGES).map_or(self.end, |entry| entry.at),
            false => self.end,
        };
        Duration::from_nanos(dice.roll(end.as_nanos() as u64))
    }

    /// A moment right after a change of names, which the next process sees although it may not be synced. Each kind of
    /// name is chosen equally often, because the most important ones change least.
    pub fn naming(&self, dice: &mut Dice) -> Moment {
        let mut kinds: BTreeMap<String, Vec<Moment>> = BTreeMap::new();
        for Entry { at, change, .. } in &self.journal {
            if let Change::Rename { to: path, .. }
            | Change::MakeDirectory(path)
            | Change::Create(path) = change
            {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let kind = name.replace(|letter: char| letter.is_ascii_hexdigit(), "");
                kinds.entry(kind).or_default().push(*at);
            }
        }
        let kinds: Vec<_> = kinds.into_values().collect();
        let moments = dice.pick(&kinds);
        *dice.pick(moments)
    }

    pub fn make(setup: &Setup, root: &Path) -> Self {
        let dice = Dice::new(setup.seed).fork("recording");
        let book = Book::default();
        disk::take_over(root, dice.fork("disk"));
        disk::record(book.clone());
        let mut live = Live {
            setup,
            root,
            book: book.clone(),
            truth: Truth::new(MEMBERS),
            violations: Vec::new(),
            nodes: Default::default(),
            starts: [0; MEMBERS],
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(3)
            .enable_all()
            .build()
            .expect("a runtime can be made");
        runtime.block_on(live.live(dice));
        let Live { truth, mut violations, nodes, .. } = live;
        runtime.block_on(async { drop(nodes) });
        // This waits for all threads of the runtime, so that none is left when the simulation begins.
        drop(runtime);
        let journal = disk::recorded();
        let (end, pages) = (book.stamp(), book.pages().clone());
        let dirs = std::array::from_fn(|index| dir(root, index));
        for dir in dirs.iter().filter(|dir| !disk::is_right(dir)) {
            violations.push(format!("harness: {dir:?} is not what was recorded"));
        }
        Self { dirs, journal, pages, truth, violations, end }
    }
}

impl Live<'_> {
    async fn live(&mut self, mut dice: Dice) {
        let starts = join_all((0..MEMBERS).map(|index| start(self.setup, self.root, index))).await;
        for (index, node) in starts.into_iter().enumerate() {
            self.put_to_work(index, node);
        }
        let addresses: Vec<String> = (0..MEMBERS).map(|it| self.setup.address(it)).collect();
        for worker in 0..WORKERS {
            work::remote(self.worker(format!("remote.w{worker}"), CLIENTS), addresses.clone());
        }
        let third = self.setup.lasts / 3;
        let away = dice.roll(MEMBERS as u64) as usize;
        self.look_on(third).await;
        let node = self.nodes[away].take().expect("the member does not run");
        node.shutdown().await.expect("the member does not shut down");
        self.look_on(third).await;
        let node = start(self.setup, self.root, away).await;
        self.put_to_work(away, node);
        self.look_on(third).await;
        self.book.close();
        for node in self.nodes.iter_mut().filter_map(Option::take) {
            node.shutdown().await.expect("the member does not shut down");
        }
    }

    fn worker(&self, name: String, host: HostId) -> Worker {
        Worker::new(&self.book, self.setup.seed, name, host, self.setup.heartbeat)
    }

    fn put_to_work(&mut self, index: usize, node: Node) {
        self.starts[index] += 1;
        for worker in 0..WORKERS {
            let name = format!("m{index}.{}.w{worker}", self.starts[index]);
            work::embedded(self.worker(name, index as HostId + 1), node.client());
        }
        self.nodes[index] = Some(node);
    }

    /// Records the history that the members show, for a while.
    async fn look_on(&mut self, time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            for (index, node) in self.nodes.iter().enumerate() {
                let Some(node) = node else { continue };
                self.truth.look(index, self.starts[index], node, &mut self.violations);
            }
            self.note_seen();
            sleep(LOOK).await;
        }
    }

    fn note_seen(&self) {
        let mut pages = self.book.pages();
        pages.observed = self.truth.head();
        pages.note_seen(self.truth.head());
    }
}

async fn start(setup: &Setup, root: &Path, index: usize) -> Node {
    let addresses: Vec<String> = (0..MEMBERS).map(|it| setup.address(it)).collect();
    // The model replays the history from revision 1.
    let builder = Node::builder(dir(root, index))
        .revisions_without_clock()
        .listen(setup.address(index))
        .heartbeat(setup.heartbeat)
        .snapshot_every(setup.snapshot_every)
        .map_size(64 << 20);
    builder.form(addresses).await.expect("a member does not start")
}
