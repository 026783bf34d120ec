//! A member that shares jobs, shards, a queue and a configuration. It answers each order in a line.

use crate::{orders, recipes::TTL, say};
use quorate::recipes::Schedule;
use quorate::{KeyRange, Node, Session};
use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

pub async fn run_member(dir: &str, address: &str, members: &[&str]) -> Result<(), Box<dyn Error>> {
    let node = Node::builder(dir).listen(address).form(members.iter().copied()).await?;
    node.ready().await?;
    let client = node.client();
    let session = client.session(TTL).await?;
    let config = client.config_with("limit", 0u32).await?;
    let queue = client.queue::<String>("mail");
    say("ready");
    let mut orders = orders();
    while let Some(order) = orders.recv().await {
        let mut answer = "done".to_owned();
        match order.split(' ').collect::<Vec<_>>()[..] {
            ["set", value] => _ = config.set(&value.parse()?).await?,
            ["get"] => answer = config.get().to_string(),
            ["undo"] => _ = config.rollback(config.history().await?[1].revision).await?,
            ["push", task] => _ = queue.push(&task.to_owned()).await?,
            ["take"] => {
                let task = queue.take(&session).await?;
                answer = task.value().clone();
                task.ack().await?;
            }
            ["own", name] => (1..=8)
                .for_each(|count| drop(tokio::spawn(own(session.clone(), count, name.into())))),
            ["balanced"] => {
                let mut balanced = 0;
                for count in 1..=8usize {
                    let Some(set) = client.admin().shard_status(count.to_string()).await? else {
                        continue;
                    };
                    let held = Vec::from_iter(set.processes.iter().map(|it| it.shards.len()));
                    let is_even =
                        held.iter().all(|it| (count / 3..=count.div_ceil(3)).contains(it));
                    balanced += u32::from(is_even && held.iter().sum::<usize>() == count);
                }
                answer = balanced.to_string();
            }
            ["job"] => drop(tokio::spawn(run_job(session.clone()))),
            ["control", what] => {
                answer = match what {
                    "suspend" => client.suspend_job("tick").await?,
                    "resume" => client.resume_job("tick").await?,
                    _ => client.run_job_now("tick").await?,
                }
                .to_string()
            }
            ["running"] => {
                answer = client
                    .job_status("tick")
                    .await?
                    .is_some_and(|it| it.lease.is_some())
                    .to_string()
            }
            ["writes", prefix] => {
                let entries = client.range(KeyRange::prefix(prefix)).await?.entries;
                answer = entries.iter().map(|it| it.version).sum::<u64>().to_string();
            }
            _ => return Err(format!("unknown order: {order}").into()),
        }
        say(&answer);
    }
    Ok(node.shutdown().await?)
}

async fn own(session: Session, count: u32, name: String) {
    let shards = session.shards(count.to_string(), count).settle_after(Duration::from_millis(100));
    let ended = shards.own(name, async move |shard| {
        shard.stop_requested().await;
        quorate::Result::<()>::Ok(())
    });
    say(&format!("failed {:?}", ended.await));
}

async fn run_job(session: Session) {
    let job = session.job("tick", Schedule::every(Duration::from_millis(200)).unwrap());
    let ended = job.run("me", async move |run| {
        let slot = run.slot().duration_since(UNIX_EPOCH).unwrap().as_millis();
        if session.client().put_if_absent(format!("ran/{slot}"), "").await?.is_none() {
            say("failed because a slot has run twice");
        }
        quorate::Result::<()>::Ok(())
    });
    say(&format!("failed {:?}", ended.await));
}
