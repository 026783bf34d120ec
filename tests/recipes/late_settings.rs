//! A value that a process opens after its start concerns only the call or the work that opens it.

use crate::kit::{SECOND, compact, revision, warnings};
use quorate::recipes::Schedule;
use quorate::testing::{Group, MemoryAnchor};
use quorate::{App, AppBuilder, Reason, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

fn spawn_relay(app: &App) {
    app.spawn_leader("relay", (), async |(), lead| {
        lead.stop_requested().await;
        anyhow::Ok(())
    });
}

async fn relay(_: usize, builder: AppBuilder) -> Result<()> {
    let main = async |app: App| {
        let _limit = app.config("limit", 100).await?;
        spawn_relay(&app);
        app.stopping().await;
        Result::<()>::Ok(())
    };
    builder.run(main).await
}

async fn start(
    count: usize,
    service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
) -> Group {
    Group::builder(count).anchor(MemoryAnchor::default()).start_service(service).await.unwrap()
}

async fn put(group: &Group, at: usize, key: &str, value: &'static str) {
    group.on(at, async |client| client.put(key, value).await).await.unwrap();
}

async fn open(group: &Group, at: usize, key: &str) -> Result<u32> {
    let app = group.app(at).await;
    group.on(at, async |_| Ok(*app.config(key, 5).await?.get())).await
}

async fn assert_ready(group: &Group, processes: &[usize]) {
    for &at in processes {
        let app = group.app(at).await;
        group.on(at, async |_| app.readiness()).await.unwrap();
    }
}

/// The fencing token of the leader of the relay.
async fn token(group: &Group, at: usize) -> u64 {
    let leader = group.on(at, async |client| client.election_leader("relay").await).await;
    leader.unwrap().expect("a process leads").token.get()
}

#[tokio::test]
async fn a_wrong_value_of_a_tenant_fails_only_its_requests_and_is_reported_once() {
    warnings("");
    let group = start(2, relay).await;
    group.run_for(SECOND * 2).await;
    let before = token(&group, 0).await;
    put(&group, 0, "tenant/7/quota", r#""ten""#).await;
    for at in [0, 1, 0, 1] {
        let error = open(&group, at, "tenant/7/quota").await.unwrap_err();
        assert!(matches!(error.reason(), Reason::ValueRefused { .. }), "{error}");
        assert_eq!(open(&group, at, "tenant/8/quota").await.unwrap(), 5);
    }
    group.run_for(SECOND * 5).await;
    assert_ready(&group, &[0, 1]).await;
    assert_eq!(token(&group, 0).await, before);
    let uses = group.on(0, async |client| client.admin().config_uses("tenant/7/quota").await).await;
    let states = uses.unwrap().into_iter().map(|used| (used.refused.is_some(), used.is_blocked));
    assert_eq!(Vec::from_iter(states), [(true, false); 2]);
    assert_eq!(warnings("tenant/7/quota").len(), 2);

    put(&group, 0, "tenant/7/quota", "10").await;
    assert_eq!(open(&group, 1, "tenant/7/quota").await.unwrap(), 10);
}

#[tokio::test]
async fn a_process_that_gets_no_probes_has_started_soon_after_it_has_joined() {
    let group = start(1, relay).await;
    let unprobed = group.open_replica(relay).await.unwrap();
    group.run_for(SECOND * 10).await;
    put(&group, 0, "tenant", "ten").await;
    open(&group, unprobed, "tenant").await.unwrap_err();
    group.shutdown(0).await;
    group.run_for(SECOND * 2).await;
    token(&group, unprobed).await;
}

#[tokio::test]
async fn the_last_known_good_value_of_a_handler_outlasts_mistakes_and_a_compaction() {
    let group = start(1, relay).await;
    assert_eq!(open(&group, 0, "quota").await.unwrap(), 5);
    for value in ["0", "zero", "none"] {
        put(&group, 0, "quota", value).await;
        assert_eq!(open(&group, 0, "quota").await.unwrap(), 0);
    }
    group.run_for(SECOND).await;
    group.on(0, compact).await;
    let next = group.add_replica(relay).await.unwrap();
    for at in [0, next] {
        assert_eq!(open(&group, at, "quota").await.unwrap(), 0);
    }
}

#[tokio::test]
async fn a_handler_gets_no_value_from_before_one_that_it_has_missed() {
    let group = start(1, relay).await;
    assert_eq!(open(&group, 0, "quota").await.unwrap(), 5);
    put(&group, 0, "quota", "0").await;
    put(&group, 0, "quota", "zero").await;
    group.on(0, compact).await;
    open(&group, 0, "quota").await.unwrap_err();
}

#[tokio::test]
async fn a_handler_that_opens_a_setting_for_each_request_causes_no_writes() {
    let group = start(1, relay).await;
    for key in ["good", "mistaken"] {
        open(&group, 0, key).await.unwrap();
    }
    put(&group, 0, "mistaken", "ten").await;
    put(&group, 0, "unreadable", "ten").await;
    let requests = async || {
        for _ in 0..20 {
            assert_eq!(open(&group, 0, "good").await.unwrap(), 5);
            assert_eq!(open(&group, 0, "mistaken").await.unwrap(), 5);
            open(&group, 0, "unreadable").await.unwrap_err();
            group.run_for(SECOND / 5).await;
        }
    };
    requests().await;
    let before = revision(&group).await;
    let began = group.elapsed();
    requests().await;
    assert_eq!(revision(&group).await, before);
    assert!(group.elapsed() - began < SECOND * 10, "each request waits for the other processes");
}

async fn purging<T>(builder: AppBuilder, default: T, seen: Arc<Mutex<Vec<T>>>) -> Result<()>
where
    T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static,
{
    let main = async |app: App| {
        spawn_relay(&app);
        let nightly = Schedule::every(SECOND * 86_400)?;
        app.spawn_job("purge", nightly, (app.clone(), default, seen), async |state, _| {
            let (app, default, seen) = state;
            let retention = app.config("retention", default).await?;
            seen.lock().unwrap().push(T::clone(&retention.get()));
            anyhow::Ok(())
        });
        app.stopping().await;
        Result::<()>::Ok(())
    };
    builder.run(main).await
}

#[tokio::test]
async fn a_setting_that_only_a_job_refuses_fails_only_that_job() {
    let group = start(2, async |_, builder| purging(builder, 30, Arc::default()).await).await;
    let night = async |at| {
        group.run_for(SECOND).await;
        group.on(at, async |client| client.run_job_now("purge").await).await.unwrap();
        group.run_for(SECOND * 3).await;
    };
    put(&group, 0, "retention", "60").await;
    night(0).await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&seen);
    let retyped = async move |_, builder| purging(builder, "30d".to_owned(), shared).await;
    let new = group.rolling_update(retyped).await.unwrap();
    night(new[0]).await;
    let before = token(&group, new[0]).await;
    night(new[0]).await;
    assert_ready(&group, &new).await;
    assert_eq!(token(&group, new[0]).await, before);

    put(&group, new[0], "retention", r#""90d""#).await;
    night(new[0]).await;
    assert_eq!(*seen.lock().unwrap(), ["90d"]);
}

#[tokio::test]
async fn a_running_process_goes_on_with_its_default_after_a_reset_and_a_mistake() {
    let group = start(1, relay).await;
    group.on(0, async |client| client.delete("limit").await).await.unwrap();
    put(&group, 0, "limit", "ten").await;
    group.run_for(SECOND * 3).await;
    assert_ready(&group, &[0]).await;
    let leader = group.on(0, async |client| client.election_leader("relay").await).await;
    assert!(leader.unwrap().is_some());
}

#[tokio::test]
async fn a_process_that_derives_nothing_or_something_else_accepts_no_derived_value() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&seen);
    let service = async move |_, builder: AppBuilder| {
        let main = async |app: App| {
            let upstream = app.config("upstream", "10.0.0.1:80".to_owned()).await?;
            let _length = upstream.map(|text| anyhow::Ok(text.len())).await?;
            app.spawn_leader("relay", (upstream, shared), async |(upstream, seen), lead| {
                let address = upstream.map(|text| text.parse::<SocketAddr>()).await?;
                seen.lock().unwrap().push(address.get().port());
                lead.stop_requested().await;
                anyhow::Ok(())
            });
            app.stopping().await;
            Result::<()>::Ok(())
        };
        builder.run(main).await
    };
    let group = start(3, service).await;
    group.run_until(|| seen.lock().unwrap().len() == 1).await;
    put(&group, 0, "upstream", r#""10.0.0.2""#).await;
    group.run_for(SECOND).await;
    group.on(0, async |client| client.admin().ask_to_step_down("relay").await).await.unwrap();
    group.run_for(SECOND * 8).await;
    assert_eq!(*seen.lock().unwrap(), [80, 80]);
    assert_ready(&group, &[0, 1, 2]).await;
}
