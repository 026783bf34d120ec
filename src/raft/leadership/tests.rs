//! Tests that a restarted leader does not resume its term.
//!
//! An entry can be committed by the disks of the followers before it is on the leader's own disk. Suppose that the
//! leader then loses power, restarts at once and resumes its term. It issues the same log id again, for another entry.
//! Followers compare only ids, so they accept it, and the members disagree about an acknowledged write for ever.
//!
//! The test runs this scenario with quorate's log, on a disk that it can stall.

use crate::api::{Command, Proposal};
use crate::raft::config::{Retention, Timing, config};
use crate::raft::log::LogStore;
use crate::raft::log::tests::seam;
use crate::raft::state::State;
use crate::raft::state::state_machine::{SnapshotData, StateMachine};
use crate::raft::{Payload, Peer, Types, Vote};
use crate::types::{Op, OpResult, TxnOp};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use quorate_test_kit::until;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

type Raft = openraft::Raft<Types, StateMachine>;
type SnapshotOf = openraft::alias::SnapshotOf<Types, SnapshotData>;

/// A fake network: the reachable members, by id. Sending a message calls the receiver's method directly.
#[derive(Clone, Default)]
struct Router(Arc<Mutex<BTreeMap<u64, Raft>>>);

impl Router {
    fn reach(&self, target: u64) -> Result<Raft, RPCError<Types>> {
        let raft = self.0.lock().unwrap().get(&target).cloned();
        raft.ok_or_else(|| {
            RPCError::Unreachable(Unreachable::from_string("the member is disconnected"))
        })
    }
}

impl RaftNetworkFactory<Types> for Router {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _: &Peer) -> Link {
        Link { router: self.clone(), target }
    }
}

struct Link {
    router: Router,
    target: u64,
}

fn failed(error: impl std::fmt::Display) -> RPCError<Types> {
    RPCError::Network(NetworkError::from_string(error))
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.router.reach(self.target)?.append_entries(rpc).await.map_err(failed)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.router.reach(self.target)?.vote(rpc).await.map_err(failed)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.router.reach(self.target)?.pre_vote(rpc).await.map_err(failed)
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: SnapshotOf,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("the log is long enough")
    }
}

/// A member with its data directory.
struct Member {
    id: u64,
    dir: PathBuf,
    raft: Raft,
    log: LogStore,
    state: Arc<State>,
}

const MAP: usize = 64 << 20;

impl Member {
    async fn start(id: u64, dir: &Path, router: &Router) -> Self {
        let log = LogStore::open(&dir.join("raft"), 1 << 20).unwrap();
        let state = State::open(dir, MAP).unwrap();
        let machine = StateMachine::new(Arc::clone(&state), Some(log.clone()));
        let timing = Timing { heartbeat: Duration::from_millis(150) };
        let config = config(timing, Retention::default());
        let raft = Raft::new(id, Arc::new(config), router.clone(), log.clone(), machine);
        let raft = raft.await.unwrap();
        router.0.lock().unwrap().insert(id, raft.clone());
        Self { id, dir: dir.to_owned(), raft, log, state }
    }

    /// Stops the member, and drops everything that is not on the disk. Returns the data directory.
    async fn lose_power(self, router: &Router) -> PathBuf {
        router.0.lock().unwrap().remove(&self.id);
        let seam = seam::of(&self.dir.join("raft"));
        seam.set(seam::Disk::Crashed);
        self.raft.shutdown().await.unwrap();
        let Self { dir, log, state, raft, .. } = self;
        drop(raft);
        let closed = tokio::task::spawn_blocking(move || {
            let limit = Duration::from_secs(10);
            [state.close(limit), log.close(limit)]
        });
        assert_eq!(closed.await.unwrap(), [true, true], "the files are still in use");
        seam.set(seam::Disk::Works);
        dir
    }

    fn value(&self, key: &str) -> Option<String> {
        let read = TxnOp::single(Op::get(key).0);
        let outcome = self.state.read(&read).unwrap().unwrap();
        let [OpResult::Get(kv)] = &outcome.results[..] else { unreachable!() };
        kv.as_ref().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
    }
}

fn put(key: &str, value: &str) -> Payload {
    let put = Op::put(key, value.to_owned());
    Proposal::from(Command::Txn(TxnOp::single(put.0))).into()
}

/// Sends the write to each member in turn, and retries until one of them accepts it.
async fn write_anywhere(members: &[&Member], payload: &Payload) {
    for _ in 0..200 {
        for member in members {
            let write = member.raft.client_write(payload.clone());
            if let Ok(Ok(_)) = timeout(Duration::from_millis(500), write).await {
                return;
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
    panic!("no member accepts the write");
}

/// Runs the scenario. Returns, for each member, the values of the two keys that were written
/// before and after the loss of power.
async fn run() -> Vec<[Option<String>; 2]> {
    let dir = tempfile::tempdir().unwrap();
    let router = Router::default();
    let path = |id: u64| dir.path().join(id.to_string());
    let first = Member::start(1, &path(1), &router).await;
    let second = Member::start(2, &path(2), &router).await;
    let third = Member::start(3, &path(3), &router).await;
    let peers: BTreeMap<u64, Peer> = (1..=3).map(|id| (id, Peer::default())).collect();
    first.raft.initialize(peers).await.unwrap();
    until("node 1 leads", || first.raft.is_leader()).await;
    write_anywhere(&[&first], &put("base", "base")).await;
    until("all members have the first write", || {
        [&first, &second, &third].iter().all(|it| it.value("base").is_some())
    })
    .await;

    // The leader's own disk stalls. The followers have the entry on their disks, so it is committed.
    seam::of(&first.dir.join("raft")).set(seam::Disk::Holds);
    let mut write = tokio::task::JoinSet::new();
    let raft = first.raft.clone();
    write.spawn(async move { raft.client_write(put("a", "acknowledged")).await.is_ok() });
    until("the followers have the write", || {
        [&second, &third].iter().all(|it| it.value("a").is_some())
    })
    .await;
    write.shutdown().await;

    // The leader loses power, and restarts before the followers start an election.
    let first = first.lose_power(&router).await;
    let first = Member::start(1, &first, &router).await;
    let members = [&first, &second, &third];
    write_anywhere(&members, &put("b", "later")).await;
    // Limit the wait: if the members have diverged, they never all have both values.
    let settled = until("all members have the later write", || {
        members.iter().all(|it| it.value("b").is_some() && it.value("a").is_some())
    });
    let _ = timeout(Duration::from_secs(3), settled).await;
    let values = members.iter().map(|it| [it.value("a"), it.value("b")]).collect();
    for member in members {
        member.raft.shutdown().await.unwrap();
    }
    values
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_write_survives_a_power_loss_of_the_leader() {
    let both = [Some("acknowledged".to_owned()), Some("later".to_owned())];
    assert_eq!(run().await, [both.clone(), both.clone(), both]);
}
