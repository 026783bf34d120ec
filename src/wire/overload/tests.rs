//! The tests poll the clients themselves, so the pause between two polls is the delay of a turn.

use super::*;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::advance;

/// Gives each client three turns with this delay, and removes the clients that are admitted.
async fn give_turns(clients: &mut Vec<BoxFuture<'_, ()>>, delay: Duration) {
    for _ in 0..3 {
        advance(delay).await;
        clients.retain_mut(|it| it.now_or_never().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_crowd_waits_while_turns_are_late() {
    let queue = NewClients::new();
    let mut crowd: Vec<_> = (0..ADMITTED_AT_ONCE).map(|_| queue.admit()).collect();
    give_turns(&mut crowd, LONE_WAIT_MAX).await;
    assert_eq!(crowd.len(), ADMITTED_AT_ONCE);
    give_turns(&mut crowd, TURN_DELAY_MAX).await;
    assert!(crowd.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lone_client_is_admitted_by_an_overloaded_server() {
    let queue = NewClients::new();
    let mut operator = vec![queue.admit()];
    give_turns(&mut operator, LONE_WAIT_MAX / 2).await;
    assert_eq!(operator.len(), 1);
    give_turns(&mut operator, LONE_WAIT_MAX / 2).await;
    assert!(operator.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_permit_of_a_client_that_has_gone_passes_to_the_newest_one() {
    let queue = NewClients::new();
    let mut crowd: Vec<_> = (0..ADMITTED_AT_ONCE + 2).map(|_| queue.admit()).collect();
    give_turns(&mut crowd, LONE_WAIT_MAX).await;
    let mut newest = vec![crowd.pop().unwrap()];
    let mut older = vec![crowd.pop().unwrap()];
    crowd.pop();
    give_turns(&mut older, Duration::ZERO).await;
    give_turns(&mut newest, Duration::ZERO).await;
    assert_eq!([older.len(), newest.len()], [1, 0]);
    give_turns(&mut older, Duration::ZERO).await;
    assert!(older.is_empty());
}
