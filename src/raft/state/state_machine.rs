//! The state machine that openraft calls: it passes committed entries to the state, and creates and installs snapshots.
//!
//! ```text
//! openraft's apply worker ─▶ state: applied, published, answered ····▶ flushed, once the log is on disk up to there
//!                        ◀─ queued
//! ```
//!
//! `apply` returns to openraft as soon as the entries are *queued* for the state's thread. So an entry that openraft
//! counts as applied may still be in the queue. Other code, reads above all, must ask the state what is applied, never
//! openraft. `apply` does not wait for this member's disk, which may lag: a committed entry is already on the disks of
//! a majority. The state applies entries in memory, and a later *flush* writes the changes into its tables.
//!
//! Of a long backlog, openraft passes only the log ids, and `apply` reads the commands from the log piece by piece.
//!
//! Invariants
//! - The state is durable at an index only after the log, including any truncation, is durable up to that index.
//!   Otherwise a loss of power could leave a state that its log contradicts. So a flush waits for the log
//!   ([`State::when_durable`]). The installation of a snapshot cannot wait for an index, because the log lacks the
//!   snapshot's entries. It syncs all pending changes of the log instead, and then replaces the state.
//! - Snapshots are created and installed in order with the queued entries.
//! - Data and its applied position, including those of a snapshot, are always read from the same *view*: a read-only
//!   version of the state at one log index.
//! - Any `Err` that the state machine returns stops the node. A rejected command is a normal response, not an `Err`.

use crate::codec::layout::Layout;
use crate::error::Fault;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::mvcc::{self, EntryBody, SnapshotReader, View};
use crate::raft::format::{entry_bytes, log_id, position};
use crate::raft::log::{LogStore, io_error};
use crate::raft::state::draft::Loaded;
use crate::raft::state::{Responder, State};
use crate::raft::{Entry, EntryPayload, LogId, StoredMembership, Types, drop_in_background};
use crate::telemetry::trace::PortableSpan;
use crate::tuning::tuning;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, TryStreamExt};
use openraft::RaftMetrics;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::storage::{
    EntryResponder, RaftLogReader, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta,
};
use std::collections::VecDeque;
use std::io;
use std::mem::take;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
pub(crate) type SnapshotOf = openraft::alias::SnapshotOf<Types, SnapshotData>;
pub(crate) type SnapshotMetaOf = openraft::alias::SnapshotMetaOf<Types>;
type MetricsReceiver = WatchReceiverOf<Types, RaftMetrics<Types>>;

/// The content of a snapshot.
#[derive(Debug)]
pub(crate) enum SnapshotData {
    /// A view of this member's state, to be sent. An open view keeps the database from reusing pages, so the view must
    /// not outlive the transfer.
    View(Box<View>),
    /// The state of another member, received and validated.
    Loaded(ReceivedState),
}

/// A state that is removed on another thread if it is not installed. openraft drops an outdated
/// snapshot in the task that answers heartbeats, and removing gigabytes can take seconds.
#[derive(Debug)]
pub(crate) struct ReceivedState(Option<Box<Loaded>>);

impl ReceivedState {
    pub(crate) fn new(loaded: Loaded) -> Self {
        Self(Some(Box::new(loaded)))
    }

    fn into_loaded(mut self) -> Loaded {
        *self.0.take().expect("only this call and the drop take the state")
    }
}

impl Drop for ReceivedState {
    fn drop(&mut self) {
        // openraft's channel can be dropped after the runtime has ended.
        if let Some(loaded) = self.0.take()
            && tokio::runtime::Handle::try_current().is_ok()
        {
            drop_in_background(loaded);
        }
    }
}

/// The applied position and the membership of a view, as openraft's types.
pub(crate) fn applied(view: &View) -> Result<(Option<LogId>, StoredMembership), Fault> {
    let membership = match view.membership() {
        None => StoredMembership::default(),
        Some((at, bytes)) => {
            let unreadable = |_| Fault::format("this version cannot read the membership");
            let membership = crate::raft::Membership::from_bytes(bytes).map_err(unreadable)?;
            StoredMembership::new(Some(log_id(at)), membership)
        }
    };
    Ok((view.applied().map(log_id), membership))
}

/// Builds openraft's snapshot metadata (the last applied log id and the membership) from `view`.
pub(crate) fn meta(view: &View) -> Result<SnapshotMetaOf, Fault> {
    let (last_log_id, last_membership) = applied(view)?;
    Ok(SnapshotMeta { last_log_id, last_membership })
}

/// Implements openraft's state machine on top of [`State`].
#[derive(Clone, Debug)]
pub(crate) struct StateMachine {
    state: Arc<State>,
    log: Option<LogStore>,
    /// The index of the last queued entry.
    submitted: Option<u64>,
    pub(crate) followers: FollowerNeeds,
}

/// Tells the state machine whether a purge would remove entries that a follower lacks. It never
/// does until [`follow`](Self::follow) is called, which is possible only once openraft runs.
#[derive(Clone, Default)]
pub(crate) struct FollowerNeeds(Arc<OnceLock<(MetricsReceiver, u64)>>);

impl std::fmt::Debug for FollowerNeeds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FollowerNeeds").finish_non_exhaustive()
    }
}

impl FollowerNeeds {
    pub(crate) fn follow(&self, raft: &Raft) {
        _ = self.0.set((raft.metrics(), raft.config().max_in_snapshot_log_to_keep));
    }

    /// For the purge that would follow a snapshot at `index`.
    fn reach_before_purge(&self, index: u64) -> bool {
        let Some((metrics, kept)) = self.0.get() else { return false };
        let metrics = metrics.borrow_watched();
        let mut matched = metrics.replication.iter().flat_map(|members| members.values());
        matched.any(|matched| matched.as_ref().map_or(0, |id| id.index) + kept < index)
    }
}

impl StateMachine {
    /// `log` is the Raft log that holds the entries to apply. It is `None` only in openraft's conformance suite, which
    /// applies entries that are in no log.
    pub(crate) fn new(state: Arc<State>, log: Option<LogStore>) -> Self {
        let submitted = state.progress_changes().borrow().applied;
        state.follow(log.clone());
        Self { state, log, submitted, followers: FollowerNeeds::default() }
    }

    /// Empties a log that ends before the state, as after a crash between the installation of a
    /// snapshot and the purge. Call this before openraft starts. Version 0.10.2 of it compares log
    /// ids, and so overlooks the gap if the log ends with an uncommitted entry of a higher term.
    pub(crate) async fn close_gap_in_log(&self) -> Result<(), Fault> {
        let (Some(log), Some(applied)) = (&self.log, self.state.version()?.applied()) else {
            return Ok(());
        };
        let applied = log_id(applied);
        match log.ends().1 {
            Some(last) if last.index < applied.index && last > applied => {
                log.restart_after(applied).await
            }
            _ => Ok(()),
        }
    }

    /// Whether to postpone a purge of the log, because a follower needs the entries.
    fn postpones_purge(&self) -> bool {
        let Some(bytes) = self.log.as_ref().map(LogStore::bytes) else { return false };
        if bytes > self.state.log_bytes_max.load(Ordering::Relaxed) {
            return false;
        }
        // Without the entries after its snapshot, the receiver would need another one.
        if self.state.sending.is_any() {
            return true;
        }
        // Once the log is larger than the state, a snapshot is the cheaper way to catch up.
        bytes <= self.state.used() && self.followers.reach_before_purge(self.submitted.unwrap_or(0))
    }

    /// Returns `entry` as the log has it. A blank entry may stand for a command that the log's
    /// `entries_stream` has left out. `stored` keeps the entries that were read with an earlier one.
    async fn complete(&mut self, entry: Entry, stored: &mut VecDeque<Entry>) -> io::Result<Entry> {
        if let Some(known) = stored.pop_front_if(|known| known.log_id == entry.log_id) {
            return Ok(known);
        }
        let (EntryPayload::Blank, Some(log)) = (&entry.payload, &mut self.log) else {
            return Ok(entry);
        };
        let index = entry.log_id.index;
        *stored = log.limited_get_log_entries(index, u64::MAX).await?.into();
        let found = stored.pop_front_if(|found| found.log_id == entry.log_id);
        let lacks = || Fault::assertion(format!("the log lacks the committed entry {index}"));
        found.ok_or_else(|| self.stop(lacks()))
    }

    async fn submit(
        &mut self,
        entries: Vec<mvcc::CommittedEntry>,
        responders: Vec<Responder>,
        (bytes, spans): (usize, Vec<PortableSpan>),
    ) -> Result<(), Fault> {
        let Some(last) = entries.last().map(|last| last.position.index) else { return Ok(()) };
        failpoint(Failpoint::ApplyCalled);
        self.check_gapless(&entries)?;
        self.state.submit(entries, responders, bytes).await?;
        self.state.end_when_applied(spans);
        failpoint(Failpoint::ApplyQueued);
        self.submitted = Some(last);
        Ok(())
    }

    /// Checks that entries are applied without gaps.
    fn check_gapless(&self, entries: &[mvcc::CommittedEntry]) -> Result<(), Fault> {
        let before = self.submitted;
        let mut expected = before.map_or(0, |index| index + 1)..;
        let mut indexes = entries.iter().map(|entry| entry.position.index);
        match (indexes.find(|index| expected.next() != Some(*index)), &self.log) {
            (Some(index), Some(_)) => Err(Fault::assertion(format!(
                "log entry {index} cannot be applied after {before:?}"
            ))),
            _ => Ok(()),
        }
    }

    fn install<'a>(
        &'a mut self,
        wanted: &'a SnapshotMetaOf,
        data: SnapshotData,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let loaded = match data {
                SnapshotData::Loaded(received) => received.into_loaded(),
                SnapshotData::View(view) => copy(&self.state, *view)?,
            };
            let mut content = meta(&loaded.view()?)?;
            if mutant(Mutant::SnapshotWithOtherMeta) {
                content = wanted.clone();
            }
            if content != *wanted {
                return Err(Fault::assertion(format!(
                    "a snapshot has the metadata {wanted}, but its content belongs to {content}"
                )));
            }
            failpoint(Failpoint::SnapshotInstall);
            if let Some(log) = &self.log {
                log.flush().await?;
            }
            failpoint(Failpoint::SnapshotLogFlushed);
            self.state.swap(loaded).await?;
            failpoint(Failpoint::SnapshotInstalled);
            self.submitted = content.last_log_id.map(|id| id.index);
            Ok(())
        })
    }

    /// Records a fault and stops this member, before openraft wraps the fault in an error of its own.
    fn stop(&self, fault: Fault) -> io::Error {
        stop(&self.state, fault)
    }
}

fn stop(state: &State, fault: Fault) -> io::Error {
    state.fail(fault.clone());
    io_error(fault)
}

/// Copies all rows of `view` into a new state on the disk, which can then be installed like a received snapshot.
pub(crate) fn copy(state: &State, view: View) -> Result<Loaded, Fault> {
    let mut draft = state.draft()?;
    let mut reader = SnapshotReader::new(view);
    while let Some(chunk) = reader.next_chunk(1 << 20)? {
        draft.push(&chunk)?;
    }
    Ok(draft.finish()?)
}

/// Turns openraft's log entry into the type that `mvcc` applies, which does not depend on openraft.
pub(crate) fn plain(entry: &Entry) -> mvcc::CommittedEntry {
    let body = match &entry.payload {
        EntryPayload::Blank => EntryBody::Blank,
        EntryPayload::Normal(payload) => EntryBody::Command(payload.proposal.clone()),
        EntryPayload::Membership(membership) => EntryBody::Membership(membership.to_bytes()),
    };
    mvcc::CommittedEntry { position: position(&entry.log_id), body }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let view = self.state.view_in_order().await;
        view.and_then(|view| applied(&view)).map_err(|fault| self.stop(fault))
    }

    async fn apply<S>(&mut self, mut committed: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let (mut entries, mut responders) = (Vec::new(), Vec::new());
        let (mut bytes, mut spans, mut stored) = (0, Vec::new(), VecDeque::new());
        let span = |parent, index: u64| tracing::debug_span!(parent: parent, "apply", index);
        let mut next = committed.try_next().await?;
        if let Some((first, _)) = &next {
            self.state.note_committed(first.log_id.index + committed.size_hint().0 as u64);
        }
        while let Some((entry, responder)) = next {
            let entry = self.complete(entry, &mut stored).await?;
            if let Some(responder) = responder {
                responders.push((entry.log_id.index, responder));
            }
            bytes += entry_bytes(&entry);
            spans.extend(crate::raft::trace_entry(&entry, span));
            entries.push(plain(&entry));
            next = committed.try_next().await?;
            // `submit` waits while the queue is full, so the rest stays in the log meanwhile.
            if next.is_none() || bytes >= tuning().apply_bytes {
                let sizes = (take(&mut bytes), take(&mut spans));
                let submitted = self.submit(take(&mut entries), take(&mut responders), sizes).await;
                submitted.map_err(|fault| self.stop(fault))?;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        // Skip the snapshot, because a log purge would follow. openraft tries again after `snapshot_every` entries.
        if !force && self.postpones_purge() {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        // Request the view here, so that it contains exactly the entries that are queued so far. The builder runs
        // later, when more entries may have been applied. The view must be durable, because openraft purges the log up
        // to the view's index.
        let view = self.state.durable_view().boxed();
        Builder { state: Arc::clone(&self.state), view: Mutex::new(Some(view)) }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        self.install(meta, snapshot).await.map_err(|fault| self.stop(fault))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf>> {
        failpoint(Failpoint::SnapshotAsked);
        // Return only durable data, because openraft may purge the log up to the snapshot's position. Leave out the
        // entries that are not flushed yet: a flush would take time, and no entry is applied until this call returns.
        let view = self.state.durable_now().await.map_err(|fault| self.stop(fault))?;
        if view.applied().is_none() {
            return Ok(None);
        }
        let meta = meta(&view).map_err(|fault| self.stop(fault))?;
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::View(Box::new(view)) }))
    }
}

/// Creates a snapshot. This costs only a flush, because a view of the tables is the snapshot.
pub(crate) struct Builder {
    state: Arc<State>,
    /// The future that yields the snapshot's view. The mutex only makes the type `Sync`; it is never contended.
    view: Mutex<Option<BoxFuture<'static, Result<View, Fault>>>>,
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").finish_non_exhaustive()
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf> {
        let view = self.view.get_mut().ignore_poison().take();
        let stop = |fault| stop(&self.state, fault);
        failpoint(Failpoint::SnapshotBuild);
        let view = match view {
            Some(view) => view.await,
            None => self.state.durable_view().await,
        };
        let view = view.map_err(stop)?;
        failpoint(Failpoint::SnapshotSynced);
        let meta = meta(&view).map_err(stop)?;
        Ok(Snapshot { meta, snapshot: SnapshotData::View(Box::new(view)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Command, Proposal};
    use crate::mvcc::LogPosition;
    use crate::raft::log::tests::seam;
    use crate::raft::state::tests::last_flushed;
    use crate::types::{Op, TxnOp};
    use futures::{StreamExt, stream};
    use openraft::storage::{IOFlushed, RaftLogStorage};
    use std::path::Path;
    use std::pin::pin;
    use std::time::Duration;

    fn put(index: u64) -> Entry {
        let put = Op::put(format!("k{index}"), "v");
        let command = Command::Txn(TxnOp::single(put.0));
        let payload = EntryPayload::Normal(Proposal::from(command).into());
        Entry::new(log_id(LogPosition { term: 1, node: 1, index }), payload)
    }

    fn open(dir: &Path) -> (LogStore, StateMachine) {
        let log = LogStore::open(&dir.join("raft"), 64 << 20).unwrap();
        let state = State::open(dir, 64 << 20).unwrap();
        (log.clone(), StateMachine::new(state, Some(log)))
    }

    async fn apply(machine: &mut StateMachine, entries: Vec<Entry>) -> io::Result<()> {
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(stream::iter(entries).boxed()).await?;
        machine.state.view_in_order().await.map(drop).map_err(io_error)
    }

    /// If the tables were ahead of the log, a loss of power would leave a state that its log contradicts. Only the
    /// flush waits for the log; reads and writes do not.
    #[tokio::test]
    async fn applied_entries_reach_the_tables_only_after_the_log_is_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, mut machine) = open(dir.path());
        let seam = seam::of(&dir.path().join("raft"));
        seam.set(seam::Disk::Holds);
        log.append([put(0), put(1)], IOFlushed::noop()).await.unwrap();
        apply(&mut machine, vec![put(0), put(1)]).await.unwrap();
        assert_eq!(machine.state.view().unwrap().applied().map(|at| at.index), Some(1));
        let mut flushing = pin!(machine.state.flush());
        for _ in 0..20 {
            assert!(futures::poll!(&mut flushing).is_pending());
            tokio::task::yield_now().await;
        }
        assert_eq!(last_flushed(&machine.state), None, "no entry may be in the tables yet");
        seam.set(seam::Disk::Works);
        flushing.await.unwrap();
        assert_eq!(last_flushed(&machine.state), Some(1));
    }

    #[tokio::test]
    async fn after_a_failed_log_write_every_flush_of_the_state_fails() {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, mut machine) = open(dir.path());
        seam::of(&dir.path().join("raft")).set(seam::Disk::Fails);
        log.append([put(0)], IOFlushed::noop()).await.unwrap();
        let _ = apply(&mut machine, vec![put(0)]).await;
        // The first flush and every later one report the failed write.
        for _ in 0..3 {
            assert!(machine.state.flush().await.is_err());
        }
        assert_eq!(last_flushed(&machine.state), None);
    }

    #[tokio::test]
    async fn applying_an_entry_after_a_gap_in_the_log_indexes_fails() {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, mut machine) = open(dir.path());
        log.append([put(0), put(1), put(2)], IOFlushed::noop()).await.unwrap();
        apply(&mut machine, vec![put(0)]).await.unwrap();
        assert!(apply(&mut machine, vec![put(2)]).await.is_err());
        assert_eq!(machine.state.view().unwrap().applied().map(|at| at.index), Some(0));
    }

    #[tokio::test]
    async fn a_long_backlog_is_applied_whole_although_only_its_start_is_read_into_memory() {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, mut machine) = open(dir.path());
        let large = |index: u64| {
            let put = Op::put(format!("k{index}"), vec![index as u8; 300 << 10]);
            let payload = match index % 10 {
                0 => EntryPayload::Blank,
                _ => {
                    EntryPayload::Normal(Proposal::from(Command::Txn(TxnOp::single(put.0))).into())
                }
            };
            Entry::new(log_id(LogPosition { term: 1, node: 1, index }), payload)
        };
        log.append((0..101).map(large), IOFlushed::noop()).await.unwrap();
        let backlog: Vec<Entry> = log.entries_stream(0..100).await.try_collect().await.unwrap();
        assert!(backlog.iter().map(entry_bytes).sum::<usize>() < tuning().apply_bytes + (1 << 20));
        apply(&mut machine, backlog).await.unwrap();

        let other = tempfile::tempdir().unwrap();
        let whole = State::open(other.path(), 64 << 20).unwrap();
        whole.apply_for_test(&Vec::from_iter((0..100).map(|index| plain(&large(index)))));
        let view = machine.state.view().unwrap();
        assert_eq!((view.keys(), view.hash()), (90, whole.view().unwrap().hash()));
        assert_eq!(view.applied().map(|at| at.index), Some(99));
    }

    /// A follower will need the entries that follow its snapshot. But a log above its size limit is purged anyway.
    #[tokio::test]
    async fn the_log_is_not_purged_while_a_snapshot_is_sent_unless_it_is_too_large() {
        let dir = tempfile::tempdir().unwrap();
        let (mut log, mut machine) = open(dir.path());
        machine.state.log_bytes_max.store(1 << 30, Ordering::Relaxed);
        log.append([put(0)], IOFlushed::noop()).await.unwrap();
        apply(&mut machine, vec![put(0)]).await.unwrap();
        assert!(machine.try_create_snapshot_builder(false).await.is_some());
        let sending = machine.state.sending.begin();
        assert!(machine.try_create_snapshot_builder(false).await.is_none());
        assert!(machine.try_create_snapshot_builder(true).await.is_some());
        machine.state.log_bytes_max.store(0, Ordering::Relaxed);
        assert!(machine.try_create_snapshot_builder(false).await.is_some(), "the log is too large");
        drop(sending);
        assert!(machine.try_create_snapshot_builder(false).await.is_some());
    }

    /// The installed state equals the snapshot, although the source applies more entries while the snapshot is created.
    /// The member that installs the snapshot deletes its old state.
    #[tokio::test]
    async fn an_installed_snapshot_equals_its_source() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (mut log, mut source) = open(dirs[0].path());
        log.append((0..50).map(put), IOFlushed::noop()).await.unwrap();
        apply(&mut source, (0..40).map(put).collect()).await.unwrap();
        let mut builder = source.get_snapshot_builder().await;
        apply(&mut source, (40..50).map(put).collect()).await.unwrap();
        let snapshot = builder.build_snapshot().await.unwrap();
        assert_eq!(snapshot.meta.last_log_id.map(|id| id.index), Some(39));

        let (log, mut target) = open(dirs[1].path());
        target.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
        let view = target.state.view().unwrap();
        assert_eq!(view.applied().map(|at| at.index), Some(39));
        assert_eq!(view.hash(), view.recompute_hash().unwrap());
        let (state, limit) = (Arc::clone(&target.state), Duration::from_secs(10));
        drop((view, target));
        assert!(state.close(limit) && log.close(limit));
        let (_, mut again) = open(dirs[1].path());
        let (applied, _) = again.applied_state().await.unwrap();
        assert_eq!(applied.map(|id| id.index), Some(39), "the installed state survives a restart");
        let states = std::fs::read_dir(dirs[1].path()).unwrap();
        let names = states.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        assert_eq!(names.filter(|name| name.starts_with("state-")).count(), 1);
    }

    #[tokio::test]
    async fn a_crash_after_a_snapshot_leaves_no_gap_behind_a_tail_of_a_higher_term() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (mut log, mut source) = open(dirs[0].path());
        log.append((0..50).map(put), IOFlushed::noop()).await.unwrap();
        apply(&mut source, (0..50).map(put).collect()).await.unwrap();
        let snapshot = source.get_snapshot_builder().await.build_snapshot().await.unwrap();

        let (mut log, mut target) = open(dirs[1].path());
        let tail =
            Entry::new(log_id(LogPosition { term: 2, node: 3, index: 1 }), EntryPayload::Blank);
        log.append([put(0), tail], IOFlushed::noop()).await.unwrap();
        target.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
        let (state, limit) = (Arc::clone(&target.state), Duration::from_secs(10));
        drop(target);
        assert!(state.close(limit) && log.close(limit));

        let (mut log, mut restarted) = open(dirs[1].path());
        restarted.close_gap_in_log().await.unwrap();
        assert_eq!(log.ends(), (Some(put(49).log_id), Some(put(49).log_id)));
        log.append([put(50)], IOFlushed::noop()).await.unwrap();
        apply(&mut restarted, vec![put(50)]).await.unwrap();
    }

    #[tokio::test]
    async fn a_snapshot_with_wrong_metadata_is_not_installed() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (mut log, mut source) = open(dirs[0].path());
        log.append((0..5).map(put), IOFlushed::noop()).await.unwrap();
        apply(&mut source, (0..5).map(put).collect()).await.unwrap();
        source.state.flush().await.unwrap();
        let mut snapshot = source.get_current_snapshot().await.unwrap().unwrap();
        snapshot.meta.last_log_id = Some(put(7).log_id);
        let (_log, mut target) = open(dirs[1].path());
        assert!(target.install_snapshot(&snapshot.meta, snapshot.snapshot).await.is_err());
        assert_eq!(target.state.view().unwrap().applied(), None);
    }
}
