//! Members that come back at other addresses, and revisions that begin at the clock.

use crate::kit::{HEARTBEAT, PATIENCE, addresses, damage, free_address};
use futures::future::try_join_all;
use quorate::{Client, Node, NodeBuilder, Reason};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

fn builder(dir: &Path, index: usize, address: &str) -> NodeBuilder {
    Node::builder(dir.join(index.to_string())).listen(address).heartbeat(HEARTBEAT)
}

async fn form(dir: &Path, list: &[String]) -> Vec<Node> {
    let start =
        |(index, address): (usize, &String)| builder(dir, index, address).form(list.to_vec());
    let nodes = try_join_all(list.iter().enumerate().map(start)).await.unwrap();
    try_join_all(nodes.iter().map(Node::ready)).await.unwrap();
    nodes
}

async fn wait_for_address(node: &Node, address: &str) {
    let recorded = async {
        while !node.status().members.contains(&(node.id(), address.to_owned())) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, recorded).await.expect("the membership gets the new address");
}

#[tokio::test]
async fn all_members_restart_at_new_and_at_exchanged_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let (first, new) = (addresses(3), addresses(3));
    let exchanged = vec![new[1].clone(), new[2].clone(), new[0].clone()];
    let mut before = None;
    for (round, list) in [first, new, exchanged].iter().enumerate() {
        let nodes = form(dir.path(), list).await;
        nodes[round].client().put(format!("{round}"), "").await.unwrap();
        for (node, address) in nodes.iter().zip(list) {
            assert_eq!(node.client().range(..).await.unwrap().count, round as u64 + 1);
            wait_for_address(node, address).await;
        }
        let identities: Vec<_> =
            nodes.iter().map(|node| (node.status().group, node.id())).collect();
        assert_eq!(*before.get_or_insert(identities.clone()), identities);
        try_join_all(nodes.into_iter().map(Node::shutdown)).await.unwrap();
    }
}

#[tokio::test]
async fn a_copy_of_a_running_members_directory_is_refused() {
    let (dir, mut list) = (tempfile::tempdir().unwrap(), addresses(3));
    let mut nodes = form(dir.path(), &list).await;
    let original = nodes.pop().unwrap();
    wait_for_address(&original, &list[2]).await;
    original.shutdown().await.unwrap();
    damage::copy(&dir.path().join("2"), &dir.path().join("3"));
    let original = builder(dir.path(), 2, &list[2]).form(list.clone()).await.unwrap();
    list[2] = free_address();
    let error = builder(dir.path(), 3, &list[2]).form(list.clone()).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::BadMembers { .. }), "{error}");
    assert!(error.to_string().contains("is a copy"), "{error}");
    original.client().put("still", "a member").await.unwrap();
}

#[tokio::test]
async fn a_group_that_begins_at_the_clock_exceeds_the_revisions_of_a_lost_one() {
    let (list, mut last) = (addresses(3), 1 << 50);
    for _ in 0..2 {
        let dir = tempfile::tempdir().unwrap();
        let start = |index: usize| builder(dir.path(), index, &list[index]);
        let nodes =
            try_join_all((0..2).map(|index| start(index).form(list[..2].to_vec()))).await.unwrap();
        let revision = nodes[0].client().put("key", "value").await.unwrap().get();
        assert!(revision > std::mem::replace(&mut last, revision));
        let joined = start(2).join([&list[0]]).await.unwrap();
        joined.ready().await.unwrap();
        assert_eq!(joined.client().get("key").await.unwrap().unwrap().mod_revision.get(), revision);
        try_join_all(nodes.into_iter().chain([joined]).map(Node::shutdown)).await.unwrap();
    }
}

/// The addresses of former members may drop all packets. Tried in turn, three of them would use up the timeout.
#[tokio::test]
async fn a_client_whose_member_is_gone_finds_another_one_among_many_silent_endpoints() {
    let (dir, list) = (tempfile::tempdir().unwrap(), addresses(3));
    let mut nodes = form(dir.path(), &list).await;
    let silent: Vec<_> = (0..40).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let endpoints = silent.iter().map(|it| it.local_addr().unwrap().to_string());
    let client = Client::connect(endpoints.chain([list[2].clone()])).await.unwrap();
    client.put("before", "").await.unwrap();
    nodes.pop().unwrap().shutdown().await.unwrap();
    client.put("after", "").await.unwrap();
}
