//! Repair sources. A repair source is a copy of this member's state that another member downloads in order to replace
//! its own damaged or diverged state ([`crate::member::integrity::repair`]).
//!
//! A repair source has the format of a snapshot. The repairing member pulls it in chunks, from any member. The leader
//! cannot push it like a snapshot, because the repairing member takes no part in Raft before it has a state. The chunks
//! count towards the rate limit of snapshots ([`crate::raft::rate_limit`]).
//!
//! Example: the requests and answers of transfer number 7. Each `next` request carries the chunk's byte offset.
//!
//! ```text
//! begin 7 ─▶ "my state is at index 90" ─▶ next 7, 0 ─▶ chunk ─▶ next 7, 512 Ki ─▶ chunk ─▶ … ─▶ empty: the end
//!               └ if the member's log does not continue from there, it asks another member
//! ```
//!
//! Each copy keeps a read transaction open, which keeps LMDB from reusing pages and makes the file grow. A member
//! therefore keeps only a few repair sources, and drops a source that is pulled too slowly or not at all. While a
//! repair source is in use, the log is not purged: the repaired member will need the entries after the copied state.
//!
//! Invariants
//! - There is at most one repair source for each repairing member. A new transfer to that member drops the old source.
//! - The repairing member gives each transfer a number, and sends it with every request. So a delayed or duplicated
//!   request of an earlier transfer does not affect the current one.
//! - Each chunk is sent once. If the response is lost, the repairing member begins a new transfer.

use crate::error::{Fault, Reason};
use crate::mvcc::{LoadError, SnapshotReader};
use crate::raft::rate_limit::{CHUNK_BYTES, CountGuard, RateLimiter, TransferLimit};
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// How many members can pull a repair source from this member at the same time.
const SOURCES_MAX: usize = 2;
/// A repair source is dropped if no chunk is requested from it for this long.
const REST_MAX: Duration = Duration::from_secs(30);

/// The repair sources by the id of the repairing member; `None` after the shutdown.
#[derive(Debug)]
pub(crate) struct RepairSources(Mutex<Option<HashMap<u64, RepairSource>>>);

#[derive(Debug)]
struct RepairSource {
    /// The number that the repairing member has given to this transfer.
    transfer: u64,
    /// Reads the copy of the state. `None` while a request has taken the reader out to read a chunk.
    reader: Option<SnapshotReader>,
    sent: u64,
    under_way: TransferLimit,
    /// The time of the last request.
    at: Instant,
    sending: CountGuard,
}

impl Default for RepairSources {
    fn default() -> Self {
        Self(Mutex::new(Some(HashMap::new())))
    }
}

impl RepairSources {
    fn sources(&self) -> MutexGuard<'_, Option<HashMap<u64, RepairSource>>> {
        self.0.lock().ignore_poison()
    }

    /// Registers `reader` as the source from which member `to` pulls its chunks. Replaces that member's earlier source.
    pub(crate) fn begin(
        &self,
        to: u64,
        transfer: u64,
        reader: SnapshotReader,
        under_way: TransferLimit,
        sending: CountGuard,
    ) -> Result<(), Fault> {
        let at = Instant::now();
        let source =
            RepairSource { transfer, reader: Some(reader), sent: 0, under_way, at, sending };
        let mut sources = self.sources();
        let Some(sources) = sources.as_mut() else {
            return Err(Fault::from_reason(Reason::Closed));
        };
        if sources.len() >= SOURCES_MAX && !sources.contains_key(&to) {
            return Err(Fault::from_reason(Reason::TooManyRequests));
        }
        sources.insert(to, source);
        Ok(())
    }

    pub(crate) fn drop_of(&self, to: u64) {
        drop(self.sources().as_mut().and_then(|sources| sources.remove(&to)));
    }

    /// Runs `work` on the repair source for member `to`, unless that source is gone or belongs to another transfer.
    fn with<T>(
        &self,
        to: u64,
        transfer: u64,
        work: impl FnOnce(&mut RepairSource) -> T,
    ) -> Option<T> {
        let mut sources = self.sources();
        let source = sources.as_mut()?.get_mut(&to)?;
        (source.transfer == transfer).then(|| work(source))
    }

    /// Returns the chunk at `offset`, or an empty chunk at the end of the state. This function reads from the disk, so
    /// it must not run on an async thread.
    pub(crate) fn next(
        &self,
        to: u64,
        transfer: u64,
        offset: u64,
        rate_limiter: &RateLimiter,
    ) -> Result<Bytes, LoadError> {
        const NOT_NEXT: LoadError = LoadError::Malformed("seed: this piece is not the next one");
        let take = |source: &mut RepairSource| {
            let reader = source.reader.take_if(|_| source.sent == offset)?;
            let may_go_on = reader.store().bytes().and_then(|file| {
                let checked =
                    source.under_way.check(rate_limiter, (source.sent, file), source.sending.all());
                checked.map_err(Fault::from_reason)
            });
            Some((reader, may_go_on))
        };
        let (mut reader, may_go_on) = self.with(to, transfer, take).flatten().ok_or(NOT_NEXT)?;
        let piece = may_go_on.and_then(|()| reader.next_chunk(CHUNK_BYTES));
        // Put the reader back, unless the repairing member has begun a new transfer while the chunk was read.
        let is_it = self.with(to, transfer, |source| {
            if let Ok(Some(piece)) = &piece {
                source.reader = Some(reader);
                source.sent += piece.len() as u64;
                source.at = Instant::now();
            }
        });
        is_it.ok_or(NOT_NEXT)?;
        if !matches!(piece, Ok(Some(_))) {
            self.drop_of_transfer(to, transfer);
        }
        Ok(piece?.unwrap_or_default())
    }

    fn drop_of_transfer(&self, to: u64, transfer: u64) {
        let mut sources = self.sources();
        let over = sources.as_mut().map(|sources| {
            sources.extract_if(|node, source| *node == to && source.transfer == transfer).next()
        });
        drop(over);
    }

    /// Drops repair sources that are no longer pulled.
    pub(crate) fn drop_idle(&self) {
        if let Some(sources) = self.sources().as_mut() {
            sources.retain(|_, source| source.at.elapsed() < REST_MAX);
        }
    }

    /// Drops all repair sources and refuses new ones.
    pub(crate) fn close(&self) {
        drop(self.sources().take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lmdb::DiskSpace;
    use crate::mvcc::{CommittedEntry, EntryBody, LogPosition};
    use crate::raft::format::log_id;
    use crate::raft::replication::network::SNAPSHOT_RATE;
    use crate::raft::state::State;
    use crate::raft::state::tests::empty_state;
    use std::sync::Arc;

    const AT: LogPosition = LogPosition { term: 1, node: 1, index: 1 };

    fn filled() -> (tempfile::TempDir, Arc<State>) {
        let (dir, state) = empty_state();
        state.apply_for_test(&[CommittedEntry { position: AT, body: EntryBody::Blank }]);
        (dir, state)
    }

    fn next(state: &State, to: u64, transfer: u64, offset: u64) -> Result<Bytes, LoadError> {
        state.repair_sources.next(to, transfer, offset, &RateLimiter::new(SNAPSHOT_RATE))
    }

    fn is_malformed(piece: &Result<Bytes, LoadError>) -> bool {
        matches!(piece, Err(LoadError::Malformed(_)))
    }

    #[tokio::test]
    async fn a_repair_source_sends_each_chunk_once_and_refuses_requests_out_of_order() {
        let (_dir, state) = filled();
        assert!(is_malformed(&next(&state, 2, 7, 0)), "the transfer has not begun");
        assert_eq!(state.begin_repair_source(2, 7).await.unwrap(), Some(log_id(AT)));
        assert!(state.sending.is_any(), "the repaired member needs the entries after the state");
        let first = next(&state, 2, 7, 0).unwrap();
        state.begin_repair_source(2, 7).await.unwrap();
        assert!(
            is_malformed(&next(&state, 2, 7, first.len() as u64)),
            "the transfer has begun again"
        );
        assert_eq!(next(&state, 2, 7, 0).unwrap(), first);
        assert!(is_malformed(&next(&state, 2, 7, 0)), "each chunk is sent once");
        assert_eq!(next(&state, 2, 7, first.len() as u64).unwrap(), Bytes::new(), "the end");
        assert!(is_malformed(&next(&state, 2, 7, first.len() as u64)));
        assert!(!state.sending.is_any());
    }

    /// The repairing member cancels transfer 7 and begins transfer 8. A request of transfer 7 can then still be in the
    /// network, or be reading from this member's disk.
    #[tokio::test]
    async fn a_delayed_request_of_a_cancelled_transfer_does_not_affect_the_next_transfer() {
        let (_dir, state) = filled();
        state.begin_repair_source(2, 7).await.unwrap();
        // Take the reader out, as a request does while it reads from the disk.
        let taken = state.repair_sources.with(2, 7, |source| source.reader.take()).flatten();
        assert!(taken.is_some());
        state.begin_repair_source(2, 8).await.unwrap();
        assert_eq!(
            state.repair_sources.with(2, 7, |source| source.reader = taken),
            None,
            "it comes too late"
        );
        assert!(is_malformed(&next(&state, 2, 7, 0)));
        state.repair_sources.drop_of_transfer(2, 7);
        let first = next(&state, 2, 8, 0).unwrap();
        assert!(is_malformed(&next(&state, 2, 7, first.len() as u64)));
        assert_eq!(next(&state, 2, 8, first.len() as u64).unwrap(), Bytes::new(), "it goes on");
    }

    #[tokio::test]
    async fn a_transfer_that_is_pulled_too_slowly_is_cancelled() {
        let (_dir, state) = filled();
        state.begin_repair_source(2, 7).await.unwrap();
        let late = state.repair_sources.next(2, 7, 0, &RateLimiter::new(SNAPSHOT_RATE).impatient());
        let Err(LoadError::Fault(fault)) = late else { panic!("{late:?}") };
        assert!(matches!(fault.reason(), Reason::TransferTooSlow { bytes: 0, .. }), "{fault}");
        state.fail(fault);
        state.check().expect("this member has not failed");
        assert!(!state.sending.is_any() && is_malformed(&next(&state, 2, 7, 0)), "it is gone");
    }

    /// LMDB reuses no pages during a transfer, so writes could fill the disk if the transfer were not cancelled.
    #[tokio::test]
    async fn transfers_are_cancelled_while_the_file_grows_and_succeed_once_pages_are_reused() {
        let (_dir, state) = filled();
        *state.pretended.lock().unwrap() = Some(DiskSpace { all: 1 << 30, left: 4 << 20 });
        // Begins a transfer, makes 100 writes, and returns whether the transfer was cancelled.
        let given_up = async |transfer: u64| {
            state.begin_repair_source(2, transfer).await.unwrap();
            state.rewrite_for_test(100);
            let next = next(&state, 2, transfer, 0);
            if next.is_ok() {
                return false;
            }
            let Err(LoadError::Fault(fault)) = next else { panic!("{next:?}") };
            assert!(matches!(fault.reason(), Reason::TransferTooSlow { .. }), "{fault}");
            assert!(!state.sending.is_any(), "the read transaction has ended");
            true
        };
        assert!(given_up(1).await);
        let mut tries = 2;
        while given_up(tries).await {
            tries += 1;
        }
        assert!(tries < 10, "after {tries}");
    }

    #[tokio::test]
    async fn a_member_that_has_applied_no_entry_offers_no_state_for_a_repair() {
        let (_dir, state) = empty_state();
        assert_eq!(state.begin_repair_source(2, 7).await.unwrap(), None);
        assert!(is_malformed(&next(&state, 2, 7, 0)));
    }

    /// Sources are limited because each repair source keeps LMDB from reusing pages, which makes the file grow.
    #[tokio::test]
    async fn a_third_repair_source_is_refused_until_idle_sources_are_dropped() {
        let (_dir, state) = filled();
        for to in [2, 3, 2] {
            state.begin_repair_source(to, 7).await.unwrap();
        }
        let refused = state.begin_repair_source(4, 7).await.unwrap_err();
        assert_eq!(*refused.reason(), Reason::TooManyRequests);
        state.repair_sources.drop_idle();
        assert!(state.begin_repair_source(4, 7).await.is_err(), "the sources are not idle yet");
        tokio::time::pause();
        tokio::time::advance(REST_MAX).await;
        state.repair_sources.drop_idle();
        tokio::time::resume();
        state.begin_repair_source(4, 7).await.unwrap();
        assert!(state.close(Duration::from_secs(10)), "no repair source keeps the tables open");
        assert!(state.begin_repair_source(4, 7).await.is_err());
    }
}
