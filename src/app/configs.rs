//! Makes readiness and work wait for the open configurations, and reports these to the group.

use super::handle::App;
use super::participant::Participant;
use super::reports::{REFUSAL_PAUSE, ReportWarning, WRITES_AT_ONCE, may_pass};
use crate::backoff::Backoff;
use crate::client::{Codec, Session};
use crate::error::Result;
use crate::meters::{GaugeMeter, HasMetrics, Metric};
use crate::recipes::config::{ConfigUse, reports_prefix};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, select_biased, stream};
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const BLOCKED: Metric = Metric {
    name: "quorate_config_blocked",
    meaning: "1 if a refused configuration keeps this process from all work",
};

impl App {
    /// Adds the configurations to the answer of the participant for a readiness probe.
    pub(super) fn unreadiness_with_configs(
        &self,
        of_participant: Option<String>,
    ) -> Option<String> {
        // All processes get a wrong value at once, so the service would lose all its traffic.
        if self.0.configs.was_ready.load(Ordering::Relaxed) {
            return of_participant;
        }
        // With only a list of peers, a rollout may have to go on before a group can exist.
        let can_read = self.look(Participant::can_read_configs) == Some(true);
        let table = self.0.configs.table.borrow();
        let blocking = table.blocking.values().next().map(|it| format!("not ready: {it}"));
        let awaited = table.awaited.first().filter(|_| can_read).map(|key| {
            format!("not ready: the group has not confirmed the configuration {key:?} yet")
        });
        let unreadiness = blocking.or(of_participant).or(awaited);
        self.0.configs.was_ready.fetch_or(unreadiness.is_none(), Ordering::Relaxed);
        unreadiness
    }

    /// Completes when work may start with the open configurations.
    pub(super) fn configs_allow_work(&self) -> BoxFuture<'static, ()> {
        let mut table = self.0.configs.table.subscribe();
        Box::pin(async move {
            _ = table.wait_for(|it| it.unconfirmed.is_empty() && it.blocking.is_empty()).await;
        })
    }

    pub(super) async fn session_for_work(&self) -> Result<Session> {
        self.configs_allow_work().await;
        self.session().await
    }

    /// Waits after a failure of work. The work may have failed because it refuses a value, so a
    /// correction of any value ends the wait.
    pub(super) fn pause_of_work(&self, pause: Duration) -> impl Future<Output = ()> + Send + use<> {
        let mut table = self.0.configs.table.subscribe();
        let before = table.borrow().corrections;
        async move { _ = timeout(pause, table.wait_for(|table| table.corrections != before)).await }
    }

    /// Waits until the group has confirmed the configurations. Fails if one blocks the work.
    pub(super) async fn check_configs(&self) -> Result<(), String> {
        let mut table = self.0.configs.table.subscribe();
        let table = table.wait_for(|it| it.unconfirmed.is_empty() || !it.blocking.is_empty()).await;
        table.ok().and_then(|it| it.blocking.values().next().cloned()).map_or(Ok(()), Err)
    }

    /// Completes when the service stops, or a configuration blocks the work.
    pub(super) fn work_stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut table = self.0.configs.table.subscribe();
        let stopping = self.stopping();
        async move {
            select_biased! {
                () = stopping.fuse() => {}
                () = table.wait_for(|it| !it.blocking.is_empty()).map(drop) => {}
            }
        }
    }

    /// Logs each time that the configurations begin to block the service, and keeps the metric.
    pub(super) async fn log_blocking_configs(self) {
        let blocked = GaugeMeter::new(&self.client().metric_store(), BLOCKED, &[]);
        let mut table = self.0.configs.table.subscribe();
        loop {
            _ = table.wait_for(|it| !it.blocking.is_empty()).await;
            let _blocked = blocked.raise();
            if let Err(reason) = self.check_configs().await {
                match self.0.configs.was_ready.load(Ordering::Relaxed) {
                    true => tracing::error!("the service does no work: {reason}"),
                    false => {
                        tracing::error!("the service is not ready, and does no work: {reason}")
                    }
                }
            }
            _ = table.wait_for(|it| it.blocking.is_empty()).await;
        }
    }

    /// Keeps one key for each open configuration on `session`.
    pub(super) async fn report_configs_on(&self, session: &Session, warning: &mut ReportWarning) {
        let table = &self.0.configs.table;
        let mut changes = table.subscribe();
        // `None` after a failed write, whose outcome may be unknown.
        let mut stored = HashMap::<String, Option<ConfigUse>>::new();
        let mut keys = table.borrow().open_keys();
        let mut pauses = Backoff::outage();
        let mut retry_at = None;
        loop {
            table.send_if_modified(|it| {
                keys.append(&mut it.unreported);
                false
            });
            let reports = std::mem::take(&mut keys).into_iter().filter_map(|key| {
                let report = table.borrow().use_of(&key);
                (stored.get(&key).cloned() != report.clone().map(Some)).then_some((key, report))
            });
            let writes = Vec::from_iter(reports.map(|(key, report)| async move {
                (self.write_report(session, &key, report.clone()).await, key, report)
            }));
            let mut writes = stream::iter(writes).buffer_unordered(WRITES_AT_ONCE);
            while let Some((written, key, report)) = writes.next().await {
                match written {
                    Ok(()) if report.is_none() => drop(stored.remove(&key)),
                    Ok(()) => drop(stored.insert(key, report)),
                    Err(error) => {
                        let may_pass = may_pass(&error);
                        let at =
                            Instant::now() + if may_pass { pauses.next() } else { REFUSAL_PAUSE };
                        retry_at = Some(retry_at.map_or(at, |it| at.min(it)));
                        stored.insert(key, None);
                        if !may_pass {
                            warning.note(&error);
                        }
                    }
                }
            }
            let changed = changes.wait_for(|it| !it.unreported.is_empty()).map(drop);
            let Some(at) = retry_at else {
                pauses.reset();
                changed.await;
                continue;
            };
            if at <= Instant::now() || timeout_at(at, changed).await.is_err() {
                retry_at = None;
                keys.extend(stored.iter().filter(|it| it.1.is_none()).map(|it| it.0.clone()));
            }
        }
    }

    fn write_report<'a>(
        &'a self,
        session: &'a Session,
        key: &'a str,
        report: Option<ConfigUse>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let key = format!("{}{}", reports_prefix(key), session.lease_id());
            let Some(report) = report else { return session.client().delete(key).await.map(drop) };
            let member = self.look(Participant::member_address).flatten();
            let report = ConfigUse { process: self.address().to_owned(), member, ..report };
            let put = session.client().put(key, Codec::Json.encode(&report)?);
            put.lease(session.lease_id()).await.map(drop)
        })
    }
}
