//! `leases`: lists the leases with their owners and keys, and grants, renews or ends one.

mod force_out;

use crate::connection::Connection;
use crate::escape;
use crate::failure::{Exit, Failure};
use crate::holders;
use crate::ids::TypedLease;
use crate::names::Names;
use crate::output::{Output, Table, millis, or_dash, rounded};
use crate::typed;
use quorate::admin::SessionOwner;
use quorate::{Client, ErrorKind, LeaseId, LeaseStatus, Reason};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The table shows this many keys of a lease. JSON has all of them.
const KEYS_SHOWN_MAX: usize = 5;
/// The least time from the start of a failed renewal to the next attempt.
const RETRY_AFTER: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the leases with their owners and keys (the default)
    List,
    /// Show one lease with the time that it has left, and its keys
    #[command(alias = "timetolive")]
    Show {
        #[command(flatten)]
        lease: One,
        /// Changes nothing: etcdctl needs it to show the keys
        #[arg(long = "keys")]
        _keys: bool,
    },
    /// Make a lease, and print its id
    Grant {
        /// The time to live, such as 60s. A number alone means seconds
        #[arg(value_parser = time_to_live)]
        ttl: Duration,
    },
    /// Renew a lease until the command is interrupted
    KeepAlive {
        #[command(flatten)]
        lease: One,
        /// Renew it once, and end
        #[arg(long)]
        once: bool,
    },
    /// Take its locks and leaderships from a holder, and wait until it has stopped. The next holder starts only then
    ForceOut(force_out::Args),
    /// End a lease and delete its keys. Its locks pass on at once: `leases force-out` waits until their holder has stopped
    Revoke(One),
}

#[derive(Debug, clap::Args)]
struct One {
    /// The id of the lease as `quorate` or `etcdctl` prints it, or the key of a lock or election
    #[arg(value_parser = TypedLease::parse, allow_negative_numbers = true)]
    id: TypedLease,
}

fn time_to_live(text: &str) -> Result<Duration, String> {
    typed::number(text).map(Duration::from_secs).or_else(|_| typed::duration(text))
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let client = connection.connect().await?;
    match args.action {
        None | Some(Action::List) => list(&client, out).await,
        Some(Action::Show { lease: One { id }, .. }) => {
            show(&client, id.resolve(&client).await?, out).await
        }
        Some(Action::Grant { ttl }) => {
            let lease = client.lease_grant(ttl).await?;
            out.either(
                lease.id,
                &json!({ "id": lease.id.to_string(), "ttl_ms": millis(lease.ttl) }),
            )
        }
        Some(Action::KeepAlive { lease, once }) => {
            let id = lease.id.resolve(&client).await?;
            keep_alive(&client, id, once, connection.timeout(), out).await
        }
        Some(Action::ForceOut(args)) => force_out::run(args, &client, out).await,
        Some(Action::Revoke(One { id })) => {
            let id = id.resolve(&client).await?;
            client.lease_revoke(id).await?;
            out.either(format!("lease {id} is revoked"), &json!({ "revoked": id.to_string() }))
        }
    }
}

async fn show(client: &Client, id: LeaseId, out: Output) -> Result<(), Failure> {
    let lease = client.lease_time_to_live(id).await?.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("there is no lease {id}: it may have expired"))
    });
    let leases = [lease?];
    let [lease] = &leases;
    if out.is_json() {
        let holders = holders::by_lease(client, &leases).await?.remove(&id).unwrap_or_default();
        return out.json(&lease_json(
            lease,
            client.status().await?.session_owner(id),
            &holders,
            true,
        ));
    }
    let (ttl, remaining) = (rounded(lease.ttl), rounded(lease.remaining));
    out.line(format!("lease {id} has {remaining} of {ttl} left"))?;
    lease.keys.iter().try_for_each(|key| out.line(escape::bytes(key)))
}

/// Renews after each third of the time to live. After the first renewal it outlasts outages, because only the group
/// knows whether the lease has expired.
async fn keep_alive(
    client: &Client,
    id: LeaseId,
    is_once: bool,
    mut timeout: Duration,
    out: Output,
) -> Result<(), Failure> {
    let (mut was_renewed, mut is_failing) = (false, false);
    loop {
        let sent = Instant::now();
        let pause = match client.lease_keep_alive(id).timeout(timeout).await {
            Ok(ttl) => {
                let text = format!("lease {id} is renewed for {}", rounded(ttl));
                out.either(text, &json!({ "id": id.to_string(), "ttl_ms": millis(ttl) }))?;
                // A member that hangs must not use up the time of the lease.
                timeout = timeout.min(ttl / 3);
                (was_renewed, is_failing) = (true, false);
                ttl / 3
            }
            Err(error) if was_renewed && (error.is_retryable() || error.may_have_applied()) => {
                if !std::mem::replace(&mut is_failing, true) {
                    out.note(format!("the lease is not renewed, trying again: {error}"));
                }
                RETRY_AFTER
            }
            Err(error) => return Err(error.into()),
        };
        if is_once {
            return Ok(());
        }
        sleep_until(sent + pause).await;
    }
}

async fn list(client: &Client, out: Output) -> Result<(), Failure> {
    let (leases, has_keys) = match client.lease_list().await {
        Err(error) if matches!(error.reason(), Reason::ResultTooLarge { .. }) => {
            out.note("the keys are left out, because they do not fit into one answer");
            (client.lease_list().without_keys().await?, false)
        }
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let leases = client.lease_list().without_keys().await.map_err(needs_monitor)?;
            out.note("the keys are left out, because this user may not read all of them");
            (leases, false)
        }
        leases => (leases?, true),
    };
    let status = client.status().await?;
    let (names, holders) = (Names::of([&status]), holders::by_lease(client, &leases).await?);
    let holders_of = |lease: &LeaseStatus| holders.get(&lease.id).map_or(&[][..], Vec::as_slice);
    if out.is_json() {
        let each = leases
            .iter()
            .map(|it| lease_json(it, status.session_owner(it.id), holders_of(it), has_keys));
        return out.json(&json!({ "leases": each.collect::<Vec<_>>() }));
    }
    let mut table = Table::new(&["ID", "OWNER", "TTL", "REMAINING", "KEYS"]);
    for lease in &leases {
        let owner =
            or_dash(holders::process(holders_of(lease), status.session_owner(lease.id), &names));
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

/// The library's denial names one lease, and not the permission that allows the list.
fn needs_monitor(error: quorate::Error) -> Failure {
    let Reason::PermissionDenied { user, .. } = error.reason() else { return error.into() };
    let user = user.as_ref().map_or("an anonymous caller".to_owned(), |it| format!("user {it:?}"));
    let text = format!(
        "permission denied: {user} lacks `monitor`, and may not read the keys of all leases"
    );
    Failure::new(Exit::Denied, text).hint("root can run `quorate role grant ROLE monitor`")
}

fn lease_json(
    lease: &LeaseStatus,
    owner: Option<SessionOwner>,
    holders: &[String],
    has_keys: bool,
) -> Value {
    let keys = lease.keys.iter().map(|key| {
        let mut object = json!({});
        escape::set_bytes(&mut object, "key", key);
        object
    });
    json!({
        "id": lease.id.to_string(),
        "owner": owner,
        "holders": holders,
        "ttl_ms": millis(lease.ttl),
        "remaining_ms": millis(lease.remaining),
        "keys": has_keys.then(|| keys.collect::<Vec<_>>()),
    })
}
