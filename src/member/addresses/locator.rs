//! Runs a *probe*: sends the request `Locate` to many addresses at once.
//!
//! A probe is short, because a replica concludes from it that another one has died. A connection
//! can take longer to open. The locator keeps such an attempt, so a later probe gets the answer.

use crate::api::locate::{Locate, Located};
use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::raft::config::Timing;
use crate::util::vec_map::VecMap;
use crate::wire::limits::OPENING_TIME;
use crate::wire::{Endpoint, LOCATES, RpcClient, Security};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The time limit for an answer is this many heartbeats, but at least [`TIMEOUT_MIN`]. It includes a handshake, and the
/// callee's check of the caller's old address.
const TIMEOUT_HEARTBEATS: u32 = 4;
const TIMEOUT_MIN: Duration = Duration::from_millis(400);

/// The limit of requests in flight. A probe that ends early then does not connect to all replicas of a large service.
const CALLS_AT_ONCE: usize = 8;

/// The limit of connections that stay open after a probe. A large service would otherwise use up the descriptors of
/// its processes.
const KEPT_MAX: usize = 32;

/// For how long a slow connection stays open after its last request. Probes with the leader, with
/// the members and with all replicas take turns, and must not close each other's connections.
const SLOW_KEPT_FOR: Duration = Duration::from_secs(15);

/// The address that was asked, and its answer.
pub(crate) type Asked = (String, Result<Located, Error>);

/// Keeps the connections to the first addresses of its latest probe, and those that were slow.
#[derive(Debug)]
pub(crate) struct Locator {
    security: Security,
    timeout: Duration,
    clients: VecMap<String, KeptClient>,
}

#[derive(Debug)]
struct KeptClient {
    client: RpcClient,
    asked: Instant,
    /// Whether a probe has ended before the connection was open.
    is_slow: bool,
}

impl Locator {
    pub(crate) fn new(security: Security, timing: Timing) -> Self {
        let timeout = (timing.heartbeat * TIMEOUT_HEARTBEATS).max(TIMEOUT_MIN);
        Self { security, timeout, clients: VecMap::new() }
    }

    /// Returns a locator with half the time limit, for use while a caller waits for the answer to its own `Locate`.
    pub(super) fn nested(self) -> Self {
        Self { timeout: self.timeout / 2, ..self }
    }

    /// Sends each request to its address, and returns the results in the order of their arrival. `arrived` sees each
    /// answer at once. If it returns true, the probe ends without the outstanding results.
    pub(crate) fn ask<'a>(
        &'a mut self,
        requests: Vec<(String, Locate)>,
        arrived: &'a mut (dyn FnMut(&Located) -> bool + Send),
    ) -> BoxFuture<'a, Vec<Asked>> {
        Box::pin(async move {
            self.close_unused(&requests);
            let calls: Vec<_> = requests.into_iter().map(|request| self.call(request)).collect();
            let mut results = Vec::with_capacity(calls.len());
            let mut calls = stream::iter(calls).buffer_unordered(CALLS_AT_ONCE);
            while let Some((address, client, answer)) = calls.next().await {
                let is_enough = answer.as_ref().is_ok_and(&mut *arrived);
                self.note_answer(&address, &client, &answer);
                results.push((address, answer));
                if is_enough {
                    break;
                }
            }
            results
        })
    }

    fn close_unused(&mut self, requests: &[(String, Locate)]) {
        self.clients.retain(|address, kept| {
            kept.is_slow |= kept.client.is_opening();
            let is_asked = requests.iter().any(|(asked, _)| asked == address);
            is_asked || (kept.is_slow && kept.asked.elapsed() < SLOW_KEPT_FOR)
        });
    }

    /// Keeps the client before its call begins, because the probe may be cancelled.
    fn call(
        &mut self,
        (address, locate): (String, Locate),
    ) -> impl Future<Output = (String, RpcClient, Result<Located, Error>)> + use<> {
        let mut timeout = self.timeout;
        let client = match self.clients.get_mut(&address) {
            Some(kept) => {
                kept.asked = Instant::now();
                kept.client.clone()
            }
            None => {
                let caller = Endpoint { features: LOCATES, ..Endpoint::client() };
                let security = self.security.clone();
                let client = RpcClient::new(address.clone(), caller, security, Handle::current());
                // Without room for this client, the next probe cannot continue its attempt. So if
                // other connections were slow, it gets the time to connect in this probe.
                if !self.keep(&address, &client) && self.has_slow_connection() {
                    timeout += OPENING_TIME;
                }
                client
            }
        };
        async move {
            let request = Request::Locate(Arc::new(locate));
            let answer = client.call(Call { request, timeout }).await;
            (address, client, answer.and_then(read))
        }
    }

    fn has_slow_connection(&self) -> bool {
        self.clients.values().any(|kept| kept.is_slow && kept.client.is_open())
    }

    /// Returns `false` if the locator has no room for another client.
    fn keep(&mut self, address: &str, client: &RpcClient) -> bool {
        let has_room = self.clients.len() < KEPT_MAX;
        if has_room {
            let kept = KeptClient { client: client.clone(), asked: Instant::now(), is_slow: false };
            self.clients.insert(address.to_owned(), kept);
        }
        has_room
    }

    fn note_answer(&mut self, address: &str, client: &RpcClient, answer: &Result<Located, Error>) {
        let is_late = |error: &Error| matches!(error.reason(), Reason::DeadlinePassed { .. });
        match (answer, self.clients.get_mut(address)) {
            (Ok(_), None) => _ = self.keep(address, client),
            // The client itself replaces an open connection that stays silent.
            (Err(error), Some(kept)) if client.is_opening() || is_late(error) => {
                kept.is_slow = true
            }
            // Drop a client that has failed. It would delay its next attempt, and would refuse a
            // node of another group that has taken over the address.
            (Err(_), Some(_)) => _ = self.clients.remove(address),
            (Ok(_), Some(_)) | (Err(_), None) => {}
        }
    }
}

fn read(answer: Response) -> Result<Located, Error> {
    match answer {
        Response::Located(located) => Ok(Arc::unwrap_or_clone(located)),
        _ => {
            Err(Reason::Malformed { what: "answer to the request for a node's group".into() }
                .into())
        }
    }
}
