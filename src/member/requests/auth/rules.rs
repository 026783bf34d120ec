//! The table that says which right each request needs.

use crate::api::Request;
use crate::types::Permission;

/// What a request needs from a caller that is not a member.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Rule {
    /// Nothing. Connecting, failover and repair depend on these requests.
    Open,
    /// The handler of the connection lets only members send it.
    MembersOnly,
    /// The handler of the request checks each of its parts.
    ByHandler,
    /// The right to use each of the leases. The others get a denial in the answer.
    Leases,
    /// This permission, by the newest policy that the member can get.
    Needs(Permission),
}

/// The rule for a request. A new request does not compile without one.
pub(crate) fn rule(request: &Request) -> Rule {
    match request {
        Request::Status
        | Request::Members { .. }
        | Request::GroupName
        | Request::Load
        | Request::GroupTime
        | Request::RevisionMarks => Rule::Open,
        Request::Bootstrap(_)
        | Request::Join { .. }
        | Request::ReadIndex
        | Request::Saves(_)
        | Request::Introduce(_)
        | Request::Locate(_) => Rule::MembersOnly,
        Request::Propose { .. }
        | Request::Query(_)
        | Request::Queries(_)
        | Request::Watch(_)
        | Request::Leases { .. }
        | Request::Anchor { save: Some(_), .. }
        | Request::Auth(_) => Rule::ByHandler,
        Request::KeepAlive { .. } => Rule::Leases,
        Request::Events | Request::Autopilot { .. } | Request::Anchor { save: None, .. } => {
            Rule::Needs(Permission::Monitor)
        }
        Request::ChangeMembers { .. } | Request::MoveLeader { .. } | Request::Refound => {
            Rule::Needs(Permission::Operate)
        }
        Request::Backup { .. } => Rule::Needs(Permission::Backup),
    }
}
