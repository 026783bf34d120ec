//! The service `Lease`. Times are whole seconds.

use super::numbers::lease;
use crate::codec::Messages;
use crate::connection::Connection;
use crate::errors::to_status;
use crate::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use futures::StreamExt;
use quorate::client::LeaseGranted;
use quorate::{Client, Reason};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// How many renewals of one stream run at the same time. Concurrent renewals share one round trip to a quorum.
const RENEWALS_AT_ONCE: usize = 512;

fn seconds(time: Duration) -> i64 {
    time.as_secs().cast_signed()
}

/// Grants a lease. Like etcd, raises a time to live that is too short for the heartbeat. With the id 0, the client chooses
/// one.
pub(super) async fn grant_at_least(
    client: &Client,
    id: i64,
    ttl: u64,
) -> Result<LeaseGranted, Status> {
    let grant = |ttl| client.lease_grant(Duration::from_secs(ttl)).id(lease(id));
    let mut granted = grant(ttl).await;
    if let Err(error) = &granted
        && let Reason::TtlTooSmall { floor } = error.reason()
    {
        granted = grant(floor.as_secs() + u64::from(floor.subsec_nanos() > 0)).await;
    }
    granted.map_err(to_status)
}

pub(crate) async fn grant(
    connection: &Connection,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let ttl = request.ttl.max(0).cast_unsigned();
    let granted = grant_at_least(&connection.client, request.id, ttl).await?;
    let (id, ttl) = (granted.id.get().cast_signed(), seconds(granted.ttl));
    Ok(LeaseGrantResponse {
        header: connection.present_header().await?,
        id,
        ttl,
        error: String::new(),
    })
}

pub(crate) async fn revoke(
    connection: &Connection,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    connection.client.lease_revoke(lease(request.id)).await.map_err(to_status)?;
    Ok(LeaseRevokeResponse { header: connection.present_header().await? })
}

pub(crate) fn keep_alive(
    connection: Arc<Connection>,
    requests: Messages<LeaseKeepAliveRequest>,
) -> Messages<LeaseKeepAliveResponse> {
    let renewals = requests.map(move |request| {
        let connection = Arc::clone(&connection);
        async move { renew(&connection, request?.id).await }
    });
    renewals.buffered(RENEWALS_AT_ONCE).boxed()
}

async fn renew(connection: &Connection, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
    // Read the revision before the renewal. With a later one, the answer could report the lease as alive at a revision
    // at which it was already revoked.
    let header = connection.present_header().await?;
    let ttl = match connection.client.lease_keep_alive(lease(id)).await {
        Ok(ttl) => seconds(ttl),
        Err(error) if matches!(error.reason(), Reason::LeaseNotFound { .. }) => 0,
        Err(error) => return Err(to_status(error)),
    };
    Ok(LeaseKeepAliveResponse { header, id, ttl })
}

pub(crate) async fn time_to_live(
    connection: &Connection,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let read = connection.client.lease_time_to_live(lease(request.id));
    let status = if request.keys { read.await } else { read.without_keys().await };
    let (ttl, granted_ttl, keys) = match status.map_err(to_status)? {
        Some(status) => (seconds(status.remaining), seconds(status.ttl), status.keys),
        None => (-1, 0, Vec::new()),
    };
    Ok(LeaseTimeToLiveResponse {
        header: connection.present_header().await?,
        id: request.id,
        ttl,
        granted_ttl,
        keys,
    })
}

pub(crate) async fn list(
    connection: &Connection,
    _: LeaseLeasesRequest,
) -> Result<LeaseLeasesResponse, Status> {
    let leases = connection.client.lease_list().without_keys().await.map_err(to_status)?;
    let leases =
        leases.into_iter().map(|lease| LeaseStatus { id: lease.id.get().cast_signed() }).collect();
    Ok(LeaseLeasesResponse { header: connection.present_header().await?, leases })
}
