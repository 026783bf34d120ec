//! The replica's side of [`Deployment`], the one trait through which its member reaches it. Each
//! method only passes on to the file that has the rule.

use super::autopilot::manager;
use super::protection::spread_protection;
use super::roster::Roster;
use super::saving::{AnchoredGateway, readers};
use crate::anchor::link::AnchorLink;
use crate::anchor::rules::family_of;
use crate::api::locate::Presence;
use crate::api::{Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::context::MemberContext;
use crate::member::deployment::Deployment;
use crate::member::requests::forwarding::Attempt;
use crate::member::requests::gateway::Gateway;
use crate::member::requests::measurements::WriteProgress;
use crate::raft::Payload;
use crate::telemetry::metrics::names::Gauged;
use crate::types::{Alarm, LeaseId, Problem};
use futures::FutureExt;
use futures::future::{BoxFuture, join, ready};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::time::Instant;

impl Roster {
    fn anchored<'a>(&'a self, gateway: &'a Gateway) -> Option<AnchoredGateway<'a>> {
        Some(AnchoredGateway {
            gateway,
            context: &gateway.context,
            anchor: self.anchor.as_deref()?,
        })
    }
}

impl Deployment for Roster {
    fn may_serve(&self, group: u128) -> bool {
        if mutant(Mutant::ServesWithoutPermit) {
            return true;
        }
        self.anchor.as_ref().is_none_or(|anchor| !anchor.permit_left(group).is_zero())
    }

    fn append<'a>(
        &'a self,
        gateway: &'a Gateway,
        batch: &'a [&'a Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &'a mut WriteProgress,
    ) -> BoxFuture<'a, Vec<Attempt>> {
        Box::pin(async move {
            let mut attempts = match self.anchored(gateway) {
                Some(anchored) => anchored.append_saved(batch, forwarded, deadline, progress).await,
                None => gateway.append(batch, forwarded, deadline, progress).await,
            };
            spread_protection(gateway, self, batch, &mut attempts, deadline).await;
            attempts
        })
    }

    fn limit_leases<'a>(
        &'a self,
        gateway: &'a Gateway,
        leases: &'a [LeaseId],
        times: &'a mut [Result<Duration, Reason>],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(anchored) = self.anchored(gateway) else { return Ok(()) };
            let renewed = leases.iter().zip(times.iter());
            let renewed = renewed.filter_map(|(id, time)| Some((*id, *time.as_ref().ok()?)));
            anchored.save_deadlines(renewed, deadline).await?;
            let renewed = leases.iter().zip(times);
            anchored
                .fit_into_permit(renewed.filter_map(|(id, time)| Some((*id, time.as_mut().ok()?))))
        })
    }

    fn answer<'a>(
        &'a self,
        gateway: &'a Gateway,
        request: Request,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let context = &*gateway.context;
            match request {
                Request::Locate(locate) => manager::answer_locate(context, self, &locate).await,
                Request::Autopilot { forwarded } => {
                    let status = || manager::status(context, self).map(Arc::new);
                    let own = || ready(Ok(Response::Autopilot(status()))).boxed();
                    let to_leader = Request::Autopilot { forwarded: true };
                    gateway.on_leader(&own, to_leader, forwarded, deadline).await
                }
                Request::Anchor { save, forwarded } => match self.anchored(gateway) {
                    Some(anchored) => anchored.answer_anchor(save, forwarded, deadline).await,
                    None => Ok(Response::Anchor(None)),
                },
                Request::Refound => manager::refound(self),
                _ => Err(Reason::Malformed { what: "request to a deployment".to_owned() }.into()),
            }
        })
    }

    fn run(self: Arc<Self>, context: Arc<MemberContext>) -> BoxFuture<'static, ()> {
        let Some(anchor) = self.anchor.clone() else {
            return manager::manage_members(context, self);
        };
        context.state.unsaved.begin(context.current_sessions());
        let manager = manager::manage_members(Arc::clone(&context), self);
        Box::pin(async move {
            join(manager, readers::release_readers(&anchor, &context)).await;
        })
    }

    fn presence(&self) -> Presence {
        Roster::presence(self)
    }

    fn is_leaderless(&self) -> bool {
        self.own().leaderless_since.is_some()
    }

    fn protection(&self) -> &AtomicBool {
        &self.is_protected
    }

    fn earlier_sessions(&self, incarnation: u64) -> Vec<LeaseId> {
        match &self.own().earlier_process {
            Some(earlier) if earlier.incarnation == incarnation => earlier.sessions.clone(),
            _ => Vec::new(),
        }
    }

    fn shares_clients(&self, own: u128, named: u128) -> bool {
        // One of the two groups has replaced the other through the anchor. The earlier one has no
        // permit, so to a client it can only seem to lag.
        self.anchor.is_some() && family_of(own) == family_of(named)
    }

    fn add_problems(&self, group: u128, has_leader: bool, problems: &mut Vec<Problem>) {
        if !has_leader && let Some(lost) = &self.own().lost_majority {
            problems.push(Problem::MajorityLost { copies: lost.copies });
        }
        if has_leader && self.anchor.as_ref().is_some_and(|anchor| anchor.lacks_permit(group)) {
            problems.push(Problem::NoPermit);
        }
        if !problems.is_empty() && self.own().is_cut_off {
            problems.push(Problem::CutOff);
        }
    }

    fn alarms(&self, leads: bool) -> Vec<Alarm> {
        let anchor = self.anchor.as_deref();
        let is_nearly_full = |anchor: &AnchorLink| anchor.troubles().saved_state.is_nearly_full;
        let conditions = [
            (Alarm::TwoGroups, self.report().sees_split_brain),
            (Alarm::OptionsDiffer, leads && self.options_differ()),
            (Alarm::AnchorFails, anchor.is_some_and(AnchorLink::keeps_failing)),
            (Alarm::NotSaved, leads && anchor.is_some_and(AnchorLink::lacks_saved_state)),
            (Alarm::AnchorNearlyFull, leads && anchor.is_some_and(is_nearly_full)),
        ];
        let raised = conditions.into_iter().filter_map(|(alarm, holds)| holds.then_some(alarm));
        raised.chain(self.alarms_about_others(leads)).collect()
    }

    fn set_gauges(&self, context: &MemberContext) {
        let autopilot = manager::status(context, self);
        // Only the Raft leader reports these figures.
        let anchor = autopilot.as_ref().and(self.anchor.as_deref());
        // The status has no age for a missing save, and an age of 0 would hide that from alerts.
        let save_age = anchor.and_then(|anchor| anchor.troubles().saved_state.age());
        let status = anchor.map(|anchor| anchor.status(context.identity.group));
        let status = status.as_ref();
        let usage = status.and_then(|status| status.usage.as_ref());
        let seconds = |time: Option<Duration>| time.unwrap_or_default().as_secs();
        for (gauge, value) in [
            (Gauged::VotersWanted, autopilot.as_ref().map_or(0, |plan| plan.voters_wanted.into())),
            (Gauged::ClientReplicas, autopilot.as_ref().map_or(0, |plan| plan.clients.into())),
            (Gauged::Permit, seconds(status.map(|status| status.permit))),
            (Gauged::PermitLeft, seconds(status.map(|status| status.permit_left))),
            (Gauged::BackupAge, seconds(save_age)),
            (Gauged::AnchorUsed, usage.map_or(0, |usage| usage.bytes)),
            (Gauged::AnchorLimit, usage.map_or(0, |usage| usage.bytes_max)),
        ] {
            context.state.metrics.set(gauge, value);
        }
    }
}
