//! What a service can do before a group has served its process for the first time.

use crate::anchor::{serve, start};
use crate::kit::{SECOND, begin, finish};
use quorate::testing::{Group, MemoryAnchor};
use quorate::{App, AppBuilder, Error, ErrorKind, Result};

/// The successor of a lost replica has no group for a whole permit. Returns its index.
async fn with_successor() -> (Group, usize) {
    let group = start(1, &MemoryAnchor::default()).await.unwrap();
    group.kill(0).await;
    let successor = group.open_replica(serve).await.unwrap();
    (group, successor)
}

#[tokio::test]
async fn requests_wait_for_the_first_group_unless_they_have_a_timeout() {
    let (group, at) = with_successor().await;
    let app = group.app(at).await;
    let began = group.elapsed();
    let requests = group.on(at, async |_| {
        let client = app.client();
        let limit = app.config("limit", 1).await?;
        assert!(client.put("a", "").timeout(SECOND).await.unwrap_err().is_retryable());
        assert!(client.get("a").timeout(SECOND).await.unwrap_err().is_retryable());
        let counts = client.map::<u32>("counts/");
        let _answers = tokio::try_join!(
            limit.set(&2),
            client.put("seeded", "yes").into_future(),
            client.put("brief", "").ttl(SECOND * 60).into_future(),
            client.get("a").into_future(),
            client.watch("a").into_future(),
            client.session(SECOND * 5),
            client.config("other", 1),
            counts.update("a", |_| Some(1)),
            client.transact(async |tx| Ok::<_, Error>(tx.get("a").await?)),
        )?;
        Result::<_>::Ok(*limit.get())
    });
    assert_eq!(requests.await.unwrap(), 2);
    assert!(group.elapsed() - began > SECOND * 20, "the group came within the default timeout");
}

#[tokio::test]
async fn a_request_that_waits_for_the_first_group_ends_with_the_service() {
    let (group, at) = with_successor().await;
    let app = group.app(at).await;
    let client = app.client().clone();
    let write = begin(&group, at, async move { client.put("a", "").await }).await;
    group.on(at, async |_| app.stop()).await;
    let error = finish(&group, write).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Closed && !error.may_have_applied(), "{error}");
}

#[tokio::test]
async fn a_later_outage_ends_a_request_at_its_default_timeout() {
    let group = start(3, &MemoryAnchor::default()).await.unwrap();
    let app = group.app(0).await;
    group.isolate(0).await;
    let began = group.elapsed();
    group.on(0, async |_| app.client().put("a", "").await).await.unwrap_err();
    assert!(group.elapsed() - began < SECOND * 11);
}

#[tokio::test]
async fn the_waits_of_many_configurations_do_not_add_up() {
    for takes_default in [false, true] {
        let service = async move |_, builder: AppBuilder| {
            let main = async |app: App| {
                for number in 0..10 {
                    let builder = app.config(format!("setting-{number}"), 1);
                    if takes_default { builder.default_in_outage() } else { builder }.await?;
                }
                app.stopping().await;
                Result::<()>::Ok(())
            };
            builder.run(main).await
        };
        let builder = Group::builder(1).anchor(MemoryAnchor::default());
        let group = builder.start_service(service).await.unwrap();
        group.run_for(SECOND * 3).await;
        group.kill(0).await;
        let at = group.open_replica(service).await.unwrap();
        let app = group.app(at).await;
        group.run_for(SECOND * 10).await;
        group.on(at, async |_| app.readiness()).await.unwrap();
    }
}
