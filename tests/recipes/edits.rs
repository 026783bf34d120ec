//! The contract of an edit, through each call that makes one. The rules for each shape of value
//! have their tests in `src/client/value/edit`.

use crate::anchor::{serve, start};
use crate::kit::*;
use quorate::testing::{AnchorFault, MemoryAnchor};
use quorate::{Client, ErrorKind, MapChange, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::HashSet;
use tokio::time::timeout;

const CALLS: [&str; 6] = ["update", "update_if", "put_in", "Config::update", "set", "set_if"];

trait Stored: Serialize + DeserializeOwned + Default + Send + Sync + 'static {}
impl<T: Serialize + DeserializeOwned + Default + Send + Sync + 'static> Stored for T {}

/// Changes the value of the key `call` through the call of that name.
async fn edit<T: Stored>(client: &Client, call: &str, change: fn(&mut T)) -> Result<()> {
    let map = client.map::<T>("");
    let entry = map.entry(call).await?.unwrap();
    let changed = |mut value: T| {
        change(&mut value);
        value
    };
    let config = async || client.config(call, T::default()).await;
    match call {
        "update" => drop(map.update(call, |value| value.map(changed)).await?),
        "update_if" => {
            map.update_if(call, entry.revision, &changed(entry.value)).await?.unwrap();
        }
        "put_in" => {
            let edit = client.transact(async |tx| {
                let value = map.get_in(tx, call).await?.unwrap();
                map.put_in(tx, call, &changed(value))
            });
            edit.await?;
        }
        "Config::update" => drop(config().await?.update(change).await?),
        "set" => _ = config().await?.set(&changed(entry.value)).await?,
        _ => assert!(config().await?.set_if(&changed(entry.value), entry.revision).await?),
    }
    Ok(())
}

async fn with_each_call(test: impl AsyncFn(&Client, &str) -> Result<()>) {
    let group = with_clients(1).await;
    for call in CALLS {
        group.on(1, async |client| test(&client, call).await).await.unwrap();
    }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Hook {
    url: String,
    #[serde(default)]
    is_paused: bool,
}

#[tokio::test]
async fn an_edit_removes_the_right_item_of_a_set() {
    type Seats = HashSet<(u8, u8)>;
    with_each_call(async |client, call| {
        let (shows, mut hall) = (client.map::<Seats>(""), Seats::new());
        hall.extend((0..100).map(|seat| (seat / 10, seat % 10)));
        shows.put(call, &hall).await?;
        edit(client, call, |seats: &mut Seats| _ = seats.remove(&(3, 7))).await?;
        hall.remove(&(3, 7));
        assert_eq!(shows.get(call).await?, Some(hall), "{call}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn an_edit_stores_a_choice_that_equals_the_default() {
    with_each_call(async |client, call| {
        let newer = client.map::<Value>("");
        newer.put(call, &json!({"url": "a"})).await?;
        edit(client, call, |hook: &mut Hook| hook.is_paused = false).await?;
        assert_eq!(newer.get(call).await?.unwrap()["is_paused"], false, "{call}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn an_edit_that_needs_a_guess_fails_and_changes_nothing() {
    with_each_call(async |client, call| {
        let newer = client.map::<Value>("");
        let hook = |url: &str| json!({"url": url, "is_paused": false, "token": url});
        let revision = newer.put(call, &json!([hook("a"), hook("b")])).await?;
        let replace = |hooks: &mut Vec<Hook>| hooks[1].url = "c".into();
        assert_eq!(edit(client, call, replace).await.unwrap_err().kind(), ErrorKind::Codec);
        assert_eq!(newer.entry(call).await?.unwrap().revision, revision, "{call}");

        edit(client, call, |hooks: &mut Vec<Hook>| _ = hooks.remove(0)).await?;
        edit(client, call, |hooks: &mut Vec<Hook>| hooks.push(Hook::default())).await?;
        let added = json!({"url": "", "is_paused": false});
        assert_eq!(newer.get(call).await?, Some(json!([hook("b"), added])), "{call}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn only_update_and_set_leave_an_unchanged_entry_unwritten() {
    with_each_call(async |client, call| {
        let revision = client.put(call, r#"{ "next": 1, "url": "a", "is_paused": true }"#).await?;
        edit(client, call, |_: &mut Hook| {}).await?;
        let is_written = client.get(call).await?.unwrap().mod_revision != revision;
        assert_eq!(is_written, ["update_if", "put_in", "set_if"].contains(&call), "{call}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_loop_that_watches_and_updates_comes_to_rest() {
    let reconcile = async |client: Client| -> Result<()> {
        let zones = client.map::<HashSet<u8>>("zones/");
        zones.put("acme", &HashSet::new()).await?;
        let (mut watch, mut revisions) = (zones.watch().await?, Vec::new());
        while let Ok(batch) = timeout(SECOND, watch.recv()).await {
            for change in batch?.changes {
                let MapChange::Put(entry) = change else { continue };
                let update = zones.update(&entry.key, |_| Some((0..20).collect()));
                revisions.push(update.with_revision().await?.1);
                assert!(revisions.len() <= 2, "{revisions:?}");
                client.put("other", "").await?;
            }
        }
        assert_eq!(revisions, [zones.entry("acme").await?.unwrap().revision; 2]);
        Ok(())
    };
    with_clients(1).await.on(1, reconcile).await.unwrap();
}

#[tokio::test]
async fn an_update_without_a_change_returns_only_when_its_entry_is_saved() {
    let anchor = MemoryAnchor::default();
    let group = start(1, &anchor).await.unwrap();
    let in_outage = group.on(0, async |client| {
        let setting = client.config("setting", 0).await?;
        anchor.set_fault(Some(AnchorFault::Away));
        for key in ["entry", "setting"] {
            client.unsaved().put(key, "1").await?;
        }
        let entries = client.map::<u32>("");
        let (entry, setting) =
            tokio::join!(entries.update("entry", |_| Some(1)), setting.update(|value| *value = 1));
        assert_eq!(
            [entry.unwrap_err().kind(), setting.unwrap_err().kind()],
            [ErrorKind::NotSaved; 2]
        );
        client.unsaved().map::<u32>("").update("entry", |_| Some(1)).await?;
        anchor.set_fault(None);
        entries.update("entry", |_| Some(1)).with_revision().await
    });
    let (_, revision) = in_outage.await.unwrap();
    group.kill(0).await;

    let next = group.add_replica(serve).await.unwrap();
    let recovered = group.on(next, async |client| {
        client.map::<u32>("").update("entry", |old| old).with_revision().await
    });
    assert_eq!(recovered.await.unwrap(), (Some(1), revision));
}

#[tokio::test]
async fn set_keeps_the_unknown_fields_of_a_value_that_other_processes_keep_changing() {
    let group = with_clients(1).await;
    let newer = group.on(0, async |client| client.map::<Value>("")).await;
    let count = async move {
        for count in 0..300 {
            let raise = |old: Option<Value>| {
                assert_eq!(old.map_or(json!(0), |old| old["count"].clone()), count);
                Some(json!({"url": "a", "count": count + 1}))
            };
            newer.update("hook", raise).await.unwrap();
        }
    };
    let hook =
        group.on(1, async |client| client.config("hook", Hook::default()).await).await.unwrap();
    let mut counting = None;
    group.on(0, async |_| counting = Some(tokio::spawn(count))).await;
    let counting = counting.unwrap();
    let set = async |client: Client| {
        while !counting.is_finished() {
            if client.get("hook").await.unwrap().is_some() {
                hook.set(&Hook { url: "b".into(), is_paused: true }).await.unwrap();
            }
        }
    };
    group.on(1, set).await;
    finish(&group, counting).await;
}

#[tokio::test]
async fn set_keeps_a_newer_variant_and_does_not_overwrite_what_it_cannot_read() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Mode {
        #[serde(other)]
        Unknown,
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Routing {
        mode: Mode,
        weight: u8,
    }
    let weighing = |weight| Routing { mode: Mode::Unknown, weight };
    let test = async |client: Client| -> Result<()> {
        let stored = async || client.get("routing").await.unwrap().unwrap().value;
        let routing = client.config_with("routing", weighing(0)).deny_unknown_fields().await?;
        client.put("routing", r#"{"mode":"Sticky","weight":1}"#).await?;
        routing.set(&weighing(2)).await?;
        assert_eq!(stored().await, r#"{"mode":"Sticky","weight":2}"#);

        let newer = r#"{"mode":"Sticky","weight":0.5,"cookie":"id"}"#;
        client.put("routing", newer).await?;
        let error = routing.set(&weighing(3)).await.unwrap_err().to_string();
        assert!(error.contains("`cookie`") && stored().await == newer, "{error}");
        routing.replace(&weighing(3)).await?;
        assert_eq!(stored().await, r#"{"mode":"Unknown","weight":3}"#);
        Ok(())
    };
    with_clients(0).await.on(0, test).await.unwrap();
}
