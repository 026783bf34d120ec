//! On the leader of a group with an anchor: a write is answered when the anchor has it.
//!
//! ```text
//! admit ─▶ append, apply ─▶ wait until all changes outside sessions are saved ─▶ answer
//!   ├ it would exceed the quota ─▶ `TooLargeToSave`       └ saves fail ─▶ `NotSaved`
//!   └ it puts, and saves fail ───▶ `AnchorAway`
//! ```
//!
//! A failed comparison, an empty delete, a "not found" and a repeated answer wait too, because
//! their callers act on them. Writes that concern only sessions, and those of `Client::unsaved`,
//! wait only if their transaction has read an [unsaved change](crate::raft::state::unsaved).
//!
//! Invariant: once a save has failed, no write waits here. The client repeats it instead, so that
//! waiting writes take no capacity from locks.

use super::AnchoredGateway;
use super::permit::{before_timeout, cause_of_failure};
use crate::api::auth::PolicyChange;
use crate::api::level::Level;
use crate::api::{Applied, Command, EncodedProposal, WriteFlags};
use crate::error::{Error, ErrorKind, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::requests::forwarding::Attempt;
use crate::member::requests::measurements::WriteProgress;
use crate::mvcc::{LEASE_BYTES, TxnReach};
use crate::raft::Payload;
use crate::raft::state::journal::{NoRoom, ReservedRoom};
use crate::raft::state::unsaved::InGap;
use crate::types::{LeaseId, OpResult, TxnOutcome};
use futures::future::BoxFuture;
use tokio::time::Instant;

/// This part of the anchor is left to settings, jobs, users and leases, so that they go on when
/// other writes have filled it.
const RESERVE_PART: u64 = 16;
/// This part stays free, for what the leader counts only when it measures the state.
const MARGIN_PART: u64 = 128;

/// What a write needs from the anchor.
#[derive(Clone, Copy, Default)]
struct SaveNeed {
    /// Whether the answer depends on data outside sessions.
    waits: bool,
    /// Whether the answer waits if the write turns out to have changed such data.
    waits_for_change: bool,
    /// Whether the write adds or replaces such data.
    puts: bool,
    growth: i64,
    may_use_reserve: bool,
}

impl AnchoredGateway<'_> {
    /// Like `append`, with the rules above.
    pub(in crate::replica) fn append_saved<'a>(
        &'a self,
        batch: &'a [&'a Payload],
        forwarded: bool,
        deadline: Instant,
        progress: &'a mut WriteProgress,
    ) -> BoxFuture<'a, Vec<Attempt>> {
        Box::pin(async move {
            let needs = match self.needs_of(batch) {
                Ok(needs) => needs,
                Err(error) => {
                    return batch.iter().map(|_| Attempt::Answered(Err(error.clone()))).collect();
                }
            };
            let mut refusals = Vec::with_capacity(batch.len());
            let mut admitted = Vec::with_capacity(batch.len());
            let mut admitted_needs = Vec::with_capacity(batch.len());
            let mut rooms = Vec::new();
            for (payload, need) in batch.iter().zip(needs) {
                match self.admit(&payload.proposal, need) {
                    Ok(room) => {
                        rooms.extend(room);
                        admitted.push(*payload);
                        admitted_needs.push(need);
                        refusals.push(None);
                    }
                    Err(refusal) => refusals.push(Some(refusal)),
                }
            }
            let mut answers = Vec::new();
            if !admitted.is_empty() {
                let logs_flag = self.context.level.current() >= Level::SAVED_READS;
                let mark = |payload: &&Payload| Payload {
                    is_logged_unsaved: logs_flag && payload.proposal.flags.is_unsaved,
                    ..(*payload).clone()
                };
                let marked: Vec<Payload> = admitted.iter().map(mark).collect();
                let marked: Vec<&Payload> = marked.iter().collect();
                answers = self.gateway.append(&marked, forwarded, deadline, progress).await;
            }
            drop(rooms);
            self.await_saves(&admitted, &admitted_needs, &mut answers, deadline).await;
            self.keep_within_permit(&mut answers);
            let mut answers = answers.into_iter();
            refusals.into_iter().filter_map(|refusal| refusal.or_else(|| answers.next())).collect()
        })
    }

    fn needs_of(&self, batch: &[&Payload]) -> Result<Vec<SaveNeed>, Error> {
        let state = &self.context.state;
        let view = state.view().map_err(|fault| state.fail(fault))?;
        let sessions = std::cell::LazyCell::new(|| self.context.sessions());
        let is_session = |lease: LeaseId| sessions(lease);
        let need_of = |Payload { proposal, .. }: &&Payload| {
            let flags = proposal.flags;
            let mut need =
                SaveNeed { may_use_reserve: flags.may_use_reserve, ..Default::default() };
            let command = proposal.command();
            match &command {
                Ok(Command::Txn(txn)) => {
                    let reach = view.reach_of(txn, &is_session).map_err(|it| state.fail(it))?;
                    let TxnReach { growth, puts, puts_in_session, deletes } = reach;
                    let waits = puts || deletes || !puts_in_session;
                    need = SaveNeed { waits, puts, growth, ..need };
                }
                Ok(Command::Grant { id: Some(id), .. }) if is_session(*id) => {
                    state.journal.set_sessions(Box::new(self.context.sessions()));
                }
                Ok(Command::Grant { .. }) => {
                    need = SaveNeed { waits: true, puts: true, growth: LEASE_BYTES, ..need };
                    need.may_use_reserve = true;
                }
                Ok(Command::Revoke(id)) => need.waits = !is_session(*id),
                // It is applied also while saves fail, because it may take a right away.
                Ok(Command::Policy(change)) => {
                    let growth = if may_grow(change) { proposal.bytes().len() as i64 } else { 0 };
                    need = SaveNeed { waits: true, growth, may_use_reserve: true, ..need };
                }
                _ => {}
            }
            // Only in the simulation: a leader of 0.1.5 keeps no quota, and waits only for changes
            // of the policy. That makes data which exceeds the anchor, as stored data of 0.1.5 can.
            if self.context.level.highest() < Level::SAVED_WRITES {
                let waits = matches!(command, Ok(Command::Policy(_)));
                return Ok(SaveNeed { waits, ..SaveNeed::default() });
            }
            need.waits &= !flags.is_unsaved;
            need.waits_for_change = !flags.is_unsaved;
            Ok(need)
        };
        batch.iter().map(need_of).collect()
    }

    /// Decides whether a write may enter the log, and reserves the room by which it grows.
    fn admit(
        &self,
        proposal: &EncodedProposal,
        need: SaveNeed,
    ) -> Result<Option<ReservedRoom<'_>>, Attempt> {
        let saves = *self.anchor.saving.borrow();
        // Deletes go on, because they can be the remedy.
        let must_be_saved = need.puts && need.waits;
        if must_be_saved && saves.is_failing {
            let cause = cause_of_failure(self.anchor);
            return Err(Attempt::Answered(Err(Reason::AnchorAway { cause }.into())));
        }
        let no_space = || {
            let may_be_applied = proposal.origin().is_some_and(|origin| origin.again);
            let error = Error::from(Reason::TooLargeToSave).unknown_outcome_if(may_be_applied);
            Attempt::Answered(Err(error))
        };
        // A state that came from an earlier version can be too large for any save.
        if must_be_saved && saves.too_large.is_some() && need.growth >= 0 {
            return Err(no_space());
        }
        // Overwrites that do not grow pass, or a full queue could not be drained.
        if need.growth <= 0 {
            return Ok(None);
        }
        let size = self.anchor.bytes_max as u64;
        let limit = size - size / if need.may_use_reserve { MARGIN_PART } else { RESERVE_PART };
        if mutant(Mutant::QuotaIsIgnored) {
            return Ok(None);
        }
        match self.context.state.journal.reserve(need.growth as u64, limit) {
            Ok(room) => Ok(Some(room)),
            Err(NoRoom::Full) => Err(no_space()),
            Err(NoRoom::Unknown) => Err(Attempt::NotAppended(Reason::NoLeader.into())),
        }
    }

    /// Waits for one save for all `answers` that need it, and makes them errors if it fails.
    async fn await_saves(
        &self,
        batch: &[&Payload],
        needs: &[SaveNeed],
        answers: &mut [Attempt],
        deadline: Instant,
    ) {
        let journal = &self.context.state.journal;
        let mut waiting = Vec::new();
        for ((payload, need), answer) in batch.iter().zip(needs).zip(answers) {
            let Attempt::Answered(outcome) = answer else { continue };
            let waits = match outcome {
                // `need.waits` is from another state, above all if this is a repeated answer.
                Ok(applied) if has_changed_keys(applied) => {
                    need.waits_for_change && !journal.is_of_sessions(applied.revision())
                }
                Ok(_) => need.waits,
                Err(error) => need.waits && shows_data(error),
            };
            if waits || outcome.as_ref().is_ok_and(|applied| self.shows_unsaved(payload, applied)) {
                waiting.push(outcome);
            }
        }
        if mutant(Mutant::WritesDoNotWait) {
            return;
        }
        if waiting.is_empty() {
            return;
        }
        let held = self.context.state.unsaved.needed().map(|entry| self.context.position_of(entry));
        let wanted = self.context.needed_position().max(held);
        let Err(cause) = self.await_save(wanted, before_timeout(deadline), true).await else {
            return;
        };
        for outcome in waiting {
            *outcome = Err(match outcome {
                Ok(applied) => cause.error(self.anchor, applied.revision()).unknown_outcome(),
                Err(_) => cause.refusal(self.anchor),
            });
        }
    }

    /// Whether the answer to a transaction depends on a change that is not saved.
    fn shows_unsaved(&self, Payload { proposal, .. }: &Payload, applied: &Applied) -> bool {
        let unsaved = &self.context.state.unsaved;
        if unsaved.is_empty() {
            return false;
        }
        // A repeated answer has the short form of a put, also if the transaction has conditions.
        let Applied::Txn(outcome) = applied.clone().expanded() else { return false };
        // A lock must not wait for the first save of a leader that has just started.
        let in_gap =
            if proposal.flags == WriteFlags::OF_SESSION { InGap::GoOn } else { InGap::Wait };
        let Ok(Command::Txn(txn)) = proposal.command() else { return false };
        unsaved.shown_by(&txn, &outcome, in_gap).is_some()
    }
}

/// Whether the state machine has refused a write because something exists, or does not.
fn shows_data(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Conflict)
        && !error.reason().is_of_clients()
}

fn may_grow(change: &PolicyChange) -> bool {
    use PolicyChange::{Disable, RemoveRole, RemoveUser, Revoke, RevokeRole};
    !matches!(change, Disable | RemoveUser(_) | RemoveRole(_) | Revoke { .. } | RevokeRole { .. })
}

fn has_changed_keys(applied: &Applied) -> bool {
    match applied {
        Applied::Txn(txn) => has_changed(txn),
        other => matches!(other, Applied::Put { .. }),
    }
}

/// Whether the transaction has made its revision.
fn has_changed(txn: &TxnOutcome) -> bool {
    txn.results.iter().any(|result| match result {
        OpResult::Put { .. } => true,
        OpResult::Deleted { count, .. } => *count > 0,
        OpResult::Txn(nested) => has_changed(nested),
        OpResult::Get(_) | OpResult::Range(_) => false,
    })
}
