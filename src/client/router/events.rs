//! What goes into the router's state machine, and what comes out.

use crate::api::{Call, Request};
use crate::client::sender::ATTEMPT_MIN;
use crate::error::Error;
use crate::util::backoff::SeededRandom;
use crate::wire::RpcClient;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A point in time, counted from the start of the router.
pub(super) type Uptime = Duration;

/// The time and the random numbers for an event, and the actions that it leads to.
#[derive(Debug, Default)]
pub(super) struct EventContext {
    pub(super) now: Uptime,
    pub(super) random: SeededRandom,
    pub(super) actions: Vec<RouterAction>,
}

/// Stands for the connections to an endpoint. The driver opens them for the first call, and they
/// close with the last clone. Two links to one load balancer may lead to different members.
#[derive(Clone, Debug, Default)]
pub(super) struct EndpointLink(Arc<(String, OnceLock<RpcClient>)>);

impl EndpointLink {
    pub(super) fn new(address: &str) -> Self {
        Self(Arc::new((address.to_owned(), OnceLock::new())))
    }

    pub(super) fn address(&self) -> &str {
        &self.0.0
    }

    pub(super) fn stub(&self) -> &OnceLock<RpcClient> {
        &self.0.1
    }
}

impl PartialEq for EndpointLink {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Where a call of the client goes.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) link: EndpointLink,
    pub(super) kind: CallKind,
    pub(super) timeout: Duration,
    /// The number of the phase in which the call began, if a search may end the call. That is so
    /// for a movable call, and for one that began while a member was searched.
    pub(super) search: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum CallKind {
    Ordinary,
    /// A read or a write that leaves a [silent](super::silence) member.
    Movable,
    Renewal {
        late_at: Uptime,
        number: u64,
    },
    Watch,
    Direct {
        term: u64,
    },
}

/// On a slow link, a larger write would make its member look silent, and would move for ever.
const MOVABLE_BYTES_MAX: usize = 16 * 1024;

/// Whether the client can send the call to another member without harm, and has the time for it.
pub(super) fn can_move(call: &Call) -> bool {
    let is_repeatable = match &call.request {
        Request::Query(_) => true,
        Request::Propose { proposals, .. } => proposals.iter().all(|it| it.origin().is_some()),
        _ => false,
    };
    is_repeatable && call.timeout > ATTEMPT_MIN / 2 && call.request.size_hint() <= MOVABLE_BYTES_MAX
}

#[derive(Clone, Copy, Debug)]
pub(super) enum CallEnd<'a> {
    Renewed,
    /// A watch call has said that the member is not ready.
    Stale,
    Dropped,
    Failed(&'a Error),
    /// The member has answered, with its own failure as the outcome of a write.
    WriteFailed(&'a Error),
}

#[derive(Debug)]
pub(super) enum RouterAction {
    /// Send this request, and pass its result to `take_answer`.
    Ask(Ask),
    /// Look up further addresses of members, and pass them to `take_addresses` with this number.
    LookUp(u64),
    /// Ask `abandons` about each call in flight.
    ReviewCalls,
    /// Replace the connection that carries the watches and renewals.
    Reconnect(EndpointLink),
}

#[derive(Debug)]
pub(super) struct Ask {
    pub(super) purpose: AskPurpose,
    pub(super) link: EndpointLink,
    pub(super) question: Question,
    pub(super) timeout: Duration,
}

impl Ask {
    /// Whether the question may wait beyond its timeout for a slow connection. The other questions
    /// find out whether a member is gone, so such a wait would delay a failover.
    pub(super) fn can_wait(&self) -> bool {
        match self.purpose {
            AskPurpose::Phase(_) => self.question == Question::Quorum,
            AskPurpose::Reachability => true,
            AskPurpose::DirectWrites | AskPurpose::Ping => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum AskPurpose {
    /// The answer counts only while the state machine is in the phase with this number.
    Phase(u64),
    DirectWrites,
    Ping,
    /// Finds out whether the client can reach the addresses that the members advertise.
    Reachability,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Question {
    Status,
    Load,
    /// An empty linearizable read. An endpoint that serves it *has a quorum*.
    Quorum,
}
