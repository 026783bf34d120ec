//! When a replica with an anchor stops a member that cannot write.
//!
//! A leader needs no disk to send heartbeats and to renew its permit, so it would keep its group
//! for ever. Of two voters, it cannot even hand over, because it has to write its vote. After it
//! has stopped, the others go on as after its crash.

use super::Course;
use super::steps::Observed;
use crate::anchor::objects::PERIODS;
use crate::anchor::rules::AnchorRules;
use crate::fault::{Bug, bug};

impl Course {
    pub(super) fn why_give_up_copy(
        &self,
        seen: &Observed<'_>,
        rules: &AnchorRules,
    ) -> Option<&'static str> {
        let (member, group) = seen.own.member.as_ref().zip(seen.own.group)?;
        let with_disk = seen.others().filter(|it| it.is_in(group.id) && !it.faults().lacks_disk);
        let go_on_at_once = |voters: &Vec<u64>| {
            let mut able = with_disk
                .clone()
                .filter(|it| it.member_id().is_some_and(|id| voters.contains(&id)));
            able.clone().count() * 2 > voters.len()
                || (voters.len() == 2
                    && able.any(|it| it.anchor().is_some() && !it.faults().lacks_store))
        };
        // If the others would have to wait for a permit, the disk gets more time to recover.
        let limit = match member.voters.iter().all(go_on_at_once) {
            true => self.options.settled(),
            false => rules.period() * PERIODS,
        };
        if seen.stalled_for >= limit && !bug(Bug::StalledMemberStays) {
            return Some("a write to the disk does not return");
        }
        // A leader with a full disk still serves reads and deletions.
        (seen.full_for >= limit && with_disk.count() > 0)
            .then_some("disk full: the leader has used its reserve")
    }
}
