//! The head of a state: its counters and settings, in one row. All members have the same head at the same log position.

use super::hash;
use super::records::{
    COUNT_MAX, HASHED_SETTINGS, HEAD_KEY, HEAD_WITH_LEVEL, LogPosition, MetaRow, Table, TableRow,
    VERSION,
};
use crate::api::HISTORY_TICKS;
use crate::api::level::{Level, read_last_level, write_last_level};
use crate::codec::layout::{Input, Layout, Malformed, layout};
use crate::types::Revision;
use std::time::Duration;

/// The counters and settings of the state. All members have the same head at the same log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The last applied log entry.
    pub(super) applied: Option<LogPosition>,
    /// The newest revision.
    pub(super) revision: Revision,
    /// The oldest revision that can be read and watched; 0 before the first compaction.
    pub(super) compact_revision: Revision,
    /// The number of keys.
    pub(super) keys: u64,
    /// The last lease id that the state machine chose for a grant without an id.
    pub(super) lease_chosen: u64,
    /// The last id that the state machine assigned to a client at its registration.
    pub(super) client_chosen: u64,
    /// The number of registered clients.
    pub(super) clients: u64,
    /// The number of `ClientTick` commands so far. A client that does not write for too many ticks is unregistered.
    pub(super) client_ticks: u64,
    /// The revision of the state at each of the most recent `HistoryTick` commands, for compaction by age.
    pub(super) history_ticks: TickRevisions,
    /// Whether the space alarm is raised. While it is, commands that need more disk space are rejected.
    pub(super) is_short_of_room: bool,
    /// The sum of the hashes of all keys, leases, clients and the membership.
    pub(super) rows_hash: u128,
    /// The format level of the group: which log entries, rows and messages its members may use.
    pub(super) level: Level,
    pub(super) lease_time: LeaseTime,
}

/// The clock of the leases, as far as it is logged. All fields are zero below [`Level::LEASE_TICKS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseTime {
    /// The reading in the last `LeaseTick`.
    pub(crate) time: Duration,
    /// The number of `LeaseTick` commands so far.
    pub(crate) ticks: u64,
    /// The number of leases that were granted from that level on.
    pub(crate) grants: u64,
}
layout!(struct LeaseTime { time, ticks, grants });

impl LeaseTime {
    /// Appends the fields unless all are zero, so that older versions can read the head, and compute the same hash.
    fn write_last(&self, out: &mut Vec<u8>) {
        if *self != Self::default() {
            self.write(out);
        }
    }

    fn read_last(input: &mut Input) -> Result<Self, Malformed> {
        match input.remaining() {
            0 => Ok(Self::default()),
            _ => Some(Self::read(input)?).filter(|it| *it != Self::default()).ok_or(Malformed),
        }
    }
}

/// The encoding omits the field `level` while it is `Level::FIRST`, so that quorate 0.1.0 can read the row.
impl Layout for Head {
    fn write(&self, out: &mut Vec<u8>) {
        self.applied.write(out);
        self.revision.write(out);
        self.compact_revision.write(out);
        self.keys.write(out);
        self.lease_chosen.write(out);
        self.client_chosen.write(out);
        self.clients.write(out);
        self.client_ticks.write(out);
        self.history_ticks.write(out);
        self.is_short_of_room.write(out);
        self.rows_hash.write(out);
        write_last_level(self.level, out);
        self.lease_time.write_last(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(Self {
            applied: Layout::read(input)?,
            revision: Layout::read(input)?,
            compact_revision: Layout::read(input)?,
            keys: Layout::read(input)?,
            lease_chosen: Layout::read(input)?,
            client_chosen: Layout::read(input)?,
            clients: Layout::read(input)?,
            client_ticks: Layout::read(input)?,
            history_ticks: Layout::read(input)?,
            is_short_of_room: Layout::read(input)?,
            rows_hash: Layout::read(input)?,
            level: read_last_level(input)?,
            lease_time: LeaseTime::read_last(input)?,
        })
    }
}

/// The revision of the state at each of the most recent `HistoryTick` commands, newest first. The leader proposes these
/// commands at intervals, to compact the history by age. Elements that no command has filled yet are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TickRevisions(pub(super) [u64; HISTORY_TICKS]);

impl TickRevisions {
    /// Records `revision` for a new tick. Returns the revision that was recorded [`HISTORY_TICKS`] ticks ago.
    pub(super) fn advance(&mut self, revision: Revision) -> Revision {
        let oldest = self.0[HISTORY_TICKS - 1];
        self.0.rotate_right(1);
        self.0[0] = revision.get();
        Revision::from(oldest)
    }

    /// Whether every recorded revision equals `revision`.
    pub(super) fn are_all(&self, revision: Revision) -> bool {
        self.0.iter().all(|age| *age == revision.get())
    }

    fn are_possible(&self, revision: Revision) -> bool {
        self.0.is_sorted_by(|later, earlier| later >= earlier) && self.0[0] <= revision.get()
    }
}

impl Layout for TickRevisions {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.iter().for_each(|age| age.write(out));
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let mut history_ticks = Self::default();
        for age in &mut history_ticks.0 {
            *age = u64::read(input)?;
        }
        Ok(history_ticks)
    }
}

impl Head {
    /// The head of a new group.
    pub(super) fn empty() -> Self {
        Self {
            applied: None,
            revision: Revision::FIRST,
            compact_revision: Revision::from(0),
            keys: 0,
            lease_chosen: 0,
            client_chosen: 0,
            clients: 0,
            client_ticks: 0,
            history_ticks: TickRevisions::default(),
            is_short_of_room: false,
            rows_hash: 0,
            level: Level::FIRST,
            lease_time: LeaseTime::default(),
        }
    }

    /// Adds the hash of a new row to `rows_hash`.
    pub(super) fn add(&mut self, hash: u128) {
        self.rows_hash = self.rows_hash.wrapping_add(hash);
    }

    /// Subtracts the hash of a deleted row from `rows_hash`.
    pub(super) fn subtract(&mut self, hash: u128) {
        self.rows_hash = self.rows_hash.wrapping_sub(hash);
    }

    /// Whether all counters are plausible and far from overflow, and this program supports the group's format level.
    pub(super) fn is_possible(&self) -> bool {
        let Self { revision, compact_revision, keys, lease_chosen, .. } = *self;
        let Self { client_chosen, clients, client_ticks, .. } = *self;
        let (term, index) = self.applied.map_or((0, 0), |at| (at.term, at.index));
        let LeaseTime { ticks, grants, .. } = self.lease_time;
        let counted =
            [revision.get(), keys, lease_chosen, client_chosen, client_ticks, term, index];
        let counted = counted.into_iter().chain([ticks, grants]);
        let is_past = compact_revision <= revision && self.history_ticks.are_possible(revision);
        let can_count = counted.into_iter().all(|number| number <= COUNT_MAX);
        is_past && can_count && clients <= client_chosen && self.level <= Level::NEWEST
    }
}

impl TableRow for Head {
    const TABLE: Table = Table::Meta;

    fn version(&self) -> u8 {
        if self.level == Level::FIRST { VERSION } else { HEAD_WITH_LEVEL }
    }
}

impl MetaRow for Head {
    const KEY: &'static [u8] = HEAD_KEY;
}

impl Head {
    /// The hash of the state: the sum of the hashes of all rows, plus a hash of the counters and settings in this head.
    pub(super) fn state_hash(&self) -> u128 {
        self.rows_hash.wrapping_add(hash::of_row(HASHED_SETTINGS, |bytes| {
            self.revision.write(bytes);
            self.compact_revision.write(bytes);
            self.keys.write(bytes);
            self.lease_chosen.write(bytes);
            self.client_chosen.write(bytes);
            self.clients.write(bytes);
            self.client_ticks.write(bytes);
            self.history_ticks.write(bytes);
            self.is_short_of_room.write(bytes);
            write_last_level(self.level, bytes);
            self.lease_time.write_last(bytes);
        }))
    }
}
