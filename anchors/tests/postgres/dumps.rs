//! The table of an encrypted anchor is open to dumps, and can hold nothing that they must not see.

use crate::create;
use crate::tables::{SCHEMAS, url_of};
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate::anchor::{Anchor, SEALED_PREFIXES};
use quorate_anchors::open;
use quorate_test_kit::{Postgres, needs};
use std::io::ErrorKind;
use std::sync::Arc;

const READS: &str = "SELECT has_table_privilege('dumper', 'quorate_anchor', 'SELECT')";

async fn shop() -> Postgres {
    let server = Postgres::new().await;
    server.execute(
        "CREATE USER shop; CREATE USER dumper; ALTER DATABASE postgres OWNER TO shop;
        GRANT CREATE ON SCHEMA public TO shop; SET ROLE shop;
        ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO dumper;
        CREATE TABLE orders ()",
    );
    server
}

/// Makes the first write of a group that has a key.
async fn create_sealed(url: &str, group: &str) -> Arc<dyn Anchor> {
    let anchor = open(url, group).unwrap();
    anchor.expect_sealed();
    assert!(anchor.swap(Record, None, group.into()).await.unwrap().is_written());
    anchor
}

#[track_caller]
fn run(server: &Postgres, program: &str, user: &str, flags: &[&str]) {
    let ran = server.program(program).args(["-d", &url_of(server, user)]).args(flags).output();
    assert!(ran.as_ref().is_ok_and(|ran| ran.status.success()), "{ran:?}");
}

#[needs(postgres)]
#[tokio::test]
async fn a_new_anchor_has_its_own_schema_and_dumps_and_clean_restores_work() {
    let mut server = shop().await;
    let anchor = create_sealed(&url_of(&server, "shop"), "billing").await;
    assert_eq!(server.value(SCHEMAS), "quorate");
    for flag in ["--format=custom", "--exclude-schema=quorate"] {
        run(&server, "pg_dump", "dumper", &["--format=custom", "--file=dump", flag]);
        run(&server, "pg_restore", "shop", &["--clean", "--if-exists", "-1", "dump"]);
        assert_eq!(anchor.read(Record).await.unwrap().unwrap().bytes, b"billing");
    }
    let writes = "SELECT has_table_privilege('dumper', 'quorate_anchor', 'INSERT, UPDATE, DELETE')";
    assert_eq!([server.value(READS), server.value(writes)], ["t", "f"]);
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_table_that_all_may_read_refuses_plain_data_and_groups_without_a_key() {
    let mut server = shop().await;
    let url = url_of(&server, "shop");
    create_sealed(&url, "mail").await;
    let anchor = create_sealed(&url, "search").await;
    let plain = anchor.swap(Backup, None, b"QANC\x01values".into()).await.unwrap_err();
    for error in [plain, create(&url, "without a key").await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.to_string().contains("QUORATE_ANCHOR_KEY"), "{error}");
    }
    assert!(anchor.swap(Backup, None, SEALED_PREFIXES[0].into()).await.unwrap().is_written());
    assert!(create(&format!("{url}?schema=plain"), "without a key").await.unwrap());
    assert_eq!(server.value(&READS.replace("quorate_anchor", "plain.quorate_anchor")), "f");
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn an_existing_table_keeps_its_place_and_its_grants() {
    let mut server = shop().await;
    let url = url_of(&server, "shop");
    assert!(create(&format!("{url}?schema=public"), "of 0.1.5").await.unwrap());
    create_sealed(&url, "mail").await;
    assert_eq!([server.value(SCHEMAS), server.value(READS)], ["public", "f"]);
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn services_with_different_users_get_a_schema_each_and_a_user_without_create_the_remedy() {
    let mut server = shop().await;
    create_sealed(&url_of(&server, "shop"), "shop").await;
    server.execute("CREATE USER mail");
    let url = url_of(&server, "mail");
    let text = create(&url, "").await.unwrap_err().to_string();
    server.execute(&text[text.find("CREATE SCHEMA").expect(&text)..]);
    create_sealed(&url, "mail").await;
    assert_eq!(server.value(SCHEMAS), "quorate quorate_mail");
    assert!(open(&url, "mail").unwrap().read(Record).await.unwrap().is_some());
    run(&server, "pg_dump", "dumper", &[]);
    server.stop().await;
}
