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
use crate::failure::{Exit, Failure};
use crate::output::Output;
use crate::typed;
use std::ffi::OsString;
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The name of the lock or election
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// The command and its arguments. It finds its fencing token in QUORATE_FENCING_TOKEN
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// The time to live of the session: how long others wait if this process is killed or cut off
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = typed::duration)]
    ttl: Duration,
    /// Give up with exit code 124 after this time, also if the group is down; 0 does not wait [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = typed::duration)]
    wait: Option<Duration>,
    /// The time between SIGTERM and SIGKILL [default: no limit for the command, and 10s for the processes that it leaves]
    #[arg(long, value_name = "TIME", value_parser = typed::duration)]
    grace: Option<Duration>,
    /// The name that others see for this holder or candidate [default: host name and process id]
    #[arg(long = "as", value_name = "HOLDER")]
    holder: Option<String>,
    /// End the session 850 ms after its connection has closed, if the members allow it. Not safe on every network
    #[arg(long, overrides_with = "no_detect_exits")]
    detect_exits: bool,
    /// Keep the session for its time to live when its connection closes [default]
    #[arg(long, overrides_with = "detect_exits")]
    no_detect_exits: bool,
}

#[derive(Clone, Copy, Debug)]
enum Contest {
    Lock,
    Election,
}

pub(crate) async fn lock(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    run(Contest::Lock, args, connection, out).await
}

pub(crate) async fn elect(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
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
    Err(not_started(Failure::usage("only on Linux can quorate stop all descendants of a command")))
}

/// The usual exit codes could be mistaken for those of the command, so every failure before its start has the same one.
fn not_started(failure: impl Into<Failure>) -> Failure {
    failure.into().with_exit(Exit::NotStarted)
}
