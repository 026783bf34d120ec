//! `members`, `promote`, `replace`, `remove` and `move-leader`: the commands that list and change the members.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::ids::TypedNumber;
use crate::names::{self, Names};
use crate::output::{Output, Table, millis, or_dash, rounded};
use crate::resilience::{self, Roster, WITHOUT_MAJORITY};
use crate::{progress, typed};
use quorate::admin::Member;
use quorate::{Client, NodeId, Reason};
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
    Id(TypedNumber),
    Address(String),
}

fn name(text: &str) -> Result<Name, String> {
    match TypedNumber::parse(text) {
        Some(id) => Ok(Name::Id(id)),
        None if text.contains(':') => Ok(Name::Address(typed::canonical_address(text))),
        None => Err("write an id or a host:port that `quorate members` shows".to_owned()),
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
    /// The learner that becomes a voter; can be left out if only one learner answers
    #[arg(long, value_name = "MEMBER", value_parser = name)]
    with: Option<Name>,
    /// How long to wait for the learner to catch up
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = typed::duration)]
    wait: Duration,
}

pub(crate) async fn list(connection: &Connection, out: Output) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let status = client.status().await?;
    let (names, group_name) = (Names::of([&status]), names::of_group(&client).await);
    if out.is_json() {
        let members = members.iter().map(|it| {
            json!({
                "id": it.id,
                "name": names.get(it.id),
                "address": it.address,
                "is_voter": it.is_voter,
                "is_leader": it.is_leader,
                "behind": it.behind,
                "silent_for_ms": it.silent_for.map(millis),
            })
        });
        let members: Vec<_> = members.collect();
        return out.json(&json!({ "group_name": group_name, "members": members }));
    }
    // The names come last, and have no line of their own, because scripts read each line as a member.
    let has_names = !names.is_empty() || group_name.is_some();
    let header = ["ID", "ADDRESS", "ROLE", "BEHIND", "SILENT FOR", "NAME", "GROUP"];
    let columns = if has_names { header.len() } else { header.len() - 2 };
    let mut table = Table::new(&header[..columns]);
    for it in &members {
        let (behind, silent) = (or_dash(it.behind), or_dash(it.silent_for.map(rounded)));
        let (name, group) = (or_dash(names.get(it.id)), or_dash(group_name.as_ref()));
        let cells = [&it.id.to_string(), &it.address, role(it), &behind, &silent, &name, &group];
        table.row(&cells[..columns]);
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
    let again = format!("quorate promote {id}");
    let waiter = CatchUp { client: &client, learner: id, wait: args.wait, again, out };
    waiter.repeat(connection, change).await?;
    if !is_voter(&members, id) {
        let roster = Roster::current(&client, connection).await;
        warn(roster.and_then(|it| it.after_promotion(id)), out);
    }
    out.either(format!("member {id} is a voter"), &json!({ "promoted": id }))
}

pub(crate) async fn replace(
    args: Replace,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let old = resolve(&args.member, &members, |it| it.is_voter)?;
    if members.iter().any(|it| it.id == old && !it.is_voter) {
        return Err(Failure::usage(format!(
            "member {old} is a learner, and only a voter is replaced: remove it with `quorate remove {old}`"
        )));
    }
    let new = match &args.with {
        Some(name) => resolve(name, &members, |it| !it.is_voter)?,
        None if is_voter(&members, old) => only_learner(&members, &client, connection).await?,
        None => return Err(quorate::Error::from(Reason::MemberNotFound { node: old }).into()),
    };
    // The group would accept this, and be left with one working voter less.
    if is_voter(&members, old) && is_voter(&members, new) {
        let roster = Roster::probe(&members, &client, connection).await;
        if roster.answers(old) {
            let failure = Failure::usage(format!("member {new} is a voter already"));
            return Err(match roster.answering_learner() {
                Some(learner) => {
                    failure.hint(format!("run `quorate replace {old} --with {learner}`"))
                }
                None => failure.hint(resilience::how_to_join(&members)),
            });
        }
    }
    // The group would accept a mistyped id too, and a removed member cannot return.
    if is_voter(&members, old) && !is_voter(&members, new) {
        let roster = Roster::probe(&members, &client, connection).await;
        if let Some(step) = roster.before_replacement(old) {
            let text = format!("member {old} works, and the group needs it for its majority");
            return Err(Failure::new(Exit::Refused, text).hint(step));
        }
    }
    let change = async |timeout| client.replace_member(old).with(new).timeout(timeout).await;
    let again = format!("quorate replace {old} --with {new}");
    let waiter = CatchUp { client: &client, learner: new, wait: args.wait, again, out };
    waiter.repeat(connection, change).await?;
    warn(Roster::current(&client, connection).await.and_then(|it| it.after_replacement()), out);
    let text = format!("member {new} has replaced member {old}");
    out.either(text, &json!({ "removed": old, "promoted": new }))
}

pub(crate) async fn remove(args: One, connection: &Connection, out: Output) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let id = resolve(&args.member, &members, |_| true)?;
    // After its removal a member does not answer, whether it has worked before or not.
    let before = match is_voter(&members, id) {
        true => Some(Roster::probe(&members, &client, connection).await),
        false => None,
    };
    if let Err(error) = client.remove_member(id).await {
        return Err(explain_refusal(error, &client, connection).await);
    }
    warn(before.and_then(|it| it.after_removal(id)), out);
    out.either(format!("member {id} is removed"), &json!({ "removed": id }))
}

fn warn(weakness: Option<String>, out: Output) {
    if let Some(text) = weakness {
        out.note(format!("warning: {text}"));
    }
}

/// Adds the next step to the error for a change that would have left no majority.
async fn explain_refusal(
    error: quorate::Error,
    client: &Client,
    connection: &Connection,
) -> Failure {
    let remedy = match error.reason() {
        Reason::QuorumAtRisk { .. } => {
            Roster::current(client, connection).await.and_then(|it| it.after_refusal())
        }
        _ => None,
    };
    remedy.into_iter().fold(error.into(), Failure::hint)
}

fn is_voter(members: &[Member], id: NodeId) -> bool {
    members.iter().any(|it| it.id == id && it.is_voter)
}

pub(crate) async fn move_leader(
    args: One,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let (client, members) = connect(connection).await?;
    let id = resolve(&args.member, &members, |it| it.is_voter)?;
    client.admin().move_leader(id).await?;
    out.either(format!("member {id} leads"), &json!({ "leader": id }))
}

async fn connect(connection: &Connection) -> Result<(Client, Vec<Member>), Failure> {
    let client = connection.connect().await?;
    match client.members().await {
        Ok(members) => Ok((client, members)),
        Err(error) if error.is_retryable() => {
            let failure = Failure::from(error).hint("`quorate status` works without a majority");
            Err(failure.hint(WITHOUT_MAJORITY))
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
/// An id need not be that of a member, because the group reports a repeated change of a former member as a success.
fn resolve(name: &Name, members: &[Member], fits: fn(&Member) -> bool) -> Result<NodeId, Failure> {
    let address = match name {
        Name::Id(id) => return id.member(|id| members.iter().any(|it| it.id == id)),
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

/// The learner that `replace` means without `--with`. A learner that is down does not count beside one that answers.
async fn only_learner(
    members: &[Member],
    client: &Client,
    connection: &Connection,
) -> Result<NodeId, Failure> {
    let mut learners: Vec<_> = members.iter().filter(|it| !it.is_voter).collect();
    if learners.len() > 1 {
        let roster = Roster::probe(members, client, connection).await;
        learners.retain(|it| roster.answers(it.id));
    }
    match learners[..] {
        [learner] => Ok(learner.id),
        [] => Err(Failure::usage("the group has no learner that answers")
            .hint(resilience::how_to_join(members))),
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
    /// The command with ids. An address can mean another member once the change has happened.
    again: String,
    out: Output,
}

impl CatchUp<'_> {
    /// Requests a change until the group makes it or refuses it for good. Every change can safely be repeated.
    async fn repeat(
        &self,
        connection: &Connection,
        change: impl AsyncFn(Duration) -> quorate::Result<()>,
    ) -> Result<(), Failure> {
        let bar = progress::bar(format!("member {} catches up", self.learner));
        bar.set_length(1);
        let began = Instant::now();
        let (mut is_unknown, mut has_noted) = (false, false);
        loop {
            let left = self.wait.saturating_sub(began.elapsed());
            let attempt = change(left.max(ATTEMPT_MIN).min(connection.timeout()));
            let Err(error) = progress::track(&bar, attempt, async || self.show(&bar).await).await
            else {
                return Ok(());
            };
            is_unknown |= error.may_have_applied();
            if !error.is_retryable() {
                drop(bar);
                // The arguments were checked before, so the group has found the change unsafe.
                if matches!(error.reason(), Reason::BadMembers { .. }) {
                    return Err(Failure::from(error).with_exit(Exit::Refused));
                }
                return Err(explain_refusal(error, self.client, connection).await);
            }
            if began.elapsed() >= self.wait {
                let failure = Failure::from(error).hint(self.next_step().await);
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

    /// What the operator can do after the wait has passed.
    async fn next_step(&self) -> String {
        let Self { learner, again, .. } = self;
        let again = format!("run the command again as `{again}`");
        let Ok(members) = self.client.members().timeout(ATTEMPT_MIN).await else {
            return format!("{WITHOUT_MAJORITY}. When the group has a leader, {again}");
        };
        let is_heard = |it: &Member| it.silent_for.is_some_and(|silent| silent < ATTEMPT_MIN);
        if members.iter().any(|it| it.id == *learner && !it.is_voter && !is_heard(it)) {
            return format!(
                "start member {learner} if it is down, and {again}. If it is lost for good, run \
                 `quorate remove {learner}`, and let a new member join"
            );
        }
        format!("to go on waiting, {again}")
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
