//! The checks with which the gateway enforces the [rules](super::rules).

use super::users::confirmed_status;
use crate::api::auth::{AuthRequest, AuthResponse, Caller};
use crate::api::{CursorUpdate, Request, Response, WatchRequest, WatchResponse};
use crate::error::{Error, LoginRefusal, MissingRight, Reason};
use crate::member::credentials::proof::CallerProof;
use crate::member::requests::gateway::Gateway;
use crate::mvcc::{PolicyState, Rights};
use crate::raft::identity::{FOUNDERS_MAX, id_after};
use crate::types::{Access, LeaseId, LeaseStatus, Permission, TxnOp};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::time::Instant;

impl Gateway {
    /// Who the caller is under this policy. Asking counts as a use of the caller's token.
    pub(super) fn identity(&self, policy: &PolicyState) -> Result<Caller, Reason> {
        let Some(proof) = self.caller.proof() else { return Ok(Caller::Member) };
        let proof = proof.load();
        if let CallerProof::Login(verified) = &**proof {
            verified.token.into_iter().for_each(|it| self.context.auth.used_tokens.note(it));
        }
        proof.caller(policy)
    }

    pub(super) fn rights<'a>(&self, policy: &'a PolicyState) -> Result<Rights<'a>, Reason> {
        if let Some(reason) =
            self.context.client_refusal(policy).filter(|_| !self.caller.is_trusted())
        {
            return Err(reason);
        }
        let caller = if policy.is_enabled() { self.identity(policy)? } else { Caller::Member };
        Ok(policy.rights(caller)?.outside_log())
    }

    /// Checks a read. The empty transaction is open to all: clients use it to test for a majority.
    pub(crate) fn check_read(&self, policy: &PolicyState, txn: &TxnOp) -> Result<(), Reason> {
        match policy.is_enabled() && *txn != TxnOp::default() {
            true => self.rights(policy)?.require_txn(txn),
            false => Ok(()),
        }
    }

    /// Runs a check on this member's policy. If it fails, catches up, and runs it again.
    pub(crate) async fn check<T>(
        &self,
        deadline: Instant,
        check: impl Fn(&PolicyState) -> Result<T, Reason>,
    ) -> Result<T, Error> {
        if let Ok(passed) = check(self.context.version()?.policy()) {
            return Ok(passed);
        }
        self.context.catch_up_with_policy(deadline).await?;
        Ok(check(self.context.version()?.policy())?)
    }

    /// The caller of a certificate.
    #[cfg(feature = "tls")]
    pub(crate) fn identify(&self, deadline: Instant) -> BoxFuture<'_, Result<Caller, Error>> {
        Box::pin(async move {
            self.audited("login", self.check(deadline, |policy| self.identity(policy)).await)
        })
    }

    pub(crate) fn require_user(&self, deadline: Instant) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.audited(
                "require",
                self.check(deadline, |policy| self.rights(policy).map(drop)).await,
            )
        })
    }

    /// Checks a permission for an application. A member catches up first, unless the permission is for keys, whose use
    /// is checked again anyway.
    pub(crate) fn require<'a>(
        &'a self,
        needed: &'a Permission,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if needed.keys().is_empty() {
                self.context.catch_up_if_possible(deadline).await?;
            }
            let checked = self.check(deadline, |policy| self.rights(policy)?.require(needed)).await;
            self.audited("require", checked)
        })
    }

    /// Checks a request with [`Rule::Needs`](super::rules::Rule::Needs).
    pub(crate) fn require_for<'a>(
        &'a self,
        request: &'a Request,
        needed: &'a Permission,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            match request {
                // A follower or a deposed leader forwards these as a member, whenever it finds a
                // leader. So it must not decide by an old policy.
                Request::ChangeMembers { .. } | Request::MoveLeader { .. } => {
                    // The call itself needs a confirmed leader too, so a group without a majority
                    // loses nothing here.
                    let confirmed = self.confirm_leader(deadline).await?;
                    if !self.leader_has_auth(deadline).await? {
                        return Ok(());
                    }
                    self.applied(confirmed.index, deadline).await?;
                }
                Request::Events
                | Request::Autopilot { .. }
                | Request::Backup { offset: 1.., .. } => {}
                _ => drop(self.context.catch_up_if_possible(deadline).await?),
            }
            self.check(deadline, |policy| self.rights(policy)?.require(needed)).await
        })
    }

    /// Whether authentication is on, according to a leader that a quorum confirms. If it is off, a follower that lags or
    /// was removed need not catch up.
    async fn leader_has_auth(&self, deadline: Instant) -> Result<bool, Error> {
        let as_leader = || {
            async { Ok(Response::Auth(Arc::new(confirmed_status(self, deadline).await?))) }.boxed()
        };
        let request = Request::Auth(Arc::new(AuthRequest::Status));
        match self.on_leader(&as_leader, request, false, deadline).await {
            Ok(Response::Auth(it)) => {
                Ok(!matches!(&*it, AuthResponse::Status(it) if !it.is_enabled))
            }
            Ok(_) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Catches up if this member's policy denies a new watch. The stream then ends only the watches that stay denied.
    pub(crate) fn check_new_watches<'a>(
        &'a self,
        watch: &'a WatchRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let check = |policy: &PolicyState| {
                let rights = self.rights(policy)?;
                watch
                    .added
                    .iter()
                    .try_for_each(|(_, it)| rights.require_range(&it.range, Access::Read))
            };
            match self.check(deadline, check).await {
                Err(error) if !error.reason().is_denial() => Err(error),
                _ => self.check_login(),
            }
        })
    }

    /// Fails if the login of a remote caller has ended. An error for its whole call makes the client log in again, and
    /// go on.
    pub(crate) fn check_login(&self) -> Result<(), Error> {
        let Ok(version) = self.context.state.version() else { return Ok(()) };
        match self.rights(version.policy()) {
            Err(reason) if reason == LoginRefusal::Ended.into() && self.caller.is_remote() => {
                Err(reason.into())
            }
            _ => Ok(()),
        }
    }

    /// For each lease, why the caller may not renew it. A lease that this member does not know is never passed on,
    /// because the leader may know it as that of another user.
    pub(crate) fn check_renewals<'a>(
        &'a self,
        leases: &'a [LeaseId],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<Option<Reason>>, Error>> {
        Box::pin(async move {
            self.check_login()?;
            let check = || -> Result<Vec<Option<Reason>>, Error> {
                let fail = |fault| self.context.state.fail(fault);
                let view = self.context.state.view().map_err(fail)?;
                let rights = self.rights(view.policy());
                let refusal = |lease: &LeaseId| -> Result<_, Error> {
                    Ok(match &rights {
                        Ok(rights) if rights.is_root() => None,
                        Ok(rights) => match view.require_lease(rights, *lease).map_err(fail)? {
                            Ok(exists) => {
                                (!exists).then_some(Reason::LeaseNotFound { lease: *lease })
                            }
                            Err(denial) => Some(denial),
                        },
                        Err(reason) => Some(reason.clone()),
                    })
                };
                // Read the keys of each lease once, however often the request names it.
                let mut each = std::collections::HashMap::new();
                for lease in leases {
                    if let std::collections::hash_map::Entry::Vacant(entry) = each.entry(lease) {
                        entry.insert(refusal(lease)?);
                    }
                }
                Ok(leases.iter().map(|lease| each[lease].clone()).collect())
            };
            let refusals = check()?;
            if refusals.iter().all(Option::is_none) {
                return Ok(refusals);
            }
            match self.context.catch_up_if_possible(deadline).await? {
                true => check(),
                // A refusal by an old state could end a session. Let the client ask again.
                false => Ok(refusals.into_iter().map(|it| it.map(|_| Reason::NoLeader)).collect()),
            }
        })
    }

    /// Whether the answer about leases must have their keys: the list of all leases needs `Monitor`, or else read on all
    /// attached keys.
    pub(crate) fn needs_lease_keys(
        &self,
        policy: &PolicyState,
        is_list: bool,
    ) -> Result<bool, Reason> {
        let rights = self.rights(policy)?;
        Ok(is_list && rights.require(&Permission::Monitor).is_err())
    }

    /// Whether this member has applied the entry that has added it to the group. Before that, its policy can be much
    /// older than the group's, and authentication can seem to be off. A founder always has.
    pub(crate) fn has_joined(&self) -> bool {
        let node = self.context.identity.node;
        let applied = || self.context.state.version().map(|it| it.membership());
        node <= FOUNDERS_MAX as u64
            || !applied()
                .is_ok_and(|members| members.is_none_or(|(at, _)| id_after(at.index) <= node))
    }

    /// Fails if a member that may lack a grant has ended a watch with a denial. The client then asks another member.
    pub(crate) fn check_stale_denials(&self, response: &WatchResponse) -> Result<(), Error> {
        let WatchResponse::Step { updates, .. } = response else { return Ok(()) };
        let is_denial = |it: &CursorUpdate| matches!(it, CursorUpdate::Ended(it) if it.is_denial());
        match updates.iter().any(|(_, it)| is_denial(it)) && !self.context.health().is_ready {
            true => Err(Reason::NoLeader.into()),
            false => Ok(()),
        }
    }

    /// Checks that the caller may read all keys in the leader's answer about leases.
    pub(crate) fn check_lease_keys(&self, leases: &[Option<LeaseStatus>]) -> Result<(), Error> {
        let version = self.context.version()?;
        let rights = self.rights(version.policy())?;
        let is_denied =
            |it: &&LeaseStatus| !it.keys.iter().all(|key| rights.allows_key(key, Access::Read));
        match leases.iter().flatten().find(is_denied) {
            Some(lease) => Err(rights.denial(MissingRight::LeaseKeys(lease.id)).into()),
            None => Ok(()),
        }
    }

    fn audited<T>(&self, call: &str, result: Result<T, Error>) -> Result<T, Error> {
        result.inspect_err(|error| self.audit(call, error.reason()))
    }

    fn audit(&self, call: &str, reason: &Reason) {
        if reason.is_denial() {
            self.context.auth.audit.denial(self.context.identity.node, call, None, reason);
        }
    }

    /// Records the denials in an answer in the audit log.
    pub(crate) fn audit_answer(&self, call: &str, answer: &Result<Response, Error>) {
        let audit = |reason: &Reason| self.audit(call, reason);
        let of_error = |error: &Error| audit(error.reason());
        match answer {
            Err(error) => of_error(error),
            Ok(Response::Propose(all)) => {
                all.iter().filter_map(|it| it.as_ref().err()).for_each(of_error)
            }
            Ok(Response::Queries(all)) => {
                all.iter().filter_map(|it| it.as_ref().err()).for_each(of_error)
            }
            Ok(Response::KeepAlive(all)) => {
                all.iter().filter_map(|it| it.as_ref().err()).for_each(audit);
            }
            Ok(
                Response::Watch(WatchResponse::Step { updates, .. })
                | Response::StaleWatch(WatchResponse::Step { updates, .. }),
            ) => {
                for (_, update) in updates {
                    if let CursorUpdate::Ended(reason) = update {
                        audit(reason);
                    }
                }
            }
            Ok(_) => {}
        }
    }
}
