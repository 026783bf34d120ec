//! Completes ranges that are larger than a page. etcd returns a range in one answer, and quorate in pages of 4 MiB.

use super::numbers::revision;
use super::operations::{key_range, limit, order, with_range_options};
use crate::connection::{Connection, LARGE_BYTES, UNSENT_BYTES_MAX};
use crate::errors::to_status;
use crate::messages::request_op::Request;
use crate::messages::{RangeRequest, TxnRequest};
use futures::TryStreamExt;
use quorate::{Consistency, KeyValue, OpResult, Page, Revision, SortBy, TxnOutcome};
use tonic::Status;

/// The most bytes of keys and values in the ranges of one answer. The server holds an answer in memory.
const ANSWER_BYTES_MAX: usize = 512 << 20;
/// The memory of an entry, besides its key and value.
const ENTRY_BYTES: usize = 100;

fn entry_bytes(kv: &KeyValue) -> usize {
    ENTRY_BYTES + kv.key.len() + kv.value.len()
}

/// About how many bytes a result has. Counting stops at the limit of a connection, beyond which the number changes nothing.
pub(super) fn bytes_of(result: &OpResult) -> usize {
    let entries = match result {
        OpResult::Txn(nested) => return nested.results.iter().map(bytes_of).sum(),
        OpResult::Range(page) => &page.entries[..],
        OpResult::Deleted { prev, .. } => prev,
        OpResult::Get(kv) | OpResult::Put { prev: kv } => kv.as_slice(),
        _ => &[],
    };
    entries.iter().take(UNSENT_BYTES_MAX / ENTRY_BYTES + 1).map(entry_bytes).sum()
}

/// Adds the missing entries to a page that was cut off. `seen` is the revision at which the page was read, unless the
/// request names another one.
pub(super) async fn complete(
    connection: &Connection,
    request: &RangeRequest,
    page: &mut Page,
    seen: Revision,
) -> Result<(), Status> {
    complete_within(connection, request, page, seen, &mut { ANSWER_BYTES_MAX }).await
}

async fn complete_within(
    connection: &Connection,
    request: &RangeRequest,
    page: &mut Page,
    seen: Revision,
    bytes_left: &mut usize,
) -> Result<(), Status> {
    let _turn = connection.large_read_turn().await?;
    let (by, is_descending) = order(request);
    let limit = limit(request) as usize;
    // For ascending order of keys, continue after the page, and stop one entry past the limit. For any other order,
    // read the whole range again in the order of keys, and sort it below. Letting quorate sort would scan the range
    // once for each page, or hold it in memory without a limit.
    let continues = by == SortBy::Key && !is_descending;
    let start = match page.entries.last() {
        Some(last) if continues => [&last.key[..], &[0]].concat(),
        _ => request.key.to_vec(),
    };
    let in_key_order = RangeRequest {
        sort_order: 0,
        sort_target: 0,
        keys_only: request.keys_only && by != SortBy::Value,
        ..request.clone()
    };
    let read = connection.client.range(key_range(&start, &request.range_end));
    let read =
        read.at(revision(request.revision).unwrap_or(seen)).consistency(Consistency::Serializable);
    let mut rest = with_range_options!(read, &in_key_order).stream();
    let mut entries = std::mem::take(&mut page.entries);
    if !continues {
        entries.clear();
    }
    while !(continues && limit > 0 && entries.len() > limit)
        && let Some(kv) = rest.try_next().await.map_err(to_status)?
    {
        *bytes_left = bytes_left.checked_sub(entry_bytes(&kv)).ok_or_else(|| {
            Status::resource_exhausted(
                "quorate: the range has more than 512 MiB: read it in key order, with a limit",
            )
        })?;
        entries.push(kv);
        tokio::task::coop::consume_budget().await;
    }
    (page.more, page.is_cut_off) = (limit > 0 && entries.len() > limit, false);
    let request = request.clone();
    page.entries = connection.prepare(LARGE_BYTES, move || Ok(arrange(entries, &request))).await?;
    Ok(())
}

/// Applies the order, the limit and `keys_only` of a request to entries that are in the order of their keys.
fn arrange(mut entries: Vec<KeyValue>, request: &RangeRequest) -> Vec<KeyValue> {
    let (by, is_descending) = order(request);
    match by {
        SortBy::Value => entries.sort_by(|one, other| one.value.cmp(&other.value)),
        SortBy::CreateRevision => entries.sort_by_key(|kv| kv.create_revision),
        SortBy::ModRevision => entries.sort_by_key(|kv| kv.mod_revision),
        SortBy::Version => entries.sort_by_key(|kv| kv.version),
        _ => {}
    }
    if is_descending {
        entries.reverse();
    }
    if limit(request) > 0 {
        entries.truncate(limit(request) as usize);
    }
    if request.keys_only {
        entries.iter_mut().for_each(|kv| kv.value.clear());
    }
    entries
}

/// One operation that a transaction has carried out.
enum Step<'a> {
    Write,
    CutOff(&'a RangeRequest, &'a mut Page),
}

/// Completes the pages in the outcome of a transaction.
///
/// A read between two writes of the same transaction sees a state that exists at no revision, so the rest of its page
/// cannot be read later. The call then fails, unless the read names a revision of its own. Returning the partial page
/// with `more` would be unsafe, because a client that has set no limit ignores `more`.
pub(super) async fn complete_all(
    connection: &Connection,
    request: &TxnRequest,
    outcome: &mut TxnOutcome,
) -> Result<(), Status> {
    let (after, mut steps) = (outcome.revision, Vec::new());
    collect_steps(request, outcome, &mut steps);
    let writes = steps.iter().filter(|step| matches!(step, Step::Write)).count();
    let (mut passed, mut bytes_left) = (0, ANSWER_BYTES_MAX);
    for step in steps {
        let Step::CutOff(request, page) = step else {
            passed += 1;
            continue;
        };
        let seen = match passed {
            _ if passed == writes || request.revision > 0 => after,
            0 => Revision::from(after.get() - 1),
            _ => return Err(applied_but(after, "it is between two writes")),
        };
        let completed =
            Box::pin(complete_within(connection, request, page, seen, &mut bytes_left)).await;
        completed.map_err(
            |error| if writes == 0 { error } else { applied_but(after, error.message()) },
        )?;
    }
    Ok(())
}

fn applied_but(revision: Revision, cause: &str) -> Status {
    Status::aborted(format!(
        "quorate: the transaction was applied at revision {revision}, but one of its ranges has more than 4 MiB and cannot \
         be returned: {cause}. Read the range in a call of its own"
    ))
}

fn collect_steps<'a>(
    request: &'a TxnRequest,
    outcome: &'a mut TxnOutcome,
    steps: &mut Vec<Step<'a>>,
) {
    let ops = if outcome.succeeded { &request.success } else { &request.failure };
    for (op, result) in ops.iter().zip(&mut outcome.results) {
        match (&op.request, result) {
            (Some(Request::RequestTxn(nested)), OpResult::Txn(outcome)) => {
                collect_steps(nested, outcome, steps)
            }
            (Some(Request::RequestRange(range)), OpResult::Range(page)) => {
                steps.extend(page.is_cut_off.then_some(Step::CutOff(range, page)));
            }
            (_, OpResult::Put { .. } | OpResult::Deleted { count: 1.., .. }) => {
                steps.push(Step::Write)
            }
            _ => {}
        }
    }
}
