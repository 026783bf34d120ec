//! What a replica does when it reaches no majority of the voters of its group.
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

use super::{Pilot, founder, log_kept};
use crate::api::locate::{GroupOrigin, Presence};
use crate::erased::boxed;
use crate::error::{Error, Reason, Result};
use crate::fault::{Bug, bug};
use crate::member::backup::stopped_member::WHOLE_LOG;
use crate::member::roster::REMEMBERED_HEARTBEATS;
use crate::node::autopilot::round::Round;
use crate::node::autopilot::route::CallRoute;
use crate::node::builder::Entrance;
use crate::raft::folders::retire::Disposal;
use crate::raft::identity::{Base, BootstrapRecord, random_incarnation, random_u64, wall_clock};
use crate::raft::run_blocking;
use crate::types::{GroupEvent, Problem};
use std::time::Duration;
use tokio::time::Instant;

/// For how many heartbeats a replica leaves the refounding to a better survivor that no longer
/// answers. An operator's request counts for only `REMEMBERED_HEARTBEATS`, so one request cannot
/// make two replicas refound.
const SURVIVOR_HEARTBEATS: u32 = 2 * REMEMBERED_HEARTBEATS;
/// Replicas without a copy assume a session with this time to live. They cannot know the sessions
/// that were opened after their last report, and a leader before level 4 names none.
const UNKNOWN_SESSION: Duration = Duration::from_secs(30);
/// The time that the restart of a process is assumed to take at most.
const RESTART: Duration = Duration::from_secs(15);

impl Pilot {
    /// Reports whether `group` has lost its majority, and replaces the group if the rules allow it.
    #[boxed]
    pub(super) async fn check_majority(&mut self, round: &Round, group: GroupOrigin) -> Result<()> {
        // This replica's own copy counts, also if it is not listed.
        let mut known = Round { answers: round.answers.clone(), ..Round::default() };
        known.answers.entry(self.roster.process).or_default().1.callee = self.presence();
        let is_led = round.nodes().any(|node| node.is_in(group.id) && node.leader().is_some());
        let Some(copies) = known.lost_majority(group).filter(|_| !is_led) else {
            self.roster.own().majority_lost = None;
            self.lost_since = None;
            return Ok(());
        };
        self.time_loss(round);
        if self.is_settled() && round.nodes().any(|node| leads_other_group(node, group, copies)) {
            return self.forget(group, "another group of its name has a leader").await;
        }
        let is_survivor = self.is_survivor(&known, group);
        let clock = known.clock().unwrap_or_else(wall_clock);
        let obstacle = self.obstacle(round, group, clock, is_survivor);
        self.report_loss(copies, obstacle.clone());
        let may_replace = self.is_settled() && self.is_enough(round);
        // A replica with a restored backup founds the next group, rather than an empty one.
        if copies == 0 && (!known.refounds_by_itself() || known.has_backup_after(group)) {
            let awaits_folders = self.autopilot.is_folder_durable
                && *self.shared.has_started.borrow()
                && !known.is_due_for_refounding();
            if may_replace && !awaits_folders && self.have_sessions_ended(&known, group, copies) {
                return self.forget(group, "no listed replica has a copy of its data").await;
            }
            return Ok(());
        }
        let is_told = copies > 0 && known.is_told_to_refound(group);
        let is_due = may_replace
            && known.is_due_for_refounding()
            && (known.has_every_write(group) || self.have_sessions_ended(&known, group, copies));
        if is_survivor && obstacle.is_none() && (is_told || is_due) {
            return self.refound(group, clock).await;
        }
        Ok(())
    }

    /// Keeps the start of a replica without a group from timing out while the replicas of a lost
    /// group wait for its sessions. Each slow restart of this process would begin that wait anew.
    pub(super) fn await_survivors(&self, round: &Round) {
        let Some((_, since)) = self.unchanged.as_ref().filter(|_| self.is_enough(round)) else {
            return;
        };
        let Some(group) = round.nodes().find_map(|node| node.group) else { return };
        let Some(copies) = round.lost_majority(group) else { return };
        let needs_operator = copies > 0 && !round.refounds_by_itself();
        if !needs_operator && since.elapsed() < session_wait(round, group, copies) {
            self.shared.renew_patience();
        }
    }

    /// Starts the wait for the lost group's sessions, or starts it anew.
    ///
    /// Voters could be renewing sessions at a listed address that does not answer. An address whose
    /// latest answer came from no member is excepted for [`RESTART`]. Otherwise each lost answer,
    /// and each replica that reopens its port after it has forgotten the group, would add a wait.
    ///
    /// Failed lookups are excepted for the same time. The replica then asks the former members in
    /// place of the list, and those never answer.
    fn time_loss(&mut self, round: &Round) {
        let has_recent_list = self.loss_seen.is_some_and(|at| at.elapsed() < RESTART);
        if !round.lacks_list {
            self.loss_seen = Some(Instant::now());
        } else if has_recent_list && !bug(Bug::FailedLookupRestartsWait) {
            return;
        }
        self.without_member.retain(|_, at| self.lost_since.is_some() && at.elapsed() < RESTART);
        let may_hide_voter =
            round.unanswered.iter().any(|it| !self.without_member.contains_key(it));
        let earlier = self.lost_since.filter(|_| !may_hide_voter);
        self.lost_since = earlier.or(self.unchanged.as_ref().map(|(_, since)| *since));
        self.without_member.retain(|it, _| round.unanswered.contains(it));
        let vacant = round.answers.values().filter(|(_, answer)| answer.callee.member.is_none());
        self.without_member.extend(vacant.map(|(address, _)| (address.clone(), Instant::now())));
    }

    fn report_loss(&mut self, copies: u32, obstacle: Option<String>) {
        let problem = Problem::MajorityLost { copies };
        if self.majority_lost.holds().is_some() {
            let but = obstacle.as_ref().map(|it| format!(". No refounding is possible now: {it}"));
            tracing::error!(group = self.roster.name, "{problem}{}", but.unwrap_or_default());
        }
        let mut own = self.roster.own();
        own.majority_lost = Some(copies);
        own.refounding_obstacle = obstacle.or((copies == 0).then(|| problem.to_string()));
    }

    /// Why `group` cannot be founded again at the revision `clock`, and what an operator can do.
    fn obstacle(
        &self,
        round: &Round,
        group: GroupOrigin,
        clock: u64,
        is_survivor: bool,
    ) -> Option<String> {
        let source = self.autopilot.source();
        let last = self.context().map_or(0, |it| it.progress().revision.get()).max(group.revision);
        if let Some((_, leader)) = round.nodes().find_map(Presence::leader) {
            Some(format!(
                "another group of this name has a leader at {leader}. This replica joins that \
                 group when {source} lists this replica, and only replicas that answer. To go on \
                 with this replica's data instead, first stop the replicas of that group"
            ))
        } else if clock <= last {
            Some(format!(
                "fencing tokens would go back: the revision is {last}, and the clock has only \
                 {clock} microseconds since 1970. Correct the clock"
            ))
        } else if is_survivor && self.presence().address.is_empty() {
            Some(format!("this replica lacks its address: list it in {source}, or set advertise"))
        } else {
            None
        }
    }

    /// Whether the clients of `group` have given up their sessions, because none could be renewed.
    fn have_sessions_ended(&mut self, known: &Round, group: GroupOrigin, copies: u32) -> bool {
        let waited = self.lost_since.map_or(Duration::ZERO, |at| at.elapsed());
        let left = session_wait(known, group, copies).saturating_sub(waited);
        if !left.is_zero() && self.sessions_awaited.holds().is_some() {
            let sooner = if copies == 0 { "restart all replicas" } else { "run `quorate refound`" };
            tracing::warn!(
                group = self.roster.name,
                "the replicas found a new group in {left:.0?}, when the sessions of the lost one \
                 have run out. If no process holds a lock any more, you can {sooner}"
            );
        }
        left.is_zero() || bug(Bug::SessionsAreNotAwaited)
    }

    /// Whether this replica has the most recent log of `group`, also compared with replicas that
    /// have stopped answering a short time ago. The survivor closes its port while it refounds, and
    /// another replica must not refound meanwhile.
    fn is_survivor(&mut self, round: &Round, group: GroupOrigin) -> bool {
        let remembered = self.roster.heartbeats(SURVIVOR_HEARTBEATS);
        let is_recent =
            |(_, at): &(_, Instant)| at.elapsed() < remembered && !bug(Bug::SurvivorIsForgotten);
        let now = round.survivor(group).map(|rank| (rank, Instant::now()));
        self.best_survivor = self.best_survivor.filter(is_recent).max(now);
        self.best_survivor.is_some_and(|((_, process), _)| process == self.roster.process)
    }

    /// Sets the files of this replica's member aside, and goes on like a replica that has just
    /// started with an empty folder.
    async fn forget(&mut self, group: GroupOrigin, why: &str) -> Result<()> {
        if bug(Bug::LostGroupIsKept) {
            return Ok(());
        }
        tracing::warn!(
            group = self.roster.name,
            "the replica gives up its group, which has lost its majority, because {why}"
        );
        self.shared.route.send_replace(CallRoute::None);
        self.retire(Disposal::Keep).await?;
        self.leader = None;
        self.forgotten = Some(group).filter(|_| *self.shared.has_started.borrow());
        self.set_group(None);
        self.roster.own().saw_two_groups = None;
        self.roster.prompted.notify_one();
        self.vacate().await
    }

    /// Tells the application if this replica has found another group after it had forgotten its
    /// own. Fails if that group has lower revisions, because the reads of a client never go back.
    pub(super) fn report_replacement(&mut self) -> Result<()> {
        let Some(new) = self.group() else { return Ok(()) };
        let Some(old) = self.forgotten.take().filter(|old| old.id != new.id) else { return Ok(()) };
        if new.revision < old.revision {
            let text = "the group of this replica is lost, and the other replicas have a group \
                        with lower revisions and fencing tokens: restart this process to join it";
            return Err(Error::from(Reason::GroupMismatch).worded(text.to_owned()));
        }
        self.shared.events.push(GroupEvent::Refounded { group: new.id });
        Ok(())
    }

    /// Founds the successor of `group` alone, with this replica's copy of the data if it has one.
    /// The other replicas recognize the successor by its id, and join it.
    async fn refound(&mut self, group: GroupOrigin, clock: u64) -> Result<()> {
        let own = self.presence();
        self.shared.route.send_replace(CallRoute::None);
        let base = if own.member.as_ref().is_some_and(|it| it.last_entry.is_some()) {
            self.release().await?;
            let files = self.files();
            let recover = move || files.replace(files.stage_member(WHOLE_LOG)?.revision, clock);
            match run_blocking(recover).await? {
                Ok((base, kept)) => {
                    log_kept(kept);
                    base
                }
                // Go on as the old member if its files are still there. Without a volume, an exit
                // would lose them.
                Err(error) => {
                    tracing::error!(%error, "the group could not be founded again");
                    self.open().await?;
                    return if self.node.is_some() { Ok(()) } else { Err(error) };
                }
            }
        } else {
            self.retire(Disposal::Keep).await?;
            Base::empty_at(clock)
        };
        self.roster.own().incarnation = random_incarnation();
        let (id, founders) =
            (group.successor_id(random_u64()), vec![founder(&self.roster.presence())]);
        let record = BootstrapRecord { group: id, name: own.name, founders, base: Some(base) };
        let event = GroupEvent::Refounded { group: id };
        tracing::warn!(is_empty = base.is_empty(), "{event}: the latest writes may be missing");
        self.shared.events.push(event);
        self.start(Entrance::Found(record)).await
    }
}

/// For how long sessions can run after the loss of `group`. `copies` counts its remaining logs.
fn session_wait(round: &Round, group: GroupOrigin, copies: u32) -> Duration {
    let unknown = if copies == 0 { UNKNOWN_SESSION } else { Duration::ZERO };
    round.longest_session(group).max(unknown)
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
