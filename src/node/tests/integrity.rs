//! Tests of members whose state is different from that of the group, or damaged.

use super::*;
use crate::api::{CLIENT_TICKS, Command, Proposal};
use crate::member::integrity::diverged;
use crate::raft::state::hash_checkpoints::Verdict;
use crate::types::Consistency;
use futures::future::try_join_all;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const MARK: &str = "UNTRUSTED";

async fn start(count: usize) -> Group {
    Group::start_with(count, |_, builder| builder.map_size(64 << 20).snapshot_every(50)).await
}

impl Group {
    /// Makes a member's state diverge: stops the member, writes a key through another member, applies a different value
    /// to the stopped member's state at the same log index, and restarts the member.
    async fn make_state_differ(&mut self, index: usize) {
        self.stop(index).await;
        let other = self.node((index + 1) % self.nodes.len());
        let client = other.client();
        client.put("split", "right").await.unwrap();
        // The linearizable read waits until `other` has applied the write, whichever member leads.
        client.get("split").await.unwrap();
        let position = diverged::applied(&other.shared().state);
        diverged::apply(&self.data(index), position, Some(("split", "wrong")));
        self.restart(index).await;
    }

    async fn judged(&self, index: usize, verdict: impl Fn(&Verdict) -> bool) {
        let mut compared = self.node(index).shared().comparison.verdict.subscribe();
        let judged = compared.wait_for(|found| verdict(found));
        timeout(LONG, judged).await.expect("it is never found").unwrap();
    }
}

async fn local(node: &Node, key: String) -> Result<Option<String>> {
    let read = node.client().get(key).consistency(Consistency::Serializable).await?;
    Ok(read.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()))
}

/// Writes new keys until `stop` is set, and counts the acknowledged writes in `written`.
async fn write(client: Client, stop: Arc<AtomicBool>, written: Arc<AtomicU64>) {
    while !stop.load(Ordering::Relaxed) {
        let number = written.load(Ordering::Relaxed);
        client.put(format!("k{number}"), number.to_string()).await.expect("the others serve");
        written.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(HEARTBEAT / 5).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_diverged_state_fails_and_copies_a_healthy_state_on_restart() {
    let mut group = start(3).await;
    // Write a large value, so that the repair has to transfer the state in several chunks.
    group.node(0).client().put("large", "v".repeat(900 << 10)).await.unwrap();
    let different = group.follower();
    let healthy = (different + 1) % 3;
    group.make_state_differ(different).await;
    let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let writing = write(group.node(healthy).client(), Arc::clone(&stop), Arc::clone(&written));
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(writing);

    let cause = timeout(LONG, group.node(different).failed()).await.expect("it is never found");
    assert!(matches!(cause.reason(), Reason::StateDiffers { own, others, .. } if own != others));
    assert!(group.data(different).join(MARK).exists(), "the next start has to know");
    let refused = local(group.node(different), "split".to_owned()).await.unwrap_err();
    assert_eq!(refused.reason(), cause.reason());
    let refused = group.node(different).client().get("split").await.unwrap_err();
    assert!(!refused.is_retryable(), "{refused:?}");
    assert!(group.node(different).backup(Vec::new()).await.is_err(), "it is no state to keep");
    group.stop(different).await;
    assert!(group.data(different).join(MARK).exists());

    group.restart(different).await;
    assert!(!group.data(different).join(MARK).exists());
    assert_eq!(local(group.node(different), "split".to_owned()).await.unwrap().unwrap(), "right");
    timeout(LONG, group.node(different).ready()).await.expect("it hangs").unwrap();
    group.judged(different, |found| *found == Verdict::Equal).await;
    let has_alarm =
        || group.node(different).status().alarms.contains(&crate::types::Alarm::WritesDropped);
    until("the earlier state is kept", has_alarm).await;
    stop.store(true, Ordering::Relaxed);
    tasks.join_next().await.expect("it was spawned").unwrap();

    // The repaired member must have all acknowledged writes, and the same state as the healthy member.
    let node = group.node(different);
    timeout(LONG, node.ready()).await.expect("it hangs").unwrap();
    let all = written.load(Ordering::Relaxed);
    assert!(all > 0);
    for number in 0..all {
        let read = local(node, format!("k{number}")).await.unwrap();
        assert_eq!(read, Some(number.to_string()), "of {all}");
    }
    let hash = |index: usize| {
        (group.node(index).status().applied_index, group.node(index).status().state_hash)
    };
    until("the states are equal", || hash(different) == hash(healthy)).await;
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_with_different_states_both_keep_running_and_report_the_difference() {
    let mut group = start(2).await;
    let different = group.follower();
    group.stop(different).await;
    group.stop(1 - different).await;
    // Make the two members apply different entries at the next log index.
    let applied = [0, 1].map(|index| diverged::applied_in(&group.data(index)));
    let last = applied.into_iter().max_by_key(|position| position.index).expect("there are two");
    let next = diverged::next(last);
    diverged::apply(&group.data(different), next, Some(("split", "wrong")));
    diverged::apply(&group.data(1 - different), next, None);
    group.start_all().await;
    for index in 0..2 {
        group.judged(index, |found| matches!(found, Verdict::Undecided { .. })).await;
        assert!(group.node(index).status().states_differ_at.is_some());
        assert!(
            group.node(index).shared().failed.borrow().is_none(),
            "without a majority no state is known to be right"
        );
        group.node(index).client().put("k", "v").await.unwrap();
    }
    group.shutdown().await;
}

/// The group expires the id of an idle client, and refuses the next write with that id. A follower that has forwarded
/// the write must return this refusal, so that the client registers again. The follower must not treat the refusal as a
/// failure to forward, and resend the write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_whose_id_has_expired_registers_again_when_writing_through_a_follower() {
    let mut group = start(3).await;
    let follower = group.follower();
    let client = group.node(follower).client();
    client.put("k", "1").await.unwrap();
    let leader = (0..3).find(|it| group.node(*it).shared().leader.current().is_me).unwrap();
    let shared = group.node(leader).shared();
    // A new group raises its format level with one log entry. Wait for that entry, so that it is not counted below.
    until("the level rises", || shared.level.current() == shared.level.highest()).await;
    for _ in 0..=CLIENT_TICKS {
        let deciding_term = shared.leader.current().term;
        let age = Proposal::from(Command::ClientTick { deciding_term });
        shared.raft.client_write(age.into()).await.unwrap();
    }
    let before = group.node(leader).status().applied_index.unwrap();
    client.put("k", "2").await.unwrap();
    let entries = group.node(leader).status().applied_index.unwrap() - before;
    assert_eq!(entries, 3, "the refusal, a name, and the write");
    assert_eq!(client.get("k").await.unwrap().unwrap().version, 2);
    group.shutdown().await;
}

/// A failed member still answers each request with an error, so that remote clients switch to another member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_client_switches_to_another_member_when_its_member_fails() {
    let mut group = start(3).await;
    let failing = group.follower();
    let client = Client::connect([group.addresses[failing].clone()]).await.unwrap();
    client.put("k", "0").await.unwrap();
    disk(&group.data(failing)).set(Disk::Fails);
    for number in 1..=20 {
        let before = client.put("k", format!("{number}")).prev().await.unwrap().1.unwrap();
        assert_eq!(before.value, format!("{}", number - 1));
    }
    timeout(LONG, group.node(failing).failed()).await.expect("it goes on");
    client.put("k", "last").await.unwrap();
    assert_eq!(client.get("k").await.unwrap().unwrap().version, 22);
    group.shutdown().await;
}

/// The file `UNTRUSTED` marks a state for repair, whatever the file contains. The file stays until the state was
/// replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_marked_for_repair_starts_only_once_another_member_can_send_its_state() {
    let mut group = start(3).await;
    group.node(0).client().put("k", "v").await.unwrap();
    group.shutdown().await;
    diverged::distrust(&group.data(0));
    // Damage the state so that it could not be opened anyway.
    std::fs::write(group.data(0).join("state-000001/data.mdb"), "rubbish").unwrap();
    let alone = group.builder(0).patience(HEARTBEAT).form(group.addresses.clone());
    let error = timeout(LONG, alone).await.expect("it waits for ever").unwrap_err();
    assert!(matches!(error.reason(), Reason::Unreachable { .. }), "{error:?}");
    assert!(group.data(0).join(MARK).exists());
    // Cancel a start that waits for the repair. The next start must still succeed.
    assert!(timeout(HEARTBEAT * 2, group.starting(0)).await.is_err());
    let again = async {
        loop {
            match group.starting(0).await {
                Err(error) if matches!(error.reason(), Reason::AlreadyOpen { .. }) => {}
                started => return started,
            }
        }
    };
    let others = try_join_all([group.starting(1), group.starting(2)]);
    let (first, others) = futures::join!(again, others);
    group.nodes = std::iter::once(first.unwrap()).chain(others.unwrap()).map(Some).collect();
    timeout(LONG, group.node(0).ready()).await.expect("it hangs").unwrap();
    assert_eq!(local(group.node(0), "k".to_owned()).await.unwrap().unwrap(), "v");
    assert!(!group.data(0).join(MARK).exists());
    group.shutdown().await;
}

/// While the member is down, the others elect a leader in a later term. After the repair, the term of the member's vote
/// must be at least the term of the state that it has copied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_raises_the_term_of_the_members_vote_to_the_term_of_the_copied_state() {
    let mut group = start(3).await;
    let away = group.follower();
    let others = [(away + 1) % 3, (away + 2) % 3];
    let identity = group.node(away).shared().identity;
    group.stop(away).await;
    let before = diverged::applied_in(&group.data(away)).term;
    group.shutdown().await;
    let again = try_join_all(others.map(|other| group.starting(other))).await.unwrap();
    for (other, node) in others.into_iter().zip(again) {
        timeout(LONG, node.ready()).await.expect("it hangs").unwrap();
        group.nodes[other] = Some(node);
    }
    group.node(others[0]).client().put("k", "v").await.unwrap();
    diverged::distrust(&group.data(away));
    let members = group.node(others[0]).shared().membership();
    let (vote, state) = diverged::repair(&group.data(away), identity, HEARTBEAT, &members).await;
    assert!(state > before, "they have elected another leader");
    assert!(vote >= state, "of term {vote}, and the state of term {state}");
    group.restart(away).await;
    timeout(LONG, group.node(away).ready()).await.expect("it hangs").unwrap();
    group.shutdown().await;
}

/// Damages each occurrence of `value` in the file of a state, by overwriting its first byte.
fn rot(data: &Path, value: &str) {
    use std::os::unix::fs::FileExt;
    let current = std::fs::read_to_string(data.join("CURRENT")).unwrap();
    // `CURRENT` holds the name of the state's directory, followed by a checksum.
    let name = current.split(' ').next().unwrap();
    let path = data.join(name).join("data.mdb");
    let bytes = std::fs::read(&path).unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    let is_there = |at: &usize| bytes[*at..].starts_with(value.as_bytes());
    let offsets: Vec<usize> = (0..bytes.len()).filter(is_there).collect();
    assert!(!offsets.is_empty());
    offsets.iter().for_each(|at| file.write_all_at(b"?", *at as u64).unwrap());
}

fn says_what_to_do(error: &Error) {
    assert!(matches!(error.reason(), Reason::Corrupt { .. }), "{error:?}");
    assert!(error.to_string().contains("start this member again"), "{error}");
}

const VALUE: &str = "a value that stands in the file as it is";

/// The operation that finds the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finder {
    Start,
    Reader,
    /// The background scan of all rows finds the damage; no request reads the damaged page.
    Scrub,
}

/// Covers damage that happens while the member is stopped, and damage that happens while it runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_damaged_state_fails_and_copies_a_healthy_state_on_restart() {
    let mut group = start(3).await;
    group.node(0).client().put("k", VALUE).await.unwrap();
    for finder in [Finder::Start, Finder::Reader, Finder::Scrub] {
        let damaged = group.follower();
        timeout(LONG, group.node(damaged).ready()).await.expect("it hangs").unwrap();
        if finder != Finder::Start {
            group.node(damaged).backup(Vec::new()).await.unwrap();
            rot(&group.data(damaged), VALUE);
            if finder == Finder::Reader {
                let read = group.node(damaged).backup(Vec::new()).await.unwrap_err();
                assert!(matches!(read.reason(), Reason::Corrupt { .. }), "{read:?}");
            } else {
                group.node(damaged).shared().state.request_scan();
            }
            let cause = timeout(LONG, group.node(damaged).failed()).await.expect("it goes on");
            says_what_to_do(&cause);
            group.stop(damaged).await;
        } else {
            group.stop(damaged).await;
            rot(&group.data(damaged), VALUE);
            let refused = timeout(LONG, group.starting(damaged)).await.expect("it hangs");
            says_what_to_do(&refused.unwrap_err());
        }
        assert!(group.data(damaged).join(MARK).exists());
        let acknowledged = format!("after, {finder:?}");
        group.node((damaged + 1) % 3).client().put("after", acknowledged.clone()).await.unwrap();
        group.restart(damaged).await;
        assert!(!group.data(damaged).join(MARK).exists());
        timeout(LONG, group.node(damaged).ready()).await.expect("it hangs").unwrap();
        let read = async |key: &str| local(group.node(damaged), key.to_owned()).await.unwrap();
        assert_eq!(read("k").await.as_deref(), Some(VALUE));
        assert_eq!(read("after").await, Some(acknowledged));
        group.judged(damaged, |found| *found == Verdict::Equal).await;
    }
    group.shutdown().await;
}

/// A state that is marked as damaged must be verified completely before the member uses it again, because reads would
/// not notice missing rows. Here the verification fails, so the start must fail too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_fails_if_the_state_is_damaged_and_no_other_member_is_up_to_repair_it() {
    let mut group = start(3).await;
    group.node(0).client().put("k", VALUE).await.unwrap();
    // Wait until member 0 has applied the write. The acknowledgement shows only that a majority has stored it.
    timeout(LONG, group.node(0).ready()).await.expect("it hangs").unwrap();
    group.shutdown().await;
    rot(&group.data(0), VALUE);
    diverged::distrust_as_damaged(&group.data(0));
    let start = group.builder(0).patience(HEARTBEAT * 5).form(group.addresses.clone());
    let error = timeout(LONG, start).await.expect("it hangs").unwrap_err();
    assert!(matches!(error.reason(), Reason::Unreachable { .. }), "{error:?}");
    assert!(group.data(0).join(MARK).exists(), "the next start asks again");
}

/// All members have marked their states as damaged, so none can repair another. But the files are intact, as if an
/// operator had restored them, so the members must start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_marked_as_damaged_is_opened_if_it_proves_to_be_intact() {
    let mut group = start(3).await;
    group.node(0).client().put("k", VALUE).await.unwrap();
    for member in 0..3 {
        group.stop(member).await;
        diverged::distrust_as_damaged(&group.data(member));
    }
    let start =
        |member: usize| group.builder(member).patience(HEARTBEAT * 5).form(group.addresses.clone());
    let nodes = timeout(LONG, try_join_all((0..3).map(start))).await.expect("it hangs").unwrap();
    for (member, node) in nodes.iter().enumerate() {
        timeout(LONG, node.ready()).await.expect("it hangs").unwrap();
        assert_eq!(local(node, "k".to_owned()).await.unwrap().as_deref(), Some(VALUE));
        assert!(!group.data(member).join(MARK).exists());
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// A repair copies only the state from another member. So it cannot fix a damaged log, or help a group of one member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_is_not_marked_for_repair_if_the_log_is_damaged_or_there_is_no_other_member() {
    let mut group = start(3).await;
    group.node(0).client().put("k", VALUE).await.unwrap();
    group.stop(0).await;
    let logs = std::fs::read_dir(group.data(0).join("raft")).unwrap();
    for log in logs.map(|entry| entry.unwrap().path()) {
        let mut bytes = std::fs::read(&log).unwrap();
        if let Some(at) = bytes.windows(VALUE.len()).position(|it| it == VALUE.as_bytes()) {
            bytes[at] ^= 1;
            std::fs::write(&log, bytes).unwrap();
        }
    }
    for _ in 0..2 {
        let refused = timeout(LONG, group.starting(0)).await.expect("it hangs").unwrap_err();
        assert!(matches!(refused.reason(), Reason::Corrupt { .. }), "{refused:?}");
        assert!(!refused.to_string().contains("start this member again"), "{refused}");
        assert!(!group.data(0).join(MARK).exists());
    }
    group.shutdown().await;

    let mut alone = start(1).await;
    alone.node(0).client().put("k", VALUE).await.unwrap();
    alone.stop(0).await;
    rot(&alone.data(0), VALUE);
    for _ in 0..2 {
        let refused = timeout(LONG, alone.starting(0)).await.expect("it hangs").unwrap_err();
        assert!(matches!(refused.reason(), Reason::Corrupt { .. }), "{refused:?}");
        assert!(!alone.data(0).join(MARK).exists());
    }
}

/// A member with a damaged state asks the other members for a copy when it starts. They send no copy to a removed
/// member, so they must tell it that it was removed. Otherwise its start would wait until the timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_with_a_damaged_state_is_told_that_it_was_removed() {
    let mut group = start(3).await;
    let removed = group.follower();
    let (id, other) = (group.node(removed).id(), (removed + 1) % 3);
    group.stop(removed).await;
    diverged::distrust(&group.data(removed));
    group.node(other).client().remove_member(id).await.unwrap();
    for index in [other, (removed + 2) % 3] {
        until("it knows of the removal", || group.node(index).shared().is_removed(id.get())).await;
    }
    let starting = group.builder(removed).patience(LONG * 100).form(group.addresses.clone());
    let error = timeout(LONG, starting).await.expect("it waits").unwrap_err();
    assert_eq!(*error.reason(), Reason::MemberRemoved { node: id });
    assert!(group.data(removed).join(MARK).exists(), "its state is not to be opened all the same");
    group.shutdown().await;
}

/// A group's only member must keep running and serve its intact keys, so that an operator can save that data.
#[tokio::test]
async fn the_only_member_of_a_group_keeps_serving_intact_keys_despite_damaged_rows() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    node.client().put("k", VALUE).await.unwrap();
    node.client().put("other", "whole").await.unwrap();
    node.backup(Vec::new()).await.unwrap();
    rot(dir.path(), VALUE);
    for _ in 0..2 {
        let refused = node.backup(Vec::new()).await.unwrap_err();
        assert!(matches!(refused.reason(), Reason::Corrupt { .. }), "{refused:?}");
    }
    assert_eq!(local(&node, "other".to_owned()).await.unwrap().as_deref(), Some("whole"));
    node.client().put("other", "as before").await.unwrap();
    node.shutdown().await.unwrap();
}
