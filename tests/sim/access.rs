//! The records of the scenario `auth`: the calls of users, and the policies that the members have shown.
//!
//! Each change of the policy gives it the next number. After each step every member shows the number of its policy and
//! its newest revision of keys, both from one version of its state. That places each policy among the revisions and in
//! time. A place is exact unless a member applies a change and a write within one step.

use crate::group::{Group, Member};
use crate::history::{Do, Moment, Txn};
use quorate::sim::PolicyCopy;
use quorate::{LeaseId, Peek, Reason};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The part of the event log that concerns users.
#[derive(Clone, Default)]
pub struct Records {
    pub policies: Policies,
    pub calls: Vec<Call>,
    /// When the next change of the policy may begin.
    pub next_change: Moment,
    /// The passwords whose change was acknowledged.
    pub passwords: Vec<Password>,
    /// Leases that other users try to use, each with the name of its user and with its key.
    pub leases: Vec<(LeaseId, &'static str, String)>,
}

/// A password. No text is set twice.
#[derive(Clone, Debug)]
pub struct Password {
    pub user: &'static str,
    pub text: String,
    /// The start and the end of the call that has set it. `None` for a wrong password.
    pub set: Option<(Moment, Moment)>,
}

/// The credentials of a client.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// `None` if the caller is anonymous.
    pub password: Option<Password>,
    /// The start and the end of the call that has exchanged the password for the token that the client shows.
    pub token: Option<(Moment, Moment)>,
    /// When the login of a client in a member's process began. Unlike a remote client, it never logs in again.
    pub local_login: Option<Moment>,
}

/// A right that a call needs.
#[derive(Clone, Debug)]
pub enum Right {
    /// Reading all keys with this prefix.
    Read(String),
    /// Writing all keys with this prefix.
    Write(String),
    /// No user has this right while authentication is on.
    OfMembers,
}

/// What a call does.
#[derive(Clone, Debug)]
pub enum Action {
    /// The operation with this index in the history.
    Operation(usize),
    /// The range read with this index.
    Read(usize),
    /// The watch with this index.
    Watch(usize),
    /// Any other call that has succeeded.
    Served,
    /// A call that was denied, and has surely had no effect.
    Denied(Reason),
}

/// A call of a user.
#[derive(Clone, Debug)]
pub struct Call {
    pub caller: Caller,
    pub needs: Needs,
    pub start: Moment,
    /// When the call was recorded. An operation and a watch are recorded at their start.
    pub end: Moment,
    pub action: Action,
}

/// The rights that a call needs. Every call needs a caller that the group serves.
#[derive(Clone, Debug, Default)]
pub struct Needs {
    pub rights: Vec<Right>,
    /// Whether a member may decide by its own policy, which can be old.
    pub may_be_stale: bool,
    /// Whether the call can be denied in spite of these rights, because of the owner or the keys of a lease.
    pub depends_on_lease: bool,
}

impl Needs {
    pub fn of(rights: impl IntoIterator<Item = Right>) -> Self {
        Self { rights: rights.into_iter().collect(), ..Self::default() }
    }

    /// A transaction needs the rights for its comparisons and for both branches.
    pub fn of_txn(txn: &Txn) -> Self {
        let compared = txn.when.iter().map(|it| Right::Read(it.key().clone()));
        Self::of(compared.chain(txn.then.iter().chain(&txn.otherwise).map(|op| match op {
            Do::Get(key) => Right::Read(key.clone()),
            Do::Put(key, _) | Do::Delete(key) => Right::Write(key.clone()),
        })))
    }

    pub fn stale_if(self, may_be_stale: bool) -> Self {
        Self { may_be_stale, ..self }
    }
}

/// The numbers of the policies by which a call can have been decided.
pub type Window = RangeInclusive<u64>;

/// All policies that members have shown, and when.
#[derive(Clone, Default)]
pub struct Policies {
    shown: BTreeMap<u64, Shown>,
    samples: Vec<Sample>,
    /// The number of members that were seen after the last step.
    members: usize,
}

#[derive(Clone)]
struct Shown {
    copy: PolicyCopy,
    /// The lowest and the highest revision of keys that a member has shown with this policy.
    revisions: (u64, u64),
}

/// How far the members were after one step.
#[derive(Clone, Copy, Default)]
struct Sample {
    at: Moment,
    /// The furthest position that any member has reached so far.
    newest: Position,
    /// The position of the member that is furthest behind.
    oldest: Position,
    /// Whether a member can have answered calls without showing its state, because it was starting or has just ended.
    is_partial: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub applied: u64,
    pub policy: u64,
}

/// The number of changes that a member is assumed to apply, at most, without showing them.
const UNSEEN_MAX: u64 = 2;

impl Policies {
    /// Records the policies of the members after a step, and checks that policies with the same number are equal.
    pub fn observe(
        &mut self,
        group: &Group,
        at: Moment,
        peeks: &[(&Member, Peek)],
        violations: &mut Vec<String>,
    ) {
        let mut positions = Vec::new();
        for (member, peek) in peeks {
            let Some(version) = peek.version.upgrade() else { continue };
            let (policy, revision) = (version.policy_revision(), version.revision());
            positions.push(Position { applied: version.applied(), policy });
            let new = || Shown { copy: version.policy(), revisions: (revision, revision) };
            let Shown { copy, revisions } = self.shown.entry(policy).or_insert_with(new);
            *revisions = (revisions.0.min(revision), revisions.1.max(revision));
            if group.steps.is_multiple_of(50) && *copy != version.policy() {
                let (index, own) = (member.index, version.policy());
                violations.push(format!(
                    "agreement: m{index} has a different policy {policy}: {own:?}, others have {copy:?}"
                ));
            }
        }
        let running = group.members.iter().filter(|it| it.is_running() && it.refused().is_none());
        let is_partial = positions.len() < running.count().max(self.members);
        self.members = positions.len();
        let before = self.samples.last().map(|it| it.newest);
        let newest = positions.iter().copied().chain(before).max().unwrap_or_default();
        let oldest = positions.into_iter().min().filter(|_| !is_partial).unwrap_or_default();
        self.samples.push(Sample { at, newest, oldest, is_partial });
    }

    /// The policy with this number, unless the next change has followed within the same step.
    pub fn get(&self, number: u64) -> Option<&PolicyCopy> {
        self.shown.get(&number).map(|it| &it.copy)
    }

    pub fn newest(&self) -> Option<&PolicyCopy> {
        self.get(self.last())
    }

    /// The number of the newest policy.
    pub fn last(&self) -> u64 {
        self.shown.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// The samples from the last one before `start` to the first one after `end`.
    fn around(&self, start: Moment, end: Moment) -> &[Sample] {
        let first = self.samples.partition_point(|it| it.at < start).saturating_sub(1);
        let last = self.samples.partition_point(|it| it.at <= end).min(self.samples.len() - 1);
        &self.samples[first..=last]
    }

    /// The policies that were in force between two moments.
    pub fn between(&self, start: Moment, end: Moment) -> Window {
        let samples = self.around(start, end);
        let unseen = if samples.iter().any(|it| it.is_partial) { UNSEEN_MAX } else { 0 };
        let last = samples[samples.len() - 1].newest.policy + unseen;
        samples[0].newest.policy..=last.min(self.last())
    }

    /// The furthest position of any member at the end of a time. `None` if a member was not seen during that time.
    pub fn newest_between(&self, start: Moment, end: Moment) -> Option<Position> {
        let samples = self.around(start, end);
        samples.last().map(|it| it.newest).filter(|_| !samples.iter().any(|it| it.is_partial))
    }

    /// The lowest position of any member between two moments.
    pub fn oldest_between(&self, start: Moment, end: Moment) -> Position {
        self.around(start, end).iter().map(|it| it.oldest).min().unwrap_or_default()
    }

    /// The policies under which the state can have had this revision.
    pub fn at_revision(&self, revision: u64) -> Window {
        self.bounded(revision, revision + 1)
    }

    /// The policies under which this revision can have been written.
    pub fn of_write(&self, revision: u64) -> Window {
        self.bounded(revision, revision)
    }

    /// From the last policy that was shown below the revision `low` to the first one that was shown at `high` or above.
    fn bounded(&self, low: u64, high: u64) -> Window {
        let first = self.shown.iter().rfind(|(_, it)| it.revisions.0 < low);
        let last = self.shown.iter().find(|(_, it)| it.revisions.1 >= high);
        first.map_or(0, |it| *it.0)..=last.map_or(self.last(), |it| *it.0)
    }
}
