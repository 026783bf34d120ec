//! Distributed scheduled jobs, like cron: a job runs once for the whole service, and not once in
//! each replica.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
//! # let client = node.client();
//! # let session = client.session(std::time::Duration::from_secs(10)).await?;
//! # let sigterm = tokio::time::sleep(std::time::Duration::from_millis(100));
//! # async fn write_invoices(_: std::time::SystemTime, _: quorate::FencingToken) -> std::io::Result<()> { Ok(()) }
//! use quorate::recipes::Schedule;
//!
//! // Each replica runs this. `Schedule::cron` needs the feature `cron`, and `Schedule::every` does not.
//! let nightly = Schedule::cron("30 2 * * *", "Europe/Berlin")?;
//! session.job("invoices", nightly).run_until("node-1", sigterm, async |run| {
//!     write_invoices(run.slot(), run.token()).await
//! }).await?;
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! A *slot* is a time at which the schedule asks for a run.
//!
//! - Each slot starts at most once in the whole group, whatever the clocks show. The fastest clock decides when. Only
//!   [`Job::retry_interrupted`] starts a slot again, and a restore or recovery can undo the record of a start.
//! - A slot that does not run is named in the log and in the [status](JobStatus::missed).
//! - A run starts only after the previous run has ended, or its process has lost its session.
//! - Without fencing, a run that was paused can go on for a moment beside the next one. With [`JobRun::token`] or
//!   [`JobRun::held`], a resource can refuse it.
//!
//! [Jobs](crate::_docs::jobs) in the manual explains missed slots, changes of the clocks, and changes of the schedule.

mod control;
#[cfg(feature = "cron")]
mod cron;
mod metrics;
mod missed;
mod run_warnings;
mod runner;
mod schedule;
mod state;
mod unused_start;

pub(crate) use self::metrics::register_job_metrics;
pub use runner::{Job, JobRun};
pub(super) use schedule::to_millis;
pub use schedule::{Missed, Schedule};
pub use state::{JobStatus, MissedSlots, RunOutcome, RunRecord};
