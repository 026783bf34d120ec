//! Judges how many failures a group survives after a change of its members, and names the command that improves it.
//!
//! Invariant: a command that is named works in the state after the change, and does not make the group weaker.

use crate::connection::Connection;
use crate::output::counted;
use crate::ui::text;
use crate::{replicas, survey};
use futures::future::join_all;
use quorate::admin::Member;
use quorate::{Client, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The next step for a group that has no majority, and may have an anchor.
pub(crate) const WITHOUT_MAJORITY: &str = "start the stopped members. Replicas with an anchor \
    replace a lost majority by themselves, after one permit. For other groups, see \"The group has \
    stopped\" in docs/troubleshooting.md";
/// The same for a group whose members have said that they have no anchor.
pub(crate) const WITHOUT_ANCHOR: &str = "start the stopped members. If a majority is lost for \
    good, see `quorate recover --help`, or `quorate restore --help` if no data directory is left. For a \
    group of replicas, see `quorate refound --help`";
const HOW_TO_JOIN: &str = "start a new member with an empty directory and `join`";
const REPLICAS_MANAGE: &str = "The leader of a group of replicas chooses the voters by itself, and \
    can undo this change: `quorate status` shows what it waits for";

/// How long a member has for an answer to this process.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member that this process does not reach has for an answer to the Raft leader.
const HEARTBEATS: Duration = Duration::from_secs(1);

/// How a group with these members gets a learner.
pub(crate) fn how_to_join(members: &[Member]) -> &'static str {
    match members.iter().any(|it| it.address.is_empty()) {
        true => {
            "the only member has no address: start it again with `listen`, and then start a new \
             member with an empty directory and `join`"
        }
        false => HOW_TO_JOIN,
    }
}

/// The members of a group, and which of them do not answer.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    /// Whether the Raft leader is a replica, which promotes and replaces members by itself.
    is_managed: bool,
}

impl Roster {
    pub(crate) fn of_fixed_members(
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
        silent: BTreeSet<NodeId>,
    ) -> Self {
        Self { voters, learners, silent, is_managed: false }
    }

    /// `None` if the request for the members fails.
    pub(crate) async fn current(client: &Client, connection: &Connection) -> Option<Self> {
        Some(Self::probe(&client.members().await.ok()?, client, connection).await)
    }

    /// Only answers after the start of this call count, because a member may have stopped just before it.
    pub(crate) async fn probe(
        members: &[Member],
        client: &Client,
        connection: &Connection,
    ) -> Self {
        let began = Instant::now();
        let asked = members
            .iter()
            .filter(|it| !it.is_leader)
            .map(async |member| (!is_following(member, connection).await).then_some(member.id));
        let mut silent: BTreeSet<_> = join_all(asked).await.into_iter().flatten().collect();
        if !silent.is_empty() {
            // This host may be unable to reach the addresses that the members advertise.
            sleep_until(began + HEARTBEATS).await;
            let waited = began.elapsed();
            for member in client.members().await.unwrap_or_default() {
                if member.silent_for.is_some_and(|silent_for| silent_for < waited) {
                    silent.remove(&member.id);
                }
            }
        }
        let ids =
            |is_voter| members.iter().filter(move |it| it.is_voter == is_voter).map(|it| it.id);
        let is_managed = replicas::autopilot(client).await.is_some();
        Self { voters: ids(true).collect(), learners: ids(false).collect(), silent, is_managed }
    }

    pub(crate) fn answers(&self, id: NodeId) -> bool {
        !self.silent.contains(&id)
    }

    /// The warning after `new` has become a voter. `self` is the state after the change.
    pub(crate) fn after_promotion(&self, new: NodeId) -> Option<String> {
        // A voter that makes the number odd lets the group survive one more failure.
        if !self.voters.len().is_multiple_of(2) {
            return None;
        }
        Some(match self.silent_voter() {
            Some(lost) if lost == new => self.weakness(&self.remedy()),
            Some(lost) => self.weakness(&format!(
                "If member {lost} is lost for good, run `quorate replace {lost} --with {new}`; \
                 otherwise start it again"
            )),
            None => self.weakness(&format!(
                "An even number of voters survives no more failures than one voter less. {}",
                self.remedy()
            )),
        })
    }

    /// The warning after a voter was replaced. `self` is the state after the change.
    pub(crate) fn after_replacement(&self) -> Option<String> {
        self.silent_voter().map(|_| self.weakness(&self.remedy()))
    }

    /// The warning after the voter `id` was removed. `self` is the state before the change.
    pub(crate) fn after_removal(&self, id: NodeId) -> Option<String> {
        let mut after = self.clone();
        after.voters.remove(&id);
        let is_weak = after.margin() < self.margin().max(1) || after.silent_voter().is_some();
        is_weak.then(|| after.weakness(&after.remedy()))
    }

    /// The next step instead of replacing `old`, if that would keep a silent voter in its place.
    pub(crate) fn before_replacement(&self, old: NodeId) -> Option<String> {
        // Where the group survives a further failure, a silent voter is no reason to wait.
        if !self.answers(old) || self.margin() > 0 {
            return None;
        }
        self.after_refusal()
    }

    /// The next step after the Raft leader has refused a change that would have left no majority.
    pub(crate) fn after_refusal(&self) -> Option<String> {
        let lost = self.silent_voter()?;
        if self.is_managed {
            return Some(format!(
                "member {lost} does not answer: wait until the leader has replaced it"
            ));
        }
        // The removal of a silent voter always leaves a majority.
        let command = match self.answering_learner() {
            Some(new) => format!("quorate replace {lost} --with {new}"),
            None => format!("quorate remove {lost}"),
        };
        Some(format!(
            "member {lost} does not answer: first start it again, or run `{command}` if it is lost for good"
        ))
    }

    /// How many more voters can fail before the majority is lost.
    fn margin(&self) -> usize {
        self.voters.difference(&self.silent).count().saturating_sub(self.voters.len() / 2 + 1)
    }

    pub(crate) fn silent_voter(&self) -> Option<NodeId> {
        self.voters.intersection(&self.silent).next().copied()
    }

    pub(crate) fn answering_learner(&self) -> Option<NodeId> {
        self.learners.difference(&self.silent).next().copied()
    }

    fn weakness(&self, advice: &str) -> String {
        let silent: Vec<_> = self.voters.intersection(&self.silent).copied().collect();
        let silent = match silent.len() {
            0 => String::new(),
            1 => format!(", of which {} does not answer,", text::members(silent)),
            _ => format!(", of which {} do not answer,", text::members(silent)),
        };
        let survived = match self.margin() {
            0 => "no further failure".to_owned(),
            margin => counted(margin as u64, "further failure"),
        };
        let voters = counted(self.voters.len() as u64, "voter");
        let advice = if self.is_managed { REPLICAS_MANAGE } else { advice };
        format!("the group now has {voters}{silent} and survives {survived}. {advice}")
    }

    /// The next step towards a group that survives one more failure.
    pub(crate) fn remedy(&self) -> String {
        let Some(lost) = self.silent_voter() else {
            return match self.answering_learner() {
                Some(new) => format!("To add a voter, run `quorate promote {new}`"),
                None => format!("To add a voter, {HOW_TO_JOIN}, and promote it"),
            };
        };
        let step = match self.answering_learner() {
            Some(new) => format!("run `quorate replace {lost} --with {new}`"),
            None if self.voters.len().is_multiple_of(2) => format!("run `quorate remove {lost}`"),
            None => format!("{HOW_TO_JOIN}, and run `quorate replace {lost}`"),
        };
        format!("If member {lost} is lost for good, {step}; otherwise start it again")
    }
}

/// Whether the member answers this process, and knows a Raft leader.
async fn is_following(member: &Member, connection: &Connection) -> bool {
    let Ok(builder) = connection.builder() else { return false };
    let answer = timeout(ANSWER_TIMEOUT, survey::ask(builder, &member.address)).await;
    matches!(answer, Ok(Ok(it)) if it.status.id == member.id && it.status.leader.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster(voters: u64, learners: &[u64], silent: &[u64]) -> Roster {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId::from).collect();
        let voters = (1..=voters).map(NodeId::from).collect();
        Roster { voters, learners: ids(learners), silent: ids(silent), is_managed: false }
    }

    #[track_caller]
    fn check(warning: Option<String>, words: &str) {
        assert!(warning.as_ref().is_some_and(|it| it.contains(words)), "{warning:?}");
    }

    #[test]
    fn a_removal_that_leaves_the_group_weak_names_a_command_that_fits_what_is_lost() {
        let remove = |roster: Roster| roster.after_removal(1.into());
        assert_eq!(remove(roster(4, &[], &[])), None);
        assert_eq!(remove(roster(4, &[], &[1])), None);
        check(remove(roster(3, &[], &[])), "2 voters and survives no further failure");
        check(remove(roster(5, &[8, 9], &[8])), "`quorate promote 9`");
        check(remove(roster(5, &[], &[2])), "`quorate remove 2`");
        check(remove(roster(4, &[8], &[2, 8])), "`join`, and run `quorate replace 2`");
        check(remove(roster(4, &[8, 9], &[2, 8])), "`quorate replace 2 --with 9`");
    }

    #[test]
    fn only_a_promotion_that_gains_nothing_has_a_warning() {
        let promote = |roster: Roster| roster.after_promotion(2.into());
        assert_eq!(promote(roster(3, &[], &[])), None);
        assert_eq!(promote(roster(5, &[], &[1])), None);
        check(promote(roster(4, &[], &[])), "An even number");
        check(promote(roster(4, &[], &[1])), "`quorate replace 1 --with 2`");
    }
}
