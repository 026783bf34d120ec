//! Tests of how members learn each other's names and client addresses.

use super::*;
use futures::future::try_join_all;

fn names(node: &Node) -> Vec<String> {
    let mut names: Vec<_> = node.status().profiles.into_iter().map(|it| it.name).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_profiles_reach_all_members_and_are_updated_after_restarts_and_removals() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), free_addresses(4));
    let start = |index: usize, name: &str| {
        let builder = Node::builder(dir.path().join(index.to_string())).heartbeat(HEARTBEAT * 3);
        let urls = (!name.is_empty()).then(|| format!("http://{name}:2379"));
        let builder = builder.display_name(name).client_addresses(urls);
        builder.listen(&addresses[index]).form(addresses.clone())
    };
    let starts =
        ["a", "b", "c", ""].into_iter().enumerate().map(|(index, name)| start(index, name));
    let mut nodes = timeout(LONG, try_join_all(starts)).await.unwrap().unwrap();
    until("all know all", || nodes.iter().all(|it| names(it) == ["a", "b", "c"])).await;
    let remote = Client::connect([&addresses[3]]).await.unwrap();
    let profiles = remote.status().await.unwrap().profiles;
    let first = profiles.iter().find(|it| it.id == nodes[0].id()).unwrap();
    assert_eq!((&*first.name, &*first.client_addresses), ("a", &["http://a:2379".to_owned()][..]));

    // Stop two members, and restart one under a new name. It must learn the stopped member's profile from the others.
    let stopped = nodes[0].id();
    for node in nodes.drain(..2) {
        node.shutdown().await.unwrap();
    }
    nodes.push(start(1, "renamed").await.unwrap());
    until("all know the new name", || nodes.iter().all(|it| names(it) == ["a", "c", "renamed"]))
        .await;
    timeout(LONG, try_join_all(nodes.iter().map(Node::ready))).await.unwrap().unwrap();
    nodes[0].client().remove_member(stopped).timeout(LONG).await.unwrap();
    until("all have forgotten it", || nodes.iter().all(|it| names(it) == ["c", "renamed"])).await;
}

#[tokio::test]
async fn a_start_fails_if_the_display_name_or_the_client_addresses_are_invalid() {
    let dir = tempfile::tempdir().unwrap();
    let builder = || Node::builder(dir.path());
    for (builder, text) in [
        (builder().display_name("n".repeat(301)), "at most 300 bytes"),
        (builder().client_addresses(["a:1\n"]), "no control characters"),
        (builder().client_addresses(["a:1"; 17]), "at most 16 client addresses"),
    ] {
        let error = builder.solo().await.unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
}
