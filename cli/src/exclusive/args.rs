//! The arguments of `lock` and `elect`, and their exit code if the command was not started.

use crate::failure::{Exit, Failure};
use crate::typed;
use std::ffi::OsString;
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The name of the lock or election
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) name: String,
    /// The command and its arguments. It finds its fencing token in QUORATE_FENCING_TOKEN
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
    /// The time to live of the session: how long others wait if this process is killed or cut off
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = typed::duration)]
    pub(super) ttl: Duration,
    /// Give up with exit code 124 after this time, also if the group is down; 0 does not wait [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = typed::duration)]
    pub(super) wait: Option<Duration>,
    /// The time between SIGTERM and SIGKILL [default: no limit for the command, and 10s for the processes that it leaves]
    #[arg(long, value_name = "TIME", value_parser = typed::duration)]
    pub(super) grace: Option<Duration>,
    /// The name that others see for this holder or candidate [default: host name and process id]
    #[arg(long = "as", value_name = "HOLDER")]
    pub(super) holder: Option<String>,
    /// The prefix that the application gives to `Client::namespace`
    #[arg(long, value_name = "PREFIX")]
    pub(super) namespace: Option<OsString>,
    /// Is refused, with what replaces it
    #[arg(long, hide = true, overrides_with = "_no_detect_exits")]
    detect_exits: bool,
    /// Asks for what always happens
    #[arg(long = "no-detect-exits", hide = true, overrides_with = "detect_exits")]
    _no_detect_exits: bool,
}

impl Args {
    pub(super) fn check(&self) -> Result<(), Failure> {
        if !self.detect_exits {
            return Ok(());
        }
        Err(not_started(Failure::usage(
            "--detect-exits is no longer a flag, because it could give a lock two holders: for a \
             quick takeover, use --ttl 1s",
        )))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Contest {
    Lock,
    Election,
}

/// The usual exit codes could be mistaken for those of the command, so every failure before its start has the same one.
pub(super) fn not_started(failure: impl Into<Failure>) -> Failure {
    failure.into().with_exit(Exit::NotStarted)
}
