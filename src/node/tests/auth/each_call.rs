//! Tries each request and each command with each kind of caller, at the leader and at a follower.

use super::*;
use crate::api::auth::{AuthRequest, Caller, LoginRequest, PolicyChange, TokenChange};
use crate::api::level::Level;
use crate::api::{
    Cursor, CursorId, CursorUpdate, EncodedProposal, Join, MembershipChange, Position,
    WatchRequest, WatchResponse,
};
use crate::codec::layout::Layout;
use crate::member::requests::auth::rules::{Rule, rule};
use crate::types::{LeaseId, MemberProfile, Secret};
use std::collections::BTreeSet;

/// The callers that are served.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Served {
    All,
    Users,
    /// Users with the role `ann`, and root.
    Ann,
    /// Users with the role of this name, and root.
    Role(&'static str),
    /// Users with the role `ann` or `monitor`, and root.
    AnnOrMonitor,
    Root,
    Members,
    /// Only the leader itself.
    None,
}

/// The requests. `lease` has a key that only the role `ann` may read and write. With `forwarded`, the caller claims to
/// be a member that has checked its client.
fn requests(lease: LeaseId, forwarded: bool) -> Vec<(Request, Served)> {
    let propose = |command: Command| {
        let mut proposal = EncodedProposal::from(command);
        proposal.caller = Some(Caller::Member);
        Request::Propose { proposals: vec![proposal], forwarded }
    };
    let single = |op: Op| TxnOp::single(op.0);
    let query = |txn, consistency| Query { txn, consistency, revision_min: None };
    let [local, fresh] = [Consistency::Serializable, Consistency::Linearizable];
    let auth = |request| Request::Auth(Arc::new(request));
    let next = Position::start_of(Revision::from(1));
    let cursor =
        Cursor { range: KeyRange::prefix("a/"), next, puts: true, deletes: true, prev: false };
    let (added, wait) = (vec![(CursorId(1), cursor)], Duration::ZERO);
    let watch = WatchRequest {
        stream: 1,
        call: 1,
        after: 0,
        added,
        removed: vec![],
        wait,
        bytes_max: 1000,
        pushes: None,
    };
    let (leases, unknown) = (vec![lease], NodeId::from(99));
    let join = Join {
        address: "127.0.0.1:1".into(),
        incarnation: 1,
        name: "other".into(),
        heartbeat: wait,
    };
    let secret = || Secret("wrong".into());
    let counting = |prefix| TxnOp {
        when: vec![crate::types::Compare::count(KeyRange::prefix(prefix)).above(0u64)],
        ..single(Op::put("a/1", ""))
    };
    let tick = crate::api::LeaseTick { deciding_term: 1, time: wait, grants: 0, deadlines: vec![] };
    let own = |forwarded| Request::Leases { only: Some(leases.clone()), keys: true, forwarded };
    vec![
        (propose(Command::Txn(single(Op::put("a/1", "")))), Served::Ann),
        (propose(Command::Txn(single(Op::txn([], [], [Op::delete("a/1")])))), Served::Ann),
        (propose(Command::Txn(counting("a/"))), Served::Ann),
        (propose(Command::Txn(counting("a"))), Served::Root),
        (propose(Command::Grant { id: None, ttl: LONG }), Served::Users),
        (propose(Command::Compact(Revision::from(1))), Served::Role("operate")),
        (propose(Command::Register), Served::Users),
        (propose(Command::Policy(Box::new(PolicyChange::Enable))), Served::Root),
        (propose(Command::Tokens(Box::new(TokenChange::Used(vec![])))), Served::Root),
        (propose(Command::Expire { deciding_term: 1, leases: vec![] }), Served::None),
        (propose(Command::HistoryTick { deciding_term: 1 }), Served::None),
        (propose(Command::ClientTick { deciding_term: 1 }), Served::None),
        (propose(Command::TokenTick { deciding_term: 1 }), Served::None),
        (propose(Command::LeaseTick(tick)), Served::None),
        (
            propose(Command::ExpireKeys { time: crate::types::Moment::MAX, keys_max: 1 }),
            Served::None,
        ),
        (propose(Command::SpaceAlarm { is_raised: true }), Served::None),
        (propose(Command::RaiseLevel { level: Level::NEWEST }), Served::None),
        (Request::Query(query(TxnOp::default(), fresh)), Served::All),
        (Request::Query(query(single(Op::get("a/1")), local)), Served::Ann),
        (Request::Query(query(single(Op::get("a/1")), fresh)), Served::Ann),
        (Request::Query(query(single(Op::range(KeyRange::prefix("a/"))), local)), Served::Ann),
        (Request::Query(query(single(Op::range(KeyRange::prefix("a"))), fresh)), Served::Root),
        (Request::Queries(vec![query(single(Op::get("a/1")), local)]), Served::Ann),
        (Request::Watch(watch), Served::Ann),
        (Request::KeepAlive { leases: leases.clone(), forwarded }, Served::Ann),
        (Request::Leases { only: Some(leases.clone()), keys: false, forwarded }, Served::Users),
        (own(forwarded), Served::Ann),
        (Request::Leases { only: None, keys: false, forwarded }, Served::AnnOrMonitor),
        (Request::Status, Served::All),
        (Request::GroupName, Served::All),
        (Request::Load, Served::All),
        (Request::GroupTime, Served::All),
        (Request::RevisionMarks, Served::All),
        (Request::Members { forwarded }, Served::All),
        (Request::Events, Served::Role("monitor")),
        (Request::Autopilot { forwarded }, Served::Role("monitor")),
        (Request::Anchor { save: None, forwarded }, Served::Role("monitor")),
        (
            Request::ChangeMembers { change: MembershipChange::Promote(unknown), forwarded },
            Served::Role("operate"),
        ),
        (Request::MoveLeader { to: unknown, forwarded }, Served::Role("operate")),
        (Request::Refound, Served::Role("operate")),
        (Request::Backup { transfer: 1, offset: 7 }, Served::Role("backup")),
        (Request::ReadIndex, Served::Members),
        (
            Request::Saves(crate::api::SavesQuestion {
                revision: 1.into(),
                has_gap: false,
                knows_failure: false,
            }),
            Served::Members,
        ),
        (Request::Bootstrap(Bytes::new()), Served::Members),
        (Request::Join { join, forwarded }, Served::Members),
        (Request::Introduce(Arc::new(MemberProfile::empty())), Served::Members),
        (auth(AuthRequest::Status), Served::All),
        (auth(AuthRequest::Policy), Served::Root),
        (auth(AuthRequest::User("root".into())), Served::Root),
        (auth(AuthRequest::Role("ann".into())), Served::Ann),
        (auth(AuthRequest::HashPassword(secret())), Served::Root),
        (auth(AuthRequest::Token), Served::Users),
        (auth(AuthRequest::Login(LoginRequest::Replica)), Served::Members),
        (propose(Command::Revoke(lease)), Served::Ann),
    ]
}

/// Whether the member has refused the caller, in the call or in one of its parts.
fn is_refused(answer: &Result<Response>, served: Served) -> bool {
    let reason = match answer {
        Err(error) => Some(error.reason()),
        Ok(Response::Propose(all)) => all[0].as_ref().err().map(Error::reason),
        Ok(Response::Queries(all)) => all[0].as_ref().err().map(Error::reason),
        Ok(Response::KeepAlive(all)) => all[0].as_ref().err(),
        Ok(
            Response::Watch(WatchResponse::Step { updates, .. })
            | Response::StaleWatch(WatchResponse::Step { updates, .. }),
        ) => match &updates[..] {
            [(_, CursorUpdate::Ended(reason))] => Some(reason),
            _ => None,
        },
        Ok(_) => None,
    };
    reason.is_some_and(|reason| match reason {
        Reason::Untrusted { .. } => true,
        Reason::Malformed { .. } => served == Served::None,
        // The form in which a client of an older version gets a denial.
        Reason::BadOption { detail } => {
            detail.contains("permission denied") || detail.contains("serves only")
        }
        reason => reason.is_denial(),
    })
}

#[test]
fn the_table_has_every_request_and_every_command() {
    let all = requests(LeaseId::from(1), false);
    // `Locate` is not in the table, because its answer depends on the sender's own addresses.
    let mut methods = BTreeSet::from([20]);
    let mut commands = BTreeSet::new();
    for (request, served) in &all {
        methods.insert(request.method());
        assert!(
            rule(request) != Rule::MembersOnly
                || *served == Served::Members && request.is_members_only()
        );
        if let Request::Propose { proposals, .. } = request {
            commands.insert(proposals[0].command().unwrap().to_bytes()[0]);
        }
    }
    // A request or a command decodes from some string of zeros and ones, if its number exists.
    let bodies =
        || (0..80).flat_map(|length| [vec![0; length], [vec![1], vec![0; length]].concat()]);
    for number in 1..=u8::MAX {
        let read = bodies().find_map(|body| Request::read_body(number.into(), body.into()).ok());
        let is_command =
            bodies().any(|body| Command::from_bytes([vec![number], body].concat().into()).is_ok());
        assert!(
            read.is_none_or(|request| methods.contains(&request.method())),
            "request {number} is missing"
        );
        assert!(!is_command || commands.contains(&number), "command {number} is missing");
    }
    assert_eq!((methods.len(), commands.len()), (26, 15));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_serves_exactly_its_callers_at_the_leader_and_at_a_follower() {
    let (jwks, sign) = logins::issuer_key();
    let mut policy = policy().issuer(Issuer::new(logins::ISSUER, "quorate", jwks));
    for (name, right) in [
        ("monitor", Permission::Monitor),
        ("operate", Permission::Operate),
        ("backup", Permission::Backup),
    ] {
        policy = policy.role(AccessRole::new(name).allow(right)).user(User::new(name).role(name));
    }
    let others = User::new("pod").role("ann").certificate_name("spiffe://example.org/pod");
    let mut it = Protected::start(3, policy.user(others.subject(logins::ISSUER, "pod"))).await;
    let token = it.ann(0).await.auth().token().await.unwrap();
    let named = |name: &str| it.authority.as_named(name, Some(name), &[]);
    let (anonymous, jwt) = (|| it.authority.anonymous(), sign(&logins::claims("pod")));
    let callers = [
        ("anonymous", anonymous(), None),
        ("bob", named("bob"), None),
        ("ann", named("ann"), None),
        ("ann", anonymous(), Some(Credentials::password("ann", PASSWORD))),
        ("ann", named("root"), Some(Credentials::token(token))),
        ("ann", anonymous(), Some(Credentials::token(jwt))),
        ("ann", it.authority.as_named("pod", None, &["spiffe://example.org/pod"]), None),
        ("monitor", named("monitor"), None),
        ("operate", named("operate"), None),
        ("backup", named("backup"), None),
        ("root", named("root"), None),
        ("member", it.authority.as_one("member"), None),
    ];
    let (leader, follower) = (it.group.leader().await, it.group.follower());
    for (member, forwarded) in [(leader, false), (leader, true), (follower, false)] {
        for (role, tls, login) in callers.clone() {
            let lease = it.trusted().lease_grant(LONG).await.unwrap().id;
            it.trusted().put("a/leased", "").lease(lease).await.unwrap();
            it.group.node(member).ready().await.unwrap();
            let login = login.map(crate::wire::ClientLogin::new).map(Arc::new);
            let (address, security) =
                (it.group.addresses[member].clone(), (Security::Tls(tls), login));
            let stub =
                RpcClient::with_login(address, Endpoint::client(), security, Handle::current());
            for (request, served) in requests(lease, forwarded) {
                let is_served = match served {
                    Served::None => false,
                    Served::All => true,
                    Served::Members => role == "member",
                    _ if role == "member" || role == "root" => true,
                    Served::Users => role != "anonymous",
                    Served::Ann => role == "ann",
                    Served::AnnOrMonitor => role == "ann" || role == "monitor",
                    Served::Role(name) => role == name,
                    Served::Root => false,
                };
                // The chunk of an unknown backup is retryable, and a member answers it at once.
                let answer = stub.call(Call { request: request.clone(), timeout: LONG }).await;
                let what = format!("{role} at {member}: {request:?}: {answer:?}");
                assert_eq!(is_refused(&answer, served), !is_served, "{what}");
            }
        }
    }
    it.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_with_a_ttl_takes_a_new_lease_if_its_login_may_no_longer_use_the_shared_one() {
    // Keys share leases only below the level of deadlines.
    let mut it = Protected::prepared_with(1, policy(), |node| node.hold_format_level()).await;
    let (ann, hour) = (it.ann(0).await, Duration::from_secs(3600));
    ann.put("b/before", "").ttl(hour).await.unwrap();
    it.auth().enable().await.unwrap();
    ann.put("a/after", "").ttl(hour).await.unwrap();
    assert_denied(ann.put("b/after", "").ttl(hour).await);
    let leases = it.trusted().lease_list().await.unwrap();
    assert_eq!(
        leases.into_iter().map(|it| it.keys).collect::<Vec<_>>(),
        [["b/before"], ["a/after"]]
    );
    it.group.shutdown().await;
}
