//! `members`, `promote`, `replace`, `remove` and `move-leader`: the commands that list and change the members.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, Table, millis, or_dash, rounded};
use crate::{progress, typed};
use quorate::{Client, Member, NodeId, Reason};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before a change is requested again.
const PAUSE: Duration = Duration::from_millis(200);
/// A shorter attempt could time out although the group is ready for the change.
const ATTEMPT_MIN: Duration = Duration::from_secs(1);

/// A member as the operator names it.
#[derive(Clone, Debug)]
enum Name {
    Id(NodeId),
    Address(String),
}

fn name(text: &str) -> Result<Name, String> {
    match typed::number(text) {
        Ok(id) => Ok(Name::Id(id.into())),
        Err(_) if text.contains(':') => Ok(Name::Address(typed::canonical_address(text))),
        Err(_) => Err("write an id or a host:port that `quorate members` shows".to_owned()),
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct One {
    /// The id or the address of the member
    #[arg(value_parser = name)]
    member: Name,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Promote {
    /// The id or the address of the learner
    #[arg(value_parser = name)]
    member: Name,
    /// How long to wait for the learner to catch up
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = typed::duration)]
    wait: Duration,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Replace {
    /// The id or the address of the voter that leaves the group
    #[arg(value_parser = name)]
    member: Name,
    /// The learner that becomes a voter; can be left out if there is only one
    #[arg(long, value_name = "MEMBER", value_parser = name)]
    with: Option<Name>,
    /// How long to wait for the learner to catch up
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = typed::duration)]
    wait: Duration,
}

pub(crate) async fn list(connection: &Connection, out: Output) -> Result<(), Failure> {
    let (_, members) = connect(connection).await?;
    if out.is_json() {
        let members = members.iter().map(|it| {
            json!({
                "id": it.id,
                "address": it.address,
                "is_voter": it.is_voter,
                "is_leader": it.is_leader,
                "behind": it.behind,
                "silent_for_ms": it.silent_for.map(millis),
            })
        });
        return out.json(&json!({ "members": members.collect::<Vec<_>>() }));
    }
    let mut table = Table::new(&["ID", "ADDRESS", "ROLE", "BEHIND", "SILENT FOR"]);
    for it in &members {
        let (behind, silent) = (or_dash(it.behind), or_dash(it.silent_for.map(rounded)));
        table.row([&it.id.to_string(), &it.address, role(it), &behind, &silent]);
    }
    table.print(out)
}

pub(crate) async fn promote(
    args: Promote,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let id = resolve(&args.member, &members, |it| !it.is_voter)?;
    let change = async |timeout| client.promote_member(id).timeout(timeout).await;
    let waiter = CatchUp { client: &client, learner: id, wait: args.wait, out };
    waiter.repeat(connection.timeout(), change).await?;
    out.either(format!("member {id} is a voter"), &json!({ "promoted": id }))
}

pub(crate) async fn replace(
    args: Replace,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let old = resolve(&args.member, &members, |it| it.is_voter)?;
    let new = match &args.with {
        Some(name) => resolve(name, &members, |it| !it.is_voter)?,
        None if members.iter().any(|it| it.id == old) => only_learner(&members)?,
        None => return Err(quorate::Error::from(Reason::MemberNotFound { node: old }).into()),
    };
    // The group would accept this, and be left with one voter less.
    let is_voter = |id| members.iter().any(|it| it.id == id && it.is_voter);
    if is_voter(old) && is_voter(new) {
        return Err(Failure::usage(format!(
            "member {new} is a voter already: name a learner with --with, or use `quorate remove {old}`"
        )));
    }
    let change = async |timeout| client.replace_member(old).with(new).timeout(timeout).await;
    let waiter = CatchUp { client: &client, learner: new, wait: args.wait, out };
    waiter.repeat(connection.timeout(), change).await?;
    let text = format!("member {new} has replaced member {old}");
    out.either(text, &json!({ "removed": old, "promoted": new }))
}

pub(crate) async fn remove(args: One, connection: &Connection, out: Output) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let id = resolve(&args.member, &members, |_| true)?;
    client.remove_member(id).await?;
    out.either(format!("member {id} is removed"), &json!({ "removed": id }))
}

pub(crate) async fn move_leader(
    args: One,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let id = resolve(&args.member, &members, |it| it.is_voter)?;
    client.move_leader(id).await?;
    out.either(format!("member {id} leads"), &json!({ "leader": id }))
}

async fn connect(connection: &Connection) -> Result<(Client, Vec<Member>), Failure> {
    let client = connection.connect().await?;
    match client.members().await {
        Ok(members) => Ok((client, members)),
        Err(error) if error.is_retryable() => {
            Err(Failure::from(error).hint("`quorate status` shows the members without a leader"))
        }
        Err(error) => Err(error.into()),
    }
}

fn role(member: &Member) -> &'static str {
    match member {
        Member { is_leader: true, .. } => "leader",
        Member { is_voter: true, .. } => "voter",
        _ => "learner",
    }
}

fn describe<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let each = members.into_iter().map(|it| format!("{} ({} at {})", it.id, role(it), it.address));
    each.collect::<Vec<_>>().join(", ")
}

/// A learner can have the address of the lost voter that it is to replace. `fits` then tells which one a command means.
///
/// An id is not looked up, because the group reports a repeated change of a former member as a success.
fn resolve(name: &Name, members: &[Member], fits: fn(&Member) -> bool) -> Result<NodeId, Failure> {
    let address = match name {
        Name::Id(id) => return Ok(*id),
        Name::Address(address) => address,
    };
    let is_there = |it: &&Member| typed::canonical_address(&it.address) == *address;
    let there: Vec<_> = members.iter().filter(is_there).collect();
    let fitting: Vec<_> = there.iter().copied().filter(|it| fits(it)).collect();
    match (&there[..], &fitting[..]) {
        ([member], _) | (_, [member]) => Ok(member.id),
        ([], _) => Err(Failure::new(
            Exit::NotFound,
            format!("no member has the address {address}; the members are {}", describe(members)),
        )),
        _ => Err(Failure::usage(format!(
            "several members have this address: name one of {} by its id",
            describe(there)
        ))),
    }
}

fn only_learner(members: &[Member]) -> Result<NodeId, Failure> {
    let learners: Vec<_> = members.iter().filter(|it| !it.is_voter).collect();
    match learners[..] {
        [learner] => Ok(learner.id),
        [] => Err(Failure::usage(
            "the group has no learner: first start the new member with an empty folder and `join`",
        )),
        _ => Err(Failure::usage(format!(
            "the group has several learners: choose one of {} with --with",
            describe(learners)
        ))),
    }
}

/// Waits for a learner, which can take longer than one request may.
struct CatchUp<'a> {
    client: &'a Client,
    learner: NodeId,
    wait: Duration,
    out: Output,
}

impl CatchUp<'_> {
    /// Requests a change until the group makes it or refuses it for good. Every change can safely be repeated.
    async fn repeat(
        &self,
        timeout: Duration,
        change: impl AsyncFn(Duration) -> quorate::Result<()>,
    ) -> Result<(), Failure> {
        let bar = progress::bar(format!("member {} catches up", self.learner));
        bar.set_length(1);
        let began = Instant::now();
        let (mut is_unknown, mut has_noted) = (false, false);
        loop {
            let left = self.wait.saturating_sub(began.elapsed());
            let attempt = change(left.max(ATTEMPT_MIN).min(timeout));
            let Err(error) = progress::track(&bar, attempt, async || self.show(&bar).await).await
            else {
                return Ok(());
            };
            is_unknown |= error.may_have_applied();
            if !error.is_retryable() {
                return Err(error.into());
            }
            if began.elapsed() >= self.wait {
                let failure = Failure::from(error).hint("run the command again to go on waiting");
                return Err(if is_unknown {
                    failure.with_exit(Exit::OutcomeUnknown)
                } else {
                    failure
                });
            }
            if !std::mem::replace(&mut has_noted, true) {
                let wait = rounded(self.wait);
                bar.suspend(|| self.out.note(format!("waiting for up to {wait}: {error}")));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn show(&self, bar: &indicatif::ProgressBar) {
        let members = self.client.members().await.unwrap_or_default();
        let learner = members.iter().find(|it| it.id == self.learner);
        let Some(behind) = learner.and_then(|it| it.behind) else {
            return bar.set_message("no answer yet");
        };
        let most = bar.length().unwrap_or(0).max(behind);
        bar.set_length(most);
        bar.set_position(most - behind);
        bar.set_message(format!("{behind} entries behind"));
    }
}
