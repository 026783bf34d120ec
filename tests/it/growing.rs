//! A group grows from one member, which was started with `solo` or with only its own address.

use crate::kit::{HEARTBEAT, PATIENCE, addresses, until};
use quorate::admin::Alarm;
use quorate::{Error, Node, NodeBuilder, Reason};
use tempfile::TempDir;

/// The directories and addresses of four members. The first one begins with `solo`.
struct Hosts {
    dir: TempDir,
    addresses: Vec<String>,
}

impl Hosts {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), addresses: addresses(4) }
    }

    fn without_port(&self, host: usize) -> NodeBuilder {
        Node::builder(self.dir.path().join(host.to_string())).heartbeat(HEARTBEAT)
    }

    fn builder(&self, host: usize) -> NodeBuilder {
        self.without_port(host).listen(&self.addresses[host])
    }

    async fn join(&self, host: usize) -> Node {
        let node = self.builder(host).join(&self.addresses).await.unwrap();
        node.ready().await.unwrap();
        node
    }

    /// Three voters, none of which runs with `solo`.
    async fn grown(&self) -> [Node; 3] {
        let first = self.builder(0).solo().await.unwrap();
        first.client().put("old", "value").await.unwrap();
        let learners = [self.join(1).await, self.join(2).await];
        first.shutdown().await.unwrap();
        let first = self.join(0).await;
        for learner in &learners {
            first.client().promote_member(learner.id()).timeout(PATIENCE).await.unwrap();
        }
        let [second, third] = learners;
        [first, second, third]
    }
}

#[track_caller]
fn assert_names_join(error: &Error, seed: &str) {
    assert!(matches!(error.reason(), Reason::BadMembers { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("QUORATE_JOIN=") && text.contains(seed), "{text}");
}

fn is_still_solo(node: &Node) -> bool {
    node.status().alarms.contains(&Alarm::StillSolo)
}

#[tokio::test]
async fn a_solo_member_takes_learners_and_refuses_voters() {
    let hosts = Hosts::new();
    hosts.without_port(0).solo().await.unwrap().shutdown().await.unwrap();
    let error = hosts.builder(0).form(&hosts.addresses).await.unwrap_err();
    assert!(error.to_string().contains("add members with join()"), "{error}");

    let first = hosts.builder(0).solo().await.unwrap();
    let learner = hosts.join(1).await;
    let client = learner.client();
    let promoted = client.promote_member(learner.id()).await;
    assert_names_join(&promoted.unwrap_err(), &hosts.addresses[1]);
    let replaced = client.replace_member(first.id()).with(learner.id()).await;
    assert_names_join(&replaced.unwrap_err(), &hosts.addresses[1]);
    assert_eq!(first.status().voters, [first.id()]);
    assert!(!is_still_solo(&first));

    first.shutdown().await.unwrap();
    let error = hosts.without_port(0).solo().await.unwrap_err();
    assert!(error.to_string().contains("listen()"), "{error}");
}

#[tokio::test]
async fn a_member_with_only_its_own_address_is_treated_like_a_solo_one() {
    let hosts = Hosts::new();
    let form = async || hosts.builder(0).form(&hosts.addresses[..1]).await.unwrap();
    let first = form().await;
    let (second, third) = (hosts.join(1).await, hosts.join(2).await);
    let client = second.client();
    assert_names_join(&client.promote_member(second.id()).await.unwrap_err(), &hosts.addresses[1]);
    assert!(!is_still_solo(&first));

    first.shutdown().await.unwrap();
    let first = hosts.join(0).await;
    first.client().promote_member(second.id()).timeout(PATIENCE).await.unwrap();
    first.shutdown().await.unwrap();
    let first = form().await;
    until("the alarm is raised", || is_still_solo(&first)).await;
    client.admin().move_leader(second.id()).timeout(PATIENCE).await.unwrap();
    let refused = client.promote_member(third.id()).timeout(PATIENCE).await;
    assert_names_join(&refused.unwrap_err(), &hosts.addresses[1]);
}

#[tokio::test]
async fn the_first_member_keeps_its_data_with_join_and_founds_nothing_after_a_loss_of_its_disk() {
    let hosts = Hosts::new();
    let [first, second, _third] = hosts.grown().await;
    let (lost, group) = (first.id(), first.status().group);
    assert!(first.client().get("old").await.unwrap().is_some());
    first.shutdown().await.unwrap();
    std::fs::remove_dir_all(hosts.dir.path().join("0")).unwrap();

    let again = hosts.join(0).await;
    assert_eq!(again.status().group, group);
    assert!(!again.status().voters.contains(&again.id()));
    second.client().replace_member(lost).with(again.id()).timeout(PATIENCE).await.unwrap();
    assert!(again.client().get("old").await.unwrap().is_some());
}

#[tokio::test]
async fn a_grown_group_starts_with_solo_and_has_an_alarm_until_the_option_is_gone() {
    let hosts = Hosts::new();
    let [first, second, _third] = hosts.grown().await;
    first.shutdown().await.unwrap();
    let first = hosts.builder(0).solo().await.unwrap();
    first.client().put("new", "value").timeout(PATIENCE).await.unwrap();
    until("the alarm is raised", || is_still_solo(&first)).await;

    // The leader has to ask the first member for its option.
    let (client, learner) = (second.client(), hosts.join(3).await);
    client.admin().move_leader(second.id()).timeout(PATIENCE).await.unwrap();
    let refused = client.promote_member(learner.id()).timeout(PATIENCE).await;
    assert_names_join(&refused.unwrap_err(), &hosts.addresses[1]);

    first.shutdown().await.unwrap();
    let first = hosts.join(0).await;
    client.promote_member(learner.id()).timeout(PATIENCE).await.unwrap();
    assert!(!is_still_solo(&first));
}
