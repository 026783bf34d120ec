//! Servers for tests, in this process and as processes, and a client with a method for each call.

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use quorate::Node;
use quorate::auth::{Policy, User};
use quorate_etcd::client::GrpcClient;
use quorate_etcd::messages::watch_request::RequestUnion;
use quorate_etcd::messages::*;
use std::fs::File;
use std::path::Path;
use std::process::{Command, ExitStatus, Output};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use quorate_test_kit::{ChildProcess, PATIENCE, Signal, programs};
pub(crate) use quorate_test_kit::{eventually, free_port};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate-etcd");
/// Enough for anything on a busy machine.
pub const LONG: Duration = PATIENCE;

pub const DENIED: &str = "etcdserver: permission denied";
pub const BAD_TOKEN: &str = "etcdserver: invalid auth token";
pub const NO_USER: &str = "etcdserver: user name is empty";

pub fn bytes(text: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(text.as_ref())
}

/// A member in this process, with a server.
pub struct Embedded {
    pub port: u16,
    pub node: Arc<Node>,
    _server: JoinSet<()>,
    _dir: TempDir,
}

impl Embedded {
    /// Starts a group of one.
    pub async fn start() -> Self {
        let _dir = tempfile::tempdir().unwrap();
        let builder = Node::builder(_dir.path()).heartbeat(Duration::from_millis(100));
        // The tests compare revisions with those of etcd.
        Self::serve(
            builder.revisions_without_clock().keep_all_history().solo().await.unwrap(),
            _dir,
        )
        .await
    }

    pub async fn serve(node: Node, _dir: TempDir) -> Self {
        let node = Arc::new(node);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, served, mut _server) =
            (listener.local_addr().unwrap().port(), node.clone(), JoinSet::new());
        _server.spawn(async move { drop(quorate_etcd::serve(&served, listener).await) });
        Self { port, node, _server, _dir }
    }

    pub async fn client(&self) -> Etcd {
        Etcd::connect(self.port).await
    }

    /// Switches authentication on, with `policy` and the user root. Each user gets the password `<name>'s secret`.
    pub async fn protect(&self, policy: Policy) {
        let (auth, policy) = (self.node.client().auth(), policy.user(User::root()));
        auth.apply(policy.clone()).await.unwrap();
        for User { name, .. } in policy.users {
            auth.set_password(&name, format!("{name}'s secret")).await.unwrap();
        }
        auth.enable().await.unwrap();
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> u64 {
        let (_, page) = http(self.port, "GET /metrics", "").await;
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect(name)
    }
}

/// A process of `quorate-etcd` or of etcd. Dropping it kills the process, and shows its log if the test has failed.
pub struct Process {
    child: ChildProcess,
    pub port: u16,
}

impl Process {
    /// Starts a member with the flags that both programs share. `ports` are those for clients and for peers.
    pub fn start(
        program: &str,
        dir: &Path,
        name: &str,
        ports: (u16, u16),
        flags: &[String],
    ) -> Self {
        let (client, peer) =
            (format!("http://127.0.0.1:{}", ports.0), format!("http://127.0.0.1:{}", ports.1));
        let log = dir.join(format!("{name}.log"));
        let mut command = Command::new(program);
        command.current_dir(dir).args([
            "--name",
            name,
            "--initial-cluster",
            &format!("{name}={peer}"),
        ]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(flags);
        // The log has only the lines of this start.
        File::create(&log).unwrap();
        Self { child: ChildProcess::with_log(&mut command, &log), port: ports.0 }
    }

    pub async fn alone(program: &str, dir: &Path, name: &str) -> Self {
        let process = Self::start(program, dir, name, (free_port(), free_port()), &[]);
        process.ready().await;
        process
    }

    /// Starts etcd. It hashes passwords at the lowest cost.
    pub async fn etcd(dir: &Path) -> Self {
        let flags = ["--bcrypt-cost=4".to_owned()];
        let process = Self::start(&etcd_program(), dir, "etcd", (free_port(), free_port()), &flags);
        process.ready().await;
        process
    }

    pub async fn ready(&self) {
        let listens = async || TcpStream::connect(("127.0.0.1", self.port)).await.is_ok();
        eventually("it is healthy", async || {
            listens().await && http(self.port, "GET /health", "").await.0 == 200
        })
        .await;
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn log(&self) -> String {
        self.child.log()
    }

    pub fn terminate(&self) {
        self.child.signal(Signal::TERM);
    }

    pub fn hang_up(&self) {
        self.child.signal(Signal::HUP);
    }

    pub async fn ended(&mut self) -> ExitStatus {
        self.child.ended().await
    }
}

/// The etcd that `ETCD_BIN` names, or else the one on `PATH`.
pub fn etcd_program() -> String {
    programs::etcd().expect("install etcd, or set ETCD_BIN").display().to_string()
}

/// Runs `etcdctl` with one endpoint.
pub async fn etcdctl(endpoint: &str, arguments: &[&str]) -> Output {
    let mut command = tokio::process::Command::new("etcdctl");
    command
        .args(["--endpoints", endpoint, "--command-timeout=60s"])
        .args(arguments)
        .kill_on_drop(true);
    timeout(LONG, command.output())
        .await
        .expect("etcdctl hangs")
        .expect("Debian has etcdctl in etcd-client")
}

/// The output of a program that has to succeed.
#[track_caller]
pub fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Makes a request with HTTP/1.0, and returns the status and the body. `head` is the method and the path, and may be followed
/// by header lines.
pub async fn http(port: u16, head: &str, body: &str) -> (u16, String) {
    let mut answer = String::new();
    timeout(LONG, send_http(port, head, body).await.read_to_string(&mut answer))
        .await
        .unwrap()
        .unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{answer:?}"));
    (head[9..12].parse().unwrap(), body.to_owned())
}

pub async fn send_http(port: u16, head: &str, body: &str) -> TcpStream {
    let (line, headers) = head.split_once("\r\n").unwrap_or((head, ""));
    let request =
        format!("{line} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// A client on one connection.
#[derive(Clone)]
pub struct Etcd(pub GrpcClient);

macro_rules! calls {
    ($($name:ident($request:ty) -> $answer:ty = $path:literal;)*) => {$(
        pub async fn $name(&self, request: $request) -> Result<$answer, Status> {
            timeout(LONG, self.0.call($path, request)).await.expect($path)
        }
    )*};
}

impl Etcd {
    pub async fn connect(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self(
            GrpcClient::new(stream, format!("http://127.0.0.1:{port}").parse().unwrap())
                .await
                .unwrap(),
        )
    }

    calls! {
        range(RangeRequest) -> RangeResponse = "/etcdserverpb.KV/Range";
        put(PutRequest) -> PutResponse = "/etcdserverpb.KV/Put";
        delete(DeleteRangeRequest) -> DeleteRangeResponse = "/etcdserverpb.KV/DeleteRange";
        txn(TxnRequest) -> TxnResponse = "/etcdserverpb.KV/Txn";
        compact(CompactionRequest) -> CompactionResponse = "/etcdserverpb.KV/Compact";
        grant(LeaseGrantRequest) -> LeaseGrantResponse = "/etcdserverpb.Lease/LeaseGrant";
        revoke(LeaseRevokeRequest) -> LeaseRevokeResponse = "/etcdserverpb.Lease/LeaseRevoke";
        renew(LeaseKeepAliveRequest) -> LeaseKeepAliveResponse = "/etcdserverpb.Lease/LeaseKeepAlive";
        time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse = "/etcdserverpb.Lease/LeaseTimeToLive";
        leases(LeaseLeasesRequest) -> LeaseLeasesResponse = "/etcdserverpb.Lease/LeaseLeases";
        members(MemberListRequest) -> MemberListResponse = "/etcdserverpb.Cluster/MemberList";
        add_member(MemberAddRequest) -> MemberAddResponse = "/etcdserverpb.Cluster/MemberAdd";
        update_member(MemberUpdateRequest) -> MemberUpdateResponse = "/etcdserverpb.Cluster/MemberUpdate";
        promote(MemberPromoteRequest) -> MemberPromoteResponse = "/etcdserverpb.Cluster/MemberPromote";
        remove(MemberRemoveRequest) -> MemberRemoveResponse = "/etcdserverpb.Cluster/MemberRemove";
        alarm(AlarmRequest) -> AlarmResponse = "/etcdserverpb.Maintenance/Alarm";
        hash_kv(HashKvRequest) -> HashKvResponse = "/etcdserverpb.Maintenance/HashKV";
        lock(LockRequest) -> LockResponse = "/v3lockpb.Lock/Lock";
        unlock(UnlockRequest) -> UnlockResponse = "/v3lockpb.Lock/Unlock";
        campaign(CampaignRequest) -> CampaignResponse = "/v3electionpb.Election/Campaign";
        proclaim(ProclaimRequest) -> ProclaimResponse = "/v3electionpb.Election/Proclaim";
        leader(LeaderRequest) -> LeaderResponse = "/v3electionpb.Election/Leader";
        resign(ResignRequest) -> ResignResponse = "/v3electionpb.Election/Resign";
        enable(AuthEnableRequest) -> AuthEnableResponse = "/etcdserverpb.Auth/AuthEnable";
        disable(AuthDisableRequest) -> AuthDisableResponse = "/etcdserverpb.Auth/AuthDisable";
        auth_status(AuthStatusRequest) -> AuthStatusResponse = "/etcdserverpb.Auth/AuthStatus";
        authenticate(AuthenticateRequest) -> AuthenticateResponse = "/etcdserverpb.Auth/Authenticate";
        add_user(AuthUserAddRequest) -> AuthUserAddResponse = "/etcdserverpb.Auth/UserAdd";
        user(AuthUserGetRequest) -> AuthUserGetResponse = "/etcdserverpb.Auth/UserGet";
        users(AuthUserListRequest) -> AuthUserListResponse = "/etcdserverpb.Auth/UserList";
        remove_user(AuthUserDeleteRequest) -> AuthUserDeleteResponse = "/etcdserverpb.Auth/UserDelete";
        set_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse = "/etcdserverpb.Auth/UserChangePassword";
        grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = "/etcdserverpb.Auth/UserGrantRole";
        revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = "/etcdserverpb.Auth/UserRevokeRole";
        add_role(AuthRoleAddRequest) -> AuthRoleAddResponse = "/etcdserverpb.Auth/RoleAdd";
        role(AuthRoleGetRequest) -> AuthRoleGetResponse = "/etcdserverpb.Auth/RoleGet";
        roles(AuthRoleListRequest) -> AuthRoleListResponse = "/etcdserverpb.Auth/RoleList";
        remove_role(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = "/etcdserverpb.Auth/RoleDelete";
        grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse = "/etcdserverpb.Auth/RoleGrantPermission";
        revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse = "/etcdserverpb.Auth/RoleRevokePermission";
    }

    /// The token of a user whose password is `<name>'s secret`.
    pub async fn token(&self, name: &str) -> String {
        let login = AuthenticateRequest { name: name.into(), password: format!("{name}'s secret") };
        self.authenticate(login).await.unwrap().token
    }

    pub async fn log_in(&self, name: &str) -> Self {
        self.with_token(&self.token(name).await)
    }

    pub fn with_token(&self, token: &str) -> Self {
        Self(self.0.with_token(token).unwrap())
    }

    /// Puts a key, and returns the revision.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> i64 {
        let request = PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
        self.put(request).await.unwrap().header.unwrap().revision
    }

    pub async fn list(&self, prefix: &str) -> Vec<KeyValue> {
        self.range(with_prefix(prefix)).await.unwrap().kvs
    }

    pub async fn lease(&self, ttl: i64) -> i64 {
        self.grant(LeaseGrantRequest { ttl, id: 0 }).await.unwrap().id
    }

    /// Opens a stream with a first request. etcd begins its answer only after that one.
    pub async fn watch(&self, first: WatchCreateRequest) -> Watches {
        let (requests, sent) = mpsc::unbounded();
        requests
            .unbounded_send(WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(first)),
            })
            .unwrap();
        Watches {
            requests,
            answers: self.0.stream("/etcdserverpb.Watch/Watch", sent).await.unwrap(),
        }
    }
}

pub fn with_prefix(prefix: &str) -> RangeRequest {
    RangeRequest {
        key: bytes(prefix),
        range_end: bytes(format!("{prefix}\u{7f}")),
        ..Default::default()
    }
}

pub fn watch_of(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: bytes(key), ..Default::default() }
}

pub fn operation(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// A watch stream.
pub struct Watches {
    requests: mpsc::UnboundedSender<WatchRequest>,
    pub answers: BoxStream<'static, Result<WatchResponse, Status>>,
}

impl Watches {
    pub fn send(&self, request: RequestUnion) {
        self.requests.unbounded_send(WatchRequest { request_union: Some(request) }).unwrap();
    }

    pub fn ask_for_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    pub async fn next(&mut self) -> WatchResponse {
        timeout(LONG, self.answers.next())
            .await
            .expect("no answer")
            .expect("the stream has ended")
            .unwrap()
    }
}
