//! One background task receives the changes for all watches of a client, in a single long poll to a member.
//!
//! A *cursor* is a range and a position in the history. The member keeps the cursors of a client on one *stream*. Each
//! answer of the member is one *step* of the stream, and carries the new changes of the cursors. A large revision is
//! split into *fragments* over several steps. The task puts the changes into the [`WatchBuffer`]s of the watches, from
//! which the application receives them.
//!
//! ```text
//! Watch ◀── WatchBuffer ◀─┐              ┌─ waiting call: keeps the cursors, waits for changes, can be interrupted
//! Watch ◀── WatchBuffer ◀─┼─ task ─ call ┤
//! Watch ◀── WatchBuffer ◀─┘   ▲          └─ updating call: adds or removes cursors, returns at once, never interrupted
//!   └── Open, Resume, Close ──┘
//!
//! a cursor:   joining ──updating call──▶ on the stream ──buffer full──▶ paused ──buffer empty──▶ joining
//! ```
//!
//! Watches with the same *plan* (range and options) share a cursor. If a thousand tasks of a program watch its
//! configuration, the member sends each change once, and this task passes it to all of them. A new watch shares a
//! cursor only if that cursor has not passed the position of the watch. If a buffer is full, its watch leaves the
//! cursor until the buffer is empty.
//!
//! A *waiting call* returns only when there are changes or its wait is over. So when a new watch needs a cursor, the
//! task cancels the waiting call, and sends an *updating call*, which adds and removes cursors. This is safe, because a
//! waiting call changes nothing at the member: if its answer is lost, the next call asks for the same step again. An
//! updating call is never interrupted. Otherwise a program that opens watches fast enough would interrupt every call,
//! and never get an answer. A [prompt](super::prompts) (progress request) also causes an updating call.
//!
//! A remote member may also *push* steps to a waiting call, which then goes on (`member/requests/watches`).
//!
//! Invariants
//! - A watch receives each revision once, complete and in order, and misses none. The task drops changes before the
//!   position of the watch, and joins the fragments of a revision. If a lost answer leaves the state of the stream
//!   unknown, the task starts a new stream, whose cursors begin at the positions of their watches.
//! - A slow watch takes no more memory than one full buffer, and does not delay others: it leaves its cursor until its
//!   buffer is empty.
//! - Positions advance with the stream even if nothing matches. One shared `Progress` records that for all watches.
//! - The channel to the task is unbounded, so that destructors can send without waiting. Its length is still limited:
//!   the number of watches has a maximum, and each watch has at most three messages in the channel. All pending
//!   progress requests share one message.
//! - When the task ends, for whatever reason, every watch ends with [`Reason::Closed`].

use super::buffer::{BUFFER_BYTES_MAX, Progress, QueuedChanges, WatchBuffer, lock, memory_of};
use super::messages::{Message, WatchId, WatchPlan};
use super::prompts::Prompts;
use super::staleness::Staleness;
use crate::api::{
    Cursor, CursorId, CursorUpdate, Position, PushSink, Request, Response, WatchRequest,
    WatchResponse,
};
use crate::client::answers::unexpected;
use crate::client::sender::{CallTarget, RequestSender, TIMEOUT_DEFAULT};
use crate::codec::layout::Layout;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::fault::{Mutant, mutant};
use crate::types::{Changes, Revision, limits};
use crate::util::backoff::{Backoff, jitter, random};
use crate::util::erased::{Gather, sort_by};
use bytes::Bytes;
use futures::channel::mpsc::unbounded;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, select_biased};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// The upper and lower bound of the answer size, in bytes of events, that the task requests in each call. The task
/// halves the requested size after a timeout, and doubles it after a fast answer.
const ANSWER_BYTES_MAX: u32 = 1024 * 1024;
const ANSWER_BYTES_MIN: u32 = 16 * 1024;
/// A watch does not share a cursor that is more than this many revisions behind it, because the watch would have to
/// wait for the cursor to catch up.
const BEHIND_MAX: u64 = 1000;
/// The task adds no more cursors to a call once their range bounds take this many bytes.
const ADDED_BYTES_MAX: usize = 256 * 1024;
/// The longest pause before the next call if a waiting call has returned no changes.
const EMPTY_ANSWER_PAUSE: Duration = Duration::from_millis(20);
/// A range is *busy* if one answer has at least this many revisions for it. A remote client then delays its next call
/// by [`BUSY_PAUSE`] to batch more events, because one call costs as much as dozens of events.
const BUSY_REVISIONS: usize = 8;
const BUSY_PAUSE: Duration = Duration::from_millis(1);
/// The client skips `BUSY_PAUSE` after an answer of this size: larger batches would save little, and fill the buffers.
const BUSY_BYTES_MAX: usize = BUFFER_BYTES_MAX / 4;

/// The state of the background task that fetches the changes for all watches of a client.
pub(super) struct MultiplexerLoop {
    sender: RequestSender,
    messages: mpsc::UnboundedReceiver<Message>,
    open: Arc<AtomicUsize>,
    watches: BTreeMap<WatchId, WatchEntry>,
    /// The cursors that are on the stream, or are being added to it.
    cursors: HashMap<CursorId, SharedCursor>,
    /// The newest cursor for each plan (range and options). New watches with the same plan can share the cursor.
    cursor_by_plan: HashMap<WatchPlan, CursorId>,
    /// Watches that need a cursor. Some of them may be closed already.
    joining: VecDeque<WatchId>,
    /// Cursors that the member has to remove.
    removed: VecDeque<CursorId>,
    stream: u64,
    /// The number of the latest call.
    call: u64,
    /// The number of the latest step. If it is 0, the next call begins a new stream.
    after: u64,
    cursor_ids: u64,
    /// The size limit that the next call sets for its answer. The task adapts it to how long answers take.
    bytes_max: u32,
    /// Whether to delay the next call by [`BUSY_PAUSE`] to batch events. Only waiting calls (long polls) are delayed.
    is_busy: bool,
    /// The progress of the stream. Only this task writes it; watches read it to compute their positions.
    progress: Arc<Mutex<Progress>>,
    pub(super) prompts: Arc<Prompts>,
    /// The number of the latest prompt (a call of `Watch::progress`) that the task has noticed.
    latest_prompt: u64,
    /// The number of the latest prompt (a call of `Watch::progress`) that the task has answered.
    pub(super) answered_prompt: watch::Sender<u64>,
    pub(super) staleness: Arc<Staleness>,
    backoff: Backoff,
}

/// The task's state for one watch.
struct WatchEntry {
    buffer: Arc<WatchBuffer>,
    plan: WatchPlan,
    cursor: Option<CursorId>,
    /// The fragments received so far of an incomplete revision, if the watch left its cursor in the middle of it.
    partial: Option<Arc<Changes>>,
}

/// A cursor and the watches that share it. A watch may join only if the cursor has not passed the position of the
/// watch.
struct SharedCursor {
    plan: WatchPlan,
    watches: BTreeSet<WatchId>,
    /// The position after the last changes that the cursor has delivered. Steps without changes for this cursor do not
    /// update this field, so the cursor may be further on. The method `position` returns its current position.
    next: Position,
    /// Whether the member has answered the call that added this cursor to the stream.
    is_on_stream: bool,
    /// The fragments received so far of a revision that is not complete yet.
    partial: Option<Arc<Changes>>,
}

impl SharedCursor {
    fn position(&self, progress: Progress) -> Position {
        match self.is_on_stream {
            true => self.next.max(Position::start_of(progress.revision.next())),
            false => self.next,
        }
    }
}

/// A call for the next step of the stream.
struct WatchCall {
    sent: Instant,
    request: WatchRequest,
    joining: Vec<CursorId>,
    /// Whether this is a waiting call: it adds and removes no cursors, waits for changes, and can be interrupted.
    is_waiting: bool,
    /// The number of the latest prompt (a call of `Watch::progress`) that this call answers.
    prompt: u64,
}

impl MultiplexerLoop {
    pub(super) fn new(
        sender: RequestSender,
        messages: mpsc::UnboundedReceiver<Message>,
        open: Arc<AtomicUsize>,
        progress: Arc<Mutex<Progress>>,
    ) -> Self {
        Self {
            sender,
            messages,
            open,
            watches: BTreeMap::new(),
            cursors: HashMap::new(),
            cursor_by_plan: HashMap::new(),
            joining: VecDeque::new(),
            removed: VecDeque::new(),
            stream: random(),
            call: 0,
            after: 0,
            cursor_ids: 0,
            bytes_max: ANSWER_BYTES_MAX,
            is_busy: false,
            progress,
            prompts: Arc::default(),
            latest_prompt: 0,
            answered_prompt: watch::Sender::new(0),
            staleness: Arc::default(),
            backoff: Backoff::outage(),
        }
    }

    pub(super) fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while !self.messages.is_closed() {
                while let Ok(message) = self.messages.try_recv() {
                    self.handle(message);
                }
                if self.is_idle() {
                    self.answer_prompts(self.latest_prompt);
                    let Some(message) = self.messages.recv().await else { return };
                    self.handle(message);
                    continue;
                }
                let call = self.next_call();
                let Some(answer) = self.send(&call).await else { continue };
                if let Err(pause) = self.handle_answer(&call, answer) {
                    tokio::time::sleep(pause).await;
                }
            }
        })
    }

    fn is_idle(&self) -> bool {
        self.cursors.is_empty() && self.joining.is_empty() && self.removed.is_empty()
    }

    fn answer_prompts(&self, latest: u64) {
        self.answered_prompt.send_if_modified(|it| std::mem::replace(it, latest) != latest);
    }

    /// Handles a message. Returns whether the waiting call must be interrupted for it.
    fn handle(&mut self, message: Message) -> bool {
        match message {
            Message::Open(id, buffer, plan) => {
                let entry = WatchEntry { buffer, plan, cursor: None, partial: None };
                self.watches.insert(id, entry);
                let needs_cursor = !self.share_cursor(id);
                if needs_cursor {
                    self.joining.push_back(id);
                }
                needs_cursor
            }
            Message::Resume(id) => {
                let needs_cursor = self.watches.get(&id).is_some_and(|it| it.cursor.is_none());
                if needs_cursor {
                    self.joining.push_back(id);
                }
                needs_cursor
            }
            Message::Close(id) => {
                self.open.fetch_sub(1, Ordering::Relaxed);
                let cursor = self.watches.remove(&id).and_then(|entry| entry.cursor);
                cursor.is_some_and(|cursor| self.leave_cursor(id, cursor))
            }
            Message::Prompt => {
                // A watch sends `Open` before it can request progress, and `run` handles all queued messages before the
                // next call. So the task already knows every requesting watch when that call answers the requests.
                self.latest_prompt = self.prompts.take();
                true
            }
        }
    }

    /// Lets a watch share the cursor of other watches with the same plan. Returns `false` if there is no such cursor,
    /// or if the cursor has passed the position of the watch or is too far behind it.
    fn share_cursor(&mut self, id: WatchId) -> bool {
        let progress = *lock(&self.progress);
        let Some(entry) = self.watches.get_mut(&id) else { return false };
        let Some(cursor) = self.cursor_by_plan.get(&entry.plan) else { return false };
        let Some(shared) = self.cursors.get_mut(cursor) else { return false };
        let own = entry.buffer.cursor_position(progress);
        let behind = own.revision.get().saturating_sub(shared.position(progress).revision.get());
        // A watch that holds the first fragments of a revision can share the cursor only if the cursor holds the same
        // fragments, because the member sends only the rest of that revision.
        let is_same = match (&entry.partial, &shared.partial) {
            (None, _) => true,
            (Some(own), Some(shared)) => Arc::ptr_eq(own, shared),
            (Some(_), None) => false,
        };
        if own < shared.next || behind > BEHIND_MAX || !is_same {
            return false;
        }
        entry.partial = None;
        entry.cursor = Some(*cursor);
        if shared.is_on_stream {
            entry.buffer.advance(shared.position(progress));
            entry.buffer.join_stream(progress.step);
        }
        shared.watches.insert(id)
    }

    /// Takes a watch off its cursor. If no other watch shares the cursor, removes the cursor and returns `true`.
    fn leave_cursor(&mut self, id: WatchId, cursor: CursorId) -> bool {
        let Some(shared) = self.cursors.get_mut(&cursor) else { return false };
        shared.watches.remove(&id);
        let is_unused = shared.watches.is_empty();
        if is_unused {
            self.forget_cursor(cursor);
            self.removed.push_back(cursor);
        }
        is_unused
    }

    fn forget_cursor(&mut self, cursor: CursorId) -> Option<SharedCursor> {
        let shared = self.cursors.remove(&cursor)?;
        if self.cursor_by_plan.get(&shared.plan) == Some(&cursor) {
            self.cursor_by_plan.remove(&shared.plan);
        }
        Some(shared)
    }

    /// Builds the next call. It adds and removes as many cursors as fit into one call.
    fn next_call(&mut self) -> WatchCall {
        let progress = *lock(&self.progress);
        let (mut added, mut joining, mut bytes) = (Vec::new(), Vec::new(), 0);
        while added.len() < limits::BATCH_MAX && bytes < ADDED_BYTES_MAX {
            let Some(id) = self.joining.pop_front() else { break };
            let has_none = |entry: &WatchEntry| entry.cursor.is_none();
            if !self.watches.get(&id).is_some_and(has_none) || self.share_cursor(id) {
                continue;
            }
            let Some(entry) = self.watches.get_mut(&id) else { continue };
            self.cursor_ids += 1;
            let cursor = CursorId(self.cursor_ids);
            entry.cursor = Some(cursor);
            let mut next = entry.buffer.cursor_position(progress);
            let shared = SharedCursor {
                plan: entry.plan.clone(),
                watches: [id].gather(),
                next,
                is_on_stream: false,
                partial: entry.partial.take(),
            };
            self.cursors.insert(cursor, shared);
            self.cursor_by_plan.insert(entry.plan.clone(), cursor);
            let WatchPlan { range, puts, deletes, prev } = entry.plan.clone();
            bytes += range.bytes();
            if mutant(Mutant::WatchSkipsWhenItResumes) {
                // A watch that resumes on a new stream skips a revision.
                if self.call > 1 && self.after == 0 {
                    next = Position { revision: next.revision.next(), sub: 0 };
                }
            }
            added.push((cursor, Cursor { range, next, puts, deletes, prev }));
            joining.push(cursor);
        }
        let removed: Vec<_> =
            self.removed.drain(..self.removed.len().min(limits::BATCH_MAX)).collect();
        self.call += 1;
        let Self { stream, call, after, .. } = *self;
        let prompt = self.latest_prompt;
        let is_prompted = prompt > *self.answered_prompt.borrow();
        let is_waiting = after > 0 && added.is_empty() && removed.is_empty() && !is_prompted;
        // The wait is random, so that the clients of a group do not all send their next call at the same time.
        let wait = if is_waiting { jitter(self.staleness.wait()) } else { Duration::ZERO };
        self.staleness.sent(wait);
        let bytes_max = self.bytes_max;
        let request =
            WatchRequest { stream, call, after, added, removed, wait, bytes_max, pushes: None };
        WatchCall { sent: Instant::now(), request, joining, is_waiting, prompt }
    }

    /// How long an answer may take in addition to the time that the member waits for changes. This is at least the
    /// default timeout, even if the application has set a shorter one: a single event may be large, and cannot be
    /// split.
    fn answer_timeout(&self) -> Duration {
        self.sender.timeout().max(TIMEOUT_DEFAULT)
    }

    /// Sends a call, and returns its answer. Returns `None` if a message or a push has interrupted a waiting call.
    async fn send(&mut self, call: &WatchCall) -> Option<Result<Response>> {
        let timeout = call.request.wait + self.answer_timeout();
        // Each call has its own channel. The member undoes a push that an interrupted call has missed, and uses its number again.
        let (sink, mut pushed) = unbounded();
        let pushes = Some(PushSink::new(move |step| sink.unbounded_send(step).is_ok()));
        let request = Request::Watch(WatchRequest { pushes, ..call.request.clone() });
        let sender = self.sender.clone();
        let pauses = std::mem::take(&mut self.is_busy) && call.is_waiting;
        let answer = pin!(async move {
            if pauses {
                tokio::time::sleep(BUSY_PAUSE).await;
            }
            sender.call(request, Some(timeout)).await
        });
        if !call.is_waiting {
            return Some(answer.await);
        }
        // The set polls the call only if the call itself is woken, and not again after each push or message.
        let mut answer = FuturesUnordered::from_iter([answer]);
        let answer = loop {
            let interrupts = select_biased! {
                step = pushed.select_next_some() => self.handle_push(call, step),
                answer = answer.select_next_some() => break answer,
                message = self.messages.recv().fuse() => self.handle(message?),
            };
            if interrupts {
                return None;
            }
        };
        // Another thread may have delivered a push and the answer between the first two polls above.
        while let Ok(step) = pushed.try_recv() {
            self.handle_push(call, step);
        }
        Some(answer)
    }

    /// Applies a pushed step. Returns whether the waiting call must be interrupted: the step is not the expected one, or
    /// has filled a buffer, so that a cursor has to be removed.
    fn handle_push(&mut self, call: &WatchCall, step: Bytes) -> bool {
        match WatchResponse::from_bytes(step) {
            Ok(WatchResponse::Step { number, progress, updates }) if number == self.after + 1 => {
                self.staleness.note_push();
                self.backoff.reset();
                self.apply_step(call, number, progress, updates);
                !self.removed.is_empty()
            }
            _ => true,
        }
    }

    /// Handles an answer. Returns `Err` with a pause if the next call has to wait.
    fn handle_answer(
        &mut self,
        call: &WatchCall,
        answer: Result<Response>,
    ) -> Result<(), Duration> {
        let after = self.after;
        self.staleness.note(&answer);
        match answer {
            Ok(
                Response::Watch(WatchResponse::Step { number, progress, updates })
                | Response::StaleWatch(WatchResponse::Step { number, progress, updates }),
            ) => {
                if number <= after {
                    // The member has repeated a step that was already handled, so the expected step is still missing.
                    return self.handle_lost_answer(call);
                }
                if number > after + 1 {
                    // A step is missing: its answer was lost, and the member has moved on. Only a new stream can get
                    // the changes of that step again.
                    self.restart_stream();
                    return Err(self.backoff.next());
                }
                // Reset the backoff only from the second answer of a stream on. Otherwise the pauses between restarts
                // would never grow if the member forgets each stream right after its first answer.
                if number > 1 {
                    self.backoff.reset();
                }
                let is_empty = updates.is_empty();
                if !is_empty && call.sent.elapsed() < self.answer_timeout() / 4 {
                    self.bytes_max = (self.bytes_max * 2).min(ANSWER_BYTES_MAX);
                }
                self.is_busy = self.sender.target() == CallTarget::Remote && is_busy(&updates);
                self.apply_step(call, number, progress, updates);
                self.answer_prompts(call.prompt);
                // Pause after a waiting call that has returned no changes. Otherwise the task would spin if the member
                // answers such calls at once instead of waiting.
                let had_pushes = after > call.request.after;
                if is_empty && call.is_waiting && !had_pushes {
                    Err(jitter(EMPTY_ANSWER_PAUSE))
                } else {
                    Ok(())
                }
            }
            Ok(Response::Watch(_) | Response::StaleWatch(_)) => {
                // The member does not know the stream.
                self.restart_stream();
                Err(self.backoff.next())
            }
            Ok(other) => {
                self.end_all(&unexpected(&other));
                Ok(())
            }
            Err(error) if error.is_retryable() => {
                tracing::debug!(%error, "watches wait for the group");
                if matches!(error.reason(), Reason::DeadlinePassed { .. }) {
                    // Ask for a smaller answer: on a slow network, the same size would time out again.
                    self.bytes_max = (self.bytes_max / 2).max(ANSWER_BYTES_MIN);
                }
                // A member forgets a stream with its connection, so do not ask for the next step.
                if self.sender.target() == CallTarget::Remote
                    && *error.reason() == Reason::ConnectionLost
                {
                    self.restart_stream();
                }
                self.handle_lost_answer(call).inspect_err(|pause| {
                    // The pause grows to this length only if several attempts have failed.
                    if *pause >= Duration::from_secs(1) {
                        let warnings = self.sender.runtime().warnings();
                        warnings.warn_in_background(
                            "watches are stale, and wait for the group",
                            &error,
                        );
                    }
                })
            }
            // The member has refused a cursor as invalid. End only the watches of the cursors that this call adds,
            // because the member has accepted all other cursors in earlier calls.
            Err(error) if error.kind() == ErrorKind::InvalidInput && !call.joining.is_empty() => {
                for cursor in &call.joining {
                    let shared = self.cursors.remove(cursor);
                    let watches = shared.into_iter().flat_map(|shared| shared.watches);
                    watches.for_each(|id| self.end(id, error.clone()));
                }
                self.restart_stream();
                Ok(())
            }
            Err(error) => {
                self.end_all(&error);
                Ok(())
            }
        }
    }

    /// Handles a call whose answer was lost. If the call may have added or removed cursors, the stream is restarted. A
    /// waiting call changes no cursors, so the next call asks for the same step again.
    fn handle_lost_answer(&mut self, call: &WatchCall) -> Result<(), Duration> {
        if !call.is_waiting {
            self.restart_stream();
        }
        Err(self.backoff.next())
    }

    /// Applies one step: delivers its changes, and advances the positions of watches without changes.
    fn apply_step(
        &mut self,
        call: &WatchCall,
        number: u64,
        progress: Revision,
        updates: Vec<(CursorId, CursorUpdate)>,
    ) {
        let before = *lock(&self.progress);
        let step = before.step + 1;
        self.after = number;
        if progress < before.revision {
            // The stream reports a lower revision than before, perhaps because a lagging member has answered. The
            // positions of watches are computed from that revision, and must not decrease. So store the current
            // position in each buffer first. Leaving and rejoining the stream does that.
            for entry in self.watches.values().filter(|entry| entry.cursor.is_some()) {
                entry.buffer.leave_stream(before);
                entry.buffer.join_stream(before.step);
            }
        }
        for cursor in &call.joining {
            let Some(shared) = self.cursors.get_mut(cursor) else { continue };
            shared.is_on_stream = true;
            for entry in shared.watches.iter().filter_map(|id| self.watches.get(id)) {
                // Record the previous step as the joining step, so that the current step advances the watch's position.
                entry.buffer.join_stream(before.step);
            }
        }
        for (cursor, update) in updates {
            match update {
                CursorUpdate::Changes { changes, next, fragment } => {
                    self.deliver(cursor, changes, next, fragment, before, step);
                }
                CursorUpdate::Ended(reason) => self.end_cursor(cursor, &reason, before),
            }
        }
        self.sender.observe_revision(progress);
        *lock(&self.progress) = Progress { step, revision: progress };
    }

    /// Puts all complete revisions into the buffers of the watches that share the cursor. If `fragment` is true, the
    /// last revision is incomplete and continues in the next step.
    fn deliver(
        &mut self,
        cursor: CursorId,
        changes: Vec<Changes>,
        next: Position,
        fragment: bool,
        before: Progress,
        step: u64,
    ) {
        let Some(shared) = self.cursors.get_mut(&cursor) else { return };
        shared.next = next;
        let entries = shared.watches.iter().filter_map(|id| Some((*id, self.watches.get(id)?)));
        let entries: Vec<(WatchId, &WatchEntry)> = entries.collect();
        let positions = entries.iter().map(|(_, entry)| entry.buffer.cursor_position(before));
        let positions: Vec<Position> = positions.collect();
        let Some(least) = positions.iter().min().map(|least| least.revision) else { return };
        let mut complete = Vec::new();
        for changes in changes.into_iter().filter(|changes| changes.revision >= least) {
            match &mut shared.partial {
                Some(partial) if partial.revision == changes.revision => {
                    Arc::make_mut(partial).events.extend(changes.events);
                }
                partial => complete.extend(partial.replace(Arc::new(changes))),
            }
        }
        if !fragment {
            complete.extend(shared.partial.take());
        }
        // Record that the client has seen these changes, so that its later reads return no older state. `apply_step`
        // records only the revision that the whole stream has reached, which is lower while other cursors catch up.
        if let Some(last) = complete.last() {
            self.sender.observe_revision(last.revision);
        }
        let complete: Vec<_> = complete.into_iter().map(QueuedChanges::new).collect();
        let mut full = Vec::new();
        for ((id, entry), position) in entries.into_iter().zip(positions) {
            // A watch may be ahead of the cursor that it shares, so skip the revisions before its position.
            let own = complete.iter().filter(|queued| queued.revision() >= position.revision);
            if !entry.buffer.fill(own.cloned(), next.max(position), step) {
                full.push(id);
            }
        }
        full.into_iter().for_each(|id| self.pause(id));
    }

    /// Takes a watch with a full buffer off its cursor.
    fn pause(&mut self, id: WatchId) {
        let Some(entry) = self.watches.get_mut(&id) else { return };
        let Some(cursor) = entry.cursor.take() else { return };
        // Keep the fragments of an incomplete revision: the watch's next cursor sends only the rest of that revision.
        entry.partial = self.cursors.get(&cursor).and_then(|shared| shared.partial.clone());
        self.leave_cursor(id, cursor);
    }

    /// Handles a cursor that the member has ended. Its watches end too, with one exception: if the reason is a
    /// compaction, a watch whose own position is still in the history gets a new cursor.
    fn end_cursor(&mut self, cursor: CursorId, reason: &Reason, before: Progress) {
        let Some(shared) = self.forget_cursor(cursor) else { return };
        for id in shared.watches {
            let Some(entry) = self.watches.get_mut(&id) else { continue };
            let position = entry.buffer.leave_stream(before);
            match reason {
                Reason::Compacted { at } if position >= Position::start_of(*at) => {
                    entry.cursor = None;
                    self.joining.push_back(id);
                }
                reason => self.end(id, reason.clone().into()),
            }
        }
    }

    /// Ends one watch with `error`. The caller has already removed the cursor of the watch.
    fn end(&mut self, id: WatchId, error: Error) {
        if let Some(entry) = self.watches.remove(&id) {
            entry.buffer.end(error, *lock(&self.progress));
        }
    }

    fn end_all(&mut self, error: &Error) {
        let progress = *lock(&self.progress);
        for (_, entry) in std::mem::take(&mut self.watches) {
            entry.buffer.end(error.clone(), progress);
        }
        self.restart_stream();
    }

    /// Begins a new stream, on which every watch continues at its position.
    ///
    /// The new stream gets a new id, and cursor ids are never reused. Otherwise a member could confuse it with an older
    /// stream of this client, which the member may still hold if the client switched to another member and back.
    fn restart_stream(&mut self) {
        let progress = *lock(&self.progress);
        self.stream = random();
        self.after = 0;
        self.cursor_by_plan.clear();
        self.removed.clear();
        self.joining.clear();
        let cursors = std::mem::take(&mut self.cursors);
        let mut joining = Vec::new();
        for (id, entry) in &mut self.watches {
            let position = entry.buffer.leave_stream(progress);
            if let Some(shared) = entry.cursor.take().and_then(|cursor| cursors.get(&cursor)) {
                entry.partial.clone_from(&shared.partial);
            }
            if !entry.buffer.is_paused() {
                joining.push((position, *id));
            }
        }
        // Let the watch with the lowest position get its cursor first, so that the others can share that cursor. A
        // watch cannot share a cursor that is ahead of it.
        sort_by(&mut joining, Ord::cmp);
        self.joining.extend(joining.into_iter().map(|(_, id)| id));
    }
}

/// Whether an answer is smaller than `BUSY_BYTES_MAX` and shows that a range is [busy](BUSY_REVISIONS).
fn is_busy(updates: &[(CursorId, CursorUpdate)]) -> bool {
    let mut of_cursors = updates.iter().filter_map(|(_, update)| match update {
        CursorUpdate::Changes { changes, .. } => Some(changes),
        CursorUpdate::Ended(_) => None,
    });
    let bytes: usize = of_cursors.clone().flatten().map(memory_of).sum();
    bytes < BUSY_BYTES_MAX && of_cursors.any(|changes| changes.len() >= BUSY_REVISIONS)
}

impl Drop for MultiplexerLoop {
    fn drop(&mut self) {
        self.messages.close();
        while let Ok(message) = self.messages.try_recv() {
            self.handle(message);
        }
        let (closed, progress) = (self.sender.closed(), *lock(&self.progress));
        for entry in self.watches.values() {
            entry.buffer.end(closed.clone(), progress);
        }
    }
}
