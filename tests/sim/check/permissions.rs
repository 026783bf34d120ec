//! **No user writes, reads or watches without the right, and no user with the right is denied.**
//!
//! | call | the policy that decides |
//! |---|---|
//! | a write, also if its answer was lost | that of its place in the log |
//! | a read | that of the revision that it returns; for a linearizable read none that was replaced before its start |
//! | an event of a watch | that of the event's revision, or a later one |
//! | a denial | one that was in force during the call. A login, a renewal, a watch and a serializable read can also be denied by the policy of a member that is behind |
//!
//! If several policies are possible, one of them must justify the result. The rights are computed key by key, with no
//! code of the library. [`acknowledged`](super::acknowledged) checks that a denied write is not in the history.

use super::agreement::Truth;
use super::replay::text;
use crate::access::{Action, Call, Caller, Password, Policies, Right, Window};
use crate::book::Pages;
use crate::history::{Do, Outcome};
use crate::work::BOUNDARIES;
use quorate::auth::LoginRefusal::{BadToken, WrongPassword};
use quorate::auth::{Access, Permission};
use quorate::sim::PolicyCopy;
use quorate::{Event, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Checks all calls of users. Returns how many results of each kind were checked.
pub fn check(pages: &Pages, truth: &Truth, violations: &mut Vec<String>) -> BTreeMap<String, u64> {
    let policies = &pages.access.policies;
    let written = revisions_of_values(truth);
    let mut counts = BTreeMap::new();
    for call in &pages.access.calls {
        let judge = Judge::new(policies, call);
        let mut note = |what: &str, window: Window, verdict: Verdict| {
            *counts.entry(format!("auth: {what}, {}", verdict.name())).or_default() += 1;
            if verdict == Verdict::Wrong {
                let all: Vec<_> = window.clone().map(|number| policies.get(number)).collect();
                violations.push(format!(
                    "permissions: {what} against the policies {window:?}: {call:?}: {all:?}"
                ));
            }
        };
        let mut served = |what, window: Window| note(what, window.clone(), judge.served(window));
        match &call.action {
            Action::Operation(index) => {
                let operation = &pages.operations[*index];
                let mut ops = operation.txn.then.iter().chain(&operation.txn.otherwise);
                let put = ops.find_map(|op| match op {
                    Do::Put(_, value) => written.get(value),
                    Do::Get(_) | Do::Delete(_) => None,
                });
                match (put, &operation.outcome) {
                    (Some(revision), _) => served("writes", policies.of_write(*revision)),
                    (None, Outcome::Done { revision, .. }) => {
                        match super::acknowledged::changed(operation) {
                            true => served("writes", policies.of_write(*revision)),
                            false => served("reads", judge.of_read(*revision)),
                        }
                    }
                    (None, Outcome::Refused | Outcome::Unknown) => {}
                }
            }
            Action::Read(index) => served("reads", judge.of_read(pages.reads[*index].revision)),
            Action::Watch(index) => {
                let watched = &pages.watches[*index];
                for (changes, at) in watched.delivered.iter().zip(&watched.delivered_at) {
                    let first = *policies.of_write(changes.revision.get()).start();
                    served("events", first..=*policies.between(call.start, *at).end());
                }
            }
            Action::Served => served("other calls", judge.during(call.needs.may_be_stale)),
            Action::Denied(reason) => {
                let (window, verdict) = judge.denied(reason);
                note("denials", window, verdict);
            }
        }
    }
    counts
}

/// The revision at which each value was put.
fn revisions_of_values(truth: &Truth) -> BTreeMap<String, u64> {
    let events = truth.history.values().flat_map(|changes| &changes.events);
    let puts = events.filter_map(|event| match event {
        Event::Put { kv, .. } => Some((text(&kv.value), kv.mod_revision.get())),
        _ => None,
    });
    puts.collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Each possible policy justifies the result.
    Right,
    /// The same, because authentication was off.
    Open,
    /// Only some of the possible policies justify it, or one of them is not known.
    Undecided,
    Wrong,
}

impl Verdict {
    /// Sums up whether each possible policy justifies the result. `None` stands for unknown.
    fn of(each: impl Iterator<Item = Option<bool>>) -> Self {
        let each: Vec<_> = each.collect();
        let are_all = |value| each.iter().all(|it| *it == Some(value));
        match (are_all(false), are_all(true)) {
            (true, _) => Self::Wrong,
            (false, true) => Self::Right,
            (false, false) => Self::Undecided,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Right => "right",
            Self::Open => "with authentication off",
            Self::Undecided => "undecided",
            Self::Wrong => "wrong",
        }
    }
}

/// Compares one call with the policies.
struct Judge<'a> {
    policies: &'a Policies,
    call: &'a Call,
    /// The hashes that can be that of the caller's password. `None` if one of them was never shown.
    hashes: Option<BTreeSet<&'a [u8]>>,
}

impl<'a> Judge<'a> {
    fn new(policies: &'a Policies, call: &'a Call) -> Self {
        let hashes = call.caller.password.as_ref().and_then(|it| hashes(policies, it));
        Self { policies, call, hashes }
    }

    fn of_read(&self, revision: u64) -> Window {
        let (first, last) = self.policies.at_revision(revision).into_inner();
        match self.call.needs.may_be_stale {
            true => first..=last,
            false => first.max(*self.during(false).start())..=last,
        }
    }

    /// The policies that were in force during the call, and if `may_be_stale` also those of members that were behind.
    fn during(&self, may_be_stale: bool) -> Window {
        let Call { start, end, .. } = *self.call;
        let (first, last) = self.policies.between(start, end).into_inner();
        (if may_be_stale { self.policies.oldest_between(start, end).policy } else { first })..=last
    }

    fn served(&self, window: Window) -> Verdict {
        let each = window.map(|number| self.policies.get(number));
        match Verdict::of(each.clone().map(|policy| self.allows(policy?))) {
            Verdict::Right if each.flatten().all(|it| !it.is_enabled) => Verdict::Open,
            verdict => verdict,
        }
    }

    fn denied(&self, reason: &Reason) -> (Window, Verdict) {
        let Call { caller, needs, .. } = self.call;
        let Reason::PermissionDenied { user, .. } = reason else { return self.not_known(reason) };
        let window = self.during(needs.may_be_stale);
        let denies = |number| {
            let policy = self.policies.get(number)?;
            let is_allowed = self.allows(policy)?;
            (!(is_allowed && policy.is_enabled && needs.depends_on_lease)).then_some(!is_allowed)
        };
        match user.as_deref() == caller.password.as_ref().map(|it| it.user) {
            true => (window.clone(), Verdict::of(window.map(denies))),
            false => (window, Verdict::Wrong),
        }
    }

    /// Judges the answer that the group does not know the caller.
    fn not_known(&self, reason: &Reason) -> (Window, Verdict) {
        let Call { caller: Caller { password, token, local_login }, start, end, .. } = self.call;
        let since = match reason {
            Reason::Unauthenticated { cause: WrongPassword | BadToken { .. } } => {
                start.saturating_sub(REFUSAL_REPEATED)
            }
            _ => *start,
        };
        let oldest = self.policies.oldest_between(local_login.unwrap_or(since), *end);
        let (mut first, last) = (oldest.policy, *self.during(true).end());
        if let Some((asked, given)) = *token {
            first = first.min(*self.policies.between(asked, given).start());
            if self.policies.newest_between(asked, given).is_none_or(|newest| oldest < newest) {
                // A member may not have had the token yet.
                return (first..=last, Verdict::Undecided);
            }
        }
        let refuses = |number| {
            let policy = self.policies.get(number)?;
            let ends_tokens = !policy.is_enabled || policy.policy.token_idle_seconds < LONG_IDLE;
            match self.roles(policy)? {
                Some(_) if token.is_some() && ends_tokens => None,
                Some(_) => Some(false),
                // A wrong password is accepted while authentication is off, and its login ends later.
                None => Some(policy.is_enabled || password.is_some()),
            }
        };
        (first..=last, Verdict::of((first..=last).map(refuses)))
    }

    /// The caller's roles, or `Some(None)` if the policy does not serve the caller. `None` if that is not known.
    fn roles(&self, policy: &'a PolicyCopy) -> Option<Option<&'a [String]>> {
        let Some(Password { user, .. }) = self.call.caller.password else {
            return Some(policy.policy.anonymous_role.as_ref().map(std::slice::from_ref));
        };
        let Some(hash) = policy.password_hashes.get(user) else { return Some(None) };
        let hashes = self.hashes.as_ref()?;
        if !hashes.contains(&hash[..]) {
            return Some(None);
        }
        let stored = policy.policy.users.iter().find(|it| it.name == user);
        (hashes.len() == 1).then_some(stored.map(|it| &it.roles[..]))
    }

    /// Whether the policy gives the caller all rights that the call needs. `None` if that is not known.
    fn allows(&self, policy: &'a PolicyCopy) -> Option<bool> {
        if !policy.is_enabled {
            return Some(true);
        }
        let Some(roles) = self.roles(policy)? else { return Some(false) };
        let roles = policy.policy.roles.iter().filter(|role| roles.contains(&role.name));
        let permissions = roles.flat_map(|role| &role.permissions);
        let covers = |prefix: &str, other: Access| {
            // No grant begins or ends between two boundaries, so these keys stand for all with the prefix.
            let inside = BOUNDARIES.into_iter().filter(|key| key.starts_with(prefix));
            inside.chain([prefix]).all(|key| {
                permissions.clone().any(|permission| match permission {
                    Permission::Keys { range, access } => {
                        let key = key.as_bytes();
                        *access != other
                            && range.start() <= key
                            && range.end().is_none_or(|end| key < end)
                    }
                    _ => false,
                })
            })
        };
        Some(self.call.needs.rights.iter().all(|right| match right {
            Right::Read(prefix) => covers(prefix, Access::Write),
            Right::Write(prefix) => covers(prefix, Access::Read),
            Right::OfMembers => false,
        }))
    }
}

/// After a refused login, a remote client pauses for up to this time before it connects again. Its calls meanwhile fail
/// with that refusal.
const REFUSAL_REPEATED: Duration = Duration::from_secs(2);

/// With this idle time, in seconds, no token ends within a run.
const LONG_IDLE: u32 = 300;

/// The hashes that the user got while this password was being set.
fn hashes<'a>(policies: &'a Policies, password: &Password) -> Option<BTreeSet<&'a [u8]>> {
    let Some((start, end)) = password.set else { return Some(BTreeSet::new()) };
    let hash = |number| Some(policies.get(number)?.password_hashes.get(password.user));
    let mut each = policies.between(start, end).map(hash);
    let before = each.next()??;
    let later: Option<Vec<_>> = each.collect();
    Some(later?.into_iter().filter(|it| *it != before).flatten().map(|it| &it[..]).collect())
}
