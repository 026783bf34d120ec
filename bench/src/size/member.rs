//! A process of `endurance`: a member with default options, which takes a lock again and again.

use crate::child::answer_parent;
use crate::proc;
use crate::store::Result;
use quorate::{Client, Node, NodeId};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub(super) const TTL: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(super) enum MemberOrder {
    /// Is answered when the member is ready.
    Start {
        dir: PathBuf,
        address: String,
        members: Vec<String>,
        joins: bool,
    },
    Report,
    /// Ends the locking, so that a kill leaves no lock behind. The session stays.
    Retire,
}

#[derive(Serialize, Deserialize)]
pub(super) struct MemberReport {
    pub(super) id: NodeId,
    pub(super) is_leader: bool,
    pub(super) file_bytes: u64,
    pub(super) own_bytes: u64,
    pub(super) locks: LockCounts,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct LockCounts {
    pub(super) taken: u64,
    pub(super) longest_wait: Duration,
    /// Why the locking has failed, such as the end of the session.
    pub(super) failure: Option<String>,
}

impl LockCounts {
    fn note(&mut self, wait: Duration) {
        self.taken += 1;
        self.longest_wait = self.longest_wait.max(wait);
    }
}

#[derive(Default)]
struct Locker {
    is_retired: AtomicBool,
    counts: Mutex<LockCounts>,
}

impl Locker {
    fn counts(&self) -> std::sync::MutexGuard<'_, LockCounts> {
        self.counts.lock().expect("no holder panics")
    }

    async fn lock_again(&self, client: Client) -> Result<quorate::Session> {
        let session = client.session(TTL).await?;
        while !self.is_retired.load(Ordering::Relaxed) {
            let began = Instant::now();
            let lock = session.lock("payment").await?;
            self.counts().note(began.elapsed());
            lock.release().await?;
            sleep(Duration::from_millis(50)).await;
        }
        Ok(session)
    }
}

pub(crate) async fn serve() -> Result {
    let (node, locker) = (OnceLock::new(), Arc::new(Locker::default()));
    let locking = RefCell::new(JoinSet::new());
    let retired_session = OnceLock::new();
    answer_parent(async |order| {
        match order {
            MemberOrder::Start { dir, address, members, joins } => {
                let builder = Node::builder(dir).listen(address);
                let started = match joins {
                    true => builder.join(members).await?,
                    false => builder.form(members).await?,
                };
                let node = node.get_or_init(|| started);
                node.ready().await?;
                let (own, client) = (Arc::clone(&locker), node.client());
                locking.borrow_mut().spawn(async move {
                    let ended = own.lock_again(client).await;
                    ended.inspect_err(|error| own.counts().failure = Some(error.to_string())).ok()
                });
            }
            MemberOrder::Report => {}
            MemberOrder::Retire => {
                locker.is_retired.store(true, Ordering::Relaxed);
                _ = retired_session.set(locking.take().join_all().await);
            }
        }
        let status = node.get().ok_or("the member was not started")?.status();
        Ok(MemberReport {
            id: status.id,
            is_leader: status.leader == Some(status.id),
            file_bytes: status.bytes_on_disk,
            own_bytes: proc::memory(std::process::id()).anonymous,
            locks: locker.counts().clone(),
        })
    })
    .await
}
