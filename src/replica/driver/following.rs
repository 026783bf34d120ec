//! Joins the group of a leader, and gives the application's client a route to it.

use super::ReplicaDriver;
use crate::api::locate::GroupOrigin;
use crate::api::{Call, Query, Request, Response};
use crate::client::relay::{RelayRoute, retryable_if};
use crate::client::{Lookup, connect_router};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::member::requests::gateway::Gateway;
use crate::node::Entrance;
use crate::raft::directories::retire::Disposal;
use crate::replica::machine::observed::RolloutState;
use crate::replica::machine::readiness::{self, DataSize, MemberReadiness};
use crate::replica::machine::steps::{Departure, Following};
use crate::replica::probe::{Answer, Probe};
use crate::types::{Consistency, TxnOp};
use crate::wire::Service;
use crate::wire::limits::OPENING_TIME;
use futures::FutureExt;
use std::future::ready;
use std::sync::Arc;
use tower::ServiceExt;

impl ReplicaDriver {
    pub(super) async fn enter(&mut self, group: GroupOrigin) -> Result<()> {
        self.set_group(Some(group))?;
        if self.restored.is_some() {
            self.retire(Disposal::KeepForeign).await?;
            self.open_port().await?;
        }
        Ok(())
    }

    /// Does what the leader has asked for. After a failure, a later probe tries again.
    pub(super) async fn follow(&mut self, leader: &Answer, following: Following) -> Result<()> {
        let attempt = match following {
            Following::Stay => Ok(()),
            Following::Join => self.join(&leader.address).await?,
            _ => self.connect(leader).boxed().await,
        };
        match following {
            Following::AskForRemoval if attempt.is_ok() => self.roster.set_leaving(true),
            // A majority has just answered, and it has every acknowledged write.
            Following::DeleteMember if attempt.is_ok() => {
                return self.leave_group(Departure::Removed).boxed().await;
            }
            _ => {}
        }
        self.log.followed(&leader.address, attempt.err());
        Ok(())
    }

    /// The inner error is that of an attempt which a later probe can repeat.
    async fn join(&mut self, address: &str) -> Result<Result<()>> {
        self.shared.awaited.set(format!("the data of the group at {address}"));
        match self.start_member(Entrance::Join(address.to_owned())).await {
            Err(error) if error.kind() != ErrorKind::Storage => {
                self.open_port().await?;
                Ok(Err(error))
            }
            joined => joined.map(Ok),
        }
    }

    /// Sends the client's calls to remote members. Fails unless they serve a linearizable read.
    async fn connect(&mut self, leader: &Answer) -> Result<()> {
        let own = self.presence().member_id();
        let others = leader.located.members.iter().filter(|(id, _)| Some(*id) != own);
        let others = others.map(|(_, address)| address);
        let endpoints = others.chain([&leader.address]).cloned().collect();
        let group = self.group().map_or(0, |group| group.id);
        let timeout = self.options.timing().patience();
        let security = self.options.security();
        let lookup = self.lookup(group);
        let members =
            connect_router(endpoints, group, security, timeout + OPENING_TIME, lookup).await?;
        let consistency = Consistency::Linearizable;
        let read = Query { txn: TxnOp::default(), consistency, revision_min: None };
        members.clone().oneshot(Call { request: Request::Query(read), timeout }).await?;
        self.check_size(members.clone()).await?;
        self.set_route(RelayRoute::Remote(members));
        self.shared.set_rollout(RolloutState::Joined);
        self.shared.has_started.send_replace(true);
        Ok(())
    }

    /// The function with which the client finds further members of `group`.
    fn lookup(&self, group: u128) -> Lookup {
        let peers = self.peers.clone();
        let listen = self.options.listen_address().to_owned();
        let anchor = self.roster.anchor.clone().filter(|anchor| !anchor.is_adopting);
        Arc::new(move || {
            // The record of another group may come from a clone of the store, with the addresses of
            // another service.
            if anchor.as_ref().is_some_and(|anchor| !anchor.rules().names(group)) {
                return ready(Vec::new()).boxed();
            }
            let peers = peers.clone();
            let listen = listen.clone();
            async move { Vec::from_iter(peers.look_up(&listen).await.addresses) }.boxed()
        })
    }

    pub(super) async fn serve_if_caught_up(&mut self, probe: &Probe) {
        let Some(member) = self.member() else {
            let RelayRoute::Remote(members) = self.shared.route.borrow().clone() else { return };
            // After a failure, the earlier result holds until the next probe.
            _ = self.check_size(members).await;
            return;
        };
        let problems = member.health().problems;
        match self.consult(probe, |_, seen, rules| readiness::of_member(seen, rules, &problems)) {
            MemberReadiness::Unusable => return,
            MemberReadiness::LacksStore => {
                self.log.lacks_store(&self.observe(probe), &self.machine)
            }
            MemberReadiness::Ready => {
                if let Err(error) = self.check_size(Service::new(Gateway::new(member))).await {
                    return self.shared.awaited.set(format!("an answer of its leader: {error}"));
                }
                self.shared.set_rollout(RolloutState::Joined);
            }
        }
        self.serve_by_member();
    }

    /// Asks the leader through `members` whether the data fits into the anchor, until it has once.
    /// Fails if a replica that has not joined has to ask again first.
    async fn check_size(&mut self, members: Service) -> Result<()> {
        if self.anchor().is_none() || self.shared.has_settled() {
            return Ok(());
        }
        let request = Request::Anchor { save: None, forwarded: false };
        let call = Call { request, timeout: self.options.timing().patience() };
        let size = match members.oneshot(call).await {
            Ok(Response::Anchor(status)) => Ok(readiness::of_size(status.as_deref())),
            Err(error) if error.kind() != ErrorKind::PermissionDenied => Err(error),
            // Another request would get the same answer.
            _ => Ok(DataSize::NoObstacle),
        };
        let excess = match size {
            Ok(DataSize::NoObstacle) => None,
            Ok(DataSize::TooLarge(usage)) => Some(usage),
            // A change of the leader must not end the wait for a group that was too large.
            _ if self.shared.excess.borrow().is_some() => return Ok(()),
            Ok(DataSize::Unknown) => {
                let text = "the leader has not measured the data for the anchor yet";
                return Err(Error::from(Reason::Starting).worded(text.to_owned()));
            }
            Err(error) => return Err(error),
        };
        self.log.too_large(excess.as_ref());
        self.shared.excess.send_replace(excess);
        Ok(())
    }

    /// Sends the client's calls to the own member. The client retries them after a fault of its
    /// disk.
    pub(super) fn serve_by_member(&self) {
        if let Some(member) = self.member()
            && !self.shared.is_served_by_member()
        {
            let retry = |answer| retryable_if(answer, Error::is_disk_fault);
            self.set_route(RelayRoute::Member(Service::new(
                Gateway::new(member).map_result(retry),
            )));
            self.shared.has_started.send_replace(true);
        }
    }
}
