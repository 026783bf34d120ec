//! Clients of users, inside of members and remote. They log in with a password or a token, or stay anonymous, and make
//! their calls whether or not they have the right.

use super::Worker;
use super::administration::{ANONYMOUS, GUEST, USERS, own_prefix};
use crate::access::{Action, Call, Caller, Needs, Password, Right};
use crate::history::Moment;
use quorate::auth::{Authenticator, Credentials, Login};
use quorate::{Client, Error, LeaseId, Op, Reason};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Users begin their calls at multiples of this time, so that the writes of different users share batches.
const TICK: Duration = Duration::from_millis(50);
/// No lease ends by itself within a run.
const LEASE_TTL: Duration = Duration::from_secs(300);
/// A sequence number that no client reaches within a run. While authentication is off, a write with a lower one would
/// take the place of a write of the client that has the id.
const UNUSED_SEQUENCE: u64 = 4000;

/// How a client reaches the group.
pub enum Entrance {
    Local(Authenticator),
    Remote(Vec<String>),
}

/// Runs the clients of one user after another.
pub fn act_as_users(mut worker: Worker, entrance: Entrance) {
    tokio::spawn(async move {
        while !worker.book.is_closing() {
            worker.wait_for_tick().await;
            if worker.book.pages().access.passwords.is_empty() {
                continue;
            }
            let is_remote = matches!(entrance, Entrance::Remote(_));
            let is_guest = is_remote && worker.dice.percent(15);
            let user = if is_guest { GUEST } else { *worker.dice.pick(&USERS) };
            let password = worker.password(user).filter(|_| is_guest || worker.dice.percent(80));
            let Some(client) = worker.log_in(&entrance, password).await else { continue };
            match worker.user_name() {
                GUEST => worker.use_client_ids_of_others(&client).await,
                _ => worker.work_as_user(&client).await,
            }
        }
    });
}

impl Worker {
    /// Records a call, if this is the client of a user.
    pub(super) fn note(&self, needs: Needs, start: Moment, action: Action) {
        let Some(caller) = self.caller.clone() else { return };
        if !self.book.has_stopped(self.host) {
            let call = Call { caller, needs, start, end: self.book.stamp(), action };
            self.book.say(|| format!("{}: {call:?}", self.name));
            self.book.pages().access.calls.push(call);
        }
    }

    /// Records a call if it was denied.
    pub(super) fn note_error(&self, needs: Needs, start: Moment, error: &Error) {
        let reason = error.reason();
        if matches!(reason, Reason::PermissionDenied { .. } | Reason::Unauthenticated { .. })
            && !error.may_have_applied()
        {
            self.note(needs, start, Action::Denied(reason.clone()));
        }
    }

    /// Makes a call, and records its result.
    async fn noted<T>(
        &self,
        needs: Needs,
        call: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let start = self.book.stamp();
        let result = call.await;
        match &result {
            Ok(_) => self.note(needs, start, Action::Served),
            Err(error) => self.note_error(needs, start, error),
        }
        result
    }

    async fn wait_for_tick(&mut self) {
        let past = Duration::from_nanos((self.book.now().as_nanos() % TICK.as_nanos()) as u64);
        sleep(TICK * self.dice.within(1, 3) as u32 - past).await;
    }

    fn user_name(&self) -> &'static str {
        self.caller.as_ref().and_then(|it| it.password.as_ref()).map_or(ANONYMOUS, |it| it.user)
    }

    /// Mostly the newest password of the user, and sometimes an old or a wrong one.
    fn password(&mut self, user: &'static str) -> Option<Password> {
        let pages = self.book.pages();
        let mut all = pages.access.passwords.iter().rev().filter(|it| it.user == user);
        match self.dice.roll(20) {
            0 => Some(Password { user, text: "wrong".to_owned(), set: None }),
            1 => all.nth(1).cloned(),
            _ => all.next().cloned(),
        }
    }

    async fn log_in(&mut self, entrance: &Entrance, password: Option<Password>) -> Option<Client> {
        let credentials = password.as_ref().map(|it| Credentials::password(it.user, &it.text));
        let caller = Caller { password, ..Caller::default() };
        let client = self.connect(entrance, caller.clone(), credentials).await?;
        if caller.password.is_none() || self.dice.percent(60) {
            return Some(client);
        }
        let asked = self.book.stamp();
        let Ok(token) = client.auth().token().await else { return Some(client) };
        let caller = Caller { token: Some((asked, self.book.stamp())), ..caller };
        // The pause lets the token reach the other members, and lets faults happen before its use.
        self.wait_for_tick().await;
        self.connect(entrance, caller, Some(Credentials::token(token))).await
    }

    async fn connect(
        &mut self,
        entrance: &Entrance,
        caller: Caller,
        credentials: Option<Credentials>,
    ) -> Option<Client> {
        let start = self.book.stamp();
        let local_login = matches!(entrance, Entrance::Local(_)).then_some(start);
        self.caller = Some(Caller { local_login, ..caller });
        let connected = match (entrance, credentials) {
            (Entrance::Local(members), None) => Ok(members.client_as(&Login::anonymous())),
            (Entrance::Local(members), Some(credentials)) => {
                members.log_in(&credentials).await.map(|login| members.client_as(&login))
            }
            (Entrance::Remote(addresses), credentials) => {
                self.endpoint.clone_from(self.dice.pick(addresses));
                let patience = Duration::from_millis(self.dice.within(500, 3000));
                let builder = Client::builder().endpoints([&self.endpoint]).timeout(patience);
                let builder = credentials.into_iter().fold(builder, |all, it| all.credentials(it));
                timeout(patience, builder.connect()).await.ok()?
            }
        };
        connected.inspect_err(|error| self.note_error(Needs::default(), start, error)).ok()
    }

    async fn work_as_user(&mut self, client: &Client) {
        self.client = self.book.client();
        let mut failures = 0;
        while failures < 5 && self.dice.percent(93) && !self.book.is_closing() {
            self.wait_for_tick().await;
            let is_well = match self.dice.roll(100) {
                0..6 => {
                    // The limit keeps a client from watching for the rest of a short run.
                    let limit = Duration::from_millis(self.dice.within(200, 2000));
                    !matches!(timeout(limit, self.watch(client)).await, Ok(Err(_)))
                }
                6..11 => self.use_own_lease(client).await.is_ok(),
                11..16 => self.use_lease_of_another(client).await.is_ok(),
                16..24 => self.read_range(client).await,
                24..40 => self.put_together(client).await,
                _ => self.transact(client).await,
            };
            if !is_well {
                failures += 1;
                self.client = self.book.client();
            }
        }
    }

    async fn use_own_lease(&mut self, client: &Client) -> Result<(), Error> {
        let lease = self.noted(Needs::default(), client.lease_grant(LEASE_TTL)).await?.id;
        let name = self.user_name();
        let key = own_prefix(name) + &self.value();
        let attach = client.txn().then(Op::put(&key, "leased").lease(lease));
        _ = self.noted(Needs::of([Right::Write(key.clone())]), attach).await?;
        if self.dice.percent(50) {
            return self.renew_or_revoke(client, lease, Needs::default()).await;
        }
        self.book.pages().access.leases.push((lease, name, key));
        Ok(())
    }

    async fn use_lease_of_another(&mut self, client: &Client) -> Result<(), Error> {
        let mut leases = self.book.pages().access.leases.clone();
        leases.retain(|(_, name, _)| *name != self.user_name());
        if leases.is_empty() {
            return Ok(());
        }
        let (lease, _, key) = self.dice.pick(&leases).clone();
        self.renew_or_revoke(client, lease, Needs::of([Right::Write(key)])).await
    }

    async fn renew_or_revoke(
        &mut self,
        client: &Client,
        lease: LeaseId,
        needs: Needs,
    ) -> Result<(), Error> {
        let needs = Needs { depends_on_lease: true, ..needs };
        match self.dice.percent(50) {
            true => {
                self.noted(needs.stale_if(true), client.lease_keep_alive(lease)).await.map(drop)
            }
            false => self.noted(needs, client.lease_revoke(lease)).await.map(drop),
        }
    }

    /// Sends writes with client ids that belong to other callers.
    async fn use_client_ids_of_others(&mut self, client: &Client) {
        for _ in 0..3 {
            let (id, start) = (self.dice.within(1, 12), self.book.stamp());
            if quorate::sim::write_with_id(client, id, UNUSED_SEQUENCE).await.is_ok() {
                self.note(Needs::of([Right::OfMembers]), start, Action::Served);
            }
        }
    }
}
