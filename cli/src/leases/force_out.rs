//! `leases force-out`: finds the holder, says what it loses, and ends its session.

use crate::escape;
use crate::failure::{Exit, Failure, is_denial};
use crate::holders::{self, unescape};
use crate::ids::TypedLease;
use crate::output::{Output, counted, rounded};
use crate::ui::text::printable;
use futures::stream::{self, StreamExt, TryStreamExt};
use quorate::{Client, KeyRange, KeyValue, LeaseId, LeaseStatus};
use serde_json::json;
use std::collections::BTreeMap;

/// The note names this many losses. JSON has all of them.
const LOSSES_SHOWN_MAX: usize = 10;
const READS_AT_ONCE: usize = 32;
const RECIPES: &[u8] = b"quorate/";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The name of a lock or election, the id of its holder's lease, or the holder's key
    #[arg(value_name = "NAME_OR_ID", allow_negative_numbers = true)]
    holder: String,
}

pub(super) async fn run(args: Args, client: &Client, out: Output) -> Result<(), Failure> {
    let id = resolve(&args.holder, client).await?;
    let mut losses = BTreeMap::new();
    if let Some(lease) = client.lease_time_to_live(id).await? {
        losses = losses_of(client, &lease).await?;
        if !losses.is_empty() {
            out.note(format!("the holder loses {}", describe(&losses)));
        }
        let ttl = rounded(lease.ttl);
        out.note(format!("waiting until the holder has stopped, for up to {ttl}"));
    }
    client.force_out(id).await?;
    let lost = losses.iter().map(|(Loss { kind, name }, count)| {
        let mut object = json!({ "kind": kind.words().0, "count": count });
        escape::set_bytes(&mut object, "name", name);
        object
    });
    let result = json!({ "forced_out": id.to_string(), "lost": Vec::from_iter(lost) });
    out.either(format!("the holder of lease {id} is forced out"), &result)
}

/// The holder of a lock or an election with the typed name.
struct Named {
    kind: &'static str,
    lease: LeaseId,
    key: Vec<u8>,
}

/// Names such as `db`, `17` and `customer/17` can also be read as an id or a key.
async fn resolve(text: &str, client: &Client) -> Result<LeaseId, Failure> {
    let typed = TypedLease::parse(text).ok();
    let named = holders_named(text, client, typed.is_some()).await?;
    let Some(first) = named.first() else {
        let Some(typed) = typed else { return Err(not_held(text)) };
        return typed.resolve(client).await.map_err(|failure| match failure.is(Exit::NotFound) {
            true => failure.context(format!("no lock or election {text:?} is held")),
            false => failure,
        });
    };
    let mut choices: Vec<_> = named.iter().map(choice).collect();
    let mut is_ambiguous = named.iter().any(|other| other.lease != first.lease);
    if let Some(id) = lease_meant(text, typed, client).await? {
        is_ambiguous |= id != first.lease;
        choices.push(format!("{:016x}-0 for lease {id}", id.get()));
    }
    if is_ambiguous {
        let choices = choices.join(", or ");
        return Err(Failure::usage(format!("{text:?} is ambiguous: write {choices}")));
    }
    Ok(first.lease)
}

fn choice(Named { kind, key, .. }: &Named) -> String {
    format!("{} for the holder of the {kind}", escape::bytes(key))
}

fn not_held(name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("no lock or election {name:?} is held")).hint(
        "`quorate locks` and `quorate elections` list the names. In a namespace, give the lease",
    )
}

/// With `may_be_id`, the user needs no right to look for the name.
async fn holders_named(
    name: &str,
    client: &Client,
    may_be_id: bool,
) -> Result<Vec<Named>, Failure> {
    let mut named = Vec::new();
    let mut denial = None;
    for kind in ["lock", "election"] {
        let queue = quorate::auth::recipe_prefix(kind, name);
        if queue.len() > quorate::limits::KEY_BYTES_MAX {
            continue;
        }
        match holders::head(client, KeyRange::prefix(queue)).await {
            Ok(Some(KeyValue { key, lease: Some(lease), .. })) => {
                named.push(Named { kind, lease, key: key.to_vec() });
            }
            Ok(_) => {}
            Err(error) if is_denial(&error) => denial = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    match denial {
        Some(error) if named.is_empty() && !may_be_id => Err(error.into()),
        _ => Ok(named),
    }
}

/// The lease that `text` can mean as an id or a key. A decimal id counts even if its lease has
/// ended, because a script may repeat the command.
async fn lease_meant(
    text: &str,
    typed: Option<TypedLease>,
    client: &Client,
) -> Result<Option<LeaseId>, Failure> {
    let Some(typed) = typed else { return Ok(None) };
    let id = match typed.resolve(client).await {
        Ok(id) => id,
        Err(failure) if failure.is(Exit::NotFound) || failure.is(Exit::Denied) => return Ok(None),
        Err(failure) => return Err(failure),
    };
    if text == id.to_string() {
        return Ok(Some(id));
    }
    Ok(client.lease_time_to_live(id).without_keys().await?.map(|lease| lease.id))
}

/// What ends with a key of the holder, in the order of the note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LossKind {
    Leadership,
    Lock,
    Shards,
    JobRun,
    RwLock,
    Semaphore,
    WorkerId,
    Registration,
    ElectionPlace,
    LockPlace,
    OtherKeys,
}

impl LossKind {
    /// The word in JSON, and the words before the name in the note.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Leadership => ("leadership", "the leadership of"),
            Self::Lock => ("lock", "the lock"),
            Self::Shards => ("shards", "of"),
            Self::JobRun => ("job_run", "the run of the job"),
            Self::RwLock => ("rw_lock", "its place in the read-write lock"),
            Self::Semaphore => ("semaphore", "its place in the semaphore"),
            Self::WorkerId => ("worker_id", "its worker id of"),
            Self::Registration => ("registration", "its entry in the service"),
            Self::ElectionPlace => ("election_place", "its place in the election"),
            Self::LockPlace => ("lock_place", "its place in the queue of the lock"),
            Self::OtherKeys => ("other_keys", ""),
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    kind: LossKind,
    name: Vec<u8>,
}

/// Each loss with the number of its keys.
async fn losses_of(client: &Client, lease: &LeaseStatus) -> Result<BTreeMap<Loss, u64>, Failure> {
    let mut each =
        stream::iter(&lease.keys).map(|key| loss_of(client, key)).buffered(READS_AT_ONCE);
    let mut losses = BTreeMap::new();
    while let Some(loss) = each.try_next().await? {
        if let Some(loss) = loss {
            *losses.entry(loss).or_default() += 1;
        }
    }
    Ok(losses)
}

/// `None` for a key that only describes the holder, such as a priority or a report.
async fn loss_of(client: &Client, key: &[u8]) -> quorate::Result<Option<Loss>> {
    // A namespace can precede the keys of recipes.
    let start = key.windows(RECIPES.len()).position(|part| part == RECIPES);
    let in_recipes = start.map_or(&[][..], |start| &key[start + RECIPES.len()..]);
    let parts: Vec<_> = in_recipes.splitn(3, |byte| *byte == b'/').collect();
    let [recipe, name, rest] = parts[..] else {
        return Ok(Some(Loss { kind: LossKind::OtherKeys, name: Vec::new() }));
    };
    let is_head = async || {
        let queue = KeyRange::prefix(&key[..key.len() - rest.len()]);
        match holders::head(client, queue).await {
            // The right to the holder's keys need not cover the other keys of the queue.
            Err(error) if is_denial(&error) => Ok(true),
            head => head.map(|head| head.is_some_and(|head| head.key == key)),
        }
    };
    let kind = match recipe {
        b"election" if is_head().await? => LossKind::Leadership,
        b"election" => LossKind::ElectionPlace,
        b"lock" if is_head().await? => LossKind::Lock,
        b"lock" => LossKind::LockPlace,
        b"shards" if rest.starts_with(b"owner/") => LossKind::Shards,
        b"job" if rest.starts_with(b"running/") => LossKind::JobRun,
        b"rw-lock" => LossKind::RwLock,
        b"semaphore" => LossKind::Semaphore,
        b"worker-id" => LossKind::WorkerId,
        b"service" => LossKind::Registration,
        _ => return Ok(None),
    };
    Ok(Some(Loss { kind, name: unescape(name) }))
}

fn describe(losses: &BTreeMap<Loss, u64>) -> String {
    let phrase = |(Loss { kind, name }, count): (&Loss, &u64)| {
        let named = format!("{} \"{}\"", kind.words().1, printable(name));
        match kind {
            LossKind::Shards => format!("{} {named}", counted(*count, "shard")),
            LossKind::OtherKeys => counted(*count, "plain key"),
            _ => named,
        }
    };
    let mut phrases: Vec<_> = losses.iter().take(LOSSES_SHOWN_MAX).map(phrase).collect();
    if losses.len() > LOSSES_SHOWN_MAX {
        phrases.push(format!("and {} more", losses.len() - LOSSES_SHOWN_MAX));
    }
    phrases.join(", ")
}
