//! Watches the connections over which a remote client renews its sessions, if the option `detect_exits` is on.
//!
//! The leader *binds* a session to the connection that carried the session's latest renewal. When that connection
//! closes, the client's process has probably ended. The member at the other end reports the close to the leader, which
//! soon ends the session without waiting for its lease to expire. So a client that is still running must notice the
//! close at once, and renew its sessions over another connection.
//!
//! ```text
//! client ── a ping every 200 ms ──▶ member      if only the member's side of the connection has closed, the member's
//!        ◀── the leader's term ────             kernel answers the ping with a TCP reset
//!
//! the connection closes, or the term changes ─▶ RenewalConnections::changes ─▶ the client renews all sessions
//! ```
//!
//! Invariant: as long as a session may be bound to a connection, the client keeps that connection open, pings over it,
//! and reports its end.

use crate::api::level::Levels;
use crate::api::{Request, Response, SessionRenewal};
use crate::codec::layout::Layout;
use crate::erased::Unordered;
use crate::error::Error;
use crate::fault::{Bug, bug};
use crate::poison::IgnorePoison;
use crate::types::LeaseId;
use crate::wire::dial::identify;
use crate::wire::security::Security;
use crate::wire::tcp::{is_same_port, refuses_connections};
use crate::wire::transport::{OutgoingCall, TIMEOUT_BYTES, call_over, put_timeout};
use crate::wire::unsent::Unsent;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::future::{join, ready};
use futures::stream::StreamExt;
use futures::{FutureExt, select_biased};
use std::collections::HashMap;
use std::convert::Infallible;

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// How often the client pings over a connection to which sessions may be bound.
pub(crate) const PING_EVERY: Duration = Duration::from_millis(200);
/// The time in which a client must renew its sessions after their connection has closed, or count them as lost. The
/// client may need [`PING_EVERY`] to notice the close, so its deadline is `PING_EVERY + RENEW_WITHIN` after the
/// connection was last known to be open.
pub(crate) const RENEW_WITHIN: Duration = Duration::from_millis(500);
/// How long to wait for the answer to a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// tarpc's handle for making calls on one connection.
pub(super) type Channel = tarpc::client::Channel<OutgoingCall, Bytes>;

/// Tracks the connections to which the sessions of one client may be bound. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct RenewalConnections(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    security: Security,
    state: Mutex<RenewalState>,
    has_changed: Notify,
}

#[derive(Debug, Default)]
struct RenewalState {
    has_sessions: bool,
    /// The advertised address of each member, by member id.
    members: Vec<(u64, String)>,
    /// The number of connections opened so far. Each new connection takes the next number as its id.
    connections: u64,
    /// The number of renewals sent so far, which is also the sequence number of the latest renewal.
    renewals: u64,
    /// The highest Raft term in any answer of a member; 0 before the first answer. Each renewal carries this term, and
    /// a renewal with term 0 binds no session.
    term: u64,
    /// The connections to which sessions may be bound, by connection id.
    bound: HashMap<u64, BoundConnection>,
    changes: Vec<ConnectionChange>,
}

#[derive(Debug)]
struct BoundConnection {
    /// tarpc keeps the connection open as long as this handle exists.
    channel: Channel,
    /// When the client sent the first renewal that could bind a session to this connection. If a session is bound to
    /// the connection, that renewal or a later one has arrived, so the connection was open at least until `since`.
    since: Instant,
    /// When the latest renewal was sent over the connection.
    used: Instant,
}

/// An event after which the client must immediately renew all its sessions.
#[derive(Clone, Debug)]
pub(crate) enum ConnectionChange {
    /// The leader has changed, the member has announced its shutdown, or the client has switched to another connection.
    /// None of these events ends a session, but the client must renew its sessions so that the leader binds them again.
    Rebind,
    /// A connection to which sessions may be bound has ended, and the member had not announced a shutdown.
    Closed {
        member: u64,
        /// The address that the client had connected to.
        dialed: String,
        /// The last time at which the connection is known to have been open, assuming that a session is bound to it.
        was_open: Instant,
        noticed: Instant,
    },
}

impl RenewalConnections {
    pub(crate) fn new(security: Security) -> Self {
        Self(Arc::new(Inner { security, state: Mutex::default(), has_changed: Notify::new() }))
    }

    #[inline(never)]
    fn state(&self) -> MutexGuard<'_, RenewalState> {
        self.0.state.lock().ignore_poison()
    }

    pub(crate) fn set_sessions(&self, count: usize) {
        let mut state = self.state();
        state.has_sessions = count > 0;
        if count == 0 {
            state.bound.clear();
        }
    }

    /// Whether sessions may be bound to more than one connection.
    pub(crate) fn has_several(&self) -> bool {
        self.state().bound.len() > 1
    }

    /// Stops watching the connections that have carried no renewal since the time `renewed`.
    ///
    /// No session may still be bound to such a connection. So call this only after each session has had a successful
    /// renewal that was sent at `renewed` or later.
    pub(crate) fn release_unused_since(&self, renewed: Instant) {
        self.state().bound.retain(|_, connection| connection.used >= renewed);
    }

    pub(crate) fn set_members(&self, members: Vec<(u64, String)>) {
        self.state().members = members;
    }

    /// Whether [`changes`](Self::changes) would return at once.
    pub(crate) fn has_changes(&self) -> bool {
        !self.state().changes.is_empty()
    }

    /// Waits until a change is reported, and returns all pending changes. A client without sessions gets no reports.
    ///
    /// # Cancel safety
    /// No change is lost if the future is dropped.
    pub(crate) async fn changes(&self) -> Vec<ConnectionChange> {
        loop {
            self.0.has_changed.notified().await;
            let changes = std::mem::take(&mut self.state().changes);
            if !changes.is_empty() {
                return changes;
            }
        }
    }

    /// Whether the process of a member has ended, judging by whether its advertised port refuses connections. If so,
    /// the member cannot report the client's closed connection to the leader, so the close ends no session.
    ///
    /// A refusal counts only if the client had connected directly, that is, if `dialed` is the advertised address or
    /// resolves to it. If the client uses a tunnel or proxy, the advertised address may refuse it even while the member
    /// is running. A refusal also counts only if another member answers. Otherwise it may come from the client's own
    /// side, such as its sidecar proxy or its firewall.
    pub(crate) fn has_ended<'a>(&'a self, member: u64, dialed: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let mut others = self.state().members.clone();
            let Some((_, advertised)) = others.extract_if(.., |it| it.0 == member).next() else {
                return false;
            };
            if !is_same_port(dialed, &advertised).await {
                return false;
            }
            let security = &self.0.security;
            let answers = |(id, address): (u64, String)| async move {
                identify(&address, security, Levels::ALL).await.is_ok_and(|(_, it)| it.node == id)
            };
            let others: Unordered<'_, _> = others.into_iter().map(answers).collect();
            join(refuses_connections(&advertised, security), others.any(ready)).await
                == (true, true)
        })
    }

    fn report(&self, state: &mut RenewalState, change: ConnectionChange) {
        if state.has_sessions {
            state.changes.push(change);
            self.0.has_changed.notify_one();
        }
    }

    /// Builds the next renewal request, with a new sequence number. If the renewal can bind sessions to `connection`,
    /// the client watches that connection from now on.
    pub(super) fn prepare(
        &self,
        leases: Vec<LeaseId>,
        connection: u64,
        channel: &Channel,
    ) -> SessionRenewal {
        let mut state = self.state();
        state.renewals += 1;
        if state.has_sessions && state.term != 0 {
            let used = Instant::now();
            let since = state.bound.get(&connection).map_or(used, |before| before.since);
            let bound = BoundConnection { channel: channel.clone(), since, used };
            if state.bound.insert(connection, bound).is_none() && state.bound.len() > 1 {
                self.report(&mut state, ConnectionChange::Rebind);
            }
        }
        SessionRenewal { leases, number: state.renewals, term: state.term, connection: None }
    }

    /// Records the term in the answer of a member. A higher term makes the client renew all sessions, because a new
    /// leader does not know to which connections they were bound.
    pub(crate) fn note_term(&self, term: u64) {
        let mut state = self.state();
        if term > state.term {
            state.term = term;
            self.report(&mut state, ConnectionChange::Rebind);
        }
    }

    /// Assigns a number to a new connection to `member` at the address `dialed`, and returns the connection's guard.
    pub(super) fn opened(&self, member: u64, dialed: String) -> OpenConnection {
        let mut state = self.state();
        state.connections += 1;
        let (connections, number) = (self.clone(), state.connections);
        OpenConnection { connections, number, member, dialed, pinged: None, is_goodbye: false }
    }
}

/// A guard for an open connection. If sessions may be bound to the connection, dropping the guard reports a change.
#[derive(Debug)]
pub(super) struct OpenConnection {
    connections: RenewalConnections,
    pub(super) number: u64,
    member: u64,
    dialed: String,
    /// The time at which the client sent the latest ping that got an answer.
    pinged: Option<Instant>,
    is_goodbye: bool,
}

impl OpenConnection {
    /// Drops the guard because the member has announced its shutdown. The resulting change is `Rebind`, not `Closed`: a
    /// member that shuts down does not tell the leader about closed connections, so the close ends no session.
    pub(super) fn note_goodbye(mut self) {
        self.is_goodbye = true;
    }

    /// Sends a ping every `PING_EVERY` while sessions may be bound to this connection. Never returns.
    pub(super) fn keep_pinging(&mut self) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            // Send each ping without waiting for the answer to the previous one. Pings are useful
            // even while the member's process is suspended and answers none: if its side has
            // closed, its kernel replies with a TCP reset.
            let mut unanswered = Unordered::new();
            loop {
                let mut next = pin!(sleep(PING_EVERY).fuse());
                loop {
                    let answer = select_biased! {
                        answer = unanswered.select_next_some() => answer,
                        () = next => break,
                    };
                    if let Some((sent, term)) = answer {
                        self.pinged = self.pinged.max(Some(sent));
                        self.connections.note_term(term);
                    }
                }
                if let Some(bound) = self.connections.state().bound.get(&self.number)
                    && !bug(Bug::ClientDoesNotPing)
                {
                    unanswered.push(ping(bound.channel.clone()));
                }
            }
        })
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        let mut state = self.connections.state();
        let Some(BoundConnection { since, .. }) = state.bound.remove(&self.number) else { return };
        let was_open = self.pinged.map_or(since, |pinged| pinged.max(since));
        let (member, dialed) = (self.member, std::mem::take(&mut self.dialed));
        // Report `Closed` even if the client itself has ended the connection. The member sees a close in either case,
        // and tells the leader.
        let change = match self.is_goodbye || bug(Bug::ClientOutlivesConnection) {
            true => ConnectionChange::Rebind,
            false => ConnectionChange::Closed { member, dialed, was_open, noticed: Instant::now() },
        };
        self.connections.report(&mut state, change);
    }
}

/// Sends a ping, which is a renewal without leases. If the member answers, returns the time of sending and the term in
/// the answer (0 if the answer has no term).
fn ping(channel: Channel) -> BoxFuture<'static, Option<(Instant, u64)>> {
    Box::pin(async move {
        let request = Request::RenewSessions(SessionRenewal::default());
        let mut payload = vec![0; TIMEOUT_BYTES];
        request.write_body(&mut payload);
        put_timeout(&mut payload, PING_TIMEOUT);
        let (unsent, _guard) = Unsent::new(payload.into());
        let outgoing = OutgoingCall { method: request.method(), unsent, pushes: None };
        let sent = Instant::now();
        let answer = call_over(&channel, PING_TIMEOUT, outgoing);
        let answer = timeout(PING_TIMEOUT, answer).await.ok()?.ok()?;
        match Result::<Response, Error>::from_bytes(answer) {
            Ok(Ok(Response::RenewSessions { term, .. })) => Some((sent, term)),
            // Even an error response from the member proves that the connection was open.
            _ => Some((sent, 0)),
        }
    })
}
