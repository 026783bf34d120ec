//! Finds the members of the group in `QUORATE_ANCHOR`. Given endpoints come first.
//!
//! Invariant: a command writes to members from the record only after they have renewed that record.
//! A copy of the store has the addresses of the original service.

use super::wait::PermitWait;
use crate::connection::{Connection, ENDPOINT_DEFAULT, Unserved};
use crate::failure::{Exit, Failure, is_denial};
use crate::output::Output;
use crate::survey::{self, Answer, confirm_majority};
use crate::{names, progress};
use futures::stream::{FuturesUnordered, StreamExt};
use quorate::admin::{RecordInfo, StoredGroup};
use quorate::{ClientBuilder, NodeOptions, Reason};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const VARIABLES: [&str; 5] = [
    "QUORATE_ANCHOR",
    "QUORATE_GROUP_NAME",
    "QUORATE_PERMIT",
    "QUORATE_ANCHOR_KEY",
    "QUORATE_ANCHOR_KEY_FILE",
];
/// How often the search begins again, if the record has changed during it.
const SEARCHES_MAX: usize = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Words in the library's errors for a missing secret, another secret, and a secret where the
/// member has certificates. All are of the kind `Unreachable`.
const SECRET_REFUSALS: [&str; 3] =
    ["connections are encrypted there", "has another secret", "does one side have a secret"];
/// A member that has not answered after this time is asked again, with this timeout.
const REFUSAL_TIME: Duration = Duration::from_millis(400);

/// What a command needs from the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Majority,
    AnyMember,
}

async fn stored_group(connection: &Connection) -> Result<Option<StoredGroup>, Failure> {
    if std::env::var_os(VARIABLES[0]).is_none() {
        return Ok(None);
    }
    Ok(anchor_options(connection)?.stored_group(connection.timeout()).await?)
}

/// The anchor of the environment, and the keys that open its data.
pub(crate) fn anchor_options(connection: &Connection) -> Result<NodeOptions, Failure> {
    let variables = VARIABLES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    let options = NodeOptions::from_vars("QUORATE", variables)?;
    Ok(connection.secure(options.anchors(quorate_anchors::open_for_tool)))
}

pub(crate) async fn required_group(connection: &Connection) -> Result<StoredGroup, Failure> {
    let unset =
        "no anchor is given: set QUORATE_ANCHOR and QUORATE_GROUP_NAME as the replicas have them";
    stored_group(connection).await?.ok_or_else(|| Failure::usage(unset))
}

/// Returns `connection` with the address of a member, or with the reason why none serves.
pub(crate) async fn locate(
    connection: &Connection,
    need: Need,
    out: Output,
) -> Result<Connection, Failure> {
    if connection.has_endpoints() || is_beside_replica(connection).await {
        return Ok(connection.clone());
    }
    let (group, record) = match read_record(connection).await {
        Ok(None) => return Ok(connection.clone()),
        Ok(Some(found)) => found,
        // Scripts that run beside a replica have its variables, and rely on the default endpoint.
        Err(failure) if local_replica(connection).await.is_some() => {
            out.note(format!(
                "warning: the command uses {ENDPOINT_DEFAULT}, and not the anchor: {failure}"
            ));
            return Ok(connection.clone());
        }
        Err(failure) => return Err(failure.hint("to ask a member directly, give --endpoints")),
    };
    let _spinner = progress::spinner("looking for the members");
    let mut record = record;
    let mut searches = 0;
    let cause = loop {
        let cause = match search(&group, record.as_ref(), connection, need).await {
            Ok(Ok(address)) => {
                let recorded = record.map(|record| record.members).unwrap_or_default();
                return Ok(connection.at(address, recorded));
            }
            Ok(Err(cause)) => Ok(cause),
            Err(failure) => Err(failure),
        };
        searches += 1;
        let before = std::mem::replace(&mut record, group.record().await?);
        if contacts(&before) == contacts(&record) || searches == SEARCHES_MAX {
            break cause?;
        }
    };
    Ok(connection.without_members(Unserved { group, cause }))
}

/// The anchor that has led to the member of `connection`, or beside which that member runs.
pub(crate) async fn anchor_of_member(connection: &Connection) -> Option<StoredGroup> {
    // Given endpoints can be of another service than the anchor.
    if connection.has_endpoints() && connection.recorded().is_none() {
        return None;
    }
    stored_group(connection).await.ok()?
}

/// What a search uses of the record. The notes of waiting replicas are no reason to search again.
fn contacts(record: &Option<RecordInfo>) -> Option<(Option<u128>, bool, &[String])> {
    record.as_ref().map(|record| (record.group, record.is_closed, &record.members[..]))
}

/// The wait that the anchor of the environment shows, if there is one. `group` is that of the
/// members that have answered without a leader.
pub(crate) async fn recorded_wait(
    connection: &Connection,
    group: Option<u128>,
) -> Option<PermitWait> {
    let (stored, record) = read_record(connection).await.ok()??;
    let record = record?;
    // Given endpoints can be of another service than the anchor.
    let is_of_other_group = group.zip(record.group).is_some_and(|(own, named)| own != named);
    (!record.is_closed && !is_of_other_group).then(|| PermitWait::of(&stored, &record))
}

async fn read_record(
    connection: &Connection,
) -> Result<Option<(StoredGroup, Option<RecordInfo>)>, Failure> {
    let Some(group) = stored_group(connection).await? else { return Ok(None) };
    let record = group.record().await?;
    Ok(Some((group, record)))
}

/// Whether the command has the variables of a replica that runs at the default endpoint, as in an
/// exec probe. It then needs no call of the store.
async fn is_beside_replica(connection: &Connection) -> bool {
    let is_set = |name| std::env::var_os(name).is_some();
    let has_variables =
        is_set(VARIABLES[0]) && ["QUORATE_LISTEN", "QUORATE_DATA_DIR"].into_iter().any(is_set);
    if !has_variables {
        return false;
    }
    // A replica that is joining may know no other member yet.
    local_replica(connection).await.is_some_and(|answer| !survey::is_joining(&answer.status))
}

/// The member at the default endpoint, if it is of the named group, and may have this anchor.
async fn local_replica(connection: &Connection) -> Option<Answer> {
    let answer = survey::ask(connection.builder().ok()?, ENDPOINT_DEFAULT).await.ok()?;
    if let Some((wanted, name)) = names::wanted_group().zip(names::of_group(&answer.client).await)
        && wanted != name
    {
        return None;
    }
    let status = tokio::time::timeout(ANSWER_TIMEOUT, answer.client.anchor_status()).await;
    // Only a leader reports the anchor. Assume a match without one, so that `status` still works.
    let Ok(Ok(status)) = status else { return Some(answer) };
    let address = std::env::var(VARIABLES[0]).unwrap_or_default();
    status.is_some_and(|it| !it.has_other_address(&address)).then_some(answer)
}

/// Returns the address of a member, or why there is none. Fails if a member runs without a
/// majority: it may have writes that the saved state lacks.
pub(super) async fn search(
    group: &StoredGroup,
    record: Option<&RecordInfo>,
    connection: &Connection,
    need: Need,
) -> Result<Result<String, String>, Failure> {
    let (id, members) = match record {
        Some(RecordInfo { is_closed: true, .. }) => {
            return Ok(Err("all replicas have stopped".into()));
        }
        Some(RecordInfo { group: Some(id), members, .. }) => (*id, members),
        Some(blank) => return Ok(Err(PermitWait::of(group, blank).text)),
        None => {
            return Ok(Err(format!(
                "the anchor has no record of a group named {:?}",
                group.name()
            )));
        }
    };
    let builder = connection.builder()?;
    let ask = async |address: &str| {
        let answer = tokio::select! {
            answer = survey::ask(builder.clone(), address) => answer?,
            refusal = refusal_of_secret(builder.clone(), address) => return Err(refusal),
        };
        if answer.status.group != id {
            return Err(Failure::new(Exit::Unavailable, format!("{address} is of another group")));
        }
        let is_ready = answer.status.health.as_ref().is_none_or(|it| it.is_ready);
        let majority = match need {
            Need::AnyMember if !is_ready => Err(Reason::NoLeader.into()),
            _ => confirm_majority(&answer.client).await,
        };
        Ok((answer, majority))
    };
    // `kubectl port-forward` makes a member appear at the default endpoint.
    let addresses: BTreeSet<&str> =
        members.iter().map(|it| &**it).chain([ENDPOINT_DEFAULT]).collect();
    let mut asking: FuturesUnordered<_> =
        addresses.into_iter().map(async |it| (it, ask(it).await)).collect();
    let mut causes = BTreeSet::new();
    let mut is_running = false;
    // A member that is not ready may be joining, and know neither the data nor the others. It is
    // used only if no member has served by the deadline.
    let mut unready = BTreeSet::new();
    let mut deadline = None;
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, asking.next()).await.unwrap_or(None),
            None => asking.next().await,
        };
        let Some((address, answer)) = next else { break };
        let cause = match answer {
            Ok((answer, Ok(_))) => match group.is_renewed_by(&answer.client).await {
                Ok(true) => return Ok(Ok(address.to_owned())),
                Ok(false) => {
                    return Ok(Err(format!(
                        "the group at {address} does not renew this anchor, so the store is a copy, \
                         or that group cannot write it: to ask it, give --endpoints"
                    )));
                }
                Err(error) if *error.reason() == Reason::ConditionFailed => {
                    return Err(Failure::new(Exit::Refused, error.to_string()));
                }
                Err(error) => error.to_string(),
            },
            Ok((_, Err(error))) if is_denial(&error) => return Err(error.into()),
            Ok((answer, _)) if need == Need::AnyMember => {
                unready.insert((answer.status.applied_index, address));
                deadline.get_or_insert(Instant::now() + ANSWER_TIMEOUT);
                continue;
            }
            Ok((_, Err(error))) => {
                // A member in a crash loop has ended by now.
                is_running |= survey::ask(builder.clone(), address).await.is_ok();
                format!("{address}: {error}")
            }
            Err(_) if !members.iter().any(|it| it == address) => continue,
            Err(failure) => failure.to_string(),
        };
        causes.insert(cause);
    }
    if let Some((_, address)) = unready.pop_last() {
        return Ok(Ok(address.to_owned()));
    }
    let causes = Vec::from_iter(causes).join("; ");
    let details = if causes.is_empty() { causes } else { format!(" ({causes})") };
    let cause = format!("no member serves this command{details}");
    match is_running {
        true => Err(Failure::new(Exit::Unavailable, cause).hint(
            "a member runs, and can replace the group within a permit: try again then. With \
             --take-over, `config` and `restore` change the saved state, and lose unsaved writes",
        )),
        false => Ok(Err(cause)),
    }
}

pub(super) fn is_refused_secret(cause: &str) -> bool {
    SECRET_REFUSALS.iter().any(|words| cause.contains(words))
}

/// Completes only if the member at `address` refuses the secret. The library repeats a refused
/// handshake until its timeout, because the secret of a member may be about to change.
async fn refusal_of_secret(builder: ClientBuilder, address: &str) -> Failure {
    tokio::time::sleep(REFUSAL_TIME).await;
    match survey::ask(builder.timeout(REFUSAL_TIME), address).await {
        Err(error) if is_refused_secret(&error.to_string()) => error.into(),
        _ => std::future::pending().await,
    }
}

/// The address of a member of the record's group that serves, with or without this store.
pub(super) async fn serving_member(
    record: Option<&RecordInfo>,
    connection: &Connection,
) -> Option<String> {
    let record = record?;
    let builder = connection.builder().ok()?;
    let serves = async |address: &String| {
        let status = survey::ask(builder.clone(), address).await.ok()?.status;
        (Some(status.group) == record.group && status.health?.is_ready).then(|| address.clone())
    };
    futures::future::join_all(record.members.iter().map(serves)).await.into_iter().flatten().next()
}
