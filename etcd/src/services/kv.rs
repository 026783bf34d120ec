//! The service `KV`. Each call becomes one transaction of quorate.

use super::large_ranges::RangeBudget;
use super::numbers::revision;
use super::{large_ranges, operations};
use crate::codec::encode;
use crate::connection::Connection;
use crate::errors::{compacted, to_status, unexpected_result};
use crate::messages::request_op::Request;
use crate::messages::response_op::Response;
use crate::messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use bytes::Bytes;
use quorate::limits::TXN_OPERATIONS_MAX;
use quorate::{Consistency, Op, OpResult, Revision, TxnOutcome};
use tonic::Status;

/// Runs a transaction with one operation, and returns its revision and its result.
async fn run(
    connection: &Connection,
    op: Op,
    is_serializable: bool,
) -> Result<(Revision, OpResult), Status> {
    let txn = connection
        .client
        .txn()
        .delete_recipe_keys()
        .then(op)
        .consistency(consistency(is_serializable));
    let mut outcome = txn.await.map_err(to_status)?;
    Ok((outcome.revision, outcome.results.pop().ok_or_else(unexpected_result)?))
}

fn consistency(is_serializable: bool) -> Consistency {
    if is_serializable { Consistency::Serializable } else { Consistency::Linearizable }
}

pub(crate) async fn range(connection: &Connection, request: RangeRequest) -> Result<Bytes, Status> {
    let _turn =
        if request.range_end.is_empty() { None } else { Some(connection.range_turn().await?) };
    let (revision, mut result) =
        run(connection, operations::range(&request)?, request.serializable).await?;
    let mut budget = RangeBudget::new(connection);
    budget.count(std::slice::from_ref(&result))?;
    if let OpResult::Range(page) = &mut result
        && page.is_cut_off
    {
        if large_ranges::is_in_key_order(&request) {
            let whole =
                large_ranges::encode_whole(connection, &request, page, revision, &mut budget);
            return Box::pin(whole).await;
        }
        Box::pin(large_ranges::complete(connection, &request, page, revision, &mut budget)).await?;
    }
    encode_entries(connection, revision, result).await
}

/// Encodes the answer to a range or a deletion.
async fn encode_entries(
    connection: &Connection,
    revision: Revision,
    result: OpResult,
) -> Result<Bytes, Status> {
    let (header, bytes) = (connection.header(revision), large_ranges::bytes_of(&result));
    let work = move || match response(result, header)? {
        Response::ResponseRange(response) => Ok(encode(&response)),
        Response::ResponseDeleteRange(response) => Ok(encode(&response)),
        _ => Err(unexpected_result()),
    };
    connection.prepare(bytes, work).await
}

pub(crate) async fn put(
    connection: &Connection,
    request: PutRequest,
) -> Result<PutResponse, Status> {
    let (revision, result) = run(connection, operations::put(&request)?, false).await?;
    match response(result, connection.header(revision))? {
        Response::ResponsePut(response) => Ok(response),
        _ => Err(unexpected_result()),
    }
}

pub(crate) async fn delete_range(
    connection: &Connection,
    request: DeleteRangeRequest,
) -> Result<Bytes, Status> {
    let (revision, result) = run(connection, operations::delete(&request)?, false).await?;
    encode_entries(connection, revision, result).await
}

pub(crate) async fn txn(connection: &Connection, request: TxnRequest) -> Result<Bytes, Status> {
    let (when, then, otherwise) = operations::txn(&request, TXN_OPERATIONS_MAX)?;
    let txn = connection
        .client
        .txn()
        .delete_recipe_keys()
        .consistency(consistency(is_serializable(&request)));
    let txn = when.into_iter().fold(txn, |txn, compare| txn.when(compare));
    let txn = then.into_iter().fold(txn, |txn, op| txn.then(op));
    let txn = otherwise.into_iter().fold(txn, |txn, op| txn.otherwise(op));
    let mut outcome = txn.await.map_err(to_status)?;
    let _budget = large_ranges::complete_all(connection, &request, &mut outcome).await?;
    let (header, has_written) =
        (connection.header(outcome.revision), outcome.results.iter().any(is_write));
    // As in etcd, the header of each operation has the revision that the operation has seen, and nothing else.
    let mut seen = outcome.revision.get().cast_signed() - i64::from(has_written);
    let bytes = outcome.results.iter().map(large_ranges::bytes_of).sum();
    let work = move || {
        let response = txn_response(outcome, seen + i64::from(has_written), &mut seen)?;
        Ok(encode(&TxnResponse { header, ..response }))
    };
    connection.prepare(bytes, work).await
}

/// Whether all operations of a transaction are serializable reads. A transaction without operations is linearizable, because
/// it has not asked for less.
fn is_serializable(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| matches!(&op.request, Some(Request::RequestRange(it)) if it.serializable))
}

fn is_write(result: &OpResult) -> bool {
    match result {
        OpResult::Put { .. } => true,
        OpResult::Deleted { count, .. } => *count > 0,
        OpResult::Txn(nested) => nested.results.iter().any(is_write),
        _ => false,
    }
}

/// `seen` becomes `written`, the revision of the transaction, with the first operation that writes.
fn txn_response(outcome: TxnOutcome, written: i64, seen: &mut i64) -> Result<TxnResponse, Status> {
    let mut responses = Vec::with_capacity(outcome.results.len());
    for result in outcome.results {
        let response = match result {
            OpResult::Txn(nested) => Response::ResponseTxn(txn_response(nested, written, seen)?),
            result => {
                *seen = if is_write(&result) { written } else { *seen };
                response(
                    result,
                    Some(ResponseHeader { revision: *seen, ..ResponseHeader::default() }),
                )?
            }
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    Ok(TxnResponse {
        header: Some(ResponseHeader::default()),
        succeeded: outcome.succeeded,
        responses,
    })
}

fn response(result: OpResult, header: Option<ResponseHeader>) -> Result<Response, Status> {
    let convert = |entries: Vec<quorate::KeyValue>| entries.into_iter().map(Into::into).collect();
    Ok(match result {
        OpResult::Put { prev } => {
            Response::ResponsePut(PutResponse { header, prev_kv: prev.map(Into::into) })
        }
        OpResult::Get(kv) => {
            let (count, kvs) = (kv.is_some().into(), kv.into_iter().map(Into::into).collect());
            Response::ResponseRange(RangeResponse { header, kvs, more: false, count })
        }
        OpResult::Range(page) => {
            let (more, count) = (page.more, page.count.cast_signed());
            Response::ResponseRange(RangeResponse {
                header,
                kvs: convert(page.entries),
                more,
                count,
            })
        }
        OpResult::Deleted { count, prev } => Response::ResponseDeleteRange(DeleteRangeResponse {
            header,
            deleted: count.cast_signed(),
            prev_kvs: convert(prev),
        }),
        _ => return Err(unexpected_result()),
    })
}

pub(crate) async fn compact(
    connection: &Connection,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    match revision(request.revision) {
        Some(revision) => connection.client.compact(revision).await.map_err(to_status)?,
        // There is no history before revision 0, so nothing is to do, unless that revision is compacted already.
        None if request.revision == 0 && connection.status().await?.compact_revision.get() == 0 => {
        }
        None => return Err(compacted()),
    }
    Ok(CompactionResponse { header: connection.present_header().await? })
}
