//! Queues the callers of one process that want the same key, so that they do not race in the group.
//!
//! ```text
//! Client::local_state ─▶ what the callers of a key have in common
//!     ├─ Line, one caller at a time, in the order of arrival
//!     │    ├─ KeyTurn            updates and transactions
//!     │    └─ Client::in_round   one request serves all who wait: counters, tasks, worker ids
//!     └─ any other type          the copy of a wait queue, in `recipes/shared_queue`
//! ```
//!
//! Invariant: a line is only advice. Each write still has its conditions, so a caller may go on
//! without its turn, and does so if the line has stalled.

mod key_turn;
mod line;
mod rounds;

pub(crate) use key_turn::KeyTurn;

use super::Client;
use crate::api::WriteFlags;
use crate::api::auth::Caller;
use crate::poison::IgnorePoison;
use bytes::Bytes;
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// A state outlasts its last caller by this time, so that the next call of a loop finds it.
const KEPT_FOR: Duration = Duration::from_millis(100);
/// Fewer states than this are not worth a sweep.
const SWEPT_FROM: usize = 64;

/// What makes the request of one client unfit for another client of the same node.
pub(super) type RequestRules = (Option<Caller>, WriteFlags, Duration);

/// The states of all keys that have callers. A state must not own a client, which owns this table.
#[derive(Default)]
pub(super) struct LocalStates(Mutex<StateTable>);

#[derive(Default)]
struct StateTable {
    /// Each state with the time of its last lookup.
    states: HashMap<StateName, (Arc<dyn Any + Send + Sync>, Instant)>,
    after_last_sweep: usize,
}

#[derive(PartialEq, Eq, Hash)]
struct StateName {
    kind: TypeId,
    key: Bytes,
    rules: Option<RequestRules>,
}

impl StateTable {
    fn find<T: Default + Send + Sync + 'static>(&mut self, name: StateName) -> Arc<T> {
        let now = Instant::now();
        // A sweep visits each state, so the next one waits until their number has doubled.
        if self.states.len() >= SWEPT_FROM.max(2 * self.after_last_sweep) {
            self.states.retain(|_, (state, used)| {
                Arc::strong_count(state) > 1 || now.duration_since(*used) < KEPT_FOR
            });
            self.after_last_sweep = self.states.len();
            self.states.shrink_to(2 * self.after_last_sweep);
        }
        let (state, used) = self.states.entry(name).or_insert_with(|| (Arc::<T>::default(), now));
        *used = now;
        Arc::clone(state).downcast().expect("the name has the type of the state")
    }
}

impl Client {
    /// The `T` of `key`. It is the same for all clients that may make requests for each other:
    /// those of one node or connection, with the same user and options.
    pub(crate) fn local_state<T: Default + Send + Sync + 'static>(&self, key: &str) -> Arc<T> {
        self.find_state(key.as_bytes(), Some(self.sender().request_rules()))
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
        let name = StateName { kind: TypeId::of::<T>(), key, rules };
        self.sender().local_states().0.lock().ignore_poison().find(name)
    }
}

#[cfg(test)]
mod tests;
