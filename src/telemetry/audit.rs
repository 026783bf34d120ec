//! The audit log: records with the tracing target `quorate::audit`.
//!
//! Every member records each change of the policy when it applies it. The first member records logins and denials, and
//! at level `DEBUG` the keys of each write. Callers control how many logins and denials there are, so above
//! [`RECORDS_MAX`] per minute these records have the level `DEBUG` too.

use crate::api::{Command, EncodedProposal};
use crate::mvcc::PolicyRecord;
use crate::types::{KeyRange, OpKind, Permission, TxnOp};
use crate::util::poison::IgnorePoison;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

const TARGET: &str = "quorate::audit";
/// The most records of one kind at level `INFO` in a [`PERIOD`].
const RECORDS_MAX: u32 = 100;
const PERIOD: Duration = Duration::from_secs(60);
const KNOWN_TOKENS_MAX: usize = 16_384;

/// Counts the records of logins and of denials apart, so that a flood of one kind does not hide the other.
#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    logins: Mutex<RecordCount>,
    denials: Mutex<RecordCount>,
    /// The hashes of the JSON Web Tokens whose logins are recorded.
    tokens: Mutex<BTreeSet<u64>>,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct RecordCount {
    period_end: Option<Instant>,
    written: u32,
    skipped: u64,
}

impl RecordCount {
    /// Counts a record. If it may have the level `INFO`, returns how many records since the last such one could not.
    fn count(&mut self) -> Option<u64> {
        let now = Instant::now();
        if self.period_end <= Some(now) {
            (self.period_end, self.written) = (Some(now + PERIOD), 0);
        }
        if self.written == RECORDS_MAX {
            self.skipped += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

impl AuditLog {
    pub(crate) fn is_new_token(&self, token: &str) -> bool {
        let hash = self.hasher.hash_one(token);
        let mut known = self.tokens.lock().ignore_poison();
        if known.len() >= KNOWN_TOKENS_MAX {
            known.clear();
        }
        known.insert(hash)
    }

    pub(crate) fn login(&self, node: u64, user: &str, with: &str) {
        let skipped = self.logins.lock().ignore_poison().count();
        match skipped {
            Some(skipped) => tracing::info!(target: TARGET, node, user, with, skipped, "logged in"),
            None => tracing::debug!(target: TARGET, node, user, with, "logged in"),
        }
    }

    /// Records a denied call or a refused login. `user` is the name that a login has claimed.
    pub(crate) fn denial(&self, node: u64, call: &str, user: Option<&str>, cause: &dyn Display) {
        let skipped = self.denials.lock().ignore_poison().count();
        match skipped {
            Some(skipped) => {
                tracing::info!(target: TARGET, node, call, user, %cause, skipped, "denied");
            }
            None => tracing::debug!(target: TARGET, node, call, user, %cause, "denied"),
        }
    }
}

pub(crate) fn policy_changed(PolicyRecord { index, user, change }: &PolicyRecord) {
    tracing::info!(target: TARGET, index, user = user.as_deref(), change, "the policy has changed");
}

pub(crate) fn records_writes() -> bool {
    tracing::enabled!(target: TARGET, tracing::Level::DEBUG)
}

/// Records the keys that a proposed write can change, without its values.
pub(crate) fn write_proposed(node: u64, user: Option<&str>, proposal: &EncodedProposal) {
    fn collect(txn: &TxnOp, all: &mut Vec<String>) {
        for op in txn.operations() {
            let range = match &op.0 {
                OpKind::Put(put) => KeyRange::key(&put.key),
                OpKind::Delete(delete) => delete.range.clone(),
                OpKind::Txn(nested) => {
                    collect(nested, all);
                    continue;
                }
                OpKind::Get(_) | OpKind::Range(_) => continue,
            };
            all.push(Permission::write(range).to_string());
        }
    }
    let mut all = Vec::new();
    match proposal.command() {
        Ok(Command::Txn(txn)) => collect(&txn, &mut all),
        Ok(Command::Revoke(lease)) => all.push(format!("revoke lease {lease}")),
        Ok(Command::Compact(revision)) => all.push(format!("compact to {revision}")),
        _ => return,
    }
    tracing::debug!(target: TARGET, node, user, what = all.join(", "), "a write is proposed");
}
