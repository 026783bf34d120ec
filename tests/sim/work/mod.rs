//! The operations of the clients, inside of members and remote.
//!
//! Each value is written only once, so that it identifies its write.

mod administration;
mod leasing;
mod locking;
mod recipes;
mod transacting;
mod users;
mod watching;

pub use administration::{BOUNDARIES, administer};
pub use leasing::LEASED;
pub use locking::FENCED;
pub use recipes::use_recipes;
pub use users::{Entrance, act_as_users};

use crate::access::{Action, Caller, Needs, Right};
use crate::book::{Book, RangeRead};
use crate::deadlines::DeadlineClient;
use crate::dice::Dice;
use crate::history::{Compare, Did, Do, Key, Mode, Outcome, Txn};
use crate::net::{CLIENT_HOSTS, HostId};
use quorate::{Client, Consistency, Error, NodeId, Op, OpResult, Reason, Revision, TxnOutcome};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How much longer values are in a group with a small quota.
const LARGE: usize = 20_000;
/// The number of keys.
const KEYS: u64 = 10;
pub const PREFIX: &str = "k/";

/// One client that works on the keys.
pub struct Worker {
    book: Book,
    dice: Dice,
    /// Its id in the history. After an operation with an unknown outcome it takes a new id.
    client: u32,
    name: String,
    host: HostId,
    /// The member that it uses, if it is remote.
    endpoint: String,
    heartbeat: Duration,
    /// Whether it does nothing but take locks.
    only_locks: bool,
    /// Set if it does nothing but run closures: see [`Self::transacting`].
    crowded: Option<u64>,
    /// Whether it only uses keys that expire.
    has_deadlines: bool,
    /// Its credentials, if it is the client of a user.
    caller: Option<Caller>,
    count: u64,
    highest: u64,
}

impl Worker {
    pub fn new(book: &Book, seed: u64, name: String, host: HostId, heartbeat: Duration) -> Self {
        let dice = Dice::new(seed).fork(&name);
        Self {
            book: book.clone(),
            dice,
            client: 0,
            name,
            host,
            endpoint: String::new(),
            heartbeat,
            only_locks: false,
            crowded: None,
            has_deadlines: false,
            caller: None,
            count: 0,
            highest: 0,
        }
    }

    /// A client that does nothing but take locks.
    pub fn locking(self) -> Self {
        Self { only_locks: true, ..self }
    }

    pub fn with_deadlines(self, has_deadlines: bool) -> Self {
        Self { has_deadlines, ..self }
    }

    fn key(&mut self) -> Key {
        format!("{PREFIX}{}", self.dice.roll(KEYS))
    }

    fn value(&mut self) -> String {
        self.count += 1;
        let padding = if self.book.is_tight() { LARGE } else { 0 };
        format!("{}.{}{}", self.name, self.count, ".".repeat(padding))
    }

    async fn rest(&mut self) {
        // A key is overdue only briefly, so its readers must not rest long.
        let busy = self.dice.percent(if self.has_deadlines { 97 } else { 70 });
        let pause = if busy { self.dice.roll(40) } else { self.dice.roll(1000) };
        sleep(Duration::from_millis(pause)).await;
    }
}

/// Calls a function when it is dropped.
struct AtEnd<F: FnMut()>(F);

impl<F: FnMut()> Drop for AtEnd<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Runs a client inside of a member.
pub fn embedded(worker: Worker, client: Client) {
    tokio::spawn(work(worker, client));
}

/// Writes one key immediately.
pub fn write_once(mut worker: Worker, client: Client) {
    tokio::spawn(async move {
        worker.client = worker.book.client();
        let put = Txn::single(Do::Put(worker.key(), worker.value()));
        worker.carry_out(&client, put, Mode::Linearizable).await;
    });
}

/// Replaces the previous member at this address by the member that has joined. This repeats until it has succeeded,
/// because the member may be killed at each step, and replies may be lost.
pub async fn replace(
    client: Client,
    id: NodeId,
    own: String,
    heartbeat: Duration,
    done: Arc<AtomicBool>,
) {
    loop {
        let members = client.members().timeout(heartbeat * 40).await.unwrap_or_default();
        let mut before = members.iter().filter(|it| it.address == own && it.id != id);
        let is_voter = members.iter().any(|it| it.id == id && it.is_voter);
        // The next round shows whether the call has succeeded.
        let _ = match before.next() {
            Some(old) if old.is_voter => {
                client.replace_member(old.id).with(id).timeout(heartbeat * 100).await
            }
            Some(old) => client.remove_member(old.id).await,
            None if is_voter => {
                done.store(true, Ordering::Relaxed);
                return;
            }
            None => client.promote_member(id).await,
        };
        sleep(heartbeat).await;
    }
}

/// Reads constantly for a while.
pub fn read_constantly(mut worker: Worker, client: Client) {
    tokio::spawn(async move {
        worker.client = worker.book.client();
        for _ in 0..100 {
            worker.read_key(&client).await;
            sleep(Duration::from_millis(worker.dice.within(1, 10))).await;
        }
    });
}

/// Writes until one write succeeds.
pub fn probe(mut worker: Worker, client: Client) {
    tokio::spawn(async move {
        loop {
            worker.client = worker.book.client();
            let put = Txn::single(Do::Put(worker.key(), worker.value()));
            if worker.carry_out(&client, put, Mode::Linearizable).await {
                worker.book.pages().probed += 1;
                return;
            }
            worker.rest().await;
        }
    });
}

/// Asks once for another leader. Other faults can make that fail, so the result does not matter.
pub fn move_leader(client: Client, successor: quorate::NodeId, timeout: Duration) {
    tokio::spawn(async move { drop(client.admin().move_leader(successor).timeout(timeout).await) });
}

/// Runs a remote client, which uses one member after another.
pub fn remote(mut worker: Worker, addresses: Vec<String>) {
    tokio::spawn(async move {
        while !worker.book.is_closing() {
            let address = worker.dice.pick(&addresses).clone();
            let patience = Duration::from_millis(worker.dice.within(500, 3000));
            let client = Client::builder().endpoints([address.clone()]).timeout(patience);
            match timeout(patience, client.connect()).await {
                Ok(Ok(client)) => {
                    worker.endpoint.clone_from(&address);
                    worker.book.say(|| format!("{} works at {address}", worker.name));
                    worker = work_for_a_while(worker, client).await;
                }
                _ => worker.rest().await,
            }
        }
    });
}

async fn work(mut worker: Worker, client: Client) {
    while !worker.book.is_closing() {
        worker = work_for_a_while(worker, client.clone()).await;
    }
}

/// Works until an operation fails.
async fn work_for_a_while(mut worker: Worker, client: Client) -> Worker {
    worker.client = worker.book.client();
    // Only the connections of remote clients break, so most watches are remote.
    let watchers = if worker.host >= CLIENT_HOSTS { 40 } else { 10 };
    let role = if worker.dice.percent(watchers) { 0 } else { worker.dice.within(10, 99) };
    let role = if worker.only_locks { 25 } else { role };
    for _ in 0..worker.dice.within(10, 200) {
        if worker.book.is_closing() {
            break;
        }
        worker.rest().await;
        let is_well = match role {
            _ if worker.crowded.is_some() => worker.work_with_closures(&client).await,
            _ if worker.has_deadlines => {
                let Worker { book, host, dice, .. } = &mut worker;
                DeadlineClient { book, host: *host, dice }.step(&client).await.is_ok()
            }
            0..10 => worker.watch(&client).await.is_ok(),
            10..25 => worker.lease(&client).await.is_ok(),
            25..35 => worker.lock(&client).await.is_ok(),
            35..40 => worker.lead(&client).await.is_ok(),
            // A client that waits for a blocked write would miss stale reads, so some clients only read.
            40..55 => worker.read_key(&client).await,
            _ => worker.work_on_keys(&client).await,
        };
        if !is_well {
            break;
        }
    }
    worker
}

impl Worker {
    async fn work_on_keys(&mut self, client: &Client) -> bool {
        match self.dice.roll(200) {
            0..20 => self.read_range(client).await,
            20..26 => self.read_past(client).await,
            26 => self.compact(client).await.is_ok(),
            27..47 => self.read_any_member(client).await,
            47..57 => self.put_together(client).await,
            _ => self.transact(client).await,
        }
    }

    /// Reads from any member, without a quorum.
    async fn read_any_member(&mut self, client: &Client) -> bool {
        let read = Txn::single(Do::Get(self.key()));
        self.carry_out(client, read, Mode::Serializable).await
    }

    async fn read_key(&mut self, client: &Client) -> bool {
        let read = Txn::single(Do::Get(self.key()));
        self.carry_out(client, read, Mode::Linearizable).await
    }

    /// Executes a random transaction. Returns whether it has succeeded.
    async fn transact(&mut self, client: &Client) -> bool {
        let txn = self.txn();
        let may_be_stale = !txn.may_write() && self.dice.percent(30);
        let mode = if may_be_stale { Mode::Serializable } else { Mode::Linearizable };
        self.carry_out(client, txn, mode).await
    }

    /// Puts several keys at once, so that the client batches them. In the history each put has a client of its own.
    async fn put_together(&mut self, client: &Client) -> bool {
        let count = self.dice.within(3, 4);
        let put = |_| (Txn::single(Do::Put(self.key(), self.value())), self.patience());
        let puts: Vec<_> = (0..count).map(put).collect();
        let puts = puts.into_iter().map(|(txn, patience)| {
            self.record(client, self.book.client(), (txn, Mode::Linearizable), patience)
        });
        let revisions = futures::future::join_all(puts).await;
        self.highest = revisions.iter().flatten().copied().fold(self.highest, u64::max);
        revisions.iter().all(Option::is_some)
    }

    async fn carry_out(&mut self, client: &Client, txn: Txn, mode: Mode) -> bool {
        let patience = self.patience();
        let revision = self.record(client, self.client, (txn, mode), patience).await;
        self.highest = self.highest.max(revision.unwrap_or(0));
        revision.is_some()
    }

    /// Executes a transaction, and enters it in the history of the client `number`. Returns its revision if it
    /// succeeds.
    async fn record(
        &self,
        client: &Client,
        number: u32,
        (txn, mode): (Txn, Mode),
        patience: Option<Duration>,
    ) -> Option<u64> {
        let operation = self.book.begin(number, mode, txn.clone());
        let needs = || Needs::of_txn(&txn).stale_if(mode == Mode::Serializable);
        let start = self.book.stamp();
        self.note(needs(), start, Action::Operation(operation));
        let asked = ask(client, &txn, mode, patience).await;
        asked.as_ref().err().into_iter().for_each(|error| self.note_error(needs(), start, error));
        if self.book.has_stopped(self.host) {
            return None;
        }
        self.book.end(operation, |end| match &asked {
            Ok(outcome) => done(end, outcome),
            Err(error) if error.may_have_applied() => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        });
        if asked.as_ref().is_err_and(|error| *error.reason() == Reason::NoSpace) {
            self.book.pages().quota_refusals += 1;
        }
        self.book.say(|| match &asked {
            Ok(outcome) => {
                format!("{}: {:?} at {}: {:?}", self.name, mode, outcome.revision.get(), txn)
            }
            Err(error) => format!("{}: {error}: {txn:?}", self.name),
        });
        asked.ok().map(|outcome| outcome.revision.get())
    }

    /// Some operations have a short timeout. Their clients continue while a leader that is cut off or slow may still
    /// apply the write.
    fn patience(&mut self) -> Option<Duration> {
        self.dice.percent(20).then(|| self.heartbeat * self.dice.within(1, 40) as u32)
    }

    fn txn(&mut self) -> Txn {
        let key = self.key();
        match self.dice.roll(100) {
            0..30 => Txn::single(Do::Get(key)),
            30..55 => Txn::single(Do::Put(key, self.value())),
            55..62 => Txn::single(Do::Delete(key)),
            62..75 => Txn {
                when: vec![Compare::Missing(key.clone())],
                then: vec![Do::Put(key.clone(), self.value())],
                otherwise: vec![Do::Get(key)],
            },
            75..85 => {
                let seen = self.value();
                let (then, otherwise) = (self.value(), vec![Do::Get(key.clone())]);
                let when = vec![Compare::ValueIs(key.clone(), seen)];
                Txn { when, then: vec![Do::Put(key, then)], otherwise }
            }
            _ => {
                // Only pairs of neighbours, so that not all keys are connected.
                let pair = self.dice.roll(KEYS / 2) * 2;
                let (one, other) = (format!("{PREFIX}{pair}"), format!("{PREFIX}{}", pair + 1));
                let value = self.value();
                Txn {
                    when: vec![Compare::Exists(one.clone())],
                    then: vec![
                        Do::Get(other.clone()),
                        Do::Put(one.clone(), value.clone()),
                        Do::Put(other.clone(), value.clone()),
                        Do::Get(other.clone()),
                    ],
                    otherwise: vec![Do::Put(one, value), Do::Delete(other)],
                }
            }
        }
    }

    async fn read_range(&mut self, client: &Client) -> bool {
        let stale = self.dice.percent(30);
        let (mode, consistency) = match stale {
            true => (Mode::Serializable, Consistency::Serializable),
            false => (Mode::Linearizable, Consistency::Linearizable),
        };
        self.read(
            mode,
            None,
            client.range(quorate::KeyRange::prefix(PREFIX)).consistency(consistency),
        )
        .await
    }

    async fn read_past(&mut self, client: &Client) -> bool {
        if self.highest == 0 {
            return true;
        }
        let at = self.dice.within(self.highest.saturating_sub(50).max(1), self.highest);
        let range = client.range(quorate::KeyRange::prefix(PREFIX)).at(Revision::from(at));
        self.read(Mode::Linearizable, Some(at), range).await
    }

    async fn read(
        &mut self,
        mode: Mode,
        at: Option<u64>,
        read: quorate::client::RangeRead<'_>,
    ) -> bool {
        let start = self.book.stamp();
        let needs =
            Needs::of([Right::Read(PREFIX.to_owned())]).stale_if(mode == Mode::Serializable);
        match read.await {
            Ok(_) if self.book.has_stopped(self.host) => false,
            Ok(page) => {
                let end = self.book.stamp();
                let revision = page.revision.get();
                let entries = page.entries;
                let client = self.client;
                let read = RangeRead { client, mode, start, end, at, revision, entries };
                let index = self.book.pages().reads.len();
                self.book.pages().reads.push(read);
                self.note(needs, start, Action::Read(index));
                true
            }
            Err(error) => {
                self.note_error(needs, start, &error);
                at.is_some() && error.kind() == quorate::ErrorKind::Compacted
            }
        }
    }
}

/// Sends a transaction.
async fn ask(
    client: &Client,
    txn: &Txn,
    mode: Mode,
    patience: Option<Duration>,
) -> Result<TxnOutcome, Error> {
    let consistency = match mode {
        Mode::Linearizable => Consistency::Linearizable,
        Mode::Serializable => Consistency::Serializable,
    };
    let mut asked = client.txn().consistency(consistency);
    for compare in &txn.when {
        asked = asked.when(match compare {
            Compare::Exists(key) => quorate::Compare::exists(key.as_str()),
            Compare::Missing(key) => quorate::Compare::absent(key.as_str()),
            Compare::ValueIs(key, value) => {
                quorate::Compare::value(key.as_str()).equals(value.clone())
            }
        });
    }
    let op = |op: &Do| match op {
        Do::Get(key) => Op::get(key),
        Do::Put(key, value) => Op::put(key, value.clone()),
        Do::Delete(key) => Op::delete(key.as_str()),
    };
    asked = txn.then.iter().fold(asked, |asked, it| asked.then(op(it)));
    asked = txn.otherwise.iter().fold(asked, |asked, it| asked.otherwise(op(it)));
    if let Some(patience) = patience {
        asked = asked.timeout(patience);
    }
    asked.await
}

fn done(end: Duration, outcome: &TxnOutcome) -> Outcome {
    let did = |result: &OpResult| match result {
        OpResult::Get(kv) => {
            Did::Got(kv.as_ref().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
        }
        OpResult::Put { .. } => Did::Put,
        OpResult::Deleted { count, .. } => Did::Deleted(*count > 0),
        other => panic!("unexpected result {other:?}"),
    };
    Outcome::Done {
        end,
        revision: outcome.revision.get(),
        succeeded: outcome.succeeded,
        results: outcome.results.iter().map(did).collect(),
    }
}
