//! Consensus: the group (cluster) agrees on a log of commands, and each member applies it to its own copy of the state.
//!
//! ```text
//! proposal ─▶ openraft ─▶ log ⇄ replication ⇄ the other members
//!                │ committed
//!                ▼
//!             state/state_machine ─▶ state/threads: applied in memory ─▶ answer
//!                                       └─▶ written to the tables later
//! ```
//!
//! This module has what openraft needs: a log, a state machine and a network. It never imports
//! [`member`](crate::member), which answers requests and starts the tasks of both modules.
//! `ARCHITECTURE.md` shows which part may import which.
//!
//! | part | subject |
//! |---|---|
//! | [`leadership`] | which member leads, and the read index |
//! | [`replication`] | sends votes, entries and snapshots to the other members |
//! | [`calls`] | the only calls through which openraft is awaited |
//! | [`group_level`] | which formats of entries, rows and messages the members may use |
//! | [`group_clock`] | the time by which keys expire |
//! | [`state`] | the applied state, the two threads that change it, and watches |
//! | [`directories`] | the data directory and the log directory |
//! | [`identity`] | the ids of the member and of its group, which are stored with the log |
//! | [`log`] | the Raft log and the vote, in files |
//! | [`lessor`] | the deadlines of leases, which the apply thread keeps in step with the state |
//! | [`mod@format`], [`mod@config`] | the bytes of openraft's types, and the settings |
//! | [`cadence`], [`rate_limit`], [`shortage`] | pace periodic checks, transfers and retries |
//! | [`entry`], [`runtime`] | the entry type and the runtime that openraft is compiled with |
//!
//! openraft's types are converted to our own versioned ones before they reach a disk or a socket,
//! and never appear in the public API. So a new version of openraft is not a breaking change.
//!
//! Invariants
//! - A leader that restarts never resumes its term. It may have replicated entries that had not
//!   reached its own disk, and in the same term it would reuse their log ids for different entries. Followers compare
//!   only ids, and would not notice the difference.
//! - An entry's effect on the state is never durable before the log entry itself is ([`state::state_machine`]).
//! - No function here returns `Err` to openraft unless this node must stop.

pub(crate) mod cadence;
pub(crate) mod calls;
pub(crate) mod config;
#[cfg(test)]
#[path = "../tooling/conformance.rs"]
mod conformance;
pub(crate) mod directories;
mod entry;
pub(crate) mod format;
pub(crate) mod group_clock;
pub(crate) mod group_level;
pub(crate) mod identity;
pub(crate) mod leadership;
pub(crate) mod lessor;
pub(crate) mod log;
pub(crate) mod rate_limit;
pub(crate) mod replication;
pub(crate) mod runtime;
mod shortage;
pub(crate) mod state;

use crate::api::{Applied, EncodedProposal, Proposal};
use crate::error::{Error, Fault, Reason};
use crate::telemetry::trace::{PortableSpan, WriteTrace};
use crate::util::backoff::random;
use crate::util::erased::spawn_blocking;
use entry::SharedEntry;
use openraft::StorageError;
use openraft::errors::{ErrorSource, Fatal};
use openraft::vote::RaftLeaderId;
use runtime::{Panic, Runtime};
use std::error::Error as _;
use std::panic::resume_unwind;
use std::time::Duration;
use std::{fmt, io};

openraft::declare_raft_types!(
    /// The type parameters of openraft.
    pub(crate) Types:
        D = Payload,
        R = ApplyResult,
        NodeId = u64,
        Node = Peer,
        Entry = SharedEntry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>,
        ErrorSource = Cause,
        AsyncRuntime = Runtime,
);

pub(crate) type LogId = openraft::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::alias::VoteOf<Types>;
pub(crate) type Entry = openraft::alias::EntryOf<Types>;
pub(crate) type EntryPayload = openraft::EntryPayload<Payload, Membership>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;

/// The result of applying an entry. `None` if the entry is not a command.
pub(crate) type ApplyResult = Option<Result<Applied, Reason>>;

/// What the Raft membership stores about a member, apart from its id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) address: String,
    /// A random number, drawn when the member's data directory was created. A new directory gets another number, so the
    /// group notices if the member has lost its data.
    pub(crate) incarnation: u64,
}

/// The underlying cause inside openraft's error types. Unlike a string, it keeps our own `Fault` or `Error` intact.
#[derive(Clone, Debug)]
pub(crate) enum Cause {
    /// Our own storage failed.
    Storage(Fault),
    /// Another member was unreachable, or has refused the request.
    Network(Error),
    /// An error that openraft has created itself. It does not prove that data is damaged: the log may be inconsistent
    /// with the state, or an internal task of openraft may merely have ended.
    Openraft(String),
}

impl ErrorSource for Cause {
    fn from_error<E: std::error::Error + 'static>(error: &E) -> Self {
        let error: &(dyn std::error::Error + 'static) = error;
        if let Some(error) = error.downcast_ref::<Error>() {
            return Self::Network(error.clone());
        }
        let ours = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let ours = ours.and_then(|ours| ours.downcast_ref::<Fault>());
        ours.map_or_else(|| Self::from_string(error), |fault| Self::Storage(fault.clone()))
    }

    fn from_string(text: impl ToString) -> Self {
        Self::Openraft(text.to_string())
    }
}

impl PartialEq for Cause {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}

impl Eq for Cause {}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(fault) => fault.fmt(f),
            Self::Network(error) => error.fmt(f),
            Self::Openraft(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for Cause {}

fn cause(error: &StorageError<Types>) -> Option<&Cause> {
    error.source().and_then(|source| source.downcast_ref())
}

/// The reason why openraft did not start. While it starts, openraft compares the log with the state. So if openraft has
/// created the error itself, the log and the state are inconsistent, and this function reports corruption.
pub(crate) fn refused_to_start(fatal: &Fatal<Types>, panic: &Panic) -> Option<Fault> {
    match fatal {
        Fatal::StorageError(error) if panic.text().is_none() => match cause(error) {
            Some(Cause::Openraft(text)) => Some(Fault::corrupt(text)),
            _ => ended(fatal, panic),
        },
        _ => ended(fatal, panic),
    }
}

/// The reason why openraft has ended. `None` after a normal shutdown.
pub(crate) fn ended(fatal: &Fatal<Types>, panic: &Panic) -> Option<Fault> {
    let bug = |what: String| {
        Fault::assertion(format!(
            "{what}; this is no sign of damaged data: start this member again"
        ))
    };
    let of_panic = || panic.text().map(|text| bug(format!("openraft has panicked: {text}")));
    match fatal {
        Fatal::Stopped => of_panic(),
        Fatal::StorageError(error) => match cause(error) {
            Some(Cause::Storage(fault)) => Some(fault.clone()),
            // If one task of openraft panics, the others report a closed channel.
            _ => of_panic().or_else(|| Some(bug(format!("openraft has ended: {error}")))),
        },
        Fatal::Panicked => of_panic().or_else(|| Some(bug("openraft has panicked".to_owned()))),
    }
}

/// Runs `work` on tokio's blocking pool, and waits for the result. If `work` panics, the panic resumes in the caller.
///
/// # Errors
/// If the runtime has ended.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    if crate::util::world::is_simulated() {
        return Ok(work());
    }
    match spawn_blocking(work).await {
        Ok(done) => Ok(done),
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Err(_) => Err(Reason::Closed.into()),
    }
}

/// Drops a value on tokio's threads for blocking work, because dropping it can take long. The caller does not wait for
/// the drop; only the shutdown of the runtime does.
pub(crate) fn drop_in_background<T: Send + 'static>(old: T) {
    if crate::util::world::is_simulated() {
        return drop(old);
    }
    drop(spawn_blocking(move || drop(old)));
}

/// A random duration below `time`, so that the members do not all begin a task at once.
pub(crate) fn random_part_of(time: Duration) -> Duration {
    let part = (random() % 1024) as u32;
    time / 1024 * part
}

/// The payload of a log entry that holds a command. Cloning is cheap, because it copies only pointers.
#[derive(Clone)]
pub(crate) struct Payload {
    pub(crate) proposal: EncodedProposal,
    pub(crate) trace: WriteTrace,
    /// Whether the log keeps the proposal's flag `is_unsaved`, so that the followers show the write
    /// at once too. Only a leader with an anchor sets this.
    pub(crate) is_logged_unsaved: bool,
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.proposal == other.proposal
    }
}

/// Begins a tracing span for `entry` if the write request that created the entry is traced. The callback `span` creates
/// the span from the id of the parent span and the entry's log index.
pub(crate) fn trace_entry(
    entry: &Entry,
    span: impl Fn(tracing::Id, u64) -> tracing::Span,
) -> Option<PortableSpan> {
    let EntryPayload::Normal(payload) = &entry.payload else { return None };
    payload.trace.begin(|parent| span(parent, entry.log_id.index))
}

impl From<EncodedProposal> for Payload {
    fn from(proposal: EncodedProposal) -> Self {
        Self { proposal, trace: WriteTrace::default(), is_logged_unsaved: false }
    }
}

impl From<Proposal> for Payload {
    fn from(proposal: Proposal) -> Self {
        EncodedProposal::from(proposal).into()
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.proposal.fmt(f)
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.proposal.bytes().len())
    }
}
