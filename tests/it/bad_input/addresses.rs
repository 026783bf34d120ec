//! Addresses as people type them. An unambiguous address works in any spelling; any other is refused before a
//! connection is tried.

use super::{Kept, builder, refused};
use crate::kit::{HEARTBEAT, PATIENCE, addresses};
use futures::future::join_all;
use quorate::{Client, Error, ErrorKind, Node, NodeBuilder, Reason};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Long enough for a busy machine, and much shorter than the timeout of a request.
const AT_ONCE: Duration = Duration::from_secs(2);

/// Invalid addresses, each with a part of the expected error.
const WRONG: [(&str, &str); 7] = [
    ("127.0.0.1", "has no port: write 127.0.0.1:7401"),
    (":7401", "has no host"),
    ("", "has no address"),
    ("127.0.0.1:99999", "has no port from 1 to 65535"),
    ("udp://127.0.0.1:7401", "begins with udp://"),
    ("$HOST:7401", "has '$'"),
    ("127.0.0.1.1:7401", "has no IPv4 address"),
];

fn is_wrong_address(error: &Error, typed: &str) {
    assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{typed:?}: {error:?}");
    assert!(error.to_string().contains(&format!("{typed:?}")), "{error}");
}

#[tokio::test]
async fn a_client_connects_to_an_address_in_any_spelling() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).listen(" http://127.0.0.1:0/\n").solo().await.unwrap();
    let port = node.local_address().unwrap().port();
    let kept = Kept::write(&node.client(), "k").await;
    for typed in [
        format!(" 127.0.0.1:{port}"),
        format!("127.0.0.1:{port}\r\n"),
        format!("http://127.0.0.1:{port}/"),
        format!("[::ffff:127.0.0.1]:{port}"),
        format!("127.0.0.1:{port}, 127.0.0.1:{port},"),
        format!("LOCALHOST:{port}"),
    ] {
        let client =
            Client::connect([&typed]).await.unwrap_or_else(|why| panic!("{typed:?}: {why}"));
        kept.is_there(&client).await;
    }
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_invalid_address_is_refused_at_once_with_an_error_that_quotes_it() {
    let dir = tempfile::tempdir().unwrap();
    let (data, own) = (dir.path().join("data"), "127.0.0.1:7401");
    let node = || builder(&data).listen(own);
    let began = Instant::now();
    for (typed, text) in WRONG {
        let at = |error| is_wrong_address(&error, typed);
        at(refused(Client::connect([typed]).await, ErrorKind::InvalidInput, text));
        at(refused(node().join([typed]).await, ErrorKind::InvalidInput, text));
        at(refused(
            node().advertise(typed).join(["127.0.0.1:7402"]).await,
            ErrorKind::InvalidInput,
            text,
        ));
        at(refused(node().advertise(typed).form([own]).await, ErrorKind::InvalidInput, text));
        at(refused(builder(&data).listen(typed).solo().await, ErrorKind::InvalidInput, text));
        if !typed.is_empty() {
            // An empty address in a list is accepted: a trailing comma produces one.
            at(refused(node().form([own, typed]).await, ErrorKind::InvalidInput, text));
            at(refused(Client::connect([own, typed]).await, ErrorKind::InvalidInput, text));
        }
    }
    for nowhere in ["0.0.0.0:7401", "[::]:7401", "127.0.0.1:0"] {
        let text = "name one address, this node's own with advertise()";
        let at = |error| is_wrong_address(&error, nowhere);
        at(refused(node().advertise(nowhere).form([nowhere]).await, ErrorKind::InvalidInput, text));
        at(refused(node().advertise(nowhere).join([own]).await, ErrorKind::InvalidInput, text));
        at(refused(
            builder(&data).listen(nowhere).form([own]).await,
            ErrorKind::InvalidInput,
            text,
        ));
    }
    let closed = refused(Client::connect(["127.0.0.1:0"]).await, ErrorKind::InvalidInput, "port 0");
    is_wrong_address(&closed, "127.0.0.1:0");
    let deaf = builder(&data).advertise(own).form([own, "127.0.0.1:7402"]).await;
    refused(deaf, ErrorKind::InvalidInput, "say listen()");
    let deaf = builder(&data).advertise(own).join(["127.0.0.1:7402"]).await;
    refused(deaf, ErrorKind::InvalidInput, "say listen()");
    assert!(began.elapsed() < AT_ONCE, "the checks took {:?}", began.elapsed());
    assert!(!data.exists(), "the data directory was created");
}

/// Each founder gets the list in another spelling, and yet another one after the restart.
#[tokio::test]
async fn founders_that_spell_the_same_addresses_differently_form_one_group() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c] = [(); 3].map(|()| crate::kit::free_port());
    let lists = [
        vec![format!("127.0.0.1:{a}, 127.0.0.1:{b},\n127.0.0.1:{c}\n")],
        vec![format!("localhost:{c}"), format!("http://LOCALHOST:{a}/"), format!("localhost.:{b}")],
        vec![
            format!("[::ffff:127.0.0.1]:{b}"),
            format!("127.0.0.1:{c}"),
            format!("127.1:{a}"),
            String::new(),
        ],
    ];
    let listen =
        [format!("localhost:{a}"), format!("127.0.0.1:{b} "), format!("tcp://127.0.0.1:{c}")];
    let start = async |turn: usize| {
        let node = |member: usize| {
            let data = dir.path().join(member.to_string());
            builder(&data).listen(&listen[member]).form(lists[(member + turn) % 3].clone())
        };
        let nodes: Vec<Node> =
            join_all((0..3).map(node)).await.into_iter().map(Result::unwrap).collect();
        join_all(nodes.iter().map(Node::ready)).await.into_iter().for_each(Result::unwrap);
        nodes
    };
    let nodes = start(0).await;
    let kept = Kept::write(&nodes[0].client(), "k").await;
    let ids: Vec<_> = nodes.iter().map(Node::id).collect();
    for node in &nodes {
        kept.is_there(&node.client()).await;
    }
    join_all(nodes.into_iter().map(Node::shutdown)).await.into_iter().for_each(Result::unwrap);
    let nodes = start(1).await;
    assert_eq!(
        nodes.iter().map(Node::id).collect::<Vec<_>>(),
        ids,
        "the restart has changed node ids"
    );
    kept.check(&nodes[2].client()).await;
    join_all(nodes.into_iter().map(Node::shutdown)).await.into_iter().for_each(Result::unwrap);
}

/// A group of one founder that others can join.
async fn founder(dir: &Path) -> (Node, String) {
    let address = addresses(1).remove(0);
    let node = builder(&dir.join("founder")).listen(&address).form([&address]).await.unwrap();
    node.ready().await.unwrap();
    (node, address)
}

/// If the join succeeded, the group would have a learner that the leader cannot reach, and the node would wait for
/// ever.
#[tokio::test]
async fn a_join_is_refused_if_the_advertised_address_does_not_lead_to_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let (first, seed) = founder(dir.path()).await;
    let own = addresses(1).remove(0);
    let node = || -> NodeBuilder { builder(&dir.path().join("new")).listen(&own) };

    // No process listens at the advertised address. It may come up later, so the join retries until `patience` has
    // passed.
    let closed = addresses(1).remove(0);
    let joining = node().advertise(&closed).patience(HEARTBEAT).join([&seed]);
    let error = timeout(PATIENCE, joining).await.expect("the join does not end");
    let error = refused(
        error,
        ErrorKind::InvalidInput,
        &format!("joining node at {closed}: Connection refused"),
    );
    assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{error:?}");
    assert!(error.to_string().contains("advertise()"), "{error}");

    // Another process listens there: first a web server, then a member of another group.
    let web = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let page = web.local_addr().unwrap().to_string();
    let serve = async {
        loop {
            let (mut caller, _) = web.accept().await.unwrap();
            let _ = caller.read(&mut [0; 100]).await;
            let _ =
                caller.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").await;
        }
    };
    let alone = builder(&dir.path().join("solo")).listen("127.0.0.1:0").solo().await.unwrap();
    let other = alone.local_address().unwrap().to_string();
    let refusals = async {
        for (taken, text) in [
            (&page, "a process that is not a member answers at"),
            (&other, "a member of another group answers at"),
        ] {
            // The join fails at once and does not wait until `patience` has passed.
            let joining = timeout(PATIENCE, node().advertise(taken).join([&seed]));
            let error = refused(
                joining.await.expect("the join does not fail at once"),
                ErrorKind::InvalidInput,
                text,
            );
            assert!(matches!(error.reason(), Reason::BadMembers { .. }), "{error:?}");
            assert!(error.to_string().contains(taken.as_str()), "{error}");
        }
    };
    tokio::select! {
        () = serve => unreachable!("it serves for ever"),
        () = refusals => {}
    }
    assert_eq!(
        first.client().members().await.unwrap().len(),
        1,
        "a refused node is still a member"
    );

    // With its own address, in any spelling, the same directory can join.
    let joined =
        node().advertise(format!(" http://{own}/")).join([format!("tcp://{seed}")]).await.unwrap();
    joined.ready().await.unwrap();
    let members = first.client().members().await.unwrap();
    assert!(members.iter().any(|member| member.address == own), "{members:?}");
    for node in [joined, alone, first] {
        node.shutdown().await.unwrap();
    }
}

/// The others report which founder they cannot reach. That founder reaches them, so it learns about it from them.
#[tokio::test]
async fn an_error_tells_a_founder_that_the_others_cannot_reach_its_address() {
    let dir = tempfile::tempdir().unwrap();
    let [own, advertised, other] = [(); 3].map(|()| addresses(1).remove(0));
    let list = [advertised.clone(), other.clone()];
    let waiting = builder(&dir.path().join("other")).listen(&other).form(list.clone());
    let told = async {
        let began = Instant::now();
        loop {
            let node = builder(&dir.path().join("own")).listen(&own).advertise(&advertised);
            let error = node.patience(HEARTBEAT).form(list.clone()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            if error.to_string().contains(&format!("none of them has reached it at {advertised}")) {
                return;
            }
            // The other founder may not listen yet.
            assert!(began.elapsed() < PATIENCE, "the founder is not told: {error}");
        }
    };
    tokio::select! {
        formed = waiting => panic!("a group formed without the unreachable founder: {formed:?}"),
        () = told => {}
    }
}

/// The DNS name of a new host may take time to spread, or its port may not be open yet.
#[tokio::test]
async fn a_join_succeeds_as_soon_as_the_advertised_address_can_be_reached() {
    let dir = tempfile::tempdir().unwrap();
    let (first, seed) = founder(dir.path()).await;
    let [own, outside] = [addresses(1).remove(0), addresses(1).remove(0)];
    let joining = builder(&dir.path().join("new"))
        .listen(&own)
        .advertise(&outside)
        .patience(PATIENCE)
        .join([&seed]);
    let mut joining = std::pin::pin!(joining);
    // Longer than the leader's connection attempt for one join request.
    let early = timeout(Duration::from_secs(4), joining.as_mut()).await;
    assert!(early.is_err(), "the join gave up early: {early:?}");
    let port = TcpListener::bind(&outside).await.unwrap();
    let forward = async {
        let mut ways = tokio::task::JoinSet::new();
        loop {
            let (mut caller, _) = port.accept().await.unwrap();
            let own = own.clone();
            ways.spawn(async move {
                if let Ok(mut node) = tokio::net::TcpStream::connect(own).await {
                    let _ = tokio::io::copy_bidirectional(&mut caller, &mut node).await;
                }
            });
        }
    };
    let joined = async {
        let node = timeout(PATIENCE, joining).await.expect("the join does not succeed").unwrap();
        timeout(PATIENCE, node.ready()).await.expect("the leader does not reach the node").unwrap();
        node.shutdown().await.unwrap();
    };
    tokio::select! {
        () = forward => unreachable!("it forwards for ever"),
        () = joined => {}
    }
    first.shutdown().await.unwrap();
}
