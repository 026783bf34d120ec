//! Tests that the permission for a recipe allows exactly that recipe with that name.

use crate::kit::*;
use quorate::auth::{AccessRole, Permission, Policy, User};
use quorate::recipes::Schedule;
use quorate::{Client, ErrorKind, Result};
use std::time::Duration;
use tokio::sync::Notify;

const USES: [&str; 10] = [
    "shards",
    "route",
    "job",
    "semaphore",
    "rw-lock",
    "barrier",
    "counter",
    "ids",
    "worker-id",
    "queue",
];

async fn try_out(client: &Client, usage: &str, name: &str) -> Result<()> {
    let (session, has_worked) = (client.session(TTL).await?, Notify::new());
    let work = || -> Result<()> {
        has_worked.notify_one();
        Ok(())
    };
    match usage {
        "shards" => {
            let shards = session.shards(name, 2).settle_after(Duration::ZERO);
            shards.own_until("x", has_worked.notified(), async |_| work()).await
        }
        "route" => client.shard_owners(name).await.map(drop),
        "job" => {
            let job = session.job(name, Schedule::every(MOMENT)?);
            job.run_until("x", has_worked.notified(), async |_| work()).await
        }
        "semaphore" => session.semaphore(name, 2).acquire().await?.release().await,
        "rw-lock" => session.rw_lock(name).write().await?.downgrade().await?.release().await,
        "barrier" => session.barrier(name, 1).wait("x").await,
        "counter" => client.counter(name).add(1).await.map(drop),
        "ids" => client.ids(name).next().await.map(drop),
        "worker-id" => session.worker_id(name, 1).await?.release().await,
        _ => {
            let queue = client.queue::<u8>(name);
            queue.push(&1).await?;
            queue.take(&session).await?.ack().await
        }
    }
}

#[tokio::test]
async fn a_role_can_be_given_each_recipe_by_name_also_in_a_namespace() {
    let group = with_clients(1).await;
    group.run_for(3 * SECOND).await;
    let allow = async |text: &str| {
        let role = AccessRole::new("service").allow(text.parse::<Permission>().unwrap());
        let policy = Policy::new()
            .user(User::root().certificate_name("root"))
            .role(role)
            .anonymous_role("service");
        group.on(0, async |it| it.auth().apply(policy).await).await.unwrap();
    };
    allow("monitor").await;
    group.on(0, async |it| it.auth().enable().await).await.unwrap();
    let look = async |it: Client| {
        (it.admin().shard_status("a").await.unwrap(), it.job_status("a").await.unwrap())
    };
    assert_eq!(group.on(1, look).await, (None, None));

    for allowed in USES {
        allow(&format!("{allowed} a/b within shop/")).await;
        for (usage, name) in USES.map(|it| (it, "a/b")).into_iter().chain([(allowed, "a")]) {
            let result =
                group.on(1, async |it| try_out(&it.namespace("shop/"), usage, name).await).await;
            let is_allowed =
                name == "a/b" && (usage == allowed || (allowed, usage) == ("shards", "route"));
            let expected = if is_allowed { Ok(()) } else { Err(ErrorKind::PermissionDenied) };
            assert_eq!(result.map_err(|it| it.kind()), expected, "{usage} {name} with {allowed}");
        }
    }
}
