//! Random requests of several users, while the users and roles change.
//!
//! The test leaves out what etcd has checked differently over its versions: nested transactions, `prev_kv` in a
//! transaction, leases and maintenance. The tests in `auth.rs` and `callers.rs` have fixed expectations for those.

use super::*;
use crate::kit::{NO_USER, http};
use quorate_test_kit::needs;

const USERS: [&str; 3] = ["root", "u1", "u2"];
const ROLES: [&str; 4] = ["r1", "r2", "r3", "root"];
/// Each has another first key: etcd can list a range twice if two grants begin at the same key. None ends where another one
/// begins, because etcd does not always join those.
const GRANTS: [(&[u8], &[u8]); 6] =
    [(b"a", b""), (b"a/", b"a0"), (b"a/1", b"b0"), (b"b", b"\0"), (b"c", b""), (b"\0", b"\0")];

impl Dice {
    fn name(&mut self, names: &[&str]) -> String {
        names[self.rng.usize(..names.len())].to_owned()
    }

    fn permission(&mut self) -> Permission {
        let (key, end) = GRANTS[self.rng.usize(..GRANTS.len())];
        Permission { perm_type: self.rng.i32(0..3), key: bytes(key), range_end: bytes(end) }
    }

    /// A range that can hold a key.
    fn proper_range(&mut self) -> (Bytes, Bytes) {
        let is_proper = |(key, end): &(Bytes, Bytes)| match &end[..] {
            [] => !matches!(key[..], [] | [0]),
            _ => !key.is_empty() && (end[..] == [0] || key < end),
        };
        std::iter::repeat_with(|| self.range()).find(is_proper).unwrap()
    }

    fn plain_operation(&mut self) -> Request {
        let (key, range_end) = self.proper_range();
        match self.rng.u8(..5) {
            0..2 => Request::RequestPut(PutRequest {
                key: bytes(KEYS[self.rng.usize(..KEYS.len())]),
                ..Default::default()
            }),
            2 => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                range_end,
                prev_kv: self.percent(50),
            }),
            _ => Request::RequestRange(RangeRequest { key, range_end, ..Default::default() }),
        }
    }
}

/// Logs in at both servers. Returns their clients if that has succeeded.
async fn log_in(pair: &mut Pair, name: &str, password: &str) -> Option<[Etcd; 2]> {
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    let tokens = tokio::join!(
        pair.clients[0].authenticate(request.clone()),
        pair.clients[1].authenticate(request)
    );
    match tokens {
        (Ok(theirs), Ok(ours)) => Some([
            pair.clients[0].with_token(&theirs.token),
            pair.clients[1].with_token(&ours.token),
        ]),
        (theirs, ours) => {
            let [theirs, ours] =
                [theirs, ours].map(|it| it.err().map(|it| (it.code(), it.message().to_owned())));
            assert_eq!(theirs, ours, "SEED={} login of {name}", pair.seed);
            None
        }
    }
}

#[needs(etcd)]
#[tokio::test]
async fn random_requests_with_users_get_the_answers_of_etcd() {
    let (seed, dir) = (number("SEED").unwrap_or(1), tempfile::tempdir().unwrap());
    let (mut pair, servers) = start_pair(dir.path(), seed).await;
    let is_3_4 = http(servers[0].port, "GET /version", "").await.1.contains("\"3.4.");
    let mut dice = Dice { rng: Rng::with_seed(seed), revision: 1, compacted: 0 };
    let user = |name: &str| AuthUserAddRequest {
        name: name.into(),
        password: "secret".into(),
        options: None,
    };
    let grant =
        |user: &str, role: &str| AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    log_in(&mut pair, "root", "secret").await;
    same!(pair.enable(AuthEnableRequest {}));
    same!(pair.add_user(user("")));
    same!(pair.add_user(user("root")));
    same!(pair.enable(AuthEnableRequest {}));
    same!(pair.grant_role(grant("root", "root")));
    same!(pair.add_role(AuthRoleAddRequest::default()));
    if !is_3_4 {
        for (key, end) in [("", ""), ("", "\0"), ("b", "a"), ("a", "a")] {
            let perm = Some(Permission { perm_type: 0, key: bytes(key), range_end: bytes(end) });
            same!(
                pair.grant_permission(AuthRoleGrantPermissionRequest { name: "r1".into(), perm })
            );
        }
        same!(
            pair.grant_permission(AuthRoleGrantPermissionRequest { name: "r1".into(), perm: None })
        );
        same!(pair.auth_status(AuthStatusRequest {}), |answer| answer.auth_revision = 0);
    }
    same!(pair.enable(AuthEnableRequest {}));
    log_in(&mut pair, "root", "wrong").await;
    let anonymous = pair.clients.clone();
    let stale = anonymous.each_ref().map(|it| it.with_token("stale.1"));
    let root = log_in(&mut pair, "root", "secret").await.unwrap();
    // The clients of `USERS`. A user keeps its token until a login replaces it, also after its removal.
    let mut logins = [root, stale.clone(), stale];
    for _ in 0..number("REQUESTS").unwrap_or(500) {
        let kind = dice.rng.u8(..100);
        let caller = if kind < 45 && dice.percent(90) { 0 } else { dice.rng.usize(1..3) };
        pair.clients = if dice.percent(3) { anonymous.clone() } else { logins[caller].clone() };
        let (name, other) = (dice.name(&USERS), dice.name(&USERS[1..]));
        // The role root would let the users do everything most of the time.
        let (role, any_role) = (dice.name(&ROLES[..3]), dice.name(&ROLES));
        match kind {
            0..2 => same!(pair.add_user(user(&other))),
            2 if dice.percent(50) => same!(pair.remove_user(AuthUserDeleteRequest { name })),
            2 => same!(pair.set_password(AuthUserChangePasswordRequest {
                name: other,
                password: "secret".into()
            })),
            3..11 => same!(pair.grant_role(grant(&name, &role))),
            11..14 => same!(pair.revoke_role(AuthUserRevokeRoleRequest { name, role: any_role })),
            14..17 => same!(pair.add_role(AuthRoleAddRequest { name: any_role })),
            17 => same!(pair.remove_role(AuthRoleDeleteRequest { role: any_role })),
            18..28 => same!(pair.grant_permission(AuthRoleGrantPermissionRequest {
                name: role,
                perm: Some(dice.permission())
            })),
            28..38 => {
                let Permission { key, range_end, .. } = dice.permission();
                same!(pair.revoke_permission(AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end
                }))
            }
            38..40 => same!(pair.users(AuthUserListRequest {})),
            40..42 => same!(pair.roles(AuthRoleListRequest {})),
            42..44 | 45..47 => same!(pair.user(AuthUserGetRequest { name })),
            44 | 47..50 => {
                same!(pair.role(AuthRoleGetRequest { role: any_role }))
            }
            50..55 => {
                // A refused login delays the next one, so ask only for users that exist.
                let exists = logins[0][1]
                    .user(AuthUserGetRequest { name: USERS[caller].into() })
                    .await
                    .is_ok();
                pair.clients = anonymous.clone();
                if exists {
                    logins[caller] = log_in(&mut pair, USERS[caller], "secret").await.unwrap();
                }
                None
            }
            55..80 => match dice.plain_operation() {
                Request::RequestPut(put) => {
                    same!(pair.put(PutRequest { prev_kv: dice.percent(30), ..put.clone() }))
                }
                Request::RequestDeleteRange(delete) => same!(pair.delete(delete)),
                Request::RequestRange(range) => same!(pair.range(range)),
                Request::RequestTxn(_) => None,
            },
            80..93 => {
                let (key, range_end) = dice.proper_range();
                let compare =
                    dice.percent(50).then(|| Compare { key, range_end, ..Default::default() });
                let [success, failure] = [0; 2].map(|_| vec![operation(dice.plain_operation())]);
                same!(pair.txn(TxnRequest {
                    compare: compare.clone().into_iter().collect(),
                    success: success.clone(),
                    failure: failure.clone()
                }))
            }
            _ => {
                // etcd checks only the first key of a watch without an end.
                let (key, range_end) = std::iter::repeat_with(|| dice.proper_range())
                    .find(|it| it.1[..] != [0])
                    .unwrap();
                let request = WatchCreateRequest { key, range_end, ..Default::default() };
                let created = async |etcd: &Etcd| {
                    let mut created = WatchResponse {
                        header: None,
                        ..etcd.watch(request.clone()).await.next().await
                    };
                    if is_3_4 {
                        created.cancel_reason.clear();
                    }
                    Ok(created)
                };
                pair.same(&request, created).await;
                None
            }
        };
    }
    pair.clients = logins[0].clone();
    same!(pair.disable(AuthDisableRequest {}));
    // etcd 3.4 refuses a stale token even while authentication is off.
    if is_3_4 {
        pair.clients = anonymous;
    }
    same!(pair.users(AuthUserListRequest {}));
    println!("{:#?}", pair.outcomes);
    let errors = pair.outcomes.keys().filter(|outcome| outcome.starts_with("etcdserver: ")).count();
    assert!(
        errors >= 12 && pair.outcomes.contains_key(NO_USER) && pair.outcomes["PutResponse"] > 5,
        "the requests reach too few cases"
    );
}
