//! Accepts connections, and passes each request to gRPC, the JSON gateway or the probes.

use crate::authority::RepairedAuthority;
use crate::callers::Callers;
use crate::connection::{Connection, Shared};
use crate::handshakes::HandshakeLog;
use crate::host::Host;
use crate::memory::{ANSWER_MEMORY, AnswerMemory};
use crate::metrics::recorder::MemberMetrics;
use crate::{grpc, json, probes};
use bytes::Bytes;
use futures::future::join_all;
use http_body_util::BodyExt;
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use quorate::{Node, Replica};
use std::fmt;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{self, ServerConfig};
use tonic::body::Body;

/// The version of etcd that a server reports by default. Kubernetes turns features off below 3.5.13.
pub const REPORTED_VERSION: &str = "3.5.21";
const CONNECTIONS_MAX: usize = 10_000;
/// The most calls at the same time on one HTTP/2 connection. A client queues further ones.
const CALLS_MAX: u32 = 4096;
/// How long a client may take for its first bytes, for the TLS handshake, and for the head of an HTTP/1 request.
const HANDSHAKE_TIME: Duration = Duration::from_secs(20);
/// The server pings an idle HTTP/2 connection at this interval, and closes it if the answer takes as long again. That frees
/// the watches and the waiting lock calls of a client whose host has vanished.
const PING_TIME: Duration = Duration::from_secs(30);
/// How long a server that stops waits for its calls and connections to end.
const STOP_TIME: Duration = Duration::from_secs(5);
/// How many bytes of a call a client may send before the server has read them.
const CALL_WINDOW_BYTES: u32 = 256 << 10;
/// The same for a connection. h2 counts each unread frame as 256 bytes, and closes the connection if they fill half of
/// this window. That is 32 MiB / 256 = 131,072 frames. A gRPC request has at least its prefix of 5 bytes, so one call
/// with a frame for each request stays below that: its window holds at most 256 KiB / 5 = 52,428 requests.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The pause after `accept` has failed, for example because the process has no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The shortest time between two warnings about one listener.
const WARNING_TIME: Duration = Duration::from_secs(60);

/// Serves etcd's API on `listener`, in plain text, with the defaults of [`Server`].
///
/// # Errors
///
/// As for [`Server::serve`]. The listener must be on a loopback address.
pub async fn serve(node: &Node, listener: TcpListener) -> Result<!, ServeError> {
    Server::new(node).listen(listener).serve().await
}

/// A server of etcd's API, with its listeners and options.
///
/// ```no_run
/// # async fn f(node: quorate::Node, tls: quorate_etcd::rustls::ServerConfig) -> Result<(), Box<dyn std::error::Error>> {
/// use tokio::net::TcpListener;
///
/// let server = quorate_etcd::Server::new(&node)
///     .listen(TcpListener::bind("127.0.0.1:2379").await?)
///     .tls(TcpListener::bind("10.0.0.1:2379").await?, tls)
///     .probes(TcpListener::bind("0.0.0.0:2381").await?, None);
/// server.serve_until(async { drop(tokio::signal::ctrl_c().await) }).await?;
/// node.shutdown().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a server does nothing before `serve`"]
pub struct Server<'a> {
    host: Host<'a>,
    listeners: Vec<Listener>,
    allows_plaintext: bool,
    version: String,
    peer_scheme: &'static str,
    member_metrics: MemberMetrics,
    memory: AnswerMemory,
    has_client_cert_auth: bool,
}

#[derive(Debug)]
struct Listener {
    socket: TcpListener,
    tls: Option<Arc<ServerConfig>>,
    /// If false, the listener serves only the probes.
    has_api: bool,
}

/// Why a server has ended.
#[non_exhaustive]
pub enum ServeError {
    /// A listener without TLS is on this address, which is not loopback, and [`Server::plaintext`] was not called.
    PlaintextRefused(SocketAddr),
    /// The server was given no listener.
    NoListener,
    /// The address of a listener cannot be read.
    Listener(std::io::Error),
    /// The node has [failed](Node::failed), or was removed from its group.
    NodeFailed(quorate::Error),
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PlaintextRefused(address) => write!(
                f,
                "plain text on {address} would let every host that reaches it read and change all keys: use TLS or a \
                 loopback address, or allow it with the option `plaintext`"
            ),
            Self::NoListener => f.write_str("the server has no listener: call `listen` or `tls`"),
            Self::Listener(error) => write!(f, "cannot read the address of a listener: {error}"),
            Self::NodeFailed(error) => write!(f, "the member has stopped: {error}"),
        }
    }
}

/// Shows the text, because a `main` that returns an error prints this form.
impl fmt::Debug for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for ServeError {}

impl<'a> Server<'a> {
    /// Creates a server without listeners.
    pub fn new(node: &'a Node) -> Self {
        Self::of(Host::Node(node))
    }

    /// Creates a server without listeners for a replica. It serves while the replica is a member,
    /// and otherwise closes each connection, so give etcd's clients the addresses of all replicas.
    /// `member add` is refused, because the replicas choose the members.
    pub fn for_replica(replica: &'a Replica) -> Self {
        Self::of(Host::Replica(replica))
    }

    fn of(host: Host<'a>) -> Self {
        let version = REPORTED_VERSION.to_owned();
        Self {
            host,
            listeners: Vec::new(),
            allows_plaintext: false,
            version,
            peer_scheme: "http",
            member_metrics: MemberMetrics::default(),
            memory: AnswerMemory::new(ANSWER_MEMORY),
            has_client_cert_auth: true,
        }
    }

    /// Adds a listener for plain text. It must be on a loopback address, unless [`plaintext`](Self::plaintext) is set.
    pub fn listen(self, listener: TcpListener) -> Self {
        self.with(listener, None, true)
    }

    /// Adds a listener for TLS. While authentication is off, every client that `config` accepts may do everything. While
    /// it is on, a client certificate names the user of each call without a token, so `config` must verify it.
    pub fn tls(self, listener: TcpListener, config: ServerConfig) -> Self {
        self.with(listener, Some(config), true)
    }

    /// Adds a listener that serves only `/health`, `/livez`, `/readyz`, `/version` and `/metrics`. These show no keys, so
    /// the listener may have plain text on any address.
    pub fn probes(self, listener: TcpListener, tls: Option<ServerConfig>) -> Self {
        self.with(listener, tls, false)
    }

    fn with(mut self, socket: TcpListener, tls: Option<ServerConfig>, has_api: bool) -> Self {
        let tls = tls.map(|mut config| {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            Arc::new(config)
        });
        self.listeners.push(Listener { socket, tls, has_api });
        self
    }

    /// Allows plain text on addresses that are not loopback. While authentication is off, every host that reaches them
    /// can read and change all keys. While it is on, passwords and tokens cross the network unencrypted.
    pub fn plaintext(mut self) -> Self {
        self.allows_plaintext = true;
        self
    }

    /// Sets the version of etcd that the server reports, instead of [`REPORTED_VERSION`]. Some clients choose their
    /// features by it.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = version.into();
        self
    }

    /// Shows the addresses of the members as `https://…` in the list of members. Set it if the node uses TLS.
    pub fn peers_use_tls(mut self) -> Self {
        self.peer_scheme = "https";
        self
    }

    /// Adds the metrics of the member's disk and peers to `/metrics`.
    pub fn member_metrics(mut self, metrics: MemberMetrics) -> Self {
        self.member_metrics = metrics;
        self
    }

    /// Limits the memory for the large answers of all connections: 544 MiB by default.
    /// A read that would need more gets `ResourceExhausted`.
    pub fn answer_memory(mut self, bytes: usize) -> Self {
        self.memory = AnswerMemory::new(bytes);
        self
    }

    /// Whether the certificates of clients name users, as with etcd's flag. They do by default.
    pub fn client_cert_auth(mut self, names_users: bool) -> Self {
        self.has_client_cert_auth = names_users;
        self
    }

    /// Serves until the node fails. The connections are tasks of the current tokio runtime.
    ///
    /// # Errors
    ///
    /// At once if a listener is refused, and otherwise when the node has failed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes the listeners and all connections. A write that was running may still be applied.
    pub async fn serve(self) -> Result<!, ServeError> {
        self.serve_until(std::future::pending()).await
    }

    /// Serves until `stop` completes, finishes the calls in flight, and returns the output of `stop`. Shut the node down
    /// afterwards.
    ///
    /// The server closes its listeners, and tells its clients to send no further calls. Streams other than a snapshot, and
    /// calls that wait for a lock or an election, end with "server stopped". Connections that are left after five seconds
    /// are closed.
    ///
    /// # Errors
    ///
    /// As for [`serve`](Self::serve).
    ///
    /// # Cancel safety
    ///
    /// As for [`serve`](Self::serve).
    pub async fn serve_until<T>(self, stop: impl Future<Output = T>) -> Result<T, ServeError> {
        if self.listeners.is_empty() {
            return Err(ServeError::NoListener);
        }
        for listener in self.listeners.iter().filter(|it| it.has_api && it.tls.is_none()) {
            let address = listener.socket.local_addr().map_err(ServeError::Listener)?;
            if !address.ip().to_canonical().is_loopback() && !self.allows_plaintext {
                return Err(ServeError::PlaintextRefused(address));
            }
        }
        let Self {
            host,
            listeners,
            version,
            peer_scheme,
            member_metrics,
            memory,
            has_client_cert_auth,
            ..
        } = self;
        let member = watch::Sender::new(None);
        let stopping = watch::Sender::new(());
        let accepts =
            join_all(listeners.into_iter().map(|it| it.accept(&member, stopping.subscribe())));
        let stop = async {
            let output = stop.await;
            stopping.send_replace(());
            member.borrow().iter().for_each(|it| _ = it.is_stopping.send_replace(true));
            output
        };
        let share = |parts| {
            Shared::new(
                parts,
                version.clone(),
                peer_scheme,
                member_metrics.clone(),
                memory.part(0),
                has_client_cert_auth,
            )
        };
        tokio::select! {
            biased; // The member has to be known before the first connection.
            error = host.follow(&member, share) => Err(ServeError::NodeFailed(error)),
            (output, _) = futures::future::join(stop, accepts) => Ok(output),
        }
    }
}

impl Listener {
    /// Serves connections until the server stops, and then waits for them to end.
    async fn accept(
        self,
        member: &watch::Sender<Option<Arc<Shared>>>,
        mut stop: watch::Receiver<()>,
    ) {
        let mut connections = JoinSet::new();
        let mut warned_at: Option<Instant> = None;
        let mut warn = |cause: &dyn fmt::Display| {
            if warned_at.is_none_or(|at| at.elapsed() >= WARNING_TIME) {
                warned_at = Some(Instant::now());
                tracing::warn!(%cause, "cannot accept further connections of etcd's clients");
            }
        };
        let mut handshakes = HandshakeLog::default();
        loop {
            let accepted = tokio::select! {
                accepted = self.socket.accept() => accepted,
                _ = stop.changed() => break,
                Some(ended) = connections.join_next() => {
                    if let Ok(Some((caller, cause))) = ended {
                        handshakes.refused(caller, &cause);
                    }
                    continue;
                }
            };
            match accepted {
                Ok(_) if connections.len() >= CONNECTIONS_MAX => {
                    warn(&"the listener has 10,000 connections")
                }
                Ok((stream, caller)) => {
                    let Some(shared) = member.borrow().clone() else { continue };
                    let connection = Connection::new(shared);
                    let served =
                        serve_connection(stream, self.tls.clone(), connection, self.has_api);
                    connections.spawn(async move {
                        let error = served.await.err()?;
                        tracing::debug!(%error, "the connection of an etcd client has ended");
                        let inner = error.downcast_ref::<std::io::Error>()?.get_ref()?;
                        Some((caller, inner.downcast_ref::<rustls::Error>()?.clone()))
                    });
                }
                Err(error) => {
                    warn(&error);
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(self.socket);
        let ended = async { while connections.join_next().await.is_some() {} };
        if timeout(STOP_TIME, ended).await.is_err() {
            tracing::info!(
                connections = connections.len(),
                "closing the connections of etcd's clients that have not ended in time"
            );
        }
    }
}

/// A TCP connection, with or without TLS.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

type ConnectionError = Box<dyn std::error::Error + Send + Sync>;

/// Waits for the TLS handshake and the first bytes. Returns the connection, and the client's certificate.
async fn open(
    stream: TcpStream,
    tls: Option<Arc<ServerConfig>>,
) -> Result<(RepairedAuthority<Box<dyn Io>>, Option<CertificateDer<'static>>), ConnectionError> {
    stream.set_nodelay(true)?;
    // HTTP/1 has no pings. With this, the kernel notices a vanished host while a watch of the JSON gateway is idle.
    socket2::SockRef::from(&stream)
        .set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(PING_TIME))?;
    let (io, certificate): (Box<dyn Io>, _) = match tls {
        Some(config) => {
            let stream =
                timeout(HANDSHAKE_TIME, TlsAcceptor::from(config).accept(stream)).await??;
            let certificate =
                stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
            (Box::new(stream), certificate)
        }
        None => (Box::new(stream), None),
    };
    // hyper's timeouts begin only after it has found out the version of HTTP from these bytes.
    let mut io = RepairedAuthority::new(io);
    timeout(HANDSHAKE_TIME, io.read_preface()).await??;
    Ok((io, certificate))
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<Arc<ServerConfig>>,
    connection: Connection,
    has_api: bool,
) -> Result<(), ConnectionError> {
    let shared = Arc::clone(&connection.shared);
    let (io, certificate) = tokio::select! {
        opened = open(stream, tls) => opened?,
        () = shared.stopping() => return Ok(()),
    };
    let callers = Arc::new(Callers::new(connection, certificate));
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIME);
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_TIME)
        .keep_alive_timeout(PING_TIME);
    // The window of the connection is larger than that of a call, so that a call whose requests are not read does not
    // block the others.
    http.http2()
        .max_concurrent_streams(CALLS_MAX)
        .initial_stream_window_size(CALL_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    // A client may cancel all its calls at once. With the default of 20, h2 would take that for an attack, and close the
    // connection.
    http.http2().max_pending_accept_reset_streams(CALLS_MAX as usize);
    let service = hyper::service::service_fn(move |request| {
        let callers = Arc::clone(&callers);
        async move {
            let answer = route(&callers, request, has_api).await;
            let count = move |frame: Frame<Bytes>| {
                frame.map_data(|bytes| callers.anonymous.count_unsent(bytes))
            };
            Ok::<_, !>(answer.map(|body| body.map_frame(count)))
        }
    });
    let mut served = pin!(http.serve_connection(TokioIo::new(io), service));
    tokio::select! {
        ended = &mut served => return ended,
        () = shared.stopping() => served.as_mut().graceful_shutdown(),
    }
    served.await
}

async fn route(
    callers: &Callers,
    request: http::Request<Incoming>,
    has_api: bool,
) -> http::Response<Body> {
    if has_api && grpc::is_grpc(&request) {
        grpc::answer(callers, request).await
    } else if has_api && json::path_of_call(request.uri().path()).is_some() {
        Box::pin(json::answer(callers, request)).await
    } else {
        probes::answer(&callers.anonymous, &request.uri().clone()).await
    }
}
