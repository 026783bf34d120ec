//! Reads the events of ready cursors from one view of the state.

use crate::api::{Cursor, CursorId};
use crate::error::{Fault, Reason};
use crate::mvcc::{Events, PolicyState, View};
use crate::raft::state::unsaved::UnsavedChanges;
use crate::types::KeyRange;
use std::time::Duration;
use tokio::time::Instant;

/// How long a task may read cursors before it yields to the node's other tasks, which run on the same thread.
const READ_AT_ONCE: Duration = Duration::from_millis(5);
/// About how many bytes the update for one cursor adds to an answer. An update with changes takes `UPDATE_BYTES` plus
/// the size of the changes. An update that ends the cursor takes `ENDED_BYTES`, including the error text.
const UPDATE_BYTES: usize = 32;
const ENDED_BYTES: usize = 128;
/// The same for a denial, with the name of the user and without the range.
const DENIED_BYTES: usize = 768;

/// Decides whether a policy lets the caller of a stream read a range.
pub(crate) struct RangeCheck(pub(crate) Box<CheckFn>);

type CheckFn = dyn Fn(&PolicyState, &KeyRange) -> Result<(), Reason> + Send + Sync;

impl std::fmt::Debug for RangeCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RangeCheck")
    }
}

/// The result of reading one cursor.
pub(super) enum Read {
    Events(Events),
    /// The events end before a change that the anchor has not saved yet.
    Held(Events),
    /// The watch ends, because the history at the cursor's position was compacted, or the caller may not read its range.
    Ended(Reason),
    /// The cursor was not read, because the answer was full or the time was up.
    Postponed,
}

/// Reads the events of the cursors, up to `bytes_max` in total. The first cursor is always read.
pub(super) fn read(
    view: &View,
    unsaved: &UnsavedChanges,
    cursors: Vec<(CursorId, Cursor)>,
    bytes_max: usize,
    check: Option<&RangeCheck>,
) -> Result<Vec<(CursorId, Read)>, Fault> {
    let mut bytes_left = bytes_max;
    let until = Instant::now() + READ_AT_ONCE;
    let mut all = Vec::with_capacity(cursors.len());
    for (id, cursor) in cursors {
        let is_late = !all.is_empty() && Instant::now() >= until;
        let read = if bytes_left == 0 || is_late {
            Read::Postponed
        } else if let Some(Err(denial)) = check.map(|it| (it.0)(view.policy(), &cursor.range)) {
            // A denial has the range twice, once as text of up to three characters per byte.
            bytes_left = bytes_left.saturating_sub(DENIED_BYTES + 4 * cursor.range.bytes());
            Read::Ended(denial)
        } else {
            let held = unsaved.first_held(&cursor).filter(|held| *held <= view.revision());
            let upto = held.map_or(view.revision(), |held| held.get().saturating_sub(1).into());
            match view.events(&cursor, upto, bytes_left)? {
                Ok(events) => {
                    let bytes: usize = events.changes.iter().map(changes_bytes).sum();
                    let has_update = events.more || !events.changes.is_empty();
                    bytes_left = bytes_left
                        .saturating_sub(bytes + if has_update { UPDATE_BYTES } else { 0 });
                    if held.is_some() && !events.more {
                        Read::Held(events)
                    } else {
                        Read::Events(events)
                    }
                }
                Err(reason) => {
                    bytes_left = bytes_left.saturating_sub(ENDED_BYTES);
                    Read::Ended(reason)
                }
            }
        };
        all.push((id, read));
    }
    Ok(all)
}

/// The approximate size of the changes in an answer, in bytes.
fn changes_bytes(changes: &crate::types::Changes) -> usize {
    use crate::types::{Event, KeyValue};
    let pair = |kv: &KeyValue| 48 + kv.key.len() + kv.value.len();
    let event = |event: &Event| match event {
        Event::Put { kv, prev } => pair(kv) + prev.as_ref().map_or(0, pair),
        Event::Delete { key, prev, .. } => 16 + key.len() + prev.as_ref().map_or(0, pair),
    };
    16 + changes.events.iter().map(event).sum::<usize>()
}
