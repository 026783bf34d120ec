//! A stalled database gets no further backends, and confirms no write.

use crate::create;
use futures::future::try_join_all;
use quorate::admin::StoredGroup;
use quorate::anchor::AnchorSlot::Record;
use quorate::{Autopilot, Node};
use quorate_anchors::open;
use quorate_test_kit::{Postgres, eventually, free_address, needs, until};
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn set_standby(server: &Postgres, name: &str) {
    server.execute(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
    server.execute("SELECT pg_reload_conf()");
}

/// `THOROUGH` makes the stall last for ten minutes, with the default permit.
async fn three_replicas_outlast(begin: fn(&Postgres), end: fn(&Postgres)) {
    let seconds = if std::env::var_os("THOROUGH").is_some() { [600, 30] } else { [20, 18] };
    let [stall, permit] = seconds.map(Duration::from_secs);
    let mut server = Postgres::new().await;
    server.execute("ALTER SYSTEM SET max_prepared_transactions = 1");
    server.execute("CREATE ROLE shop; GRANT CREATE ON DATABASE postgres TO shop");
    server.stop().await;
    server.start().await;
    let anchor = || open(&(server.url() + "?options=-crole%3Dshop"), "billing").unwrap();
    StoredGroup::new(anchor(), "billing").permit(permit).plaintext().end_wait().await.unwrap();
    let replicas = ["a", "b", "c"].map(|name| {
        let node = Node::builder(server.dir().join(name)).listen(&*free_address()).plaintext();
        node.group_name("billing").autopilot(Autopilot::anchor(anchor()).permit(permit))
    });
    let replicas = try_join_all(replicas).await.unwrap();
    let client = replicas[0].client();

    begin(&server);
    let began = Instant::now();
    let mut most = 0;
    while began.elapsed() < stall {
        let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'quorate'";
        most = most.max(server.value(count).parse().unwrap());
        let pause = Duration::from_millis(300);
        let write =
            async { client.put("key", format!("{:?}", began.elapsed())).timeout(pause).await };
        _ = tokio::join!(write, sleep(pause));
    }
    println!("at most {most} backends");
    assert!((3..=8).contains(&most), "{most} backends");
    assert!(replicas.iter().all(|it| !it.health().is_ready));

    end(&server);
    for replica in &replicas {
        let config = async || replica.client().config("limit", 1).await;
        eventually("a change is saved", async || config().await?.set(&2).await).await;
    }
    drop(replicas);
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn three_replicas_have_at_most_eight_backends_under_a_table_lock() {
    three_replicas_outlast(
        |it| it.execute("BEGIN; LOCK quorate_anchor; PREPARE TRANSACTION 'maintenance'"),
        |it| it.execute("COMMIT PREPARED 'maintenance'"),
    )
    .await;
}

#[needs(postgres)]
#[tokio::test]
async fn three_replicas_have_at_most_eight_backends_without_the_standby() {
    three_replicas_outlast(|it| set_standby(it, "away"), |it| set_standby(it, "")).await;
}

#[needs(postgres)]
#[tokio::test]
async fn neither_a_swap_nor_a_read_confirms_a_commit_whose_wait_was_cancelled() {
    let mut server = Postgres::new().await;
    create(&server.url(), "old").await.unwrap();
    server.execute("ALTER SYSTEM SET client_min_messages = error");
    set_standby(&server, "away");
    server.stop().await;
    server.start().await;
    let anchor = open(&server.url(), "billing").unwrap();
    let old = anchor.read(Record).await.unwrap().map(|it| it.version);
    let statement =
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let cancel = || until("a commit waits", || server.value(statement) == "t");

    let swapped = tokio::join!(anchor.swap(Record, old, b"new".into()), cancel()).0;
    assert!(swapped.unwrap_err().to_string().contains("standby"));
    tokio::join!(anchor.read(Record), cancel()).0.unwrap_err();
    set_standby(&server, "");
    assert_eq!(anchor.read(Record).await.unwrap().unwrap().bytes, b"new");
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_refused_second_attempt_does_not_confirm_an_append_whose_wait_was_cancelled() {
    let mut server = Postgres::new().await;
    create(&server.url(), "old").await.unwrap();
    server.execute("ALTER SYSTEM SET synchronous_commit = off");
    set_standby(&server, "away");
    server.stop().await;
    server.start().await;
    let anchor = open(&server.url(), "billing").unwrap();
    let old = anchor.read_version(Record).await.unwrap().unwrap();
    let statement =
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let cancel = || until("a commit waits", || server.value(statement) == "t");
    let append = || anchor.append(old.clone(), b"new".into(), 1, b"change".into());

    let appended = tokio::join!(append(), cancel()).0;
    assert!(appended.unwrap_err().to_string().contains("standby"));
    assert!(!append().await.unwrap().is_written());
    tokio::join!(anchor.read(Record), cancel()).0.unwrap_err();
    tokio::join!(anchor.interrupt(), cancel()).0.unwrap_err();
    set_standby(&server, "");
    assert_eq!(anchor.read(Record).await.unwrap().unwrap().bytes, b"new");
    server.stop().await;
}
