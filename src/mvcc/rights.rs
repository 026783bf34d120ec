//! The right that each operation needs. Writes, reads and watches all use these checks.
//!
//! | operation | needs |
//! |---|---|
//! | get, range, comparison, watch | read on the whole range. A range that is partly allowed is denied, not filtered |
//! | put, delete | write on the whole range, and read if it returns the previous values |
//! | transaction | the rights for all its comparisons and both branches, at every depth |
//! | attaching a key to a lease, renewing or revoking it | to own the lease, or else write on all its keys |
//! | compaction | `Operate` |
//! | a change of the policy | the role `root` |

use super::policy::{KeySet, PolicyState, RoleGrants};
use super::read::Reader;
use crate::api::auth::Caller;
use crate::api::{Command, EncodedProposal};
use crate::error::{Fault, LoginRefusal, MissingRight, Reason};
use crate::fault::{Mutant, mutant};
use crate::types::{Access, KeyRange, LeaseId, OpKind, Permission, ROOT, TxnOp};

/// The owner of the leases and client ids that were created while authentication was off.
pub(super) const NO_OWNER: u64 = 0;
const MEMBERS: u64 = 1;
/// All anonymous callers count as one owner.
const ANONYMOUS: u64 = 2;

/// No key is lower, because keys cannot begin with a zero byte. The part of a range below it needs no right.
const LOWEST_KEY: &[u8] = &[1];

/// What one caller may do under one policy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rights<'a> {
    policy: &'a PolicyState,
    user: Option<&'a str>,
    roles: &'a [String],
    /// The owner of the leases that the caller grants.
    pub(super) owner: u64,
    is_root: bool,
    /// The keys that a role may read.
    readable: fn(&RoleGrants) -> &KeySet,
}

/// The owner that the client id in a caller's write must have. `None` if the caller may use any id.
pub(super) fn client_owner(caller: Caller) -> Option<u64> {
    if mutant(Mutant::ClientIdWithoutOwner) {
        return None;
    }
    match caller {
        _ if caller.is_local() => None,
        Caller::User { id, .. } if id > ANONYMOUS => Some(id),
        _ => Some(ANONYMOUS),
    }
}

impl PolicyState {
    /// The rights of a caller. Fails if the caller is not served at all.
    pub(crate) fn rights(&self, caller: Caller) -> Result<Rights<'_>, Reason> {
        let readable: fn(&RoleGrants) -> &KeySet = |grants| &grants.read;
        let all =
            |owner| Rights { policy: self, user: None, roles: &[], owner, is_root: true, readable };
        let (user, roles, owner) = match caller {
            _ if !self.is_enabled() => return Ok(all(NO_OWNER)),
            Caller::Member => return Ok(all(MEMBERS)),
            Caller::Anonymous { .. } => {
                let role = self.row().anonymous_role.as_ref().ok_or(LoginRefusal::NoCredentials)?;
                (None, std::slice::from_ref(role), ANONYMOUS)
            }
            Caller::User { .. } => {
                let stored = self.user_of(caller).ok_or(LoginRefusal::Ended)?;
                (Some(&stored.user.name[..]), &stored.user.roles[..], stored.id)
            }
        };
        let is_root = roles.iter().any(|role| role == ROOT);
        Ok(Rights { policy: self, user, roles, owner, is_root, readable })
    }
}

impl<'a> Rights<'a> {
    /// The rights for reads and watches, which one member judges by itself.
    pub(crate) fn outside_log(self) -> Self {
        Self { readable: |grants| &grants.read_outside_log, ..self }
    }

    pub(crate) fn is_root(&self) -> bool {
        self.is_root
    }

    pub(crate) fn user(&self) -> Option<&'a str> {
        self.user
    }

    pub(crate) fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }

    pub(crate) fn denial(&self, needs: MissingRight) -> Reason {
        Reason::PermissionDenied { user: self.user.map(str::to_owned), needs }
    }

    pub(crate) fn require_root(&self) -> Result<(), Reason> {
        if self.is_root { Ok(()) } else { Err(self.denial(MissingRight::Root)) }
    }

    pub(crate) fn require(&self, permission: &Permission) -> Result<(), Reason> {
        let is_allowed = match &permission.keys()[..] {
            [] => self.is_root || self.grants().any(|it| it.others.contains(permission)),
            keys => keys.iter().all(|(range, access)| self.allows(range, *access)),
        };
        if is_allowed { Ok(()) } else { Err(self.lacks(permission.clone())) }
    }

    pub(crate) fn require_range(&self, range: &KeyRange, access: Access) -> Result<(), Reason> {
        match self.allows(range, access) {
            true => Ok(()),
            false => Err(self.lacks(Permission::Keys { range: range.clone(), access })),
        }
    }

    fn require_key(&self, key: &[u8], access: Access) -> Result<(), Reason> {
        match self.allows_key(key, access) {
            true => Ok(()),
            false => Err(self.lacks(Permission::Keys { range: KeyRange::key(key), access })),
        }
    }

    /// Checks all keys and ranges of a transaction, whichever branches it will take.
    pub(crate) fn require_txn(&self, txn: &TxnOp) -> Result<(), Reason> {
        if self.is_root {
            return Ok(());
        }
        let writing = |prev: bool| if prev { Access::ReadWrite } else { Access::Write };
        txn.when.iter().try_for_each(|it| self.require_range(&it.range, Access::Read))?;
        txn.operations().try_for_each(|op| match &op.0 {
            OpKind::Put(put) => self.require_key(&put.key, writing(put.prev)),
            OpKind::Get(get) => self.require_key(&get.key, Access::Read),
            OpKind::Delete(delete) => self.require_range(&delete.range, writing(delete.prev)),
            OpKind::Range(range) => self.require_range(&range.range, Access::Read),
            OpKind::Txn(nested) => self.require_txn(nested),
        })
    }

    /// Checks all rights that a write needs, except those to leases.
    pub(crate) fn require_write(&self, proposal: &EncodedProposal) -> Result<(), Reason> {
        if self.is_root {
            return Ok(());
        }
        if let Some(put) = proposal.plain_put() {
            if mutant(Mutant::PlainPutUnchecked) {
                return Ok(());
            }
            return self.require_key(&put.key, Access::Write);
        }
        let malformed = |_| Reason::Malformed { what: "command".to_owned() };
        match &proposal.command().map_err(malformed)? {
            Command::Txn(txn) => self.require_txn(txn),
            Command::Grant { .. } | Command::Revoke(_) | Command::Register => Ok(()),
            Command::Compact(_) => self.require(&Permission::Operate),
            Command::Policy(_)
            | Command::Tokens(_)
            | Command::TokenTick { .. }
            | Command::LeaseTick(_)
            | Command::Expire { .. }
            | Command::ExpireKeys { .. }
            | Command::HistoryTick { .. }
            | Command::ClientTick { .. }
            | Command::SpaceAlarm { .. }
            | Command::RaiseLevel { .. } => self.require_root(),
        }
    }

    /// Checks the right to use a lease. Returns `false` if the lease does not exist. For its owner, this reads no keys.
    /// For other callers it stops at the first key that they may not write.
    pub(super) fn require_lease(
        &self,
        state: &Reader<'_>,
        id: LeaseId,
    ) -> Result<Result<bool, Reason>, Fault> {
        let Some(lease) = state.lease(id)? else { return Ok(Ok(false)) };
        if self.is_root || lease.owner == self.owner {
            return Ok(Ok(true));
        }
        let (mut has_keys, mut writes_all) = (false, true);
        state.each_lease_key(id, &mut |key| {
            has_keys = true;
            writes_all = self.allows_key(key, Access::Write);
            writes_all
        })?;
        let is_allowed = writes_all && (has_keys || lease.owner == NO_OWNER);
        Ok(if is_allowed { Ok(true) } else { Err(self.denial(MissingRight::Lease(id))) })
    }

    fn lacks(&self, permission: Permission) -> Reason {
        self.denial(MissingRight::Permission(Box::new(permission)))
    }

    fn grants(&self) -> impl Iterator<Item = &'a RoleGrants> + Clone {
        self.roles.iter().filter_map(|role| self.policy.grants(role))
    }

    pub(crate) fn allows_key(&self, key: &[u8], access: Access) -> bool {
        let has = |set: fn(&RoleGrants) -> &KeySet| {
            self.grants().any(|grants| set(grants).end_after(key).is_some())
        };
        self.is_root
            || (!access.reads() || has(self.readable)) && (!access.writes() || has(|it| &it.write))
    }

    fn allows(&self, range: &KeyRange, access: Access) -> bool {
        self.is_root
            || (!access.reads() || covers(&self.grants().map(self.readable), range))
                && (!access.writes() || covers(&self.grants().map(|it| &it.write), range))
    }
}

/// Whether the sets together contain every possible key of `range`.
fn covers<'a>(sets: &(impl Iterator<Item = &'a KeySet> + Clone), range: &KeyRange) -> bool {
    let mut next = range.start().max(LOWEST_KEY);
    while range.end().is_none_or(|end| next < end) {
        match sets.clone().find_map(|set| set.end_after(next)) {
            Some(Some(end)) => next = end,
            Some(None) => return true,
            None => return false,
        }
    }
    true
}
