//! What a member says about itself in `Locate`, and what it learns from the other side.

use super::locator::Locator;
use crate::api::address;
use crate::api::locate::{GroupOrigin, LastEntry, Locate, Located, MemberPresence, Presence};
use crate::codec;
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::local_member::LocalMember;
use crate::raft::Peer;
use crate::raft::identity::Base;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;

/// The index of the entry that the first leader of a group appends at its election. Only the first membership is before
/// it.
const FIRST_ELECTION: u64 = 1;

impl LocalMember {
    /// What this member tells other nodes about itself.
    pub(crate) fn presence(&self) -> Presence {
        let (leadership, has_failed) = (self.leader.current(), self.failure().is_some());
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let (members, address) = (self.membership(), self.addresses.own().unwrap_or_default());
        let leader_address = match leadership.is_me {
            true => address.clone(),
            false => leadership.address.as_deref().unwrap_or_default().to_owned(),
        };
        let mut has_no_writes = last.is_none_or(|id| id.index <= FIRST_ELECTION);
        if mutant(Mutant::FounderWithWritesWithdraws) {
            has_no_writes = true;
        }
        let member = MemberPresence {
            id: self.identity.node,
            leader: leadership.leader.filter(|_| !has_failed).map(|id| (id, leader_address)),
            last_entry: last.map(|id| LastEntry {
                term: id.leader_id.term,
                leader: id.leader_id.node_id,
                index: id.index,
            }),
            voters: members
                .get_joint_config()
                .iter()
                .map(|it| it.iter().copied().collect())
                .collect(),
            is_blank: !self.bootstrap.has_joined()
                && self.bootstrap.founding().and_then(|it| it.base).is_none_or(Base::is_empty)
                && has_no_writes,
            has_failed,
        };
        let process = || Presence {
            process: self.process,
            name: self.bootstrap.name(),
            ..Presence::default()
        };
        Presence {
            address,
            incarnation: self.identity.incarnation,
            group: Some(self.origin()),
            member: Some(member),
            ..self.deployment.as_ref().map_or_else(process, |deployment| deployment.presence())
        }
    }

    /// The id of this member's group, and the revision at which it began.
    pub(crate) fn origin(&self) -> GroupOrigin {
        let unrecorded = GroupOrigin { id: self.identity.group, revision: 0 };
        self.bootstrap.founding().map_or(unrecorded, |founding| founding.origin())
    }

    /// The address at which this member dials the member `node`, if that is a member.
    pub(crate) fn address_of(&self, node: u64) -> Option<String> {
        self.membership().get_node(&node).map(|peer| self.addresses.of(peer))
    }

    /// The addresses at which this member dials the other members.
    pub(crate) fn other_addresses(&self) -> Vec<String> {
        let members = self.membership();
        let others = members.nodes().filter(|(id, _)| **id != self.identity.node);
        others.map(|(_, peer)| self.addresses.of(peer)).filter(|it| !it.is_empty()).collect()
    }

    /// Answers `Locate`, without an instruction. Fails if the caller runs on a copy of another member's directory.
    pub(crate) fn locate<'a>(
        &'a self,
        caller: &'a Presence,
    ) -> BoxFuture<'a, Result<Located, Error>> {
        Box::pin(async move {
            self.check_not_copied(caller).await?;
            self.note_address(caller);
            let members = self.membership();
            let members = members.nodes().map(|(id, peer)| (*id, self.addresses.of(peer)));
            let founding = self.bootstrap.founding().filter(|founding| {
                caller.group.is_none() && founding.id_by_incarnation(caller.incarnation).is_some()
            });
            Ok(Located {
                callee: self.presence(),
                members: members.filter(|(_, address)| !address.is_empty()).collect(),
                founding: founding.map(|founding| codec::encode(&founding).into()),
                instruction: None,
            })
        })
    }

    /// If `node` is another member of this group, dials it at its present address from now on.
    pub(crate) fn note_address(&self, node: &Presence) {
        if mutant(Mutant::OldAddressIsKept) {
            return;
        }
        if self.peer(node).is_some() {
            self.addresses.note(node.incarnation, &node.address);
        }
    }

    /// The entry of `node` in the membership, if it is another member and has a valid address.
    fn peer(&self, node: &Presence) -> Option<Peer> {
        let id = node.member_id().filter(|id| *id != self.identity.node)?;
        let is_valid =
            node.is_in(self.identity.group) && address::check_reachable(&node.address).is_ok();
        let peer = self.membership().get_node(&id).cloned();
        peer.filter(|peer| is_valid && peer.incarnation == node.incarnation)
    }

    /// The address at which this member has dialled `node` so far, if `node` has announced another one.
    fn moved(&self, node: &Presence) -> Option<String> {
        let known = self.addresses.of(&self.peer(node)?);
        (!known.is_empty() && !address::is_same(&known, &node.address)).then_some(known)
    }

    /// Fails if `caller` has this member's own directory, or if another process with the caller's directory answers at
    /// the caller's previous address.
    async fn check_not_copied(&self, caller: &Presence) -> Result<(), Error> {
        check_not_twins(caller, &self.presence())?;
        let Some(previous) = self.moved(caller) else { return Ok(()) };
        // Say nothing about this member. Otherwise the node at that address could begin a check of its own.
        let mut locator = Locator::new(self.security.clone(), self.timing).nested();
        match locator.ask(vec![(previous, Locate::default())], &mut |_| false).await.pop() {
            Some((_, Ok(there))) => check_not_twins(caller, &there.callee),
            _ => Ok(()),
        }
    }
}

/// Fails if `new` and `running` are two processes with the same data directory.
fn check_not_twins(new: &Presence, running: &Presence) -> Result<(), Error> {
    if mutant(Mutant::CopiedDirectoryIsAccepted) {
        return Ok(());
    }
    let is_copy = new.incarnation == running.incarnation && new.process != running.process;
    if !is_copy {
        return Ok(());
    }
    let Some(id) = new.member_id() else { return Ok(()) };
    let detail = format!(
        "this data directory is a copy: member {id} runs at {} with the same one, and two processes must not vote as one \
         member. Start this node with an empty directory",
        running.address
    );
    Err(Reason::BadMembers { detail }.into())
}
