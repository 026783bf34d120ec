//! The node or the replica that a server belongs to. A replica's member comes and goes.

use crate::admissions::Admissions;
use crate::connection::{Leader, MemberParts, Shared};
use quorate::admin::Status;
use quorate::{Error, GroupEvent, Node, Replica};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// After this long without a leader, the member refuses new calls that require one.
const LEADERLESS_TIME: Duration = Duration::from_secs(1);
/// After this many heartbeats without a leader, the member ends the streams that require one. That is the time of three
/// elections. Ending them is expensive: Kubernetes then reads all its objects again.
const LEADERLESS_HEARTBEATS: u32 = 30;
/// How often the server looks whether a replica has become a member.
const VACANT_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Host<'a> {
    Node(&'a Node),
    Replica(&'a Replica),
}

impl Host<'_> {
    /// Keeps the state for the present member in `member`. Returns the failure of the host.
    pub(crate) async fn follow(
        self,
        member: &watch::Sender<Option<Arc<Shared>>>,
        share: impl Fn(MemberParts) -> Shared,
    ) -> Error {
        let members = async {
            loop {
                if let Some(shared) = self.parts().map(&share).map(Arc::new) {
                    member.send_replace(Some(Arc::clone(&shared)));
                    let admissions = async {
                        let Self::Node(node) = self else { return pending().await };
                        shared.admissions.run(node).await
                    };
                    tokio::select! {
                        never = admissions => never,
                        () = follow_leader(self, &shared) => {}
                    }
                    member.send_replace(None);
                    shared.is_stopping.send_replace(true);
                }
                sleep(VACANT_PAUSE).await;
            }
        };
        let failed = async {
            match self {
                Self::Node(node) => node.failed().await,
                Self::Replica(replica) => replica.failed().await,
            }
        };
        tokio::select! {
            never = members => never,
            error = failed => error,
        }
    }

    fn status(self) -> Option<Status> {
        match self {
            Self::Node(node) => Some(node.status()),
            Self::Replica(replica) => replica.status(),
        }
    }

    fn parts(self) -> Option<MemberParts> {
        let status = self.status()?;
        let (authenticator, admissions) = match self {
            Self::Node(node) => (node.authenticator(), Admissions::new(node)),
            Self::Replica(replica) => (replica.authenticator()?, Admissions::of_replica(replica)),
        };
        Some(MemberParts { status, authenticator, admissions })
    }
}

/// Keeps the term, the number of leader changes and `Shared::leader` up to date. Returns when
/// the host no longer has the member of `shared`.
async fn follow_leader(host: Host<'_>, shared: &Shared) {
    let (mut events, heartbeat) = match host {
        Host::Node(node) => (node.events(), node.heartbeat()),
        Host::Replica(replica) => (replica.events(), replica.heartbeat()),
    };
    let mut last_term = 0;
    let is_same =
        |it: &Status| it.id.get() == shared.member_id && it.group as u64 == shared.cluster_id;
    let mut lost_at: Option<Instant> = None;
    while let Some(status) = host.status().filter(is_same) {
        shared.term.store(status.term, Ordering::Relaxed);
        lost_at = status.leader.is_none().then(|| lost_at.unwrap_or_else(Instant::now));
        let leader = match lost_at.map(|at| at.elapsed()).filter(|it| *it >= LEADERLESS_TIME) {
            None => Leader::Expected,
            Some(lasted) if lasted / LEADERLESS_HEARTBEATS < heartbeat => Leader::Missing,
            Some(_) => Leader::Lost,
        };
        shared.leader.send_if_modified(|was| std::mem::replace(was, leader) != leader);
        let wait = if lost_at.is_some() { LEADERLESS_TIME / 10 } else { LEADERLESS_TIME };
        match timeout(wait, events.recv()).await {
            Ok(Some(GroupEvent::LeaderFound { term, .. })) if term != last_term => {
                last_term = term;
                shared.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            // The node has ended, and `serve` is about to return.
            Ok(None) => std::future::pending().await,
            Ok(Some(_)) | Err(_) => {}
        }
    }
}
