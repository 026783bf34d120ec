//! A replica without a volume and a remote client, for the test of rolling updates.
//!
//! ```text
//! rolled SHARED NAME ADDRESS   a replica that stands in an election. SHARED/peers lists all
//! outside NAME ADDRESSES…      a remote client that holds a lock. It reads QUORATE_SECRET
//!
//! in:                    out: ready
//!     written                 the number of its acknowledged writes
//!     stop                    the same, after its last write
//!     stored KEY              the version of the key in the group
//!     watched KEY             the newest version of the key that its watch has delivered
//!     members                 their sorted addresses. That of a learner ends with `?`
//!     move-leader ADDRESS     done
//!     set-limit NUMBER        done, after a change of the configuration
//!     limit                   its view of the configuration
//!     level                   the format level of the group
//!     end                     ended, after an orderly shutdown
//! ```
//!
//! Each process writes the key `load/NAME` and watches all such keys. The process fails if a call
//! fails, or if a write or an event is lost or repeated.

use crate::recipes::{TTL, stand};
use crate::{REST, orders, say};
use quorate::admin::Member;
use quorate::recipes::Config;
use quorate::{Autopilot, Client, Event, KeyRange, Node};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use tokio::sync::Mutex;
use tokio::time::sleep;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const PREFIX: &str = "load/";

pub(crate) async fn run_replica(shared: &Path, name: &str, address: &str) -> Result {
    let peers = shared.join("peers");
    let list = move || {
        let text = tokio::fs::read_to_string(peers.clone());
        async { text.await.map(|text| text.lines().map(str::to_owned).collect()) }
    };
    let builder = Node::builder(shared.join(name)).listen(address).group_name("rolled").plaintext();
    let autopilot = by_name(name, Autopilot::from_fn(list, 3), shared);
    let replica = builder.autopilot(autopilot).await?;
    let client = replica.client();
    let session = client.session(TTL).await?;
    tokio::select! {
        done = serve(&client, name) => done?,
        cause = replica.failed() => return Err(cause.into()),
        () = stand(session.election("boss"), name.to_owned(), shared.into()) => {
            return Err("the election has ended".into());
        }
    }
    Ok(replica.shutdown().await?)
}

/// The name of a replica says whether it has the list, the anchor, or both.
fn by_name(name: &str, listed: Autopilot, shared: &Path) -> Autopilot {
    let anchor = crate::anchor::DirectoryAnchor(shared.to_owned());
    match name.split('-').next() {
        Some("both") => listed.with_anchor(anchor),
        Some("anchor") => Autopilot::anchor(anchor),
        _ => listed,
    }
}

pub(crate) async fn run_client(name: &str, addresses: &[&str]) -> Result {
    let builder = Client::builder().endpoints(addresses.iter().copied());
    let builder = match std::env::var("QUORATE_SECRET") {
        Ok(secret) => builder.tls(quorate::Tls::secret(secret)),
        Err(_) => builder,
    };
    let client = builder.connect().await?;
    let session = client.session(TTL).await?;
    let lock = session.lock(name).await?;
    lock.run(serve(&client, name)).await??;
    Ok(session.close().await?)
}

pub(crate) async fn serve(client: &Client, name: &str) -> Result {
    let load = Load {
        client,
        limit: client.config_with("limit", 0).await?,
        written: Mutex::new(0),
        is_stopped: Cell::new(false),
        watched: RefCell::default(),
    };
    say("ready");
    tokio::select! {
        done = load.obey() => done,
        Err(error) = load.write(name) => Err(error),
        Err(error) = load.watch() => Err(error),
    }
}

struct Load<'a> {
    client: &'a Client,
    limit: Config<u64>,
    /// The writer holds this lock during each write, so that a count omits no applied write.
    written: Mutex<u64>,
    is_stopped: Cell<bool>,
    watched: RefCell<BTreeMap<Vec<u8>, u64>>,
}

impl Load<'_> {
    async fn write(&self, name: &str) -> Result {
        while !self.is_stopped.get() {
            let mut written = self.written.lock().await;
            let (_, before) = self.client.put(format!("{PREFIX}{name}"), "v").prev().await?;
            let version = before.map_or(0, |kv| kv.version);
            assert_eq!(version, *written, "a write of {name} is lost or was repeated");
            *written += 1;
            drop(written);
            sleep(REST).await;
        }
        Ok(())
    }

    async fn watch(&self) -> Result {
        let page = self.client.range(KeyRange::prefix(PREFIX)).await?;
        self.watched.replace(page.entries.iter().map(|kv| (kv.key.to_vec(), kv.version)).collect());
        let next = quorate::Revision::from(page.revision.get() + 1);
        let mut watch = self.client.watch(KeyRange::prefix(PREFIX)).from(next).await?;
        loop {
            for event in &watch.recv().await?.events {
                let Event::Put { kv, .. } = event else { panic!("not a put: {event:?}") };
                let before = self.watched.borrow_mut().insert(kv.key.to_vec(), kv.version);
                assert_eq!(kv.version, before.unwrap_or(0) + 1, "an event is lost or was repeated");
            }
        }
    }

    async fn obey(&self) -> Result {
        let mut orders = orders();
        while let Some(order) = orders.recv().await.filter(|order| order != "end") {
            say(&self.answer(&order).await?);
        }
        Ok(())
    }

    async fn answer(&self, order: &str) -> Result<String> {
        Ok(match order.split(' ').collect::<Vec<_>>()[..] {
            ["written"] => self.written.lock().await.to_string(),
            ["stop"] => {
                self.is_stopped.set(true);
                self.written.lock().await.to_string()
            }
            ["stored", key] => self.client.get(key).await?.map_or(0, |kv| kv.version).to_string(),
            ["watched", key] => self.watched.borrow().get(key.as_bytes()).unwrap_or(&0).to_string(),
            ["members"] => addresses(&self.client.members().await?),
            ["move-leader", address] => {
                let members = self.client.members().await?;
                let next = members.iter().find(|it| it.address == address).ok_or("no member")?;
                self.client.admin().move_leader(next.id).await?;
                "done".to_owned()
            }
            ["set-limit", number] => {
                self.limit.set(&number.parse()?).await?;
                "done".to_owned()
            }
            ["limit"] => self.limit.get().to_string(),
            ["level"] => self.client.status().await?.format_level.to_string(),
            _ => return Err(format!("unknown order: {order}").into()),
        })
    }
}

fn addresses(members: &[Member]) -> String {
    let text = |it: &Member| format!("{}{}", it.address, if it.is_voter { "" } else { "?" });
    let mut addresses: Vec<String> = members.iter().map(text).collect();
    addresses.sort();
    addresses.join(" ")
}
