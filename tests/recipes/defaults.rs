//! The default of a configuration applies while its key is not set, and is never stored.

use crate::kit::{SECOND, count, with_clients};
use futures::future::try_join_all;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{App, AppBuilder, Client, NodeBuilder, Reason, Result};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// A release with this default. Its leader needs a value that is derived from the setting.
fn release(default: u32) -> impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send {
    async move |_, builder: AppBuilder| {
        let main = async |app: App| {
            let limit = app.config("limit", default).await?;
            let divisor = limit.map(|limit| 1000_u32.checked_div(*limit).ok_or("zero")).await?;
            app.spawn_leader("relay", divisor, async |_, lead| {
                lead.stop_requested().await;
                anyhow::Ok(())
            });
            app.stopping().await;
            Result::<()>::Ok(())
        };
        builder.run(main).await
    }
}

async fn start(count: usize) -> Group {
    let group = Group::builder(count).anchor(MemoryAnchor::default());
    let group = group.start_service(release(20)).await.unwrap();
    group.run_for(SECOND * 2).await;
    group
}

async fn assert_leads(group: &Group, at: usize) {
    group.run_for(SECOND * 8).await;
    let app = group.app(at).await;
    group.on(at, async |_| app.readiness()).await.unwrap();
    assert!(app.leadership("relay").is_some());
}

#[tokio::test]
async fn a_release_uses_and_reports_its_own_default() {
    let group = start(1).await;
    let new = group.add_replica(release(50)).await.unwrap();
    group.run_for(SECOND * 2).await;
    let read = async |client: Client| client.admin().config_defaults("limit").await;
    let mut defaults = group.on(new, read).await.unwrap();
    defaults.sort();
    assert_eq!(defaults, ["20", "50"]);
    assert_eq!(count(&group, "limit").await, 0);

    group.on(0, async |client| client.put("limit", "30").await).await.unwrap();
    group.run_for(SECOND * 2).await;
    assert_eq!(count(&group, "quorate/config-default/").await, 0);
}

#[tokio::test]
async fn a_replica_that_restarts_without_its_store_is_ready_with_its_default() {
    let anchor = MemoryAnchor::default();
    let group = Group::builder(1).anchor(anchor.clone()).start_service(release(20)).await.unwrap();
    group.run_for(SECOND * 2).await;
    anchor.set_fault(Some(AnchorFault::Away));
    group.restart(0).await.unwrap();
    group.run_for(SECOND * 7).await;
    let app = group.app(0).await;
    group.on(0, async |_| app.readiness()).await.unwrap();
    assert!(app.leadership("relay").is_none());
}

#[tokio::test]
async fn a_fixed_member_that_restarts_alone_has_its_default_until_the_group_answers() {
    let group = Group::builder(3).fixed_members().start_service(release(20)).await.unwrap();
    group.run_for(SECOND * 2).await;
    group.kill(0).await;
    group.on(1, async |client| client.put("limit", "30").await).await.unwrap();
    group.kill(1).await;
    group.kill(2).await;
    group.restart(0).await.unwrap();
    let app = group.app(0).await;
    let limit = group.on(0, async |_| app.config("limit", 20).await).await.unwrap();
    assert!(*limit.get() == 20 && limit.is_stale());
    group.restart(1).await.unwrap();
    group.run_until(|| *limit.get() == 30 && !limit.is_stale()).await;
}

#[tokio::test]
async fn a_member_without_data_does_not_show_that_a_key_is_unset() {
    // The state of these founders is that of a new member before its first snapshot.
    let group = Group::builder(3).node(NodeBuilder::revisions_without_clock).start().await.unwrap();
    group.isolate(0).await;
    let opens = async |client: Client| {
        timeout(SECOND * 15, client.config_with("limit", 20).open_in_outage()).await
    };
    group.on(0, opens).await.unwrap_err();
}

#[tokio::test]
async fn the_default_of_a_secret_is_not_reported() {
    let group = start(1).await;
    let app = group.app(0).await;
    let _key = group.on(0, async |_| app.config("key", "secret".to_owned()).keep(0).await).await;
    group.run_for(SECOND * 2).await;
    assert_eq!(count(&group, "quorate/config-use/key/").await, 1);
    assert_eq!(count(&group, "quorate/config-default/key/").await, 0);
}

#[tokio::test]
async fn a_typo_in_place_of_the_default_is_recorded_before_a_quick_restart() {
    let group = Group::builder(1).start_service(release(20)).await.unwrap();
    group.run_for(SECOND * 4).await;
    group.on(0, async |client| client.put("limit", "typo").await).await.unwrap();
    group.run_for(SECOND / 20).await;
    assert_eq!(count(&group, "quorate/config/limit/seen").await, 1);
}

#[tokio::test]
async fn a_typo_in_place_of_the_default_stops_neither_running_processes_nor_a_rollout() {
    for (was_set, typo) in [(false, "\"200\""), (true, "\"200\""), (false, "0"), (true, "0")] {
        let group = start(1).await;
        if was_set {
            group.on(0, async |client| client.put("limit", "30").await).await.unwrap();
            group.run_for(SECOND * 2).await;
            group.on(0, async |client| client.delete("limit").await).await.unwrap();
            group.run_for(SECOND * 2).await;
        }
        group.on(0, async |client| client.put("limit", typo).await).await.unwrap();
        assert_leads(&group, 0).await;
        let new = group.add_replica(release(20)).await.unwrap();
        group.shutdown(0).await;
        assert_leads(&group, new).await;
    }
}

#[tokio::test]
async fn a_client_opens_with_its_default_in_place_of_a_refused_value_only_if_it_asks_for_that() {
    let opens = async |client: Client| -> Result<()> {
        client.put("payments", "flase").await?;
        let with_history = client.config_with("payments", true).await;
        for opened in [client.config("payments", true).await, with_history] {
            let error = opened.unwrap_err();
            assert!(matches!(error.reason(), Reason::ValueRefused { .. }), "{error}");
            assert!(error.to_string().contains("quorate config set payments"), "{error}");
        }
        assert!(*client.config_with("payments", true).allow_fallback().await?.get());
        Ok(())
    };
    with_clients(0).await.on(0, opens).await.unwrap();
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Limits {
    burst: u32,
}

#[tokio::test]
async fn updates_lose_neither_each_other_nor_unknown_fields() {
    let updates = async |client: Client| -> Result<()> {
        let check = |new: &Limits| if new.burst < 100 { Ok(()) } else { Err("too high") };
        let limits = client.config_with("limits", Limits { burst: 20 }).validate(check).await?;
        assert_eq!(limits.update(|_| {}).await?.burst, 20);
        assert_eq!(client.get("limits").await?.unwrap().value, r#"{"burst":20}"#);
        try_join_all((0..10).map(|_| limits.update(|limits| limits.burst += 1))).await?;
        assert_eq!(limits.get().burst, 30);

        client.put("limits", r#"{"burst":1,"later":true}"#).await?;
        assert_eq!(limits.update(|limits| limits.burst += 1).await?.burst, 2);
        limits.update(|limits| limits.burst = 100).await.unwrap_err();
        assert_eq!(client.get("limits").await?.unwrap().value, r#"{"burst":2,"later":true}"#);
        client.put("limits", "typo").await?;
        limits.update(|limits| limits.burst = 3).await.unwrap_err();
        Ok(())
    };
    with_clients(0).await.on(0, updates).await.unwrap();
}
