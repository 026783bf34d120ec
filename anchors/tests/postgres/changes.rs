//! Appends beside other statements, and on tables that the adapter has not made.

use crate::conforms;
use futures::future::{join, try_join_all};
use quorate::anchor::AnchorSlot::Record;
use quorate::anchor::{Anchor, SwapOutcome};
use quorate_anchors::open;
use quorate_test_kit::{Postgres, needs, until};
use std::io::ErrorKind;
use std::sync::Arc;

const LEVELS: [&str; 3] = ["read committed", "repeatable read", "serializable"];

/// A server on which [`lock_record`] works.
async fn start() -> Postgres {
    let mut server = Postgres::new().await;
    server.execute("ALTER SYSTEM SET max_prepared_transactions = 1");
    server.stop().await;
    server.start().await;
    server
}

/// An anchor with a record and the change `old`. Its connections have the isolation `level`.
async fn anchor_at(server: &Postgres, level: &str, name: &str) -> (Arc<dyn Anchor>, String) {
    server.execute(&format!("ALTER USER postgres SET default_transaction_isolation = '{level}'"));
    let anchor = open(&server.url(), name).unwrap();
    let created = version(anchor.swap(Record, None, b"record".into()).await.unwrap());
    let appended = anchor.append(created, b"record".into(), 1, b"old".into()).await.unwrap();
    (anchor, version(appended))
}

fn version(outcome: SwapOutcome) -> String {
    let SwapOutcome::Written(Some(version)) = outcome else { panic!("{outcome:?}") };
    version
}

/// Runs `statements`, and commits them only when `call` waits for their lock.
async fn lock_record<T>(server: &Postgres, statements: &str, call: impl Future<Output = T>) -> T {
    server.execute(&format!("BEGIN; {statements}; PREPARE TRANSACTION 'rival'"));
    let commit = async {
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        until("the call waits", || server.value(waiting) == "1").await;
        server.execute("COMMIT PREPARED 'rival'");
    };
    join(call, commit).await.0
}

#[needs(postgres)]
#[tokio::test]
async fn the_adapter_conforms_with_the_table_and_the_grants_of_the_manual() {
    let mut server = Postgres::new().await;
    let page = include_str!("../../../docs/stores.md");
    let statements = page.split("```sql").nth(1).unwrap().split("```").next().unwrap();
    server.execute(&format!("CREATE USER billing; {statements}"));
    server.execute("ALTER USER postgres SET search_path = quorate");
    let url = format!("postgres://billing@127.0.0.1:{}/postgres?schema=quorate", server.port());
    // The checks write plain text, which the table refuses until it lacks its constraint.
    let anchor = open(&url, "billing").unwrap();
    let refusal =
        anchor.swap(quorate::anchor::AnchorSlot::Backup, None, "plain".into()).await.unwrap_err();
    assert!(refusal.to_string().contains("only encrypted data"), "{refusal}");
    server.execute("ALTER TABLE quorate.quorate_anchor DROP CONSTRAINT quorate_sealed_only");
    conforms(&server, &anchor).await.unwrap();
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn an_append_to_a_copied_table_names_the_missing_key() {
    let mut server = Postgres::new().await;
    let (anchor, old) = anchor_at(&server, LEVELS[0], "billing").await;
    server.execute("ALTER TABLE quorate_anchor DROP CONSTRAINT quorate_anchor_pkey");
    let append = || anchor.append(old.clone(), b"next".into(), 2, b"new".into());
    let error = append().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    server.execute(error.to_string().split('`').nth(1).unwrap());
    assert!(append().await.unwrap().is_written());
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_drop_that_has_waited_for_the_record_drops_all_changes_or_none() {
    let mut server = start().await;
    for level in LEVELS {
        let (anchor, old) = anchor_at(&server, level, level).await;
        let record = format!("WHERE name = '{level}' AND slot = 'record'");
        let drop = |old| anchor.append(old, b"whole".into(), 0, Vec::new());

        let append = format!(
            "UPDATE quorate_anchor SET version = gen_random_uuid() {record};
            INSERT INTO quorate_anchor VALUES ('{level}', 'change/2', gen_random_uuid(), 'new')"
        );
        let outcome = lock_record(&server, &append, drop(old)).await.unwrap();
        assert_eq!(outcome, SwapOutcome::Refused, "{level}");
        assert_eq!(anchor.read_changes().await.unwrap().len(), 2, "{level}");

        let touch = format!("UPDATE quorate_anchor SET version = version {record}");
        let present = anchor.read_version(Record).await.unwrap().unwrap();
        let outcome = lock_record(&server, &touch, drop(present)).await.unwrap();
        assert!(outcome.is_written(), "{level}");
        assert!(anchor.read_changes().await.unwrap().is_empty(), "{level}");
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn an_interruption_that_has_waited_for_an_append_returns_the_record_of_that_append() {
    let mut server = start().await;
    for level in LEVELS {
        let name = format!("{level}'s");
        let (anchor, _) = anchor_at(&server, level, &name).await;
        let append = "UPDATE quorate_anchor SET version = gen_random_uuid(), content = 'next'";
        let told = lock_record(&server, append, anchor.interrupt()).await.unwrap().unwrap();
        assert_eq!(told.bytes, b"next", "{level}");
        assert_eq!(Some(told), anchor.read(Record).await.unwrap(), "{level}");
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn serializable_groups_in_one_table_neither_refuse_nor_drop_the_changes_of_each_other() {
    let mut server = Postgres::new().await;
    let mut groups = Vec::new();
    for name in ["billing", "shop"] {
        groups.push((name, anchor_at(&server, "serializable", name).await));
    }
    let series = groups.into_iter().map(async |(name, (anchor, mut old))| {
        for number in (0..100).chain(0..100) {
            old = version(anchor.append(old, b"record".into(), number, name.into()).await?);
        }
        assert_eq!(anchor.read_changes().await?, vec![name.as_bytes(); 100]);
        std::io::Result::Ok(())
    });
    try_join_all(series).await.unwrap();
    server.stop().await;
}
