//! The configurations and derived values that one service has open. The service reads from this
//! table whether it is ready, whether work may start, and what it has to report.
//!
//! A value is *unfit* if the process refuses the stored one when it opens the key, and finds no
//! earlier value, or one that may be outdated. A process that has had a fit value keeps it, also if
//! that is the default. What follows depends on when the application opens an unfit value:
//!
//! | opened | an unfit value |
//! |---|---|
//! | during the start, outside of work | blocks all work, and the first readiness |
//! | later, or by work | fails the call that opens it |
//!
//! A later value that was opened in an outage can turn out to be unfit. The application may have
//! given it to its work by then, so it blocks all work while it is open.

use super::uses::{ConfigRefusal, ConfigUse};
use crate::client::{Client, Task};
use crate::error::{Reason, Result};
use crate::types::{KeyValue, Revision};
use crate::util::vec_map::VecMap;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A process that gets no probes has started this long after a group has first served it.
const START_TIME: Duration = Duration::from_secs(5);
/// A good value that is opened after the start is reported only if it stays open this long. Each
/// request of a handler that opens one would cause two writes otherwise.
const REPORT_AFTER: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The name of the supervised work that is being polled.
    pub(crate) static IN_WORK: Arc<str>;
}

/// The revision and the keys of an anchor's saved state.
pub(crate) type SavedKeys = Arc<(Revision, BTreeMap<Bytes, KeyValue>)>;

/// How a service reads the saved state of its anchor.
pub(crate) struct SavedKeysReader {
    /// Returns `None` if the anchor cannot tell which keys the group has.
    pub(crate) read: Box<dyn Fn() -> BoxFuture<'static, Option<SavedKeys>> + Send + Sync>,
    /// Notified when no group serves the process, and the saved state has changed.
    pub(crate) changes: watch::Receiver<()>,
}

/// How far a process can rely on its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ValueStanding {
    /// The application does not have the value yet.
    #[default]
    Opening,
    /// The value is from the member's data, the saved state or the default, because the group has not answered.
    Provisional,
    /// The process has started with an earlier value. Other processes may accept the stored one.
    Earlier,
    /// Another process has accepted a later value than that earlier one.
    Outdated,
    Confirmed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ValueStatus {
    pub(super) standing: ValueStanding,
    /// 0 for the default.
    pub(super) revision: Revision,
    pub(super) refused: Option<ConfigRefusal>,
    pub(super) unknown_fields: Option<String>,
    /// Whether the anchor's saved state had no better value at the latest read.
    pub(super) fits_saved_state: bool,
    /// Whether the member's data lacked the key. The default is then as good as a value from there.
    pub(super) is_unset_at_member: bool,
    /// Whether the process has started with an earlier value, and cannot read all later ones.
    pub(super) may_lack_later: bool,
    /// Whether the group has shown that the key was not set, so that the default was the value.
    pub(super) is_default_confirmed: bool,
}

impl ValueStatus {
    fn is_default(&self) -> bool {
        self.revision.get() == 0
    }

    /// Whether the process has the default only because it has found nothing else.
    pub(super) fn lacks_value(&self) -> bool {
        self.is_default() && !self.is_default_confirmed
    }
}

struct OpenValue {
    status: ValueStatus,
    /// For a derived value, the id of its configuration.
    source: Option<u64>,
    /// For a derived value, the name of its type.
    derived: Option<String>,
    /// The default as JSON, for the report.
    default: Option<String>,
    allows_fallback: bool,
    is_of_start: bool,
    /// Whether all work of the process waits until this value is confirmed and fit.
    guards_work: bool,
    /// Whether the report includes the value also if it refuses nothing.
    is_lasting: bool,
    /// Keeps the value open after the application has dropped it.
    task: Option<Arc<Task>>,
}

impl OpenValue {
    fn is_confirmed_and_fit(&self) -> bool {
        self.status.standing == ValueStanding::Confirmed && self.unfitness().is_none()
    }

    /// The application may have read a value of the start once, and passed it to its work. A later
    /// value stays open for its report, and for the next call that opens it.
    fn stays_open(&self) -> bool {
        match self.is_of_start {
            true => !self.allows_fallback && !self.is_confirmed_and_fit(),
            false => self.status.refused.is_some(),
        }
    }

    /// What the process has in place of the stored value, if that is unfit.
    fn unfitness(&self) -> Option<&'static str> {
        let status = &self.status;
        if self.allows_fallback || status.refused.is_none() {
            None
        } else if status.lacks_value() {
            Some("has only its default")
        } else if status.standing == ValueStanding::Outdated {
            Some("its earlier value is outdated, because another process has accepted a later one")
        } else if status.may_lack_later {
            Some("its earlier value may be outdated, because it cannot read all later ones")
        } else {
            None
        }
    }

    /// `source` is the configuration of a derived value.
    fn delays_work(&self, source: Option<&Self>) -> bool {
        match self.status.standing {
            // The application has no value yet that it could give to its work.
            ValueStanding::Opening => false,
            ValueStanding::Provisional => !(self.allows_fallback && self.is_refused(source)),
            ValueStanding::Earlier => true,
            ValueStanding::Outdated | ValueStanding::Confirmed => self.lags_behind(source),
        }
    }

    fn delays_readiness(&self, source: Option<&Self>) -> bool {
        match self.status.standing {
            ValueStanding::Opening | ValueStanding::Earlier => true,
            // The group is silent, and the anchor has no better value.
            ValueStanding::Provisional if self.matches_anchor(source) => false,
            ValueStanding::Provisional if self.is_refused(source) => !self.allows_fallback,
            ValueStanding::Provisional => {
                let of_config = &source.unwrap_or(self).status;
                self.status.is_default()
                    && !(of_config.is_default() && of_config.is_unset_at_member)
            }
            ValueStanding::Outdated | ValueStanding::Confirmed => {
                self.lags_behind(source) && self.status.is_default()
            }
        }
    }

    /// Whether the configuration itself refuses the stored value.
    fn is_refused(&self, source: Option<&Self>) -> bool {
        source.unwrap_or(self).status.refused.is_some()
    }

    /// Whether a derived value has yet to be built from the value of its configuration.
    fn lags_behind(&self, source: Option<&Self>) -> bool {
        let ValueStatus { revision, refused, .. } = &self.status;
        let seen = refused.as_ref().map_or(*revision, |refusal| refusal.revision);
        source.is_some_and(|source| source.status.revision != seen)
    }

    fn matches_anchor(&self, source: Option<&Self>) -> bool {
        let Some(of_source) = source else { return self.status.fits_saved_state };
        of_source.status.fits_saved_state
            && self.status.refused.is_none()
            && !self.lags_behind(source)
    }

    fn explain_unfitness(&self, key: &str) -> Option<String> {
        let lack = self.unfitness()?;
        let reason = &self.status.refused.as_ref()?.reason;
        let key = key.escape_debug();
        Some(format!(
            "this process refuses the configuration {key}, and {lack}: {reason}. Let this release \
             read the stored value, as with `#[serde(default)]` on a new field, or store one that \
             it accepts with `quorate config set {key}`"
        ))
    }
}

/// All maps and sets are by the key of the configuration.
#[derive(Default)]
pub(crate) struct ConfigTable {
    values: BTreeMap<String, VecMap<u64, OpenValue>>,
    last_id: u64,
    /// The reasons why the service does no work, and does not become ready.
    pub(crate) blocking: BTreeMap<String, String>,
    /// The start of work waits for these.
    pub(crate) unconfirmed: BTreeSet<String>,
    /// The first readiness waits for these.
    pub(crate) awaited: BTreeSet<String>,
    /// The report may have changed.
    pub(crate) unreported: BTreeSet<String>,
    /// These were opened without the group, which has not answered since.
    provisional: BTreeSet<String>,
    /// The revision for which each kind of warning or record was last made.
    noted: BTreeMap<String, VecMap<&'static str, Revision>>,
}

impl ConfigTable {
    /// Derives the entries of `key` in the other collections from its values.
    fn note_change(&mut self, key: &str) {
        self.blocking.remove(key);
        self.unconfirmed.remove(key);
        self.awaited.remove(key);
        self.provisional.remove(key);
        self.unreported.insert(key.to_owned());
        let Some(values) = self.values.get(key).filter(|it| !it.is_empty()) else {
            self.values.remove(key);
            return;
        };
        for value in values.values() {
            if value.status.standing == ValueStanding::Provisional {
                self.provisional.insert(key.to_owned());
            }
            if !value.guards_work {
                continue;
            }
            let source = value.source.and_then(|id| values.get(&id));
            if value.delays_work(source) {
                self.unconfirmed.insert(key.to_owned());
            }
            if value.is_of_start && value.delays_readiness(source) {
                self.awaited.insert(key.to_owned());
            }
            if let Some(reason) = value.explain_unfitness(key) {
                self.blocking.insert(key.to_owned(), reason);
            }
        }
    }

    /// The report for all values of `key`, without the names of the process.
    pub(crate) fn use_of(&self, key: &str) -> Option<ConfigUse> {
        let is_reported = |value: &&OpenValue| {
            value.status.standing != ValueStanding::Opening
                && (value.is_lasting || value.status.refused.is_some())
        };
        let values = Vec::from_iter(self.values.get(key)?.values().filter(is_reported));
        let statuses = || values.iter().map(|value| &value.status);
        let refusals = statuses().filter_map(|status| status.refused.clone());
        let derived = BTreeSet::from_iter(values.iter().filter_map(|value| value.derived.clone()));
        let mut with_default = values.iter().filter(|value| value.status.is_default());
        Some(ConfigUse {
            default: with_default.find_map(|value| value.default.clone()),
            revision: statuses().map(|status| status.revision).min()?,
            refused: refusals.max_by_key(|refusal| refusal.revision),
            is_blocked: self.blocking.contains_key(key),
            unknown_fields: statuses().find_map(|status| status.unknown_fields.clone()),
            derived: Vec::from_iter(derived),
            ..ConfigUse::default()
        })
    }

    pub(crate) fn open_keys(&self) -> BTreeSet<String> {
        self.values.keys().cloned().collect()
    }
}

/// What the table means for the start of work.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct WorkGate {
    pub(crate) blocking: Option<String>,
    pub(crate) is_unconfirmed: bool,
}

/// Work waits for the summaries beside the table. Each change of the table would wake all work.
#[derive(Default)]
pub(crate) struct OpenConfigs {
    pub(crate) table: watch::Sender<ConfigTable>,
    pub(crate) gate: watch::Sender<WorkGate>,
    pub(crate) is_blocked: watch::Sender<bool>,
    /// Notified when a good value has replaced a refused one.
    pub(crate) corrections: watch::Sender<()>,
    /// Whether the process has passed a readiness probe.
    pub(crate) was_ready: AtomicBool,
    /// When a group has first served the process.
    pub(crate) first_served: OnceLock<Instant>,
    pub(crate) read_saved: Option<SavedKeysReader>,
}

impl OpenConfigs {
    pub(crate) fn is_starting(&self) -> bool {
        let has_started = self.first_served.get().is_some_and(|at| at.elapsed() > START_TIME);
        !has_started && !self.was_ready.load(Ordering::Relaxed)
    }

    /// Call this under the lock of `table`, so that the summaries change in the same order.
    fn note_change(&self, table: &mut ConfigTable, key: &str) {
        table.note_change(key);
        let blocking = table.blocking.values().next().cloned();
        let is_blocked = blocking.is_some();
        let gate = WorkGate { blocking, is_unconfirmed: !table.unconfirmed.is_empty() };
        self.gate.send_if_modified(|old| std::mem::replace(old, gate) != *old);
        self.is_blocked.send_if_modified(|old| std::mem::replace(old, is_blocked) != is_blocked);
    }

    /// Whether another configuration has waited for the group in vain, and still does.
    pub(super) fn is_group_silent(&self) -> bool {
        !self.table.borrow().provisional.is_empty()
    }
}

/// The row of one value in the table. Dropping it removes the row.
pub(super) struct ConfigRow {
    pub(super) configs: Arc<OpenConfigs>,
    pub(super) allows_fallback: bool,
    /// For a derived value, the name of its type.
    pub(super) derived: Option<String>,
    is_of_start: bool,
    /// Whether supervised work opens the value, and may use it at once.
    is_for_work: bool,
    key: String,
    id: u64,
}

impl ConfigRow {
    pub(super) fn new(
        configs: Arc<OpenConfigs>,
        key: &str,
        allows_fallback: bool,
        is_for_work: bool,
    ) -> Self {
        let is_of_start = !is_for_work && configs.is_starting();
        let value = OpenValue {
            status: ValueStatus::default(),
            source: None,
            derived: None,
            default: None,
            allows_fallback,
            is_of_start,
            guards_work: is_of_start,
            is_lasting: is_of_start,
            task: None,
        };
        let mut id = 0;
        configs.table.send_modify(|table| {
            table.last_id += 1;
            id = table.last_id;
            table.values.entry(key.to_owned()).or_default().insert(id, value);
            configs.note_change(table, key);
        });
        let key = key.to_owned();
        Self { configs, allows_fallback, derived: None, is_of_start, is_for_work, key, id }
    }

    pub(super) fn for_derived(&self, type_name: &str) -> Self {
        let configs = Arc::clone(&self.configs);
        let mut row = Self::new(configs, &self.key, self.allows_fallback, is_in_work());
        row.derived = Some(without_modules(type_name));
        row.edit(|value| {
            value.source = Some(self.id);
            value.derived.clone_from(&row.derived);
        });
        row
    }

    pub(super) fn set_default(&self, json: Option<String>) {
        self.edit(|value| value.default = json);
    }

    pub(super) fn publish(&self, status: ValueStatus) {
        let mut is_corrected = false;
        self.edit(|value| {
            is_corrected = value.status.refused.is_some() && status.refused.is_none();
            value.status = status;
            if !value.is_of_start && value.is_confirmed_and_fit() {
                value.guards_work = false;
            }
            if value.stays_open() { None } else { value.task.take() }
        });
        if is_corrected {
            self.configs.corrections.send_replace(());
        }
    }

    /// Decides whether the application gets the value that `task` keeps current. During the start
    /// it always does.
    pub(super) async fn admit(&self, task: &Arc<Task>) -> Result<()> {
        if self.is_of_start {
            self.keep_open(task);
            return Ok(());
        }
        let is_decided = |value: &OpenValue| match value.status.standing {
            _ if value.unfitness().is_some() => true,
            ValueStanding::Provisional
                if value.allows_fallback && value.status.refused.is_some() =>
            {
                true
            }
            ValueStanding::Provisional => !self.is_for_work,
            ValueStanding::Opening | ValueStanding::Earlier => false,
            ValueStanding::Outdated | ValueStanding::Confirmed => true,
        };
        let mut table = self.configs.table.subscribe();
        _ = table.wait_for(|table| self.value_in(table).is_none_or(is_decided)).await;
        let mut refusal = None;
        let mut guards_work = false;
        self.edit(|value| {
            refusal = value.explain_unfitness(&self.key);
            guards_work = refusal.is_none() && !value.is_confirmed_and_fit();
            value.guards_work = guards_work;
        });
        if !guards_work {
            self.keep_open(task);
        }
        match refusal {
            Some(detail) => Err(Reason::ValueRefused { detail }.into()),
            None => Ok(()),
        }
    }

    /// Keeps `task` running while the value has to stay open, unless a similar value does so.
    fn keep_open(&self, task: &Arc<Task>) {
        let is_similar = |other: &OpenValue| {
            other.is_of_start == self.is_of_start
                && other.allows_fallback == self.allows_fallback
                && other.derived == self.derived
        };
        self.edit_values(|all| {
            let is_first = !all.values().any(|other| other.task.is_some() && is_similar(other));
            if let Some(value) = all.get_mut(&self.id)
                && is_first
                && value.stays_open()
            {
                value.task = Some(Arc::clone(task));
            }
        });
    }

    /// The standing of another open value that has the same earlier value, for the same reason.
    pub(super) fn known_standing(&self, own: &ValueStatus) -> Option<ValueStanding> {
        let table = self.configs.table.borrow();
        let same = table.values.get(&self.key)?.values().filter(|other| {
            !other.allows_fallback
                && other.derived == self.derived
                && other.status.revision == own.revision
                && other.status.refused == own.refused
        });
        let mut standings = same.map(|other| other.status.standing);
        standings
            .find(|standing| matches!(standing, ValueStanding::Outdated | ValueStanding::Confirmed))
    }

    pub(super) async fn report_if_lasting(&self, client: &Client) -> ! {
        if !self.is_of_start {
            client.sleep(REPORT_AFTER).await;
            self.edit(|value| value.is_lasting = true);
        }
        pending().await
    }

    /// Returns `true` once for each key, `subject` and `revision`. A handler may open the key for
    /// each request.
    pub(super) fn is_first_time(&self, subject: &'static str, revision: Revision) -> bool {
        self.configs.table.send_if_modified(|table| {
            let noted = table.noted.entry(self.key.clone()).or_default();
            noted.insert(subject, revision) != Some(revision)
        })
    }

    pub(super) fn has_noted(&self, subject: &'static str) -> bool {
        let table = self.configs.table.borrow();
        table.noted.get(&self.key).is_some_and(|noted| noted.contains_key(&subject))
    }

    fn value_in<'a>(&self, table: &'a ConfigTable) -> Option<&'a OpenValue> {
        table.values.get(&self.key)?.get(&self.id)
    }

    fn edit<R>(&self, edit: impl FnOnce(&mut OpenValue) -> R) {
        self.edit_values(|all| all.get_mut(&self.id).map(edit));
    }

    /// The result of `edit` is dropped after the lock, because the end of a task removes its row.
    fn edit_values<R>(&self, edit: impl FnOnce(&mut VecMap<u64, OpenValue>) -> R) {
        let mut result = None;
        self.configs.table.send_modify(|table| {
            result = table.values.get_mut(&self.key).map(edit);
            self.configs.note_change(table, &self.key);
        });
        drop(result);
    }
}

impl Drop for ConfigRow {
    fn drop(&mut self) {
        self.edit_values(|all| all.remove(&self.id));
    }
}

pub(crate) fn is_in_work() -> bool {
    IN_WORK.try_with(|_| ()).is_ok()
}

/// The module of a type can differ between releases, and between versions of Rust.
fn without_modules(type_name: &str) -> String {
    let words = type_name.split_inclusive(['<', '(', '[', '&', ' ']);
    words.filter_map(|word| word.rsplit("::").next()).collect()
}
