//! Users, roles and tokens in the state, and the rules that decide what a caller may do.
//!
//! The table `meta` has one row for the policy and one for the tokens. Both are absent until their first change, are
//! part of the hash of the state, and are held in memory as a whole. Each version of the state refers to its own policy,
//! so a read is checked against the policy at the log index that it reads.
//!
//! | file | |
//! |---|---|
//! | [`policy`](super::policy) | the stored policy, and its indexes |
//! | [`policy_changes`] | the rules for changes of the policy |
//! | [`rights`](super::rights) | the right that each operation needs |
//! | [`tokens`](super::tokens) | the tokens, and their end |
//!
//! Invariants
//! - The indexes are built from the stored row alone, after each change and whenever a state is opened.
//! - A refused change leaves the policy as it was.

use super::head::Head;
use super::policy::PolicyState;
use super::policy_changes;
use super::tables::Tables;
use super::tokens::TokenRow;
use crate::api::auth::{Caller, PolicyChange, TokenChange};
use crate::error::{Fault, PolicyRefusal, Reason};
use heed::{RoTxn, RwTxn};
use std::sync::Arc;

/// The policy and the tokens at one log position. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct AuthState {
    pub(super) policy: Arc<PolicyState>,
    pub(super) tokens: Arc<TokenRow>,
}

/// A change of the policy that was applied, for the audit log.
#[derive(Debug)]
pub(crate) struct PolicyRecord {
    pub(crate) index: u64,
    /// The user that has asked for the change; `None` for a member, an anonymous caller, or while authentication was
    /// off.
    pub(crate) user: Option<String>,
    pub(crate) change: String,
}

impl AuthState {
    pub(super) fn read(tables: Tables, txn: &RoTxn<'_>) -> Result<Self, Fault> {
        let policy = PolicyState::new(tables.find_meta(txn)?.unwrap_or_default());
        let tokens = tables.find_meta(txn)?.unwrap_or_default();
        Ok(Self { policy: Arc::new(policy), tokens: Arc::new(tokens) })
    }

    /// Writes the rows that have changed since `before`.
    pub(super) fn write(
        &self,
        before: &Self,
        tables: Tables,
        txn: &mut RwTxn<'_>,
    ) -> Result<(), Fault> {
        if self.policy.revision() != before.policy.revision() {
            tables.put_meta(txn, self.policy.row())?;
        }
        if self.tokens != before.tokens {
            tables.put_meta(txn, &*self.tokens)?;
        }
        Ok(())
    }

    /// Applies a change of the policy. Returns its record, or `None` if the policy stays the same.
    pub(super) fn change_policy(
        &mut self,
        head: &mut Head,
        caller: Caller,
        change: &PolicyChange,
    ) -> Result<Option<PolicyRecord>, Reason> {
        let Some(row) = policy_changes::changed(&self.policy, change)? else { return Ok(None) };
        let asking = match change {
            PolicyChange::ChangePassword { caller, .. } => *caller,
            _ => caller,
        };
        let user = self.policy.user_of(asking).map(|it| it.user.name.clone());
        head.subtract(self.policy.row().hash());
        head.add(row.hash());
        self.policy = Arc::new(PolicyState::new(row));
        let policy = &self.policy;
        let is_valid = |caller| policy.is_enabled() && policy.user_of(caller).is_some();
        if !self.tokens.is_empty() {
            Arc::make_mut(&mut self.tokens).retain(head, is_valid);
        }
        let index = head.applied.map_or(0, |at| at.index);
        Ok(Some(PolicyRecord { index, user, change: change.to_string() }))
    }

    pub(super) fn change_tokens(
        &mut self,
        head: &mut Head,
        change: &TokenChange,
    ) -> Result<(), Reason> {
        if !self.policy.is_enabled() {
            return Err(PolicyRefusal::NotEnabled.into());
        }
        match change {
            TokenChange::Add { digest, caller } => {
                self.policy.user_of(*caller).ok_or(crate::error::LoginRefusal::Ended)?;
                Arc::make_mut(&mut self.tokens).add(head, *digest, *caller);
            }
            TokenChange::Used(digests) => Arc::make_mut(&mut self.tokens).note_used(head, digests),
        }
        Ok(())
    }
}
