//! Founds a group. Each [`Ground`] leads to a [`Founding`], and [`Pilot::found`] carries that out.
//!
//! Replicas without a group first agree on their founders:
//!
//! ```text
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

use super::Pilot;
use crate::api::founding::Tail;
use crate::api::locate::{GroupOrigin, Locate, Presence};
use crate::error::Result;
use crate::fault::{Bug, Point, bug, point};
use crate::node::Entrance;
use crate::raft::folders::retire::Disposal;
use crate::raft::identity::{
    Base, BootstrapRecord, Founder, random_incarnation, random_u64, random_u128,
};
use crate::raft::run_blocking;
use crate::replica::course::steps::Ground;
use crate::replica::round::Round;
use crate::replica::route::CallRoute;
use crate::types::GroupEvent;
use crate::vec_map::VecMap;
use bytes::Bytes;
use futures::future::BoxFuture;

/// A new group, of which this replica is the first founder.
pub(super) struct Founding {
    pub(super) group: GroupOrigin,
    pub(super) state: FirstState,
    /// The reserved founders. `None` if this replica founds alone, with a new incarnation.
    pub(super) reserved: Option<Vec<Founder>>,
}

/// The data of a new group. The numbers are the revisions of the copies.
pub(super) enum FirstState {
    Empty,
    /// The data of the replica's stopped member.
    Staged(u64),
    AnchorBackup(u64, Bytes),
    /// An operator has restored a backup into the folder.
    Restored,
}

impl Pilot {
    /// Tries to found a group. The replica goes on as before if another one comes first.
    pub(super) fn try_founding<'a>(
        &'a mut self,
        ground: Ground,
        round: &'a Round,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match ground {
                Ground::AllVacant => match self.reserve(round).await {
                    Some(reserved) => self.found_first(&reserved).await,
                    None => Ok(()),
                },
                Ground::Named(record) => {
                    let incarnation = self.roster.own().incarnation;
                    let is_named = record.id_by_incarnation(incarnation).is_some();
                    if is_named && self.roster.commit_to(record.origin(), incarnation) {
                        self.start(Entrance::Found(record)).await?;
                    }
                    Ok(())
                }
                Ground::Survivor { group, first_revision, tail } => {
                    let Err(error) = self.refound(group, first_revision, tail).await else {
                        return Ok(());
                    };
                    // Go on as the old member if its files are still there. Without a volume, an
                    // exit would lose them.
                    tracing::error!(%error, "the group could not be founded again");
                    self.open().await?;
                    if self.node.is_some() { Ok(()) } else { Err(error) }
                }
                Ground::Anchor(ground, old) => self.claim(ground, &old).await,
            }
        })
    }

    /// Replaces the content of the folder by the first state, and starts the first member.
    pub(super) async fn found(&mut self, founding: Founding) -> Result<()> {
        let Founding { group, state, reserved } = founding;
        let first = group.revision;
        let files = self.files();
        self.shared.route.send_replace(CallRoute::None);
        self.release().await?;
        if self.restored.is_some() && !matches!(state, FirstState::Restored) {
            self.retire(Disposal::KeepForeign).await?;
        }
        let (from, (base, kept)) = match state {
            FirstState::Empty if reserved.is_some() => ("no data", (Base::empty_at(first), None)),
            FirstState::Empty => {
                let kept = run_blocking(move || files.set_aside()).await??;
                ("no data", (Base::empty_at(first), kept))
            }
            FirstState::Staged(last) => {
                ("its own copy", run_blocking(move || files.replace(last, first)).await??)
            }
            FirstState::AnchorBackup(last, data) => {
                let restore = move || files.stage(&data).and_then(|()| files.replace(last, first));
                ("the anchor's backup", run_blocking(restore).await??)
            }
            FirstState::Restored => {
                ("the restored folder", (run_blocking(move || files.renumber(first)).await??, None))
            }
        };
        self.note_retired(kept).await;
        if base.is_empty() {
            self.log_earlier_data().await;
        }
        let name = self.roster.name.clone();
        let is_first = reserved.is_some();
        let founders = reserved.unwrap_or_else(|| {
            self.roster.own().incarnation = random_incarnation();
            vec![founder(&self.roster.presence())]
        });
        let base = Some(base).filter(|it| !(it.is_empty() && bug(Bug::RevisionsBeginAtOne)));
        let record = BootstrapRecord { group: group.id, name, founders, base };
        match is_first {
            true => record.log_founded(),
            false => tracing::info!(
                group = record.name,
                revision = first,
                "the replica founds a group from {from}"
            ),
        }
        self.start(Entrance::Found(record)).await
    }

    /// Reserves the replicas of `round`, and returns their answers after that. Returns `None` if
    /// another attempt or replica interferes.
    async fn reserve(&mut self, round: &Round) -> Option<Round> {
        let own = self.presence();
        let mut reserved = VecMap::new();
        let mut requests = Vec::new();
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
            Round::new(&own.name, self.contacts.locator.ask(requests, &mut |_| false).await, None);
        point(Point::FoundingReserved);
        // The list of the first round may be several seconds old, and lack replicas that have founded a group since.
        if is_reserved(&round) && !bug(Bug::FoundsWithoutRecheck) {
            round = self.ask_all().await;
        }
        is_reserved(&round).then_some(round)
    }

    /// Founds a group with the reserved replicas of `round`.
    async fn found_first(&mut self, round: &Round) -> Result<()> {
        point(Point::FoundingChecked);
        // Only this replica has the restored state, so the others join and get a snapshot.
        let count = if self.restored.is_some() { 1 } else { self.roster.options.voters as usize };
        let founders: Vec<_> =
            round.founders(self.roster.process, count).into_iter().map(founder).collect();
        let revision = self.restored.unwrap_or_default().first_revision(round.clock());
        let group = GroupOrigin { id: random_u128(), revision };
        if !self.roster.commit_to(group, founders[0].incarnation) {
            return Ok(());
        }
        let state = self.restored.map_or(FirstState::Empty, |_| FirstState::Restored);
        self.found(Founding { group, state, reserved: Some(founders) }).await
    }

    /// Founds the successor of `old` alone, with this replica's copy of the data if it has one.
    /// The other replicas recognize the successor by its id, and join it.
    async fn refound(&mut self, old: GroupOrigin, revision: u64, tail: Tail) -> Result<()> {
        let is_empty = self.presence().member.is_none_or(|it| it.last_entry.is_none());
        self.shared.route.send_replace(CallRoute::None);
        let state = match is_empty {
            true => self.retire(Disposal::Keep).await.map(|()| FirstState::Empty)?,
            false => FirstState::Staged(self.stage_copy(tail, None).await?.revision),
        };
        let group = GroupOrigin { id: old.successor_id(random_u64()), revision };
        self.course.note_refounding(old);
        self.found(Founding { group, state, reserved: None }).await?;
        let event = GroupEvent::Refounded { group: group.id };
        tracing::warn!(is_empty, "{event}: the latest writes may be missing");
        Ok(())
    }
}

fn founder(node: &Presence) -> Founder {
    Founder { address: node.address.clone(), incarnation: node.incarnation }
}
