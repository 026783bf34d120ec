//! Replicas with an anchor that return at new addresses, and whose data is too large for it.

use super::*;
use quorate::KeyRange;
use quorate::admin::{Backup, StoredGroup};
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use quorate::testing::{AnchorFault, MemoryAnchor};
use std::fs::File;
use tokio::time::{Instant, sleep};

const SHORT_PERMIT: Duration = Duration::from_secs(6);
const SLOTS: [AnchorSlot; 2] = [AnchorSlot::Record, AnchorSlot::Backup];

/// A store that keeps only whole states, of at most `bytes_max`.
#[derive(Clone)]
struct Store {
    objects: MemoryAnchor,
    bytes_max: usize,
    refuses_saved_states: bool,
}

impl Anchor for Store {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        self.objects.read(slot)
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        if self.refuses_saved_states && slot == AnchorSlot::Backup {
            return Box::pin(async { Err(std::io::ErrorKind::StorageFull.into()) });
        }
        self.objects.swap(slot, old, new)
    }

    fn backup_bytes_max(&self) -> usize {
        self.bytes_max
    }
}

/// A service whose processes get a new address at each start.
struct Anchored {
    dir: TempDir,
    store: Store,
    permit: Duration,
}

impl Anchored {
    fn new() -> Self {
        let store = Store {
            objects: MemoryAnchor::default(),
            bytes_max: 500_000,
            refuses_saved_states: false,
        };
        Self { dir: tempfile::tempdir().unwrap(), store, permit: SHORT_PERMIT }
    }

    fn path(&self, dir: usize) -> PathBuf {
        self.dir.path().join(dir.to_string())
    }

    fn stored_group(&self) -> StoredGroup {
        let group = StoredGroup::new(self.store.clone(), "jobs").permit(self.permit);
        group.key(quorate_test_kit::SECRET).unwrap()
    }

    async fn solo(&self, dir: usize) -> Node {
        Node::builder(self.path(dir)).group_name("jobs").heartbeat(HEARTBEAT).solo().await.unwrap()
    }

    /// Leaves `key/1` and `bytes` more in the directory 0 of a solo run, and restores a backup of
    /// that into the directory 1.
    async fn fill_directories(&self, bytes: usize) {
        let node = self.solo(0).await;
        node.client().put("key/1", "").await.unwrap();
        node.client().put("large/1", vec![7; bytes]).await.unwrap();
        let mut backup = Vec::new();
        node.backup(&mut backup).await.unwrap();
        node.shutdown().await.unwrap();
        let file = self.dir.path().join("backup");
        std::fs::write(&file, backup).unwrap();
        Backup::restore(file, self.path(1)).await.unwrap();
    }

    /// Why the replica on `dir` ends. It must not be ready before.
    async fn refusal(&self, dir: usize) -> String {
        // The replica reads the anchor while it opens its directory, so either can end first.
        let replica = match self.try_open(dir).await {
            Ok(replica) => replica,
            Err(error) => return error.to_string(),
        };
        let has_ended = async || {
            let awaited = replica.rollout_waits_for().expect("the replica is not ready");
            awaited.starts_with("a restart of this process").then_some(awaited)
        };
        let text = eventually("the refusal", has_ended).await;
        _ = replica.shutdown().await;
        text
    }

    async fn open(&self, dir: usize) -> Replica {
        self.try_open(dir).await.unwrap()
    }

    async fn try_open(&self, dir: usize) -> quorate::Result<Replica> {
        let builder = Node::builder(self.path(dir));
        let builder = builder.listen(free_address()).group_name("jobs").heartbeat(HEARTBEAT);
        let autopilot = Autopilot::anchor(self.store.clone()).permit(self.permit).learners(0);
        builder.open_replica(autopilot.anchor_key(quorate_test_kit::SECRET)).await
    }

    /// Starts three voters on the directories 0 to 2.
    async fn start(&self) -> Vec<Replica> {
        let replicas = join_all((0..3).map(|dir| self.open(dir))).await;
        try_join_all(replicas.iter().map(Replica::ready)).await.unwrap();
        eventually("three voters", async || {
            replicas.iter().all(|it| it.status().is_some_and(|status| status.voters.len() == 3))
        })
        .await;
        let is_noted = |dir| self.dir.path().join(format!("{dir}/PROCESS")).exists();
        eventually("the notes in the directories", async || (0..3).all(is_noted)).await;
        replicas
    }

    /// Kills the replica on directory 0, writes `key/1` to `key/3`, and kills the other two. The
    /// store loses these writes, so that only the directories 1 and 2 have them. Returns the id of
    /// the group.
    async fn crash_with_unsaved_writes(&self) -> u128 {
        let mut replicas = self.start().await;
        let client = replicas[1].client();
        client.saved(client.put("key/0", "").await.unwrap()).await.unwrap();
        let saved = SLOTS.map(|slot| (slot, self.store.objects.get(slot).unwrap()));
        replicas.remove(0).crash();
        for key in ["key/1", "key/2", "key/3", "later", "later", "later"] {
            client.put(key, "").await.unwrap();
        }
        assert_eq!(count(&replicas[1].client()).await, 4);
        let group = client.status().await.unwrap().group;
        self.store.objects.set_fault(Some(AnchorFault::Away));
        replicas.into_iter().for_each(Replica::crash);
        join_all((0..3).map(|dir| self.until_ended(dir))).await;
        saved.into_iter().for_each(|(slot, bytes)| self.store.objects.put(slot, bytes));
        self.store.objects.set_fault(None);
        group
    }

    /// The tasks of a replica end a moment after its crash, and release the file `PROCESS` then.
    async fn until_ended(&self, dir: usize) {
        let path = self.dir.path().join(format!("{dir}/PROCESS"));
        let is_unlocked = || File::open(&path).unwrap().try_lock().is_ok();
        eventually("the end of a replica", async || is_unlocked()).await;
    }

    /// Founds a group from `dir`, and kills it before it has saved anything.
    async fn crash_before_first_save(&mut self, dir: usize) {
        self.store.refuses_saved_states = true;
        let founder = self.open(dir).await;
        let record = async || self.stored_group().record().await.unwrap();
        eventually("the claim", async || record().await?.group).await;
        until_served(&founder).await;
        founder.crash();
        self.store.refuses_saved_states = false;
    }

    fn has_noted(&self, replica: &Replica) -> bool {
        let record = self.store.objects.get(AnchorSlot::Record).unwrap();
        String::from_utf8(record).unwrap().contains(&replica.address().unwrap())
    }
}

async fn until_ready(replica: &Replica) {
    eventually("the rollout goes on", async || replica.rollout_waits_for().map_or(Ok(()), Err))
        .await;
}

async fn until_served(replica: &Replica) -> Client {
    eventually("a group serves", async || replica.health().is_ready).await;
    replica.client()
}

#[tokio::test]
async fn replicas_that_return_in_turn_at_new_addresses_resume_their_group() {
    let service = Anchored::new();
    let group = service.crash_with_unsaved_writes().await;
    let empty = join_all((3..9).map(|dir| service.open(dir))).await;
    let stale = service.open(0).await;
    eventually("the note", async || service.has_noted(&stale)).await;
    let _newer = service.open(1).await;
    let client = until_served(&stale).await;
    let last = service.open(2).await;
    assert_eq!(client.status().await.unwrap().group, group);
    assert_eq!(client.anchor_status().await.unwrap().unwrap().lost, None);
    for replica in empty.iter().chain([&stale, &last]) {
        assert_eq!(count(&until_served(replica).await).await, 4);
    }
}

#[tokio::test]
async fn the_only_member_with_data_returns_at_a_new_address_and_wins_against_empty_replicas() {
    let service = Anchored::new();
    let group = service.crash_with_unsaved_writes().await;
    // These have waited longer, so each of them could claim first.
    let empty = join_all((3..9).map(|dir| service.open(dir))).await;
    sleep(SHORT_PERMIT / 6).await;
    let _newest = service.open(2).await;
    let client = until_served(&empty[0]).await;
    assert_ne!(client.status().await.unwrap().group, group);
    assert_eq!(count(&client).await, 4);
}

/// Checks the readiness probe while the replica asks its peers several times.
async fn assert_names_excess(replica: &Replica) {
    until_it_waits_for(replica, "to fit into its anchor").await;
    let began = Instant::now();
    while began.elapsed() < HEARTBEAT * 15 {
        let answer = replica.rollout_waits_for().unwrap();
        assert!(answer.contains("\"large/\"") && answer.contains("Delete keys"), "{answer}");
        sleep(HEARTBEAT / 10).await;
    }
}

#[tokio::test]
async fn replicas_that_join_a_group_above_its_anchors_size_are_ready_only_when_it_fits() {
    let mut service = Anchored::new();
    let replicas = service.start().await;
    let client = replicas[0].client();
    client.put("key/1", "").await.unwrap();
    for key in ["large/1", "large/2"] {
        client.put(key, vec![7; 60_000]).await.unwrap();
    }
    replicas.into_iter().for_each(Replica::crash);
    join_all((0..3).map(|dir| service.until_ended(dir))).await;
    service.store.bytes_max = 100_000;
    let voters = join_all((0..3).map(|dir| service.open(dir))).await;
    let client = until_served(&voters[0]).await;
    eventually("the leader measures the data", async || {
        client.anchor_status().await.unwrap().unwrap().usage.is_some()
    })
    .await;

    let without_copy = service.open(3).await;
    assert_names_excess(&without_copy).await;
    assert_eq!(without_copy.member_id(), None);
    let mut voters = voters.into_iter();
    let (_first, _second) = (voters.next(), voters.next());
    voters.next().unwrap().shutdown().await.unwrap();
    eventually("a new member", async || without_copy.member_id().is_some()).await;
    assert_names_excess(&without_copy).await;

    client.delete(KeyRange::prefix("large/")).await.unwrap();
    until_ready(&without_copy).await;
    assert_eq!(count(&without_copy.client()).await, 1);
}

#[tokio::test]
async fn a_nearly_full_anchor_and_an_outage_of_its_store_hold_no_rollout() {
    let mut service = Anchored::new();
    let replicas = service.start().await;
    let client = replicas[0].client();
    client.saved(client.put("large/1", vec![7; 100_000]).await.unwrap()).await.unwrap();
    replicas.into_iter().for_each(Replica::crash);
    join_all((0..3).map(|dir| service.until_ended(dir))).await;
    service.store.bytes_max = 101_500;
    let mut voters = join_all((0..3).map(|dir| service.open(dir))).await;
    let client = until_served(&voters[0]).await;
    let new = service.open(3).await;
    until_served(&new).await;
    until_ready(&new).await;
    let usage = client.anchor_status().await.unwrap().unwrap().usage.unwrap();
    assert!(usage.bytes * 100 > usage.bytes_max * 98, "{usage}");
    join_all(voters.iter().map(until_ready)).await;

    service.store.objects.set_fault(Some(AnchorFault::Away));
    voters.remove(2).crash();
    service.until_ended(2).await;
    until_ready(&service.open(2).await).await;
    assert_eq!(new.rollout_waits_for(), None);
}

#[tokio::test]
async fn a_directory_that_does_not_fit_is_refused_before_the_claim_and_enters_when_it_fits() {
    let service = Anchored::new();
    service.fill_directories(600_000).await;
    for dir in [0, 1] {
        let text = service.refusal(dir).await;
        assert!(text.contains("does not fit") && text.contains("\"large/\""), "{text}");
    }
    assert_eq!(service.stored_group().record().await.unwrap().unwrap().group, None);

    let node = service.solo(0).await;
    node.client().put("large/1", vec![7; 450_000]).await.unwrap();
    node.shutdown().await.unwrap();
    let replica = service.open(0).await;
    let client = until_served(&replica).await;
    client.put("key/2", "").await.unwrap();
    assert_eq!(count(&client).await, 2);
    assert_eq!(service.stored_group().contents().await.unwrap().backup.unwrap().keys, 3);
}

#[tokio::test]
async fn data_that_was_never_saved_is_followed_by_an_empty_group_only_if_an_operator_says_so() {
    let lose = async |dir| {
        let mut service = Anchored::new();
        service.fill_directories(100).await;
        service.crash_before_first_save(dir).await;
        let text = service.refusal(2).await;
        assert!(text.contains("has not saved it") && text.contains("accept-loss"), "{text}");
        assert!(service.stored_group().contents().await.unwrap().fault.is_some());

        let takeover = service.stored_group().take_over(false).await.unwrap();
        takeover.draft(None, &service.path(3)).await.unwrap().commit().await.unwrap();
        let replica = service.open(4).await;
        assert_eq!(count(&until_served(&replica).await).await, 0);
    };
    join_all([0, 1].map(lose)).await;
}

#[tokio::test]
async fn a_new_service_whose_first_replica_is_lost_before_a_save_needs_no_operator() {
    let mut service = Anchored::new();
    service.crash_before_first_save(0).await;
    let replica = service.open(1).await;
    until_served(&replica).await.put("key/1", "").await.unwrap();
}

#[tokio::test]
async fn a_replica_with_a_new_anchor_serves_readers_while_its_leader_has_none() {
    let service = Service::new(|autopilot| autopilot);
    let pods = service.start(3).await;
    let (builder, ..) = service.place();
    let autopilot = service.autopilot(3).with_anchor(MemoryAnchor::default());
    let updated = builder.autopilot(autopilot.anchor_key(quorate_test_kit::SECRET)).await.unwrap();
    eventually("it is a member", async || updated.member_id()).await;

    let client = updated.client();
    let mut watch = client.watch("key/1").await.unwrap();
    let written = pods[0].replica.client().put("key/1", "new").await.unwrap();
    assert_eq!(client.get("key/1").await.unwrap().unwrap().value, "new");
    let changes = tokio::time::timeout(PATIENCE, watch.recv()).await.unwrap().unwrap();
    assert_eq!(changes.revision, written);
}
