//! Connections from callers of another group or version, with a wrong identity, or with random bytes.
//!
//! A group of three is written to during these tests. It must keep its leader and term, and no write may fail.

use super::{Kept, Solo};
use crate::kit::group::Nodes;
use crate::kit::load::Load;
use crate::kit::raw::{
    HELLO, Hello, INCARNATION_REFUSED, NO_COMMON_VERSION, OK, Preamble, PreambleReply, RAFT,
    REQUEST, RESPONSE, RPC, RawConnection, SNAPSHOT, TIMING_DIFFERS, TOO_MANY_CONNECTIONS,
    WRONG_GROUP, WRONG_TARGET, frame,
};
use crate::kit::{CALM, HEARTBEAT, PATIENCE};
use futures::future::join_all;
use quorate::NodeId;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const HEARTBEAT_MS: u64 = CALM.as_millis() as u64;
/// A node id that is not a member of these groups.
const UNKNOWN_NODE: u64 = 99;
const OTHER_GROUP: u128 = 0xbad;

/// The methods of calls between members.
const APPEND: u16 = 1;
const VOTE: u16 = 2;
const PRE_VOTE: u16 = 3;
const TRANSFER: u16 = 4;
const SNAPSHOT_BEGIN: u16 = 5;
/// The body of `SNAPSHOT_BEGIN`.
const TRANSFER_AND_SIZE: [u8; 16] = [0; 16];
const SNAPSHOT_CHUNK: u16 = 6;
const SNAPSHOT_END: u16 = 7;

/// A group of three with constant writes. The connections of the tests must not disturb it.
struct LoadedGroup {
    trio: Nodes,
    load: Load,
    leader_and_term: (NodeId, u64),
    kept: Kept,
}

impl LoadedGroup {
    async fn start() -> Self {
        let trio = Nodes::calm().await;
        let kept = Kept::write(&trio.client(0), "k").await;
        let load = Load::start((0..3).map(|member| trio.client(member)));
        load.wait_for_writes(10).await;
        let leader_and_term = trio.leader_and_term().await;
        Self { trio, load, leader_and_term, kept }
    }

    fn address(&self, member: usize) -> &str {
        &self.trio.addresses[member]
    }

    fn group(&self) -> u128 {
        self.trio.group()
    }

    /// The index of the leader.
    fn leader(&self) -> usize {
        usize::try_from(self.leader_and_term.0.get() - 1).unwrap()
    }

    /// Checks that writes succeed, with the same leader in the same term.
    async fn check_leadership(&self) {
        self.load.wait_for_writes(10).await;
        assert_eq!(
            self.trio.leader_and_term().await,
            self.leader_and_term,
            "the group has a new leader or term"
        );
    }

    async fn end(self) {
        self.check_leadership().await;
        for member in 0..3 {
            self.kept.is_there(&self.trio.client(member)).await;
        }
        self.load.end(&self.trio.client(0)).await;
        self.trio.shutdown().await;
    }
}

/// A caller with another group id is refused on every kind of connection. Members must state their group id; clients
/// may leave it out.
#[tokio::test]
async fn a_peer_of_another_group_is_refused() {
    let group = LoadedGroup::start().await;
    for member in 0..3 {
        let callee =
            PreambleReply { status: WRONG_GROUP, group: group.group(), node: member as u64 + 1 };
        for kind in [RPC, RAFT, SNAPSHOT] {
            let preamble = Preamble::new(kind, OTHER_GROUP, 2);
            let (mut connection, answer) =
                RawConnection::open(group.address(member), preamble).await;
            assert_eq!(answer, callee, "the reply identifies the member");
            assert_eq!(connection.read_until_closed().await, 0);
        }
        for kind in [RAFT, SNAPSHOT] {
            let preamble = Preamble::new(kind, 0, 2);
            let (mut connection, answer) =
                RawConnection::open(group.address(member), preamble).await;
            assert_eq!(answer, callee, "a member must state its group id");
            assert_eq!(connection.read_until_closed().await, 0);
        }
    }
    group.end().await;
}

#[tokio::test]
async fn a_peer_of_another_protocol_version_is_refused() {
    let group = LoadedGroup::start().await;
    for kind in [RPC, RAFT, SNAPSHOT] {
        for versions in [(8, 9), (0, 0), (u16::MAX, u16::MAX), (9, 2)] {
            let preamble = Preamble { versions, ..Preamble::new(kind, group.group(), 2) };
            let (mut connection, answer) = RawConnection::open(group.address(0), preamble).await;
            assert_eq!(answer.status, NO_COMMON_VERSION);
            assert_eq!(connection.read_until_closed().await, 0);
        }
        // A caller with a newer version is accepted if it also speaks ours.
        let preamble = Preamble { versions: (1, 9), ..Preamble::new(kind, group.group(), 2) };
        let (_, answer) = RawConnection::open(group.address(0), preamble).await;
        assert_eq!(answer.status, OK);
    }
    group.end().await;
}

/// Refused are hellos that name another target, that have another incarnation or heartbeat than the member with this
/// id, that contradict the preamble, or that come from an unknown node.
#[tokio::test]
async fn a_peer_with_a_wrong_node_id_is_refused() {
    let group = LoadedGroup::start().await;
    let address = group.address(0);
    let hello = Hello { from: 2, to: 1, incarnations: (7, 0), heartbeat_ms: HEARTBEAT_MS };
    for kind in [RAFT, SNAPSHOT] {
        let preamble = Preamble::new(kind, group.group(), 2);
        let unknown = Preamble::new(kind, group.group(), UNKNOWN_NODE);
        let wrong = [
            (preamble, Hello { to: 3, ..hello }, WRONG_TARGET),
            (preamble, Hello { to: 0, ..hello }, WRONG_TARGET),
            (preamble, hello, INCARNATION_REFUSED),
            (preamble, Hello { incarnations: (0, 0), ..hello }, INCARNATION_REFUSED),
            (
                unknown,
                Hello { from: UNKNOWN_NODE, incarnations: (7, 7), ..hello },
                INCARNATION_REFUSED,
            ),
            (unknown, Hello { from: UNKNOWN_NODE, heartbeat_ms: 51, ..hello }, TIMING_DIFFERS),
        ];
        for (preamble, hello, status) in wrong {
            let (mut connection, answer) =
                RawConnection::open_as_member(address, preamble, hello).await;
            assert_eq!(answer, status);
            assert_eq!(connection.read_until_closed().await, 0);
        }
        // If the hello names another node than the preamble, or another frame comes first, the connection is closed
        // without a reply.
        for said in [hello.frame(), frame(REQUEST, VOTE, 1, b""), frame(HELLO, 0, 0, b"")] {
            let (mut connection, answer) = RawConnection::open(address, unknown).await;
            assert_eq!(answer.status, OK);
            connection.send(&said).await;
            assert_eq!(connection.read_until_closed().await, 0);
        }
    }
    group.end().await;
}

/// Encodes a vote: version, term, node, committed.
fn vote(term: u64, node: u64, committed: bool) -> Vec<u8> {
    let mut bytes = vec![1];
    bytes.extend_from_slice(&term.to_be_bytes());
    bytes.extend_from_slice(&node.to_be_bytes());
    bytes.push(u8::from(committed));
    bytes
}

/// Encodes a vote request whose log is longer than that of any member.
fn vote_request(term: u64, node: u64) -> Vec<u8> {
    let mut bytes = vote(term, node, false);
    bytes.push(1);
    // The last log id: term, node, and an index beyond any log.
    [term, node, 1 << 61].iter().for_each(|it| bytes.extend_from_slice(&it.to_be_bytes()));
    // Not a leadership transfer: the leader has not asked for this election.
    bytes.push(0);
    bytes
}

/// A member accepts a vote or an append only for the node that the connection belongs to.
#[tokio::test]
async fn raft_messages_that_claim_the_id_of_another_node_are_refused() {
    let group = LoadedGroup::start().await;
    for member in 0..3 {
        let to = member as u64 + 1;
        let preamble = Preamble::new(RAFT, group.group(), UNKNOWN_NODE);
        let (incarnations, heartbeat_ms) = ((7, 0), HEARTBEAT_MS);
        let hello = Hello { from: UNKNOWN_NODE, to, incarnations, heartbeat_ms };
        let (mut connection, status) =
            RawConnection::open_as_member(group.address(member), preamble, hello).await;
        assert_eq!(
            status, OK,
            "a member accepts unknown nodes, because they may have joined already"
        );
        for (id, other) in (1..).zip([1, 2, 3, 0, u64::MAX]) {
            let term = 1 << 40;
            let append = [vote(term, other, true), vec![0, 0, 0, 0, 0, 0]].concat();
            let transfer = [vote(term, other, true), to.to_be_bytes().to_vec(), vec![0]].concat();
            for (method, body) in [
                (VOTE, vote_request(term, other)),
                (PRE_VOTE, vote_request(term, other)),
                (APPEND, append),
                (TRANSFER, transfer),
            ] {
                connection.send(&frame(REQUEST, method, id, &body)).await;
                let (frame_type, payload) = connection.receive().await.unwrap();
                assert_eq!((frame_type, payload[0]), (RESPONSE, 0), "method {method} is refused");
            }
        }
        // A vote request with the caller's own id is answered, and denied because there is a leader.
        connection.send(&frame(REQUEST, VOTE, 100, &vote_request(1 << 40, UNKNOWN_NODE))).await;
        let (_, payload) = connection.receive().await.unwrap();
        assert_eq!((payload[0], payload.last()), (1, Some(&0)), "no vote is given");
        for body in [&b""[..], b"\xff", &[0xff; 1000]] {
            for method in [APPEND, VOTE, PRE_VOTE, TRANSFER, SNAPSHOT_BEGIN, 0, u16::MAX] {
                connection.send(&frame(REQUEST, method, 101, body)).await;
                let (frame_type, payload) = connection.receive().await.unwrap();
                assert_eq!((frame_type, payload[0]), (RESPONSE, 0), "method {method} is refused");
            }
        }
        group.check_leadership().await;
    }
    group.end().await;
}

/// An invalid snapshot is not installed: with chunks missing, out of order or without sense, and without any chunk.
#[tokio::test]
async fn an_invalid_snapshot_is_refused() {
    let group = LoadedGroup::start().await;
    let member = (group.leader() + 1) % 3;
    let to = member as u64 + 1;
    let preamble = Preamble::new(SNAPSHOT, group.group(), UNKNOWN_NODE);
    let hello = Hello { from: UNKNOWN_NODE, to, incarnations: (7, 0), heartbeat_ms: HEARTBEAT_MS };
    let (mut connection, status) =
        RawConnection::open_as_member(group.address(member), preamble, hello).await;
    assert_eq!(status, OK);
    let chunk = |offset: u64, bytes: &[u8]| [&offset.to_be_bytes()[..], bytes].concat();
    let (refused, done) = (0, 1);
    for (method, body, expected) in [
        (SNAPSHOT_CHUNK, chunk(0, b"before it has begun"), refused),
        (SNAPSHOT_END, vote(1 << 40, UNKNOWN_NODE, true), refused),
        (SNAPSHOT_BEGIN, TRANSFER_AND_SIZE.to_vec(), done),
        (SNAPSHOT_CHUNK, chunk(1, b"not the first"), refused),
        (SNAPSHOT_BEGIN, TRANSFER_AND_SIZE.to_vec(), done),
        (SNAPSHOT_CHUNK, chunk(0, &[0xff; 100_000]), done),
        (SNAPSHOT_END, vote(1 << 40, UNKNOWN_NODE, true), refused),
        (SNAPSHOT_BEGIN, TRANSFER_AND_SIZE.to_vec(), done),
        (SNAPSHOT_CHUNK, vec![1, 2, 3], refused),
        (SNAPSHOT_BEGIN, TRANSFER_AND_SIZE.to_vec(), done),
        (SNAPSHOT_BEGIN, TRANSFER_AND_SIZE.to_vec(), done),
        // An empty snapshot, with the vote of the caller and with that of the leader.
        (SNAPSHOT_END, vote(1 << 40, UNKNOWN_NODE, true), refused),
        (SNAPSHOT_BEGIN, TRANSFER_AND_SIZE.to_vec(), done),
        (SNAPSHOT_END, vote(group.leader_and_term.1, group.leader_and_term.0.get(), true), refused),
        (VOTE, vote_request(1 << 40, UNKNOWN_NODE), refused),
        (SNAPSHOT_BEGIN, TRANSFER_AND_SIZE.to_vec(), done),
    ] {
        assert_eq!(request(&mut connection, method, &body).await, expected, "method {method}");
    }
    // Invalid chunks are buffered up to a limit before they are verified.
    let mut sent = 0;
    while request(&mut connection, SNAPSHOT_CHUNK, &chunk(sent, &[0xff; 3 << 20])).await == done {
        sent += 3 << 20;
        assert!(sent < 64 << 20, "invalid chunks are accepted without a limit");
    }
    group.end().await;
}

/// Sends a request. Returns 1 if it succeeded and 0 if it was refused.
async fn request(connection: &mut RawConnection, method: u16, body: &[u8]) -> u8 {
    connection.send(&frame(REQUEST, method, 1, body)).await;
    let (frame_type, payload) = timeout(PATIENCE, connection.receive()).await.unwrap().unwrap();
    assert_eq!(frame_type, RESPONSE);
    payload[0]
}

/// Any caller can begin a snapshot under any node id, so the disk space for unfinished ones is limited.
#[tokio::test]
async fn unfinished_snapshots_of_many_senders_use_limited_disk_space() {
    let group = LoadedGroup::start().await;
    for from in UNKNOWN_NODE..UNKNOWN_NODE + 40 {
        let preamble = Preamble::new(SNAPSHOT, group.group(), from);
        let hello = Hello { from, to: 1, incarnations: (7, 0), heartbeat_ms: HEARTBEAT_MS };
        let (mut connection, status) =
            RawConnection::open_as_member(group.address(0), preamble, hello).await;
        assert_eq!(status, OK);
        assert_eq!(request(&mut connection, SNAPSHOT_BEGIN, &TRANSFER_AND_SIZE).await, 1);
    }
    let states = std::fs::read_dir(group.trio.data(0)).unwrap();
    let states = states.filter(|it| it.as_ref().unwrap().path().is_dir()).count();
    assert!(
        states <= 6,
        "{states} directories: expected the log, the state and a few unfinished snapshots"
    );
    group.end().await;
}

/// Sends bytes that are not a preamble, an incomplete preamble, and random frames after a valid preamble.
#[tokio::test]
async fn random_bytes_close_the_connection_without_a_reply() {
    let group = LoadedGroup::start().await;
    let mut dice = crate::kit::Dice::new("random_bytes_close_the_connection_without_a_reply");
    let mut noise = |length: usize| (0..length).map(|_| dice.roll(256) as u8).collect::<Vec<u8>>();
    let good = Preamble::new(RPC, 0, 0).bytes();
    let mut wrong = vec![
        noise(41),
        noise(100_000),
        b"GET / HTTP/1.1\r\nHost: quorate\r\nAccept: */*\r\n\r\n".to_vec(),
        vec![0; 41],
        [&b"QRT\x01"[..], &good[4..]].concat(),
    ];
    for kind in [0, 4, 255] {
        wrong.push([&good[..4], &[kind], &good[5..]].concat());
    }
    for bytes in wrong {
        for member in 0..3 {
            let mut connection = RawConnection::connect(group.address(member)).await;
            connection.send(&bytes).await;
            assert_eq!(connection.read_until_closed().await, 0);
        }
    }
    // Random bytes after a valid preamble, where frames are expected.
    for kind in [RPC, RAFT, SNAPSHOT] {
        for _ in 0..5 {
            let preamble = Preamble::new(kind, group.group(), UNKNOWN_NODE);
            let (mut connection, answer) = RawConnection::open(group.address(0), preamble).await;
            assert_eq!(answer.status, OK);
            // A valid frame length, so that the member parses the rest.
            connection.send(&[&[0, 0, 0, 60][..], &noise(1000)].concat()).await;
            connection.read_until_closed().await;
        }
    }
    group.end().await;
}

/// The length of a frame is checked before memory is allocated for it.
#[tokio::test]
async fn an_invalid_frame_length_closes_the_connection_at_once() {
    let group = LoadedGroup::start().await;
    let before = resident_bytes();
    let hello =
        Hello { from: UNKNOWN_NODE, to: 1, incarnations: (7, 0), heartbeat_ms: HEARTBEAT_MS };
    for length in [u32::MAX, u32::MAX - 4, 1 << 31, 17 << 20, 0, 1] {
        for kind in [RPC, RAFT, SNAPSHOT] {
            let preamble = Preamble::new(kind, group.group(), UNKNOWN_NODE);
            // The wrong length comes instead of the hello, or after it.
            for greets in [false, kind != RPC] {
                let mut connection = if greets {
                    RawConnection::open_as_member(group.address(0), preamble, hello).await.0
                } else {
                    RawConnection::open(group.address(0), preamble).await.0
                };
                connection.send(&length.to_be_bytes()).await;
                // The connection is closed at once, not by a timeout.
                let cut = timeout(Duration::from_secs(4), connection.read_until_closed()).await;
                cut.unwrap_or_else(|_| panic!("the member waits for a frame of {length} bytes"));
            }
        }
    }
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < 256 << 20, "{grown} bytes were allocated for frames that never came");
    group.end().await;
}

/// The resident memory of this process in bytes.
fn resident_bytes() -> usize {
    let Ok(text) = std::fs::read_to_string("/proc/self/statm") else { return 0 };
    text.split(' ').nth(1).map_or(0, |pages| pages.parse::<usize>().unwrap() * 4096)
}

/// Silent connections only occupy the slots for handshakes, and only for a short time. Members that are connected are
/// not affected; a new connection waits at most that long.
#[tokio::test]
async fn connections_without_a_handshake_are_closed_and_do_not_disturb_the_group() {
    let group = LoadedGroup::start().await;
    let started = Instant::now();
    let leader = group.address(group.leader());
    let mut flood = join_all((0..300).map(|_| RawConnection::connect(leader))).await;
    group.check_leadership().await;
    // Some send half a preamble and stop.
    for connection in flood.iter_mut().take(20) {
        connection.send(&Preamble::new(RPC, 0, 0).bytes()[..20]).await;
    }
    let preamble = Preamble::new(RPC, group.group(), 0);
    let greeted = timeout(PATIENCE, RawConnection::open(leader, preamble)).await;
    assert_eq!(greeted.expect("no handshake slot becomes free").1.status, OK);
    let waited = started.elapsed();
    assert!(waited < Duration::from_secs(15), "a new connection waited {waited:?}");
    for said in join_all(flood.iter_mut().map(RawConnection::read_until_closed)).await {
        assert_eq!(said, 0);
    }
    group.end().await;
}

/// The number of connections is limited for each kind, so that clients cannot use up those of members. A connection
/// above the limit is refused with a reason.
#[tokio::test]
async fn excess_snapshot_connections_are_refused_while_other_connections_are_accepted() {
    let solo = Solo::shared().await;
    let kept = Kept::write(&solo.client(), "places").await;
    let group = solo.node.status().group;
    let heartbeat_ms = HEARTBEAT.as_millis() as u64;
    let hello = Hello { from: UNKNOWN_NODE, to: 1, incarnations: (7, 0), heartbeat_ms };
    let mut snapshots = Vec::new();
    let preamble = Preamble::new(SNAPSHOT, group, UNKNOWN_NODE);
    let told = loop {
        let (mut connection, answer) = RawConnection::open(&solo.address(), preamble).await;
        if answer.status != OK {
            break answer.status;
        }
        connection.send(&hello.frame()).await;
        connection.receive().await.unwrap();
        snapshots.push(connection);
        assert!(snapshots.len() <= 1024, "the number of connections is not limited");
    };
    assert_eq!(told, TOO_MANY_CONNECTIONS);
    for kind in [RPC, RAFT] {
        let preamble = Preamble::new(kind, group, UNKNOWN_NODE);
        let (_, answer) = RawConnection::open(&solo.address(), preamble).await;
        assert_eq!(answer.status, OK, "a kind of connection uses up the slots of another one");
    }
    drop(snapshots);
    // A slot becomes free when the node notices that its connection is closed.
    let again = async {
        while RawConnection::open(&solo.address(), preamble).await.1.status != OK {
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, again).await.expect("no slot becomes free");
    kept.check(&solo.client()).await;
}

/// A client request with a random body gets an error or closes the connection, and the node keeps serving.
#[tokio::test]
async fn a_request_with_a_random_body_is_refused() {
    let solo = Solo::shared().await;
    let kept = Kept::write(&solo.client(), "nonsense").await;
    let mut dice = crate::kit::Dice::new("a_request_with_a_random_body_is_refused");
    for method in (0..20).chain([u16::MAX]) {
        for length in [0, 3, 4, 5, 100, 10_000] {
            let (mut client, answer) =
                RawConnection::open(&solo.address(), Preamble::new(RPC, 0, 0)).await;
            assert_eq!(answer.status, OK);
            let mut body: Vec<u8> = 1000u32.to_be_bytes().to_vec();
            body.resize_with(length, || dice.roll(256) as u8);
            client.send(&frame(REQUEST, method, 1, &body)).await;
            // For some methods, such as the status, an empty body is a valid request.
            let heard = timeout(PATIENCE, client.receive())
                .await
                .expect("the node neither answers nor closes the connection");
            if let Ok((frame_type, payload)) = heard {
                assert_eq!(frame_type, RESPONSE);
                assert!(!payload.is_empty());
            }
        }
    }
    kept.check(&solo.client()).await;
}
