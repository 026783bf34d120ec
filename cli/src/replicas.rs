//! `refound`, and what the other commands show about a group of replicas.

use crate::connection::Connection;
use crate::failure::{Exit, Failure, is_denial};
use crate::output::{Output, counted, hex, rounded};
use crate::survey::{self, Survey, confirm_majority};
use crate::ui::text;
use crate::{progress, typed};
use futures::future::select_ok;
use quorate::admin::{AutopilotStatus, Status};
use quorate::{Client, ClientBuilder, NodeId, Problem};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The next step for replicas that report a lost majority. Replicas with an anchor never do.
pub(crate) const MAJORITY_LOST: &str = "start the voters with their directories. If they are lost \
    for good, run `quorate refound`, which can lose the latest writes";
const RISKS: &str = "warning: the new group has only the writes that the remaining replicas have \
    received, so acknowledged writes can be missing. If the other voters still run behind a network \
    fault, both groups can grant the same lock";
const NO_MEMBER: &str = "a refounding needs a running member with a copy of the data. If none is \
    left, the replicas found a group by themselves, and their logs say what they wait for. Without \
    an anchor, that group is empty";
/// A Raft leader that has just lost its majority must not delay a command that works without one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct Refound {
    /// How long to wait for the new group
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = typed::duration)]
    wait: Duration,
}

pub(crate) async fn refound(
    args: Refound,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let survey = Survey::take(connection).await.map_err(|failure| {
        if failure.is(Exit::Unavailable) { failure.hint(NO_MEMBER) } else { failure }
    })?;
    let old = survey.newest.group;
    // A replica that is cut off reports a lost majority too, although the group works.
    if let Some(leader) = survey.answers().find(|it| it.status.leader == Some(it.status.id)) {
        let text =
            format!("the group is not founded again, because member {} leads it", leader.status.id);
        return Err(Failure::new(Exit::Refused, text));
    }
    // If no member reports a lost majority, the refusal of any member says why.
    let asked = survey.answers().max_by_key(|it| has_lost_majority(&it.status));
    let asked = asked.ok_or_else(|| Failure::new(Exit::Unavailable, "no member answers"))?;
    if has_lost_majority(&asked.status) {
        out.note(RISKS);
    }
    asked.client.admin().refound().await.map_err(|error| match error.reason() {
        quorate::Reason::BadMembers { .. } => Failure::from(error).with_exit(Exit::Refused),
        _ => error.into(),
    })?;

    let spinner = progress::spinner("waiting for the new group");
    let survivors =
        survey.rows.iter().filter(|row| row.answer.is_ok()).map(|row| row.address.clone());
    let addresses: BTreeSet<_> = survivors.chain(connection.endpoints()?).collect();
    let builder = connection.builder()?;
    let waits = addresses.iter().map(|address| Box::pin(recovered_group(&builder, address, old)));
    let found = timeout(args.wait, select_ok(waits)).await;
    drop(spinner);
    let Ok(found) = found else {
        let text = format!(
            "a replica has accepted, but no new group answers after {}",
            rounded(args.wait)
        );
        let failure = Failure::new(Exit::OutcomeUnknown, text);
        return Err(failure.hint("see `quorate status` and the logs of the replicas"));
    };
    let Status { group, revision, .. } = found?.0;
    let (old, group) = (hex(old), hex(group));
    out.either(
        format!("group {group} has replaced group {old}, and is at revision {revision}; remote clients have to connect again"),
        &json!({ "group": group, "old_group": old, "revision": revision }),
    )
}

/// Waits until a working group other than `old` answers at the address.
async fn recovered_group(
    builder: &ClientBuilder,
    address: &str,
    old: u128,
) -> Result<Status, Failure> {
    loop {
        match survey::ask(builder.clone(), address).await {
            Ok(it) if it.status.group != old && confirm_majority(&it.client).await.is_ok() => {
                return Ok(it.status);
            }
            Err(error) if is_denial(&error) => {
                let failure = Failure::from(error).with_exit(Exit::OutcomeUnknown);
                return Err(
                    failure.context("a replica has accepted, but the next login has failed")
                );
            }
            _ => {}
        }
        sleep(PAUSE).await;
    }
}

pub(crate) fn has_lost_majority(status: &Status) -> bool {
    let mut problems = status.health.iter().flat_map(|health| &health.problems);
    problems.any(|problem| matches!(problem, Problem::MajorityLost { .. }))
}

/// `None` if the Raft leader is not a replica, or does not answer.
pub(crate) async fn autopilot(client: &Client) -> Option<AutopilotStatus> {
    timeout(ANSWER_TIMEOUT, client.admin().autopilot_status()).await.ok()?.ok()?
}

/// Whether the group says that its members are fixed. Without an answer that is not known.
pub(crate) async fn has_fixed_members(client: &Client) -> bool {
    matches!(timeout(ANSWER_TIMEOUT, client.admin().autopilot_status()).await, Ok(Ok(None)))
}

pub(crate) async fn anchor(client: &Client) -> Option<quorate::admin::AnchorStatus> {
    timeout(ANSWER_TIMEOUT, client.anchor_status()).await.ok()?.ok()?
}

/// Whether the member says that it has no anchor. Such a member answers by itself, whereas one with
/// an anchor passes the request to its leader.
pub(crate) async fn lacks_anchor(client: &Client) -> bool {
    matches!(timeout(ANSWER_TIMEOUT, client.anchor_status()).await, Ok(Ok(None)))
}

/// The summary of the leader, what it aims for, the zones, and the members that leave.
pub(crate) fn describe(status: &AutopilotStatus) -> Vec<String> {
    let (voters, learners) = (status.voters_wanted.into(), status.learners_wanted.into());
    let (voters, learners) = (counted(voters, "voter"), counted(learners, "learner"));
    let clients = counted(status.clients.into(), "client");
    let mut lines = vec![
        status.summary.clone(),
        format!(
            "the leader keeps up to {voters} and {learners}, and knows {clients} among the replicas"
        ),
    ];
    let mut zones = BTreeMap::<&str, Vec<NodeId>>::new();
    status.zones.iter().for_each(|(id, zone)| zones.entry(zone).or_default().push(*id));
    lines.extend(
        zones.into_iter().map(|(zone, ids)| format!("zone {zone}: {}", text::members(ids))),
    );
    if !status.leaving.is_empty() {
        lines.push(format!("leaving: {}", text::members(status.leaving.iter().copied())));
    }
    lines
}
