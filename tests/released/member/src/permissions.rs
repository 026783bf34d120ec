//! A member and a client with certificates, for the test of permissions.
//!
//! ```text
//! secure TLS DIR ADDRESS OTHERS…      out: ready
//!     in: enable USER [CERTIFICATE_NAME]   out: enabled, or refused TEXT
//!
//! limited TLS ADDRESS                 out: CALL PLACE MILLISECONDS ok, or CALL PLACE MILLISECONDS TEXT
//! ```
//!
//! `TLS` is the directory of the certificates. `PLACE` is `own` for what the user may use, and `other` for the rest.

use crate::{orders, say};
use quorate::{Client, Node, Result, Tls};
use std::error::Error;
use std::time::Duration;
use tokio::time::Instant;

/// A client that takes a denial for an outage repeats its call for this long.
const TIMEOUT: Duration = Duration::from_secs(20);

fn identity(dir: &str, name: &str) -> Tls {
    let file = |ending: &str| format!("{dir}/{name}.{ending}");
    Tls::new(format!("{dir}/ca.pem")).identity(file("pem"), file("key"))
}

pub async fn run_member(
    tls: &str,
    dir: &str,
    address: &str,
    members: &[&str],
) -> Result<(), Box<dyn Error>> {
    let builder = Node::builder(dir).listen(address).tls(identity(tls, "member"));
    let node = builder.form(members.iter().copied()).await?;
    node.ready().await?;
    say("ready");
    let mut orders = orders();
    while let Some(order) = orders.recv().await {
        match enable(&node.client(), &order).await {
            Ok(()) => say("enabled"),
            Err(error) => say(&format!("refused {error}")),
        }
    }
    Ok(node.shutdown().await?)
}

/// Makes the user of the order the only one beside root, and switches authentication on.
async fn enable(client: &Client, order: &str) -> Result<()> {
    use quorate::auth::{AccessRole, Permission, Policy, User};

    let keys = Permission::read_write(quorate::KeyRange::prefix("own/"));
    let role = AccessRole::new("service").allow(keys).allow(Permission::lock("own"));
    let mut words = order.split(' ').skip(1);
    let user = User::new(words.next().unwrap_or_default()).role("service");
    let user = words.fold(user, User::certificate_name);
    let applied = client.auth().apply(Policy::new().role(role).user(User::root()).user(user)).await;
    // Try both, so that a refusal is that of the switch itself.
    client.auth().enable().await.and(applied)
}

pub async fn run_client(tls: &str, address: &str) -> Result<(), Box<dyn Error>> {
    let builder = Client::builder().endpoints([address]).tls(identity(tls, "client"));
    let client = builder.timeout(TIMEOUT).connect().await?;
    let session = client.session(TIMEOUT).await?;
    // The allowed calls come last, to show that a denial leaves the client and its session usable.
    for place in ["other", "own"] {
        let key = &format!("{place}/key");
        report("put", place, async { client.put(key, "v").await.map(drop) }).await;
        report("get", place, async { client.get(key).await.map(drop) }).await;
        let watch = async {
            let mut watch = client.watch(key.as_str()).await?;
            client.put("own/key", "v").await?;
            watch.recv().await.map(drop)
        };
        report("watch", place, watch).await;
        report("lock", place, async { session.lock(place).await?.release().await.map(drop) }).await;
    }
    Ok(session.close().await?)
}

async fn report(call: &str, place: &str, work: impl Future<Output = Result<()>>) {
    let began = Instant::now();
    let outcome = match tokio::time::timeout(TIMEOUT, work).await {
        Ok(Ok(())) => "ok".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    say(&format!("{call} {place} {} {outcome}", began.elapsed().as_millis()));
}
