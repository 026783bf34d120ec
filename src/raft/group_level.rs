//! The format [level](crate::api::level) of the group, and the levels that the other members support. A level is a
//! number that says which formats of log entries, rows and messages the members may use.
//!
//! A member that connects to another one sends the level of the group and the highest level that it supports. The other
//! member answers with the highest level that both support, or refuses the connection if that is below the level of the
//! group. From the answers the leader learns which level all members support.

use super::identity::Identity;
use crate::api::level::{Level, Levels};
use crate::error::Fault;
use crate::raft::state::State;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use crate::wire::{Endpoint, HOLDS_LEVEL};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// This member's level settings: the levels that it serves, and whether it lets the group's level rise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LevelOption {
    pub(crate) lowest: Level,
    pub(crate) highest: Level,
    /// If true, this member *holds* the level: the leader must not raise it above `lowest` while
    /// this member is in the group.
    pub(crate) is_held: bool,
}

impl Default for LevelOption {
    fn default() -> Self {
        Self { lowest: Level::SERVED_MIN, highest: Level::NEWEST, is_held: false }
    }
}

impl LevelOption {
    /// Fails if this member does not support the level of its data directory. This happens only in a simulation, where
    /// a member can act as an older version. A real older version refuses the directory earlier, because of its format.
    pub(crate) fn check(self, found: Level) -> Result<(), Fault> {
        let highest = self.highest;
        match found > highest {
            true => Err(Fault::format(format!(
                "the data directory has level {found}, and only {highest} is supported"
            ))),
            false => Ok(()),
        }
    }
}

/// The group's current level and the levels that its members support, as far as this member knows them.
#[derive(Clone, Debug)]
pub(crate) struct GroupLevel {
    state: Arc<State>,
    own: LevelOption,
    /// By member id: the level agreed on the connection to that member, and when that member last answered. A failed
    /// call removes the entry.
    members: Arc<Mutex<VecMap<u64, (Level, Instant)>>>,
}

impl GroupLevel {
    pub(crate) fn new(state: Arc<State>, own: LevelOption) -> Self {
        Self { state, own, members: Arc::default() }
    }

    /// The group's level according to the log entries that this member has applied so far.
    pub(crate) fn current(&self) -> Level {
        // `version()` fails only after the state was closed, when the level no longer matters.
        self.state.version().map_or(Level::FIRST, |version| version.level())
    }

    /// The highest level that this member supports.
    pub(crate) fn highest(&self) -> Level {
        self.own.highest
    }

    /// Whether the state has a level that this version serves. Otherwise the leader is about to
    /// raise it.
    pub(crate) fn is_served(&self) -> bool {
        self.current() >= self.own.lowest
    }

    /// The levels that this member accepts on a connection to another member.
    pub(crate) fn accepted(&self) -> Levels {
        Levels { lowest: self.current().max(Levels::all().lowest), highest: self.own.highest }
    }

    /// The identity and the levels that this member sends in the handshake with another member.
    pub(crate) fn endpoint(&self, own: Identity) -> Endpoint {
        let features = if self.own.is_held { HOLDS_LEVEL } else { 0 };
        Endpoint { levels: self.accepted(), features, ..Endpoint::new(own.group, own.node) }
    }

    /// Records the level of the connection to a member. After a failed call, pass `None` to forget the level, because
    /// the member may be restarting with another version.
    pub(crate) fn note(&self, member: u64, level: Option<Level>) {
        let mut members = self.members.lock().ignore_poison();
        match level {
            Some(level) => drop(members.insert(member, (level, Instant::now()))),
            None => drop(members.remove(&member)),
        }
    }

    /// The level to which the group can be raised: the highest that this member and all `others` support. `None` if the
    /// group has that level already, if a member holds the level, or if one of the `others` has not answered in the
    /// last `fresh`. A silent member may have been restarted with another version.
    pub(crate) fn next(&self, others: impl Iterator<Item = u64>, fresh: Duration) -> Option<Level> {
        // Each member that can connect supports the lowest level, so none has to answer for it.
        let lowest = (!self.is_served()).then_some(self.own.lowest);
        self.agreed(others, fresh).or(lowest)
    }

    /// Whether a member is known to keep the group below the highest level of this one.
    pub(crate) fn is_kept_down(&self) -> bool {
        let members = self.members.lock().ignore_poison();
        self.own.is_held || members.values().any(|(level, _)| *level < self.own.highest)
    }

    fn agreed(&self, others: impl Iterator<Item = u64>, fresh: Duration) -> Option<Level> {
        if self.own.is_held {
            return None;
        }
        let members = self.members.lock().ignore_poison();
        let current = self.current().max(self.own.lowest);
        let mut levels = others.map(|member| {
            members.get(&member).filter(|(_, at)| at.elapsed() < fresh).map(|(level, _)| *level)
        });
        let common = levels.try_fold(self.own.highest, |common, level| Some(common.min(level?)))?;
        (common > current).then_some(common)
    }
}
