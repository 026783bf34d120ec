//! Checks, on the leader, that a joining node can be reached at the address that it advertises.
//!
//! ```text
//! leader ── connect, preamble ──▶ the address that the node advertises
//!        ◀── Starting, incarnation ── equal to the incarnation in the request: it is the node
//! ```
//!
//! The leader adds a node only after this check. Otherwise the group could add a learner that never receives anything,
//! and the node would wait for ever.
//!
//! A joining node opens its port before it asks to join. The leader recognizes it by its *incarnation*, the random
//! number that identifies its data directory. The node sends that number both in its request and in the handshake on
//! its port. The check reports a wrong address in two ways:
//!
//! - [`Reason::BadAddress`] can be temporary: a host name may not resolve yet, or the network may be slow. The node
//!   retries its request until its own timeout, and the leader retries the connection for a while.
//! - [`Reason::BadMembers`] is final: another process answers at the address.

use crate::api::level::Levels;
use crate::api::{Join, address};
use crate::error::{Error, Reason};
use crate::raft::identity::Identity;
use crate::wire::{self, Endpoint, PreambleStatus, Security};
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// How long the leader tries to connect. This must be shorter than the timeout of the joining node's request.
const CONNECT_LIMIT: Duration = wire::limits::OPENING_TIME;
/// The pause between two connection attempts.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// The process that answers at the address.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    TheNode,
    Another(String),
    /// The process may be the joining node, but it cannot complete the handshake now.
    Busy(PreambleStatus),
}

/// Fails if the leader, whose identity is `own`, does not reach the joining node at its address. Also fails if the node
/// supports none of `levels`: the versions of the log and message formats that the leader accepts.
pub(crate) fn check<'a>(
    own: Identity,
    security: &'a Security,
    levels: Levels,
    join: &'a Join,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let at = &join.address;
        let deadline = Instant::now() + CONNECT_LIMIT;
        let mut earlier = None;
        loop {
            let answer = timeout_at(deadline, wire::identify(at, security, levels)).await;
            let why = match answer {
                Ok(Ok((status, callee))) => match found(own, status, callee, join.incarnation) {
                    Found::TheNode => return Ok(()),
                    Found::Another(which) => return Err(occupied(at, &which)),
                    Found::Busy(status) => format!("{at}: it answers {status:?}"),
                },
                Ok(Err(error)) => match error.reason() {
                    Reason::Unreachable { detail } => detail.clone(),
                    Reason::Unrecognized { .. } | Reason::Malformed { .. } => {
                        return Err(occupied(at, "a process that is not a member"));
                    }
                    Reason::VersionsDiffer { .. } => return Err(error),
                    _ => error.to_string(),
                },
                // Timed out. Report the previous attempt's error if there is one, because it says
                // more than a timeout.
                Err(_) => {
                    earlier.unwrap_or_else(|| format!("{at}: no answer within {CONNECT_LIMIT:?}"))
                }
            };
            if deadline.saturating_duration_since(Instant::now()) <= RETRY_EVERY {
                let (leader, next) = (own.node, next_step(at));
                let detail = format!(
                    "the leader, member {leader}, cannot connect to the joining node at {why}: {next}"
                );
                return Err(Reason::BadAddress { detail }.into());
            }
            earlier = Some(why);
            sleep(RETRY_EVERY).await;
        }
    })
}

fn found(own: Identity, status: PreambleStatus, callee: Endpoint, incarnation: u64) -> Found {
    let Endpoint { group, node, .. } = callee;
    match status {
        // A joining node sends its incarnation in the field `node`.
        PreambleStatus::Starting if group == 0 && node == incarnation => Found::TheNode,
        PreambleStatus::Starting => Found::Another("another starting node".to_owned()),
        PreambleStatus::Ok if group == 0 => Found::Another("a founder of another group".to_owned()),
        PreambleStatus::Ok if group != own.group => {
            Found::Another("a member of another group".to_owned())
        }
        PreambleStatus::Ok => Found::Another(format!("member {node}")),
        status => Found::Busy(status),
    }
}

fn occupied(at: &str, which: &str) -> Error {
    let next = next_step(at);
    let detail =
        format!("from the leader, {which} answers at {at} instead of the joining node: {next}");
    Reason::BadMembers { detail }.into()
}

fn next_step(at: &str) -> &'static str {
    if address::is_loopback(at) {
        "only processes of its own machine reach a loopback address, so say with advertise() or QUORATE_ADVERTISE how the other members reach this node"
    } else {
        "say with advertise() or QUORATE_ADVERTISE how the other members reach this node"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_says_connection_refused_even_if_the_last_attempt_times_out() {
        let own = Identity { group: 7, node: 1, incarnation: 10 };
        let address = quorate_test_kit::free_address();
        let join = Join { address, incarnation: 42, name: String::new(), heartbeat: RETRY_EVERY };
        let stall = async {
            sleep(RETRY_EVERY / 2).await;
            tokio::time::pause();
            tokio::time::advance(CONNECT_LIMIT).await;
            tokio::time::resume();
        };
        let (checked, ()) =
            tokio::join!(check(own, &Security::Loopback, Levels::all(), &join), stall);
        let error = checked.unwrap_err().to_string();
        assert!(error.contains("Connection refused"), "{error}");
    }

    #[test]
    fn another_process_at_the_advertised_address_is_not_taken_for_the_joining_node() {
        let own = Identity { group: 7, node: 1, incarnation: 10 };
        let found = |status, group, node| found(own, status, Endpoint::new(group, node), 42);
        assert_eq!(found(PreambleStatus::Starting, 0, 42), Found::TheNode);
        assert!(matches!(found(PreambleStatus::Starting, 0, 0), Found::Another(_)));
        assert!(matches!(found(PreambleStatus::Starting, 0, 43), Found::Another(_)));
        assert!(matches!(found(PreambleStatus::Ok, 0, 0), Found::Another(_)));
        assert_eq!(found(PreambleStatus::Ok, 7, 1), Found::Another("member 1".to_owned()));
        assert!(
            matches!(found(PreambleStatus::Ok, 8, 1), Found::Another(which) if which.contains("another"))
        );
        assert_eq!(
            found(PreambleStatus::ShuttingDown, 0, 42),
            Found::Busy(PreambleStatus::ShuttingDown)
        );
    }
}
