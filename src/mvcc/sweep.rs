//! What a member remembers between the steps of a large [compaction](super::compact).

use crate::api::Position;

/// The progress of a compaction that takes several steps.
#[derive(Debug, Default)]
pub(super) enum Sweep {
    #[default]
    Idle,
    /// Reads the changes from `next` up to `end`, and lists the large values that they have replaced.
    Listing { next: Position, end: Position, values: Vec<Position> },
    /// Deletes the `values` of the changes before `end`. They are sorted from the last to the first.
    Values { end: Position, values: Vec<Position> },
    /// Deletes the changes before `end`, whose values are gone.
    Changes { end: Position },
}
