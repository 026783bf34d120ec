//! Reads the next batch of events for a watch, starting at the position that the watch has reached.
//!
//! The table `ev` contains all changes in the order of revisions, so the progress of a watch is just a *position* in
//! this table. Position 4.1 is change 1 of revision 4, and the field `sub` holds the 1. A *cursor* holds the position
//! and the filters of a watch. A *step* reads a limited number of changes, and the node stores nothing between two
//! steps. Each step returns `next`, the position where the next step continues, even if no event matched.
//!
//! ```text
//! ev      2.0  3.0  4.0  4.1  4.2  5.0  6.0
//!                   ▲ cursor                       step: changes of 4 and 5, next = 6.0
//!                   4.0  4.1  │ 4.2                if revision 4 is too large for a step: changes of 4 (4.0, 4.1),
//!                             ▲ next               fragment, next = 4.2
//! ```
//!
//! A step reads up to the revision that the caller requests. It ends earlier, with `more` set, when it reaches its
//! limit of bytes or of rows. It ends between two revisions if possible, because clients must see each transaction as a
//! whole. Only a revision that is too large for one step is split into *fragments*.
//!
//! Invariants
//! - `next` never decreases, and no event before it is sent again.
//! - `fragment` is set if and only if `next.sub` is above 0: the last revision of the step continues in the next step.
//! - A step that begins inside a revision lists this revision in `changes` even if no event matches, so that the client
//!   learns when the revision is complete. The exception: if this member has not applied the revision yet, `changes` is
//!   empty.
//! - A missing row of the history is a fault. A watch never skips it.

use super::read::{OpError, Reader};
use super::records::{self, Image, KeyChange, Table, TableRow};
use super::tables;
use crate::api::{Cursor, Position};
use crate::error::{Fault, Reason};
use crate::types::{Changes, Event, KeyValue, Revision};
use bytes::Bytes;
use std::ops::Bound;

/// The maximum number of rows per step. The byte limit counts only matching events, so without this limit a step of a
/// watch that rarely matches could read the whole history.
const ROWS_MAX: usize = 4096;
/// The fixed number of bytes charged for each event against a step's byte limit, in addition to its key and values.
const EVENT_BYTES: usize = 128;

/// The result of one step of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Events {
    /// The events, grouped by revision in ascending order. Each revision appears once, and is complete unless it was
    /// split into fragments.
    pub(crate) changes: Vec<Changes>,
    /// The position where the next step begins.
    pub(crate) next: Position,
    /// Whether the last revision in `changes` is incomplete and continues in the next step.
    pub(crate) fragment: bool,
    /// Whether the step stopped at its limit of bytes or rows before it had read all requested revisions.
    pub(crate) more: bool,
}

impl<'txn> Reader<'txn> {
    pub(super) fn events(
        &self,
        cursor: &Cursor,
        upto: Revision,
        bytes_max: usize,
    ) -> Result<Events, OpError> {
        if cursor.next.revision < self.compact_revision {
            return Err(Reason::Compacted { at: self.compact_revision }.into());
        }
        let upto = upto.min(self.revision);
        if cursor.next.revision > upto {
            let fragment = cursor.next.sub > 0;
            let next = cursor.next;
            return Ok(Events { changes: Vec::new(), next, fragment, more: false });
        }
        let collector = EventCollector::new(self, cursor, bytes_max);
        Ok(match cursor.range.as_key() {
            Some(key) => self.events_of_key(key, upto, collector)?,
            None => self.events_of_range(upto, collector)?,
        })
    }

    /// Reads the changes of a single key. The cost does not depend on writes to other keys.
    fn events_of_key(
        &self,
        key: &Bytes,
        upto: Revision,
        mut collector: EventCollector<'_>,
    ) -> Result<Events, Fault> {
        let mut from = collector.cursor.next;
        let to = Position::start_of(upto.next());
        loop {
            let changes = self.changes_of_key(key, from, to)?;
            let Some(last) = changes.last() else { return Ok(collector.finish(upto)) };
            let behind = Position { sub: last.at().sub.saturating_add(1), ..last.at() };
            for change in changes {
                let at = change.at();
                if !collector.admits(at) || !collector.add(at, key, change.made(), change.prev())? {
                    return Ok(collector.stop_before(at));
                }
            }
            from = behind;
        }
    }

    /// Reads all changes, first on disk and then in memory (the memtables), and keeps those in the watched key range.
    fn events_of_range(
        &self,
        upto: Revision,
        mut collector: EventCollector<'_>,
    ) -> Result<Events, Fault> {
        let from = collector.cursor.next;
        let end = Position::start_of(upto.next());
        let here = self.memtables.first();
        let mut last = None;
        let rows_end = tables::position_key(here.map_or(end, |here| here.min(end)));
        let rows_from = tables::position_key(from);
        let bounds = (Bound::Included(&rows_from[..]), Bound::Excluded(&rows_end[..]));
        let rows = match rows_from < rows_end {
            true => Some(self.tables.range(self.txn, Table::Events, bounds.0, bounds.1)?),
            false => None,
        };
        let mut count_row = self.read_ahead.row_counter();
        for row in rows.into_iter().flatten() {
            let (row_key, row) = row?;
            count_row(row_key);
            let at = tables::parse_position_key(row_key).filter(|at| collector.follows(last, *at));
            let at = at.ok_or_else(|| Table::Events.corrupt(row_key))?;
            last = Some(at);
            if !collector.admits(at) {
                return Ok(collector.stop_before(at));
            }
            let content = records::content(Table::Events, row_key, row)?;
            let (key, is_put) =
                KeyChange::peek(content).ok_or_else(|| Table::Events.corrupt(row_key))?;
            if key.is_empty() || !collector.wants(key, is_put) {
                continue;
            }
            let KeyChange { key, new, prev, .. } = KeyChange::decode_content(row_key, content)?;
            if !collector.add(at, &key, new.as_ref(), prev.as_ref())? {
                return Ok(collector.stop_before(at));
            }
        }
        for (key, made) in self.memtables.history(from).take_while(|(_, made)| made.at < end) {
            let at = made.at;
            if !collector.follows(last, at) {
                return Err(Table::Events.missing(&tables::position_key(at)));
            }
            last = Some(at);
            if !collector.admits(at)
                || !collector.add(at, key, made.new.as_ref(), made.prev.as_ref())?
            {
                return Ok(collector.stop_before(at));
            }
        }
        if !collector.reached(last, upto) {
            return Err(Table::Events.missing(&tables::position_key(Position::start_of(upto))));
        }
        Ok(collector.finish(upto))
    }
}

/// Collects the events of one step while the history is scanned.
struct EventCollector<'step> {
    reader: &'step Reader<'step>,
    cursor: &'step Cursor,
    bytes_max: usize,
    rows: usize,
    bytes: usize,
    /// The events of the revisions that this step has read to their end.
    whole: Vec<Changes>,
    /// The events collected so far for the revision that is being read.
    open: Changes,
}

impl<'step> EventCollector<'step> {
    fn new(reader: &'step Reader<'step>, cursor: &'step Cursor, bytes_max: usize) -> Self {
        let open = Changes { revision: cursor.next.revision, events: Vec::new() };
        Self { reader, cursor, bytes_max, rows: 0, bytes: 0, whole: Vec::new(), open }
    }

    /// Checks that no row of the history is missing before `at`. The row must directly follow `last`, the previous row
    /// of the scan. If `last` is `None`, the row must be the first change at or after the cursor.
    fn follows(&self, last: Option<Position>, at: Position) -> bool {
        let start = self.cursor.next;
        match last {
            Some(last) if at.revision == last.revision => Some(at.sub) == last.sub.checked_add(1),
            Some(last) => at == Position::start_of(last.revision.next()),
            None if start < first_change() => at == first_change(),
            // If the cursor is past the last change of its revision, the scan begins with the next revision.
            None => {
                at == start || (start.sub > 0 && at == Position::start_of(start.revision.next()))
            }
        }
    }

    /// Whether the scan has reached revision `upto`. Otherwise rows are missing at the end.
    fn reached(&self, last: Option<Position>, upto: Revision) -> bool {
        let start = self.cursor.next;
        match last {
            Some(last) => last.revision == upto,
            None => upto == Revision::FIRST || (start.sub > 0 && start.revision == upto),
        }
    }

    /// Counts the row at `at` towards `ROWS_MAX`. Returns false if the step must end before this row.
    fn admits(&mut self, at: Position) -> bool {
        if at.revision != self.open.revision {
            self.close();
            self.open.revision = at.revision;
        }
        self.rows += 1;
        self.rows <= ROWS_MAX
    }

    /// Whether the watch wants events of this key and this kind.
    fn wants(&self, key: &[u8], is_put: bool) -> bool {
        let kind = if is_put { self.cursor.puts } else { self.cursor.deletes };
        kind && self.cursor.range.contains(key)
    }

    /// Adds an event if it passes the watch's filters. Returns false if it would exceed the step's byte limit.
    fn add(
        &mut self,
        at: Position,
        key: &Bytes,
        new: Option<&Image>,
        prev: Option<&Image>,
    ) -> Result<bool, Fault> {
        if !self.wants(key, new.is_some()) {
            return Ok(true);
        }
        let prev = prev.filter(|_| self.cursor.prev);
        let value_bytes = |image: Option<&Image>| image.map_or(0, |image| image.value.len());
        let bytes = EVENT_BYTES + key.len() + value_bytes(new) + value_bytes(prev);
        if self.bytes > 0 && self.bytes + bytes > self.bytes_max {
            return Ok(false);
        }
        self.bytes += bytes;
        let prev = prev.map(|image| self.key_value(key, image)).transpose()?;
        self.open.events.push(match new {
            Some(image) => Event::Put { kv: self.key_value(key, image)?, prev },
            None => Event::Delete { key: key.clone(), revision: at.revision, prev },
        });
        Ok(true)
    }

    fn key_value(&self, key: &Bytes, image: &Image) -> Result<KeyValue, Fault> {
        self.reader.key_value(key.clone(), image)
    }

    /// Whether the current revision began in an earlier step.
    fn is_resumed(&self) -> bool {
        self.cursor.next.sub > 0 && self.open.revision == self.cursor.next.revision
    }

    /// Moves the current revision to `whole`. Omits it if it has no events, unless it began in an earlier step.
    fn close(&mut self) {
        let events = std::mem::take(&mut self.open.events);
        if !events.is_empty() || self.is_resumed() {
            self.whole.push(Changes { revision: self.open.revision, events });
        }
    }

    /// Ends the step after the last requested revision.
    fn finish(mut self, upto: Revision) -> Events {
        self.close();
        let next = Position::start_of(upto.next());
        Events { changes: self.whole, next, fragment: false, more: false }
    }

    /// Ends the step before the row at `at`. If `at` is in a later revision than the one in which the step began, the
    /// step ends at the start of that later revision instead, so that the revision is not split.
    fn stop_before(mut self, at: Position) -> Events {
        let began = self.cursor.next;
        let fragment = at.revision == began.revision && at > began;
        let next = if fragment { at } else { Position::start_of(at.revision).max(began) };
        if fragment {
            self.whole.push(self.open);
        }
        Events { changes: self.whole, next, fragment, more: true }
    }
}

/// The position of the first change of a group: 2.0, because an empty group is already at revision 1.
fn first_change() -> Position {
    Position::start_of(Revision::FIRST.next())
}
