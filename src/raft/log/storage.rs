//! Implements openraft's traits for the log.

use super::writer::LogJob;
use super::{LogStore, READ_BYTES_MAX, STAGED_BYTES_MAX, io_error};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::raft::{Entry, EntryPayload, LogId, Types, Vote, trace_entry};
use crate::tuning::tuning;
use futures::{Stream, StreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use tokio::sync::oneshot;

/// Converts a range of indexes to a half-open one.
fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

fn without_command(entry: Entry) -> Entry {
    match entry.payload {
        EntryPayload::Normal(_) => Entry::new(entry.log_id, EntryPayload::Blank),
        EntryPayload::Blank | EntryPayload::Membership(_) => entry,
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = half_open(&range);
        self.read(start, end, usize::MAX).map_err(io_error)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BYTES_MAX).map_err(io_error)
    }

    /// openraft reads all committed entries that wait to be applied with this, and holds them in
    /// memory together. On a member that is behind, that can be the whole log. So beyond
    /// `apply_bytes`, each command is replaced by a blank entry with its id, and the state machine
    /// reads the command when its turn has come.
    async fn entries_stream<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + Send {
        let (start, end) = half_open(&range);
        let read = async {
            let mut entries = self.read(start, end, tuning().apply_bytes)?;
            while let Some(last) = entries.last().filter(|last| last.log_id.index + 1 < end) {
                let further = self.read(last.log_id.index + 1, end, READ_BYTES_MAX)?;
                if further.is_empty() {
                    break;
                }
                entries.extend(further.into_iter().map(without_command));
                // A read of a gigabyte must not hold up the heartbeats.
                tokio::task::yield_now().await;
            }
            Ok(entries)
        };
        match read.await {
            Ok(entries) => stream::iter(entries).map(Ok).left_stream(),
            Err(fault) => stream::iter([Err(io_error(fault))]).right_stream(),
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let shared = self.shared();
        Ok(LogState { last_purged_log_id: shared.purged, last_log_id: shared.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        failpoint(Failpoint::LogVote);
        let (done, written) = oneshot::channel();
        let vote = *vote;
        self.submit(&mut self.shared(), |_| LogJob::Vote { vote, done }).map_err(io_error)?;
        if mutant(Mutant::VoteNotSynced) {
            failpoint(Failpoint::LogVoteSaved);
            self.shared().vote = Some(vote);
            return Ok(());
        }
        let written = written.await.unwrap_or_else(|_| Err(self.cause()));
        written.map_err(io_error)?;
        failpoint(Failpoint::LogVoteSaved);
        self.shared().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        failpoint(Failpoint::LogCommitted);
        let mut shared = self.shared();
        (shared.committed, shared.unsent_commit) = (Some(committed), Some(committed));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared().committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        failpoint(Failpoint::LogAppend);
        let entries: Vec<Entry> = entries.into_iter().collect();
        let span = |parent, index: u64| tracing::debug_span!(parent: parent, "log", index);
        let _spans = entries.iter().filter_map(|entry| trace_entry(entry, span)).collect();
        // A stalled disk must not fill the memory.
        let below_limit = self.wait_until(|_, shared| shared.staged_bytes < STAGED_BYTES_MAX).await;
        below_limit.map_err(io_error)?;
        let mut shared = self.shared();
        let job = shared.submitted + 1;
        shared.stage(&entries, job).map_err(io_error)?;
        shared.submitted = job;
        let committed = shared.unsent_commit.take();
        // Release the lock first, or the woken writer thread would block on it. The jobs still stay in order, because
        // openraft submits one change at a time.
        drop(shared);
        let append = LogJob::Append { job, committed, entries, flushed, _spans };
        self.inner.writer.send(append).map_err(io_error)?;
        failpoint(Failpoint::LogAppended);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        failpoint(Failpoint::LogTruncate);
        let mut shared = self.shared();
        shared.truncate_tail(last);
        let from = last.map_or(0, |id| id.index + 1);
        self.submit(&mut shared, |_| LogJob::Truncate { from }).map_err(io_error)?;
        drop(shared);
        failpoint(Failpoint::LogTruncated);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        failpoint(Failpoint::LogPurge);
        let mut shared = self.shared();
        shared.purge_tail(upto);
        self.submit(&mut shared, |_| LogJob::Purge { upto }).map_err(io_error)?;
        drop(shared);
        failpoint(Failpoint::LogPurged);
        Ok(())
    }
}
