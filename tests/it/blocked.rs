//! A blocked runtime, log subscriber or callback does not delay the loss of a session.
//!
//! Each test blocks a thread until the work has stopped, so no result depends on the speed.

use crate::kit::alone::is_alone;
use crate::kit::{PATIENCE, free_address};
use futures::future::{join, join3};
use quorate::recipes::Schedule;
use quorate::{Autopilot, Client, Node, Result, Session};
use std::future::pending;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::{Layer, Registry};

const TTL: Duration = Duration::from_secs(4);
/// The number of recipes that `work_under` runs.
const RECIPES: usize = 3;

/// Counts the running work, and blocks threads until all of it has stopped.
#[derive(Clone, Default)]
struct Blocker(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Whether the work has a slow request in flight, whose end is logged. That end can also wake
    /// the work, which would hide a deadline that does not fire.
    has_requests: bool,
    running: watch::Sender<usize>,
    is_blocking: Mutex<bool>,
    released: Condvar,
    /// What each blocked thread was doing, and whether it has waited in vain.
    waits: watch::Sender<Vec<(String, bool)>>,
}

struct RunningWork<'a>(&'a Shared);

impl Drop for RunningWork<'_> {
    fn drop(&mut self) {
        self.0.running.send_modify(|count| *count -= 1);
        if *self.0.running.borrow() == 0 {
            *self.0.is_blocking.lock().unwrap() = false;
            self.0.released.notify_all();
        }
    }
}

impl Blocker {
    fn block(&self, what: &str) {
        let guard = self.0.is_blocking.lock().unwrap();
        let (mut is_blocking, waited) =
            self.0.released.wait_timeout_while(guard, PATIENCE / 2, |it| *it).unwrap();
        *is_blocking = false;
        self.0.waits.send_modify(|all| all.push((what.to_owned(), waited.timed_out())));
    }

    async fn work(&self, client: &Client) -> Result<()> {
        self.0.running.send_modify(|count| *count += 1);
        let _running = RunningWork(&self.0);
        if self.0.has_requests {
            drop(client.get("k").min_revision((u64::MAX / 2).into()).timeout(PATIENCE).await);
        }
        pending().await
    }

    async fn work_under(&self, session: &Session) {
        let client = session.client();
        let job = session.job("job", Schedule::every(Duration::from_secs(1)).unwrap());
        let shards = session.shards("shards", 1).settle_after(Duration::ZERO);
        let election = session.election("election");
        let ended = join3(
            job.run("me", async |_| self.work(client).await),
            shards.own("me", async |_| self.work(client).await),
            election.run_as_leader("me", async |_| self.work(client).await),
        );
        panic!("{:?}", ended.await);
    }

    /// Runs the work, applies `fault`, and checks that the work stops while `what` is blocked.
    async fn check(&self, client: &Client, what: &str, fault: impl Future) {
        let session = client.session(TTL).await.unwrap();
        let judge = async {
            self.0.running.subscribe().wait_for(|it| *it == RECIPES).await.unwrap();
            *self.0.is_blocking.lock().unwrap() = true;
            let _fault = join(fault, session.lost()).await;
            let mut waits = self.0.waits.subscribe();
            let waits = waits.wait_for(|all| all.iter().any(|it| it.0.contains(what))).await;
            assert_eq!(waits.unwrap().iter().find(|(_, in_vain)| *in_vain), None);
        };
        tokio::select! {
            () = Box::pin(self.work_under(&session)) => {}
            judged = timeout(PATIENCE, judge) => judged.unwrap(),
        }
    }

    async fn check_blocked_runtime(&self, client: &Client, what: &str) {
        let block = |own: Self| client.spawn(async move { own.block("a task") });
        // A private runtime has up to two threads.
        self.check(client, what, async { [self.clone(), self.clone()].map(block) }).await;
    }

    fn subscribed() -> Self {
        let blocker = Self(Arc::new(Shared { has_requests: true, ..Shared::default() }));
        tracing::subscriber::set_global_default(Registry::default().with(blocker.clone())).unwrap();
        blocker
    }
}

impl Layer<Registry> for Blocker {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, Registry>) {
        if *event.metadata().level() <= tracing::Level::INFO {
            self.block(&format!("{event:?}"));
        }
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(tracing::Level::INFO.into())
    }
}

async fn node_and_remote_client() -> (TempDir, Node, Client) {
    let dir = tempfile::tempdir().unwrap();
    let address = free_address();
    let node = Node::builder(dir.path()).listen(&*address).solo().await.unwrap();
    (dir, node, Client::connect([address]).await.unwrap())
}

#[tokio::test]
async fn work_stops_while_the_runtime_of_a_replica_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_address();
    let builder = Node::builder(dir.path()).listen(&*address).group_name("test");
    let replica = builder.autopilot(Autopilot::dns(&*address, 1)).await.unwrap();
    Blocker::default().check_blocked_runtime(&replica.client(), "a task").await;
}

#[tokio::test]
async fn work_stops_while_the_runtime_of_a_node_and_the_log_are_blocked() {
    if is_alone("blocked::work_stops_while_the_runtime_of_a_node_and_the_log_are_blocked") {
        let blocker = Blocker::subscribed();
        let (_dir, node, _) = node_and_remote_client().await;
        blocker.check_blocked_runtime(&node.client(), "a session is lost").await;
    }
}

#[tokio::test]
async fn a_remote_client_logs_a_loss_only_after_the_work_has_stopped() {
    if is_alone("blocked::a_remote_client_logs_a_loss_only_after_the_work_has_stopped") {
        let blocker = Blocker::subscribed();
        let (_dir, node, client) = node_and_remote_client().await;
        blocker.check(&client, "a session is lost", async { drop(node) }).await;
    }
}

/// Otherwise `tracing` would stop forwarding the application's events to the `log` crate.
#[tokio::test]
async fn the_warnings_of_an_outage_set_no_subscriber() {
    if is_alone("blocked::the_warnings_of_an_outage_set_no_subscriber") {
        let (_dir, node, client) = node_and_remote_client().await;
        let session = client.session(TTL).await.unwrap();
        // A task of another type causes the same kind of warning as a recipe in an outage.
        client.queue::<bool>("tasks").push(&true).await.unwrap();
        assert!(client.queue::<u32>("tasks").try_take(&session).await.unwrap().is_none());
        drop(node);
        session.lost().await;
        assert!(!tracing::dispatcher::has_been_set());
    }
}

#[tokio::test]
async fn work_of_a_remote_client_stops_while_the_callbacks_of_a_config_are_blocked() {
    let (_dir, node, client) = node_and_remote_client().await;
    let blocker = Blocker::default();
    let (calls, mut called) = watch::channel(0);
    let own = blocker.clone();
    let callback = move |value: &u32| -> Result<()> {
        if *value == 1 {
            calls.send_modify(|count| *count += 1);
            own.block("a callback");
        }
        Ok(())
    };
    let _checked = client.config_with("setting", 0).validate(callback.clone()).await.unwrap();
    let _derived = client.config("setting", 0).await.unwrap().map(callback).await.unwrap();
    let fault = async {
        client.put("setting", "1").await.unwrap();
        called.wait_for(|count| *count == 2).await.unwrap();
        drop(node);
    };
    blocker.check(&client, "a callback", fault).await;
}
