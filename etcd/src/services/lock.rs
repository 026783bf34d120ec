//! The service `Lock`. A lock is held by the first entry of a [queue](super::queue).

use super::operations::key_range;
use super::queue::wait_for_turn;
use crate::connection::Connection;
use crate::errors::{empty_key, to_status};
use crate::messages::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use bytes::Bytes;
use quorate::Op;
use tonic::Status;

pub(crate) async fn lock(
    connection: &Connection,
    request: LockRequest,
) -> Result<LockResponse, Status> {
    let (entry, revision) =
        wait_for_turn(connection, request.name, request.lease, Bytes::new()).await?;
    Ok(LockResponse { header: connection.header(revision), key: entry.key })
}

pub(crate) async fn unlock(
    connection: &Connection,
    request: UnlockRequest,
) -> Result<UnlockResponse, Status> {
    if request.key.is_empty() {
        return Err(empty_key());
    }
    let outcome = connection.client.txn().then(Op::delete(key_range(&request.key, b""))).await;
    Ok(UnlockResponse { header: connection.header(outcome.map_err(to_status)?.revision) })
}
