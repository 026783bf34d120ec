//! Checks that a tokio runtime has the timers and sockets that a client needs.
//!
//! tokio has no API that tells whether timers and I/O are enabled. If they are not, it panics when the first timer or
//! socket is created, which would happen during a request of the application. So this check creates a timer and a
//! socket, and turns a panic into an error. The panic hook still prints tokio's message: the hook belongs to the whole
//! process, so this check does not replace it.

use crate::error::{Error, Reason, Result};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// Fails if the current runtime has no timers or no sockets.
pub(crate) fn check() -> Result<()> {
    let without = |what: &str, enable: &str| {
        let detail = format!(
            "a client needs a tokio runtime with {what}: call {enable}() or enable_all() on its builder"
        );
        Err(Error::new(Reason::BadOption { detail }))
    };
    if !works(|| drop(tokio::time::sleep(Duration::ZERO))) {
        return without("timers", "enable_time");
    }
    // Skip the socket check in a simulation, which uses simulated sockets and a runtime without I/O.
    if crate::util::world::is_simulated() {
        return Ok(());
    }
    // Creating a socket panics if the runtime has I/O disabled. Ignore an I/O error: it says nothing about the runtime.
    #[cfg(unix)]
    if !works(|| drop(tokio::net::UnixDatagram::unbound())) {
        return without("sockets", "enable_io");
    }
    Ok(())
}

fn works(make: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(make)).is_ok()
}
