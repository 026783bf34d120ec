//! Tests of snapshots over connections that break, and of timeouts.

use super::*;
use crate::api::Call;
use crate::lmdb;
use crate::mvcc::{self, EntryBody};
use crate::raft::group_level::LevelOption;
use crate::raft::state::State;
use crate::raft::state::state_machine::meta;
use crate::raft::state::tests::{damage, empty_state, entry_with, op_entry};
use crate::types::Op;
use crate::wire::{
    Handler, Preamble, PreambleStatus, Security, Server, Service, Welcome, bind, serve,
};
use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use openraft::storage::Snapshot;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

const LONG: Duration = Duration::from_secs(60);
const BEATS: Duration = Duration::from_millis(20);

/// The behaviour of the fake receiver for one message: a normal answer, or a simulated failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Answers,
    /// The connection breaks before the message is handled.
    BreaksBefore,
    /// The connection breaks after the message is handled, so the answer is lost.
    BreaksAfter,
    /// The receiver is restarted, and forgets the transfer.
    Forgets,
}

/// A fake member that collects the bytes of a snapshot, without validating them.
#[derive(Default)]
struct Receiver {
    transfer: Option<u64>,
    bytes: Vec<u8>,
    begun: usize,
    chunks: usize,
    resumed: usize,
    /// Whether to report the snapshot as damaged.
    is_damaged: bool,
    /// The delay of each answer.
    takes: Duration,
    /// What the receiver does with the nth chunk message, counted from 1. The default is `Answers`.
    then: BTreeMap<usize, Then>,
}

impl Receiver {
    fn note_message(&mut self, number: u16, body: &Bytes) -> (Then, Result<Bytes, Error>) {
        let refused = |what: &str| Err(Reason::Malformed { what: what.to_owned() }.into());
        match number {
            method::SNAPSHOT_BEGIN => {
                self.begun += 1;
                self.transfer = Some(u64::from_bytes(body.slice(..8)).unwrap());
                self.bytes.clear();
                (Then::Answers, Ok(Bytes::new()))
            }
            method::SNAPSHOT_CHUNK => {
                self.chunks += 1;
                let then = self.then.get(&self.chunks).copied().unwrap_or(Then::Answers);
                if then == Then::BreaksBefore {
                    return (then, Ok(Bytes::new()));
                }
                let (offset, chunk) = body.split_at(8);
                if offset != self.bytes.len().to_be_bytes() {
                    return (then, refused("a chunk is missing"));
                }
                self.bytes.extend_from_slice(chunk);
                if then == Then::Forgets {
                    self.transfer = None;
                }
                (then, Ok(Bytes::new()))
            }
            method::SNAPSHOT_RESUME => {
                self.resumed += 1;
                let is_known = self.transfer == Some(u64::from_bytes(body.clone()).unwrap());
                let received = is_known.then_some(self.bytes.len() as u64);
                (Then::Answers, Ok(received.to_bytes()))
            }
            method::SNAPSHOT_END if self.is_damaged => {
                (Then::Answers, refused(&format!("{DAMAGED}so")))
            }
            method::SNAPSHOT_END => (Then::Answers, Ok(body.clone())),
            _ => (Then::Answers, refused("method")),
        }
    }
}

struct Peer(Arc<Mutex<Receiver>>, Arc<Notify>);

impl Handler for Peer {
    fn welcome(&self, _: &Preamble) -> Welcome {
        Welcome { status: PreambleStatus::Ok, callee: Endpoint::new(1, 2) }
    }

    fn service(&self, _: u64, _: crate::wire::Shown) -> Service {
        Service::new(tower::service_fn(|_: Call| pending()))
    }

    fn hello(&self, _: PeerKind, _: &Hello) -> PreambleStatus {
        PreambleStatus::Ok
    }

    fn peer_call(
        &self,
        _: PeerKind,
        _: u64,
        number: u16,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Error>> {
        let mut receiver = self.0.lock().unwrap();
        let ((then, answer), takes) = (receiver.note_message(number, &body), receiver.takes);
        drop(receiver);
        if then == Then::Answers {
            return async move {
                tokio::time::sleep(takes).await;
                answer
            }
            .boxed();
        }
        self.1.notify_one();
        pending().boxed()
    }
}

/// A receiver, and a connection to it through a proxy. The proxy breaks the connection at the chunks listed in the
/// receiver's `then`.
struct Kit {
    receiver: Arc<Mutex<Receiver>>,
    connection: PeerConnection,
    _dir: TempDir,
    _server: Server,
    _wire: tokio::task::JoinSet<()>,
}

async fn kit(then: &[(usize, Then)], bytes_per_second: u64) -> Kit {
    let receiver = Receiver { then: then.iter().copied().collect(), ..Receiver::default() };
    let (receiver, breaks) = (Arc::new(Mutex::new(receiver)), Arc::new(Notify::new()));
    let peer = Peer(Arc::clone(&receiver), Arc::clone(&breaks));
    let server = serve(bind("127.0.0.1:0", Security::Loopback).await.unwrap(), Arc::new(peer));
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, behind) = (port.local_addr().unwrap().to_string(), server.local_address());
    let mut wire = tokio::task::JoinSet::new();
    wire.spawn(async move {
        loop {
            let (mut near, _) = port.accept().await.unwrap();
            let mut far = TcpStream::connect(behind).await.unwrap();
            let both = tokio::io::copy_bidirectional(&mut near, &mut far);
            let _ = select(pin!(both), pin!(breaks.notified())).await;
        }
    });
    let identity = Identity { group: 1, node: 1, incarnation: 1 };
    let rate_limiter = RateLimiter::new(NonZeroU64::new(bytes_per_second).unwrap());
    let (dir, state) = empty_state();
    let level = GroupLevel::new(Arc::clone(&state), LevelOption::default());
    let source = SnapshotSource { rate_limiter, is_rate_fixed: true, state };
    let timing = Timing { heartbeat: BEATS };
    let log = ConnectionLog::new(identity.node, timing, Default::default());
    let said = (Refusals::default(), log, level);
    let network =
        Network::new(identity, timing, (Security::Plaintext, Default::default()), said, source);
    let peer = super::Peer { address, ..super::Peer::default() };
    let connection = network.connection(PeerKind::Snapshot, 2, &peer);
    Kit { receiver, connection, _dir: dir, _server: server, _wire: wire }
}

/// A state of about three megabytes.
fn filled() -> (TempDir, Arc<State>) {
    let (dir, state) = empty_state();
    let put = |index| op_entry(index, Op::put(format!("k{index}"), vec![index as u8; 500_000]));
    state.apply_for_test(&(0..6).map(put).collect::<Vec<_>>());
    (dir, state)
}

/// The directory of a state from `filled`, a snapshot of that state, and the bytes that its transfer sends.
fn snapshot() -> (TempDir, SnapshotOf, Vec<u8>) {
    let (dir, state) = filled();
    let view = || futures::executor::block_on(state.durable_view()).unwrap();
    let mut reader = SnapshotReader::new(view());
    let bytes = std::iter::from_fn(|| reader.next_chunk(1 << 20).unwrap()).flatten().collect();
    (dir, of(view()), bytes)
}

fn of(view: mvcc::View) -> SnapshotOf {
    Snapshot { meta: meta(&view).unwrap(), snapshot: SnapshotData::View(Box::new(view)) }
}

async fn send(kit: &mut Kit, snapshot: SnapshotOf) -> Result<Vote, Error> {
    let vote = Vote::new_committed(1, 1);
    tokio::time::timeout(LONG, kit.connection.send(vote, snapshot)).await.expect("it ends in time")
}

/// The receiver answers slowly. The timeout of a large message must grow, or the message would time out and be sent
/// again for ever. The timeout of a small message, such as a heartbeat, stays short.
#[tokio::test]
async fn the_timeout_of_large_messages_grows_after_a_timeout() {
    let mut kit = kit(&[], 1 << 40).await;
    let late = 3 * kit.connection.network.timing.election_max();
    let mut ask = async |bytes: usize| {
        let (body, option) = (Bytes::from(vec![7; bytes]), RPCOption::new(BEATS));
        kit.connection.call::<Bytes, Bytes>(method::SNAPSHOT_END, &body, &option).await
    };
    ask(0).await.unwrap();
    kit.receiver.lock().unwrap().takes = late;
    let large = 1 << 20;
    ask(large).await.unwrap_err();
    let mut tries = 0;
    while ask(large).await.is_err() {
        tries += 1;
        assert!(tries < 10);
    }
    ask(0).await.unwrap_err();
}

#[tokio::test]
async fn a_snapshot_resumes_after_its_connection_broke() {
    let (_dir, snapshot, expected) = snapshot();
    let then = [(2, Then::BreaksBefore), (3, Then::BreaksBefore), (5, Then::BreaksAfter)];
    let mut kit = kit(&then, 1 << 40).await;
    send(&mut kit, snapshot).await.unwrap();
    let receiver = kit.receiver.lock().unwrap();
    assert!(receiver.bytes == expected);
    assert_eq!((receiver.begun, receiver.resumed), (1, 3), "the transfer did not begin again");
    let chunks = expected.len().div_ceil(tuning().snapshot_chunk_bytes);
    assert_eq!(receiver.chunks, chunks + 2, "only chunks that had not arrived were sent again");
    assert!(!kit.connection.state().sending.is_any());
}

#[tokio::test]
async fn a_cancelled_transfer_is_continued_only_for_the_same_snapshot() {
    for (has_changed, transfers) in [(false, 1), (true, 2)] {
        let ((_dir, state), mut kit) = (filled(), kit(&[], 8 << 20).await);
        let (vote, first) = (Vote::new_committed(1, 1), of(state.durable_view().await.unwrap()));
        let mut cancelled = kit.connection.send_or_continue(vote, first).boxed();
        while kit.receiver.lock().unwrap().chunks == 0 {
            assert!(futures::poll!(&mut cancelled).is_pending());
            sleep(Duration::from_millis(1)).await;
        }
        drop(cancelled);
        if has_changed {
            state.apply_for_test(&[op_entry(6, Op::put("later", "v"))]);
        }
        let second = of(state.durable_view().await.unwrap());
        assert_eq!(kit.connection.send_or_continue(vote, second).await.unwrap(), vote);
        assert_eq!(kit.receiver.lock().unwrap().begun, transfers);
        assert!(!kit.connection.state().sending.is_any());
    }
}

#[tokio::test]
async fn a_snapshot_transfer_fails_instead_of_resuming_if_the_receiver_restarted() {
    let (_dir, snapshot, _) = snapshot();
    let mut kit = kit(&[(2, Then::Forgets)], 1 << 40).await;
    let error = send(&mut kit, snapshot).await.unwrap_err();
    assert!(is_lost(&error), "openraft tries again: {error:?}");
    assert_eq!(kit.receiver.lock().unwrap().resumed, 1);
    assert!(!kit.connection.state().sending.is_any());
}

#[tokio::test]
async fn a_transfer_fails_if_the_receiver_reports_an_unexpected_offset_at_resume() {
    let (_dir, snapshot, _) = snapshot();
    // Break the connection at the second chunk, and add a byte to the data that the receiver holds. When the sender
    // tries to resume, the receiver reports an offset at which no chunk begins.
    let mut kit = kit(&[(1, Then::BreaksAfter), (2, Then::BreaksBefore)], 1 << 40).await;
    let peer = Arc::clone(&kit.receiver);
    let sending = send(&mut kit, snapshot);
    let meddling = async {
        while peer.lock().unwrap().chunks < 2 {
            tokio::task::yield_now().await;
        }
        peer.lock().unwrap().bytes.push(0);
    };
    let (sent, ()) = futures::future::join(sending, meddling).await;
    sent.unwrap_err();
    assert_eq!(peer.lock().unwrap().chunks, 2);
}

/// While sending, the sender verifies only the checksum of each row, which cannot reveal a missing row. So if the
/// receiver reports damage, the sender must scan its own tables for missing rows.
#[tokio::test]
async fn a_sender_checks_all_its_rows_if_its_snapshot_is_refused_as_damaged() {
    let wants_scan =
        |kit: &Kit| kit.connection.state().scan_requested.notified().now_or_never().is_some();
    let (_dir, snapshot, _) = snapshot();
    let mut kit = kit(&[], 1 << 40).await;
    kit.receiver.lock().unwrap().is_damaged = true;
    kit.connection.refused(Reason::Malformed { what: "snapshot: so".to_owned() }.into());
    assert!(!wants_scan(&kit));
    let refused = send(&mut kit, snapshot).await.unwrap_err();
    assert!(matches!(refused.reason(), Reason::Malformed { .. }), "{refused:?}");
    assert!(wants_scan(&kit));
}

/// At two megabytes per second, three megabytes take a second and a half.
#[tokio::test]
async fn a_snapshot_is_sent_at_the_configured_rate() {
    let (_dir, snapshot, expected) = snapshot();
    const RATE: u64 = 2_000_000;
    let mut kit = kit(&[], RATE).await;
    let begun = Instant::now();
    // Use a new rate limiter. The old one would credit its idle time to the transfer, which could then end early.
    kit.connection.network.source.rate_limiter = RateLimiter::new(NonZeroU64::new(RATE).unwrap());
    let sending = kit.connection.state().sending.clone();
    assert!(!sending.is_any());
    let mut sent = pin!(send(&mut kit, snapshot).fuse());
    select_biased! {
        _ = sent => panic!("the transfer cannot be complete already"),
        () = tokio::task::yield_now().fuse() => assert!(sending.is_any()),
    }
    sent.await.unwrap();
    assert!(!sending.is_any());
    let least = Duration::from_secs_f64(expected.len() as f64 / RATE as f64);
    assert!(begun.elapsed() >= least, "{:?} for {} bytes", begun.elapsed(), expected.len());
}

/// The sender's database cannot reuse pages during a transfer, so its file grows. Without the abort, a receiver that
/// takes ten seconds for each chunk would keep the file growing for days.
#[tokio::test]
async fn a_snapshot_that_is_too_slow_is_aborted() {
    let (_dir, snapshot, _) = snapshot();
    let mut kit = kit(&[], 1 << 40).await;
    // Enforce the minimum rate from the start. The configured rate is so high that any real transfer is too slow.
    let source = &mut kit.connection.network.source;
    source.rate_limiter = source.rate_limiter.clone().impatient();
    let error = send(&mut kit, snapshot).await.unwrap_err();
    let Reason::TransferTooSlow { bytes, .. } = *error.reason() else { panic!("{error:?}") };
    assert_eq!(
        kit.receiver.lock().unwrap().bytes.len() as u64,
        bytes,
        "nothing was sent after that"
    );
    assert!(!kit.connection.state().sending.is_any(), "the view is closed");
    kit.connection.state().check().expect("the sender has not failed");
}

/// The sender's database cannot reuse pages during a transfer, so without the abort the writes of a busy group would
/// fill the leader's disk. During the next attempt, writes can reuse the pages that the aborted attempt has released.
#[tokio::test]
async fn a_snapshot_is_aborted_if_the_file_grows_too_much_and_a_later_one_succeeds() {
    let (_dir, state) = filled();
    let mut kit = kit(&[], 1 << 40).await;
    let disk = lmdb::DiskSpace { all: 1 << 30, left: 6 << 20 };
    *kit.connection.state().pretended.lock().unwrap() = Some(disk);
    let mut given_up = 0;
    loop {
        let view = state.durable_view().await.unwrap();
        let (receiver, begun) = (Arc::clone(&kit.receiver), Instant::now());
        let before = receiver.lock().unwrap().chunks;
        let writing = async {
            while receiver.lock().unwrap().chunks == before {
                tokio::task::yield_now().await;
            }
            state.rewrite_for_test(300);
        };
        let (sent, ()) = futures::future::join(send(&mut kit, of(view)), writing).await;
        let Err(error) = sent else { break };
        assert!(matches!(error.reason(), Reason::TransferTooSlow { .. }), "{error:?}");
        assert!(
            begun.elapsed() >= tuning().snapshot_retry_pause,
            "openraft begins the next one at once"
        );
        assert!(!kit.connection.state().sending.is_any());
        given_up += 1;
    }
    assert!((1..10).contains(&given_up), "{given_up}");
}

/// If the sender sent damaged rows, the receiver would refuse the snapshot, and the sender would repeat it for ever.
#[tokio::test]
async fn damaged_rows_abort_a_snapshot_and_stop_the_sender_if_a_majority_remains() {
    for (voters, is_spare) in [(3, true), (1, false)] {
        let (dir, snapshot, _) = snapshot();
        let peer =
            |id: u64| (id, crate::raft::Peer { address: format!("a:{id}"), incarnation: id });
        // Add one learner to the voters. It must not count towards the majority.
        let nodes = (1..=voters + 1).map(peer).collect::<BTreeMap<_, _>>();
        let members = crate::raft::Membership::new(vec![(1..=voters).collect()], nodes).unwrap();
        damage(dir.path(), &[3; 1000]);
        let mut kit = kit(&[], 1 << 40).await;
        // A sender with damaged rows stops only if the other voters are a majority without it. It must decide this from
        // its current membership, so apply a membership entry that the snapshot does not contain.
        let body = EntryBody::Membership(members.to_bytes());
        kit.connection.state().apply_for_test(&[entry_with(9, body)]);
        let error = send(&mut kit, snapshot).await.unwrap_err();
        assert!(matches!(error.reason(), Reason::Corrupt { .. }), "{error:?}");
        let fault = kit.connection.state().check().err();
        let expected = is_spare.then(|| error.reason().clone());
        assert_eq!(fault.map(|it| it.reason().clone()), expected, "{voters} voters");
    }
}
