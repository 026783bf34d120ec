//! A node does not announce an address in a version of IP on which it does not listen.
//!
//! Each test runs in a network namespace of its own, whose only link leads back into it.

use crate::kit::alone::is_alone_by;
use quorate::testing::MemoryAnchor;
use quorate::{Autopilot, Client, Error, Node, NodeBuilder, Reason};
use quorate_test_kit::needs;
use std::net::TcpListener;
use std::path::Path;

const LINK: &str = "ip link set lo up; ip link add v0 type veth peer name v1; \
                    ip link set v0 up; ip link set v1 up";
const IPV6: &str = "ip addr add 2001:db8::2/64 dev v0 nodad; ip -6 route add default dev v0";
const IPV4: &str = "ip addr add 198.51.100.2/24 dev v0; ip route add default dev v0";
const NAME: &str = "hosts=$(mktemp); echo '2001:db8::2 pod' > $hosts; \
                    mount --bind $hosts /etc/hosts; rm $hosts";

/// Returns true in the namespace, after `steps` have set it up.
fn enter(test: &str, steps: &[&str]) -> bool {
    let script = format!(r#"{LINK}; {}; exec "$@""#, steps.join("; "));
    let arguments = ["--map-root-user", "--net", "--mount", "sh", "-ec", &script, "sh"];
    is_alone_by("unshare", &arguments, &format!("ip_versions::{test}"))
}

fn node(dir: &Path, listen: &str) -> NodeBuilder {
    Node::builder(dir).listen(listen).group_name("jobs").plaintext()
}

fn anchored() -> Autopilot {
    Autopilot::anchor(MemoryAnchor::default())
}

#[track_caller]
fn assert_advises(error: &Error, listen: &str) {
    assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{error:?}");
    assert!(error.to_string().contains(&format!("(QUORATE_LISTEN) to {listen}")), "{error}");
}

#[needs(network_namespaces)]
#[tokio::test]
async fn with_only_ipv6_each_kind_of_start_names_the_address_to_listen_on() {
    if !enter("with_only_ipv6_each_kind_of_start_names_the_address_to_listen_on", &[IPV6, NAME]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let on_ipv4 = node(dir.path(), "0.0.0.0:7401");
    assert_advises(&on_ipv4.clone().open_replica(anchored()).await.unwrap_err(), "[::]:7401");
    for own in ["[2001:db8::2]:7401", "pod:7401"] {
        let deaf = || on_ipv4.clone().advertise(own);
        assert_advises(&deaf().open_replica(anchored()).await.unwrap_err(), "[::]:7401");
        assert_advises(&deaf().solo().await.unwrap_err(), "[::]:7401");
        assert_advises(&deaf().form([own]).await.unwrap_err(), "[::]:7401");
        assert_advises(&deaf().join(["[::1]:7402"]).await.unwrap_err(), "[::]:7401");
    }
    let advised = node(dir.path(), "[::]:7401");
    advised.clone().open_replica(anchored()).await.unwrap().shutdown().await.unwrap();
    let _node = advised.advertise("pod:7401").solo().await.unwrap();
    let client = Client::builder().endpoints(["pod:7401"]).plaintext().connect().await.unwrap();
    client.put("key", "value").await.unwrap();
}

#[needs(network_namespaces)]
#[tokio::test]
async fn an_ipv6_address_that_may_be_forwarded_to_ipv4_is_accepted() {
    if !enter("an_ipv6_address_that_may_be_forwarded_to_ipv4_is_accepted", &[IPV4, IPV6]) {
        return;
    }
    let _proxy = TcpListener::bind("[2001:db8::2]:7401").unwrap();
    for advertised in ["[2001:db8::2]:7401", "[2001:db8::2]:7402", "[2001:db8::3]:7401"] {
        let dir = tempfile::tempdir().unwrap();
        let started = node(dir.path(), "0.0.0.0:7401").advertise(advertised).solo().await;
        started.unwrap().shutdown().await.unwrap();
    }
}

#[needs(network_namespaces)]
#[tokio::test]
async fn ipv4_is_announced_only_if_the_ipv6_wildcard_includes_it() {
    if !enter("ipv4_is_announced_only_if_the_ipv6_wildcard_includes_it", &[IPV4]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let on_ipv6 = node(dir.path(), "[::]:7401");
    let advertising = on_ipv6.clone().advertise("198.51.100.2:7401");
    advertising.clone().solo().await.unwrap().shutdown().await.unwrap();
    // This setting belongs to the namespace.
    std::fs::write("/proc/sys/net/ipv6/bindv6only", "1").unwrap();
    assert_advises(&advertising.solo().await.unwrap_err(), "0.0.0.0:7401");
    assert_advises(&on_ipv6.open_replica(anchored()).await.unwrap_err(), "0.0.0.0:7401");
}
