//! How the gateway, which handles client requests, renews leases and ends the sessions of remote clients.
//!
//! The leader keeps the deadlines of all leases, so every other member forwards these requests. A *session* is a lease
//! that a client keeps renewing. The leader *binds* a session to the connection that carried its latest renewal: soon
//! after that connection closes, the session ends, without waiting for its time to live.

use super::gateway::Gateway;
use crate::api::level::Level;
use crate::api::{Request, Response, SessionRenewal};
use crate::error::{Error, Reason};
use crate::fault::{Bug, Point, bug, point};
use crate::raft::meters::names::Count;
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
            // The client knows no term, so renew its sessions without binding them, as a plain `KeepAlive`. This is
            // always the case while the group's format level (the version of its messages) is `Level::FIRST`, because
            // the leader may then run a version that does not know `RenewSessions`.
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

    /// The term that clients must send to have their sessions bound, or 0 if sessions cannot be bound.
    ///
    /// The result is also 0 while the current term has no known leader. Until a leader is elected, the leader of an
    /// earlier term can still acknowledge renewals. The new leader would not know of them, and could bind a session to
    /// the connection of an older renewal.
    fn term_for_bindings(&self) -> u64 {
        let leadership = self.context.leader.current();
        let binds =
            self.context.level.current() > Level::FIRST && self.context.client_exits.is_on();
        if binds && leadership.leader.is_some() { leadership.term } else { 0 }
    }

    /// Renews leases, after a quorum has confirmed that this member leads. Without that check, a leader that was just
    /// replaced could acknowledge a renewal, and its successor, unaware of the renewal, would end the lease too early.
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
        let accepted = renewed.iter().flatten().filter(|renewal| renewal.is_ok()).count();
        self.context.state.meters.count(Count::LeasesRenewed, accepted as u64);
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
