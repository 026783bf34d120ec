//! How the gateway renews leases, and ends the sessions of remote clients.
//!
//! The leader keeps all deadlines, so every other member forwards these requests. A session is *bound* to the
//! connection over which its client has renewed it last, and ends soon after that connection has closed.

use super::gateway::Gateway;
use crate::api::level::Level;
use crate::api::{Request, Response, SessionRenewal};
use crate::error::{Error, Reason};
use crate::fault::{Bug, Point, bug, point};
use crate::raft::state::leases::Binding;
use crate::types::LeaseId;
use tokio::time::Instant;

impl Gateway {
    /// Renews leases for their whole time to live, whatever happens to the caller's connection.
    pub(super) async fn keep_alive(
        &self,
        leases: Vec<LeaseId>,
        forwarded: bool,
        deadline: Instant,
    ) -> Result<Response, Error> {
        if bug(Bug::BoundWithoutPromise) && !forwarded && self.connection.is_some() {
            let term = self.term_for_bindings();
            return self
                .bind(SessionRenewal { leases, term, ..Default::default() }, deadline)
                .await;
        }
        let to_leader = Request::KeepAlive { leases: leases.clone(), forwarded: true };
        let own = || self.renew_as_leader(&leases, None, deadline);
        self.on_leader(own, to_leader, forwarded, deadline).await
    }

    /// Renews the sessions of a remote client. The response has the Raft term that the client must send in its next
    /// renewal to have the sessions bound.
    pub(super) async fn renew_sessions(
        &self,
        renewal: SessionRenewal,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let answer = match renewal {
            SessionRenewal { connection: Some(_), .. } => {
                return self.bind(renewal, deadline).await;
            }
            SessionRenewal { leases, .. } if leases.is_empty() => Response::KeepAlive(Vec::new()),
            // The client knows no term, so renew its sessions without binding them. A client learns a term only once
            // the group's format level (the version of its messages) is above the first: at the first level, the leader
            // may run a version without `RenewSessions`.
            SessionRenewal { leases, term: 0, .. } => {
                self.keep_alive(leases, false, deadline).await?
            }
            renewal => self.bind(renewal, deadline).await?,
        };
        let Response::KeepAlive(renewed) = answer else {
            return Err(Reason::Malformed { what: "answer of the leader".to_owned() }.into());
        };
        Ok(Response::RenewSessions { renewed, term: self.term_for_bindings() })
    }

    /// Asks the leader to renew sessions, and to bind them to the client's connection.
    async fn bind(
        &self,
        mut renewal: SessionRenewal,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let forwarded = renewal.connection.is_some();
        if !forwarded {
            renewal.connection = self.connection.as_ref().map(|connection| connection.renews());
        }
        let SessionRenewal { number, term, connection, .. } = renewal;
        let binding = connection.map(|connection| Binding { connection, number, term });
        let own = || self.renew_as_leader(&renewal.leases, binding, deadline);
        self.on_leader(own, Request::RenewSessions(renewal.clone()), forwarded, deadline).await
    }

    /// The term that clients send to have their sessions bound: that of the elected leader, or 0 for no binding. A term
    /// without an elected leader is unsafe, because the leader of an earlier term could still acknowledge renewals.
    fn term_for_bindings(&self) -> u64 {
        let leadership = self.context.leader.current();
        let binds =
            self.context.level.current() > Level::FIRST && self.context.client_exits.is_on();
        if binds && leadership.leader.is_some() { leadership.term } else { 0 }
    }

    /// Renews leases, after a quorum has confirmed that this member leads. Without this, a leader that was just
    /// replaced could confirm a renewal that its successor does not know.
    async fn renew_as_leader(
        &self,
        leases: &[LeaseId],
        binding: Option<Binding>,
        deadline: Instant,
    ) -> Result<Response, Error> {
        point(Point::LeaseRenew);
        self.context.exits.renewed(self.context.identity.group, leases);
        let confirmed = self.confirm_leader(deadline).await?;
        self.applied(confirmed.index, deadline).await?;
        // If another member has become the leader meanwhile, the quorum has confirmed the new leader, and this member
        // must not renew leases.
        if confirmed.node != self.context.identity.node {
            return Err(Reason::NoLeader.into());
        }
        point(Point::LeaseConfirmed);
        let renewed = self.context.state.lessor.renew(confirmed.term, leases, binding);
        point(Point::LeaseRenewed);
        renewed.map(Response::KeepAlive).ok_or_else(|| Reason::NoLeader.into())
    }

    /// Ends the sessions that are bound to these connections.
    pub(super) fn end_sessions(&self, connections: &[u64]) -> Result<Response, Error> {
        let connections = connections.iter().copied().collect();
        match self.context.state.lessor.end_bound_to(&connections) {
            true => Ok(Response::EndSessions),
            false => Err(Reason::NoLeader.into()),
        }
    }
}
