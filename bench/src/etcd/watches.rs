//! All watches on one stream, distinguished by the id that etcd assigns to each.
//!
//! ```text
//!           created                 events, by id
//! pending ──────────▶ watching ──────────────────────▶ channel of a watch
//!    │                   │ ended by etcd, or dropped and then cancelled
//!    └───────────────────┴──▶ removed
//! ```
//!
//! Invariants
//! - etcd replies to create requests in their order, so a reply belongs to the first pending one;
//! - the id is registered before the next reply is read, so no event comes too early;
//! - if a caller stops waiting for its watch, the watch is dropped and cancelled.

use super::rpc::{
    self, Event, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use super::shared::{Open, Shared, Waiting};
use crate::store::Change;
use bytes::Bytes;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

type Begun = Result<Following, Status>;
type Events = Result<Vec<Event>, Status>;

#[derive(Debug, Default)]
pub(crate) struct Watches {
    pending: VecDeque<oneshot::Sender<Begun>>,
    // Unbounded, as in Go's client: if one watch could block the stream, it would delay all others. The workload only
    // writes for a few seconds, which limits the size.
    watching: HashMap<i64, mpsc::UnboundedSender<Events>>,
}

/// A watch that etcd has created.
#[derive(Debug)]
pub(crate) struct Following {
    id: i64,
    open: Arc<Open<Watches>>,
    events: mpsc::UnboundedReceiver<Events>,
}

impl Shared<Watches> {
    pub(crate) async fn follow(&self, prefix: &Bytes) -> Begun {
        let (word, begun) = oneshot::channel();
        let create = WatchCreateRequest {
            key: prefix.clone(),
            range_end: rpc::end_of(prefix),
            start_revision: 0,
        };
        let request = WatchRequest { create: Some(create), cancel: None };
        self.ask(request, |watches| watches.pending.push_back(word));
        begun.await.unwrap_or_else(|_| Err(Status::unavailable("the connection is gone")))
    }
}

impl Following {
    pub(crate) async fn next(&mut self) -> Result<Vec<Change>, Status> {
        loop {
            let events = self.events.recv().await;
            let events = events.unwrap_or_else(|| Err(Status::cancelled("the watch has ended")))?;
            // etcd may also send a reply without events to report its progress.
            if !events.is_empty() {
                return Ok(events.into_iter().filter_map(change).collect());
            }
        }
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let was_watching = self.open.with(|watches| watches.watching.remove(&self.id));
        if let Some(Some(_)) = was_watching {
            let cancel = WatchCancelRequest { watch_id: self.id };
            self.open.send(WatchRequest { create: None, cancel: Some(cancel) });
        }
    }
}

impl Waiting for Watches {
    type Request = WatchRequest;

    fn answer(open: &Arc<Open<Self>>, answer: WatchResponse) {
        let untaken = open.with(|watches| watches.note(open, answer));
        // Dropping a watch takes the lock, so drop one without a caller only after the lock is released.
        drop(untaken);
    }

    fn end(self, status: &Status) {
        for word in self.pending {
            let _ = word.send(Err(status.clone()));
        }
        for events in self.watching.into_values() {
            let _ = events.send(Err(status.clone()));
        }
    }
}

impl Watches {
    /// Handles a reply. Returns a new watch whose caller has stopped waiting.
    fn note(&mut self, open: &Arc<Open<Self>>, answer: WatchResponse) -> Option<Begun> {
        let id = answer.watch_id;
        if answer.created {
            let word = self.pending.pop_front()?;
            if answer.canceled {
                return word.send(Err(Status::aborted(answer.cancel_reason))).err();
            }
            let (sender, events) = mpsc::unbounded_channel();
            self.watching.insert(id, sender);
            return word.send(Ok(Following { id, open: Arc::clone(open), events })).err();
        }
        // A dropped watch is no longer registered, but a last event may still arrive.
        if answer.canceled {
            let events = self.watching.remove(&id)?;
            let _ = events.send(Err(Status::aborted(answer.cancel_reason)));
        } else {
            let _ = self.watching.get(&id)?.send(Ok(answer.events));
        }
        None
    }
}

fn change(event: Event) -> Option<Change> {
    let is_delete = event.kind == Event::DELETE;
    let pair = event.kv?;
    Some(Change { key: pair.key, value: (!is_delete).then_some(pair.value) })
}
