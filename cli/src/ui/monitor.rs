//! Asks the group once a second while a page is open, and publishes one view for all pages.
//!
//! ```text
//! asleep, no connections ──a page asks──▶ rounds ──no page has asked for five seconds──▶ asleep
//!
//! a round: start the requests that are due ─▶ take answers for at most half a second ─▶ publish the view
//! ```
//!
//! Invariants
//! - Each address has at most one request for its status under way, and each kind of read has at most one in all.
//! - A request can outlast its round, so a member that hangs does not delay the view of the others.

use super::history::History;
use super::holdings::{self, Costed, Leases, Queues, Reading};
use super::survey::Survey;
use super::view;
use super::work::{self, Work};
use crate::failure::{Failure, is_denial};
use axum::body::Bytes;
use quorate::admin::{AnchorUsage, AutopilotStatus, Member, RecentEvent, Status};
use quorate::{Client, ClientBuilder, Error, Reason, Result};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

const ROUND: Duration = Duration::from_secs(1);
/// How long a round waits for answers before it publishes the view.
const PATIENCE: Duration = Duration::from_millis(500);
/// A member that takes longer than this counts as not answering.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The monitor sleeps when no page has asked for this long.
const AWAKE_FOR: Duration = Duration::from_secs(5);
/// The maximum age of a view that is served, and also how long a request waits for a fresh one.
const VIEW_AGE_MAX: Duration = Duration::from_secs(3);

/// What a round has published.
#[derive(Clone, Debug)]
pub(super) struct View {
    pub(super) json: Bytes,
    /// The client of the member that the lists are read from.
    pub(super) client: Option<Client>,
    at: Instant,
}

/// The side of the monitor that the HTTP handlers use.
#[derive(Clone, Debug)]
pub(super) struct Feed {
    /// When a page has last asked.
    asked: watch::Sender<Instant>,
    view: watch::Receiver<Option<View>>,
}

impl Feed {
    /// Wakes the monitor, and returns a current view. `None` if the monitor makes none in time.
    pub(super) async fn current(mut self) -> Option<View> {
        self.asked.send_replace(Instant::now());
        let current = self
            .view
            .wait_for(|view| view.as_ref().is_some_and(|it| it.at.elapsed() < VIEW_AGE_MAX));
        let view = timeout(VIEW_AGE_MAX, current).await.ok()?.ok()?;
        view.clone()
    }
}

pub(super) struct Monitor {
    builder: ClientBuilder,
    asked: watch::Receiver<Instant>,
    view: watch::Sender<Option<View>>,
    requests: JoinSet<Answer>,
    /// The requests that are under way, and those that were started in this round.
    running: BTreeSet<Question>,
    started: BTreeSet<Question>,
    /// A client for each address that has answered its last request.
    clients: BTreeMap<String, Client>,
    survey: Survey,
    history: History,
    queues: Reading<Queues>,
    leases: Reading<Leases>,
    /// One for each kind of [`Work`].
    work: [Reading<Value>; 4],
    /// The group and the term whose leader is not a replica, and so is not asked again.
    unmanaged: Option<(u128, u64)>,
}

/// A request that is sent in each round.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    Status { address: String },
    Members,
    Autopilot,
    Auth,
}

/// The result of a request. Those of reads name the group that was read.
enum Answer {
    Status { address: String, sent: Instant, report: Result<Box<Report>> },
    Members(u128, Result<Vec<Member>>, Instant),
    Autopilot((u128, u64), Result<Option<AutopilotStatus>>, Option<AnchorUsage>, Instant),
    Auth(u128, Result<bool>),
    Queues(u128, Costed<Queues>),
    Leases(u128, Costed<Leases>),
    Work(u128, Work, Costed<Value>),
}

/// What a member says about itself, with the time of each answer.
struct Report {
    client: Client,
    status: (Status, Instant),
    events: (Vec<RecentEvent>, Instant),
    /// Why the member has not told its events to this user.
    denial: Option<Error>,
    /// `None` if the name was not asked for, or not told.
    group_name: Option<String>,
}

impl Monitor {
    pub(super) fn new(builder: ClientBuilder, endpoints: Vec<String>) -> (Self, Feed) {
        let (asked, view) = (watch::channel(Instant::now()), watch::channel(None));
        let monitor = Self {
            builder: builder.only_endpoints().timeout(ANSWER_TIMEOUT),
            asked: asked.1,
            view: view.0,
            requests: JoinSet::new(),
            running: BTreeSet::new(),
            started: BTreeSet::new(),
            clients: BTreeMap::new(),
            survey: Survey::new(endpoints),
            history: History::new(),
            queues: Reading::new(),
            leases: Reading::new(),
            work: std::array::from_fn(|_| Reading::new()),
            unmanaged: None,
        };
        (monitor, Feed { asked: asked.0, view: view.1 })
    }

    pub(super) async fn run(mut self) -> Infallible {
        while self.asked.changed().await.is_ok() {
            while self.asked.borrow_and_update().elapsed() < AWAKE_FOR {
                self.round().await;
            }
            self.disconnect();
        }
        // The server has ended and reports why.
        std::future::pending().await
    }

    async fn round(&mut self) {
        let began = Instant::now();
        self.started.clear();
        loop {
            // An answer can name new members or a new leader, which are then asked in the same round.
            self.ask_for_statuses();
            self.start_reads();
            match timeout_at(began + PATIENCE, self.requests.join_next()).await {
                Ok(Some(answer)) => self.take(answer.expect("a request does not panic")),
                Ok(None) | Err(_) => break,
            }
        }
        let now = Instant::now();
        self.survey.sample_rate(now);
        let view =
            view::view(&self.survey, &self.history, &self.queues, &self.leases, &self.work, now);
        let client =
            self.survey.source().and_then(|(address, _)| self.clients.get(address)).cloned();
        self.view.send_replace(Some(View { json: view.to_string().into(), client, at: now }));
        sleep_until(began + ROUND).await;
    }

    /// Ends all requests and connections. A client that is kept would go on checking its endpoint.
    fn disconnect(&mut self) {
        self.requests = JoinSet::new();
        self.running.clear();
        self.clients.clear();
        self.view.send_replace(None);
        self.survey.forget_answers();
        self.queues.abort(Instant::now());
        self.leases.abort(Instant::now());
        self.work.iter_mut().for_each(|it| it.abort(Instant::now()));
    }

    /// Returns `true` if the question is due, and notes that it is asked.
    fn start(&mut self, question: Question) -> bool {
        !self.running.contains(&question)
            && self.started.insert(question.clone())
            && self.running.insert(question)
    }

    fn ask_for_statuses(&mut self) {
        let addresses = self.survey.addresses();
        self.clients.retain(|address, _| addresses.contains(address));
        for address in addresses {
            if self.start(Question::Status { address: address.clone() }) {
                let client = self.clients.get(&address).cloned();
                let builder = self.builder.clone().endpoints([&address]);
                let named = self.survey.group_name.as_ref().map(|(group, _)| *group);
                self.requests.spawn(async move {
                    let sent = Instant::now();
                    Answer::Status { address, sent, report: report(client, builder, named).await }
                });
            }
        }
    }

    fn start_reads(&mut self) {
        let Some((address, source)) = self.survey.source() else { return };
        let Some(client) = self.clients.get(address).cloned() else { return };
        let (source, group, now) = (source.clone(), source.group, Instant::now());
        if self.start(Question::Auth) {
            let auth = client.auth();
            self.requests.spawn(async move {
                Answer::Auth(group, auth.status().await.map(|it| it.is_enabled))
            });
        }
        if self.queues.start(now) {
            let (client, source) = (client.clone(), source.clone());
            self.requests.spawn(async move {
                Answer::Queues(group, holdings::read_queues(&client, &source).await)
            });
        }
        if source.leader.is_none() {
            return;
        }
        if self.start(Question::Members) {
            let client = client.clone();
            self.requests.spawn(async move {
                Answer::Members(group, client.members().await, Instant::now())
            });
        }
        for kind in [Work::Reports, Work::Shards, Work::Jobs, Work::Configs] {
            if self.work[kind as usize].start(now) {
                let client = client.clone();
                self.requests.spawn(async move {
                    Answer::Work(group, kind, work::read(&client, kind).await)
                });
            }
        }
        let leader = (group, source.term);
        if self.unmanaged != Some(leader) && self.start(Question::Autopilot) {
            let client = client.clone();
            self.requests.spawn(async move {
                let (status, anchor) =
                    tokio::join!(client.autopilot_status(), client.anchor_status());
                let usage = anchor.ok().flatten().and_then(|it| it.usage);
                Answer::Autopilot(leader, status, usage, Instant::now())
            });
        }
        // The holders of locks are listed first, so the first list of leases waits for the locks.
        let has_queues = self.queues.last.is_some() || self.queues.error.is_some();
        if has_queues && self.leases.start(now) {
            let queues = self.queues.last.iter().flat_map(|(queues, _)| &queues.listed);
            let holders = queues.filter_map(|queue| queue.first.first()?.lease).collect();
            self.requests.spawn(async move {
                Answer::Leases(group, holdings::read_leases(&client, &source, &holders).await)
            });
        }
    }

    fn take(&mut self, answer: Answer) {
        let shown = self.group();
        match answer {
            Answer::Status { address, sent, report } => {
                self.running.remove(&Question::Status { address: address.clone() });
                match report {
                    Ok(report) => self.take_report(address, *report),
                    Err(error) => {
                        if is_denial(&error) {
                            self.survey.denial = Some(error.clone().into());
                        }
                        // A client stays with its group. A new client also accepts another group at the address.
                        self.clients.remove(&address);
                        self.survey.failed(&address, describe(&address, error), sent);
                    }
                }
            }
            Answer::Members(group, members, at) => {
                self.running.remove(&Question::Members);
                // After a failure the survey lets the last list expire.
                if let Some(members) = members.ok().filter(|_| shown == Some(group)) {
                    self.survey.leader_listed(members, at);
                }
            }
            Answer::Autopilot(leader, status, usage, at) => {
                self.running.remove(&Question::Autopilot);
                match status {
                    Ok(Some(status)) if shown == Some(leader.0) => {
                        self.survey.autopilot = Some((status, at));
                        self.survey.anchor_usage = usage;
                    }
                    Ok(Some(_)) => {}
                    Err(error) if error.is_retryable() || is_denial(&error) => {}
                    Ok(None) | Err(_) => self.unmanaged = Some(leader),
                }
            }
            Answer::Auth(group, is_enabled) => {
                self.running.remove(&Question::Auth);
                if shown == Some(group) {
                    self.survey.has_auth = is_enabled.ok().or(self.survey.has_auth);
                }
            }
            Answer::Queues(group, read) if shown == Some(group) => {
                self.queues.finish(read, Instant::now())
            }
            Answer::Leases(group, read) if shown == Some(group) => {
                self.leases.finish(read, Instant::now())
            }
            Answer::Work(group, kind, read) if shown == Some(group) => {
                self.work[kind as usize].finish(read, Instant::now())
            }
            Answer::Queues(..) | Answer::Leases(..) | Answer::Work(..) => {}
        }
    }

    fn take_report(&mut self, address: String, report: Report) {
        let Report { client, status: (status, at), events, denial, group_name } = report;
        let (member, group, before) = (status.id, status.group, self.group());
        if self.survey.answered(&address, status, at) {
            self.survey.denial = denial.map(Failure::from);
            if let Some(name) = group_name {
                self.survey.group_name = Some((group, name));
            }
            if self.group() != before {
                // Ids, terms and leases of another group mean something else.
                (self.history, self.survey.has_auth) = (History::new(), None);
                (self.queues, self.leases) = (Reading::new(), Reading::new());
                self.work = std::array::from_fn(|_| Reading::new());
            }
            self.history.add(member, &events.0, events.1);
        }
        self.clients.insert(address, client);
    }

    fn group(&self) -> Option<u128> {
        self.survey.roster.as_ref().map(|roster| roster.group)
    }
}

/// The text of an error without the address at its beginning, which the page shows next to it.
fn describe(address: &str, error: Error) -> String {
    let text = match error.reason() {
        Reason::Unreachable { detail } => detail.clone(),
        _ => Failure::from(error).to_string(),
    };
    text.trim_start_matches(&format!("{address}: ")).to_owned()
}

/// Asks one member for its status and its events. Connects first if there is no client. The name of a group never
/// changes, so the members of the group `named` are not asked for it.
async fn report(
    client: Option<Client>,
    builder: ClientBuilder,
    named: Option<u128>,
) -> Result<Box<Report>> {
    let client = match client {
        Some(client) => client,
        None => builder.connect().await?,
    };
    let status = (client.status().await?, Instant::now());
    // If this request fails, the next one brings the same events.
    let events = client.recent_events().await;
    let denial = events.as_ref().err().filter(|error| is_denial(error)).cloned();
    let events = (events.unwrap_or_default(), Instant::now());
    let group_name = match named != Some(status.0.group) {
        true => client.group_name().await.ok(),
        false => None,
    };
    Ok(Box::new(Report { client, status, events, denial, group_name }))
}
