//! Rewrites the deadlines in an encoded proposal, on its way to the log.

#[cfg(feature = "node")]
use super::{CommandKind, Summary, find_put};
use super::{DeadlineUse, EncodedProposal};
use crate::api::command::{Command, Proposal};
#[cfg(feature = "node")]
use crate::api::lifetime::AT_MOMENT;
use crate::error::Reason;
use crate::types::PutOp;
#[cfg(feature = "node")]
use crate::types::{Moment, PutDeadline};

impl EncodedProposal {
    /// The same write with each duration replaced by the moment at which it ends, if it begins `now`.
    #[cfg(feature = "node")]
    pub(crate) fn with_moments(&self, now: Moment) -> Self {
        let plain = (self.summary.kind == CommandKind::PlainPut).then(|| find_put(&self.bytes));
        if let Some(Some(put)) = plain
            && let Some(PutDeadline::After(time)) = put.deadline
        {
            let mut bytes = self.bytes.to_vec();
            let tag = put.value.end;
            bytes[tag] = AT_MOMENT;
            bytes[tag + 1..][..8].copy_from_slice(&now.plus(time).millis().to_be_bytes());
            let summary = Summary { deadlines: DeadlineUse::Moments, ..self.summary };
            return Self { bytes: bytes.into(), summary, ..*self };
        }
        self.with_edited_puts(&mut |put| {
            if let Some(PutDeadline::After(time)) = put.deadline {
                put.deadline = Some(PutDeadline::At(now.plus(time)));
            }
        })
    }

    /// The same write for a group below [`Level::DEADLINES`](crate::api::level::Level::DEADLINES).
    /// No key there has a deadline to keep, and none can get one.
    pub(crate) fn without_deadlines(&self) -> Result<Self, Reason> {
        match self.summary.deadlines {
            DeadlineUse::None => Ok(self.clone()),
            DeadlineUse::Keeps => Ok(self.with_edited_puts(&mut |put| put.deadline = None)),
            DeadlineUse::Moments | DeadlineUse::Durations => Err(Reason::DeadlinesNotSupported),
        }
    }

    /// Applies `edit` to each put. The request id, the caller and the flags stay.
    pub(crate) fn with_edited_puts(&self, edit: &mut dyn FnMut(&mut PutOp)) -> Self {
        let Ok(Command::Txn(mut txn)) = self.command() else { return self.clone() };
        txn.edit_puts(edit);
        let edited = Self::from(Proposal { origin: self.origin(), command: Command::Txn(txn) });
        Self { caller: self.caller, flags: self.flags, ..edited }
    }
}
