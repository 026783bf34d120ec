//! Names the caller in each proposal, and refuses a forbidden write before it reaches the log.
//!
//! Apply decides about every write. The check here only keeps a caller without rights from filling the log. It never
//! refuses the retry of a single write, whose first attempt may have been applied before the right was revoked.

use super::protecting::protect;
use crate::api::auth::{Caller, PolicyChange};
use crate::api::{Applied, Command, CommandKind, EncodedProposal};
use crate::error::{Error, LoginRefusal, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::requests::gateway::Gateway;
use crate::member::requests::measurements::RequestTimes;
use crate::mvcc::PolicyState;
use crate::telemetry::audit;
use crate::util::vec_map::VecMap;
use futures::future::BoxFuture;
use tokio::time::Instant;

/// Names the callers, and returns whether the proposals can go to the log at once. If not, they must go through
/// [`propose_checked`].
pub(crate) fn admit_writes(
    gateway: &Gateway,
    proposals: &mut [EncodedProposal],
    forwarded: bool,
) -> bool {
    let Ok(version) = gateway.context.state.version() else { return false };
    let policy = version.policy();
    if proposals.iter().any(|it| it.summary.kind == CommandKind::Auth) {
        return false;
    }
    let is_admitted =
        check_writes(gateway, policy, proposals, forwarded).is_ok_and(|it| it.is_empty());
    if is_admitted {
        record_writes(gateway, policy, proposals, forwarded);
    }
    if mutant(Mutant::CallerLostInBatch) {
        let first = proposals.first().and_then(|it| it.caller);
        proposals.iter_mut().for_each(|proposal| proposal.caller = first);
    }
    is_admitted
}

/// Catches up, refuses the forbidden proposals, and proposes the others.
pub(crate) fn propose_checked(
    gateway: &Gateway,
    mut proposals: Vec<EncodedProposal>,
    forwarded: bool,
    times: RequestTimes,
) -> BoxFuture<'_, Result<Vec<Result<Applied, Error>>, Error>> {
    Box::pin(async move {
        let deadline = gateway.before_answer(times.deadline);
        if proposals.iter().any(|it| it.summary.kind == CommandKind::Auth) {
            for command in proposals.iter().filter_map(|it| it.command().ok()) {
                if let Command::Policy(change) = command {
                    prepare_change(gateway, &change, deadline).await?;
                }
            }
        }
        let mut is_current = false;
        let refusals = loop {
            let checked = check_writes(
                gateway,
                gateway.context.version()?.policy(),
                &mut proposals,
                forwarded,
            );
            match checked {
                Ok(refusals) if is_current || refusals.is_empty() => break refusals,
                Err(reason) if is_current || reason == LoginRefusal::Ended.into() => {
                    return Err(reason.into());
                }
                _ if gateway.context.catch_up_with_policy(deadline).await? => is_current = true,
                // This member may lack the entry that gives the right. Leave the decision to
                // apply.
                Ok(_) if gateway.context.present_refusal().is_none() => break VecMap::new(),
                _ => return Err(Reason::NoLeader.into()),
            }
        };
        let count = proposals.len();
        let all = proposals.into_iter().enumerate();
        let allowed: Vec<_> =
            all.filter(|(at, _)| !refusals.contains_key(at)).map(|it| it.1).collect();
        if let Ok(version) = gateway.context.state.version() {
            record_writes(gateway, version.policy(), &allowed, forwarded);
        }
        let mut outcomes = match allowed.is_empty() {
            true => Vec::new().into_iter(),
            false => gateway.propose(allowed, forwarded, times).await?.into_iter(),
        };
        let outcome = |at| match refusals.get(&at) {
            Some(reason) => Some(Err(reason.clone().into())),
            None => outcomes.next(),
        };
        Ok((0..count).filter_map(outcome).collect())
    })
}

async fn prepare_change(
    gateway: &Gateway,
    change: &PolicyChange,
    deadline: Instant,
) -> Result<(), Error> {
    match change {
        PolicyChange::Protect { .. } => Ok(()),
        PolicyChange::Disable if gateway.context.auth.options.is_required => {
            let detail = "the members require authentication: start them without require_auth and policy_file";
            Err(Reason::BadOption { detail: detail.to_owned() }.into())
        }
        _ if gateway.context.auth.options.initial_policy.is_none() => Ok(()),
        // After any other change the group would not get its initial policy.
        _ => protect(&gateway.context, deadline).await,
    }
}

/// Names the callers. Returns the refusals of single proposals by their positions, or the refusal of the whole call.
/// An empty map needs no allocation.
fn check_writes(
    gateway: &Gateway,
    policy: &PolicyState,
    proposals: &mut [EncodedProposal],
    forwarded: bool,
) -> Result<VecMap<usize, Reason>, Reason> {
    let mut refusals = VecMap::new();
    if !policy.is_enabled() {
        let why_closed = gateway.context.client_refusal(policy);
        for (at, proposal) in proposals.iter_mut().enumerate() {
            match why_closed.as_ref().filter(|_| !is_from_member(gateway, proposal)) {
                Some(reason) => drop(refusals.insert(at, reason.clone())),
                // If authentication is on when the entry is applied, the client has to
                // repeat it.
                None => proposal.caller = None,
            }
        }
    } else if !is_forwarded_by_member(gateway, policy, forwarded) {
        name_callers(gateway, policy, proposals)?;
        let all = proposals.iter().enumerate();
        refusals.extend(all.filter_map(|(at, it)| Some((at, refusal(policy, it)?))));
    }
    Ok(refusals)
}

fn is_from_member(gateway: &Gateway, proposal: &EncodedProposal) -> bool {
    // All clients of a node share its client id.
    (!gateway.caller.is_remote() && proposal.summary.kind == CommandKind::Register)
        || (gateway.caller.is_trusted() && proposal.caller.is_none_or(|it| it == Caller::Member))
}

/// Whether another member has received the writes from their clients. They then keep the callers that it has named,
/// or none.
fn is_forwarded_by_member(gateway: &Gateway, policy: &PolicyState, forwarded: bool) -> bool {
    forwarded && gateway.identity(policy) == Ok(Caller::Member)
}

fn name_callers(
    gateway: &Gateway,
    policy: &PolicyState,
    proposals: &mut [EncodedProposal],
) -> Result<(), Reason> {
    let own = gateway.identity(policy)?;
    if gateway.caller.is_remote() {
        policy.rights(own)?;
        proposals.iter_mut().for_each(|proposal| proposal.caller = Some(own));
        return Ok(());
    }
    for proposal in proposals {
        proposal.caller = Some(match proposal.summary.kind {
            // All clients of a node share its client id.
            CommandKind::Register => Caller::Member,
            _ => proposal.caller.unwrap_or(own.local()),
        });
    }
    Ok(())
}

fn record_writes(
    gateway: &Gateway,
    policy: &PolicyState,
    proposals: &[EncodedProposal],
    forwarded: bool,
) {
    if !policy.is_enabled()
        || !audit::records_writes()
        || is_forwarded_by_member(gateway, policy, forwarded)
    {
        return;
    }
    for proposal in proposals.iter().filter(|it| it.caller.is_some()) {
        let user = proposal.caller.and_then(|caller| policy.user_of(caller));
        audit::write_proposed(
            gateway.context.identity.node,
            user.map(|it| &it.user.name[..]),
            proposal,
        );
    }
}

/// Why a write is refused before the log, if it is.
fn refusal(policy: &PolicyState, proposal: &EncodedProposal) -> Option<Reason> {
    if proposal.origin().is_some_and(|origin| origin.again) {
        return None;
    }
    policy.rights(proposal.caller?).and_then(|rights| rights.require_write(proposal)).err()
}
