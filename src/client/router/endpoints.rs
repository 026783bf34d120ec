//! The endpoints of a remote client and their recent failures. The error of a failed request is built from them.

use super::failures::{describe_failures, is_permanent};
use crate::api::{Call, MemberLoad, Query, Request, Response};
use crate::client::answers::unexpected;
use crate::client::outage;
use crate::erased::boxed;
use crate::error::{Error, Reason};
use crate::types::{Consistency, NodeId, Status, TxnOp};
use crate::wire::RpcClient;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The approximate interval at which the background task checks the current endpoint. A failed request also triggers it.
pub(super) const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// The background task's minimum pause between two checks, even if requests fail. Jitter cuts it by up to half.
pub(super) const REFRESH_PAUSE: Duration = Duration::from_secs(1);
/// The timeout of status requests and quorum checks of the background task. `status_timeout` adds to it.
pub(super) const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the router avoids a failed endpoint, provided that other endpoints are available.
pub(super) const AVOIDED_FOR: Duration = Duration::from_secs(5);
/// For how long the failure of an endpoint is reported in errors.
const REPORTED_FOR: Duration = Duration::from_secs(60);
/// For how long request errors report "no leader" after a member has said so. During an outage the router's background
/// task asks the member again within this time.
const LEADERLESS_FOR: Duration = Duration::from_secs(15);
/// The client's group counts as replaced if only another group has answered at its endpoints for this long. One such
/// answer proves nothing: while a member restarts, its address can be reassigned to a member of another group.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Endpoints {
    pub(super) all: Vec<KnownEndpoint>,
    pub(super) current: usize,
    /// The members with the addresses that they advertise. An endpoint that is not among them may be a proxy.
    pub(super) members: Vec<(NodeId, String)>,
    /// Set if the latest status or error that mentioned the leader said that the group has no leader.
    pub(super) leaderless: Option<Leaderless>,
    /// When another group first answered at an endpoint. Cleared whenever this client's own group sends its status.
    pub(super) another_group_since: Option<Instant>,
    /// True if the configured endpoints are not addresses that members advertise, and no advertised address has
    /// answered yet. The router then chooses only among the configured endpoints when the current one fails.
    pub(super) is_behind_proxy: bool,
    /// For how long the other members would be busy admitting the clients of the fullest member, if that one failed.
    /// Checks and further connections would prolong that time, so the router delays them after a failure.
    pub(super) rush: Duration,
    /// Half of the timeout of the latest successful lease renewal. Its sessions survive a delay of that length.
    pub(super) renewal_patience: Duration,
}

pub(super) struct KnownEndpoint {
    pub(super) address: String,
    pub(super) stub: RpcClient,
    pub(super) failed: Option<(Instant, Error)>,
}

impl fmt::Debug for KnownEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = self.failed.as_ref().map(|(_, why)| why);
        f.debug_struct("KnownEndpoint")
            .field("address", &self.address)
            .field("failed", &failed)
            .finish()
    }
}

/// A member's answer that it knows no leader.
#[derive(Debug)]
pub(super) struct Leaderless {
    pub(super) at: Instant,
    /// The members that the answering member has reported as unreachable, if any.
    pub(super) unreached: Vec<(NodeId, String)>,
}

impl KnownEndpoint {
    fn failure(&self) -> Option<&Error> {
        let recent = self.failed.as_ref().filter(|(when, _)| when.elapsed() < REPORTED_FOR);
        recent.map(|(_, error)| error)
    }

    fn is_unreachable(&self) -> bool {
        self.failure().is_some_and(|it| matches!(it.reason(), Reason::Unreachable { .. }))
    }

    /// Whether the endpoint is unreachable, or is a node that is not a member.
    fn has_no_member(&self) -> bool {
        self.is_unreachable() || self.failure().is_some_and(|it| *it.reason() == Reason::Starting)
    }

    fn is_of_another_group(&self) -> bool {
        self.failed.as_ref().is_some_and(|(_, error)| *error.reason() == Reason::GroupMismatch)
    }
}

impl Endpoints {
    /// How long the router delays further connections and checks after a failure.
    pub(super) fn delay(&self) -> Duration {
        self.rush.min(self.renewal_patience)
    }

    /// The timeout of a request for status or load. If clients left members that are only busy, their new connections
    /// would keep all members busy until sessions expire.
    pub(super) fn status_timeout(&self) -> Duration {
        REFRESH_TIMEOUT + self.rush
    }

    fn failures(&self) -> Vec<(&str, &Error)> {
        self.all.iter().filter_map(|it| Some((&*it.address, it.failure()?))).collect()
    }

    /// The endpoints that the router may switch to: only the configured endpoints if `is_behind_proxy`, otherwise all.
    pub(super) fn usable<'a>(
        &'a self,
        configured: &'a [String],
    ) -> impl Iterator<Item = &'a KnownEndpoint> + Clone {
        self.all.iter().filter(|it| !self.is_behind_proxy || configured.contains(&it.address))
    }

    /// A non-retryable error if another group has replaced the client's group, as after a restore from a backup.
    fn replacement(&self, configured: &[String]) -> Option<Error> {
        let mut usable = self.usable(configured);
        let other = usable.clone().find(|it| it.is_of_another_group())?;
        // If any configured address is a member's, a foreign group at a non-member address may just mean a stale entry.
        let is_member = |address: &String| self.members.iter().any(|member| member.1 == *address);
        let is_evidence = |it: &KnownEndpoint| {
            it.is_of_another_group()
                && (is_member(&it.address) || !configured.iter().any(is_member))
        };
        let has_lasted = usable.clone().any(is_evidence)
            && self.another_group_since.is_some_and(|it| it.elapsed() >= REPLACED_AFTER);
        usable.all(|it| it.is_of_another_group() || (has_lasted && it.has_no_member())).then(|| {
            Error::new(Reason::GroupMismatch).worded(format!(
                "{} belongs to another group, and no member of this client's group answers: \
                 if the group was replaced, connect again",
                other.address
            ))
        })
    }

    /// Turns the failure of one endpoint into the error that the router returns for the request. If other endpoints can
    /// still answer, the error is retryable, and lists the recent failures of all endpoints.
    pub(super) fn with_all_failures(
        &self,
        configured: &[String],
        address: &str,
        error: Error,
    ) -> Error {
        if let Some(replaced) = self.replacement(configured) {
            return replaced.unknown_outcome_if(error.may_have_applied());
        }
        if self.all.iter().all(|it| it.address == address) {
            return error;
        }
        let mut failures = self.failures();
        failures.retain(|(at, _)| *at != address);
        let is_named = matches!(error.reason(), Reason::Unreachable { .. } | Reason::Closed);
        if is_named || is_permanent(error.reason()) {
            failures.push((address, &error));
            return unreachable(failures).unknown_outcome_if(error.may_have_applied());
        }
        // This endpoint has answered or may still answer, so return its error, with unreachable endpoints as the cause.
        failures.retain(|(_, other)| matches!(other.reason(), Reason::Unreachable { .. }));
        if failures.is_empty() { error } else { error.because(unreachable(failures)) }
    }

    /// Why the group is unavailable, as far as the recent answers and failures show.
    pub(super) fn outage(&self, configured: &[String]) -> Option<Error> {
        let is_any_reached = self.usable(configured).any(|it| !it.is_unreachable());
        let leaderless = self.leaderless.as_ref();
        let Some(leaderless) =
            leaderless.filter(|it| is_any_reached && it.at.elapsed() < LEADERLESS_FOR)
        else {
            let failures = self.failures();
            return (!failures.is_empty()).then(|| unreachable(failures));
        };
        let is_missing = |member: &&(NodeId, String)| {
            leaderless.unreached.contains(member)
                || self.all.iter().any(|it| it.address == member.1 && it.is_unreachable())
        };
        let missing: Vec<_> = self.members.iter().filter(is_missing).cloned().collect();
        Some(outage::no_leader(&missing))
    }
}

fn unreachable(failures: Vec<(&str, &Error)>) -> Error {
    Reason::Unreachable { detail: describe_failures(failures) }.into()
}

/// Checks whether a member has a quorum, by sending it an empty linearizable read.
#[boxed]
pub(super) async fn check_quorum(stub: &RpcClient) -> Result<(), Error> {
    let (txn, consistency) = (TxnOp::default(), Consistency::Linearizable);
    let request = Request::Query(Query { txn, consistency, revision_min: None });
    stub.call(Call { request, timeout: REFRESH_TIMEOUT }).await.map(drop)
}

#[boxed]
pub(crate) async fn request_status(
    stub: &RpcClient,
    timeout: Duration,
) -> Result<Arc<Status>, Error> {
    match stub.call(Call { request: Request::Status, timeout }).await? {
        Response::Status(status) => Ok(status),
        other => Err(unexpected(&other)),
    }
}

#[boxed]
pub(super) async fn request_load(stub: &RpcClient, timeout: Duration) -> Option<Arc<MemberLoad>> {
    match stub.call(Call { request: Request::Load, timeout }).await {
        Ok(Response::Load(load)) => Some(load),
        _ => None,
    }
}

pub(super) fn log_switch(from: &str, to: &str, cause: &dyn fmt::Display) {
    tracing::debug!(%cause, from, to, "another endpoint is used");
}
