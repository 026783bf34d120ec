//! How a node joins an existing group. The node asks its *seeds*, the member addresses that the application has passed.
//! It identifies itself by its *incarnation*, a random number that is stored in its data directory.
//!
//! ```text
//! node with an empty directory         any member                     leader
//!   draws its incarnation
//!   join { address, incarnation } ──▶  forwards the request ───────▶  connects to the address
//!   answers with its incarnation ◀──────────────────────────────────▶ chooses an id, and adds the node as a learner:
//!                                                                     one log entry
//!   writes { id, founding record } ◀────────────────────────────────  answers
//!   starts with an empty state, and receives log entries or a snapshot
//! ```
//!
//! Invariants
//! - Raft starts only after the id is on the disk. A node must never forget an id under which it has voted or
//!   acknowledged entries.
//! - If the answer is lost, or the node loses power before it has written its id, the node asks again with the same
//!   incarnation, and gets the same id.
//! - A node that has an id does not ask again: its data directory holds its identity.

use crate::api::{Call, Join, Request, Response};
use crate::codec;
use crate::error::{Error, ErrorKind, Reason};
use crate::logging::Awaited;
use crate::raft::identity::{BootstrapRecord, FOUNDERS_MAX, Joined};
use crate::wire::{Endpoint, RpcClient, Security};
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The pause before retrying, after the requests to all seeds have failed.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// The timeout for one join request. It includes the time that the leader needs to connect to this
/// node and to commit the membership entry, but not the time to connect to the seed.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the request to join to each seed in turn, until the group has added the node or `limit` has passed.
/// `advice` tells the operator what to do while no seed answers.
pub(crate) fn ask<'a>(
    seeds: &'a [String],
    join: &'a Join,
    security: &'a Security,
    limit: Duration,
    awaited: &'a Awaited,
    advice: &'a str,
) -> BoxFuture<'a, Result<Joined, Error>> {
    Box::pin(async move {
        let new_client = |seed: &String| {
            RpcClient::new(seed.clone(), Endpoint::client(), security.clone(), Handle::current())
        };
        let mut clients: Vec<RpcClient> = seeds.iter().map(new_client).collect();
        let started = Instant::now();
        let mut is_logged = false;
        let admission = format!("the leader of the group at {} to add this node", seeds.join(", "));
        awaited.set(format!("{admission}: the seeds have not answered yet. {advice}"));
        loop {
            let (mut unanswered, mut unreached) = (Vec::new(), None);
            for (seed, client) in seeds.iter().zip(&mut clients) {
                let request = Request::Join { join: join.clone(), forwarded: false };
                let answer = match client.open().await {
                    Ok(()) => client.call(Call { request, timeout: ASK_TIMEOUT }).await,
                    Err(error) => Err(error),
                };
                // The seed judges this node's certificate once for each connection, and may learn
                // its name later.
                if answer.as_ref().is_err_and(|it| matches!(it.reason(), Reason::Untrusted { .. }))
                {
                    *client = new_client(seed);
                }
                match answer.and_then(|answer| read(answer, join)) {
                    Ok(joined) => return Ok(joined),
                    Err(error) if is_refusal(&error) => return Err(error),
                    // The leader cannot connect to this node. Skip the other seeds, which would ask
                    // the same leader.
                    Err(error) if is_unreached(&error) => {
                        unreached = Some(error);
                        break;
                    }
                    Err(error) => unanswered.push(match error.reason() {
                        Reason::Unreachable { detail } => detail.clone(),
                        _ => format!("{seed}: {error}"),
                    }),
                }
            }
            if let Some(error) = &unreached
                && !is_logged
            {
                tracing::warn!(%error, "the group cannot add this node yet; the node keeps asking");
                is_logged = true;
            }
            if started.elapsed() > limit {
                if let Some(error) = unreached {
                    return Err(error);
                }
                let detail =
                    format!("no seed has answered the request to join: {}", unanswered.join("; "));
                return Err(Reason::Unreachable { detail }.into());
            }
            awaited.set(match unreached {
                Some(error) => format!("{admission}: {error}"),
                None => format!("{admission}: {}. {advice}", unanswered.join("; ")),
            });
            tokio::time::sleep(ASK_EVERY).await;
        }
    })
}

/// Whether the group has refused this node permanently, so that a retry is useless. An error that concerns only one
/// seed, such as that seed's failed disk or its removal, does not count: another seed may still accept the request.
fn is_refusal(error: &Error) -> bool {
    let is_own = matches!(error.reason(), Reason::MemberRemoved { .. });
    let is_final = matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::WrongGroup);
    is_final && !is_own && !is_unreached(error)
}

/// Whether the leader could not connect to this node. The failure may be temporary: the name of a new host can take a
/// while to resolve.
fn is_unreached(error: &Error) -> bool {
    matches!(error.reason(), Reason::BadAddress { .. })
}

/// Decodes the leader's answer. Fails if it assigns a founder's id, has no group id, or names another group.
fn read(answer: Response, join: &Join) -> Result<Joined, Error> {
    let malformed = || Error::from(Reason::Malformed { what: "answer to a joining node".into() });
    let Response::Join { node, bootstrap: founding } = answer else { return Err(malformed()) };
    let founding: BootstrapRecord = codec::decode(&founding).map_err(|_| malformed())?;
    let is_named = join.name.is_empty() || join.name == founding.name;
    if node.get() <= FOUNDERS_MAX as u64 || founding.group == 0 || !is_named {
        return Err(malformed());
    }
    Ok(Joined { node: node.get(), address: join.address.clone(), founding })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::identity::Founder;

    #[test]
    fn a_join_is_retried_after_an_error_of_one_seed_but_not_after_a_refusal_by_the_group() {
        let is_refusal = |reason: Reason| is_refusal(&reason.into());
        assert!(is_refusal(Reason::TimingDiffers));
        assert!(is_refusal(Reason::FoundersDiffer { detail: String::new() }));
        assert!(is_refusal(Reason::BadMembers { detail: String::new() }));
        assert!(!is_refusal(Reason::DiskFailed { detail: String::new() }));
        assert!(!is_refusal(Reason::MemberRemoved { node: 3.into() }));
        assert!(!is_refusal(Reason::Closed));
        assert!(!is_refusal(Reason::NoLeader));
        assert!(
            !is_refusal(Reason::BadAddress { detail: String::new() }),
            "it may be reached later"
        );
    }

    #[test]
    fn invalid_answers_to_a_join_request_are_rejected() {
        let join = Join {
            address: "d:1".into(),
            incarnation: 7,
            name: "jobs".into(),
            heartbeat: Duration::from_millis(200),
        };
        let founding = |name: &str| {
            let founders = vec![Founder { address: "a:1".into(), incarnation: 1 }];
            BootstrapRecord::new(name, founders, None)
        };
        let answer = |node: u64, founding: &BootstrapRecord| Response::Join {
            node: node.into(),
            bootstrap: codec::encode(founding).into(),
        };
        let right = founding("jobs");
        let joined = read(answer(1030, &right), &join).unwrap();
        assert_eq!((joined.node, joined.address.as_str()), (1030, "d:1"));
        assert_eq!(joined.founding, right);
        assert!(read(answer(3, &right), &join).is_err(), "the id of a founder");
        assert!(read(answer(1030, &founding("other")), &join).is_err(), "another group");
        let garbage = Response::Join { node: 1030.into(), bootstrap: vec![255; 9].into() };
        assert!(read(garbage, &join).is_err());
        assert!(read(Response::ChangeMembers, &join).is_err());
    }
}
