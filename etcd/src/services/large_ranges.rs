//! Completes ranges that are larger than a page. etcd returns a range in one answer, and quorate in pages of 4 MiB.

use super::numbers::revision;
use super::operations::{key_range, limit, order, with_range_options};
use crate::connection::{Connection, LARGE_BYTES, UNSENT_BYTES_MAX};
use crate::errors::{to_status, too_many_requests};
use crate::memory::AnswerMemory;
use crate::messages::request_op::Request;
use crate::messages::{RangeRequest, RangeResponse, TxnRequest};
use bytes::Bytes;
use futures::TryStreamExt;
use prost::Message;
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

/// What the ranges of one answer have used up.
pub(super) struct RangeBudget {
    bytes_left: usize,
    memory: AnswerMemory,
}

impl RangeBudget {
    pub(super) fn new(connection: &Connection) -> Self {
        Self { bytes_left: ANSWER_BYTES_MAX, memory: connection.shared.memory.part(0) }
    }

    /// Counts results that the server holds, and later holds again in their encoded form.
    pub(super) fn count(&mut self, results: &[OpResult]) -> Result<(), Status> {
        self.memory.grow(2 * results.iter().map(bytes_of).sum::<usize>())
    }

    fn take(&mut self, kv: &KeyValue, copies: usize) -> Result<(), Status> {
        self.bytes_left = self.bytes_left.checked_sub(entry_bytes(kv)).ok_or_else(|| {
            Status::resource_exhausted(
                "quorate: the range has more than 512 MiB: read it in key order, with a limit",
            )
        })?;
        self.memory.grow(copies * entry_bytes(kv))
    }
}

pub(super) fn is_in_key_order(request: &RangeRequest) -> bool {
    order(request) == (SortBy::Key, false)
}

/// Completes and encodes a range in key order, whose first page was read at the revision `seen`.
/// Each entry is encoded as it arrives, so the server holds the range only once.
pub(super) async fn encode_whole(
    connection: &Connection,
    request: &RangeRequest,
    page: &mut Page,
    seen: Revision,
    budget: &mut RangeBudget,
) -> Result<Bytes, Status> {
    let _turn = connection.large_read_turn().await?;
    // Encoded messages that follow each other decode as one message with the fields of all.
    let mut answer =
        RangeResponse { header: connection.header(seen), ..Default::default() }.encode_to_vec();
    let mut single = RangeResponse::default();
    let mut append = |kv: KeyValue| {
        budget.take(&kv, 1)?;
        // The capacity doubles up to the limit of an answer, and not beyond it.
        let capacity = (answer.len() + entry_bytes(&kv)).next_power_of_two();
        answer.try_reserve_exact(capacity - answer.len()).map_err(|_| too_many_requests())?;
        single.kvs.clear();
        single.kvs.push(kv.into());
        single.encode(&mut answer).map_err(|_| too_many_requests())
    };
    let more = read_whole(connection, request, page, seen, &mut append).await?;
    answer.extend(
        RangeResponse { more, count: page.count.cast_signed(), ..Default::default() }
            .encode_to_vec(),
    );
    Ok(answer.into())
}

/// Adds the missing entries to a page that was cut off, and was read at the revision `seen`.
pub(super) async fn complete(
    connection: &Connection,
    request: &RangeRequest,
    page: &mut Page,
    seen: Revision,
    budget: &mut RangeBudget,
) -> Result<(), Status> {
    let _turn = connection.large_read_turn().await?;
    let mut entries = Vec::new();
    let mut append = |kv| budget.take(&kv, 2).map(|()| entries.push(kv));
    page.more = read_whole(connection, request, page, seen, &mut append).await?;
    page.is_cut_off = false;
    let request = request.clone();
    page.entries = connection.prepare(LARGE_BYTES, move || Ok(arrange(entries, &request))).await?;
    Ok(())
}

/// Passes the entries of a range to `append` in key order. Returns whether they exceed its limit.
///
/// For a request in key order, continues after the page, and stops at the limit. For any other,
/// reads the whole range again. If quorate sorted it, each page would scan the whole range.
async fn read_whole(
    connection: &Connection,
    request: &RangeRequest,
    page: &mut Page,
    seen: Revision,
    append: &mut (dyn FnMut(KeyValue) -> Result<(), Status> + Send),
) -> Result<bool, Status> {
    let continues = is_in_key_order(request);
    let mut first = std::mem::take(&mut page.entries);
    first.retain(|_| continues);
    let start = first.last().map_or(request.key.to_vec(), |it| [&it.key[..], &[0]].concat());
    let in_key_order = RangeRequest {
        sort_order: 0,
        sort_target: 0,
        keys_only: request.keys_only && order(request).0 != SortBy::Value,
        ..request.clone()
    };
    let read = connection.client.range(key_range(&start, &request.range_end));
    let read =
        read.at(revision(request.revision).unwrap_or(seen)).consistency(Consistency::Serializable);
    let mut rest = with_range_options!(read, &in_key_order).stream();
    let exceeds_limit = |count| (1..count).contains(&(limit(request) as usize));
    let mut count = first.len();
    first.into_iter().try_for_each(&mut *append)?;
    while let Some(kv) = rest.try_next().await.map_err(to_status)? {
        count += 1;
        if continues && exceeds_limit(count) {
            break;
        }
        append(kv)?;
        tokio::task::coop::consume_budget().await;
    }
    Ok(exceeds_limit(count))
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
) -> Result<RangeBudget, Status> {
    let mut budget = RangeBudget::new(connection);
    let has_room = budget.count(&outcome.results);
    let (after, mut steps) = (outcome.revision, Vec::new());
    collect_steps(request, outcome, &mut steps);
    let writes = steps.iter().filter(|step| matches!(step, Step::Write)).count();
    if writes == 0 {
        has_room?;
    }
    let mut passed = 0;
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
        let completed = Box::pin(complete(connection, request, page, seen, &mut budget)).await;
        completed.map_err(
            |error| if writes == 0 { error } else { applied_but(after, error.message()) },
        )?;
    }
    Ok(budget)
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
