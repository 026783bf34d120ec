//! The connections that no call uses at the moment.
//!
//! A call takes a connection, and returns it only after a success. So a connection that hangs ends
//! with its call. A new connection costs several round trips, and in a slow store the calls of a
//! leader overlap all the time. So the pool keeps a second connection while calls need it.

use super::connection::Connection;
use super::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const IDLE_MAX: usize = 2;
/// The pool closes the second connection if no call has needed it for this time.
const SPARE_TIME: Duration = Duration::from_secs(30);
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
        let idle = &mut lock(&self.pool.0).idle;
        if idle.len() < IDLE_MAX {
            idle.push(IdleConnection { connection, since: Instant::now() });
        }
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            // The other connection may hang too, and would skip the count of stalled statements.
            *lock(&self.pool.0) = PoolState { idle: Vec::new(), failed_since: Some(self.since) };
        }
    }
}
