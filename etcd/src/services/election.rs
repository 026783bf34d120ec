//! The service `Election`. The first entry of a [queue](super::queue) leads, and its value is what it proclaims.

use super::numbers::lease;
use super::queue::{entries, found, read_first, wait_for_turn};
use crate::codec::Messages;
use crate::connection::Connection;
use crate::errors::{no_request, to_status};
use crate::messages::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, stream};
use quorate::{Compare, Consistency, KeyValue, Op, Revision, Watch};
use std::sync::Arc;
use tonic::Status;

pub(crate) async fn campaign(
    connection: &Connection,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let (entry, revision) =
        wait_for_turn(connection, request.name.clone(), request.lease, request.value).await?;
    let rev = entry.created.get().cast_signed();
    let leader = LeaderKey { name: request.name, key: entry.key, rev, lease: entry.lease };
    Ok(CampaignResponse { header: connection.header(revision), leader: Some(leader) })
}

/// Returns the leader that a request names, and the comparison that its entry still exists.
fn named_leader(leader: Option<LeaderKey>) -> Result<(LeaderKey, Compare), Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    // A key that does not exist has the create revision 0, so a `rev` of 0 must not match.
    let created = if leader.rev > 0 { leader.rev.cast_unsigned() } else { u64::MAX };
    let exists = Compare::create_revision(&leader.key).equals(created);
    Ok((leader, exists))
}

pub(crate) async fn proclaim(
    connection: &Connection,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Status> {
    let (leader, exists) = named_leader(request.leader)?;
    let put = Op::put(&leader.key, request.value);
    let put = if leader.lease == 0 { put.ignore_lease() } else { put.lease(lease(leader.lease)) };
    let outcome = connection.client.txn().when(exists).then(put).await.map_err(to_status)?;
    match outcome.succeeded {
        true => Ok(ProclaimResponse { header: connection.header(outcome.revision) }),
        false => Err(Status::unknown("election: not leader")),
    }
}

pub(crate) async fn resign(
    connection: &Connection,
    request: ResignRequest,
) -> Result<ResignResponse, Status> {
    let (leader, exists) = named_leader(request.leader)?;
    let outcome = connection
        .client
        .txn()
        .when(exists)
        .then(Op::delete(&leader.key))
        .await
        .map_err(to_status)?;
    Ok(ResignResponse { header: connection.header(outcome.revision) })
}

async fn current_leader(
    connection: &Connection,
    name: &[u8],
) -> Result<(Option<KeyValue>, Revision), Status> {
    let outcome = connection.client.txn().then(read_first(name)).await.map_err(to_status)?;
    let revision = outcome.revision;
    Ok((found(outcome)?, revision))
}

pub(crate) async fn leader(
    connection: &Connection,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let (leader, revision) = current_leader(connection, &request.name).await?;
    let leader = leader.ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(LeaderResponse { header: connection.header(revision), kv: Some(leader.into()) })
}

/// Sends the present leader, and then each new leader and each proclamation.
pub(crate) fn observe(
    connection: Arc<Connection>,
    mut requests: Messages<LeaderRequest>,
) -> Messages<LeaderResponse> {
    let begin = async move {
        let name = requests.next().await.ok_or_else(no_request)??.name;
        let (leader, revision) = current_leader(&connection, &name).await?;
        let watch = connection
            .client
            .watch(entries(&name))
            .from(revision.next())
            .await
            .map_err(to_status)?;
        let observer = Observer { connection, name, watch, leader };
        let first = stream::iter(observer.response(revision).map(Ok));
        let next = async |mut observer: Observer| Ok(Some((observer.next().await?, observer)));
        Ok(first.chain(stream::try_unfold(observer, next)))
    };
    begin.try_flatten_stream().boxed()
}

struct Observer {
    connection: Arc<Connection>,
    name: Bytes,
    watch: Watch,
    leader: Option<KeyValue>,
}

impl Observer {
    fn response(&self, revision: Revision) -> Option<LeaderResponse> {
        let kv = Some(self.leader.clone()?.into());
        Some(LeaderResponse { header: self.connection.header(revision), kv })
    }

    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            let changes = self.watch.recv().await.map_err(to_status)?;
            let is_touched =
                |leader: &KeyValue| changes.events.iter().any(|event| *event.key() == leader.key);
            if self.leader.as_ref().is_none_or(is_touched) {
                let read =
                    self.connection.client.txn().then(read_first(&self.name).at(changes.revision));
                self.leader =
                    found(read.consistency(Consistency::Serializable).await.map_err(to_status)?)?;
                if let Some(response) = self.response(changes.revision) {
                    return Ok(response);
                }
            }
        }
    }
}
