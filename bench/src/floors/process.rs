//! A process of `floors`: a member or a remote client, with callers.

use super::services::Host;
use super::trials;
use super::work::Work;
use crate::child::answer_parent;
use crate::store::Result;
use quorate::{Client, Node};
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// The answer tells whether the process is the Raft leader.
    Start {
        dir: PathBuf,
        /// The address on which a member listens, and its index in `members`.
        member: Option<(String, usize)>,
        members: Vec<String>,
    },
    /// Writes what a trial needs. Only one process gets this.
    Prepare(Work),
    Run(Work),
}

pub(crate) async fn serve() -> Result {
    let started = OnceLock::new();
    let host = || started.get().ok_or("the process has not been started");
    answer_parent(async |order| -> Result<Value> {
        Ok(match order {
            Order::Start { dir, member, members } => {
                let host = start(dir, member, members).await?;
                let status = host.node.as_ref().map(Node::status);
                _ = started.set(Arc::new(host));
                status.is_some_and(|status| status.leader == Some(status.id)).into()
            }
            Order::Prepare(work) => to_value(trials::prepare(&host()?.client, &work).await?)?,
            Order::Run(work) => to_value(trials::run(host()?, work).await?)?,
        })
    })
    .await
}

async fn start(
    dir: PathBuf,
    member: Option<(String, usize)>,
    members: Vec<String>,
) -> Result<Host> {
    let Some((listen, index)) = member else {
        let client = Client::connect(&members).await?;
        return Ok(Host { client, node: None, dir, members });
    };
    let builder = Node::builder(dir.join("member")).listen(listen).advertise(&members[index]);
    let node = builder.form(&members).await?;
    node.ready().await?;
    Ok(Host { client: node.client(), node: Some(node), dir, members })
}
