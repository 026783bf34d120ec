//! Tests of gRPC's health service, `/livez` and `/readyz`.

use crate::kit::*;
use futures::{StreamExt, stream};
use quorate::Node;
use quorate_test_kit::needs;

const CHECK: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/grpc.health.v1.Health/Watch";

#[needs(etcd)]
#[tokio::test]
async fn the_health_service_answers_as_that_of_etcd_and_needs_no_login() {
    let dir = tempfile::tempdir().unwrap();
    let (etcd, ours) = tokio::join!(Process::etcd(dir.path()), Embedded::start());
    ours.protect(Default::default()).await;
    for port in [etcd.port, ours.port] {
        let client = Etcd::connect(port).await.0;
        for (service, checked, watched) in
            [("", Ok(1), 1), ("other", Err(tonic::Code::NotFound), 3)]
        {
            let state = client.call::<i32>(CHECK, service.to_owned()).await;
            assert_eq!(state.map_err(|it| it.code()), checked);
            let states = client.stream::<i32>(WATCH, stream::iter([service.to_owned()])).await;
            assert_eq!(states.unwrap().next().await.unwrap().unwrap(), watched);
        }
    }
}

#[tokio::test]
async fn a_learner_is_alive_and_becomes_ready_with_its_promotion() {
    let [first, second] = [0; 2].map(|_| tempfile::tempdir().unwrap());
    let [seed, own] = [0; 2].map(|_| format!("127.0.0.1:{}", free_port()));
    let voter = Node::builder(first.path()).listen(&seed).grow_as_etcd();
    let voter = voter.form([&seed]).await.unwrap();
    let node = Node::builder(second.path()).listen(&own).join([&seed]).await.unwrap();
    let learner = Embedded::serve(node, second).await;
    let answers = async |path: &str, code, text: &str| {
        eventually(path, async || {
            let answer = http(learner.port, &format!("GET {path}"), "").await;
            answer.0 == code && answer.1.starts_with(text)
        })
        .await
    };
    answers("/readyz?exclude=non_learner", 200, "ok\n").await;
    answers(
        "/readyz",
        503,
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[-]",
    )
    .await;
    answers("/readyz/non_learner", 503, "[-]non_learner failed: the member is a learner").await;
    answers("/readyz/linearizable_read", 200, "ok\n").await;
    answers("/livez?verbose", 200, "[+]serializable_read ok\nok\n").await;
    answers("/livez/serializable_read", 200, "ok\n").await;
    answers("/livez/non_learner", 404, "not found").await;
    voter.client().promote_member(learner.node.id()).await.unwrap();
    answers("/readyz", 200, "ok\n").await;
}
