//! Ensures that each request is applied at most once, even if its client retries it.
//!
//! A client registers, gets an id, and numbers its writes. With each write it also sends its *lowest outstanding
//! number*: the number of its oldest write that still waits for an answer. The state machine keeps the answers to the
//! writes with this or a higher number, and drops the older answers.
//!
//! ```text
//! client 7    lowest outstanding: 41       a write arrives: ┌─ its number is below 41: rejected
//!             │ 41: revision 900  ◀─────────────────────────┼─ it has a kept answer: that answer, and no change
//!             ▼ 43: lease not found                         └─ otherwise: applied, and its answer is kept
//!    … 39 40 [41 42 43] 44 …
//! ```
//!
//! The thread that applies entries holds all kept answers in memory. A flush writes to disk the clients that have
//! changed since the previous flush.
//!
//! Rejected designs
//! - Random ids that clients choose. Once the group had forgotten a client, it could not tell a
//!   late duplicate of its first write from the first write of a new client.
//! - A lease for each client. All clients would renew all the time, so that the group could forget
//!   a few.
//! - Retries by the member. A member repeats only what was certainly not written to a log, while
//!   the client can also ask another member.
//!
//! Invariants
//! - A write and its kept answer are recorded atomically: in memory, on disk, in snapshots and in the state's hash.
//! - No client id is assigned twice. The state machine *forgets* (unregisters) a client only if it has not written for
//!   [`limits::CLIENT_IDLE`], and then rejects its writes. This time is counted in `ClientTick` commands, which the
//!   leader proposes at intervals.
//! - While authentication is on, only the owner of a client id and the members can use it. Ids count from 1, so another
//!   user could otherwise read the client's kept answers, and block its writes.
//! - The size of the kept answers is limited, for each client and in total. If an answer is too large, only its
//!   revision is kept.

use super::hash;
use super::head::Head;
use super::records::{
    COUNT_MAX, HASHED_ANSWER, HASHED_CLIENT, Table, TableRow, read_owner, version_with, write_owner,
};
use crate::api::{Applied, CLIENT_TICKS, RequestOrigin};
use crate::codec::buffers::with_scratch;
use crate::codec::layout::{Input, Layout, Malformed};
use crate::error::{Fault, MissingRight, Reason};
use crate::fault::{Mutant, mutant};
use crate::types::limits;
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The answer to a command. All members compute the same one.
pub(crate) type Outcome = Result<Applied, Reason>;

/// The size limit of a kept answer, in bytes. If an answer is larger, only its revision is kept.
const ANSWER_BYTES_MAX: usize = 16 << 10;
/// Answers up to this size are always kept in full. Most answers contain little more than a revision.
const SMALL_BYTES: usize = 128;
/// The maximum total size of the kept answers of one client, which have to fit into one row. Answers of at most
/// `SMALL_BYTES` are kept even above this limit.
const CLIENT_BYTES_MAX: usize = 1 << 20;
/// The approximate maximum size of all kept answers. Above it, a new write is accepted only if its client has no kept
/// answer, or if the write has the client's lowest outstanding number.
const ALL_BYTES_MAX: usize = 64 << 20;

/// The approximate memory that a kept answer takes in addition to its encoded bytes.
const ANSWER_BYTES: usize = 64;

/// A registered client with its kept answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClientRow {
    pub(super) lowest_outstanding: u64,
    /// The value of [`Head::client_ticks`], the count of `ClientTick` commands, at the client's last write.
    pub(super) active_tick: u64,
    pub(super) answers: Vec<(u64, Bytes)>,
    /// The id of the user that has registered the client. 1 stands for a member, 2 for an anonymous caller, and 0 for
    /// no owner, because authentication was off.
    pub(super) owner: u64,
}

impl Layout for ClientRow {
    fn write(&self, out: &mut Vec<u8>) {
        (self.lowest_outstanding, self.active_tick).write(out);
        self.answers.write(out);
        write_owner(self.owner, out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let ((lowest_outstanding, active_tick), answers) = Layout::read(input)?;
        Ok(Self { lowest_outstanding, active_tick, answers, owner: read_owner(input)? })
    }
}

impl TableRow for ClientRow {
    const TABLE: Table = Table::Dedup;

    fn version(&self) -> u8 {
        version_with(self.owner)
    }
}

impl ClientRow {
    /// Whether the row is plausible: its answers are sorted and not below `lowest_outstanding`, and all numbers are
    /// within their limits.
    pub(super) fn is_possible(&self) -> bool {
        let Self { lowest_outstanding, active_tick, answers, .. } = self;
        let is_order = answers.is_sorted_by(|(one, _), (next, _)| one < next);
        let are_above = answers.first().is_none_or(|(first, _)| first >= lowest_outstanding);
        let last = answers.last().map_or(*lowest_outstanding, |(last, _)| *last);
        let can_count =
            [*lowest_outstanding, *active_tick, last].into_iter().all(|number| number <= COUNT_MAX);
        is_order && are_above && can_count && answers.len() <= limits::OUTSTANDING_MAX
    }

    /// The amount that this client and its kept answers contribute to the state's hash, which is a sum over all rows.
    pub(super) fn hash(&self, client: u64) -> u128 {
        let answers = self.answers.iter().map(|(number, it)| answer_hash(client, *number, it));
        let own = client_hash(client, self.lowest_outstanding, self.active_tick, self.owner);
        answers.fold(own, u128::wrapping_add)
    }
}

fn cost(answer: &[u8]) -> usize {
    ANSWER_BYTES + answer.len()
}

/// What a client adds to the hash of the state, not counting its kept answers.
fn client_hash(id: u64, lowest_outstanding: u64, active_tick: u64, owner: u64) -> u128 {
    let numbers = [id, lowest_outstanding, active_tick];
    hash::of_row(HASHED_CLIENT, |bytes| {
        numbers.iter().for_each(|number| number.write(bytes));
        write_owner(owner, bytes);
    })
}

/// What a kept answer adds to the hash of the state.
fn answer_hash(client: u64, number: u64, answer: &[u8]) -> u128 {
    hash::of_row(HASHED_ANSWER, |bytes| {
        (client, number).write(bytes);
        bytes.extend_from_slice(answer);
    })
}

/// A registered client, in memory.
#[derive(Debug, Default)]
struct Client {
    lowest_outstanding: u64,
    active_tick: u64,
    owner: u64,
    /// The hash of the fields above, as last added to the state's hash. [`Clients::settle`] brings it up to date.
    hash: u128,
    /// Sorted by number.
    answers: VecDeque<KeptAnswer>,
    bytes: usize,
}

#[derive(Debug)]
struct KeptAnswer {
    number: u64,
    hash: u128,
    bytes: AnswerBytes,
}

/// An encoded answer. The answer to a put, a delete or a lease command fits inline and needs no allocation.
type AnswerBytes = SmallVec<u8, 32>;

impl KeptAnswer {
    fn new(client: u64, number: u64, bytes: AnswerBytes) -> Self {
        Self { number, hash: answer_hash(client, number, &bytes), bytes }
    }
}

impl Client {
    fn of(
        id: u64,
        ClientRow { lowest_outstanding, active_tick, answers, owner }: ClientRow,
    ) -> Self {
        Self {
            lowest_outstanding,
            active_tick,
            owner,
            hash: client_hash(id, lowest_outstanding, active_tick, owner),
            answers: answers
                .iter()
                .map(|(number, it)| KeptAnswer::new(id, *number, it[..].into()))
                .collect(),
            bytes: answers.iter().map(|(_, it)| cost(it)).sum(),
        }
    }

    fn row(&mut self) -> ClientRow {
        // Release the unused capacity that remains after a burst of writes.
        self.answers.shrink_to(2 * self.answers.len());
        let Self { lowest_outstanding, active_tick, owner, .. } = *self;
        let answers = self.answers.iter().map(|it| (it.number, Bytes::copy_from_slice(&it.bytes)));
        ClientRow { lowest_outstanding, active_tick, answers: answers.collect(), owner }
    }

    /// The index in `answers` of the answer to write `number`, or else the index at which to insert that answer.
    fn find(&self, number: u64) -> Result<usize, usize> {
        match self.answers.back() {
            Some(last) if last.number < number => Err(self.answers.len()),
            _ => self.answers.binary_search_by_key(&number, |answer| answer.number),
        }
    }
}

/// The rows of changed clients. `None` stands for a client that was forgotten.
pub(super) type ChangedClients = Vec<(u64, Option<ClientRow>)>;

/// All registered clients.
#[derive(Debug, Default)]
pub(super) struct Clients {
    all: BTreeMap<u64, Client>,
    bytes: usize,
    /// The clients that have changed since the last call of `settle`, so that the state's hash is outdated for them.
    unsettled: Vec<u64>,
    /// The clients that the next flush has to write.
    changed: BTreeSet<u64>,
}

impl Clients {
    /// Reads the clients from the tables. Fails if their count differs from `head.clients`.
    pub(super) fn read(
        rows: impl Iterator<Item = Result<(u64, ClientRow), Fault>>,
        head: &Head,
    ) -> Result<Self, Fault> {
        let mut clients = Self::default();
        for row in rows {
            let (id, row) = row?;
            let client = Client::of(id, row);
            clients.bytes += client.bytes;
            clients.all.insert(id, client);
        }
        if clients.all.len() as u64 == head.clients {
            Ok(clients)
        } else {
            Err(Fault::damaged("table dedup: the number of clients does not match the head"))
        }
    }

    /// Registers a client and returns its id.
    pub(super) fn register(&mut self, head: &mut Head, owner: u64) -> Result<u64, Reason> {
        if self.all.len() >= limits::CLIENTS_MAX {
            return Err(Reason::TooManyClients { limit: limits::CLIENTS_MAX as u64 });
        }
        head.client_chosen += 1;
        head.clients += 1;
        let (id, active_tick) = (head.client_chosen, head.client_ticks);
        self.all
            .insert(id, Client { lowest_outstanding: 1, active_tick, owner, ..Client::default() });
        self.unsettled.push(id);
        Ok(id)
    }

    /// Returns the kept answer if the request is a retry, or a rejection if the request is not acceptable. `None` means
    /// that the request is new and the caller must apply it. If `owner` is given, the client id must belong to it.
    pub(super) fn known_answer(
        &mut self,
        head: &mut Head,
        origin: &RequestOrigin,
        owner: Option<u64>,
    ) -> Result<Option<Outcome>, Fault> {
        let refused = |reason: Reason| Ok(Some(Err(reason)));
        let RequestOrigin { client: id, sequence, lowest_outstanding, .. } = *origin;
        // A client whose id is older than authentication gets the same answer, and registers again.
        let client = self.all.get_mut(&id).filter(|it| owner.is_none_or(|owner| owner == it.owner));
        let Some(client) = client else { return refused(Reason::ClientForgotten) };
        if !origin.is_possible() {
            return refused(Reason::Malformed { what: "number of a write".to_owned() });
        }
        let mut is_answered = sequence < client.lowest_outstanding;
        if mutant(Mutant::DuplicateApplied) {
            is_answered = false;
        }
        if is_answered {
            return refused(Reason::AlreadyAnswered);
        }
        let lowest = client.lowest_outstanding.max(lowest_outstanding);
        (client.lowest_outstanding, client.active_tick) = (lowest, head.client_ticks);
        if self.unsettled.last() != Some(&id) {
            self.unsettled.push(id);
        }
        while let Some(answer) = client.answers.front().filter(|it| it.number < lowest) {
            head.subtract(answer.hash);
            client.bytes -= cost(&answer.bytes);
            self.bytes -= cost(&answer.bytes);
            client.answers.pop_front();
        }
        let mut kept_at = client.find(sequence).ok();
        if mutant(Mutant::DuplicateApplied) {
            kept_at = None;
        }
        if let Some(at) = kept_at {
            let kept = Outcome::from_bytes(Bytes::copy_from_slice(&client.answers[at].bytes));
            // The answer was encoded by `keep`, so it can be decoded unless its row was damaged.
            return Ok(Some(kept.map_err(|_| Table::Dedup.corrupt(&id.to_be_bytes()))?));
        }
        // Limit how far a write's number may be above the lowest outstanding number. This also bounds the count of kept
        // answers. Limiting the count directly could deadlock the client: if later writes used up the limit, the oldest
        // write would be rejected, and their answers cannot be dropped until that write is answered.
        let is_far =
            sequence.saturating_sub(client.lowest_outstanding) >= limits::OUTSTANDING_MAX as u64;
        let is_full = self.bytes > ALL_BYTES_MAX
            && !client.answers.is_empty()
            && sequence != client.lowest_outstanding;
        if is_far || is_full {
            return refused(Reason::TooManyOutstanding { limit: limits::OUTSTANDING_MAX as u64 });
        }
        Ok(None)
    }

    /// Keeps the answer to a request for which `known_answer` has returned `None`.
    pub(super) fn keep(&mut self, head: &mut Head, origin: &RequestOrigin, outcome: &Outcome) {
        let RequestOrigin { client: id, sequence, .. } = *origin;
        let Some(client) = self.all.get_mut(&id) else { return };
        // A kept answer for this write can exist only if a simulation test has injected `Mutant::DuplicateApplied`.
        let Err(at) = client.find(sequence) else { return };
        let mut answer = kept(origin, outcome);
        // Small answers are exempt from the size limits, so they are kept even if large answers have used up the space.
        let is_small = answer.bytes.len() <= SMALL_BYTES;
        let fits = client.bytes + cost(&answer.bytes) <= CLIENT_BYTES_MAX
            && self.bytes + cost(&answer.bytes) <= ALL_BYTES_MAX / 2;
        if let Ok(applied) = outcome
            && (answer.bytes.len() > ANSWER_BYTES_MAX || !is_small && !fits)
        {
            answer = kept(origin, &Err(Reason::AnswerNotKept { revision: applied.revision() }));
        } else if matches!(outcome, Err(Reason::PermissionDenied { .. })) && !is_small && !fits {
            let short = Reason::PermissionDenied { user: None, needs: MissingRight::NotKept };
            answer = kept(origin, &Err(short));
        }
        head.add(answer.hash);
        client.bytes += cost(&answer.bytes);
        self.bytes += cost(&answer.bytes);
        client.answers.insert(at, answer);
    }

    /// Updates the state's hash for the clients that have changed. Call this before the hash is used. The update is
    /// deferred to this call for speed, because nearly every write changes the row of its client.
    pub(super) fn settle(&mut self, head: &mut Head) {
        for id in self.unsettled.drain(..) {
            let Some(client) = self.all.get_mut(&id) else { continue };
            head.subtract(client.hash);
            client.hash =
                client_hash(id, client.lowest_outstanding, client.active_tick, client.owner);
            head.add(client.hash);
            self.changed.insert(id);
        }
    }

    /// Applies a `ClientTick` command: forgets the clients that have not written for [`CLIENT_TICKS`] ticks.
    pub(super) fn tick(&mut self, head: &mut Head) {
        head.client_ticks += 1;
        self.all.retain(|id, client| {
            let is_idle = client.active_tick + CLIENT_TICKS < head.client_ticks;
            if is_idle {
                self.bytes -= client.bytes;
                head.clients -= 1;
                head.subtract(client.hash);
                client.answers.iter().for_each(|answer| head.subtract(answer.hash));
                self.changed.insert(*id);
            }
            !is_idle
        });
    }

    /// The clients that have changed since the last call, in ascending order of ids.
    pub(super) fn take_changed(&mut self) -> ChangedClients {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|id| (id, self.all.get_mut(&id).map(Client::row))).collect()
    }
}

/// Encodes an answer for storage. A rejection is encoded without its message text, which can differ between versions of
/// quorate: all members must store and hash the same bytes.
fn kept(origin: &RequestOrigin, outcome: &Outcome) -> KeptAnswer {
    let bytes: AnswerBytes = with_scratch(|bytes| {
        outcome.is_ok().write(bytes);
        match outcome {
            Ok(applied) => applied.write(bytes),
            Err(reason) => reason.write_number(bytes),
        }
        SmallVec::from(&bytes[..])
    });
    KeptAnswer::new(origin.client, origin.sequence, bytes)
}
