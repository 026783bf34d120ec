//! Set-up that the tests of the client and of the recipes share.

use crate::client::fake::Fake;
use crate::client::{Client, Session};
use std::pin::Pin;
use std::time::Duration;

pub(crate) const TTL: Duration = Duration::from_secs(9);

pub(crate) async fn open(client: &Client) -> Session {
    client.session(TTL).await.unwrap()
}

/// A new, empty group, and a client that behaves as if the group ran in its process.
pub(crate) fn group_with_client() -> (Fake, Client) {
    let fake = Fake::new();
    let client = fake.client();
    (fake, client)
}

/// A new group, and `N` sessions of one client, in the order in which they were opened.
pub(crate) async fn group_with_sessions<const N: usize>() -> (Fake, [Session; N]) {
    let (fake, client) = group_with_client();
    let mut sessions = Vec::new();
    for _ in 0..N {
        sessions.push(open(&client).await);
    }
    (fake, sessions.try_into().unwrap())
}

/// Polls a request for the time `wait`, asserts that it has not completed, and returns it.
pub(crate) async fn still_pending_after<F: Future>(wait: Duration, request: F) -> Pin<Box<F>> {
    let mut request = Box::pin(request);
    assert!(tokio::time::timeout(wait, request.as_mut()).await.is_err());
    request
}
