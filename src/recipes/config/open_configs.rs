//! The configurations and derived values that one service has open. The service reads from this
//! table whether it is ready, whether work may start, and what it has to report.

use super::uses::{ConfigRefusal, ConfigUse};
use crate::client::Task;
use crate::types::{KeyValue, Revision};
use crate::vec_map::VecMap;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// The revision and the keys of an anchor's backup.
pub(crate) type SavedKeys = Arc<(Revision, BTreeMap<Bytes, KeyValue>)>;

/// How a service reads the backup of its anchor.
pub(crate) struct SavedKeysReader {
    /// Returns `None` if the anchor cannot tell which keys the group has.
    pub(crate) read: Box<dyn Fn() -> BoxFuture<'static, Option<SavedKeys>> + Send + Sync>,
    /// Notified when no group serves the process, and the backup has changed.
    pub(crate) changes: watch::Receiver<()>,
}

/// How far a process can rely on its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ValueStanding {
    /// The application does not have the value yet.
    #[default]
    Opening,
    /// The value is a copy or the default, because the group has not answered.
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
    /// Whether the anchor's backup had no better value at the latest read.
    pub(super) fits_backup: bool,
}

struct OpenValue {
    status: ValueStatus,
    /// For a derived value, the id of its configuration.
    source: Option<u64>,
    allows_fallback: bool,
    /// Whether it was opened before the service was first ready.
    is_of_start: bool,
    /// Keeps a blocking value open, because the application may have read it once and dropped it.
    task: Option<Arc<Task>>,
}

impl OpenValue {
    fn is_fit(&self) -> bool {
        self.status.standing == ValueStanding::Confirmed && self.blocking_refusal().is_none()
    }

    fn blocking_refusal(&self) -> Option<&ConfigRefusal> {
        let ValueStatus { standing, revision, refused, .. } = &self.status;
        let is_unfit = revision.get() == 0 || *standing == ValueStanding::Outdated;
        refused.as_ref().filter(|_| is_unfit && !self.allows_fallback)
    }
}

/// All maps and sets are by the key of the configuration.
#[derive(Default)]
pub(crate) struct ConfigTable {
    values: BTreeMap<String, VecMap<u64, OpenValue>>,
    last_id: u64,
    /// The reasons why the service is not ready, and does no work.
    pub(crate) blocking: BTreeMap<String, String>,
    /// The start of work waits for these.
    pub(crate) unconfirmed: BTreeSet<String>,
    /// The first readiness waits for these.
    pub(crate) awaited: BTreeSet<String>,
    /// The report may have changed.
    pub(crate) unreported: BTreeSet<String>,
    has_logged_default: BTreeSet<String>,
}

impl ConfigTable {
    /// Derives the entries of `key` in the other collections from its values.
    fn note_change(&mut self, key: &str) {
        self.blocking.remove(key);
        self.unconfirmed.remove(key);
        self.awaited.remove(key);
        self.unreported.insert(key.to_owned());
        let Some(values) = self.values.get(key).filter(|it| !it.is_empty()) else {
            self.values.remove(key);
            return;
        };
        for value in values.values() {
            let ValueStatus { standing, revision, refused, .. } = &value.status;
            let is_default = revision.get() == 0;
            let seen = refused.as_ref().map_or(*revision, |it| it.revision);
            let source = value.source.and_then(|id| values.get(&id));
            let is_refused = source.unwrap_or(value).status.refused.is_some();
            let lags = source.is_some_and(|it| it.status.revision != seen);
            let (delays_work, delays_start) = match standing {
                ValueStanding::Opening => (false, true),
                ValueStanding::Provisional if value.allows_fallback && is_refused => (false, false),
                ValueStanding::Provisional => (true, is_default || is_refused),
                ValueStanding::Earlier => (true, true),
                ValueStanding::Outdated | ValueStanding::Confirmed => (lags, lags && is_default),
            };
            self.unconfirmed.extend(delays_work.then(|| key.to_owned()));
            let fits_backup = source.unwrap_or(value).status.fits_backup
                && *standing == ValueStanding::Provisional
                && (source.is_none() || (refused.is_none() && !lags));
            self.awaited.extend(
                (delays_start && !fits_backup && value.is_of_start).then(|| key.to_owned()),
            );
            if let Some(refusal) = value.blocking_refusal() {
                self.blocking.insert(key.to_owned(), explain(key, is_default, refusal));
            }
        }
    }

    /// The report for all values of `key`, without the names of the process.
    pub(crate) fn use_of(&self, key: &str) -> Option<ConfigUse> {
        let all = || self.values.get(key).into_iter().flat_map(VecMap::values).map(|it| &it.status);
        let opened = || all().filter(|it| it.standing != ValueStanding::Opening);
        Some(ConfigUse {
            revision: opened().map(|it| it.revision).min()?,
            refused: opened().filter_map(|it| it.refused.clone()).max_by_key(|it| it.revision),
            is_blocked: self.blocking.contains_key(key),
            unknown_fields: opened().find_map(|it| it.unknown_fields.clone()),
            ..ConfigUse::default()
        })
    }

    pub(crate) fn open_keys(&self) -> BTreeSet<String> {
        self.values.keys().cloned().collect()
    }
}

fn explain(key: &str, is_default: bool, refusal: &ConfigRefusal) -> String {
    let key = key.escape_debug();
    let lack = match is_default {
        true => "has only its default",
        false => "its earlier value is outdated, because another process has accepted a later one",
    };
    format!(
        "this process refuses the configuration {key}, and {lack}: {}. Let this release read the \
         stored value, as with `#[serde(default)]` on a new field, or store one that it accepts \
         with `quorate config set {key}`",
        refusal.reason
    )
}

#[derive(Default)]
pub(crate) struct OpenConfigs {
    pub(crate) table: watch::Sender<ConfigTable>,
    pub(crate) was_ready: AtomicBool,
    pub(crate) read_saved: Option<SavedKeysReader>,
}

impl OpenConfigs {
    /// Waits until work may use the values of `key`. Fails with the reason if one blocks it.
    pub(super) async fn check_key(&self, key: &str) -> Result<(), String> {
        let mut table = self.table.subscribe();
        let table =
            table.wait_for(|it| !it.unconfirmed.contains(key) || it.blocking.contains_key(key));
        table.await.ok().and_then(|it| it.blocking.get(key).cloned()).map_or(Ok(()), Err)
    }
}

/// The row of one value in the table. Dropping it removes the row.
pub(super) struct ConfigRow {
    pub(super) configs: Arc<OpenConfigs>,
    pub(super) allows_fallback: bool,
    key: String,
    id: u64,
}

impl ConfigRow {
    pub(super) fn new(configs: Arc<OpenConfigs>, key: &str, allows_fallback: bool) -> Self {
        let is_of_start = !configs.was_ready.load(Ordering::Relaxed);
        let status = ValueStatus::default();
        let value = OpenValue { status, source: None, allows_fallback, is_of_start, task: None };
        let mut id = 0;
        configs.table.send_modify(|table| {
            table.last_id += 1;
            id = table.last_id;
            table.values.entry(key.to_owned()).or_default().insert(id, value);
            table.note_change(key);
        });
        Self { configs, allows_fallback, key: key.to_owned(), id }
    }

    pub(super) fn for_derived(&self) -> Self {
        let row = Self::new(Arc::clone(&self.configs), &self.key, self.allows_fallback);
        row.edit_values(|all| all.get_mut(&row.id).map(|it| it.source = Some(self.id)));
        row
    }

    pub(super) fn publish(&self, status: ValueStatus) {
        self.edit_values(|all| {
            let value = all.get_mut(&self.id)?;
            value.status = status;
            let is_fit = value.is_fit();
            value.task.take_if(|_| is_fit)
        });
    }

    /// Keeps `task` running until the value is confirmed and blocks nothing. One value of a key is
    /// enough for that.
    pub(super) fn keep_open(&self, task: &Arc<Task>) {
        self.edit_values(|all| {
            let is_first = all.values().all(|it| it.task.is_none());
            let value = all.get_mut(&self.id).filter(|it| is_first && !it.allows_fallback)?;
            let is_fit = value.is_fit();
            value.task = (!is_fit).then(|| Arc::clone(task));
            Some(())
        });
    }

    /// Returns `true` once for each key.
    pub(super) fn may_log_default(&self) -> bool {
        self.configs.table.send_if_modified(|it| it.has_logged_default.insert(self.key.clone()))
    }

    /// The result of `edit` is dropped after the lock, because the end of a task removes its row.
    fn edit_values<R>(&self, edit: impl FnOnce(&mut VecMap<u64, OpenValue>) -> R) {
        let mut result = None;
        self.configs.table.send_modify(|table| {
            result = table.values.get_mut(&self.key).map(edit);
            table.note_change(&self.key);
        });
        drop(result);
    }
}

impl Drop for ConfigRow {
    fn drop(&mut self) {
        self.edit_values(|all| all.remove(&self.id));
    }
}
