//! A trusted client in each member that creates the policy, and then keeps changing it.

use super::{PREFIX, Worker};
use crate::access::Password;
use quorate::auth::{AccessRole, Auth, Permission, Policy, User};
use quorate::sim::PolicyCopy;
use quorate::{Client, Error, KeyRange};
use std::time::Duration;
use tokio::time::sleep;

/// The users that work on keys. Each has a role of its own name at first.
pub(super) const USERS: [&str; 3] = ["ann", "bob", "eve"];
/// The role of anonymous callers.
pub(super) const ANONYMOUS: &str = "anonymous";
/// A user without roles that never registers a client id.
pub(super) const GUEST: &str = "guest";
const ROLES: [&str; 4] = [USERS[0], USERS[1], USERS[2], ANONYMOUS];

/// The keys at which grants on [`PREFIX`] begin and end. The last one is the end of that prefix.
pub const BOUNDARIES: [&str; 7] = [PREFIX, "k/2", "k/4", "k/5", "k/6", "k/8", "k0"];

/// The prefix of the keys that a user attaches to leases.
pub(super) fn own_prefix(name: &str) -> String {
    format!("o/{name}/")
}

/// How long the other clients wait for a change that gets no answer. Changes that overlap leave the checks in doubt about
/// which hash belongs to which password, so they happen only under faults.
const TURN: Duration = Duration::from_millis(400);

/// Changes the policy until the run ends.
pub fn administer(mut worker: Worker, client: Client) {
    tokio::spawn(async move {
        let (auth, book) = (client.auth(), worker.book.clone());
        while !book.is_closing() {
            sleep(Duration::from_millis(worker.dice.within(10, 50))).await;
            let now = book.now();
            if now < book.pages().access.next_change {
                continue;
            }
            let Some(newest) = book.pages().access.policies.newest().cloned() else { continue };
            book.pages().access.next_change = now + TURN;
            let is_ready = worker.prepare_or_change(&auth, &newest).await;
            let pause = Duration::from_millis(if is_ready { worker.dice.roll(100) } else { 0 });
            let next = book.now() + pause;
            book.pages().access.next_change = next;
        }
    });
}

impl Worker {
    /// Makes one change. Returns `false` if the policy was not ready for users. A change need not fit the policy, so
    /// a refusal is no violation.
    async fn prepare_or_change(&mut self, auth: &Auth, newest: &PolicyCopy) -> bool {
        let is_known = |user| self.book.pages().access.passwords.iter().any(|it| it.user == user);
        let unknown: Vec<_> =
            USERS.into_iter().chain([GUEST]).filter(|it| !is_known(*it)).collect();
        let (result, is_ready) = if newest.policy.users.is_empty() {
            (auth.apply(self.policy()).await, false)
        } else if !newest.is_enabled && self.dice.percent(70) {
            (auth.enable().await, unknown.is_empty())
        } else if !unknown.is_empty() {
            let user = *self.dice.pick(&unknown);
            (self.set_password(auth, user, newest).await, false)
        } else {
            (self.change(auth, newest).await, true)
        };
        self.book.say(|| format!("{} changes the policy: {result:?}", self.name));
        is_ready
    }

    async fn change(&mut self, auth: &Auth, newest: &PolicyCopy) -> Result<(), Error> {
        let (user, role) = (*self.dice.pick(&USERS), *self.dice.pick(&ROLES));
        let is_missing = |user: &&str| !newest.password_hashes.contains_key(*user);
        if let Some(user) = USERS.into_iter().find(is_missing) {
            return self.set_password(auth, user, newest).await;
        }
        match self.dice.roll(100) {
            0..25 => auth.grant(role, self.permission()).await,
            25..50 if !newest.policy.roles.is_empty() => {
                let role = self.dice.pick(&newest.policy.roles);
                let Some(all) = Some(&role.permissions).filter(|it| !it.is_empty()) else {
                    return auth.remove_role(&role.name).await;
                };
                auth.revoke(&role.name, self.dice.pick(all).clone()).await
            }
            50..60 => auth.grant_role(user, role).await,
            60..67 => auth.revoke_role(user, user).await,
            67..77 => self.set_password(auth, user, newest).await,
            77..83 => auth.remove_user(user).await,
            83..90 => auth.disable().await,
            _ => auth.apply(self.policy()).await,
        }
    }

    /// Gives a user a new password, and adds the user if it is missing.
    async fn set_password(
        &mut self,
        auth: &Auth,
        user: &'static str,
        newest: &PolicyCopy,
    ) -> Result<(), Error> {
        let (text, start) = (self.value(), self.book.stamp());
        match newest.policy.users.iter().any(|it| it.name == user) {
            true => auth.set_password(user, &text).await?,
            false => auth.add_user_with_password(User::new(user).role(user), &text).await?,
        }
        if !self.book.has_stopped(self.host) {
            let set = Some((start, self.book.stamp()));
            self.book.pages().access.passwords.push(Password { user, text, set });
        }
        Ok(())
    }

    fn policy(&mut self) -> Policy {
        let mut policy = Policy::new().user(User::root()).user(User::new(GUEST));
        for name in ROLES {
            let own = Permission::write(KeyRange::prefix(own_prefix(name)));
            let role = AccessRole::new(name).allow(own);
            policy = policy.role(role.allow(self.permission()).allow(self.permission()));
        }
        policy.users.extend(USERS.map(|name| User::new(name).role(name)));
        policy.anonymous_role = self.dice.percent(75).then(|| ANONYMOUS.to_owned());
        if self.dice.percent(20) {
            policy.token_idle_seconds = 1;
        }
        policy
    }

    fn permission(&mut self) -> Permission {
        let last = BOUNDARIES.len() as u64 - 1;
        let start = if self.dice.percent(40) { 0 } else { self.dice.roll(last) };
        let end = if self.dice.percent(40) { last } else { self.dice.within(start + 1, last) };
        let range = BOUNDARIES[start as usize]..BOUNDARIES[end as usize];
        match self.dice.roll(4) {
            0 => Permission::read(range),
            1 => Permission::write(range),
            _ => Permission::read_write(range),
        }
    }
}
