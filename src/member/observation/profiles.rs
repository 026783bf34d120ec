//! The [profiles](MemberProfile) (names and client addresses) of the members, as far as this member knows them. They
//! are kept in memory only: each member builds its profile from its options, and [sends](super::introductions) it out.

use crate::raft::Membership;
use crate::types::{MemberProfile, NodeId};
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::sync::Mutex;

#[derive(Debug)]
pub(crate) struct Profiles {
    /// This member's profile. Empty if the application has set neither a name nor client addresses.
    pub(crate) own: MemberProfile,
    others: Mutex<VecMap<NodeId, MemberProfile>>,
}

impl Profiles {
    pub(crate) fn new(own: MemberProfile) -> Self {
        Self { own, others: Mutex::default() }
    }

    /// Records a profile that member `from` has sent, and forgets the profiles of nodes that are not in `members`.
    ///
    /// The sender's own profile replaces the known one. Its copy of another member's profile may be outdated, so that
    /// copy is used only if no profile of that member is known.
    pub(crate) fn learn(&self, from: NodeId, profile: MemberProfile, members: &Membership) {
        let mut others = self.others.lock().ignore_poison();
        if profile.id == from || !others.contains_key(&profile.id) {
            others.insert(profile.id, profile);
        }
        others.retain(|id, _| *id != self.own.id && members.get_node(&id.get()).is_some());
    }

    /// The known profiles of `members`, in the order of their ids. A profile is included even if it is empty.
    pub(crate) fn of(&self, members: &Membership) -> Vec<MemberProfile> {
        let others = self.others.lock().ignore_poison();
        let profile =
            |id: NodeId| if id == self.own.id { Some(&self.own) } else { others.get(&id) };
        members.nodes().filter_map(|(id, _)| profile((*id).into())).cloned().collect()
    }
}
