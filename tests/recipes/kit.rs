//! Small steps that the tests of several recipes share.

use quorate::testing::Group;
use quorate::{Client, Error, ErrorKind, KeyRange, Revision, Session};
use std::pin::pin;
use std::sync::{Mutex, Once};
use std::task::Poll;
use std::time::Duration;
use tokio::task::JoinHandle;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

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

/// Writes until the quota is used up.
pub(crate) async fn fill(client: &Client) {
    let mut key = 0;
    for size in [100_000, 3000, 1] {
        while client.put(format!("fill/{key}"), vec![0; size]).await.is_ok() {
            key += 1;
        }
    }
}

/// Fills the anchor up to the last byte that `client` may use, with keys below `fill/`.
pub(crate) async fn fill_anchor(client: &Client) {
    let client = client.unsaved();
    let mut key = client.range(KeyRange::prefix("fill/")).count_only().await.unwrap().count;
    // This key takes the rest, which is too small for another key.
    let last = format!("fill/{key}");
    if client.put(&last, "").await.is_err() {
        return;
    }
    key += 1;
    for size in [100_000, 10_000, 1000, 0] {
        while client.put(format!("fill/{key}"), vec![0; size]).await.is_ok() {
            key += 1;
        }
    }
    let mut size = 0;
    for step in [32, 16, 8, 4, 2, 1] {
        if client.put(&last, vec![0; size + step]).await.is_ok() {
            size += step;
        }
    }
}

/// Drops `work` after it has been polled `polls` times. `Group::on` polls at each step of the time.
pub(crate) async fn cancel_after<F: Future>(polls: u64, work: F) -> Option<F::Output> {
    let mut work = pin!(work);
    for _ in 0..polls {
        if let Poll::Ready(output) = futures::poll!(&mut work) {
            return Some(output);
        }
        futures::pending!();
    }
    None
}

static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct WarningLog;

impl<S: tracing::Subscriber> Layer<S> for WarningLog {
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        // The subscriber of another test can raise the level of the whole process.
        if *event.metadata().level() > tracing::Level::WARN {
            return;
        }
        let mut line = String::new();
        event.record(&mut |_: &tracing::field::Field, value: &dyn std::fmt::Debug| {
            line += &format!("{value:?} ");
        });
        WARNINGS.lock().unwrap().push(line);
    }
}

/// The warnings that contain `words`. All tests share the log, which begins at the first call.
pub(crate) fn warnings(words: &str) -> Vec<String> {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(WarningLog))
            .unwrap();
    });
    WARNINGS.lock().unwrap().iter().filter(|it| it.contains(words)).cloned().collect()
}
