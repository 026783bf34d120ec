//! Decides whether the client sends a failed request again, and when. The sender carries the decisions out.
//!
//! # How a put is retried, and still applied exactly once
//!
//! A client that gets no answer cannot know whether its put was committed. So it gives each write a *request id*: its
//! client id and a sequence number ([`request_ids`](crate::client::request_ids)), like the client sessions of the Raft
//! dissertation. The state machine stores the answer to a write under that id, atomically with the write
//! (`mvcc/dedup.rs`). If a later log entry has the same id, it returns the stored answer and changes nothing.
//!
//! ```text
//! client 7                               the group
//! put a=1 with id 7-41 ────────────────▶ commits and applies it: revision 900, stored under 7-41
//! ConnectionLost: the outcome is unknown ✗ the Raft leader dies before it answers
//! pauses for 5 to 10 ms
//! put a=1 with id 7-41 again ──────────▶ the new leader commits it as a second entry. Apply finds 7-41,
//! Ok(revision 900) ◀──────────────────── and returns the stored answer instead of writing again
//! ```
//!
//! So one rule makes retries safe: **once an attempt may have been applied, the write is sent again only with the same
//! id.** Each error says whether its attempt [may have been applied](Error::may_have_applied), and [`WriteRetry`]
//! remembers that for the rest of the write. Until then, the write has had no effect, and may take a new id or be sent
//! without one.
//!
//! A write in doubt cannot always be sent again: it may have no id, the group may have forgotten the client, or its
//! deadline may pass. It then fails with an error whose `may_have_applied` is true. So a put that returns `Ok` was
//! applied exactly once, and a put that fails was applied at most once.
//!
//! # Other requests
//!
//! Reads, idempotent writes and membership changes are harmless to repeat. They need no id, and a function decides for
//! each of them.
//!
//! This file does no I/O and reads no clock, so tables can test it. The caller passes the time `left` until the
//! deadline, and the retry budget. Only the jitter of a pause is random.

use crate::client::answers::{is_result_of_apply, mark_lost_answer};
use crate::error::{Error, ErrorKind, LoginRefusal, Reason};
use crate::util::backoff::{Backoff, jitter};
use std::time::Duration;
use tower::retry::budget::Budget;

/// One attempt gets a third of the request's timeout, but not less than [`ATTEMPT_MIN`], so that time remains for a
/// retry.
pub(super) const ATTEMPT_PART: u32 = 3;
pub(crate) const ATTEMPT_MIN: Duration = Duration::from_secs(2);
/// A remote client does not retry if less than this time is left. The retry would time out, which would hide the cause
/// of the earlier failure, and make the outcome of a write unknown.
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// If the retry budget is used up, the client waits about this long before a retry.
const OVER_BUDGET_PAUSE: Duration = Duration::from_secs(1);

/// Where the calls of a client go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallTarget {
    /// To a member in this process. It waits for a Raft leader and retries reads by itself.
    Local,
    /// Over the network. The next attempt may reach another member.
    Remote,
}

/// An attempt of a write that has ended with an error.
pub(super) struct FailedAttempt {
    pub(super) error: Error,
    pub(super) failed_in: FailedIn,
    /// False if the group has refused to register the client, because it has too many.
    pub(super) has_id: bool,
}

/// What the error of an attempt is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailedIn {
    /// The write shared a call with others. Either its own outcome was an error, or that call failed.
    Batch,
    /// The write went alone, and the call failed.
    Call,
    /// The write went alone, and the member answered with this error as its outcome.
    Outcome,
}

/// What follows a failed attempt of a write.
#[derive(Debug)]
pub(super) enum WriteDecision {
    /// Send the write again after `pause`. With `new_id`, release its request id before the pause, and take a new one
    /// afterwards.
    Retry {
        pause: Duration,
        new_id: bool,
    },
    Fail(Error),
}

/// What one write has learned from its failed attempts.
pub(super) struct WriteRetry {
    target: CallTarget,
    /// The whole timeout of the write.
    total: Duration,
    backoff: Backoff,
    /// Whether any attempt may have been applied. It never becomes false again.
    may_have_applied: bool,
    /// The Raft leader's answer that the write is applied, but not yet saved in the anchor (the external store).
    not_saved: Option<Error>,
}

impl WriteRetry {
    pub(super) fn new(target: CallTarget, total: Duration) -> Self {
        Self { target, total, backoff: Backoff::retry(), may_have_applied: false, not_saved: None }
    }

    pub(super) fn may_have_applied(&self) -> bool {
        self.may_have_applied
    }

    /// How long the next attempt waits for its answer.
    pub(super) fn attempt_timeout(&self, has_id: bool, left: Duration) -> Duration {
        // Without an id the write cannot be sent again after a timeout, so there is no time to keep for a retry.
        if !has_id {
            return left;
        }
        // The write is applied, but not saved. A retry also waits until all newer writes are saved, so short attempts
        // would never be enough.
        if self.not_saved.is_some() {
            return left;
        }
        attempt_timeout(self.total, left)
    }

    /// Decides what follows `attempt`.
    pub(super) fn after(
        &mut self,
        attempt: &FailedAttempt,
        left: Duration,
        budget: &dyn Budget,
    ) -> WriteDecision {
        let FailedAttempt { ref error, failed_in, has_id } = *attempt;
        let reason = error.reason();
        // The state machine has stored this error under the id, so a retry would get it again. It is the outcome of the
        // write itself, which settles any doubt about earlier attempts.
        if failed_in != FailedIn::Call && is_result_of_apply(error) {
            return WriteDecision::Fail(mark_lost_answer(error.clone()));
        }
        self.may_have_applied |= error.may_have_applied();
        if error.kind() == ErrorKind::NotSaved {
            self.not_saved = Some(error.clone());
        }
        // Another write has told the group that the client does not wait for this one any more. The client says that
        // only after this write's deadline, so the caller gets a timeout.
        if *reason == Reason::AlreadyAnswered {
            return self.fail(&Reason::DeadlinePassed { waited: self.total }.into());
        }
        // Without an id, the group would take a retry for a new write, and could apply it twice.
        if self.may_have_applied && !has_id {
            return self.fail(error);
        }
        // These two errors come back for as long as the write keeps its id. The group has dropped a forgotten client's
        // id with its stored answers. The end of a login is stored as the answer to the id, and a remote client logs in
        // again at its next attempt.
        let is_id_spent = *reason == Reason::ClientForgotten
            || (self.target == CallTarget::Remote && *reason == LoginRefusal::Ended.into());
        // With a new id, too, the group would take a retry for a new write.
        if self.may_have_applied && is_id_spent {
            return self.fail(error);
        }
        let awaits_anchor = reason.is_of_anchor() && error.is_retryable();
        // The cause will outlast the call, as a wrong certificate or a failed disk does.
        if !error.is_retryable_soon() && !is_id_spent && !awaits_anchor {
            return self.fail(error);
        }
        // A member in this process rejects a batch at once if it knows no Raft leader, but lets a single write wait for
        // one. So a write from such a batch goes alone without a pause.
        let was_refused_unsent = failed_in == FailedIn::Batch
            && self.target == CallTarget::Local
            && !self.may_have_applied
            && !awaits_anchor;
        // An outage of the anchor holds up many writes for long. They must not use up the retry budget and the ids
        // that locks need, which work without the anchor. So they pay nothing, and release their ids where that is safe.
        let pause = match was_refused_unsent || awaits_anchor {
            true => self.backoff.next(),
            false => budgeted_pause(&mut self.backoff, left, budget),
        };
        let new_id = has_id && !self.may_have_applied && (is_id_spent || awaits_anchor);
        // The answer to a retry would come after the deadline.
        if !has_time_after(self.target, pause, left) {
            return self.fail(error);
        }
        WriteDecision::Retry {
            pause: if was_refused_unsent { Duration::ZERO } else { pause },
            new_id,
        }
    }

    fn fail(&self, error: &Error) -> WriteDecision {
        WriteDecision::Fail(self.give_up(error))
    }

    /// The error for the caller if the write ends with `error`. It speaks for all attempts.
    pub(super) fn give_up(&self, error: &Error) -> Error {
        let error = match &self.not_saved {
            // A later timeout or outage would hide that the write is in force.
            Some(not_saved) if error.is_retryable() => not_saved,
            _ => error,
        };
        error.clone().unknown_outcome_if(self.may_have_applied)
    }
}

/// What follows a failed attempt of a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadDecision {
    Retry {
        pause: Duration,
    },
    /// The error may pass, but not before the deadline.
    OutOfTime,
    Fail,
}

/// Decides for a remote client's read, or another request that changes nothing.
pub(super) fn after_remote_read(
    error: &Error,
    backoff: &mut Backoff,
    left: Duration,
    budget: &dyn Budget,
) -> ReadDecision {
    if !error.is_retryable_soon() {
        return ReadDecision::Fail;
    }
    // As with writes, an outage of the anchor must not use up the retries that locks need.
    let pause = match error.reason().is_of_anchor() {
        true => backoff.next(),
        false => budgeted_pause(backoff, left, budget),
    };
    if !has_time_after(CallTarget::Remote, pause, left) {
        return ReadDecision::OutOfTime;
    }
    ReadDecision::Retry { pause }
}

/// Whether a write that is harmless to apply twice, such as the grant of a lease, is sent again after `pause`.
pub(super) fn resends_idempotent_write(
    target: CallTarget,
    error: &Error,
    pause: Duration,
    left: Duration,
) -> bool {
    error.is_retryable_soon() && has_time_after(target, pause, left)
}

/// Whether a membership change is sent again after `pause`. That is safe even if it may have been applied: the Raft
/// leader reports a finished change as a success, and waits for one that is in progress.
pub(crate) fn resends_membership_change(
    target: CallTarget,
    error: &Error,
    pause: Duration,
    left: Duration,
) -> bool {
    target == CallTarget::Remote && error.is_retryable_soon() && left > pause
}

/// The timeout of one attempt: a part of the request's `total` timeout, so that time remains for a retry.
pub(super) fn attempt_timeout(total: Duration, left: Duration) -> Duration {
    left.min(ATTEMPT_MIN.max(total / ATTEMPT_PART))
}

/// Takes one retry from the budget, and returns the pause before it. An empty budget slows retries down, so that
/// clients do not overload a group that is in trouble.
fn budgeted_pause(backoff: &mut Backoff, left: Duration, budget: &dyn Budget) -> Duration {
    let pause = backoff.next();
    if budget.withdraw() {
        return pause;
    }
    pause.max(jitter(OVER_BUDGET_PAUSE).min(left / 2))
}

/// Whether another attempt after `pause` could be answered before the deadline.
fn has_time_after(target: CallTarget, pause: Duration, left: Duration) -> bool {
    match target {
        CallTarget::Local => left > pause,
        CallTarget::Remote => left > pause + ROUND_TRIP,
    }
}

#[cfg(test)]
mod tests {
    use super::CallTarget::{Local, Remote};
    use super::FailedIn::{Batch, Call, Outcome};
    use super::*;
    use Reason::{AlreadyAnswered, ClientForgotten, ConnectionLost, NoLeader, NoSpace};
    use std::cell::Cell;

    const TOTAL: Duration = Duration::from_secs(9);
    const ID: bool = true;
    const NO_ID: bool = false;

    #[derive(Default)]
    struct CountedBudget {
        is_empty: bool,
        withdrawals: Cell<u32>,
    }

    impl Budget for CountedBudget {
        fn deposit(&self) {}

        fn withdraw(&self) -> bool {
            self.withdrawals.update(|count| count + 1);
            !self.is_empty
        }
    }

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn not_saved(is_too_large: bool) -> Error {
        let cause = String::new();
        Error::new(Reason::NotSaved { revision: 900.into(), is_too_large, cause }).unknown_outcome()
    }

    /// The decision in words. A retry is "free" if it takes nothing from the budget.
    fn decide(retry: &mut WriteRetry, attempt: &FailedAttempt, left: Duration) -> String {
        let budget = CountedBudget::default();
        match retry.after(attempt, left, &budget) {
            WriteDecision::Retry { pause, new_id } => format!(
                "retry{}{}{}",
                if new_id { ", new id" } else { "" },
                if pause.is_zero() { ", at once" } else { "" },
                if budget.withdrawals.get() == 0 { ", free" } else { "" },
            ),
            WriteDecision::Fail(error) => {
                let reason = format!("{:?}", error.reason());
                let name = reason.split(' ').next().unwrap();
                format!("{name}{}", if error.may_have_applied() { ", maybe applied" } else { "" })
            }
        }
    }

    #[test]
    fn each_failure_of_a_write_has_its_decision() {
        let no_leader = &Error::new(NoLeader);
        let lost = &Error::new(ConnectionLost).unknown_outcome();
        let no_space = &Error::new(NoSpace);
        let not_kept = &Error::new(Reason::AnswerNotKept { revision: 900.into() });
        let answered = &Error::new(AlreadyAnswered);
        let forgotten = &Error::new(ClientForgotten);
        let logged_out = &Error::new(LoginRefusal::Ended.into());
        let closed = &Error::new(Reason::Closed);
        let crowded = &Error::new(Reason::TooManyClients { limit: 1 });
        let anchor_away = &Error::new(Reason::AnchorAway { cause: String::new() });
        let unsaved = &not_saved(false);
        let too_large = &not_saved(true);
        // The errors of a write's attempts, and the decision after the last one.
        let table: &[(CallTarget, FailedIn, bool, &[&Error], &str)] = &[
            // An outage.
            (Remote, Call, ID, &[no_leader], "retry"),
            (Local, Outcome, ID, &[no_leader], "retry"),
            (Remote, Call, ID, &[lost], "retry"),
            (Remote, Call, ID, &[lost, no_leader], "retry"),
            // The state machine's own answer settles the outcome. A failed call does not.
            (Remote, Outcome, ID, &[no_space], "NoSpace"),
            (Remote, Batch, ID, &[no_space], "NoSpace"),
            (Remote, Outcome, ID, &[lost, no_space], "NoSpace"),
            (Remote, Call, ID, &[lost, no_space], "NoSpace, maybe applied"),
            (Remote, Outcome, ID, &[lost, not_kept], "AnswerNotKept, maybe applied"),
            // The deadline has passed, and the group knows it.
            (Remote, Outcome, ID, &[answered], "DeadlinePassed"),
            (Remote, Outcome, ID, &[lost, answered], "DeadlinePassed, maybe applied"),
            // The write has no id.
            (Remote, Call, NO_ID, &[no_leader], "retry"),
            (Remote, Call, NO_ID, &[lost], "ConnectionLost, maybe applied"),
            (Remote, Outcome, NO_ID, &[logged_out], "retry"),
            (Remote, Outcome, NO_ID, &[anchor_away], "retry, free"),
            (Remote, Outcome, NO_ID, &[unsaved], "NotSaved, maybe applied"),
            // Its id is spent.
            (Remote, Outcome, ID, &[forgotten], "retry, new id"),
            (Remote, Outcome, ID, &[lost, forgotten], "ClientForgotten, maybe applied"),
            (Remote, Outcome, ID, &[logged_out], "retry, new id"),
            (Remote, Outcome, ID, &[lost, logged_out], "Unauthenticated, maybe applied"),
            (Local, Outcome, ID, &[logged_out], "Unauthenticated"),
            // The cause outlasts the call.
            (Local, Call, ID, &[closed], "Closed"),
            (Local, Call, ID, &[lost, closed], "Closed, maybe applied"),
            (Remote, Outcome, ID, &[crowded], "TooManyClients"),
            // The anchor.
            (Remote, Outcome, ID, &[anchor_away], "retry, new id, free"),
            (Remote, Outcome, ID, &[lost, anchor_away], "retry, free"),
            (Remote, Outcome, ID, &[unsaved], "retry, free"),
            (Remote, Outcome, ID, &[too_large], "NotSaved, maybe applied"),
            (Remote, Outcome, ID, &[unsaved, no_leader], "retry"),
            (Remote, Outcome, ID, &[unsaved, answered], "NotSaved, maybe applied"),
            (Remote, Outcome, ID, &[unsaved, forgotten], "NotSaved, maybe applied"),
            (Remote, Call, ID, &[unsaved, closed], "Closed, maybe applied"),
            // A batch.
            (Local, Batch, ID, &[no_leader], "retry, at once, free"),
            (Local, Batch, ID, &[forgotten], "retry, new id, at once, free"),
            (Local, Batch, ID, &[lost], "retry"),
            (Local, Batch, ID, &[anchor_away], "retry, new id, free"),
            (Remote, Batch, ID, &[no_leader], "retry"),
        ];
        for row @ &(target, failed_in, has_id, errors, expected) in table {
            let mut retry = WriteRetry::new(target, TOTAL);
            let mut decision = "retry".to_owned();
            for &error in errors {
                assert!(decision.starts_with("retry"), "{row:?} ends early");
                let attempt = FailedAttempt { error: error.clone(), failed_in, has_id };
                decision = decide(&mut retry, &attempt, TOTAL);
            }
            assert_eq!(decision, expected, "{row:?}");
        }
    }

    #[test]
    fn a_write_is_retried_only_if_the_answer_could_come_in_time() {
        // The first pause lasts 5 to 10 ms.
        for (target, failed_in, left, expected) in [
            (Local, Call, ms(5), "NoLeader"),
            (Local, Batch, ms(5), "NoLeader"),
            (Local, Call, ms(11), "retry"),
            (Remote, Call, ms(25), "NoLeader"),
            (Remote, Call, ms(31), "retry"),
        ] {
            let attempt = FailedAttempt { error: NoLeader.into(), failed_in, has_id: true };
            let decision = decide(&mut WriteRetry::new(target, TOTAL), &attempt, left);
            assert_eq!(decision, expected, "{target:?} with {left:?} left");
        }
    }

    #[test]
    fn an_attempt_leaves_time_for_a_retry_unless_that_could_not_help() {
        assert_eq!(attempt_timeout(ms(3000), ms(3000)), ATTEMPT_MIN);
        let mut retry = WriteRetry::new(Remote, TOTAL);
        assert_eq!(retry.attempt_timeout(ID, ms(8000)), ms(3000));
        assert_eq!(retry.attempt_timeout(ID, ms(1000)), ms(1000));
        assert_eq!(retry.attempt_timeout(NO_ID, ms(8000)), ms(8000));
        let attempt = FailedAttempt { error: not_saved(false), failed_in: Outcome, has_id: true };
        decide(&mut retry, &attempt, TOTAL);
        assert_eq!(retry.attempt_timeout(ID, ms(8000)), ms(8000));
    }

    #[test]
    fn an_empty_budget_makes_the_pause_longer_but_leaves_half_of_the_time() {
        for (is_empty, left, expected) in [
            (false, TOTAL, ms(5)..=ms(10)),
            (true, TOTAL, ms(500)..=ms(1000)),
            (true, ms(200), ms(100)..=ms(100)),
        ] {
            let budget = CountedBudget { is_empty, ..CountedBudget::default() };
            let pause = budgeted_pause(&mut Backoff::retry(), left, &budget);
            assert!(expected.contains(&pause), "{pause:?} with {left:?} left");
        }
    }

    #[test]
    fn a_read_is_retried_while_its_error_may_pass_in_time() {
        let budget = CountedBudget::default();
        let after = |reason: Reason, left| {
            after_remote_read(&reason.into(), &mut Backoff::retry(), left, &budget)
        };
        assert_eq!(after(Reason::Closed, TOTAL), ReadDecision::Fail);
        assert_eq!(budget.withdrawals.get(), 0);
        assert_eq!(after(NoLeader, ms(25)), ReadDecision::OutOfTime);
        assert!(matches!(after(NoLeader, ms(31)), ReadDecision::Retry { .. }));
        assert_eq!(budget.withdrawals.get(), 2);
    }

    #[test]
    fn idempotent_writes_and_membership_changes_are_resent_even_if_they_may_have_applied() {
        let lost = &Error::new(ConnectionLost).unknown_outcome();
        let no_space = &Error::new(NoSpace);
        let pause = ms(10);
        for (target, error, left, idempotent_write, membership_change) in [
            (Remote, lost, TOTAL, true, true),
            (Remote, lost, ms(30), false, true),
            (Remote, lost, ms(10), false, false),
            (Remote, no_space, TOTAL, false, false),
            (Local, lost, ms(11), true, false),
            (Local, lost, ms(10), false, false),
        ] {
            assert_eq!(resends_idempotent_write(target, error, pause, left), idempotent_write);
            assert_eq!(resends_membership_change(target, error, pause, left), membership_change);
        }
    }
}
