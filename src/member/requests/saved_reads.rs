//! Holds the answer to a read back until the anchor (external store) has the changes that it shows.
//! Without an anchor no change is [unsaved](crate::raft::state::unsaved), and no read waits here.
//!
//! The read is not repeated after the wait, so a key that is written all the time cannot starve it.

use super::gateway::{Gateway, ResponseFuture};
use crate::api::{Query, Response, SavesQuestion};
use crate::error::{Error, Reason};
use crate::raft::state::unsaved::InGap;
use crate::types::{Consistency, Moment, OpKind, Revision, TxnOp, TxnOutcome};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A wait for a save ends at most this long before its deadline.
const CAUSE_AHEAD: Duration = Duration::from_millis(100);

impl Gateway {
    /// Also returns the revision that has to be saved before the caller may get the outcome. Returns
    /// `None` if the read would see a key that is overdue at `time`.
    pub(super) fn read_with_unsaved(
        &self,
        query: &Query,
        time: Option<Moment>,
    ) -> Result<Option<(TxnOutcome, Option<Revision>)>, Error> {
        let Some(outcome) = self.read(query, time)? else { return Ok(None) };
        let in_gap = match query.consistency {
            Consistency::Linearizable => InGap::Wait,
            // A transaction of several reads, here as in etcd's client, makes only the first one
            // linearizable, and pins the others to its revision. In a gap they go on, because
            // without a leader that gap would last, and with it a serializable read in pages.
            Consistency::Serializable if names_revision(&query.txn) => InGap::GoOn,
            Consistency::Serializable => return Ok(Some((outcome, None))),
        };
        let unsaved = self.context.state.unsaved.shown_by(&query.txn, &outcome, in_gap);
        Ok(Some((outcome, unsaved)))
    }

    pub(super) fn wait_until_saved(
        &self,
        revision: Revision,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let unsaved = &self.context.state.unsaved;
            let mut releases = unsaved.releases().subscribe();
            let mut waits_ended = self.context.waits_ended.subscribe();
            // End a little early, so that a caller in this process gets the cause, and not its own timeout.
            let left = self.before_answer(deadline).saturating_duration_since(Instant::now());
            let mut late = pin!(sleep(left - (left / 20).min(CAUSE_AHEAD)).fuse());
            while !unsaved.is_settled(revision) {
                // Once saves fail, a remote client repeats its read itself. Otherwise waiting reads
                // could take all calls of its connection, which its locks need too.
                if self.caller.is_remote() && unsaved.failure().is_some() {
                    return Err(not_saved(unsaved.failure()));
                }
                select_biased! {
                    _ = releases.changed().fuse() => {}
                    () = waits_ended.wait_for(|ended| *ended).map(drop) => return Err(Reason::NoLeader.into()),
                    () = late => return Err(not_saved(unsaved.failure())),
                }
            }
            Ok(())
        })
    }

    /// Answers a follower as soon as there is news for it, or after half of its time. While a group
    /// adopts an anchor, its leader may have none yet. All its changes then count as settled.
    pub(super) fn answer_saves(self, question: SavesQuestion, deadline: Instant) -> ResponseFuture {
        Box::pin(async move {
            let state = &self.context.state;
            let mut releases = state.unsaved.releases().subscribe();
            let mut progress = state.progress_changes();
            let mut waits_ended = self.context.waits_ended.subscribe();
            let mut late = pin!(sleep((deadline - Instant::now()) / 2).fuse());
            loop {
                // A follower can apply an entry before its leader does.
                let is_behind = progress.borrow_and_update().revision < question.revision;
                let (answer, has_news) = state.unsaved.answer(question);
                let applied = async {
                    if !is_behind || progress.changed().await.is_err() {
                        pending::<()>().await;
                    }
                };
                if !has_news {
                    select_biased! {
                        _ = releases.changed().fuse() => continue,
                        () = applied.fuse() => continue,
                        () = waits_ended.wait_for(|ended| *ended).map(drop) => return Err(Reason::NoLeader.into()),
                        () = late => {}
                    }
                }
                return Ok(Response::Saves(Arc::new(answer)));
            }
        })
    }
}

/// The error for a read whose change was not saved in time.
fn not_saved(failure: Option<String>) -> Error {
    let slow = "the read would show a change that is not saved yet: check the anchor's store";
    Reason::AnchorAway { cause: failure.unwrap_or_else(|| slow.to_owned()) }.into()
}

/// Whether a transaction reads at a revision of the caller's choice.
pub(super) fn names_revision(txn: &TxnOp) -> bool {
    txn.operations().any(|op| match &op.0 {
        OpKind::Get(get) => get.at.is_some(),
        OpKind::Range(range) => range.at.is_some(),
        OpKind::Txn(nested) => names_revision(nested),
        OpKind::Put(_) | OpKind::Delete(_) => false,
    })
}
