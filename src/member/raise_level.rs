//! The leader's task that raises the format [level](crate::api::level) of the group. The level says
//! which formats of log entries, rows and messages the members may use.
//!
//! The leader raises a state to the lowest served level at once. A restore or a recovery can bring
//! a lower one back at any time, so each leader checks it.
//!
//! A higher level needs the support of all members. That includes the learners: a member that
//! cannot read a new entry could neither follow the log nor be promoted. The level is not raised
//! while a member does not answer, because it may come back with an older version.

use super::local_member::LocalMember;
use crate::api::Command;
use crate::api::level::Level;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use futures::future::{BoxFuture, select};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How often the leader compares the levels of the members.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) fn raise_level(local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut leadership = local.leader.changes();
        loop {
            let leads = leadership.borrow_and_update().is_me;
            if leads && local.level.current() < local.level.highest() {
                try_to_raise(&local).await;
            }
            // Writes wait for the lowest served level, or for that of deadlines, so a failed attempt is repeated soon.
            let is_urgent = leads && (!local.level.is_served() || may_rise_soon(&local));
            let pause = if is_urgent { local.timing.heartbeat / 4 } else { CHECK_EVERY };
            select(pin!(leadership.changed()), pin!(local.cadence.next(pause))).await;
        }
    })
}

async fn try_to_raise(local: &LocalMember) {
    // An entry of an earlier leader may have raised the level already. Also, a restarted leader
    // resumes its term without an election. If no quorum accepts its version, its log has to stay
    // readable for the old version.
    if local.catch_up().await.is_err() {
        return;
    }
    // Do not await between here and the proposal, or the levels that the members have reported
    // could be outdated.
    let Some(level) = next_level(local) else { return };
    failpoint(Failpoint::LevelRaised);
    tracing::debug!(node = local.identity.node, %level, "the group raises its format level");
    local.propose(Command::RaiseLevel { level }).await;
}

/// Whether this leader is about to raise the level to its highest, as that of a new group is: no
/// member is known to object, and all have answered or have hardly had the time to.
pub(crate) fn may_rise_soon(local: &LocalMember) -> bool {
    local.level.current() < local.level.highest()
        && !local.level.is_kept_down()
        && (local.leader.changed_at().elapsed() < local.timing.election_max()
            || next_level(local) == Some(local.level.highest()))
}

fn next_level(local: &LocalMember) -> Option<Level> {
    let fresh = local.timing.election_min();
    if mutant(Mutant::LevelRaisedTooEarly) {
        return local.level.next(std::iter::empty(), fresh);
    }
    let members = local.membership();
    let others = members.nodes().map(|(id, _)| *id).filter(|id| *id != local.identity.node);
    local.level.next(others, fresh)
}

/// On the leader: waits for at most a heartbeat until the state has the lowest served level, and
/// returns whether it has. A write may use any format of that level, so it must follow that entry.
pub(crate) fn wait_for_served_level(local: &LocalMember, deadline: Instant) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let until = deadline.min(Instant::now() + local.timing.heartbeat);
        matches!(timeout_at(until, local.reached(|_| local.level.is_served())).await, Ok(Ok(())))
    })
}
