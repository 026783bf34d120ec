//! Keeps a group from getting voters beside a member that runs with `solo`.
//!
//! After a loss of its disk, such a member founds a new group, because it knows no other address to
//! ask. The remaining voters go on, and both groups grant the same locks. With `join`, the same
//! member would ask the others, and become a learner.
//!
//! Learners are no danger, because they elect no leader.

use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::member::local_member::LocalMember;
use crate::raft::Membership;
use crate::types::Alarm;

/// Only the founder of a group of one can start with `solo`, and it has this id.
const FOUNDER: u64 = 1;

/// Whether this member runs with `solo` although another member votes.
pub(crate) fn is_still_solo(local: &LocalMember) -> bool {
    local.bootstrap.runs_solo() && local.membership().voter_ids().any(|voter| voter != FOUNDER)
}

/// On the leader: refuses a new voter while a member runs with `solo`.
pub(super) async fn check_none(local: &LocalMember, members: &Membership) -> Result<(), Error> {
    if !local.bootstrap.runs_solo() && !is_solo_elsewhere(local, members).await {
        return Ok(());
    }
    let others = members.nodes().filter(|(id, _)| **id != FOUNDER);
    let seeds = Vec::from_iter(others.map(|(_, peer)| local.addresses.of(peer))).join(",");
    let detail = format!(
        "member {FOUNDER} runs with `solo`, and would found a second group after a loss of its \
         disk: first restart it on its directory with `join` in place of `solo`, as in \
         QUORATE_JOIN={seeds}"
    );
    Err(Reason::BadMembers { detail }.into())
}

/// Whether the founder follows this leader, and says that it runs with `solo`. A founder that does
/// not answer may be lost, and its replacement must not be refused.
async fn is_solo_elsewhere(local: &LocalMember, members: &Membership) -> bool {
    let began_solo = local.bootstrap.members().all(|(_, founder)| founder.address.is_empty());
    if !began_solo || local.identity.node == FOUNDER {
        return false;
    }
    let Some(founder) = members.get_node(&FOUNDER) else { return false };
    let client = local.leader.new_client(local.addresses.of(founder));
    let call = Call { request: Request::Status, timeout: local.timing.election_max() };
    match client.call(call).await {
        Ok(Response::Status(status)) => status.alarms.contains(&Alarm::StillSolo),
        Ok(_) | Err(_) => false,
    }
}
