//! Asks single members for their status. An [`Asker`] keeps its connections for the next survey.

use crate::typed::{canonical_address, without_scheme};
use quorate::admin::Status;
use quorate::{Client, ClientBuilder, Error, Reason, Result};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// After this time without an answer, `ask` looks whether anything listens at the address.
const PROBE_AFTER: Duration = Duration::from_millis(300);

/// The status of a member, and a client that uses only that member.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) status: Status,
    pub(crate) client: Client,
}

pub(crate) struct Asker {
    /// A member that takes longer does not answer.
    pub(crate) patience: Duration,
    /// By the canonical address.
    contacts: Mutex<BTreeMap<String, Contact>>,
}

enum Contact {
    Connected(Client),
    /// The last error, and the next attempt if it has begun.
    Failed(Error, JoinSet<Result<Answer>>),
}

/// Asks the member at `address`, and no other.
pub(crate) async fn ask(builder: ClientBuilder, address: &str) -> Result<Answer> {
    let answer =
        async { status_of(builder.endpoints([address]).only_endpoints().connect().await?).await };
    unless_refused(address, answer).await
}

async fn status_of(client: Client) -> Result<Answer> {
    Ok(Answer { status: client.status().await?, client })
}

/// The library repeats a refused connection until the timeout, because a member may be starting. An
/// operator wants to see a member that is down without that wait.
async fn unless_refused(
    address: &str,
    answer: impl Future<Output = Result<Answer>>,
) -> Result<Answer> {
    let refusal = async {
        sleep(PROBE_AFTER).await;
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

impl Asker {
    pub(crate) fn new(patience: Duration) -> Self {
        Self { patience, contacts: Mutex::default() }
    }

    /// A member that hangs delays only the first call that finds it so.
    pub(super) async fn ask(&self, builder: ClientBuilder, address: &str) -> Result<Answer> {
        let key = canonical_address(address);
        let contact = self.contacts().remove(&key);
        let answer = match contact {
            None => ask(builder, address).await,
            Some(Contact::Connected(client)) => match self.ask_again(client, address).await {
                // A client stays with its group, and another one may have the address now.
                Err(error) if !error.is_retryable() => ask(builder, address).await,
                answer => answer,
            },
            Some(Contact::Failed(error, mut attempt)) => {
                if attempt.is_empty() {
                    let address = address.to_owned();
                    attempt.spawn(async move { ask(builder, &address).await });
                }
                match timeout(PROBE_AFTER, attempt.join_next()).await {
                    // The attempt may have ended long ago, so its status is not the present one.
                    Ok(Some(Ok(Ok(answer)))) => self.ask_again(answer.client, address).await,
                    Ok(Some(Ok(Err(later)))) => Err(later),
                    _ => {
                        self.contacts().insert(key, Contact::Failed(error.clone(), attempt));
                        return Err(error);
                    }
                }
            }
        };
        let contact = match &answer {
            Ok(answer) => Contact::Connected(answer.client.clone()),
            Err(error) => Contact::Failed(error.clone(), JoinSet::new()),
        };
        self.contacts().insert(key, contact);
        answer
    }

    async fn ask_again(&self, client: Client, address: &str) -> Result<Answer> {
        let asked = timeout(self.patience, unless_refused(address, status_of(client))).await;
        let detail = || format!("{address} is silent for {:?}", self.patience);
        asked.unwrap_or_else(|_| Err(Reason::Unreachable { detail: detail() }.into()))
    }

    /// Closes the connections to all but the canonical addresses in `kept`.
    pub(super) fn forget_all_but(&self, kept: &[String]) {
        self.contacts().retain(|address, _| kept.contains(address));
    }

    fn contacts(&self) -> MutexGuard<'_, BTreeMap<String, Contact>> {
        self.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
