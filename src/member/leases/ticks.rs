//! The leader's task that logs the clock of the leases and the deadlines of [long leases](crate::raft::lessor::long_leases).

use super::earlier_renewals::ELECTION_HEARTBEATS;
use crate::api::Command;
use crate::member::local_member::LocalMember;
use crate::raft::lessor::Interregnum;
use futures::future::BoxFuture;
use tokio::time::sleep;

/// Proposes the ticks of the leader of `term`. Returns if this member no longer tracks the leases of that term.
pub(super) fn log_deadlines(local: &LocalMember, term: u64) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let lessor = &local.state.lessor;
        while lessor.tick_is_due(term).await {
            let Some(tick) = lessor.tick(term, local.sessions()) else { continue };
            let is_applied = local.apply(Command::LeaseTick(tick.clone())).await;
            lessor.settle(&tick, is_applied);
            if !is_applied {
                sleep(local.timing.heartbeat).await;
            }
        }
    })
}

/// Waits until all ticks that this member has proposed in `term` are applied. Returns whether that is certain.
///
/// A leader can lose and regain its majority within a term, and then loads the leases again. If a tick from before took
/// effect only afterwards, the leader would acknowledge renewals of a lease whose logged deadline it does not know.
pub(super) fn wait_for_own_ticks(local: &LocalMember, term: u64) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let nothing = Command::Expire { deciding_term: term, leases: Vec::new() };
        local.apply(nothing).await
    })
}

/// What this member knows about the time before it became the leader of `term`.
pub(super) fn interregnum(local: &LocalMember, term: u64) -> Interregnum {
    let election = local.timing.heartbeat * ELECTION_HEARTBEATS;
    let outage = local.leader.earlier_silent_for(term).saturating_sub(election);
    Interregnum { election, outage }
}
