//! An outside program that uses every public item of the first released version.
//!
//! Programs that were written against that version have to compile and work with each later one. If one of these files
//! does not compile any more, or one of these tests fails, a change has broken such programs: mend the change, and not
//! the test. The same files compile against the released version. So they use no item of a later one, and no helper of
//! the other tests.

mod errors;
mod forms;
mod generics;
mod members;
mod plain_data;
mod recipes;
mod requests;
mod stored;
mod traits;

use std::time::Duration;

/// The time to live of leases and sessions. No test waits for its end.
const TTL: Duration = Duration::from_secs(30);

/// Checks that a future can be spawned on the threads of a runtime.
fn spawnable<F: Future + Send + 'static>(future: F) -> F {
    future
}
