//! Requests of local and remote clients.

use futures::TryStreamExt;
use futures::stream::BoxStream;
use quorate::admin::Member;
use quorate::client::LeaseGranted;
use quorate::{
    Changes, Client, Compare, Consistency, Event, KeyRange, KeyValue, LeaseId, LeaseStatus, Node,
    NodeId, Op, OpResult, Page, Reason, Result, SortBy, TxnOutcome, Watch,
};
use std::time::Duration;

/// The time to live of leases. No test waits for its end.
const TTL: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_request_works_through_local_and_remote_clients() -> Result<()> {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    let address = node.local_address().unwrap();
    let known = Client::builder().endpoints([address.to_string()]).group(node.status().group);
    let clients = [
        node.client(),
        Client::connect(vec![address.to_string()]).await?,
        known.clone().plaintext().timeout(Duration::from_secs(20)).connect().await?,
    ];
    for (number, client) in clients.into_iter().enumerate() {
        requests(client.namespace(format!("client {number}/"))).await?;
    }
    node.shutdown().await
}

async fn requests(client: Client) -> Result<()> {
    writes(&client).await?;
    reads(&client).await?;
    transactions(&client).await?;
    watches(&client).await?;
    leases(&client).await?;
    members(&client).await
}

async fn writes(client: &Client) -> Result<()> {
    let lease = client.lease_grant(TTL).await?.id;
    let first = client.put("k", "1").await?;
    let (second, before) = client.put(String::from("k"), String::from("2")).prev().await?;
    assert_eq!(before.unwrap().value, "1");
    client.put(b"k", Vec::from("3")).lease(lease).await?;
    client.put(*b"k", "").ignore_value().ignore_lease().await?;
    let found = client.get("k").await?.unwrap();
    assert_eq!((&found.value[..], found.lease), (&b"3"[..], Some(lease)));

    let made = client.put_if_absent("new", &b"1"[..]).lease(lease).await?.unwrap();
    assert_eq!(client.put_if_absent("new", found.value.clone()).await?, None);
    let changed = client.update_if("new", made, "2").await?.unwrap();
    assert_eq!(client.update_if(&found.key, first, "4").await?, None);
    assert!(!client.delete_if("new", made).await? && client.delete_if("new", changed).await?);

    assert_eq!(client.delete("absent").await?, 0);
    let deleted = client.delete(&found.key).prev().await?;
    assert_eq!(deleted, [found]);

    client.compact(second).await?;
    let error = client.get("k").at(first).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::Compacted { at } if *at >= second), "{error}");
    Ok(())
}

async fn reads(client: &Client) -> Result<()> {
    let first = client.put("r/a", "2").await?;
    let last = client.put("r/b", "1").await?;
    let old = client.get("r/a").at(first).consistency(Consistency::Serializable);
    let KeyValue { key, value, create_revision, mod_revision, version, lease, .. } =
        old.min_revision(last).await?.unwrap();
    assert_eq!((&key[..], &value[..], version, lease), (&b"r/a"[..], &b"2"[..], 1, None));
    assert_eq!((create_revision, mod_revision), (first, first));

    let range = || client.range("r/".."r0");
    let names = |page: &Page| {
        let names = page.entries.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned());
        names.collect::<Vec<_>>()
    };
    let page = range().sort(SortBy::Value).descending().limit(1).at(last).await?;
    assert_eq!((names(&page), page.more, page.count), (vec!["r/a".to_owned()], true, 2));
    assert_eq!(page.revision, last);
    let page = range().min_mod_revision(last).max_mod_revision(last).keys_only().await?;
    assert_eq!((names(&page), page.entries[0].value.is_empty()), (vec!["r/b".to_owned()], true));
    let page = range().min_create_revision(first).max_create_revision(first).await?;
    assert_eq!(names(&page), ["r/a"]);
    let counted = range().count_only().consistency(Consistency::Linearizable).min_revision(last);
    assert_eq!(counted.await?.count, 2);

    let entries: BoxStream<'static, Result<KeyValue>> = client.range(KeyRange::all()).stream();
    assert_eq!(entries.try_collect::<Vec<_>>().await?.len(), 2);
    let status = client.status().await?;
    assert!(status.revision >= last && status.leader == Some(status.id));
    Ok(())
}

async fn transactions(client: &Client) -> Result<()> {
    let lease = client.lease_grant(TTL).await?.id;
    let put = client.put("t/a", "m").lease(lease).await?;
    let outcome = client
        .txn()
        .when(Compare::exists("t/a"))
        .when(Compare::absent("t/b".."t/c"))
        .when(Compare::value("t/a").above("a"))
        .when(Compare::create_revision("t/a").equals(put))
        .when(Compare::mod_revision("t/a").below(put.next()))
        .when(Compare::version("t/a").differs(2u64))
        .when(Compare::lease("t/a").equals(lease))
        .then(Op::put("t/b", "n").lease(lease).prev())
        .then(Op::get("t/a").at(put))
        .then(Op::range("t/"..).limit(1).keys_only())
        .then(Op::txn([Compare::exists("t/c")], [], [Op::put("t/c", "o")]))
        .then(Op::delete("t/a").prev())
        .otherwise(Op::get("t/a"))
        .await?;
    let TxnOutcome { succeeded, revision, results, .. } = outcome;
    assert!(succeeded && revision > put);
    let done = results.iter().map(|result| match result {
        OpResult::Put { prev } => format!("put, {} before", prev.iter().count()),
        OpResult::Get(found) => format!("get {}", found.iter().count()),
        OpResult::Deleted { count, prev } => format!("delete {count} of {}", prev.len()),
        OpResult::Range(page) => format!("range {} of {}", page.entries.len(), page.count),
        OpResult::Txn(inner) => format!("txn {} {}", inner.succeeded, inner.results.len()),
        _ => panic!("{result:?}"),
    });
    let done: Vec<String> = done.collect();
    assert_eq!(done, ["put, 0 before", "get 1", "range 1 of 2", "txn false 1", "delete 1 of 1"]);

    let read = client.txn().then(Op::get("t/a")).consistency(Consistency::Serializable).await?;
    assert_eq!(read.results, [OpResult::Get(None)]);
    Ok(())
}

async fn watches(client: &Client) -> Result<()> {
    let old = client.put("w/a", "1").await?;
    let all = || client.watch(KeyRange::prefix("w/"));
    let mut watches: [Watch; 5] = [
        all().await?,
        all().prev().await?,
        all().from(old).puts_only().await?,
        all().with_existing().deletes_only().timeout(TTL).await?,
        all().with_existing().await?,
    ];
    assert_eq!(watches[2].position(), old);
    client.put("w/a", "2").await?;
    client.delete("w/a").await?;
    let mut seen = Vec::new();
    for (watch, count) in watches.iter_mut().zip([2, 2, 2, 1, 3]) {
        let mut events = Vec::new();
        while events.len() < count {
            let Changes { revision, events: news, .. } = watch.recv().await?;
            assert!(news.iter().all(|event| event.revision() == revision));
            events.extend(news.iter().map(describe));
        }
        seen.push(events.join(" "));
    }
    assert_eq!(seen, ["+2 -", "+2(1) -(2)", "+1 +2", "-", "+1 +2 -"]);

    // A watch is also a stream.
    client.put("w/b", "3").await?;
    let changes: Option<Changes> = watches[0].try_next().await?;
    assert_eq!(changes.unwrap().events[0].key(), "w/b");
    Ok(())
}

fn describe(event: &Event) -> String {
    let text = |kv: &KeyValue| String::from_utf8_lossy(&kv.value).into_owned();
    let before = |prev: &Option<KeyValue>| {
        prev.as_ref().map_or(String::new(), |kv| format!("({})", text(kv)))
    };
    match event {
        Event::Put { kv, prev } => format!("+{}{}", text(kv), before(prev)),
        Event::Delete { prev, .. } => format!("-{}", before(prev)),
        _ => panic!("{event:?}"),
    }
}

async fn leases(client: &Client) -> Result<()> {
    let LeaseGranted { id, ttl, .. } = client.lease_grant(TTL).id(LeaseId::from(77)).await?;
    assert_eq!((id.get(), ttl), (77, TTL));
    client.put("l/a", "1").lease(id).await?;
    assert!(client.lease_keep_alive(id).await? <= ttl);
    let LeaseStatus { id: same, ttl, remaining, keys, .. } =
        client.lease_time_to_live(id).await?.unwrap();
    assert!((same, ttl) == (id, TTL) && remaining <= ttl);
    assert_eq!(keys, ["l/a"]);
    assert!(client.lease_time_to_live(id).without_keys().await?.unwrap().keys.is_empty());
    let has_key = |leases: &[LeaseStatus]| leases.iter().any(|lease| lease.keys == ["l/a"]);
    assert!(has_key(&client.lease_list().await?));
    assert!(!has_key(&client.lease_list().without_keys().await?));
    client.lease_revoke(id).await?;
    assert_eq!(client.lease_time_to_live(id).await?, None);
    Ok(())
}

async fn members(client: &Client) -> Result<()> {
    let members = client.members().await?;
    let [Member { id, address: _, is_voter, is_leader, behind, silent_for, .. }] = &members[..]
    else {
        panic!("{members:?}")
    };
    assert!(*is_voter && *is_leader && behind.is_none_or(|behind| behind == 0));
    assert!(silent_for.is_none_or(|time| time < TTL));
    let unknown = NodeId::from(99);
    let errors = [
        client.promote_member(99).await.unwrap_err(),
        client.remove_member(unknown).await.unwrap_err(),
        client.replace_member(unknown).with(*id).await.unwrap_err(),
        client.replace_member(99).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.reason(), &Reason::MemberNotFound { node: unknown });
    }
    Ok(())
}
