//! Sends the requests of a remote client to one member, and switches to another member when that one fails.
//!
//! ```text
//! request ──▶ current endpoint ──┬─ answers ────────────────────▶ the answer
//!                                └─ fails, or does not answer ──▶ an error; the sender retries, and
//!                                                                 the next attempt goes to another endpoint
//! background task ── asks for the members now and then ──▶ list of endpoints
//! ```
//!
//! It does not matter which member leads, because every member forwards writes. So all requests go to the same
//! endpoint. The client starts with the endpoint that answered first during `connect`, probably the nearest. Only
//! a client that writes often sends its small writes elsewhere: to the leader ([`direct_writes`]).
//!
//! A background task regularly checks the current endpoint ([`refresh`]). The client leaves a member that is cut off
//! from the others, or that has many more clients than another member ([`spreading`]).
//!
//! If the current endpoint is gone, another task at once looks for a member that answers ([`search`]).
//! A member that leaves names the other members in its goodbye, which starts that search too.
//!
//! Invariants
//! - The router sends each request once, to one endpoint. Its caller, the `RequestSender`, decides whether to retry.
//! - The client leaves an endpoint that hangs or is cut off, even if the application drops each request before it times
//!   out.
//! - When the router switches, watches stay at the old endpoint until the new one has passed a quorum check, or until
//!   their `Watch` call fails. Moving them is expensive: a hundred thousand watches may have to be registered again.
//! - All endpoints belong to the group of the first endpoint that answered. Endpoints of other groups are avoided.
//! - Endpoints that the application has configured are never removed, even if the list of members does not contain
//!   their addresses: a configured host name may still resolve to a member.

mod direct_writes;
mod endpoints;
mod failures;
mod refresh;
mod search;
mod search_state;
mod spreading;

pub(super) use self::endpoints::request_status;
pub(super) use self::failures::describe_failures;
pub(crate) use self::search_state::Lookup;

use self::direct_writes::{DirectWrites, Route};
use self::endpoints::{
    AVOIDED_FOR, Endpoints, KnownEndpoint, Leaderless, REFRESH_EVERY, REFRESH_PAUSE,
    REFRESH_TIMEOUT, log_switch,
};
use self::failures::{is_endpoint_failure, may_need_more_time};
use self::search_state::Search;
use super::outage::{Diagnosis, unreached};
use crate::api::{Call, Request, Response};
use crate::backoff::{jitter, random};
use crate::erased::{Tasks, Unordered, boxed};
use crate::error::{Error, Reason};
use crate::poison::IgnorePoison;
use crate::types::{Credentials, Status};
use crate::wire::{
    Endpoint as WireEndpoint, RenewalConnections, RpcClient, Security, Service, propose_blocking,
};
use futures::future::ready;
use futures::stream::StreamExt;
use futures::{FutureExt, select_biased};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// An unanswered request counts as a failure of the endpoint only if its timeout was at least this long. The exception
/// is a lease renewal, which counts with any timeout.
const FAIR_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of endpoints that the router takes from one list of members.
const MEMBERS_MAX: usize = 64;

/// A service that sends each request to the current endpoint. Clones share the endpoints.
#[derive(Clone, Debug)]
pub(crate) struct Router(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    this: Weak<Self>,
    runtime: Handle,
    security: (Security, Option<Credentials>),
    is_simulated: bool,
    renewals: Option<RenewalConnections>,
    group: u128,
    configured: Vec<String>,
    /// Whether the addresses that the members advertise become endpoints too.
    uses_members: bool,
    endpoints: Mutex<Endpoints>,
    /// The address of the endpoint that watches use. When it changes, the router aborts a `Watch` call that still waits
    /// at the old endpoint.
    watch_endpoint: watch::Sender<String>,
    failed: Arc<Notify>,
    /// Set by a successful renewal of leases, and cleared by the next regular check.
    has_renewed: AtomicBool,
    direct_writes: Arc<DirectWrites>,
    search: Arc<Search>,
    /// The tasks that run [`Inner::refresh`], [`Inner::run_searches`], [`find_routes`] and [`notice_proxy`].
    task: Mutex<Tasks>,
}

impl Router {
    /// Creates a router that begins with one connected endpoint. `status` is the answer of that endpoint.
    pub(super) fn new(
        runtime: &Handle,
        (security, renewals): ((Security, Option<Credentials>), Option<RenewalConnections>),
        (configured, uses_members): (Vec<String>, bool),
        (address, stub): (String, RpcClient),
        status: &Status,
    ) -> Self {
        stub.expect_group(status.group);
        let watch_endpoint = watch::Sender::new(address.clone());
        let first = KnownEndpoint { address: address.clone(), stub: stub.clone(), failed: None };
        let all = vec![first];
        let router = Self(Arc::new_cyclic(|this| Inner {
            this: this.clone(),
            runtime: runtime.clone(),
            security,
            is_simulated: crate::world::is_simulated(),
            renewals,
            group: status.group,
            configured,
            uses_members,
            endpoints: Mutex::new(Endpoints {
                all,
                current: 0,
                members: Vec::new(),
                leaderless: None,
                another_group_since: None,
                is_behind_proxy: false,
                rush: Duration::ZERO,
                renewal_patience: Duration::MAX,
            }),
            watch_endpoint,
            failed: Arc::default(),
            has_renewed: AtomicBool::new(false),
            direct_writes: Arc::default(),
            search: Arc::default(),
            task: Mutex::default(),
        }));
        router.0.follow_goodbyes(address, &stub);
        router.0.update_members(status, true);
        if status.members.is_empty() {
            // A member of a group that is being founded does not know the members yet. Ask again soon.
            router.0.failed.notify_one();
        }
        let refresh = Inner::refresh(
            Arc::downgrade(&router.0),
            Arc::clone(&router.0.failed),
            status.members.clone(),
        );
        router.0.task.lock().ignore_poison().spawn_on(refresh, runtime);
        let search = Inner::run_searches(Arc::downgrade(&router.0), Arc::clone(&router.0.search));
        router.0.task.lock().ignore_poison().spawn_on(search, runtime);
        if uses_members {
            let routes = find_routes(Arc::downgrade(&router.0), router.0.direct_writes.clone());
            router.0.task.lock().ignore_poison().spawn_on(routes, runtime);
        }
        if uses_members
            && !router.0.configured.is_empty()
            && !router.0.configured.iter().any(|address| router.0.is_advertised(address))
        {
            router.0.endpoints().is_behind_proxy = true;
            let notice = notice_proxy(Arc::downgrade(&router.0));
            router.0.task.lock().ignore_poison().spawn_on(notice, runtime);
        }
        router
    }

    /// Adds a source of addresses for the search after an endpoint is gone.
    pub(super) fn with_lookup(self, lookup: Lookup) -> Self {
        self.0.search.lookup.get_or_init(|| lookup);
        self
    }

    pub(super) fn into_service(self) -> Service {
        Service::new(tower::service_fn(move |call| self.clone().send(call)))
    }

    pub(super) fn diagnosis(&self) -> Diagnosis {
        let router = self.clone();
        Arc::new(move || router.0.endpoints().outage(&router.0.configured))
    }

    /// Sends `Propose` requests to all endpoints that the client may use. Blocks the thread, and so works after the
    /// client's runtime has ended. See [`propose_blocking`].
    pub(super) fn propose_blocking(&self, requests: Vec<Request>, limit: Duration) {
        // The addresses of a simulated network must not be tried with real sockets.
        if self.0.is_simulated {
            return;
        }
        let addresses = match &*self.0.endpoints() {
            Endpoints { is_behind_proxy: true, .. } => self.0.configured.clone(),
            Endpoints { all, .. } => all.iter().map(|it| it.address.clone()).collect(),
        };
        propose_blocking(addresses, (self.0.caller(), self.0.security.clone()), requests, limit);
    }

    pub(super) async fn send(self, call: Call) -> Result<Response, Error> {
        // A lease renewal can have a short timeout, but an unanswered renewal still counts as a failure of the
        // endpoint: if the client stayed with an endpoint that hangs, it would lose its sessions.
        let is_renewal = is_renewal(&call.request);
        let is_long = call.timeout >= FAIR_TIMEOUT || is_renewal;
        let is_watch = matches!(call.request, Request::Watch(_));
        let (address, answer) = match self.0.route_for(&call) {
            Some(route) => {
                let sent = self.0.direct_writes.send(route, call, is_endpoint_failure).await;
                // Later serializable reads require the revision of these writes, and should still be batched.
                sent.1.iter().for_each(|response| self.0.current().1.observe(response));
                sent
            }
            None if is_watch => self.watch_changes(call).await.ok_or(Reason::ConnectionLost)?,
            None => {
                let search = self.0.search.pending();
                let (address, stub) = self.0.current();
                let mut dropped = DroppedCall(Some(Arc::clone(&self.0.failed)));
                let answer = match search {
                    Some(found) => self.call_during_search(&address, &stub, call, found).await,
                    None if is_renewal => self.renew(&address, &stub, call).await,
                    None => stub.call(call).await,
                };
                dropped.0 = None;
                (address, answer)
            }
        };
        match answer {
            Err(error) if is_endpoint_failure(&error) => {
                // Stay with the endpoint if the connection was lost and no member advertises its address. Such an
                // endpoint may be a load balancer, which probably accepts the next connection. It may also be the only
                // endpoint that this client can reach, and the client's sessions could expire while it tries the
                // others.
                let may_recover =
                    *error.reason() == Reason::ConnectionLost && !self.0.is_advertised(&address);
                if !may_recover && (is_long || !may_need_more_time(error.reason())) {
                    self.0.mark_failed(&address, &error);
                } else {
                    // A lost connection to a possible load balancer, or a failure within a short timeout, does not
                    // prove that the endpoint is broken. Let the background task check the endpoint. Otherwise the
                    // client would never leave an endpoint at which all requests fail in this way.
                    self.0.failed.notify_one();
                }
                if is_watch {
                    self.0.move_watches_from(&address);
                }
                Err(self.0.with_all_failures(&address, error))
            }
            // A member that has failed can still answer `Ok`, with its error in the outcome of each proposal. So check
            // the outcomes for a failure of the endpoint.
            Ok(Response::Propose(outcomes)) => {
                let of_each = outcomes.into_iter().map(|outcome| match outcome {
                    Err(error) if is_endpoint_failure(&error) => {
                        self.0.mark_failed(&address, &error);
                        Err(self.0.with_all_failures(&address, error))
                    }
                    outcome => outcome,
                });
                Ok(Response::Propose(of_each.collect()))
            }
            // The member is not ready. Its renewals may still succeed, so no failure would cause a check.
            Ok(stale @ Response::StaleWatch(_)) => {
                self.0.failed.notify_one();
                Ok(stale)
            }
            answer => answer,
        }
    }

    /// Sends a call to an endpoint that may be silent. Cancels the call if the search finds another endpoint.
    #[boxed]
    async fn call_during_search(
        &self,
        address: &str,
        stub: &RpcClient,
        call: Call,
        mut found: watch::Receiver<String>,
    ) -> Result<Response, Error> {
        let has_effect = call.request.is_write()
            || matches!(call.request, Request::MoveLeader { .. } | Request::Refound);
        let mut answer = pin!(
            async {
                match is_renewal(&call.request) {
                    true => self.renew(address, stub, call).await,
                    false => stub.call(call).await,
                }
            }
            .fuse()
        );
        select_biased! {
            answer = answer => return answer,
            _ = found.changed().fuse() => {}
        }
        if *found.borrow() == address {
            return answer.await;
        }
        Err(Error::new(Reason::ConnectionLost).unknown_outcome_if(has_effect))
    }

    /// Sends a lease renewal. If half of its timeout passes without an answer, marks the endpoint as failed, so that
    /// the next renewal goes to another member. Then keeps waiting for the answer.
    #[boxed]
    async fn renew(&self, address: &str, stub: &RpcClient, call: Call) -> Result<Response, Error> {
        let waited = renewal_patience(call.timeout);
        let mut answer = pin!(stub.call(call));
        if let Ok(answer) = timeout(waited, answer.as_mut()).await {
            self.0.has_renewed.store(answer.is_ok(), Ordering::Relaxed);
            if answer.is_ok() {
                self.0.endpoints().renewal_patience = waited;
            }
            return answer;
        }
        self.0.mark_failed(address, &Reason::DeadlinePassed { waited }.into());
        // Behind a load balancer, the watches can leave a member that hangs only through a new connection. That means
        // registering all watches again, so close their connection only if there is no other endpoint.
        if self.0.current().0 == address && !self.0.is_advertised(address) {
            stub.close_follows();
        }
        answer.await
    }

    /// Sends a `Watch` call, which waits for changes. A member that hangs or is cut off sends neither changes nor an
    /// error, so the call is also cancelled, and returns `None`, when the watches move to another endpoint.
    async fn watch_changes(&self, call: Call) -> Option<(String, Result<Response, Error>)> {
        let mut watch_endpoint = self.0.watch_endpoint.subscribe();
        let at = watch_endpoint.borrow_and_update().clone();
        let (address, stub) = self.0.known(&at).unwrap_or_else(|| self.0.current());
        let elsewhere = async {
            while watch_endpoint.changed().await.is_ok()
                && *watch_endpoint.borrow_and_update() == address
            {}
        };
        select_biased! {
            answer = stub.call(call).fuse() => Some((address.clone(), answer)),
            () = elsewhere.fuse() => {
                stub.close_follows();
                None
            }
        }
    }
}

fn is_renewal(request: &Request) -> bool {
    matches!(request, Request::KeepAlive { .. } | Request::RenewSessions(_))
}

/// How long the router waits for the answer to a lease renewal with this `timeout` before it switches endpoints.
pub(super) fn renewal_patience(timeout: Duration) -> Duration {
    timeout / 2
}

/// A guard that wakes the background task if a request is dropped before its answer comes. The endpoint may hang, so
/// the task has to check it.
struct DroppedCall(Option<Arc<Notify>>);

impl Drop for DroppedCall {
    fn drop(&mut self) {
        self.0.iter().for_each(|failed| failed.notify_one());
    }
}

impl Inner {
    #[inline(never)]
    fn endpoints(&self) -> MutexGuard<'_, Endpoints> {
        self.endpoints.lock().ignore_poison()
    }

    #[inline(never)]
    fn current(&self) -> (String, RpcClient) {
        let endpoints = self.endpoints();
        let current = &endpoints.all[endpoints.current];
        (current.address.clone(), current.stub.clone())
    }

    /// Returns a route if the call should go directly to the leader. A client whose endpoint is not an advertised
    /// address gets none: the endpoint may be a proxy or an encrypting tunnel, which writes must not bypass.
    fn route_for(&self, call: &Call) -> Option<Arc<Route>> {
        let is_at_member = || {
            let Endpoints { all, current, members, .. } = &*self.endpoints();
            members.iter().any(|(_, address)| *address == all[*current].address)
        };
        let may_be_direct = self.uses_members && call.request.is_write() && is_at_member();
        may_be_direct.then(|| self.direct_writes.choose(call))?
    }

    /// Records the failure of an endpoint. If it is the current one, the router switches to another endpoint.
    fn mark_failed(&self, address: &str, error: &Error) {
        let now = Instant::now();
        let mut endpoints = self.endpoints();
        match error.reason() {
            Reason::GroupMismatch => drop(endpoints.another_group_since.get_or_insert(now)),
            Reason::NoLeader => {
                let unreached = endpoints.leaderless.take().map_or(Vec::new(), |it| it.unreached);
                endpoints.leaderless = Some(Leaderless { at: now, unreached });
            }
            _ => {}
        }
        let Endpoints { all, current, is_behind_proxy, .. } = &mut *endpoints;
        let Some(at) = all.iter().position(|it| it.address == address) else { return };
        all[at].failed = Some((now, error.clone()));
        if at == *current {
            self.search.start_if_gone(error.reason());
        }
        // When an endpoint fails, many requests fail at the same time. Only the first of them finds the endpoint still
        // current, so the router switches once.
        if at == *current && all.len() > 1 {
            let is_avoided = |it: &KnownEndpoint| {
                it.failed
                    .as_ref()
                    .is_some_and(|(failed, _)| now.duration_since(*failed) < AVOIDED_FOR)
            };
            // The search begins at a random endpoint. If each client took the next endpoint in the list, all clients
            // would use the same member after a rolling restart of the group.
            let first = at + 1 + random() as usize % (all.len() - 1);
            let others = (first..first + all.len()).map(|other| other % all.len());
            let is_reachable =
                |it: &KnownEndpoint| !*is_behind_proxy || self.configured.contains(&it.address);
            let others = others.filter(|other| *other != at && is_reachable(&all[*other]));
            let fresh = others.clone().find(|other| !is_avoided(&all[*other]));
            let oldest = || {
                let failed = |at: &usize| all[*at].failed.as_ref().map(|(failed, _)| *failed);
                others.min_by_key(failed)
            };
            *current = fresh.or_else(oldest).unwrap_or(at);
            log_switch(address, &all[*current].address, error);
        }
        drop(endpoints);
        self.failed.notify_one();
    }

    /// Returns all endpoints except `address`, for a quorum check. Each gets a temporary connection, which closes when
    /// the returned `KnownEndpoint` is dropped: idle connections from many clients to all members would be expensive for the
    /// group.
    fn others(&self, address: &str) -> Vec<KnownEndpoint> {
        let endpoints = self.endpoints();
        let others = endpoints.all.iter().filter(|it| it.address != address);
        others.map(|it| self.endpoint(&it.address)).collect()
    }

    /// Switches requests and watches to the endpoint `to`, which has just served a linearizable read.
    fn switch(&self, from: &str, to: &str, error: &Error) {
        let mut endpoints = self.endpoints();
        let Endpoints { all, current, .. } = &mut *endpoints;
        let at = |address: &str| all.iter().position(|it| it.address == address);
        // In the meantime a new list of members may have removed one of the two endpoints, or a failed request may
        // already have switched to another one.
        let (Some(old), Some(new)) = (at(from), at(to)) else { return };
        if old == *current {
            log_switch(from, to, error);
            all[old].failed = Some((Instant::now(), error.clone()));
            *current = new;
        }
        drop(endpoints);
        self.move_watches_to(to);
    }

    /// Moves the watches to `address` if it is still the current endpoint. The caller has checked that it has a quorum.
    fn move_watches_to(&self, address: &str) {
        if self.current().0 == address {
            self.watch_endpoint.send_if_modified(|watch_endpoint| {
                let is_new = watch_endpoint != address;
                if is_new {
                    address.clone_into(watch_endpoint);
                }
                is_new
            });
        }
    }

    /// After a `Watch` call to `address` has failed, moves the watches from there to the current endpoint.
    fn move_watches_from(&self, address: &str) {
        let (current, _) = self.current();
        self.watch_endpoint.send_if_modified(|watch_endpoint| {
            let is_affected = watch_endpoint == address && current != address;
            if is_affected {
                *watch_endpoint = current;
            }
            is_affected
        });
    }

    fn known(&self, address: &str) -> Option<(String, RpcClient)> {
        let endpoints = self.endpoints();
        let endpoint = endpoints.all.iter().find(|it| it.address == address)?;
        Some((endpoint.address.clone(), endpoint.stub.clone()))
    }

    fn is_advertised(&self, address: &str) -> bool {
        self.endpoints().members.iter().any(|(_, advertised)| advertised == address)
    }

    fn clear_failure(&self, address: &str) {
        let mut endpoints = self.endpoints();
        let endpoint = endpoints.all.iter_mut().find(|it| it.address == address);
        endpoint.into_iter().for_each(|it| it.failed = None);
    }

    fn with_all_failures(&self, address: &str, error: Error) -> Error {
        self.endpoints().with_all_failures(&self.configured, address, error)
    }

    /// Updates the endpoints from the list of members in `status`. Endpoints are removed only if `is_current` confirms
    /// that the list is up to date: a member that has missed membership changes may list only former members.
    fn update_members(&self, status: &Status, is_current: bool) {
        if let Some(renewals) = &self.renewals {
            let members = status.members.iter().map(|(id, address)| (id.get(), address.clone()));
            renewals.set_members(members.collect());
        }
        // The address of a member that does not listen is empty.
        let members = status.members.iter().filter(|(_, address)| !address.is_empty());
        let members = members.take(MEMBERS_MAX);
        let mut endpoints = self.endpoints();
        endpoints.members = members.clone().cloned().collect();
        endpoints.another_group_since = None;
        let leaderless = || Leaderless { at: Instant::now(), unreached: unreached(status) };
        endpoints.leaderless = status.leader.is_none().then(leaderless);
        let Endpoints { all, current, .. } = &mut *endpoints;
        let current_address = all[*current].address.clone();
        let before = all.iter().filter(|_| !is_current).map(|it| it.address.clone());
        let before: Vec<String> = before.take(MEMBERS_MAX).collect();
        let mut wanted: Vec<&String> = Vec::new();
        let members = members.map(|(_, address)| address).filter(|_| self.uses_members);
        for address in members.chain(&self.configured).chain([&current_address]).chain(&before) {
            if !wanted.contains(&address) {
                wanted.push(address);
            }
        }
        let mut known = std::mem::take(all);
        for address in wanted {
            let position = known.iter().position(|it| it.address == *address);
            all.push(position.map_or_else(|| self.endpoint(address), |at| known.swap_remove(at)));
        }
        *current = all.iter().position(|it| it.address == current_address).unwrap_or(0);
    }

    fn caller(&self) -> WireEndpoint {
        WireEndpoint { group: self.group, ..WireEndpoint::client() }
    }

    fn endpoint(&self, address: &str) -> KnownEndpoint {
        let (runtime, renewals) = (self.runtime.clone(), self.renewals.clone());
        let security = self.security.clone();
        let stub = RpcClient::with_renewals(
            address.to_owned(),
            self.caller(),
            security,
            runtime,
            renewals,
        );
        self.follow_goodbyes(address.to_owned(), &stub);
        KnownEndpoint { address: address.to_owned(), stub, failed: None }
    }
}

/// Runs the background task of [`DirectWrites`], without keeping the router alive.
async fn find_routes(router: Weak<Inner>, writes: Arc<DirectWrites>) {
    let service = |stub: RpcClient| {
        Service::new(tower::service_fn(move |call| {
            let stub = stub.clone();
            async move { stub.call(call).await }
        }))
    };
    let endpoint = || Some(service(router.upgrade()?.current().1));
    let connect = |address: &str| Some(service(router.upgrade()?.endpoint(address).stub));
    writes.run(endpoint, connect).await;
}

/// Detects whether the client can reach the group only through a proxy. Tries the members' advertised addresses until a
/// member answers, and then clears `is_behind_proxy`. While that flag is set, the router does not switch to these
/// addresses after a failure: they may be unreachable, and the client's sessions could expire in the meantime.
async fn notice_proxy(router: Weak<Inner>) {
    while let Some(inner) = router.upgrade() {
        let members = inner.endpoints().members.clone();
        let stubs = members.iter().map(|(_, address)| inner.endpoint(address).stub);
        let status =
            |stub: RpcClient| async move { request_status(&stub, REFRESH_TIMEOUT).await.is_ok() };
        let answers: Unordered<'_, _> = stubs.map(status).collect();
        // The task must not keep the router alive while it waits.
        drop(inner);
        let pause = if answers.is_empty() { REFRESH_PAUSE } else { REFRESH_EVERY };
        if answers.any(ready).await {
            router.upgrade().iter().for_each(|inner| inner.endpoints().is_behind_proxy = false);
            return;
        }
        tokio::time::sleep(jitter(pause)).await;
    }
}

#[cfg(test)]
mod tests;
