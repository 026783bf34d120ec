//! What a replica does while it finds no leader: it founds a group, gives up a founding, or founds its group again.
//!
//! ```text
//! the same replicas answer for 25 heartbeats: all that are listed, at least `expect`, and none has a group
//!   the lowest process ── reserves each: `Locate` gives it a new incarnation
//!                      ── looks up and asks again: all listed replicas still have those incarnations
//!                      ── stores the founding record, which names the incarnations of the founders, and starts Raft
//!   another founder    ── finds its present incarnation in the record of a member ─▶ stores the record, and starts Raft
//! ```
//!
//! A replica never returns to an earlier incarnation. So between the two rounds there is a moment at which all listed
//! replicas are reserved for one attempt. A founder that takes part in the group keeps its reservation from that moment
//! on, and so is missing from every later attempt. A later attempt therefore fails if its list has such a founder. It
//! also fails if fewer than `expect` other replicas exist.

use super::{Pilot, log_kept};
use crate::api::locate::{GroupOrigin, Locate, Presence};
use crate::erased::boxed;
use crate::error::{Reason, Result};
use crate::fault::{Bug, Point, bug, point};
use crate::node::autopilot::round::Round;
use crate::node::autopilot::route::CallRoute;
use crate::node::builder::Entrance;
use crate::node::map_size;
use crate::raft::autopilot::roster::REMEMBERED_HEARTBEATS;
use crate::raft::backup::in_place;
use crate::raft::bootstrap::identity::{
    Base, BootstrapRecord, Founder, random_incarnation, random_u64, random_u128, wall_clock,
};
use crate::raft::folders::retire::Disposal;
use crate::raft::run_blocking;
use crate::types::{GroupEvent, Problem};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// For how many heartbeats the answers have to be the same before a replica acts on them: 5 s by default. A name that
/// has just changed is up to date by then, and a group that has a majority has elected a leader.
const SETTLED_HEARTBEATS: u32 = 25;
/// For how many heartbeats a replica leaves the refounding to a better survivor that no longer answers. An operator's
/// request expires before that.
const SURVIVOR_HEARTBEATS: u32 = 2 * REMEMBERED_HEARTBEATS;

impl Pilot {
    #[boxed]
    pub(super) async fn act_without_leader(&mut self, round: &Round) -> Result<()> {
        let since = *self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
        let settled = self.roster.heartbeats(SETTLED_HEARTBEATS);
        let before = self.unchanged.take();
        self.unchanged = round.complete(self.roster.process).map(|now| {
            before.filter(|(before, _)| *before == now).unwrap_or((now, Instant::now()))
        });
        let is_settled =
            self.unchanged.as_ref().is_some_and(|(_, since)| since.elapsed() >= settled);
        let is_enough = round.answers.len() >= self.roster.options.expect as usize
            || bug(Bug::FoundsWithTooFew);
        self.shared.awaited.set(self.awaited(round));
        let Some(group) = self.group() else {
            self.check_name(round)?;
            if is_settled && round.is_empty() {
                round.check_options(&self.roster.options)?;
                if is_enough && round.first_founder() == Some(self.roster.process) {
                    return self.found(round).await;
                }
            }
            return Ok(());
        };
        if since.elapsed() < settled {
            return Ok(());
        }
        let (own, has_leader) =
            (self.presence(), round.nodes().any(|node| node.leader().is_some()));
        if own.is_blank() {
            // The founding has failed. Give it up only if that helps: otherwise the other founders may still return.
            let are_blank = round.nodes().all(|node| node.group.is_none() || node.is_blank());
            let has_other = round.nodes().any(|node| node.leads() && !node.is_in(group.id));
            if has_other || (is_settled && is_enough && are_blank && !has_leader) {
                return self.withdraw().await;
            }
        }
        // The application can use a member that has data, although the group has no leader: for its health, above all.
        if !matches!(*self.shared.route.borrow(), CallRoute::Remote(_)) && !own.is_blank() {
            self.serve_by_member();
        }
        // This replica's own copy counts, also if it is not listed.
        let mut known = Round { answers: round.answers.clone(), ..Round::default() };
        known.answers.entry(self.roster.process).or_default().1.callee = own;
        let is_led = round.nodes().any(|node| node.is_in(group.id) && node.leader().is_some());
        let copies = known.lost_majority(group).filter(|_| !is_led);
        self.roster.own().majority_lost = copies;
        let Some(copies) = copies else { return Ok(()) };
        if self.majority_lost.holds().is_some() {
            tracing::error!(group = self.roster.name, "{}", Problem::MajorityLost { copies });
        }
        let is_due = is_settled && is_enough && known.is_due_for_refounding();
        let is_survivor = self.is_survivor(&known, group);
        if has_leader || !(is_due || known.is_told_to_refound(group)) {
            return Ok(());
        }
        if copies == 0 && known.has_backup_after(group) {
            // Give up the old group, so that the replica with the backup founds the next one, and not an empty one.
            self.shared.route.send_replace(CallRoute::None);
            self.retire(Disposal::Keep).await?;
            self.leader = None;
            self.set_group(None);
            return self.vacate().await;
        }
        if is_survivor {
            return self.refound(group, known.clock().unwrap_or_else(wall_clock)).await;
        }
        Ok(())
    }

    /// Whether this replica has the most recent log of `group`, also compared with replicas that have stopped answering
    /// a short time ago. The survivor closes its port while it refounds, and another replica must not refound meanwhile.
    fn is_survivor(&mut self, round: &Round, group: GroupOrigin) -> bool {
        let remembered = self.roster.heartbeats(SURVIVOR_HEARTBEATS);
        let is_recent =
            |(_, at): &(_, Instant)| at.elapsed() < remembered && !bug(Bug::SurvivorIsForgotten);
        let now = round.survivor(group).map(|rank| (rank, Instant::now()));
        self.best_survivor = self.best_survivor.filter(is_recent).max(now);
        self.best_survivor.is_some_and(|((_, process), _)| process == self.roster.process)
    }

    /// Completes "the start waits for …".
    fn awaited(&self, round: &Round) -> String {
        let (source, expect, count) =
            (self.autopilot.source(), self.roster.options.expect, round.answers.len());
        let in_group = round.nodes().filter(|node| node.group.is_some());
        if let Some(node) = in_group.max_by_key(|node| node.member.is_some()) {
            let copies = node.group.and_then(|group| round.lost_majority(group));
            let advice =
                copies.map_or(Problem::NoLeader, |copies| Problem::MajorityLost { copies });
            format!("a leader of the group that {} belongs to: {advice}", node.address)
        } else if !round.gaps.is_empty() {
            let gaps = round.gaps[..round.gaps.len().min(5)].join("; ");
            format!(
                "an answer from each replica in {source}, because any of them could have the group: {gaps}"
            )
        } else if !round.answers.contains_key(&self.roster.process) {
            format!(
                "its own address to appear in {source}, which has to list replicas that are not ready too"
            )
        } else {
            format!("{expect} replicas that found a group: {source} lists {count}")
        }
    }

    /// Fails if the list has led only to the nodes of another service for a while.
    fn check_name(&mut self, round: &Round) -> Result<()> {
        let is_alone = round.nodes().all(|node| node.process == self.roster.process);
        let is_foreign = is_alone && round.foreign > 0 && round.foreign == round.gaps.len();
        self.foreign_since = is_foreign.then(|| self.foreign_since.unwrap_or_else(Instant::now));
        if self
            .foreign_since
            .is_none_or(|it| it.elapsed() < self.roster.heartbeats(SETTLED_HEARTBEATS))
        {
            return Ok(());
        }
        let detail = format!("{}: correct the name of the peers, or group_name", round.gaps[0]);
        Err(Reason::FoundersDiffer { detail }.into())
    }

    /// Tries to found a group with the replicas of `round`. Does nothing if another attempt or replica interferes.
    async fn found(&mut self, round: &Round) -> Result<()> {
        let (own, mut reserved, mut requests) = (self.presence(), BTreeMap::new(), Vec::new());
        for (process, (address, located)) in &round.answers {
            let old = located.callee.incarnation;
            let new = if bug(Bug::FoundsWithoutReservation) { old } else { random_incarnation() };
            reserved.insert(*process, new);
            requests
                .push((address.clone(), Locate { caller: own.clone(), reserve: Some((old, new)) }));
        }
        let is_reserved = |round: &Round| {
            let incarnations = round.nodes().map(|node| (node.process, node.incarnation));
            round.gaps.is_empty() && round.is_empty() && incarnations.eq(reserved.clone())
        };
        let mut round =
            Round::new(&own.name, self.locator.ask(requests, &mut |_| false).await, None);
        point(Point::FoundingReserved);
        // The list of the first round may be several seconds old, and lack replicas that have founded a group since.
        if is_reserved(&round) && !bug(Bug::FoundsWithoutRecheck) {
            round = self.ask_all().await;
        }
        if !is_reserved(&round) {
            return Ok(());
        }
        point(Point::FoundingChecked);
        // Only this replica has the restored state, so the others join and get a snapshot.
        let count = if self.restored.is_some() { 1 } else { self.roster.options.voters as usize };
        let at_clock = round.clock().filter(|_| !bug(Bug::RevisionsBeginAtOne)).map(Base::empty_at);
        let founders = round.founders(own.process, count).into_iter().map(founder).collect();
        let record = BootstrapRecord {
            group: random_u128(),
            name: own.name,
            founders,
            base: self.restored.or(at_clock),
        };
        if !self.roster.commit_to(record.origin(), reserved[&own.process]) {
            return Ok(());
        }
        record.log_founded();
        self.start(Entrance::Found(record)).await
    }

    /// Gives up a founding. The member's log has no write, and its incarnation never votes again.
    async fn withdraw(&mut self) -> Result<()> {
        let context = self.context();
        self.release().await?;
        if context.is_some_and(|it| !it.presence().is_blank()) {
            // An entry has arrived in the last moment, so the group works.
            return self.start(Entrance::Resume).await;
        }
        tracing::warn!(
            group = self.roster.name,
            "the founding was not completed, and begins again"
        );
        self.retire(Disposal::Delete).await?;
        self.roster.own().incarnation = random_incarnation();
        self.set_group(None);
        self.vacate().await
    }

    /// Founds the successor of `group` alone, with this replica's copy of the data if it has one. The other replicas
    /// recognize the successor by its id, and join it.
    async fn refound(&mut self, group: GroupOrigin, clock: u64) -> Result<()> {
        let own = self.presence();
        let last = self.context().map_or(0, |it| it.progress().revision.get()).max(group.revision);
        if own.address.is_empty() || clock <= last {
            if self.failing.holds().is_some() {
                tracing::error!(
                    last,
                    clock,
                    own.address,
                    "the group is not founded again: the replica needs an address, and a clock that has more microseconds \
                     since 1970 than the last revision"
                );
            }
            return Ok(());
        }
        self.shared.route.send_replace(CallRoute::None);
        let base = if own.member.as_ref().is_some_and(|it| it.last_entry.is_some()) {
            self.release().await?;
            let (data, log_dir) = (self.builder.folder.clone(), self.builder.log_dir.clone());
            let map_bytes = map_size::to_reserve(self.builder.map_bytes);
            let recover = move || in_place::recover((&data, log_dir.as_deref()), map_bytes, clock);
            match run_blocking(recover).await? {
                Ok((base, kept)) => {
                    log_kept(kept);
                    base
                }
                // Go on as the old member if its files are still there. Without a volume, an exit would lose them.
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

fn founder(node: &Presence) -> Founder {
    Founder { address: node.address.clone(), incarnation: node.incarnation }
}
