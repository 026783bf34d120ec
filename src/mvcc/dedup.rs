//! Applies each request at most once, although clients can send it again.
//!
//! A client registers, gets an id, and numbers its writes. With each write it also sends its *lowest outstanding
//! number*: the number of its oldest write that still waits for an answer. The state machine keeps the answers from
//! this number on and forgets the older answers.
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
//! Invariants
//! - A write and its kept answer are recorded atomically: in memory, on disk, in snapshots and in the state's hash.
//! - No client id is assigned twice. The state machine *forgets* (unregisters) a client only if it has not written for
//!   [`limits::CLIENT_IDLE`], and then rejects its writes. This time is counted in `ClientTick` commands, which the
//!   leader proposes at intervals.
//! - The size of the kept answers is limited, for each client and in total. For an answer that is too large only its
//!   revision is kept.

use super::hash;
use super::head::Head;
use super::records::{COUNT_MAX, HASHED_ANSWER, HASHED_CLIENT, Table, TableRow};
use crate::api::{Applied, CLIENT_TICKS, RequestOrigin};
use crate::codec::layout::{Layout, layout};
use crate::error::{Fault, Reason};
use crate::fault::{Bug, bug};
use crate::types::limits;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The answer to a command. All members compute the same one.
pub(crate) type Outcome = Result<Applied, Reason>;

/// The largest answer that is kept.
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
    /// The time of the client's last write, as the number of `ClientTick` commands until then ([`Head::client_ticks`]).
    pub(super) active_tick: u64,
    pub(super) answers: Vec<(u64, Bytes)>,
}
layout!(struct ClientRow { lowest_outstanding, active_tick, answers });

impl TableRow for ClientRow {
    const TABLE: Table = Table::Dedup;
}

impl ClientRow {
    /// Whether the row is plausible: its answers are sorted and not below `lowest_outstanding`, and all numbers are
    /// within their limits.
    pub(super) fn is_possible(&self) -> bool {
        let Self { lowest_outstanding, active_tick, answers } = self;
        let is_order = answers.is_sorted_by(|(one, _), (next, _)| one < next);
        let are_above = answers.first().is_none_or(|(first, _)| first >= lowest_outstanding);
        let last = answers.last().map_or(*lowest_outstanding, |(last, _)| *last);
        let can_count =
            [*lowest_outstanding, *active_tick, last].into_iter().all(|number| number <= COUNT_MAX);
        is_order && are_above && can_count && answers.len() <= limits::OUTSTANDING_MAX
    }

    /// The approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.answers.iter().map(|(_, answer)| cost(answer)).sum::<usize>() + ANSWER_BYTES
    }

    /// What the client and its answers add to the hash of the state.
    pub(super) fn hash(&self, client: u64) -> u128 {
        let answers = self.answers.iter().map(|(number, it)| answer_hash(client, *number, it));
        let own = client_hash(client, self.lowest_outstanding, self.active_tick);
        answers.fold(own, u128::wrapping_add)
    }
}

fn cost(answer: &[u8]) -> usize {
    ANSWER_BYTES + answer.len()
}

/// What a client adds to the hash of the state, not counting its kept answers.
fn client_hash(id: u64, lowest_outstanding: u64, active_tick: u64) -> u128 {
    let mut bytes = vec![HASHED_CLIENT];
    id.write(&mut bytes);
    lowest_outstanding.write(&mut bytes);
    active_tick.write(&mut bytes);
    hash::digest(&bytes)
}

/// What a kept answer adds to the hash of the state.
fn answer_hash(client: u64, number: u64, answer: &[u8]) -> u128 {
    let mut bytes = Vec::with_capacity(1 + 8 + 8 + answer.len());
    HASHED_ANSWER.write(&mut bytes);
    client.write(&mut bytes);
    number.write(&mut bytes);
    bytes.extend_from_slice(answer);
    hash::digest(&bytes)
}

/// A registered client, in memory.
#[derive(Debug)]
struct Client {
    lowest_outstanding: u64,
    active_tick: u64,
    answers: BTreeMap<u64, Bytes>,
    bytes: usize,
}

impl Client {
    fn of(row: &ClientRow) -> Self {
        // A copy, because a slice would keep the whole row in memory.
        let copied = |(number, answer): &(u64, Bytes)| (*number, Bytes::copy_from_slice(answer));
        let answers: BTreeMap<_, _> = row.answers.iter().map(copied).collect();
        let bytes = answers.values().map(|it| cost(it)).sum();
        Self {
            lowest_outstanding: row.lowest_outstanding,
            active_tick: row.active_tick,
            answers,
            bytes,
        }
    }

    fn row(&self) -> ClientRow {
        let answers = self.answers.iter().map(|(number, it)| (*number, it.clone())).collect();
        ClientRow {
            lowest_outstanding: self.lowest_outstanding,
            active_tick: self.active_tick,
            answers,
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
            let client = Client::of(&row);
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
    pub(super) fn register(&mut self, head: &mut Head) -> Result<u64, Reason> {
        if self.all.len() >= limits::CLIENTS_MAX {
            return Err(Reason::TooManyClients { limit: limits::CLIENTS_MAX as u64 });
        }
        head.client_chosen += 1;
        head.clients += 1;
        let (id, lowest_outstanding, active_tick) = (head.client_chosen, 1, head.client_ticks);
        head.add(client_hash(id, lowest_outstanding, active_tick));
        self.all.insert(
            id,
            Client { lowest_outstanding, active_tick, answers: BTreeMap::new(), bytes: 0 },
        );
        self.changed.insert(id);
        Ok(id)
    }

    /// Returns the kept answer if the request is a retry, or a rejection if the request is not acceptable. `None` means
    /// that the request is new and the caller must apply it.
    pub(super) fn known_answer(
        &mut self,
        head: &mut Head,
        origin: &RequestOrigin,
    ) -> Result<Option<Outcome>, Fault> {
        let refused = |reason: Reason| Ok(Some(Err(reason)));
        let RequestOrigin { client: id, sequence, lowest_outstanding, .. } = *origin;
        let Some(client) = self.all.get_mut(&id) else { return refused(Reason::ClientForgotten) };
        if !origin.is_possible() {
            return refused(Reason::Malformed { what: "number of a write".to_owned() });
        }
        if sequence < client.lowest_outstanding && !bug(Bug::DuplicateCarriedOut) {
            return refused(Reason::AlreadyAnswered);
        }
        let lowest = client.lowest_outstanding.max(lowest_outstanding);
        if lowest > client.lowest_outstanding || client.active_tick != head.client_ticks {
            head.subtract(client_hash(id, client.lowest_outstanding, client.active_tick));
            (client.lowest_outstanding, client.active_tick) = (lowest, head.client_ticks);
            head.add(client_hash(id, client.lowest_outstanding, client.active_tick));
            self.changed.insert(id);
        }
        while let Some(first) = client.answers.first_entry().filter(|it| *it.key() < lowest) {
            let (number, answer) = first.remove_entry();
            head.subtract(answer_hash(id, number, &answer));
            client.bytes -= cost(&answer);
            self.bytes -= cost(&answer);
        }
        if let Some(answer) =
            client.answers.get(&sequence).filter(|_| !bug(Bug::DuplicateCarriedOut))
        {
            let kept = Outcome::from_bytes(answer.clone());
            // The answer was encoded by `bytes_of`, so it can be decoded unless its row was damaged.
            return Ok(Some(kept.map_err(|_| Table::Dedup.corrupt(&id.to_be_bytes()))?));
        }
        // Limit how far the number of a write can be ahead of the lowest outstanding number. This also bounds the count
        // of kept answers. A direct limit on that count could block the client forever: the answers to later writes
        // could reach the limit, so that the client's oldest write is rejected, and those answers are dropped only
        // after the oldest write is answered.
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

    /// Keeps the answer to a request.
    pub(super) fn keep(&mut self, head: &mut Head, origin: &RequestOrigin, outcome: &Outcome) {
        let RequestOrigin { client: id, sequence, .. } = *origin;
        let Some(client) = self.all.get_mut(&id) else { return };
        let mut answer = bytes_of(outcome);
        // Small answers are exempt from the size limits, so they are kept even if large answers have used up the space.
        let is_small = answer.len() <= SMALL_BYTES;
        let fits = client.bytes + cost(&answer) <= CLIENT_BYTES_MAX
            && self.bytes + cost(&answer) <= ALL_BYTES_MAX / 2;
        if let Ok(applied) = outcome
            && (answer.len() > ANSWER_BYTES_MAX || !is_small && !fits)
        {
            let revision = applied.revision();
            answer = bytes_of(&Outcome::Err(Reason::AnswerNotKept { revision }));
        }
        head.add(answer_hash(id, sequence, &answer));
        client.bytes += cost(&answer);
        self.bytes += cost(&answer);
        if let Some(before) = client.answers.insert(sequence, answer) {
            // The write already had an answer, so it was applied twice. This happens only with a bug that a simulation
            // test injects on purpose.
            head.subtract(answer_hash(id, sequence, &before));
            client.bytes -= cost(&before);
            self.bytes -= cost(&before);
        }
        self.changed.insert(id);
    }

    /// Applies a `ClientTick` command: forgets the clients that have not written for [`CLIENT_TICKS`] ticks.
    pub(super) fn tick(&mut self, head: &mut Head) {
        head.client_ticks += 1;
        let is_idle = |client: &Client| client.active_tick + CLIENT_TICKS < head.client_ticks;
        let idle: Vec<u64> =
            self.all.iter().filter(|(_, client)| is_idle(client)).map(|(id, _)| *id).collect();
        for id in idle {
            let Some(client) = self.all.remove(&id) else { continue };
            self.bytes -= client.bytes;
            head.clients -= 1;
            head.subtract(client.row().hash(id));
            self.changed.insert(id);
        }
    }

    /// The clients that have changed since the last call, in ascending order of ids.
    pub(super) fn take_changed(&mut self) -> ChangedClients {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.map(|id| (id, self.all.get(&id).map(Client::row))).collect()
    }
}

/// Encodes an answer to keep it. A rejection is encoded without its message text, which can differ between versions of
/// quorate: all members must store and hash the same bytes.
fn bytes_of(outcome: &Outcome) -> Bytes {
    match outcome {
        Ok(_) => outcome.to_bytes(),
        Err(reason) => {
            let mut bytes = Vec::new();
            false.write(&mut bytes);
            reason.write_number(&mut bytes);
            bytes.into()
        }
    }
}
