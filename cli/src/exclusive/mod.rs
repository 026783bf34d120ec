//! `lock` and `elect`: run a command while no other process has the lock, or leads the election.
//!
//! ```text
//! front    the process that the operator has started: reports its signals to the keeper, and ends with the keeper's exit code
//!  └ keeper    this program again: holds the session, and starts and stops the command
//!     ├ witness    a shell in the process group of the command: reports the signals that the whole group gets
//!     └ command, and its descendants
//! ```
//!
//! No process can clean up after its own SIGKILL, so there are two. Each kills the command and all its descendants when
//! the other one is killed. The keeper holds the session, so the lock stays held while the front is stopped or dead.
//!
//! Invariant: the keeper releases the lock only when it has no descendant left.

mod args;
#[cfg(target_os = "linux")]
mod contender;
#[cfg(target_os = "linux")]
mod descendants;
#[cfg(target_os = "linux")]
mod front;
#[cfg(target_os = "linux")]
mod keeper;
#[cfg(target_os = "linux")]
mod relay;
#[cfg(target_os = "linux")]
mod signals;

use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::Output;
pub(crate) use args::Args;
use args::Contest;

pub(crate) async fn lock(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    args.check()?;
    run(Contest::Lock, args, connection, out).await
}

pub(crate) async fn elect(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    args.check()?;
    run(Contest::Election, args, connection, out).await
}

#[cfg(target_os = "linux")]
async fn run(
    contest: Contest,
    args: Args,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    match keeper::front_of_this_process() {
        Some(front) => keeper::run(front, contest, &args, connection, out).await,
        None => front::run(out).await,
    }
}

#[cfg(not(target_os = "linux"))]
async fn run(_: Contest, _: Args, _: &Connection, _: Output) -> Result<(), Failure> {
    let failure = Failure::usage("only on Linux can quorate stop all descendants of a command");
    Err(args::not_started(failure))
}
