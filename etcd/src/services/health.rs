//! gRPC's health service. As in etcd, a member without a leader still serves: a liveness probe must not restart it.

use crate::codec::Messages;
use crate::connection::Connection;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;
/// How often `watch` looks at the health of the member.
const LOOK_EVERY: Duration = Duration::from_secs(1);

// Each message has one field with the number 1: the name of the service, or its state. prost encodes a `String` and an
// `i32` as such messages.

async fn state(connection: &Connection, service: &str) -> i32 {
    if !service.is_empty() {
        return SERVICE_UNKNOWN;
    }
    let health = connection.status().await.ok().and_then(|status| status.health);
    let is_stopping = *connection.shared.is_stopping.borrow();
    if health.is_some_and(|it| it.is_alive) && !is_stopping { SERVING } else { NOT_SERVING }
}

pub(crate) async fn check(connection: &Connection, service: String) -> Result<i32, Status> {
    match state(connection, &service).await {
        SERVICE_UNKNOWN => Err(Status::not_found("unknown service: leave its name empty")),
        state => Ok(state),
    }
}

/// Sends the state, and then each change of it.
pub(crate) fn watch(connection: Arc<Connection>, requests: Messages<String>) -> Messages<i32> {
    let next = async |(connection, service, sent): (Arc<Connection>, String, Option<i32>)| loop {
        let state = state(&connection, &service).await;
        if sent != Some(state) {
            return Some((Ok(state), (connection, service, Some(state))));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let states = move |service| stream::unfold((Arc::clone(&connection), service, None), next);
    requests.take(1).map_ok(states).try_flatten().boxed()
}
