//! Lets an operator read the status of a job, run it now, suspend it and resume it. `state.rs` lists the keys.

use super::state::{JobKeys, JobStatus};
use crate::client::Client;
use crate::error::Result;
use crate::types::{Compare, Op};

/// # Recipe: scheduled jobs
impl Client {
    /// Reads the schedule and the last runs of the [job](crate::recipes::job) with this name. Returns `None` if no process
    /// has ever used the name.
    ///
    /// # Errors
    ///
    /// The error of the group, or [`WrongType`](crate::Reason::WrongType) if another program has overwritten a key.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn job_status(&self, name: impl AsRef<str>) -> Result<Option<JobStatus>> {
        let keys = JobKeys::new(name.as_ref());
        let (entries, _) = self.range(keys.all.clone()).read_all().await?;
        keys.status_in(&entries)
    }

    /// Requests one extra run of the [job](crate::recipes::job) outside its schedule, even if it is
    /// suspended. Returns `false` if no process has ever used the name.
    ///
    /// The run starts as soon as some process takes part in the job and no other run is in
    /// progress. Several requests until then lead to one run. Its [slot](super::JobRun::slot) is
    /// the time of its start. An interrupted run that [may start
    /// again](super::Job::retry_interrupted) comes first.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the call may still take effect.
    pub async fn run_job_now(&self, name: impl AsRef<str>) -> Result<bool> {
        let keys = JobKeys::new(name.as_ref());
        control(self, &keys, Op::put(&keys.requested, "")).await
    }

    /// Suspends a job, so that no scheduled run starts until [`resume_job`](Self::resume_job). A
    /// run that has begun goes on. Returns `false` if no process has ever used the name.
    ///
    /// # Errors
    ///
    /// As for [`run_job_now`](Self::run_job_now), and [`NotSaved`](crate::Reason::NotSaved).
    ///
    /// # Cancel safety
    ///
    /// As for `run_job_now`.
    pub async fn suspend_job(&self, name: impl AsRef<str>) -> Result<bool> {
        let keys = JobKeys::new(name.as_ref());
        control(self, &keys, Op::put(&keys.suspended, "")).await
    }

    /// Resumes a suspended job. The slots that have passed meanwhile count as
    /// [missed](super::Missed). Returns `false` if no process has ever used the name.
    ///
    /// # Errors
    ///
    /// As for [`run_job_now`](Self::run_job_now), and [`NotSaved`](crate::Reason::NotSaved).
    ///
    /// # Cancel safety
    ///
    /// As for `run_job_now`.
    pub async fn resume_job(&self, name: impl AsRef<str>) -> Result<bool> {
        let keys = JobKeys::new(name.as_ref());
        control(self, &keys, Op::delete(&keys.suspended)).await
    }
}

async fn control(client: &Client, keys: &JobKeys, write: Op) -> Result<bool> {
    let outcome =
        client.with_reserve().txn().when(Compare::exists(&keys.state)).then(write).await?;
    if outcome.succeeded {
        client.saved(outcome.revision).await?;
    }
    Ok(outcome.succeeded)
}
