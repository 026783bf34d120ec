//! Tests of calls from an `RpcClient` to a server.

use super::*;

#[tokio::test]
async fn concurrent_calls_share_one_connection_and_each_gets_its_own_answer() {
    let kit = Kit::new().await;
    let client = kit.client();
    let texts: Vec<String> = (0..50).map(|number| format!("call {number}")).collect();
    let answers =
        futures::future::join_all(texts.iter().map(|text| send_text(&client, text))).await;
    for (text, answer) in texts.iter().zip(answers) {
        assert_eq!(answer.unwrap(), text);
    }
    assert_eq!(client.group(), GROUP);
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn watches_and_lease_renewals_share_a_connection_that_heavy_calls_avoid() {
    let kit = Kit::new().await;
    let client = kit.client();
    send_text(&client, "call").await.unwrap();
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 1);
    let keep_alive = Request::KeepAlive { leases: Vec::new(), forwarded: false };
    let _ = send(&client, keep_alive, TIMEOUT).await;
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 1);
    send_text(&client, "call").await.unwrap();
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 2);
    let waiting = send(&client, follow(), TIMEOUT);
    let other = async {
        kit.handler.entered.wait().await;
        assert_eq!(kit.handler.services.load(Ordering::SeqCst), 2);
        kit.handler.gate.raise();
    };
    futures::join!(waiting, other).0.unwrap();
}

#[tokio::test]
async fn the_error_of_a_handler_reaches_the_caller() {
    let kit = Kit::new().await;
    assert_eq!(reason_of(send_text(&kit.client(), "refuse").await), Reason::LeaderChanged);
}

/// The client must not pass on the server's `Closed`, which its caller would take to mean that the client was closed.
#[tokio::test]
async fn a_closed_error_from_the_server_reaches_the_caller_as_unreachable() {
    let kit = Kit::new().await;
    let reason = reason_of(send_text(&kit.client(), "closed").await);
    assert!(matches!(reason, Reason::Unreachable { .. }), "{reason:?}");
}

#[tokio::test]
async fn a_panic_of_a_handler_is_an_error_for_its_caller_only() {
    let kit = Kit::new().await;
    let client = kit.client();
    let reason = reason_of(send_text(&client, "panic").await);
    assert_eq!(reason, Reason::AssertionFailed { detail: "as asked".into() });
    send_text(&client, "still here").await.unwrap();
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn an_oversized_response_fails_its_call_but_keeps_the_connection_open() {
    let kit = Kit::new().await;
    let client = kit.client();
    let limit = limits::RPC_RESPONSE_BYTES_MAX as u64;
    let error = send_text(&client, "large").await.unwrap_err();
    assert_eq!(*error.reason(), Reason::ResultTooLarge { limit });
    assert!(!error.may_have_applied());
    let write = Request::Propose { proposals: Vec::new(), forwarded: true };
    let error = send(&client, write, TIMEOUT).await.unwrap_err();
    assert_eq!(*error.reason(), Reason::ResultTooLarge { limit });
    assert!(error.may_have_applied());
    send_text(&client, "still here").await.unwrap();
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_too_large_request_fails_without_being_sent() {
    let kit = Kit::new().await;
    let client = kit.client();
    let text = "x".repeat(limits::RPC_REQUEST_BYTES_MAX);
    assert!(matches!(reason_of(send_text(&client, &text).await), Reason::RequestTooLarge { .. }));
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 0);
    // Besides the text, the payload has eight bytes: the timeout and the length of the text.
    let largest = &text[..limits::RPC_REQUEST_BYTES_MAX - 8];
    assert_eq!(send_text(&client, largest).await.unwrap(), largest);
}

#[tokio::test]
async fn a_call_with_a_huge_timeout_is_answered_normally() {
    let kit = Kit::new().await;
    let answer = send(&kit.client(), founding("x"), Duration::MAX).await;
    assert!(matches!(answer, Ok(Response::Bootstrap(_))));
    let mut socket = kit.greeted(ConnectionKind::Rpc).await;
    let body = encoded(&rpc_frame(3, 6, u32::MAX, &[]));
    socket.write_all(&body).await.unwrap();
    let response = read_frame(&mut socket).await.unwrap();
    assert_eq!((response.frame_type, response.id), (FrameType::Response, 3));
    kit.assert_serves().await;
}

#[tokio::test]
async fn a_call_that_times_out_fails_on_the_client_and_is_cancelled_on_the_server() {
    let kit = Kit::new().await;
    let client = kit.client();
    send_text(&client, "there is a connection").await.unwrap();
    // The timeout must be long enough for even a busy machine to send the request.
    let time = BRIEF * 10;
    let error = send(&client, founding("gate"), time).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::DeadlinePassed { waited } if *waited >= time));
    assert!(!error.may_have_applied());
    kit.handler.dropped.wait().await;
    let error = send(&client, write(), time).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::DeadlinePassed { .. }));
    assert!(error.may_have_applied());
    kit.handler.dropped.wait().await;
    send_text(&client, "still here").await.unwrap();
}

#[tokio::test]
async fn the_server_sends_a_deadline_error_when_a_handler_takes_too_long() {
    let kit = Kit::new().await;
    let mut socket = kit.greeted(ConnectionKind::Rpc).await;
    let body = [&[0, 0, 0, 4][..], b"gate"].concat();
    socket.write_all(&encoded(&rpc_frame(5, 8, 30, &body))).await.unwrap();
    let response = read_frame(&mut socket).await.unwrap();
    let answer =
        <Result<Response, Error> as crate::codec::layout::Layout>::from_bytes(response.payload);
    assert!(matches!(reason_of(answer.unwrap()), Reason::DeadlinePassed { .. }));
}

/// The server still sends an answer after each call has timed out, so the client must not count the connection as dead.
#[tokio::test]
async fn repeated_call_timeouts_do_not_close_a_healthy_connection() {
    let kit = Kit::new().await;
    let client = kit.client();
    let began = tokio::time::Instant::now();
    while began.elapsed() < Duration::from_secs(2) {
        let gate = send(&client, founding("gate"), BRIEF).await;
        assert!(matches!(reason_of(gate), Reason::DeadlinePassed { .. }));
    }
    send_text(&client, "something").await.unwrap();
    assert_eq!(kit.handler.services.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn dropping_a_call_on_the_client_cancels_its_handler_on_the_server() {
    let kit = Kit::new().await;
    let client = kit.client();
    {
        let call = send(&client, founding("gate"), TIMEOUT);
        let entered = std::pin::pin!(kit.handler.entered.wait());
        futures::future::select(std::pin::pin!(call), entered).await;
    }
    kit.handler.dropped.wait().await;
    send_text(&client, "still here").await.unwrap();
}

#[tokio::test]
async fn dropping_the_last_clone_of_a_client_closes_its_connections() {
    let kit = Kit::new().await;
    let client = kit.client();
    send_text(&client, "x").await.unwrap();
    let call = client.clone();
    let call = tokio::task::JoinSet::from_iter([async move { send_text(&call, "gate").await }]);
    kit.handler.entered.wait().await;
    drop(client);
    // The spawned call holds the last clone of the client, so dropping the call closes the connection.
    drop(call);
    kit.handler.dropped.wait().await;
    wait_for_tasks(1).await;
}

#[tokio::test]
async fn too_many_simultaneous_calls_are_refused() {
    for (calls, follows) in [(1, 1), (1, 0)] {
        let kit = Kit::within(ServerLimits { calls, follows, ..ServerLimits::default() }).await;
        let client = kit.client();
        let waiting = send_text(&client, "gate");
        let others = async {
            kit.handler.entered.wait().await;
            assert_eq!(reason_of(send_text(&client, "x").await), Reason::TooManyRequests);
            kit.handler.gate.raise();
        };
        futures::join!(waiting, others).0.unwrap();
        send_text(&client, "now").await.unwrap();
    }
}

#[tokio::test]
async fn a_request_that_exceeds_the_memory_budget_of_its_connection_is_refused() {
    let kit =
        Kit::within(ServerLimits { bytes_in_flight: 64 * 1024, ..ServerLimits::default() }).await;
    let client = kit.client();
    let waiting = send_text(&client, "gate");
    let others = async {
        kit.handler.entered.wait().await;
        let text = "x".repeat(64 * 1024);
        assert_eq!(reason_of(send_text(&client, &text).await), Reason::TooManyRequests);
        let text = "x".repeat(60 * 1024);
        send_text(&client, &text).await.unwrap();
        kit.handler.gate.raise();
    };
    futures::join!(waiting, others).0.unwrap();
    // An oversized response must not wait for ever for the small memory budget: the caller gets `ResultTooLarge`.
    let limit = limits::RPC_RESPONSE_BYTES_MAX as u64;
    assert_eq!(reason_of(send_text(&client, "large").await), Reason::ResultTooLarge { limit });
}

#[tokio::test]
async fn a_refused_handshake_gives_its_reason_and_the_error_repeats_during_the_back_off() {
    let kit = Kit::new().await;
    let expected = [
        (PreambleStatus::WrongGroup, Reason::GroupMismatch),
        (PreambleStatus::TimingDiffers, Reason::TimingDiffers),
        (PreambleStatus::Starting, Reason::Starting),
    ];
    for (status, reason) in expected {
        loop {
            *kit.handler.status.lock().unwrap() = status;
            let (client, began) = (kit.client(), tokio::time::Instant::now());
            let error = send_text(&client, "x").await.unwrap_err();
            assert_eq!(*error.reason(), reason);
            // The server would accept the second call, but during the back-off the client must repeat the error without
            // connecting. On a slow machine the back-off may end before that call; the loop then starts over.
            *kit.handler.status.lock().unwrap() = PreambleStatus::Ok;
            let again = send_text(&client, "x").await;
            if began.elapsed() < limits::BACK_OFF_MIN {
                assert_eq!(reason_of(again), reason);
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_client_of_another_group_is_refused() {
    let kit = Kit::new().await;
    let caller = Endpoint::new(GROUP + 1, 0);
    let client = RpcClient::new(kit.address.clone(), caller, Security::Loopback, Handle::current());
    assert_eq!(reason_of(send_text(&client, "x").await), Reason::GroupMismatch);
    kit.assert_serves().await;
}

/// The client cannot always learn the group id from the handshake, because a starting member does not know its group
/// yet. The id can therefore be set later with `expect_group`.
#[tokio::test]
async fn a_call_fails_if_the_server_is_not_in_the_group_that_the_client_expects() {
    let kit = Kit::new().await;
    let client = kit.client();
    client.expect_group(GROUP + 1);
    assert_eq!(reason_of(send_text(&client, "x").await), Reason::GroupMismatch);
}

/// A call whose future is no longer polled must not hold queue capacity for which other calls wait.
#[tokio::test]
async fn calls_that_are_not_polled_do_not_delay_others() {
    let kit = Kit::new().await;
    let client = kit.client();
    send_text(&client, "there is a connection").await.unwrap();
    // Begin all calls without yielding, so that the background tasks cannot run.
    let begin = |_| Box::pin(unconstrained(send_text(&client, "begun")));
    let mut begun: Vec<_> = (0..300).map(begin).collect();
    for call in &mut begun {
        assert!(futures::poll!(call).is_pending());
    }
    send_text(&client, "another").await.unwrap();
    futures::future::try_join_all(begun).await.unwrap();
}

#[tokio::test]
async fn a_write_to_a_stopped_server_fails_as_unreachable_and_not_applied() {
    let Kit { server, address, .. } = Kit::new().await;
    server.shutdown(TIMEOUT).await;
    let client = client_of(&address);
    for _ in 0..3 {
        let error = send(&client, write(), TIMEOUT).await.unwrap_err();
        let detailed =
            matches!(error.reason(), Reason::Unreachable { detail } if detail.contains(&address));
        assert!(detailed, "{error}");
        assert!(!error.may_have_applied());
    }
}

#[tokio::test]
async fn a_server_that_never_answers_is_unreachable() {
    let silent = bind("127.0.0.1:0", Security::Loopback).await.unwrap();
    let client = client_of(&silent.local_address().to_string());
    let error = send(&client, write(), BRIEF).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::Unreachable { .. }), "{error}");
    assert!(!error.may_have_applied());
}

#[tokio::test]
async fn a_client_reconnects_to_a_restarted_server() {
    let kit = Kit::new().await;
    let client = kit.client();
    send_text(&client, "x").await.unwrap();
    kit.server.shutdown(TIMEOUT).await;
    assert!(matches!(reason_of(send_text(&client, "x").await), Reason::Unreachable { .. }));
    let _kit = Kit::at(&kit.address, ServerLimits::default()).await;
    retry_until_answered(&client).await;
}

/// The client notices the broken connection before it sends the request, and opens another.
#[tokio::test]
async fn a_server_restart_between_two_calls_causes_no_error() {
    let kit = Kit::new().await;
    let client = kit.client();
    send_text(&client, "x").await.unwrap();
    kit.server.shutdown(TIMEOUT).await;
    let _kit = Kit::at(&kit.address, ServerLimits::default()).await;
    send(&client, founding("x"), TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn the_outcome_of_a_write_is_unknown_after_a_lost_connection() {
    let kit = Kit::new().await;
    let client = kit.client();
    let Kit { server, handler, .. } = kit;
    let calls =
        async { futures::join!(send(&client, write(), TIMEOUT), send_text(&client, "gate")) };
    let breaks = async {
        handler.entered.wait().await;
        handler.entered.wait().await;
        drop(server);
    };
    let ((write, read), ()) = futures::join!(calls, breaks);
    let (write, read) = (write.unwrap_err(), read.unwrap_err());
    assert_eq!((write.reason(), read.reason()), (&Reason::ConnectionLost, &Reason::ConnectionLost));
    assert!(write.may_have_applied() && !read.may_have_applied());
}

#[tokio::test]
async fn a_call_works_on_an_executor_without_timers() {
    let kit = Kit::new().await;
    let client = kit.client();
    let elsewhere = tokio::task::spawn_blocking(move || {
        let bare = tokio::runtime::Builder::new_current_thread().build().unwrap();
        bare.block_on(async {
            assert_eq!(send_text(&client, "x").await.unwrap(), "x");
            reason_of(send(&client, founding("gate"), BRIEF).await)
        })
    });
    assert!(matches!(elsewhere.await.unwrap(), Reason::DeadlinePassed { .. }));
}

#[tokio::test]
async fn plain_text_beyond_loopback_is_refused_before_connecting() {
    let caller = Endpoint::client();
    let client =
        RpcClient::new("192.0.2.1:1".into(), caller, Security::Loopback, Handle::current());
    assert!(matches!(reason_of(send_text(&client, "x").await), Reason::PlaintextRefused { .. }));
}

#[tokio::test]
async fn the_outcome_of_a_cancelled_call_is_unknown_only_if_a_write_was_sent() {
    let kit = Kit::new().await;
    let client = kit.client();
    for (request, is_unknown) in [(write(), true), (founding("gate"), false)] {
        let entered = kit.handler.entered.wait().map(|()| Reason::LeaderChanged);
        let call = Call { request, timeout: TIMEOUT };
        let error = client.call_until(call, entered).await.unwrap_err();
        assert_eq!(*error.reason(), Reason::LeaderChanged);
        assert_eq!(error.may_have_applied(), is_unknown);
        kit.handler.dropped.wait().await;
    }
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let client = client_of(&silent.local_addr().unwrap().to_string());
    let call = Call { request: write(), timeout: TIMEOUT };
    let given_up = tokio::time::sleep(BRIEF).map(|()| Reason::LeaderChanged);
    let error = client.call_until(call, given_up).await.unwrap_err();
    assert_eq!((error.reason(), error.may_have_applied()), (&Reason::LeaderChanged, false));
}

#[tokio::test]
async fn a_task_of_the_server_waits_behind_few_calls_of_clients_but_behind_all_of_members() {
    const CALLS: usize = 50;
    for (caller, ahead) in [(Endpoint::client(), 4), (MEMBER, CALLS)] {
        let kit = Kit::within(ServerLimits { client_turns: 4, ..ServerLimits::default() }).await;
        let client =
            RpcClient::new(kit.address.clone(), caller, Security::Loopback, Handle::current());
        let calls = futures::future::try_join_all((0..CALLS).map(|_| send_text(&client, "gate")));
        // Each unfinished handler has a reference to the state.
        let state = Arc::downgrade(&kit.handler);
        let mut own = tokio::task::JoinSet::new();
        let finished_before_own_task = async {
            for _ in 0..CALLS {
                kit.handler.entered.wait().await;
            }
            // Once this task has run, the task of each handler has had its first poll.
            own.spawn(async { 0 });
            own.join_next().await;
            let before = state.strong_count();
            kit.handler.gate.0.add_permits(CALLS);
            own.spawn(async move { before - state.strong_count() });
            own.join_next().await.unwrap().unwrap()
        };
        let (answers, finished) = futures::join!(calls, finished_before_own_task);
        answers.unwrap();
        // The task of the connection may have had one of the turns.
        assert!((ahead - 1..=ahead).contains(&finished), "{finished} calls came first");
    }
}
