//! The interface of a simulated network, and the network that the calling code has to use.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub))]

use futures::future::BoxFuture;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite};

/// An open connection in the simulated network.
pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug {}

/// A listening port in the simulated network.
pub trait Port: Send + Sync + std::fmt::Debug {
    /// Accepts the next connection.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Io>>>;
    /// The address of the port.
    fn address(&self) -> SocketAddr;
}

/// The simulated network.
pub trait World: Send + Sync + std::fmt::Debug + 'static {
    /// Opens a connection from the process that is running now.
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Io>>>;
    /// Opens a port for the process that is running now.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Port>>;
    /// The wall clock of the process that is running now.
    fn system_time(&self) -> std::time::SystemTime;
    /// The time that has passed only for plain leases.
    fn skipped_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// How often a test has set the wall clocks of all processes.
    fn clock_settings(&self) -> u64 {
        0
    }
}

thread_local! {
    /// The network of the test group's process that runs on this thread now.
    static ENTERED: RefCell<Option<Arc<dyn World>>> = const { RefCell::new(None) };
}

/// The network of all threads, in this repository's simulation.
#[cfg(feature = "sim")]
pub(crate) static INSTALLED: std::sync::OnceLock<Arc<dyn World>> = std::sync::OnceLock::new();

/// The network of the test group's process that runs on this thread now.
pub(crate) fn entered() -> Option<Arc<dyn World>> {
    // The destructor of another thread-local value can call this after `ENTERED` was destroyed.
    ENTERED.try_with(|world| world.borrow().clone()).ok().flatten()
}

pub(super) fn is_entered() -> bool {
    entered().is_some()
}

/// The simulated network of the calling code, or `None` if it uses real sockets.
pub(crate) fn current() -> Option<Arc<dyn World>> {
    #[cfg(feature = "sim")]
    if let Some(world) = INSTALLED.get() {
        return Some(Arc::clone(world));
    }
    entered()
}

/// Makes this thread use `world` until the guard is dropped.
pub(crate) fn enter(world: Option<Arc<dyn World>>) -> EnteredWorld {
    EnteredWorld { before: ENTERED.replace(world) }
}

/// Restores the network that the thread has used before [`enter`].
#[derive(Debug)]
#[must_use]
pub(crate) struct EnteredWorld {
    before: Option<Arc<dyn World>>,
}

impl Drop for EnteredWorld {
    fn drop(&mut self) {
        ENTERED.set(self.before.take());
    }
}
