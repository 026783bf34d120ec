//! Validates requests. A member refuses an invalid request before it reaches the log.

use super::command_rules::{check_command, check_range, check_txn, within};
use super::key::check_key;
use super::{EncodedProposal, Join, QUERIES_MAX, Request, address};
use crate::error::Reason;
use crate::types::limits;

/// Refuses an invalid request. The check does not read the stored data, so all members come to the same result.
pub(crate) fn check(request: &Request) -> Result<(), Reason> {
    check_outgoing(request)?;
    match request {
        Request::Propose { proposals, .. } => proposals.iter().try_for_each(check_proposal),
        _ => Ok(()),
    }
}

/// Like [`check`], but does not look into proposals. A client validates each command before it encodes it, and so its
/// program needs no decoder for commands.
pub(crate) fn check_outgoing(request: &Request) -> Result<(), Reason> {
    match request {
        Request::Propose { proposals, .. } => check_batch(proposals.len()),
        Request::Query(query) if !query.txn.is_read_only() => {
            Err(Reason::BadOption { detail: "a query cannot write".to_owned() })
        }
        Request::Query(query) => check_txn(&query.txn),
        Request::Queries(queries) => {
            within(queries.len(), QUERIES_MAX, |actual, limit| Reason::TooManyOperations {
                actual,
                limit,
            })?;
            queries.iter().try_for_each(|query| match query.txn.as_get() {
                Some(get) => check_key(&get.key),
                None => {
                    let detail = "each of several queries in one call must read one key".to_owned();
                    Err(Reason::BadOption { detail })
                }
            })
        }
        Request::Watch(follow) => {
            check_batch(follow.added.len())?;
            check_batch(follow.removed.len())?;
            follow.added.iter().try_for_each(|(_, cursor)| check_range(&cursor.range))
        }
        Request::KeepAlive { leases, .. } => check_batch(leases.len()),
        Request::Leases { only, .. } => check_batch(only.as_ref().map_or(0, Vec::len)),
        Request::Join { join, .. } => check_join(join),
        Request::Auth(request) => super::auth_rules::check_request(request),
        #[cfg(feature = "node")]
        Request::Locate(locate) => locate.check(),
        Request::Introduce(profile) => {
            profile.check().map_err(|detail| Reason::BadOption { detail })
        }
        Request::ReadIndex
        | Request::Status
        | Request::Events
        | Request::GroupName
        | Request::Autopilot { .. }
        | Request::Refound
        | Request::Anchor { .. }
        | Request::Load
        | Request::RevisionMarks
        | Request::Saves(_)
        | Request::GroupTime
        | Request::Backup { .. }
        | Request::MoveLeader { .. }
        | Request::Bootstrap(_)
        | Request::Members { .. }
        | Request::ChangeMembers { .. } => Ok(()),
    }
}

fn check_batch(length: usize) -> Result<(), Reason> {
    within(length, limits::BATCH_MAX, |actual, limit| Reason::TooManyOperations { actual, limit })
}

fn check_proposal(proposal: &EncodedProposal) -> Result<(), Reason> {
    let malformed = |what: &str| Reason::Malformed { what: what.to_owned() };
    if proposal.origin().is_some_and(|origin| !origin.is_possible()) {
        return Err(malformed("number of a write"));
    }
    match proposal.summary.is_valid {
        true => Ok(()),
        false => check_command(&proposal.command().map_err(|_| malformed("command"))?),
    }
}

/// Validates a request to join the group. If an invalid address were accepted, every member would store it.
fn check_join(join: &Join) -> Result<(), Reason> {
    let bad = |detail: &str| Err(Reason::BadMembers { detail: detail.to_owned() });
    if join.address.len() > ADDRESS_BYTES_MAX || join.name.len() > ADDRESS_BYTES_MAX {
        return bad("the address of a member, or the name of its group, is too long");
    }
    if join.incarnation == 0 {
        return bad("the request to join has no incarnation of the data directory");
    }
    address::check_reachable(&address::parse_one(&join.address)?)
}

/// The longest address or group name in a request to join. The longest host name (253 bytes) fits, with a port.
const ADDRESS_BYTES_MAX: usize = 300;

#[cfg(test)]
mod tests {
    use super::super::Query;
    use super::*;
    use crate::types::{Consistency, Op, TxnOp};
    use std::time::Duration;

    #[test]
    fn a_batch_of_queries_is_refused_if_too_long_or_unless_each_reads_one_valid_key() {
        let query = |op: Op| Query {
            txn: TxnOp::single(op.0),
            consistency: Consistency::Serializable,
            revision_min: None,
        };
        let together = |queries| check(&Request::Queries(queries));
        assert_eq!(together(vec![query(Op::get("a")), query(Op::get("b"))]), Ok(()));
        assert_eq!(together(vec![query(Op::get("a")), query(Op::get(""))]), Err(Reason::EmptyKey));
        for other in [Op::range("a"), Op::put("a", ""), Op::txn([], [Op::get("a")], [])] {
            let refused = together(vec![query(Op::get("a")), query(other)]);
            assert!(matches!(refused, Err(Reason::BadOption { .. })));
        }
        let many = vec![query(Op::get("a")); QUERIES_MAX + 1];
        assert!(matches!(together(many), Err(Reason::TooManyOperations { .. })));
    }

    #[test]
    fn a_join_request_with_invalid_data_is_refused() {
        let join = |address: &str, incarnation: u64| {
            let (name, heartbeat) = (String::new(), Duration::from_millis(200));
            check_join(&Join { address: address.to_owned(), incarnation, name, heartbeat })
        };
        assert_eq!(join("d:1", 7), Ok(()));
        assert!(matches!(join("d:1", 0), Err(Reason::BadMembers { .. })));
        assert!(matches!(join("d", 7), Err(Reason::BadAddress { .. })));
        assert!(matches!(join(":1", 7), Err(Reason::BadAddress { .. })));
        assert!(matches!(join("0.0.0.0:1", 7), Err(Reason::BadAddress { .. })));
        let long = format!("{}:1", "d".repeat(ADDRESS_BYTES_MAX));
        assert!(matches!(join(&long, 7), Err(Reason::BadMembers { .. })));
    }
}
