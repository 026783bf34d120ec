//! `quorate::testing` itself: each fault does what it says, and groups stay out of each other's way.

use futures::StreamExt;
use quorate::testing::Group;
use quorate::{AppBuilder, Client, ErrorKind, Node, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep};

const TTL: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);

async fn put(group: &Group, index: usize, value: &str) {
    group.on(index, async |client| client.put("key", value.to_owned()).await).await.unwrap();
}

async fn get(group: &Group, index: usize) -> String {
    let found = group.on(index, async |client| client.get("key").await).await.unwrap();
    String::from_utf8(found.unwrap().value.to_vec()).unwrap()
}

/// Starts a task in a process that spawns another one, which counts the seconds.
async fn count_seconds(group: &Group, index: usize) -> Arc<AtomicUsize> {
    let seconds = Arc::new(AtomicUsize::new(0));
    let own = Arc::clone(&seconds);
    let count = async move {
        loop {
            sleep(SECOND).await;
            own.fetch_add(1, SeqCst);
        }
    };
    group.on(index, async |_| drop(tokio::spawn(count))).await;
    seconds
}

async fn fail_over() {
    let group = Group::start(3).await.unwrap();
    let leader = group.leader().await;
    put(&group, leader, "before").await;
    group.kill(leader).await;
    let next = group.leader().await;
    assert_ne!(next, leader);
    assert_eq!(get(&group, next).await, "before");
    put(&group, next, "after").await;
    group.restart(leader).await.unwrap();
    assert_eq!(get(&group, leader).await, "after");
}

#[tokio::test]
async fn writes_survive_a_kill_of_the_leader() {
    fail_over().await;
}

#[tokio::test]
async fn all_members_can_be_killed_and_restarted_one_by_one() {
    let group = Group::start(3).await.unwrap();
    put(&group, 0, "kept").await;
    // A client that the test still holds must not keep the directory locked.
    let old = group.on(0, async |client| client).await;
    for index in 0..3 {
        group.kill(index).await;
    }
    for index in 0..3 {
        group.restart(index).await.unwrap();
    }
    assert_eq!(get(&group, 0).await, "kept");
    assert_eq!(old.get("key").await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn tasks_die_with_their_process_and_start_again_with_it() {
    let group = Group::start(3).await.unwrap();
    let starts = Arc::new(AtomicUsize::new(0));
    let own = Arc::clone(&starts);
    let task = async move |_| {
        own.fetch_add(1, SeqCst);
        Ok(())
    };
    group.spawn(1, task).await;
    let seconds = count_seconds(&group, 1).await;
    group.run_for(SECOND * 7 / 2).await;
    group.kill(1).await;
    group.run_for(SECOND * 3).await;
    assert_eq!((starts.load(SeqCst), seconds.load(SeqCst)), (1, 3));
    assert_eq!(Arc::strong_count(&seconds), 1, "the spawned task was dropped");
    group.restart(1).await.unwrap();
    group.run_for(SECOND * 3).await;
    assert_eq!((starts.load(SeqCst), seconds.load(SeqCst)), (2, 3));
}

#[tokio::test]
async fn a_killed_holder_keeps_its_lock_until_it_expires_and_a_shutdown_releases_it() {
    let group = Group::start(3).await.unwrap();
    let remote = group.add_client().await.unwrap();
    for holder in [1, remote] {
        let held = Arc::new(AtomicUsize::new(0));
        let own = Arc::clone(&held);
        let hold = async move |client: Client| {
            let _lock = client.session(TTL).await?.lock(holder.to_string()).await?;
            own.fetch_add(1, SeqCst);
            std::future::pending().await
        };
        let time_to_lock = async || {
            let began = group.elapsed();
            let lock = async |client: Client| {
                client.session(TTL).await?.lock(holder.to_string()).await?.release().await
            };
            group.on(0, lock).await.unwrap();
            group.elapsed() - began
        };
        group.spawn(holder, hold).await;
        group.run_until(|| held.load(SeqCst) == 1).await;
        group.kill(holder).await;
        assert!(time_to_lock().await > TTL / 2);
        group.restart(holder).await.unwrap();
        group.run_until(|| held.load(SeqCst) == 2).await;
        group.shutdown(holder).await;
        assert!(time_to_lock().await < SECOND);
        group.restart(holder).await.unwrap();
    }
}

#[tokio::test]
async fn a_paused_process_runs_nothing_and_then_sees_the_time_of_the_group() {
    let group = Group::start(3).await.unwrap();
    let session = group.on(2, async |client| client.session(TTL).await).await.unwrap();
    let seconds = count_seconds(&group, 2).await;
    group.pause(2).await;
    group.run_for(TTL * 2).await;
    assert_eq!(seconds.load(SeqCst), 0);
    group.resume(2).await;
    let now = async |_| Instant::now();
    let (resumed, other) = (group.on(2, now).await, group.on(0, now).await);
    assert!(resumed.max(other) - resumed.min(other) < Duration::from_millis(2));
    assert!(!group.on(2, async |_| session.is_alive()).await);
    group.run_until(|| seconds.load(SeqCst) == 1).await;
}

#[tokio::test]
async fn an_isolated_leader_is_replaced_and_catches_up_after_healing() {
    let group = Group::start(3).await.unwrap();
    let old = group.leader().await;
    group.isolate(old).await;
    let new = group.leader().await;
    assert_ne!(new, old);
    put(&group, new, "new").await;
    assert!(group.on(old, async |client| client.get("key").await).await.is_err());
    group.heal().await;
    assert_eq!(get(&group, old).await, "new");
}

#[tokio::test]
async fn a_client_works_only_on_the_side_of_the_majority() {
    let group = Group::start(3).await.unwrap();
    let (with_one, with_two) =
        (group.add_client().await.unwrap(), group.add_client().await.unwrap());
    group.partition(&[0, with_one]).await;
    group.run_for(SECOND * 10).await;
    put(&group, with_two, "majority").await;
    assert!(group.on(with_one, async |client| client.get("key").await).await.is_err());
}

#[tokio::test]
async fn only_the_chosen_process_loses_its_sessions() {
    let group = Group::start(3).await.unwrap();
    group.add_client().await.unwrap();
    group.add_client().await.unwrap();
    let mut sessions = Vec::new();
    for index in 0..5 {
        sessions.push(group.on(index, async |client| client.session(TTL).await).await.unwrap());
    }
    group.lose_sessions(1).await;
    group.lose_sessions(4).await;
    group.run_for(TTL).await;
    for (index, session) in sessions.iter().enumerate() {
        assert_eq!(group.on(index, async |_| session.is_alive()).await, index != 1 && index != 4);
    }
}

#[derive(Clone, Copy, Debug)]
enum Blow {
    LoseSessions,
    Kill,
    Shutdown,
    Restart,
    Pause,
    Isolate,
    SetClock,
}

/// The sessions of all replicas and remote clients have their ids in one range.
#[tokio::test]
async fn a_fault_of_one_replica_leaves_the_sessions_and_clocks_of_other_processes_alone() {
    use Blow::{Isolate, Kill, LoseSessions, Pause, Restart, SetClock, Shutdown};
    let service = async |_, builder: AppBuilder| {
        let main = async |app: quorate::App| {
            app.stopping().await;
            quorate::Result::Ok(())
        };
        builder.run(main).await
    };
    for blow in [LoseSessions, Kill, Shutdown, Restart, Pause, Isolate, SetClock] {
        let group = Group::builder(3).start_service(service).await.unwrap();
        group.add_client().await.unwrap();
        let mut sessions = Vec::new();
        for index in 0..4 {
            let session = group.on(index, async |client| client.session(TTL).await).await;
            sessions.push(session.unwrap());
        }
        let victim = group.leader().await;
        match blow {
            LoseSessions => group.lose_sessions(victim).await,
            Kill => group.kill(victim).await,
            Shutdown => group.shutdown(victim).await,
            Restart => group.restart(victim).await.unwrap(),
            Pause => group.pause(victim).await,
            Isolate => group.isolate(victim).await,
            SetClock => group.set_clock(victim, UNIX_EPOCH).await,
        }
        group.run_for(TTL * 3).await;
        let list = async |client: Client| client.lease_list().await.unwrap();
        let leases = group.on((victim + 1) % 3, list).await;
        for (index, session) in sessions.iter().enumerate() {
            let exists = leases.iter().any(|lease| lease.id == session.lease_id());
            assert_eq!(exists, index != victim || matches!(blow, SetClock), "{blow:?}, {index}");
            if index != victim {
                assert!(group.on(index, async |_| session.is_alive()).await, "{blow:?}, {index}");
                let now = group.on(index, async |client| client.system_time()).await;
                assert!(now > UNIX_EPOCH + SECOND * 3600, "{blow:?}, {index}");
            }
        }
    }
}

#[tokio::test]
async fn time_moves_only_during_calls_and_also_under_endless_writes_to_one_member() {
    let group = Group::start(1).await.unwrap();
    let write = async |client: Client| loop {
        client.put("key", "value").await?;
    };
    group.spawn(0, write).await;
    let began = group.elapsed();
    sleep(Duration::from_millis(50)).await;
    assert_eq!(group.elapsed(), began);
    group.run_for(Duration::from_millis(123)).await;
    assert_eq!(group.elapsed() - began, Duration::from_millis(123));
}

#[tokio::test]
async fn values_larger_than_the_window_of_a_connection_arrive() {
    let group = Group::start(3).await.unwrap();
    let remote = group.add_client().await.unwrap();
    let value = "v".repeat(1 << 20);
    put(&group, remote, &value).await;
    assert!(get(&group, remote).await == value);
}

#[tokio::test]
async fn a_real_node_works_beside_a_group_and_a_task_reaches_a_real_socket_in_real_time() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let group = Group::builder(3).real_time().start().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await.unwrap();
    let real = Client::connect([node.local_address().unwrap().to_string()]).await.unwrap();
    real.put("key", "real").await.unwrap();

    let database = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = database.local_addr().unwrap();
    let task = async move |client: Client| {
        let (mut stream, mut answer) =
            (tokio::net::TcpStream::connect(address).await?, String::new());
        tokio::time::timeout(SECOND * 30, stream.read_to_string(&mut answer)).await??;
        client.put("key", answer).await?;
        Ok(())
    };
    let mut watch = group.on(0, async |client| client.watch("key").await).await.unwrap();
    group.spawn(1, task).await;
    // The task connects although the test makes no call of the group.
    let (mut stream, _) = database.accept().await.unwrap();
    stream.write_all(b"simulated").await.unwrap();
    drop(stream);
    group.on(0, async |_| watch.next().await).await.unwrap().unwrap();
    assert_eq!(get(&group, 0).await, "simulated");
    assert_eq!(real.get("key").await.unwrap().unwrap().value, "real");
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_bad_size_or_option_is_an_error() {
    assert!(matches!(Group::start(0).await.unwrap_err().reason(), Reason::BadMembers { .. }));
    let started = Group::builder(3).node(|node| node.heartbeat(Duration::ZERO)).start().await;
    assert!(matches!(started.unwrap_err().reason(), Reason::BadOption { .. }));
}

#[tokio::test]
#[should_panic(expected = "two leaders")]
async fn a_panic_of_a_task_fails_the_test() {
    let group = Group::start(1).await.unwrap();
    group.spawn(0, async |_| panic!("two leaders")).await;
    group.run_for(SECOND).await;
}

#[tokio::test]
#[should_panic(expected = "a task of process 0 has failed: no database")]
async fn an_error_of_a_task_fails_the_test() {
    let group = Group::start(1).await.unwrap();
    group.spawn(0, async |_| Err("no database".into())).await;
    group.run_for(SECOND).await;
}

#[tokio::test]
#[should_panic(expected = "has waited 3s for a leader")]
async fn a_wait_that_cannot_end_fails_the_test() {
    let group = Group::builder(2).timeout(SECOND * 3).start().await.unwrap();
    group.kill(0).await;
    group.leader().await;
}

#[tokio::test]
#[should_panic(expected = "there is no process 3: the group has 0 to 2")]
async fn a_wrong_index_fails_the_test() {
    Group::start(3).await.unwrap().kill(3).await;
}

#[tokio::test]
#[should_panic(expected = "process 0 does not run")]
async fn a_closure_for_a_killed_process_fails_the_test() {
    let group = Group::start(1).await.unwrap();
    group.kill(0).await;
    group.on(0, async |_| ()).await;
}

#[tokio::test]
#[ignore = "a measurement: `make measure ONLY=test-groups`"]
async fn two_hundred_groups_fail_over_at_once() {
    let (mut starts, mut failovers) = (Vec::new(), Vec::new());
    for _ in 0..21 {
        let began = Instant::now();
        let group = Group::start(3).await.unwrap();
        starts.push(began.elapsed());
        drop(group);
        let began = Instant::now();
        fail_over().await;
        failovers.push(began.elapsed());
    }
    for (what, mut times) in [("a start", starts), ("a test that kills the leader", failovers)] {
        times.sort();
        println!("{what}: median {:?}, slowest {:?}", times[10], times[20]);
    }
    let began = Instant::now();
    futures::future::join_all((0..200).map(|_| fail_over())).await;
    println!("200 such tests at once: {:?}", began.elapsed());
}
