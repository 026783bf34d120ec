//! What a replica does while it finds no leader: it founds a group, or gives up a founding.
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

use super::{Pilot, SETTLED_HEARTBEATS, founder};
use crate::api::locate::Locate;
use crate::erased::boxed;
use crate::error::{Reason, Result};
use crate::fault::{Bug, Point, bug, point};
use crate::node::autopilot::round::Round;
use crate::node::autopilot::route::CallRoute;
use crate::node::builder::Entrance;
use crate::raft::folders::retire::Disposal;
use crate::raft::identity::{Base, BootstrapRecord, random_incarnation, random_u128};
use std::collections::BTreeMap;
use tokio::time::Instant;

impl Pilot {
    #[boxed]
    pub(super) async fn act_without_leader(&mut self, round: &Round) -> Result<()> {
        let since = *self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
        let settled = self.roster.heartbeats(SETTLED_HEARTBEATS);
        if let Some(anchor) = &self.roster.anchor {
            self.shared.awaited.set(self.awaited_of_anchor(anchor));
            // The permit may be longer than the patience, and a restart would begin the wait anew.
            if anchor.rules().current().is_some() {
                self.shared.renew_patience();
            }
            if since.elapsed() >= settled && self.sessions_awaited.holds().is_some() {
                tracing::info!("the replica waits for {}", self.shared.awaited.get());
            }
            if since.elapsed() >= settled && matches!(*self.shared.route.borrow(), CallRoute::None)
            {
                self.serve_by_member();
            }
            return Ok(());
        }
        let before = self.unchanged.take();
        self.unchanged = round.complete(self.roster.process).map(|now| {
            before.filter(|(before, _)| *before == now).unwrap_or((now, Instant::now()))
        });
        let is_settled = self.is_settled();
        let is_enough = self.is_enough(round);
        self.shared.awaited.set(self.awaited(round));
        let Some(group) = self.group() else {
            self.check_name(round)?;
            self.await_survivors(round);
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
        self.check_majority(round, group).await
    }

    /// Whether all listed replicas, including this one, have answered unchanged for a while.
    pub(super) fn is_settled(&self) -> bool {
        let settled = self.roster.heartbeats(SETTLED_HEARTBEATS);
        self.unchanged.as_ref().is_some_and(|(_, since)| since.elapsed() >= settled)
    }

    /// Whether as many replicas have answered as it takes to found a group.
    pub(super) fn is_enough(&self, round: &Round) -> bool {
        round.answers.len() >= self.roster.options.expect as usize || bug(Bug::FoundsWithTooFew)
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
}
