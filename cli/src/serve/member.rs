//! The running member, which is a node or a replica.

use quorate::{Error, GroupEvents, Health, Node, NodeId, NodeOptions, Replica, Result};

pub(super) enum Member {
    Node(Node),
    Replica(Replica),
}

impl Member {
    pub(super) async fn start(options: &NodeOptions) -> Result<Self> {
        match options.peers.is_empty() && options.anchor.is_none() {
            true => options.start().await.map(Self::Node),
            false => options.open_replica().await.map(Self::Replica),
        }
    }

    /// Waits for the rest of the start. A replica answers probes before it has a group.
    pub(super) async fn started(&self) -> Result<()> {
        match self {
            Self::Node(_) => Ok(()),
            Self::Replica(replica) => replica.started().await,
        }
    }

    pub(super) fn health(&self) -> Health {
        match self {
            Self::Node(node) => node.health(),
            Self::Replica(replica) => replica.health(),
        }
    }

    /// The metrics in Prometheus' text format.
    pub(super) fn metrics(&self) -> String {
        match self {
            Self::Node(node) => node.client().metrics(),
            Self::Replica(replica) => replica.client().metrics(),
        }
    }

    /// The id of a learner that waits for an operator. Replicas give out their votes themselves.
    pub(super) fn waiting_learner(&self) -> Option<NodeId> {
        let Self::Node(node) = self else { return None };
        Some(node.id()).filter(|id| !node.status().voters.contains(id))
    }

    pub(super) fn events(&self) -> GroupEvents {
        match self {
            Self::Node(node) => node.events(),
            Self::Replica(replica) => replica.events(),
        }
    }

    /// Waits until the member serves requests, and describes it.
    pub(super) async fn ready(&self) -> Result<String> {
        match self {
            Self::Node(node) => {
                let at = node.local_address().map(|it| format!(" at {it}")).unwrap_or_default();
                node.ready().await.map(|()| format!("member {}{at}", node.id()))
            }
            Self::Replica(replica) => replica.ready().await.map(|()| "the replica".to_owned()),
        }
    }

    pub(super) async fn failed(&self) -> Error {
        match self {
            Self::Node(node) => node.failed().await,
            Self::Replica(replica) => replica.failed().await,
        }
    }

    pub(super) async fn shutdown(self) -> Result<()> {
        match self {
            Self::Node(node) => node.shutdown().await,
            Self::Replica(replica) => replica.shutdown().await,
        }
    }
}

/// What the operator does about a learner.
pub(super) fn advice(learner: NodeId) -> String {
    format!(
        "member {learner} is a learner: if a voter is lost, run `quorate replace VOTER --with {learner}`, and to \
         grow the group, run `quorate promote {learner}`"
    )
}
