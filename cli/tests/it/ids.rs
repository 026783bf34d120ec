//! Tests of the forms in which ids are accepted.

use crate::kit::Group;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread")]
async fn each_printed_form_names_its_lease_and_no_other() {
    let group = Group::start(1);
    let client = group.client().await;
    let session = client.session(TTL).await.unwrap();
    let _lock = session.lock("job").await.unwrap();
    let key = group.run(&["get", "quorate/lock/", "--prefix", "--keys-only"]).ok().stdout;
    let (key, own) = (key.trim(), session.lease_id().get());
    let (long, other_long) = (4_000_000_000_000_010, 0x4000_0000_0000_0010);
    for id in [10, 16, other_long] {
        client.lease_grant(TTL).id(id.into()).await.unwrap();
    }
    client.put("etcdctl/10", "").lease(16.into()).await.unwrap();
    client.put("config/10", "").lease(10.into()).await.unwrap();

    let put = |id: &str| group.run(&["put", "a", "1", "--json", "--lease", id]);
    for (typed, id) in [
        (key, own),
        (key.rsplit('/').next().unwrap(), own),
        (&format!("{own:X}"), own),
        ("10", 10),
        ("0000000000000010", 16),
        ("etcdctl/10", 16),
        ("4000000000000010", other_long),
    ] {
        assert_eq!(put(typed).ok().json()["lease"], id.to_string(), "{typed}");
    }
    put("config/10").exits(3, "quorate leases");
    client.lease_grant(TTL).id(long.into()).await.unwrap();
    put("4000000000000010").exits(2, "0x4000000000000010 for lease");

    group.run(&["leases", "revoke", "10"]).ok();
    group.run(&["leases", "revoke", "10"]).exits(3, "lease 10");
    assert!(client.lease_time_to_live(16.into()).await.unwrap().is_some());
    group.run(&["leases", "revoke", &format!("{own:016x}")]).ok();
    group.run(&["get", key]).exits(3, "no key");
}
