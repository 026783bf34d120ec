//! A member of a group (Raft cluster), inside this process.
//!
//! ```text
//! Node ─┬─ tokio runtime of its own ─┬─ openraft, network, leases, reads
//!       │                            └─ listener: gateway for clients, server for members
//!       ├─ threads quorate-log, quorate-state and quorate-flush, which write to the disk
//!       └─ data directory: LOCK · raft/ (log, vote, identity; or in `log_dir`) · state-000001/ · CURRENT
//! ```
//!
//! A member has its own runtime, so it still answers heartbeats while the application blocks its own executor.
//!
//! [`Node::builder`] starts a node. The data directory holds the identity of the member, so a node that is started
//! again on the same directory is the same member. [`Node::shutdown`] transfers the Raft leadership, and ends all
//! threads, tasks and sockets of the node. Dropping a node ends its sessions, and is otherwise like a crash of its
//! process. That is safe, because acknowledged writes are on the disk.
//!
//! Several nodes can run in one process, each with its own data directory.

mod authenticator;
mod backup;
mod builder;
mod events;
mod handler;
pub(crate) mod map_size;
mod options;
mod sessions;
mod start;
mod waiting;

pub use authenticator::{Authenticator, Login};
pub use backup::{Backup, RecoveryPurpose};
pub use builder::NodeBuilder;
pub(crate) use builder::{Entrance, ReplicaStart, Start};
pub(crate) use options::ListFunction;
pub(crate) use options::mode::StartMode;
pub use options::{NodeOptions, SecretText};
pub(crate) use start::{Opened, lock_directory};
pub(crate) use waiting::StartReporter;

use crate::api::auth::Caller;
use crate::client::runtime::RuntimeHandle;
use crate::client::{Client, SharedWrites, outage};
use crate::error::{Error, Fault, Reason, Result};
use crate::lmdb::DirectoryLock;
use crate::member::context::MemberContext;
use crate::member::elections::hand_over;
use crate::member::requests::gateway::Gateway;
use crate::member::running::RaftMember;
use crate::raft::identity::id_after;
use crate::raft::run_blocking;
use crate::raft::state::State;
use crate::tuning::tuning;
use crate::types::{NodeId, Status};
use crate::util::erased::{Tasks, run_as_task};
use crate::wire::{Server, Service};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use handler::NodeHandler;
use std::fmt;
use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use sync_wrapper::SyncFuture;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio::time::timeout;

/// The default timeout for the calls of clients from `Node::client`.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// The keep-alive time of tokio's blocking threads: in effect, they never exit. If the system refuses a new thread,
/// tokio queues the work for an existing blocking thread, but panics if it has none.
const THREADS_STAY_FOR: Duration = Duration::from_secs(u32::MAX as u64);

/// A member of a group, running inside this process.
///
/// Dropping a node ends the sessions of its clients, so that other processes can take their locks at once. If there are
/// sessions, the destructor blocks for up to half a second, until the group confirms that they have ended.
/// [`shutdown`](Self::shutdown) does the same without blocking. Prefer `shutdown` on a single-threaded runtime, where a
/// task that holds a lock cannot react to losing the lock until the destructor has returned.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// # let dir = tempfile::tempdir()?;
/// use quorate::Node;
///
/// let node = Node::builder(dir.path()).solo().await?;
/// node.client().put("greeting", "hello").await?;
/// node.shutdown().await?;
///
/// let node = Node::builder(dir.path()).solo().await?; // the same member, with the same data
/// let read = node.client().get("greeting").await?;
/// assert_eq!(read.map(|kv| kv.value).as_deref(), Some(&b"hello"[..]));
/// # node.shutdown().await?;
/// # Ok(()) }) }
/// ```
pub struct Node {
    running: Option<RunningNode>,
    /// The runtime that the clients of this node use. It ends before `runtime` does.
    client_runtime: RuntimeHandle,
    /// Assigns request ids to the writes of all clients of this node, and batches those writes. The clients share one
    /// client id, because the group remembers only a limited number of client ids.
    writes: Arc<SharedWrites>,
    pub(crate) runtime: PrivateRuntime,
}

/// The parts of a running node. A shutdown consumes them.
struct RunningNode {
    member: RaftMember,
    server: Option<Server>,
    handler: NodeHandler,
    lock: Arc<DirectoryLock>,
    /// The background tasks that end sessions when their process exits (see [`sessions`]), and a task that logs a
    /// warning if the node waits a long time for its first leader.
    session_tasks: Tasks,
}

impl Node {
    /// Returns a client that calls this node directly, without a socket.
    ///
    /// The client's watches and sessions run on the node's own threads. After the node is shut down or dropped, the
    /// client's calls fail with [`ErrorKind::Closed`](crate::ErrorKind::Closed).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// use quorate::ErrorKind;
    ///
    /// let client = node.client();
    /// client.put("greeting", "hello").await?;
    /// node.shutdown().await?;
    /// assert_eq!(client.get("greeting").await.unwrap_err().kind(), ErrorKind::Closed);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn client(&self) -> Client {
        let gateway = Gateway::new(Arc::clone(self.shared()));
        member_client(gateway, self.client_runtime.clone(), Arc::clone(&self.writes), None)
    }

    /// The id of this member.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// println!("I am member {}", node.id());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId::from(self.shared().identity.node)
    }

    /// The id that the next node to [join](NodeBuilder::join) gets, as far as this member knows. The id is not reserved:
    /// each change of the members or of their addresses makes it higher.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// assert!(node.next_member_id() > node.id());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn next_member_id(&self) -> NodeId {
        id_after(self.shared().membership_index().unwrap_or(0)).into()
    }

    /// The address on which the node listens, or `None` if it does not listen. If the node was started with port 0, the
    /// address has the port that the system has chosen.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = quorate::Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    /// let address = node.local_address().expect("it was told to listen");
    /// assert_ne!(address.port(), 0);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.running().server.as_ref().map(Server::local_address)
    }

    /// The status of this node, and what it knows about its group. Never waits.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// assert_eq!(node.status().id, node.id());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared().status()
    }

    /// Waits until this node knows a leader, and has applied all writes that were committed before the call.
    ///
    /// # Errors
    ///
    /// - If the node fails during the wait, the cause of that failure.
    /// - If so many voters refuse this node that the others cannot form a majority, the error that they return. Voters
    ///   refuse a node whose directory belongs to another group, or whose [`heartbeat`](NodeBuilder::heartbeat)
    ///   differs.
    ///
    /// The call has no time limit. If the group has lost its majority, the call waits until a majority is back. A
    /// member that is not ready five seconds after its start logs what it is waiting for.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// node.ready().await?;
    /// assert!(node.status().leader.is_some());
    /// # Ok(()) }
    /// ```
    pub async fn ready(&self) -> Result<()> {
        self.check_process()?;
        let shared = Arc::clone(self.shared());
        let failed = self.running().member.failed();
        let ready = async move {
            // Interrupt the wait at this interval to check whether too many voters refuse this node. A refused node
            // never catches up, even if it knows a leader, so the wait would never end.
            let limit = shared.timing.patience();
            loop {
                let mut caught_up = pin!(async {
                    let position = shared.read_index.confirm().await?;
                    shared.applied(position.index).await
                });
                loop {
                    let done = timeout(limit, caught_up.as_mut()).await;
                    match (done, shared.refused()) {
                        (Ok(Ok(())), _) => {
                            shared.observation.vitals.note_caught_up();
                            return Ok(());
                        }
                        (Ok(Err(error)), _) if !error.is_retryable() => return Err(error),
                        (_, Some(refused)) => return Err(refused),
                        (Ok(Err(_)), None) => break,
                        (Err(_), None) => {}
                    }
                }
                tokio::time::sleep(shared.timing.heartbeat / 4).await;
            }
        };
        self.runtime.run(Box::pin(unless_failed(failed, ready))).await
    }

    /// Completes when the node has failed, and returns the cause: its disk has failed, its data is damaged or was
    /// deleted, or its state [differs](Reason::StateDiffers) from that of the group.
    ///
    /// A failed node no longer takes part in the group, but the application keeps running. Shut the node down and
    /// restart it. If its state was damaged or had diverged, the restart first copies the state from another member. If
    /// the node fails again, replace its directory, and let it join as a new member.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    ///
    /// ```
    /// # async fn f(node: quorate::Node) {
    /// let cause = node.failed().await;
    /// eprintln!("this member is out of service: {cause}");
    /// # }
    /// ```
    pub async fn failed(&self) -> Error {
        if let Err(error) = self.check_process() {
            return error;
        }
        cause(self.running().member.failed()).await
    }

    /// Shuts the node down: finishes the writes that are under way, transfers the leadership to another member, and
    /// closes all sockets and files.
    ///
    /// The shutdown first ends all sessions of this node's clients, which releases their locks and registrations. A
    /// session that the application still holds is reported as lost, and work under its locks has 100 ms to stop before
    /// another process can take them. If the releases make no progress for ten heartbeats, the shutdown stops waiting.
    ///
    /// # Errors
    ///
    /// If the files could not be closed within a few seconds, because something still reads from them. No data is lost.
    /// The directory can be opened again after the process has ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is the same as dropping the node.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub async fn shutdown(self) -> Result<()> {
        self.boxed_shutdown().await
    }

    /// Boxes the future, so that its code is compiled once in this crate, instead of in each program that awaits it.
    fn boxed_shutdown(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.shutdown_inner())
    }

    async fn shutdown_inner(mut self) -> Result<()> {
        self.check_process()?;
        // End the sessions first: that needs writes, which the node refuses once it has transferred the leadership.
        // Keep `running` set meanwhile, so that the destructor ends the sessions if this future is dropped.
        let (clients, patience) = (self.client_runtime.clone(), self.shared().timing.patience());
        let sessions_ended = async move {
            clients.end_sessions(patience).await;
            Ok(())
        };
        let _ = self
            .runtime
            .run(Box::pin(unless_failed(self.running().member.failed(), sessions_ended)))
            .await;
        let running = self.running.take().expect("a node runs until it is shut down");
        let _release = ReleaseState(Arc::clone(&running.member.context.state));
        let writes = Arc::clone(&self.writes);
        let shutdown = async move {
            // Finish the writes that the clients have queued for a batch. The member has not received them yet.
            writes.drain().await;
            running.shutdown().await
        };
        let done = self.runtime.run(Box::pin(shutdown)).await;
        self.client_runtime.end();
        self.runtime.end().await;
        done
    }

    /// Gives a simulation test access to the internal state of this member.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    #[must_use]
    pub fn peek(&self) -> crate::member::peek::Peek {
        self.running().member.peek()
    }

    /// For a simulation: the committed changes from revision `from` on, and the revision that follows the last of them.
    ///
    /// # Errors
    /// If the history was compacted, or cannot be read.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn history(&self, from: u64) -> Result<(Vec<crate::types::Changes>, u64)> {
        self.shared().history(from)
    }

    /// Returns an error in a forked child process, where the threads of the node do not exist.
    fn check_process(&self) -> Result<()> {
        if self.client_runtime.is_forked() { Err(self.client_runtime.closed()) } else { Ok(()) }
    }

    fn running(&self) -> &RunningNode {
        self.running.as_ref().expect("a node runs until it is shut down")
    }

    pub(crate) fn shared(&self) -> &Arc<MemberContext> {
        &self.running().member.context
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("identity", &self.shared().identity).finish_non_exhaustive()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.client_runtime.is_forked() {
            // This is a forked child process, so leak the node. Dropping it would wait for threads that exist only in
            // the parent, and change files and sockets that are shared with the parent.
            let writes = Arc::clone(&self.writes);
            let runtimes = [self.runtime.own.take(), self.runtime.timer.take()];
            let _leaked = ManuallyDrop::new((self.running.take(), runtimes, writes));
            return;
        }
        if self.running.is_some() {
            self.runtime.end_sessions_blocking(&self.client_runtime);
        }
        self.client_runtime.end();
        drop(self.running.as_ref().map(|it| ReleaseState(Arc::clone(&it.member.context.state))));
    }
}

/// A guard that closes the state when the guard is dropped, unless the state is closed already. Clients share the state
/// and may outlive the node, so they would otherwise keep the data directory open.
struct ReleaseState(Arc<State>);

impl Drop for ReleaseState {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

impl RunningNode {
    fn shutdown(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let Self { member, server, handler, lock, session_tasks } = self;
            // Without a leader, no write or hand-over can succeed. A replica waits for neither,
            // because it has to found a recovered group before its sessions end.
            let deployment = member.context.deployment.as_ref();
            let is_leaderless = deployment.is_some_and(|deployment| deployment.is_leaderless());
            match is_leaderless {
                true => member.context.admission.end(Duration::ZERO).await,
                false => {
                    hand_over::before_shutdown(&member.context, &member.context.admission).await
                }
            }
            drop(session_tasks);
            let grace = tuning().shutdown_grace;
            handler.close();
            member.context.end_waits();
            // End the watches first. Otherwise remote watches would wait for events, and delay the
            // server's shutdown by `grace`.
            member.context.state.watches.close();
            if let Some(server) = server {
                let context = &member.context;
                // Any member may be gone for good. The leader stops replicating to a member that it
                // removes, and an operator can also replace a member after its shutdown.
                server.refer_clients_to(&context.other_addresses());
                server
                    .shutdown(if is_leaderless { context.timing.heartbeat / 10 } else { grace })
                    .await;
            }
            let (log, state) = member.stop(grace).await;
            state.have_calls_ended.send_replace(is_leaderless);
            // A long pause would let the other members take this shutdown for an outage.
            #[cfg(feature = "testing")]
            let pause = Duration::from_millis(50);
            #[cfg(feature = "testing")]
            for _ in 0..grace.as_millis() / pause.as_millis() {
                crate::util::world::let_others_end(pause).await;
                // This function and the state have one each. A task of openraft keeps its handle
                // until its call to a silent member has timed out.
                if log.handles() <= 2 {
                    break;
                }
            }
            let closed = run_blocking(move || {
                // No other thread of a simulation runs during a wait. A stalled log can hold the
                // state.
                #[cfg(feature = "sim")]
                if crate::sim::world().is_some() && !state.close(Duration::ZERO) {
                    return false;
                }
                // Close the log even if closing the state fails.
                let closed = [state.close(grace), log.close(grace)];
                drop(lock);
                closed.into_iter().all(|closed| closed)
            });
            match timeout(grace * 3, closed).await {
                Ok(Ok(true)) => Ok(()),
                Ok(Ok(false) | Err(_)) | Err(_) => Err(Fault::assertion(
                    "the data directory is still being read after the shutdown",
                )
                .into()),
            }
        })
    }
}

/// The node's own tokio runtime. Unlike a [`Runtime`], it may be dropped inside another runtime.
pub(crate) struct PrivateRuntime {
    handle: Handle,
    /// `None` after `end` was called, and in a simulation, which provides the runtime.
    own: Option<Runtime>,
    /// Fires the deadlines of sessions, and runs nothing else. A disk or a log subscriber can block
    /// the threads of `own`, and the holder of a lock would then work beside its successor.
    timer: Option<Runtime>,
}

impl PrivateRuntime {
    pub(crate) fn start() -> Result<Self> {
        if crate::util::world::is_simulated() {
            return Ok(Self { handle: Handle::current(), own: None, timer: None });
        }
        // All tasks are short, so two threads are enough. With one or two processors use a single thread: wake-ups
        // between two threads would cost more than the second thread gains.
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let start = || {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(if processors <= 2 { 1 } else { 2 })
                .thread_name("quorate")
                .thread_keep_alive(THREADS_STAY_FOR)
                .enable_all()
                .build()?;
            let mut started =
                Self { handle: runtime.handle().clone(), own: Some(runtime), timer: None };
            let timer = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .thread_name("quorate-timer")
                .enable_time()
                .build()?;
            started.timer = Some(timer);
            // Start one blocking thread now, so that tokio has one if the system later refuses new threads.
            drop(started.handle.spawn_blocking(|| ()));
            Ok(started)
        };
        // tokio panics if the system refuses to create a thread. Turn that panic into an error.
        let started = catch_unwind(AssertUnwindSafe(start)).unwrap_or_else(|panic| {
            Err(std::io::Error::other(crate::util::poison::panic_text(&*panic)))
        });
        started.map_err(|error| Fault::disk("cannot start the node's threads", error).into())
    }

    pub(crate) fn handle(&self) -> Handle {
        self.handle.clone()
    }

    pub(crate) fn timer(&self) -> Option<Handle> {
        self.timer.as_ref().map(|timer| timer.handle().clone())
    }

    /// Runs a future on this runtime. The caller may await it on any executor. If the caller stops waiting, the future
    /// is dropped.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        future: BoxFuture<'static, Result<T>>,
    ) -> impl Future<Output = Result<T>> + Sync {
        SyncFuture::new(run_as_task(future, &self.handle)).map(|ended| match ended {
            Ok(done) => done,
            Err(error) if error.is_panic() => {
                Err(Fault::assertion(crate::util::poison::panic_text(&*error.into_panic())).into())
            }
            Err(_) => Err(Reason::Closed.into()),
        })
    }

    /// Ends all tasks and threads, and waits until they have ended.
    pub(crate) async fn end(&mut self) {
        if let Some(runtime) = self.own.take() {
            let runtimes = self.timer.take().into_iter().chain([runtime]);
            let (hand_over, handed_over) = std::sync::mpsc::channel::<Runtime>();
            let (done, ended) = tokio::sync::oneshot::channel();
            // The wait for the threads blocks, so it must not run on a thread of the caller's executor.
            let wait = move || {
                handed_over
                    .into_iter()
                    .for_each(|runtime| runtime.shutdown_timeout(tuning().shutdown_grace));
                let _ = done.send(());
            };
            match std::thread::Builder::new().name("quorate-end".to_owned()).spawn(wait) {
                Ok(_) => {
                    runtimes.for_each(|runtime| drop(hand_over.send(runtime)));
                    drop(hand_over);
                    let _ = ended.await;
                }
                // No thread could be started, so do not wait. A plain drop would panic inside another runtime.
                Err(_) => runtimes.for_each(Runtime::shutdown_background),
            }
        }
    }
}

impl Drop for PrivateRuntime {
    fn drop(&mut self) {
        for runtime in self.timer.take().into_iter().chain(self.own.take()) {
            runtime.shutdown_background();
        }
    }
}

/// Creates a client that calls `gateway`. With a `caller`, its writes have only the rights of that caller.
fn member_client(
    gateway: Gateway,
    runtime: RuntimeHandle,
    writes: Arc<SharedWrites>,
    caller: Option<Caller>,
) -> Client {
    let context = Arc::clone(&gateway.context);
    let diagnosis = move || {
        let missing = || outage::unreached(&context.status());
        context.known_leader().is_none().then(|| outage::no_leader(&missing()))
    };
    let service = Service::new(gateway);
    let client = Client::with_service(service, runtime, TIMEOUT, writes, Some(Arc::new(diagnosis)));
    caller.map(|caller| client.writing_as(caller)).unwrap_or(client)
}

/// Waits until the member has failed, and returns the cause.
async fn cause(mut failed: watch::Receiver<Option<Error>>) -> Error {
    let failed = failed.wait_for(Option::is_some).await;
    failed.ok().and_then(|cause| cause.clone()).unwrap_or_else(|| Reason::Closed.into())
}

/// Runs `future` until it completes or the member fails. After a failure the future might never complete.
async fn unless_failed<T>(
    failed: watch::Receiver<Option<Error>>,
    future: impl Future<Output = Result<T>>,
) -> Result<T> {
    select_biased! {
        done = future.fuse() => done,
        cause = cause(failed).fuse() => Err(cause),
    }
}

/// The directory of the Raft log inside the data directory `data`. It is used unless `log_dir` is
/// set.
fn log_directory(data: &Path) -> PathBuf {
    data.join("raft")
}

#[cfg(test)]
mod tests;
