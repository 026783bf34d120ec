//! The service `Watch`. One stream carries many watches, and each of them is a [`Watch`] of quorate.
//!
//! ```text
//! requests ── create, cancel, progress ──┐
//! watches that have changes ─────────────┼─▶ outbox ─▶ answers
//! answers to `Watch::progress`, timer ───┘
//! ```
//!
//! Invariants
//! - The stream works only while its outbox is empty, and the outbox is emptied only as fast as the client reads. A client
//!   that does not read therefore holds no more than the buffers of its watches. It loses no events: a watch with a full
//!   buffer continues from the history.
//! - A progress answer with revision `r` follows all events up to `r`, and no later event. Clients resume from it.

use super::numbers::revision;
use super::operations::{key_range, no_keys};
use crate::codec::Messages;
use crate::connection::{Connection, Shared};
use crate::errors::{to_status, too_many_requests};
use crate::messages::watch_create_request::FilterType;
use crate::messages::watch_request::RequestUnion;
use crate::messages::{Event, WatchCreateRequest, WatchRequest, WatchResponse};
use futures::future::{BoxFuture, OptionFuture};
use futures::task::ArcWake;
use futures::{StreamExt, stream};
use prost::Message;
use quorate::auth::Permission;
use quorate::{ErrorKind, Reason, Revision, Watch};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

/// The id in an answer that is meant for all watches of the stream, or for none.
const NO_WATCH: i64 = -1;
/// An answer gets no further revision once its events have this many bytes.
const BATCH_BYTES: usize = 128 << 10;
/// If the client has asked for fragments, an answer is split into parts of at most this size, or of one event.
const FRAGMENT_BYTES: usize = quorate::limits::REQUEST_BYTES_MAX;
/// How often a quiet watch with `progress_notify` gets the revision.
const NOTIFY_EVERY: Duration = Duration::from_secs(5);
/// The pause before the next attempt to report progress, if a watch was behind.
const RETRY_PAUSE: Duration = Duration::from_millis(2);
/// The most answers that one attempt to report progress, or one turn of the woken watches, puts into the outbox.
const DRAINED_MAX: usize = 64;

pub(crate) fn watch(
    connection: Arc<Connection>,
    requests: Messages<WatchRequest>,
) -> Messages<WatchResponse> {
    let (wake, woken) = mpsc::unbounded_channel();
    let mut timer = interval_at(Instant::now() + NOTIFY_EVERY, NOTIFY_EVERY);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stream = WatchStream {
        connection,
        requests: Some(requests),
        watches: HashMap::new(),
        next_id: 0,
        wake,
        woken,
        outbox: VecDeque::new(),
        newest_sent: Revision::from(0),
        asked: None,
        is_notify_due: false,
        progress: None,
        timer,
    };
    // The box saves moving the whole stream for each answer.
    stream::try_unfold(Box::new(stream), async |mut stream| {
        Ok(stream.next().await?.map(|answer| (answer, stream)))
    })
    .boxed()
}

struct WatchStream {
    connection: Arc<Connection>,
    /// `None` once the client has sent its last request. Its watches go on.
    requests: Option<Messages<WatchRequest>>,
    watches: HashMap<i64, OpenWatch>,
    next_id: i64,
    /// The channel has the ids of watches that may have changes, each at most once.
    wake: mpsc::UnboundedSender<i64>,
    woken: mpsc::UnboundedReceiver<i64>,
    outbox: VecDeque<WatchResponse>,
    /// The highest revision of the answers with events that were put into the outbox.
    newest_sent: Revision,
    /// If the client has asked for progress, the revision of the member at that time. The answer must not be lower.
    asked: Option<Revision>,
    /// Whether the timer has fired, and the watches with `progress_notify` have not been served yet.
    is_notify_due: bool,
    /// The running call that brings the positions of all watches up to date.
    progress: Option<BoxFuture<'static, quorate::Result<Revision>>>,
    timer: Interval,
}

struct OpenWatch {
    watch: Watch,
    signal: Arc<Signal>,
    start: Revision,
    /// The revision of the member when the watch was created.
    created: Revision,
    wants_fragments: bool,
    wants_progress: bool,
    /// Whether the watch has had no events since the timer last fired.
    is_quiet: bool,
    _counted: CountedWatch,
}

impl OpenWatch {
    /// The revision up to which the watch has delivered all events.
    fn reached(&self) -> Revision {
        Revision::from(self.watch.position().get().saturating_sub(1))
    }
}

/// Counts a watch for the limit of its connection and for `/metrics`, until it is dropped.
struct CountedWatch {
    shared: Arc<Shared>,
    _permit: OwnedSemaphorePermit,
}

impl CountedWatch {
    fn new(connection: &Connection) -> Option<Self> {
        let _permit = Arc::clone(&connection.limits.watches).try_acquire_owned().ok()?;
        connection.shared.counters.watches.fetch_add(1, Ordering::Relaxed);
        Some(Self { shared: Arc::clone(&connection.shared), _permit })
    }
}

impl Drop for CountedWatch {
    fn drop(&mut self) {
        self.shared.counters.watches.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The waker of one watch. It tells the stream which watch has changes, so that the stream need not poll all of them.
struct Signal {
    id: i64,
    is_queued: AtomicBool,
    wake: mpsc::UnboundedSender<i64>,
}

impl ArcWake for Signal {
    fn wake_by_ref(signal: &Arc<Self>) {
        if !signal.is_queued.swap(true, Ordering::SeqCst) {
            // This fails only if the stream has ended.
            let _ = signal.wake.send(signal.id);
        }
    }
}

/// The reason for a denied watch. etcd sends the error as Go prints it, and clients compare the whole text.
fn denial_reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

impl WatchStream {
    /// The next answer. `None` if there can be none any more.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        loop {
            if let Some(answer) = self.outbox.pop_front() {
                return Ok(Some(answer));
            }
            if self.requests.is_none() && self.watches.is_empty() && self.asked.is_none() {
                return Ok(None);
            }
            if self.progress.is_none() && (self.asked.is_some() || self.is_notify_due) {
                self.begin_progress(None);
                continue;
            }
            tokio::select! {
                Some(request) = OptionFuture::from(self.requests.as_mut().map(StreamExt::next)) => match request {
                    Some(request) => Box::pin(self.handle(request?)).await?,
                    None => self.requests = None,
                },
                Some(id) = self.woken.recv() => self.read_woken(id)?,
                // An error needs no handling here: if it has ended a watch, `read` gets it too.
                Some(_) = OptionFuture::from(self.progress.as_mut()) => {
                    self.progress = None;
                    Box::pin(self.report_progress()).await?;
                }
                _ = self.timer.tick() => self.is_notify_due = self.watches.values().any(|open| open.wants_progress),
            }
        }
    }

    fn answer(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse {
            header: self.connection.header(revision),
            watch_id,
            ..WatchResponse::default()
        }
    }

    async fn handle(&mut self, request: WatchRequest) -> Result<(), Status> {
        let present = self.connection.newest_revision().await?;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let answer = match self.create(&create, present).await {
                    Ok(id) => self.answer(id, present),
                    Err(cancel_reason) => WatchResponse {
                        canceled: true,
                        cancel_reason,
                        ..self.answer(NO_WATCH, present)
                    },
                };
                self.outbox.push_back(WatchResponse { created: true, ..answer });
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                let answer =
                    WatchResponse { canceled: true, ..self.answer(cancel.watch_id, present) };
                self.outbox.extend(self.watches.remove(&cancel.watch_id).map(|_| answer));
            }
            // If an earlier request for progress is still waiting, one answer serves both. `asked` keeps the revision
            // of the earlier request. If each request raised it, a busy stream might never reach it, and never answer.
            Some(RequestUnion::ProgressRequest(_)) => drop(self.asked.get_or_insert(present)),
            // A request of a newer client.
            None => {}
        }
        Ok(())
    }

    /// Opens a watch and returns its id, or the reason why it is refused.
    async fn create(
        &mut self,
        request: &WatchCreateRequest,
        present: Revision,
    ) -> Result<i64, String> {
        let (key, end) =
            (if request.key.is_empty() { &[0] } else { &request.key[..] }, &request.range_end[..]);
        if request.start_revision < 0 {
            return Err(crate::errors::compacted().message().to_owned());
        }
        if !matches!(end, [] | [0]) && key >= end {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        // A watch with a start revision opens without a request, so the client would report a denial only later.
        let allowed = self.connection.require(Permission::read(key_range(key, end))).await;
        allowed.map_err(|status| denial_reason(&status))?;
        let counted = CountedWatch::new(&self.connection)
            .ok_or_else(|| too_many_requests().message().to_owned())?;
        let start = revision(request.start_revision).unwrap_or(present.next());
        let [puts, deletes] = [FilterType::Noput, FilterType::Nodelete]
            .map(|it| !request.filters.contains(&it.into()));
        let range = if puts || deletes { key_range(key, end) } else { no_keys() };
        let watch = self.connection.client.watch(range).from(start);
        let watch = if request.prev_kv { watch.prev() } else { watch };
        let watch = match (puts, deletes) {
            (true, false) => watch.puts_only(),
            (false, true) => watch.deletes_only(),
            _ => watch,
        };
        let watch = watch.await.map_err(|error| to_status(error).message().to_owned())?;
        let id = if request.watch_id == 0 { self.free_id() } else { request.watch_id };
        let signal =
            Arc::new(Signal { id, is_queued: AtomicBool::new(false), wake: self.wake.clone() });
        ArcWake::wake_by_ref(&signal);
        let (wants_fragments, wants_progress) = (request.fragment, request.progress_notify);
        let open = OpenWatch {
            watch,
            signal,
            start,
            created: present,
            wants_fragments,
            wants_progress,
            is_quiet: true,
            _counted: counted,
        };
        self.watches.insert(id, open);
        Ok(id)
    }

    fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Reads the watch `id` and further woken ones. Polling the requests and the timer after each of them would take the
    /// lock of the HTTP/2 connection once for each answer.
    fn read_woken(&mut self, mut id: i64) -> Result<(), Status> {
        let mut bytes = 0;
        for turns_left in (0..DRAINED_MAX).rev() {
            if let Some(open) = self.watches.get(&id) {
                open.signal.is_queued.store(false, Ordering::SeqCst);
            }
            bytes += self.read(id)?;
            if turns_left == 0 || bytes >= BATCH_BYTES {
                break;
            }
            let Ok(next) = self.woken.try_recv() else { break };
            id = next;
        }
        Ok(())
    }

    /// Moves the changes that have arrived for one watch into the outbox, until they reach `BATCH_BYTES`. Returns their
    /// bytes.
    fn read(&mut self, id: i64) -> Result<usize, Status> {
        let Some(open) = self.watches.get_mut(&id) else { return Ok(0) };
        let waker = futures::task::waker_ref(&open.signal);
        let (mut events, mut bytes, mut last, mut end) = (Vec::new(), 0, None, None);
        while end.is_none() {
            if bytes >= BATCH_BYTES {
                // Let the other watches have their turn before this one continues.
                waker.wake_by_ref();
                break;
            }
            match open.watch.poll_next_unpin(&mut Context::from_waker(&waker)) {
                Poll::Ready(Some(Ok(changes))) => {
                    last = Some(changes.revision);
                    let converted = changes.events.into_iter().map(Event::from);
                    events.extend(converted.inspect(|event| bytes += event.encoded_len()));
                }
                Poll::Ready(Some(Err(error))) => end = Some(error),
                Poll::Ready(None) | Poll::Pending => break,
            }
        }
        if let Some(last) = last {
            open.is_quiet = false;
            // As in etcd, an answer from the history has the revision of the member. But some clients resume from the
            // header, so it never passes an event that the watch has not delivered.
            let revision =
                if last < open.created { open.reached().clamp(last, open.created) } else { last };
            let is_split = open.wants_fragments && bytes > FRAGMENT_BYTES;
            self.newest_sent = self.newest_sent.max(revision);
            match is_split {
                true => self.send_fragments(self.answer(id, revision), events),
                false => {
                    self.outbox.push_back(WatchResponse { events, ..self.answer(id, revision) })
                }
            }
        }
        let Some(error) = end else { return Ok(bytes) };
        let mut answer = WatchResponse { canceled: true, ..self.answer(id, 0.into()) };
        match (error.reason(), error.kind()) {
            (Reason::Compacted { at }, _) => answer.compact_revision = at.get().cast_signed(),
            (_, ErrorKind::PermissionDenied | ErrorKind::Unauthenticated) => {
                answer.cancel_reason = denial_reason(&to_status(error));
            }
            // The member has stopped. Ending the stream makes the client continue at another one.
            _ => return Err(to_status(error)),
        }
        self.watches.remove(&id);
        self.outbox.push_back(answer);
        Ok(bytes)
    }

    /// Puts events into the outbox, in copies of `empty` that have at most `FRAGMENT_BYTES`, or one event.
    fn send_fragments(&mut self, empty: WatchResponse, events: Vec<Event>) {
        let (mut answer, mut bytes) = (empty.clone(), 0);
        for event in events {
            let event_bytes = event.encoded_len();
            if bytes + event_bytes > FRAGMENT_BYTES && bytes > 0 {
                let full = std::mem::replace(&mut answer, empty.clone());
                self.outbox.push_back(WatchResponse { fragment: true, ..full });
                bytes = 0;
            }
            bytes += event_bytes;
            answer.events.push(event);
        }
        self.outbox.push_back(answer);
    }

    fn begin_progress(&mut self, pause: Option<Duration>) {
        // `progress()` on any one watch updates the positions of all watches of the connection, so one call is enough.
        self.progress = self.watches.values().next().map(|open| {
            let progress = open.watch.progress();
            Box::pin(async move {
                OptionFuture::from(pause.map(tokio::time::sleep)).await;
                progress.await
            }) as _
        });
        if self.progress.is_none() {
            self.is_notify_due = false;
            let asked =
                self.asked.take().map(|asked| self.answer(NO_WATCH, asked.max(self.newest_sent)));
            self.outbox.extend(asked);
        }
    }

    /// Sends the progress that is due. If a watch is still behind, this tries again after a pause.
    async fn report_progress(&mut self) -> Result<(), Status> {
        let present = self.connection.newest_revision().await?;
        // A client resumes its watches from a progress answer. So a watch that begins in the future must get none, or it
        // would later see changes from before its start.
        let has_begun = |open: &OpenWatch| open.start <= present.next();
        if std::mem::take(&mut self.is_notify_due) {
            let mut due = Vec::new();
            for (id, open) in
                self.watches.iter_mut().filter(|(_, open)| open.wants_progress && has_begun(open))
            {
                due.extend(
                    std::mem::replace(&mut open.is_quiet, true).then(|| (*id, open.reached())),
                );
            }
            let answers: Vec<_> =
                due.into_iter().map(|(id, revision)| self.answer(id, revision)).collect();
            self.outbox.extend(answers);
        }
        let Some(asked) = self.asked.take().filter(|_| self.watches.values().all(has_begun)) else {
            return Ok(());
        };
        let is_pending = |open: &OpenWatch| open.signal.is_queued.load(Ordering::SeqCst);
        let pending: Vec<i64> =
            self.watches.iter().filter(|(_, it)| is_pending(it)).map(|(id, _)| *id).collect();
        for id in pending {
            if self.outbox.len() < DRAINED_MAX {
                self.read(id)?;
            }
        }
        // The answer applies to all watches, so it must not be below the start of any of them either.
        let starts = self.watches.values().map(|open| Revision::from(open.start.get() - 1));
        let needed = starts.fold(asked.max(self.newest_sent), Revision::max);
        match self.watches.values().map(OpenWatch::reached).min().unwrap_or(needed) {
            lowest if lowest >= needed => self.outbox.push_back(self.answer(NO_WATCH, lowest)),
            _ => {
                self.asked = Some(asked);
                self.begin_progress(Some(RETRY_PAUSE));
            }
        }
        Ok(())
    }
}
