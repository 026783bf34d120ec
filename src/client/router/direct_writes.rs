//! Sends the small writes of a busy remote client directly to the Raft leader. A write is *small* if it may share a
//! call with others: neither its request nor its answer can be large.
//!
//! A client sends its requests to one member, its *endpoint*. If that is a follower, it forwards each call with writes
//! to the leader, which takes two more messages. A *route* is a connection to the leader that avoids them. Clients that
//! write rarely get none: followers join their many calls into few, and spare the leader a connection for each of them.
//!
//! ```text
//! small write ─┬─ the client is busy, and a route is open ──▶ leader
//!              └─ else ──▶ endpoint ── forwards ────────────▶ leader
//!
//! every 200 ms:   asks the endpoint which member leads ──▶ asks that member ──▶ opens, keeps or closes the route
//! ```
//!
//! Invariants
//! - A write never waits for a route. A route opens only after the leader has answered over its connection.
//! - A direct write has a request id. If its answer is lost, the client repeats it through the endpoint.
//! - The route closes if a call fails, if a member does not answer a check, or if the endpoint knows no
//!   leader. A closed route takes no new calls, and its calls in flight continue.
//! - The client gives up a direct call before its timeout only if the endpoint knows the leader of a later term.

use super::events::{Ask, AskPurpose, EndpointLink, EventContext, Question, RouterAction, Uptime};
use crate::api::{Call, EncodedProposal, Request, Response};
use crate::client::sender::ATTEMPT_MIN;
use crate::tuning::{Tuning, tuning};
use crate::types::{NodeId, Status};
use crate::util::backoff::{Backoff, Pacing};
use std::time::Duration;

/// The time over which calls are counted, and the pause between two checks of the route. A client is *busy* once it
/// has made [`Tuning::direct_write_calls`] calls with small writes within a period, until the next period ends.
const PERIOD: Duration = Duration::from_millis(200);
/// How long a member may take to answer the status request of a check.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a call may still take after its leader was replaced. After an orderly change of the leader it usually
/// succeeds in this time, and needs no second attempt.
pub(super) const GRACE: Duration = Duration::from_millis(100);

// The floor leaves time for a retry only if it is the shortest timeout of an attempt.
const _: () =
    assert!(Tuning::SHIPPED.direct_write_timeout_floor.as_millis() == ATTEMPT_MIN.as_millis());

/// The longest pause between two attempts to connect to the same leader, which a firewall may block permanently.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The part of the router's state machine that decides which calls go directly to the Raft leader.
#[derive(Debug, Default)]
pub(super) struct DirectWrites {
    /// The latest term for which the endpoint has named a leader, and that leader.
    pub(super) term: u64,
    leader: Option<(NodeId, EndpointLink)>,
    is_open: bool,
    pub(super) next_check: Option<Uptime>,
    awaited: Option<AwaitedStatus>,
    period_end: Uptime,
    calls_in_period: u32,
    busy_until: Uptime,
    /// The latest deadline of a busy client's calls. The checks go on while one may be in flight.
    checks_until: Uptime,
    /// Paces the attempts to connect to the leader of one term.
    pacing: Pacing,
}

#[derive(Debug)]
enum AwaitedStatus {
    OfEndpoint,
    OfLeader,
}

impl DirectWrites {
    /// Returns the leader and its term if the call should go there. Each call that could do so
    /// counts towards [`Tuning::direct_write_calls`].
    pub(super) fn choose(&mut self, now: Uptime, call: &Call) -> Option<(EndpointLink, u64)> {
        let Request::Propose { proposals, .. } = &call.request else { return None };
        // A large write would gain little, and would delay the checks on the same connection.
        let is_suited =
            |it: &EncodedProposal| it.is_small() && it.origin().is_some_and(|origin| !origin.again);
        if call.timeout <= tuning().direct_write_timeout_floor || !proposals.iter().all(is_suited) {
            return None;
        }
        if self.period_end <= now {
            self.period_end = now + PERIOD;
            self.calls_in_period = 0;
        }
        self.calls_in_period = self.calls_in_period.saturating_add(1);
        if self.calls_in_period == tuning().direct_write_calls {
            self.busy_until = self.period_end + PERIOD;
        }
        if self.busy_until <= now {
            return None;
        }
        self.checks_until = self.checks_until.max(now + call.timeout);
        if self.awaited.is_none() {
            self.next_check.get_or_insert(now);
        }
        self.leader.as_ref().filter(|_| self.is_open).map(|(_, link)| (link.clone(), self.term))
    }

    pub(super) fn advance(&mut self, cx: &mut EventContext, endpoint: &EndpointLink) {
        let is_due = self.next_check.take_if(|due| *due <= cx.now).is_some();
        if is_due && cx.now < self.checks_until {
            self.ask(cx, AwaitedStatus::OfEndpoint, endpoint.clone());
        } else if is_due && self.is_open {
            // The route has worked until the client became idle, so the next one may open at once.
            self.set_open(false);
            self.pacing.reset();
        }
    }

    pub(super) fn take_answer(&mut self, cx: &mut EventContext, answer: Option<Response>) {
        match (self.awaited.take(), answer) {
            (Some(AwaitedStatus::OfLeader), Some(Response::Status(status))) => {
                let expected = self.leader.as_ref().map(|(id, _)| *id);
                self.set_open(expected == Some(status.id) && expected == status.leader);
            }
            (_, Some(Response::Status(it))) if it.leader.is_some() && it.term >= self.term => {
                self.follow_leader(cx, &it);
            }
            _ => self.set_open(false),
        }
        self.next_check = self.awaited.is_none().then_some(cx.now + PERIOD);
    }

    /// Asks the leader that the endpoint has named in `status`, unless that is the endpoint.
    fn follow_leader(&mut self, cx: &mut EventContext, status: &Status) {
        if std::mem::replace(&mut self.term, status.term) < status.term {
            self.set_open(false);
            self.pacing.reset();
            cx.actions.push(RouterAction::ReviewCalls);
        }
        let other = status.leader.filter(|id| *id != status.id);
        let named = status.members.iter().find(|(id, _)| Some(*id) == other);
        let Some((id, address)) = named else { return self.set_open(false) };
        if self.leader.is_none() && self.pacing.next_attempt() <= cx.now {
            self.pacing.pause(cx.now, &mut cx.random, Backoff::new(2 * PERIOD, PAUSE_MAX));
            self.leader = Some((*id, EndpointLink::new(address)));
        }
        if let Some((_, link)) = &self.leader {
            self.ask(cx, AwaitedStatus::OfLeader, link.clone());
        }
    }

    pub(super) fn note_failure(&mut self, failed: &EndpointLink) {
        if self.leader.as_ref().is_some_and(|(_, link)| link == failed) {
            self.set_open(false);
        }
    }

    fn set_open(&mut self, is_open: bool) {
        if std::mem::replace(&mut self.is_open, is_open) != is_open {
            tracing::debug!(is_open, self.term, "the route for direct writes has changed");
        }
        self.leader.take_if(|_| !is_open);
    }

    fn ask(&mut self, cx: &mut EventContext, awaited: AwaitedStatus, link: EndpointLink) {
        self.awaited = Some(awaited);
        let purpose = AskPurpose::DirectWrites;
        let ask = Ask { purpose, link, question: Question::Status, timeout: STATUS_TIMEOUT };
        cx.actions.push(RouterAction::Ask(ask));
    }
}
