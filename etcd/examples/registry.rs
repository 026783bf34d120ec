//! Uses a group of three as Kubernetes' API server uses etcd, with nothing but etcd's protocol:
//!
//! - 10,000 objects below `/registry/`, each created by a transaction that fails if the key exists;
//! - a cache that lists them in pages of one revision, and then watches from that revision;
//! - a request for progress every 100 ms, by which the cache knows that it is current;
//! - controllers that update the same objects optimistically, and retry after a conflict;
//! - a compactor that removes the history under the running watch.
//!
//! Run it with `cargo run -p quorate-etcd --example registry`.

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{try_join_all, try_join3};
use futures::{StreamExt, TryStreamExt, stream};
use quorate::Node;
use quorate_etcd::client::GrpcClient;
use quorate_etcd::messages::compare::{CompareTarget, TargetUnion};
use quorate_etcd::messages::request_op::Request;
use quorate_etcd::messages::response_op::Response;
use quorate_etcd::messages::watch_request::RequestUnion;
use quorate_etcd::messages::*;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, interval};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
/// The objects by key.
type Objects = BTreeMap<Bytes, KeyValue>;

const OBJECTS: usize = 10_000;
const KINDS: [&str; 4] = ["pods", "configmaps", "secrets", "leases"];
const CONTROLLERS: u8 = 4;
const UPDATES: usize = 50;

#[tokio::main]
async fn main() -> Result {
    let dir = tempfile::tempdir()?;
    let peers = [free_address()?, free_address()?, free_address()?];
    let member = |index: usize| {
        let builder = Node::builder(dir.path().join(index.to_string())).keep_all_history();
        builder.listen(&peers[index]).form(peers.clone())
    };
    let nodes = try_join_all((0..3).map(member)).await?;
    try_join_all(nodes.iter().map(Node::ready)).await?;
    let (mut servers, mut clients) = (Vec::new(), Vec::new());
    for node in &nodes {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, stream) =
            (listener.local_addr()?, TcpStream::connect(listener.local_addr()?).await?);
        stream.set_nodelay(true)?;
        servers.push(quorate_etcd::serve(node, listener));
        clients.push(GrpcClient::new(stream, format!("http://{address}").parse()?).await?);
    }
    tokio::select! {
        Err(error) = try_join_all(servers) => return Err(error.into()),
        done = api_server(&clients) => done?,
    }
    try_join_all(nodes.into_iter().map(Node::shutdown)).await?;
    Ok(())
}

/// Each of the three `clients` is connected to another member.
async fn api_server(clients: &[GrpcClient]) -> Result {
    let creations = stream::iter(0..OBJECTS)
        .map(|index| write_if(&clients[index % 3], key(index), 0, vec![0; 300].into()));
    creations.buffer_unordered(200).try_for_each(async |_| Ok(())).await?;
    let (objects, listed_at) = list(&clients[0]).await?;
    println!("listed {} objects at revision {listed_at}", objects.len());

    let (cached_to, cached) = watch::channel(listed_at);
    let (end_at, end) = watch::channel(i64::MAX);
    let controllers = async {
        let conflicts =
            try_join_all((0..CONTROLLERS).map(|id| controller(&clients[usize::from(id) % 3], id)))
                .await?;
        println!(
            "{} updates, after {} conflicts",
            usize::from(CONTROLLERS) * UPDATES,
            conflicts.iter().sum::<u32>()
        );
        // This key is outside of the registry, so only progress can tell the cache about its revision.
        let (written, asked) = (put(&clients[1], "outside").await?, Instant::now());
        cached.clone().wait_for(|revision| *revision >= written).await?;
        println!("the cache knew that it had revision {written} after {:.0?}", asked.elapsed());
        Ok(end_at.send(written)?)
    };
    let cache = cache(&clients[0], objects, cached_to, end);
    let (objects, (), compactions) =
        try_join3(cache, controllers, compactor(&clients[2], cached.clone())).await?;

    let (stored, _) = list(&clients[1]).await?;
    let updates: usize = stored.values().map(|kv| kv.value.len() - 300).sum();
    assert!(objects == stored && stored.len() == OBJECTS, "the cache differs from the registry");
    assert_eq!(updates, usize::from(CONTROLLERS) * UPDATES, "an update was lost");
    println!("after {compactions} compactions, the cache equals the registry");

    let (_requests, answers) = watch_registry(&clients[0], listed_at).await?;
    let ended = answers.try_filter(|answer| std::future::ready(answer.canceled)).try_next().await?;
    let oldest = ended.ok_or("the stream has ended")?.compact_revision;
    assert!(oldest > listed_at);
    println!(
        "a watch from revision {listed_at} is told to list again: the history begins at {oldest}"
    );
    Ok(())
}

fn key(index: usize) -> Bytes {
    format!("/registry/{}/namespace-{}/object-{index}", KINDS[index % 4], index % 50).into()
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

async fn put(etcd: &GrpcClient, key: &'static str) -> Result<i64> {
    let request = PutRequest { key: key.into(), ..Default::default() };
    Ok(revision(etcd.call::<PutResponse>("/etcdserverpb.KV/Put", request).await?.header))
}

/// Writes an object if its last write was at `mod_revision`, where 0 means that it must not exist. After a conflict, returns
/// the object as it is.
async fn write_if(
    etcd: &GrpcClient,
    key: Bytes,
    mod_revision: i64,
    value: Bytes,
) -> Result<Option<KeyValue>> {
    let (target, target_union) =
        (CompareTarget::Mod.into(), Some(TargetUnion::ModRevision(mod_revision)));
    let put = Request::RequestPut(PutRequest { key: key.clone(), value, ..Default::default() });
    let get = Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
    let request = TxnRequest {
        compare: vec![Compare { key, target, target_union, ..Default::default() }],
        success: vec![RequestOp { request: Some(put) }],
        failure: vec![RequestOp { request: Some(get) }],
    };
    let mut answer: TxnResponse = etcd.call("/etcdserverpb.KV/Txn", request).await?;
    Ok(match answer.responses.pop().and_then(|it| it.response) {
        Some(Response::ResponseRange(mut present)) => present.kvs.pop(),
        _ => None,
    })
}

/// Reads the registry in pages of 500 objects, all at the revision of the first page.
async fn list(etcd: &GrpcClient) -> Result<(Objects, i64)> {
    let mut objects = Objects::new();
    let mut request = RangeRequest {
        key: "/registry/".into(),
        range_end: "/registry0".into(),
        limit: 500,
        ..Default::default()
    };
    loop {
        let page: RangeResponse = etcd.call("/etcdserverpb.KV/Range", request.clone()).await?;
        if request.revision == 0 {
            request.revision = revision(page.header);
        }
        objects.extend(page.kvs.into_iter().map(|kv| (kv.key.clone(), kv)));
        match objects.last_key_value() {
            Some((last, _)) if page.more => request.key = [last, &b"\0"[..]].concat().into(),
            _ => return Ok((objects, request.revision)),
        }
    }
}

type Answers = stream::BoxStream<'static, std::result::Result<WatchResponse, tonic::Status>>;

async fn watch_registry(
    etcd: &GrpcClient,
    after: i64,
) -> Result<(mpsc::UnboundedSender<RequestUnion>, Answers)> {
    let (requests, sent) = mpsc::unbounded();
    requests.unbounded_send(RequestUnion::CreateRequest(WatchCreateRequest {
        key: "/registry/".into(),
        range_end: "/registry0".into(),
        start_revision: after + 1,
        prev_kv: true,
        ..Default::default()
    }))?;
    let sent = sent.map(|request| WatchRequest { request_union: Some(request) });
    Ok((requests, etcd.stream("/etcdserverpb.Watch/Watch", sent).await?))
}

/// Keeps `objects` current, and publishes the revision that they have, until `end` names one that is reached.
async fn cache(
    etcd: &GrpcClient,
    mut objects: Objects,
    cached_to: watch::Sender<i64>,
    end: watch::Receiver<i64>,
) -> Result<Objects> {
    let listed_at = *cached_to.borrow();
    let (requests, mut answers) = watch_registry(etcd, listed_at).await?;
    let mut timer = interval(Duration::from_millis(100));
    while *cached_to.borrow() < *end.borrow() {
        let answer = tokio::select! {
            answer = answers.try_next() => answer?.ok_or("the stream has ended")?,
            _ = timer.tick() => {
                requests.unbounded_send(RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
                continue;
            }
        };
        assert!(!answer.canceled, "{answer:?}");
        for Event { kv, prev_kv, .. } in answer.events {
            let kv = kv.ok_or("an event has no key")?;
            assert!(kv.mod_revision > *cached_to.borrow(), "an event has come after its progress");
            assert_eq!(objects.insert(kv.key.clone(), kv), prev_kv, "an event is missing");
        }
        if !answer.created {
            assert!(cached_to.send_replace(revision(answer.header)) <= revision(answer.header));
        }
    }
    Ok(objects)
}

/// Appends its id to five objects in turn, which the other controllers change too. Returns the number of conflicts.
async fn controller(etcd: &GrpcClient, id: u8) -> Result<u32> {
    let mut conflicts = 0;
    for update in 0..UPDATES {
        let get = RangeRequest { key: key(update % 5), ..Default::default() };
        let mut known = etcd.call::<RangeResponse>("/etcdserverpb.KV/Range", get).await?.kvs.pop();
        while let Some(object) = known {
            let value = [&object.value[..], &[id]].concat().into();
            known = write_if(etcd, object.key, object.mod_revision, value).await?;
            conflicts += u32::from(known.is_some());
        }
    }
    Ok(conflicts)
}

/// Compacts the history up to the revision of the cache, after every 20 revisions. Returns how often it has.
async fn compactor(etcd: &GrpcClient, mut cached: watch::Receiver<i64>) -> Result<u32> {
    let (mut compactions, mut compacted) = (0, *cached.borrow());
    while let Ok(revision) =
        cached.wait_for(|revision| *revision >= compacted + 20).await.map(|it| *it)
    {
        etcd.call::<CompactionResponse>(
            "/etcdserverpb.KV/Compact",
            CompactionRequest { revision, physical: false },
        )
        .await?;
        (compactions, compacted) = (compactions + 1, revision);
    }
    Ok(compactions)
}

#[test]
fn the_patterns_of_kubernetes_hold() {
    main().unwrap();
}

/// A free address on this machine. The closed connection leaves the port in TIME_WAIT: for a minute the system does not choose it for
/// another socket, but a member can listen on it.
fn free_address() -> std::io::Result<String> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    Ok(port.accept()?.0.local_addr()?.to_string())
}
