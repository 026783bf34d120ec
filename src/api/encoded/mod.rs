//! A proposal in its encoded form, in which it travels from the client to the state machine.
//!
//! ```text
//! client: encodes once ─▶ request ─▶ leader ─▶ log entry ─▶ followers ─▶ state machine: decodes
//!                                     └ each process keeps a slice of the message that has brought the bytes
//! ```
//!
//! Client, leader and followers only pass the bytes on. A receiving process decodes the command only to validate it and
//! to fill its [`Summary`]. The most frequent command is a *plain put*: a transaction that consists of one valid put
//! without a lease and without options other than a deadline. It is recognized and read in place, without an allocation.
//!
//! A member keeps no decoded command. Another thread would free it, after its memory has left the
//! CPU's cache, and that makes a put slower.
//!
//! Rejected designs
//! - Several writes in one log entry. It needs a new format, and limits that count entries would
//!   lose their meaning.
//! - Another allocator. That is the application's choice.
//! - Pools of buffers. They make a put no faster.

mod deadlines;

use super::auth::Caller;
use super::command::{Command, PROPOSAL_VERSION, Proposal, RequestOrigin};
use super::command_rules::{check_command, check_deadline};
use super::key::check_key;
use super::level::Level;
use super::lifetime::{peek_deadline, write_lifetime};
use crate::codec::buffers::with_scratch;
use crate::codec::layout::{Input, Layout, Malformed};
use crate::types::{LeaseId, OpKind, PutDeadline, PutOp, Shows, TxnOp, limits};
use bytes::Bytes;
use std::ops::Range;

/// A client batches a proposal with other writes only up to this size. Batching saves little for a larger proposal.
const SMALL_BYTES: usize = 16 << 10;
/// A command is batched only if the total size of the keys in its answer cannot exceed this many bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The encoding of a plain put before its key: a transaction without comparisons, with one operation, a put.
const BEFORE_PUT: [u8; 10] = [1, 0, 0, 0, 0, 0, 0, 0, 1, 1];
/// The encoding of a plain put after its deadline: three flags that are false, and an empty `otherwise` branch.
const AFTER_PUT: [u8; 7] = [0; 7];
/// The size of an encoded [`RequestOrigin`].
const ORIGIN_BYTES: usize = 3 * 8 + 1;
/// A dummy origin (write id). It reserves the bytes that [`EncodedProposal::with_origin`] fills in later.
const PLACEHOLDER: RequestOrigin =
    RequestOrigin { client: 0, sequence: 1, lowest_outstanding: 1, again: false };

/// The first byte of a proposal that names its caller. The caller follows, and then the proposal with its version byte.
const WITH_CALLER: u8 = 2;

/// An encoded [`Proposal`]. Clones share the bytes.
#[derive(Clone)]
pub(crate) struct EncodedProposal {
    bytes: Bytes,
    pub(crate) summary: Summary,
    /// The sender of the write, which the first member sets while authentication is on. It is not part of `bytes`, so
    /// setting it copies nothing.
    pub(crate) caller: Option<Caller>,
    /// For the leader's gateway. They travel at the end of a request. The log keeps `is_unsaved`
    /// beside the proposal, and only with an anchor.
    pub(crate) flags: WriteFlags,
}

/// How a leader with an anchor treats a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WriteFlags {
    /// Whether the answer does not wait for the anchor.
    pub(crate) is_unsaved: bool,
    /// Whether the write may use the part of the anchor that other writes have to leave free.
    pub(crate) may_use_reserve: bool,
}

impl WriteFlags {
    pub(crate) const NONE: Self = Self { is_unsaved: false, may_use_reserve: false };
    /// For the writes that keep sessions, locks, elections and discovery going.
    pub(crate) const OF_SESSION: Self = Self { is_unsaved: true, may_use_reserve: true };
}

impl Layout for WriteFlags {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_unsaved) | u8::from(self.may_use_reserve) << 1);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        match u8::read(input)? {
            bits @ 0..4 => Ok(Self { is_unsaved: bits & 1 != 0, may_use_reserve: bits & 2 != 0 }),
            _ => Err(Malformed),
        }
    }
}

/// The properties of a command that are needed before it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) kind: CommandKind,
    /// Whether the command has passed `check_command` in this process.
    pub(crate) is_valid: bool,
    /// Whether the command is refused while the group has no space left.
    pub(crate) needs_space: bool,
    /// Whether [`EncodedProposal::named_leases`] returns at least one lease.
    pub(crate) names_leases: bool,
    /// Whether the command can change many more keys than its size suggests: it deletes a range or the keys of leases.
    pub(crate) is_wide: bool,
    pub(crate) deadlines: DeadlineUse,
    /// An upper bound for the size of the keys in the answer, in KiB. `None` if the command must
    /// not be batched with the commands of other callers: its answer can be large, or it is a
    /// compaction or a leader-only command.
    answer_kib: Option<u8>,
}

/// What the puts of a command do with deadlines. If they differ, the latest of these variants counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DeadlineUse {
    None,
    Keeps,
    Moments,
    Durations,
}

impl DeadlineUse {
    fn of_put(deadline: Option<PutDeadline>) -> Self {
        match deadline {
            None => Self::None,
            Some(PutDeadline::Keep) => Self::Keeps,
            Some(PutDeadline::At(_)) => Self::Moments,
            Some(PutDeadline::After(_)) => Self::Durations,
        }
    }

    fn of_txn(txn: &TxnOp) -> Self {
        let uses = txn.operations().map(|op| match &op.0 {
            OpKind::Put(put) => Self::of_put(put.deadline),
            OpKind::Txn(nested) => Self::of_txn(nested),
            OpKind::Get(_) | OpKind::Delete(_) | OpKind::Range(_) => Self::None,
        });
        uses.max().unwrap_or(Self::None)
    }
}

/// The kind of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandKind {
    PlainPut,
    /// Any other transaction that consists of one put.
    Put,
    /// A transaction that consists of one delete.
    Delete,
    Txn,
    Grant,
    Revoke,
    Compact,
    Register,
    /// A change of the policy or of the tokens.
    Auth,
    /// A command that only the leader itself may propose.
    OfLeader,
}

impl Summary {
    fn of_plain_put(deadline: Option<PutDeadline>) -> Self {
        Self {
            kind: CommandKind::PlainPut,
            is_valid: true,
            needs_space: true,
            names_leases: false,
            is_wide: false,
            deadlines: DeadlineUse::of_put(deadline),
            answer_kib: Some(0),
        }
    }

    fn of(command: &Command) -> Self {
        let (kind, is_wide, answer) = match command {
            Command::Txn(txn) => (kind_of_txn(txn), deletes_ranges(txn), answer_bytes(txn)),
            Command::Grant { .. } => (CommandKind::Grant, false, Some(0)),
            Command::Revoke(_) => (CommandKind::Revoke, true, Some(0)),
            Command::Register => (CommandKind::Register, false, Some(0)),
            Command::Compact(_) => (CommandKind::Compact, false, None),
            Command::Policy(_) | Command::Tokens(_) => (CommandKind::Auth, false, None),
            Command::Expire { .. } | Command::ExpireKeys { .. } => {
                (CommandKind::OfLeader, true, None)
            }
            Command::HistoryTick { .. }
            | Command::ClientTick { .. }
            | Command::TokenTick { .. }
            | Command::LeaseTick(_)
            | Command::SpaceAlarm { .. }
            | Command::RaiseLevel { .. } => (CommandKind::OfLeader, false, None),
        };
        let answer = answer.filter(|bytes| *bytes <= ANSWER_BYTES_MAX);
        let mut names_leases = false;
        command.each_named_lease(&mut |_| names_leases = true);
        Self {
            kind,
            is_valid: check_command(command).is_ok(),
            needs_space: command.needs_space(),
            names_leases,
            is_wide,
            deadlines: match command {
                Command::Txn(txn) => DeadlineUse::of_txn(txn),
                _ => DeadlineUse::None,
            },
            answer_kib: answer.map(|bytes| bytes.div_ceil(1024) as u8),
        }
    }
}

impl EncodedProposal {
    /// Encodes a command, with space for an origin. Call [`Self::with_origin`] before the proposal is sent.
    pub(crate) fn of_client(command: Command) -> Self {
        Proposal { origin: Some(PLACEHOLDER), command }.into()
    }

    /// Like [`Self::of_client`], for a transaction that consists of `put`. Returns `None` if it is not a plain put.
    pub(crate) fn of_plain_put(put: &PutOp) -> Option<Self> {
        let PutOp {
            key,
            value,
            lease: None,
            deadline,
            ignore_value: false,
            ignore_lease: false,
            prev: false,
        } = put
        else {
            return None;
        };
        if !is_valid_put(key, value, *deadline) {
            return None;
        }
        let empty_otherwise = size_of::<u32>();
        let fixed = 2 + ORIGIN_BYTES + BEFORE_PUT.len() + empty_otherwise;
        let mut bytes = Vec::with_capacity(fixed + put.size_hint());
        (PROPOSAL_VERSION, Some(PLACEHOLDER)).write(&mut bytes);
        bytes.extend_from_slice(&BEFORE_PUT);
        key.write(&mut bytes);
        value.write(&mut bytes);
        write_lifetime(None, *deadline, &mut bytes);
        bytes.extend_from_slice(&AFTER_PUT);
        Some(Self {
            bytes: bytes.into(),
            summary: Summary::of_plain_put(*deadline),
            caller: None,
            flags: WriteFlags::NONE,
        })
    }

    /// Replaces the origin. The bytes are changed in place, unless a clone still refers to them.
    pub(crate) fn with_origin(self, origin: Option<RequestOrigin>) -> Self {
        let old = 1..command_start(&self.bytes);
        let mut bytes = Vec::from(self.bytes);
        with_scratch(|new| {
            origin.write(new);
            match new.len() == old.len() {
                true => bytes[old].copy_from_slice(new),
                false => drop(bytes.splice(old, new.iter().copied())),
            }
        });
        Self { bytes: bytes.into(), ..self }
    }

    pub(crate) fn with_flags(self, flags: WriteFlags) -> Self {
        Self { flags, ..self }
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(crate) fn origin(&self) -> Option<RequestOrigin> {
        let [_version, 1, rest @ ..] = &self.bytes[..] else { return None };
        let ([client, sequence, lowest], [again]) = rest.get(..ORIGIN_BYTES)?.as_chunks() else {
            return None;
        };
        let [client, sequence, lowest_outstanding] =
            [*client, *sequence, *lowest].map(u64::from_be_bytes);
        Some(RequestOrigin { client, sequence, lowest_outstanding, again: *again != 0 })
    }

    /// The put operation if this is a plain put, otherwise `None`. Its key and value share this proposal's bytes.
    pub(crate) fn plain_put(&self) -> Option<PutOp> {
        let is_plain = self.summary.kind == CommandKind::PlainPut;
        let PutFields { key, value, deadline, .. } = is_plain.then(|| find_put(&self.bytes))??;
        Some(PutOp { deadline, ..PutOp::new(self.bytes.slice(key), self.bytes.slice(value)) })
    }

    /// Decodes the command. This fails only for a command that this process has encoded without checking its limits.
    pub(crate) fn command(&self) -> Result<Command, Malformed> {
        Proposal::from_bytes(self.bytes.clone()).map(|proposal| proposal.command)
    }

    /// The group's new format level if this is a `RaiseLevel` command, otherwise `None`.
    pub(crate) fn raised_level(&self) -> Option<Level> {
        match (self.summary.kind == CommandKind::OfLeader).then(|| self.command())? {
            Ok(Command::RaiseLevel { level }) => Some(level),
            _ => None,
        }
    }

    /// The leases that the command would attach keys to, or would grant with a caller-chosen id.
    pub(crate) fn named_leases(&self) -> Vec<LeaseId> {
        let mut leases = Vec::new();
        if let Some(Ok(command)) = self.summary.names_leases.then(|| self.command()) {
            command.each_named_lease(&mut |lease| leases.push(lease));
        }
        leases
    }

    /// Whether the answer has a known small size, so that it fits into a response with the answers to other callers.
    pub(crate) fn has_small_answer(&self) -> bool {
        self.summary.answer_kib.is_some()
    }

    /// Whether a client may send this proposal in one call with the writes of other callers.
    pub(crate) fn is_small(&self) -> bool {
        self.has_small_answer() && self.bytes.len() <= SMALL_BYTES
    }

    /// The bytes that count towards a batch's size limit: the proposal, plus the maximum size of its answer's keys.
    pub(crate) fn call_bytes(&self) -> usize {
        self.bytes.len() + 1024 * usize::from(self.summary.answer_kib.unwrap_or(0))
    }
}

impl From<Proposal> for EncodedProposal {
    fn from(proposal: Proposal) -> Self {
        let bytes = proposal.to_bytes();
        let summary = match find_valid_put(&bytes) {
            Some(put) => Summary::of_plain_put(put.deadline),
            None => Summary::of(&proposal.command),
        };
        Self { bytes, summary, caller: None, flags: WriteFlags::NONE }
    }
}

impl From<Command> for EncodedProposal {
    fn from(command: Command) -> Self {
        Proposal::from(command).into()
    }
}

/// Without a caller, the encoding is that of a [`Proposal`], and `read` rejects the same malformed input.
impl Layout for EncodedProposal {
    fn write(&self, out: &mut Vec<u8>) {
        if let Some(caller) = self.caller {
            (WITH_CALLER, caller).write(out);
        }
        out.extend_from_slice(&self.bytes);
    }

    fn size_hint(&self) -> usize {
        self.bytes.len() + self.caller.map_or(0, |caller| 1 + caller.size_hint())
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let has_caller = input.peek().first() == Some(&WITH_CALLER);
        let caller = has_caller.then(|| <(u8, Caller)>::read(input)).transpose()?.map(|it| it.1);
        let (length, summary) = match find_valid_put(input.peek()) {
            Some(put) => (put.end, Summary::of_plain_put(put.deadline)),
            None => {
                let mut rest = input.clone();
                let command = Proposal::read(&mut rest)?.command;
                (input.remaining() - rest.remaining(), Summary::of(&command))
            }
        };
        Ok(Self { bytes: input.take(length)?, summary, caller, flags: WriteFlags::NONE })
    }
}

impl PartialEq for EncodedProposal {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.caller == other.caller
    }
}

impl std::fmt::Debug for EncodedProposal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.command() {
            Ok(command) => Proposal { origin: self.origin(), command }.fmt(f),
            Err(Malformed) => write!(f, "{} bytes", self.bytes.len()),
        }
    }
}

/// The position of the command in an encoded proposal, after the version and the origin.
fn command_start(bytes: &[u8]) -> usize {
    if bytes.get(1) == Some(&1) { 2 + ORIGIN_BYTES } else { 2 }
}

/// The parts of an encoded plain put.
struct PutFields {
    key: Range<usize>,
    value: Range<usize>,
    deadline: Option<PutDeadline>,
    /// The length of the proposal.
    end: usize,
}

/// Finds the parts of the put, if `bytes` begins with a proposal that has the form of a plain put.
fn find_put(bytes: &[u8]) -> Option<PutFields> {
    let start = command_start(bytes);
    // The byte before the command must be 0 or 1: it is the origin's flag `again`, or the 0 that means "no origin".
    let has_head = bytes.first() == Some(&PROPOSAL_VERSION) && *bytes.get(start - 1)? <= 1;
    if !has_head || *bytes.get(start..)?.first_chunk()? != BEFORE_PUT {
        return None;
    }
    let field_at = |at: usize| {
        let length = u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?);
        Some(at + 4..(at + 4).checked_add(length as usize)?)
    };
    let key = field_at(start + BEFORE_PUT.len())?;
    let value = field_at(key.end)?;
    let (deadline, length) = peek_deadline(bytes.get(value.end..)?)?;
    let rest = value.end + length;
    let end = rest + AFTER_PUT.len();
    (bytes.get(rest..end)? == AFTER_PUT).then_some(PutFields { key, value, deadline, end })
}

/// Like `find_put`, for bytes that have not been checked.
fn find_valid_put(bytes: &[u8]) -> Option<PutFields> {
    let put = find_put(bytes)?;
    is_valid_put(&bytes[put.key.clone()], &bytes[put.value.clone()], put.deadline).then_some(put)
}

/// Whether such a put is valid, and within the size limits of every version of quorate (every format level).
fn is_valid_put(key: &[u8], value: &[u8], deadline: Option<PutDeadline>) -> bool {
    value.len() <= limits::VALUE_BYTES_MAX
        && check_key(key).is_ok()
        && deadline.is_none_or(|deadline| check_deadline(deadline).is_ok())
}

fn kind_of_txn(txn: &TxnOp) -> CommandKind {
    match (&txn.when[..], &txn.then[..], &txn.otherwise[..]) {
        ([], [only], []) if matches!(only.0, OpKind::Put(_)) => CommandKind::Put,
        ([], [only], []) if matches!(only.0, OpKind::Delete(_)) => CommandKind::Delete,
        _ => CommandKind::Txn,
    }
}

fn deletes_ranges(txn: &TxnOp) -> bool {
    txn.operations().any(|op| match &op.0 {
        OpKind::Delete(delete) => delete.range.as_key().is_none(),
        OpKind::Txn(nested) => deletes_ranges(nested),
        OpKind::Put(_) | OpKind::Get(_) | OpKind::Range(_) => false,
    })
}

/// An upper bound for the size of the keys in the answer. `None` if the answer can have values, or any number of keys.
fn answer_bytes(txn: &TxnOp) -> Option<usize> {
    /// The maximum size of one entry in a keys-only answer: the longest key plus its revisions.
    const ENTRY_BYTES: usize = limits::KEY_BYTES_MAX + 64;
    txn.operations().try_fold(0, |sum: usize, op| {
        sum.checked_add(match &op.0 {
            OpKind::Put(put) => (!put.prev).then_some(0)?,
            OpKind::Delete(delete) => (!delete.prev).then_some(0)?,
            OpKind::Range(range) if range.shows == Shows::Count => 0,
            OpKind::Range(range) if range.keys_only && range.limit > 0 => {
                ENTRY_BYTES.checked_mul(range.limit as usize)?
            }
            OpKind::Get(_) | OpKind::Range(_) => return None,
            OpKind::Txn(nested) => answer_bytes(nested)?,
        })
    })
}

#[cfg(test)]
mod tests;
