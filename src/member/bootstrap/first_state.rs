//! The state with which a founder of `solo` or `form` begins.
//!
//! The first founder reads its clock, and names the state at that revision in the founding record.
//! Each founder makes that state from its own one, which is empty or restored.
//!
//! Invariant: a founder renumbers a restored state only after its bootstrap is complete. Until then
//! the others compare that state with theirs, also after a restart.

use crate::error::Fault;
use crate::mvcc::{RestoredOutline, RestoredState};
use crate::raft::identity::{Base, wall_clock};
use std::path::Path;

/// Where the first founder takes the first revision from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FirstRevision {
    #[default]
    Clock,
    Given(u64),
    /// 1, or the revision of the restored state.
    OfState,
}

impl FirstRevision {
    pub(super) fn read(self) -> Option<u64> {
        match self {
            Self::Clock => Some(wall_clock()),
            Self::Given(first) => Some(first),
            Self::OfState => None,
        }
    }
}

/// A restored state that may not have the first revision of its group yet.
#[derive(Debug)]
pub(crate) struct RestoredBase {
    /// The state as it is in the directory.
    base: Base,
    state: RestoredState,
    outline: RestoredOutline,
    /// The group that the new one replaces, if the state comes from a recovery.
    pub(super) replaces: Option<u128>,
}

impl RestoredBase {
    /// The state in the locked directory `data` has to be closed. Blocks.
    pub(crate) fn read(data: &Path, map_bytes: usize, base: Base) -> Result<Self, Fault> {
        let state = RestoredState::in_directory(data, map_bytes)?;
        Ok(Self { base, outline: state.outline()?, replaces: state.replaced_group()?, state })
    }

    /// The state with which a group begins that is founded at `clock`.
    pub(crate) fn at_clock(&self, clock: u64) -> Base {
        let earlier = self.outline.earlier;
        let revision = earlier.first_revision(clock);
        // A refusal would lock out the data of a group that 0.1 has put ahead of the clock.
        if clock <= earlier.last {
            tracing::warn!(
                clock,
                revision,
                "the clock is behind the restored backup, so the group begins ahead of the clock, \
                 and another restore can repeat its fencing tokens: check the clock of this host"
            );
        }
        Base { revision, hash: self.outline.hash_at(revision) }
    }

    /// Whether [`Self::begin_with`] can make the state `first`.
    pub(crate) fn leads_to(&self, first: Base) -> bool {
        first.revision > self.outline.earlier.last
            && first.hash == self.outline.hash_at(first.revision)
    }

    /// Makes the state that the founding record names, atomically and durably. Blocks.
    pub(crate) fn begin_with(&self, first: Base) -> Result<(), Fault> {
        if first != self.base && self.state.begin_at(first.revision)? != first.hash {
            return Err(Fault::assertion("the renumbered state has the hash of its outline"));
        }
        Ok(())
    }
}
