//! Notices that the other one of two voters is silent, sooner than the member loses its leader.

use crate::anchor::rules::is_needed;
use crate::member::context::MemberContext;
use crate::replica::course::SILENT_HEARTBEATS;
use futures::future::BoxFuture;
use std::future::pending;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::sleep;

/// For how long the other voter has been silent. `None` unless `member` is one of two voters, and
/// has an anchor.
pub(super) fn silence(member: &MemberContext) -> Option<Duration> {
    member.anchor()?;
    let members = member.membership();
    let voters = members.get_joint_config().iter().map(|it| it.iter().copied().collect());
    let is_one_of_two =
        is_needed(member.identity.node, &Vec::from_iter(voters)) && members.voter_ids().count() > 1;
    let leader = &member.leader;
    is_one_of_two.then(|| match leader.current() {
        now if now.is_me => leader.unanswered_for(&member.raft),
        now if now.leader.is_some() => leader.silent_for(),
        _ => leader.silent_for().min(leader.changed_at().elapsed()),
    })
}

/// Completes when the [`silence`] reaches its limit. Never completes if it has already.
pub(super) fn until_silent(member: Option<Weak<MemberContext>>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let left = || {
            let member = member.as_ref()?.upgrade()?;
            Some((member.timing.heartbeat * SILENT_HEARTBEATS).saturating_sub(silence(&member)?))
        };
        let mut next = left().filter(|it| !it.is_zero());
        while let Some(pause) = next {
            if pause.is_zero() {
                return;
            }
            sleep(pause).await;
            next = left();
        }
        pending().await
    })
}
