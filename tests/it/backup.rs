//! Backups of a group under load, and groups that are founded from a backup.

use crate::bad_input::{builder, refused};
use crate::kit::group::Nodes;
use crate::kit::load::Load;
use crate::kit::{HEARTBEAT, PATIENCE, addresses, is_thorough, wait_for};
use futures::future::join_all;
use quorate::admin::{Backup, BackupInfo, Restored};
use quorate::{
    Client, Error, ErrorKind, FencingToken, KeyRange, KeyValue, LeaseId, Node, Op, Reason, Result,
    Revision,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::AsyncWrite;
use tokio::time::timeout;

/// How long founders wait for each other in tests where the founding fails.
const SHORT: Duration = Duration::from_secs(3);

async fn backup(node: &Node, path: &Path) -> BackupInfo {
    let mut file = tokio::fs::File::create(path).await.unwrap();
    let info = node.backup(&mut file).await.unwrap();
    file.sync_all().await.unwrap();
    assert_eq!(info.bytes, fs::metadata(path).unwrap().len());
    info
}

async fn all(client: &Client, prefix: &str) -> Vec<KeyValue> {
    client.range(KeyRange::prefix(prefix)).await.unwrap().entries
}

/// The data directories and addresses of three founders that have not formed a group yet.
struct Founders {
    dir: TempDir,
    addresses: Vec<String>,
}

impl Founders {
    fn new() -> Self {
        let mut addresses = addresses(3);
        addresses.sort();
        Self { dir: tempfile::tempdir().unwrap(), addresses }
    }

    fn data(&self, founder: usize) -> PathBuf {
        self.dir.path().join(format!("founder-{founder}"))
    }

    async fn restore(&self, founder: usize, path: &Path) -> Restored {
        Backup::restore(path, self.data(founder)).await.unwrap()
    }

    async fn form(&self, patience: Duration) -> Vec<Result<Node>> {
        let form = |founder: usize| {
            let builder = builder(&self.data(founder)).listen(&self.addresses[founder]);
            builder.patience(patience).form(self.addresses.clone())
        };
        join_all((0..3).map(form)).await
    }

    async fn start(&self) -> Vec<Node> {
        let nodes: Vec<Node> = self.form(PATIENCE).await.into_iter().map(Result::unwrap).collect();
        for node in &nodes {
            node.ready().await.unwrap();
        }
        nodes
    }
}

async fn shutdown(nodes: Vec<Node>) {
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// The state before the backup: keys with a history, a large value, a lease, and the token of a lock.
struct StateBefore {
    keys: Vec<KeyValue>,
    lease: LeaseId,
    token: FencingToken,
    last: Revision,
}

async fn write_before(client: &Client) -> StateBefore {
    let compacted = Revision::from(client.put("kept/first", "v").await.unwrap().get() + 50);
    for round in 0..5u32 {
        for key in 0..40 {
            client.put(format!("kept/{key:02}"), format!("{round}")).await.unwrap();
        }
    }
    client.put("kept/large", vec![7; 100_000]).await.unwrap();
    client.delete(KeyRange::from("kept/10".."kept/12")).await.unwrap();
    client.compact(compacted).await.unwrap();
    let lease = client.lease_grant(Duration::from_secs(3)).await.unwrap().id;
    client.put("leased/a", "v").lease(lease).await.unwrap();
    client.put("leased/b", "v").lease(lease).await.unwrap();
    let session = client.session(Duration::from_secs(30)).await.unwrap();
    let lock = session.lock("job").await.unwrap();
    let token = lock.token();
    lock.release().await.unwrap();
    session.close().await.unwrap();
    let last = client.put("kept/last", "v").await.unwrap();
    StateBefore { keys: all(client, "kept/").await, lease, token, last }
}

/// Backs up a group during writes, inspects the backup, restores it into three directories, and founds a new group from
/// them.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_can_be_founded_from_a_backup() {
    let group = Nodes::start(3).await;
    let before = write_before(&group.client(0)).await;
    let keep_alive = group.client(0).lease_keep_alive(before.lease).await;
    keep_alive.unwrap();
    let load = Load::start([group.client(0), group.client(1)]);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let follower = (group.leader().await + 1) % 3;
    group.node(follower).ready().await.unwrap();
    let mut info = backup(group.node(follower), &path).await;
    for _ in 0..3 {
        load.wait_for_writes(20).await;
        let later = backup(group.node(follower), &path).await;
        assert!(later.revision > info.revision);
        info = later;
    }
    load.wait_for_writes(20).await;
    load.end(&group.client(0)).await;
    assert!(info.revision >= before.last);
    assert_eq!(info.group, group.node(0).status().group);
    assert_eq!(info.compact_revision, info.revision);
    assert_eq!(Backup::inspect(&path).await.unwrap(), info);
    let old_group = info.group;
    group.shutdown().await;

    let founders = Founders::new();
    let mut restored = Vec::new();
    for founder in 0..3 {
        restored.push(founders.restore(founder, &path).await);
    }
    assert!(restored.iter().all(|it| *it == restored[0]), "{restored:?}");
    assert_eq!(restored[0].backup, info);

    let nodes = founders.start().await;
    let base = nodes[0].client().txn().await.unwrap().revision;
    assert!(base > info.revision);
    for node in &nodes {
        assert_ne!(node.status().group, old_group);
        let client = node.client();
        assert_eq!(
            all(&client, "kept/").await,
            before.keys,
            "keys keep their revisions and versions"
        );
        assert_eq!(client.range(KeyRange::all()).count_only().await.unwrap().revision, base);
        let gone = client.watch("kept/00").from(before.last).await;
        let compacted = match gone {
            Ok(mut watch) => watch.recv().await.unwrap_err(),
            Err(error) => error,
        };
        assert_eq!(*compacted.reason(), Reason::Compacted { at: base });
    }
    // A watch on the new group delivers its writes, with the restored value as the previous one.
    let mut watch = nodes[1].client().watch("kept/00").from(base).prev().await.unwrap();
    let next = nodes[0].client().put("kept/00", "new").await.unwrap();
    assert!(next > base);
    let changes = watch.recv().await.unwrap();
    assert_eq!((changes.revision, changes.events.len()), (next, 1));
    let kv = nodes[2].client().get("kept/00").await.unwrap().unwrap();
    assert_eq!((kv.create_revision, kv.version), (before.keys[0].create_revision, 6));
    check_new_tokens(&nodes[0].client(), before.token, base).await;
    check_expiry(&nodes[1].client(), before.lease).await;
    drop(watch);
    shutdown(nodes).await;
    // The new group can be restarted like any other.
    let nodes = founders.start().await;
    let kv = nodes[2].client().get("kept/00").await.unwrap().unwrap();
    assert_eq!(kv.mod_revision, next);
    shutdown(nodes).await;
}

/// Fencing tokens and lease ids of the new group are higher than all of the old group.
async fn check_new_tokens(client: &Client, before: FencingToken, base: Revision) {
    let session = client.session(Duration::from_secs(30)).await.unwrap();
    assert!(
        session.lease_id().get() > before.get(),
        "lease ids continue above those of the old group"
    );
    let lock = timeout(PATIENCE, session.lock("job")).await.unwrap().unwrap();
    assert!(lock.token() > before && lock.token().get() > base.get());
    let marked = client.txn().when(lock.held()).then(Op::put("mark", "v")).await.unwrap();
    assert!(marked.succeeded);
    let election = session.election("boss");
    let leads = timeout(PATIENCE, election.campaign("me")).await.unwrap().unwrap();
    assert!(leads.token() > lock.token());
    leads.resign().await.unwrap();
    lock.release().await.unwrap();
    session.close().await.unwrap();
}

/// A restored lease expires if no client renews it, and its keys are deleted.
async fn check_expiry(client: &Client, lease: LeaseId) {
    let ended = async {
        while !all(client, "leased/").await.is_empty() {
            tokio::time::sleep(HEARTBEAT).await;
        }
    };
    timeout(PATIENCE, ended).await.expect("the lease has not expired");
    assert_eq!(client.lease_time_to_live(lease).await.unwrap(), None);
}

/// In a restored group, a member that gets a snapshot instead of log entries has the restored keys.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_restored_group_includes_the_restored_keys() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let old = builder(&dir.path().join("old")).solo().await.unwrap();
    let before = write_before(&old.client()).await;
    backup(&old, &path).await;
    old.shutdown().await.unwrap();

    let founders = Founders::new();
    for founder in 0..3 {
        founders.restore(founder, &path).await;
    }
    let start = |founder: usize| {
        let builder = builder(&founders.data(founder)).listen(&founders.addresses[founder]);
        builder.snapshot_every(100).form(founders.addresses.clone())
    };
    let mut nodes: Vec<Node> =
        join_all((0..3).map(start)).await.into_iter().map(Result::unwrap).collect();
    nodes[1].ready().await.unwrap();
    nodes.pop().unwrap().shutdown().await.unwrap();
    for number in 0..if is_thorough() { 500 } else { 250 } {
        nodes[0].client().put(format!("new/{}", number % 7), "v").await.unwrap();
    }
    let third = start(2).await.unwrap();
    third.ready().await.unwrap();
    assert_eq!(all(&third.client(), "kept/").await, before.keys);
    nodes.push(third);
    let same = until_equal(&nodes).await;
    assert!(same, "the members have different state hashes at the same log index");
    shutdown(nodes).await;
}

async fn until_equal(nodes: &[Node]) -> bool {
    loop {
        let all: Vec<_> = nodes.iter().map(Node::status).collect();
        if all.iter().all(|it| it.applied_index == all[0].applied_index) {
            return all.iter().all(|it| it.state_hash == all[0].state_hash);
        }
        tokio::time::sleep(HEARTBEAT / 5).await;
    }
}

/// Founders keep their restored state if a founding fails. A group of one can be restored too.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_directory_keeps_its_state_if_founding_fails() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let old = builder(&dir.path().join("old")).solo().await.unwrap();
    let written = old.client().put("k", "v").await.unwrap();
    backup(&old, &path).await;
    old.shutdown().await.unwrap();

    let founders = Founders::new();
    for founder in 0..3 {
        founders.restore(founder, &path).await;
    }
    // Two of three founders start twice and find no third. Then all three start.
    for _ in 0..2 {
        let form = |founder: usize| {
            let builder = builder(&founders.data(founder)).listen(&founders.addresses[founder]);
            builder.patience(HEARTBEAT).form(founders.addresses.clone())
        };
        for started in join_all((0..2).map(form)).await {
            assert_eq!(started.unwrap_err().kind(), ErrorKind::Unavailable);
        }
    }
    let nodes = founders.start().await;
    let kv = nodes[2].client().get("k").await.unwrap().unwrap();
    assert_eq!(kv.mod_revision, written);
    shutdown(nodes).await;

    let data = dir.path().join("solo");
    Backup::restore(&path, &data).await.unwrap();
    for _ in 0..3 {
        let node = builder(&data).solo().await.unwrap();
        assert_eq!(node.client().get("k").await.unwrap().unwrap().mod_revision, written);
        node.shutdown().await.unwrap();
    }
    // The log alone must not start: without the restored state it would replay to a different state.
    fs::remove_dir_all(data.join("state-000002")).unwrap();
    assert_eq!(builder(&data).solo().await.unwrap_err().kind(), ErrorKind::Storage);
}

fn check_difference_is_reported(started: Vec<Result<Node>>, texts: &[&str]) {
    let mut reports = 0;
    for error in started.into_iter().map(Result::unwrap_err) {
        match error.reason() {
            Reason::FoundersDiffer { detail } => {
                texts.iter().for_each(|text| assert!(detail.contains(text), "{detail}"));
                reports += 1;
            }
            // A founder that agrees with another one may find that both others have ended.
            Reason::Unreachable { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    assert!(reports >= 2, "only {reports} founders report the difference");
}

#[tokio::test(flavor = "multi_thread")]
async fn founders_with_different_restored_states_do_not_form_a_group() {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["one", "two"].map(|name| dir.path().join(name));
    let old = builder(&dir.path().join("old")).solo().await.unwrap();
    old.client().put("k", "1").await.unwrap();
    let first = backup(&old, &paths[0]).await.revision.get();
    old.client().put("k", "2").await.unwrap();
    backup(&old, &paths[1]).await;
    old.shutdown().await.unwrap();
    let advice = "restore one backup into new directories on all founders";

    // The founders restore different backups, and then a backup and nothing.
    let founders = Founders::new();
    for founder in 0..3 {
        founders.restore(founder, &paths[founder / 2]).await;
    }
    let restored = first + 1_000_000_000;
    let (one, two) = (format!("at revision {restored}"), format!("at revision {}", restored + 1));
    check_difference_is_reported(founders.form(SHORT).await, &[&one, &two, advice]);

    let founders = Founders::new();
    for founder in 0..2 {
        founders.restore(founder, &paths[0]).await;
    }
    check_difference_is_reported(founders.form(SHORT).await, &[&one, "an empty state", advice]);
    // The failed founding has not bound the founders to a group: if the third one restores the backup too, they form
    // one.
    fs::remove_dir_all(founders.data(2)).unwrap();
    founders.restore(2, &paths[0]).await;
    shutdown(founders.start().await).await;
}

#[tokio::test]
async fn a_restore_into_a_data_directory_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (path, data) = (dir.path().join("backup"), dir.path().join("data"));
    let node = builder(&data).solo().await.unwrap();
    let written = node.client().put("k", "v").await.unwrap();
    backup(&node, &path).await;
    let open =
        refused(Backup::restore(&path, &data).await, ErrorKind::Storage, "is open in another");
    assert!(matches!(open.reason(), Reason::AlreadyOpen { .. }));
    node.shutdown().await.unwrap();
    let text = "is not empty: a backup is restored into a directory of its own";
    let full = refused(Backup::restore(&path, &data).await, ErrorKind::InvalidInput, text);
    assert!(matches!(full.reason(), Reason::FolderNotEmpty { .. }));
    let node = builder(&data).solo().await.unwrap();
    assert_eq!(node.client().get("k").await.unwrap().unwrap().mod_revision, written);
    node.shutdown().await.unwrap();
}

/// A refused backup leaves the directory empty. A node refuses to start in a directory whose restore was interrupted.
#[tokio::test]
async fn a_truncated_backup_is_refused_and_no_node_starts_from_an_interrupted_restore() {
    let dir = tempfile::tempdir().unwrap();
    let (path, data) = (dir.path().join("backup"), dir.path().join("data"));
    let node = builder(&dir.path().join("old")).solo().await.unwrap();
    node.client().put("k", vec![1; 500]).await.unwrap();
    backup(&node, &path).await;
    node.shutdown().await.unwrap();
    let whole = fs::read(&path).unwrap();
    for length in [0, 20, 100, whole.len() / 2, whole.len() - 1] {
        fs::write(&path, &whole[..length]).unwrap();
        for failure in
            [Backup::inspect(&path).await.err(), Backup::restore(&path, &data).await.err()]
        {
            let error: Error = refused(failure.map_or(Ok(()), Err), ErrorKind::Storage, "at byte");
            let Reason::BackupDamaged { offset, .. } = error.reason() else { panic!("{error:?}") };
            assert_eq!(*offset, length as u64);
        }
        let left: Vec<_> = fs::read_dir(&data).unwrap().map(|it| it.unwrap().file_name()).collect();
        assert_eq!(left, ["LOCK"]);
    }
    let missing = Backup::restore(dir.path().join("missing"), dir.path().join("none")).await;
    refused(missing, ErrorKind::Storage, "cannot read");
    assert!(!dir.path().join("none").exists(), "the directory was created");
    fs::write(&path, &whole).unwrap();
    // A power loss at the very end of a restore: all data is there, and so is the marker file.
    Backup::restore(&path, &data).await.unwrap();
    fs::write(data.join("RESTORING"), "").unwrap();
    let started = builder(&data).solo().await;
    let error = refused(started, ErrorKind::Storage, "was interrupted: restore it again");
    assert!(matches!(error.reason(), Reason::RestoreInterrupted { .. }));
    assert!(!data.join("raft").exists(), "the node has created its log");
    Backup::restore(&path, &data).await.unwrap();
    let node = builder(&data).solo().await.unwrap();
    assert!(node.client().get("k").await.unwrap().is_some());
    node.shutdown().await.unwrap();
}

/// A writer that accepts `space` bytes, and then fails or blocks for ever.
struct LimitedWriter {
    space: usize,
    fails: bool,
}

impl AsyncWrite for LimitedWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        match (bytes.len().min(self.space), self.fails) {
            (0, true) => Poll::Ready(Err(std::io::Error::other("the tape has ended"))),
            (0, false) => Poll::Pending,
            (taken, _) => {
                self.space -= taken;
                Poll::Ready(Ok(taken))
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Neither a writer that fails nor one that blocks affects the node or delays its shutdown.
#[tokio::test]
async fn a_failing_or_blocked_backup_writer_does_not_affect_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let client = node.client();
    for key in 0..20 {
        client.put(format!("k{key}"), vec![1; 100_000]).await.unwrap();
    }
    for space in [0, 10, 1_000_000] {
        let error = node.backup(LimitedWriter { space, fails: true }).await.unwrap_err();
        assert!(error.to_string().contains("the tape has ended"), "{error}");
        let hangs = node.backup(LimitedWriter { space, fails: false });
        assert!(timeout(HEARTBEAT, hangs).await.is_err());
        client.put("k", "v").await.unwrap();
    }
    let info = node.backup(tokio::io::sink()).await.unwrap();
    assert_eq!(info.keys, 21);
    node.shutdown().await.unwrap();
}

/// The futures of backup and restore do not need a tokio runtime.
#[test]
fn backups_work_on_any_executor() {
    let dir = tempfile::tempdir().unwrap();
    let (path, data) = (dir.path().join("backup"), dir.path().join("new"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(builder(&dir.path().join("old")).solo()).unwrap();
    let mut bytes = Vec::new();
    let info = futures::executor::block_on(node.backup(&mut bytes)).unwrap();
    fs::write(&path, bytes).unwrap();
    assert_eq!(futures::executor::block_on(Backup::inspect(&path)).unwrap(), info);
    futures::executor::block_on(Backup::restore(&path, &data)).unwrap();
    // Dropping the future ends its thread, which releases the directory.
    let other = dir.path().join("other");
    drop(futures::executor::block_on(async {
        let restore = Box::pin(Backup::restore(&path, &other));
        futures::poll!(restore)
    }));
    wait_for("the directory can be restored into, or has been restored completely", || {
        let restored = futures::executor::block_on(Backup::restore(&path, &other));
        let is_whole = |error: &Error| matches!(error.reason(), Reason::FolderNotEmpty { .. });
        restored.as_ref().map_or_else(is_whole, |_| true).then_some(())
    });
    runtime.block_on(async {
        node.shutdown().await.unwrap();
        builder(&other).solo().await.unwrap().shutdown().await.unwrap();
    });
}

#[tokio::test]
async fn a_snapshot_rate_that_was_set_limits_the_backup_of_a_client() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).snapshot_rate(1 << 20).solo().await.unwrap();
    for key in 0..8 {
        node.client().put(key.to_string(), vec![7; 1 << 18]).await.unwrap();
    }
    let began = tokio::time::Instant::now();
    let info = node.client().backup(tokio::io::sink()).await.unwrap();
    // The limiter has been idle, so it lets the first piece pass at once.
    assert!(info.bytes > 2 << 20 && began.elapsed() >= Duration::from_secs(1));
    node.shutdown().await.unwrap();
}
