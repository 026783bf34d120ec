//! The setters of a node's options, and the three ways to start it: alone, with the other founders
//! of a group, or as a new member of a group.

use super::{Node, NodeOptions};
use crate::api::address;
#[cfg(feature = "sim")]
use crate::api::level::Level;
use crate::error::{Reason, Result};
use crate::member::bootstrap::{FirstRevision, Founders};
use crate::member::deployment::Deployment;
use crate::raft::identity::BootstrapRecord;
use crate::types::Policy;
use futures::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The ways to start a node.
pub(crate) enum Start {
    Solo,
    Form(Founders),
    Join { seeds: Vec<String>, own: String },
    Replica(ReplicaStart),
}

/// How a replica starts its member.
pub(crate) struct ReplicaStart {
    pub(crate) deployment: Arc<dyn Deployment>,
    /// The listed addresses of all replicas.
    pub(crate) seeds: Vec<String>,
    pub(crate) entrance: Entrance,
}

/// How the member of a replica gets its identity.
pub(crate) enum Entrance {
    /// From the data directory, if that holds a member.
    Resume,
    /// As one of the founders in this record.
    Found(BootstrapRecord),
    /// From the leader at this address.
    Join(String),
}

/// A builder that sets the options of a [`Node`], and starts it. Made by [`Node::builder`].
///
/// The node starts with [`solo`](Self::solo), [`form`](Self::form) or [`join`](Self::join). Processes that all have the
/// same options and no fixed addresses, such as the pods of a Deployment, start with [`autopilot`](Self::autopilot).
///
/// A new group begins its revisions at the wall clock, in microseconds since 1970. Its fencing
/// tokens then exceed those of an earlier group whose data was lost, unless the clock is behind by
/// about the age of that group.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// use quorate::Node;
/// use std::time::Duration;
///
/// let node = Node::builder(dir.path())
///     .listen("127.0.0.1:0")
///     .group_name("jobs")
///     .heartbeat(Duration::from_millis(100))
///     .map_size(1 << 30)
///     .snapshot_every(50_000)
///     .solo()
///     .await?;
/// assert!(node.local_address().is_some());
/// # node.shutdown().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing before `solo`, `form`, `join` or `autopilot`"]
pub struct NodeBuilder(pub(crate) NodeOptions);

impl Node {
    /// Returns a builder for a node that keeps its data in the directory `data_dir`. A directory holds one member, and
    /// stores its identity: a node that is restarted on the same directory is the same member.
    ///
    /// ```
    /// use quorate::Node;
    /// let builder = Node::builder("data").listen("127.0.0.1:7401");
    /// # let _ = builder;
    /// ```
    pub fn builder(data_dir: impl AsRef<Path>) -> NodeBuilder {
        let mut options = NodeOptions::default();
        options.data_dir = Some(data_dir.as_ref().to_owned());
        NodeBuilder(options)
    }
}

impl NodeBuilder {
    /// Keeps the log in a directory of its own, and not in the data directory. Every write waits for a sync of the log.
    /// If the log is on a separate disk, that sync does not have to wait for writes to the state's file.
    ///
    /// The first start ties the two directories to each other. From then on every start needs both. A start fails with
    /// [`Reason::BadOption`] and changes nothing if this option is missing, or if the directory is empty, belongs to
    /// another member, or is an older copy. The paths may change.
    /// [The manual](crate::_docs::storage#a-disk-for-the-log) says how a member moves its log.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    /// use quorate::Node;
    ///
    /// let node = Node::builder(&data).log_dir(&log).solo().await?;
    /// node.shutdown().await?;
    /// assert!(Node::builder(&data).solo().await.is_err(), "the option was forgotten");
    /// # Ok(()) }
    /// ```
    pub fn log_dir(mut self, path: impl AsRef<Path>) -> Self {
        self.0.log_dir = Some(path.as_ref().to_owned());
        self
    }

    /// Sets the address, `host:port`, on which the node listens for other members and for remote clients. If a host
    /// name has several addresses on this host, the node listens on all of them.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.0.listen = Some(address.into());
        self
    }

    /// Sets the address at which other members reach this node, if it differs from the `listen` address. It must be a
    /// specific host and port: `0.0.0.0` and port 0 are refused. So is an IPv6 address of this host if the node listens
    /// at that port only on IPv4, and the reverse, unless a proxy is there.
    ///
    /// ```
    /// // The port is mapped: the node listens on one address, and the others connect to another.
    /// let builder = quorate::Node::builder("data")
    ///     .listen("0.0.0.0:7401")
    ///     .advertise("10.0.0.1:7401")
    ///     .plaintext();
    /// # let _ = builder;
    /// ```
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.0.advertise = Some(address.into());
        self
    }

    /// Allows unencrypted connections on addresses that are not loopback. Cannot be combined with `tls`.
    ///
    /// It also admits all users of this machine. On Linux, a node with neither this option nor `tls` admits only its
    /// own user and root.
    pub fn plaintext(mut self) -> Self {
        self.0.plaintext = true;
        self
    }

    /// For quorate-etcd, and no part of the API: in place of `tls`, admits all users of this machine on loopback, as
    /// etcd does.
    #[doc(hidden)]
    pub fn shared_loopback(mut self) -> Self {
        self.0.code.encryption = crate::wire::Security::SharedLoopback;
        self
    }

    /// Encrypts all connections, and authenticates members and clients by a secret or by
    /// certificates. Set this option on all members. Needs the feature `tls`.
    ///
    /// ```
    /// use quorate::{Node, Tls};
    ///
    /// let tls = Tls::new("tls/ca.pem").identity("tls/member.pem", "tls/member.key");
    /// let builder = Node::builder("data")
    ///     .listen("0.0.0.0:7401")
    ///     .advertise("a.example.com:7401")
    ///     .tls(tls);
    /// # let _ = builder;
    /// ```
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::wire::Tls) -> Self {
        self.0.code.encryption = crate::wire::Security::of_member(tls);
        self
    }

    /// Gives this policy to each group that has never had one, and switches authentication on.
    /// Later changes of the group's policy stay. Includes [`require_auth`](Self::require_auth).
    ///
    /// A policy has no passwords, so a new group knows its users only by certificates and JSON Web
    /// Tokens.
    ///
    /// ```
    /// use quorate::auth::{Policy, User};
    /// let builder =
    /// quorate::Node::builder("data").initial_policy(Policy::new().user(User::root()));
    /// # let _ = builder;
    /// ```
    pub fn initial_policy(mut self, policy: Policy) -> Self {
        self.0.policy = Some(policy);
        self
    }

    /// Refuses remote clients while authentication is off. The member then serves only other
    /// members and the clients in this process, and raises the alarm
    /// [`AuthIsOff`](crate::admin::Alarm::AuthIsOff). Also refuses to switch it off.
    pub fn require_auth(mut self) -> Self {
        self.0.require_auth = true;
        self
    }

    /// Sets the name of the group. Nodes with different group names refuse to work together, which protects two groups
    /// that were given the same addresses by mistake.
    pub fn group_name(mut self, name: impl Into<String>) -> Self {
        self.0.group_name = Some(name.into());
        self
    }

    /// Sets the interval at which the Raft leader sends heartbeats: 200 ms by default, from 20 ms to 10 s. It has to be
    /// the same on all members.
    ///
    /// If a Raft leader falls silent without its process ending, an election begins five intervals after
    /// the last heartbeat. The minimum time to live is five intervals for a session, and fifteen
    /// for other leases. Choose an interval above the round trip between the members. A member
    /// whose disk takes more than five intervals for a sync counts as silent.
    pub fn heartbeat(mut self, every: Duration) -> Self {
        self.0.heartbeat = Some(every);
        self
    }

    /// Sets the address space that is reserved for the state, in bytes. The file of the state can never become larger.
    /// The default is 128 GiB, and the minimum 16 MiB.
    ///
    /// On a 32-bit system the default is 512 MiB and the maximum 1 GiB, because a second state is mapped during a
    /// defragmentation or while a snapshot arrives. If the process lacks the address space, the node tries half of the
    /// size, and then half again. The size that was actually reserved limits the [`quota`](Self::quota).
    pub fn map_size(mut self, bytes: u64) -> Self {
        self.0.map_size = Some(bytes);
        self
    }

    /// Sets the number of new entries after which the log is compacted: 20,000 by default. A compaction keeps half that
    /// number of entries, so that a member that was briefly down can catch up from the log. Unless this is set, the
    /// Raft leader also keeps the entries that a member lacks, as long as the log is smaller than the state.
    pub fn snapshot_every(mut self, entries: u64) -> Self {
        self.0.snapshot_every = Some(entries);
        self
    }

    /// Sets the maximum rate at which this node sends snapshots, to all members together: at least 1 MiB per second.
    /// Without it, a snapshot goes as fast as it can, and pauses for half of the time while the group writes.
    ///
    /// The limit also applies when this node sends its state to repair a member whose own state
    /// [differs](Reason::StateDiffers) or is [damaged](Reason::Corrupt). There the default is 16 MiB per second.
    ///
    /// The limit keeps a snapshot from delaying the group's writes, which use the same disk and network. But choose a
    /// higher rate if the group writes a lot: after the snapshot, the receiver needs the log entries that were written
    /// during the transfer. The sender keeps at most a gibibyte of log, or an eighth of a small disk. If the group
    /// writes more, the receiver needs another snapshot. The sender's log then has a warning.
    ///
    /// The file of the sender's state grows while a transfer runs. So in two cases the sender aborts the transfer with
    /// a warning and [`Reason::TransferTooSlow`], and starts it again:
    ///
    /// - If, after ten minutes, the transfer runs at less than an eighth of its allowed rate, the connection is too
    ///   slow: lower the rate. (Concurrent transfers divide the rate among themselves.)
    /// - If the sender's file has grown by a quarter of the free space, the group writes too much during the transfer:
    ///   raise the rate, or give the file more space.
    ///
    /// ```
    /// // A fast network and fast disks.
    /// let builder = quorate::Node::builder("data").snapshot_rate(200 << 20);
    /// # let _ = builder;
    /// ```
    pub fn snapshot_rate(mut self, bytes_per_second: u64) -> Self {
        self.0.snapshot_rate = Some(bytes_per_second);
        self
    }

    /// Sets how many connections of remote clients this member accepts: 16,384 by default, and at least 16. The member
    /// turns further clients away, and they try another member. Each connection takes a file descriptor of this
    /// process, so `ulimit -n` limits them too. See [Limits](crate::_docs::limits).
    ///
    /// ```
    /// let builder = quorate::Node::builder("data").max_client_connections(50_000);
    /// # let _ = builder;
    /// ```
    pub fn max_client_connections(mut self, connections: u64) -> Self {
        self.0.max_client_connections = Some(connections);
        self
    }

    /// Sets the maximum total size of keys, history and leases: 8 GiB by default. The quota is limited to three
    /// quarters of the [`map_size`](Self::map_size) (to half, if the map is small), and should be the same on all
    /// members.
    ///
    /// When the quota is used up, the group refuses writes that need space, with [`Reason::NoSpace`]. It still deletes
    /// keys, compacts history, ends leases and answers reads. When a tenth of the quota is free again, it accepts all
    /// writes. A deleted key uses space until its history is compacted. [`Status`](crate::admin::Status) shows how much is in
    /// use.
    ///
    /// The Raft leader compares its own usage with its own quota. So if the members have different quotas, the limit
    /// changes with the leader, and the members warn about it. A member with less space than the leader may fail,
    /// because it cannot store what the group has accepted.
    ///
    /// The quota is not an exact limit, so the disk needs more space:
    ///
    /// - The log, free pages in the file, and the new file that a defragmentation writes do not count.
    /// - Writes that were accepted before the quota was reached are still applied. That can be about 64 MiB.
    ///
    /// The group also refuses writes that need space while the free space on the Raft leader's disk is below a reserve.
    /// The reserve is a sixteenth of the disk, between 96 and 256 MiB. On a disk below 384 MiB it is a quarter of the
    /// disk. Free pages in the state's file can make up half of the reserve.
    ///
    /// The Raft leader checks its disk four times a second. If the disk fills up between two checks, the leader fails,
    /// without losing acknowledged writes. Any member whose disk is nearly full also compacts its log earlier. A member
    /// that is far behind then needs a snapshot.
    pub fn quota(mut self, bytes: u64) -> Self {
        self.0.quota = Some(bytes);
        self
    }

    /// Sets how long history is kept, so that past revisions can be read and watched: at least one second. It has to
    /// be the same on all members. Older history is compacted.
    ///
    /// Without any option, history is kept for an hour, but only for ten minutes if it is larger than both the current
    /// data and 256 MiB. Any option removes that limit of its size.
    ///
    /// History may be kept up to 10% longer than `time`, and up to 20% longer after a change of the Raft leader.
    ///
    /// History of any age is compacted when the state passes seven eighths of the [quota](Self::quota), or three
    /// quarters without an option, and when the Raft leader's disk is nearly full. Reads and watches that need the removed history fail with
    /// [`Reason::Compacted`].
    pub fn keep_history(mut self, time: Duration) -> Self {
        self.unset_history();
        self.0.keep_history = Some(time);
        self
    }

    /// Keeps the history of the latest `revisions` revisions, whatever their age. Up to 10% more may be kept. If the
    /// group has no [space](Self::quota) left, history is compacted early, as described for
    /// [`keep_history`](Self::keep_history).
    pub fn keep_revisions(mut self, revisions: u64) -> Self {
        self.unset_history();
        self.0.keep_revisions = Some(revisions);
        self
    }

    /// Keeps all history until the application calls [`Client::compact`](crate::Client::compact), even if the group has
    /// no space left.
    pub fn keep_all_history(mut self) -> Self {
        self.unset_history();
        self.0.keep_all_history = true;
        self
    }

    /// The three options exclude each other, and the last setter wins.
    fn unset_history(&mut self) {
        self.0.keep_history = None;
        self.0.keep_revisions = None;
        self.0.keep_all_history = false;
    }

    /// Sets how long a start waits for other nodes: five minutes by default. [`form`](Self::form) waits for the other
    /// founders when the group is founded, and [`join`](Self::join) for a member that accepts this node. If the node's
    /// state [differs](Reason::StateDiffers) or is [damaged](Reason::Corrupt), any start waits for the state from
    /// another member. A start logs what it is waiting for after five seconds, and then once a minute.
    pub fn patience(mut self, others: Duration) -> Self {
        self.0.patience = Some(others);
        self
    }

    /// For quorate's own programs, and no part of the API: a new group begins at revision 1, or at
    /// that of its restored state. Its fencing tokens can then repeat those of an earlier group.
    #[doc(hidden)]
    pub fn revisions_without_clock(mut self) -> Self {
        self.0.code.first_revision = FirstRevision::OfState;
        self
    }

    /// For quorate's own programs, and no part of the API: a group gets further voters although
    /// its only founder still runs with `form`, because etcd's tools grow a cluster in that way.
    #[doc(hidden)]
    pub fn grow_as_etcd(mut self) -> Self {
        self.0.code.grows_as_etcd = true;
        self
    }

    /// For quorate's own programs, and no part of the API: `solo` and `form` take `first` in place
    /// of the clock.
    #[doc(hidden)]
    pub fn revisions_from(mut self, first: u64) -> Self {
        self.0.code.first_revision = FirstRevision::Given(first);
        self
    }

    /// Sets a human-readable name for this member: see [`MemberProfile`](crate::admin::MemberProfile). The name may change at each start, and is
    /// limited to 300 bytes.
    pub fn display_name(mut self, name: impl Into<String>) -> Self {
        self.0.display_name = Some(name.into());
        self
    }

    /// Sets the addresses at which the application serves its own clients: see [`MemberProfile`](crate::admin::MemberProfile). They may change at
    /// each start. The limit is 16 addresses of at most 300 bytes each.
    pub fn client_addresses<A: Into<String>>(
        mut self,
        addresses: impl IntoIterator<Item = A>,
    ) -> Self {
        self.0.client_addresses = addresses.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the duration from which a request counts as slow: 300 ms by default. The member logs a warning with the
    /// time of each phase of a slow request, at most five times a minute. `Duration::MAX` turns this off.
    ///
    /// ```
    /// let builder = quorate::Node::builder("data").slow_request(std::time::Duration::from_secs(1));
    /// # let _ = builder;
    /// ```
    pub fn slow_request(mut self, from: Duration) -> Self {
        self.0.slow_request = Some(from);
        self
    }

    /// Keeps the group's format [level](crate::admin::Status::format_level) from rising, so that the members can go back to
    /// the version that they had before an upgrade. The level says which formats of data and messages the group uses.
    ///
    /// Without this, a group uses the formats of a new version as soon as all its members have that version. To try a
    /// version for some days, set this on the first member that you upgrade, and restart that member without the option
    /// when you decide to keep the version. The level is also held while this member is stopped, but not after it was
    /// removed or replaced. A level that has risen never falls again.
    ///
    /// ```
    /// let builder = quorate::Node::builder("data").hold_format_level();
    /// # let _ = builder;
    /// ```
    pub fn hold_format_level(mut self) -> Self {
        self.0.hold_format_level = true;
        self
    }

    /// For a simulation: makes the member behave like an older version, which supports format levels only up to
    /// `level`.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn highest_format_level(mut self, level: u16) -> Self {
        self.0.code.level.highest = Level::new(level);
        self
    }

    /// Starts a group with a single member, for tests, development and services on one host.
    ///
    /// Its writes are as durable as those of a larger group, but it is not available while its host is down. It needs
    /// [`listen`](Self::listen) only for remote clients, and for other nodes that [`join`](Self::join) it.
    /// Those stay learners until this node is restarted with `join` in place of `solo`. Otherwise it would found a
    /// second group after a loss of its directory.
    ///
    /// # Errors
    ///
    /// - If the directory is in use or damaged, has another format, or belongs to a member of a larger group.
    /// - If the node cannot listen on its address.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node a moment later. The directory can be used again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = quorate::Node::builder(dir.path()).solo().await?;
    /// assert_eq!(node.status().leader, Some(node.id()));
    /// # node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub async fn solo(self) -> Result<Node> {
        self.start(Start::Solo).await
    }

    /// Founds a group together with other nodes, or starts a member of that group again.
    ///
    /// Pass the same addresses, including this node's own, on every founder. The first start waits until all founders
    /// are running. Later starts do not wait, and the group works as soon as a majority is running. At a later start the
    /// addresses may be new, also all at once: a member is known by its directory, and finds the others through the
    /// list. Until the group has answered its first request, it can still need each founder.
    ///
    /// The addresses may also be in one string, separated by commas or spaces, as in an environment variable. Different
    /// spellings are recognized: `http://A:7401/` is `a:7401`, and `localhost` is 127.0.0.1.
    ///
    /// A founder with an empty directory asks the other founders whether the group exists. So a founder that has lost
    /// its data founds a second group (split brain) if it is the only founder, or if the others have lost their
    /// directories too. To avoid that, switch from `form` to [`join`](Self::join) once the group has other members, and
    /// pass their addresses. If the node then loses its data, it joins as a new member.
    ///
    /// # Errors
    ///
    /// - [`Reason::BadAddress`] if one of the addresses is not `host:port`, or other nodes cannot connect to it.
    /// - [`Reason::BadMembers`] if an address is in the list twice, or that of this node is missing. Also if the
    ///   directory is a copy of the directory of a running member.
    /// - [`Reason::FoundersDiffer`] if another founder has another list, or the group exists and this node is
    ///   not a member of it.
    ///   Also if not all founders have [restored](crate::admin::Backup::restore) the same backup.
    /// - [`Reason::IncarnationRefused`] if the group exists, but this member founded it with a different data
    ///   directory. A member that has lost its data has also lost its votes, so it must not come back under the same
    ///   id.
    /// - [`Reason::Unreachable`], with the addresses, if the other founders do not answer within
    ///   [`patience`](Self::patience). Also if this member needs a copy of the state for a repair, and no other member
    ///   sends a copy in that time.
    /// - [`Reason::Corrupt`] if the data in the directory is damaged. If only the state is damaged, the error message
    ///   says so, and the next start copies the state from another member.
    /// - If the directory is in use or has another format, or the node cannot listen on its
    ///   address.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node a moment later. The directory can be used again.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use quorate::Node;
    /// # let free = || { // the closed connection keeps the port from other tests, in TIME_WAIT
    /// #     let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// #     let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    /// #     port.accept()?.0.local_addr()
    /// # };
    /// # let addresses = [free()?, free()?, free()?].map(|address| address.to_string());
    ///
    /// // Three members in one process, for this example. In production each has a process of its own.
    /// let member = |n: usize| {
    ///     let address = addresses[n].clone();
    ///     Node::builder(dir.path().join(n.to_string())).listen(address).form(addresses.clone())
    /// };
    /// let (first, second, third) = futures::future::try_join3(member(0), member(1), member(2)).await?;
    ///
    /// first.client().put("greeting", "hello").await?;
    /// let read = third.client().get("greeting").await?;
    /// assert_eq!(read.expect("it was written").value, "hello");
    /// # drop(second);
    /// # Ok(()) }
    /// ```
    pub async fn form<A: Into<String>>(self, members: impl IntoIterator<Item = A>) -> Result<Node> {
        let members: Vec<String> = members.into_iter().map(Into::into).collect();
        let (own, members) = (self.0.own_address()?, address::parse_list(&members)?);
        let mut founders = Founders::new(self.0.name(), members, &own)?;
        founders.runs_alone = founders.addresses.len() == 1 && !self.0.code.grows_as_etcd;
        if self.0.listen.is_none() && founders.addresses.len() > 1 {
            return Err(self.0.needs_address());
        }
        self.start(Start::Form(founders)).await
    }

    /// Joins an existing group through any of its members, or starts a member of that group again.
    ///
    /// The node becomes a *learner* with a new id. It gets all data and answers clients, but has no vote until
    /// [`Client::promote_member`](crate::Client::promote_member) or
    /// [`Client::replace_member`](crate::Client::replace_member) makes it a voter. If a member has lost its data, start
    /// it with an empty directory in this way, and let it replace the old member.
    ///
    /// `seeds` are the addresses of members, written as for [`form`](Self::form). The address of this node may be among
    /// them. A node whose directory already belongs to a member, founder or not, may have a new address. It uses the
    /// seeds only to find members that have moved, or that have replaced those that it knows.
    ///
    /// The node needs the same [`heartbeat`](Self::heartbeat) as the group. If the node has a
    /// [`group_name`](Self::group_name), the group must have that name. Before the Raft leader accepts the node, the
    /// leader checks that it can connect to the node's advertised address.
    ///
    /// # Errors
    ///
    /// - [`Reason::BadAddress`] if an address is not `host:port`, or the Raft leader cannot connect to the advertised
    ///   address of this node within [`patience`](Self::patience).
    /// - [`Reason::BadMembers`] if there is no seed, the directory holds a restored backup, a copy of the directory is
    ///   in use by another member, or another process answers at this node's address. The address of a member that is
    ///   down may be used again by its replacement.
    /// - [`Reason::FoundersDiffer`] if the group has another name, or was started with [`solo`](Self::solo) on an
    ///   address that others cannot connect to.
    /// - [`Reason::TimingDiffers`] if the group has another heartbeat.
    /// - [`Reason::Unreachable`], with the addresses, if no seed accepts the node within [`patience`](Self::patience).
    /// - If the directory is in use, damaged or has another format, or the node cannot listen on its address.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node a moment later. The directory can be used again, and the node then gets the
    /// same id.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use quorate::Node;
    /// # let free = || { // the closed connection keeps the port from other tests, in TIME_WAIT
    /// #     let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// #     let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    /// #     port.accept()?.0.local_addr()
    /// # };
    /// # let [first, second] = [free()?, free()?].map(|address| address.to_string());
    ///
    /// let founder = || Node::builder(dir.path().join("1")).listen(&first);
    /// let alone = founder().form([&first]).await?;
    /// let node = Node::builder(dir.path().join("2")).listen(&second).join([&first]).await?;
    /// node.ready().await?;
    ///
    /// // With only its own address, the founder would begin a second group after a loss of its disk.
    /// alone.shutdown().await?;
    /// let founder = founder().join([&second]).await?;
    /// founder.client().promote_member(node.id()).await?;
    /// let members = node.client().members().await?;
    /// assert!(members.len() == 2 && members.iter().all(|member| member.is_voter));
    /// # drop(founder);
    /// # Ok(()) }
    /// ```
    pub async fn join<A: Into<String>>(self, seeds: impl IntoIterator<Item = A>) -> Result<Node> {
        let own = self.0.own_address()?;
        if self.0.listen.is_none() {
            return Err(self.0.needs_address());
        }
        let seeds: Vec<String> = seeds.into_iter().map(Into::into).collect();
        let mut seeds = address::parse_list(&seeds)?;
        seeds.retain(|seed| !address::is_same(seed, &own));
        if seeds.is_empty() {
            let detail = "a node joins through another member: give the address of one".to_owned();
            return Err(Reason::BadMembers { detail }.into());
        }
        seeds.iter().try_for_each(|seed| address::check_reachable(seed))?;
        self.start(Start::Join { seeds, own }).await
    }

    /// Starts the node. The future is boxed so that its code, which includes openraft, is compiled once in this crate.
    /// Otherwise each program that awaits the future would compile that code again.
    fn start(self, start: Start) -> BoxFuture<'static, Result<Node>> {
        Box::pin(self.0.start_member(start))
    }
}
