//! The key of a registered instance, and the task that keeps the key in place.
//!
//! The task writes the key again after a loss, and moves it between its two names when the health signal changes.

use super::health::HealthSignal;
use crate::client::Session;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::recipes::support::retry::report_retry;
use crate::recipes::support::session_key::loss_of;
use crate::types::{Compare, KeyValue, LeaseId, Op, OpResult, Revision};
use crate::util::backoff::Backoff;
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use futures::future::{Either, select};
use futures::{FutureExt, select_biased};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// The data that a registration shares with its task.
pub(super) struct InstanceEntry {
    /// The session on which the application has called `register`.
    pub(super) session: Session,
    /// The name of the key while the instance serves.
    pub(super) key: Bytes,
    /// The name of the key while the instance does not serve. `None` for an instance without a health signal, which so
    /// needs no permission for that name.
    pub(super) down_key: Option<Bytes>,
    state: Mutex<InstanceState>,
}

pub(super) struct InstanceState {
    /// The latest description of the instance.
    pub(super) value: Bytes,
    /// The revision of the newest `update` that is known to have succeeded; 0 before the first.
    pub(super) written: Revision,
    /// The session to whose lease the key is attached, or is about to be attached. It begins as `InstanceEntry::session`, and
    /// the task replaces it by a new session after each loss.
    pub(super) holder: Session,
    /// The health that the last answered write has stored.
    pub(super) is_serving: bool,
    /// The create revision of the key under the lease of `InstanceEntry::session`. `None` while a write that creates or moves
    /// the key is unanswered.
    pub(super) created: Option<Revision>,
    /// Why the registration has ended. Once this is set, the task does not register the instance again.
    pub(super) end: Option<Error>,
    /// True if the key certainly does not exist, so that `drop` need not delete it.
    pub(super) is_gone: bool,
    /// Updates wait while this channel has a receiver: see [`InstanceEntry::hold_updates`].
    updates: watch::Sender<()>,
}

/// A guard that revokes the session's lease in the background on drop, even if other clones of the session exist.
struct RevokeOnDrop(Session);

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        self.0.revoke_after(Duration::ZERO);
    }
}

impl InstanceEntry {
    pub(super) fn new(
        session: &Session,
        (key, down_key): (Bytes, Option<Bytes>),
        value: Bytes,
        is_serving: bool,
    ) -> Self {
        let state = InstanceState {
            value,
            written: Revision::from(0),
            holder: session.clone(),
            is_serving,
            created: None,
            end: None,
            is_gone: false,
            updates: watch::Sender::new(()),
        };
        Self { session: session.clone(), key, down_key, state: Mutex::new(state) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, InstanceState> {
        self.state.lock().ignore_poison()
    }

    /// All names that the key can have.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.key).chain(&self.down_key)
    }

    pub(super) fn key_for(&self, is_serving: bool) -> &Bytes {
        self.down_key.as_ref().filter(|_| !is_serving).unwrap_or(&self.key)
    }

    /// The operations that write the key under the name for `is_serving`, and delete it under its other name.
    pub(super) fn placing(&self, is_serving: bool, value: &Bytes, lease: LeaseId) -> Vec<Op> {
        let target = self.key_for(is_serving);
        let put = |key| Op::put(key, value.clone()).lease(lease);
        self.keys().map(|key| if key == target { put(key) } else { Op::delete(key) }).collect()
    }

    /// Makes new updates wait until the result is dropped. The task calls this after an update has made one of its
    /// comparisons fail. Otherwise an application that updates without a pause could make all of them fail.
    fn hold_updates(&self) -> watch::Receiver<()> {
        self.state().updates.subscribe()
    }

    /// Waits while the task [holds updates](Self::hold_updates).
    pub(super) async fn wait_for_task(&self) {
        let updates = self.state().updates.clone();
        updates.closed().await;
    }

    /// Stops the task from registering the instance again. Returns the latest session, to whose lease the key may still
    /// be attached.
    pub(super) fn end(&self, why: Error) -> Session {
        let mut state = self.state();
        state.end.get_or_insert(why);
        state.holder.clone()
    }

    /// Follows the health signal, and registers the instance again after each loss of its session or its key.
    pub(super) async fn keep(self: Arc<Self>, health: HealthSignal) {
        let error = select_biased! {
            // The application has closed its session. That also closes the sessions that this task has opened, so
            // nothing is left to clean up.
            () = self.session.closed().fuse() => loss_of(&self.session),
            error = self.renew(health).fuse() => error,
        };
        match error.kind() {
            ErrorKind::Closed | ErrorKind::LeaseExpired => {}
            _ => tracing::warn!(%error, "an instance of a service will not be registered again"),
        }
        drop(self.end(error));
    }

    async fn renew(&self, mut health: HealthSignal) -> Error {
        let mut pauses = Backoff::outage();
        loop {
            let holder = self.state().holder.clone();
            if let Either::Right((Err(error), _)) =
                select(pin!(holder.lost()), pin!(self.follow(&holder, &mut health))).await
            {
                return error;
            }
            let again = async {
                // Revoke the old lease only after the write: the key may still be attached to it, and the instance
                // would briefly vanish from the list. Never revoke the session that the application has opened.
                let is_own = holder.lease_id() != self.session.lease_id();
                let _lost = is_own.then(|| RevokeOnDrop(holder));
                let successor = self.session.reopen().await?;
                if !self.take_over(&successor) {
                    return Err(Reason::SessionLost.into());
                }
                // If the write fails, mark the new session as lost, so that the next iteration retries without waiting.
                // Delay the revocation of its lease, because the key may be attached to that lease.
                let written = self.write(&successor, &health).await;
                written.inspect_err(|_| successor.revoke_after(successor.ttl()))
            };
            match again.await {
                Ok(()) => pauses.reset(),
                Err(error) if self.is_final(&error) => return error,
                Err(error) => {
                    self.session
                        .client()
                        .warn("an instance of a service could not be registered again yet", error);
                    self.session.client().sleep(pauses.next()).await;
                }
            }
        }
    }

    /// Moves the key after each change of the health. Returns `Ok` when the key is no longer attached to the lease of
    /// `holder`. An error is final.
    async fn follow(&self, holder: &Session, health: &mut HealthSignal) -> Result<()> {
        loop {
            let written = self.state().is_serving;
            let lost = holder.key_lost(self.key_for(written), None);
            if let Either::Left(_) = select(lost, pin!(health.until_differs(written))).await {
                return Ok(());
            }
            let mut pauses = Backoff::outage();
            loop {
                // Boxed, so that the task of an idle instance stays small.
                let error = match Box::pin(self.move_key(holder, health)).await {
                    Ok(true) => break,
                    Ok(false) => return Ok(()),
                    Err(error) => error,
                };
                match error.reason() {
                    Reason::LeaseNotFound { .. } => return Ok(()),
                    _ if error.kind() != ErrorKind::NoSpace && self.is_final(&error) => {
                        return Err(error);
                    }
                    _ => {}
                }
                holder
                    .client()
                    .warn("the health of an instance of a service could not be written yet", error);
                holder.client().sleep(pauses.next()).await;
            }
        }
    }

    /// Writes the key under the name for the present health, with its stored description. Returns `false` if the key is
    /// not attached to the lease of `holder`.
    ///
    /// It writes even if the key has that name already. That makes the comparison of an earlier, unanswered move fail.
    async fn move_key(&self, holder: &Session, health: &mut HealthSignal) -> Result<bool> {
        let (client, lease) = (holder.client().for_sessions(), holder.lease_id());
        let mut held = None;
        loop {
            let read = self.keys().fold(client.txn(), |txn, key| txn.then(Op::get(key))).await?;
            // A key that `force_out` has attached to another lease must not return to the lease that is being revoked.
            let Some(own) = entries(&read.results).find(|it| it.lease == Some(lease)) else {
                return Ok(false);
            };
            self.begin_move()?;
            let is_serving = health.begin_write();
            let txn = client.txn().when(Compare::mod_revision(&own.key).equals(own.mod_revision));
            let placing = self.placing(is_serving, &own.value, lease);
            let outcome = placing.into_iter().fold(txn, |txn, op| txn.then(op)).await?;
            if outcome.succeeded {
                let has_stayed = own.key == self.key_for(is_serving);
                let mut state = self.state();
                state.is_serving = is_serving;
                state.created =
                    Some(if has_stayed { own.create_revision } else { outcome.revision });
                return Ok(true);
            }
            held.get_or_insert_with(|| self.hold_updates());
        }
    }

    /// Records that the name of the key is uncertain. Fails if the registration has ended: its destructor has then
    /// deleted only the name that it knew.
    fn begin_move(&self) -> Result<()> {
        let mut state = self.state();
        state.created = None;
        state.end.clone().map_or(Ok(()), Err)
    }

    /// Whether the task must give up registering the instance after this error.
    fn is_final(&self, error: &Error) -> bool {
        error.kind() == ErrorKind::LeaseExpired || self.session.client().is_final(error)
    }

    /// Records `successor` as the session whose lease holds the key. Returns `false` if the registration has ended.
    fn take_over(&self, successor: &Session) -> bool {
        let mut state = self.state();
        let is_on = state.end.is_none();
        if is_on {
            state.holder = successor.clone();
        }
        is_on
    }

    /// Writes the key with the latest description and health, under the lease of `holder`. If that session is lost
    /// meanwhile, returns `Ok` although the key may not be written: `renew` notices the loss and tries again.
    async fn write(&self, holder: &Session, health: &HealthSignal) -> Result<()> {
        let (mut pauses, mut held) = (Backoff::outage(), None);
        while holder.is_alive() {
            let (value, is_serving) = (self.state().value.clone(), health.is_serving());
            match self.put(holder, &value, is_serving).await {
                Ok(true) if self.state().value == value => {
                    self.state().is_serving = is_serving;
                    tracing::info!(lease = %holder.lease_id(), "an instance of a service is registered again");
                    return Ok(());
                }
                Ok(_) => _ = held.get_or_insert_with(|| self.hold_updates()),
                Err(error) if matches!(error.reason(), Reason::LeaseNotFound { .. }) => {
                    holder.revoke_after(Duration::ZERO);
                }
                Err(error) if error.is_retryable() || error.kind() == ErrorKind::NoSpace => {
                    report_retry(holder.client(), &error);
                    held = None;
                    holder.client().sleep(pauses.next()).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes the key under the lease of `holder`. If the key already exists, reads it, and replaces it only if it has
    /// not changed since that read. Returns whether the key was written.
    async fn put(&self, holder: &Session, value: &Bytes, is_serving: bool) -> Result<bool> {
        let placing = self.placing(is_serving, value, holder.lease_id());
        let client = holder.client().for_sessions();
        let txn = || placing.iter().fold(client.txn(), |txn, op| txn.then(op.clone()));
        let absent = self
            .keys()
            .fold(txn(), |txn, key| txn.when(Compare::absent(key)).otherwise(Op::get(key)));
        let outcome = absent.await?;
        let Some(found) = entries(&outcome.results).next() else { return Ok(outcome.succeeded) };
        // The key exists, because its old lease has not ended yet, or because the answer to an earlier write was lost.
        // Replace the key only if it is unchanged, so that this write cannot replace a newer one if it is delayed.
        let unchanged = Compare::mod_revision(&found.key).equals(found.mod_revision);
        Ok(txn().when(unchanged).await?.succeeded)
    }
}

/// The entries that the gets of a transaction have found.
fn entries(results: &[OpResult]) -> impl Iterator<Item = &KeyValue> {
    results.iter().filter_map(|result| match result {
        OpResult::Get(found) => found.as_ref(),
        _ => None,
    })
}
