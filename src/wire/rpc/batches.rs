//! Batches small requests to one server: merges several requests into one call, and splits the response again.
//!
//! Each [`BatchKind`] has a [`Batcher`] of its own: reads merge into a `Queries` request, lease renewals into a
//! `KeepAlive`, and writes that a follower forwards into a `Propose`. A client's own writes are already batched.
//!
//! Invariants
//! - All requests of one call wait for the same step on the server, such as a round trip to a quorum. So a fast request
//!   never has to wait for a slow one in its batch. There is one rare exception: if a write names a lease that has just
//!   expired, its whole call waits until the leader has applied the expiry.
//! - A call lasts until the latest deadline of its requests, and each caller stops waiting at its own deadline. If a
//!   request times out while it is still queued, `may_have_applied` is false for its error.
//! - If the server refuses a whole call, or if an answer does not fit into the common response, the affected requests
//!   are sent again, each in a call of its own.

use super::sender::{CallSender, Cancellation};
use crate::api::member_leases::may_be_session;
use crate::api::{Call, QUERIES_MAX, Request, Response};
use crate::error::{Error, Reason};
use crate::tuning::tuning;
use crate::types::limits::{BATCH_MAX, CALL_TIMEOUT_MAX};
use crate::types::{Consistency, KeyValue, OpResult, Revision, TxnOutcome};
use crate::wire::batcher::{BatchLimits, BatchOutcome, BatchSender, Batcher};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

/// If the keys and values in the response to a batch total fewer bytes than this, the callers share the buffer of the
/// response. Otherwise small values are copied out of it.
const SHARED_BYTES: usize = 64 * 1024;

/// Classifies small requests by the step that they wait for on the server. Only requests of the same kind share a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchKind {
    /// A serializable read, which the member answers at once.
    LocalRead,
    /// A linearizable read, which needs a round trip to a quorum.
    QuorumRead,
    /// A write that a follower forwards to the leader. It waits until its log entry is committed and applied.
    ForwardedWrite,
    /// The same for a write that never waits for an anchor.
    ForwardedUnsavedWrite,
    /// A renewal of leases, which needs a round trip to a quorum.
    Renewal,
    /// A renewal that a follower forwards to the leader.
    ForwardedRenewal,
    /// The last two for plain leases, which may wait for an anchor.
    PlainRenewal,
    ForwardedPlainRenewal,
}

impl BatchKind {
    /// All kinds in declaration order, so that `kind as usize` is an index into this array.
    const ALL: [Self; 8] = [
        Self::LocalRead,
        Self::QuorumRead,
        Self::ForwardedWrite,
        Self::ForwardedUnsavedWrite,
        Self::Renewal,
        Self::ForwardedRenewal,
        Self::PlainRenewal,
        Self::ForwardedPlainRenewal,
    ];

    fn is_write(self) -> bool {
        matches!(self, Self::ForwardedWrite | Self::ForwardedUnsavedWrite)
    }

    fn is_renewal(self) -> bool {
        matches!(
            self,
            Self::Renewal
                | Self::ForwardedRenewal
                | Self::PlainRenewal
                | Self::ForwardedPlainRenewal
        )
    }

    fn limits(self) -> BatchLimits {
        // Reads and renewals are answered quickly, so allow one call in flight and queue new requests behind it.
        let one_call =
            BatchLimits { calls: 1, slow: tuning().batch_wait, slow_calls: 64, parts: BATCH_MAX };
        match self {
            Self::LocalRead | Self::QuorumRead => BatchLimits { parts: QUERIES_MAX, ..one_call },
            Self::Renewal
            | Self::ForwardedRenewal
            | Self::PlainRenewal
            | Self::ForwardedPlainRenewal => one_call,
            // Allow four write calls in flight to keep the leader's disk busy. The long `slow` time prevents extra
            // calls, so later writes stay queued if the leader hangs. Queued writes were never sent, so the follower
            // can forward them to the next leader without the risk that they are applied twice.
            Self::ForwardedWrite | Self::ForwardedUnsavedWrite => {
                BatchLimits { calls: 4, slow: CALL_TIMEOUT_MAX, ..one_call }
            }
        }
    }
}

/// Batches the small requests to one server.
#[derive(Debug)]
pub(super) struct RequestBatches {
    batchers: [Batcher<KindSender>; BatchKind::ALL.len()],
    /// The newest revision in the answers to reads and writes. A read with a higher `revision_min` is not batched: the
    /// server may have to wait for that revision, which would delay the whole batch.
    newest_revision: AtomicU64,
}

/// Sends the batches of one kind.
struct KindSender {
    sender: Arc<CallSender>,
    kind: BatchKind,
}

impl RequestBatches {
    pub(super) fn new(sender: &Arc<CallSender>) -> Self {
        let batchers = BatchKind::ALL.map(|kind| {
            let of_kind = KindSender { sender: Arc::clone(sender), kind };
            Batcher::new(of_kind, kind.limits(), sender.runtime().clone())
        });
        Self { batchers, newest_revision: AtomicU64::new(0) }
    }

    /// Returns the kind of batch that `request` may join, or `None` if the request must be sent alone.
    pub(super) fn kind(&self, request: &Request) -> Option<BatchKind> {
        if !request.is_small() {
            return None;
        }
        let query = match request {
            Request::Query(query) => query,
            Request::Propose { proposals, .. } => {
                return Some(match proposals.iter().all(|it| it.flags.is_unsaved) {
                    true => BatchKind::ForwardedUnsavedWrite,
                    false => BatchKind::ForwardedWrite,
                });
            }
            Request::KeepAlive { leases, forwarded } => {
                return Some(match (leases.iter().copied().all(may_be_session), forwarded) {
                    (true, false) => BatchKind::Renewal,
                    (true, true) => BatchKind::ForwardedRenewal,
                    (false, false) => BatchKind::PlainRenewal,
                    (false, true) => BatchKind::ForwardedPlainRenewal,
                });
            }
            _ => return None,
        };
        let newest = Revision::from(self.newest_revision.load(Ordering::Relaxed));
        let kind = match query.consistency {
            Consistency::Serializable => BatchKind::LocalRead,
            Consistency::Linearizable => BatchKind::QuorumRead,
        };
        query.revision_min.is_none_or(|revision| revision <= newest).then_some(kind)
    }

    /// Sends a small request, alone or in a batch, and waits for the answer. If `cancelled` completes first, fails with
    /// the reason that `cancelled` returns.
    ///
    /// # Cancel safety
    /// If the future is dropped while the request is queued, the request is never sent.
    pub(super) async fn call(
        &self,
        sender: &Arc<CallSender>,
        kind: BatchKind,
        mut call: Call,
        cancelled: &mut Cancellation<'_>,
    ) -> Result<Response, Error> {
        let batcher = &self.batchers[kind as usize];
        let (_in_flight, has_others) = batcher.begin();
        let mut cancelled = cancelled.fuse();
        if has_others {
            let started = Instant::now();
            let deadline = started + call.timeout.min(CALL_TIMEOUT_MAX);
            let mut submitted = batcher.submit(call.request.clone(), deadline);
            let ended = select_biased! {
                outcome = (&mut submitted).fuse() => Ok(outcome),
                () = sender.timer(deadline).fuse() => Err(None),
                reason = cancelled => Err(Some(reason)),
            };
            call.timeout = deadline.saturating_duration_since(Instant::now());
            match ended {
                Ok(Some(answer)) => return answer,
                Ok(None) if call.timeout.is_zero() => return Err(sender.timed_out()),
                Ok(None) => {}
                Err(reason) if submitted.withdraw() => {
                    return Err(reason.map_or_else(|| sender.timed_out(), Error::from));
                }
                Err(reason) => {
                    let late = Reason::DeadlinePassed { waited: started.elapsed() };
                    let error = Error::from(reason.unwrap_or(late));
                    return Err(error.unknown_outcome_if(kind.is_write()));
                }
            }
        }
        Arc::clone(sender).send_until(&call, &mut cancelled).await
    }

    /// Raises `newest_revision` to the revision of a response.
    pub(super) fn observe(&self, response: &Response) {
        let revision = match response {
            Response::Query(outcome) => outcome.revision,
            Response::Propose(outcomes) => {
                let revisions = outcomes.iter().flatten().map(crate::api::Applied::revision);
                revisions.max().unwrap_or(Revision::from(0))
            }
            _ => return,
        };
        self.newest_revision.fetch_max(revision.get(), Ordering::Relaxed);
    }
}

impl BatchSender for KindSender {
    type Request = Request;
    type Answer = Response;

    fn size(request: &Request) -> (usize, usize) {
        (parts_of(request), request.small_bytes())
    }

    /// Waits until the connection is open or the attempt has failed. [`Self::send`] then reports that failure at once.
    fn ready(&self) -> BoxFuture<'_, ()> {
        self.sender.connect(self.kind.is_renewal()).map(drop).boxed()
    }

    fn send(
        &self,
        requests: Vec<Request>,
        deadlines: RangeInclusive<Instant>,
    ) -> BoxFuture<'_, Vec<BatchOutcome<Response>>> {
        Box::pin(async move {
            let timeout = deadlines.end().saturating_duration_since(Instant::now());
            let parts: Vec<usize> = requests.iter().map(parts_of).collect();
            let request = match <[Request; 1]>::try_from(requests) {
                Ok([request]) => request,
                Err(requests) => merge(self.kind, requests),
            };
            let call = Call { request, timeout };
            let answer = Arc::clone(&self.sender).send_until(&call, &mut pending()).await;
            if parts.len() == 1 {
                return vec![Some(answer)];
            }
            match answer.and_then(|answer| split_response(self.kind, answer, &parts)) {
                Ok(answers) => {
                    let fits = |answer: &Result<_, _>| !answer.as_ref().is_err_and(is_too_large);
                    answers.into_iter().map(|answer| Some(answer).filter(fits)).collect()
                }
                // One invalid request may have failed the whole call. `None` makes each caller retry its request alone.
                Err(error) if !error.is_retryable() && !error.may_have_applied() => {
                    parts.iter().map(|_| None).collect()
                }
                Err(error) => parts.iter().map(|_| Some(Err(error.clone()))).collect(),
            }
        })
    }

    fn closed(&self) -> Error {
        Error::from(Reason::Closed).unknown_outcome_if(self.kind.is_write())
    }
}

/// The number of queries, proposals or leases in a request.
fn parts_of(request: &Request) -> usize {
    match request {
        Request::Propose { proposals, .. } => proposals.len(),
        Request::KeepAlive { leases, .. } => leases.len(),
        _ => 1,
    }
}

/// Splits `items` into one list for each request. `parts` has the lengths of the lists.
fn in_parts<T>(items: Vec<T>, parts: &[usize]) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    parts.iter().map(move |count| items.by_ref().take(*count).collect())
}

/// Merges requests of one kind into a single request.
fn merge(kind: BatchKind, requests: Vec<Request>) -> Request {
    let (mut all_proposals, mut all_leases, mut queries) = (Vec::new(), Vec::new(), Vec::new());
    for request in requests {
        match request {
            Request::Propose { proposals, .. } => all_proposals.extend(proposals),
            Request::KeepAlive { leases, .. } => all_leases.extend(leases),
            Request::Query(query) => queries.push(query),
            _ => {}
        }
    }
    match kind {
        BatchKind::LocalRead | BatchKind::QuorumRead => Request::Queries(queries),
        BatchKind::ForwardedWrite | BatchKind::ForwardedUnsavedWrite => {
            Request::Propose { proposals: all_proposals, forwarded: true }
        }
        BatchKind::Renewal | BatchKind::PlainRenewal => {
            Request::KeepAlive { leases: all_leases, forwarded: false }
        }
        BatchKind::ForwardedRenewal | BatchKind::ForwardedPlainRenewal => {
            Request::KeepAlive { leases: all_leases, forwarded: true }
        }
    }
}

/// Splits the response to a merged request into the responses to the requests in it.
fn split_response(
    kind: BatchKind,
    answer: Response,
    parts: &[usize],
) -> Result<Vec<Result<Response, Error>>, Error> {
    let count: usize = parts.iter().sum();
    match answer {
        Response::Propose(outcomes) if outcomes.len() == count => {
            Ok(in_parts(outcomes, parts).map(|outcomes| Ok(Response::Propose(outcomes))).collect())
        }
        Response::KeepAlive(renewed) if renewed.len() == count => {
            Ok(in_parts(renewed, parts).map(|renewed| Ok(Response::KeepAlive(renewed))).collect())
        }
        Response::Queries(mut outcomes) if outcomes.len() == count => {
            copy_small_values(&mut outcomes);
            Ok(outcomes.into_iter().map(|outcome| outcome.map(Response::Query)).collect())
        }
        _ => {
            let error = Error::from(Reason::Malformed { what: "answer to several calls".into() });
            Err(if kind.is_write() { error.unknown_outcome() } else { error })
        }
    }
}

/// Copies small values out of a large response to a batch. All keys and values are slices of one buffer. Without the
/// copy, a caller that keeps a few bytes would keep the whole buffer in memory, with the values of all other callers.
fn copy_small_values(outcomes: &mut [Result<TxnOutcome, Error>]) {
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let all: usize = key_values(outcomes).map(|kv| bytes(kv)).sum();
    if all < SHARED_BYTES {
        return;
    }
    for kv in key_values(outcomes).filter(|kv| bytes(kv) < all / 4) {
        kv.key = Bytes::copy_from_slice(&kv.key);
        kv.value = Bytes::copy_from_slice(&kv.value);
    }
}

fn key_values(outcomes: &mut [Result<TxnOutcome, Error>]) -> impl Iterator<Item = &mut KeyValue> {
    let results = outcomes.iter_mut().flatten().flat_map(|outcome| &mut outcome.results);
    results.filter_map(|result| match result {
        OpResult::Get(kv) => kv.as_mut(),
        _ => None,
    })
}

/// Whether the error says that an answer was too large for the response to the batch.
fn is_too_large(error: &Error) -> bool {
    matches!(error.reason(), Reason::ResultTooLarge { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Command;
    use crate::codec::layout::Layout;
    use crate::types::{Op, TxnOp};
    use std::time::Duration;

    /// Splits a response with three values of these lengths. Returns for each value whether it still points into the
    /// buffer of the response.
    fn are_shared(lengths: [usize; 3]) -> [bool; 3] {
        let outcomes = lengths.map(|length| {
            let (key, value) = (Bytes::from_static(b"k"), vec![0; length].into());
            let (revision, lease) = (Revision::from(2), None);
            let (create_revision, mod_revision) = (revision, revision);
            let kv = KeyValue {
                key,
                value,
                create_revision,
                mod_revision,
                version: 1,
                lease,
                expires_at: None,
            };
            let results = vec![OpResult::Get(Some(kv))];
            Ok(TxnOutcome { succeeded: true, revision, results })
        });
        let frame = Response::Queries(outcomes.into()).to_bytes();
        let answer = Response::from_bytes(frame.clone()).unwrap();
        let answers = split_response(BatchKind::LocalRead, answer, &[1; 3]).unwrap();
        let is_shared = |answer: &Result<Response, Error>| match answer {
            Ok(Response::Query(TxnOutcome { results, .. })) => match &results[..] {
                [OpResult::Get(Some(kv))] => frame.as_ptr_range().contains(&kv.value.as_ptr()),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        [0, 1, 2].map(|at| is_shared(&answers[at]))
    }

    /// The values of a batched response are slices of one buffer. Small values are copied out of a large buffer, so
    /// that holding one of them does not keep the whole buffer in memory.
    #[test]
    fn small_values_are_copied_out_of_a_large_batch_response() {
        assert_eq!(are_shared([32, 1 << 20, 1 << 10]), [false, true, false]);
        assert_eq!(are_shared([32, 1 << 10, 32]), [true; 3], "the response is small");
    }

    #[test]
    fn lease_renewals_are_merged_into_one_call_and_each_gets_its_own_answer() {
        let lease = |number: u64| crate::types::LeaseId::from(number);
        let renewal = |leases: &[u64]| Request::KeepAlive {
            leases: leases.iter().map(|number| lease(*number)).collect(),
            forwarded: true,
        };
        let requests = vec![renewal(&[1]), renewal(&[2, 3])];
        let kind = BatchKind::ForwardedRenewal;
        let parts: Vec<usize> = requests.iter().map(parts_of).collect();
        assert_eq!(merge(kind, requests), renewal(&[1, 2, 3]));
        let gone = || Err(Reason::LeaseNotFound { lease: lease(3) });
        let ttl = Duration::from_secs(3);
        let renewed = vec![Ok(ttl), Ok(ttl), gone()];
        let answers = split_response(kind, Response::KeepAlive(renewed), &parts).unwrap();
        assert!(matches!(&answers[0], Ok(Response::KeepAlive(it)) if it[..] == [Ok(ttl)]));
        assert!(matches!(&answers[1], Ok(Response::KeepAlive(it)) if it[..] == [Ok(ttl), gone()]));
    }

    /// A forwarded request can contain several writes of a remote client, and a follower may merge several such
    /// requests into one call. Splitting the response must restore the boundaries between the requests.
    #[test]
    fn the_response_to_merged_writes_is_split_into_one_response_per_request() {
        let put = |key: &'static str| Command::Txn(TxnOp::single(Op::put(key, "v").0)).into();
        let write = |keys: &[&'static str]| {
            let proposals = keys.iter().map(|key| put(key)).collect();
            Request::Propose { proposals, forwarded: true }
        };
        let (kind, keys) = (BatchKind::ForwardedWrite, [&["a", "b", "c"][..], &["d"], &["e", "f"]]);
        let requests = keys.map(write).to_vec();
        let parts: Vec<usize> = requests.iter().map(parts_of).collect();
        assert_eq!(merge(kind, requests), write(&keys.concat()));

        let refused = |at: usize| Err(Error::from(Reason::Compacted { at: (at as u64).into() }));
        let outcomes: Vec<_> = (0..keys.concat().len()).map(refused).collect();
        let answers = split_response(kind, Response::Propose(outcomes.clone()), &parts).unwrap();
        let lengths = answers.iter().map(|answer| match answer {
            Ok(Response::Propose(outcomes)) => outcomes.len(),
            other => panic!("{other:?}"),
        });
        assert_eq!(lengths.collect::<Vec<_>>(), parts);
        let short = Response::Propose(outcomes[1..].to_vec());
        let error = split_response(kind, short, &parts).unwrap_err();
        assert!(error.may_have_applied());
    }
}
