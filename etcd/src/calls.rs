//! The table of all calls: their paths in gRPC and in the JSON gateway, their rules, and their handlers. Both protocols pass
//! encoded protobuf messages to [`Call::run`].

use crate::callers::Callers;
use crate::callers::Rule::{self, AnyUser, ByClient, EachWatch, Needs, Open, Root};
use crate::codec::{Messages, decode, encode};
use crate::connection::{Connection, Leader, Shared};
use crate::errors::{no_leader, no_request, stopped};
use crate::services::{
    auth, cluster, election, health, kv, lease, lock, maintenance, snapshot, watch,
};
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, StreamExt};
use quorate::auth::Credentials;
use quorate::auth::Permission::{Backup, Operate};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::time::Instant;
use tonic::{Code, Status};

/// The largest encoded request that the server reads. As in etcd, it is half a mebibyte above the limit of a write, so
/// that a write that is slightly too large gets the error "request is too large".
pub(crate) const MESSAGE_BYTES_MAX: usize = quorate::limits::REQUEST_BYTES_MAX + (512 << 10);

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) grpc_path: &'static str,
    /// The paths in the JSON gateway, after `/v3/`.
    json_paths: &'static [&'static str],
    rule: Rule,
    handler: Handler,
}

#[derive(Clone, Copy, Debug)]
enum Handler {
    Unary(fn(Arc<Connection>, Bytes) -> BoxFuture<'static, Result<Bytes, Status>>),
    Streaming(fn(Arc<Connection>, Messages) -> Messages),
}

macro_rules! unary {
    ($grpc_path:literal, $json_paths:expr, $rule:expr, $handler:path) => {
        Call {
            grpc_path: $grpc_path,
            json_paths: &$json_paths,
            rule: $rule,
            handler: Handler::Unary(|connection, request| {
                Box::pin(async move { Ok(encode(&$handler(&connection, decode(request)?).await?)) })
            }),
        }
    };
}

/// A unary call whose answer can be large, so that the handler chooses the thread that encodes it.
macro_rules! large {
    ($grpc_path:literal, $json_paths:expr, $rule:expr, $handler:path) => {
        Call {
            grpc_path: $grpc_path,
            json_paths: &$json_paths,
            rule: $rule,
            handler: Handler::Unary(|connection, request| {
                Box::pin(async move { $handler(&connection, decode(request)?).await })
            }),
        }
    };
}

macro_rules! streaming {
    ($grpc_path:literal, $json_paths:expr, $rule:expr, $handler:path) => {
        Call {
            grpc_path: $grpc_path,
            json_paths: &$json_paths,
            rule: $rule,
            handler: Handler::Streaming(|connection, requests| {
                let requests = requests.map(|request| decode(request?)).boxed();
                $handler(connection, requests).map(|answer| Ok(encode(&answer?))).boxed()
            }),
        }
    };
}

#[rustfmt::skip]
static CALLS: &[Call] = &[
    large!("/etcdserverpb.KV/Range", ["kv/range"], ByClient, kv::range),
    unary!("/etcdserverpb.KV/Put", ["kv/put"], ByClient, kv::put),
    large!("/etcdserverpb.KV/Txn", ["kv/txn"], ByClient, kv::txn),
    large!("/etcdserverpb.KV/DeleteRange", ["kv/deleterange"], ByClient, kv::delete_range),
    unary!("/etcdserverpb.KV/Compact", ["kv/compaction"], Needs(Operate), kv::compact),
    streaming!("/etcdserverpb.Watch/Watch", ["watch"], EachWatch, watch::watch),
    unary!("/etcdserverpb.Lease/LeaseGrant", ["lease/grant"], ByClient, lease::grant),
    unary!("/etcdserverpb.Lease/LeaseRevoke", ["lease/revoke", "kv/lease/revoke"], ByClient, lease::revoke),
    streaming!("/etcdserverpb.Lease/LeaseKeepAlive", ["lease/keepalive"], ByClient, lease::keep_alive),
    unary!("/etcdserverpb.Lease/LeaseTimeToLive", ["lease/timetolive", "kv/lease/timetolive"], ByClient, lease::time_to_live),
    unary!("/etcdserverpb.Lease/LeaseLeases", ["lease/leases", "kv/lease/leases"], ByClient, lease::list),
    unary!("/etcdserverpb.Cluster/MemberList", ["cluster/member/list"], AnyUser, cluster::list),
    unary!("/etcdserverpb.Cluster/MemberAdd", ["cluster/member/add"], Root, cluster::add),
    unary!("/etcdserverpb.Cluster/MemberUpdate", ["cluster/member/update"], Root, cluster::update),
    unary!("/etcdserverpb.Cluster/MemberPromote", ["cluster/member/promote"], Needs(Operate), cluster::promote),
    unary!("/etcdserverpb.Cluster/MemberRemove", ["cluster/member/remove"], Needs(Operate), cluster::remove),
    unary!("/etcdserverpb.Maintenance/Alarm", ["maintenance/alarm"], AnyUser, maintenance::alarm),
    unary!("/etcdserverpb.Maintenance/Status", ["maintenance/status"], AnyUser, maintenance::status),
    unary!("/etcdserverpb.Maintenance/Defragment", ["maintenance/defragment"], Needs(Operate), maintenance::defragment),
    unary!("/etcdserverpb.Maintenance/Hash", ["maintenance/hash"], Needs(Operate), maintenance::hash),
    unary!("/etcdserverpb.Maintenance/HashKV", ["maintenance/hashkv"], Needs(Operate), maintenance::hash_kv),
    streaming!("/etcdserverpb.Maintenance/Snapshot", ["maintenance/snapshot"], Needs(Backup), snapshot::snapshot),
    unary!("/etcdserverpb.Maintenance/MoveLeader", ["maintenance/transfer-leadership"], Needs(Operate), maintenance::move_leader),
    unary!("/v3lockpb.Lock/Lock", ["lock/lock"], ByClient, lock::lock),
    unary!("/v3lockpb.Lock/Unlock", ["lock/unlock"], ByClient, lock::unlock),
    unary!("/v3electionpb.Election/Campaign", ["election/campaign"], ByClient, election::campaign),
    unary!("/v3electionpb.Election/Proclaim", ["election/proclaim"], ByClient, election::proclaim),
    unary!("/v3electionpb.Election/Leader", ["election/leader"], ByClient, election::leader),
    streaming!("/v3electionpb.Election/Observe", ["election/observe"], ByClient, election::observe),
    unary!("/v3electionpb.Election/Resign", ["election/resign"], ByClient, election::resign),
    unary!("/etcdserverpb.Auth/AuthEnable", ["auth/enable"], ByClient, auth::enable),
    unary!("/etcdserverpb.Auth/AuthDisable", ["auth/disable"], ByClient, auth::disable),
    unary!("/etcdserverpb.Auth/AuthStatus", ["auth/status"], Open, auth::status),
    unary!("/etcdserverpb.Auth/Authenticate", ["auth/authenticate"], Open, auth::authenticate),
    unary!("/etcdserverpb.Auth/UserAdd", ["auth/user/add"], ByClient, auth::add_user),
    unary!("/etcdserverpb.Auth/UserGet", ["auth/user/get"], ByClient, auth::user),
    unary!("/etcdserverpb.Auth/UserList", ["auth/user/list"], ByClient, auth::users),
    unary!("/etcdserverpb.Auth/UserDelete", ["auth/user/delete"], ByClient, auth::remove_user),
    unary!("/etcdserverpb.Auth/UserChangePassword", ["auth/user/changepw"], ByClient, auth::set_password),
    unary!("/etcdserverpb.Auth/UserGrantRole", ["auth/user/grant"], ByClient, auth::grant_role),
    unary!("/etcdserverpb.Auth/UserRevokeRole", ["auth/user/revoke"], ByClient, auth::revoke_role),
    unary!("/etcdserverpb.Auth/RoleAdd", ["auth/role/add"], ByClient, auth::add_role),
    unary!("/etcdserverpb.Auth/RoleGet", ["auth/role/get"], ByClient, auth::role),
    unary!("/etcdserverpb.Auth/RoleList", ["auth/role/list"], ByClient, auth::roles),
    unary!("/etcdserverpb.Auth/RoleDelete", ["auth/role/delete"], ByClient, auth::remove_role),
    unary!("/etcdserverpb.Auth/RoleGrantPermission", ["auth/role/grant"], ByClient, auth::grant),
    unary!("/etcdserverpb.Auth/RoleRevokePermission", ["auth/role/revoke"], ByClient, auth::revoke),
    unary!("/grpc.health.v1.Health/Check", [], Open, health::check),
    streaming!("/grpc.health.v1.Health/Watch", [], Open, health::watch),
];

/// The calls of etcd that quorate refuses: how their paths begin in gRPC and in the JSON gateway, and the reason.
const REFUSED: &[(&str, &str, &str)] = &[(
    "/etcdserverpb.Maintenance/Downgrade",
    "maintenance/downgrade",
    "a quorate group cannot be downgraded by a request. Restore a backup of the older version",
)];

/// The path of each of etcd's calls in gRPC, and its first path in the JSON gateway. It is public for this crate's tests.
pub fn call_paths() -> impl Iterator<Item = (&'static str, &'static str)> {
    CALLS.iter().filter_map(|call| Some((call.grpc_path, *call.json_paths.first()?)))
}

impl Call {
    pub(crate) fn by_grpc_path(path: &str) -> Result<&'static Self, Status> {
        let call = CALLS.iter().find(|call| call.grpc_path == path);
        call.ok_or_else(|| refusal(path, REFUSED.iter().find(|it| path.starts_with(it.0))))
    }

    pub(crate) fn by_json_path(path: &str) -> Result<&'static Self, Status> {
        let call = CALLS.iter().find(|call| call.json_paths.contains(&path));
        call.ok_or_else(|| refusal(path, REFUSED.iter().find(|it| path.starts_with(it.1))))
    }

    pub(crate) fn is_unary(&self) -> bool {
        matches!(self.handler, Handler::Unary(_))
    }

    /// The value of the label `grpc_type`.
    fn kind(&self) -> &'static str {
        match self.json_paths {
            _ if self.is_unary() => "unary",
            ["watch" | "lease/keepalive"] => "bidi_stream",
            _ => "server_stream",
        }
    }

    /// Whether the call lasts as long as clients want. Its time then says nothing about the member.
    fn is_open_ended(&self) -> bool {
        match self.json_paths {
            ["lock/lock" | "election/campaign"] => true,
            ["maintenance/snapshot"] => false,
            _ => !self.is_unary(),
        }
    }

    /// Handles the call. The answers end with the first error. An error of a unary call is the result itself.
    ///
    /// If `requires_leader` is set, the call fails when the member stays without a leader. The client then tries another
    /// member, instead of waiting at one that is cut off.
    pub(crate) async fn run(
        &self,
        callers: &Callers,
        token: Option<Credentials>,
        requests: Messages,
        requires_leader: bool,
    ) -> Result<Messages, Status> {
        let shared = Arc::clone(&callers.anonymous.shared);
        let mut record = CallRecord::begin(Arc::clone(&shared), self);
        if requires_leader && *shared.leader.borrow() != Leader::Expected {
            return record.answer(Err(no_leader())).map(|_| stream::empty().boxed());
        }
        let mut requests = requests.inspect(move |request| {
            let bytes = request.as_ref().map_or(0, Bytes::len);
            shared.counters.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        });
        match self.handler {
            Handler::Unary(handler) => {
                let answer = async {
                    let request = requests.next().await.ok_or_else(no_request)??;
                    // Read to the end of the request. Otherwise HTTP/2 would reset the stream after the answer.
                    if requests.next().await.transpose()?.is_some() {
                        return Err(Status::invalid_argument("this call takes only one request"));
                    }
                    handler(callers.admit(&self.rule, token).await?, request).await
                };
                let answer = record.answer(answer.await)?;
                record.code = Code::Ok;
                Ok(stream::once(ready(Ok(answer))).boxed())
            }
            Handler::Streaming(handler) => {
                let admitted = callers.admit(&self.rule, token).await;
                let connection = admitted.inspect_err(|status| record.code = status.code())?;
                let shared = Arc::clone(&connection.shared);
                let end = end_of_stream(shared, requires_leader, self.is_open_ended());
                Ok(record.follow(handler(connection, requests.boxed()), Box::pin(end)))
            }
        }
    }
}

/// Completes when the server has to end a stream, with the error for the client.
async fn end_of_stream(shared: Arc<Shared>, requires_leader: bool, is_open_ended: bool) -> Status {
    let mut leader = shared.leader.subscribe();
    let lost = async { drop(leader.wait_for(|it| *it == Leader::Lost).await) };
    tokio::select! {
        () = lost, if requires_leader => no_leader(),
        () = shared.stopping(), if is_open_ended => stopped(),
        else => std::future::pending().await,
    }
}

fn refusal(path: &str, refused: Option<&(&str, &str, &str)>) -> Status {
    match refused {
        Some((_, _, reason)) => Status::unimplemented(*reason),
        None => Status::unimplemented(format!("unknown call {path:.200}")),
    }
}

/// Counts a call for `/metrics` when it is dropped.
struct CallRecord {
    shared: Arc<Shared>,
    path: &'static str,
    code: Code,
    /// `None` if the time of the call is not measured.
    began: Option<Instant>,
}

impl CallRecord {
    fn begin(shared: Arc<Shared>, call: &Call) -> Self {
        shared.counters.begin_call(call.grpc_path, call.kind());
        let began = (!call.is_open_ended()).then(Instant::now);
        // The code of a call that its client abandons. A client does that at its deadline, as during an outage, and
        // etcd's alert for failed requests ignores `Canceled`.
        let code = if call.is_open_ended() { Code::Cancelled } else { Code::DeadlineExceeded };
        Self { shared, path: call.grpc_path, code, began }
    }

    fn answer(&mut self, answer: Result<Bytes, Status>) -> Result<Bytes, Status> {
        match &answer {
            Ok(bytes) => {
                self.shared.counters.sent_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            }
            Err(status) => self.code = status.code(),
        }
        answer
    }

    /// Passes the answers on, up to the first error or until `end` completes.
    fn follow(self, answers: Messages, end: BoxFuture<'static, Status>) -> Messages {
        // The set polls `end` only after it was woken, and not for each answer.
        let mut state = Some((self, answers, stream::FuturesUnordered::from_iter([end])));
        stream::poll_fn(move |context| {
            let Some((record, answers, end)) = &mut state else { return Poll::Ready(None) };
            let answer = match end.poll_next_unpin(context) {
                Poll::Ready(status) => status.map(Err),
                Poll::Pending => std::task::ready!(answers.poll_next_unpin(context)),
            };
            let answer = answer.map(|answer| record.answer(answer));
            if answer.is_none() {
                record.code = Code::Ok;
            }
            if !matches!(answer, Some(Ok(_))) {
                state = None;
            }
            Poll::Ready(answer)
        })
        .boxed()
    }
}

impl Drop for CallRecord {
    fn drop(&mut self) {
        self.shared.counters.end_call(self.path, self.code, self.began.map(|it| it.elapsed()));
    }
}
