//! Tasks of the leader: they expire leases, compact history (the old revisions of keys) by age, and forget inactive
//! clients. To forget a client is to drop the record that deduplicates its retried writes.
//!
//! ```text
//! leadership confirmed ─┬─▶ all leases get new deadlines ─▶ expire the leases that are due
//!                       └─▶ compact old history, and forget clients that have not written for long
//! ```
//!
//! Every member runs these tasks, and they wait unless the member leads. Each decision becomes a command in the log, so
//! that all members make the same change. Only the leader decides, because only its clock counts. A *tick* is a command
//! that tells the state that a fixed interval has passed; the state measures the age of history and clients in ticks.
//!
//! Invariants
//! - Leases expire and history ages by the clock of one leader. The leader starts measuring only after a quorum has
//!   confirmed it, and its decision is valid only in its term.
//! - If a proposal fails, the leader decides again instead of repeating it.

use crate::api::{CLIENT_TICKS, Call, Command, HISTORY_TICKS, Proposal, Request};
use crate::fault::{Bug, Point, bug, point};
use crate::logging::{Library, quietly};
use crate::mvcc::StateVersion;
use crate::raft::config::History;
use crate::raft::context::MemberContext;
use crate::raft::leases::earlier_renewals::shorten_sessions;
use crate::types::{LeaseId, Revision, limits};
use futures::future::{join, select};
use openraft::async_runtime::WatchReceiver;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How often the number of revisions in the history is checked.
const CHECK_HISTORY_EVERY: Duration = Duration::from_secs(1);
/// `wait_interval` measures the time between two ticks in pieces of at most this length. If the leader changes, only
/// the current piece goes uncounted.
const PIECE_MAX: Duration = Duration::from_secs(60);
/// The time without writes after which a client is forgotten. It is short in the simulation, where hours take too long.
const CLIENT_IDLE: Duration =
    if cfg!(feature = "sim") { Duration::from_secs(30) } else { limits::CLIENT_IDLE };

/// Starts tracking the deadlines of leases when a quorum has confirmed this member as the leader. Drops the deadlines
/// when this member stops leading.
pub(crate) async fn manage_leases(context: Arc<MemberContext>) {
    let mut leadership = context.leader.changes();
    loop {
        let now = leadership.borrow_and_update().clone();
        if now.is_me && begin_lease_term(&context, now.term).await {
            let ended = async { drop(leadership.wait_for(|it| !it.has_lasted_since(&now)).await) };
            let leads =
                join(run_lease_clock(&context, now.term), shorten_sessions(&context, now.term));
            select(pin!(ended), pin!(leads)).await;
            context.state.lessor.end();
            continue;
        }
        let pause = if now.is_me { context.timing.heartbeat } else { Duration::from_secs(3600) };
        if let Ok(Err(_)) = timeout(pause, leadership.changed()).await {
            return;
        }
    }
}

/// Confirms the leadership, waits until all earlier entries are applied, and passes all leases to `state.lessor`, which
/// tracks their deadlines. Returns whether all steps succeeded.
async fn begin_lease_term(context: &Arc<MemberContext>, term: u64) -> bool {
    point(Point::LeadingBegins);
    let Ok(confirmed) = context.read_index.confirm().await else { return false };
    let is_own = confirmed.term == term && confirmed.node == context.identity.node;
    if !is_own || context.applied(confirmed.index).await.is_err() {
        return false;
    }
    // Run this on the apply thread. Otherwise a lease could be granted or revoked between reading the leases and
    // tracking them.
    let begun = context.state.in_order(move |state| {
        let leases = state.view()?.leases()?;
        state.lessor.begin(term, leases);
        Ok(())
    });
    point(Point::LeadingBegun);
    match begun.await {
        Ok(()) => true,
        Err(fault) => {
            context.state.fail(fault);
            false
        }
    }
}

/// Lets time pass for the leases as long as a majority answers. Never completes.
async fn run_lease_clock(context: &MemberContext, term: u64) {
    let (heartbeat, metrics) = (context.timing.heartbeat, context.raft.metrics());
    let mut last = None;
    loop {
        let (answered, is_alone) = {
            let metrics = metrics.borrow_watched();
            let mut voters = metrics.membership_config.membership().voter_ids();
            (metrics.last_quorum_acked, voters.all(|voter| voter == context.identity.node))
        };
        // Look for new answers, and not at their age: with a slow disk or network, each answer is old when it arrives.
        let has_majority = last.replace(answered) != Some(answered) || is_alone;
        // The injected bug needs a leader that is cut off and still finds leases due.
        if has_majority || bug(Bug::ExpireOutlivesTerm) {
            context.state.lessor.run_clock(term, heartbeat * 2);
        }
        sleep(heartbeat / 2).await;
    }
}

/// Proposes to expire the leases that are due.
pub(crate) async fn expire(context: Arc<MemberContext>) {
    loop {
        let (deciding_term, leases) = context.state.lessor.due().await;
        point(Point::LeaseDue);
        let command = Command::Expire { deciding_term, leases: leases.clone() };
        let proposed = context.raft.client_write(Proposal::from(command).into());
        let limit = context.timing.patience();
        let answer = timeout(limit, quietly(Library::Openraft, proposed)).await;
        point(Point::LeaseExpired);
        let is_done = matches!(&answer, Ok(Ok(written)) if matches!(written.data, Some(Ok(_))));
        if !is_done && bug(Bug::ExpireOutlivesTerm) {
            expire_on_next_leader(&context, deciding_term, &leases).await;
        }
        // Retry even after success: a lease with many keys needs several commands.
        let pause = if is_done { Duration::ZERO } else { context.timing.heartbeat };
        context.state.lessor.retry(deciding_term, &leases, pause);
    }
}

/// Only for the injected bug [`Bug::ExpireOutlivesTerm`]: sends this leader's `Expire` command to the next leader.
async fn expire_on_next_leader(context: &MemberContext, deciding_term: u64, leases: &[LeaseId]) {
    for _ in 0..100 {
        sleep(context.timing.heartbeat).await;
        let Some(leader) = context.leader.client(&context.leader.current()) else { continue };
        let command = Command::Expire { deciding_term, leases: leases.to_vec() };
        let request = Request::Propose { proposals: vec![command.into()], forwarded: true };
        if leader.call(Call { request, timeout: context.timing.patience() }).await.is_ok() {
            return;
        }
    }
}

/// Compacts history according to the configuration, while this member leads.
pub(crate) async fn forget(context: Arc<MemberContext>, history: History) {
    match history {
        History::All => {}
        History::For(time) => compact_by_age(&context, time).await,
        History::Revisions(kept) => compact_by_count(&context, kept).await,
    }
}

/// Keeps history for the period `time`. Proposes a `HistoryTick` ten times per period, and each tick compacts the
/// revisions that have become older than the period.
async fn compact_by_age(context: &MemberContext, time: Duration) {
    while let Some(deciding_term) =
        wait_interval(context, time / HISTORY_TICKS as u32, StateVersion::history_ticks).await
    {
        if context.state.version().is_ok_and(|version| version.has_aging_history()) {
            let tick = Proposal::from(Command::HistoryTick { deciding_term });
            let _ = quietly(Library::Openraft, context.raft.client_write(tick.into())).await;
        }
    }
}

/// Waits until this member has led for `time` since the last tick, and returns its current term. `mark` reads a value
/// from the state that changes when a tick takes effect. Returns `None` after the shutdown.
///
/// `time` is measured in equal pieces, so that a short loss of the leadership discards only the current piece. A tick
/// of any leader resets the count of pieces.
///
/// A piece counts only if this member has led throughout it, and had applied all earlier entries when it began.
/// Otherwise this member could overlook a tick among those entries.
async fn wait_interval<M: PartialEq>(
    context: &MemberContext,
    time: Duration,
    mark: impl Fn(&StateVersion) -> M,
) -> Option<u64> {
    let pieces = pieces(time);
    let (mut led, mut last) = (0, None);
    loop {
        let before = context.leader.current();
        let has_begun = before.is_me && has_caught_up(context).await;
        let begin = mark(&*context.state.version().ok()?);
        sleep(time / pieces).await;
        let end = mark(&*context.state.version().ok()?);
        if last.as_ref() != Some(&begin) || begin != end {
            led = 0;
        }
        let counts =
            has_begun && begin == end && context.leader.current().has_lasted_since(&before);
        last = Some(end);
        if counts {
            led += 1;
            if led == pieces {
                return Some(before.term);
            }
        }
    }
}

/// The number of pieces into which an interval is divided.
fn pieces(time: Duration) -> u32 {
    let pieces = time.as_secs().div_ceil(PIECE_MAX.as_secs());
    u32::try_from(pieces).unwrap_or(u32::MAX).max(2)
}

/// Compacts the history to the newest `kept` revisions.
async fn compact_by_count(context: &MemberContext, kept: u64) {
    loop {
        sleep(CHECK_HISTORY_EVERY).await;
        let Ok(version) = context.state.version() else { return };
        let first = version.revision().get().saturating_sub(kept);
        let old = first.saturating_sub(version.compact_revision().get());
        if context.leader.current().is_me && old > kept / HISTORY_TICKS as u64 {
            propose(context, Command::Compact(Revision::from(first))).await;
        }
    }
}

/// Proposes the ticks after which inactive clients are forgotten, while this member leads.
pub(crate) async fn forget_clients(context: Arc<MemberContext>) {
    let time = CLIENT_IDLE / u32::try_from(CLIENT_TICKS).unwrap_or(1);
    while let Some(deciding_term) = wait_interval(&context, time, StateVersion::client_ticks).await
    {
        if context.state.version().is_ok_and(|version| version.has_clients()) {
            propose(&context, Command::ClientTick { deciding_term }).await;
        }
    }
}

/// Confirms the leader with a quorum, and waits until all entries that are committed now are applied here.
pub(crate) async fn has_caught_up(context: &MemberContext) -> bool {
    match context.read_index.confirm().await {
        Ok(confirmed) => context.applied(confirmed.index).await.is_ok(),
        Err(_) => false,
    }
}

/// Proposes a command of the leader itself. Errors are ignored, because the task decides again later.
pub(crate) async fn propose(context: &MemberContext, command: Command) {
    let proposed = context.raft.client_write(Proposal::from(command).into());
    let _ = timeout(context.timing.patience(), quietly(Library::Openraft, proposed)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change of the leader discards the current piece, so longer pieces could keep history for longer than promised.
    #[test]
    fn pieces_of_an_interval_last_a_minute_at_most() {
        for seconds in [1, 59, 119, 121, 126, 360, 8640, 10 * 86_400] {
            let pieces = pieces(Duration::from_secs(seconds));
            let piece = Duration::from_secs(seconds) / pieces;
            assert!(
                pieces >= 2 && piece < PIECE_MAX + Duration::from_secs(1),
                "{seconds}: {piece:?}"
            );
        }
    }
}
