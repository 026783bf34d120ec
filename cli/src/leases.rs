//! `leases`: lists the leases with their owners and keys, and revokes one.

use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, Table, millis, rounded};
use crate::{escape, typed};
use quorate::{Client, LeaseId, LeaseStatus, Reason, SessionOwner};
use serde_json::{Value, json};

/// The table shows this many keys of a lease. JSON has all of them.
const KEYS_SHOWN_MAX: usize = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the leases with their owners and keys (the default)
    List,
    /// End a lease and delete its keys. Its locks pass on before their holder knows it
    Revoke {
        /// The id of the lease
        #[arg(value_parser = typed::number)]
        id: u64,
    },
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let client = connection.connect().await?;
    let Some(Action::Revoke { id }) = args.action else { return list(&client, out).await };
    client.lease_revoke(LeaseId::from(id)).await?;
    out.either(format!("lease {id} is revoked"), &json!({ "revoked": id.to_string() }))
}

async fn list(client: &Client, out: Output) -> Result<(), Failure> {
    let (leases, has_keys) = match client.lease_list().await {
        Err(error) if matches!(error.reason(), Reason::ResultTooLarge { .. }) => {
            out.note("the keys are left out, because they do not fit into one answer");
            (client.lease_list().without_keys().await?, false)
        }
        leases => (leases?, true),
    };
    let status = client.status().await?;
    if out.is_json() {
        let each = leases.iter().map(|it| lease_json(it, status.session_owner(it.id), has_keys));
        return out.json(&json!({ "leases": each.collect::<Vec<_>>() }));
    }
    let mut table = Table::new(&["ID", "OWNER", "TTL", "REMAINING", "KEYS"]);
    for lease in &leases {
        let owner = match status.session_owner(lease.id) {
            Some(SessionOwner::Member(id)) => format!("member {id}"),
            Some(SessionOwner::RemoteClient) => "remote client".to_owned(),
            _ => "-".to_owned(),
        };
        let shown = lease.keys.iter().take(KEYS_SHOWN_MAX);
        let mut keys: Vec<_> = shown.map(|key| escape::bytes(key)).collect();
        if lease.keys.len() > KEYS_SHOWN_MAX {
            keys.push(format!("and {} more", lease.keys.len() - KEYS_SHOWN_MAX));
        }
        let (ttl, remaining) = (rounded(lease.ttl), rounded(lease.remaining));
        table.row([lease.id.to_string(), owner, ttl, remaining, keys.join(", ")]);
    }
    table.print(out)
}

fn lease_json(lease: &LeaseStatus, owner: Option<SessionOwner>, has_keys: bool) -> Value {
    let keys = lease.keys.iter().map(|key| {
        let mut object = json!({});
        escape::set_bytes(&mut object, "key", key);
        object
    });
    json!({
        "id": lease.id.to_string(),
        "owner": owner,
        "ttl_ms": millis(lease.ttl),
        "remaining_ms": millis(lease.remaining),
        "keys": has_keys.then(|| keys.collect::<Vec<_>>()),
    })
}
