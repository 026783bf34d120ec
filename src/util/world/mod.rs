//! Tells whether the calling code is part of a simulated process, which has a simulated network and a paused clock.
//!
//! The test groups of `quorate::testing` and this repository's deterministic simulation both run each process on a
//! tokio runtime of its own, and control its clock. So timers and tasks need no replacement. This module covers what is
//! left: sockets (`util/world/network.rs`), worker threads (`util/world/workers.rs`), syncs of the disk, and the wall
//! clock.
//!
//! Invariants
//! - Without the feature `testing` the compiler removes all checks for a simulated process.
//! - Code outside a simulated process behaves as it does without that feature. So real nodes and test groups work in
//!   one program.

#[cfg(feature = "testing")]
pub(crate) mod network;
#[cfg(feature = "testing")]
pub(crate) mod workers;

/// Whether the calling code is part of a simulated process.
pub(crate) fn is_simulated() -> bool {
    #[cfg(feature = "testing")]
    return network::current().is_some();
    #[cfg(not(feature = "testing"))]
    false
}

/// The wall clock of the calling process, which may be simulated.
#[expect(clippy::disallowed_methods, reason = "a schedule names times of the wall clock")]
pub(crate) fn system_time() -> std::time::SystemTime {
    #[cfg(feature = "testing")]
    if let Some(world) = network::current() {
        return world.system_time();
    }
    std::time::SystemTime::now()
}

/// The time that a test group has let its plain leases skip.
pub(crate) fn skipped_time() -> std::time::Duration {
    #[cfg(feature = "testing")]
    if let Some(world) = network::entered() {
        return world.skipped_time();
    }
    std::time::Duration::ZERO
}

/// How often a test group has set the wall clocks of all its processes.
pub(crate) fn clock_settings() -> u64 {
    #[cfg(feature = "testing")]
    if let Some(world) = network::entered() {
        return world.clock_settings();
    }
    0
}

/// Whether the calling code is part of a test group. Its members never lose power, and so do not sync their files.
pub(crate) fn skips_syncs() -> bool {
    #[cfg(feature = "testing")]
    return network::is_entered();
    #[cfg(not(feature = "testing"))]
    false
}

/// In a test group, suspends the calling worker thread for the time of a sync. Otherwise a loop of writes to a group of
/// one would never wait for a timer, and the simulated time would stand still.
pub(crate) fn take_time_of_sync() {
    #[cfg(feature = "testing")]
    workers::stall(std::time::Duration::from_millis(1));
}

/// In a simulated process, sleeps so that cancelled tasks can end and release their resources. Call this before a
/// blocking wait for such a resource. Without the sleep that wait could not succeed, because it blocks the only thread
/// on which those tasks run.
#[cfg(feature = "testing")]
pub(crate) async fn let_others_end(pause: std::time::Duration) {
    if is_simulated() {
        tokio::time::sleep(pause).await;
    }
}
