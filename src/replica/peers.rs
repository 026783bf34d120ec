//! The lookup of a replica's peers.

use crate::anchor::link::AnchorLink;
use crate::anchor::objects::AnchorRecord;
use crate::api::address::{self, Host};
use crate::node::{ListFunction, NodeOptions};
use crate::util::erased::join_all;
use crate::wire;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The time limit for one lookup.
const LOOKUP_LIMIT: Duration = Duration::from_secs(10);

/// Where a replica finds the addresses of all replicas.
#[derive(Clone)]
pub(super) enum Peers {
    Names(String),
    Function(Arc<ListFunction>),
    /// The members and the waiting replicas in the anchor's record.
    Recorded(Arc<AnchorLink>),
}

/// The result of a lookup.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    pub(super) addresses: BTreeSet<String>,
    /// Why the list is empty or may be incomplete.
    pub(super) failure: Option<String>,
}

impl Peers {
    pub(super) fn new(options: &NodeOptions, anchor: Option<&Arc<AnchorLink>>) -> Self {
        match (&options.code.list_peers, anchor) {
            (Some(list), _) => Self::Function(Arc::clone(list)),
            (None, Some(anchor)) if !options.has_list() => Self::Recorded(Arc::clone(anchor)),
            (None, _) => Self::Names(options.peers.join(",")),
        }
    }

    /// The source of the list, for messages.
    pub(super) fn source(&self) -> String {
        match self {
            Self::Names(names) => names.clone(),
            Self::Function(_) => "the function that lists the peers".to_owned(),
            Self::Recorded(_) => "the anchor's record".to_owned(),
        }
    }

    /// Looks the replicas up. `listen` is the address on which this replica listens.
    pub(super) fn look_up<'a>(&'a self, listen: &'a str) -> BoxFuture<'a, Listed> {
        Box::pin(async move {
            let mut listed = Listed::default();
            let parts = async {
                match self {
                    Self::Recorded(anchor) => {
                        let addresses =
                            |record: &AnchorRecord| record.addresses().cloned().collect();
                        Vec::from_iter(anchor.rules().record().map(addresses).map(Ok))
                    }
                    Self::Function(list) => vec![list().await.and_then(|found| parse(&found))],
                    Self::Names(names) => {
                        let names = parse(std::slice::from_ref(names)).unwrap_or_default();
                        join_all(names.iter().map(|name| resolve(name, listen))).await
                    }
                }
            };
            let late = |_| vec![Err(format!("no answer within {LOOKUP_LIMIT:?}"))];
            for part in tokio::time::timeout(LOOKUP_LIMIT, parts).await.unwrap_or_else(late) {
                match part {
                    Ok(found) => listed.addresses.extend(found),
                    Err(why) => {
                        listed.failure =
                            Some(format!("the lookup of {} fails: {why}", self.source()))
                    }
                }
            }
            if listed.addresses.is_empty() {
                listed.failure.get_or_insert_with(|| format!("{} lists no address", self.source()));
            }
            listed
        })
    }
}

pub(super) fn is_ipv4(address: &str) -> bool {
    matches!(address::parse(address), Ok((Host::Ip(ip), _)) if ip.is_ipv4())
}

fn parse(addresses: &[String]) -> Result<Vec<String>, String> {
    address::parse_list(addresses).map_err(|reason| reason.to_string())
}

/// The addresses of a name. Leaves out IPv6 if the replicas listen only on IPv4: those addresses would never answer.
async fn resolve(name: &str, listen: &str) -> Result<Vec<String>, String> {
    let mut found = wire::resolve(name).await.map_err(|error| format!("{name}: {error}"))?;
    if is_ipv4(listen) && found.iter().any(SocketAddr::is_ipv4) {
        found.retain(SocketAddr::is_ipv4);
    }
    Ok(found.iter().map(SocketAddr::to_string).collect())
}
