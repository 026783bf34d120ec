//! The leader's task that raises the format [level](crate::api::level) of the group as soon as all members support a
//! higher level. The level says which formats of log entries, rows and messages the members may use.
//!
//! Learners must support the level too: a member that cannot read a new entry could neither follow the log nor be
//! promoted. The level is not raised while a member does not answer, because it may come back with an older version.

use super::local_member::LocalMember;
use crate::api::Command;
use crate::api::level::Level;
use crate::error::phrases::LEVEL_TOO_LOW;
use crate::error::{Error, Reason};
use crate::fault::{Bug, Point, bug, point};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How often the leader compares the levels of the members.
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) fn raise_level(local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (own, fresh) = (local.identity.node, local.timing.election_min());
        loop {
            local.cadence.next(CHECK_EVERY).await;
            let can_rise =
                local.leader.current().is_me && local.level.current() < local.level.highest();
            // Apply all committed entries first, because an entry of an earlier leader may have
            // raised the level already.
            if !can_rise || local.catch_up().await.is_err() {
                continue;
            }
            // Do not await between here and the proposal, or the levels that the members have
            // reported could be outdated.
            let members = local.membership();
            let others = members.nodes().map(|(id, _)| *id).filter(|id| *id != own);
            let next = match bug(Bug::LevelRaisedTooEarly) {
                true => local.level.next(std::iter::empty(), fresh),
                false => local.level.next(others, fresh),
            };
            let Some(level) = next else { continue };
            point(Point::LevelRaised);
            tracing::debug!(node = own, %level, "all members support a higher level of formats, which the group uses now");
            local.propose(Command::RaiseLevel { level }).await;
        }
    })
}

/// Fails if a value of `bytes` bytes exceeds the size limit at the group's level, because members that support only
/// that level could not apply it. In a new group, or on a member that has just joined, the level may be about to rise.
/// So this function waits up to three times `CHECK_EVERY` for a higher level before it fails.
pub(crate) fn wait_for_large_values(
    local: &LocalMember,
    bytes: usize,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let refusal = |level: Level| {
            let (actual, limit) = (bytes as u64, level.value_bytes_max() as u64);
            (actual > limit).then_some(Reason::ValueTooLarge { actual, limit })
        };
        wait_for_level(local, deadline, Instant::now, refusal).await
    })
}

/// Like [`wait_for_large_values`], for a write that compares the number of keys in a range. The wait counts from the
/// last change of the leader. So a group that stays at a lower level refuses at once, and the client can use other
/// comparisons without a delay for each write.
pub(crate) fn wait_for_counts(
    local: &LocalMember,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let refusal = |level| too_low("comparisons of counts", Level::COUNTS, level);
        wait_for_level(local, deadline, || local.leader.changed_at(), refusal).await
    })
}

/// Like [`wait_for_large_values`], for the commands about users and roles.
pub(crate) fn wait_for_auth(
    local: &LocalMember,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let refusal = |level| too_low("users and roles", Level::AUTH, level);
        wait_for_level(local, deadline, Instant::now, refusal).await
    })
}

/// Like [`wait_for_large_values`], for the commands that level 4 adds.
pub(crate) fn wait_for_level_4(
    local: &LocalMember,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let refusal =
            |level| too_low("initial policies and long nested transactions", Level::FOURTH, level);
        wait_for_level(local, deadline, Instant::now, refusal).await
    })
}

fn too_low(what: &str, needed: Level, level: Level) -> Option<Reason> {
    let version = if needed < Level::FOURTH { "0.1.2" } else { "0.1.3" };
    (level < needed).then(|| Reason::VersionsDiffer {
        detail: format!(
            "{what} need format level {needed}, {LEVEL_TOO_LOW} {level}: run quorate {version} or \
             later on all members, start those that are down, and let none hold the level"
        ),
    })
}

async fn wait_for_level(
    local: &LocalMember,
    deadline: Instant,
    waits_from: impl Fn() -> Instant,
    refusal: impl Fn(Level) -> Option<Reason>,
) -> Result<(), Error> {
    if refusal(local.level.current()).is_none() {
        return Ok(());
    }
    // Catch up with the leader first. Otherwise a member that is cut off would judge by an outdated level.
    timeout_at(deadline, local.catch_up()).await.map_err(|_| Reason::NoLeader)??;
    let until = deadline.min(waits_from() + CHECK_EVERY * 3);
    let mut progress = local.state.progress_changes();
    while let Some(reason) = refusal(local.level.current()) {
        if !matches!(timeout_at(until, progress.changed()).await, Ok(Ok(()))) {
            return Err(reason.into());
        }
    }
    Ok(())
}
