//! Leader election: one of many candidates leads, and all processes can see which.
//!
//! An election is a queue of candidates. The one at the head leads. Each entry is a key whose value is the candidate's
//! name. The key is attached to the lease of the candidate's session, and is deleted when that lease ends.
//!
//! ```text
//! quorate/election/scheduler/…a7-0   created 41  "node-1"  ◀ leads, token 41
//! quorate/election/scheduler/…b2-0   created 44  "node-2"    waits
//! ```
//!
//! A candidate can have a [priority](Election::priority) and a [condition](Election::eligible) under which it stands.
//! The leader's work can [finish cleanly](Leadership::stop_requested) before a planned hand-over. Request handlers ask
//! a [`LeaderView`] which process leads.
//!
//! Invariants
//! - Only the order of the queue decides which candidate may lead. Priorities and conditions only make a candidate
//!   leave the queue. So they cannot cause two leaders, also not beside versions that do not know them.
//! - The group has at most one leader for an election. A leader that cannot reach the group times its lease with its
//!   own clock, and gives up the leadership before the group lets the next candidate lead.
//! - [`Election::observe`] reports the candidate whose key has the smallest create revision, not the candidate whose
//!   key was written last.
//! - When [`Election::run_as_leader`] loses the leadership, it drops the application's `work` future before it campaigns
//!   again, so that two instances of `work` never run at once.
//!
//! These elections are for your application. They have nothing to do with the Raft leader.

mod eligibility;
mod leadership;
mod observer;
mod priority;
mod run;
mod step_down;
mod view;

pub use leadership::Leadership;
pub use observer::Leader;
pub use view::LeaderView;

use super::support::session_key::SessionKey;
use crate::client::{Client, Session};
use crate::error::Result;
use crate::types::{FencingToken, OpResult};
use crate::util::metrics::{CounterMetric, GaugeMetric, Metric};
use bytes::Bytes;
use eligibility::Eligibility;
use futures::future::select;
use futures::stream::BoxStream;
use futures::{FutureExt, select_biased};
use observer::leaders;
use priority::PriorityQueue;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use view::OwnTerm;

/// The default of [`Election::stop_within`]. Kubernetes kills a process 30 s after SIGTERM.
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// A waiting candidate that has become ineligible stays out of the queue for at least this long. Otherwise a signal
/// that changes quickly would cause two writes for each change.
const WITHDRAWN_MIN: Duration = Duration::from_secs(1);

const LEADING: Metric =
    Metric { name: "quorate_election_leading", meaning: "Elections that this process leads now" };
const LEADER_CHANGES: Metric = Metric {
    name: "quorate_election_leader_changes_total",
    meaning: "Times that this process has become the leader of an election",
};

/// A leader election, for candidates and observers. Made by [`Session::election`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let election = session.election("scheduler");
/// let leadership = election.campaign("node-1").await?; // waits until it leads
/// leadership.run(schedule_jobs()).await?; // stopped if the lead is lost
/// leadership.resign().await?;
/// # async fn schedule_jobs() {}
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    name: String,
    session: Session,
    queue: PriorityQueue,
    eligibility: Eligibility,
    yield_after: Option<Duration>,
    stop_within: Duration,
    label: String,
    /// The latest leadership of this value and its clones.
    own: Arc<OwnTerm>,
}

impl Session {
    /// Returns the election named `name`. If this session is lost, its candidates are removed and its leadership ends.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        Election {
            name: name.as_ref().to_owned(),
            session: self.clone(),
            queue: PriorityQueue::new(name.as_ref()),
            eligibility: Eligibility::default(),
            yield_after: None,
            stop_within: STOP_WITHIN,
            label: String::new(),
            own: Arc::default(),
        }
    }
}

/// # Recipe: leader election
impl Client {
    /// Reads the leader of the election `name`, like [`Election::leader`], without a session.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn election_leader(&self, name: impl AsRef<str>) -> Result<Option<Leader>> {
        let outcome = self.txn().then(PriorityQueue::new(name.as_ref()).entries.head()).await?;
        Ok(match outcome.results.first() {
            Some(OpResult::Range(page)) => page.entries.first().map(Leader::of),
            _ => None,
        })
    }

    /// Follows the leader of the election `name`, without a session. The view knows no campaign,
    /// so its [`is_leader`](LeaderView::is_leader) is false. A candidate uses [`Election::view`].
    ///
    /// # Errors
    ///
    /// As for [`election_leader`](Self::election_leader).
    ///
    /// # Cancel safety
    ///
    /// As for `election_leader`.
    pub(crate) async fn election_view(&self, name: impl AsRef<str>) -> Result<LeaderView> {
        let queue = PriorityQueue::new(name.as_ref()).entries.keys();
        LeaderView::open(self, leaders(self, queue).await?, Arc::default()).await
    }
}

impl Election {
    /// Sets the priority of this candidate, which is 0 by default. When the leadership becomes free, the waiting
    /// candidate with the highest priority gets it. Use it to prefer some processes, for example those near the
    /// database.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// # let is_near_database = true;
    /// let election = session.election("scheduler").priority(if is_near_database { 10 } else { 0 });
    /// let leadership = election.campaign("node-1").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A candidate that reaches the head of the queue while a higher priority waits goes to the end of the queue, and
    /// does not lead. That takes one write to leave and one to join, and observers can see it as the leader meanwhile.
    /// A leader keeps its leadership when a higher priority arrives, unless it has [`yield_after`](Self::yield_after).
    ///
    /// A priority is only a preference: one leader and rising tokens do not depend on it. A candidate whose
    /// user may not read `quorate/election-priority/<name>/` sees no priorities, and leads when it
    /// is its turn. A priority above 0 needs the right to write there.
    #[must_use]
    pub fn priority(mut self, priority: u32) -> Self {
        self.queue.priority = priority;
        self
    }

    /// Lets this candidate stand only while `health` is `true`. Use it so that a process does not lead while it cannot
    /// do the work, for example without a connection to its database.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let (is_connected, health) = tokio::sync::watch::channel(true);
    /// let election = session.election("scheduler").eligible(health);
    /// let leadership = election.campaign("node-1").await?;
    /// is_connected.send_replace(false);
    /// leadership.stop_requested().await;
    /// leadership.resign().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// When `health` becomes `false`, a leader is [asked to stop](Leadership::stop_requested). A waiting candidate leaves
    /// the queue, for at least a second. Both join at its end once `health` is `true` again. While no candidate is
    /// eligible, the election has no leader.
    ///
    /// A dropped sender counts as `false` for ever, because the task that checks the health has ended. The campaign then
    /// fails with [`BadOption`](crate::Reason::BadOption).
    #[must_use]
    pub fn eligible(mut self, health: watch::Receiver<bool>) -> Self {
        self.eligibility = Eligibility::new(health);
        self
    }

    /// Makes this candidate give the leadership back to a preferred one, for example after a failover. As the leader,
    /// it is [asked to stop](Leadership::stop_requested) once a candidate with a higher [priority](Self::priority) has
    /// waited for `time` without a break. By default a leader never yields.
    ///
    /// ```
    /// # fn f(session: quorate::Session) {
    /// let election = session.election("scheduler").yield_after(std::time::Duration::from_secs(60));
    /// # }
    /// ```
    ///
    /// The time counts from the start of the leadership at the earliest, so priorities end no leadership sooner. Choose
    /// more than the time to live of the sessions. Then a process that crashes after each start causes no hand-over.
    #[must_use]
    pub fn yield_after(mut self, time: Duration) -> Self {
        self.yield_after = Some(time);
        self
    }

    /// Sets how long the leader's work may go on after it was [asked to stop](Leadership::stop_requested). The work is
    /// dropped after that time. The default is 10 s. Choose zero for work that can be dropped at any moment.
    ///
    /// ```
    /// # fn f(session: quorate::Session) {
    /// let election = session.election("scheduler").stop_within(std::time::Duration::from_secs(25));
    /// # }
    /// ```
    #[must_use]
    pub fn stop_within(mut self, time: Duration) -> Self {
        self.stop_within = time;
        self
    }

    /// Gives the [metrics](crate::_docs::metrics) of this election the label `election` with this value. By default the
    /// value is empty. It is not the election's name, because a program may have an election for each of its tenants.
    ///
    /// ```
    /// # fn f(session: quorate::Session, tenant: u64) {
    /// let election = session.election(format!("indexer/{tenant}")).metrics_label("indexer");
    /// # }
    /// ```
    #[must_use]
    pub fn metrics_label(mut self, label: &str) -> Self {
        self.label = label.to_owned();
        self
    }

    /// Campaigns, and waits until this candidate leads. Candidates lead in the order in which they have campaigned,
    /// unless they have [priorities](Self::priority) or are not [eligible](Self::eligible).
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the session was lost during the wait.
    /// [`BadOption`](crate::Reason::BadOption) if the sender of the signal for `eligible` was dropped.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the candidate.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let election = session.election("scheduler");
    /// let first = election.campaign("node-1").await?;
    /// let earlier = first.token();
    /// first.resign().await?;
    /// let second = election.campaign("node-2").await?;
    /// assert!(second.token() > earlier);
    /// # Ok(()) }
    /// ```
    pub async fn campaign(&self, name: impl Into<String>) -> Result<Leadership> {
        let name = name.into();
        // Register the series before the wait, so that a process that does not lead reports 0.
        let metrics = self.register_metrics();
        let entry = self.wait_for_turn(Bytes::from(name.clone())).await?;
        Ok(self.begin_term(name, entry, metrics))
    }

    /// Leads if this candidate is [eligible](Self::eligible), and no other one leads or waits.
    ///
    /// # Errors
    ///
    /// As for [`campaign`](Self::campaign).
    ///
    /// # Cancel safety
    ///
    /// As for `campaign`.
    pub async fn try_campaign(&self, name: impl Into<String>) -> Result<Option<Leadership>> {
        let name = name.into();
        let metrics = self.register_metrics();
        let eligible = tokio::task::unconstrained(self.eligibility.until_eligible());
        if eligible.now_or_never().transpose()?.is_none() {
            return Ok(None);
        }
        let entry = self.queue.entries.insert_if_empty(&self.session, name.clone().into()).await?;
        Ok(entry.map(|entry| self.begin_term(name, entry, metrics)))
    }

    fn register_metrics(&self) -> (GaugeMetric, CounterMetric) {
        let store = &self.session.client().metric_store();
        let label = &[("election", &*self.label)];
        (GaugeMetric::new(store, LEADING, label), CounterMetric::new(store, LEADER_CHANGES, label))
    }

    fn begin_term(
        &self,
        name: String,
        entry: SessionKey,
        (leading, changes): (GaugeMetric, CounterMetric),
    ) -> Leadership {
        changes.increment();
        let hand_over = self.hand_over_is_due(entry.token());
        let leadership = Leadership::new(entry, hand_over, self.stop_within, leading.raise());
        self.own.begin(name, &leadership);
        leadership
    }

    /// Waits until this candidate may lead. It has an entry in the queue only while it is eligible.
    async fn wait_for_turn(&self, name: Bytes) -> Result<SessionKey> {
        loop {
            self.session.unless_lost(self.eligibility.until_eligible()).await??;
            select_biased! {
                () = self.eligibility.until_ineligible().fuse() => {}
                entry = self.queue.wait_for_lead(&self.session, &name).fuse() => return entry,
            }
            self.session.unless_lost(self.session.client().sleep(WITHDRAWN_MIN)).await?;
        }
    }

    /// Completes when this candidate, as the leader, should make way for another one.
    fn hand_over_is_due(&self, token: FencingToken) -> impl Future<Output = ()> + Send + use<> {
        let (client, eligibility) = (self.session.client().clone(), self.eligibility.clone());
        let request = step_down::request_key(&self.name, token);
        let yielding = self.yield_after.map(|time| (self.queue.clone(), time));
        async move {
            let outranked = async {
                match yielding {
                    Some((queue, time)) => Box::pin(queue.until_outranked_for(&client, time)).await,
                    None => pending().await,
                }
            };
            let asked = pin!(step_down::until_asked(&client, &request));
            select(pin!(eligibility.until_ineligible()), select(pin!(outranked), asked)).await;
        }
    }

    /// Returns the current leader, or `None` if no candidate leads. The read is linearizable.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn leader(&self) -> Result<Option<Leader>> {
        self.session.client().election_leader(&self.name).await
    }

    /// Returns a stream that yields the current leader, and then the new leader after each change. `None` means that no
    /// candidate leads.
    ///
    /// During an outage the stream yields nothing, so its latest item may be out of date. The stream ends after an
    /// error, which is [`Closed`](crate::ErrorKind::Closed) or a permanent refusal by the group. The stream goes on if
    /// the session of this election is lost.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing. Dropping a wait for the next item of the stream loses no change.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// use futures::TryStreamExt;
    ///
    /// let election = session.election("scheduler");
    /// let mut leaders = election.observe().await?;
    /// assert_eq!(leaders.try_next().await?, Some(None)); // no leader yet
    /// let leadership = election.campaign("node-1").await?;
    /// let leader = leaders.try_next().await?.flatten().expect("node-1 leads");
    /// assert_eq!(leader.token, leadership.token());
    /// # Ok(()) }
    /// ```
    pub async fn observe(&self) -> Result<BoxStream<'static, Result<Option<Leader>>>> {
        leaders(self.session.client(), self.queue.entries.keys()).await
    }

    /// Returns a [`LeaderView`], which tells from memory whether this process leads, or else which one does. Use it in
    /// request handlers, which cannot wait for the group.
    ///
    /// The view knows the campaigns of this `Election` and of its clones. It does not know those of a value that another
    /// call of [`Session::election`] has returned.
    ///
    /// # Errors
    ///
    /// The error of the group if the first read of the candidates fails.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    ///
    /// ```
    /// # async fn f(election: quorate::recipes::Election) -> quorate::Result<()> {
    /// let view = election.view().await?;
    /// let status = if view.is_leader() { 200 } else { 503 };
    /// # Ok(()) }
    /// ```
    pub async fn view(&self) -> Result<LeaderView> {
        LeaderView::open(self.session.client(), self.observe().await?, self.own.clone()).await
    }
}

#[cfg(test)]
mod tests;
