//! Answers "does this process lead, and which one does?" from memory.
//!
//! The two answers have different sources. A watch of the queue says which candidate leads, and may be behind for any
//! length of time. So only the process's own leadership, with the deadline of its session, says whether it leads.

use super::leadership::{LeaderTerm, Leadership};
use super::observer::Leader;
use crate::client::{Client, Task};
use crate::error::{Error, Reason, Result};
use crate::recipes::support::range_watch::{end_of_copy, until_end};
use crate::types::{Compare, FencingToken};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, select_biased};
use std::future::pending;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// A local view of an election, which tells without a request whether this process leads, and which one does. Made by
/// [`Election::view`](super::Election::view).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let election = session.election("scheduler");
/// let view = election.view().await?; // give a clone to each handler
/// let handle = || match (view.is_leader(), view.leader()) {
///     (true, _) => "200 done".to_owned(),
///     (false, Some(leader)) => format!("307 ask {}", leader.name),
///     (false, None) => "503 no leader".to_owned(),
/// };
/// assert_eq!(handle(), "503 no leader");
/// let leadership = election.campaign("10.0.0.1:8080").await?;
/// assert_eq!(handle(), "200 done");
/// # Ok(()) }
/// ```
///
/// Two processes never get `true` from [`is_leader`](Self::is_leader) at the same time, under the conditions of
/// [Guarantees](crate::_docs::guarantees). A process can still be paused right after the call, so a handler that writes
/// needs [`token`](Self::token) or [`held`](Self::held).
///
/// Clones share one watch. The view does not keep the session alive, and goes on with the new sessions of
/// [`run_as_leader`](super::Election::run_as_leader).
#[derive(Debug)]
pub struct LeaderView {
    client: Client,
    own: Arc<OwnTerm>,
    observed: watch::Receiver<ObservedHead>,
    /// The results of `leader` and `is_leader` when `changed` has last returned.
    reported: (Option<Leader>, bool),
    _task: Arc<Task>,
}

#[derive(Debug)]
struct ObservedHead {
    /// The head of the queue, as the watch has last seen it.
    leader: Option<Leader>,
    end: Option<Error>,
}

impl Clone for LeaderView {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            own: self.own.clone(),
            observed: self.observed.clone(),
            reported: self.answers(),
            _task: self._task.clone(),
        }
    }
}

/// The latest leadership of an `Election` and its clones. It may have ended.
#[derive(Debug, Default)]
pub(super) struct OwnTerm(watch::Sender<Option<(Leader, Weak<LeaderTerm>)>>);

impl OwnTerm {
    pub(super) fn begin(&self, name: String, leadership: &Leadership) {
        let leader = Leader { name, token: leadership.token() };
        self.0.send_replace(Some((leader, leadership.weak_term())));
    }
}

impl LeaderView {
    pub(super) async fn open(
        client: &Client,
        mut leaders: BoxStream<'static, Result<Option<Leader>>>,
        own: Arc<OwnTerm>,
    ) -> Result<Self> {
        let leader = leaders.next().await.transpose()?.flatten();
        let (sender, observed) = watch::channel(ObservedHead { leader, end: None });
        let task = client.spawn(async move {
            let updates = async {
                loop {
                    match leaders.next().await {
                        Some(Ok(leader)) => sender.send_modify(|it| it.leader = leader),
                        Some(Err(error)) => return error,
                        None => return Reason::Closed.into(),
                    }
                }
            };
            let error = until_end(updates).await;
            sender.send_modify(|it| it.end = Some(error));
        });
        let view = Self {
            client: client.clone(),
            own,
            observed,
            reported: (None, false),
            _task: Arc::new(task),
        };
        Ok(Self { reported: view.answers(), ..view })
    }

    /// Whether this process leads at this moment. That includes the time in which its work stops for a hand-over.
    ///
    /// Each call compares the session's deadline with the clock. So the answer is `false` as soon as the deadline has
    /// passed, even in the first instant after a pause of the process.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.current().is_some()
    }

    /// The [fencing token](Leadership::token) of this process, or `None` if it does not lead.
    #[must_use]
    pub fn token(&self) -> Option<FencingToken> {
        self.current().map(|term| term.entry.token())
    }

    /// The [condition](Leadership::held) that the current leadership of this process lasts, or `None` if it does not lead.
    #[must_use]
    pub fn held(&self) -> Option<Compare> {
        self.current().map(|term| term.entry.held())
    }

    /// The leader, or `None` if this process knows none. The answer is a moment behind the group, and more while the
    /// view [is stale](Self::is_stale). It is never a leadership of this process that has ended.
    #[must_use]
    pub fn leader(&self) -> Option<Leader> {
        if self.client.is_forked() {
            return None;
        }
        let observed = self.observed.borrow().leader.clone();
        let own = self.own.0.borrow();
        let Some((own, term)) = &*own else { return observed };
        // Tokens rise, so they show whether the watch is behind this process's own knowledge.
        match term.upgrade().is_some_and(|term| term.is_current()) {
            true => observed.filter(|it| it.token >= own.token).or_else(|| Some(own.clone())),
            false => observed.filter(|it| it.token > own.token),
        }
    }

    /// Whether [`leader`](Self::leader) may be out of date, because this process cannot reach the group, or the group
    /// has refused the watch for good. [`is_leader`](Self::is_leader) does not depend on the watch.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.client.is_forked()
            || self.client.has_stale_watches()
            || self.observed.has_changed().is_err()
    }

    /// Why [`leader`](Self::leader) gets no more updates; `None` while it is kept current.
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        match self.client.is_forked() {
            true => self.client.ended(),
            false => end_of_copy(&self.observed, &self.client, |it| &it.end),
        }
    }

    /// Waits until [`leader`](Self::leader) or [`is_leader`](Self::is_leader) has another result than
    /// at the last call on this clone, or when the clone was made. Returns the leader.
    ///
    /// # Errors
    ///
    /// The error of [`ended`](Self::ended).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no change.
    pub async fn changed(&mut self) -> Result<Option<Leader>> {
        loop {
            self.ended().map_or(Ok(()), Err)?;
            // The waits begin before the comparison, so that they notice each later change.
            let mut own = self.own.0.subscribe();
            let term_end = self.current().map(|term| term.until_over());
            let answers = self.answers();
            if answers != self.reported {
                self.reported = answers.clone();
                return Ok(answers.0);
            }
            let term_end = async {
                match term_end {
                    Some(end) => end.await,
                    None => pending().await,
                }
            };
            select_biased! {
                _ = self.observed.changed().fuse() => {}
                _ = own.changed().fuse() => {}
                () = term_end.fuse() => {}
            }
        }
    }

    fn answers(&self) -> (Option<Leader>, bool) {
        (self.leader(), self.is_leader())
    }

    fn current(&self) -> Option<Arc<LeaderTerm>> {
        // In a forked child, a thread of the parent may have held the lock during the fork.
        if self.client.is_forked() {
            return None;
        }
        let term = self.own.0.borrow().as_ref()?.1.upgrade()?;
        term.is_current().then_some(term)
    }
}
