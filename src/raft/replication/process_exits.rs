//! Counts the open connections from each other member.
//!
//! When a member's process exits, its connections close. A firewall or proxy can close them too, so
//! this is only a reason for an early election, which is safe on any network.

use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// The open connections of the other members. Clones share this data.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessExits(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The number of open connections from each member that has any.
    open: Mutex<VecMap<u64, usize>>,
    /// The member that has most recently lost its last connection to this member.
    left: watch::Sender<u64>,
}

impl ProcessExits {
    fn open(&self) -> MutexGuard<'_, VecMap<u64, usize>> {
        self.0.open.lock().ignore_poison()
    }

    /// Counts a new connection from `member`.
    pub(crate) fn connected(&self, member: u64) {
        *self.open().get_or_default(member) += 1;
    }

    /// Counts a closed connection from `member`, and announces it if it was the last one.
    pub(crate) fn disconnected(&self, member: u64) {
        let mut open = self.open();
        if let Some(count @ 2..) = open.get_mut(&member) {
            *count -= 1;
            return;
        }
        open.remove(&member);
        drop(open);
        self.0.left.send_replace(member);
    }

    /// Whether `member` has an open connection to this member.
    pub(crate) fn is_connected(&self, member: u64) -> bool {
        self.open().contains_key(&member)
    }

    /// Subscribes to disconnections: the value is the member whose last connection to this member closed most recently.
    pub(crate) fn left(&self) -> watch::Receiver<u64> {
        self.0.left.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_left_when_its_last_connection_closes_and_is_then_forgotten() {
        let exits = ProcessExits::default();
        let left = exits.left();
        exits.connected(2);
        exits.connected(2);
        exits.disconnected(2);
        assert!(exits.is_connected(2) && !left.has_changed().unwrap());
        exits.disconnected(2);
        assert!(!exits.is_connected(2) && exits.open().is_empty());
        assert_eq!(*left.borrow(), 2);
    }
}
