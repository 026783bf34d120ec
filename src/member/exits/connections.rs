//! Tracks the closed connections of remote clients. A *session* is a lease that a client keeps renewing. If the client
//! exits, its sessions should end without waiting for their time to live. A connection is tracked only if its client
//! has renewed sessions over it.
//!
//! When the process of a client ends, the operating system closes its connections. After a grace period, in which a
//! running client can renew its sessions over a new connection, the member asks the leader to end the sessions.
//!
//! ```text
//! client ── RenewSessions ──▶ member ── RenewSessions { connection } ──▶ leader: binds the sessions to the connection
//!        ╌╌╌╌╌ closed ╌╌╌╌╌╌▶        ╌╌ a grace later: EndSessions ╌╌╌╌▶         ends those that are still bound to it
//! ```

use crate::poison::IgnorePoison;
use crate::wire::SilentEnd;
use futures::future::BoxFuture;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The queue of this member's closed client connections. Clones share the queue.
#[derive(Clone, Debug)]
pub(crate) struct ClientExits(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The number of the next connection. The counter starts at a random value, because the leader identifies the
    /// connections of all members by their numbers alone.
    next: AtomicU64,
    is_off: AtomicBool,
    /// The closing time and the number of each closed connection, oldest first.
    closed: Mutex<VecDeque<(Instant, u64)>>,
    has_closed: Notify,
}

/// The connection of a remote client. Dropping this value tells `ClientExits` that the connection has closed.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    exits: ClientExits,
    number: u64,
    /// Set if this member has closed the connection because the client was silent. The client may still be running and
    /// unaware that the connection is closed, so its sessions must not end early.
    end: SilentEnd,
    has_renewed: AtomicBool,
}

impl ClientExits {
    pub(crate) fn new(random: u64) -> Self {
        Self(Arc::new(Inner {
            next: AtomicU64::new(random),
            is_off: AtomicBool::new(false),
            closed: Mutex::default(),
            has_closed: Notify::new(),
        }))
    }

    fn closed(&self) -> MutexGuard<'_, VecDeque<(Instant, u64)>> {
        self.0.closed.lock().ignore_poison()
    }

    /// Registers a new client connection. The server sets the flag `end` if it closes the connection because the client
    /// has stopped responding.
    pub(crate) fn connected(&self, end: SilentEnd) -> ClientConnection {
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        ClientConnection { exits: self.clone(), number, end, has_renewed: AtomicBool::new(false) }
    }

    pub(crate) fn is_on(&self) -> bool {
        !self.0.is_off.load(Ordering::SeqCst)
    }

    /// Stops reporting closed connections, for example because this member is about to close them all itself.
    pub(crate) fn turn_off(&self) {
        self.0.is_off.store(true, Ordering::SeqCst);
        self.closed().clear();
    }

    /// Waits until at least one connection has been closed for `grace`. Removes up to `max` such connections from the
    /// queue, and returns their numbers.
    ///
    /// # Cancel safety
    /// If the future is dropped, all closed connections stay in the queue.
    pub(crate) fn closed_for(&self, grace: Duration, max: usize) -> BoxFuture<'_, Vec<u64>> {
        Box::pin(async move {
            loop {
                let first = self.closed().front().map(|(at, _)| *at + grace);
                match first {
                    None => self.0.has_closed.notified().await,
                    Some(due) if due > Instant::now() => sleep_until(due).await,
                    Some(_) => {
                        let mut closed = self.closed();
                        let now = Instant::now();
                        let due = closed.iter().take(max).take_while(|(at, _)| *at + grace <= now);
                        let due = due.count();
                        return closed.drain(..due).map(|(_, number)| number).collect();
                    }
                }
            }
        })
    }
}

impl ClientConnection {
    /// Records that the client renews sessions over this connection, and returns the connection's number.
    pub(crate) fn renews(&self) -> u64 {
        self.has_renewed.store(true, Ordering::Relaxed);
        self.number
    }
}

impl Drop for ClientConnection {
    fn drop(&mut self) {
        if *self.has_renewed.get_mut() && !self.end.is_set() && self.exits.is_on() {
            self.exits.closed().push_back((Instant::now(), self.number));
            self.exits.0.has_closed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_millis(850);

    #[tokio::test(start_paused = true)]
    async fn a_closed_connection_is_reported_after_the_grace_period_only_if_it_renewed_sessions() {
        let exits = ClientExits::new(u64::MAX);
        let connected = || exits.connected(SilentEnd::default());
        let (one, other, idle) = (connected(), connected(), connected());
        let numbers = [one.renews(), other.renews()];
        assert_eq!(numbers, [u64::MAX, 0]);
        let start = Instant::now();
        drop((one, idle));
        tokio::time::advance(GRACE / 2).await;
        drop(other);
        assert_eq!(exits.closed_for(GRACE, 9).await, [numbers[0]]);
        assert_eq!(start.elapsed(), GRACE);
        assert_eq!(exits.closed_for(GRACE, 9).await, [numbers[1]]);
        assert_eq!(start.elapsed(), GRACE * 3 / 2);
        exits.turn_off();
        let last = connected();
        last.renews();
        drop(last);
        assert!(exits.closed().is_empty());
    }
}
