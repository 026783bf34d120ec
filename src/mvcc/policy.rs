//! The policy as it is stored, and the indexes with which a member finds users and their grants.

use super::hash;
use super::records::{COUNT_MAX, HASHED_POLICY, MetaRow, Table, TableRow};
use crate::api::auth::{Caller, PasswordHash, Proof};
use crate::api::canonical_certificate_name;
use crate::codec::layout::{Layout, layout};
use crate::error::{LoginRefusal, Reason};
use crate::types::{Access, AccessRole, Issuer, KeyRange, Permission, Policy, Subject, User};
use crate::util::erased::sort_by;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The row of the policy. All lists are sorted by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PolicyRow {
    pub(super) is_enabled: bool,
    /// The number of changes so far.
    pub(super) revision: u64,
    /// The highest id that a user has had.
    pub(super) last_user: u64,
    pub(super) anonymous_role: Option<String>,
    pub(super) token_idle_seconds: u32,
    pub(super) users: Vec<StoredUser>,
    pub(super) roles: Vec<AccessRole>,
    pub(super) issuers: Vec<Issuer>,
}
layout!(struct PolicyRow {
    is_enabled, revision, last_user, anonymous_role, token_idle_seconds, users, roles, issuers,
});

/// A user, with what the group never shows of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredUser {
    pub(crate) id: u64,
    pub(crate) user: User,
    pub(crate) password: Option<PasswordHash>,
    /// The revision of the policy that has set the password.
    pub(super) password_set: u64,
    /// The revision of the policy that has last taken a certificate name or a subject from the user.
    pub(super) names_set: u64,
}
layout!(struct StoredUser { id, user, password, password_set, names_set });

/// The ids up to this one stand for owners that are not users.
pub(super) const LAST_RESERVED_ID: u64 = 2;

/// The policy, with its indexes.
#[derive(Debug, Default)]
pub(crate) struct PolicyState {
    row: PolicyRow,
    /// These three map to a position in `row.users`.
    by_id: BTreeMap<u64, usize>,
    by_certificate_name: BTreeMap<String, usize>,
    by_subject: BTreeMap<Subject, usize>,
    /// One element for each of `row.roles`.
    grants: Vec<RoleGrants>,
}

/// What one role allows.
#[derive(Debug)]
pub(super) struct RoleGrants {
    pub(super) read: KeySet,
    /// `read`, and the keys that the role may read only outside of a write.
    pub(super) read_outside_log: KeySet,
    pub(super) write: KeySet,
    /// The permissions that have no keys.
    pub(super) others: Vec<Permission>,
}

/// Ranges of keys in ascending order. No two of them touch or overlap.
#[derive(Debug)]
pub(super) struct KeySet(Vec<KeyRange>);

impl Default for PolicyRow {
    fn default() -> Self {
        Self {
            is_enabled: false,
            revision: 0,
            last_user: LAST_RESERVED_ID,
            anonymous_role: None,
            // Part of the replicated state: this number must never change.
            token_idle_seconds: 300,
            users: Vec::new(),
            roles: Vec::new(),
            issuers: Vec::new(),
        }
    }
}

impl TableRow for PolicyRow {
    const TABLE: Table = Table::Meta;
}

impl MetaRow for PolicyRow {
    const KEY: &'static [u8] = b"policy";
}

impl PolicyRow {
    /// What the policy adds to the hash of the state. A policy that was never changed has no row, and adds nothing.
    pub(super) fn hash(&self) -> u128 {
        match self.revision {
            0 => 0,
            _ => hash::of_row(HASHED_POLICY, |bytes| self.write(bytes)),
        }
    }

    /// Whether the lists are sorted, and the counters are far from overflow.
    pub(super) fn is_possible(&self) -> bool {
        let has_id = |it: &StoredUser| (LAST_RESERVED_ID + 1..=self.last_user).contains(&it.id);
        (1..=COUNT_MAX).contains(&self.revision)
            && (LAST_RESERVED_ID..=COUNT_MAX).contains(&self.last_user)
            && self.token_idle_seconds > 0
            && self.users.iter().all(has_id)
            && self.users.is_sorted_by(|one, next| one.user.name < next.user.name)
            && self.roles.is_sorted_by(|one, next| one.name < next.name)
            && self.issuers.is_sorted_by(|one, next| one.name < next.name)
    }

    /// The same policy with authentication off.
    pub(super) fn disabled(self) -> Self {
        Self { is_enabled: false, ..self }
    }

    /// The position of a user, or else the position at which it would be inserted.
    pub(super) fn find_user(&self, name: &str) -> Result<usize, usize> {
        self.users.binary_search_by_key(&name, |it| &it.user.name)
    }

    pub(super) fn find_role(&self, name: &str) -> Result<usize, usize> {
        self.roles.binary_search_by_key(&name, |it| &it.name)
    }

    pub(super) fn find_issuer(&self, name: &str) -> Result<usize, usize> {
        self.issuers.binary_search_by_key(&name, |it| &it.name)
    }
}

impl StoredUser {
    /// The caller that has shown this user's present password.
    #[cfg(any(test, feature = "auth"))]
    pub(crate) fn by_password(&self) -> Caller {
        Caller::User { id: self.id, proof: Proof::Password(self.password_set), is_local: false }
    }

    /// Why a certificate with these alternative names may not be meant for this user.
    fn doubt_about_certificate(&self, has_bound_name: bool, names: &[String]) -> Option<String> {
        let user = &self.user.name;
        if names.iter().filter(|name| name.starts_with("spiffe://")).count() > 1 {
            return Some(format!(
                "a certificate of {user:?} has several SPIFFE ids: issue one with a single id"
            ));
        }
        // Otherwise a certificate would stay valid after its name was taken from the user.
        let needs_name = !self.user.certificate_names.is_empty() || self.names_set > 0;
        (needs_name && !has_bound_name).then(|| format!(
            "only the common name of a certificate names the user {user:?}: if it is meant to work, \
             add one of its names {names:?} to the user's certificate names"
        ))
    }

    fn by_name(&self) -> Caller {
        Caller::User { id: self.id, proof: Proof::Name(self.names_set), is_local: false }
    }
}

impl PolicyState {
    pub(super) fn new(row: PolicyRow) -> Self {
        let mut state = Self::default();
        for (at, StoredUser { id, user, .. }) in row.users.iter().enumerate() {
            state.by_id.insert(*id, at);
            let names = user.certificate_names.iter().map(|it| canonical_certificate_name(it));
            state.by_certificate_name.extend(names.map(|name| (name, at)));
            state.by_subject.extend(user.subjects.iter().map(|subject| (subject.clone(), at)));
        }
        Self { grants: row.roles.iter().map(RoleGrants::new).collect(), row, ..state }
    }

    pub(super) fn row(&self) -> &PolicyRow {
        &self.row
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.row.is_enabled
    }

    pub(crate) fn revision(&self) -> u64 {
        self.row.revision
    }

    pub(crate) fn token_idle_seconds(&self) -> u32 {
        self.row.token_idle_seconds
    }

    /// The policy as clients see it.
    pub(crate) fn export(&self) -> Policy {
        let PolicyRow { anonymous_role, token_idle_seconds, users, roles, issuers, .. } = &self.row;
        Policy {
            anonymous_role: anonymous_role.clone(),
            token_idle_seconds: *token_idle_seconds,
            users: users.iter().map(|it| it.user.clone()).collect(),
            roles: roles.clone(),
            issuers: issuers.clone(),
        }
    }

    pub(crate) fn user(&self, name: &str) -> Option<&StoredUser> {
        self.row.find_user(name).ok().map(|at| &self.row.users[at])
    }

    #[cfg(feature = "auth")]
    pub(crate) fn has_user(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn role(&self, name: &str) -> Option<&AccessRole> {
        self.row.find_role(name).ok().map(|at| &self.row.roles[at])
    }

    #[cfg(feature = "auth")]
    pub(crate) fn issuer(&self, name: &str) -> Option<&Issuer> {
        self.row.find_issuer(name).ok().map(|at| &self.row.issuers[at])
    }

    pub(super) fn grants(&self, role: &str) -> Option<&RoleGrants> {
        self.row.find_role(role).ok().map(|at| &self.grants[at])
    }

    /// The user of a caller. `None` if the caller is not a user, or if its login has ended.
    pub(crate) fn user_of(&self, caller: Caller) -> Option<&StoredUser> {
        let Caller::User { id, proof, .. } = caller else { return None };
        let user = &self.row.users[*self.by_id.get(&id)?];
        let is_current = match proof {
            Proof::Password(set) => set == user.password_set,
            Proof::Name(set) => set == user.names_set,
        };
        is_current.then_some(user)
    }

    /// The caller that has shown a verified token for this subject.
    #[cfg(feature = "auth")]
    pub(crate) fn caller_of_subject(&self, subject: &Subject) -> Option<Caller> {
        self.by_subject.get(subject).map(|at| self.row.users[*at].by_name())
    }

    /// The caller that has shown a verified certificate: the user with one of its alternative names, which are in their
    /// canonical form, or else the user that its common name names. Any other certificate is anonymous.
    pub(crate) fn caller_of_certificate(
        &self,
        common_name: Option<&str>,
        names: &[String],
    ) -> Result<Caller, Reason> {
        let refuse = |detail| Err(LoginRefusal::BadCertificate { detail }.into());
        let mut bound = names.iter().filter_map(|name| self.by_certificate_name.get(name));
        let first = bound.next();
        if let Some((one, other)) = first.zip(bound.find(|other| Some(*other) != first)) {
            let [one, other] = [one, other].map(|at| &self.row.users[*at].user.name);
            return refuse(format!(
                "it has names of the users {one:?} and {other:?}: use a certificate for one of them"
            ));
        }
        match first.map(|at| &self.row.users[*at]).or_else(|| self.user(common_name?)) {
            Some(user) => match user.doubt_about_certificate(first.is_some(), names) {
                Some(cause) => refuse(cause),
                None => Ok(user.by_name()),
            },
            None if self.row.anonymous_role.is_some() || !self.row.is_enabled => {
                Ok(Caller::Anonymous { is_local: false })
            }
            None => refuse(format!(
                "no user is named {:?}, and none has a certificate name in {names:?}: add such a user",
                common_name.unwrap_or_default()
            )),
        }
    }

    /// Whether two users have the same certificate name or subject.
    pub(super) fn has_shared_name(row: &PolicyRow) -> bool {
        let (mut names, mut subjects) = (BTreeSet::new(), BTreeSet::new());
        row.users.iter().any(|StoredUser { user, .. }| {
            user.certificate_names.iter().any(|it| !names.insert(canonical_certificate_name(it)))
                || user.subjects.iter().any(|it| !subjects.insert(it))
        })
    }
}

impl RoleGrants {
    fn new(role: &AccessRole) -> Self {
        let mut keys: Vec<_> = role.permissions.iter().flat_map(Permission::keys).collect();
        let others = role.permissions.iter().filter(|it| it.keys().is_empty());
        let others: Vec<_> = others.cloned().collect();
        if others.contains(&Permission::Monitor) {
            let kinds = ["lock", "election", "election-priority", "shards", "job"];
            keys.extend(kinds.map(|it| (KeyRange::prefix(format!("quorate/{it}/")), Access::Read)));
        }
        sort_by(&mut keys, |(one, _), (other, _)| one.start.cmp(&other.start));
        let read = keys.iter().filter(|(_, access)| access.reads());
        let mut outside_log = Vec::from_iter(read.clone().map(|(range, _)| range.clone()));
        // 0.1.5 lacks this right, and a write in its log has to be judged again as it was then.
        if others.contains(&Permission::Monitor) {
            outside_log
                .extend(["quorate/work-report/", "quorate/config-use/"].map(KeyRange::prefix));
            sort_by(&mut outside_log, |one, other| one.start.cmp(&other.start));
        }
        let write = keys.iter().filter(|(_, access)| access.writes());
        Self {
            read: KeySet::of(read.map(|it| &it.0)),
            read_outside_log: KeySet::of(outside_log.iter()),
            write: KeySet::of(write.map(|it| &it.0)),
            others,
        }
    }
}

impl KeySet {
    /// Joins ranges that are sorted by their start.
    fn of<'a>(sorted: impl Iterator<Item = &'a KeyRange>) -> Self {
        let mut all: Vec<KeyRange> = Vec::new();
        for range in sorted {
            match all.last_mut().filter(|it| it.end.as_ref().is_none_or(|end| range.start <= end)) {
                Some(last) => {
                    last.end = last.end.take().zip(range.end.clone()).map(|(a, b)| a.max(b))
                }
                None => all.push(range.clone()),
            }
        }
        Self(all)
    }

    /// The end of the range that contains `key`, if one does.
    pub(super) fn end_after(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let before = self.0.partition_point(|range| range.start <= key).checked_sub(1)?;
        Some(&self.0[before]).filter(|range| range.contains(key)).map(|range| &range.end)
    }
}
