//! Sends the request `Locate` to many addresses at once.

use crate::api::locate::{Locate, Located};
use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::raft::config::Timing;
use crate::vec_map::VecMap;
use crate::wire::{Endpoint, LOCATES, RpcClient, Security};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The time limit for an answer is this many heartbeats, but at least [`TIMEOUT_MIN`]. It includes a handshake, and the
/// callee's check of the caller's old address.
const TIMEOUT_HEARTBEATS: u32 = 4;
const TIMEOUT_MIN: Duration = Duration::from_millis(400);

/// The limit of requests in flight. A round that ends early then does not connect to all replicas of a large service.
const CALLS_AT_ONCE: usize = 8;

/// The limit of connections that stay open after a round. A large service would otherwise use up the descriptors of
/// its processes.
const KEPT_MAX: usize = 32;

/// The address that was asked, and its answer.
pub(crate) type Asked = (String, Result<Located, Error>);

/// Keeps the connections to the first addresses that have answered its latest round of requests.
#[derive(Debug)]
pub(crate) struct Locator {
    security: Security,
    timeout: Duration,
    clients: VecMap<String, RpcClient>,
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
    /// answer at once. If it returns true, the round ends without the outstanding results.
    pub(crate) fn ask<'a>(
        &'a mut self,
        requests: Vec<(String, Locate)>,
        arrived: &'a mut (dyn FnMut(&Located) -> bool + Send),
    ) -> BoxFuture<'a, Vec<Asked>> {
        Box::pin(async move {
            let mut open = std::mem::take(&mut self.clients);
            let (security, timeout) = (&self.security, self.timeout);
            let call = |(address, locate): (String, Locate)| {
                let caller = Endpoint { features: LOCATES, ..Endpoint::client() };
                let client = open.remove(&address).unwrap_or_else(|| {
                    RpcClient::new(address.clone(), caller, security.clone(), Handle::current())
                });
                async move {
                    let request = Request::Locate(Arc::new(locate));
                    let answer = client.call(Call { request, timeout }).await;
                    (address, client, answer.and_then(read))
                }
            };
            let calls: Vec<_> = requests.into_iter().map(call).collect();
            let mut results = Vec::with_capacity(calls.len());
            let mut calls = stream::iter(calls).buffer_unordered(CALLS_AT_ONCE);
            while let Some((address, client, answer)) = calls.next().await {
                let is_enough = answer.as_ref().is_ok_and(&mut *arrived);
                // Drop a client that has failed. It would delay its next attempt, and would refuse
                // a node of another group that has taken over the address.
                if answer.is_ok() && self.clients.len() < KEPT_MAX {
                    self.clients.insert(address.clone(), client);
                }
                results.push((address, answer));
                if is_enough {
                    break;
                }
            }
            results
        })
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
