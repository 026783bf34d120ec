//! Answers the requests of a caller that is not a member: applies the [`rule`] of the
//! request, and records denials.

use super::auth::checks::{Rule, rule};
use super::gateway::{Gateway, ResponseFuture};
use super::measurements::RequestTimes;
use crate::api::auth::AuthRequest;
use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::types::{LeaseId, limits};
use tokio::time::Instant;

impl Gateway {
    /// Answers a request within the rights of the caller.
    pub(super) fn answer_guarded(self, request: Request, times: RequestTimes) -> ResponseFuture {
        let is_on = self.context.state.version().is_ok_and(|it| it.policy().is_enabled());
        // The leader does not record denials again that it sends to the first member. A login records its own.
        let is_login =
            matches!(&request, Request::Auth(it) if matches!(**it, AuthRequest::Login(_)));
        let is_audited = is_on && !self.is_of_member && !is_login;
        let audit = is_audited.then(|| (self.clone(), request.name()));
        let answer: ResponseFuture = match rule(&request) {
            Rule::Needs(permission) if !self.is_trusted() => Box::pin(async move {
                self.require_for(&request, &permission, self.before_answer(times.deadline)).await?;
                self.answer(request, times).await
            }),
            Rule::Leases if is_on && !self.is_trusted() => Box::pin(self.renew_own(request, times)),
            _ if matches!(request, Request::Leases { .. }) && !self.is_trusted() => {
                Box::pin(self.readable_leases(request, times))
            }
            _ => self.answer(request, times),
        };
        let Some((gateway, call)) = audit else { return answer };
        Box::pin(async move {
            let answer = answer.await;
            gateway.audit_answer(call, &answer);
            answer
        })
    }

    /// Whether a request has to wait until this member [has joined](Self::has_joined).
    pub(super) fn waits_for_join(&self, request: &Request) -> bool {
        self.proof.is_some()
            && !self.has_joined()
            && !self.is_trusted()
            && !matches!(request, Request::Propose { .. })
            && !matches!(rule(request), Rule::Open | Rule::MembersOnly)
    }

    /// Whether this member is [closed](super::auth::protecting) to the request.
    pub(super) fn is_shut_out(&self, request: &Request) -> bool {
        let is_exempt = || match request {
            Request::Auth(it) => matches!(**it, AuthRequest::Login(_) | AuthRequest::Status),
            // In this process each write names its own caller, and `admit_writes` decides.
            Request::Propose { .. } => !self.is_remote,
            _ => matches!(rule(request), Rule::Open | Rule::MembersOnly),
        };
        self.context.present_closure().is_some() && !self.is_trusted() && !is_exempt()
    }

    /// Catches up first, because this member may lack the entry that has switched
    /// authentication on.
    pub(super) async fn handle_unless_closed(self, call: Call) -> Result<Response, Error> {
        let deadline = Instant::now() + call.timeout.min(limits::CALL_TIMEOUT_MAX);
        let is_current = self.context.catch_up_with_policy(deadline).await?;
        if let Some(reason) = self.context.present_closure() {
            return Err(if is_current { reason } else { Reason::NoLeader }.into());
        }
        let timeout = deadline.saturating_duration_since(Instant::now());
        self.handle(Call { timeout, ..call }).await
    }

    /// Renews the leases that the caller may use, and puts a refusal in the place of each other one.
    async fn renew_own(self, mut request: Request, times: RequestTimes) -> Result<Response, Error> {
        let Request::KeepAlive { leases, .. } = &mut request else {
            return Err(Reason::Malformed { what: "renewal".to_owned() }.into());
        };
        let refusals = self.check_renewals(leases, times.deadline).await?;
        let all = leases.iter().zip(&refusals);
        *leases = all.filter(|(_, it)| it.is_none()).map(|it| *it.0).collect::<Vec<LeaseId>>();
        let mut response = self.answer(request, times).await?;
        if let Response::KeepAlive(renewed) = &mut response {
            let mut own = std::mem::take(renewed).into_iter();
            let each = refusals.into_iter().filter_map(|it| it.map(Err).or_else(|| own.next()));
            renewed.extend(each);
        }
        Ok(response)
    }

    /// Answers a request about leases if the caller may read all keys that it concerns.
    async fn readable_leases(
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
            self.clone().answer(Request::Leases { only, keys, forwarded }, times).await?;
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
}
