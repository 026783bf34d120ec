//! Makes readiness and work wait for the open configurations, and reports these to the group.

use super::handle::{App, STOPPING};
use super::participant::Participant;
use super::reports::{REFUSAL_PAUSE, ReportWarning, WRITES_AT_ONCE};
use crate::client::Session;
use crate::error::{ErrorKind, Result};
use crate::recipes::config::{ConfigUse, defaults_prefix, reports_prefix};
use crate::util::backoff::Backoff;
use crate::util::metrics::{GaugeMetric, Metric};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, select_biased, stream};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const BLOCKED: Metric = Metric {
    name: "quorate_config_blocked",
    meaning: "1 if a refused configuration keeps this process from all work",
};

impl App {
    /// Why the stop, the participant or the configurations keep this process from being ready.
    pub(super) fn unreadiness(&self) -> Option<String> {
        let starting = || Some(format!("not ready: {}", self.0.awaited.get()));
        let of_participant = self.look(Participant::unreadiness).unwrap_or_else(starting);
        if self.is_stopping() {
            return Some(format!("not ready: {STOPPING}"));
        }
        // All processes get a wrong value at once, so the service would lose all its traffic.
        if self.0.configs.was_ready.load(Ordering::Relaxed) {
            return of_participant;
        }
        // With only a list of peers, a rollout may have to go on before a group can exist.
        let can_read = self.look(Participant::can_read_configs) == Some(true);
        let table = self.0.configs.table.borrow();
        let blocking = table.blocking.values().next().map(|reason| format!("not ready: {reason}"));
        let mut unreadiness = blocking.or(of_participant);
        if can_read && let Some(key) = table.awaited.first() {
            let awaited = format!("the group has not confirmed the configuration {key:?} yet");
            unreadiness.get_or_insert(format!("not ready: {awaited}"));
        }
        self.0.configs.was_ready.fetch_or(unreadiness.is_none(), Ordering::Relaxed);
        unreadiness
    }

    /// Completes when work may start with the open configurations.
    pub(super) fn configs_allow_work(&self) -> BoxFuture<'static, ()> {
        let mut gate = self.0.configs.gate.subscribe();
        Box::pin(async move {
            _ = gate.wait_for(|gate| !gate.is_unconfirmed && gate.blocking.is_none()).await;
        })
    }

    pub(super) async fn session_for_work(&self) -> Result<Session> {
        self.configs_allow_work().await;
        self.session().await
    }

    /// Waits after a failure of work. The work may have failed because it refuses a value, so a
    /// correction of any value ends the wait.
    pub(super) fn pause_of_work(&self, pause: Duration) -> impl Future<Output = ()> + Send + use<> {
        let mut corrections = self.0.configs.corrections.subscribe();
        async move { _ = timeout(pause, corrections.changed()).await }
    }

    /// Waits until the group has confirmed the configurations. Fails if one blocks the work.
    pub(super) async fn check_configs(&self) -> Result<(), String> {
        let mut gate = self.0.configs.gate.subscribe();
        let known = gate.wait_for(|gate| !gate.is_unconfirmed || gate.blocking.is_some());
        known.await.ok().and_then(|gate| gate.blocking.clone()).map_or(Ok(()), Err)
    }

    /// Completes when the service stops, or a configuration blocks the work.
    pub(super) fn work_stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_blocked = self.0.configs.is_blocked.subscribe();
        let stopping = self.stopping();
        async move {
            select_biased! {
                () = stopping.fuse() => {}
                () = is_blocked.wait_for(|is_blocked| *is_blocked).map(drop) => {}
            }
        }
    }

    /// Logs each time that the configurations begin to block the service, and keeps the metric.
    pub(super) async fn log_blocking_configs(self) {
        let blocked = GaugeMetric::new(&self.client().metric_store(), BLOCKED, &[]);
        let mut changes = self.0.configs.table.subscribe();
        loop {
            _ = changes.wait_for(|table| !table.blocking.is_empty()).await;
            let _blocked = blocked.raise();
            if let Err(reason) = self.check_configs().await {
                let was_ready = self.0.configs.was_ready.load(Ordering::Relaxed);
                let unready = if was_ready { "" } else { "is not ready, and " };
                tracing::error!("the service {unready}does no work: {reason}");
            }
            _ = changes.wait_for(|table| table.blocking.is_empty()).await;
        }
    }

    /// Keeps one key for each open configuration on `session`.
    pub(super) async fn report_configs_on(&self, session: &Session, warning: &mut ReportWarning) {
        let table = &self.0.configs.table;
        let mut changes = table.subscribe();
        // A stored report is `None` after a failed write, whose outcome may be unknown.
        let mut stored = HashMap::<String, Option<ConfigUse>>::new();
        let mut keys = table.borrow().open_keys();
        let mut pauses = Backoff::outage();
        let mut retry_at = None;
        let is_denied = &AtomicBool::new(false);
        loop {
            table.send_if_modified(|table| {
                keys.append(&mut table.unreported);
                false
            });
            let mut writes = Vec::new();
            for key in std::mem::take(&mut keys) {
                let report = table.borrow().use_of(&key);
                if stored.get(&key).cloned() != report.clone().map(Some) {
                    let path = format!("{}{}", reports_prefix(&key), session.lease_id());
                    let sign = |report, process, member| ConfigUse { process, member, ..report };
                    let write = self.write_report(session, path, report.clone(), sign);
                    let default = report.as_ref().and_then(|report| report.default.clone());
                    let is_default_stored = match stored.get(&key) {
                        Some(earlier) => earlier.as_ref().is_some_and(|old| old.default == default),
                        None => default.is_none(),
                    };
                    writes.push(async move {
                        let mut written = Ok(());
                        if !is_default_stored {
                            written = write_default(session, &key, default, is_denied).await;
                        }
                        (written.and(write.await), key, report)
                    });
                }
            }
            let mut writes = stream::iter(writes).buffer_unordered(WRITES_AT_ONCE);
            while let Some((written, key, report)) = writes.next().await {
                match written {
                    Ok(()) if report.is_none() => drop(stored.remove(&key)),
                    Ok(()) => drop(stored.insert(key, report)),
                    Err(error) => {
                        let pause = if error.is_lasting_refusal() {
                            warning.note(&error);
                            REFUSAL_PAUSE
                        } else {
                            pauses.next()
                        };
                        let at = Instant::now() + pause;
                        retry_at = Some(retry_at.map_or(at, |earlier| at.min(earlier)));
                        stored.insert(key, None);
                    }
                }
            }
            let changed = changes.wait_for(|table| !table.unreported.is_empty()).map(drop);
            let Some(at) = retry_at else {
                pauses.reset();
                changed.await;
                continue;
            };
            if at <= Instant::now() || timeout_at(at, changed).await.is_err() {
                retry_at = None;
                let failed = stored.iter().filter(|(_, report)| report.is_none());
                keys.extend(failed.map(|(key, _)| key.clone()));
            }
        }
    }
}

/// Puts the default of `key` on the session, or deletes it. Only tools show it, so a process does
/// without the right. It asks only once, because each denial is a record in an audit log.
async fn write_default(
    session: &Session,
    key: &str,
    default: Option<String>,
    is_denied: &AtomicBool,
) -> Result<()> {
    if is_denied.load(Ordering::Relaxed) {
        return Ok(());
    }
    let client = session.client().for_sessions();
    let path = format!("{}{}", defaults_prefix(key), session.lease_id());
    let written = match default {
        Some(json) => client.put(path, json).lease(session.lease_id()).await.map(drop),
        None => client.delete(path).await.map(drop),
    };
    match written {
        Err(error) if !error.is_lasting_refusal() => return Err(error),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            is_denied.store(true, Ordering::Relaxed);
        }
        _ => {}
    }
    Ok(())
}
