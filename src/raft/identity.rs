//! The identity of this member, and the record of the members that founded the group.
//!
//! Both are written to the log once and never change. The *incarnation* is a random number that is generated when the
//! data directory is created. A wiped directory gets a new incarnation, so its node cannot be mistaken for the old
//! member, whose votes and acknowledgements it has forgotten.
//!
//! A founder's id follows from the position of its address in the sorted list of founders, and is at most 1023. The id
//! of a member that [joined](Joined) later is 1024 plus the log index of the last membership entry before it joined
//! ([`id_after`]). Adding the member commits a new membership entry with a higher index, so no id is ever used twice,
//! and no counter has to be kept in the state or in snapshots.
//!
//! So an id shows when its member joined, and [`is_removed`] can tell why a membership lacks the id: if the membership
//! is newer than the join, the member was removed; otherwise the member had not joined yet.

use crate::api::address;
use crate::api::locate::GroupOrigin;
use crate::codec;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Mutant, mutant};
use crate::mvcc::hash_at_first_revision;
use crate::raft::log::{LogStore, Meta};
use crate::raft::{Membership, Peer};
use crate::types::NodeId;
use crate::util::backoff::random;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::time::SystemTime;

/// The highest id of a founder. Members that join later get higher ids.
pub(crate) const FOUNDERS_MAX: usize = 1023;

/// The id for a joining member, given the log index `membership` of the newest membership entry before it joins.
pub(crate) fn id_after(membership: u64) -> u64 {
    FOUNDERS_MAX as u64 + 1 + membership
}

/// Whether `node` was a member and has been removed, according to the committed membership `members` at log index `at`.
/// Returns `false` if `members` is older than the membership entry that adds `node`.
pub(crate) fn is_removed(node: u64, members: &Membership, at: u64) -> bool {
    members.get_node(&node).is_none() && node < id_after(at)
}

/// Whether the group `new` comes from a recovery of `old`, or from several recoveries in a row. Each adds 1 to the
/// lower half of the id. Two unrelated groups pass this test with a probability of 2⁻⁵⁶.
pub(crate) fn is_replaced_by(old: u128, new: u128) -> bool {
    const RECOVERIES_MAX: u64 = 256;
    (1..=RECOVERIES_MAX).contains(&(new as u64).wrapping_sub(old as u64))
}

/// The identity of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) group: u128,
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
}

/// The record of the members that founded the group. All members hold the same record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapRecord {
    pub(crate) group: u128,
    pub(crate) name: String,
    pub(crate) founders: Vec<Founder>,
    /// Identifies the state that the group began with: a restored backup, or an empty state at a later revision than 1.
    /// `None` if the group began with an empty state at revision 1.
    pub(crate) base: Option<Base>,
}

/// Identifies the state that was restored from a backup, before any write of the new group. Replaying the log cannot
/// reproduce this state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) revision: u64,
    pub(crate) hash: u128,
}

impl Base {
    /// The empty state whose revisions begin at `revision`.
    pub(crate) fn empty_at(revision: u64) -> Self {
        // A clock that stands at 1970 must not give the revision at which a state counts as having no base.
        let revision = revision.max(2);
        Self { revision, hash: hash_at_first_revision(revision) }
    }

    /// Whether this is an empty state, which each founder can make by itself.
    pub(crate) fn is_empty(self) -> bool {
        self == Self::empty_at(self.revision)
    }
}

impl std::fmt::Display for Base {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.is_empty() {
            return write!(f, "an empty state at revision {}", self.revision);
        }
        write!(f, "a state restored at revision {} (hash {:032x})", self.revision, self.hash)
    }
}

/// The record of a member that joined after the group was founded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joined {
    pub(crate) node: u64,
    /// The address under which the group knows this member.
    pub(crate) address: String,
    pub(crate) founding: BootstrapRecord,
}

/// One founding member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founder {
    pub(crate) address: String,
    pub(crate) incarnation: u64,
}

impl BootstrapRecord {
    /// Creates the record of a new group, with the founders sorted by address. Their ids follow from this order.
    ///
    /// Never sort an existing record again. It may come from an older version of quorate, which sorts addresses
    /// differently, so sorting could change the ids.
    pub(crate) fn new(name: &str, mut founders: Vec<Founder>, base: Option<Base>) -> Self {
        address::sort(&mut founders, |founder| &founder.address);
        Self { group: random_u128(), name: name.to_owned(), founders, base }
    }

    /// Gives a new group an id by which the members of `old` see that they are [replaced](is_replaced_by). Members
    /// that join later show that id too.
    pub(crate) fn replacing(self, old: u128) -> Self {
        Self { group: self.group >> 64 << 64 | u128::from((old as u64).wrapping_add(1)), ..self }
    }

    /// The founders with their ids, as in the group's first membership.
    pub(crate) fn members(&self) -> impl Iterator<Item = (u64, Peer)> {
        (1..).zip(&self.founders).map(|(id, founder)| {
            (id, Peer { address: founder.address.clone(), incarnation: founder.incarnation })
        })
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.founders.iter().map(|founder| founder.address.as_str())
    }

    /// The id of the founder at `address`. Different spellings of the same address count as equal.
    pub(crate) fn id_of(&self, address: &str) -> Option<u64> {
        let addresses: Vec<&str> = self.addresses().collect();
        address::position_in(&addresses, address).map(|place| place as u64 + 1)
    }

    /// Decodes a record that another node has sent.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok()
    }

    /// The id of the group, and the revision at which it began.
    pub(crate) fn origin(&self) -> GroupOrigin {
        GroupOrigin { id: self.group, revision: self.base.map_or(0, |base| base.revision) }
    }

    /// The id of the founder whose data directory has this incarnation.
    pub(crate) fn id_by_incarnation(&self, incarnation: u64) -> Option<u64> {
        self.members().find(|(_, peer)| peer.incarnation == incarnation).map(|(id, _)| id)
    }

    /// Logs that this group was founded. If a group was expected to exist, the record shows that its data is gone.
    pub(crate) fn log_founded(&self) {
        let (group, name) = (format!("{:032x}", self.group), &self.name);
        let revision = self.base.map_or(1, |base| base.revision);
        match self.base {
            None if self.addresses().any(|address| !address.is_empty()) => tracing::warn!(
                group,
                name,
                "a new, empty group is founded. Its revisions and fencing tokens begin at 1: if it replaces a lost \
                 group, they go back"
            ),
            _ => tracing::info!(group, name, revision, "a new group is founded"),
        }
    }

    /// The identity of the founder at `address`. Fails if its data directory is not the one that founded the group.
    pub(crate) fn identity(&self, address: &str, incarnation: u64) -> Result<Identity, Error> {
        let mut members = self.members();
        let owner = members.find(|(_, peer)| peer.incarnation == incarnation);
        let Some(node) = self.id_of(address) else {
            let known = self.addresses().collect::<Vec<_>>().join(", ");
            let detail = format!("{address} is not among the founders of the group: {known}");
            return Err(Reason::FoundersDiffer { detail }.into());
        };
        if mutant(Mutant::WipedFounderVotes) {
            // A founder with an empty directory passes for its earlier incarnation.
            if owner.is_none() {
                let peer = self.members().find(|(member, _)| *member == node);
                let incarnation = peer.map_or(incarnation, |(_, peer)| peer.incarnation);
                return Ok(Identity { group: self.group, node, incarnation });
            }
        }
        match owner {
            Some((owner, _)) if owner == node => {
                Ok(Identity { group: self.group, node, incarnation })
            }
            // The directory belongs to another founder, so the node was started at the wrong address. No data is lost.
            Some((owner, _)) => {
                let (actual, expected) = (NodeId::from(owner), NodeId::from(node));
                Err(Reason::NodeMismatch { actual, expected }.into())
            }
            None => Err(Reason::IncarnationRefused { node: NodeId::from(node) }.into()),
        }
    }

    /// Fails if the name or the list of founders differs from the record.
    pub(crate) fn check(&self, name: &str, addresses: &[String]) -> Result<(), Error> {
        if !address::is_same_list(&self.addresses().collect::<Vec<_>>(), addresses) {
            let known = self.addresses().collect::<Vec<_>>().join(", ");
            let given = addresses.join(", ");
            // A group that was started with `solo()` has only an empty address.
            let detail = if known.is_empty() {
                format!(
                    "the group was started with solo(), not with {given}: add members with join()"
                )
            } else if given.is_empty() {
                format!("the group was founded by {known}: start it with form(), and not alone")
            } else {
                format!(
                    "the group was founded by {known}, not by {given}: for a new member, set \
                     QUORATE_JOIN in place of QUORATE_FORM, or call join()"
                )
            };
            return Err(Reason::FoundersDiffer { detail }.into());
        }
        self.check_name(name)
    }

    /// Fails if the group has another name.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), Error> {
        if self.name != name {
            let detail = format!("the group is named {:?}, not {name:?}", self.name);
            return Err(Reason::FoundersDiffer { detail }.into());
        }
        Ok(())
    }
}

/// The identity records in the data directory.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    pub(crate) incarnation: u64,
    /// The group's founding record. `None` until this member has founded or joined a group.
    pub(crate) founding: Option<BootstrapRecord>,
    /// This member's id and address if it joined after the group was founded. `None` on a founder.
    pub(crate) joined: Option<(u64, String)>,
}

impl Records {
    /// Reads the records. If the directory is new, first draws a random incarnation and stores it.
    pub(crate) fn open(log: &LogStore) -> BoxFuture<'_, Result<Self, Fault>> {
        Box::pin(async move {
            let incarnation = match read::<u64>(log, Meta::Identity)? {
                Some(incarnation) => incarnation,
                None => {
                    let drawn = random_incarnation();
                    log.write_meta(Meta::Identity, codec::encode(&drawn).into()).await?;
                    drawn
                }
            };
            Self::read_with(log, incarnation)
        })
    }

    /// Gives the directory another incarnation. Call this only while the directory belongs to no
    /// group.
    pub(crate) fn set_incarnation<'a>(
        &'a mut self,
        log: &'a LogStore,
        incarnation: u64,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            assert!(self.founding.is_none(), "a member keeps its incarnation");
            log.write_meta(Meta::Identity, codec::encode(&incarnation).into()).await?;
            self.incarnation = incarnation;
            Ok(())
        })
    }

    /// The state with which this member has to begin, if it is a founder.
    pub(crate) fn first_state(&self) -> Option<Base> {
        self.founding.as_ref().filter(|_| self.joined.is_none())?.base
    }

    /// The revision at which this member's empty state has to begin, if it is a founder of such a group.
    pub(crate) fn first_revision(&self) -> Option<u64> {
        let base = self.first_state()?;
        base.is_empty().then_some(base.revision)
    }

    /// `None` until this member has founded or joined a group.
    pub(crate) fn member_id(&self) -> Option<u64> {
        let joined = self.joined.as_ref().map(|(node, _)| *node);
        joined.or_else(|| self.founding.as_ref()?.id_by_incarnation(self.incarnation))
    }

    /// Reads the records, if the log has any. Writes nothing.
    pub(crate) fn find(log: &LogStore) -> Result<Option<Self>, Fault> {
        read(log, Meta::Identity)?.map(|incarnation| Self::read_with(log, incarnation)).transpose()
    }

    fn read_with(log: &LogStore, incarnation: u64) -> Result<Self, Fault> {
        let mut records = Self { incarnation, founding: read(log, Meta::Founding)?, joined: None };
        if let Some(joined) = read(log, Meta::Joined)? {
            records.remember(joined);
        }
        Ok(records)
    }

    fn remember(&mut self, Joined { node, address, founding }: Joined) {
        self.founding = Some(founding);
        self.joined = Some((node, address));
    }

    /// Stores the id and the founding record that this member got when it joined. Call this before Raft starts.
    pub(crate) fn join<'a>(
        &'a mut self,
        log: &'a LogStore,
        joined: Joined,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            assert!(self.founding.is_none(), "a directory belongs to one group");
            log.write_meta(Meta::Joined, codec::encode(&joined).into()).await?;
            self.remember(joined);
            Ok(())
        })
    }

    /// Fails if the state, identified by `base`, is not the initial state that this member must have. Call this only if
    /// no log entry has been applied to the state yet, because applied entries change its hash.
    pub(crate) fn check_base(&self, base: Option<Base>) -> Result<(), Fault> {
        // Expect no restored state on a member that joined later: it begins empty, and gets the group's state in a
        // snapshot.
        let expected = |founding: &BootstrapRecord| founding.base.filter(|_| self.joined.is_none());
        let Some(founding) = self.founding.as_ref().filter(|it| expected(it) != base) else {
            return Ok(());
        };
        let show =
            |base: Option<Base>| base.map_or_else(|| "nothing".to_owned(), |it| it.to_string());
        let (was, is) = (show(expected(founding)), show(base));
        Err(Fault::corrupt(format!(
            "this member began with {was}, but the data directory has {is}"
        )))
    }

    /// Stores the founding record on disk. Call this before sending the record to any other founder.
    pub(crate) fn found<'a>(
        &'a mut self,
        log: &'a LogStore,
        founding: BootstrapRecord,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            assert!(self.founding.is_none(), "a directory founds one group");
            log.write_meta(Meta::Founding, codec::encode(&founding).into()).await?;
            self.founding = Some(founding);
            Ok(())
        })
    }
}

fn read<T: serde::de::DeserializeOwned>(log: &LogStore, name: Meta) -> Result<Option<T>, Fault> {
    let Some(bytes) = log.read_meta(name) else { return Ok(None) };
    let unreadable = |_| Fault::format(format!("this version cannot read the record {name:?}"));
    codec::decode(&bytes).map(Some).map_err(unreadable)
}

/// Draws an incarnation. It is never 0, which means "unknown incarnation" in the handshake of a connection.
pub(crate) fn random_incarnation() -> u64 {
    random().max(1)
}

/// The wall clock in microseconds since 1970, or 0 if it is set to an earlier time.
#[expect(
    clippy::disallowed_methods,
    reason = "only the clock relates a new group to one whose data is lost"
)]
pub(crate) fn wall_clock() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

pub(crate) fn random_u128() -> u128 {
    u128::from(random()) << 64 | u128::from(random())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log::tests::empty_log;

    fn founder(address: &str, incarnation: u64) -> Founder {
        Founder { address: address.into(), incarnation }
    }

    #[test]
    fn founders_get_ids_in_the_order_of_their_addresses() {
        let founding = BootstrapRecord::new("", vec![founder("b:1", 20), founder("a:1", 10)], None);
        assert_eq!(founding.identity("a:1", 10).unwrap().node, 1);
        assert_eq!(founding.identity("b:1", 20).unwrap().node, 2);
    }

    #[test]
    fn a_recovered_group_replaces_its_predecessors_and_no_other_group() {
        let new = || BootstrapRecord::new("", vec![founder("a:1", 10)], None);
        for first in [new().group, u128::MAX] {
            let [second, sibling] = [(); 2].map(|()| new().replacing(first).group);
            let third = new().replacing(second).group;
            assert!(is_replaced_by(first, second) && is_replaced_by(first, third));
            for other in [first, second, sibling, new().group] {
                assert!(!is_replaced_by(second, other));
            }
        }
    }

    #[test]
    fn a_founder_with_a_wiped_directory_is_refused() {
        let founding = BootstrapRecord::new("", vec![founder("a:1", 10)], None);
        let error = founding.identity("a:1", 11).unwrap_err();
        assert_eq!(*error.reason(), Reason::IncarnationRefused { node: NodeId::from(1) });
    }

    #[test]
    fn a_founder_started_on_another_founders_directory_fails_with_node_mismatch() {
        let founding = BootstrapRecord::new("", vec![founder("a:1", 10), founder("b:1", 20)], None);
        let error = founding.identity("a:1", 20).unwrap_err();
        let (actual, expected) = (NodeId::from(2), NodeId::from(1));
        assert_eq!(*error.reason(), Reason::NodeMismatch { actual, expected });
    }

    #[test]
    fn a_founder_list_or_group_name_that_differs_from_the_founding_record_is_refused() {
        let founding =
            BootstrapRecord::new("x", vec![founder("a:1", 10), founder("b:1", 20)], None);
        let list =
            |addresses: &[&str]| addresses.iter().map(|a| (*a).to_owned()).collect::<Vec<_>>();
        founding.check("x", &list(&["a:1", "b:1"])).unwrap();
        assert!(founding.check("x", &list(&["a:1"])).is_err());
        assert!(founding.check("x", &list(&["a:1", "c:1"])).is_err());
        assert!(founding.check("y", &list(&["a:1", "b:1"])).is_err());
        assert!(founding.identity("c:1", 10).is_err());
    }

    #[tokio::test]
    async fn the_founding_record_survives_reopening() {
        let (_dir, log) = empty_log(16 << 20);
        let mut records = Records::open(&log).await.unwrap();
        let founding = BootstrapRecord::new("x", vec![founder("a:1", records.incarnation)], None);
        records.found(&log, founding.clone()).await.unwrap();
        let again = Records::open(&log).await.unwrap();
        assert_eq!(again.incarnation, records.incarnation);
        assert_eq!(again.founding, Some(founding));
    }

    #[tokio::test]
    async fn the_record_of_a_joined_member_survives_reopening() {
        let (_dir, log) = empty_log(16 << 20);
        let mut records = Records::open(&log).await.unwrap();
        let base = Some(Base { revision: 7, hash: 1 });
        let founding = BootstrapRecord::new("x", vec![founder("a:1", 10)], base);
        let joined = Joined { node: 1030, address: "d:1".into(), founding: founding.clone() };
        records.join(&log, joined).await.unwrap();
        let again = Records::open(&log).await.unwrap();
        assert_eq!(again.incarnation, records.incarnation);
        assert_eq!(
            (again.founding.as_ref(), again.joined.as_ref()),
            (Some(&founding), Some(&(1030, "d:1".into())))
        );
        again.check_base(None).unwrap();
        assert!(again.check_base(base).is_err(), "a joined member begins with an empty state");
    }

    #[test]
    fn a_node_missing_from_a_membership_counts_as_removed_only_if_it_joined_earlier() {
        let peer = || Peer { address: "a:1".into(), incarnation: 1 };
        let members = |ids: &[u64]| {
            let nodes: std::collections::BTreeMap<u64, Peer> =
                ids.iter().map(|id| (*id, peer())).collect();
            Membership::new(vec![[ids[0]].into()], nodes).unwrap()
        };
        // The entry at index 40 has the members 1 and 2. The next one, at 50, adds a member.
        let new = id_after(40);
        assert!(!is_removed(new, &members(&[1, 2]), 40), "not known yet");
        assert!(!is_removed(new, &members(&[1, 2, new]), 50));
        assert!(is_removed(new, &members(&[1, 2]), 60));
        assert!(is_removed(2, &members(&[1, new]), 60));
        assert!(!is_removed(id_after(60), &members(&[1]), 60));
    }

    #[tokio::test]
    async fn a_founder_is_refused_if_its_initial_state_differs_from_the_groups_backup() {
        let (_dir, log) = empty_log(16 << 20);
        let mut records = Records::open(&log).await.unwrap();
        let base = Some(Base { revision: 7, hash: 1 });
        records.check_base(base).unwrap();
        let founders = vec![founder("a:1", records.incarnation)];
        records.found(&log, BootstrapRecord::new("x", founders, base)).await.unwrap();
        let records = Records::open(&log).await.unwrap();
        records.check_base(base).unwrap();
        assert!(records.check_base(None).is_err(), "the state was lost");
        assert!(records.check_base(Some(Base { revision: 7, hash: 2 })).is_err());
    }
}
