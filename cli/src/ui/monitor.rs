//! Checks the service once a second while a page is open, and publishes one view for all pages.
//!
//! ```text
//! asleep, no connections ──a page asks──▶ awake ──no page has asked for five seconds──▶ asleep
//!
//! awake: a checkup ─▶ start the reads of the lists that are due ─▶ each answer publishes the view
//! ```
//!
//! Each kind of read has at most one request under way, and no list delays a checkup.

use super::holdings::{self, Costed, Leases, Queues};
use super::shown::Shown;
use super::view;
use super::work::{self, Work};
use crate::anchor::locate::{Need, locate};
use crate::checkup::verdict::Health;
use crate::checkup::{Checkup, Scope};
use crate::connection::Connection;
use crate::failure::{Failure, is_denial};
use crate::output::Output;
use crate::survey::{Asker, Survey};
use axum::body::Bytes;
use quorate::admin::RecentEvent;
use quorate::{Client, NodeId, Result};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const POLL_EVERY: Duration = Duration::from_secs(1);
/// A member that has answered before, and takes longer than this, counts as not answering.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The monitor sleeps when no page has asked for this long.
const AWAKE_FOR: Duration = Duration::from_secs(5);
/// The maximum age of a view that is served, and also how long a request waits for a fresh one.
const VIEW_AGE_MAX: Duration = Duration::from_secs(3);

/// What the monitor has published.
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
    asked: watch::Receiver<Instant>,
    view: watch::Sender<Option<View>>,
    requests: JoinSet<Answer>,
    running: BTreeSet<Question>,
    shown: Shown,
}

/// A request that follows each checkup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    Events(NodeId),
    Group,
}

enum Answer {
    Events(NodeId, Result<Vec<RecentEvent>>, Instant),
    Group { name: Option<String>, has_auth: Option<bool> },
    Queues(Costed<Queues>),
    Leases(Costed<Leases>),
    Work(Work, Costed<Value>),
}

/// A checkup, and when it has begun.
type Checked = (Result<Checkup, Failure>, Instant);

impl Monitor {
    pub(super) fn new() -> (Self, Feed) {
        let (asked, view) = (watch::channel(Instant::now()), watch::channel(None));
        let monitor = Self {
            asked: asked.1,
            view: view.0,
            requests: JoinSet::new(),
            running: BTreeSet::new(),
            shown: Shown::new(),
        };
        (monitor, Feed { asked: asked.0, view: view.1 })
    }

    pub(super) async fn run(mut self, mut connection: Connection, out: Output) -> ! {
        let mut known = Vec::new();
        while self.asked.changed().await.is_ok() {
            let (sender, checkups) = mpsc::channel(1);
            let checking = check_repeatedly(&mut connection, &mut known, sender, out);
            tokio::select! {
                never = checking => never,
                () = self.publish_while_asked(checkups) => {}
            }
            // A client that is kept would go on checking its endpoint.
            self.end_requests();
            self.view.send_replace(None);
            self.shown.pause(Instant::now());
        }
        // The server has ended and reports why.
        std::future::pending().await
    }

    async fn publish_while_asked(&mut self, mut checkups: mpsc::Receiver<Checked>) {
        while self.asked.borrow_and_update().elapsed() < AWAKE_FOR {
            tokio::select! {
                Some((checkup, began)) = checkups.recv() => self.take_checkup(checkup, began),
                Some(answer) = self.requests.join_next() => {
                    self.take(answer.expect("a request does not panic"));
                }
                () = sleep(POLL_EVERY) => {}
            }
            self.start_lists();
            let now = Instant::now();
            let json = view::view(&self.shown, now).to_string().into();
            let client = self.shown.source().map(|answer| answer.client.clone());
            self.view.send_replace(Some(View { json, client, at: now }));
        }
    }

    fn end_requests(&mut self) {
        self.requests = JoinSet::new();
        self.running.clear();
    }

    fn take_checkup(&mut self, checkup: Result<Checkup, Failure>, began: Instant) {
        let survey = checkup.as_ref().ok().and_then(|checkup| checkup.survey.as_ref().ok());
        let shown_group = self.shown.roster.as_ref().map(|roster| roster.group);
        // Ids, terms and leases of another group mean something else.
        if survey.is_some_and(|survey| Some(survey.newest.group) != shown_group) {
            self.end_requests();
            self.shown.forget_group();
        }
        self.shown.take(checkup, began);
        for answer in self.shown.survey().into_iter().flat_map(Survey::answers) {
            let id = answer.status.id;
            if self.running.insert(Question::Events(id)) {
                let client = answer.client.clone();
                self.requests.spawn(async move {
                    Answer::Events(id, client.recent_events().await, Instant::now())
                });
            }
        }
        let Some(client) = self.shown.source().map(|answer| answer.client.clone()) else { return };
        if self.running.insert(Question::Group) {
            // The name of a group never changes.
            let name = self.shown.group_name.clone();
            self.requests.spawn(async move {
                let name =
                    if name.is_some() { name } else { client.admin().group_name().await.ok() };
                let has_auth = client.auth().status().await.ok().map(|auth| auth.is_enabled);
                Answer::Group { name, has_auth }
            });
        }
    }

    fn start_lists(&mut self) {
        let Some(source) = self.shown.source().cloned() else { return };
        let now = Instant::now();
        let Shown { queues, leases, lists, .. } = &mut self.shown;
        if queues.start(now) {
            let source = source.clone();
            self.requests.spawn(async move {
                Answer::Queues(holdings::read_queues(&source.client, &source.status).await)
            });
        }
        if source.status.leader.is_none() {
            return;
        }
        for kind in [Work::Shards, Work::Configs] {
            if lists[kind as usize].start(now) {
                let client = source.client.clone();
                self.requests
                    .spawn(async move { Answer::Work(kind, work::read(&client, kind).await) });
            }
        }
        // The holders of locks are listed first, so the first list of leases waits for the locks.
        let has_queues = queues.last.is_some() || queues.error.is_some();
        if has_queues && leases.start(now) {
            let queues = queues.last.iter().flat_map(|(queues, _)| &queues.listed);
            let holders = queues.filter_map(|queue| queue.first.first()?.lease).collect();
            self.requests.spawn(async move {
                Answer::Leases(
                    holdings::read_leases(&source.client, &source.status, &holders).await,
                )
            });
        }
    }

    fn take(&mut self, answer: Answer) {
        let shown = &mut self.shown;
        match answer {
            Answer::Events(member, events, at) => {
                self.running.remove(&Question::Events(member));
                shown.denial = events.as_ref().err().filter(|error| is_denial(error)).cloned();
                // If this request has failed, the next one brings the same events.
                shown.history.add(member, &events.unwrap_or_default(), at);
            }
            Answer::Group { name, has_auth } => {
                self.running.remove(&Question::Group);
                shown.group_name = name;
                shown.has_auth = has_auth.or(shown.has_auth);
            }
            Answer::Queues(read) => shown.queues.finish(read, Instant::now()),
            Answer::Leases(read) => shown.leases.finish(read, Instant::now()),
            Answer::Work(kind, read) => shown.lists[kind as usize].finish(read, Instant::now()),
        }
    }
}

/// `known` has the addresses of the last members, because all endpoints can be replaced.
async fn check_repeatedly(
    connection: &mut Connection,
    known: &mut Vec<String>,
    checkups: mpsc::Sender<Checked>,
    out: Output,
) -> ! {
    let asker = Asker::new(ANSWER_TIMEOUT.min(connection.timeout()));
    let mut serves = false;
    loop {
        // After an outage or a sleep, the anchor may name a group at other addresses.
        if !serves && let Ok(found) = locate(&connection.unlocated(), Need::AnyMember, out).await {
            *connection = found;
        }
        let began = Instant::now();
        let checkup = Checkup::take(connection, &asker, known, Scope::All).await;
        serves = false;
        if let Ok(Checkup { survey: Ok(survey), verdict, .. }) = &checkup {
            *known = survey.rows.iter().map(|row| row.address.clone()).collect();
            serves = verdict.health != Health::Unavailable;
        }
        _ = checkups.send((checkup, began)).await;
        sleep_until(began + POLL_EVERY).await;
    }
}
