//! After an answer with many small revisions, a remote client pauses its watch calls for 1 ms to batch more events.

use super::*;

/// Lets a watch receive `burst` revisions at once, then writes one more change. Returns that change's delivery time.
async fn delay_after(fake: &Fake, client: &Client, burst: u64, value: &str) -> Duration {
    let mut watch = client.watch("k").await.unwrap();
    assert!(is_quiet(&mut watch).await);
    let last = (0..burst).map(|_| fake.put("k", value)).max().unwrap();
    assert_eq!(revisions(&mut watch, last).await.len() as u64, burst);
    let (began, next) = (Instant::now(), fake.put("k", "v"));
    assert_eq!(watch.recv().await.unwrap().revision, next);
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn only_a_remote_client_delays_its_next_watch_call_after_many_small_revisions() {
    let (fake, large) = (Fake::new(), "v".repeat(4096));
    let (remote, local) = (fake.remote_client(), fake.client());
    assert_eq!(delay_after(&fake, &remote, 8, "v").await, Duration::from_millis(1));
    assert_eq!(delay_after(&fake, &remote, 7, "v").await, Duration::ZERO);
    assert_eq!(delay_after(&fake, &remote, 8, &large).await, Duration::ZERO);
    assert_eq!(delay_after(&fake, &local, 8, "v").await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_new_watch_is_not_delayed_by_the_batching_pause_of_a_busy_watch() {
    let fake = Fake::new();
    let client = fake.remote_client();
    let mut busy = client.watch("k").await.unwrap();
    assert!(is_quiet(&mut busy).await);
    revisions(&mut busy, put_often(&fake, "k", 8)).await;
    let (began, written) = (Instant::now(), fake.put("other", "v"));
    let mut other = client.watch("other").from(written).await.unwrap();
    assert_eq!((other.recv().await.unwrap().revision, began.elapsed()), (written, Duration::ZERO));
}
