//! Tests of what happens to calls, handshakes and tasks when a server is shut down or dropped.

use super::*;

async fn wait_for_free_port(address: &str) {
    eventually("the port is free", async || bind(address, Security::Loopback).await.is_ok()).await;
}

#[tokio::test]
async fn a_shutdown_waits_for_the_calls_in_flight() {
    let kit = Kit::new().await;
    let (client, mut peer) = (kit.client(), kit.peer(PeerKind::Raft));
    let Kit { handler, server, address } = kit;
    let calls = async {
        futures::join!(
            send_text(&client, "gate"),
            peer.call(1, Bytes::from_static(b"gate"), TIMEOUT)
        )
    };
    let shutdown = async {
        handler.entered.wait().await;
        handler.entered.wait().await;
        let opens = async {
            // The server must release its port while the calls are still running.
            wait_for_free_port(&address).await;
            handler.gate.raise();
            handler.gate.raise();
        };
        futures::join!(server.shutdown(TIMEOUT), opens);
    };
    let ((call, peer_call), ()) = futures::join!(calls, shutdown);
    assert_eq!((call.unwrap(), peer_call.unwrap()), ("gate".into(), "gate".into()));
    bind(&address, Security::Loopback).await.unwrap();
    drop((client, peer));
    wait_for_tasks(0).await;
}

#[tokio::test]
async fn a_shutdown_cancels_calls_that_are_still_running_after_the_grace_period() {
    let kit = Kit::new().await;
    let client = kit.client();
    let Kit { handler, server, address } = kit;
    let _silent = tcp::connect(&address, &Security::Loopback).await.unwrap();
    let shutdown = async {
        handler.entered.wait().await;
        server.shutdown(BRIEF).await;
    };
    let (call, ()) = futures::join!(send_text(&client, "gate"), shutdown);
    assert_eq!(reason_of(call), Reason::ConnectionLost);
    // No task of the server may still run when `shutdown` returns.
    assert!(handler.dropped.0.try_acquire().is_ok());
    bind(&address, Security::Loopback).await.unwrap();
    drop(client);
    wait_for_tasks(0).await;
}

#[tokio::test]
async fn a_handshake_during_the_shutdown_is_refused_with_the_reason() {
    let kit = Kit::new().await;
    let mut early = kit.raw().await;
    let client = kit.client();
    let Kit { handler, server, .. } = kit;
    let shutdown = async {
        handler.entered.wait().await;
        let late = async {
            let words = Preamble::new(ConnectionKind::Rpc, MEMBER).encode();
            let mut status = PreambleStatus::Ok;
            // The server accepted the TCP connection `early` before the shutdown. Yield so that the shutdown begins,
            // and only then start the handshake on that connection.
            tokio::task::yield_now().await;
            if early.write_all(&words).await.is_ok() {
                status = read_reply(&mut early).await.status;
            }
            assert_eq!(status, PreambleStatus::ShuttingDown);
            handler.gate.raise();
        };
        futures::join!(server.shutdown(TIMEOUT), late);
    };
    let (call, ()) = futures::join!(send_text(&client, "gate"), shutdown);
    call.unwrap();
}

#[tokio::test]
async fn dropping_a_server_ends_all_its_tasks_and_frees_the_port() {
    let kit = Kit::new().await;
    let (client, mut peer) = (kit.client(), kit.peer(PeerKind::Raft));
    send_text(&client, "x").await.unwrap();
    peer.call(1, Bytes::new(), TIMEOUT).await.unwrap();
    drop(kit.server);
    wait_for_free_port(&kit.address).await;
    drop((client, peer));
    wait_for_tasks(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_leaves_no_task_behind() {
    for _ in 0..50 {
        let kit = Kit::new().await;
        let client = kit.client();
        let texts = ["a", "b", "c", "d"];
        let answers = futures::future::join_all(texts.map(|text| send_text(&client, text))).await;
        assert!(answers.iter().all(Result::is_ok));
        kit.server.shutdown(TIMEOUT).await;
    }
    wait_for_tasks(0).await;
}
