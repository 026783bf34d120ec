//! The service `Cluster`: lists, promotes and removes members.

use crate::connection::Connection;
use crate::errors::{etcd_error, member_not_found, to_status};
use crate::messages::{
    Member, MemberListRequest, MemberListResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse,
};
use quorate::NodeId;
use std::time::Duration;
use tonic::{Code, Status};

/// How long a promotion waits for the learner to catch up. It is below the 5 s for which `etcdctl` waits, so that the
/// operator gets the reason and not a timeout.
const PROMOTION_TIME: Duration = Duration::from_secs(3);

fn members(connection: &Connection, status: &quorate::Status) -> Vec<Member> {
    let member = |(id, address): &(NodeId, String)| {
        let profile = status.profiles.iter().find(|profile| profile.id == *id);
        // `etcdctl` shows a member without a name as "unstarted".
        let name = profile.map(|profile| profile.name.clone()).filter(|name| !name.is_empty());
        Member {
            id: id.get(),
            name: name.unwrap_or_else(|| format!("member-{id}")),
            peer_ur_ls: vec![format!("{}://{address}", connection.shared.peer_scheme)],
            client_ur_ls: profile
                .map(|profile| profile.client_addresses.clone())
                .unwrap_or_default(),
            is_learner: !status.voters.contains(id),
        }
    };
    status.members.iter().map(member).collect()
}

/// The status of this member after it has applied all committed entries, which include the changes of the membership.
pub(super) async fn current_status(connection: &Connection) -> Result<quorate::Status, Status> {
    connection.client.txn().await.map_err(to_status)?;
    connection.status().await
}

pub(crate) async fn list(
    connection: &Connection,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    let status = if request.linearizable {
        current_status(connection).await?
    } else {
        connection.status().await?
    };
    Ok(MemberListResponse {
        header: connection.header(status.revision),
        members: members(connection, &status),
    })
}

pub(crate) async fn promote(
    connection: &Connection,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Status> {
    let status = current_status(connection).await?;
    let mut members = members(connection, &status);
    let member =
        members.iter_mut().find(|member| member.id == request.id).ok_or_else(member_not_found)?;
    if !std::mem::take(&mut member.is_learner) {
        return Err(etcd_error(Code::FailedPrecondition, "can only promote a learner member"));
    }
    connection
        .client
        .promote_member(request.id)
        .timeout(PROMOTION_TIME)
        .await
        .map_err(to_status)?;
    Ok(MemberPromoteResponse { header: connection.header(status.revision), members })
}

pub(crate) async fn remove(
    connection: &Connection,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Status> {
    // Read the members first, because the member that answers may be the one that is removed.
    let status = current_status(connection).await?;
    let mut members = members(connection, &status);
    members.remove(
        members.iter().position(|member| member.id == request.id).ok_or_else(member_not_found)?,
    );
    connection.client.remove_member(request.id).await.map_err(to_status)?;
    Ok(MemberRemoveResponse { header: connection.header(status.revision), members })
}
