//! Keeps the reports of this process on its session: one key for each open configuration, and one
//! for each election, job and set of shards. It writes only when a report changes.

use super::handle::App;
use super::participant::Participant;
use super::work_states::{Obstacle, WorkConditions};
use crate::client::{Codec, Session};
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::work_reports::{WorkReport, WorkState, work_reports_prefix};
use crate::util::backoff::Backoff;
use futures::future::{BoxFuture, join3};
use futures::{FutureExt, StreamExt, stream};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep, timeout_at};

pub(super) const WRITES_AT_ONCE: usize = 16;
/// The pause after the group has refused a report. Each denial is a record in an audit log.
pub(super) const REFUSAL_PAUSE: Duration = Duration::from_secs(60);
/// The pause after a refused report on work. A role that was made for version 0.1.4 never gets
/// this permission by itself.
const WORK_REFUSAL_PAUSE: Duration = Duration::from_secs(600);
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// The group confirms configurations a moment after it has opened the session. So work counts as
/// waiting for one only after this many samples.
const SAMPLES_BEFORE_WAITING: u32 = 10;
/// After a crash, work that has not lasted counts as failing for this many samples with a session.
const SAMPLES_AFTER_CRASH: u32 = 60;

/// Warns once that a command does not show this process.
pub(super) struct ReportWarning {
    command: &'static str,
    has_warned: bool,
}

/// What the group has of one report on work.
struct StoredReport {
    name: String,
    /// The report is `None` after a failed write, whose outcome may be unknown.
    report: Option<WorkReport>,
    /// When a failed write is repeated.
    retry_at: Option<Instant>,
}

impl ReportWarning {
    pub(super) fn note(&mut self, error: &Error) {
        if error.kind() != ErrorKind::Closed && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(%error, "`quorate {}` cannot list this process", self.command);
        }
    }
}

impl App {
    pub(super) fn keep_reports(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let configs = async {
                let mut warning = ReportWarning { command: "config status", has_warned: false };
                let mut table = self.0.configs.table.subscribe();
                // A service without configurations and work needs no session.
                _ = table.wait_for(|table| !table.unreported.is_empty()).await;
                while let Some(session) = self.session_for_reports(&mut warning).await {
                    _ = session.unless_lost(self.report_configs_on(&session, &mut warning)).await;
                }
            };
            let work = async {
                let mut warning = ReportWarning { command: "work", has_warned: false };
                self.until_work_exists().await;
                while let Some(session) = self.session_for_reports(&mut warning).await {
                    _ = session.unless_lost(self.report_work_on(&session, &mut warning)).await;
                }
            };
            join3(configs, work, self.sample_work()).await;
        })
    }

    /// Returns `None` when the service stops.
    async fn session_for_reports(&self, warning: &mut ReportWarning) -> Option<Session> {
        while self.ready().await.is_ok() && !self.is_stopping() {
            match self.session().await {
                Ok(session) => return Some(session),
                Err(error) => warning.note(&error),
            }
            sleep(REFUSAL_PAUSE).await;
        }
        None
    }

    async fn until_work_exists(&self) {
        let states = &self.0.work_states;
        _ = states.changes.subscribe().wait_for(|()| !states.is_empty()).await;
    }

    async fn sample_work(&self) {
        let mut waiting_samples = 0;
        let follows_crash = self.look(Participant::follows_crash) == Some(true);
        let mut samples_after_crash = if follows_crash { SAMPLES_AFTER_CRASH } else { 0 };
        loop {
            self.until_work_exists().await;
            let has_session = self.live_session().is_some();
            samples_after_crash = samples_after_crash.saturating_sub(has_session.into());
            let table = &self.0.configs.table;
            let blocking = table.borrow().blocking.values().next().cloned();
            let unconfirmed = table.borrow().unconfirmed.first().cloned();
            let waits = has_session && unconfirmed.is_some();
            waiting_samples = if waits { waiting_samples + 1 } else { 0 };
            let obstacle = match (blocking, unconfirmed) {
                (Some(reason), _) => Some(Obstacle { state: WorkState::Blocked, reason }),
                (_, Some(key)) if waiting_samples >= SAMPLES_BEFORE_WAITING => {
                    let reason = format!("the group has not confirmed the configuration {key:?}");
                    Some(Obstacle { state: WorkState::Waiting, reason })
                }
                _ => None,
            };
            let since_1970 = self.client().system_time().duration_since(UNIX_EPOCH);
            self.0.work_states.take_samples(&WorkConditions {
                now: Instant::now(),
                now_ms: since_1970.unwrap_or_default().as_millis() as u64,
                has_session,
                gives_up_when_frozen: self.0.settings.gives_up_when_frozen,
                follows_crash: samples_after_crash > 0,
                obstacle,
            });
            sleep(SAMPLE_EVERY).await;
        }
    }

    async fn report_work_on(&self, session: &Session, warning: &mut ReportWarning) {
        let mut changes = self.0.work_states.changes.subscribe();
        let mut stored = BTreeMap::<u64, StoredReport>::new();
        let mut pauses = Backoff::outage();
        loop {
            changes.mark_unchanged();
            let wanted = self.0.work_states.reports();
            for (number, report) in &wanted {
                let unwritten =
                    || StoredReport { name: report.name.clone(), report: None, retry_at: None };
                stored.entry(*number).or_insert_with(unwritten);
            }
            let now = Instant::now();
            let mut writes = Vec::new();
            for (&number, old) in &stored {
                let report = wanted.get(&number);
                let is_current = report.is_some() && report == old.report.as_ref();
                if !is_current && old.retry_at.is_none_or(|at| at <= now) {
                    let key = work_reports_prefix(&old.name);
                    let key = format!("{key}{}-{number}", session.lease_id());
                    let sign = |report, process, member| WorkReport { process, member, ..report };
                    let write = self.write_report(session, key, report.cloned(), sign);
                    writes.push(write.map(move |written| (number, written)).boxed());
                }
            }
            let mut writes = stream::iter(writes).buffer_unordered(WRITES_AT_ONCE);
            while let Some((number, written)) = writes.next().await {
                let Some(entry) = stored.get_mut(&number) else { continue };
                entry.report = None;
                entry.retry_at = None;
                match (written, wanted.get(&number)) {
                    (Ok(()), Some(report)) => entry.report = Some(report.clone()),
                    // A long pause after other errors, such as a full group, would let failing work look healthy.
                    (Err(error), _) if !error.is_lasting_refusal() => {
                        entry.retry_at = Some(Instant::now() + pauses.next());
                    }
                    (Err(error), Some(_)) => {
                        entry.retry_at = Some(Instant::now() + WORK_REFUSAL_PAUSE);
                        warning.note(&error);
                    }
                    // A key that the process may not delete goes with the session.
                    (_, None) => drop(stored.remove(&number)),
                }
            }
            match stored.values().filter_map(|entry| entry.retry_at).min() {
                Some(at) => _ = timeout_at(at, changes.changed()).await,
                None => {
                    pauses.reset();
                    _ = changes.changed().await;
                }
            }
            // Each pass visits all rows, so thousands of changes have to share one.
            sleep(SAMPLE_EVERY / 10).await;
        }
    }

    /// Puts `report` on the session, or deletes the key if there is no report. `sign` adds the
    /// addresses of the application and of its member.
    pub(super) async fn write_report<R: Serialize>(
        &self,
        session: &Session,
        key: String,
        report: Option<R>,
        sign: fn(R, String, Option<String>) -> R,
    ) -> Result<()> {
        let client = session.client().for_sessions();
        let Some(report) = report else { return client.delete(key).await.map(drop) };
        let member = self.look(Participant::member_address).flatten();
        let value = Codec::Json.encode(&sign(report, self.address().to_owned(), member))?;
        client.put(key, value).lease(session.lease_id()).await.map(drop)
    }
}
