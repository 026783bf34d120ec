//! Tries every call with each kind of caller, at the leader and at a follower, over gRPC and JSON.

use crate::kit::*;
use futures::future::{join_all, try_join_all};
use futures::{StreamExt, stream};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use quorate::auth::{AccessRole, Permission, Policy, User};
use quorate::{KeyRange, Node};
use quorate_etcd::messages::WatchResponse;
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

/// The callers, from the one with the fewest rights on.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Caller {
    BadToken,
    Anonymous,
    WithoutRights,
    WithRights,
    Root,
}
use Caller::*;

/// For a call: the first caller that may make it, a request, and the error that such a caller gets, if any. `aw==` is `k`,
/// `ay9h` is `k/a`, and `ay9s` is `k/l`.
#[rustfmt::skip]
fn case(json_path: &str) -> (Caller, &'static str, &'static str) {
    let leader = r#"{"leader": {"key": "ay9h"}}"#;
    match json_path {
        "kv/range" | "kv/put" | "kv/deleterange" | "lock/unlock" => (WithRights, r#"{"key": "ay9h"}"#, ""),
        "kv/txn" => (WithRights, r#"{"failure": [{"request_put": {"key": "ay9h"}}]}"#, ""),
        "kv/compaction" => (WithRights, "{}", ""),
        "watch" => (WithRights, r#"{"create_request": {"key": "ay9h"}}"#, ""),
        "lease/grant" => (WithoutRights, r#"{"TTL": 600}"#, ""),
        "lease/revoke" => (WithRights, r#"{"ID": 8}"#, ""),
        "lease/keepalive" => (WithRights, r#"{"ID": 7}"#, ""),
        "lease/timetolive" => (WithRights, r#"{"ID": 7, "keys": true}"#, ""),
        "lease/leases" => (WithRights, "{}", ""),
        "cluster/member/list" | "maintenance/alarm" | "maintenance/status" => (WithoutRights, "{}", ""),
        "cluster/member/add" | "cluster/member/update" => (Root, "{}", "URLs are invalid"),
        "cluster/member/promote" | "cluster/member/remove" => (WithRights, r#"{"ID": 99}"#, "member not found"),
        "maintenance/defragment" | "maintenance/hash" | "maintenance/snapshot" => (WithRights, "{}", ""),
        "maintenance/hashkv" => (Root, "{}", ""),
        "maintenance/transfer-leadership" => (WithRights, r#"{"targetID": 99}"#, "bad leader transferee"),
        "lock/lock" | "election/campaign" => (WithRights, r#"{"name": "ay9s", "lease": 7}"#, ""),
        "election/leader" | "election/observe" => (WithRights, r#"{"name": "aw=="}"#, ""),
        "election/proclaim" => (WithRights, leader, "not leader"),
        "election/resign" => (WithRights, leader, ""),
        "auth/status" => (BadToken, "{}", ""),
        "auth/authenticate" => (BadToken, r#"{"name": "root", "password": "root's secret"}"#, ""),
        "auth/enable" | "auth/disable" | "auth/user/list" | "auth/role/list" => (Root, "{}", ""),
        "auth/user/add" => (Root, r#"{"name": "root", "options": {"no_password": true}}"#, "user name already exists"),
        "auth/user/get" => (WithRights, r#"{"name": "able"}"#, ""),
        "auth/user/delete" | "auth/user/changepw" => (Root, r#"{"name": "x", "password": "x"}"#, "user name not found"),
        "auth/user/grant" => (Root, r#"{"user": "able", "role": "able"}"#, ""),
        "auth/user/revoke" => (Root, r#"{"name": "able", "role": "x"}"#, "role is not granted to the user"),
        "auth/role/add" => (Root, r#"{"name": "able"}"#, "role name already exists"),
        "auth/role/get" => (WithRights, r#"{"role": "able"}"#, ""),
        "auth/role/delete" => (Root, r#"{"role": "x"}"#, "role name not found"),
        "auth/role/grant" => (Root, r#"{"name": "able", "perm": {"key": "ay9h"}}"#, ""),
        "auth/role/revoke" => (Root, r#"{"role": "able", "key": "aw=="}"#, "permission is not granted to the role"),
        _ => panic!("add a case for {json_path}"),
    }
}

/// The error in the first answer of a call, or the empty text.
async fn over_grpc(etcd: &Etcd, pool: &DescriptorPool, path: &'static str, json: &str) -> String {
    let (service, method) = path[1..].split_once('/').unwrap();
    let service = pool.get_service_by_name(service).unwrap();
    let input = service.methods().find(|it| it.name() == method).unwrap().input();
    let options = prost_reflect::DeserializeOptions::new().deny_unknown_fields(false);
    let mut json = serde_json::Deserializer::from_str(json);
    let request = DynamicMessage::deserialize_with_options(input, &mut json, &options).unwrap();
    let requests = stream::iter([request.encode_to_vec().into()]).boxed();
    match async { etcd.0.encoded(path, requests).await?.next().await.unwrap() }.await {
        Ok(answer) if method == "Watch" => WatchResponse::decode(answer).unwrap().cancel_reason,
        Ok(_) => String::new(),
        Err(status) => status.message().to_owned(),
    }
}

async fn over_json(port: u16, token: &str, path: &str, json: &str) -> String {
    let head = format!("POST /v3/{path}\r\nAuthorization: {token}\r\n");
    let mut lines = BufReader::new(send_http(port, &head, json).await).lines();
    while !lines.next_line().await.unwrap().unwrap().is_empty() {}
    let answer: Value = serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap();
    let places = ["/message", "/error/message", "/result/cancel_reason"];
    places.iter().find_map(|it| answer.pointer(it)?.as_str()).unwrap_or_default().to_owned()
}

/// A protected group of three, with the leader first.
async fn group() -> Vec<Embedded> {
    let addresses = [0; 3].map(|_| format!("127.0.0.1:{}", free_port()));
    let member = async |address: &String| {
        let dir = tempfile::tempdir().unwrap();
        let builder = Node::builder(dir.path()).heartbeat(Duration::from_millis(300));
        // The compaction among the calls names a fixed revision.
        let node =
            builder.revisions_without_clock().listen(address).form(addresses.clone()).await?;
        Ok::<_, quorate::Error>(Embedded::serve(node, dir).await)
    };
    let mut members = try_join_all(addresses.iter().map(member)).await.unwrap();
    let role = AccessRole::new("able").allow(Permission::read_write(KeyRange::prefix("k/")));
    let role = role.allow(Permission::Operate).allow(Permission::Backup);
    let users = [User::new("unable"), User::new("able").role("able")];
    members[0].protect(users.into_iter().fold(Policy::new().role(role), Policy::user)).await;
    members.sort_by_key(|it| it.node.status().leader != Some(it.node.id()));
    members
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_serves_exactly_the_callers_with_its_right() {
    let members = group().await;
    let pool =
        DescriptorPool::decode(&include_bytes!("../../src/generated/descriptors.bin")[..]).unwrap();
    let (own, clients) =
        (members[0].node.client(), join_all(members.iter().map(Embedded::client)).await);
    // The tokens come from a third member, so the others must accept them at once.
    let log_in = async || {
        let [unable, able, root] = ["unable", "able", "root"].map(|name| clients[2].token(name));
        let (unable, able, root) = tokio::join!(unable, able, root);
        ["stale.17".to_owned(), String::new(), unable, format!("Bearer {able}"), root]
    };
    let lease_with_key = async |id: u64| {
        own.lease_grant(Duration::from_secs(600)).id(id.into()).await.unwrap();
        own.put(format!("k/{id}"), "").lease(id.into()).await.unwrap();
    };
    tokio::join!(lease_with_key(7), lease_with_key(8));
    let mut tokens = log_in().await;
    for (grpc_path, json_path) in quorate_etcd::call_paths() {
        let (first_allowed, request, error) = case(json_path);
        for (at, is_json) in [(0, false), (0, true), (1, false), (1, true)] {
            for caller in [BadToken, Anonymous, WithoutRights, WithRights, Root] {
                let token = &tokens[caller as usize];
                let found = match is_json {
                    true => over_json(members[at].port, token, json_path, request).await,
                    false => {
                        over_grpc(&clients[at].with_token(token), &pool, grpc_path, request).await
                    }
                };
                let expected = match caller {
                    _ if caller >= first_allowed => error,
                    BadToken => BAD_TOKEN,
                    Anonymous => NO_USER,
                    _ => DENIED,
                };
                assert!(
                    found.ends_with(expected) && found.is_empty() == expected.is_empty(),
                    "{json_path} by {caller:?} at member {at}, JSON {is_json}: {found:?}, not {expected:?}"
                );
                match json_path {
                    _ if caller < first_allowed => {}
                    "lease/revoke" => lease_with_key(8).await,
                    "auth/disable" => {
                        own.auth().enable().await.unwrap();
                        tokens = log_in().await;
                    }
                    _ => {}
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_logins_at_once_succeed_and_cause_no_election() {
    let members = group().await;
    let (etcd, term) = (members[0].client().await, members[0].node.status().term);
    join_all((0..300).map(|_| etcd.token("able"))).await;
    assert_eq!(members[0].node.status().term, term);
}
