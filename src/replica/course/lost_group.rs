//! The phase of a replica that has a group, and finds no leader. Without a majority of the voters:
//!
//! | situation | the replica |
//! |---|---|
//! | another group of the same name has a leader | forgets its own group, and joins the other one |
//! | a copy is left, and an operator asks | refounds the group, if it has the newest log |
//! | `refound_after` has passed | does the same, also without a copy |
//! | no copy is left, without that option | forgets the group, so that a new one can be founded |
//! | the same, but it has started with `durable_folder` | waits, because the folders may return |
//!
//! Invariants
//! - Without an operator, the replica acts only if all listed replicas answer.
//! - Without an operator, no new group begins while a session of the old one can still run, as far
//!   as the replicas know, unless it has every write. It could lack a lock, and grant it again.

use super::options::CourseOptions;
use super::seeking::Stability;
use super::steps::{Awaiting, Conclusion, Departure, Ground, Observed, PilotStep, ServedBy};
use crate::api::founding::{Tail, first_revision};
use crate::api::locate::{GroupOrigin, LastEntry, Presence};
use crate::fault::{Bug, bug};
use crate::member::roster::REMEMBERED_HEARTBEATS;
use crate::replica::round::Round;
use crate::vec_map::VecMap;
use std::time::Duration;
use tokio::time::Instant;

/// For how many heartbeats a replica leaves the refounding to a better survivor that no longer
/// answers. An operator's request counts for only `REMEMBERED_HEARTBEATS`, so one request cannot
/// make two replicas refound.
const SURVIVOR_HEARTBEATS: u32 = 2 * REMEMBERED_HEARTBEATS;
/// The time that the restart of a process is assumed to take at most.
const RESTART: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct LostGroup {
    pub(super) group: GroupOrigin,
    pub(super) answers: Stability,
    /// The last entry and the process of the best recent survivor, and when it has last answered.
    best_survivor: Option<((Option<LastEntry>, u64), Instant)>,
    /// Since when the answers of all listed replicas have shown that the majority is lost.
    lost_since: Option<Instant>,
    /// When a round with the whole list has last shown that the majority is lost.
    loss_seen: Option<Instant>,
    /// The listed addresses whose latest answer since `lost_since` came from no member, and when.
    without_member: VecMap<String, Instant>,
}

impl LostGroup {
    pub(super) fn new(group: GroupOrigin, answers: Stability) -> Self {
        Self {
            group,
            answers,
            best_survivor: None,
            lost_since: None,
            loss_seen: None,
            without_member: VecMap::new(),
        }
    }

    pub(super) fn next(
        &mut self,
        options: &CourseOptions,
        seen: &Observed<'_>,
        steps: &mut Vec<PilotStep>,
    ) {
        self.answers.note(seen);
        if seen.leaderless_for() < options.settled() {
            return;
        }
        if seen.own.is_blank() && self.can_found_anew(options, seen) {
            return steps.push(PilotStep::LeaveGroup(Departure::Unfounded));
        }
        // The application can use a member that has data: for its health, above all.
        if seen.served_by != Some(ServedBy::RemoteMembers) && !seen.own.is_blank() {
            steps.push(PilotStep::ServeWithoutLeader);
        }
        let group = self.group;
        let known = seen.with_own();
        let is_led = seen.round.nodes().any(|it| it.is_in(group.id) && it.leader().is_some());
        let Some(copies) = known.lost_majority(group).filter(|_| !is_led) else {
            self.lost_since = None;
            return steps.push(PilotStep::Report(Conclusion::Majority));
        };
        self.time_loss(seen);
        let has_other = seen.round.nodes().any(|node| leads_other_group(node, group, copies));
        if has_other && self.answers.is_settled(options, seen.now) {
            return steps.extend(give_up("another group of its name has a leader"));
        }
        let is_survivor = self.is_survivor(options, seen, &known);
        let first = self.first_revision(options, seen, &known, is_survivor);
        let obstacle = first.clone().err();
        steps.push(PilotStep::Report(Conclusion::NoMajority { copies, obstacle }));
        let tail = Tail::of_log(known.has_every_write(group));
        let ground = |first_revision| Ground::Survivor { group, first_revision, tail };
        let refounding = first.ok().filter(|_| is_survivor).map(ground).map(PilotStep::Found);
        steps.extend(self.replace(options, seen, &known, copies, refounding));
    }

    /// Whether giving up a failed founding helps. Otherwise the other founders may still return.
    fn can_found_anew(&self, options: &CourseOptions, seen: &Observed<'_>) -> bool {
        let round = seen.round;
        let has_leader = round.nodes().any(|node| node.leader().is_some());
        let are_blank = round.nodes().all(|node| node.group.is_none() || node.is_blank());
        let has_other = round.nodes().any(|node| node.leads() && !node.is_in(self.group.id));
        has_other || (self.is_list_settled(options, seen) && are_blank && !has_leader)
    }

    fn is_list_settled(&self, options: &CourseOptions, seen: &Observed<'_>) -> bool {
        self.answers.is_settled(options, seen.now) && options.is_enough(seen.round)
    }

    /// The step that replaces the group, if one is due. Only the survivor has a `refounding`.
    fn replace(
        &self,
        options: &CourseOptions,
        seen: &Observed<'_>,
        known: &Round,
        copies: u32,
        refounding: Option<PilotStep>,
    ) -> Option<PilotStep> {
        let group = self.group;
        let is_settled = self.is_list_settled(options, seen);
        let waited = self.lost_since.map_or(Duration::ZERO, |since| seen.now - since);
        let left = known.session_wait(group, copies).saturating_sub(waited);
        let may_have_sessions = !left.is_zero() && !bug(Bug::SessionsAreNotAwaited);
        let wait =
            may_have_sessions.then_some(PilotStep::Wait(Awaiting::Sessions { left, copies }));
        // A replica with a restored backup founds the next group, rather than an empty one.
        if copies == 0 && (!known.refounds_by_itself() || known.has_restored_backup()) {
            let awaits_folders =
                options.is_folder_durable && seen.has_started && !known.is_due_for_refounding();
            if !is_settled || awaits_folders {
                return None;
            }
            return wait.or_else(|| give_up("no listed replica has a copy of its data"));
        }
        if copies > 0 && known.is_told_to_refound(group) {
            return refounding;
        }
        if !is_settled || !known.is_due_for_refounding() {
            return None;
        }
        wait.filter(|_| !known.has_every_write(group)).or(refounding)
    }

    /// Starts the wait for the lost group's sessions, or starts it anew.
    ///
    /// Voters could be renewing sessions at a listed address that does not answer. An address whose
    /// latest answer came from no member is excepted for [`RESTART`]. Otherwise each lost answer,
    /// and each replica that reopens its port after it has forgotten the group, would add a wait.
    ///
    /// Failed lookups are excepted for the same time. The replica then asks the former members in
    /// place of the list, and those never answer.
    fn time_loss(&mut self, seen: &Observed<'_>) {
        let Observed { round, now, .. } = *seen;
        let has_recent_list = self.loss_seen.is_some_and(|at| now - at < RESTART);
        if !round.lacks_list {
            self.loss_seen = Some(now);
        } else if has_recent_list && !bug(Bug::FailedLookupRestartsWait) {
            return;
        }
        self.without_member.retain(|_, at| self.lost_since.is_some() && now - *at < RESTART);
        let may_hide_voter =
            round.unanswered.iter().any(|it| !self.without_member.contains_key(it));
        let earlier = self.lost_since.filter(|_| !may_hide_voter);
        self.lost_since = earlier.or(self.answers.since());
        self.without_member.retain(|it, _| round.unanswered.contains(it));
        let vacant = round.answers.values().filter(|(_, answer)| answer.callee.member.is_none());
        self.without_member.extend(vacant.map(|(address, _)| (address.clone(), now)));
    }

    /// The first revision of a successor, or why none can be founded and what an operator can do.
    fn first_revision(
        &self,
        options: &CourseOptions,
        seen: &Observed<'_>,
        known: &Round,
        is_survivor: bool,
    ) -> Result<u64, String> {
        let source = &options.source;
        if let Some((_, leader)) = seen.round.nodes().find_map(Presence::leader) {
            return Err(format!(
                "another group of this name has a leader at {leader}. This replica joins that \
                 group when {source} lists this replica, and only replicas that answer. To go on \
                 with this replica's data instead, first stop the replicas of that group"
            ));
        }
        let last = seen.revision.max(self.group.revision);
        let first = first_revision(last, known.clock()).map_err(|error| error.to_string())?;
        if is_survivor && seen.own.address.is_empty() {
            return Err(format!(
                "this replica lacks its address: list it in {source}, or set advertise"
            ));
        }
        Ok(first)
    }

    /// Whether this replica has the most recent log, also compared with replicas that have stopped
    /// answering a short time ago. The survivor closes its port while it refounds, and another
    /// replica must not refound meanwhile.
    fn is_survivor(&mut self, options: &CourseOptions, seen: &Observed<'_>, known: &Round) -> bool {
        let remembered = options.heartbeats(SURVIVOR_HEARTBEATS);
        let is_recent =
            |(_, at): &(_, Instant)| seen.now - *at < remembered && !bug(Bug::SurvivorIsForgotten);
        let present = known.survivor(self.group).map(|rank| (rank, seen.now));
        self.best_survivor = self.best_survivor.filter(is_recent).max(present);
        self.best_survivor.is_some_and(|((_, process), _)| process == seen.own.process)
    }
}

fn give_up(why: &'static str) -> Option<PilotStep> {
    (!bug(Bug::LostGroupIsKept)).then_some(PilotStep::LeaveGroup(Departure::Lost(why)))
}

/// Whether `node` leads a group that the replicas of `lost`, which has so many `copies`, may join.
fn leads_other_group(node: &Presence, lost: GroupOrigin, copies: u32) -> bool {
    // If `lost` was refounded from the group of `node`, and has a member, `node` is about to join
    // `lost`. The replicas of the two groups must not change places.
    let is_predecessor = node.group.is_some_and(|it| lost.replaces(it)) && copies > 0;
    // The second group that `node` sees may be `lost`, with members that this replica cannot see.
    let sees_two_groups = node.replica.as_ref().is_some_and(|it| it.sees_two_groups);
    node.leads() && !is_predecessor && !sees_two_groups
}
