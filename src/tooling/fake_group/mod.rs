//! A fake group for unit tests of the client and the recipes. It answers the same requests as a real group, from a map
//! in memory.
//!
//! The fake implements what the client relies on: revisions, transactions, history, leases timed by tokio's clock, and
//! watch streams. A *stream* carries several watches, each with a *cursor* that holds its position. A *step* is one
//! numbered answer of a stream, and is repeated if it was lost. A test can inject every kind of network failure.

mod streams;

use super::Client;
use super::runtime::RuntimeHandle;
use super::sender::Service;
use crate::api::{
    Applied, Call, Command, Cursor, CursorId, EncodedProposal, Query, Request, Response,
    WatchRequest, WatchResponse,
};
use crate::error::{Error, Reason, Result};
use crate::types::{
    Changes, Compare, Event, KeyValue, LeaseId, LeaseStatus, NodeId, Op, OpKind, OpResult, Operand,
    Page, PutOp, RangeOp, Relation, Revision, Shows, SortBy, Status, TxnOp, TxnOutcome,
};
use bytes::Bytes;
use futures::FutureExt;
use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::atomic::{self, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The kind of a call. Tests use it to choose which call fails, and to count calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Propose,
    Register,
    Query,
    Watch,
    KeepAlive,
    Leases,
    Status,
}

/// A fault to inject into one call.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// The call fails with this reason, and has no effect.
    Refuse(Reason),
    /// Every proposal in the call fails with this reason, but the call itself succeeds.
    RefuseEach(Reason),
    /// The request is carried out, and the connection breaks before the answer.
    LoseAnswer,
    /// The call is never answered.
    Hang,
    /// The request is carried out after this time.
    Delay(Duration),
    /// The request is carried out at once, and the answer is delayed by this time.
    DelayAnswer(Duration),
    /// For `Watch` calls: the group forgets all streams and answers `UnknownStream`.
    Forget,
    /// For `Watch` calls: the group sends its previous answer again, so the client sees a duplicate.
    Repeat,
    /// For `Watch` calls: the group skips one numbered answer and sends the next, so the client sees a gap.
    Skip,
}

#[derive(Clone)]
pub(crate) struct Fake {
    world: Arc<Mutex<World>>,
    committed: Arc<Notify>,
}

#[derive(Default)]
pub(crate) struct World {
    pub(crate) revision: u64,
    pub(crate) keys: BTreeMap<Bytes, KeyValue>,
    /// The changes of each revision from 2 on.
    history: Vec<Changes>,
    compacted: u64,
    leases: BTreeMap<u64, (Duration, Instant)>,
    lease_ids: u64,
    client_ids: u64,
    /// The stored answers for retried writes, by client id and sequence number.
    answers: HashMap<(u64, u64), Result<Applied, Reason>>,
    /// The group has dropped its records of all clients with an id up to and including this value. Their writes fail
    /// with `ClientForgotten`.
    pub(crate) forgotten: u64,
    pub(crate) streams: HashMap<u64, Stream>,
    faults: VecDeque<(Kind, Fault)>,
    /// While this is set, all calls fail with this reason.
    outage: Option<Reason>,
    /// The maximum number of events per cursor in one watch answer.
    pub(crate) fragment: usize,
    /// The simulated transfer time per byte. A watch answer with changes is delayed as if it had the maximum size that
    /// its request allows (`bytes_max`).
    pub(crate) byte_takes: Duration,
    /// The size limit for the answer (`bytes_max`) in the latest `Watch` call.
    pub(crate) asked_bytes: u32,
    /// Makes watches deliver duplicates: the group starts reading this many revisions before each cursor's position.
    pub(crate) stale: u64,
    /// The maximum number of entries in one page of a range.
    pub(crate) page: usize,
    /// All calls, each with its number of items, such as proposals, queries, added cursors or leases.
    pub(crate) calls: Vec<(Kind, usize)>,
    last_step: Option<WatchResponse>,
    cut_off: Option<LeaseId>,
    /// If set, the group forgets each watch stream after its first answer, and answers `UnknownStream` to the next
    /// call.
    pub(crate) forgetful: bool,
    /// The `revision_min` of the latest query: the oldest revision from which the client accepts an answer.
    pub(crate) revision_min: Option<Revision>,
}

/// A stream of watches.
#[derive(Default)]
pub(crate) struct Stream {
    number: u64,
    /// The number of the latest call.
    call: u64,
    /// The cursors as they were before the latest answer, to repeat it if it was lost. `after` has their current state.
    before: BTreeMap<CursorId, Cursor>,
    after: BTreeMap<CursorId, Cursor>,
    used: HashSet<CursorId>,
}

impl Stream {
    /// How many cursors are on the stream.
    pub(crate) fn cursors(&self) -> usize {
        self.after.len()
    }
}

impl Fake {
    pub(crate) fn new() -> Self {
        let world =
            World { revision: 1, compacted: 1, fragment: 1000, page: 1000, ..World::default() };
        Self { world: Arc::new(Mutex::new(world)), committed: Arc::new(Notify::new()) }
    }

    /// Creates a client that behaves as if the group ran in the same process. It has the default timeout.
    pub(crate) fn client(&self) -> Client {
        self.client_within(Duration::from_secs(10))
    }

    pub(crate) fn client_within(&self, timeout: Duration) -> Client {
        embedded_client(self.service(), timeout)
    }

    /// A client that behaves as if the group ran in another process. Unlike `client()`, it keeps retrying if a member
    /// has failed.
    pub(crate) fn remote_client(&self) -> Client {
        let runtime = RuntimeHandle::new(Handle::current());
        Client::remote(self.service(), None, runtime, Duration::from_secs(10))
    }

    fn service(&self) -> Service {
        let fake = self.clone();
        Service::new(tower::service_fn(move |call| fake.clone().call(call)))
    }

    /// A client whose calls go to `members[asked]`, so a test switches members by changing `asked`. Each member is a
    /// separate fake with its own state.
    pub(crate) fn client_of(members: Vec<Self>, asked: Arc<AtomicUsize>) -> Client {
        let member = move || members[asked.load(atomic::Ordering::Relaxed)].clone();
        let service = tower::service_fn(move |call| member().call(call));
        embedded_client(Service::new(service), Duration::from_secs(10))
    }

    /// The status that the fake reports at `revision`: it is member 1, and the leader.
    pub(crate) fn status_of(revision: u64) -> Status {
        Status {
            id: NodeId::from(1),
            group: 1,
            leader: Some(NodeId::from(1)),
            term: 1,
            revision: Revision::from(revision),
            ..Status::blank()
        }
    }

    /// Injects `fault` into the next call of this kind. Several faults for one kind apply to successive calls.
    pub(crate) fn next(&self, kind: Kind, fault: Fault) {
        self.world().faults.push_back((kind, fault));
    }

    /// Starts or ends an outage. With `Some(reason)` all calls fail with that reason, until this is called with `None`.
    pub(crate) fn outage(&self, reason: Option<Reason>) {
        self.world().outage = reason;
        self.committed.notify_waiters();
    }

    pub(crate) fn down(&self) {
        self.outage(Some(Reason::Unreachable { detail: "the fake is down".to_owned() }));
    }

    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    /// Writes a key without a client.
    pub(crate) fn put(&self, key: &str, value: &str) -> Revision {
        self.commit(vec![Op::put(key, value.to_owned())])
    }

    pub(crate) fn delete(&self, key: &str) -> Revision {
        self.commit(vec![Op::delete(key)])
    }

    pub(crate) fn commit(&self, then: Vec<Op>) -> Revision {
        let outcome = self.world().txn(&TxnOp { then, ..TxnOp::default() }).unwrap();
        self.committed.notify_waiters();
        outcome.revision
    }

    pub(crate) fn compact(&self, revision: Revision) {
        self.world().compacted = revision.get();
        self.committed.notify_waiters();
    }

    /// Stops answering renewals of this lease.
    pub(crate) fn cut_off(&self, lease: LeaseId) {
        self.world().cut_off = Some(lease);
    }

    /// Restarts the time to live of each lease, as a new leader does.
    pub(crate) fn change_leader(&self) {
        let now = Instant::now();
        self.world().leases.values_mut().for_each(|(ttl, until)| *until = now + *ttl);
    }

    /// Lets a lease expire at once.
    pub(crate) fn expire(&self, lease: LeaseId) {
        self.world().end_lease(lease).unwrap();
        self.committed.notify_waiters();
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.world().keys.keys().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }

    /// Counts the calls of a kind.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.world().calls.iter().filter(|(it, _)| *it == kind).count()
    }

    /// Advances the paused clock without running other tasks or timers, as if the thread was blocked.
    pub(crate) fn block_thread(duration: Duration) {
        let _ = tokio::time::advance(duration).now_or_never();
    }

    /// Yields often enough for all other tasks to run until they are idle. Does not advance the clock.
    pub(crate) async fn settle(&self) {
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
    }

    async fn call(self, call: Call) -> Result<Response> {
        let (kind, size) = describe(&call.request);
        let fault = {
            let mut world = self.world();
            world.calls.push((kind, size));
            if let Some(reason) = &world.outage {
                return Err(Error::new(reason.clone()));
            }
            let at = world.faults.iter().position(|(it, _)| *it == kind);
            at.and_then(|at| world.faults.remove(at)).map(|(_, fault)| fault)
        };
        let is_write = call.request.is_write();
        if let Request::KeepAlive { leases, .. } = &call.request
            && self.world().cut_off.is_some_and(|it| leases.contains(&it))
        {
            return std::future::pending().await;
        }
        match fault {
            Some(Fault::Refuse(reason)) => Err(Error::new(reason)),
            Some(Fault::RefuseEach(reason)) => {
                Ok(Response::Propose(vec![Err(Error::new(reason)); size]))
            }
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::LoseAnswer) => {
                self.answer(call.request).await?;
                let error = Error::new(Reason::ConnectionLost);
                Err(if is_write { error.unknown_outcome() } else { error })
            }
            Some(Fault::Delay(time)) => {
                tokio::time::sleep(time).await;
                self.answer(call.request).await
            }
            Some(Fault::DelayAnswer(time)) => {
                let answer = self.answer(call.request).await;
                tokio::time::sleep(time).await;
                answer
            }
            Some(Fault::Forget) => {
                self.world().streams.clear();
                Ok(Response::Watch(WatchResponse::UnknownStream))
            }
            Some(Fault::Repeat) => {
                let last = self.world().last_step.clone();
                match (&call.request, last) {
                    // Repeat the last answer only if the client has already received it (`number <= after`). Otherwise
                    // the client would mistake it for the answer to this call, which a real network cannot cause.
                    (
                        Request::Watch(WatchRequest { after, .. }),
                        Some(last @ WatchResponse::Step { number, .. }),
                    ) if number <= *after => Ok(Response::Watch(last)),
                    _ => self.answer(call.request).await,
                }
            }
            Some(Fault::Skip) => match (call.request.clone(), self.answer(call.request).await?) {
                (Request::Watch(watch), Response::Watch(WatchResponse::Step { number, .. })) => {
                    let (added, removed) = (Vec::new(), Vec::new());
                    let wait = Duration::ZERO;
                    let next = WatchRequest { after: number, added, removed, wait, ..watch };
                    self.answer(Request::Watch(next)).await
                }
                (_, answer) => Ok(answer),
            },
            None => self.answer(call.request).await,
        }
    }

    async fn answer(&self, request: Request) -> Result<Response> {
        self.expire_what_is_due();
        Ok(match request {
            Request::Propose { proposals, .. } => {
                let answers = {
                    let mut world = self.world();
                    let apply = |proposal| world.propose(&proposal).map_err(Error::new);
                    proposals.into_iter().map(apply).collect()
                };
                self.committed.notify_waiters();
                Response::Propose(answers)
            }
            Request::Query(Query { txn, revision_min, .. }) => {
                let mut world = self.world();
                world.revision_min = revision_min;
                Response::Query(world.txn(&txn)?)
            }
            Request::Queries(queries) => {
                let mut world = self.world();
                let read = |query: Query| world.txn(&query.txn).map_err(Error::new);
                Response::Queries(queries.into_iter().map(read).collect())
            }
            Request::Watch(watch) => Response::Watch(self.watch(watch).await?),
            Request::KeepAlive { leases, .. } => {
                let mut world = self.world();
                let renew = |lease: LeaseId| match world.leases.get_mut(&lease.get()) {
                    Some((ttl, until)) => {
                        *until = Instant::now() + *ttl;
                        Ok(*ttl)
                    }
                    None => Err(Reason::LeaseNotFound { lease }),
                };
                Response::KeepAlive(leases.into_iter().map(renew).collect())
            }
            Request::Leases { only, keys, .. } => {
                let world = self.world();
                let all = || world.leases.keys().map(|id| LeaseId::from(*id)).collect();
                let ids: Vec<_> = only.unwrap_or_else(all);
                let shown = |mut status: LeaseStatus| {
                    status.keys.retain(|_| keys);
                    status
                };
                let leases = ids.into_iter().map(|id| world.lease_status(id).map(shown)).collect();
                Response::Leases { leases, revision: Revision::from(world.revision) }
            }
            Request::Status => Response::Status(Arc::new(Self::status_of(self.world().revision))),
            Request::Anchor { .. } => Response::Anchor(None),
            Request::ReadIndex
            | Request::Bootstrap(_)
            | Request::Join { .. }
            | Request::Members { .. }
            | Request::MoveLeader { .. }
            | Request::Events
            | Request::GroupName
            | Request::Locate(_)
            | Request::Autopilot { .. }
            | Request::Refound
            | Request::Load
            | Request::RevisionMarks
            | Request::Saves(_)
            | Request::GroupTime
            | Request::Auth(_)
            | Request::Introduce(_)
            | Request::Backup { .. }
            | Request::ChangeMembers { .. } => {
                return Err(Error::new(Reason::Closed));
            }
        })
    }

    fn expire_what_is_due(&self) {
        let now = Instant::now();
        let mut world = self.world();
        let due = world.leases.iter().filter(|(_, (_, until))| *until <= now);
        let due: Vec<_> = due.map(|(id, _)| LeaseId::from(*id)).collect();
        for lease in &due {
            world.end_lease(*lease).unwrap();
        }
        drop(world);
        if !due.is_empty() {
            self.committed.notify_waiters();
        }
    }

    async fn watch(&self, watch: WatchRequest) -> Result<WatchResponse> {
        let deadline = Instant::now() + watch.wait;
        let (answer, way) = loop {
            let mut committed = std::pin::pin!(self.committed.notified());
            committed.as_mut().enable();
            self.expire_what_is_due();
            let expiry = {
                let mut world = self.world();
                world.asked_bytes = watch.bytes_max;
                if let Some(reason) = &world.outage {
                    return Err(Error::new(reason.clone()));
                }
                if let Some(answer) = world.step(&watch, Instant::now() >= deadline) {
                    world.last_step = Some(answer.clone());
                    break (answer, world.byte_takes * watch.bytes_max);
                }
                world.leases.values().map(|(_, until)| *until).min()
            };
            let until = expiry.map_or(deadline, |expiry| expiry.min(deadline));
            let _ = tokio::time::timeout_at(until, committed).await;
        };
        if matches!(&answer, WatchResponse::Step { updates, .. } if !updates.is_empty()) {
            tokio::time::sleep(way).await;
        }
        Ok(answer)
    }
}

fn embedded_client(service: Service, timeout: Duration) -> Client {
    let runtime = RuntimeHandle::new(Handle::current());
    Client::with_service(service, runtime, timeout, Arc::default(), None)
}

fn describe(request: &Request) -> (Kind, usize) {
    let registers = |it: &EncodedProposal| it.command() == Ok(Command::Register);
    match request {
        Request::Propose { proposals, .. } if proposals.iter().any(registers) => {
            (Kind::Register, proposals.len())
        }
        Request::Propose { proposals, .. } => (Kind::Propose, proposals.len()),
        Request::Query(query) => (Kind::Query, query.txn.then.len()),
        Request::Queries(queries) => (Kind::Query, queries.len()),
        Request::Watch(watch) => (Kind::Watch, watch.added.len()),
        Request::KeepAlive { leases, .. } => (Kind::KeepAlive, leases.len()),
        Request::Leases { .. } => (Kind::Leases, 1),
        _ => (Kind::Status, 1),
    }
}

impl World {
    /// Applies a proposal, or returns the stored answer to a repeated request. Stored answers are never dropped.
    fn propose(&mut self, proposal: &EncodedProposal) -> Result<Applied, Reason> {
        // The fake has no wall clock. It refuses deadlines, as a group below their level does.
        let proposal = proposal.without_deadlines()?;
        let (origin, command) = (proposal.origin(), proposal.command().unwrap());
        let Some(origin) = origin else { return self.apply(command) };
        if origin.client <= self.forgotten {
            return Err(Reason::ClientForgotten);
        }
        let name = (origin.client, origin.sequence);
        if let Some(answer) = self.answers.get(&name) {
            return answer.clone();
        }
        let answer = self.apply(command);
        self.answers.insert(name, answer.clone());
        answer
    }

    fn apply(&mut self, command: Command) -> Result<Applied, Reason> {
        match command {
            Command::Txn(txn) => self.txn(&txn).map(Applied::Txn),
            Command::Grant { id, ttl } => {
                self.lease_ids += 1;
                let id = id.unwrap_or_else(|| LeaseId::from(self.lease_ids));
                self.leases.insert(id.get(), (ttl, Instant::now() + ttl));
                Ok(Applied::Granted { id, ttl, revision: Revision::from(self.revision) })
            }
            Command::Revoke(lease) => {
                self.end_lease(lease)?;
                Ok(Applied::Revoked { revision: Revision::from(self.revision) })
            }
            Command::Register => {
                self.client_ids += 1;
                let (client, revision) = (self.client_ids, Revision::from(self.revision));
                Ok(Applied::Registered { client, revision })
            }
            Command::Compact(revision) => {
                self.compacted = revision.get();
                Ok(Applied::Compacted { revision })
            }
            _ => unreachable!("only the leader proposes it"),
        }
    }

    fn end_lease(&mut self, lease: LeaseId) -> Result<(), Reason> {
        self.leases.remove(&lease.get()).ok_or(Reason::LeaseNotFound { lease })?;
        let mut events = Vec::new();
        let hung = |kv: &&KeyValue| kv.lease == Some(lease);
        let keys: Vec<_> = self.keys.values().filter(hung).map(|kv| kv.key.clone()).collect();
        for key in keys {
            self.remove(&key, &mut events);
        }
        self.seal(events);
        Ok(())
    }

    fn lease_status(&self, id: LeaseId) -> Option<LeaseStatus> {
        let (ttl, until) = *self.leases.get(&id.get())?;
        let hung = self.keys.values().filter(|kv| kv.lease == Some(id));
        let keys = hung.map(|kv| kv.key.clone()).collect();
        Some(LeaseStatus { id, ttl, remaining: until - Instant::now(), keys })
    }

    fn txn(&mut self, txn: &TxnOp) -> Result<TxnOutcome, Reason> {
        let succeeded = txn.when.iter().all(|compare| self.holds(compare));
        let ops = if succeeded { &txn.then } else { &txn.otherwise };
        // Keep a copy of the keys, to roll back earlier operations if a later operation is rejected.
        let backup = self.keys.clone();
        let mut events = Vec::new();
        let mut results = Vec::new();
        for op in ops {
            match self.op(&op.0, &mut events) {
                Ok(result) => results.push(result),
                Err(reason) => {
                    self.keys = backup;
                    return Err(reason);
                }
            }
        }
        self.seal(events);
        Ok(TxnOutcome { succeeded, revision: Revision::from(self.revision), results })
    }

    /// Commits the events as one revision.
    fn seal(&mut self, events: Vec<Event>) {
        if !events.is_empty() {
            self.revision += 1;
            self.history.push(Changes { revision: Revision::from(self.revision), events });
        }
    }

    fn holds(&self, compare: &Compare) -> bool {
        let mut found = self.keys.values().filter(|kv| compare.range.contains(&kv.key)).peekable();
        if let Operand::Count(wanted) = compare.operand {
            return is_in_order((found.count() as u64).cmp(&wanted), compare.relation);
        }
        if found.peek().is_none() {
            return holds_for(None, compare);
        }
        found.all(|kv| holds_for(Some(kv), compare))
    }

    fn op(&mut self, op: &OpKind, events: &mut Vec<Event>) -> Result<OpResult, Reason> {
        match op {
            OpKind::Put(put) => self.put(put, events),
            OpKind::Get(get) => {
                let keys = self.keys_at(get.at)?;
                Ok(OpResult::Get(keys.get(&get.key).cloned()))
            }
            OpKind::Delete(delete) => {
                let hit = self.keys.keys().filter(|key| delete.range.contains(key));
                let hit: Vec<_> = hit.cloned().collect();
                let prev: Vec<_> = hit.iter().filter_map(|key| self.remove(key, events)).collect();
                let count = prev.len() as u64;
                Ok(OpResult::Deleted { count, prev: if delete.prev { prev } else { vec![] } })
            }
            OpKind::Range(range) => self.range(range).map(OpResult::Range),
            OpKind::Txn(_) => unreachable!("no test of the client nests"),
        }
    }

    fn put(&mut self, put: &PutOp, events: &mut Vec<Event>) -> Result<OpResult, Reason> {
        if let Some(lease) = put.lease
            && !self.leases.contains_key(&lease.get())
        {
            return Err(Reason::LeaseNotFound { lease });
        }
        let prev = self.keys.get(&put.key).cloned();
        if (put.ignore_value || put.ignore_lease) && prev.is_none() {
            return Err(Reason::KeyNotFound);
        }
        let now = Revision::from(self.revision + 1);
        let old = prev.as_ref();
        let kv = KeyValue {
            key: put.key.clone(),
            value: old.filter(|_| put.ignore_value).map_or(&put.value, |kv| &kv.value).clone(),
            create_revision: old.map_or(now, |kv| kv.create_revision),
            mod_revision: now,
            version: old.map_or(1, |kv| kv.version + 1),
            lease: if put.ignore_lease { old.and_then(|kv| kv.lease) } else { put.lease },
            expires_at: None,
        };
        self.keys.insert(put.key.clone(), kv.clone());
        events.push(Event::Put { kv, prev: prev.clone() });
        Ok(OpResult::Put { prev: prev.filter(|_| put.prev) })
    }

    fn remove(&mut self, key: &Bytes, events: &mut Vec<Event>) -> Option<KeyValue> {
        let prev = self.keys.remove(key);
        let revision = Revision::from(self.revision + 1);
        events.push(Event::Delete { key: key.clone(), revision, prev: prev.clone() });
        prev
    }

    fn keys_at(&self, at: Option<Revision>) -> Result<BTreeMap<Bytes, KeyValue>, Reason> {
        let Some(at) = at else { return Ok(self.keys.clone()) };
        if at.get() > self.revision {
            return Err(Reason::FutureRevision { current: Revision::from(self.revision) });
        }
        if at.get() < self.compacted {
            return Err(Reason::Compacted { at: Revision::from(self.compacted) });
        }
        let mut keys = BTreeMap::new();
        let past = self.history.iter().take_while(|changes| changes.revision <= at);
        for event in past.flat_map(|changes| &changes.events) {
            match event {
                Event::Put { kv, .. } => keys.insert(kv.key.clone(), kv.clone()),
                Event::Delete { key, .. } => keys.remove(key),
            };
        }
        Ok(keys)
    }

    fn range(&self, op: &RangeOp) -> Result<Page, Reason> {
        let keys = self.keys_at(op.at)?;
        let mut entries: Vec<_> = keys.into_values().collect();
        entries.retain(|kv| op.range.contains(&kv.key));
        let count = if op.shows == Shows::Entries { 0 } else { entries.len() as u64 };
        entries.retain(|kv| {
            op.mod_revision_min.is_none_or(|min| kv.mod_revision >= min)
                && op.mod_revision_max.is_none_or(|max| kv.mod_revision <= max)
                && op.create_revision_min.is_none_or(|min| kv.create_revision >= min)
                && op.create_revision_max.is_none_or(|max| kv.create_revision <= max)
        });
        match op.sort {
            SortBy::Key => {}
            SortBy::Value => entries.sort_by(|a, b| a.value.cmp(&b.value)),
            SortBy::CreateRevision => entries.sort_by_key(|kv| kv.create_revision),
            SortBy::ModRevision => entries.sort_by_key(|kv| kv.mod_revision),
            SortBy::Version => entries.sort_by_key(|kv| kv.version),
        }
        if op.descending {
            entries.reverse();
        }
        let limit = if op.limit == 0 { usize::MAX } else { op.limit as usize };
        let limit = if op.shows == Shows::Count { 0 } else { limit.min(self.page) };
        let more = entries.len() > limit && op.shows != Shows::Count;
        entries.truncate(limit);
        if op.keys_only {
            entries.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        Ok(Page::new(entries, more, count, Revision::from(self.revision)))
    }
}

fn holds_for(kv: Option<&KeyValue>, compare: &Compare) -> bool {
    let number = |stored: Option<u64>, operand: u64| stored.unwrap_or(0).cmp(&operand);
    let ordering = match &compare.operand {
        Operand::Value(operand) => match kv {
            Some(kv) => kv.value.cmp(operand),
            None => return false,
        },
        Operand::CreateRevision(it) => number(kv.map(|kv| kv.create_revision.get()), *it),
        Operand::ModRevision(it) => number(kv.map(|kv| kv.mod_revision.get()), *it),
        Operand::Version(it) => number(kv.map(|kv| kv.version), *it),
        Operand::Lease(it) => number(kv.and_then(|kv| kv.lease).map(LeaseId::get), *it),
        Operand::Count(_) => unreachable!("a count is not an attribute of a key"),
    };
    is_in_order(ordering, compare.relation)
}

fn is_in_order(ordering: Ordering, relation: Relation) -> bool {
    match relation {
        Relation::Equal => ordering == Ordering::Equal,
        Relation::NotEqual => ordering != Ordering::Equal,
        Relation::Less => ordering == Ordering::Less,
        Relation::Greater => ordering == Ordering::Greater,
    }
}
