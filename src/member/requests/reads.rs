//! Answers reads from this member's state.
//!
//! A linearizable read first asks for the index up to which this member must have applied the log
//! ([`read_index`](crate::raft::leadership::read_index)). A serializable read skips this step. A *long read* covers a
//! range or many keys. Long reads of remote clients run on threads of their own, so that they do not delay heartbeats.
//!
//! A linearizable read that would see a key after its [deadline](super::deadlines) waits for the expiry, and is
//! repeated. In a group with an anchor, the answer then waits until the changes that it shows are
//! [saved](super::saved_reads).

use super::forwarding::{late, out_of_time};
use super::gateway::{Gateway, ResponseFuture};
use super::measurements::{RequestRecord, RequestTimes, kind_of_txn, record_immediate};
use super::saved_reads::names_revision;
use crate::api::{self, Query, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::mvcc::{self, View};
use crate::raft::leadership::read_index::ConfirmedRead;
use crate::raft::run_blocking;
use crate::telemetry::metrics::names::RequestKind;
use crate::types::{Consistency, Moment, Op, OpKind, OpResult, Revision, TxnOp, TxnOutcome};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// When the results of a batch of queries exceed this many bytes, the remaining queries are refused. The last result
/// can overshoot this number by one value, and the response still stays below the size limit for responses.
const QUERIES_BYTES: usize = 4 << 20;
/// A read of more keys than this counts as a long read, like the read of a range.
const SHORT_READ_KEYS: usize = 8;
/// A batch of queries yields to other tasks each time it has answered this many queries.
const QUERIES_PER_POLL: usize = 32;

/// What a read does once this member has waited for the entries that it needs.
enum ReadStart {
    /// It reads this member's state, and must see no key whose deadline is at or before this time.
    Here(Option<Moment>),
    /// The member is so far [behind](super::behind) that another one has to answer.
    Elsewhere,
}

impl Gateway {
    /// Answers a serializable read at once, if this member has reached the query's `revision_min` and the read needs no
    /// thread of its own. Returns `None` for all other requests, and for a read that the policy denies.
    pub(super) fn try_immediately(&self, request: &Request) -> Option<Result<Response, Error>> {
        let Request::Query(query) = request else { return None };
        let has_revision = || {
            let revision = self.context.progress().revision;
            query.revision_min.is_none_or(|min| revision >= min)
        };
        let is_long = self.is_long_read(query);
        if query.consistency != Consistency::Serializable || is_long || !has_revision() {
            return None;
        }
        if self.context.deployment.is_some() && names_revision(&query.txn) {
            return None;
        }
        record_immediate(&self.context, &query.txn, || {
            api::check(request)?;
            // Without a time no key is overdue.
            Ok(Response::Query(self.read(query, None)?.ok_or(Reason::TooManyRequests)?))
        })
    }

    pub(super) fn answer_query(self, query: Query, times: RequestTimes) -> ResponseFuture {
        Box::pin(async move {
            let mut record =
                RequestRecord::begin(&self.context, (kind_of_txn(&query.txn), 1), times);
            let response = self.query(query, &mut record).await;
            record.end(response)
        })
    }

    async fn query(
        &self,
        mut query: Query,
        record: &mut RequestRecord<'_>,
    ) -> Result<Response, Error> {
        let deadline = record.times.deadline;
        let start = self.wait_until_applied(query.consistency, query.revision_min, record).await?;
        let ReadStart::Here(time) = start else {
            return self.read_elsewhere(Request::Query(query), deadline).await;
        };
        if query.consistency == Consistency::Serializable {
            self.catch_up_if_denied(std::slice::from_ref(&query), deadline).await?;
        }
        let (outcome, unsaved) = loop {
            let applied = self.context.progress().applied;
            let read;
            if self.is_long_read(&query) {
                let gateway = self.clone();
                let work = move || (gateway.read_with_unsaved(&query, time), query);
                (read, query) = self.run_long_read(work, deadline).await?;
            } else {
                failpoint(Failpoint::ReadAnswer);
                read = self.read_with_unsaved(&query, time);
            }
            match read? {
                Some(read) => break read,
                None => self.wait_for_next_entry(applied, deadline).await?,
            }
        };
        if let Some(revision) = unsaved {
            self.wait_until_saved(revision, deadline).await?;
        }
        Ok(Response::Query(outcome))
    }

    pub(super) fn answer_queries(self, queries: Vec<Query>, times: RequestTimes) -> ResponseFuture {
        Box::pin(async move {
            let mut record =
                RequestRecord::begin(&self.context, (RequestKind::Get, queries.len()), times);
            let response = self.queries(queries, &mut record).await;
            record.end(response)
        })
    }

    /// Answers a batch of queries. Once the results exceed [`QUERIES_BYTES`], the remaining queries get an error.
    async fn queries(
        &self,
        queries: Vec<Query>,
        record: &mut RequestRecord<'_>,
    ) -> Result<Response, Error> {
        let is_local = |query: &Query| query.consistency == Consistency::Serializable;
        let consistency = match queries.iter().all(is_local) {
            true => Consistency::Serializable,
            false => Consistency::Linearizable,
        };
        let revision_min = queries.iter().filter_map(|query| query.revision_min).max();
        let start = self.wait_until_applied(consistency, revision_min, record).await?;
        let ReadStart::Here(time) = start else {
            return self.read_elsewhere(Request::Queries(queries), record.times.deadline).await;
        };
        if consistency == Consistency::Serializable {
            self.catch_up_if_denied(&queries, record.times.deadline).await?;
        }
        let mut outcomes = Vec::with_capacity(queries.len());
        let mut bytes = 0;
        for (number, query) in queries.iter().enumerate() {
            if number % QUERIES_PER_POLL == QUERIES_PER_POLL - 1 {
                // Yield, so that a large batch does not delay the heartbeats, which run on the same thread.
                tokio::task::yield_now().await;
            }
            if bytes > QUERIES_BYTES {
                let limit = QUERIES_BYTES as u64;
                outcomes.push(Err(Reason::ResultTooLarge { limit }.into()));
                continue;
            }
            failpoint(Failpoint::ReadAnswer);
            let outcome = self.read_with_unsaved(query, time).and_then(|read| match read {
                Some((outcome, None)) => Ok(outcome),
                // The read has to wait. After this error the client sends it alone, where it holds up no other.
                _ => Err(Reason::ResultTooLarge { limit: QUERIES_BYTES as u64 }.into()),
            });
            if let Ok(TxnOutcome { results, .. }) = &outcome
                && let Some(OpResult::Get(Some(kv))) = results.first()
            {
                bytes += kv.key.len() + kv.value.len();
            }
            outcomes.push(outcome);
        }
        if outcomes.iter().any(Result::is_err) {
            self.check_login()?;
        }
        Ok(Response::Queries(outcomes))
    }

    /// Waits until this member has applied the log up to the read index (if linearizable), and reached `revision_min`.
    async fn wait_until_applied(
        &self,
        consistency: Consistency,
        revision_min: Option<Revision>,
        record: &mut RequestRecord<'_>,
    ) -> Result<ReadStart, Error> {
        let (started, deadline) = (record.times.arrived, record.times.deadline);
        let mut needs_index = consistency == Consistency::Linearizable;
        if mutant(Mutant::ReadWithoutIndex) {
            needs_index = false;
        }
        let mut time = None;
        if needs_index {
            failpoint(Failpoint::ReadRound);
            let confirmed = self.confirm_read(deadline).await?;
            failpoint(Failpoint::ReadConfirmed);
            record.confirmed = Some(Instant::now());
            let applied =
                self.unless_behind(self.applied(confirmed.position.index, deadline)).await;
            let Some(()) = applied.transpose()? else { return Ok(ReadStart::Elsewhere) };
            failpoint(Failpoint::ReadApplied);
            time = confirmed.time;
        }
        if mutant(Mutant::ReadsSeeOverdueKeys) {
            needs_index = false;
            time = None;
        }
        if needs_index && time.is_none() && self.context.state.next_deadline().is_some() {
            let (position, told) = self.confirm_with_time(deadline).await?;
            self.applied(position.index, deadline).await?;
            time = Some(told);
        }
        record.confirmed.get_or_insert(started);
        if let Some(revision) = revision_min {
            let reached = self.context.reached(|progress| progress.revision >= revision);
            let reached = timeout_at(deadline, self.unless_behind(reached)).await;
            let Some(_) = reached.map_err(|_| late(started))?.transpose()? else {
                return Ok(ReadStart::Elsewhere);
            };
        }
        record.applied = Some(Instant::now());
        Ok(ReadStart::Here(time))
    }

    /// Whether a read needs a thread of its own. Long reads of remote clients would block the node's runtime, and with
    /// it the heartbeats of the group.
    pub(super) fn is_long_read(&self, query: &Query) -> bool {
        self.caller.is_remote() && is_scan(&query.txn)
    }

    pub(super) fn view(&self) -> Result<View, Error> {
        self.context.state.view().map_err(|fault| self.context.state.fail(fault))
    }

    /// Returns `None` if the read would see a key whose deadline is at or before `time`.
    pub(super) fn read(
        &self,
        query: &Query,
        time: Option<Moment>,
    ) -> Result<Option<TxnOutcome>, Error> {
        let fail = |fault| self.context.state.fail(fault);
        let newest = || self.context.state.version();
        let outcome = mvcc::read_if(newest, &query.txn, time, |it| self.check_read(it, &query.txn));
        outcome.map_err(fail)?.map_err(Error::from)
    }

    /// Before a serializable read: catches up if this member's policy denies it. The right may be newer.
    async fn catch_up_if_denied(&self, queries: &[Query], deadline: Instant) -> Result<(), Error> {
        let is_denied = |version: Arc<mvcc::StateVersion>| {
            queries.iter().any(|it| self.check_read(version.policy(), &it.txn).is_err())
        };
        if self.context.state.version().is_ok_and(is_denied) {
            self.context.catch_up_if_possible(self.before_answer(deadline)).await?;
        }
        Ok(())
    }

    /// Gets a read index from a ReadIndex round, in which a quorum confirms the leader. Retries until the deadline.
    pub(crate) async fn confirm_leader(
        &self,
        deadline: Instant,
    ) -> Result<mvcc::LogPosition, Error> {
        Ok(self.confirm_read(deadline).await?.position)
    }

    /// Like [`Self::confirm_leader`], with the group's time if the leader tells it.
    pub(super) async fn confirm_read(&self, deadline: Instant) -> Result<ConfirmedRead, Error> {
        let started = Instant::now();
        loop {
            let leadership = self.context.leader.current();
            match timeout_at(deadline, self.confirm_once()).await {
                Ok(Ok(confirmed)) => return Ok(confirmed),
                Ok(Err(error)) if !error.is_retryable() => return Err(error),
                Ok(Err(error)) => {
                    if !self.wait_for_change(&leadership, deadline).await {
                        return Err(out_of_time(&error, started));
                    }
                }
                Err(_) => return Err(late(started)),
            }
        }
    }

    /// Gets the read index for a client. The leader gives none without a permit.
    async fn confirm_once(&self) -> Result<ConfirmedRead, Error> {
        let confirmed = self.context.read_index.confirm_read().await?;
        let leads = confirmed.position.node == self.context.identity.node;
        if !leads || self.context.may_serve() {
            Ok(confirmed)
        } else {
            Err(Reason::NoLeader.into())
        }
    }

    /// Waits until this member has applied the log up to `index`.
    pub(crate) async fn applied(&self, index: u64, deadline: Instant) -> Result<(), Error> {
        let started = Instant::now();
        timeout_at(deadline, self.context.applied(index)).await.map_err(|_| late(started))?
    }

    /// On the leader: answers a follower's request for a read index.
    pub(super) async fn read_index(&self, deadline: Instant) -> Result<Response, Error> {
        let leadership = self.context.leader.current();
        if !leadership.is_me {
            return Err(Reason::NotLeader { leader: leadership.leader.map(Into::into) }.into());
        }
        let started = Instant::now();
        let confirmed = timeout_at(deadline, self.confirm_once()).await;
        let ConfirmedRead { position, time } = confirmed.map_err(|_| late(started))??;
        Ok(match time {
            Some(time) => Response::TimedReadIndex(position.index, time),
            None => Response::ReadIndex(position.index),
        })
    }

    /// Runs a long read on a thread for blocking work. Semaphores limit the number of such reads, in total and for each
    /// caller, because each read can hold a full response in memory. A read keeps its permits until it has ended, even
    /// if this future is dropped.
    pub(super) async fn run_long_read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
        deadline: Instant,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let permits = async {
            let own = Arc::clone(&self.own_reads).acquire_owned().await;
            (own, Arc::clone(&self.context.long_reads).acquire_owned().await)
        };
        let permits = Arc::new(timeout_at(deadline, permits).await.map_err(|_| late(started))?);
        let held_by_read = Arc::clone(&permits);
        let work = move || {
            let done = read();
            drop(held_by_read);
            done
        };
        let done = run_blocking(work).await;
        drop(permits);
        done
    }
}

/// Whether a transaction reads a range, or more than a few keys.
fn is_scan(txn: &TxnOp) -> bool {
    let scans = |op: &Op| match &op.0 {
        OpKind::Range(_) => true,
        OpKind::Txn(nested) => is_scan(nested),
        OpKind::Get(_) | OpKind::Put(_) | OpKind::Delete(_) => false,
    };
    txn.when.len() + txn.operations().count() > SHORT_READ_KEYS
        || txn.when.iter().any(|compare| compare.range.as_key().is_none())
        || txn.operations().any(scans)
}
