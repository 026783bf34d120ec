//! The callers that send random transactions to each process, and record them in the history.
//!
//! As in Elle's generator, a few keys are in use at a time, and the elements of a key count up from
//! 1. A new key replaces one that has had its share of appends, so that the lists stay short.

use crate::history::History;
use crate::network::Host;
use crate::process::Connection;
use quorate_histories_process::{Answer, Api, Element, Key, Order, Step, Transaction};
use quorate_test_kit::eventually;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const KEYS_IN_USE: Key = 12;
const APPENDS_PER_KEY: Element = 32;
const STEPS_MAX: usize = 4;

/// A caller with this timeout goes on during a fault, and leaves unknown outcomes.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
/// The library repeats a request for this long, so it lasts through most faults. It is a little
/// longer than a client's default, at which `transact` ends with an error of its own.
const LONG_TIMEOUT: Duration = Duration::from_secs(11);

pub(crate) struct Workload {
    state: Arc<Mutex<State>>,
    /// Each process gets one caller for each of these.
    apis: [Api; 3],
    callers: JoinSet<()>,
}

struct State {
    history: History,
    /// The keys in use, each with its last element.
    keys: Vec<(Key, Element)>,
    next_key: Key,
    next_process: u64,
    committed: usize,
    /// For each host, the start of the last transaction with an append that it has committed.
    last_append: BTreeMap<Host, Instant>,
    is_ending: bool,
}

impl Workload {
    pub(crate) fn new(history: History, apis: [Api; 3]) -> Self {
        let state = State {
            history,
            keys: (0..KEYS_IN_USE).map(|key| (key, 0)).collect(),
            next_key: KEYS_IN_USE,
            next_process: 0,
            committed: 0,
            last_append: BTreeMap::new(),
            is_ending: false,
        };
        Self { state: Arc::new(Mutex::new(state)), apis, callers: JoinSet::new() }
    }

    /// Sends transactions to the process until it ends.
    pub(crate) fn add(&mut self, host: Host, connection: &Connection) {
        for api in self.apis {
            let caller = self.caller(host, connection);
            self.callers.spawn(caller.keep_calling(api));
        }
    }

    /// Sends a read to a paused process, whose callers all wait for earlier answers. The process
    /// finds it when it resumes, possibly before it learns that it is no longer the Raft leader.
    pub(crate) fn queue_read(&mut self, host: Host, connection: &Connection) {
        let steps = lock(&self.state).keys.iter().map(|(key, _)| Step::Read(*key, None)).collect();
        let read = Transaction { api: Api::Read, steps, timeout: LONG_TIMEOUT };
        let outcome = self.caller(host, connection).run(read);
        self.callers.spawn(async { _ = outcome.await });
    }

    pub(crate) fn note(&self, action: &str, detail: &str) {
        lock(&self.state).history.note(action, detail);
    }

    pub(crate) fn committed(&self) -> usize {
        lock(&self.state).committed
    }

    pub(crate) fn has_appended_since(&self, host: Host, since: Instant) -> bool {
        lock(&self.state).last_append.get(&host).is_some_and(|began| *began > since)
    }

    /// Stops the callers, and reads each key that was ever used. A checker can notice a lost append
    /// only if a later transaction reads that key.
    pub(crate) async fn finish(&mut self, host: Host, connection: &Connection) {
        lock(&self.state).is_ending = true;
        eventually("each call gets an answer", async || {
            while let Some(ended) = self.callers.join_next().await {
                ended.expect("no caller panics");
            }
            true
        })
        .await;
        let keys: Vec<Key> = (0..lock(&self.state).next_key).collect();
        for keys in keys.chunks(50) {
            let steps = keys.iter().map(|key| Step::Read(*key, None)).collect();
            let read = Transaction { api: Api::Read, steps, timeout: LONG_TIMEOUT };
            eventually("the last reads succeed", async || {
                matches!(
                    self.caller(host, connection).run(read.clone()).await,
                    Answer::Committed(_)
                )
            })
            .await;
        }
    }

    fn caller(&self, host: Host, connection: &Connection) -> Caller {
        let process = lock(&self.state).new_process();
        Caller { state: Arc::clone(&self.state), host, connection: connection.clone(), process }
    }
}

impl State {
    fn new_process(&mut self) -> u64 {
        self.next_process += 1;
        self.next_process - 1
    }

    /// `None` at the end of the scenario.
    fn next_transaction(&mut self, api: Api) -> Option<Transaction> {
        if self.is_ending {
            return None;
        }
        let can_append = !matches!(api, Api::Read | Api::StaleRead);
        let length = fastrand::usize(1..=STEPS_MAX);
        let steps = (0..length).map(|_| self.next_step(can_append && fastrand::bool())).collect();
        // One caller of each process never waits long, so there are new reads throughout a fault.
        let timeout = if can_append && fastrand::bool() { LONG_TIMEOUT } else { SHORT_TIMEOUT };
        Some(Transaction { api, steps, timeout })
    }

    fn next_step(&mut self, appends: bool) -> Step {
        let position = fastrand::usize(..self.keys.len());
        let (key, last) = &mut self.keys[position];
        if !appends {
            return Step::Read(*key, None);
        }
        if *last == APPENDS_PER_KEY {
            (*key, *last) = (self.next_key, 0);
            self.next_key += 1;
        }
        *last += 1;
        Step::Append(*key, *last)
    }
}

struct Caller {
    state: Arc<Mutex<State>>,
    host: Host,
    connection: Connection,
    process: u64,
}

impl Caller {
    async fn keep_calling(mut self, api: Api) {
        while self.connection.is_open() {
            let Some(transaction) = lock(&self.state).next_transaction(api) else { return };
            if let Answer::Unknown(_) = self.run(transaction).await {
                // For Elle that transaction never ends, so its process can begin no other.
                self.process = lock(&self.state).new_process();
            }
            // The pauses keep a process at about 300 transactions a second, so that a long history
            // fits into the checker's memory. Without one, a read follows right after a write.
            if fastrand::bool() {
                sleep(Duration::from_millis(fastrand::u64(..40))).await;
            }
        }
    }

    /// Sends the transaction before it returns.
    fn run(&self, transaction: Transaction) -> impl Future<Output = Answer> + use<> {
        let Self { host, process, .. } = *self;
        let state = Arc::clone(&self.state);
        lock(&state).history.invoke(process, host, &transaction);
        let began = Instant::now();
        let answer = self.connection.call(&Order::Run(transaction.clone()));
        async move {
            let answer = answer.await;
            let mut state = lock(&state);
            state.history.complete(process, &transaction, &answer);
            if let Answer::Committed(steps) = &answer {
                state.committed += 1;
                if steps.iter().any(Step::is_append) {
                    state.last_append.insert(host, began);
                }
            }
            answer
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no holder panics")
}
