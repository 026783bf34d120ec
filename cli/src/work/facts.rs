//! Reads what the verdict on the work needs. A service can have an election or a job for each
//! tenant, so no name gets a request of its own.

use futures::{StreamExt, TryStreamExt, stream};
use quorate::auth::recipe_prefix;
use quorate::recipes::job::JobStatus;
use quorate::recipes::work_reports::{WorkKind, WorkReport, WorkState};
use quorate::{
    Client, ErrorKind, KeyRange, KeyValue, LeaseId, Op, OpResult, Reason, Result, SortBy,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

const READS_AT_ONCE: usize = 16;
const RANGES_PER_READ: usize = 100;

type WorkId = (String, WorkKind);

#[derive(Debug)]
pub(crate) struct WorkFacts {
    pub(super) read_at: SystemTime,
    pub(crate) reports: Vec<WorkReport>,
    /// The error is that of an overwritten key.
    pub(crate) jobs: BTreeMap<String, Result<JobStatus>>,
    /// The leader of an election, or the processes that take part in a set of shards. Work that
    /// runs without a fault is left out.
    pub(super) holders: BTreeMap<WorkId, Vec<String>>,
    /// The sessions that have work, and have missed a renewal.
    pub(super) unrenewed: BTreeSet<LeaseId>,
}

impl WorkFacts {
    pub(crate) async fn read(client: &Client, name: Option<&str>) -> Result<Self> {
        let (reports, jobs) =
            tokio::try_join!(client.admin().work_reports(name), read_jobs(client, name))?;
        let running = reports.iter().filter(|report| report.state == WorkState::Running);
        let of_runs = jobs.values().flatten().filter_map(|job| job.lease);
        let leases = running.filter_map(|report| report.lease).chain(of_runs).collect();
        let (holders, unrenewed) =
            tokio::join!(read_holders(client, &reports), unrenewed(client, leases));
        Ok(Self { read_at: client.system_time(), reports, jobs, holders: holders?, unrenewed })
    }
}

async fn read_jobs(
    client: &Client,
    name: Option<&str>,
) -> Result<BTreeMap<String, Result<JobStatus>>> {
    let read = match name {
        None => client.admin().job_statuses().await,
        Some(name) => match client.job_status(name).await.transpose() {
            Some(Err(error)) if !matches!(error.reason(), Reason::WrongType { .. }) => Err(error),
            job => Ok(Vec::from_iter(job.map(|job| (name.to_owned(), job)))),
        },
    };
    match read {
        // The user has named an election or shards, and may have rights only to those.
        Err(error) if name.is_some() && error.kind() == ErrorKind::PermissionDenied => {
            Ok(BTreeMap::new())
        }
        read => Ok(BTreeMap::from_iter(read?)),
    }
}

async fn read_holders(
    client: &Client,
    reports: &[WorkReport],
) -> Result<BTreeMap<WorkId, Vec<String>>> {
    let mut by_work = BTreeMap::<_, Vec<_>>::new();
    for report in reports.iter().filter(|report| report.kind != WorkKind::Job) {
        by_work.entry((report.name.clone(), report.kind)).or_default().push(report);
    }
    by_work.retain(|(_, kind), reports| {
        let runs = reports.iter().any(|report| report.state == WorkState::Running);
        let may_hold_on = |report: &&WorkReport| {
            report.state == WorkState::Frozen || !report.failing_shards.is_empty()
        };
        !runs || (*kind == WorkKind::Shards && reports.iter().any(may_hold_on))
    });
    let ids = Vec::from_iter(by_work.into_keys());
    let reads = Vec::from_iter(ids.chunks(RANGES_PER_READ).map(|ids| {
        ids.iter().fold(client.txn(), |txn, id| txn.then(holders_read(id))).into_future()
    }));
    let outcomes: Vec<_> = stream::iter(reads).buffered(READS_AT_ONCE).try_collect().await?;
    let results = outcomes.into_iter().flat_map(|outcome| outcome.results);
    let named = |(id, result): (WorkId, OpResult)| {
        let OpResult::Range(page) = result else { return None };
        let names = page.entries.iter().filter_map(|entry| holder_name(id.1, entry)).collect();
        Some((id, names))
    };
    Ok(ids.into_iter().zip(results).filter_map(named).collect())
}

fn holders_read((name, kind): &WorkId) -> Op {
    if *kind == WorkKind::Election {
        let candidates = KeyRange::prefix(recipe_prefix("election", name));
        return Op::range(candidates).sort(SortBy::CreateRevision).limit(1);
    }
    // This leaves out the keys of the owners, of which there can be 65,536.
    Op::range(KeyRange::prefix(format!("{}plan/process/", recipe_prefix("shards", name))))
}

fn holder_name(kind: WorkKind, entry: &KeyValue) -> Option<String> {
    if kind == WorkKind::Election {
        return Some(String::from_utf8_lossy(&entry.value).into_owned());
    }
    Some(serde_json::from_slice::<Value>(&entry.value).ok()?["name"].as_str()?.to_owned())
}

/// A session is renewed after a third of its TTL. A lease that cannot be read shows nothing.
async fn unrenewed(client: &Client, leases: BTreeSet<LeaseId>) -> BTreeSet<LeaseId> {
    let if_late = async |lease| {
        let status = client.lease_time_to_live(lease).without_keys().await.ok()?;
        status.is_none_or(|status| status.remaining < status.ttl / 2).then_some(lease)
    };
    let late: Vec<_> = stream::iter(leases).map(if_late).buffered(READS_AT_ONCE).collect().await;
    late.into_iter().flatten().collect()
}
