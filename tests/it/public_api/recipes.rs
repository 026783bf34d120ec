//! Locks, elections, shared configuration, typed maps, mirrors and services.

use super::{TTL, spawnable};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quorate::recipes::config::Config;
use quorate::recipes::{Election, Leader, Leadership, LockGuard, Mirror, Registration};
use quorate::{
    Client, Codec, Compare, Error, ErrorKind, FencingToken, Map, Node, Op, Reason, Result,
    Revision, Session,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tower::discover::{Change, Discover};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Limits {
    name: String,
    per_second: u32,
}

fn limits(per_second: u32) -> Limits {
    Limits { name: "api".to_owned(), per_second }
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_elections_maps_services_and_configs_keep_their_released_api() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::builder(folder.path()).solo().await?;
    spawnable(locks(node.client())).await?;
    spawnable(elections(node.client())).await?;
    spawnable(maps(node.client())).await?;
    spawnable(services(node.client())).await?;
    let (mut config, mut mirror) = spawnable(configuration(node.client())).await?;
    node.shutdown().await?;

    let ends: [Error; 2] =
        [config.changed().await.unwrap_err(), mirror.changed().await.unwrap_err()];
    assert!(ends.iter().all(|error| error.kind() == ErrorKind::Closed));
    assert!(config.ended().is_some() && mirror.ended().is_some());
    Ok(())
}

async fn locks(client: Client) -> Result<()> {
    let session: Session = client.session(TTL).await?;
    assert!(session.is_alive() && session.ttl() == TTL);
    assert_eq!(session.run(async { 7 }).await?, 7);
    let lock: LockGuard = session.lock("job").await?;
    assert!(session.try_lock(String::from("job")).await?.is_none());
    let (first, held): (FencingToken, Compare) = (lock.token(), lock.held());
    let fenced = session.client().txn().when(held).then(Op::put("last", "7"));
    assert!(lock.run(fenced.into_future()).await??.succeeded);
    lock.release().await?;

    let lock = session.try_lock("job").await?.unwrap();
    assert!(lock.token() > first);
    let keys = client.lease_time_to_live(session.lease_id()).await?.unwrap().keys;
    assert_eq!(keys.len(), 1);
    let other = session.clone();
    session.close().await?;
    lock.lost().await;
    other.lost().await;
    assert!(!other.is_alive());
    assert_eq!(other.lock("job").await.unwrap_err().reason(), &Reason::SessionLost);
    Ok(())
}

async fn elections(client: Client) -> Result<()> {
    let session = client.session(TTL).await?;
    let election: Election = session.election("scheduler");
    let mut leaders: BoxStream<'static, Result<Option<Leader>>> = election.observe().await?;
    assert_eq!(leaders.try_next().await?, Some(None));
    let leadership: Leadership = election.campaign("one").await?;
    let Leader { name, token, .. } = leaders.try_next().await?.flatten().unwrap();
    assert_eq!((&*name, token), ("one", leadership.token()));
    leadership.proclaim(String::from("two")).await?;
    assert_eq!(election.leader().await?.unwrap().name, "two");
    let fenced = client.txn().when(leadership.held()).then(Op::put("last", "7"));
    assert!(leadership.run(fenced.into_future()).await??.succeeded);
    leadership.resign().await?;

    let led = Mutex::new(None);
    let work = async |leadership: Arc<Leadership>| {
        *led.lock().unwrap() = Some(leadership);
        Ok(())
    };
    election.lead("three", work).await?;
    let ended = led.into_inner().unwrap().unwrap();
    ended.lost().await;
    let failing = |leadership: Arc<Leadership>| async move {
        assert!(leadership.token() > token);
        Err(Reason::NoSpace.into())
    };
    let error = election.lead(String::from("four"), failing).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoSpace);
    Ok(())
}

async fn maps(client: Client) -> Result<()> {
    // Values as the released version stored them.
    let stored = [
        (Codec::Json, &br#"{"name":"api","per_second":300}"#[..]),
        (Codec::Bincode, b"\x03api\xfb\x2c\x01"),
    ];
    let lease = client.lease_grant(TTL).await?.id;
    for (codec, bytes) in stored {
        client.put("map/old", bytes).await?;
        let map: Map<Limits> = client.map("map/").codec(codec);
        assert_eq!(map.get("old").await?, Some(limits(300)));
        let mut watch = map.watch().await?;
        let written: Revision = map.put("new", &limits(300)).await?;
        assert_eq!(watch.recv().await?.revision, written);
        assert_eq!(client.get("map/new").await?.unwrap().value, bytes);

        map.put_leased("leased", &limits(1), lease).await?;
        let more = |old: Option<Limits>| old.map(|old| limits(old.per_second + 1));
        assert_eq!(map.update("leased", more).await?, Some(limits(2)));
        assert!(map.delete("old").await? && !map.delete("old").await?);
        let entries: Vec<(String, Limits)> = map.entries().await?;
        assert_eq!(entries, [("leased".to_owned(), limits(2)), ("new".to_owned(), limits(300))]);
        let mirror: Mirror<Limits> = map.mirror().await?;
        assert_eq!(mirror.get("new").as_deref(), Some(&limits(300)));
    }
    Ok(())
}

async fn services(client: Client) -> Result<()> {
    fn balance(instances: impl Discover<Key = String, Service = Arc<Limits>>) -> impl Discover {
        instances
    }
    let session = client.session(TTL).await?;
    let registration: Registration = session.register("billing", &limits(1)).await?;
    assert_eq!(registration.session().lease_id(), session.lease_id());
    let instances: Mirror<Limits> = client.discover("billing").await?;
    let mut changes = instances.clone().changes();
    let Some(Ok(Change::Insert(id, instance))) = changes.next().await else { panic!() };
    assert_eq!((&*id, &*instance), (registration.id(), &limits(1)));
    let updated: Revision = registration.update(&limits(2)).await?;
    let Some(Ok(Change::Insert(_, instance))) = changes.next().await else { panic!() };
    assert!(*instance == limits(2) && updated > Revision::from(0));
    registration.leave().await?;
    let Some(Ok(Change::Remove(gone))) = changes.next().await else { panic!() };
    assert_eq!(gone, id);
    drop(balance(changes));
    Ok(())
}

async fn configuration(client: Client) -> Result<(Config<Limits>, Mirror<Limits>)> {
    let mut config: Config<Limits> = client.config("config/api", limits(1)).await?;
    let mut mirror: Mirror<Limits> = client.mirror("config/").await?;
    let (value, revision): (Arc<Limits>, Revision) = config.current();
    assert_eq!((&*value, &config.get(), config.revision()), (&limits(1), &value, revision));
    assert!(config.set_if(&limits(2), revision).await?);
    assert!(!config.set_if(&limits(3), revision).await?);
    assert_eq!(*config.changed().await?, limits(2));
    let last = config.set(&limits(4)).await?;
    assert_eq!(*config.changed().await?, limits(4));
    assert_eq!((config.clone().get(), config.revision()), (config.get(), last));

    while mirror.revision() < last {
        mirror.changed().await?;
    }
    type Entries = Arc<BTreeMap<String, Arc<Limits>>>;
    let (entries, revision): (Entries, Revision) = mirror.current();
    assert_eq!((entries["api"].per_second, revision), (4, last));
    assert_eq!((mirror.get("api"), mirror.snapshot()), (Some(entries["api"].clone()), entries));

    client.put("config/api", "no JSON").await?;
    let next = client.put("config/other", r#"{"name":"api","per_second":5}"#).await?;
    while mirror.revision() < next {
        mirror.changed().await?;
    }
    assert_eq!(mirror.last_error().unwrap().kind(), ErrorKind::Codec);
    assert_eq!((mirror.get("api").unwrap().per_second, mirror.resyncs()), (4, 0));
    let reread: Config<Limits> = client.config("config/api", limits(6)).await?;
    assert_eq!(reread.last_error().unwrap().kind(), ErrorKind::Codec);
    assert!(reread.ended().is_none() && mirror.ended().is_none());
    Ok((config, mirror))
}
