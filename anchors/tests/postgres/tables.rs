//! The adapter uses one table, and that table harms no other user of the database.

use crate::{create, read};
use futures::future::try_join_all;
use quorate::anchor::AnchorSlot::Record;
use quorate_anchors::open;
use quorate_test_kit::{Postgres, needs};
use std::io::ErrorKind;
use std::process::Command;

pub(crate) const SCHEMAS: &str =
    "SELECT string_agg(schemaname, ' ' ORDER BY schemaname) FROM pg_tables
    WHERE tablename = 'quorate_anchor'";

pub(crate) fn url_of(server: &Postgres, user: &str) -> String {
    format!("postgres://{user}@127.0.0.1:{}/postgres", server.port())
}

async fn content(url: &str) -> String {
    String::from_utf8(read(url).await.unwrap().unwrap().bytes).unwrap()
}

#[needs(postgres)]
#[tokio::test]
async fn another_search_path_finds_the_same_table_and_separate_services_stay_apart() {
    let mut server = Postgres::new().await;
    server.execute(
        r#"CREATE USER shop; CREATE USER next IN ROLE shop; CREATE SCHEMA AUTHORIZATION shop;
        CREATE SCHEMA AUTHORIZATION next; CREATE SCHEMA "Test's" AUTHORIZATION shop"#,
    );
    let [shop, next] = ["shop", "next"].map(|it| url_of(&server, it));
    create(&format!("{shop}?schema=shop"), "first").await.unwrap();
    assert_eq!(content(&next).await, "first");
    assert!(!create(&next, "second").await.unwrap());
    let of_stranger = read(&server.url()).await.unwrap_err();
    assert!(of_stranger.to_string().contains("schema=<name>"), "{of_stranger}");

    // Version 0.1.3 has made a table for each search path.
    assert!(create(&format!("{next}?options=-csearch_path%3Dnext"), "second").await.unwrap());
    let moved = create(&format!("{shop}?schema=Test's"), "third").await.unwrap_err();
    assert!(moved.to_string().contains("write schema=shop"), "{moved}");
    assert!(create(&(server.url() + "?schema=Test's"), "third").await.unwrap());
    assert_eq!(server.value(SCHEMAS), "Test's next shop");
    assert_eq!([content(&shop).await, content(&next).await], ["first", "second"]);

    let running = open(&next, "billing").unwrap();
    running.read(Record).await.unwrap().unwrap();
    server.execute("DROP TABLE next.quorate_anchor");
    assert_eq!(running.read(Record).await.unwrap(), None);
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn replicas_with_different_search_paths_create_one_record() {
    let mut server = Postgres::new().await;
    server.execute(
        "CREATE ROLE shop; CREATE SCHEMA a AUTHORIZATION shop; CREATE SCHEMA b AUTHORIZATION shop;
        GRANT CREATE ON DATABASE postgres TO shop;
        CREATE USER a IN ROLE shop; ALTER USER a SET role = shop; ALTER USER a SET search_path = a;
        CREATE USER b IN ROLE shop; ALTER USER b SET role = shop; ALTER USER b SET search_path = b",
    );
    let [a, b] = ["a", "b"].map(|it| url_of(&server, it));
    for _ in 0..10 {
        let (first, second) = tokio::try_join!(create(&a, "a"), create(&b, "b")).unwrap();
        assert_ne!(first, second);
        server.execute(&format!("DROP TABLE {}.quorate_anchor", server.value(SCHEMAS)));
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_new_table_joins_no_publication_and_gets_no_default_grants() {
    let mut server = Postgres::new().await;
    server.execute(
        "CREATE PUBLICATION reports FOR ALL TABLES;
        CREATE ROLE anon; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon, PUBLIC",
    );
    let error = create(&server.url(), "a").await.unwrap_err();
    assert_eq!((error.kind(), &*server.value(SCHEMAS)), (ErrorKind::InvalidInput, ""));
    let text = error.to_string();
    server.execute(&text[text.find("CREATE SCHEMA").expect(&text)..]);
    assert!(create(&server.url(), "a").await.unwrap());

    server.execute("DROP PUBLICATION reports; DROP TABLE quorate_anchor");
    assert!(create(&server.url(), "a").await.unwrap());
    let storage = "SELECT attstorage FROM pg_attribute
        WHERE attrelid = 'quorate_anchor'::regclass AND attname = 'content'";
    assert_eq!(server.value(storage), "e", "the server would compress whole saves");
    let has_any = "SELECT has_table_privilege('anon', 'quorate_anchor', 'SELECT, UPDATE, DELETE')";
    assert_eq!(server.value(has_any), "f");
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn replicas_that_start_at_once_create_a_missing_schema_and_one_record() {
    let mut server = Postgres::new().await;
    server.execute("CREATE USER shop; GRANT CREATE ON DATABASE postgres TO shop");
    let url = url_of(&server, "shop") + "?schema=quorate";
    assert_eq!(read(&url).await.unwrap(), None);
    assert_eq!(server.value("SELECT to_regnamespace('quorate')"), "");
    for _ in 0..5 {
        let created = try_join_all(["a", "b", "c", "d"].map(|record| create(&url, record))).await;
        assert_eq!(created.unwrap().into_iter().filter(|has_won| *has_won).count(), 1);
        assert_eq!(server.value(SCHEMAS), "quorate");
        server.execute("DROP SCHEMA quorate CASCADE");
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn the_statements_in_an_error_make_a_missing_schema_usable() {
    let mut server = Postgres::new().await;
    server.execute("CREATE USER shop");
    let without_right = url_of(&server, "shop") + "?schema=quorate";
    let published = server.url() + "?schema=quorate";
    for url in [without_right, published] {
        let error = create(&url, "a").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        let text = error.to_string();
        server.execute(&text[text.find("CREATE SCHEMA").expect(&text)..]);
        assert!(create(&url, "a").await.unwrap());
        server.execute("DROP SCHEMA quorate CASCADE");
        server.execute("DROP PUBLICATION IF EXISTS every; CREATE PUBLICATION every FOR ALL TABLES");
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_new_schema_in_the_address_of_an_existing_service_makes_no_second_anchor() {
    let mut server = Postgres::new().await;
    let url = |schema: &str| format!("{}?schema={schema}", server.url());
    for old in ["public", "shop"] {
        assert!(create(&url(old), "old").await.unwrap());
        let is_refused = async |new| {
            let error = create(&url(new), "new").await.unwrap_err();
            assert!(error.to_string().contains(&format!("write schema={old}")), "{error}");
        };
        is_refused("mistyped").await;
        is_refused("quorate").await;
        server.execute("CREATE SCHEMA quorate");
        is_refused("quorate").await;
        let other_service = open(&url("quorate"), "other").unwrap();
        assert!(other_service.swap(Record, None, b"other".into()).await.unwrap().is_written());
        is_refused("quorate").await;

        server.execute("DROP TABLE quorate.quorate_anchor");
        server.execute(&format!("ALTER TABLE {old}.quorate_anchor SET SCHEMA quorate"));
        assert_eq!(content(&url("quorate")).await, "old");
        assert_eq!(content(&server.url()).await, "old");
        server.execute("DROP SCHEMA quorate CASCADE");
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn without_a_key_the_log_names_each_role_whose_dump_fails_with_two_remedies_that_work() {
    let mut server = Postgres::new().await;
    server.execute(
        "CREATE USER nightly; CREATE USER weekly; CREATE USER stranger;
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO nightly;
        ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO weekly;
        ALTER DATABASE postgres SET client_min_messages = error; CREATE TABLE invoices ()",
    );
    let address = server.url() + "?schema=quorate";
    let mut creator = Command::new(std::env::current_exe().unwrap());
    creator.args(["--ignored", "--nocapture", "creates_in_a_process_of_its_own"]);
    let log = String::from_utf8(creator.env("ADDRESS", address).output().unwrap().stdout).unwrap();
    assert_eq!(log.matches("WARN").count(), 2, "{log}");
    for role in ["nightly", "weekly"] {
        let dumps = |flags: &[&str]| {
            let dump = server.program("pg_dump").args(flags).arg(url_of(&server, role)).output();
            String::from_utf8_lossy(&dump.unwrap().stdout).contains("COPY public.invoices")
        };
        let line = log.lines().find(|line| line.contains(role)).expect(&log);
        assert!(!dumps(&[]));
        assert!(line.contains("--exclude-schema=quorate"), "{line}");
        assert!(dumps(&["--exclude-schema=quorate"]));
        server.execute(&line[line.find("GRANT").expect(line)..]);
        assert!(dumps(&[]));
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "another test runs it, and reads its log"]
async fn creates_in_a_process_of_its_own() {
    let Ok(address) = std::env::var("ADDRESS") else { return };
    tracing_subscriber::fmt().with_ansi(false).init();
    create(&address, "record").await.unwrap();
}

#[needs(postgres)]
#[tokio::test]
async fn a_write_tells_its_version() {
    use quorate::anchor::{AnchorSlot::Backup, SwapOutcome};
    let server = quorate_test_kit::Postgres::new().await;
    let anchor = quorate_anchors::open(&server.url(), "billing").unwrap();
    let outcome = anchor.swap(Backup, None, vec![1]).await.unwrap();
    assert_eq!(outcome, SwapOutcome::Written(anchor.read_version(Backup).await.unwrap()));
}
