//! Asks every member of a group for its own status, directly and at the same time. This needs no Raft leader.
//!
//! The endpoints are asked first. Each answer names the members, and those that are new are asked at once.

mod asker;

pub(crate) use asker::{Answer, Asker, ask};

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::names;
use crate::typed::canonical_address;
use futures::future::select_ok;
use futures::stream::{FuturesUnordered, StreamExt};
use quorate::admin::{Member, Status};
use quorate::{Client, NodeId, Reason};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long the Raft leader has for its list of members. An election takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the members are asked, if they keep changing meanwhile.
const SURVEYS_MAX: usize = 4;
/// A new leader or member is known to all members after one default heartbeat.
const SETTLING_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) id: NodeId,
    pub(crate) address: String,
    pub(crate) answer: Result<Answer, Failure>,
}

#[derive(Debug)]
pub(crate) struct Survey {
    /// The status of the member that has applied most. The rows are the members that it knows.
    pub(crate) newest: Status,
    pub(crate) rows: Vec<Row>,
    pub(crate) stray_endpoints: Vec<Stray>,
    /// A client for each node of the group that has answered, also if it is in no row.
    clients: Vec<Client>,
}

type Asked = (String, quorate::Result<Answer>);

/// An endpoint that leads to no member of the group.
#[derive(Clone, Debug)]
pub(crate) struct Stray {
    pub(crate) text: String,
    pub(crate) is_of_other_group: bool,
}

impl Survey {
    /// Fails if an endpoint is not an address, or if no endpoint answers.
    pub(crate) async fn take(connection: &Connection) -> Result<Self, Failure> {
        Self::take_with(connection, &Asker::new(connection.timeout()), &[]).await
    }

    /// Like [`take`](Self::take), but asks again if the members or the leader have changed
    /// meanwhile. The answers are of different moments, so a member that has just left in order
    /// would look like one that has failed. `known` has the addresses of an earlier survey.
    pub(crate) async fn take_settled(
        connection: &Connection,
        asker: &Asker,
        known: &[String],
    ) -> Result<Self, Failure> {
        let mut survey = Self::take_with(connection, asker, known).await?;
        let deadline = Instant::now() + asker.patience;
        while survey.has_only_joiner() && Instant::now() < deadline {
            tokio::time::sleep(SETTLING_PAUSE).await;
            survey = Self::take_with(connection, asker, known).await?;
        }
        for _ in 1..SURVEYS_MAX {
            if survey.is_faultless() {
                break;
            }
            let Some(members) = survey.present_members().await else { break };
            if survey.agrees_with(&members) {
                break;
            }
            tokio::time::sleep(SETTLING_PAUSE).await;
            let addresses: Vec<_> = members.into_iter().map(|member| member.address).collect();
            survey = Self::take_with(connection, asker, &addresses).await?;
        }
        Ok(survey)
    }

    /// Whether the answers say nothing about the group, because they are of nodes that join it.
    pub(crate) fn has_only_joiner(&self) -> bool {
        self.answers().next().is_none() && is_joining(&self.newest)
    }

    fn is_faultless(&self) -> bool {
        let is_well = |Answer { status, .. }: &Answer| {
            status.alarms.is_empty() && status.health.as_ref().is_none_or(|health| health.is_ready)
        };
        self.leader().is_some()
            && self.stray_endpoints.is_empty()
            && self.rows.iter().all(|row| row.answer.as_ref().is_ok_and(is_well))
    }

    /// The leader's list, through any node of the group.
    async fn present_members(&self) -> Option<Vec<Member>> {
        let ask = |client: &Client| {
            let client = client.clone();
            Box::pin(async move { client.members().timeout(LEADER_TIMEOUT).await })
        };
        Some(select_ok(self.clients.iter().map(ask)).await.ok()?.0)
    }

    fn agrees_with(&self, members: &[Member]) -> bool {
        let listed: BTreeSet<_> = members.iter().map(|member| member.id).collect();
        let leader = members.iter().find(|member| member.is_leader).map(|member| member.id);
        listed == self.rows.iter().map(|row| row.id).collect()
            && self.answers().all(|answer| answer.status.leader == leader)
    }

    /// Also asks at the `further` addresses, at which no member needs to answer.
    async fn take_with(
        connection: &Connection,
        asker: &Asker,
        further: &[String],
    ) -> Result<Self, Failure> {
        let (endpoints, builder) = (connection.endpoints()?, connection.builder()?);
        let ask_at = async |address: String| {
            let answer = asker.ask(builder.clone(), &address).await;
            (address, answer)
        };
        let mut known = Vec::new();
        let mut asking = FuturesUnordered::new();
        for address in
            endpoints.iter().chain(connection.recorded().unwrap_or_default()).chain(further)
        {
            let canonical = canonical_address(address);
            if !address.is_empty() && !known.contains(&canonical) {
                known.push(canonical);
                asking.push(ask_at(address.clone()));
            }
        }
        let mut asked: Vec<Asked> = Vec::new();
        while let Some((address, answer)) = asking.next().await {
            match &answer {
                Ok(Answer { status, .. }) => {
                    for (id, address) in &status.members {
                        let canonical = canonical_address(address);
                        if *id != status.id && !known.contains(&canonical) {
                            known.push(canonical);
                            asking.push(ask_at(address.clone()));
                        }
                    }
                }
                Err(error) if is_bad_input(error) && endpoints.contains(&address) => {
                    return Err(error.clone().into());
                }
                Err(_) => {}
            }
            asked.push((address, answer));
        }
        asker.forget_all_but(&known);
        asked.sort_by_key(|(address, _)| {
            known.iter().position(|it| *it == canonical_address(address))
        });
        // An address from the anchor is no mistake of the operator if its member has left since.
        let given = if connection.recorded().is_some() { 0 } else { endpoints.len() };
        let survey = Self::of(&asked, given)?;
        // A member may have ended since its answer, so the first one that tells the name decides.
        let checks = survey.clients.iter().map(|client| {
            Box::pin(async move {
                match names::check_group(client).await {
                    Err(error) if !is_bad_input(&error) => Err(error),
                    verdict => Ok(verdict),
                }
            })
        });
        select_ok(checks).await?.0?;
        Ok(survey)
    }

    /// `asked` begins with the endpoints, in the order in which they were given. The first answer selects the group.
    fn of(asked: &[Asked], endpoints: usize) -> Result<Self, Failure> {
        let answers = || asked.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let group = answers().next().ok_or_else(|| no_answer(asked))?.status.group;
        let answers = || answers().filter(|answer| answer.status.group == group);
        let newest = answers().map(|answer| &answer.status).max_by_key(|it| it.applied_index);
        let newest = newest.expect("the first answer is of this group").clone();

        let row = |(id, address): &(NodeId, String)| {
            let answer = answers().find(|answer| answer.status.id == *id).cloned();
            let answer = answer.ok_or_else(|| why_missing(asked, address, group));
            Row { id: *id, address: address.clone(), answer }
        };
        let rows: Vec<_> = newest.members.iter().map(row).collect();

        let stray = |(address, answer): &Asked| match answer {
            Ok(it) if it.status.group != group => Some(format!("{address} is of another group")),
            _ if rows.iter().any(|row| is_same(&row.address, address)) => None,
            Ok(it) if rows.iter().any(|row| row.id == it.status.id) => None,
            Ok(it) if is_joining(&it.status) => Some(format!(
                "{address} is node {}, which is joining, and knows no present member yet",
                it.status.id
            )),
            Ok(it) => Some(format!("{address} is node {}, which is no member", it.status.id)),
            Err(error) => Some(Failure::from(error.clone()).to_string()),
        };
        let stray = |one: &Asked| {
            let is_of_other_group = one.1.as_ref().is_ok_and(|it| it.status.group != group);
            Some(Stray { text: stray(one)?, is_of_other_group })
        };
        let stray_endpoints = asked[..endpoints].iter().filter_map(stray).collect();
        let clients = answers().map(|answer| answer.client.clone()).collect();
        Ok(Self { newest, rows, stray_endpoints, clients })
    }

    pub(crate) fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.rows.iter().filter_map(|row| row.answer.as_ref().ok())
    }

    /// The leader, or else the most advanced member. Those that know a leader come first, because
    /// they forward a request if this host does not reach the leader.
    pub(crate) fn nearest_to_leader(&self) -> Option<&Answer> {
        let leader = self.leader();
        self.answers().max_by_key(|Answer { status, .. }| {
            (Some(status.id) == leader, status.leader.is_some(), status.applied_index)
        })
    }

    /// The leader of the highest term that an answering member knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.answers()
            .filter_map(|it| Some((it.status.term, it.status.leader?)))
            .max()
            .map(|it| it.1)
    }
}

/// Whether the node has been given its id, and lacks the log entry that makes it a member.
pub(crate) fn is_joining(Status { id, members, health, .. }: &Status) -> bool {
    // A new member gets the highest id. A removed one reports that it has failed.
    health.as_ref().is_some_and(|health| health.is_alive)
        && members.iter().all(|(member, _)| member < id)
}

/// Whether the arguments are wrong, whatever the group does.
pub(crate) fn is_bad_input(error: &quorate::Error) -> bool {
    matches!(error.reason(), Reason::BadAddress { .. } | Reason::BadOption { .. })
}

fn is_same(one: &str, other: &str) -> bool {
    canonical_address(one) == canonical_address(other)
}

fn why_missing(asked: &[Asked], address: &str, group: u128) -> Failure {
    let text = match asked.iter().find(|(it, _)| is_same(it, address)) {
        Some((_, Err(error))) => return error.clone().into(),
        Some((_, Ok(it))) if it.status.group == group => {
            format!("member {} has taken the address {address}", it.status.id)
        }
        _ => format!("a node of another group answers at {address}"),
    };
    Failure::new(Exit::Unavailable, text)
}

/// A permanent refusal tells more than the endpoints that are merely down.
fn no_answer(asked: &[Asked]) -> Failure {
    let errors = || asked.iter().filter_map(|(_, answer)| answer.as_ref().err());
    if let Some(refusal) = errors().find(|error| !error.is_retryable()) {
        return refusal.clone().into();
    }
    let causes: Vec<_> = errors().map(|error| Failure::from(error.clone()).to_string()).collect();
    Failure::new(Exit::Unavailable, causes.join("; ")).context("no endpoint answers")
}

/// Makes a linearizable read. It succeeds only with a majority, and the answering member has then applied every write
/// that was acknowledged before. The read is an empty transaction, which needs no permission.
pub(crate) async fn confirm_majority(client: &Client) -> quorate::Result<quorate::Revision> {
    Ok(client.txn().await?.revision)
}
