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
//! An instance with a health signal has its key under one of two names. One transaction moves it, at most once a second:
//!
//! ```text
//! quorate/service/billing/…a7-0   ◀── true ── the signal ── false ──▶   quorate/service-down/billing/…a7-0
//! ```
//!
//! [`Client::discover`] reads only the first prefix, in every version. [`Client::discover_or_all`] reads both.
//!
//! Invariants
//! - Each write that creates the key under one name deletes it under the other. So no revision has an instance twice.
//! - Each key is written by only one registration. The registration reuses its key when it registers the instance
//!   again, so that the list of instances never contains an instance twice.
//! - A late write under an old lease cannot replace a write under the new lease, because each write compares the lease
//!   or revision that it replaces.
//! - If a registration is dropped, its key is deleted, even if a write of the key is still under way.
//! - An instance is registered again with its latest description.

#[cfg(feature = "discover")]
mod discover;
mod entry;
mod fallback;
mod health;

use super::mirror::Mirror;
use super::support::session_key::loss_of;
use crate::client::{Client, Codec, Session, Task};
use crate::error::{Error, Reason, Result};
use crate::types::{Compare, Op, OpResult, Revision, TxnOutcome, recipe_prefix};
use bytes::Bytes;
use entry::InstanceEntry;
use fallback::FallbackWatch;
use futures::{StreamExt, stream};
use health::HealthSignal;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The registration of a service instance. Made by [`Session::register`] and [`Session::register_with_health`].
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
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let registration = session.register("billing", &"10.0.0.7:80".to_owned()).await?;
///
/// let instances = client.discover::<String>("billing").await?;
/// assert_eq!(*instances.get(registration.id())?.expect("it is there"), "10.0.0.7:80");
/// # Ok(()) }
/// ```
#[must_use = "the instance is taken out when this is dropped"]
pub struct Registration {
    entry: Arc<InstanceEntry>,
    /// The byte offset in the key at which the instance id begins.
    id_at: usize,
    /// The background task that follows the health signal, and registers the instance again after a loss.
    task: Option<Task>,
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
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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
        self.register_value(service.as_ref(), Codec::Json.encode(instance)?, None).await
    }

    /// Registers an instance that is listed only while `health` is `true`.
    ///
    /// A process can be alive and still unable to serve: it fills its cache, has lost its database, or is about to stop.
    /// Its session shows none of that.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let (health, signal) = tokio::sync::watch::channel(false);
    /// let registration = session.register_with_health("billing", &"10.0.0.7:80", signal).await?;
    ///
    /// let mut instances = client.discover::<String>("billing").await?;
    /// assert!(instances.snapshot().is_empty());
    ///
    /// health.send_replace(true); // the cache is full
    /// instances.changed().await?;
    /// assert!(instances.get(registration.id())?.is_some());
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// - [`Client::discover`] lists the instance only while the group stores it as serving.
    ///   An instance whose signal begins as `false` is not listed before the signal has been `true`.
    /// - The registration writes a change at once, and then at most one a second. The last state is always written,
    ///   after an outage as soon as the group accepts writes again.
    /// - The instance keeps its id, its latest description and its health when it is registered again after a loss.
    /// - **If all senders are dropped, the instance does not serve.** So keep a sender as long as the registration. If
    ///   the task that checks the health owns the sender and panics, the instance leaves the list.
    ///
    /// # Errors
    ///
    /// As for [`register`](Self::register).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped and the key was written, the client removes the instance in the background.
    pub async fn register_with_health<T: Serialize>(
        &self,
        service: impl AsRef<str>,
        instance: &T,
        health: watch::Receiver<bool>,
    ) -> Result<Registration> {
        self.register_value(service.as_ref(), Codec::Json.encode(instance)?, Some(health)).await
    }

    async fn register_value(
        &self,
        service: &str,
        value: Bytes,
        health: Option<watch::Receiver<bool>>,
    ) -> Result<Registration> {
        let ([prefix, down_prefix], id) = (prefixes(service), self.key_suffix());
        let key = |prefix| Bytes::from(format!("{prefix}{id}"));
        let keys = (key(&prefix), health.is_some().then(|| key(&down_prefix)));
        let health = HealthSignal::new(health);
        let is_serving = health.is_serving();
        let entry = Arc::new(InstanceEntry::new(self, keys, value.clone(), is_serving));
        let mut registration = Registration { entry, id_at: prefix.len(), task: None };
        let entry = &registration.entry;
        // This write names both keys. So if one is too long or not permitted, it fails now and not at the first move.
        let placing = entry.placing(is_serving, &value, self.lease_id());
        let client = self.client().for_sessions();
        match placing.into_iter().fold(client.txn(), |txn, op| txn.then(op)).await {
            Ok(outcome) => entry.state().created = Some(outcome.revision),
            Err(error) => {
                entry.state().is_gone = !error.may_have_applied();
                return Err(error);
            }
        }
        registration.task = Some(self.client().spawn(Arc::clone(entry).keep(health)));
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
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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

    /// Changes the description of the instance. Whether the instance serves does not change.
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
            entry.wait_for_task().await;
            let lease = entry.state().holder.lease_id();
            let there = |key| Compare::lease(key).equals(lease);
            let put = |key| Op::put(key, value.clone()).lease(lease);
            let client = entry.session.client().for_sessions();
            let mut txn = client.txn().when(there(&entry.key)).then(put(&entry.key));
            if let Some(down) = &entry.down_key {
                txn = txn.otherwise(Op::txn([there(down)], [put(down)], []));
            }
            let answer = txn.await;
            if answer.as_ref().is_err_and(|error| !error.may_have_applied()) {
                return answer.map(|outcome| outcome.revision);
            }
            let mut state = entry.state();
            let written = answer.as_ref().ok().filter(|outcome| has_written(outcome));
            let written = written.map(|outcome| outcome.revision);
            // Store the description, which the task needs if it has to register the instance again. Skip that if a
            // newer update has already succeeded: the answers to concurrent updates may arrive out of order.
            if written.is_none_or(|revision| revision > state.written) {
                state.value = value.clone();
                state.written = written.unwrap_or(state.written);
            }
            _ = answer?;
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
        _ = entry
            .keys()
            .fold(entry.session.client().for_sessions().txn(), |txn, key| txn.then(Op::delete(key)))
            .await?;
        entry.state().is_gone = true;
        Ok(())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let session = &self.entry.session;
        if session.client().is_forked() {
            return;
        }
        let holder = self.entry.end(Reason::SessionLost.into());
        self.task = None;
        let state = self.entry.state();
        if holder.lease_id() != session.lease_id() {
            holder.revoke_after(Duration::ZERO);
        } else if !state.is_gone {
            // While a move is unanswered, the key can have either name.
            let known = self.entry.key_for(state.is_serving);
            for key in self.entry.keys().filter(|key| *key == known || state.created.is_none()) {
                session.delete_in_background(key, state.created);
            }
        }
    }
}

/// Whether the transaction of an update has found the key under one of its names.
fn has_written(outcome: &TxnOutcome) -> bool {
    outcome.succeeded || matches!(&outcome.results[..], [OpResult::Txn(nested)] if nested.succeeded)
}

/// # Recipe: service discovery
impl Client {
    /// Lists the instances of a service, and keeps the list current. The [`Mirror`] maps the [id](Registration::id) of
    /// each instance to its description. An instance with a [health signal](Session::register_with_health) is listed
    /// only while it serves.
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
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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
        let [serving, _] = prefixes(service.as_ref());
        self.mirror(serving).await
    }

    /// Lists the instances of a service that serve, or all its registered instances if none serves.
    ///
    /// If all instances check the same database, or a health check is wrong, they all report a failure at once. With
    /// [`discover`](Self::discover), consumers then have no instance, although many requests might still succeed.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let (health, signal) = tokio::sync::watch::channel(false);
    /// let sick = session.register_with_health("billing", &"10.0.0.7:80", signal).await?;
    ///
    /// let mut instances = client.discover_or_all::<String>("billing").await?;
    /// assert!(instances.get(sick.id())?.is_some(), "no instance serves, so all are listed");
    ///
    /// let healthy = session.register("billing", &"10.0.0.8:80").await?;
    /// instances.changed().await?;
    /// assert!(instances.snapshot().keys().eq([healthy.id()]));
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// - The list is always that of one revision. So an instance whose health changes is never listed twice, and the
    ///   list is empty only if no instance is registered.
    /// - If an instance stays in the list when its health changes, the mirror reports no change of it. So a load
    ///   balancer that uses `Mirror::changes` keeps its connection.
    ///
    /// An instance whose description does not decode as a `T` is
    /// [unreadable](super::Snapshot::unreadable), as in every mirror. If it serves, it prevents the fallback.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn discover_or_all<T>(&self, service: impl AsRef<str>) -> Result<Mirror<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let [serving, down] = prefixes(service.as_ref());
        let watch = FallbackWatch::open(self, [&serving, &down]).await?;
        let (entries, revision) = watch.list();
        let progress = Arc::new(Notify::new());
        let next = async |(mut watch, asked): (FallbackWatch, Arc<Notify>)| {
            Some((watch.next(&asked).await, (watch, asked)))
        };
        let updates = stream::unfold((watch, Arc::clone(&progress)), next);
        // The keys of these entries are the ids alone, so the mirror has no prefix to remove.
        Mirror::follow(&self.map(""), (entries, revision), updates.boxed(), progress).await
    }
}

/// The prefixes of the instances of a service that serve, and of those that do not.
fn prefixes(service: &str) -> [String; 2] {
    ["service", "service-down"].map(|kind| recipe_prefix(kind, service))
}

#[cfg(test)]
mod tests;
