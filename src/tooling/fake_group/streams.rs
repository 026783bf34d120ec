//! The watch streams of a fake group. A stream carries several watches, each with a *cursor* that holds its position in
//! the history. The client polls the stream, and each numbered answer is a *step*.

use super::{Stream, World};
use crate::api::{Cursor, CursorUpdate, Position, WatchRequest, WatchResponse};
use crate::error::Reason;
use crate::types::{Changes, Event, Revision};

impl World {
    /// Returns the next step of a stream, or `None` if there are no changes yet. If `last` is true, the call has
    /// reached its deadline, and gets a step even without changes.
    pub(super) fn step(&mut self, watch: &WatchRequest, last: bool) -> Option<WatchResponse> {
        if self.forgetful && watch.after > 0 {
            return Some(WatchResponse::UnknownStream);
        }
        assert!(watch.call > 0, "calls are numbered from 1");
        // Refuse an outdated call: a call with a lower number than the stream's newest call. Call numbers keep rising
        // even when the client restarts a stream, so this check is always valid.
        let newest = self.streams.get(&watch.stream).map_or(0, |stream| stream.call);
        if watch.call < newest {
            return Some(WatchResponse::UnknownStream);
        }
        if watch.after == 0 {
            self.streams.insert(watch.stream, Stream::default());
        }
        let Some(stream) = self.streams.get_mut(&watch.stream) else {
            return Some(WatchResponse::UnknownStream);
        };
        stream.call = watch.call;
        let before = match watch.after {
            after if after == stream.number => stream.after.clone(),
            // The client has not received the previous answer, so compute it again from the earlier cursors.
            after if after + 1 == stream.number => stream.before.clone(),
            _ => return Some(WatchResponse::UnknownStream),
        };
        let mut cursors = before.clone();
        watch.removed.iter().for_each(|id| drop(cursors.remove(id)));
        cursors.extend(watch.added.iter().cloned());
        let mut updates = Vec::new();
        let mut progress = self.revision;
        cursors.retain(|id, cursor| {
            let item = self.read(cursor);
            let more = cursor.next.revision.get() <= self.revision && item.is_some();
            progress = if more { progress.min(cursor.next.revision.get() - 1) } else { progress };
            let goes_on = !matches!(item, Some(CursorUpdate::Ended(_)));
            updates.extend(item.map(|item| (*id, item)));
            goes_on
        });
        if updates.is_empty() && !last {
            return None;
        }
        let number = watch.after + 1;
        let stream = self.streams.get_mut(&watch.stream)?;
        for (id, _) in &watch.added {
            assert!(stream.used.insert(*id), "{id:?} was used twice on one stream");
        }
        (stream.number, stream.before, stream.after) = (number, before, cursors);
        Some(WatchResponse::Step { number, progress: Revision::from(progress), updates })
    }

    /// Reads the changes that start at the cursor's position, and advances the cursor past them.
    fn read(&self, cursor: &mut Cursor) -> Option<CursorUpdate> {
        if cursor.next.revision.get() < self.compacted {
            return Some(CursorUpdate::Ended(Reason::Compacted {
                at: Revision::from(self.compacted),
            }));
        }
        let mut changes = Vec::<Changes>::new();
        let (mut taken, mut fragment) = (0, false);
        let mut from = cursor.next;
        if from.revision.get() <= self.revision && from.sub == 0 {
            from.revision = Revision::from(from.revision.get().saturating_sub(self.stale).max(2));
        }
        let start = self.history.partition_point(|it| it.revision < from.revision);
        if from.sub > 0 {
            // The previous step delivered only a part of this revision. Send the revision even if none of its remaining
            // events match the watch, so that the client learns that the revision is complete.
            changes.push(Changes { revision: from.revision, events: Vec::new() });
        }
        'all: for all in &self.history[start..] {
            for (index, event) in all.events.iter().enumerate() {
                let sub = index as u32;
                if (Position { revision: all.revision, sub }) < from {
                    continue;
                }
                if taken == self.fragment {
                    cursor.next = Position { revision: all.revision, sub };
                    fragment = index > 0;
                    break 'all;
                }
                if let Some(event) = shown(event, cursor) {
                    taken += 1;
                    match changes.last_mut().filter(|last| last.revision == all.revision) {
                        Some(last) => last.events.push(event),
                        None => {
                            changes.push(Changes { revision: all.revision, events: vec![event] })
                        }
                    }
                }
            }
            cursor.next = Position::start_of(all.revision.next());
        }
        let fragment =
            fragment && changes.last().is_some_and(|c| c.revision == cursor.next.revision);
        (!changes.is_empty()).then_some(CursorUpdate::Changes {
            changes,
            next: cursor.next,
            fragment,
        })
    }
}

fn shown(event: &Event, cursor: &Cursor) -> Option<Event> {
    if !cursor.range.contains(event.key()) {
        return None;
    }
    let mut event = event.clone();
    match &mut event {
        Event::Put { prev, .. } if cursor.puts => *prev = prev.take().filter(|_| cursor.prev),
        Event::Delete { prev, .. } if cursor.deletes => {
            *prev = prev.take().filter(|_| cursor.prev);
        }
        Event::Put { .. } | Event::Delete { .. } => return None,
    }
    Some(event)
}
