//! Asks every member of a group for its own status, directly and at the same time. This needs no leader.
//!
//! The endpoints are asked first. Each answer names the members, and those that are new are asked at once.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::typed::{canonical_address, without_scheme};
use futures::stream::{FuturesUnordered, StreamExt};
use quorate::{Client, ClientBuilder, NodeId, Reason, Status};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpStream;

/// After this time without an answer, `ask` looks whether anything listens at the address.
const PROBE_AFTER: Duration = Duration::from_millis(300);

/// The status of a member, and a client that uses only that member.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) status: Status,
    pub(crate) client: Client,
}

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
    /// What is wrong with the endpoints that lead to no member of the group.
    pub(crate) stray_endpoints: Vec<String>,
}

type Asked = (String, quorate::Result<Answer>);

/// Asks the member at `address`, and no other.
///
/// The library repeats a refused connection until the timeout, because a member may be starting. An operator wants to
/// see a member that is down without that wait.
pub(crate) async fn ask(builder: ClientBuilder, address: &str) -> quorate::Result<Answer> {
    let answer = async {
        let client = builder.endpoints([address]).only_endpoints().connect().await?;
        Ok(Answer { status: client.status().await?, client })
    };
    let refusal = async {
        tokio::time::sleep(PROBE_AFTER).await;
        let connected = TcpStream::connect(without_scheme(address)).await;
        if !connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            std::future::pending::<()>().await;
        }
        Reason::Unreachable { detail: format!("{address} refuses the connection") }
    };
    tokio::select! {
        answer = answer => answer,
        reason = refusal => Err(reason.into()),
    }
}

impl Survey {
    /// Fails if an endpoint is not an address, or if no endpoint answers.
    pub(crate) async fn take(connection: &Connection) -> Result<Self, Failure> {
        let (endpoints, builder) = (connection.endpoints()?, connection.builder()?);
        let ask_at = async |address: String| {
            let answer = ask(builder.clone(), &address).await;
            (address, answer)
        };
        let mut known: Vec<_> = endpoints.iter().map(|it| canonical_address(it)).collect();
        let mut asking: FuturesUnordered<_> =
            endpoints.iter().map(|it| ask_at(it.clone())).collect();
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
        asked.sort_by_key(|(address, _)| {
            known.iter().position(|it| *it == canonical_address(address))
        });
        Self::of(&asked, endpoints.len())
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
            _ if rows.iter().any(|row| is_same(&row.address, address)) => None,
            Ok(it) if it.status.group != group => Some(format!("{address} is of another group")),
            Ok(it) if rows.iter().any(|row| row.id == it.status.id) => None,
            Ok(it) => Some(format!("{address} is node {}, which is no member", it.status.id)),
            Err(error) => Some(Failure::from(error.clone()).to_string()),
        };
        let stray_endpoints = asked[..endpoints].iter().filter_map(stray).collect();
        Ok(Self { newest, rows, stray_endpoints })
    }

    pub(crate) fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.rows.iter().filter_map(|row| row.answer.as_ref().ok())
    }

    /// The leader of the highest term that an answering member knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.answers()
            .filter_map(|it| Some((it.status.term, it.status.leader?)))
            .max()
            .map(|it| it.1)
    }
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
