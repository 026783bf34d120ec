//! The value that a process uses, and its metrics. A configuration and a derived value each have one.
//!
//! A task changes the value through the [`ValueUpdater`]. The application reads it through clones of the [`LocalValue`].

use super::earlier_value::is_outdated;
use super::history::ValueHistory;
use super::open_configs::{ConfigRow, SavedKeysReader, ValueStanding, ValueStatus};
use super::uses::ConfigRefusal;
use crate::client::{Client, Task};
use crate::error::{Error, Reason, Result};
use crate::recipes::support::range_watch::{end_of_copy, next_change, until_end};
use crate::types::Revision;
use crate::util::metrics::{CounterMetric, GaugeMetric, Metric, MetricStore, RaisedGauge};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

const REVISION: Metric = Metric {
    name: "quorate_config_revision",
    meaning: "The revision of the value that this process uses; 0 for the default",
};
const STALE: Metric = Metric {
    name: "quorate_config_stale",
    meaning: "Open configurations whose value may be outdated",
};
const REFUSING: Metric = Metric {
    name: "quorate_config_refusing",
    meaning: "Open configurations and derived values that refuse the stored value now, and use an earlier one",
};
const REFUSED: Metric = Metric {
    name: "quorate_config_refused_total",
    meaning: "Stored values that a configuration or a derived value has refused",
};

/// How often the metric of staleness is updated.
const STALE_SAMPLE: Duration = Duration::from_secs(1);
const REASON_CHARS_MAX: usize = 500;

#[derive(Clone)]
pub(super) struct ConfigMetrics {
    /// `None` without a label: the revisions of different keys would overwrite each other.
    revision: Option<GaugeMetric>,
    /// `None` for a derived value, whose configuration counts already.
    stale: Option<GaugeMetric>,
    refusing: GaugeMetric,
    refused: CounterMetric,
}

impl ConfigMetrics {
    pub(super) fn new(store: &MetricStore, name: Option<&'static str>) -> Self {
        let label = &[("config", name.unwrap_or(""))];
        Self {
            revision: name.map(|_| GaugeMetric::new(store, REVISION, label)),
            stale: Some(GaugeMetric::new(store, STALE, label)),
            refusing: GaugeMetric::new(store, REFUSING, label),
            refused: CounterMetric::new(store, REFUSED, label),
        }
    }

    pub(super) fn of_derived(&self) -> Self {
        Self { revision: None, stale: None, ..self.clone() }
    }
}

struct State<T> {
    value: Arc<T>,
    status: ValueStatus,
    /// The revision at which this process first saw these bytes.
    changed_at: Revision,
    /// Signals each write, also one of the same bytes, and the end of a provisional value.
    writes: watch::Sender<()>,
    /// The stored form of the value. `None` for the default, and for a derived value.
    stored: Option<Bytes>,
    /// The newest revision of the group at which this process knows the key. A write of this
    /// process takes effect before the watch reports it, and older reports must not undo it.
    known_at: Revision,
    last_error: Option<Error>,
    end: Option<Error>,
    /// The gauges are here and not in the task, so that they stay raised for as long as the application reads the value.
    refusing: Option<RaisedGauge>,
    stale: Option<RaisedGauge>,
}

/// Where a value comes from. The fields are those of `State`.
pub(super) struct ValueOrigin {
    pub(super) revision: Revision,
    pub(super) stored: Option<Bytes>,
    pub(super) known_at: Revision,
    pub(super) unknown_fields: Option<String>,
}

impl ValueOrigin {
    pub(super) fn of_write(revision: Revision, stored: &[u8], known_at: Revision) -> Self {
        // A slice of a large answer would keep all of it in memory.
        Self {
            revision,
            stored: Some(Bytes::copy_from_slice(stored)),
            ..Self::of_default(known_at)
        }
    }

    pub(super) fn of_default(known_at: Revision) -> Self {
        Self { revision: 0.into(), stored: None, known_at, unknown_fields: None }
    }
}

pub(super) struct ValueUpdater<T> {
    sender: watch::Sender<State<T>>,
    metrics: ConfigMetrics,
    /// `None` outside of a service.
    pub(super) row: Option<ConfigRow>,
    /// True while the group has not confirmed a value that was opened in an outage. A derived value
    /// shares this flag with its configuration.
    pub(super) is_provisional: Arc<AtomicBool>,
}

impl<T> ValueUpdater<T> {
    pub(super) fn new(
        value: Arc<T>,
        revision: Revision,
        metrics: ConfigMetrics,
        row: Option<ConfigRow>,
    ) -> Self {
        let state = State {
            value,
            status: ValueStatus { revision, ..ValueStatus::default() },
            changed_at: revision,
            writes: watch::Sender::new(()),
            stored: None,
            known_at: 0.into(),
            last_error: None,
            end: None,
            refusing: None,
            stale: None,
        };
        let updater = Self {
            sender: watch::Sender::new(state),
            metrics,
            row,
            is_provisional: Arc::default(),
        };
        updater.record_revision(revision);
        updater
    }

    /// Puts a value into effect. Returns whether that is a change, which wakes the callers of
    /// `changed`. The same bytes under a new revision are no change.
    pub(super) fn take_effect(&self, value: Arc<T>, origin: ValueOrigin) -> bool {
        self.change(|state| {
            if origin.known_at < state.known_at {
                return false;
            }
            let is_change = match origin.stored {
                Some(_) => origin.stored != state.stored,
                None => origin.revision != state.status.revision,
            };
            self.record_revision(origin.revision);
            state.status.revision = origin.revision;
            state.stored = origin.stored;
            state.known_at = origin.known_at;
            state.last_error = None;
            state.refusing = None;
            state.status.refused = None;
            state.status.may_lack_later = false;
            state.status.unknown_fields = origin.unknown_fields;
            if let ValueStanding::Earlier | ValueStanding::Outdated = state.status.standing {
                state.status.standing = ValueStanding::Confirmed;
            }
            if is_change {
                state.value = value;
                state.changed_at = origin.revision;
            }
            state.writes.send_replace(());
            is_change
        })
    }

    /// Keeps the value under a new revision, and wakes no caller of `changed`.
    pub(super) fn set_revision(&self, revision: Revision) {
        self.change_silently(|state| state.status.revision = revision);
    }

    /// Reports that the value of `revision` has no effect.
    pub(super) fn report_refusal(&self, error: Error, revision: Revision, known_at: Revision) {
        let lacks_value = self.sender.borrow().status.lacks_value();
        let is_derived = self.row.as_ref().is_some_and(|row| row.derived.is_some());
        let subject = if is_derived { "derived refusal" } else { "refusal" };
        match lacks_value {
            _ if !self.is_first_time(subject, revision) => {}
            true => tracing::warn!(%error, "a stored value is refused; only the default is left"),
            false => {
                tracing::warn!(%error, "a stored value is refused; the last known good value stays")
            }
        }
        let reason = error.to_string().chars().take(REASON_CHARS_MAX).collect();
        self.metrics.refused.increment();
        self.change_silently(|state| {
            if known_at >= state.known_at {
                state.known_at = known_at;
                state.last_error = Some(error);
                state.status.refused = Some(ConfigRefusal { revision, reason });
                state.refusing.get_or_insert_with(|| self.metrics.refusing.raise());
            }
        });
    }

    /// Tells the service that the group will not confirm a provisional value.
    pub(super) fn report_denial(&self, error: &Error) {
        let refusal = ConfigRefusal { revision: 0.into(), reason: error.to_string() };
        self.change_silently(|state| state.status.refused = Some(refusal));
    }

    /// Notes that the default is, or has been, the value that all processes use.
    pub(super) fn confirm_default(&self) {
        self.change_silently(|state| state.status.is_default_confirmed = true);
    }

    /// The reason why the process has its default in place of the stored value.
    pub(super) fn refusal_without_value(&self) -> Option<Error> {
        let state = self.sender.borrow();
        if state.status.lacks_value() { state.last_error.clone() } else { None }
    }

    pub(super) fn is_first_time(&self, subject: &'static str, revision: Revision) -> bool {
        self.row.as_ref().is_none_or(|row| row.is_first_time(subject, revision))
    }

    /// Has no effect once the group has confirmed a value: a running process keeps its value.
    pub(super) fn set_may_lack_later(&self, may_lack_later: bool) {
        self.change_silently(|State { status, .. }| {
            if let ValueStanding::Opening | ValueStanding::Provisional = status.standing {
                status.may_lack_later = may_lack_later;
            }
        });
    }

    pub(super) fn set_fits_saved_state(&self, fits_saved_state: bool) {
        self.change_silently(|state| state.status.fits_saved_state = fits_saved_state);
    }

    pub(super) fn note_unset_at_member(&self) {
        self.change_silently(|state| state.status.is_unset_at_member = true);
    }

    pub(super) fn saved_state_reader(&self) -> Option<&SavedKeysReader> {
        self.row.as_ref()?.configs.read_saved.as_ref()
    }

    pub(super) fn revision(&self) -> Revision {
        self.sender.borrow().status.revision
    }

    pub(super) fn has_refused(&self, revision: Revision) -> bool {
        self.sender.borrow().status.refused.as_ref().is_some_and(|it| it.revision == revision)
    }

    pub(super) fn is_refusing(&self) -> bool {
        self.sender.borrow().last_error.is_some()
    }

    pub(super) fn is_provisional(&self) -> bool {
        self.is_provisional.load(Ordering::Acquire)
    }

    /// Records whether the value is only from the member's data, the saved state or the default, or else comes from the
    /// group.
    pub(super) fn set_provisional(&self, is_provisional: bool) {
        self.is_provisional.store(is_provisional, Ordering::Release);
        let is_strict = self.row.as_ref().is_some_and(|it| !it.allows_fallback);
        self.change_silently(|State { status, writes, .. }| {
            writes.send_replace(());
            let is_earlier = status.refused.is_some() && !status.lacks_value();
            status.standing = match (is_provisional, is_strict && is_earlier) {
                (true, _) => ValueStanding::Provisional,
                (false, true) => ValueStanding::Earlier,
                (false, false) => ValueStanding::Confirmed,
            };
        });
    }

    /// If the process has started with an earlier value, decides whether that is outdated.
    pub(super) async fn check_earlier_value(&self, history: &ValueHistory) -> ! {
        let mut writes = self.sender.borrow().writes.subscribe();
        while self.sender.borrow().status.standing == ValueStanding::Provisional {
            _ = writes.changed().await;
        }
        let status = self.sender.borrow().status.clone();
        if let Some(row) = &self.row
            && status.standing == ValueStanding::Earlier
        {
            let is_outdated =
                Box::pin(is_outdated(history, status.revision, row.derived.as_deref()));
            let standing = match row.known_standing(&status) {
                Some(known) => known,
                None if is_outdated.await => ValueStanding::Outdated,
                None => ValueStanding::Confirmed,
            };
            self.change_silently(|State { status, .. }| {
                if status.standing == ValueStanding::Earlier {
                    status.standing = standing;
                }
            });
        }
        pending().await
    }

    /// Keeps the metric of staleness current.
    pub(super) async fn sample_staleness(&self, client: &Client) -> ! {
        // `has_stale_watches` makes the client's watches poll more often, so a program without metrics does not call it.
        while cfg!(feature = "metrics") && client.ended().is_none() {
            self.record_staleness(self.is_provisional() || client.has_stale_watches());
            client.sleep(STALE_SAMPLE).await;
        }
        pending().await
    }

    /// Runs `updates` until it fails, and leaves its error for the application.
    pub(super) async fn run_to_end(&self, updates: impl Future<Output = Error>) {
        let error = until_end(updates).await;
        self.sender.send_modify(|state| state.end = Some(error));
    }

    fn record_revision(&self, revision: Revision) {
        if let Some(metric) = &self.metrics.revision {
            metric.set(revision.get() as f64);
        }
    }

    fn record_staleness(&self, is_stale: bool) {
        let metric = self.metrics.stale.as_ref().filter(|_| is_stale);
        self.change_silently(|state| {
            state.stale = metric.map(|metric| state.stale.take().unwrap_or_else(|| metric.raise()));
        });
    }

    fn change_silently(&self, change: impl FnOnce(&mut State<T>)) {
        self.change(|state| {
            change(state);
            false
        });
    }

    /// Updates the service's table under the lock of the state, so that both change in one order.
    fn change(&self, change: impl FnOnce(&mut State<T>) -> bool) -> bool {
        self.sender.send_if_modified(|state| {
            let before = state.status.clone();
            let wakes_readers = change(state);
            if let Some(row) = self.row.as_ref().filter(|_| state.status != before) {
                row.publish(state.status.clone());
            }
            wakes_readers
        })
    }
}

impl<T> Drop for ValueUpdater<T> {
    /// The task has ended, or its runtime has. The application can go on reading a value that no longer changes.
    fn drop(&mut self) {
        self.record_staleness(!self.sender.is_closed());
    }
}

pub(super) struct LocalValue<T> {
    pub(super) client: Client,
    state: watch::Receiver<State<T>>,
    /// Weak, because the end of the updater tells the readers that the task has ended.
    pub(super) updater: Weak<ValueUpdater<T>>,
    pub(super) is_provisional: Arc<AtomicBool>,
    /// Owns the task that updates the state.
    task: Arc<Task>,
    /// Whether the application has written the value through this clone.
    pub(super) has_written: AtomicBool,
    /// Whether `changed` has returned a value on this clone.
    has_reported: bool,
}

impl<T> Clone for LocalValue<T> {
    fn clone(&self) -> Self {
        let mut state = self.state.clone();
        // A new clone reports only changes from now on.
        state.mark_unchanged();
        Self {
            client: self.client.clone(),
            state,
            updater: self.updater.clone(),
            is_provisional: self.is_provisional.clone(),
            task: self.task.clone(),
            has_written: false.into(),
            has_reported: false,
        }
    }
}

impl<T> LocalValue<T> {
    /// Spawns the future that `task` makes of the updater.
    pub(super) fn updated_by<F>(
        client: &Client,
        updater: ValueUpdater<T>,
        task: impl FnOnce(Arc<ValueUpdater<T>>) -> F,
    ) -> Self
    where
        T: Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let updater = Arc::new(updater);
        let state = updater.sender.subscribe();
        let updates = Box::pin(task(Arc::clone(&updater)));
        let task = Arc::new(client.spawn(run_task(client.clone(), Arc::clone(&updater), updates)));
        Self {
            client: client.clone(),
            state,
            updater: Arc::downgrade(&updater),
            is_provisional: updater.is_provisional.clone(),
            task,
            has_written: false.into(),
            has_reported: false,
        }
    }

    /// In a service, fails if the application must not get the value.
    pub(super) async fn admit(&self) -> Result<()> {
        let Some(updater) = self.updater.upgrade() else { return Ok(()) };
        let Some(row) = &updater.row else { return Ok(()) };
        select_biased! {
            admitted = row.admit(&self.task).fuse() => admitted,
            () = self.client.sleep(Duration::MAX).fuse() => Err(Reason::Closed.into()),
        }
    }

    pub(super) fn current(&self) -> (Arc<T>, Revision) {
        let state = self.state.borrow();
        (state.value.clone(), state.status.revision)
    }

    pub(super) fn revision(&self) -> Revision {
        self.state.borrow().status.revision
    }

    /// Whether this process has used the bytes `stored` ever since `revision`.
    pub(super) fn has_used_since(&self, revision: Revision, stored: &Bytes) -> bool {
        let state = self.state.borrow();
        (state.changed_at..=state.status.revision).contains(&revision)
            && state.stored.as_ref() == Some(stored)
    }

    pub(super) fn is_default_confirmed(&self) -> bool {
        self.state.borrow().status.is_default_confirmed
    }

    pub(super) fn writes(&self) -> watch::Receiver<()> {
        self.state.borrow().writes.subscribe()
    }

    pub(super) fn last_error(&self) -> Option<Error> {
        self.state.borrow().last_error.clone()
    }

    pub(super) fn ended(&self) -> Option<Error> {
        end_of_copy(&self.state, &self.client, |state| &state.end)
    }

    pub(super) fn is_stale(&self) -> bool {
        self.ended().is_some()
            || self.is_provisional.load(Ordering::Acquire)
            || self.client.has_stale_watches()
    }

    pub(super) async fn changed(&mut self) -> Result<Arc<T>> {
        // `set` and then `changed` must return also if the value was stored already. If later
        // calls did so too, a program that answers each change with a `set` would never rest.
        if *self.has_written.get_mut() && !self.has_reported {
            self.state.mark_changed();
        }
        let next = next_change(&mut self.state, &self.client, |it| &it.end, |it| it.value.clone());
        next.await.inspect(|_| self.has_reported = true)
    }
}

async fn run_task<T>(
    client: Client,
    updater: Arc<ValueUpdater<T>>,
    updates: BoxFuture<'static, ()>,
) {
    let Some(row) = &updater.row else { return updates.await };
    select_biased! {
        () = updates.fuse() => {}
        never = row.report_if_lasting(&client).fuse() => never,
    }
}
