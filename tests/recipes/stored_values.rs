//! Values that another release or an operator has written: unknown fields, and the same bytes.

use crate::kit::*;
use quorate::{Client, Result};
use serde::{Deserialize, Serialize};
use std::sync::Mutex;
use tokio::time::{sleep, timeout};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Old {
    rate: u32,
}

async fn on_a_client(work: impl AsyncFnOnce(Client) -> Result<()>) {
    warnings("");
    with_clients(1).await.on(1, work).await.unwrap();
}

#[tokio::test]
async fn a_configuration_names_keeps_or_refuses_unknown_fields() {
    on_a_client(async |client| {
        let mut old = client.config_with("api", Old { rate: 1 }).await?;
        let strict = client.config_with("api", Old { rate: 1 }).deny_unknown_fields().await?;
        let revision = client.put("api", r#"{"rate":2,"readonly":true}"#).await?;
        old.changed().await?;
        assert!(old.set_if(&Old { rate: 3 }, revision).await?);
        old.set(&Old { rate: 4 }).await?;
        assert_eq!(client.get("api").await?.unwrap().value, r#"{"rate":4,"readonly":true}"#);
        assert!(warnings("readonly").iter().any(|it| it.contains("have no effect")));
        assert!(strict.last_error().unwrap().to_string().contains("readonly"));
        assert_eq!(strict.get().rate, 1);
        strict.set(&Old { rate: 5 }).await?;
        assert!(warnings("readonly").iter().any(|it| it.contains("drops")));
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_map_keeps_unknown_fields_in_updates_and_transactions_and_warns_before_a_put() {
    on_a_client(async |client| {
        let map = client.map::<Old>("m/");
        client.put("m/a", r#"{"rate":1,"of_next_release":1}"#).await?;
        map.update("a", |_| Some(Old { rate: 2 })).await?;
        let raise = client.transact(async |tx| {
            let rate = map.get_in(tx, "a").await?.unwrap().rate;
            map.put_in(tx, "a", &Old { rate })?;
            map.put_in(tx, "a", &Old { rate: rate + 1 })
        });
        raise.await?;
        assert_eq!(client.get("m/a").await?.unwrap().value, r#"{"rate":3,"of_next_release":1}"#);
        map.get("a").await?;
        map.entries().await?;
        assert_eq!(warnings("of_next_release").len(), 1);
        client.put("other/a", r#"{"rate":1,"of_next_release":1}"#).await?;
        client.transact(async |tx| client.map::<Old>("other/").entries_in(tx).await).await?;
        assert_eq!(warnings("of_next_release").len(), 2);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn the_same_bytes_cause_no_reload_no_copy_and_no_conflict() {
    on_a_client(async |client| {
        let mut limit = client.config_with("limit", 100u32).await?;
        let first = limit.set(&1).await?;
        limit.changed().await?;
        let mut derived = limit.map(|it| u8::try_from(*it)).await?;
        assert_eq!(limit.set(&1).await?, first);
        for _ in 0..25 {
            client.put("limit", "1").await?;
        }
        limit.rollback(limit.rollback(first).await?).await?;
        let _restarted = client.config_with("limit", 100u32).await?;
        timeout(3 * SECOND, limit.changed()).await.unwrap_err();
        timeout(SECOND, derived.changed()).await.unwrap_err();
        assert_eq!(derived.revision(), limit.revision());
        let copies = async || client.range(quorate::KeyRange::prefix("quorate/config/")).await;
        assert_eq!(copies().await?.count, 2, "one copy, and the revision of the last rewrite");
        assert!(limit.set_if(&2, first).await?);
        limit.set(&1).await?;
        assert!(!limit.set_if(&3, first).await?, "the value was another one in between");
        assert!(limit.history().await?.iter().map(|it| it.value).eq([1, 2, 1, 100]));

        client.delete("limit").await?;
        client.put("limit", "1").await?;
        sleep(3 * SECOND).await;
        client.put("limit", "bad").await?;
        compact(client.clone()).await;
        assert_eq!(*client.config_with("limit", 100u32).await?.get(), 1);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_process_reads_its_own_write_and_a_late_event_does_not_undo_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = quorate::Node::builder(dir.path()).solo().await.unwrap();
    // The check of this value holds the watch back until the gate is dropped.
    let (gate, wait) = std::sync::mpsc::channel::<()>();
    let wait = Mutex::new(wait);
    let (checked, mut has_checked) = tokio::sync::watch::channel(0);
    let check = move |value: &u32| {
        checked.send_replace(*value);
        if *value >= 100 {
            _ = wait.lock().unwrap().recv();
        }
        Ok::<_, String>(())
    };
    let limit = node.client().config_with("limit", 0).keep(0).validate(check).await.unwrap();
    for late in ["100", "101"] {
        node.client().put("limit", late).await.unwrap();
    }
    let revision = limit.set(&1).await.unwrap();
    assert_eq!(*limit.get(), 1);
    assert!(limit.set_if(&2, revision).await.unwrap());
    gate.send(()).unwrap();
    has_checked.wait_for(|it| *it == 101).await.unwrap();
    assert_eq!(*limit.get(), 2);
}

#[tokio::test]
async fn concurrent_writes_of_the_same_bytes_do_not_conflict() {
    on_a_client(async |client| {
        let limit = client.config("limit", 1).await?;
        let seen = limit.set(&1).await?;
        assert_eq!(tokio::try_join!(limit.set_if(&1, seen), limit.set_if(&1, seen))?, (true, true));
        compact(client.clone()).await;
        assert!(limit.set_if(&2, seen).await?);
        compact(client.clone()).await;
        assert!(!limit.set_if(&3, seen).await?);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_write_of_the_same_bytes_repeats_a_build_that_has_failed() {
    on_a_client(async |client| {
        let results = Mutex::new(vec![Ok(2), Err("the file is missing"), Ok(1)]);
        let build = move |_: &u32| results.lock().unwrap().pop().unwrap();
        let mut derived = client.config("file", 1).await?.map(build).await?;
        client.put("file", "2").await?;
        timeout(SECOND, derived.changed()).await.unwrap_err();
        client.put("file", "2").await?;
        assert_eq!(*derived.changed().await?, 2);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_read_decodes_once_and_a_write_keeps_the_name_that_the_type_has_read() {
    static SEEN: Mutex<Vec<String>> = Mutex::new(Vec::new());
    #[derive(Serialize, Deserialize)]
    #[serde(from = "serde_json::Value")]
    struct Switch {
        enabled: bool,
    }
    impl From<serde_json::Value> for Switch {
        fn from(it: serde_json::Value) -> Self {
            SEEN.lock().unwrap().push(it.to_string());
            Self { enabled: it.get("active").unwrap_or(&it["enabled"]) == true }
        }
    }
    on_a_client(async |client| {
        let [old, new] = [r#"{"active":true}"#, r#"{"active":false}"#];
        client.put("switch", old).await?;
        assert!(client.map::<Switch>("").get("switch").await?.unwrap().enabled);
        assert_eq!(*SEEN.lock().unwrap(), [old]);
        let switch = client.config("switch", Switch { enabled: false }).await?;
        switch.set(&Switch { enabled: false }).await?;
        assert_eq!(client.get("switch").await?.unwrap().value, new);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_caller_can_remove_a_field_wait_for_its_set_and_return_to_a_rewrite() {
    on_a_client(async |client| {
        for key in ["a", "b"] {
            client.put(key, r#"{"rate":1,"password":"x"}"#).await?;
        }
        client.map::<Old>("").drop_unknown_fields().update("a", |it| it).await?;
        client.config("b", Old { rate: 0 }).await?.replace(&Old { rate: 1 }).await?;
        for key in ["a", "b"] {
            assert_eq!(client.get(key).await?.unwrap().value, r#"{"rate":1}"#);
        }

        let mut limit = client.config_with("limit", 100).await?;
        let rewrite = client.put("limit", "100").await?;
        assert_eq!(limit.set(&100).await?, rewrite);
        assert_eq!(*limit.changed().await?, 100);
        let refused = client.put("limit", "bad").await?;
        client.compact(limit.set(&1).await?).await?;
        limit.rollback(refused).await.unwrap_err();
        limit.rollback(rewrite).await?;
        assert_eq!(*limit.get(), 100);
        Ok(())
    })
    .await;
}
