//! Tests of what an operator sees and does: health, alarms, events, leadership transfers, and remote backups.

use super::*;
use crate::client::group_events::GroupEvents;
use crate::types::{Alarm, GroupEvent, LeaderLoss, Problem, Role};

/// Receives events until `pick` returns `Some` for an event, and returns that value. Panics on a timeout.
async fn event<T>(events: &mut GroupEvents, pick: impl Fn(&GroupEvent) -> Option<T>) -> T {
    let mut seen = Vec::new();
    loop {
        let next = timeout(LONG, events.recv()).await.ok().flatten();
        let next = next.unwrap_or_else(|| panic!("the event is not among {seen:#?}"));
        if let Some(picked) = pick(&next) {
            return picked;
        }
        seen.push(next);
    }
}

async fn expect(events: &mut GroupEvents, expected: GroupEvent) {
    event(events, |event| (*event == expected).then_some(())).await;
}

async fn loss_of(events: &mut GroupEvents, lost: NodeId) -> LeaderLoss {
    event(events, |event| match event {
        GroupEvent::LeaderLost { leader, cause } if *leader == lost => Some(*cause),
        _ => None,
    })
    .await
}

/// Subscribes to the events of a node, and waits until they report a leader.
async fn events_of(node: &Node) -> GroupEvents {
    let mut events = node.events();
    event(&mut events, |event| matches!(event, GroupEvent::LeaderFound { .. }).then_some(())).await;
    events
}

/// A heartbeat interval that is long enough for a group to keep its leader on a busy test machine.
const STEADY: Duration = Duration::from_millis(300);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leadership_moves_on_request_without_a_failed_write_or_a_lost_session() {
    let group = Group::start(3, STEADY).await;
    let remote = Client::connect(group.addresses.clone()).await.unwrap();
    let session = remote.session(Duration::from_secs(30)).await.unwrap();
    let lock = session.lock("held").await.unwrap();
    let moves = async {
        for round in 0..6 {
            let old = group.leader().await;
            let (new, other) = (group.node((old + 1) % 3), group.node((old + 2) % 3));
            let old = group.node(old);
            until("the other one follows", || other.status().leader == Some(old.id())).await;
            let mut events = events_of(other).await;
            let clients = [old.client(), other.client(), remote.clone()];
            clients[round % 3].admin().move_leader(new.id()).timeout(LONG).await.unwrap();
            until("it leads", || new.status().role == Some(Role::Leader)).await;
            assert_eq!(loss_of(&mut events, old.id()).await, LeaderLoss::HandedOver);
        }
    };
    let writes = async {
        for version in 1.. {
            remote.put("k", "v").timeout(LONG).await.unwrap();
            let read = remote.get("k").timeout(LONG).await.unwrap().unwrap();
            assert_eq!(read.version, version, "each write happens once");
        }
    };
    futures::future::select(pin!(moves), pin!(writes)).await;
    assert!(remote.txn().when(lock.held()).then(Op::put("k", "v")).await.unwrap().succeeded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leadership_does_not_move_to_a_learner_a_non_member_or_a_member_that_is_down() {
    let mut group = Group::start(3, STEADY).await;
    let leader = group.leader().await;
    let (client, term) = (group.node(leader).client(), group.node(leader).status().term);
    let mut events = events_of(group.node(leader)).await;
    let address = free_addresses(1).remove(0);
    let learner = Node::builder(group.dir.path().join("learner")).listen(&*address);
    let learner = learner.heartbeat(STEADY).join(group.addresses.clone()).await.unwrap();
    let member = learner.id();
    expect(&mut events, GroupEvent::MemberJoined { member, address }).await;
    learner.ready().await.unwrap();
    let status = learner.status();
    assert_eq!((status.role, status.voters.len(), status.quorum), (Some(Role::Learner), 3, 2));
    let refused = client.admin().move_leader(member).await.unwrap_err();
    assert!(refused.to_string().contains("choose a voter"), "{refused}");
    let refused = client.admin().move_leader(77).await.unwrap_err();
    assert_eq!(*refused.reason(), Reason::MemberNotFound { node: 77.into() });

    let down = group.node((leader + 1) % 3).id();
    group.stop((leader + 1) % 3).await;
    let refused = client.admin().move_leader(down).timeout(LONG).await.unwrap_err();
    assert!(refused.to_string().contains("does not answer the leader"), "{refused}");
    assert_eq!(group.node(leader).status().term, term, "no election was begun");

    let alarm = Alarm::Unreachable { member: down };
    expect(&mut events, GroupEvent::AlarmRaised { alarm }).await;
    assert!(client.status().await.unwrap().alarms.contains(&alarm));
    client.replace_member(down).timeout(LONG).await.unwrap();
    expect(&mut events, GroupEvent::MemberPromoted { member }).await;
    expect(&mut events, GroupEvent::MemberRemoved { member: down }).await;
    expect(&mut events, GroupEvent::AlarmCleared { alarm }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_a_member_is_alive_and_not_ready_and_its_watches_are_stale() {
    let mut group = Group::start(3, HEARTBEAT * 2).await;
    let leader = group.leader().await;
    let (left, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let remote = Client::builder().endpoints([&group.addresses[left]]).only_endpoints();
    let (remote, local) = (remote.connect().await.unwrap(), group.node(left).client());
    let mut watch = remote.watch("k").await.unwrap();
    let config = remote.config("limit", 1_u64).await.unwrap();
    let mirror = local.mirror::<u64>("counters/").await.unwrap();
    let stale = || [watch.is_stale(), config.is_stale(), mirror.is_stale()];
    until("all are current", || stale() == [false; 3]).await;

    let (mut events, lost) = (events_of(group.node(left)).await, group.node(leader).id());
    group.stop(other).await;
    drop(group.nodes[leader].take());
    assert_eq!(loss_of(&mut events, lost).await, LeaderLoss::ProcessEnded);
    let health = group.node(left).health();
    assert!(health.is_alive && !health.is_ready && !health.has_leader, "{health:?}");
    assert!(health.problems.contains(&Problem::NoLeader), "{health:?}");
    until("all are stale", || stale() == [true; 3]).await;
    let status = remote.status().await.unwrap();
    assert_eq!(status.role, Some(Role::Candidate));
    assert!(!status.health.unwrap().is_ready);
    let recent = remote.recent_events().await.unwrap();
    assert!(recent.iter().any(|it| matches!(it.event, GroupEvent::LeaderLost { .. })));
    assert_eq!(remote.backup(Vec::new()).await.unwrap().keys, 0);

    group.restart(other).await;
    until("all are current again", || stale() == [false; 3]).await;
    let written = local.put("k", "v").timeout(LONG).await.unwrap();
    assert_eq!(watch.recv().await.unwrap().revision, written);

    group.stop(left).await;
    until("the remote watch has lost its member", || watch.is_stale()).await;
    assert!(mirror.is_stale());
    while timeout(LONG, events.recv()).await.expect("the stream ends with the node").is_some() {}
    let refused = remote.status().timeout(HEARTBEAT * 5).await;
    assert!(refused.is_err(), "the client must not ask the other member: {refused:?}");
}

/// A leader without a majority alternates between pausing its heartbeats and sending them, for ten intervals each.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_still_hears_a_leader_without_a_majority_is_not_ready() {
    let mut group = Group::start(4, HEARTBEAT * 2).await;
    let leader = group.leader().await;
    let [left, first, second] = [1, 2, 3].map(|offset| (leader + offset) % 4);
    group.stop(first).await;
    group.stop(second).await;
    let (tracker, id) = (Arc::clone(&group.node(left).shared().leader), group.node(leader).id());
    until("it is not ready", || !group.node(left).health().is_ready).await;
    until("it hears the leader again", || !tracker.is_silent(id.get())).await;
    until("the leader falls silent again", || {
        assert!(!group.node(left).health().is_ready);
        tracker.is_silent(id.get())
    })
    .await;
    group.restart(first).await;
    until("it is ready", || group.node(left).health().is_ready).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_transfers_leadership_and_is_not_ready_until_it_recovers() {
    let group = Group::start(3, HEARTBEAT * 2).await;
    let leader = group.leader().await;
    let (stalled, other) = (group.node(leader), group.node((leader + 1) % 3));
    let mut events = events_of(other).await;
    let disk = disk(&group.dir.path().join(leader.to_string()));
    disk.set(Disk::Holds);
    other.client().put("k", "while the disk hangs").timeout(LONG).await.unwrap();
    assert_eq!(loss_of(&mut events, stalled.id()).await, LeaderLoss::HandedOver);
    other.client().put("k", "after the hand-over").timeout(LONG).await.unwrap();
    assert_ne!(other.status().leader, Some(stalled.id()));
    let health = stalled.health();
    assert!(health.is_alive && !health.is_ready, "{health:?}");
    assert!(health.to_string().contains("has waited for the disk"), "{health}");
    assert!(stalled.status().alarms.contains(&Alarm::SlowDisk));

    disk.set(Disk::Works);
    until("it is ready", || stalled.health().is_ready).await;
    until("the alarm ends", || !stalled.status().alarms.contains(&Alarm::SlowDisk)).await;
}

/// One of the three members is down, so a new leader would need the old leader's vote. The old leader cannot write a
/// vote to its stalled disk, so a leadership transfer would leave the group without a leader, and even stop reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_keeps_leading_if_the_others_cannot_form_a_majority() {
    let mut group = Group::start(3, HEARTBEAT * 2).await;
    let leader = group.leader().await;
    group.stop((leader + 1) % 3).await;
    let (node, disk) = (group.node(leader), disk(&group.dir.path().join(leader.to_string())));
    let (client, term) = (node.client(), node.status().term);
    disk.set(Disk::Holds);
    let release = async {
        let long = HEARTBEAT * 20;
        until("it has hung for long", || node.shared().disk_stall() > Some(long)).await;
        disk.set(Disk::Works);
    };
    futures::join!(client.put("k", "v").timeout(LONG).into_future(), release).0.unwrap();
    assert!(!node.shared().leader.was_handed_over(term));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_reports_a_member_as_not_alive_while_its_threads_are_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).heartbeat(HEARTBEAT / 5).solo().await.unwrap();
    let (mut tasks, mut releases) = (JoinSet::new(), Vec::new());
    for _ in 0..2 {
        let (release, released) = std::sync::mpsc::channel::<()>();
        tasks.spawn_on(async move { released.recv().is_ok() }, &node.runtime.handle());
        releases.push(release);
    }
    until("it counts as dead", || !node.health().is_alive).await;
    assert!(matches!(node.health().problems[..], [.., Problem::Blocked { .. }]));
    drop(releases);
    until("it is ready again", || node.health().is_ready).await;
}

#[tokio::test]
async fn a_failed_member_is_not_alive_and_reports_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let mut events = node.events();
    disk(dir.path()).set(Disk::Fails);
    node.client().put("k", "v").await.unwrap_err();
    let cause = timeout(LONG, node.failed()).await.unwrap().to_string();
    let health = node.health();
    assert!(!health.is_alive && health.problems[0] == Problem::Failed { cause: cause.clone() });
    node.shutdown().await.unwrap();
    expect(&mut events, GroupEvent::Failed { cause }).await;
}

#[tokio::test]
async fn alarms_are_raised_at_80_and_90_percent_of_the_quota_before_writes_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path()).heartbeat(HEARTBEAT / 2).keep_all_history();
    let node = builder.quota(4 << 20).solo().await.unwrap();
    let (client, mut events) = (node.client(), node.events());
    let mut keys = 0;
    for percent in [80, 90] {
        while node.status().bytes_in_use * 100 < (4 << 20) * u64::from(percent) {
            keys += 1;
            client.put(keys.to_string(), vec![7; 100 << 10]).await.unwrap();
            node.shared().state.flush().await.unwrap();
        }
        let alarm = Alarm::QuotaNearlyUsed { percent };
        expect(&mut events, GroupEvent::AlarmRaised { alarm }).await;
        let status = node.status();
        assert!(!status.is_short_of_room);
        assert_eq!(status.alarms.contains(&Alarm::QuotaNearlyUsed { percent: 90 }), percent == 90);
    }
    client.delete(..).await.unwrap();
    let last = client.put("k", "v").await.unwrap();
    client.compact(last).await.unwrap();
    expect(&mut events, GroupEvent::AlarmCleared { alarm: Alarm::QuotaNearlyUsed { percent: 80 } })
        .await;
    let status = node.status();
    assert_eq!(status.compact_revision, last);
    assert!(status.applied_index <= status.committed_index && status.requests > keys);
    assert!(status.committed_index <= status.last_index, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_backup_has_all_keys_and_the_member_drops_abandoned_backups() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path().join("data")).heartbeat(HEARTBEAT);
    let node = builder.listen("127.0.0.1:0").solo().await.unwrap();
    let remote = Client::connect([node.local_address().unwrap().to_string()]).await.unwrap();
    for key in 0..8 {
        remote.put(key.to_string(), vec![key; 300 << 10]).await.unwrap();
    }
    let (mut bytes, path) = (Vec::new(), dir.path().join("backup"));
    let info = remote.namespace("other/").backup(&mut bytes).await.unwrap();
    std::fs::write(&path, bytes).unwrap();
    assert_eq!((info.keys, Backup::inspect(&path).await.unwrap()), (8, info));

    let mut too_small = [0; 1000];
    let failed = remote.backup(std::io::Cursor::new(&mut too_small[..])).await.unwrap_err();
    assert!(is_the_disk(&failed), "{failed:?}");
    let chunk = |transfer, offset| remote.sender().call(Request::Backup { transfer, offset }, None);
    let Ok(Response::BackupChunk(first)) = chunk(1, 0).await else { panic!("there is no chunk") };
    let next = first.len() as u64;
    assert!(chunk(1, next + 1).await.is_err() && chunk(2, next).await.is_err());
    assert!(chunk(1, next).await.is_ok());
    assert!(chunk(1, next).await.is_err(), "a repeated request gets no second copy");
    let many = futures::future::join_all((10..30).map(|transfer| chunk(transfer, 0))).await;
    assert!(many.iter().any(Result::is_err));
    until("they are released", || node.shared().state.backups_for_test() == 0).await;
}
