//! The leader's task that raises the format [level](crate::api::level) of the group as soon as all members support a
//! higher level. The level says which formats of log entries, rows and messages the members may use.
//!
//! Learners count as well: a member that cannot read a new entry could neither follow the log nor be promoted. A member
//! that does not answer keeps the level from rising, because it may come back with an older version.

use super::leader_tasks::{has_caught_up, propose};
use crate::api::Command;
use crate::fault::{Bug, Point, bug, point};
use crate::raft::consensus::context::MemberContext;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader compares the levels of the members.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn raise_level(context: Arc<MemberContext>) {
    let (own, fresh) = (context.identity.node, context.timing.election_min());
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let can_rise =
            context.leader.current().is_me && context.level.current() < context.level.highest();
        // Apply all committed entries first, because an entry of an earlier leader may have raised the level already.
        if !can_rise || !has_caught_up(&context).await {
            continue;
        }
        // From here to the proposal nothing is awaited, so that the answers of the members are still fresh.
        let members = context.membership();
        let others = members.nodes().map(|(id, _)| *id).filter(|id| *id != own);
        let next = match bug(Bug::LevelRaisedTooEarly) {
            true => context.level.next(std::iter::empty(), fresh),
            false => context.level.next(others, fresh),
        };
        let Some(level) = next else { continue };
        point(Point::LevelRaised);
        tracing::debug!(node = own, %level, "all members support a higher level of formats, which the group uses now");
        propose(&context, Command::RaiseLevel { level }).await;
    }
}
