//! Tests of the commands on keys with a deadline.

use crate::auth::{ask, command};
use crate::kit::{Group, run_with_input, wait_for};
use serde_json::{Value, json};

const END: &str = "2100-01-31T18:00:00.250Z";

fn entry(group: &Group, key: &str) -> Value {
    ask(group, &format!("get {key} --json")).ok().json()["entries"][0].take()
}

#[test]
fn get_shows_the_deadline_and_put_has_to_be_told_what_becomes_of_it() {
    let group = Group::start(1);
    ask(&group, "put a 1 --keep-ttl").exits(3, "pass --ttl");
    assert!(ask(&group, "put a 1 --ttl 1h").ok().stdout.ends_with("and expires in 1h\n"));
    let deadline = entry(&group, "a")["expires_at"].take();
    ask(&group, "put a 2").exits(6, deadline.as_str().unwrap()).exits(6, "--keep-ttl");
    ask(&group, "put a 2 --if-value 1").exits(6, "--no-ttl");
    ask(&group, "put a 2 --if-absent").exits(11, "");
    ask(&group, "put a 2 --keep-ttl --no-ttl").exits(2, "cannot be used");
    ask(&group, "put a 2 --ttl 0").exits(2, "at least 1ms");
    ask(&group, "put a 2 --ttl 6M").exits(2, "minutes or months");
    ask(&group, "put a 2 --keep-ttl").ok();
    let kept = entry(&group, "a");
    assert_eq!((&kept["value"], &kept["expires_at"]), (&json!("2"), &deadline));
    assert!((3_000_000..=3_600_000).contains(&kept["remaining_ms"].as_u64().unwrap()));
    assert!(ask(&group, "get a").ok().stdout.contains("  59m"));
    assert!(ask(&group, "get a --serializable").ok().stdout.contains(deadline.as_str().unwrap()));
    assert_eq!(ask(&group, "leases --json").ok().json()["leases"], json!([]));
    ask(&group, "put a 3 --no-ttl").ok();
    assert!(entry(&group, "a")["remaining_ms"].is_null());

    group.put_leased("b", "1", "1h");
    ask(&group, "put b 2").exits(6, "with lease");
    ask(&group, "put b 2 --keep-ttl").ok();
    assert!(entry(&group, "b")["remaining_ms"].is_u64());

    ask(&group, "put c 1 --expires-at 2100-01-31T19:00:00.2509+01:00").ok();
    assert_eq!(entry(&group, "c")["expires_at"], END);
    ask(&group, "put c 1 --expires-at 2100-01-31T18:00").exits(2, "time zone");
    ask(&group, "config set c 2 --no-wait --expires-at 2001-01-01T00:00:00Z")
        .exits(2, "has passed");
    let past = ask(&group, "put c 1 --expires-at 2001-01-01T00:00:00Z").ok().stdout;
    assert!(past.contains("deleted at once"), "{past}");
    ask(&group, "config set c 2 --dry-run --keep-ttl").exits(3, "pass --ttl");
    ask(&group, "config set c 2 --dry-run --ttl 1h").exits(0, "the new value expires in 1h");
    ask(&group, "get c").exits(3, "no key");
    ask(&group, "put d 1 --ttl 300ms").ok();
    wait_for("the expiry", || ask(&group, "get d").code == Some(3));
}

#[test]
fn a_put_in_a_transaction_keeps_the_deadline_unless_it_has_a_flag() {
    let group = Group::start(1);
    let deadline_after = |operation: &str| {
        group.run(&["txn", "--then", operation]).ok();
        entry(&group, "a")["expires_at"].take()
    };
    assert_eq!(deadline_after(&format!("put a 1 --expires-at={END}")), END);
    assert_eq!(deadline_after("put a 2"), END);
    assert_eq!(deadline_after("put a 3 --keep-ttl"), END);
    assert!(deadline_after("put a 4 --ttl 1h").as_str().unwrap() < END);
    assert!(deadline_after("put a 5 --no-ttl").is_null());
    group.run(&["txn", "--then", "put a 6 --ttl 5"]).exits(2, "5s");
}

#[test]
fn an_export_carries_the_deadlines() {
    let group = Group::start(1);
    ask(&group, &format!("put a 1 --expires-at {END}")).ok();
    ask(&group, "put b 2 --expires-at 9999-12-31T23:59:59Z").ok();
    let exported = group.run(&["export", ""]).ok().stdout;
    assert_eq!(exported.lines().count(), 2);
    ask(&group, "delete a c --range").ok();
    let import = |text: &str| run_with_input(&mut command(&group, "import"), text.as_bytes());
    let expired = r#"{"key":"c","value":"3","expires_at":"2001-01-01 00:00:00z"}"#;
    ask(&group, "put c renewed").ok();
    import(&format!("{exported}{expired}")).exits(0, "left out 1 key");
    assert_eq!(ask(&group, "delete c").ok().stdout, "deleted 1 key\n");
    assert_eq!(entry(&group, "a")["expires_at"], END);
    assert_eq!(group.run(&["export", ""]).ok().stdout, exported);
    for (moment, words) in [("tomorrow", "`expires_at`"), ("9999-12-31T23:59:59-05:00", "9999")] {
        let line = json!({ "key": "d", "value": "", "expires_at": moment });
        import(&line.to_string()).exits(2, "line 1").exits(2, words);
    }
}
