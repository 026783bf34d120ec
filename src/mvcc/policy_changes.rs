//! The rules for changes of the policy. They, and the order of their refusals, follow etcd.

use super::policy::{PolicyRow, PolicyState, StoredUser};
use crate::api::auth::{PasswordHash, PolicyChange};
use crate::api::canonical_certificate_name;
use crate::codec::layout::Layout;
use crate::error::{LoginRefusal, PolicyRefusal, Reason};
use crate::types::{AccessRole, Permission, Policy, ROOT, User, limits};
use crate::util::erased::sort_by;
use crate::util::vec_map::VecMap;
use std::collections::BTreeMap;

/// The policy after a change that has passed `check_command`. `None` if the change has no effect.
pub(super) fn changed(
    policy: &PolicyState,
    change: &PolicyChange,
) -> Result<Option<PolicyRow>, Reason> {
    let before = policy.row();
    let mut row = PolicyRow { revision: before.revision + 1, ..before.clone() };
    match change {
        PolicyChange::Enable => {
            row.check_root()?;
            row.is_enabled = true;
        }
        PolicyChange::Protect { revision, .. } if *revision != before.revision => return Ok(None),
        PolicyChange::Protect { revision, initial } => {
            if *revision == 0 {
                row.apply(initial)?;
            }
            row.add_root()?;
            row.is_enabled = true;
        }
        PolicyChange::Disable => row.is_enabled = false,
        PolicyChange::Apply(policy) => row.apply(policy)?,
        PolicyChange::AddUser { user, password } => {
            let at = row.find_user(&user.name).err().ok_or(PolicyRefusal::UserExists)?;
            let mut new = row.stored(user, None)?;
            password.iter().for_each(|it| new.set_password(it, row.revision));
            row.users.insert(at, new);
        }
        PolicyChange::UpdateUser(user) => {
            let at = row.user_at(&user.name)?;
            row.users[at] = row.stored(user, Some(&before.users[at]))?;
        }
        PolicyChange::RemoveUser(user) => drop(row.users.remove(row.user_at(user)?)),
        PolicyChange::SetPassword { user, password } => row.set_password(user, password)?,
        PolicyChange::ChangePassword { caller, password } => {
            let own = policy.user_of(*caller).ok_or(LoginRefusal::Ended)?;
            row.set_password(&own.user.name, password)?;
        }
        PolicyChange::GrantRole { user, role } => {
            let at = row.user_at(user)?;
            row.check_role(role)?;
            let roles = &mut row.users[at].user.roles;
            if let Err(at) = roles.binary_search(role) {
                roles.insert(at, role.clone());
            }
        }
        PolicyChange::RevokeRole { user, role } => {
            let at = row.user_at(user)?;
            let roles = &mut row.users[at].user.roles;
            roles.remove(roles.binary_search(role).map_err(|_| PolicyRefusal::RoleNotGranted)?);
        }
        PolicyChange::AddRole(role) => {
            let at = row.find_role(&role.name).err().ok_or(PolicyRefusal::RoleExists)?;
            row.roles.insert(at, without_repeats(role));
        }
        PolicyChange::RemoveRole(role) => row.remove_role(role)?,
        PolicyChange::Grant { role, permission } => {
            let all = row.permissions(role)?;
            match all.iter_mut().find(|it| it.is_replaced_by(permission)) {
                Some(old) => *old = permission.clone(),
                None => all.push(permission.clone()),
            }
        }
        PolicyChange::Revoke { role, permission } => {
            let all = row.permissions(role)?;
            let at = all.iter().position(|it| it.is_replaced_by(permission));
            all.remove(at.ok_or(PolicyRefusal::PermissionNotGranted)?);
        }
        PolicyChange::SetIssuer(issuer) => match row.find_issuer(&issuer.name) {
            Ok(at) => row.issuers[at] = issuer.clone(),
            Err(at) => row.issuers.insert(at, issuer.clone()),
        },
        PolicyChange::SetTokenIdle { seconds } => row.token_idle_seconds = *seconds,
    }
    row.check()?;
    let unchanged = PolicyRow { revision: row.revision, ..before.clone() };
    Ok((row != unchanged).then_some(row))
}

impl PolicyRow {
    /// Checks what must hold after every change.
    fn check(&self) -> Result<(), PolicyRefusal> {
        if self.is_enabled && self.check_root().is_err() {
            return Err(PolicyRefusal::RootIsNeeded);
        }
        if PolicyState::has_shared_name(self) {
            return Err(PolicyRefusal::NameTaken);
        }
        match self.to_bytes().len() <= limits::POLICY_BYTES_MAX {
            true => Ok(()),
            false => Err(PolicyRefusal::TooLarge),
        }
    }

    fn add_root(&mut self) -> Result<(), PolicyRefusal> {
        match self.find_user(ROOT) {
            Ok(at) => {
                let roles = &mut self.users[at].user.roles;
                *roles = sorted([&roles[..], &[ROOT.to_owned()]].concat());
            }
            Err(at) => {
                let root = self.stored(&User::root(), None)?;
                // An earlier group may have shut out a certificate with the common name `root`.
                self.users.insert(at, StoredUser { names_set: self.revision, ..root });
            }
        }
        Ok(())
    }

    fn check_root(&self) -> Result<(), PolicyRefusal> {
        let at = self.find_user(ROOT).map_err(|_| PolicyRefusal::NoRootUser)?;
        let has_role = self.users[at].user.roles.iter().any(|role| role == ROOT);
        if has_role { Ok(()) } else { Err(PolicyRefusal::NoRootRole) }
    }

    /// Fails unless the role can be granted. The role `root` always can.
    fn check_role(&self, role: &str) -> Result<(), PolicyRefusal> {
        let exists = role == ROOT || self.find_role(role).is_ok();
        if exists { Ok(()) } else { Err(PolicyRefusal::RoleNotFound) }
    }

    fn user_at(&self, name: &str) -> Result<usize, PolicyRefusal> {
        self.find_user(name).map_err(|_| PolicyRefusal::UserNotFound)
    }

    fn permissions(&mut self, role: &str) -> Result<&mut Vec<Permission>, PolicyRefusal> {
        let at = self.find_role(role).map_err(|_| PolicyRefusal::RoleNotFound)?;
        Ok(&mut self.roles[at].permissions)
    }

    fn set_password(&mut self, user: &str, password: &PasswordHash) -> Result<(), PolicyRefusal> {
        let at = self.user_at(user)?;
        self.users[at].set_password(password, self.revision);
        Ok(())
    }

    fn remove_role(&mut self, role: &str) -> Result<(), PolicyRefusal> {
        if self.is_enabled && role == ROOT {
            return Err(PolicyRefusal::RootIsNeeded);
        }
        self.roles.remove(self.find_role(role).map_err(|_| PolicyRefusal::RoleNotFound)?);
        self.users.iter_mut().for_each(|it| it.user.roles.retain(|own| own != role));
        self.anonymous_role.take_if(|own| own == role);
        Ok(())
    }

    fn apply(&mut self, policy: &Policy) -> Result<(), PolicyRefusal> {
        self.anonymous_role.clone_from(&policy.anonymous_role);
        self.token_idle_seconds = policy.token_idle_seconds;
        self.roles = policy.roles.iter().map(without_repeats).collect();
        sort_by(&mut self.roles, |one, other| one.name.cmp(&other.name));
        self.issuers.clone_from(&policy.issuers);
        sort_by(&mut self.issuers, |one, other| one.name.cmp(&other.name));
        let old = std::mem::take(&mut self.users);
        let old: VecMap<_, _> = old.iter().map(|it| (&it.user.name, it)).collect();
        for user in &policy.users {
            let stored = self.stored(user, old.get(&user.name).copied())?;
            self.users.push(stored);
        }
        sort_by(&mut self.users, |one, other| one.user.name.cmp(&other.user.name));
        Ok(())
    }

    /// The stored form of `user`. It keeps the id and the password of `old`, or else gets a new id.
    fn stored(
        &mut self,
        user: &User,
        old: Option<&StoredUser>,
    ) -> Result<StoredUser, PolicyRefusal> {
        user.roles.iter().try_for_each(|role| self.check_role(role))?;
        if user.subjects.iter().any(|it| self.find_issuer(&it.issuer).is_err()) {
            return Err(PolicyRefusal::IssuerNotFound);
        }
        let names = user.certificate_names.iter().map(|it| canonical_certificate_name(it));
        let user = User {
            name: user.name.clone(),
            roles: sorted(user.roles.clone()),
            certificate_names: sorted(names.collect()),
            subjects: sorted(user.subjects.clone()),
            has_password: old.is_some_and(|old| old.password.is_some()),
        };
        let Some(old) = old else {
            self.last_user += 1;
            let id = self.last_user;
            return Ok(StoredUser { id, user, password: None, password_set: 0, names_set: 0 });
        };
        let keeps_names = contains_all(&user.certificate_names, &old.user.certificate_names)
            && contains_all(&user.subjects, &old.user.subjects);
        let names_set = if keeps_names { old.names_set } else { self.revision };
        Ok(StoredUser { user, names_set, password: old.password.clone(), ..*old })
    }
}

impl StoredUser {
    fn set_password(&mut self, password: &PasswordHash, revision: u64) {
        (self.password, self.password_set) = (Some(password.clone()), revision);
        self.user.has_password = true;
    }
}

fn sorted<T: Ord>(mut all: Vec<T>) -> Vec<T> {
    sort_by(&mut all, Ord::cmp);
    all.dedup();
    all
}

fn contains_all<T: Ord>(sorted: &[T], wanted: &[T]) -> bool {
    wanted.iter().all(|it| sorted.binary_search(it).is_ok())
}

/// The role with one permission for each range of keys. Permissions that are listed for the same range add up.
fn without_repeats(role: &AccessRole) -> AccessRole {
    let (mut permissions, mut positions) = (Vec::<Permission>::new(), BTreeMap::new());
    for permission in &role.permissions {
        let key = match permission {
            Permission::Keys { range, .. } => Permission::read(range.clone()).to_bytes(),
            other => other.to_bytes(),
        };
        let at = *positions.entry(key).or_insert(permissions.len());
        match permissions.get_mut(at) {
            None => permissions.push(permission.clone()),
            Some(same) if same == permission => {}
            Some(Permission::Keys { access, .. }) => *access = crate::types::Access::ReadWrite,
            Some(_) => {}
        }
    }
    AccessRole { name: role.name.clone(), permissions }
}
