//! The router's state machine: its state, the route of each call, and the change of the endpoint.
//!
//! ```text
//! Idle ─ a check is due ─▶ Check ─ no quorum ─▶ Race ─ a winner ─▶ Check ─▶ Idle
//! any phase ─ the member is gone ─▶ Race ─▶ Idle
//! ```

use super::direct_writes::DirectWrites;
use super::endpoints::{Endpoints, MEMBERS_MAX};
use super::events::{Ask, AskPurpose, CallEnd, CallKind, EndpointLink, EventContext};
use super::events::{Question, Route, RouterAction, Uptime, can_move};
use super::failures::{is_gone, may_need_more_time};
use super::race::Race;
use crate::api::{Call, MemberLoad, Request, Response};
use crate::error::{Error, Reason, Result};
use crate::types::{NodeId, Status};
use crate::util::backoff::{Pacing, SeededRandom};
use crate::util::vec_map::VecSet;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of the router's own requests, unless the members are crowded.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// A call with a shorter timeout can fail at an endpoint that works.
const FAIR_TIMEOUT: Duration = Duration::from_millis(500);
/// The most backups whose links are kept. A backup that is dropped between two calls leaves its link behind.
const BACKUPS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Routing {
    pub(super) cx: EventContext,
    pub(super) endpoints: Endpoints,
    /// The links of the requests and of the watches.
    pub(super) current: EndpointLink,
    pub(super) watches: EndpointLink,
    pub(super) phase: RouterPhase,
    pub(super) phase_number: u64,
    /// Whether something has failed since the latest check began.
    pub(super) is_in_doubt: bool,
    pub(super) earliest_check: Uptime,
    pub(super) next_check: Uptime,
    /// The members that the endpoint has listed after it has last shown a quorum.
    pub(super) checked_members: Option<Vec<(NodeId, String)>>,
    pub(super) wants_search: bool,
    /// True from the start of a search until a search has found a member.
    pub(super) lacks_member: bool,
    /// The number of the phase in which a search has last found a member, and its address.
    pub(super) found: (u64, String),
    pub(super) searches: Pacing,
    pub(super) spreading: Pacing,
    /// For how long the clients of the fullest member would keep the others busy if it failed.
    pub(super) rush: Duration,
    /// A delay that the sessions survive: half of the timeout of the latest renewal.
    renewal_patience: Option<Duration>,
    /// For each renewal in flight at the current endpoint: when it is late, and its number.
    renewals: VecSet<(Uptime, u64)>,
    renewals_sent: u64,
    pub(super) next_reachability: Uptime,
    pub(super) next_ping: Uptime,
    direct: DirectWrites,
    /// For each backup that is between two calls: its id, and the link to the member that has it.
    backups: VecDeque<(u64, EndpointLink)>,
}

#[derive(Debug, Default)]
pub(super) enum RouterPhase {
    #[default]
    Idle,
    Check(CheckStep),
    Race(Race),
}

/// The answer that a check waits for.
#[derive(Clone, Debug)]
pub(super) enum CheckStep {
    Load,
    Status,
    Quorum,
    /// The status again. Only a list of members from after the quorum is known to be up to date.
    Members,
    QuorumOfWatches,
    /// The quorum again, after this other endpoint has had one: an outage may just have ended.
    QuorumBeforeLeaving(EndpointLink),
    /// Holds the load of the current endpoint.
    LoadOfEmptier(Arc<MemberLoad>),
    QuorumOfEmptier,
}

/// The rows of the table in the head of the router.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum SwitchCause {
    Failure,
    Search,
    LateAnswer,
    NoQuorum,
    BackToWatches,
    Crowded,
}

impl Routing {
    /// Begins at the endpoint `first`, which has just sent `status`.
    pub(crate) fn new(seed: u64, mut endpoints: Endpoints, first: &str, status: &Status) -> Self {
        let current = endpoints.entry(first).link.clone();
        let mut routing = Self { endpoints, watches: current.clone(), current, ..Self::default() };
        routing.cx.random = SeededRandom::new(seed);
        // A member of a group that is being founded does not know the members yet.
        routing.is_in_doubt = status.members.is_empty();
        routing.update_members(status, true);
        routing.endpoints.suspect_proxy();
        routing.end_check();
        routing
    }

    /// Takes the time and an event, which is a call of `route`, `end_call` or a `take_` function.
    pub(super) fn handle<T>(
        &mut self,
        now: Uptime,
        event: impl FnOnce(&mut Self) -> T,
    ) -> (T, Vec<RouterAction>) {
        self.cx.now = self.cx.now.max(now);
        let result = event(self);
        self.advance_race();
        self.begin_due_checks();
        self.direct.advance(&mut self.cx, &self.current);
        (result, std::mem::take(&mut self.cx.actions))
    }

    /// When `handle` has to be called even without an event.
    pub(super) fn deadline(&self) -> Option<Uptime> {
        let phase = match &self.phase {
            RouterPhase::Idle => Some(self.next_check),
            RouterPhase::Check(_) => None,
            RouterPhase::Race(race) => race.deadline(),
        };
        let reachability = self.endpoints.is_behind_proxy.then_some(self.next_reachability);
        [phase, self.search_due(), reachability, self.direct.next_check].into_iter().flatten().min()
    }

    /// `is_quiet`: the current endpoint has no calls that could not go on at another member.
    pub(super) fn take_answer(&mut self, ask: Ask, answer: Result<Response>, is_quiet: bool) {
        match ask.purpose {
            AskPurpose::Reachability => self.endpoints.is_behind_proxy &= answer.is_err(),
            AskPurpose::DirectWrites => self.direct.take_answer(&mut self.cx, answer.ok()),
            AskPurpose::Ping => self.take_ping(&ask.link, answer),
            AskPurpose::Phase(number) if number != self.phase_number => {}
            _ if matches!(self.phase, RouterPhase::Race(_)) => self.continue_race(ask.link, answer),
            AskPurpose::Phase(_) => self.continue_check(ask.link, answer, is_quiet),
        }
    }

    /// Chooses the link for a call that begins.
    pub(super) fn route(&mut self, call: &Call) -> Route {
        let route = |link, kind| Route { link, kind, timeout: call.timeout, search: None };
        let kind = match call.request {
            Request::Watch(_) => return route(self.watches.clone(), CallKind::Watch),
            Request::KeepAlive { .. } => self.begin_renewal(call),
            // No other member can continue a backup, and its load may be why the other calls have left.
            Request::Backup { transfer, .. } if let Some(link) = self.take_backup(transfer) => {
                return route(link, CallKind::Ordinary);
            }
            _ => CallKind::Ordinary,
        };
        // Any other endpoint may be an encrypting tunnel, which writes must not bypass.
        if self.endpoints.uses_members
            && self.endpoints.is_advertised(self.current.address())
            && let Some((leader, term)) = self.direct.choose(self.cx.now, call)
        {
            return route(leader, CallKind::Direct { term });
        }
        let is_searching = self.wants_search || self.lacks_member;
        let is_movable = !is_searching && can_move(call);
        let kind = if is_movable { CallKind::Movable } else { kind };
        let search = (is_searching || is_movable).then_some(self.phase_number);
        Route { search, ..route(self.current.clone(), kind) }
    }

    /// The member at `link` has sent a chunk of a backup, and gets the next call of that backup too.
    pub(super) fn note_backup(&mut self, transfer: u64, link: EndpointLink) {
        if self.backups.len() == BACKUPS_MAX {
            self.backups.pop_front();
        }
        self.backups.push_back((transfer, link));
    }

    fn take_backup(&mut self, transfer: u64) -> Option<EndpointLink> {
        let at = self.backups.iter().position(|(id, _)| *id == transfer)?;
        self.backups.remove(at).map(|(_, link)| link)
    }

    /// Whether the client should stop waiting for a call, whose endpoint may be silent.
    pub(super) fn abandons(&self, route: &Route) -> bool {
        match route.kind {
            CallKind::Watch => route.link != self.watches,
            CallKind::Direct { term } => term < self.direct.term,
            _ if route.link.address() == self.found.1 => false,
            _ => route.search.is_some_and(|began| began <= self.found.0),
        }
    }

    /// The keep-alive task repeats a renewal after half of its timeout. The router has no timer for
    /// that: when a renewal begins or fails, it leaves the endpoint if one is nearly that old.
    fn leave_if_late(&mut self, timeout: Duration) {
        if self.renewals.first().is_some_and(|(late_at, _)| *late_at <= self.cx.now) {
            let error = Reason::DeadlinePassed { waited: timeout }.into();
            let link = self.current.clone();
            self.renewals.clear();
            self.fail(link.address(), &error);
            // At its only load balancer, the client needs a new connection to reach another member.
            if self.current == link && !self.endpoints.is_advertised(link.address()) {
                self.cx.actions.push(RouterAction::Reconnect(link));
            }
        }
    }

    fn begin_renewal(&mut self, call: &Call) -> CallKind {
        self.leave_if_late(call.timeout);
        self.renewals_sent += 1;
        let late_at = self.cx.now + call.timeout / 16 * 7;
        self.renewals.insert((late_at, self.renewals_sent));
        CallKind::Renewal { late_at, number: self.renewals_sent }
    }

    pub(super) fn end_call(&mut self, route: &Route, end: CallEnd<'_>) {
        let address = route.link.address();
        let mut is_fair = route.timeout >= FAIR_TIMEOUT;
        if let CallKind::Renewal { late_at, number } = route.kind {
            if !matches!(end, CallEnd::Renewed) {
                self.leave_if_late(route.timeout);
            }
            self.renewals.remove(&(late_at, number));
            // A client that stayed at a member that hangs would lose its short sessions.
            is_fair = true;
        }
        match (end, route.kind) {
            (CallEnd::Renewed, _) => return self.take_renewal(route),
            (CallEnd::Dropped, CallKind::Watch | CallKind::Direct { .. }) => return,
            (CallEnd::Dropped | CallEnd::Stale, _) => return self.doubt(),
            (CallEnd::WriteFailed(error), _) => self.fail(address, error),
            (CallEnd::Failed(error), _) => match error.reason() {
                // A load balancer probably accepts the next connection, and may be the only
                // endpoint that this client can reach.
                Reason::ConnectionLost if !self.endpoints.is_advertised(address) => self.doubt(),
                reason if may_need_more_time(reason) && !is_fair => self.doubt(),
                _ => self.fail(address, error),
            },
        }
        match route.kind {
            CallKind::Watch if route.link == self.watches => self.move_watches(),
            CallKind::Direct { .. } => self.direct.note_failure(&route.link),
            _ => {}
        }
    }

    fn take_renewal(&mut self, route: &Route) {
        self.renewal_patience = Some(route.timeout / 2);
        let CallKind::Renewal { late_at, number } = route.kind else { return };
        let Some(left) = self.endpoints.get(route.link.address()) else { return };
        let failure = left.failure(self.cx.now).map(Error::reason);
        // The late renewal has overtaken its repetition, so the next member is not faster.
        if late_at <= self.cx.now
            && self.renewals.iter().any(|it| it.1 > number)
            && matches!(failure, Some(Reason::DeadlinePassed { .. }))
            && route.link == left.link
            && route.link != self.current
        {
            self.switch(route.link.clone(), SwitchCause::LateAnswer);
            self.cancel_check();
        }
    }

    /// The member at `address` shuts down, and names the other members.
    pub(super) fn take_goodbye(&mut self, address: &str, others: &[String]) {
        if self.endpoints.uses_members {
            others.iter().take(MEMBERS_MAX).for_each(|other| _ = self.endpoints.entry(other));
        }
        // Any other address is a name or a load balancer, which leads to another member next time.
        if self.endpoints.is_advertised(address) {
            let detail = format!("{address}: it is shutting down");
            self.fail(address, &Reason::Unreachable { detail }.into());
        }
        // All known members may be replaced before the next check of an idle client.
        self.wants_search = true;
    }

    /// A connection to `address` has ended, and the member has named no others. An idle client has
    /// no call that would fail, and the other members may be replaced before its regular check.
    pub(super) fn take_disconnection(&mut self, address: &str) {
        if address == self.current.address() {
            self.doubt();
        }
    }

    /// Records the failure of an endpoint. If it is the current one, switches to another.
    pub(super) fn fail(&mut self, address: &str, error: &Error) {
        self.endpoints.note_failure(self.cx.now, address, error);
        self.doubt();
        if address != self.current.address() {
            return;
        }
        self.wants_search |= is_gone(error.reason());
        if let Some(other) = self.endpoints.other(self.cx.now, address, self.cx.random.next()) {
            self.switch(other, SwitchCause::Failure);
            self.cancel_check();
        }
    }

    /// Sends the requests to the endpoint of `to` from now on.
    pub(super) fn switch(&mut self, to: EndpointLink, cause: SwitchCause) {
        let from = self.current.clone();
        let left = self.endpoints.entry(from.address());
        let error = left.failure(self.cx.now).cloned().map(tracing::field::display);
        if matches!(cause, SwitchCause::BackToWatches | SwitchCause::Crowded) {
            // The connections to the old member close when their calls have ended.
            left.link = EndpointLink::new(from.address());
        }
        // `to` replaces the endpoint's old link, unless watches depend on that.
        let endpoint = self.endpoints.entry(to.address());
        if endpoint.link != self.watches {
            endpoint.link = to;
        }
        self.current = endpoint.link.clone();
        if cause != SwitchCause::Failure {
            endpoint.failed = None;
            if self.watches == from {
                self.move_watches();
            }
        }
        if self.current != from {
            self.renewals.clear();
            let [from, to] = [from.address(), self.current.address()];
            tracing::debug!(?cause, error, from, to, "another endpoint is used");
        }
    }

    pub(super) fn move_watches(&mut self) {
        if std::mem::replace(&mut self.watches, self.current.clone()) != self.current {
            self.cx.actions.push(RouterAction::ReviewCalls);
        }
    }

    pub(super) fn update_members(&mut self, status: &Status, is_latest: bool) {
        self.endpoints.update(self.cx.now, status, is_latest, self.current.address());
        self.checked_members = is_latest.then(|| status.members.clone());
    }

    /// Begins a phase, and so ignores the answers to the questions of earlier phases.
    pub(super) fn enter(&mut self, phase: RouterPhase) {
        self.phase_number += 1;
        self.phase = phase;
    }

    pub(super) fn ask(&mut self, purpose: AskPurpose, link: EndpointLink, question: Question) {
        // If clients left members that are only busy, their new connections would keep all members
        // busy until sessions expire.
        let timeout =
            if question == Question::Quorum { ASK_TIMEOUT } else { ASK_TIMEOUT + self.rush };
        self.cx.actions.push(RouterAction::Ask(Ask { purpose, link, question, timeout }));
    }

    /// How long further connections and checks wait after a failure, so as not to prolong a rush.
    pub(super) fn delay(&self) -> Duration {
        self.rush.min(self.renewal_patience.unwrap_or(Duration::MAX))
    }
}
