//! Finds what the callers of one key have in common, and forgets it when they are gone.

use crate::api::WriteFlags;
use crate::api::auth::Caller;
use crate::util::poison::IgnorePoison;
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
pub(crate) type RequestRules = (Option<Caller>, WriteFlags, Duration);

/// The states of all keys that have callers. A state must not own a client, which owns this table.
#[derive(Default)]
pub(crate) struct LocalStates(Mutex<StateTable>);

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

impl LocalStates {
    /// With `rules`, only the clients that have the same ones share the state.
    pub(crate) fn find<T: Default + Send + Sync + 'static>(
        &self,
        key: Bytes,
        rules: Option<RequestRules>,
    ) -> Arc<T> {
        self.0.lock().ignore_poison().find(StateName { kind: TypeId::of::<T>(), key, rules })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_table_forgets_the_states_of_past_calls_and_keeps_those_in_use() {
        let states = LocalStates::default();
        let in_use = states.find::<u32>("in use".into(), None);
        for number in 0..10_000 {
            states.find::<u32>(number.to_string().into(), None);
            tokio::time::advance(KEPT_FOR / 10).await;
        }
        assert!(states.0.lock().unwrap().states.len() <= SWEPT_FROM);
        assert!(Arc::ptr_eq(&in_use, &states.find("in use".into(), None)));
    }
}
