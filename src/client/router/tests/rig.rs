//! Runs the state machine against scripted members, and writes a transcript.

use super::super::events::{Ask, CallEnd, CallKind, Question, Route, RouterAction, Uptime};
use super::super::{Endpoints, Routing};
use crate::api::{Call, Command, EncodedProposal, MemberLoad, Request, Response, WatchRequest};
use crate::client::fake::Fake;
use crate::error::{Error, Reason, Result};
use crate::types::{Health, NodeId, Op, Status, TxnOp};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) const MS: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);

/// How an endpoint behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Behaviour {
    #[default]
    Works,
    Refuses,
    /// Drops all packets.
    Silent,
    /// Accepts calls, and answers none.
    Hangs,
    /// Answers, but has no quorum.
    CutOff,
    DiskFailed,
    OtherGroup,
}

enum Pending {
    Answer(Ask, Result<Response>),
    Lookup(u64),
    Call(Route, Option<Error>),
}

/// Each address is one letter, and the id of its member is that letter's code.
#[derive(Default)]
pub(super) struct Rig {
    pub(super) routing: Routing,
    pub(super) now: Uptime,
    pub(super) members: String,
    pub(super) looked_up: String,
    pub(super) term: u64,
    pub(super) leader: char,
    /// The members that name another Raft leader.
    pub(super) dissent: BTreeMap<char, char>,
    pub(super) connections: BTreeMap<char, u64>,
    pub(super) is_busy: bool,
    behaviours: BTreeMap<char, Behaviour>,
    pending: Vec<(Uptime, Pending)>,
    transcript: Vec<String>,
}

pub(super) fn addresses(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

fn id(letter: char) -> NodeId {
    u64::from(letter).into()
}

fn letter(address: &str) -> char {
    address.parse().unwrap()
}

pub(super) fn proposal(op: Op) -> EncodedProposal {
    EncodedProposal::of_client(Command::Txn(TxnOp::single(op.0)))
}

pub(super) fn write(proposal: EncodedProposal, timeout: Duration) -> Call {
    Call { request: Request::Propose { proposals: vec![proposal], forwarded: false }, timeout }
}

pub(super) fn put(timeout: Duration) -> Call {
    write(proposal(Op::put("k", "v")), timeout)
}

pub(super) fn renewal(timeout: Duration) -> Call {
    Call { request: Request::KeepAlive { leases: Vec::new(), forwarded: false }, timeout }
}

pub(super) fn watch() -> Call {
    let (stream, call, after, added, removed, wait, bytes_max, pushes) = Default::default();
    let request = WatchRequest { stream, call, after, added, removed, wait, bytes_max, pushes };
    Call { request: Request::Watch(request), timeout: 30 * SECOND }
}

impl Rig {
    /// A client at `a`, which is its only configured endpoint.
    pub(super) fn of(members: &str) -> Self {
        Self::new(0, "a", members)
    }

    /// A client that has connected to the first of `configured`.
    pub(super) fn new(seed: u64, configured: &str, members: &str) -> Self {
        let mut rig = Self { members: members.to_owned(), term: 1, leader: 'a', ..Self::default() };
        let endpoints = Endpoints::new(addresses(configured), true);
        rig.routing = Routing::new(seed, endpoints, &configured[..1], &rig.status('a'));
        rig
    }

    pub(super) fn set(&mut self, letters: &str, behaviour: Behaviour) {
        self.behaviours.extend(letters.chars().map(|letter| (letter, behaviour)));
    }

    pub(super) fn behaviour(&self, at: char) -> Behaviour {
        self.behaviours.get(&at).copied().unwrap_or_default()
    }

    /// The endpoints of the requests and of the watches.
    pub(super) fn places(&self) -> [char; 2] {
        [&self.routing.current, &self.routing.watches].map(|it| letter(it.address()))
    }

    pub(super) fn status(&self, at: char) -> Status {
        let is_ready = self.behaviour(at) == Behaviour::Works;
        let is_alive = self.behaviour(at) != Behaviour::DiskFailed;
        let health =
            Health { is_alive, is_ready, has_leader: is_ready, behind: None, problems: vec![] };
        Status {
            id: id(at),
            leader: is_ready.then(|| id(*self.dissent.get(&at).unwrap_or(&self.leader))),
            term: self.term,
            members: self.members.chars().map(|it| (id(it), it.to_string())).collect(),
            health: Some(health),
            ..Fake::status_of(1)
        }
    }

    fn load(&self, at: char) -> MemberLoad {
        let others = self.connections.iter().filter(|it| *it.0 != at);
        MemberLoad {
            id: id(at),
            connections: self.connections.get(&at).copied().unwrap_or(1),
            has_room: true,
            is_ready: self.behaviour(at) == Behaviour::Works,
            relays: false,
            members: self.status(at).members,
            others: others.map(|(other, count)| (id(*other), *count)).collect(),
        }
    }

    /// When a request ends, and its result. Calls of the client end like a check of the quorum.
    fn answer(
        &self,
        at: char,
        question: Question,
        timeout: Duration,
    ) -> (Uptime, Result<Response>) {
        let detail = String::new();
        let (takes, answer) = match (self.behaviour(at), question) {
            (Behaviour::Refuses, _) => (MS, Err(Reason::Unreachable { detail })),
            (Behaviour::Silent, _) => (timeout, Err(Reason::Unreachable { detail })),
            (Behaviour::Hangs, _) => (timeout, Err(Reason::DeadlinePassed { waited: timeout })),
            (Behaviour::OtherGroup, _) => (MS, Err(Reason::GroupMismatch)),
            (_, Question::Status) => (MS, Ok(Response::Status(Arc::new(self.status(at))))),
            (_, Question::Load) => (MS, Ok(Response::Load(Arc::new(self.load(at))))),
            (Behaviour::CutOff, _) => (timeout, Err(Reason::NoLeader)),
            (Behaviour::DiskFailed, _) => (MS, Err(Reason::DiskFailed { detail })),
            (Behaviour::Works, _) => (MS, Ok(Response::Queries(Vec::new()))),
        };
        (self.now + takes, answer.map_err(Error::from))
    }

    /// Does what the driver does.
    pub(super) fn handle<T>(&mut self, event: impl FnOnce(&mut Routing) -> T) -> T {
        let before = self.places();
        let (result, actions) = self.routing.handle(self.now, event);
        for ((what, old), new) in ["requests", "watches"].iter().zip(before).zip(self.places()) {
            self.transcript.extend((old != new).then(|| format!("{what} go to {new}")));
        }
        actions.into_iter().for_each(|action| self.perform(action));
        result
    }

    fn perform(&mut self, action: RouterAction) {
        match action {
            RouterAction::Ask(ask) => {
                let at = letter(ask.link.address());
                self.transcript.push(format!("{:?} of {at}?", ask.question).to_lowercase());
                let (end, answer) = self.answer(at, ask.question, ask.timeout);
                self.pending.push((end, Pending::Answer(ask, answer)));
            }
            RouterAction::LookUp(phase) => {
                self.transcript.push("look up".to_owned());
                self.pending.push((self.now + MS, Pending::Lookup(phase)));
            }
            RouterAction::ReviewCalls => self.pending.retain(|(_, pending)| match pending {
                Pending::Call(route, _) if self.routing.abandons(route) => {
                    self.transcript.push(format!("abandon a call at {}", route.link.address()));
                    false
                }
                _ => true,
            }),
            RouterAction::Reconnect(link) => {
                self.transcript.push(format!("reconnect to {}", link.address()))
            }
        }
    }

    /// Begins a call, and returns its endpoint.
    pub(super) fn send(&mut self, call: &Call) -> char {
        let route = self.handle(|it| it.route(call));
        let at = letter(route.link.address());
        let (end, answer) = self.answer(at, Question::Quorum, call.timeout);
        self.pending.push((end, Pending::Call(route, answer.err())));
        at
    }

    /// Begins a call, and ends it at once.
    pub(super) fn end_call(&mut self, call: &Call, end: CallEnd<'_>) {
        let route = self.handle(|it| it.route(call));
        self.handle(|it| it.end_call(&route, end));
    }

    /// Lets time pass. Returns the transcript since the last call of this function.
    pub(super) fn run(&mut self, time: Duration) -> Vec<String> {
        let end = self.now + time;
        for _ in 0..100_000 {
            let next = self.pending.iter().map(|it| it.0).chain(self.routing.deadline()).min();
            let next = next.expect("the router waits for something").max(self.now);
            self.now = next.min(end);
            if next > end {
                return std::mem::take(&mut self.transcript);
            }
            let due = self.pending.iter().position(|it| it.0 <= next);
            let due = due.map(|at| self.pending.remove(at).1);
            let is_quiet = !self.is_busy;
            let looked_up = addresses(&self.looked_up);
            self.handle(|it| match due {
                Some(Pending::Answer(ask, answer)) => it.take_answer(ask, answer, is_quiet),
                Some(Pending::Lookup(phase)) => it.take_addresses(phase, looked_up),
                Some(Pending::Call(route, Some(error))) => {
                    it.end_call(&route, CallEnd::Failed(&error))
                }
                Some(Pending::Call(route @ Route { kind: CallKind::Renewal { .. }, .. }, None)) => {
                    it.end_call(&route, CallEnd::Renewed);
                }
                _ => {}
            });
        }
        panic!("the router does not come to rest: {:?}", self.routing);
    }

    /// Lets time pass, and compares the transcript. Commas and line ends separate its entries.
    #[track_caller]
    pub(super) fn expect(&mut self, time: Duration, transcript: &str) {
        let expected = transcript.split([',', '\n']).map(str::trim).filter(|it| !it.is_empty());
        assert_eq!(self.run(time), expected.collect::<Vec<_>>());
    }

    /// The time until the next check begins.
    pub(super) fn until_check(&self) -> Duration {
        self.routing.next_check - self.now
    }
}
