//! Format levels. A level is a number that says which formats of log entries, table rows and messages a group may use.
//!
//! Each version of quorate that adds a format adds a level. A group uses the level that all its members support, so
//! that they can be upgraded one at a time:
//!
//! ```text
//! member 1   1─2  ─┐
//! member 2   1─2  ─┼─▶ the group is at level 1, because member 3 supports no other
//! member 3   1    ─┘       │ member 3 is started with a newer version
//!                          ▼
//!                  the leader writes `RaiseLevel { 2 }` into the log. From this entry on, the group is at level 2
//! ```
//!
//! The two sides of a connection exchange their supported levels in the preamble, the first message of the handshake. A
//! member refuses the connection if the other side is a member that does not support the group's level.
//!
//! | level | first version | adds |
//! |---|---|---|
//! | 1 | 0.1.0 | |
//! | 2 | 0.1.1 | `RaiseLevel`, the level in the head of the state, the second part of the status, `RenewSessions`, `EndSessions`, `LAST_LEADER`, `MoveLeader`, `Events`, `Backup`, `StaleWatch`, `Introduce`, values above 1 MiB |
//! | 3 | 0.1.2 | `GroupName`, `Locate`, `Autopilot`, `Refound`, `Load`, push frames, comparisons of counts, `LeaseTick` with the clock and the deadlines of leases in the state, the alarms, problems and events of replicas, and all of `api::auth`: the policy, tokens, callers, and the owners of leases and client ids |
//! | 4 | 0.1.3 | `ReplicaDetails` in `Locate` and its answer, addresses in a goodbye frame, `Anchor` with its errors, alarms and problem, `PolicyChange::Protect`, two alarms about authentication, nested transactions with 128 items in each list |
//! | 5 | 0.1.4 | the error `NotSaved`, the usage and location of an anchor, `ReplicaFaults`, the alarms `AnchorNearlyFull`, `NoCopy`, `ReplicaLost` and `StoresDiffer`, the problem `CutOff` |
//!
//! Invariants
//! - The level of a group never decreases. A member refuses to open a data folder whose level it does not support.
//! - Members and clients receive only formats that they support. A format of a new level appears in the log only after
//!   the `RaiseLevel` entry for that level. It is sent over a connection only if both sides have agreed on that level
//!   in the handshake. The exceptions are `Locate`, a client's comparison of a count, and an operator's requests, such
//!   as `Events` or `GroupName`, which an older member refuses as unknown.

use crate::codec::layout::{Input, Layout, Malformed};
use crate::types::limits;
use std::fmt;

/// A format level: a version number for the formats of log entries, table rows and messages that a group may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Level(u16);

impl Level {
    /// The level of a new group, and of every group of version 0.1.0.
    pub(crate) const FIRST: Self = Self(1);
    /// The newest level that this version supports.
    pub(crate) const NEWEST: Self = Self(5);
    /// The first level with users and roles.
    pub(crate) const AUTH: Self = Self(3);
    /// The first level at which a write may compare the number of keys in a range.
    pub(crate) const COUNTS: Self = Self(3);
    /// The first level at which the leader logs the deadlines of long leases.
    pub(crate) const LEASE_TICKS: Self = Self(3);
    /// The first level at which a client accepts pushed steps of its watch stream.
    pub(crate) const PUSHES: Self = Self(3);
    /// The first level at which `Locate` and its answer can end with `ReplicaDetails`.
    #[cfg(feature = "node")]
    pub(crate) const REPLICA_DETAILS: Self = Self(4);
    /// The first level at which a goodbye frame can list the addresses of other members.
    pub(crate) const GOODBYE_ADDRESSES: Self = Self(4);
    /// The first level whose members can have an anchor.
    pub(crate) const ANCHOR: Self = Self(4);
    /// The first level with `PolicyChange::Protect`, and with full-length nested transactions.
    pub(crate) const FOURTH: Self = Self(4);
    /// The first level whose callers know `Reason::NotSaved`, and the usage of an anchor.
    pub(crate) const ANCHOR_USAGE: Self = Self(5);
    /// The first level at which `Locate` and its answer can end with `ReplicaFaults`.
    pub(crate) const REPLICA_FAULTS: Self = Self(5);

    pub(crate) const fn new(number: u16) -> Self {
        Self(number)
    }

    pub(crate) const fn get(self) -> u16 {
        self.0
    }

    /// The size limit of one value, in bytes, in a group at this level.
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

/// Appends the level as the last field of a row or message. Writes nothing for level 1, so that version 0.1.0, which
/// does not know the field, can decode the result.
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
    /// All levels that this version supports.
    pub(crate) const ALL: Self = Self { lowest: Level::FIRST, highest: Level::NEWEST };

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
