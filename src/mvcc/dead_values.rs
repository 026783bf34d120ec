//! Tells which large values are *dead*: a compacted change has replaced them, and this member has
//! not deleted them yet.
//!
//! [Compaction](super::compact) deletes a value no later than the change that has replaced it. So the
//! compacted rows at the front of `ev` name all dead values, and one scan finds them. A lookup of each
//! value's key would find them too, but waits for the disk each time if the state exceeds the memory.

use super::read::Reader;
use super::records::{KeyChange, Table, TableRow};
use super::tables;
use crate::api::Position;
use crate::error::Fault;
use std::ops::Bound;

/// A scan keeps between once and twice this many positions, of 16 bytes each. Further ones take
/// another scan.
const LISTED_MAX: usize = if cfg!(test) { 2 } else { 1 << 20 };

/// The dead values of one state, for a caller that goes through `val` in ascending order.
#[derive(Debug)]
pub(super) struct DeadValues {
    /// From the last to the first.
    listed: Vec<Position>,
    /// The list is complete below this position. `None` if it is complete.
    end: Option<Position>,
}

impl DeadValues {
    pub(super) fn new() -> Self {
        Self { listed: Vec::new(), end: Some(Position::start_of(0.into())) }
    }

    pub(super) fn contains(&mut self, state: &Reader<'_>, at: Position) -> Result<bool, Fault> {
        if self.end.is_some_and(|end| end <= at) {
            self.list_from(state, at)?;
        }
        // A sweep deletes values before their changes, so the caller may never see a listed one.
        while self.listed.pop_if(|next| *next < at).is_some() {}
        Ok(self.listed.last() == Some(&at))
    }

    fn list_from(&mut self, state: &Reader<'_>, first: Position) -> Result<(), Fault> {
        let Self { listed, end } = self;
        listed.clear();
        *end = None;
        // A value is replaced after its put, so earlier changes do not matter.
        let kept = Position::start_of(state.compact_revision);
        let [from, to] = [first, kept].map(tables::position_key);
        let (from, to) = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        let mut prefetch = state.read_ahead.prefetcher();
        for row in state.tables.range(state.txn, Table::Events, from, to)? {
            let (key, row) = row?;
            prefetch(row);
            let replaced = KeyChange::decode(key, row)?.replaced_value();
            listed.extend(replaced.filter(|at| first <= *at && end.is_none_or(|end| *at < end)));
            if listed.len() == 2 * LISTED_MAX {
                *end = Some(*listed.select_nth_unstable(LISTED_MAX).1);
                listed.truncate(LISTED_MAX);
            }
        }
        listed.sort_unstable_by(|one, other| other.cmp(one));
        Ok(())
    }
}
