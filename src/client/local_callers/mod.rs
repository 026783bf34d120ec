//! Queues the callers of one process that want the same key, so that they do not race in the group.
//!
//! ```text
//! Client::local_state ─▶ what the callers of a key have in common
//!     ├─ Line, one caller at a time, in the order of arrival
//!     │    ├─ KeyTurn            updates and transactions
//!     │    └─ Client::in_batch   one request serves all waiters: counters, tasks, worker ids
//!     └─ any other type          the mirror of a wait queue, in `recipes/support/shared_queue`
//! ```
//!
//! Invariant: a line is only advice. Each write still has its conditions, so a caller may go on
//! without its turn, and does so if the line has stalled.

mod batches;
mod key_turn;
mod line;

pub(crate) use key_turn::KeyTurn;

use super::Client;
use super::sender::RequestRules;
use bytes::Bytes;
use std::sync::Arc;

impl Client {
    /// The `T` of `key`. It is the same for all clients that may make requests for each other:
    /// those of one node or connection, with the same user and options.
    pub(crate) fn local_state<T: Default + Send + Sync + 'static>(&self, key: &str) -> Arc<T> {
        self.find_state(key.as_bytes(), Some(self.sender().request_rules()))
    }

    /// The one `T` of this node or connection, whatever the client's namespace, user and options.
    pub(crate) fn process_state<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        // A thread of the parent may have held the mutex during the fork.
        if self.is_forked() {
            return Arc::default();
        }
        self.sender().local_states().find(Bytes::new(), None)
    }

    fn find_state<T: Default + Send + Sync + 'static>(
        &self,
        key: &[u8],
        rules: Option<RequestRules>,
    ) -> Arc<T> {
        // A thread of the parent may have held the mutex during the fork.
        if self.is_forked() {
            return Arc::default();
        }
        let key = self.sender().namespace().key(Bytes::copy_from_slice(key));
        self.sender().local_states().find(key, rules)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::fake::Fake;

    #[tokio::test(start_paused = true)]
    async fn a_state_is_shared_by_the_clients_that_name_the_same_key_with_the_same_options() {
        let client = Fake::new().client();
        let state = client.local_state::<u32>("a/b");
        assert!(Arc::ptr_eq(&state, &client.namespace("a/").local_state("b")));
        assert!(!Arc::ptr_eq(&state, &client.namespace("x/").local_state("a/b")));
        assert!(!Arc::ptr_eq(&state, &client.unsaved().local_state("a/b")));
    }
}
