//! Format levels. A level is a number that says which formats of log entries, table rows and messages a group may use.
//!
//! Each version of quorate that adds a format adds a level. A group uses the level that all its members support, so
//! that they can be upgraded one at a time:
//!
//! ```text
//! member 1   5─6  ─┐
//! member 2   5─6  ─┼─▶ the group is at level 5, because member 3 supports no other
//! member 3   5    ─┘       │ member 3 is started with a newer version
//!                          ▼
//!                  the leader writes `RaiseLevel { 6 }` into the log. From this entry on, the group is at level 6
//! ```
//!
//! The two sides of a connection exchange their supported levels in the preamble, the first message of the handshake. A
//! member refuses the connection if the other side is a member that does not support the group's level.
//!
//! A connection has at least [`Level::CONNECTION_MIN`]. A state can have any level, because each log
//! begins at level 1, and snapshots, backups and anchors keep the level at which they were written.
//! The leader raises a state to [`Level::SERVED_MIN`] before the first write.
//!
//! | level | first version | adds to the log and the state |
//! |---|---|---|
//! | 1 | 0.1.0 | |
//! | 2 | 0.1.1 | `RaiseLevel`, the level in the head of the state, values above 1 MiB |
//! | 3 | 0.1.2 | comparisons of counts, `LeaseTick` with the clock and the deadlines of leases, and all of `api::auth`: the policy, tokens, callers, and the owners of leases and client ids |
//! | 4 | 0.1.3 | `PolicyChange::Protect`, nested transactions with 128 items in each list |
//! | 5 | 0.1.4 | only messages |
//! | 6 | 0.2.0 | only messages, the changes that an anchor keeps beside its saved state, and its encryption |
//! | 7 | 0.3.0 | entries that say that their write need not be saved, the deadlines of keys, and `ExpireKeys` |
//!
//! Invariants
//! - The level of a group never decreases. A member refuses to open a data directory whose level it does not support.
//! - Only a log entry changes the level of a state. Members stop at different indexes, so a
//!   conversion at the start would make them apply the same entry in different ways.
//! - A format of a new level appears in the log only after the `RaiseLevel` entry for that level.
//!   It is sent over a connection only if both sides have agreed on that level in the handshake.

use crate::codec::layout::{Input, Layout, Malformed};
use crate::tuning::{Tuning, tuning};
use crate::types::limits;
use std::fmt;

/// A format level: a version number for the formats of log entries, table rows and messages that a group may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Level(u16);

impl Level {
    /// The lowest level that this version accepts on a connection: that of 0.2.0. A connection has
    /// the highest level that both sides support, so 0.2.0 connects even if its group is at level 5.
    pub(crate) const CONNECTION_MIN: Self = Self(Tuning::SHIPPED.connection_level_min);
    /// The lowest level of a state that takes writes. The leader raises a lower state without
    /// asking the members. This is below `CONNECTION_MIN` so that a member which holds level 5, or a
    /// tool which edits an anchor of 0.1.5, leaves the data readable for that version.
    pub(crate) const SERVED_MIN: Self = Self(5);
    /// The newest level that this version supports.
    pub(crate) const NEWEST: Self = Self(7);
    /// The first level at which each leader answers a write only when the anchor has it.
    pub(crate) const SAVED_WRITES: Self = Self(6);
    /// The first level at which each replica can open an encrypted anchor.
    pub(crate) const SEALED_ANCHOR: Self = Self(6);
    /// The first level at which each member shows a change only when the anchor has it.
    pub(crate) const SAVED_READS: Self = Self(7);
    /// The first level at which `latest` may lag behind the history, and compacted changes may lack their values.
    pub(crate) const DEFERRED_WRITES: Self = Self(7);

    pub(crate) const fn new(number: u16) -> Self {
        Self(number)
    }

    pub(crate) const fn get(self) -> u16 {
        self.0
    }
}

/// What replay depends on. Stored logs are applied again by each later version, and have to give
/// the same state, so none of this may change.
impl Level {
    /// The level of the empty state, from which each log begins. Founding records store its hash.
    pub(crate) const FIRST: Self = Self(1);
    /// The first level that applies commands about users and roles.
    pub(crate) const AUTH: Self = Self(3);
    /// The first level that counts the grants of leases, and applies `LeaseTick`.
    pub(crate) const LEASE_TICKS: Self = Self(3);

    /// The first level at which keys can have deadlines.
    pub(crate) const DEADLINES: Self = Self(7);

    /// The size of the largest value, in bytes, that the budget of a transaction assumes.
    pub(crate) const fn value_bytes_max(self) -> usize {
        if self.0 > Self::FIRST.0 { limits::REQUEST_BYTES_MAX } else { limits::VALUE_BYTES_MAX }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Layout for Level {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        u16::read(input).map(Self)
    }
}

/// Appends the level as the last field of a row. Writes nothing for level 1, whose rows and hashes
/// lack the field.
pub(crate) fn write_last_level(level: Level, out: &mut Vec<u8>) {
    if level != Level::FIRST {
        level.write(out);
    }
}

/// Reads the optional last field that [`write_last_level`] writes. Returns level 1 if the field is absent.
pub(crate) fn read_last_level(input: &mut Input) -> Result<Level, Malformed> {
    if input.remaining() == 0 {
        return Ok(Level::FIRST);
    }
    Level::read(input)
        .and_then(|level| if level > Level::FIRST { Ok(level) } else { Err(Malformed) })
}

/// The levels that one side of a connection accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Levels {
    pub(crate) lowest: Level,
    pub(crate) highest: Level,
}

impl Levels {
    /// All levels that this version accepts on a connection.
    pub(crate) fn all() -> Self {
        Self { lowest: Level(tuning().connection_level_min), highest: Level::NEWEST }
    }

    /// Accepts `level` and no other level.
    pub(crate) const fn only(level: Level) -> Self {
        Self { lowest: level, highest: level }
    }

    /// The highest level that both sides accept.
    pub(crate) fn common(self, other: Self) -> Option<Level> {
        let highest = self.highest.min(other.highest);
        (highest >= self.lowest && highest >= other.lowest).then_some(highest)
    }

    /// Returns the level in `self` that is nearest to the range `other`. If two sides have no level in common, the
    /// refusing side reports this level, so that the other side can tell which of them is too old.
    pub(crate) fn nearest_to(self, other: Self) -> Level {
        if other.highest < self.lowest { self.lowest } else { self.highest.min(other.highest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(lowest: u16, highest: u16) -> Levels {
        Levels { lowest: Level(lowest), highest: Level(highest) }
    }

    #[test]
    fn two_sides_use_the_highest_level_that_both_accept() {
        for (one, other, common) in [
            (levels(1, 1), levels(1, 1), Some(1)),
            (levels(1, 2), levels(1, 1), Some(1)),
            (levels(1, 3), levels(2, 4), Some(3)),
            (levels(2, 2), levels(1, 1), None),
            (levels(3, 4), levels(1, 2), None),
        ] {
            assert_eq!(one.common(other), common.map(Level), "{one:?} {other:?}");
            assert_eq!(other.common(one), common.map(Level), "{other:?} {one:?}");
        }
    }

    #[test]
    fn without_a_common_level_a_side_reports_its_level_nearest_to_the_other_side() {
        assert_eq!(levels(2, 3).nearest_to(levels(1, 1)), Level(2), "the other side is too old");
        assert_eq!(levels(1, 1).nearest_to(levels(2, 3)), Level(1), "this side is too old");
    }
}
