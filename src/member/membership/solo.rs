//! Keeps a group from getting voters beside a member that *runs alone*: with `solo`, or with `form`
//! and no address but its own.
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

/// The id of the founder of a group of one.
const FOUNDER: u64 = 1;

/// Whether this member runs alone although another member votes.
pub(crate) fn is_still_solo(local: &LocalMember) -> bool {
    let own = local.identity.node;
    local.bootstrap.runs_alone() && local.membership().voter_ids().any(|voter| voter != own)
}

/// On the leader: refuses a new voter while this member or the group's only founder runs alone.
pub(super) async fn check_none(local: &LocalMember, members: &Membership) -> Result<(), Error> {
    let alone = if local.bootstrap.runs_alone() {
        local.identity.node
    } else if is_founder_alone(local, members).await {
        FOUNDER
    } else {
        return Ok(());
    };
    let others = members.nodes().filter(|(id, _)| **id != alone);
    let seeds = Vec::from_iter(others.map(|(_, peer)| local.addresses.of(peer))).join(",");
    let detail = format!(
        "member {alone} runs with `solo`, or with `form` and only its own address, and would found \
         a second group after a loss of its disk: first restart it on its directory with `join` in \
         place of that option, as in QUORATE_JOIN={seeds}"
    );
    Err(Reason::BadMembers { detail }.into())
}

/// Whether the founder follows this leader, and says that it runs alone. A founder that does not
/// answer may be lost, and its replacement must not be refused.
async fn is_founder_alone(local: &LocalMember, members: &Membership) -> bool {
    if local.bootstrap.members().count() != 1 || local.identity.node == FOUNDER {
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
