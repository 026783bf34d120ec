//! The service `Maintenance`, without [snapshots](super::snapshot).

use super::cluster::current_status;
use super::numbers::revision;
use crate::connection::Connection;
use crate::errors::{etcd_error, to_status};
use crate::messages::alarm_request::AlarmAction;
use crate::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, KeyValue, MoveLeaderRequest,
    MoveLeaderResponse, StatusRequest, StatusResponse,
};
use futures::TryStreamExt;
use prost::Message;
use quorate::admin::{Alarm, Role};
use quorate::auth::Permission;
use quorate::{Consistency, KeyRange, NodeId};
use tonic::{Code, Status};

fn alarms(status: &quorate::admin::Status) -> Vec<AlarmMember> {
    let alarm = |member: NodeId, alarm: AlarmType| AlarmMember {
        member_id: member.get(),
        alarm: alarm.into(),
    };
    let corrupt = status.alarms.iter().filter_map(|raised| match raised {
        Alarm::StatesDiffer => Some(alarm(status.id, AlarmType::Corrupt)),
        Alarm::Diverged { member } => Some(alarm(*member, AlarmType::Corrupt)),
        _ => None,
    });
    // In quorate, the space of the leader decides.
    let no_space = alarm(status.leader.unwrap_or(status.id), AlarmType::Nospace);
    corrupt.chain(status.is_short_of_room.then_some(no_space)).collect()
}

pub(crate) async fn alarm(
    connection: &Connection,
    request: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    if request.action() != AlarmAction::Get {
        connection.require(Permission::Operate).await?;
    }
    let status = connection.status().await?;
    let alarms = match request.action() {
        AlarmAction::Get => {
            let is_asked =
                |it: &AlarmMember| request.alarm() == AlarmType::None || it.alarm == request.alarm;
            alarms(&status).into_iter().filter(is_asked).collect()
        }
        AlarmAction::Activate => {
            return Err(Status::unimplemented("quorate raises and clears its alarms by itself"));
        }
        // An alarm ends with its cause. The answer lists the alarms that the request has cleared: none.
        AlarmAction::Deactivate => Vec::new(),
    };
    Ok(AlarmResponse { header: connection.header(status.revision), alarms })
}

pub(crate) async fn status(
    connection: &Connection,
    _: StatusRequest,
) -> Result<StatusResponse, Status> {
    let status = connection.status().await?;
    let describe =
        |it: &AlarmMember| format!("memberID:{} alarm:{} ", it.member_id, it.alarm().as_str_name());
    let no_leader = status.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    Ok(StatusResponse {
        header: connection.header(status.revision),
        version: connection.shared.version.clone(),
        db_size: status.bytes_on_disk.cast_signed(),
        leader: status.leader.map_or(0, NodeId::get),
        raft_index: status.committed_index.unwrap_or(0),
        raft_term: status.term,
        raft_applied_index: status.applied_index.unwrap_or(0),
        errors: no_leader.into_iter().chain(alarms(&status).iter().map(describe)).collect(),
        db_size_in_use: status.bytes_in_use.cast_signed(),
        is_learner: status.role == Some(Role::Learner),
    })
}

/// A member reuses the free pages of its file, and shrinks the file by itself when most of it is free. So this call has
/// nothing to do.
pub(crate) async fn defragment(
    _: &Connection,
    _: DefragmentRequest,
) -> Result<DefragmentResponse, Status> {
    Ok(DefragmentResponse { header: None })
}

pub(crate) async fn hash(connection: &Connection, _: HashRequest) -> Result<HashResponse, Status> {
    let status = connection.status().await?;
    Ok(HashResponse { header: connection.header(status.revision), hash: status.state_hash as u32 })
}

/// Hashes the keys as they were at a revision. The hash is the same on all members, but is not etcd's. It reveals
/// something about the values, so the caller also needs read on all keys.
pub(crate) async fn hash_kv(
    connection: &Connection,
    request: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    let _turn = connection.large_read_turn().await?;
    let status = connection.status().await?;
    let at = revision(request.revision).unwrap_or(status.revision);
    let read =
        connection.client.range(KeyRange::all()).at(at).consistency(Consistency::Serializable);
    let add = async |hash, kv| {
        Ok(crc32c::crc32c_append(hash, &KeyValue::from(kv).encode_length_delimited_to_vec()))
    };
    Ok(HashKvResponse {
        header: connection.header(status.revision),
        hash: read.stream().try_fold(0, add).await.map_err(to_status)?,
        compact_revision: Some(status.compact_revision.get().cast_signed())
            .filter(|it| *it > 0)
            .unwrap_or(-1),
        hash_revision: at.get().cast_signed(),
    })
}

pub(crate) async fn move_leader(
    connection: &Connection,
    request: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    let (status, target) = (current_status(connection).await?, request.target_id.into());
    if status.leader == Some(target) {
        return Ok(MoveLeaderResponse { header: None });
    }
    if !status.voters.contains(&target) {
        return Err(etcd_error(Code::FailedPrecondition, "bad leader transferee"));
    }
    connection.client.admin().move_leader(request.target_id).await.map_err(to_status)?;
    Ok(MoveLeaderResponse { header: connection.present_header().await? })
}
