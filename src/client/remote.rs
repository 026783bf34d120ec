//! Connects a client to a remote group, and derives clients for namespaces.
//!
//! The client asks all endpoints for their status at the same time, and retries until an endpoint answers. The first to
//! answer is probably the nearest, so the client uses it until it fails or has too many clients
//! ([`router`](super::router)).

use super::answers::malformed;
use super::router::{Connector, Endpoints, Lookup, Router, Routing, describe_failures};
use super::runtime::RuntimeHandle;
use super::sender::{Service, TIMEOUT_DEFAULT};
use super::{Client, StatusRead};
use crate::api::address;
use crate::api::{Call, Request, Response};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{Credentials, CredentialsKind, Status, limits};
use crate::util::backoff::{Backoff, random};
use crate::util::erased::Unordered;
use crate::wire::{ClientLogin, RpcClient, Security, check_runtime};
use futures::future::BoxFuture;
use futures::stream::StreamExt;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use sync_wrapper::SyncFuture;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// # Connections and namespaces
impl Client {
    /// Connects to a remote group.
    ///
    /// Each endpoint has the form `host:port`. One string may contain several endpoints, separated by commas or spaces.
    /// The client uses the endpoint that answers first, and learns the other members from it. If that endpoint fails,
    /// the client continues with another member, at the address that the member advertises. If this process cannot
    /// reach the advertised addresses, pass an endpoint for each member, or the address of a load balancer.
    ///
    /// The client also leaves a member that has many more clients than another one: see [Limits](crate::_docs::limits).
    ///
    /// While the client writes very often, it sends small writes directly to the Raft leader, to save a hop. It does so
    /// only if its endpoint is an address that a member advertises, if it can reach the leader's, and if the timeout of
    /// the write is above 6 s. See also [`ClientBuilder::only_endpoints`].
    ///
    /// Must be called within a tokio runtime that has timers and I/O enabled. The background tasks of the client run
    /// there.
    ///
    /// # Errors
    ///
    /// An error of kind [`Unavailable`](crate::ErrorKind::Unavailable) with the failure of each endpoint, if none
    /// answers in time. If an endpoint refuses the client permanently and no other one answers, the error is that
    /// refusal.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes all connections.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use quorate::{Client, Node};
    ///
    /// let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    /// let address = node.local_address().expect("it listens").to_string();
    ///
    /// let client = Client::connect([address]).await?; // from this process, or from any other
    /// client.put("greeting", "hello").await?;
    /// # node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect<A: Into<String>>(endpoints: impl IntoIterator<Item = A>) -> Result<Self> {
        Self::builder().endpoints(endpoints).connect().await
    }

    /// Returns a builder to connect with options.
    ///
    /// ```
    /// let builder = quorate::Client::builder().endpoints(["10.0.0.1:7401"]).plaintext();
    /// # let _ = builder;
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    /// Returns a client that sees only the keys that begin with `prefix`, and sees them without the prefix.
    ///
    /// Reads, writes, watches, sessions and recipes of that client stay within the prefix. Locks and elections of the
    /// same name in two namespaces are independent of each other. Leases, members and compaction belong to the whole
    /// group. Namespaces can be nested. They share the background tasks of their client. A namespace separates the
    /// parts of an application, and [permissions](crate::auth::Permission::within) keep a user inside it.
    ///
    /// - Revoking a lease deletes all its keys, also those outside of the namespace.
    /// - The key that equals `prefix` appears as an empty key. It can be listed, but not read or written by name.
    /// - A transaction condition such as [`LockGuard::held`](crate::recipes::LockGuard::held) names its key without the
    ///   prefix. Use it only in the namespace that it comes from: elsewhere it would check a different key.
    /// - The prefix counts towards the maximum length of a key.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let shop = client.namespace("shop/");
    /// shop.put("cart/7", "two apples").await?;
    ///
    /// assert_eq!(shop.range(..).await?.entries[0].key, "cart/7");
    /// assert_eq!(client.range(..).await?.entries[0].key, "shop/cart/7");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn namespace(&self, prefix: impl AsRef<[u8]>) -> Self {
        let sender = self.sender().within(prefix.as_ref());
        Self::of(sender, Arc::clone(&self.shared.tasks))
    }

    /// Asks the member that this client uses for its status.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let status = client.status().await?;
    /// assert_eq!(status.leader, Some(status.id)); // a group of one leads itself
    /// # Ok(()) }
    /// ```
    pub fn status(&self) -> StatusRead<'_> {
        StatusRead { client: self, timeout: None }
    }
}

/// A builder that sets the options of a connection to a remote group, and connects. Returned by
/// [`Client::builder`].
///
/// ```no_run
/// # use quorate::Client;
/// # use std::time::Duration;
/// # async fn f() -> quorate::Result<()> {
/// let client = Client::builder()
///     .endpoints(["10.0.0.1:7401", "10.0.0.2:7401", "10.0.0.3:7401"])
///     .plaintext()
///     .timeout(Duration::from_secs(3))
///     .connect()
///     .await?;
/// # let _ = client; Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is told to connect"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    group: u128,
    timeout: Duration,
    security: Security,
    credentials: Option<Credentials>,
    /// Whether the client also uses the addresses that the members advertise.
    uses_members: bool,
}

impl ClientBuilder {
    pub(super) fn new() -> Self {
        let (timeout, security) = (TIMEOUT_DEFAULT, Security::default());
        Self {
            endpoints: Vec::new(),
            group: 0,
            timeout,
            security,
            credentials: None,
            uses_members: true,
        }
    }

    /// Adds endpoints of the form `host:port`. One string may contain several endpoints, separated by commas or spaces.
    ///
    /// An endpoint may begin with `http://`, and may be enclosed in quotes or white space. The client removes these.
    pub fn endpoints<A: Into<String>>(mut self, endpoints: impl IntoIterator<Item = A>) -> Self {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Makes the client use only the given endpoints, and never the addresses that the members advertise: neither after
    /// a failure, nor to send frequent writes directly to the Raft leader. With a single endpoint, every request then
    /// goes to that member. This is useful for a tool that asks each member for its status.
    ///
    /// ```no_run
    /// # async fn f() -> quorate::Result<()> {
    /// let member = quorate::Client::builder().endpoints(["127.0.0.1:7402"]).only_endpoints().connect().await?;
    /// println!("{:?}", member.status().await?.health);
    /// # Ok(()) }
    /// ```
    pub fn only_endpoints(mut self) -> Self {
        self.uses_members = false;
        self
    }

    /// Connects only to the group with this id, see [`Status::group`]. By default the client uses the group of the
    /// endpoint that answers first.
    ///
    /// Endpoints of other groups are ignored. If all endpoints belong to other groups, [`connect`](Self::connect) fails
    /// with [`Reason::GroupMismatch`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    /// # let address = node.local_address().expect("it listens").to_string();
    /// use quorate::{Client, Reason};
    ///
    /// let group = node.status().group;
    /// Client::builder().endpoints([&address]).group(group).connect().await?;
    ///
    /// let other = Client::builder().endpoints([&address]).group(group ^ 1).connect().await;
    /// assert_eq!(*other.unwrap_err().reason(), Reason::GroupMismatch);
    /// # node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    pub fn group(mut self, id: u128) -> Self {
        self.group = id;
        self
    }

    /// Sets the default timeout of requests. The default is ten seconds, and the maximum is one minute.
    pub fn timeout(mut self, per_call: Duration) -> Self {
        self.timeout = per_call;
        self
    }

    /// Allows unencrypted connections to addresses that are not loopback. Cannot be combined with `tls`.
    pub fn plaintext(mut self) -> Self {
        self.security = self.security.and(Security::Plaintext);
        self
    }

    /// Encrypts the connections. The client accepts only members of the group, and presents its own certificate if one
    /// is set. Requires the feature `tls`.
    ///
    /// ```no_run
    /// # async fn f() -> quorate::Result<()> {
    /// use quorate::{Client, Tls};
    ///
    /// let tls = Tls::new("tls/ca.pem").identity("tls/client.pem", "tls/client.key");
    /// let client = Client::builder().endpoints(["a.example.com:7401"]).tls(tls).connect().await?;
    /// # let _ = client; Ok(()) }
    /// ```
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::wire::Tls) -> Self {
        self.security = self.security.and(Security::Tls(tls));
        self
    }

    /// Logs in as a user, on each connection. A login lasts as long as its connection, even if its token expires. While
    /// authentication is off, the client is served whether or not the credentials are right.
    ///
    /// **Without `tls`, the credentials cross the network unencrypted.**
    ///
    /// ```
    /// let login = quorate::auth::Credentials::token_file("secrets/token");
    /// let builder = quorate::Client::builder().endpoints(["127.0.0.1:7401"]).credentials(login);
    /// # let _ = builder;
    /// ```
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Connects to the endpoint that answers first, and learns the other members of the group from it. If no endpoint
    /// answers, the client tries again until the timeout, so a service can be started before its group.
    ///
    /// If that endpoint fails later, the client switches to another endpoint of this builder, or to a current member of
    /// the group.
    ///
    /// # Errors
    ///
    /// - [`BadOption`](Reason::BadOption) if there is no tokio runtime, or one without timers or I/O, or if no endpoint
    ///   was given.
    /// - [`Reason::BadAddress`] at once, if an endpoint is not a valid address.
    /// - An error of kind [`Unavailable`](crate::ErrorKind::Unavailable) with the failure of each endpoint, if none
    ///   answers in time. If an endpoint refuses the client permanently and no other one answers, the error is that
    ///   refusal.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes all connections.
    pub async fn connect(self) -> Result<Client> {
        let timeout = self.timeout;
        let (router, group) = SyncFuture::new(self.router(None)).await?;
        let runtime = RuntimeHandle::of_remote_client(Handle::current(), group);
        Ok(Client::remote(router.clone().into_service(), Some(router), runtime, timeout))
    }

    /// Connects, and returns the router with the id of its group. Without a `lookup`, the router never forgets the
    /// endpoints of this builder.
    fn router(self, lookup: Option<Lookup>) -> BoxFuture<'static, Result<(Router, u128)>> {
        Box::pin(async move {
            let Self { endpoints, group, timeout, security, credentials, uses_members } = self;
            security.check()?;
            let runtime = Handle::try_current().map_err(|error| {
                let detail = "a client needs a tokio runtime to connect".to_owned();
                Error::new(Reason::BadOption { detail }).because(error)
            })?;
            let endpoints = checked(&endpoints)?;
            check_runtime()?;
            if let Some(credentials) = &credentials {
                crate::wire::read_credentials(credentials).await?;
            }
            let keeps_endpoints = lookup.is_none();
            let security = (security, credentials.map(ClientLogin::new).map(Arc::new));
            let connector = Connector { runtime, group, security, lookup };
            let timeout = timeout.min(limits::CALL_TIMEOUT_MAX);
            let mut asked: Unordered<'_, _> =
                endpoints.iter().map(|it| ask(it.clone(), connector.stub(it), timeout)).collect();
            let (mut tried, mut is_final) = (Vec::new(), None);
            loop {
                // Once an endpoint has refused the client permanently, wait only a short time for
                // the other endpoints.
                let wait = if is_final.is_some() { OTHERS } else { limits::CALL_TIMEOUT_MAX * 2 };
                let next = tokio::time::timeout(wait, asked.next()).await;
                let Ok(Some((address, stub, answer))) = next else { break };
                match answer {
                    Ok(status) => {
                        drop(asked);
                        let configured = if keeps_endpoints { endpoints } else { Vec::new() };
                        let endpoints = Endpoints::new(configured, uses_members);
                        let routing = Routing::new(random(), endpoints, &address, &status);
                        let connector = Connector { group: status.group, ..connector };
                        let router = Router::new(connector, routing, stub);
                        return Ok((router, status.group));
                    }
                    Err(error) if error.is_retryable() => tried.push((address, error)),
                    Err(error) => is_final = Some(error),
                }
            }
            Err(match (is_final, tried.len()) {
                (Some(error), _) => error,
                (None, 0) => {
                    Error::new(Reason::BadOption { detail: "no endpoint was given".to_owned() })
                }
                (None, _) => {
                    let failures =
                        tried.iter().map(|(address, error)| (&**address, error)).collect();
                    Error::new(Reason::Unreachable { detail: describe_failures(failures) })
                }
            })
        })
    }
}

/// Connects a replica to the members of `group`. The router forgets `endpoints` once they are not members, because the
/// addresses of replicas pass to other processes. If no member answers, the router asks `lookup` for addresses.
pub(crate) fn connect_router(
    endpoints: Vec<String>,
    group: u128,
    security: Security,
    timeout: Duration,
    lookup: Lookup,
) -> BoxFuture<'static, Result<Service>> {
    Box::pin(async move {
        let builder = ClientBuilder {
            endpoints,
            group,
            timeout,
            security,
            credentials: Some(Credentials(CredentialsKind::Replica)),
            uses_members: true,
        };
        let (router, ..) = builder.router(Some(lookup)).await?;
        Ok(router.into_service())
    })
}

/// Parses the endpoints, and removes duplicates. Fails if an endpoint is not a valid address, or has port 0.
fn checked(typed: &[String]) -> Result<Vec<String>> {
    let mut endpoints = address::parse_list(typed)?;
    let mut known = HashSet::new();
    endpoints.retain(|endpoint| known.insert(address::canonical(endpoint).into_owned()));
    match endpoints
        .iter()
        .find(|endpoint| address::parse(endpoint).is_ok_and(|(_, port)| port == 0))
    {
        Some(endpoint) => {
            let detail = format!(
                "{endpoint:?} has port 0, at which nothing listens: use the port of a member"
            );
            Err(Reason::BadAddress { detail }.into())
        }
        None => Ok(endpoints),
    }
}

/// How long the client waits for the remaining endpoints after one endpoint has refused the client permanently.
const OTHERS: Duration = Duration::from_secs(1);

/// Asks an endpoint for its status, and retries until the timeout: the endpoint may still be starting.
fn ask(
    address: String,
    stub: RpcClient,
    timeout: Duration,
) -> BoxFuture<'static, (String, RpcClient, Result<Arc<Status>>)> {
    Box::pin(async move {
        let deadline = Instant::now() + timeout;
        let (mut backoff, mut before) = (Backoff::retry(), None);
        loop {
            let timeout = deadline.saturating_duration_since(Instant::now());
            let error = match stub.call(Call { request: Request::Status, timeout }).await {
                // Group id 0 means that the node has no group yet. Such an answer is rejected,
                // because the client needs the id to recognize endpoints of other groups.
                Ok(Response::Status(status)) if status.group != 0 => {
                    return (address, stub, Ok(status));
                }
                Ok(_) => malformed("status: no group"),
                Err(error) => error,
            };
            let pause = backoff.next();
            if !error.is_retryable() || deadline.saturating_duration_since(Instant::now()) <= pause
            {
                // If the last attempt has timed out, report the error of the attempt before it. The
                // earlier error is more useful, because the last attempt may just have had too
                // little time left. A timeout during the handshake has the kind `Unavailable`, so
                // the clock decides too.
                let is_late = error.kind() == ErrorKind::Timeout
                    || (error.is_retryable() && Instant::now() >= deadline);
                let error = before.filter(|_| is_late).unwrap_or(error);
                return (address, stub, Err(error));
            }
            before = Some(error);
            tokio::time::sleep(pause).await;
        }
    })
}
