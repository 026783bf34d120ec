//! Gathers the [`Facts`] about a service, from which `verdict` judges it. `health`, `status`,
//! `work` and the page all show that one verdict.
//!
//! ```text
//! survey of the members ─▶ a read through a majority ─▶ the leader's lists, and the reports
//! ```

pub(crate) mod facts;
pub(crate) mod finding;
pub(crate) mod verdict;

use crate::anchor::locate::recorded_wait;
use crate::anchor::wait::PermitWait;
use crate::config::status::all_uses;
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::survey::{Answer, Asker, Survey};
use crate::work::facts::WorkFacts;
use crate::{progress, replicas};
use facts::Facts;
use futures::future::{join_all, select_ok};
use quorate::admin::{Alarm, Status};
use quorate::{Client, Reason};
use std::time::Duration;
use verdict::Verdict;

/// A member that has run for longer, and is not ready, counts as a problem.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// What a lease takes of the limit of an answer that lists it.
const LISTED_LEASE_BYTES: u64 = 48;

/// Which reports are read.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    All,
    /// Those on the work with this name, or on all work.
    Work(Option<&'a str>),
}

pub(crate) struct Checkup {
    /// It has the clients of the members. The failure says why none answers.
    pub(crate) survey: Result<Survey, Failure>,
    pub(crate) facts: Facts,
    pub(crate) verdict: Verdict,
}

impl Checkup {
    pub(crate) async fn once(connection: &Connection, scope: Scope<'_>) -> Result<Self, Failure> {
        let _spinner = progress::spinner("asking the members");
        Self::take(connection, &Asker::new(connection.timeout()), &[], scope).await
    }

    /// Also asks at the `known` addresses. Fails if the arguments or the credentials are wrong,
    /// which says nothing about the service.
    pub(crate) async fn take(
        connection: &Connection,
        asker: &Asker,
        known: &[String],
        scope: Scope<'_>,
    ) -> Result<Self, Failure> {
        let survey = Survey::take_settled(connection, asker, known).await;
        let mut facts = match &survey {
            Ok(survey) => gather(survey, asker.patience, scope).await,
            Err(failure) if failure.is(Exit::Unavailable) => Facts {
                no_answer: Some(failure.clone()),
                is_unserved: connection.unserved().is_some(),
                ..Facts::default()
            },
            Err(failure) => return Err(failure.clone()),
        };
        facts.wait = permit_wait(connection, &survey).await;
        Ok(Self { verdict: Verdict::of(&facts), survey, facts })
    }
}

async fn gather(survey: &Survey, patience: Duration, scope: Scope<'_>) -> Facts {
    let mut facts = Facts::of(survey);
    facts.failed_read = read_through_any(survey, patience).await.err();
    if facts.failed_read.is_some() {
        let asked = survey.answers().map(|answer| replicas::lacks_anchor(&answer.client));
        let lack_anchor = join_all(asked).await;
        facts.lacks_anchor = !lack_anchor.is_empty() && !lack_anchor.contains(&false);
    }
    let Some(Answer { client, status }) = survey.nearest_to_leader() else { return facts };
    if facts.leader.is_none() {
        return facts;
    }
    // The member that is asked may leave in a rollout.
    let other = survey.answers().find(|other| other.status.id != status.id);
    let clients = (client, other.map(|other| &other.client));
    let name = match scope {
        Scope::Work(name) => name,
        Scope::All => None,
    };
    let serves = facts.failed_read.is_none();
    let work = async {
        let read = async |client: &Client| WorkFacts::read(client, name).await;
        if serves { Some(with_second_try(clients, read).await) } else { None }
    };
    let uses = async {
        let is_read = serves && matches!(scope, Scope::All);
        if is_read { Some(with_second_try(clients, all_uses).await) } else { None }
    };
    let listed = client.members().timeout(ANSWER_TIMEOUT).into_future();
    let young = join_all(survey.answers().map(is_young_and_unready));
    let (work, uses, listed, young, is_fixed, autopilot, anchor, leases) = tokio::join!(
        work,
        uses,
        listed,
        young,
        replicas::has_fixed_members(client),
        replicas::autopilot(client),
        replicas::anchor(client),
        count_leases(client, status)
    );
    let listed = listed.unwrap_or_default();
    for member in &mut facts.members {
        member.listed = listed.iter().find(|one| one.id == member.id).cloned();
        let mut answers = survey.answers().zip(&young);
        member.is_young = answers.any(|(answer, young)| *young && answer.status.id == member.id);
    }
    Facts { work, uses, is_fixed, autopilot, anchor, leases, ..facts }
}

async fn count_leases(client: &Client, status: &Status) -> Option<u64> {
    status.alarms.iter().find(|alarm| matches!(alarm, Alarm::QuotaNearlyUsed { .. }))?;
    match client.lease_list().without_keys().timeout(ANSWER_TIMEOUT).await {
        Ok(leases) => Some(leases.len() as u64),
        Err(error) => match error.reason() {
            Reason::ResultTooLarge { limit } => Some(limit / LISTED_LEASE_BYTES),
            _ => None,
        },
    }
}

async fn with_second_try<T>(
    (first, second): (&Client, Option<&Client>),
    read: impl AsyncFn(&Client) -> quorate::Result<T>,
) -> quorate::Result<T> {
    match (read(first).await, second) {
        (Err(error), Some(second)) if !crate::failure::is_denial(&error) => read(second).await,
        (result, _) => result,
    }
}

/// A member reports its Raft leader for some heartbeats after the majority is lost, so only a read
/// proves a majority. An empty transaction needs no permission.
async fn read_through_any(survey: &Survey, patience: Duration) -> Result<(), String> {
    let led = survey.answers().filter(|answer| answer.status.leader.is_some());
    let read = |answer: &Answer| {
        let client = answer.client.clone();
        Box::pin(async move { client.txn().timeout(patience).await })
    };
    let reads = Vec::from_iter(led.map(read));
    if reads.is_empty() {
        return Err("no member that answers knows a leader".to_owned());
    }
    select_ok(reads).await.map(drop).map_err(|error| format!("a linearizable read fails: {error}"))
}

async fn is_young_and_unready(Answer { status, client }: &Answer) -> bool {
    if status.health.as_ref().is_none_or(|health| health.is_ready) {
        return false;
    }
    // A node that has applied nothing may be unable to check the user's right to its events.
    if status.applied_index.is_none() {
        return true;
    }
    // A member's first event is that it has found a leader.
    let events = client.recent_events().timeout(ANSWER_TIMEOUT).await;
    events.is_ok_and(|events| events.iter().all(|event| event.age < CATCH_UP_MAX))
}

/// The wait of the replicas for a permit, if the survey has found no leader.
async fn permit_wait(
    connection: &Connection,
    survey: &Result<Survey, Failure>,
) -> Option<PermitWait> {
    match survey {
        Ok(survey) if survey.leader().is_none() && !survey.has_only_joiner() => {
            recorded_wait(connection, Some(survey.newest.group)).await
        }
        // With a wrong or malformed secret, the command has learnt nothing about the majority.
        Err(failure) if !failure.to_string().to_lowercase().contains("secret") => {
            recorded_wait(connection, None).await
        }
        _ => None,
    }
}
