//! Small steps that the tests of several recipes share.

use quorate::testing::Group;
use quorate::{Client, Error, ErrorKind, KeyRange, Revision, Session};
use std::time::Duration;
use tokio::task::JoinHandle;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Enough time for a few requests.
pub(crate) const MOMENT: Duration = Duration::from_millis(300);
pub(crate) const TTL: Duration = Duration::from_secs(3);

/// One member, and remote clients as the processes from 1 on.
pub(crate) async fn with_clients(count: usize) -> Group {
    let group = Group::start(1).await.unwrap();
    for _ in 0..count {
        group.add_client().await.unwrap();
    }
    group
}

pub(crate) async fn session(group: &Group, process: usize, ttl: Duration) -> Session {
    group.on(process, async |client| client.session(ttl).await).await.unwrap()
}

/// Starts `work` in a process, and lets a moment pass.
pub(crate) async fn begin<T: Send + 'static>(
    group: &Group,
    process: usize,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let mut task = None;
    group.on(process, async |_| task = Some(tokio::spawn(work))).await;
    group.run_for(MOMENT).await;
    task.unwrap()
}

pub(crate) async fn finish<T>(group: &Group, task: JoinHandle<T>) -> T {
    group.run_until(|| task.is_finished()).await;
    task.await.unwrap()
}

pub(crate) async fn revision(group: &Group) -> Revision {
    group.on(0, async |client| client.range("-").await).await.unwrap().revision
}

pub(crate) async fn count(group: &Group, prefix: &str) -> u64 {
    group.on(0, async |client| client.range(KeyRange::prefix(prefix)).await).await.unwrap().count
}

/// Removes all history, so that each watch that is behind fails.
pub(crate) async fn compact(client: Client) {
    client.put("-", "").await.unwrap();
    client.compact(client.put("-", "").await.unwrap()).await.unwrap();
}

#[track_caller]
pub(crate) fn assert_refused(error: &Error, words: &str) {
    assert!(
        error.kind() == ErrorKind::InvalidInput && error.to_string().contains(words),
        "{error}"
    );
}
