//! Makes the data that exists since format level 3: the directories of replicas, with users, a
//! token, the deadline of a long lease, and the records of recipes.
//!
//! Passwords and tokens need a build with `--features quorate/auth`.

use crate::data::{ADDRESSES, read_keys};
use crate::replica_data::{LEASE_TTL, PASSWORD, ReplicaNotes, log_in, start_replicas};
use quorate::auth::{AccessRole, Credentials, Permission, Policy, User};
use quorate::recipes::Schedule;
use quorate::{Client, Compare, KeyRange, Op, Replica, Result};
use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio::time::sleep;

/// The lease gets this old, so that a test can tell whether its time has started again.
const LEASE_AGE: Duration = Duration::from_secs(90);

/// Leaves a replica that was shut down, two that were killed, and a backup.
pub(crate) async fn write(dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut replicas = start_replicas(dir).await?;
    let client = replicas[0].client();
    let mut notes = fill(&replicas, LEASE_AGE).await?;
    let mut backup = Vec::new();
    client.backup(&mut backup).await?;
    fs::write(dir.join("replicas.backup"), backup)?;
    replicas.remove(2).shutdown().await?;
    notes.keys = read_keys(&client).await?.1;
    notes.lease_remaining =
        client.lease_time_to_live(notes.lease).await?.ok_or("no lease")?.remaining;
    fs::write(dir.join("replicas.json"), serde_json::to_string(&notes)?)?;
    std::process::abort()
}

/// Adds users, a long lease and recipes to a group whose first replica has the first address.
pub(crate) async fn fill(
    replicas: &[Replica],
    lease_age: Duration,
) -> Result<ReplicaNotes, Box<dyn Error>> {
    let client = replicas[0].client();
    while client.status().await?.format_level == 1 {
        sleep(Duration::from_millis(100)).await;
    }
    add_users(&client).await?;
    let billing = log_in(ADDRESSES[0], Credentials::password("billing", PASSWORD)).await?;
    let lease = billing.lease_grant(LEASE_TTL).await?.id;
    billing.put("billing/expiring", "v").ttl(10 * LEASE_TTL).await?;
    sleep(lease_age).await;

    // These writes come last, so that the killed replicas have to apply some of them from the log.
    fill_recipes(&client).await?;
    let slots = [run_job(&client, Ok(())).await?, run_job(&client, Err("no paper")).await?];
    let last_id = client.ids("orders").next().await?;
    let token = billing.auth().token().await?;
    let is_one = Compare::count(KeyRange::prefix("billing/")).equals(1_u64);
    _ = billing.txn().when(is_one).then(Op::put("billing/counted", "v")).await?;

    Ok(ReplicaNotes {
        group: client.status().await?.group,
        members: replicas.iter().map(Replica::member_id).collect(),
        keys: read_keys(&client).await?.1,
        policy: client.auth().policy().await?,
        token,
        lease,
        lease_remaining: client.lease_time_to_live(lease).await?.ok_or("no lease")?.remaining,
        last_id,
        slots,
    })
}

async fn add_users(client: &Client) -> Result<()> {
    let role = AccessRole::new("billing")
        .allow(Permission::read_write(KeyRange::prefix("billing/")))
        .allow(Permission::lock("nightly").within("shop/"))
        .allow(Permission::Monitor);
    let billing = User::new("billing").role("billing").certificate_name("billing.example.com");
    let policy = Policy::new().role(role).user(User::root()).user(billing).user(User::new("guest"));
    let auth = client.auth();
    auth.apply(policy).await?;
    auth.set_token_idle(3600).await?;
    for user in ["root", "billing", "guest"] {
        auth.set_password(user, PASSWORD).await?;
    }
    auth.enable().await
}

async fn fill_recipes(client: &Client) -> Result<()> {
    let limit = client.config_with("api/limit", 0_u32).await?;
    for value in [10, 20, 30] {
        limit.set(&value).await?;
    }
    client.counter("visits").add(-7).await?;

    let mails = client.queue::<String>("mail").deliveries_max(1);
    for task in ["dead", "delivered", "waiting"] {
        mails.push(&task.to_owned()).await?;
    }
    // The first task returns to the queue, so the second call counts it as dead and takes the next.
    for _ in 0..2 {
        let session = client.session(Duration::from_secs(30)).await?;
        // A drop would tell the group that the worker lives.
        std::mem::forget(mails.take(&session).await?);
        session.close().await?;
    }
    Ok(())
}

/// Runs the job `report` once with this outcome, and returns the slot of the run.
async fn run_job(client: &Client, outcome: Result<(), &str>) -> Result<SystemTime> {
    let session = client.session(Duration::from_secs(30)).await?;
    let job = session.job("report", Schedule::every(Duration::from_secs(1))?);
    let has_run = Notify::new();
    let mut slot = SystemTime::UNIX_EPOCH;
    let running = job.run_until("reporter", has_run.notified(), async |run| {
        slot = run.slot();
        has_run.notify_one();
        outcome.map_err(std::io::Error::other)
    });
    running.await?;
    session.close().await?;
    Ok(slot)
}
