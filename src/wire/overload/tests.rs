//! The test polls the new clients itself, so the pause between two polls is the delay of a turn.

use super::*;
use futures::poll;
use std::task::Poll;
use tokio::time::advance;

#[tokio::test(start_paused = true)]
async fn a_new_client_waits_while_turns_are_late_and_is_admitted_when_one_is_in_time() {
    let queue = NewClients::new();
    let turns = Turns::new(1);
    let mut client = queue.admit(&turns);
    for delay in [SLOW_ACCEPTS_FROM * 2, TURN_DELAY_MAX * 2, TURN_DELAY_MAX] {
        assert!(poll!(&mut client).is_pending());
        assert!(!queue.needs_slow_accepts(), "one client is no crowd");
        advance(delay).await;
    }
    assert_eq!(poll!(client), Poll::Ready(true));
}

#[tokio::test(start_paused = true)]
async fn a_crowd_slows_the_accepts_until_it_is_turned_away() {
    let queue = NewClients::new();
    let turns = Turns::new(1);
    let mut crowd: Vec<_> = (0..2 * ADMITTED_AT_ONCE).map(|_| queue.admit(&turns)).collect();
    for expected in [Poll::Pending, Poll::Pending, Poll::Ready(false)] {
        assert_eq!(queue.needs_slow_accepts(), expected.is_ready());
        for client in &mut crowd {
            assert_eq!(poll!(client), expected);
        }
        advance(WAIT_MAX / 2).await;
    }
    assert!(!queue.needs_slow_accepts());
    assert!(queue.admit(&turns).await);
}

#[tokio::test(start_paused = true)]
async fn the_newest_waiting_client_gets_the_next_permit() {
    let queue = NewClients::new();
    let turns = Turns::new(1);
    let mut crowd: Vec<_> = (0..ADMITTED_AT_ONCE + 2).map(|_| queue.admit(&turns)).collect();
    for client in &mut crowd {
        assert!(poll!(client).is_pending());
    }
    let [first, .., older, newest] = &mut crowd[..] else { unreachable!() };
    assert_eq!(poll!(first), Poll::Ready(true));
    assert!(poll!(&mut *older).is_pending() && poll!(&mut *newest).is_pending());
    assert!(poll!(older).is_pending());
    assert_eq!(poll!(newest), Poll::Ready(true));
}
