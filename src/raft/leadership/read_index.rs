//! Gets the read index for linearizable reads. In one *ReadIndex round*, a quorum confirms the leader for all waiting
//! reads.
//!
//! ```text
//! read ─┐                    ┌─ this member leads: heartbeats to a quorum ─┐
//! read ─┼─▶ queue ─▶ round ──┤                                             ├─▶ index: apply up to it, then read
//! read ─┘                    └─ another member leads: one request to it ───┘
//! ```
//!
//! Invariant: a round serves only reads that were queued before it began. If a read joined a running round, the round's
//! index could miss a write that was committed before the read began.

use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::mvcc::LogPosition;
use crate::raft::calls;
use crate::raft::config::Timing;
use crate::raft::format::position;
use crate::raft::group_clock::GroupClock;
use crate::raft::leadership::tracker::LeaderTracker;
use crate::raft::state::state_machine::Raft;
use crate::types::Moment;
use futures::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of reads that one ReadIndex round serves.
const ROUND_READS_MAX: usize = 4096;

/// The result of a ReadIndex round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConfirmedRead {
    pub(crate) position: LogPosition,
    /// The group's time during the round, once the leader [tells it to reads](GroupClock::now_for_reads).
    pub(crate) time: Option<Moment>,
}

type ReadIndexReply = oneshot::Sender<Result<ConfirmedRead, Error>>;

/// Queues reads for the next ReadIndex round.
#[derive(Clone, Debug)]
pub(crate) struct ReadIndexQueue {
    /// The queue is unbounded. A bounded channel reserves a freed slot for a waiting sender. If that sender's future
    /// were never polled again, the slot would stay reserved, which could block all other reads.
    waiting: mpsc::UnboundedSender<ReadIndexReply>,
}

impl ReadIndexQueue {
    /// Returns the queue, and its receiver for [`answer_read_index`].
    pub(crate) fn new() -> (Self, mpsc::UnboundedReceiver<ReadIndexReply>) {
        let (waiting, requests) = mpsc::unbounded_channel();
        (Self { waiting }, requests)
    }

    /// Returns the log position that must be applied before a read that begins now is served. A follower gets it from
    /// its leader. On the leader, a quorum has confirmed this member as the leader of the position's term.
    ///
    /// # Cancel safety
    /// If the future is dropped, the round continues for the other reads.
    pub(crate) async fn confirm(&self) -> Result<LogPosition, Error> {
        Ok(self.confirm_read().await?.position)
    }

    /// Like [`Self::confirm`], with the group's time.
    pub(crate) async fn confirm_read(&self) -> Result<ConfirmedRead, Error> {
        let (answer, position) = oneshot::channel();
        let closed = || Error::from(Reason::Closed);
        self.waiting.send(answer).map_err(|_| closed())?;
        position.await.map_err(|_| closed())?
    }
}

/// Runs one ReadIndex round after the other, until the queue closes.
pub(crate) fn answer_read_index(
    context: ReadIndexContext,
    mut waiting: mpsc::UnboundedReceiver<ReadIndexReply>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut served = Vec::new();
        while waiting.recv_many(&mut served, ROUND_READS_MAX).await > 0 {
            let limit = context.timing.patience();
            let round = tokio::time::timeout(limit, context.run()).await;
            let round = round.unwrap_or_else(|_| Err(Reason::NoLeader.into()));
            for waiting in served.drain(..) {
                // Ignore a failed send: it only means that the read was cancelled.
                let _ = waiting.send(round.clone());
            }
        }
    })
}

/// The parts of the member that `answer_read_index` uses to run a ReadIndex round.
pub(crate) struct ReadIndexContext {
    pub(crate) timing: Timing,
    pub(crate) leader: Arc<LeaderTracker>,
    pub(crate) raft: Raft,
    pub(crate) clock: Arc<GroupClock>,
    /// Returns the error to report once openraft has stopped.
    pub(crate) stopped: Box<dyn Fn() -> Error + Send + Sync>,
}

impl ReadIndexContext {
    async fn run(&self) -> Result<ConfirmedRead, Error> {
        let leadership = self.leader.current();
        if leadership.is_me {
            let position = self.confirm().await?;
            return Ok(ConfirmedRead { position, time: self.clock.now_for_reads(position.term) });
        }
        let Some(leader) = self.leader.client(&leadership) else {
            return Err(Reason::NoLeader.into());
        };
        let call = Call { request: Request::ReadIndex, timeout: self.timing.patience() };
        let answer = leader.call_until(call, self.leader.wait_until_replaced(&leadership)).await;
        let (index, time) = match answer.map_err(|error| self.leader.convert_leader_error(error))? {
            Response::ReadIndex(index) => (index, None),
            Response::TimedReadIndex(index, time) => (index, Some(time)),
            _ => return Err(Reason::Malformed { what: "answer of the leader".to_owned() }.into()),
        };
        let node = leadership.leader.unwrap_or(0);
        Ok(ConfirmedRead { position: LogPosition { term: leadership.term, node, index }, time })
    }

    /// Confirms with a quorum that this member leads. Returns the position up to which the log is committed, which is
    /// in the current term.
    async fn confirm(&self) -> Result<LogPosition, Error> {
        let mut policy = ReadPolicy::ReadIndex;
        if mutant(Mutant::LeaseReadWithoutConditions) {
            policy = ReadPolicy::LeaseRead;
        }
        match calls::get_read_log_id(&self.raft, policy).await {
            Ok(read) => Ok(position(&read)),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(self.leader.not_leader(&forward))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(Reason::NoLeader.into())
            }
            Err(RaftError::Fatal(_)) => Err((self.stopped)()),
        }
    }
}
