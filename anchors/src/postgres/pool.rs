//! The connections that no call uses at the moment.
//!
//! A call takes a connection, and returns it only after a success. So a connection that hangs ends
//! with its call. A new connection costs several round trips, and in a slow store the calls of a
//! Raft leader overlap all the time. So the pool keeps a second connection while calls need it.
//!
//! Idle replicas must not take the last connections from the application, or from the leader. So a
//! connection to a crowded database is kept only as the single one of a replica that writes.

use super::connection::Connection;
use crate::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const IDLE_MAX: usize = 2;
/// The pool closes the second connection if no call has needed it for this time.
const SPARE_TIME: Duration = Duration::from_secs(30);
/// A replica that has only read for this time does not lead. A leader writes at least every 5 s.
const WRITER_TIME: Duration = Duration::from_secs(15);
/// The age at which a running statement counts as stalled. A younger one may only be slow.
const STALLED_AFTER: Duration = Duration::from_secs(4);
/// The lower limit of `stalled_after`. With a short permit a call times out before
/// `STALLED_AFTER`, so its statement has to count as stalled sooner.
const STALLED_AFTER_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Pool(Mutex<PoolState>);

#[derive(Default)]
struct PoolState {
    /// The connection that was returned last comes last.
    idle: Vec<IdleConnection>,
    /// When the latest call that has not succeeded got its connection.
    failed_since: Option<Instant>,
    /// The time of the latest write. Only a successful call resets it, so it outlasts an outage.
    written_at: Option<Instant>,
}

struct IdleConnection {
    connection: Connection,
    since: Instant,
}

/// Records a failure when it is dropped before its call has succeeded.
pub(super) struct Loan<'a> {
    pool: &'a Pool,
    since: Instant,
    has_succeeded: bool,
}

impl Pool {
    pub(super) fn take(&self) -> Option<Connection> {
        let idle = &mut lock(&self.0).idle;
        idle.retain(|kept| !kept.connection.client.is_closed());
        let newest = idle.pop()?;
        idle.retain(|kept| kept.since.elapsed() < SPARE_TIME);
        Some(newest.connection)
    }

    pub(super) fn note_write(&self) {
        lock(&self.0).written_at = Some(Instant::now());
    }

    /// Whether the replica has been writing when the database last answered, as a leader does.
    pub(super) fn is_writer(&self) -> bool {
        lock(&self.0).written_at.is_some()
    }

    pub(super) fn begin_loan(&self) -> Loan<'_> {
        Loan { pool: self, since: Instant::now(), has_succeeded: false }
    }

    /// The age from which statements count as stalled. It includes the one that has failed last.
    pub(super) fn stalled_after(&self) -> Duration {
        let Some(since) = lock(&self.0).failed_since else { return STALLED_AFTER };
        // The statement has begun a moment after its call.
        (since.elapsed() * 3 / 4).clamp(STALLED_AFTER_MIN, STALLED_AFTER)
    }
}

impl Loan<'_> {
    pub(super) fn give_back(mut self, connection: Connection) {
        self.has_succeeded = true;
        let mut pool = lock(&self.pool.0);
        let is_writer = pool.written_at.is_some();
        let idle_max = if connection.is_crowded { usize::from(is_writer) } else { IDLE_MAX };
        // This comes second, because a leader reads once after an outage before it writes again.
        pool.written_at.take_if(|at| at.elapsed() > WRITER_TIME);
        if pool.idle.len() < idle_max {
            pool.idle.push(IdleConnection { connection, since: Instant::now() });
        }
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            // The other connection may hang too, and would skip the count of stalled statements.
            let mut pool = lock(&self.pool.0);
            pool.idle.clear();
            pool.failed_since = Some(self.since);
        }
    }
}
