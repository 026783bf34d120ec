//! Tests of the repair, which replaces a member's state with one fetched from another member: which fetched states the
//! log can continue from, which entries are truncated, and which members are asked.

use super::*;
use crate::api::{Call, Request, Response};
use crate::mvcc::LogPosition;
use crate::raft::state::tests::empty_state;
use crate::raft::{Entry, EntryPayload};
use crate::types::{Member, NodeId};
use crate::wire::{
    Handler, Hello, Preamble, PreambleStatus, Security, Server, Service, Welcome, bind, serve,
};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openraft::storage::IOFlushed;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

fn id(term: u64, index: u64) -> LogId {
    log_id(LogPosition { term, node: term, index })
}

/// Creates a data directory whose log has entries of these terms, beginning at index 0.
async fn log(terms: &[u64]) -> (tempfile::TempDir, LogStore) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(&dir.path().join("raft"), 64 << 20).unwrap();
    let entry = |(index, term)| Entry::new(id(term, index), EntryPayload::Blank);
    let entries: Vec<_> = (0..).zip(terms.iter().copied()).map(entry).collect();
    log.append(entries, IOFlushed::noop()).await.unwrap();
    (dir, log)
}

/// Calls [`fit`] for a state whose last entry is `at`. Returns the log's last entry, or `None` if the state is refused.
async fn end_after_fitting(log: &LogStore, at: LogId) -> Option<Option<LogId>> {
    match fit(log, at).await {
        Ok(()) => Some(log.ends().1),
        Err(Refused::Now(_)) => None,
        Err(Refused::Fault(fault)) => panic!("{fault}"),
    }
}

#[tokio::test]
async fn a_fetched_state_that_matches_or_is_ahead_of_the_log_truncates_no_entries() {
    let (_dir, log) = log(&[0, 1, 1, 2, 2]).await;
    for at in [id(0, 0), id(1, 2), id(2, 4)] {
        assert_eq!(end_after_fitting(&log, at).await, Some(Some(id(2, 4))), "{at}");
    }
    // A state after the end of the log contradicts no entry.
    assert_eq!(end_after_fitting(&log, id(2, 9)).await, Some(Some(id(2, 4))));
    assert_eq!(end_after_fitting(&log, id(5, 5)).await, Some(Some(id(2, 4))));
}

#[tokio::test]
async fn a_repair_truncates_only_the_log_entries_that_conflict_with_the_fetched_state() {
    let cases: [(&[u64], LogId, Option<LogId>); 3] = [
        (&[0, 1, 2, 2, 2], id(3, 3), Some(id(2, 2))),
        (&[0, 1, 1, 2], id(3, 1), Some(id(0, 0))),
        (&[3, 3], id(4, 0), None),
    ];
    for (number, (terms, at, end)) in cases.into_iter().enumerate() {
        let (dir, log) = log(terms).await;
        assert_eq!(end_after_fitting(&log, at).await, Some(end), "case {number}");
        assert!(log.close(Duration::from_secs(10)));
        let log = LogStore::open(&dir.path().join("raft"), 64 << 20).unwrap();
        assert_eq!(log.ends().1, end, "case {number}: the truncation is on the disk");
    }
}

/// The log has an entry of a later term than the fetched state, at or before the state's index. The leader of that term
/// had all committed entries, so the state's last entry cannot have been committed, and the state is refused.
#[tokio::test]
async fn a_state_is_refused_if_the_log_has_a_later_term_at_or_before_its_index() {
    let cases: [(&[u64], LogId); 3] =
        [(&[0, 1, 5, 5], id(4, 9)), (&[0, 1, 5, 5, 6], id(4, 3)), (&[5, 5], id(4, 0))];
    for (number, (terms, at)) in cases.into_iter().enumerate() {
        let (_dir, log) = log(terms).await;
        let before = log.ends();
        assert_eq!(end_after_fitting(&log, at).await, None, "case {number}");
        assert_eq!(log.ends(), before);
    }
}

#[tokio::test]
async fn a_fetched_state_is_refused_if_it_leaves_a_gap_or_conflicts_with_committed_entries() {
    let (_dir, mut log) = log(&[0, 1, 1, 2, 2, 3]).await;
    log.purge(id(2, 3)).await.unwrap();
    log.save_committed(Some(id(2, 4))).await.unwrap();
    assert_eq!(end_after_fitting(&log, id(1, 2)).await, None, "entries would be missing");
    assert_eq!(end_after_fitting(&log, id(1, 3)).await, None, "another entry was purged");
    assert_eq!(end_after_fitting(&log, id(4, 4)).await, None, "another entry was committed");
    assert_eq!(log.ends().1, Some(id(3, 5)), "a refused state truncates nothing");
    assert_eq!(end_after_fitting(&log, id(2, 3)).await, Some(Some(id(3, 5))));
    assert_eq!(
        end_after_fitting(&log, id(4, 5)).await,
        Some(Some(id(2, 4))),
        "the last entry was not committed"
    );
}

/// openraft accepts entries from any leader whose vote is at least this member's vote. After the repair, this member's
/// vote must be high enough to reject leaders whose term is lower than that of the state.
#[tokio::test]
async fn a_repair_raises_the_vote_to_the_term_of_the_fetched_state_and_never_lowers_it() {
    let vote = |term: u64, node: u64, committed| Vote {
        leader_id: *log_id(LogPosition { term, node, index: 0 }).committed_leader_id(),
        committed,
    };
    let raised = [
        // No vote yet.
        (None, vote(5, 5, true)),
        // Votes in an earlier term; in the state's term for a lower, the same and a higher node id; and in later terms.
        (Some(vote(3, 1, true)), vote(5, 5, true)),
        (Some(vote(5, 2, false)), vote(5, 5, true)),
        (Some(vote(5, 5, false)), vote(5, 5, true)),
        (Some(vote(5, 6, false)), vote(5, 6, false)),
        (Some(vote(6, 1, false)), vote(6, 1, false)),
        (Some(vote(7, 1, true)), vote(7, 1, true)),
    ];
    for (own, expected) in raised {
        let (dir, mut log) = log(&[0, 1]).await;
        if let Some(own) = &own {
            log.save_vote(own).await.unwrap();
        }
        raise_vote(&log, id(5, 9)).await.unwrap();
        assert_eq!(log.vote(), Some(expected), "{own:?}");
        assert!(log.close(Duration::from_secs(10)));
        let log = LogStore::open(&dir.path().join("raft"), 64 << 20).unwrap();
        assert_eq!(log.vote(), Some(expected), "{own:?}: the vote is on the disk");
    }
}

#[test]
fn the_marker_of_an_untrusted_state_round_trips_and_if_damaged_is_read_as_diverged() {
    let peer = |id: u64| (id, Peer { address: format!("a:{id}"), incarnation: id });
    let voters = vec![BTreeSet::from([1, 2])];
    let members = Membership::new(voters, BTreeMap::from([1, 2].map(peer))).unwrap();
    let entry = log_id(crate::mvcc::LogPosition { term: 3, node: 2, index: 40 });
    for why in [
        DistrustReason::Differs,
        DistrustReason::IsDamaged,
        DistrustReason::LogDiffers(entry),
        DistrustReason::NotKept(None),
        DistrustReason::NotKept(Some(entry)),
    ] {
        let said = why.encode(Some(&members));
        assert_eq!(DistrustReason::read(said.to_vec()), (why, Some(members.clone())));
        for length in 0..said.len() {
            assert_eq!(
                DistrustReason::read(said[..length].to_vec()),
                (DistrustReason::Differs, None)
            );
        }
        assert_eq!(DistrustReason::read(why.encode(None).to_vec()), (why, None));
    }
    let old = members.to_bytes();
    let old = [&crc32c::crc32c(&old).to_be_bytes()[..], &old].concat();
    assert_eq!(
        DistrustReason::read(old).0,
        DistrustReason::Differs,
        "an old mark contains only members, and means that the state differs"
    );
    let said = DistrustReason::Differs.encode(Some(&members));
    let mut changed = said.to_vec();
    *changed.last_mut().unwrap() ^= 1;
    assert_eq!(DistrustReason::read(changed), (DistrustReason::Differs, None));
}

/// A fake member that announces the log index of its state, and counts the requests for the state's content.
struct Seeder {
    /// The node id of the fake member. It refuses connections that are meant for another id.
    node: u64,
    stands: Mutex<LogId>,
    address: OnceLock<String>,
    begun: AtomicUsize,
    pulled: AtomicUsize,
}

impl Handler for Seeder {
    fn welcome(&self, _: &Preamble) -> Welcome {
        Welcome { status: PreambleStatus::Ok, callee: Endpoint::new(1, self.node) }
    }

    /// Answers with a member list that contains only the fake member.
    fn service(&self, _: u64, _: crate::wire::Shown) -> Service {
        let member = Member {
            id: NodeId::from(self.node),
            address: self.address.get().cloned().unwrap_or_default(),
            is_voter: true,
            is_leader: true,
            behind: Some(0),
            silent_for: None,
        };
        Service::new(tower::service_fn(move |call: Call| {
            assert_eq!(call.request, Request::Members { forwarded: false });
            ready(Ok(Response::Members(vec![member.clone()])))
        }))
    }

    fn hello(&self, _: PeerKind, hello: &Hello) -> PreambleStatus {
        if hello.to == self.node { PreambleStatus::Ok } else { PreambleStatus::WrongTarget }
    }

    fn peer_call(
        &self,
        _: PeerKind,
        _: u64,
        number: u16,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        let asked = if number == method::REPAIR_BEGIN { &self.begun } else { &self.pulled };
        asked.fetch_add(1, Ordering::Relaxed);
        ready(Ok(self.stands.lock().unwrap().to_bytes())).boxed()
    }
}

/// Starts a fake member that announces `stands` as its last applied entry.
async fn seeder(node: u64, stands: LogId) -> (Arc<Seeder>, Server) {
    let (stands, address) = (Mutex::new(stands), OnceLock::new());
    let seeder = Arc::new(Seeder { node, stands, address, begun: 0.into(), pulled: 0.into() });
    let listener = bind("127.0.0.1:0", Security::Loopback).await.unwrap();
    let server = serve(listener, Arc::<Seeder>::clone(&seeder));
    seeder.address.set(server.local_address().to_string()).unwrap();
    (seeder, server)
}

fn requester(seeds: Vec<String>) -> RepairClient {
    RepairClient {
        awaited: Awaited::default(),
        identity: Identity { group: 1, node: 1, incarnation: 1 },
        timing: Timing { heartbeat: Duration::from_millis(20) },
        security: Security::default(),
        seeds,
    }
}

/// In this test the founding members have left the group, the log has no membership entries, and the marker file
/// `UNTRUSTED`, which should name the members, is damaged.
#[tokio::test]
async fn a_repair_finds_the_current_members_if_all_known_members_have_left() {
    let (seeder, _server) = seeder(1030, id(1, 2)).await;
    let address = seeder.address.get().unwrap().clone();
    let founder = Peer { address: address.clone(), incarnation: 2 };
    let nobody = Peer { address: "127.0.0.1:1".into(), incarnation: 2 };
    // Two cases: a current member listens at the address of a founding member, or only at a seed address.
    for (founder, seeds) in [(founder, vec![]), (nobody, vec![address])] {
        let (dir, log) = log(&[0, 1, 1]).await;
        let pulled = seeder.pulled.load(Ordering::Relaxed);
        Generations::open(dir.path()).unwrap().distrust(b"").unwrap();
        let repair = StateRepair::find(dir.path(), 64 << 20).unwrap().unwrap();
        let others = std::iter::once((2, founder));
        let requester = requester(seeds);
        let run = std::pin::pin!(repair.run(&log, &requester, others, Duration::from_secs(60)));
        let is_asked = std::pin::pin!(async {
            while seeder.pulled.load(Ordering::Relaxed) == pulled {
                tokio::task::yield_now().await;
            }
        });
        futures::select_biased! {
            _ = run.fuse() => panic!("the repair ended before it asked for the state"),
            () = is_asked.fuse() => {}
        }
    }
}

/// The repair must refuse an unusable state before the transfer, which can be gigabytes and slows the sender down.
#[tokio::test]
async fn a_repair_does_not_download_a_state_that_ends_before_the_local_log_begins() {
    let (dir, mut log) = log(&[0, 1, 1, 2, 2, 3]).await;
    log.purge(id(2, 3)).await.unwrap();
    let (seeder, server) = seeder(2, id(1, 2)).await;
    let peer = Peer { address: server.local_address().to_string(), incarnation: 2 };
    let requester = requester(Vec::new());
    let run = async || {
        Generations::open(dir.path()).unwrap().distrust(b"").unwrap();
        let repair = StateRepair::find(dir.path(), 64 << 20).unwrap().unwrap();
        let others = std::iter::once((2, peer.clone()));
        repair.run(&log, &requester, others, Duration::ZERO).await.unwrap_err()
    };
    let error = run().await;
    assert!(error.to_string().contains("before the own log begins"), "{error}");
    let count = |asked: &AtomicUsize| asked.load(Ordering::Relaxed);
    assert!(count(&seeder.begun) > 0);
    assert_eq!(count(&seeder.pulled), 0, "entries would be missing");
    // A state that fits is transferred.
    *seeder.stands.lock().unwrap() = id(3, 5);
    run().await;
    assert!(count(&seeder.pulled) > 0);
    assert_eq!(
        log.ends(),
        (Some(id(2, 3)), Some(id(3, 5))),
        "no entry is truncated for a state that cannot be verified"
    );
}

/// A member marks its state as untrusted with a file that holds the reason. A state marked as damaged may be used again
/// if it passes a new check, but a state that differs from the group's may never be. So `IsDamaged` must not overwrite
/// `Differs`. The test also checks that a failed member can still write the mark.
#[tokio::test]
async fn marking_a_state_as_damaged_does_not_overwrite_its_mark_as_diverged() {
    let [differs, damaged] =
        [DistrustReason::Differs, DistrustReason::IsDamaged].map(|why| (why, why.encode(None)));
    for (first, second, stays) in [
        (&differs, &damaged, &differs),
        (&damaged, &differs, &differs),
        (&damaged, &damaged, &damaged),
    ] {
        let (dir, state) = empty_state();
        state.distrust(first.1.clone(), first.0 == DistrustReason::Differs).await.unwrap();
        state.fail(Fault::from_reason(Reason::StateDiffers { index: 4, own: 1, others: 2 }));
        state.distrust(second.1.clone(), second.0 == DistrustReason::Differs).await.unwrap();
        let mark = Generations::untrusted(dir.path()).unwrap();
        assert_eq!(mark.as_deref(), Some(&stays.1[..]), "{:?}, then {:?}", first.0, second.0);
        assert!(state.close(Duration::from_secs(10)));
    }
}
