//! Tests of the table of states. `tests/recipes/local_callers.rs` tests the calls that use it.

use super::*;
use crate::client::fake::Fake;
use std::sync::atomic::AtomicU32;

#[tokio::test(start_paused = true)]
async fn a_state_is_shared_by_the_clients_that_name_the_same_key_with_the_same_options() {
    let client = Fake::new().client();
    let state = client.local_state::<AtomicU32>("a/b");
    assert!(Arc::ptr_eq(&state, &client.namespace("a/").local_state("b")));
    assert!(!Arc::ptr_eq(&state, &client.namespace("x/").local_state("a/b")));
    assert!(!Arc::ptr_eq(&state, &client.unsaved().local_state("a/b")));
}

#[tokio::test(start_paused = true)]
async fn the_table_forgets_the_states_of_past_calls_and_keeps_those_in_use() {
    let client = Fake::new().client();
    let in_use = client.local_state::<AtomicU32>("in use");
    for number in 0..10_000 {
        client.local_state::<AtomicU32>(&number.to_string());
        tokio::time::advance(KEPT_FOR / 10).await;
    }
    assert!(client.sender().local_states().0.lock().unwrap().states.len() <= SWEPT_FROM);
    assert!(Arc::ptr_eq(&in_use, &client.local_state("in use")));
}
