//! Finds the replicas that join or leave a working group in order. They are no fault of it.

use crate::replicas;
use crate::survey::{Answer, Row, Survey};
use futures::future::join_all;
use quorate::{NodeId, Problem};
use std::collections::BTreeSet;
use std::time::Duration;

/// A member that has run for longer, and is not ready, counts as a problem.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The members that are not ready or do not answer, only because they join or leave. It is empty
/// unless the leader is a replica, and the user has the permission `monitor`.
pub(super) async fn passing_members(survey: &Survey, leader: &Answer) -> BTreeSet<NodeId> {
    let is_ready = |answer: &Answer| answer.status.health.as_ref().is_none_or(|own| own.is_ready);
    let unready = || survey.rows.iter().filter(|row| !row.answer.as_ref().is_ok_and(is_ready));
    if unready().next().is_none() {
        return BTreeSet::new();
    }
    let Some(plan) = replicas::autopilot(&leader.client).await else { return BTreeSet::new() };
    let passing = async |Row { id, answer, .. }: &Row| {
        let is_voter = survey.newest.voters.contains(id);
        let is_passing = match answer {
            _ if !is_voter && plan.leaving.contains(id) => true,
            Ok(answer) => is_catching_up(answer, is_voter).await,
            Err(_) => false,
        };
        is_passing.then_some(*id)
    };
    join_all(unready().map(passing)).await.into_iter().flatten().collect()
}

async fn is_catching_up(answer: &Answer, is_voter: bool) -> bool {
    let is_normal = |problem: &Problem| match problem {
        Problem::Behind { .. } | Problem::NoPermit => true,
        Problem::NoLeader | Problem::ReceivingSnapshot => !is_voter,
        _ => false,
    };
    let mut problems = answer.status.health.iter().flat_map(|health| &health.problems);
    if !problems.all(is_normal) || !answer.status.alarms.is_empty() {
        return false;
    }
    // A node that has applied nothing may be unable to check the user's right to its events.
    if answer.status.applied_index.is_none() {
        return true;
    }
    // A member's first event is that it has found a leader.
    let events = answer.client.recent_events().timeout(ANSWER_TIMEOUT).await;
    events.is_ok_and(|events| events.iter().all(|event| event.age < CATCH_UP_MAX))
}
