//! The value that a process uses, and its metrics. A configuration and a derived value each have one.
//!
//! A task changes the value through the [`ValueUpdater`]. The application reads it through clones of the [`LocalValue`].

use crate::client::{Client, Task};
use crate::error::{Error, Result};
use crate::recipes::meters::{CounterMeter, GaugeMeter, Metric, RaisedGauge};
use crate::recipes::range_watch::{end_of_copy, next_change, until_end};
use crate::types::Revision;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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

#[derive(Clone)]
pub(super) struct ConfigMeters {
    /// `None` without a label: the revisions of different keys would overwrite each other.
    revision: Option<GaugeMeter>,
    /// `None` for a derived value, whose configuration counts already.
    stale: Option<GaugeMeter>,
    refusing: GaugeMeter,
    refused: CounterMeter,
}

impl ConfigMeters {
    pub(super) fn new(name: Option<&'static str>) -> Self {
        let label = Some(("config", name.unwrap_or("")));
        Self {
            revision: name.map(|_| GaugeMeter::new(REVISION, label)),
            stale: Some(GaugeMeter::new(STALE, label)),
            refusing: GaugeMeter::new(REFUSING, label),
            refused: CounterMeter::new(REFUSED, label),
        }
    }

    pub(super) fn of_derived(&self) -> Self {
        Self { revision: None, stale: None, ..self.clone() }
    }
}

struct State<T> {
    value: Arc<T>,
    /// The revision at which the value was written; 0 for the application's default.
    revision: Revision,
    last_error: Option<Error>,
    end: Option<Error>,
    /// The gauges are here and not in the task, so that they stay raised for as long as the application reads the value.
    refusing: Option<RaisedGauge>,
    stale: Option<RaisedGauge>,
}

pub(super) struct ValueUpdater<T> {
    sender: watch::Sender<State<T>>,
    meters: ConfigMeters,
    /// True while the group has not confirmed a value that was opened in an outage. A derived value
    /// shares this flag with its configuration.
    pub(super) is_provisional: Arc<AtomicBool>,
}

impl<T> ValueUpdater<T> {
    pub(super) fn new(value: Arc<T>, revision: Revision, meters: ConfigMeters) -> Self {
        let state =
            State { value, revision, last_error: None, end: None, refusing: None, stale: None };
        let updater =
            Self { sender: watch::Sender::new(state), meters, is_provisional: Arc::default() };
        updater.meter_revision(revision);
        updater
    }

    /// Puts a value into effect. Wakes the callers of `changed` if its revision is another one.
    pub(super) fn take_effect(&self, value: Arc<T>, revision: Revision) {
        self.meter_revision(revision);
        self.sender.send_if_modified(|state| {
            (state.value, state.last_error, state.refusing) = (value, None, None);
            std::mem::replace(&mut state.revision, revision) != revision
        });
    }

    /// Reports a value that has no effect.
    pub(super) fn report_refusal(&self, error: Error) {
        tracing::warn!(%error, "a stored value is refused; the last good one stays");
        self.meters.refused.increment();
        self.change_silently(|state| {
            state.last_error = Some(error);
            state.refusing.get_or_insert_with(|| self.meters.refusing.raise());
        });
    }

    pub(super) fn report_unstored_default(&self, error: Error) {
        tracing::warn!(%error, "a default value cannot be stored, so only this process uses it");
        self.change_silently(|state| state.last_error = Some(error));
    }

    pub(super) fn is_provisional(&self) -> bool {
        self.is_provisional.load(Ordering::Acquire)
    }

    pub(super) fn set_provisional(&self, is_provisional: bool) {
        self.is_provisional.store(is_provisional, Ordering::Release);
    }

    /// Keeps the metric of staleness current.
    pub(super) async fn sample_staleness(&self, client: &Client) -> Infallible {
        // `has_stale_watches` makes the client's watches poll more often, so a program without metrics does not call it.
        while cfg!(feature = "metrics") && client.ended().is_none() {
            self.meter_staleness(self.is_provisional() || client.has_stale_watches());
            client.sleep(STALE_SAMPLE).await;
        }
        pending().await
    }

    /// Runs `updates` until it fails, and leaves its error for the application.
    pub(super) async fn run_to_end(&self, updates: impl Future<Output = Error>) {
        let error = until_end(updates).await;
        self.sender.send_modify(|state| state.end = Some(error));
    }

    fn meter_revision(&self, revision: Revision) {
        if let Some(meter) = &self.meters.revision {
            meter.set(revision.get() as f64);
        }
    }

    fn meter_staleness(&self, is_stale: bool) {
        let meter = self.meters.stale.as_ref().filter(|_| is_stale);
        self.change_silently(|state| {
            state.stale = meter.map(|meter| state.stale.take().unwrap_or_else(|| meter.raise()));
        });
    }

    fn change_silently(&self, change: impl FnOnce(&mut State<T>)) {
        self.sender.send_if_modified(|state| {
            change(state);
            false
        });
    }
}

impl<T> Drop for ValueUpdater<T> {
    /// The task has ended, or its runtime has. The application can go on reading a value that no longer changes.
    fn drop(&mut self) {
        self.meter_staleness(!self.sender.is_closed());
    }
}

pub(super) struct LocalValue<T> {
    pub(super) client: Client,
    state: watch::Receiver<State<T>>,
    pub(super) is_provisional: Arc<AtomicBool>,
    /// Owns the task that updates the state.
    _task: Arc<Task>,
}

impl<T> Clone for LocalValue<T> {
    fn clone(&self) -> Self {
        let mut state = self.state.clone();
        // A new clone reports only changes from now on.
        state.mark_unchanged();
        Self {
            client: self.client.clone(),
            state,
            is_provisional: self.is_provisional.clone(),
            _task: self._task.clone(),
        }
    }
}

impl<T> LocalValue<T> {
    /// Spawns the future that `task` makes of the updater.
    pub(super) fn updated_by<F>(
        client: &Client,
        updater: ValueUpdater<T>,
        task: impl FnOnce(ValueUpdater<T>) -> F,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let state = updater.sender.subscribe();
        Self {
            client: client.clone(),
            state,
            is_provisional: updater.is_provisional.clone(),
            _task: Arc::new(client.spawn(task(updater))),
        }
    }

    pub(super) fn current(&self) -> (Arc<T>, Revision) {
        let state = self.state.borrow();
        (state.value.clone(), state.revision)
    }

    pub(super) fn revision(&self) -> Revision {
        self.state.borrow().revision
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
        next_change(&mut self.state, &self.client, |state| &state.end, |state| state.value.clone())
            .await
    }
}
