//! The options of a replica, and the lookup of its peers.

use crate::anchor::Anchor;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{PERIODS, PERMIT_DEFAULT};
use crate::api::address::{self, Host};
use crate::api::locate::{ReplicaOptions, TEXT_BYTES_MAX};
use crate::erased::join_all;
use crate::error::{Error, Reason, Result};
use crate::node::NodeBuilder;
use crate::wire;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const EXPECT_MAX: usize = 1000;
const LEARNERS_MAX: usize = 16;
/// The shortest permit, in heartbeats. A sixth of it has to be enough for a renewal.
const PERMIT_HEARTBEATS_MIN: u32 = 30;
const PERMIT_MAX: Duration = Duration::from_secs(3600);
/// The time limit for one lookup.
const LOOKUP_LIMIT: Duration = Duration::from_secs(10);

type ListFunction = dyn Fn() -> BoxFuture<'static, Result<Vec<String>, String>> + Send + Sync;

/// How identical replicas find each other, and what group they keep. Pass the same value to
/// [`NodeBuilder::autopilot`] in every replica. [Replicas](crate::_docs::replicas) says what is guaranteed.
///
/// ```
/// let autopilot = quorate::Autopilot::dns("billing-peers:7401", 3).voters(5).zone("eu-west-1a");
/// # let _ = autopilot;
/// ```
#[derive(Clone, Debug)]
#[must_use = "the options do nothing before `NodeBuilder::autopilot`"]
pub struct Autopilot {
    peers: Peers,
    expect: usize,
    voters: usize,
    learners: usize,
    zone: String,
    pub(super) host_id: String,
    pub(super) is_folder_durable: bool,
    leave_within: Duration,
    anchor: Option<Arc<dyn Anchor>>,
    permit: Option<Duration>,
    /// The checksum of the anchor's address, or 0 if the application has passed an object.
    pub(super) store_checksum: u32,
    store_location: Option<u32>,
}

#[derive(Clone)]
enum Peers {
    Names(String),
    Function(Arc<ListFunction>),
    /// The members in the anchor's record. The link is set when the replica starts.
    Recorded(Option<Arc<AnchorLink>>),
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Names(names) => f.write_str(names),
            Self::Function(_) => f.write_str("the function that lists the peers"),
            Self::Recorded(_) => f.write_str("the anchor's record"),
        }
    }
}

/// The result of a lookup.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    pub(super) addresses: BTreeSet<String>,
    /// Why the list is empty or may be incomplete.
    pub(super) failure: Option<String>,
}

impl Autopilot {
    /// Finds the replicas by the IP addresses of `name`, which has the form `host:port`. Several names or addresses are
    /// separated by commas. `expect` is the number of replicas that it takes to found a group, normally 3.
    ///
    /// The name has to list every replica, also one that is not ready yet or is shutting down. In Kubernetes that is a
    /// headless service with `publishNotReadyAddresses`.
    pub fn dns(name: impl Into<String>, expect: usize) -> Self {
        Self::new(Peers::Names(name.into()), expect)
    }

    /// Like [`dns`](Self::dns), but calls `list` for the addresses of all replicas, including this one. The future runs
    /// on a tokio runtime of the replica, and must not block.
    ///
    /// ```
    /// let list = || async { Ok::<_, std::io::Error>(vec!["10.0.0.1:7401".to_owned()]) };
    /// let autopilot = quorate::Autopilot::from_fn(list, 3);
    /// # let _ = autopilot;
    /// ```
    pub fn from_fn<F, E>(list: impl Fn() -> F + Send + Sync + 'static, expect: usize) -> Self
    where
        F: Future<Output = Result<Vec<String>, E>> + Send + 'static,
        E: fmt::Display,
    {
        let list =
            move || list().map(|listed| listed.map_err(|error| format!("{error:#}"))).boxed();
        Self::new(Peers::Function(Arc::new(list)), expect)
    }

    /// Finds the replicas through an [anchor](crate::_docs::anchor). Any number of replicas then
    /// works, and they recover by themselves even when all of them are lost. Their first start
    /// takes one permit.
    ///
    /// **To give a running group an anchor, use [`with_anchor`](Self::with_anchor) first.**
    pub fn anchor(anchor: impl Anchor) -> Self {
        Self::new(Peers::Recorded(None), 1).with_anchor(anchor)
    }

    /// Adds an anchor to a list of peers, for the first of the two rolling updates that
    /// [give a running group an anchor](crate::_docs::anchor#a-running-group).
    pub fn with_anchor(mut self, anchor: impl Anchor) -> Self {
        self.anchor = Some(Arc::new(anchor));
        self
    }

    /// How long a group with an anchor serves without its store: 30 s by default, and from 30
    /// heartbeats to an hour. After the loss of a majority, the replicas wait slightly longer, and
    /// so does the first start. The leader renews a long permit as often as the default one.
    pub fn permit(mut self, time: Duration) -> Self {
        self.permit = Some(time);
        self
    }

    pub(crate) fn store_address(self, address: &str) -> Self {
        let store_checksum = crc32c::crc32c(address.as_bytes());
        Self { store_checksum, store_location: crate::types::location_checksum(address), ..self }
    }

    pub(super) fn has_list(&self) -> bool {
        !matches!(self.peers, Peers::Recorded(_))
    }

    /// Checks the options of the anchor, and makes this replica's link to it.
    pub(super) fn link_anchor(&mut self, builder: &NodeBuilder) -> Result<Option<Arc<AnchorLink>>> {
        let shortest = builder.timing.heartbeat * PERMIT_HEARTBEATS_MIN;
        let default = shortest.max(PERMIT_DEFAULT);
        let permit = self.permit.map_or(default, whole_millis);
        let period = permit.min(default) / PERIODS;
        let detail = match self.anchor.clone() {
            None if self.permit.is_none() => return Ok(None),
            None => "only a replica with an anchor has a permit: add one, or unset it".to_owned(),
            _ if self.is_folder_durable => {
                "an anchor decides by itself when a group is lost: unset durable_folder".to_owned()
            }
            _ if !(shortest..=PERMIT_MAX).contains(&permit) => {
                format!("permit is {permit:?}: choose from {shortest:?} to an hour, normally 30s")
            }
            Some(store) => {
                let mut link =
                    AnchorLink::new(store, &builder.name, permit, period, self.has_list());
                link.location = self.store_location;
                let link = Arc::new(link);
                if let Peers::Recorded(recorded) = &mut self.peers {
                    *recorded = Some(Arc::clone(&link));
                }
                return Ok(Some(link));
            }
        };
        Err(Reason::BadOption { detail }.into())
    }

    fn new(peers: Peers, expect: usize) -> Self {
        Self {
            peers,
            expect,
            voters: 3,
            learners: 4,
            zone: String::new(),
            host_id: String::new(),
            is_folder_durable: false,
            leave_within: Duration::from_secs(20),
            anchor: None,
            permit: None,
            store_checksum: 0,
            store_location: None,
        }
    }

    /// The number of voters: 3 by default, or 5. The group survives the sudden loss of one voter of 3, or of two of 5.
    pub fn voters(mut self, count: usize) -> Self {
        self.voters = count;
        self
    }

    /// The number of further replicas that have a copy of the data, and can get a vote at once: 4 by default, and at
    /// most 16. All other replicas are clients of the members.
    pub fn learners(mut self, count: usize) -> Self {
        self.learners = count;
        self
    }

    /// The zone of this replica: the name of the things that fail together. The voters are spread over the zones.
    pub fn zone(mut self, name: impl Into<String>) -> Self {
        self.zone = name.into().trim().to_lowercase();
        self
    }

    /// Names the machine on which this replica runs, such as the node of a Kubernetes pod. The
    /// leader gives the votes to replicas on different hosts, as far as the zones allow.
    pub fn host_id(mut self, name: impl Into<String>) -> Self {
        self.host_id = name.into().trim().to_lowercase();
        self
    }

    /// Says that the data folder outlasts the process, and that the replica will come back with it. A shutdown then
    /// keeps the membership and the vote. So before a replica stops for good, remove it with
    /// [`Client::remove_member`](crate::Client::remove_member), or stop one voter at a time while a learner runs.
    pub fn durable_folder(mut self) -> Self {
        self.is_folder_durable = true;
        self
    }

    /// How long a shutdown waits for another replica to take over the data and the vote: 20 s by default. The last
    /// replica can wait that long. Choose a time in which a new replica can start and copy the data, and let the
    /// supervisor wait longer before it kills the process.
    pub fn leave_within(mut self, time: Duration) -> Self {
        self.leave_within = time;
        self
    }

    /// Checks the options together with those of `builder`, and returns the ones that other replicas learn.
    pub(super) fn checked(&self, builder: &NodeBuilder) -> Result<ReplicaOptions> {
        let Self { expect, voters, learners, .. } = *self;
        let detail = if !(1..=EXPECT_MAX).contains(&expect) {
            format!(
                "expect is {expect}: it takes from 1 to {EXPECT_MAX} replicas to found a group, normally 3"
            )
        } else if ![3, 5].contains(&voters) {
            format!(
                "voters is {voters}: choose 3 or 5. An even number survives no more losses than one voter less, and \
                 more than 5 slow down each write"
            )
        } else if learners > LEARNERS_MAX {
            format!(
                "learners is {learners}: choose at most {LEARNERS_MAX}, because each gets every write"
            )
        } else if builder.name.trim().is_empty() {
            "replicas need a group_name(), because their addresses pass to other services"
                .to_owned()
        } else if builder.name.len().max(self.zone.len()).max(self.host_id.len()) > TEXT_BYTES_MAX {
            format!("group_name, zone and host_id have at most {TEXT_BYTES_MAX} bytes each")
        } else if builder.listen.is_none() {
            "a replica needs a port: say listen(), such as \"0.0.0.0:7401\"".to_owned()
        } else {
            if let Peers::Names(names) = &self.peers {
                let names = address::parse_list(&[names])?;
                names.iter().try_for_each(|name| address::check_reachable(name))?;
                if names.is_empty() {
                    let detail = "the peers have no name: give one as host:port".to_owned();
                    return Err(Error::from(Reason::BadAddress { detail }));
                }
            }
            return Ok(ReplicaOptions {
                heartbeat: builder.timing.heartbeat,
                expect: expect as u32,
                voters: voters as u32,
                learners: learners as u32,
                zone: self.zone.clone(),
                leave_within: whole_millis(self.leave_within),
                refound_after: None,
            });
        };
        Err(Reason::BadOption { detail }.into())
    }

    /// The source of the list, for messages.
    pub(super) fn source(&self) -> String {
        format!("{:?}", self.peers)
    }

    /// Looks the replicas up. `listen` is the address on which this replica listens.
    pub(super) fn look_up<'a>(&'a self, listen: &'a str) -> BoxFuture<'a, Listed> {
        Box::pin(async move {
            let mut listed = Listed::default();
            let parts = async {
                match &self.peers {
                    Peers::Recorded(anchor) => {
                        let record =
                            anchor.as_ref().and_then(|link| link.rules().record().cloned());
                        Vec::from_iter(record.map(|record| Ok(record.members)))
                    }
                    Peers::Function(list) => vec![list().await.and_then(|found| parse(&found))],
                    Peers::Names(names) => {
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

/// Warns of a group name that a template has left unfilled. Other services may have the same one.
pub(super) fn warn_of_placeholder(name: &str) {
    let has_mark = ["<no value>", "<nil>", "{{", "$", "%!"].iter().any(|mark| name.contains(mark));
    if has_mark || ["null", "none", "undefined"].iter().any(|word| name.eq_ignore_ascii_case(word))
    {
        tracing::warn!(
            group = name,
            "the group's name looks like an unfilled template, so another service may have it too: \
             check QUORATE_GROUP_NAME. A group keeps its name, so take a backup before a change"
        );
    }
}

/// Rounds a time as its encoding does, so that it equals that of another replica. Also keeps it far from an overflow.
fn whole_millis(time: Duration) -> Duration {
    Duration::from_millis(time.min(Duration::from_secs(u32::MAX.into())).as_millis() as u64)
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
