//! The names of the supervised work of one process, each with the signal that ends it.

use crate::recipes::work_reports::WorkKind;
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The tasks of the supervised work.
#[derive(Default)]
pub(super) struct WorkTasks {
    /// The tasks of leaders and shards, whose work never ends by itself.
    pub(super) lasting: Tasks,
    pub(super) jobs: Tasks,
}

impl WorkTasks {
    pub(super) fn of(&mut self, kind: WorkKind) -> &mut Tasks {
        if kind == WorkKind::Job { &mut self.jobs } else { &mut self.lasting }
    }
}

#[derive(Default)]
pub(super) struct WorkList(Mutex<BTreeMap<String, Vec<ListedWork>>>);

struct ListedWork {
    kind: WorkKind,
    added: Instant,
    /// The channel closes when the task of the work has ended.
    is_ended: watch::Sender<bool>,
}

impl WorkList {
    pub(super) fn add(&self, name: &str, kind: WorkKind) -> watch::Receiver<bool> {
        let (is_ended, signal) = watch::channel(false);
        let mut list = self.0.lock().ignore_poison();
        let named = list.entry(name.to_owned()).or_default();
        let twins = named.iter().filter(|old| old.kind == kind && !*old.is_ended.borrow()).count();
        named.push(ListedWork { kind, added: Instant::now(), is_ended });
        drop(list);
        if twins == 1 {
            let method = match kind {
                WorkKind::Election => "spawn_leader",
                WorkKind::Shards => "spawn_shards",
                WorkKind::Job => "spawn_job",
            };
            tracing::warn!(
                work = name,
                "`{method}` is called twice with one name, so the two compete: use two names"
            );
        }
        signal
    }

    /// Signals all work with this name, and returns its channels.
    pub(super) fn end(&self, name: &str) -> Vec<watch::Sender<bool>> {
        let list = self.0.lock().ignore_poison();
        let Some(named) = list.get(name) else { return Vec::new() };
        for work in named {
            work.is_ended.send_replace(true);
        }
        named.iter().map(|work| work.is_ended.clone()).collect()
    }

    /// Removes the work with this name whose task has ended. If no work with the name remains,
    /// calls `forget` before the name can be used again.
    pub(super) fn remove_ended(&self, name: &str, forget: impl FnOnce()) {
        let mut list = self.0.lock().ignore_poison();
        let Some(named) = list.get_mut(name) else { return forget() };
        named.retain(|work| !work.is_ended.is_closed());
        if named.is_empty() {
            list.remove(name);
            forget();
        }
    }

    /// Up to ten names of running work that was added within `time`, for a warning.
    pub(super) fn added_within(&self, time: Duration) -> Vec<String> {
        self.names(|work| work.added.elapsed() < time)
    }

    /// Up to ten names of running work of the chosen kinds, for a warning.
    pub(super) fn running(&self, is_chosen: impl Fn(WorkKind) -> bool) -> Vec<String> {
        self.names(|work| is_chosen(work.kind))
    }

    fn names(&self, is_chosen: impl Fn(&ListedWork) -> bool) -> Vec<String> {
        let counts = |work: &ListedWork| !work.is_ended.is_closed() && is_chosen(work);
        let list = self.0.lock().ignore_poison();
        let running = list.iter().filter(|(_, named)| named.iter().any(counts));
        running.map(|(name, _)| name.clone()).take(10).collect()
    }
}
