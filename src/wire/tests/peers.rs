//! Tests of the Raft and snapshot calls between members, which are handled in order.

use super::*;
use std::pin::pin;
use tokio::io::{AsyncRead, AsyncWrite};

const KINDS: [PeerKind; 2] = [PeerKind::Raft, PeerKind::Snapshot];

async fn tell(peer: &mut PeerClient, text: &str) -> Result<Bytes, Error> {
    peer.call(1, Bytes::copy_from_slice(text.as_bytes()), TIMEOUT).await
}

/// Opens a Raft connection to the test server, and completes the handshake.
async fn admitted(kit: &Kit) -> Socket {
    let mut socket = kit.greeted(ConnectionKind::Peer(PeerKind::Raft)).await;
    let hello = Frame { payload: hello().to_payload(), ..Frame::bare(FrameType::Hello) };
    socket.write_all(&encoded(&hello)).await.unwrap();
    let answer = read_frame(&mut socket).await.unwrap();
    assert_eq!(answer.frame_type, FrameType::Hello);
    socket
}

fn request(id: u64, text: &str) -> Frame {
    let payload = Bytes::copy_from_slice(text.as_bytes());
    Frame { frame_type: FrameType::Request, method: 9, id, payload }
}

#[tokio::test]
async fn raft_and_snapshot_connections_carry_calls_up_to_their_size_limit() {
    let kit = Kit::new().await;
    for kind in KINDS {
        let mut peer = kit.peer(kind);
        for text in ["one", "", "three"] {
            assert_eq!(tell(&mut peer, text).await.unwrap(), text);
        }
        let body = Bytes::from(vec![7; kind.payload_max()]);
        assert_eq!(peer.call(1, body.clone(), TIMEOUT).await.unwrap(), body);
        let body = Bytes::from(vec![7; kind.payload_max() + 1]);
        let reason = reason_of(peer.call(1, body, TIMEOUT).await);
        assert!(matches!(reason, Reason::RequestTooLarge { .. }));
        tell(&mut peer, "still here").await.unwrap();
    }
}

#[tokio::test]
async fn pipelined_calls_are_handled_and_answered_in_order() {
    let kit = Kit::new().await;
    let mut socket = admitted(&kit).await;
    let mut all = BytesMut::new();
    let texts: Vec<String> = (0..20).map(|number| format!("call {number}")).collect();
    request(100, "gate").encode(&mut all);
    for (id, text) in texts.iter().enumerate() {
        request(id as u64, text).encode(&mut all);
    }
    socket.write_all(&all).await.unwrap();
    kit.handler.entered.wait().await;
    assert_eq!(*kit.handler.seen.lock().unwrap(), ["gate"], "the others wait");
    kit.handler.gate.raise();
    assert_eq!(read_frame(&mut socket).await.unwrap().id, 100);
    for id in 0..20 {
        let response = read_frame(&mut socket).await.unwrap();
        assert_eq!((response.id, response.method), (id, 9));
    }
    assert_eq!(kit.handler.seen.lock().unwrap()[1..], texts);
}

#[tokio::test]
async fn a_late_answer_to_a_timed_out_call_is_not_returned_to_the_next_call() {
    let kit = Kit::new().await;
    let mut peer = kit.peer(PeerKind::Raft);
    tell(&mut peer, "there is a connection").await.unwrap();
    let late = peer.call(1, Bytes::from_static(b"gate"), BRIEF).await;
    assert!(matches!(reason_of(late), Reason::DeadlinePassed { .. }));
    kit.handler.gate.raise();
    assert_eq!(tell(&mut peer, "mine").await.unwrap(), "mine");
}

/// Begins a call that blocks in the test handler, and drops the call once the handler has received it.
async fn give_up(kit: &Kit, peer: &mut PeerClient) {
    let seen = || kit.handler.seen.lock().unwrap().len();
    let (call, began) = (tell(peer, "gate"), seen());
    let received = eventually("the handler receives the call", async || seen() != began);
    futures::future::select(pin!(call), pin!(received)).await;
}

/// If dropping a call closed the connection, every call to a member that answers too late would cause a new handshake.
#[tokio::test]
async fn dropping_a_call_keeps_the_connection_open() {
    let kit = Kit::new().await;
    let mut peer = kit.peer(PeerKind::Raft);
    for _ in 0..10 {
        give_up(&kit, &mut peer).await;
        kit.handler.gate.raise();
        assert_eq!(tell(&mut peer, "mine").await.unwrap(), "mine");
    }
    let is_dropped = kit.handler.dropped.0.try_acquire().is_ok();
    assert!(!is_dropped, "the handlers finish, and the connection stays the same");
}

/// If one call hangs in the server, all later calls on its connection wait behind it. After four unanswered calls the
/// client must therefore open a new connection.
#[tokio::test]
async fn too_many_unanswered_calls_cause_a_new_connection() {
    let kit = Kit::new().await;
    let mut peer = kit.peer(PeerKind::Raft);
    give_up(&kit, &mut peer).await;
    for _ in 1..4 {
        let late = tokio::time::timeout(BRIEF, tell(&mut peer, "behind it")).await;
        late.expect_err("it waits its turn");
    }
    assert_eq!(tell(&mut peer, "mine").await.unwrap(), "mine");
}

/// A connection can break without any I/O error. So the client reconnects if nothing arrives within a call's timeout.
#[tokio::test]
async fn the_caller_reconnects_if_a_member_is_silent_for_a_whole_call_timeout() {
    let kit = Kit::new().await;
    let mut peer = kit.peer(PeerKind::Raft);
    let gate = peer.call(1, Bytes::from_static(b"gate"), BRIEF);
    tokio::time::timeout(BRIEF / 2, gate).await.expect_err("it hangs");
    tokio::time::sleep(BRIEF).await;
    assert_eq!(tell(&mut peer, "mine").await.unwrap(), "mine");
}

/// Copies bytes from `from` to `to`, and delays each chunk by `BRIEF` to imitate a slow network.
async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        tokio::time::sleep(BRIEF).await;
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

/// A handshake with a distant member can outlast the timeout of a heartbeat. The next heartbeat must continue that
/// handshake instead of starting another.
#[tokio::test]
async fn a_slow_handshake_continues_across_calls_that_time_out() {
    let kit = Kit::new().await;
    let far = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut peer = peer_of(PeerKind::Raft, &far.local_addr().unwrap().to_string());
    let network = async {
        let mut links = tokio::task::JoinSet::new();
        loop {
            let (caller, _) = far.accept().await.unwrap();
            let callee = tokio::net::TcpStream::connect(&kit.address).await.unwrap();
            let ((from, to), (back, there)) = (caller.into_split(), callee.into_split());
            links.spawn(futures::future::join(carry(from, there), carry(back, to)));
        }
    };
    let calls = async {
        // The proxy delays each message by `BRIEF`. The timeout allows a call (two messages), but no handshake (four).
        while !matches!(tokio::time::timeout(BRIEF * 3, tell(&mut peer, "x")).await, Ok(Ok(_))) {}
    };
    let answered = async {
        let _ = futures::future::select(pin!(network), pin!(calls)).await;
    };
    tokio::time::timeout(TIMEOUT, answered).await.expect("the connection is opened in the end");
}

#[tokio::test]
async fn errors_and_panics_of_the_handler_reach_the_caller() {
    let kit = Kit::new().await;
    let mut peer = kit.peer(PeerKind::Snapshot);
    assert_eq!(reason_of(tell(&mut peer, "refuse").await), Reason::LeaderChanged);
    let reason = reason_of(tell(&mut peer, "panic").await);
    assert_eq!(reason, Reason::AssertionFailed { detail: "as asked".into() });
    let limit = limits::SNAPSHOT_BYTES_MAX as u64;
    assert_eq!(reason_of(tell(&mut peer, "large").await), Reason::ResultTooLarge { limit });
    assert_eq!(reason_of(tell(&mut peer, "wordy").await), Reason::ResultTooLarge { limit });
    tell(&mut peer, "still here").await.unwrap();
}

#[tokio::test]
async fn a_refused_handshake_between_members_fails_the_call_with_the_reason() {
    let kit = Kit::new().await;
    let expected = [
        (
            PreambleStatus::WrongTarget,
            Reason::NodeMismatch { actual: SERVER.into(), expected: SERVER.into() },
        ),
        (PreambleStatus::CallerRemoved, Reason::MemberRemoved { node: CALLER.into() }),
        (PreambleStatus::IncarnationRefused, Reason::IncarnationRefused { node: CALLER.into() }),
        (PreambleStatus::TimingDiffers, Reason::TimingDiffers),
        (PreambleStatus::Starting, Reason::Starting),
    ];
    let mut peer = kit.peer(PeerKind::Raft);
    for (status, reason) in expected {
        *kit.handler.hello_status.lock().unwrap() = status;
        assert_eq!(reason_of(tell(&mut peer, "x").await), reason);
    }
    *kit.handler.hello_status.lock().unwrap() = PreambleStatus::Ok;
    tell(&mut peer, "x").await.unwrap();
}

#[tokio::test]
async fn a_call_fails_with_node_mismatch_if_the_wrong_member_answers_the_handshake() {
    let kit = Kit::new().await;
    let elsewhere = || (MEMBER, Hello { to: 9, ..hello() });
    let address = kit.address.clone();
    let mut peer =
        PeerClient::new(PeerKind::Raft, address, Security::Loopback, Arc::new(elsewhere));
    let expected = Reason::NodeMismatch { actual: SERVER.into(), expected: 9.into() };
    assert_eq!(reason_of(tell(&mut peer, "x").await), expected);
    assert!(kit.handler.seen.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_member_that_does_not_name_its_group_is_refused() {
    let kit = Kit::new().await;
    let stranger = || (Endpoint::new(0, CALLER), hello());
    let address = kit.address.clone();
    let mut peer = PeerClient::new(PeerKind::Raft, address, Security::Loopback, Arc::new(stranger));
    assert_eq!(reason_of(tell(&mut peer, "x").await), Reason::GroupMismatch);
}

#[tokio::test]
async fn a_caller_whose_two_handshake_messages_have_different_ids_is_disconnected() {
    let kit = Kit::new().await;
    let payload = Hello { from: 9, ..hello() }.to_payload();
    let hello = Frame { payload, ..Frame::bare(FrameType::Hello) };
    kit.assert_closes_after(ConnectionKind::Peer(PeerKind::Raft), &encoded(&hello)).await;
    kit.assert_serves().await;
}

#[tokio::test]
async fn a_call_to_a_stopped_or_silent_server_fails_as_unreachable() {
    let kit = Kit::new().await;
    let mut peer = kit.peer(PeerKind::Raft);
    tell(&mut peer, "x").await.unwrap();
    kit.server.shutdown(TIMEOUT).await;
    // The client reads the server's shutdown notice before it sends the request, so the error is `Unreachable`.
    assert!(matches!(reason_of(tell(&mut peer, "x").await), Reason::Unreachable { .. }));
    let _kit = Kit::at(&kit.address, ServerLimits::default()).await;
    tell(&mut peer, "x").await.unwrap();

    let silent = bind("127.0.0.1:0", Security::Loopback).await.unwrap();
    let mut peer = peer_of(PeerKind::Raft, &silent.local_address().to_string());
    let reason = reason_of(peer.call(1, Bytes::new(), BRIEF).await);
    assert!(matches!(reason, Reason::Unreachable { .. }));
}

#[tokio::test]
async fn a_call_fails_with_connection_lost_if_its_connection_breaks() {
    let kit = Kit::new().await;
    let mut peer = kit.peer(PeerKind::Raft);
    let Kit { server, handler, .. } = kit;
    let breaks = async {
        handler.entered.wait().await;
        drop(server);
    };
    let (lost, ()) = futures::join!(tell(&mut peer, "gate"), breaks);
    assert_eq!(reason_of(lost), Reason::ConnectionLost);
    handler.dropped.wait().await;
}
