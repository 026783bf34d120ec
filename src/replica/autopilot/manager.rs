//! The leader's task that applies the rules of the [plan](super::plan), and the answers to replicas and operators.

use super::plan::{SILENT_HEARTBEATS, Seat, Situation, Step};
use crate::anchor::link::AnchorLink;
use crate::api::Response;
use crate::api::locate::{Instruction, Locate, Presence};
use crate::error::{Error, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::logging::LoggedCondition;
use crate::member::context::MemberContext;
use crate::member::elections::hand_over;
use crate::member::local_member::LocalMember;
use crate::member::membership::changes::{self, RaftProgress, follows, lag, metrics, settled};
use crate::replica::roster::place::Place;
use crate::replica::roster::{Roster, is_draining};
use crate::telemetry::metrics::names::Count;
use crate::types::{AutopilotStatus, GroupEvent};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often per heartbeat the leader plans while a member is catching up or leaving. Otherwise it plans once.
const BUSY_PLANS: u32 = 10;

/// Changes the members while this member leads.
pub(crate) fn manage_members(
    context: Arc<MemberContext>,
    roster: Arc<Roster>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (timing, mut leadership) = (context.timing, context.leader.changes());
        let mut failing = LoggedCondition::new(timing.patience());
        while leadership.wait_for(|now| now.is_me && now.leader.is_some()).await.is_ok() {
            note_longest_session(&context, &roster);
            let metrics = metrics(&context.raft);
            let situation = situation(&context, &roster, &metrics).for_changes();
            let changes_soon =
                |seat: &Seat| (seat.is_leaving() && !seat.is_draining()) || !seat.has_caught_up;
            let is_busy = situation.seats.iter().any(changes_soon);
            let pause = if is_busy { timing.heartbeat / BUSY_PLANS } else { timing.heartbeat };
            let Some((step, why)) = situation.next_step() else {
                failing.ends();
                select_biased! {
                    () = roster.reported.notified().fuse() => {}
                    () = context.cadence.next(pause).fuse() => {}
                }
                continue;
            };
            failpoint(Failpoint::AutopilotSteps);
            let (node, limit) = (context.identity.node, timing.patience() * 2);
            let taken = timeout(limit, take(&context, &metrics, step.clone())).await;
            match taken.unwrap_or_else(|_| Err(Reason::DeadlinePassed { waited: limit }.into())) {
                Ok(()) => {
                    note_step(&roster, &situation, &step);
                    let decision = format!("the leader {why}");
                    match situation.has_fault(&step) {
                        true => tracing::info!(node, "{decision}"),
                        false => tracing::debug!(node, "{decision}"),
                    }
                    context.state.metrics.count(Count::Decisions, 1);
                    context.observation.events.push(GroupEvent::Decided { decision });
                    failing.ends();
                }
                Err(error) => {
                    if failing.holds().is_some() {
                        tracing::warn!(node, %error, "a change fails, and is tried again: the leader {why}");
                    }
                    sleep(timing.heartbeat / BUSY_PLANS).await;
                }
            }
        }
    })
}

/// With an anchor: remembers a hand-over, and the removal of a lost replica without a replacement.
fn note_step(roster: &Roster, situation: &Situation, step: &Step) {
    let Some(anchor) = &roster.anchor else { return };
    match step {
        Step::HandOver(_) => anchor.note_hand_over(),
        Step::Remove(id) => {
            let lost = situation.seats.iter().find(|it| it.id == *id && !it.is_leaving());
            let gained = roster.own().gained_replica;
            if lost.is_some_and(|lost| gained.is_none_or(|at| at.elapsed() > lost.silent_for)) {
                roster.note_lost_replica();
            }
        }
        Step::SetVoters(_) => {}
    }
}

/// On the leader, updates the longest time to live that its reports name.
fn note_longest_session(context: &MemberContext, roster: &Roster) {
    if let Some(longest) = context.state.lessor.longest_session(context.sessions()) {
        roster.set_longest_session(longest);
    }
}

/// Makes a change, unless the membership has changed since `metrics`.
async fn take(local: &LocalMember, metrics: &RaftProgress, step: Step) -> Result<(), Error> {
    let members = settled(metrics)?;
    match step {
        Step::SetVoters(voters) => changes::set_voters(local, voters, &members).await,
        Step::Remove(id) => changes::remove_learner(local, id, &members).await,
        Step::HandOver(id) => hand_over::hand_to(local, id.into()).await.map(drop),
    }
}

fn situation(context: &MemberContext, roster: &Roster, metrics: &RaftProgress) -> Situation {
    let (own, members) = (context.identity.node, metrics.membership_config.membership());
    let voters: BTreeSet<u64> = members.voter_ids().collect();
    let own_report = roster.report();
    let mut reports = roster.reports();
    let ages = reports.follow(metrics.current_term, members.nodes().map(|(id, _)| *id));
    let limit = roster.heartbeats(SILENT_HEARTBEATS);
    // If a member has never answered this leader, its silence under earlier leaders counts too.
    // Otherwise a dead learner would stay for as long as the leader changes once a minute.
    let silence = |id: u64, known_for: Duration| {
        let mut earlier = reports.silences().find(|(member, _)| *member == id);
        if mutant(Mutant::SilenceBeginsAnew) {
            earlier = None;
        }
        lag(own, metrics, id).1.unwrap_or(earlier.map_or(known_for, |it| it.1.max(known_for)))
    };
    let silences = ages.iter().map(|(id, known_for)| (*id, silence(*id, *known_for)));
    let silences: Vec<_> = silences.filter(|(_, time)| *time >= limit).collect();
    let seat = |(id, known_for): (u64, Duration)| Seat {
        id,
        is_voter: voters.contains(&id),
        silent_for: match known_for < limit {
            // Give the member time to answer, because it may have returned with this leader.
            true => lag(own, metrics, id).1.unwrap_or(known_for),
            false => silence(id, known_for),
        },
        known_for,
        has_caught_up: follows(own, metrics, id),
        report: if id == own {
            Some(own_report.clone())
        } else {
            reports.members.get(&id).cloned()
        },
    };
    let seats: Vec<Seat> = ages.into_iter().map(seat).collect();
    reports.set_silences(&silences);
    // A replica counts as invited until it has reported as a member, so that it has a place all the time.
    for (id, peer) in members.nodes() {
        if reports.members.contains_key(id) && reports.invited.remove(&peer.incarnation).is_some() {
            roster.own().gained_replica = Some(Instant::now());
        }
    }
    let anchor = roster.anchor.as_deref();
    Situation {
        leader: own,
        heartbeat: context.timing.heartbeat,
        permit: anchor.map(AnchorLink::short_permit),
        permit_left: anchor
            .map_or(Duration::ZERO, |anchor| anchor.permit_left(context.identity.group)),
        lacks_store: anchor.is_some_and(AnchorLink::should_hand_over),
        seats,
        is_changing: settled(metrics).is_err(),
        clients: reports.clients.len(),
        invited: reports.invited.values().map(|(place, _)| place.clone()).collect(),
    }
}

/// What the member of a replica says about itself. It names no leader that has lost its majority: such a leader still
/// sends heartbeats now and then, which would keep the replicas from reporting the loss.
pub(crate) fn replica_presence(context: &MemberContext) -> Presence {
    let mut presence = context.presence();
    if let Some(member) = presence.member.as_mut().filter(|_| context.known_leader().is_none()) {
        member.leader = None;
    }
    if let Some(report) = &mut presence.replica {
        report.details.faults.lacks_disk =
            context.disk_stall().is_some() || context.space.is_disk_short();
    }
    presence
}

/// Answers `Locate`, records the caller's report, and adds the leader's instruction.
pub(crate) fn answer_locate<'a>(
    context: &'a MemberContext,
    roster: &'a Roster,
    locate: &'a Locate,
) -> BoxFuture<'a, Result<Response, Error>> {
    Box::pin(async move {
        let mut located = context.locate(&locate.caller).await?;
        note_longest_session(context, roster);
        let nonces = nonces_to_show(context, roster, &locate.caller);
        let has_read = |nonce| locate.caller.anchor().is_some_and(|it| it.nonces.contains(nonce));
        let is_same_service = nonces.as_ref().is_none_or(|it| it.iter().any(has_read));
        // If the policy was never changed, no administrator has switched authentication off.
        if is_same_service && context.state.version().is_ok_and(|it| it.policy().revision() == 0) {
            roster.learn_protection(&locate.caller);
        }
        roster.compare_timelines(&locate.caller);
        located.callee = replica_presence(context);
        let report = located.callee.replica.as_mut().and_then(|it| it.details.anchor.as_mut());
        if let Some((report, nonces)) = report.zip(nonces) {
            report.nonces = nonces;
        }
        roster.look_for_split_brain(&locate.caller);
        if located.callee.leads() && located.founding.is_none() {
            located.instruction = match is_same_service {
                true => instruct(context, roster, &locate.caller),
                false => Some(Instruction::Wait),
            };
            if let Some(report) = &mut located.callee.replica {
                report.details.silent = roster.reports().silences().collect();
            }
        }
        Ok(Response::Located(Arc::new(located)))
    })
}

/// The nonces with which `caller` can show that it reads this member's anchor, and not a clone of
/// it. `None` if the caller belongs to the group, or if one of the two has no anchor.
fn nonces_to_show(context: &MemberContext, roster: &Roster, caller: &Presence) -> Option<Vec<u64>> {
    let is_joiner = caller.name == roster.name && !caller.is_in(context.identity.group);
    let anchor = roster.anchor.as_ref()?;
    if !is_joiner || caller.anchor().is_none() {
        return None;
    }
    if !context.leader.current().is_me {
        return Some(Vec::new());
    }
    let written = anchor.rules().nonces_for_joiner(Instant::now(), caller.process);
    if written.is_none() {
        // The replica renews the permit at once, which writes a new nonce.
        anchor.prompted.notify_one();
    }
    Some(written.unwrap_or_default())
}

/// Records the report of a replica, and returns what the leader wants it to do.
fn instruct(context: &MemberContext, roster: &Roster, caller: &Presence) -> Option<Instruction> {
    let is_ours =
        caller.name == roster.name && caller.group.is_none_or(|it| it.id == context.identity.group);
    let report = caller.replica.as_ref().filter(|_| is_ours && caller.process != roster.process)?;
    let situation = || situation(context, roster, &metrics(&context.raft));
    if let Some(id) = caller.member_id() {
        if context.is_removed(id) {
            return Some(Instruction::Stop);
        }
        roster.reports().clients.remove(&caller.process);
        roster.note_member(id, report);
        // A new member is not surplus beside members that drain, also before it has caught up.
        let situation = if is_draining(report) { situation().for_changes() } else { situation() };
        return situation.instruct_member(id);
    }
    if caller.faults().lacks_disk {
        roster.own().heard_no_copy = Some(Instant::now());
        return situation().instruct_without_disk();
    }
    // A replica that cannot join must not take the place of one that can.
    if caller.address.is_empty() || report.options.heartbeat != context.timing.heartbeat {
        return Some(Instruction::Wait);
    }
    let known_for = roster.reports().note_client(caller.process);
    if roster.reports().invited.contains_key(&caller.incarnation) {
        return Some(Instruction::Join);
    }
    let place = Place::of(Some(report));
    let mut situation = situation();
    if is_draining(report) {
        if situation.has_staying_replica() {
            // The voters that drain must not wait for this replica as their replacement.
            roster.reports().clients.remove(&caller.process);
        }
        // It takes only a free place. Otherwise all clients that drain would join.
        situation = situation.without_drains();
    }
    let instruction = situation.instruct_client(&place, known_for);
    if instruction == Some(Instruction::Join) {
        roster.reports().invited.insert(caller.incarnation, (place, Instant::now()));
    }
    instruction
}

/// How the group manages itself. `None` unless this member leads.
pub(crate) fn status(context: &MemberContext, roster: &Roster) -> Option<AutopilotStatus> {
    if !context.leader.current().is_me {
        return None;
    }
    let situation = situation(context, roster, &metrics(&context.raft));
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let (seats, (voters, learners)) = (situation.seats.iter(), situation.wanted());
    let zoned = seats.clone().filter(|seat| !seat.zone().is_empty());
    Some(AutopilotStatus {
        voters_wanted: count(voters),
        learners_wanted: count(learners),
        clients: count(situation.clients),
        zones: zoned.map(|seat| (seat.id.into(), seat.zone().to_owned())).collect(),
        leaving: seats.filter(|seat| seat.is_leaving()).map(|seat| seat.id.into()).collect(),
        summary: match &roster.anchor {
            Some(anchor) => {
                format!("{}; {}", situation.summary(), anchor.status(context.identity.group))
            }
            None => situation.summary(),
        },
    })
}

/// Accepts an operator's request to found the group again, if this replica reaches no majority.
pub(crate) fn refound(roster: &Roster) -> Result<Response, Error> {
    let refuse = |detail: &str| Err(Reason::BadMembers { detail: detail.to_owned() }.into());
    if roster.anchor.is_some() {
        return refuse(
            "replicas with an anchor replace a lost group by themselves: their log says what they \
             are waiting for",
        );
    }
    let Some(lost) = roster.request_refounding() else {
        return refuse(
            "the group is not founded again, because this member does not report a lost majority: it has a leader, \
             reaches a majority of the voters, or has lacked them for only a few seconds",
        );
    };
    if let Some(obstacle) = lost.obstacle {
        return refuse(&format!("the group is not founded again, because {obstacle}"));
    }
    roster.prompted.notify_one();
    Ok(Response::Refound)
}

/// Whether the member is a voter in its newest or in its committed membership.
pub(crate) fn has_vote(context: &MemberContext) -> bool {
    let own = context.identity.node;
    context.membership().voter_ids().any(|id| id == own)
        || context.committed().membership().voter_ids().any(|id| id == own)
}

/// Whether the member is the only voter, and no learner answers it. Its shutdown is then the normal
/// end of the whole service.
pub(crate) fn is_last(context: &MemberContext) -> bool {
    let own = context.identity.node;
    let members = context.membership();
    let metrics = metrics(&context.raft);
    members.voter_ids().all(|id| id == own)
        && !members
            .non_write_voter_ids()
            .any(|id| changes::is_alive(context, lag(own, &metrics, id).1))
}
