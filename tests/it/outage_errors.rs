//! What the errors of requests say while the group is unavailable, or after another group has replaced it.

use crate::kit::PATIENCE;
use crate::kit::group::Nodes;
use futures::future::join_all;
use quorate::{Client, Error, Node, Reason};
use std::future::pending;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(3);

fn assert_is_plain(error: &Error) {
    let text = error.to_string();
    let mut parts: Vec<_> = text.split([';', ':']).filter(|it| it.starts_with(' ')).collect();
    parts.retain(|part| !part.starts_with(" 127."));
    let all = parts.len();
    parts.sort_unstable();
    parts.dedup();
    assert_eq!(parts.len(), all, "a sentence is repeated: {text}");
    assert_eq!(text.matches("within").count(), text.matches("within 3s").count(), "{text}");
    assert_eq!(text.contains("may have been applied"), error.may_have_applied(), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_errors_say_there_is_no_leader_and_name_the_unreachable_members() {
    let mut group = Nodes::start(3).await;
    let connect = async |endpoints: &[String]| {
        Client::builder().endpoints(endpoints.to_vec()).timeout(TIMEOUT).connect().await.unwrap()
    };
    let earlier = connect(&group.addresses).await;
    earlier.put("k", "v").timeout(PATIENCE).await.unwrap();
    group.stop(2).await;
    group.stop(1).await;
    let has_noticed = || {
        let status = group.node(0).status();
        let unreached = status.alarms.iter().filter(|alarm| alarm.name() == "unreachable");
        (status.leader.is_none() && unreached.count() == 2).then_some(())
    };
    crate::kit::until("the member misses the others", has_noticed).await;

    let (later, local) = (connect(&group.addresses[..1]).await, group.client(0));
    let errors = [&earlier, &later, &local].map(async |client| {
        let (put, get, members) = tokio::join!(
            client.put("k", "w").timeout(TIMEOUT),
            client.get("k").timeout(TIMEOUT),
            client.members().timeout(TIMEOUT)
        );
        [put.unwrap_err(), get.unwrap_err(), members.unwrap_err()]
    });
    let errors = join_all(errors).await;
    for error in errors.iter().flatten() {
        let text = error.to_string();
        assert!(text.contains("the group has no leader"), "{text}");
        let named: Vec<_> = group.addresses.iter().map(|it| text.contains(it)).collect();
        assert_eq!(named, [false, true, true], "{text}");
        assert!(error.is_retryable());
        assert_is_plain(error);
    }
    // The first client's write was sent, and on a busy machine its answer can be late. No other write was sent.
    assert!(errors.iter().flatten().skip(1).all(|error| !error.may_have_applied()), "{errors:?}");

    group.stop(0).await;
    let counters = earlier.map::<u8>("n");
    let (put, update, session) = tokio::join!(
        later.put("k", "w"),
        counters.update("", |_| Some(1)),
        earlier.session(Duration::from_secs(5))
    );
    for error in [put.unwrap_err(), update.unwrap_err(), session.unwrap_err()] {
        let text = error.to_string();
        assert!(text.contains("unreachable") && !text.contains("leader"), "{text}");
        assert!(!error.may_have_applied(), "{text}");
        assert_is_plain(&error);
    }
}

/// The new group has one of the three addresses, and the other two refuse connections.
#[tokio::test(flavor = "multi_thread")]
async fn elections_configs_mirrors_and_registrations_fail_if_their_group_is_replaced() {
    let mut group = Nodes::start(3).await;
    let client = Client::connect(group.addresses.clone()).await.unwrap();
    let session = client.session(Duration::from_secs(5)).await.unwrap();
    let registration = session.register("billing", &"instance").await.unwrap();
    let mut config = client.config("limit", 1u32).await.unwrap();
    let mut mirror = client.mirror::<u32>("counters/").await.unwrap();
    let election = session.election("scheduler");
    for node in 0..3 {
        group.stop(node).await;
    }
    let _new = Node::builder(group.data(3)).listen(&group.addresses[0]).solo().await.unwrap();

    let ends = async {
        let led = election.run_as_leader("a", async |_| pending::<quorate::Result<()>>().await);
        let registered = crate::kit::until("the registration ends", || registration.ended());
        let (led, config, mirror, registered) =
            tokio::join!(led, config.changed(), mirror.changed(), registered);
        let read = client.get("limit").await;
        [led.unwrap_err(), config.unwrap_err(), mirror.unwrap_err(), registered, read.unwrap_err()]
    };
    for error in timeout(PATIENCE, ends).await.expect("the clients are told") {
        assert_eq!(*error.reason(), Reason::GroupMismatch, "{error}");
        assert!(error.to_string().contains("connect again"), "{error}");
    }
}

#[tokio::test]
async fn connecting_names_the_refusal_although_the_last_handshake_times_out() {
    const TLS_ALERT: [u8; 2] = [0x15, 0x03];
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let builder = Client::builder().endpoints([port.local_addr().unwrap().to_string()]);
    // Only the first connection gets an answer.
    let refuse = async {
        let (mut socket, _) = port.accept().await.unwrap();
        socket.write_all(&TLS_ALERT).await.unwrap();
        socket.shutdown().await.unwrap();
        socket
    };
    let (result, _socket) = tokio::join!(builder.timeout(TIMEOUT).connect(), refuse);
    let text = result.unwrap_err().to_string();
    assert!(text.contains("the group's secret"), "{text}");
}
