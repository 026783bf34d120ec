//! Renews leases, and reports their status. Grants and revocations are [writes](super::writes).
//!
//! The Raft leader keeps the deadlines of all leases in memory, so every other member forwards these requests. If the
//! leader does not answer a renewal soon, the member also *relays* it through the other voters, which may still reach
//! the leader.

use super::gateway::{Gateway, ResponseFuture};
use super::measurements::RequestTimes;
use crate::api::{Call, Command, CommandKind, Request, Response, deadline_behind};
use crate::error::{Error, Reason};
use crate::fault::{Failpoint, failpoint};
use crate::member::leases::gathered::{RenewalSender, TIME_LEFT_MIN};
use crate::mvcc::LISTED_KEY_BYTES;
use crate::raft::lessor::{Remaining, Renewed};
use crate::telemetry::metrics::names::Count;
use crate::types::{LeaseId, LeaseStatus, limits};
use crate::util::erased::Unordered;
use futures::future::BoxFuture;
use futures::future::ready;
use futures::stream::StreamExt;
use futures::{FutureExt, select_biased};
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout_at};

/// A renewal is relayed after a third of its timeout, or after this many heartbeats if that is sooner.
const RELAY_HEARTBEATS: u32 = 3;
/// A member stops relaying renewals after this many heartbeats without a direct answer from the leader. Its clients can
/// neither write nor learn that they hold a lock, so more renewals would keep other clients locked out for ever.
const RELAY_HEARTBEATS_MAX: u32 = 150;
/// The approximate size of a lease in a response.
const LEASE_BYTES: usize = 48;

impl Gateway {
    /// Refuses a request that grants a lease whose time to live is too short for the timing of the group.
    pub(crate) fn check_grants(&self, request: &Request) -> Result<(), Reason> {
        let Request::Propose { proposals, .. } = request else { return Ok(()) };
        for grant in proposals.iter().filter(|it| it.summary.kind == CommandKind::Grant) {
            let Ok(Command::Grant { id, ttl }) = grant.command() else { continue };
            let floor = match id.is_some_and(self.context.sessions()) {
                true => self.context.timing.session_ttl_floor(),
                false => self.context.timing.ttl_floor(),
            };
            if ttl < floor {
                return Err(Reason::TtlTooSmall { floor });
            }
        }
        Ok(())
    }

    /// Renews the leases that the caller may use, and puts a refusal in the place of each other one.
    pub(super) async fn renew_permitted(
        self,
        mut request: Request,
        times: RequestTimes,
    ) -> Result<Response, Error> {
        let Request::KeepAlive { leases, .. } = &mut request else {
            return Err(Reason::Malformed { what: "renewal".to_owned() }.into());
        };
        let refusals = self.check_renewals(leases, times.deadline).await?;
        let all = leases.iter().zip(&refusals);
        *leases = all.filter(|(_, it)| it.is_none()).map(|it| *it.0).collect::<Vec<LeaseId>>();
        let mut response = self.dispatch(request, times).await?;
        if let Response::KeepAlive(renewed) = &mut response {
            let mut own = std::mem::take(renewed).into_iter();
            let each = refusals.into_iter().filter_map(|it| it.map(Err).or_else(|| own.next()));
            renewed.extend(each);
        }
        Ok(response)
    }

    /// Renews leases, on this member or through the leader.
    pub(crate) async fn keep_alive(
        &self,
        leases: Vec<LeaseId>,
        forwarded: bool,
        deadline: Instant,
    ) -> Result<Response, Error> {
        if !forwarded && self.may_gather(&leases, deadline) {
            let batcher =
                self.context.renewals.get_or_init(|| self.renewal_sender().into_batcher());
            if let Some(answer) = batcher.submit(leases.clone(), deadline).await {
                return answer;
            }
        }
        self.renew_now(leases, forwarded, deadline).await
    }

    /// Whether a renewal may wait for those of other clients. An application waits for the renewal of a plain lease,
    /// whereas sessions are renewed in the background.
    fn may_gather(&self, leases: &[LeaseId], deadline: Instant) -> bool {
        self.caller.is_remote_client()
            && self.context.observation.loads.is_crowded()
            && Instant::now() + TIME_LEFT_MIN <= deadline
            && leases.iter().copied().all(self.context.sessions())
    }

    fn renewal_sender(&self) -> RenewalSender {
        // The context owns the sender, so a strong reference would keep both alive for ever.
        let context = Arc::downgrade(&self.context);
        RenewalSender(Box::new(move |leases, deadline| {
            let gateway = context.upgrade().map(Self::new).ok_or(Reason::Closed);
            Box::pin(async move { gateway?.renew_now(leases, false, deadline).await })
        }))
    }

    fn renew_now(
        &self,
        leases: Vec<LeaseId>,
        forwarded: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            let to_leader = Request::KeepAlive { leases: leases.clone(), forwarded: true };
            let as_leader = || self.renew_as_leader(&leases, deadline).boxed();
            let direct = self.on_leader(&as_leader, to_leader, forwarded, deadline);
            // Do not relay another member's renewal, or it could loop among members that cannot
            // reach the leader.
            if forwarded || self.caller.is_remote_member() {
                return direct.await;
            }
            let (answer, is_relayed) = select_biased! {
                answer = direct.fuse() => (answer?, false),
                answer = self.relay(&leases, deadline).fuse() => (answer, true),
            };
            self.context.leader.note_renewal(is_relayed);
            Ok(answer)
        })
    }

    /// Gives the leader a short time to answer directly, and then asks the other voters to forward the renewal to the
    /// leader. Retries until one of these voters returns the leader's answer.
    fn relay<'a>(&'a self, leases: &'a [LeaseId], deadline: Instant) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            let (tracker, heartbeat) = (&self.context.leader, self.context.timing.heartbeat);
            let left = || deadline.saturating_duration_since(Instant::now());
            sleep((left() / 3).min(heartbeat * RELAY_HEARTBEATS)).await;
            loop {
                tracker.request_probe();
                let (leadership, members) = (tracker.current(), self.context.membership());
                let may_relay =
                    !leadership.is_me && tracker.relayed_for() < heartbeat * RELAY_HEARTBEATS_MAX;
                let is_other =
                    |id: &u64| *id != self.context.identity.node && Some(*id) != leadership.leader;
                let others = members.voter_ids().filter(is_other).filter(|_| may_relay);
                let calls: Unordered<'_, _> = others
                    .filter_map(|id| Some(tracker.client_of(&self.context.address_of(id)?)))
                    .map(|client| {
                        let request =
                            Request::KeepAlive { leases: leases.to_vec(), forwarded: false };
                        async move { client.call(Call { request, timeout: left() }).await }
                    })
                    .collect();
                if let Some(response) = calls.filter_map(|answer| ready(answer.ok())).next().await {
                    return response;
                }
                sleep(heartbeat).await;
            }
        })
    }

    /// Renews leases, after a quorum has confirmed that this member leads. Without that check, a leader that was just
    /// replaced could acknowledge a renewal, and the next leader, unaware of it, would end the lease too early.
    async fn renew_as_leader(
        &self,
        leases: &[LeaseId],
        deadline: Instant,
    ) -> Result<Response, Error> {
        failpoint(Failpoint::LeaseRenew);
        let confirmed = self.confirm_leader(deadline).await?;
        // A backlog of writes can take longer than a session has, so wait for it only if it may
        // grant or revoke one of these leases.
        if !self.context.state.lessor.are_settled(confirmed.term, leases) {
            self.applied(confirmed.index, deadline).await?;
        }
        // If another member has become the leader meanwhile, the quorum has confirmed the new leader, and this member
        // must not renew leases.
        if confirmed.node != self.context.identity.node {
            return Err(Reason::NoLeader.into());
        }
        failpoint(Failpoint::LeaseConfirmed);
        // A new leader may still be loading the leases. Wait for that: failing would cost the sender two round trips.
        let renew = || self.context.state.lessor.renew(confirmed.term, leases);
        let until = deadline.min(Instant::now() + self.context.timing.heartbeat);
        let mut renewed = renew();
        while renewed.is_none() && self.context.leader.current().is_me && Instant::now() < until {
            sleep(self.context.timing.heartbeat / 50).await;
            renewed = renew();
        }
        failpoint(Failpoint::LeaseRenewed);
        let Renewed { mut results, logged } = renewed.ok_or(Reason::NoLeader)?;
        if let Some(logged) = logged {
            let waiting = Instant::now();
            let late = |_| Reason::DeadlinePassed { waited: waiting.elapsed() };
            timeout_at(deadline, logged).await.map_err(late)?.map_err(|_| Reason::NoLeader)?;
        }
        if let Some(deployment) = &self.context.deployment {
            deployment.limit_leases(self, leases, &mut results, deadline).await?;
        }
        let accepted = results.iter().filter(|renewal| renewal.is_ok()).count();
        self.context.state.metrics.count(Count::LeasesRenewed, accepted as u64);
        Ok(Response::KeepAlive(results))
    }

    /// Answers a request about leases if the caller may read all keys that it concerns.
    pub(super) async fn readable_leases(
        self,
        request: Request,
        times: RequestTimes,
    ) -> Result<Response, Error> {
        let Request::Leases { only, keys: shows_keys, forwarded } = request else {
            return Err(Reason::Malformed { what: "request about leases".to_owned() }.into());
        };
        let deadline = self.before_answer(times.deadline);
        let is_list = only.is_none();
        let keys =
            self.check(deadline, |it| self.needs_lease_keys(it, is_list)).await? || shows_keys;
        let mut response =
            self.clone().dispatch(Request::Leases { only, keys, forwarded }, times).await?;
        if let Response::Leases { leases, .. } = &mut response {
            // The answer is the leader's. Check it by a policy that is at least as new.
            self.applied(self.confirm_leader(deadline).await?.index, deadline).await?;
            if !keys && self.needs_lease_keys(self.context.version()?.policy(), is_list)? {
                // The policy has changed meanwhile. The client asks again.
                return Err(Reason::LeaderChanged.into());
            }
            self.check_lease_keys(leases)?;
            leases.iter_mut().flatten().filter(|_| !shows_keys).for_each(|it| it.keys.clear());
        }
        Ok(response)
    }

    /// Returns the status of the leases in `only`, or of all. The leader answers, because it has the deadlines.
    pub(super) fn leases(
        self,
        only: Option<Vec<LeaseId>>,
        keys: bool,
        forwarded: bool,
        deadline: Instant,
    ) -> ResponseFuture {
        Box::pin(async move {
            let to_leader = Request::Leases { only: only.clone(), keys, forwarded: true };
            let as_leader = || self.leases_as_leader(only.as_deref(), keys, deadline);
            self.on_leader(&as_leader, to_leader, forwarded, deadline).await
        })
    }

    fn leases_as_leader<'a>(
        &'a self,
        only: Option<&'a [LeaseId]>,
        keys: bool,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let confirmed = self.confirm_leader(deadline).await?;
            self.applied(confirmed.index, deadline).await?;
            let lessor = &self.context.state.lessor;
            let remaining = lessor.remaining(only).ok_or_else(|| Error::from(Reason::NoLeader))?;
            let gateway = self.clone();
            let read = move || gateway.lease_status(remaining, keys);
            let mut response = match self.caller.is_remote() {
                true => self.run_long_read(read, deadline).await??,
                false => read()?,
            };
            if let (Some(only), Response::Leases { leases, .. }) = (only, &mut response) {
                self.add_stand_ins(only, leases, deadline).await?;
            }
            Ok(response)
        })
    }

    /// Gives the remaining time for those of `ids` that a client of 0.2 has got in place of a deadline.
    async fn add_stand_ins(
        &self,
        ids: &[LeaseId],
        statuses: &mut [Option<LeaseStatus>],
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut now = None;
        for (id, status) in ids.iter().zip(statuses).filter(|(_, status)| status.is_none()) {
            let Some(end) = deadline_behind(*id) else { continue };
            if now.is_none() && self.context.state.next_deadline().is_some() {
                now = Some(self.group_time(deadline).await?);
            }
            let remaining = now.map(|now| end.since(now)).filter(|left| !left.is_zero());
            *status = remaining.map(|remaining| LeaseStatus {
                id: *id,
                ttl: remaining,
                remaining,
                keys: Vec::new(),
            });
        }
        Ok(())
    }

    /// Builds the response with the TTL and remaining time of each lease, and with its keys if `keys` is true.
    fn lease_status(
        &self,
        remaining: Vec<(LeaseId, Option<Remaining>)>,
        keys: bool,
    ) -> Result<Response, Error> {
        let fail = |fault| self.context.state.fail(fault);
        let view = self.view()?;
        let limit = limits::ANSWER_BYTES_MAX;
        let too_large = || Error::from(Reason::ResultTooLarge { limit: limit as u64 });
        let (mut leases, mut bytes_left) = (Vec::with_capacity(remaining.len()), limit);
        for (id, remaining) in remaining {
            bytes_left = bytes_left.checked_sub(LEASE_BYTES).ok_or_else(too_large)?;
            let exists = view.has_lease(id).map_err(fail)?;
            let Some(Remaining { ttl, left }) = remaining.filter(|_| exists) else {
                leases.push(None);
                continue;
            };
            let keys = match keys {
                true => {
                    view.lease_keys_within(id, bytes_left).map_err(fail)?.ok_or_else(too_large)?
                }
                false => Vec::new(),
            };
            bytes_left -= keys.iter().map(|key| LISTED_KEY_BYTES + key.len()).sum::<usize>();
            leases.push(Some(LeaseStatus { id, ttl, remaining: left, keys }));
        }
        Ok(Response::Leases { leases, revision: view.revision() })
    }
}
