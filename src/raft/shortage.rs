//! Lets a thread that writes to the disk wait and retry while the process has no free file descriptor.
//!
//! The application shares its descriptors with the member, and can take all of them. Only the opening of a file fails
//! then, before anything is written. So unlike a failed write or sync, the step can be repeated.

use crate::error::Fault;
use crate::lmdb;
use crate::logging::LoggedCondition;
use std::time::Duration;

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// A warning is logged once the wait for a file descriptor has lasted this long.
const PATIENCE: Duration = Duration::from_secs(1);

/// Repeats `attempt` as long as it fails for a lack of descriptors, and blocks the thread meanwhile. Once `is_closing`
/// returns true, stops retrying and returns the error.
pub(super) fn wait_for_descriptors<T>(
    is_closing: impl Fn() -> bool,
    mut attempt: impl FnMut() -> Result<T, Fault>,
) -> Result<T, Fault> {
    let mut waiting = LoggedCondition::new(PATIENCE);
    loop {
        match attempt() {
            Err(error) if lmdb::lacks_descriptors(&error) && !is_closing() => {
                if waiting.holds().is_some() {
                    tracing::warn!(%error, "the member waits for a file descriptor");
                }
                #[expect(
                    clippy::disallowed_methods,
                    reason = "no event reports a free descriptor"
                )]
                std::thread::sleep(PAUSE);
            }
            done => {
                if let Some(lasted) = waiting.ends() {
                    tracing::warn!(?lasted, "the member no longer waits for a file descriptor");
                }
                return done;
            }
        }
    }
}
