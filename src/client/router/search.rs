//! Finds a member that answers, when the current endpoint is gone.
//!
//! Replicas can be replaced faster than the router refreshes its member list. Most endpoints are then former members,
//! whose addresses may drop all packets. If requests tried these in turn, each would use up its timeout. So a
//! background task asks the endpoints for their status, and the router switches to the first that is ready.

use super::endpoints::{AVOIDED_FOR, KnownEndpoint, REFRESH_TIMEOUT, log_switch, request_status};
use super::failures::is_permanent;
use super::search_state::Search;
use super::{Inner, MEMBERS_MAX};
use crate::backoff::Backoff;
use crate::erased::{Unordered, boxed};
use crate::error::Reason;
use crate::types::Status;
use crate::wire::RpcClient;
use futures::future::ready;
use futures::stream::{self, Stream, StreamExt};
use futures::{FutureExt, select_biased};
use std::collections::HashSet;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long the search waits for an endpoint before it also asks the next one. The first endpoint gets more
/// time if many clients search at once.
const HEAD_START: Duration = Duration::from_millis(50);
/// How long the search goes on for a member that is ready, after one has answered that is not. A member that has just
/// joined would make requests wait until it has the data. But no member is ready while the group elects a leader.
const READY_PATIENCE: Duration = Duration::from_millis(200);

/// A member that has answered, and its status.
type Found = (KnownEndpoint, Arc<Status>);

impl Inner {
    /// Runs a search whenever one is wanted, without keeping the router alive.
    #[boxed]
    pub(super) async fn run_searches(router: Weak<Self>, search: Arc<Search>) {
        let mut backoff = Backoff::outage();
        loop {
            search.wanted.notified().await;
            search.is_pending.store(true, Ordering::SeqCst);
            let Some((likely, older)) = router.upgrade().map(|it| it.candidates()) else { return };
            let looked_up = async {
                let Some(lookup) = search.lookup.get() else { return Vec::new() };
                timeout(REFRESH_TIMEOUT, lookup()).await.unwrap_or_default()
            };
            let mut asked = HashSet::new();
            let candidates = stream::iter(likely)
                .chain(stream::once(looked_up).flat_map(stream::iter))
                .chain(stream::iter(older))
                .filter(move |address| ready(asked.insert(address.clone())));
            let Some((found, status)) = best_to_answer(&router, candidates).await else {
                sleep(backoff.next()).await;
                continue;
            };
            backoff.reset();
            let Some(inner) = router.upgrade() else { return };
            let address = found.address.clone();
            inner.adopt(found, &status);
            search.is_pending.store(false, Ordering::SeqCst);
            search.found.send_replace(address);
        }
    }
}

/// Returns the first member that is ready. Otherwise returns the first that has answered and has not failed.
async fn best_to_answer(
    router: &Weak<Inner>,
    candidates: impl Stream<Item = String>,
) -> Option<Found> {
    let (unready, mut answered) = watch::channel(None);
    let unready = &unready;
    let ask_if_ready = |address| async move {
        let found = ask(router, address).await?;
        match found.1.health.as_ref().filter(|health| !health.is_ready) {
            None => return Some(found),
            Some(health) if health.is_alive => {
                unready.send_modify(|it| _ = it.get_or_insert(found))
            }
            Some(_) => {}
        }
        None
    };
    let rush = router.upgrade()?.endpoints().delay();
    let patience = answered.changed().then(|_| sleep(READY_PATIENCE));
    let found = select_biased! {
        found = first_to_answer(candidates, rush, ask_if_ready).fuse() => found,
        () = patience.fuse() => None,
    };
    found.or_else(|| unready.send_replace(None))
}

async fn first_to_answer<F: Future<Output = Option<Found>> + Send>(
    candidates: impl Stream<Item = String>,
    mut rush: Duration,
    ask: impl Fn(String) -> F,
) -> Option<Found> {
    let (mut candidates, mut answers) = (pin!(candidates), Unordered::new());
    let mut has_head_start = false;
    loop {
        let next = async {
            if has_head_start {
                sleep(HEAD_START + std::mem::take(&mut rush)).await;
            }
            candidates.next().await
        };
        let next = select_biased! {
            answer = answers.select_next_some() => match answer {
                Some(found) => return Some(found),
                None => None,
            },
            address = next.fuse() => match address {
                Some(address) => Some(address),
                None => break,
            },
        };
        has_head_start = next.is_some();
        if let Some(address) = next {
            answers.push(ask(address));
        }
    }
    answers.filter_map(ready).next().await
}

/// Requests the status. If the router has just switched to `address`, this opens the connection that its requests will
/// use. Any other endpoint gets a new connection.
#[boxed]
async fn ask(router: &Weak<Inner>, address: String) -> Option<Found> {
    let stub = router.upgrade().filter(|it| !it.has_failed(&address))?.stub_for_search(&address);
    let timeout = router.upgrade()?.endpoints().status_timeout();
    let status = request_status(&stub, timeout).await.ok()?;
    Some((KnownEndpoint { address, stub, failed: None }, status))
}

impl Inner {
    /// Starts a search whenever the member at `address` leaves. An idle client would otherwise ask
    /// for the members only after all that it knows may have been replaced.
    pub(super) fn follow_goodbyes(&self, address: String, stub: &RpcClient) {
        let router = self.this.clone();
        stub.on_goodbye(move |others| {
            router.upgrade().inspect(|inner| inner.note_goodbye(&address, &others));
        });
    }

    fn note_goodbye(&self, address: &str, others: &[String]) {
        let mut endpoints = self.endpoints();
        for other in others.iter().take(MEMBERS_MAX).filter(|_| self.uses_members) {
            if endpoints.all.iter().all(|it| it.address != *other) {
                endpoints.all.push(self.endpoint(other));
            }
        }
        drop(endpoints);
        let gone = Reason::Unreachable { detail: format!("{address}: it is shutting down") };
        // Any other address is a name or a load balancer, which leads to another member next time.
        if self.is_advertised(address) {
            self.mark_failed(address, &gone.clone().into());
        }
        self.search.start_if_gone(&gone);
    }

    fn stub_for_search(&self, address: &str) -> RpcClient {
        let endpoints = self.endpoints();
        match &endpoints.all[endpoints.current] {
            current
                if current.address == address
                    && current
                        .failed
                        .as_ref()
                        .is_none_or(|(at, _)| at.elapsed() >= AVOIDED_FOR) =>
            {
                current.stub.clone()
            }
            _ => self.endpoint(address).stub,
        }
    }

    /// Returns the addresses to ask before the results of the lookup, and those to ask after them.
    fn candidates(&self) -> (Vec<String>, Vec<String>) {
        let endpoints = self.endpoints();
        let usable = endpoints.usable(&self.configured).map(|it| it.address.clone());
        let usable: Vec<_> = usable.collect();
        let members = endpoints.members.iter().map(|(_, address)| address);
        let others = members.chain(&self.configured).filter(|it| usable.contains(it));
        let current = &endpoints.all[endpoints.current].address;
        ([current].into_iter().chain(others).cloned().collect(), usable)
    }

    /// Whether the endpoint has recently failed for a permanent reason. A member with a failed disk still sends its
    /// status, so the search would otherwise return to that member. A removal does not count: the endpoint may be the
    /// name of all replicas, and lead to another member next time.
    pub(super) fn has_failed(&self, address: &str) -> bool {
        let endpoints = self.endpoints();
        let failed = endpoints.all.iter().find(|it| it.address == address);
        let failed = failed.and_then(|it| it.failed.as_ref());
        let failed = failed.filter(|(_, it)| !matches!(it.reason(), Reason::MemberRemoved { .. }));
        failed.is_some_and(|(at, error)| at.elapsed() < AVOIDED_FOR && is_permanent(error.reason()))
    }

    /// Switches to `found`, and takes over the member list that it has sent.
    fn adopt(&self, found: KnownEndpoint, status: &Status) {
        let address = found.address.as_str();
        let has_watches = *self.watch_endpoint.borrow() == address;
        let mut endpoints = self.endpoints();
        let from = endpoints.all[endpoints.current].address.clone();
        let known = endpoints.all.iter().position(|it| it.address == address);
        let at = known.unwrap_or_else(|| {
            endpoints.all.push(self.endpoint(address));
            endpoints.all.len() - 1
        });
        // Keep the open connection, on which the member's goodbye will arrive. But the end of
        // the earlier connection would cost the watches, or with `detect_exits` the sessions.
        if !has_watches && self.renewals.is_none() {
            endpoints.all[at].stub = found.stub;
        }
        endpoints.all[at].failed = None;
        endpoints.current = at;
        drop(endpoints);
        log_switch(&from, address, &"a search has found it");
        self.update_members(status, false);
        self.move_watches_from(&from);
    }
}
