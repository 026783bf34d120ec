//! Tests that a server or client keeps working after the other side has sent invalid or unexpected bytes.

use super::*;
use crate::api::level::{Level, Levels};
use crate::codec::layout::Layout;

/// Pseudo-random bytes, the same in each run.
fn noise(seed: u64) -> impl Iterator<Item = u8> {
    let next = move |state: &u64| {
        Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(seed | 1))
    };
    std::iter::successors(Some(seed), next).map(|state| (state >> 33) as u8)
}

#[tokio::test]
async fn random_bytes_close_the_connection() {
    let kit = Kit::new().await;
    for seed in 0..20 {
        let bytes: Vec<u8> = noise(seed).take(200).collect();
        let mut socket = kit.raw().await;
        socket.write_all(&bytes).await.unwrap();
        assert_closed(&mut socket).await;
        // The leading 255 makes the frame length too large. With a valid length the server would wait for more bytes.
        kit.assert_closes_after(ConnectionKind::Rpc, &[&[255], &bytes[..]].concat()).await;
    }
    kit.assert_serves().await;
}

#[tokio::test]
async fn a_silent_caller_is_disconnected_before_during_and_after_the_handshake() {
    let bounds = ServerLimits {
        handshake: BRIEF,
        stall: BRIEF,
        rpc_idle: BRIEF,
        peer_idle: BRIEF,
        ..ServerLimits::default()
    };
    let kit = Kit::within(bounds).await;
    let mut silent = kit.raw().await;
    assert_closed(&mut silent).await;
    let mut half = kit.raw().await;
    half.write_all(b"QRT").await.unwrap();
    assert_closed(&mut half).await;
    let mut no_hello = kit.greeted(ConnectionKind::Peer(PeerKind::Raft)).await;
    assert_closed(&mut no_hello).await;
    let mut idle = kit.greeted(ConnectionKind::Rpc).await;
    assert_closed(&mut idle).await;
    kit.assert_serves().await;
}

#[tokio::test]
async fn a_connection_that_stops_within_a_frame_is_closed() {
    let kit = Kit::within(ServerLimits { stall: BRIEF, ..ServerLimits::default() }).await;
    let frame = encoded(&rpc_frame(1, 6, 1000, &[]));
    for end in [1, 4, 10, frame.len() - 1] {
        kit.assert_closes_after(ConnectionKind::Rpc, &frame[..end]).await;
        let mut truncated = kit.greeted(ConnectionKind::Rpc).await;
        truncated.write_all(&frame[..end]).await.unwrap();
        drop(truncated);
    }
    kit.assert_serves().await;
}

#[tokio::test]
async fn an_oversized_frame_length_closes_the_connection_at_once() {
    let kit = Kit::new().await;
    for kind in [
        ConnectionKind::Rpc,
        ConnectionKind::Peer(PeerKind::Raft),
        ConnectionKind::Peer(PeerKind::Snapshot),
    ] {
        kit.assert_closes_after(kind, &u32::MAX.to_be_bytes()).await;
    }
    kit.assert_serves().await;
}

#[tokio::test]
async fn a_flipped_bit_closes_the_connection() {
    let kit = Kit::new().await;
    let mut frame = encoded(&rpc_frame(1, 6, 1000, &[]));
    let last = frame.len() - 1;
    frame[last] ^= 1;
    kit.assert_closes_after(ConnectionKind::Rpc, &frame).await;
    kit.assert_serves().await;
}

#[tokio::test]
async fn a_frame_of_a_wrong_type_closes_the_connection() {
    let kit = Kit::new().await;
    for frame_type in [FrameType::Response, FrameType::Hello, FrameType::Goodbye, FrameType::Push] {
        kit.assert_closes_after(ConnectionKind::Rpc, &encoded(&Frame::bare(frame_type))).await;
    }
    // The request lacks its timeout on the Rpc connection, and takes the place of the hello on the Raft connection.
    for kind in [ConnectionKind::Rpc, ConnectionKind::Peer(PeerKind::Raft)] {
        kit.assert_closes_after(kind, &encoded(&Frame::bare(FrameType::Request))).await;
    }
    kit.assert_serves().await;
}

/// The server must limit the memory for responses to a client that sends many requests and reads no answers.
#[tokio::test]
async fn responses_that_a_client_does_not_read_have_a_memory_limit() {
    const ASKED: u64 = 64;
    let kit =
        Kit::within(ServerLimits { bytes_in_flight: 5 << 19, ..ServerLimits::default() }).await;
    let mut socket = kit.greeted(ConnectionKind::Rpc).await;
    let request = Request::Bootstrap("mebibyte".into());
    let mut body = Vec::new();
    request.write_body(&mut body);
    for id in 1..=ASKED {
        let frame = encoded(&rpc_frame(id, request.method(), 20_000, &body));
        socket.write_all(&frame).await.unwrap();
    }
    for _ in 0..ASKED {
        kit.handler.entered.wait().await;
    }
    // All handlers are now blocked on the signal `gate`. Release them together.
    (0..ASKED).for_each(|_| kit.handler.gate.raise());
    let accept = FrameLimits { payload_max: 1 << 24, crc_required: true };
    let (mut buffer, mut whole, mut refused) = (BytesMut::new(), 0, 0);
    while whole + refused < ASKED {
        let Some(frame) = Frame::decode(&mut buffer, accept).unwrap() else {
            let read = tokio::time::timeout(TIMEOUT, socket.read_buf(&mut buffer)).await;
            assert_ne!(read.expect("all are answered").unwrap(), 0, "the connection stays open");
            continue;
        };
        match Result::<Response, Error>::from_bytes(frame.payload).unwrap() {
            Ok(Response::Bootstrap(body)) => whole += u64::from(body.len() == 1 << 20),
            answer => {
                assert_eq!(reason_of(answer), Reason::TooManyRequests);
                refused += 1;
            }
        }
    }
    // The exact numbers of answered and refused requests depend on the buffers of the kernel.
    assert!(whole >= 4 && refused >= ASKED / 2, "{whole} and {refused}");
    kit.assert_serves().await;
}

#[tokio::test]
async fn an_invalid_request_is_answered_with_an_error() {
    let kit = Kit::new().await;
    let mut socket = kit.greeted(ConnectionKind::Rpc).await;
    for (id, method, body) in [(1, 999, &[][..]), (2, 1, &[1, 2, 3]), (3, 6, b"more")] {
        socket.write_all(&encoded(&rpc_frame(id, method, 1000, body))).await.unwrap();
        let response = read_frame(&mut socket).await.unwrap();
        assert_eq!(response.id, id);
        let answer = Result::<Response, Error>::from_bytes(response.payload).unwrap();
        assert!(matches!(reason_of(answer), Reason::Malformed { .. }));
    }
    socket.write_all(&encoded(&rpc_frame(4, 6, 1000, &[]))).await.unwrap();
    let response = read_frame(&mut socket).await.unwrap();
    let answer = Result::<Response, Error>::from_bytes(response.payload).unwrap();
    assert!(matches!(answer, Ok(Response::ReadIndex(7))));
}

#[tokio::test]
async fn the_cancellation_of_an_unknown_call_is_ignored() {
    let kit = Kit::new().await;
    let mut socket = kit.greeted(ConnectionKind::Rpc).await;
    let cancel = Frame { id: 12, ..Frame::bare(FrameType::Cancel) };
    socket.write_all(&encoded(&cancel)).await.unwrap();
    socket.write_all(&encoded(&rpc_frame(4, 6, 1000, &[]))).await.unwrap();
    assert_eq!(read_frame(&mut socket).await.unwrap().id, 4);
}

#[tokio::test]
async fn a_caller_without_a_common_format_level_is_refused_with_that_reason() {
    let kit = Kit::new().await;
    let mut socket = kit.raw().await;
    let [first, next, newest] = [Level::FIRST, Level::new(Level::NEWEST.get() + 1), Level::new(99)];
    let accepts = |lowest| Endpoint { levels: Levels { lowest, highest: newest }, ..MEMBER };
    let newer = Preamble::new(ConnectionKind::Rpc, accepts(next));
    socket.write_all(&newer.encode()).await.unwrap();
    let answer = read_reply(&mut socket).await;
    assert_eq!(answer.status, PreambleStatus::NoCommonLevel);
    assert_eq!(answer.callee.levels, Levels::only(Level::NEWEST));
    assert_closed(&mut socket).await;
    let mut socket = kit.raw().await;
    let old = Endpoint { levels: Levels { lowest: first, highest: Level::new(5) }, ..MEMBER };
    socket.write_all(&Preamble::new(ConnectionKind::Rpc, old).encode()).await.unwrap();
    let answer = read_reply(&mut socket).await;
    assert_eq!(answer.status, PreambleStatus::NoCommonLevel);
    assert_eq!(answer.callee.levels, Levels::only(Level::CONNECTION_MIN));
    let mut socket = kit.raw().await;
    let wider = Preamble::new(ConnectionKind::Rpc, accepts(first));
    socket.write_all(&wider.encode()).await.unwrap();
    assert_eq!(read_reply(&mut socket).await.status, PreambleStatus::Ok);
}

#[tokio::test]
async fn members_can_still_connect_when_clients_have_reached_their_connection_limit() {
    let kit = Kit::within(ServerLimits { rpc_connections: 1, ..ServerLimits::default() }).await;
    let first = kit.client();
    send_text(&first, "x").await.unwrap();
    let second = kit.client();
    let refused = reason_of(send_text(&second, "x").await);
    let names_the_limit = |detail: &str| detail.contains("raise its max_client_connections");
    assert!(
        matches!(&refused, Reason::Unreachable { detail } if names_the_limit(detail)),
        "{refused}"
    );
    let mut peer = kit.peer(PeerKind::Raft);
    peer.call(1, Bytes::new(), TIMEOUT).await.unwrap();
    // Members have a separate limit of connections, so a member can connect although clients have reached theirs.
    let (address, runtime) = (kit.address.clone(), Handle::current());
    let member = RpcClient::new(address, MEMBER, Security::Loopback, runtime);
    send_text(&member, "x").await.unwrap();
    drop(first);
    retry_until_answered(&second).await;
}

#[tokio::test]
async fn a_silent_caller_blocks_other_handshakes_only_until_its_own_times_out() {
    let kit =
        Kit::within(ServerLimits { handshakes: 1, handshake: BRIEF, ..ServerLimits::default() })
            .await;
    let _silent = kit.raw().await;
    kit.assert_serves().await;
}

/// Opens a port on which the test itself acts as the server. Returns the port and its address.
async fn fake() -> (tcp::BoundPort, String) {
    let port = tcp::bind(&quorate_test_kit::free_address(), &Security::Loopback).await.unwrap();
    let address = port.local_address().unwrap().to_string();
    (port, address)
}

/// Accepts a connection, and answers the caller's first handshake message with `status`.
async fn greet(port: &tcp::BoundPort, status: u8) -> Socket {
    let mut socket = Socket::Plain(port.accept().await.unwrap());
    let mut preamble = [0; super::super::preamble::PREAMBLE_BYTES];
    socket.read_exact(&mut preamble).await.unwrap();
    let callee = Endpoint::new(GROUP, SERVER);
    let mut answer = PreambleReply { status: PreambleStatus::Ok, callee }.encode();
    answer[0] = status;
    socket.write_all(&answer).await.unwrap();
    socket
}

#[tokio::test]
async fn an_unknown_handshake_status_fails_the_call_as_unrecognized() {
    let (port, address) = fake().await;
    let client = client_of(&address);
    let (answer, _socket) = futures::join!(send_text(&client, "x"), greet(&port, 99));
    assert!(matches!(reason_of(answer), Reason::Unrecognized { .. }));
}

#[tokio::test]
async fn a_server_that_closes_instead_of_answering_is_unreachable() {
    let (port, address) = fake().await;
    let client = client_of(&address);
    let closes = async { drop(port.accept().await.unwrap()) };
    let (answer, ()) = futures::join!(send(&client, write(), TIMEOUT), closes);
    let error = answer.unwrap_err();
    assert!(matches!(error.reason(), Reason::Unreachable { .. }) && !error.may_have_applied());
}

#[tokio::test]
async fn an_invalid_frame_breaks_the_connection_and_an_invalid_payload_fails_the_call() {
    let (port, address) = fake().await;
    let client = client_of(&address);
    let serves = async {
        let mut socket = greet(&port, 0).await;
        read_frame(&mut socket).await.unwrap();
        socket.write_all(&[0; 30]).await.unwrap();
        socket
    };
    let (answer, _socket) = futures::join!(send(&client, write(), TIMEOUT), serves);
    let error = answer.unwrap_err();
    assert_eq!(*error.reason(), Reason::ConnectionLost);
    assert!(error.may_have_applied());

    let serves = async {
        let mut socket = greet(&port, 0).await;
        let Frame { id, .. } = read_frame(&mut socket).await.unwrap();
        let payload = Bytes::from_static(b"what?");
        let response = Frame { frame_type: FrameType::Response, method: 0, id, payload };
        socket.write_all(&encoded(&response)).await.unwrap();
        socket
    };
    let (answer, _socket) = futures::join!(send(&client, write(), TIMEOUT), serves);
    let error = answer.unwrap_err();
    assert!(matches!(error.reason(), Reason::Malformed { .. }) && error.may_have_applied());
}

#[tokio::test]
async fn a_peer_response_with_a_wrong_call_id_breaks_the_connection() {
    let (port, address) = fake().await;
    let mut peer = peer_of(PeerKind::Raft, &address);
    let serves = async {
        let mut socket = greet(&port, 0).await;
        read_frame(&mut socket).await.unwrap();
        let payload = PreambleStatus::Ok.to_payload();
        let hello = Frame { payload, ..Frame::bare(FrameType::Hello) };
        socket.write_all(&encoded(&hello)).await.unwrap();
        let request = read_frame(&mut socket).await.unwrap();
        let (id, payload) = (request.id + 1, Bytes::from_static(&[1]));
        let other = Frame { frame_type: FrameType::Response, id, payload, ..request };
        socket.write_all(&encoded(&other)).await.unwrap();
        socket
    };
    let (answer, _socket) = futures::join!(peer.call(1, Bytes::new(), TIMEOUT), serves);
    assert_eq!(reason_of(answer), Reason::ConnectionLost);
}

/// A goodbye frame announces the server's shutdown. Calls in flight must still get their answers on the old connection.
#[tokio::test]
async fn after_the_server_announces_its_shutdown_new_calls_use_a_new_connection() {
    let (port, address) = fake().await;
    let client = client_of(&address);
    let respond = async |socket: &mut Socket, id: u64| {
        let payload = Ok::<_, Error>(Response::ReadIndex(id)).to_bytes();
        let response = Frame { frame_type: FrameType::Response, method: 0, id, payload };
        socket.write_all(&encoded(&response)).await.unwrap();
    };
    let serves = async {
        let mut old = greet(&port, 0).await;
        let Frame { id, .. } = read_frame(&mut old).await.unwrap();
        old.write_all(&encoded(&Frame::bare(FrameType::Goodbye))).await.unwrap();
        let mut new = greet(&port, 0).await;
        let second = read_frame(&mut new).await.unwrap();
        respond(&mut new, second.id).await;
        respond(&mut old, id).await;
        // The client closes the old connection after the last answer.
        old.read_to_end(&mut Vec::new()).await.unwrap();
        while let Some(again) = read_frame(&mut new).await {
            respond(&mut new, again.id).await;
        }
    };
    let second = async {
        // Retry: until the client receives the goodbye, it uses the old connection, where new calls get no answer.
        while send(&client, Request::ReadIndex, BRIEF).await.is_err() {}
    };
    let first = send(&client, Request::ReadIndex, TIMEOUT);
    let calls = futures::future::join(first, second);
    tokio::select! {
        biased;
        (first, ()) = calls => drop(first.unwrap()),
        _ = serves => panic!("the client closed a connection that it needs"),
    }
}
