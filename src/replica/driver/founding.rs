//! Founds a group, for one of the [reasons](crate::replica::machine::founding) of the state
//! machine.
//!
//! Replicas without a group and without an anchor first agree on their founders:
//!
//! ```text
//! the first founder ── reserves each replica: `Locate` gives it a new incarnation
//!                   ── looks up and asks again: all listed replicas still have those incarnations
//!                   ── stores the founding record, which names the incarnations, and starts Raft
//! another founder   ── finds its incarnation in a member's record, stores that, and starts Raft
//! ```
//!
//! A replica never returns to an earlier incarnation. So between the two probes there is a moment
//! at which all listed replicas are reserved for one attempt. A founder that takes part in the
//! group keeps its reservation from that moment on, and so is missing from every later attempt. A
//! later attempt therefore fails if its list has such a founder. It also fails if fewer than
//! `expect` other replicas exist.
//!
//! With an anchor, one replica claims the record:
//!
//! ```text
//! read the saved state ─▶ stop the member ─▶ read its log ─▶ swap the record ─▶ restore ─▶ found alone
//! ```
//!
//! - The member's files are set aside before a recovered group can serve. So a restart cannot give
//!   the old group its majority back while its permit lasts.
//! - A claim that a crash interrupts is never continued. The record then expires.

use super::{ReplicaDriver, now};
use crate::anchor::link::{AnchorFailure, AnchorLink};
use crate::anchor::objects::{AnchorError, AnchorRecord, DataPosition};
use crate::anchor::rules::{ClaimReason, Claimant, lease_deadlines};
use crate::api::founding::{LeaseDeadlines, Tail};
use crate::api::locate::{GroupOrigin, Locate, Presence};
use crate::client::relay::RelayRoute;
use crate::error::Result;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::node::Entrance;
use crate::raft::directories::retire::{self, Disposal};
use crate::raft::identity::{
    Base, BootstrapRecord, Founder, random_incarnation, random_u128, wall_clock,
};
use crate::raft::run_blocking;
use crate::replica::machine::directory::is_foreign;
use crate::replica::machine::founding::{FirstState, LogRead};
use crate::replica::machine::steps::{Claim, FoundingReason};
use crate::replica::probe::Probe;
use crate::types::{Alarm, GroupEvent};
use crate::util::backoff::random;
use crate::util::vec_map::VecMap;
use futures::FutureExt;

impl ReplicaDriver {
    /// Tries to found a group. The replica goes on as before if another one comes first.
    pub(super) async fn try_founding(&mut self, why: FoundingReason, probe: &Probe) -> Result<()> {
        match why {
            FoundingReason::NoGroup => {
                self.check_new_group()?;
                match self.reserve(probe).await {
                    Some(reserved) => self.found_first(&reserved).await,
                    None => Ok(()),
                }
            }
            FoundingReason::Named(record) => {
                let incarnation = self.roster.own().incarnation;
                let is_named = record.id_by_incarnation(incarnation).is_some();
                if is_named && self.roster.commit_to(record.origin(), incarnation) {
                    self.start_member(Entrance::Found(record)).await?;
                }
                Ok(())
            }
            FoundingReason::Survivor { group, first_revision, tail } => {
                let Err(error) = self.refound(group, first_revision, tail).await else {
                    return Ok(());
                };
                // Go on as the old member if its files are still there. Without a volume, an exit
                // would lose them.
                tracing::error!(%error, "the group could not be founded again");
                self.open_directory().await?;
                if self.node.is_some() { Ok(()) } else { Err(error) }
            }
            FoundingReason::Claim(claim) => self.claim(*claim).boxed().await,
        }
    }

    /// Replaces the content of the directory by `state`, and starts the first member of `group`.
    /// Without `reserved` founders, the replica founds alone, with a new incarnation.
    async fn found(
        &mut self,
        group: GroupOrigin,
        state: FirstState,
        deadlines: LeaseDeadlines,
        reserved: Option<Vec<Founder>>,
    ) -> Result<()> {
        let first = group.revision;
        let files = self.files();
        let is_first_group = reserved.is_some();
        let source = state.name();
        self.set_route(RelayRoute::None);
        self.stop_member().await?;
        if self.restored.is_some() && state != FirstState::Restored {
            self.retire(Disposal::KeepForeign).await?;
        }
        let (base, kept) = match state {
            FirstState::Empty if is_first_group => (Base::empty_at(first), None),
            FirstState::Empty => {
                (Base::empty_at(first), run_blocking(move || files.set_aside()).await??)
            }
            FirstState::OwnData(last) => {
                run_blocking(move || files.replace(last, first, deadlines)).await??
            }
            FirstState::SavedState(last, data) => {
                let restore =
                    move || files.stage(&data).and_then(|()| files.replace(last, first, deadlines));
                run_blocking(restore).await??
            }
            FirstState::Restored => (run_blocking(move || files.renumber(first)).await??, None),
        };
        self.note_retired(kept).await;
        let data = self.options.dir().to_owned();
        if base.is_empty()
            && self.anchor().is_none()
            && let Ok(Some(dir)) = run_blocking(move || retire::newest(&data)).await
        {
            self.log.earlier_data(&dir);
        }
        let founders = reserved.unwrap_or_else(|| {
            self.roster.renew_incarnation();
            vec![founder(&self.roster.presence())]
        });
        let name = self.roster.name.clone();
        let mut record = BootstrapRecord { group: group.id, name, founders, base: Some(base) };
        if mutant(Mutant::RevisionsBeginAtOne) {
            record.base.take_if(|base| base.is_empty());
        }
        if is_first_group {
            record.log_founded();
        } else {
            let group = &record.name;
            tracing::info!(group, revision = first, "the replica founds a group from {source}");
        }
        self.start_member(Entrance::Found(record)).await
    }

    /// Reserves the replicas of `probe`, and returns their answers after that. Returns `None` if
    /// another attempt or replica interferes.
    async fn reserve(&mut self, probe: &Probe) -> Option<Probe> {
        let own = self.presence();
        let mut reserved = VecMap::new();
        let mut requests = Vec::new();
        for (process, answer) in &probe.answers {
            let old = answer.located.callee.incarnation;
            let mut new = random_incarnation();
            if mutant(Mutant::FoundsWithoutReservation) {
                new = old;
            }
            reserved.insert(*process, new);
            let request = Locate { caller: own.clone(), reserve: Some((old, new)) };
            requests.push((answer.address.clone(), request));
        }
        let is_reserved = |probe: &Probe| {
            let incarnations = probe.nodes().map(|node| (node.process, node.incarnation));
            probe.gaps.is_empty() && probe.has_no_group() && incarnations.eq(reserved.clone())
        };
        let probe = Probe::new(&own.name, self.locator.ask(requests, &mut |_| false).await, None);
        failpoint(Failpoint::FoundingReserved);
        if !is_reserved(&probe) {
            return None;
        }
        if mutant(Mutant::FoundsWithoutRecheck) {
            return Some(probe);
        }
        // The first list may be seconds old, and lack replicas that have founded a group since.
        Some(self.search().boxed().await).filter(is_reserved)
    }

    /// Founds a group with the reserved replicas of `probe`.
    async fn found_first(&mut self, probe: &Probe) -> Result<()> {
        failpoint(Failpoint::FoundingChecked);
        // Only this replica has the restored state, so the others join and get a snapshot.
        let count = if self.restored.is_some() { 1 } else { self.roster.options.voters as usize };
        let founders: Vec<_> =
            probe.founders(self.roster.process, count).into_iter().map(founder).collect();
        let revision = self.restored.unwrap_or_default().first_revision(probe.clock());
        let group = GroupOrigin { id: random_u128(), revision };
        if !self.roster.commit_to(group, founders[0].incarnation) {
            return Ok(());
        }
        let state = FirstState::of_directory(self.restored.is_some());
        self.found(group, state, LeaseDeadlines::Restart, Some(founders)).boxed().await
    }

    /// Founds a recovered group in place of `old`, alone and with this replica's own data. The
    /// other replicas recognize the recovered group by its id, and join it.
    async fn refound(&mut self, old: GroupOrigin, revision: u64, tail: Tail) -> Result<()> {
        self.set_route(RelayRoute::None);
        let data = self.read_log(LogRead { tail, saved: None }).await?;
        let group = GroupOrigin { id: old.recovered_group_id(random()), revision };
        self.machine.note_refounding(old);
        self.found(group, FirstState::OwnData(data.revision), LeaseDeadlines::Restart, None)
            .boxed()
            .await?;
        let event = GroupEvent::Refounded { group: group.id };
        tracing::warn!("{event}: the latest writes may be missing");
        Ok(())
    }

    /// Founds a recovered group if this replica wins the record. Otherwise it goes on as before.
    async fn claim(&mut self, claim: Claim) -> Result<()> {
        let Some(anchor) = self.roster.anchor.clone() else { return Ok(()) };
        self.check_room_to_found().await?;
        let had_others = self.member().is_some_and(|member| !member.other_addresses().is_empty());
        let has_lost_replica = had_others && claim.reason != ClaimReason::Closed;
        let deadlines = match anchor.is_adopting {
            // The peers may have renewed leases without the anchor.
            true => LeaseDeadlines::Restart,
            false => lease_deadlines(claim.reason, &claim.old.record),
        };
        let outcome = self.win_record(&anchor, claim).await;
        anchor.prompted.notify_one();
        if let Ok(Some((record @ AnchorRecord { group: Some(new), .. }, state))) = outcome {
            failpoint(Failpoint::ClaimWritten);
            self.machine.note_won_claim();
            self.set_route(RelayRoute::None);
            self.log.replaced(&record);
            if has_lost_replica {
                self.roster.note_lost_replica();
                tracing::warn!(group = self.roster.name, "{}", Alarm::ReplicaLost);
            }
            self.found(new.into(), state, deadlines, None).boxed().await?;
            // A search with the silent members would delay the renewals of this process's sessions.
            self.machine.searched = Some(now());
            return Ok(());
        }
        if self.node.is_none() && self.port.is_none() {
            self.open_directory().await?;
        }
        if let Err(error) = outcome.map_err(|error| anchor.explain(error)) {
            self.check_start(&error)?;
            self.log.cannot_found("a group", &error);
            self.machine.claim_failure = Some(AnchorFailure { error, at: now() });
        }
        Ok(())
    }

    /// Returns the written record, and the data to found from. Returns `None` if another replica
    /// has written the record first.
    async fn win_record(
        &mut self,
        anchor: &AnchorLink,
        mut claim: Claim,
    ) -> Result<Option<(AnchorRecord, FirstState)>, AnchorError> {
        let own = self.presence();
        let mut saved_state = Ok(None);
        if claim.reason == ClaimReason::NeededVoter {
            anchor.read_record().await?;
            if !claim.take_newer_record(&anchor.rules()) {
                return Ok(None);
            }
        } else {
            saved_state = anchor.read_saved_state().await;
            self.check_first_data(anchor).boxed().await?;
        }
        // A member that still has a leader would stop slowly, to hand over and to end its calls.
        self.roster.set_leaderless(true);
        // The saved state may have just shown that the member's data is foreign. The next probe
        // sets it aside.
        if DataPosition::of(&own).is_some() && is_foreign(&own, &anchor.rules()) {
            return Ok(None);
        }
        let mut stopped = None;
        if let Some(read) = claim.log_read(&own, &saved_state)? {
            match self.read_log(read).await {
                Ok(data) => stopped = Some(data),
                Err(error) => self.log.cannot_found("a group from its own data", &error),
            }
        }
        let chosen = claim.first_state(&own, stopped.as_ref(), saved_state, self.restored)?;
        if chosen.state == FirstState::Empty {
            anchor.rules().check_empty_start()?;
            if claim.old.record.group.is_none() {
                self.check_new_group().map_err(|error| AnchorError::Refused(error.to_string()))?;
            }
        }
        failpoint(Failpoint::ClaimPrepared);
        let claimant = Claimant {
            reason: claim.reason,
            address: own.address,
            data: chosen.data,
            restored: chosen.restored,
            clock: wall_clock(),
            random: random_u128(),
        };
        let swap = anchor.rules().claim(now(), &claim.old, claimant);
        // A store that refuses writes has also kept the leader from renewing its permit.
        let is_won = anchor.swap_record(&swap).await.inspect_err(|_| anchor.rules().restart_wait());
        Ok(is_won?.then_some((swap.record, chosen.state)))
    }
}

fn founder(node: &Presence) -> Founder {
    Founder { address: node.address.clone(), incarnation: node.incarnation }
}
