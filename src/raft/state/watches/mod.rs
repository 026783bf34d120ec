//! Watches on this member: cursors that wait for changes, and an index that wakes the cursors whose range a commit has
//! touched.
//!
//! This member keeps no queue of events for a watch, only a *cursor*: a key range and a position in the history. The
//! index carries no events, so it cannot lose any: a woken cursor becomes *ready*, and reads its events from history.
//!
//! A *caller* is a client in this process, or the connection of a remote client. A *stream* is the set of cursors of
//! one caller, which polls the stream with numbered calls. A call is *outdated* once a later call has arrived.
//!
//! ```text
//!             register, then read ┌─────────────── Stream (a caller's cursors) ───────────────┐
//! WatchRequest ─────────────────▶ │ cursor 1  jobs/…  next 41     ready: {1}                  │ ─▶ history ─▶ updates
//!                                 │ cursor 2  config  next 38                                 │
//!                                 └──────▲────────────────────────────────────────────────────┘
//! apply thread: publish the commit, wake ┘ the cursors of the touched keys, then set `woken` to its revision
//! ```
//!
//! Invariants
//! - No event can be missed. A cursor is in the index before its history is read, and a commit is visible before its
//!   cursors are woken. A call takes the ready cursors first, and only then opens the view of the state that it reads.
//! - A cursor that is neither ready nor held has seen all revisions up to `WatchRegistry::woken`. A cursor is *held* if
//!   its next event is [not saved](super::unsaved) yet. The other cursors of its stream go on.
//! - Events are read only if the policy of the same view allows it. A change of the policy wakes all cursors.
//! - A commit that touches no key in a cursor's range neither wakes that cursor nor costs it anything.
//! - The member numbers its answers, and each call carries the number of the last answer that the caller has received.
//!   If that number is behind, the later answers were lost: the member moves the cursors back, and sends the events
//!   again. A pushed step counts as an answer, so one call can have several.
//! - If the member has failed or was removed, a caller gets that error after it has received all events that the member
//!   can still read.

use super::unsaved::UnsavedChanges;
use crate::api::{Cursor, CursorId, CursorUpdate, Position, WatchRequest, WatchResponse};
use crate::error::{Error, Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::mvcc::{Events, View};
use crate::tuning::tuning;
use crate::types::{KeyRange, Revision, limits};
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use futures::future::{Either, select};
use index::WatchIndex;
use reading::{Read, read};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

mod index;
mod reading;

pub(crate) use reading::RangeCheck;

/// The maximum size of the events in one answer, in bytes, whatever the caller asks for.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// The maximum number of cursors that are read before the task yields. One commit can wake a million cursors.
const CURSORS_AT_ONCE: usize = 1024;
/// The maximum number of cursors of one stream.
const CURSORS_MAX: usize = 1 << 20;
/// The maximum number of streams of one caller. A caller needs only one stream, but begins a second if it cannot tell
/// whether the member still knows the first.
const STREAMS_MAX: usize = 2;
/// A call pushes no more steps once the stream keeps this many cursors to undo them.
const UNDO_CURSORS_MAX: usize = 64;
/// The most cursors whose progress one answer reports one by one.
const REPORTED_CURSORS_MAX: usize = 1 << 14;
/// The value of `Cursors::last_call` in a removed stream. No call has a higher number, so every call is outdated.
const FORGOTTEN: u64 = u64::MAX;

/// The state whose history watches read.
pub(crate) trait WatchedState: Debug + Send + Sync {
    /// Opens a view of the newest state.
    fn view(&self) -> Result<View, Fault>;

    /// Reports a fault of this member, and returns it as the error for the caller.
    fn fail(&self, fault: Fault) -> Error;

    fn unsaved(&self) -> &UnsavedChanges;
}

/// All streams and cursors of this member, and the index that finds the cursors to wake.
#[derive(Debug)]
pub(crate) struct WatchRegistry {
    ranges: Mutex<Ranges>,
    /// Every commit up to this revision has woken the cursors whose ranges it touches.
    woken: AtomicU64,
    next_stream: AtomicU64,
    /// Has a single permit, so that only one caller at a time reads a long backlog of events.
    catching_up: Semaphore,
    /// Whether this member is *stale*: it may lack committed changes.
    is_stale: AtomicBool,
    /// Set when the member shuts down. From then on, calls fail instead of waiting.
    closed: AtomicBool,
    /// The reason why no more events will come, if the member has failed or was removed.
    ended: OnceLock<Error>,
}

/// Statistics of the cursors: `all` counts them, `behind` counts those that may have unread events, and `lag` is the
/// number of revisions by which the slowest one is behind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WatchLoad {
    pub(crate) all: u64,
    pub(crate) behind: u64,
    pub(crate) lag: u64,
}

#[derive(Debug, Default)]
struct Ranges {
    streams: HashMap<u64, Arc<Stream>>,
    index: WatchIndex,
}

impl WatchRegistry {
    pub(crate) fn new(head: Revision) -> Self {
        Self {
            ranges: Mutex::default(),
            woken: AtomicU64::new(head.get()),
            next_stream: AtomicU64::new(1),
            catching_up: Semaphore::new(1),
            is_stale: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            ended: OnceLock::new(),
        }
    }

    fn ranges(&self) -> MutexGuard<'_, Ranges> {
        self.ranges.lock().ignore_poison()
    }

    fn woken(&self) -> Revision {
        Revision::from(self.woken.load(Ordering::Acquire))
    }

    /// Wakes the cursors whose ranges contain a touched key. The apply thread calls this after the commit is visible.
    pub(crate) fn wake<'a>(
        &self,
        keys: impl Iterator<Item = (Revision, &'a Bytes)>,
        head: Revision,
    ) {
        if let Some(ranges) = Some(self.ranges()).filter(|ranges| !ranges.streams.is_empty()) {
            keys.for_each(|(revision, key)| ranges.wake(revision, key));
        }
        self.woken.store(head.get(), Ordering::Release);
    }

    /// Wakes every cursor. Needed when the changed keys are unknown, such as after a snapshot has replaced the state.
    pub(crate) fn wake_all(&self, head: Revision) {
        let ranges = self.ranges();
        let seen = Position::start_of(self.woken().next());
        for stream in ranges.streams.values() {
            stream.cursors().wake_all(seen);
            stream.woken.notify_one();
        }
        drop(ranges);
        self.woken.store(head.get(), Ordering::Release);
    }

    /// Makes all waiting calls and all later calls fail.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.wake_calls();
    }

    /// Makes calls fail with `cause` once their callers have received all existing events. This member applies no more
    /// entries, so the callers would otherwise wait for ever.
    pub(crate) fn end(&self, cause: Error) {
        let _ = self.ended.set(cause);
        self.wake_calls();
    }

    /// Records whether this member may lack committed changes. If the value changes, all waiting calls return, so that
    /// their callers learn the new value.
    pub(crate) fn set_stale(&self, is_stale: bool) {
        if self.is_stale.swap(is_stale, Ordering::AcqRel) != is_stale {
            self.wake_calls();
        }
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale.load(Ordering::Acquire)
    }

    /// Counts the cursors. To hold the locks only briefly, it computes `lag` from at most `CURSORS_AT_ONCE` cursors of
    /// each stream.
    pub(crate) fn load(&self) -> WatchLoad {
        let streams: Vec<Arc<Stream>> = self.ranges().streams.values().cloned().collect();
        let (mut load, next) = (WatchLoad::default(), self.woken().get() + 1);
        for stream in streams {
            let cursors = stream.cursors();
            let ready = cursors.ready.iter().take(CURSORS_AT_ONCE);
            let oldest = ready.filter_map(|id| Some(cursors.waiting.get(id)?.next.revision)).min();
            load.all += cursors.waiting.len() as u64;
            load.behind += cursors.ready.len() as u64;
            load.lag = load.lag.max(oldest.map_or(0, |oldest| next.saturating_sub(oldest.get())));
        }
        load
    }

    fn wake_calls(&self) {
        self.ranges().streams.values().for_each(|stream| stream.woken.notify_one());
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }
}

impl Ranges {
    fn wake(&self, revision: Revision, key: &[u8]) {
        self.index.for_each(key, |(stream, cursor)| {
            if let Some(stream) = self.streams.get(&stream) {
                stream.wake(cursor, revision);
            }
        });
    }
}

/// What a call does if no cursor has events.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WithoutEvents {
    Wait,
    Answer,
    /// Answers, and tells the progress of each watch.
    Report,
}

/// One caller's set of cursors.
#[derive(Debug, Default)]
struct Stream {
    cursors: Mutex<Cursors>,
    woken: Notify,
}

#[derive(Debug, Default)]
struct Cursors {
    waiting: BTreeMap<CursorId, Cursor>,
    /// The total size of the start keys and end keys of all cursors, in bytes.
    range_bytes: usize,
    /// The cursors that may have events to read.
    ready: BTreeSet<CursorId>,
    /// The cursors that wait for a save. They become ready when the count of releases has passed `held_at`.
    held: BTreeSet<CursorId>,
    held_at: u64,
    /// The cursors that are being read without the lock, with their positions before the read.
    reading: Vec<(CursorId, Cursor)>,
    /// The cursor at which the next read begins: the first cursor that the previous read did not reach. This keeps
    /// cursors from being starved.
    resume_at: CursorId,
    /// The number of the last answer.
    answered: u64,
    /// The number of the last answer that the caller has received.
    received: u64,
    /// For each answer after `received`: the cursors that it has moved, as they were before. One more entry may follow,
    /// for the next answer.
    before: Vec<HashMap<CursorId, Cursor>>,
    /// The number of the caller's latest call. Calls with lower numbers are outdated: the caller no longer waits for
    /// them, so they must not change anything, even if they only get to run after the latest call was answered.
    last_call: u64,
}

impl Stream {
    fn cursors(&self) -> MutexGuard<'_, Cursors> {
        self.cursors.lock().ignore_poison()
    }

    fn wake(&self, cursor: CursorId, revision: Revision) {
        let mut cursors = self.cursors();
        let Cursors { waiting, ready, held, .. } = &mut *cursors;
        let Some(waiting) = waiting.get_mut(&cursor) else { return };
        if !held.contains(&cursor) && ready.insert(cursor) {
            // Move the cursor forward to this revision: it was not ready, so it has no unread event before it. The
            // cursor then need not read the history in between, and stays valid if that history is compacted.
            waiting.next = waiting.next.max(Position::start_of(revision));
            drop(cursors);
            self.woken.notify_one();
        }
    }

    /// Returns the answer to an outdated call. That call may have consumed a wake-up that was meant for the caller's
    /// newer call, so the stream is notified again.
    fn outdated_call(&self) -> WatchResponse {
        self.woken.notify_one();
        WatchResponse::UnknownStream
    }
}

/// The streams of one caller (a connection, or a client in this process). Dropping this value unregisters them.
#[derive(Debug)]
pub(crate) struct WatchStreams {
    watches: Arc<WatchRegistry>,
    state: Arc<dyn WatchedState>,
    /// The streams, by the number that the caller has given them. Each is stored with its number in the
    /// `WatchRegistry`.
    streams: Mutex<HashMap<u64, (u64, Arc<Stream>)>>,
    /// Whether the last answer has told the caller that this member is stale.
    told_stale: AtomicBool,
    /// `None` for a caller that may read everything.
    check: Option<RangeCheck>,
}

impl WatchStreams {
    pub(crate) fn new(watches: Arc<WatchRegistry>, state: Arc<dyn WatchedState>) -> Self {
        Self {
            watches,
            state,
            streams: Mutex::default(),
            told_stale: AtomicBool::new(false),
            check: None,
        }
    }

    /// Makes each cursor end as soon as `check` refuses its range.
    pub(crate) fn checked(mut self, check: RangeCheck) -> Self {
        self.check = Some(check);
        self
    }

    /// Returns whether this member is stale. Call it for each answer, and send the result with that answer.
    pub(crate) fn tell_stale(&self) -> bool {
        let is_stale = self.watches.is_stale();
        self.told_stale.store(is_stale, Ordering::Release);
        is_stale
    }

    #[cfg(test)]
    pub(crate) async fn follow(&self, follow: WatchRequest) -> Result<WatchResponse, Error> {
        self.follow_and_push(follow, &mut |_| false).await
    }

    /// Handles one call of a stream: adds and removes cursors as the call asks. Then waits until there are events, the
    /// time is up, or this member's staleness changes. If `push` returns true for a step with events, it has sent that
    /// step, and the call goes on.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, the caller repeats the call with the number of the last answer
    /// that it has received.
    pub(crate) async fn follow_and_push(
        &self,
        follow: WatchRequest,
        push: &mut (dyn FnMut(&WatchResponse) -> bool + Send),
    ) -> Result<WatchResponse, Error> {
        failpoint(Failpoint::WatchFollow);
        let deadline = Instant::now() + follow.wait.min(limits::CALL_TIMEOUT_MAX);
        let bytes_max = (follow.bytes_max as usize).clamp(1, ANSWER_BYTES_MAX);
        let Some((number, stream)) = self.stream(&follow) else {
            return Ok(WatchResponse::UnknownStream);
        };
        let asks_for_progress =
            follow.wait.is_zero() && follow.added.is_empty() && follow.removed.is_empty();
        let Some(call) = self.begin(number, &stream, follow)? else {
            return Ok(WatchResponse::UnknownStream);
        };
        let (mut _permit, mut timer) = (None, pin!(sleep_until(deadline)));
        loop {
            let woken = stream.woken.notified();
            if self.watches.is_closed() {
                let cause = self.watches.ended.get().cloned();
                return Err(cause.unwrap_or_else(|| Reason::Closed.into()));
            }
            // Count before the read, so that a release during the read is not missed.
            let releases = *self.state.unsaved().releases().borrow();
            stream.cursors().retry_held(call, releases);
            if let Some(answer) =
                self.answer(number, &stream, call, bytes_max, WithoutEvents::Wait)?
                && !(self.may_push(&stream) && push(&answer))
            {
                return Ok(answer);
            }
            _permit = None;
            if stream.cursors().has_more_to_read() && Instant::now() < deadline {
                // Only one caller catches up at a time. Hundreds of clients that reconnect together would otherwise
                // occupy the thread for seconds.
                _permit = timeout_at(deadline, self.watches.catching_up.acquire()).await.ok();
                tokio::task::yield_now().await;
                continue;
            }
            if let Some(cause) = self.watches.ended.get() {
                return Err(cause.clone());
            }
            let has_news = self.told_stale.load(Ordering::Acquire) != self.watches.is_stale();
            let released = pin!(self.released(&stream, releases));
            let woken = pin!(woken);
            let is_idle = has_news
                || matches!(
                    select(select(woken, released), timer.as_mut()).await,
                    Either::Right(_)
                );
            failpoint(Failpoint::WatchWoken);
            if is_idle {
                let empty =
                    if asks_for_progress { WithoutEvents::Report } else { WithoutEvents::Answer };
                let answer = self.answer(number, &stream, call, bytes_max, empty)?;
                return Ok(answer.unwrap_or(WatchResponse::UnknownStream));
            }
        }
    }

    /// Completes when the held cursors of a stream are worth another read: the count of releases has passed `seen`.
    async fn released(&self, stream: &Stream, seen: u64) {
        if stream.cursors().held.is_empty() {
            return std::future::pending().await;
        }
        _ = self.state.unsaved().releases().subscribe().wait_for(|count| *count != seen).await;
    }

    /// Whether the latest step may be pushed. A push cannot report staleness. And if more events are ready, this call
    /// would wait behind the callers that catch up, whereas a new call reads them at once.
    fn may_push(&self, stream: &Stream) -> bool {
        let cursors = stream.cursors();
        !self.watches.is_stale()
            && !self.told_stale.load(Ordering::Acquire)
            && !cursors.has_more_to_read()
            && cursors.before.iter().map(HashMap::len).sum::<usize>() <= UNDO_CURSORS_MAX
    }

    /// Finds the stream of a call, or creates it if the caller has received no answer yet (`after` is 0). Returns
    /// `None` if the stream is unknown or the call is outdated.
    ///
    /// A caller that restarts a stream keeps the stream's number, and goes on counting its calls. So a delayed call
    /// from before the restart has a lower number, and does not create the stream again.
    fn stream(&self, follow: &WatchRequest) -> Option<(u64, Arc<Stream>)> {
        let mut streams = self.streams.lock().ignore_poison();
        if follow.after == 0 {
            let is_late = |stream: &Stream| follow.call <= stream.cursors().last_call;
            if streams.get(&follow.stream).is_some_and(|(_, stream)| is_late(stream)) {
                return None;
            }
            if let Some((number, stream)) = streams.remove(&follow.stream) {
                forget(&self.watches, number, &stream);
            }
            let number = self.watches.next_stream.fetch_add(1, Ordering::Relaxed);
            let stream = Arc::new(Stream::default());
            stream.cursors().last_call = follow.call.saturating_sub(1);
            self.watches.ranges().streams.insert(number, Arc::clone(&stream));
            streams.insert(follow.stream, (number, stream));
            if streams.len() > STREAMS_MAX
                && let Some(oldest) = streams.values().map(|(number, _)| *number).min()
            {
                streams.extract_if(|_, (number, _)| *number == oldest).for_each(|(_, oldest)| {
                    forget(&self.watches, oldest.0, &oldest.1);
                });
            }
        }
        let (number, stream) = streams.get(&follow.stream).cloned()?;
        if follow.after > 0 {
            // The caller has received an answer of this stream, so it will not use an earlier stream again.
            let earlier = streams.extract_if(|_, (other, _)| *other < number);
            earlier.for_each(|(_, (number, other))| forget(&self.watches, number, &other));
        }
        Some((number, stream))
    }

    /// Adds and removes cursors as the call asks. Returns the number of the call, or `None` if the caller and this
    /// member disagree about the last answer, or if the call is outdated.
    fn begin(
        &self,
        number: u64,
        stream: &Arc<Stream>,
        follow: WatchRequest,
    ) -> Result<Option<u64>, Error> {
        // Lock the index before the stream, as the apply thread does. The opposite order could deadlock.
        let mut ranges = self.watches.ranges();
        let mut cursors = stream.cursors();
        if mutant(Mutant::LateFollowIsAnswered) {
            cursors.last_call = 0;
            if follow.after + 1 == cursors.received {
                (cursors.received, cursors.answered) = (follow.after, follow.after);
            }
        }
        if follow.call <= cursors.last_call
            || !(cursors.received..=cursors.answered).contains(&follow.after)
        {
            return Ok(None);
        }
        cursors.last_call = follow.call;
        cursors.go_back_to(follow.after, number, &mut ranges);
        for id in follow.removed {
            cursors.remove(number, id, &mut ranges);
        }
        for (id, mut cursor) in follow.added {
            // The bounds are slices of the request. Copy them, or the whole request would stay in memory with them.
            cursor.range = KeyRange {
                start: Bytes::copy_from_slice(&cursor.range.start),
                end: cursor.range.end.map(|end| Bytes::copy_from_slice(&end)),
            };
            let bytes = cursors.range_bytes + cursor.range.bytes();
            if cursors.waiting.len() >= CURSORS_MAX || bytes > tuning().watch_range_bytes_max {
                return Err(Reason::TooManyRequests.into());
            }
            cursors.remove(number, id, &mut ranges);
            ranges.index.add((number, id), &cursor.range);
            cursors.keep(id, cursor);
            // A new cursor is ready at once, because its first events may already be in history.
            cursors.ready.insert(id);
        }
        Ok(Some(cursors.last_call))
    }

    /// Reads the ready cursors and returns an answer with their events. Without events, does what `empty`
    /// says. Returns `UnknownStream` if the call is outdated.
    fn answer(
        &self,
        number: u64,
        stream: &Arc<Stream>,
        call: u64,
        bytes_max: usize,
        empty: WithoutEvents,
    ) -> Result<Option<WatchResponse>, Error> {
        let idle = empty != WithoutEvents::Wait;
        // Read `woken` before taking the ready cursors. Then every cursor with an unread event up to that revision is
        // already marked as ready, and the answer cannot claim more progress than the cursors have made.
        let progress = self.watches.woken();
        let Some(reading) = stream.cursors().take_ready(call) else {
            return Ok(Some(stream.outdated_call()));
        };
        if reading.is_empty() && !idle {
            return Ok(None);
        }
        failpoint(Failpoint::WatchHistory);
        // Open the view after taking the cursors, so that no commit is missed: a commit that woke a cursor earlier is
        // in this view, and a later commit makes the cursor ready again.
        //
        // The history is read without the stream's lock, so that a slow reader does not delay commits.
        let fail = |fault| self.state.fail(fault);
        let view = self.state.view().map_err(fail)?;
        let read = read(&view, self.state.unsaved(), reading, bytes_max, self.check.as_ref())
            .map_err(fail)?;
        let mut ended = Vec::new();
        let answer = {
            let mut cursors = stream.cursors();
            if cursors.last_call != call {
                return Ok(Some(stream.outdated_call()));
            }
            let mut updates = cursors.finish_reading(read, &mut ended);
            if empty == WithoutEvents::Report && !cursors.held.is_empty() {
                cursors.report_quiet(progress, &mut updates);
            }
            if updates.is_empty() && !idle {
                return Ok(None);
            }
            cursors.answered += 1;
            WatchResponse::Step {
                number: cursors.answered,
                progress: cursors.seen(progress),
                updates,
            }
        };
        failpoint(Failpoint::WatchAnswer);
        if !ended.is_empty() {
            let mut ranges = self.watches.ranges();
            // A later call on another thread may have undone this answer, and so have restored a cursor.
            ended.retain(|(id, _)| !stream.cursors().waiting.contains_key(id));
            ended.iter().for_each(|(id, range)| ranges.index.remove((number, *id), range));
        }
        Ok(Some(answer))
    }
}

impl WatchStreams {
    /// Removes all streams, so that the caller has to begin a new one.
    pub(crate) fn forget_all(&self) {
        let streams = std::mem::take(&mut *self.streams.lock().ignore_poison());
        for (number, stream) in streams.values() {
            forget(&self.watches, *number, stream);
        }
    }
}

impl Drop for WatchStreams {
    fn drop(&mut self) {
        self.forget_all();
    }
}

fn forget(watches: &WatchRegistry, number: u64, stream: &Stream) {
    let mut ranges = watches.ranges();
    ranges.streams.remove(&number);
    let mut cursors = stream.cursors();
    for (id, cursor) in std::mem::take(&mut cursors.waiting) {
        ranges.index.remove((number, id), &cursor.range);
    }
    cursors.last_call = FORGOTTEN;
    stream.woken.notify_one();
}

impl Cursors {
    /// Makes every cursor ready. Cursors that were not ready have seen everything before `seen`.
    fn wake_all(&mut self, seen: Position) {
        for (id, cursor) in &mut self.waiting {
            if self.ready.insert(*id) && !self.held.contains(id) {
                cursor.next = cursor.next.max(seen);
            }
        }
    }

    fn keep(&mut self, id: CursorId, cursor: Cursor) {
        self.range_bytes += cursor.range.bytes();
        if let Some(before) = self.waiting.insert(id, cursor) {
            self.range_bytes -= before.range.bytes();
        }
    }

    fn take(&mut self, id: CursorId) -> Option<Cursor> {
        self.ready.remove(&id);
        self.held.remove(&id);
        let cursor = self.waiting.remove(&id)?;
        self.range_bytes -= cursor.range.bytes();
        Some(cursor)
    }

    fn remove(&mut self, number: u64, id: CursorId, ranges: &mut Ranges) {
        if let Some(cursor) = self.take(id) {
            ranges.index.remove((number, id), &cursor.range);
        }
    }

    /// Undoes an unfinished read, and then all answers after `received`, the latest first. So each cursor ends up at the
    /// earliest of its saved positions.
    fn go_back_to(&mut self, received: u64, number: u64, ranges: &mut Ranges) {
        self.abandon_reading();
        let lost = (received - self.received) as usize..(self.answered - self.received) as usize;
        for (id, cursor) in std::mem::take(&mut self.before).drain(lost).rev().flatten() {
            if !self.waiting.contains_key(&id) {
                ranges.index.add((number, id), &cursor.range);
            }
            self.keep(id, cursor);
            self.ready.insert(id);
        }
        (self.received, self.answered) = (received, received);
    }

    /// Makes the held cursors ready if the count of `releases` has risen since they were read.
    fn retry_held(&mut self, call: u64, releases: u64) {
        // An outdated call could store a later count while the current call is about to hold a cursor.
        if self.last_call == call && std::mem::replace(&mut self.held_at, releases) != releases {
            self.ready.append(&mut self.held);
        }
    }

    /// Adds an update for each cursor that has seen all events up to `progress`. The progress of the whole stream stays
    /// behind a held cursor, and a caller that asks for the progress of another watch must not wait for that save.
    fn report_quiet(&self, progress: Revision, updates: &mut Vec<(CursorId, CursorUpdate)>) {
        let updated: BTreeSet<CursorId> = updates.iter().map(|(id, _)| *id).collect();
        let is_quiet = |id| ![&self.ready, &self.held, &updated].iter().any(|ids| ids.contains(id));
        for (id, cursor) in
            self.waiting.iter().filter(|(id, _)| is_quiet(*id)).take(REPORTED_CURSORS_MAX)
        {
            let next = Position::start_of(progress.next());
            if cursor.next.sub == 0 {
                let next = next.max(cursor.next);
                updates.push((
                    *id,
                    CursorUpdate::Changes { changes: Vec::new(), next, fragment: false },
                ));
            }
        }
    }

    /// Whether any cursor may have unread events: the last read did not finish it, or a commit has woken it since.
    fn has_more_to_read(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the cursors to read next, in order. Returns `None` if `call` is outdated.
    fn take_ready(&mut self, call: u64) -> Option<Vec<(CursorId, Cursor)>> {
        if self.last_call != call {
            return None;
        }
        let in_order = self.ready.range(self.resume_at..).chain(self.ready.range(..self.resume_at));
        let next: Vec<CursorId> = in_order.take(CURSORS_AT_ONCE).copied().collect();
        for id in &next {
            self.ready.remove(id);
            self.held.remove(id);
        }
        let cursor = |id| Some((id, self.waiting.get(&id)?.clone()));
        let next: Vec<(CursorId, Cursor)> = next.into_iter().filter_map(cursor).collect();
        self.reading = next.clone();
        Some(next)
    }

    /// Restores the positions of cursors that an outdated call was reading.
    fn abandon_reading(&mut self) {
        for (id, cursor) in std::mem::take(&mut self.reading) {
            if let Some(waiting) = self.waiting.get_mut(&id) {
                *waiting = cursor;
                self.ready.insert(id);
            }
        }
    }

    /// Advances the cursors past the events that were read, and returns the updates to send to the caller. `read`
    /// has one result for each cursor of `self.reading`, in the same order.
    fn finish_reading(
        &mut self,
        read: Vec<(CursorId, Read)>,
        ended: &mut Vec<(CursorId, KeyRange)>,
    ) -> Vec<(CursorId, CursorUpdate)> {
        let mut updates = Vec::new();
        let answer = (self.answered - self.received) as usize;
        self.before.resize_with(answer + 1, HashMap::new);
        let left = read.iter().find(|(_, read)| matches!(read, Read::Postponed)).map(|(id, _)| *id);
        let behind_last = || read.last().map(|(id, _)| CursorId(id.0.saturating_add(1)));
        self.resume_at = left.or_else(behind_last).unwrap_or(CursorId(0));
        for ((id, read), (_, was)) in read.into_iter().zip(std::mem::take(&mut self.reading)) {
            let Some(waiting) = self.waiting.get_mut(&id) else { continue };
            if matches!(read, Read::Held(_)) {
                self.held.insert(id);
            }
            match read {
                Read::Postponed => {
                    waiting.next = was.next;
                    self.ready.insert(id);
                }
                Read::Events(events) | Read::Held(events) => {
                    let Events { changes, next, fragment, more } = events;
                    // Continue at `next`, where the read has stopped. A wake-up during the read may have moved the
                    // cursor further, but keeping that position could skip events that were not read.
                    waiting.next = next;
                    if more {
                        self.ready.insert(id);
                    }
                    if more || !changes.is_empty() {
                        updates.push((id, CursorUpdate::Changes { changes, next, fragment }));
                    }
                    // Save the position before this read, so that the next answer can be undone if it is lost. If a
                    // position is already saved, keep it: an earlier read of this call found no events but has moved
                    // the cursor.
                    self.before[answer].entry(id).or_insert(was);
                }
                Read::Ended(reason) => {
                    self.take(id);
                    ended.push((id, was.range.clone()));
                    updates.push((id, CursorUpdate::Ended(reason)));
                    self.before[answer].entry(id).or_insert(was);
                }
            }
        }
        updates
    }

    /// The revision up to which every cursor has seen all events. Cursors that are neither ready nor held have seen all
    /// events up to `progress`.
    fn seen(&self, progress: Revision) -> Revision {
        let behind = self.ready.iter().chain(&self.held).filter_map(|id| self.waiting.get(id));
        let behind = behind.map(|cursor| cursor.next.revision.get().saturating_sub(1)).min();
        Revision::from(progress.get().min(behind.unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests;
