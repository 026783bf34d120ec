//! The address at which this member dials each other member: the one in the membership, unless that member has
//! announced another one.
//!
//! openraft keeps its connection to a member when the member's address changes in the membership. So connections look
//! their address up here, and not in the `Peer` that openraft has given them.

use crate::raft::{Membership, Peer};
use crate::util::vec_map::VecMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// This member's own address, and those of the others. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses(Arc<watch::Sender<AddressTable>>);

/// The content of [`Addresses`].
#[derive(Debug, Default)]
pub(crate) struct AddressTable {
    /// The address at which the others reach this member. `None` if it has none, or does not know it yet.
    own: Option<String>,
    /// The members by the incarnation of their data directories.
    members: VecMap<u64, KnownAddress>,
}

#[derive(Debug)]
struct KnownAddress {
    /// The address in the newest membership.
    recorded: String,
    /// Another address that the member has announced, and when it last did so.
    announced: Option<(String, Instant)>,
}

impl AddressTable {
    pub(crate) fn of(&self, peer: &Peer) -> String {
        match self.members.get(&peer.incarnation) {
            Some(KnownAddress { announced: Some((address, _)), .. }) => address.clone(),
            Some(known) => known.recorded.clone(),
            None => peer.address.clone(),
        }
    }
}

impl Addresses {
    pub(crate) fn own(&self) -> Option<String> {
        self.0.borrow().own.clone()
    }

    pub(crate) fn set_own(&self, address: Option<String>) {
        self.0.send_if_modified(|table| std::mem::replace(&mut table.own, address) != table.own);
    }

    /// The address at which to dial a member.
    pub(crate) fn of(&self, peer: &Peer) -> String {
        self.0.borrow().of(peer)
    }

    /// A receiver that is notified when an address changes.
    pub(crate) fn changes(&self) -> watch::Receiver<AddressTable> {
        self.0.subscribe()
    }

    /// Records that the member with this incarnation is at `address` now. Ignores a node that is not a member.
    pub(crate) fn note(&self, incarnation: u64, address: &str) {
        self.0.send_if_modified(|table| {
            let Some(known) = table.members.get_mut(&incarnation) else { return false };
            let before = known.announced.take().map(|(address, _)| address);
            let now = (address != known.recorded).then(|| address.to_owned());
            known.announced = now.clone().map(|address| (address, Instant::now()));
            before != now
        });
    }

    /// Takes over the addresses of the newest membership. Forgets announcements that are older than `age_max`: a member
    /// repeats its announcement until the membership has its address, so an old one is probably outdated.
    pub(crate) fn follow(&self, members: &Membership, age_max: Duration) {
        self.0.send_if_modified(|table| {
            let mut before = std::mem::take(&mut table.members);
            let mut has_changed = false;
            for (_, peer) in members.nodes() {
                let (recorded, known) = (peer.address.clone(), before.remove(&peer.incarnation));
                let (was, announced) = match known {
                    Some(known) => (known.recorded, known.announced),
                    None => (recorded.clone(), None),
                };
                let is_current = |(address, at): &(String, Instant)| {
                    *address != recorded && at.elapsed() < age_max
                };
                has_changed |=
                    was != recorded || announced.as_ref().is_some_and(|it| !is_current(it));
                let announced = announced.filter(is_current);
                table.members.insert(peer.incarnation, KnownAddress { recorded, announced });
            }
            has_changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGE_MAX: Duration = Duration::from_secs(5);

    fn peer(address: &str) -> Peer {
        Peer { address: address.to_owned(), incarnation: 7 }
    }

    fn members(address: &str) -> Membership {
        Membership::new(vec![[1].into()], std::collections::BTreeMap::from([(1, peer(address))]))
            .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_announced_address_counts_until_it_is_old_or_in_the_membership() {
        let addresses = Addresses::default();
        addresses.note(7, "b:1");
        assert_eq!(addresses.of(&peer("a:1")), "a:1", "the node is no member yet");
        addresses.follow(&members("a:1"), AGE_MAX);
        let changes = addresses.changes();
        addresses.note(7, "b:1");
        addresses.follow(&members("a:1"), AGE_MAX);
        assert_eq!(addresses.of(&peer("a:1")), "b:1");
        assert!(changes.has_changed().unwrap());

        tokio::time::advance(AGE_MAX).await;
        addresses.follow(&members("a:1"), AGE_MAX);
        assert_eq!(addresses.of(&peer("a:1")), "a:1");

        addresses.note(7, "b:1");
        addresses.follow(&members("b:1"), AGE_MAX);
        addresses.follow(&members("c:1"), AGE_MAX);
        assert_eq!(addresses.of(&peer("a:1")), "c:1", "openraft's copy of the address is outdated");
    }
}
