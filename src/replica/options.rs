//! The setters of a replica's options, and what a replica derives from its options.

use crate::anchor::Anchor;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{PERIODS, PERMIT_DEFAULT};
use crate::api::locate::ReplicaOptions;
use crate::error::Result;
use crate::node::{NodeBuilder, NodeOptions};
use crate::types::location_checksum;
use futures::FutureExt;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The options with which identical replicas find each other, and manage the members of their group. Pass the same
/// value to [`NodeBuilder::autopilot`] in every replica. [Replicas](crate::_docs::replicas) says what is guaranteed.
///
/// ```
/// let autopilot = quorate::Autopilot::dns("billing-peers:7401", 3).voters(5).zone("eu-west-1a");
/// # let _ = autopilot;
/// ```
#[derive(Clone, Debug)]
#[must_use = "the options do nothing before `NodeBuilder::autopilot`"]
pub struct Autopilot(NodeOptions);

impl Autopilot {
    /// Finds the replicas by the IP addresses of `name`, which has the form `host:port`. Several names or addresses are
    /// separated by commas. `expect` is the number of replicas that it takes to found a group, normally 3.
    ///
    /// The name has to list every replica, also one that is not ready yet or is shutting down. In Kubernetes that is a
    /// headless service with `publishNotReadyAddresses`.
    pub fn dns(name: impl Into<String>, expect: usize) -> Self {
        let mut options = NodeOptions::default();
        options.peers = vec![name.into()];
        options.expect = Some(expect as u64);
        Self(options)
    }

    /// Finds the replicas by calling `list`, which returns the addresses of all replicas, including this one. The
    /// future runs on a tokio runtime of the replica, and must not block.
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
        let mut options = NodeOptions::default();
        options.code.list_peers = Some(Arc::new(list));
        options.expect = Some(expect as u64);
        Self(options)
    }

    /// Finds the replicas through an [anchor](crate::_docs::anchor). Any number of replicas then
    /// works, and they recover by themselves even when all of them are lost. Their first start
    /// takes one permit.
    ///
    /// **To give a running group an anchor, use [`with_anchor`](Self::with_anchor) first.**
    pub fn anchor(anchor: impl Anchor) -> Self {
        Self(NodeOptions::default().with_anchor(anchor))
    }

    /// Adds an anchor to a list of peers, for the first of the two rolling updates that
    /// [give a running group an anchor](crate::_docs::anchor#a-running-group).
    pub fn with_anchor(self, anchor: impl Anchor) -> Self {
        Self(self.0.with_anchor(anchor))
    }

    /// Encrypts the anchor with this key, which has the form of a group's secret. A group with
    /// certificates needs one. Several keys are separated by commas, and each of them opens the
    /// anchor, as each secret of the group does. It needs the feature `tls`.
    ///
    /// Without a key or a secret, a replica with an anchor starts only with
    /// [`NodeBuilder::plaintext`]. See [Encryption](crate::_docs::anchor#encryption).
    pub fn anchor_key(mut self, key: impl AsRef<str>) -> Self {
        self.0.anchor_key = Some(key.as_ref().into());
        self
    }

    /// Sets the length of the permit, the lease for which a group with an anchor serves without its
    /// store: 30 s by default, and from 30 heartbeats to an hour. After the loss of a majority, the
    /// replicas wait slightly longer, and so does the first start. The Raft leader renews a long
    /// permit as often as the default one.
    pub fn permit(mut self, time: Duration) -> Self {
        self.0.permit = Some(time);
        self
    }

    /// Sets the number of voters: 3 by default, or 5. The group survives the sudden loss of one voter of 3, or of two
    /// of 5.
    pub fn voters(mut self, count: usize) -> Self {
        self.0.voters = Some(count as u64);
        self
    }

    /// Sets the number of learners, the further replicas that replicate the data and can get a vote at once: 4 by
    /// default, and at most 16. All other replicas are clients of the members.
    pub fn learners(mut self, count: usize) -> Self {
        self.0.learners = Some(count as u64);
        self
    }

    /// Sets the zone of this replica, which is its failure domain: the name of the things that fail together. The
    /// voters are spread over the zones.
    pub fn zone(mut self, name: impl Into<String>) -> Self {
        self.0.zone = Some(name.into());
        self
    }

    /// Names the machine on which this replica runs, such as the node of a Kubernetes pod. The Raft
    /// leader gives the votes to replicas on different hosts, as far as the zones allow.
    pub fn host_id(mut self, name: impl Into<String>) -> Self {
        self.0.host_id = Some(name.into());
        self
    }

    /// Says that the data directory outlasts the process, and that the replica will come back with it. A shutdown then
    /// keeps the membership and the vote. So before a replica stops for good, remove it with
    /// [`Client::remove_member`](crate::Client::remove_member), or stop one voter at a time while a learner runs.
    pub fn durable_folder(mut self) -> Self {
        self.0.durable_folder = true;
        self
    }

    /// Makes a replica without a group ready if the other addresses refuse connections, or run no
    /// member. A [rolling update](crate::_docs::replicas#rolling-updates) can then replace
    /// processes that crash or lack quorate. **If they have data, that update deletes it,** so
    /// remove the option afterwards. A replica that has only an anchor refuses it.
    pub fn accept_data_loss(mut self) -> Self {
        self.0.accept_data_loss = true;
        self
    }

    /// Sets how long a shutdown waits for another replica to take over the data and the vote: 20 s by default. The last
    /// replica can wait that long. Choose a time in which a new replica can start and copy the data, and let the
    /// supervisor wait longer before it kills the process.
    pub fn leave_within(mut self, time: Duration) -> Self {
        self.0.leave_within = Some(time);
        self
    }

    /// The options of `builder`, with these in place of all its options for replicas.
    pub(super) fn added_to(self, builder: NodeBuilder) -> NodeOptions {
        let NodeBuilder(mut options) = builder;
        options.peers = self.0.peers;
        options.code.list_peers = self.0.code.list_peers;
        options.anchor = self.0.anchor;
        options.code.anchor = self.0.code.anchor;
        if self.0.anchor_key.is_some() {
            options.anchor_key = self.0.anchor_key;
            options.anchor_key_file = None;
        }
        options.permit = self.0.permit;
        options.expect = self.0.expect;
        options.voters = self.0.voters;
        options.learners = self.0.learners;
        options.zone = self.0.zone;
        options.host_id = self.0.host_id;
        options.durable_folder = self.0.durable_folder;
        options.accept_data_loss = self.0.accept_data_loss;
        options.leave_within = self.0.leave_within;
        options
    }
}

impl NodeOptions {
    /// The options that the other replicas learn. The ranges of the counts are checked.
    pub(super) fn announced(&self) -> ReplicaOptions {
        // An anchor lets a single replica found the group.
        let expect = if self.has_list() { self.expect } else { None };
        ReplicaOptions {
            heartbeat: self.timing().heartbeat,
            expect: expect.unwrap_or(1) as u32,
            voters: self.voters.unwrap_or(3) as u32,
            learners: self.learners.unwrap_or(4) as u32,
            zone: comparable(self.zone.as_deref()),
            leave_within: whole_millis(self.leave_within.unwrap_or(Duration::from_secs(20))),
            refound_after: None,
        }
    }

    pub(super) fn host(&self) -> String {
        comparable(self.host_id.as_deref())
    }

    /// The checksum of the anchor's address, or 0 if the application has passed an object.
    pub(super) fn store_checksum(&self) -> u32 {
        self.anchor_address().map_or(0, |address| crc32c::crc32c(address.as_bytes()))
    }

    /// Opens the anchor, if there is one, and makes this replica's link to it.
    pub(super) fn link_anchor(&self) -> Result<Option<Arc<AnchorLink>>> {
        let Some(store) = self.open_anchor()? else { return Ok(None) };
        let default = self.shortest_permit().max(PERMIT_DEFAULT);
        let permit = self.permit.map_or(default, whole_millis);
        let period = permit.min(default) / PERIODS;
        let keys = self.replica_keys()?;
        let mut link = AnchorLink::new(store, self.name(), permit, period, self.has_list(), keys);
        link.location = self.anchor_address().and_then(location_checksum);
        Ok(Some(Arc::new(link)))
    }
}

/// The form in which two spellings of a zone or a host are equal.
fn comparable(name: Option<&str>) -> String {
    name.unwrap_or_default().trim().to_lowercase()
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
