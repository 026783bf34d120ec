//! Service discovery: instances register with a description of themselves, and clients get the list of all instances.
//!
//! ```text
//! session.register("billing", &Instance { address, … }) ──▶ quorate/service/billing/00000000000000a7-0   JSON, with a lease
//! client.discover::<Instance>("billing")                ──▶ a mirror of quorate/service/billing/
//! ```
//!
//! An instance is listed as long as its registration exists. If its process crashes, the instance disappears when the
//! lease expires. During an outage of the group, clients keep the last list that they have received.
//!
//! If a process is suspended or cannot reach the group for longer than the time to live, its session is lost, and the
//! group deletes the key. Then a task of the registration writes the key again, under the lease of a new session that
//! belongs to the registration:
//!
//! ```text
//! key …a7-0    lease a7 (the caller's session) ── lost ──▶ lease c4 (a session of the registration) ── lost ──▶ lease d9 …
//! ```
//!
//! The task also writes the key again if another client deletes it or revokes the lease. The task runs until the
//! application drops the registration, or closes the session on which it called `register`.
//!
//! Invariants
//! - Each key is written by only one registration. The registration reuses its key when it registers the instance
//!   again, so that the list of instances never contains an instance twice.
//! - A late write under an old lease cannot replace a write under the new lease, because each write compares the lease
//!   or revision that it replaces.
//! - If a registration is dropped, its key is deleted, even if a write of the key is still under way.
//! - An instance is registered again with its latest description.

use super::backoff::RetryPauses;
use super::mirror::Mirror;
use super::wait_queue::loss_of;
use crate::client::{Client, Codec, Session, Task};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::poison::IgnorePoison;
use crate::types::{Compare, Op, OpResult, Revision, recipe_prefix};
use bytes::Bytes;
use futures::future::select;
use futures::{FutureExt, select_biased};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The registration of a service instance. Made by [`Session::register`].
///
/// Dropping it removes the instance in the background. If the process is killed, the group removes the instance when the
/// lease of the session expires.
///
/// If the session is lost or another client deletes the key, a background task registers the instance again as soon as
/// the group can be reached, with the same [`id`](Self::id) and its latest description. The task stops when the
/// registration is dropped, or its session is [closed](Session::close).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(folder.path()).solo().await?;
/// # let client = node.client();
/// let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let registration = session.register("billing", &"10.0.0.7:80".to_owned()).await?;
///
/// let instances = client.discover::<String>("billing").await?;
/// assert_eq!(*instances.get(registration.id()).expect("it is there"), "10.0.0.7:80");
/// # Ok(()) }
/// ```
#[must_use = "the instance is taken out when this is dropped"]
pub struct Registration {
    entry: Arc<Entry>,
    /// The byte offset in the key at which the instance id begins.
    id_at: usize,
    /// The background task that registers the instance again after its session or its key is lost.
    task: Option<Task>,
}

/// The data that a registration shares with its task.
struct Entry {
    /// The session on which the application has called `register`.
    session: Session,
    key: Bytes,
    state: Mutex<State>,
}

struct State {
    /// The latest description of the instance.
    value: Bytes,
    /// The revision of the newest `update` that is known to have succeeded; 0 before the first.
    written: Revision,
    /// The session to whose lease the key is attached, or is about to be attached. It begins as `Entry::session`, and
    /// the task replaces it by a new session after each loss.
    holder: Session,
    /// The revision at which `register` created the key; `None` until that write is answered.
    created: Option<Revision>,
    /// Why the registration has ended. Once this is set, the task does not register the instance again.
    end: Option<Error>,
    /// True if the key certainly does not exist, so that `drop` need not delete it.
    is_gone: bool,
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration")
            .field("id", &self.id())
            .field("session", &self.entry.session)
            .finish_non_exhaustive()
    }
}

impl Session {
    /// Registers an instance of a service, with a description of your choice, such as its address, version or weight.
    ///
    /// The instance stays registered as long as the [`Registration`] exists and this session is not
    /// [closed](Self::close). If the session is lost later, the instance is registered again, under a new lease with
    /// the same time to live.
    ///
    /// # Errors
    ///
    /// [`LeaseNotFound`](Reason::LeaseNotFound) if the session is already lost; the error of the group if it does not
    /// answer in time, or refuses the request. No key stays behind.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped and the key was written, the client removes the instance in the background.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let session = node.client().session(std::time::Duration::from_secs(10)).await?;
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Instance {
    ///     address: String,
    ///     weight: u32,
    /// }
    ///
    /// let instance = Instance { address: "10.0.0.7:80".to_owned(), weight: 10 };
    /// let registration = session.register("billing", &instance).await?;
    /// registration.update(&Instance { weight: 20, ..instance }).await?;
    /// registration.leave().await?;
    /// # Ok(()) }
    /// ```
    pub async fn register<T: Serialize>(
        &self,
        service: impl AsRef<str>,
        instance: &T,
    ) -> Result<Registration> {
        let value = Codec::Json.encode(instance)?;
        let prefix = prefix(service.as_ref());
        let key = format!("{prefix}{}", self.key_suffix());
        let state = State {
            value,
            written: Revision::from(0),
            holder: self.clone(),
            created: None,
            end: None,
            is_gone: false,
        };
        let (session, state) = (self.clone(), Mutex::new(state));
        let entry = Arc::new(Entry { session, key: Bytes::from(key), state });
        let mut registration = Registration { entry, id_at: prefix.len(), task: None };
        let entry = &registration.entry;
        let put = self.client().put(&entry.key, entry.state().value.clone());
        match put.lease(self.lease_id()).await {
            Ok(revision) => entry.state().created = Some(revision),
            Err(error) => {
                entry.state().is_gone = !error.may_have_applied();
                return Err(error);
            }
        }
        registration.task = Some(self.client().spawn(Arc::clone(entry).keep()));
        Ok(registration)
    }
}

impl Registration {
    /// The key of the instance in the [`Mirror`] that [`Client::discover`] returns. Each registration has a different
    /// id.
    ///
    /// ```
    /// # fn f(registration: &quorate::recipes::Registration, instances: &quorate::recipes::Mirror<String>) {
    /// let own = instances.get(registration.id());
    /// # let _ = own; }
    /// ```
    #[must_use]
    pub fn id(&self) -> &str {
        // The conversion cannot fail, because the key was made from a string.
        std::str::from_utf8(&self.entry.key[self.id_at..]).unwrap_or_default()
    }

    /// The session on which `register` was called. After this session is lost, the instance may still be registered,
    /// under a new session that the registration has opened.
    ///
    /// ```
    /// # async fn f(registration: &quorate::recipes::Registration) {
    /// registration.session().lost().await; // the instance may be missing from the list for a moment
    /// # }
    /// ```
    pub fn session(&self) -> &Session {
        &self.entry.session
    }

    /// Returns the error that has ended the registration permanently: the session was closed, the client was shut down,
    /// the group has refused the instance for good, or [another group](Reason::GroupMismatch) answers at the endpoints.
    /// `None` as long as the instance is registered or a background task tries to register it again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// let session = node.client().session(std::time::Duration::from_secs(10)).await?;
    /// let registration = session.register("billing", &"10.0.0.7:80").await?;
    /// assert!(registration.ended().is_none());
    ///
    /// session.close().await?;
    /// assert_eq!(registration.ended().unwrap().kind(), quorate::ErrorKind::LeaseExpired);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        let session = &self.entry.session;
        if session.is_closed() {
            return Some(loss_of(session));
        }
        // If the client's runtime has shut down, the background task may have died without setting `end`. So check the
        // client too.
        let end = self.entry.state().end.clone();
        end.or_else(|| session.client().ended())
    }

    /// Changes the description of the instance.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](Reason::SessionLost) if the instance is not registered at the moment, because its session is
    /// lost or another client has deleted its key. The new description is kept, and is used when the instance is
    /// registered again.
    ///
    /// After any other error the old description stays, unless the write [may have been
    /// applied](Error::may_have_applied).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may still happen.
    ///
    /// ```
    /// # async fn f(registration: quorate::recipes::Registration) -> quorate::Result<()> {
    /// registration.update(&"10.0.0.8:80".to_owned()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn update<T: Serialize>(&self, instance: &T) -> Result<Revision> {
        let value = Codec::Json.encode(instance)?;
        let entry = &self.entry;
        loop {
            let lease = entry.state().holder.lease_id();
            let there = Compare::lease(&entry.key).equals(lease);
            let put = Op::put(&entry.key, value.clone()).lease(lease);
            let answer = entry.session.client().txn().when(there).then(put).await;
            if answer.as_ref().is_err_and(|error| !error.may_have_applied()) {
                return answer.map(|outcome| outcome.revision);
            }
            let mut state = entry.state();
            let written = answer.as_ref().ok().filter(|outcome| outcome.succeeded);
            let written = written.map(|outcome| outcome.revision);
            // Store the description, which the task needs if it has to register the instance again. Skip that if a
            // newer update has already succeeded: the answers to concurrent updates may arrive out of order.
            if written.is_none_or(|revision| revision > state.written) {
                state.value = value.clone();
                state.written = written.unwrap_or(state.written);
            }
            answer?;
            if state.holder.lease_id() == lease {
                return written.ok_or_else(|| Reason::SessionLost.into());
            }
            // The task has registered the instance again meanwhile, possibly with the old description, so retry.
        }
    }

    /// Removes the instance, and returns when the group has deleted its key. Other clients learn of the removal a
    /// moment later, so the instance should keep answering their requests for a while.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the instance is removed in the background.
    ///
    /// ```
    /// # async fn f(registration: quorate::recipes::Registration) -> quorate::Result<()> {
    /// registration.leave().await?;
    /// # Ok(()) }
    /// ```
    pub async fn leave(mut self) -> Result<()> {
        let entry = Arc::clone(&self.entry);
        let holder = entry.end(Reason::SessionLost.into());
        self.task = None;
        if holder.lease_id() != entry.session.lease_id() {
            // `holder` is a session that the background task has opened. Revoke its lease, so that the group refuses
            // any write of the task that is still in flight.
            holder.close().await?;
        }
        entry.session.client().delete(&entry.key).await?;
        entry.state().is_gone = true;
        Ok(())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Entry { session, key, .. } = &*self.entry;
        if session.client().is_forked() {
            return;
        }
        let holder = self.entry.end(Reason::SessionLost.into());
        self.task = None;
        let state = self.entry.state();
        if holder.lease_id() != session.lease_id() {
            holder.revoke_after(Duration::ZERO);
        } else if !state.is_gone {
            session.delete_in_background(key, state.created);
        }
    }
}

/// A guard that revokes the session's lease in the background on drop, even if other clones of the session exist.
struct RevokeOnDrop(Session);

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        self.0.revoke_after(Duration::ZERO);
    }
}

impl Entry {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    /// Stops the task from registering the instance again. Returns the latest session, to whose lease the key may still
    /// be attached.
    fn end(&self, why: Error) -> Session {
        let mut state = self.state();
        state.end.get_or_insert(why);
        state.holder.clone()
    }

    /// Registers the instance again after each loss of its session or its key.
    async fn keep(self: Arc<Self>) {
        let error = select_biased! {
            // The application has closed its session. That also closes the sessions that this task has opened, so
            // nothing is left to clean up.
            () = self.session.closed().fuse() => loss_of(&self.session),
            error = self.renew().fuse() => error,
        };
        match error.kind() {
            ErrorKind::Closed | ErrorKind::LeaseExpired => {}
            _ => tracing::warn!(%error, "an instance of a service will not be registered again"),
        }
        drop(self.end(error));
    }

    async fn renew(&self) -> Error {
        let mut pauses = RetryPauses::new();
        loop {
            let holder = self.state().holder.clone();
            select(pin!(holder.lost()), holder.key_lost(&self.key, None)).await;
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
                let written = self.write(&successor).await;
                written.inspect_err(|_| successor.revoke_after(successor.ttl()))
            };
            match again.await {
                Ok(()) => pauses = RetryPauses::new(),
                Err(error) if self.is_final(&error) => return error,
                Err(error) => {
                    tracing::warn!(%error, "an instance of a service could not be registered again yet");
                    pauses.wait(self.session.client()).await;
                }
            }
        }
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

    /// Writes the key with the latest description, under the lease of `holder`. If that session is lost meanwhile,
    /// returns `Ok` although the key may not be written: `renew` notices the loss and tries again.
    async fn write(&self, holder: &Session) -> Result<()> {
        let mut pauses = RetryPauses::new();
        while holder.is_alive() {
            let value = self.state().value.clone();
            match self.put(holder, &value).await {
                Ok(true) if self.state().value == value => {
                    tracing::info!(lease = %holder.lease_id(), "an instance of a service is registered again");
                    return Ok(());
                }
                Ok(_) => {}
                Err(error) if matches!(error.reason(), Reason::LeaseNotFound { .. }) => {
                    holder.revoke_after(Duration::ZERO);
                }
                Err(error) if error.is_retryable() || error.kind() == ErrorKind::NoSpace => {
                    pauses.wait(holder.client()).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes the key under the lease of `holder`. If the key already exists, reads it, and overwrites it only if it
    /// has not changed since that read. Returns whether the key was written.
    async fn put(&self, holder: &Session, value: &Bytes) -> Result<bool> {
        let client = holder.client();
        let put = Op::put(&self.key, value.clone()).lease(holder.lease_id());
        let absent = client.txn().when(Compare::absent(&self.key));
        let outcome = absent.then(put.clone()).otherwise(Op::get(&self.key)).await?;
        let Some(OpResult::Get(Some(found))) = outcome.results.first() else {
            return Ok(outcome.succeeded);
        };
        // The key exists, because its old lease has not ended yet, or because the answer to an earlier write was lost.
        // Overwrite the key only if it is unchanged, so that this write cannot replace a newer one if it is delayed.
        let unchanged = Compare::mod_revision(&self.key).equals(found.mod_revision);
        Ok(client.txn().when(unchanged).then(put).await?.succeeded)
    }
}

impl Client {
    /// Lists all instances of a service, and keeps the list current. The [`Mirror`] maps the [id](Registration::id) of
    /// each instance to its description.
    ///
    /// During an outage of the group the last known instances stay in the list. If one of them does not answer, try
    /// another.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let mut instances = client.discover::<String>("billing").await?;
    /// assert!(instances.snapshot().is_empty());
    ///
    /// let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let registration = session.register("billing", &"10.0.0.7:80".to_owned()).await?;
    /// instances.changed().await?;
    /// assert_eq!(instances.snapshot().len(), 1);
    /// # drop(registration);
    /// # Ok(()) }
    /// ```
    pub async fn discover<T>(&self, service: impl AsRef<str>) -> Result<Mirror<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        self.mirror(prefix(service.as_ref())).await
    }
}

fn prefix(service: &str) -> String {
    recipe_prefix("service", service)
}

#[cfg(test)]
mod tests;
