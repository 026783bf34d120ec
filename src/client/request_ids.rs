//! Ids of write requests. The group applies a write that it receives several times only once.
//!
//! Before its first write a client *registers*: it asks the group for a client id. The client gives its writes sequence
//! numbers from 1. A request id is the pair of client id and sequence number, and each retry of a write carries the
//! same pair. A write and its number are *outstanding* while the client waits for the answer. The group keeps the
//! answers to all outstanding writes.
//!
//! ```text
//! put ──▶ client 7, sequence 41 ──▶ sent ── no answer ──▶ sent again ──▶ answered: 41 is no longer outstanding
//!         └─ outstanding: 41 43 44. The lowest is sent with each write: the group can forget the answers below it
//! ```
//!
//! Invariants
//! - A sequence number belongs to one write and is never reused.
//! - Each client id has its own sequence numbers. A write carries the lowest outstanding number of its own client id,
//!   even if the client has got a newer id since.
//! - Outstanding numbers lie within [`limits::OUTSTANDING_MAX`] of each other, because the group keeps only that many
//!   answers per client id. A new write waits while its number would exceed that span. If one slow write blocks the
//!   others in this way for [`BLOCKED_MAX`], the client registers again, and the blocked writes use the new client id.
//! - A write whose deadline has passed is not outstanding, even if its future was neither polled nor dropped. It is
//!   never sent again.
//! - A background task registers the client. Otherwise the registration would run in the future of the first write, and
//!   all other writes would hang if the application stopped polling that future.

use super::runtime::{RuntimeHandle, yield_now};
use crate::api::{Applied, RequestOrigin};
use crate::error::{Error, Reason, Result};
use crate::types::limits;
use crate::util::backoff::Backoff;
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use futures::future::select;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// If the group refuses a registration because it remembers too many clients, the client registers again after this
/// time.
const REFUSAL_LASTS: Duration = Duration::from_secs(600);
/// How long one slow write may block all others before they continue with a new client id.
const BLOCKED_MAX: Duration = Duration::from_secs(2);

/// Gives an id to each write of a client.
///
/// All clones of a client share one `RequestIds`, and so do all clients of a node. Otherwise a program that makes a
/// client for each request would use up the [`limits::CLIENTS_MAX`] client ids that the group can remember.
#[derive(Debug, Default)]
pub(crate) struct RequestIds {
    sequences: Arc<Mutex<Sequences>>,
    client_id: Arc<watch::Sender<ClientId>>,
    registration: Mutex<Tasks>,
    waiters: Arc<Waiters>,
    /// Why the latest registration failed, if it did.
    last_error: Arc<Mutex<Option<Error>>>,
}

/// The id that the group has given to this client.
#[derive(Clone, Debug, Default)]
enum ClientId {
    /// The client has not registered, or the group has forgotten it.
    #[default]
    Unknown,
    Requested,
    Known(u64),
    /// The group refused the registration at this time, because it remembered too many other clients.
    Refused(Instant),
    Failed(Error),
}

/// The writes that wait for a sequence number, because the next number would be too far above the lowest outstanding
/// one.
#[derive(Debug, Default)]
struct Waiters {
    /// Wakes waiting writes. If the lowest outstanding sequence number rises by `n`, then `n` more writes can start, so
    /// up to `n` writes are woken.
    freed: Notify,
    count: AtomicUsize,
}

/// Keeps one write counted in `Waiters::count` until this guard is dropped.
struct CountedWaiter<'a>(&'a Waiters);

impl<'a> CountedWaiter<'a> {
    fn new(waiters: &'a Waiters) -> Self {
        waiters.count.fetch_add(1, Ordering::Relaxed);
        Self(waiters)
    }
}

impl Drop for CountedWaiter<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The sequence numbers of one client id.
#[derive(Debug, Default)]
struct Sequences {
    client: u64,
    last: u64,
    /// The numbers of the writes that still wait for an answer, with their deadlines, in ascending order.
    outstanding: VecDeque<(u64, Instant)>,
    /// The sequence number of the latest slow write that has blocked other writes, and since when it has blocked them.
    blocking: Option<(u64, Instant)>,
}

impl Sequences {
    /// The lowest outstanding number, or the next number if none is outstanding.
    fn lowest_outstanding(&self) -> u64 {
        self.outstanding.front().map_or(self.last + 1, |lowest| lowest.0)
    }

    /// Checks whether the next number would be too far above the lowest outstanding one. If so, the write with the
    /// lowest number blocks new writes. The result is then the time at which it began to block them, and its deadline.
    fn blocked_by(&mut self) -> Option<(Instant, Instant)> {
        while let Some(&(lowest, deadline)) = self.outstanding.front() {
            let span = self.last + 1 - lowest;
            if span < limits::OUTSTANDING_MAX as u64 {
                break;
            }
            let now = Instant::now();
            if deadline > now {
                let known = self.blocking.filter(|(known, _)| *known == lowest);
                let (_, since) = *self.blocking.insert(known.unwrap_or((lowest, now)));
                return Some((since, deadline));
            }
            // The deadline of this write has passed, so it is not sent again, although its future still exists.
            self.outstanding.pop_front();
        }
        None
    }
}

/// The id of one write. The write is outstanding until this is dropped.
#[derive(Debug)]
pub(super) struct RequestId {
    sequences: Arc<Mutex<Sequences>>,
    client_id: Arc<watch::Sender<ClientId>>,
    waiters: Arc<Waiters>,
    client: u64,
    sequence: u64,
    /// The lowest sequence number that still waited for an answer when this id was allocated.
    lowest_outstanding: u64,
}

/// Why there is no sequence number for a write yet.
enum Unavailable {
    /// A slow write still waits for its answer, and the next sequence number would be too far above its number.
    Blocked { since: Instant, deadline: Instant },
    /// The client id that was passed to `take` is older than the client id that `Sequences` now counts for.
    Outdated,
}

impl RequestIds {
    /// Returns an id for a write that times out at `deadline`, or `None` if the group refuses to register this client.
    /// A write without an id must not be sent twice.
    ///
    /// `register` sends a registration to the group. It is called only if there is no client id yet.
    ///
    /// # Errors
    /// If the registration fails with an error that is not retryable, or the runtime has ended. The write was not sent.
    ///
    /// # Cancel safety
    /// Dropping the future uses no sequence number.
    pub(super) async fn next<F>(
        &self,
        runtime: &RuntimeHandle,
        deadline: Instant,
        register: impl Fn() -> F,
    ) -> Result<Option<RequestId>>
    where
        F: Future<Output = Result<Applied>> + Send + 'static,
    {
        if self.waiters.count.load(Ordering::Relaxed) > 0 {
            // Let the waiting writes run first. A task that writes in a loop would otherwise take each free number
            // before them.
            yield_now().await;
        }
        let (mut changes, mut has_registered, mut backoff) = (None, false, Backoff::retry());
        // A registration that has begun before this write may have been denied by a policy that is no longer in force.
        let mut is_own = false;
        let mut counted = None;
        loop {
            if runtime.has_ended() {
                return Err(runtime.closed());
            }
            let mut freed = pin!(self.waiters.freed.notified());
            freed.as_mut().enable();
            let client_id = self.client_id.borrow().clone();
            match client_id {
                ClientId::Known(client) => match self.take(client, deadline) {
                    Ok(id) => return Ok(Some(id)),
                    Err(Unavailable::Blocked { since, deadline }) => {
                        let blocked_until = since + BLOCKED_MAX;
                        if Instant::now() >= blocked_until {
                            // The slow write keeps its number, and all others continue with a new client id.
                            replace_client_id(&self.client_id, client, ClientId::Unknown);
                        } else if counted.is_none() {
                            // Count this write as a waiter, and try again before sleeping. If a number became free
                            // before the write was counted, no notification was sent for it.
                            counted = Some(CountedWaiter::new(&self.waiters));
                        } else {
                            let wait = runtime.sleep_until(deadline.min(blocked_until));
                            select(freed, pin!(wait)).await;
                        }
                    }
                    // The group assigns ascending client ids, so a lower id than before means a faulty answer.
                    Err(Unavailable::Outdated) => {
                        let error = malformed("id of a client: one that was given before");
                        replace_client_id(&self.client_id, client, ClientId::Failed(error));
                    }
                },
                ClientId::Refused(at) if at.elapsed() < REFUSAL_LASTS => return Ok(None),
                ClientId::Failed(error) if !is_own && error.reason().is_denial() => {
                    (has_registered, is_own) = (true, true);
                    self.register(runtime, &register);
                }
                ClientId::Failed(error) if has_registered && !error.is_retryable() => {
                    return Err(error);
                }
                ClientId::Failed(_) if has_registered => {
                    runtime.sleep(backoff.next()).await;
                    self.register(runtime, &register);
                }
                ClientId::Unknown | ClientId::Failed(_) | ClientId::Refused(_) => {
                    (has_registered, is_own) = (true, true);
                    self.register(runtime, &register);
                }
                ClientId::Requested => {
                    has_registered = true;
                    // Subscribe first and then check the state again, so that a change in between is not missed.
                    let changes = changes.get_or_insert_with(|| self.client_id.subscribe());
                    if matches!(*changes.borrow_and_update(), ClientId::Requested) {
                        changes.changed().await.map_err(|_| runtime.closed())?;
                    }
                }
            }
        }
    }

    /// Like `next`, but returns `None` if this write would have to wait, or if other writes are waiting for an id.
    pub(super) fn try_next(&self, deadline: Instant) -> Option<RequestId> {
        let ClientId::Known(client) = *self.client_id.borrow() else { return None };
        let is_first = self.waiters.count.load(Ordering::Relaxed) == 0;
        is_first.then(|| self.take(client, deadline).ok()).flatten()
    }

    /// Why the latest registration failed, if it did. A denial is left out, because the policy may have changed since.
    pub(super) fn last_error(&self) -> Option<Error> {
        self.last_error.lock().ignore_poison().clone().filter(|it| !it.reason().is_denial())
    }

    /// Takes the next sequence number of a client id.
    fn take(&self, client: u64, deadline: Instant) -> Result<RequestId, Unavailable> {
        let mut sequences = self.sequences.lock().ignore_poison();
        // Refuse an older client id. Its counter is gone, so its sequence numbers would be given out a second time.
        if client < sequences.client {
            return Err(Unavailable::Outdated);
        }
        if client > sequences.client {
            *sequences = Sequences { client, ..Sequences::default() };
        }
        if let Some((since, deadline)) = sequences.blocked_by() {
            return Err(Unavailable::Blocked { since, deadline });
        }
        sequences.last += 1;
        let sequence = sequences.last;
        sequences.outstanding.push_back((sequence, deadline));
        let lowest_outstanding = sequences.lowest_outstanding();
        drop(sequences);
        Ok(RequestId {
            sequences: Arc::clone(&self.sequences),
            client_id: Arc::clone(&self.client_id),
            waiters: Arc::clone(&self.waiters),
            client,
            sequence,
            lowest_outstanding,
        })
    }

    /// Starts a task that registers the client, unless another write has just started one.
    fn register<F>(&self, runtime: &RuntimeHandle, register: impl Fn() -> F)
    where
        F: Future<Output = Result<Applied>> + Send + 'static,
    {
        let is_first = self.client_id.send_if_modified(|client_id| {
            let is_needed = match client_id {
                ClientId::Unknown | ClientId::Failed(_) => true,
                ClientId::Refused(at) => at.elapsed() >= REFUSAL_LASTS,
                ClientId::Requested | ClientId::Known(_) => false,
            };
            if is_needed {
                *client_id = ClientId::Requested;
            }
            is_needed
        });
        if !is_first {
            return;
        }
        let (client_id, runtime) = (Some(Arc::clone(&self.client_id)), runtime.clone());
        let tokio = runtime.tokio().clone();
        let guard = RegistrationGuard { client_id, runtime };
        let last_error = Arc::clone(&self.last_error);
        let registered = register();
        let task = async move {
            let answer = registered.await;
            let error = |error: &Error| error.clone().unknown_outcome_if(false);
            *last_error.lock().ignore_poison() = answer.as_ref().err().map(error);
            guard.finish(match answer {
                Ok(Applied::Registered { client, .. }) => ClientId::Known(client),
                Ok(_) => ClientId::Failed(malformed("outcome of a registration")),
                Err(error) if matches!(error.reason(), Reason::TooManyClients { .. }) => {
                    tracing::warn!(%error, "writes of this client are not sent again when their answers are lost");
                    ClientId::Refused(Instant::now())
                }
                // This error goes to the writes that wait for the client id. They were not sent, so clear the flag
                // `may_have_applied`. If the group did apply the registration, the only effect is an unused client id.
                Err(error) => ClientId::Failed(error.unknown_outcome_if(false)),
            });
        };
        let mut registration = self.registration.lock().ignore_poison();
        while registration.try_join_next().is_some() {}
        registration.spawn_on(task, &tokio);
    }
}

/// Publishes the result of a registration. If the runtime drops the task before the answer comes, publishes `Closed`.
struct RegistrationGuard {
    /// `None` once the result is published, so that `drop` does not overwrite the result or a later registration.
    client_id: Option<Arc<watch::Sender<ClientId>>>,
    runtime: RuntimeHandle,
}

impl RegistrationGuard {
    fn finish(mut self, result: ClientId) {
        if let Some(client_id) = self.client_id.take() {
            client_id.send_replace(result);
        }
    }
}

impl Drop for RegistrationGuard {
    fn drop(&mut self) {
        if let Some(client_id) = &self.client_id {
            client_id.send_replace(ClientId::Failed(self.runtime.closed()));
        }
    }
}

impl RequestId {
    /// The part of the request that identifies the write. `again` is true if an earlier attempt may have been applied.
    pub(super) fn origin(&self, again: bool) -> RequestOrigin {
        let sequences = self.sequences.lock().ignore_poison();
        let is_current = sequences.client == self.client;
        let lowest = sequences.outstanding.front().filter(|_| is_current).map(|it| it.0);
        let lowest_outstanding =
            lowest.map_or(self.lowest_outstanding, |lowest| lowest.min(self.sequence));
        RequestOrigin { client: self.client, sequence: self.sequence, lowest_outstanding, again }
    }

    /// Discards the client id after the group has reported it as unknown. The next write registers the client again.
    pub(super) fn forget_client(&self) {
        replace_client_id(&self.client_id, self.client, ClientId::Unknown);
    }
}

/// Sets the client id to `new` if it is still `old`. Another write may have replaced it already.
fn replace_client_id(client_id: &watch::Sender<ClientId>, old: u64, new: ClientId) {
    client_id.send_if_modified(|client_id| {
        let is_old = matches!(client_id, ClientId::Known(known) if *known == old);
        if is_old {
            *client_id = new;
        }
        is_old
    });
}

impl Drop for RequestId {
    fn drop(&mut self) {
        let mut sequences = self.sequences.lock().ignore_poison();
        let is_current = sequences.client == self.client;
        let before = sequences.lowest_outstanding();
        if is_current
            && let Ok(at) = sequences.outstanding.binary_search_by_key(&self.sequence, |it| it.0)
        {
            sequences.outstanding.remove(at);
        }
        // Wake one waiting write for each number that is free now. Waking all of them would be slow, because a hundred
        // thousand writes may be waiting.
        let freed = (sequences.lowest_outstanding() - before) as usize;
        drop(sequences);
        for _ in 0..freed.min(self.waiters.count.load(Ordering::Relaxed)) {
            self.waiters.freed.notify_one();
        }
    }
}

fn malformed(what: &str) -> Error {
    Error::new(Reason::Malformed { what: what.to_owned() })
}
