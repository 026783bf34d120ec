//! The leader's tasks that expire leases.
//!
//! ```text
//! leadership confirmed ─▶ all leases get new deadlines ─▶ a lease is due ─▶ `Expire` in the log
//! ```
//!
//! Every member runs these tasks, but they are idle unless the member is the leader. An expiry is a command in the log,
//! so that all members make the same change.
//!
//! Invariants
//! - Only the current leader's clock decides when leases expire. The leader starts the clock only after a quorum has
//!   confirmed its leadership, and its `Expire` commands are valid only in its own term.
//! - If an `Expire` proposal fails, the leader checks again which leases are due instead of resending the proposal.

use super::earlier_renewals::shorten_sessions;
use super::ticks::{interregnum, log_deadlines, wait_for_own_ticks};
use crate::api::{Call, Command, Request};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::member::local_member::LocalMember;
use crate::types::LeaseId;
use crate::util::world::skipped_time;
use futures::future::BoxFuture;
use futures::future::{join3, select};
use openraft::async_runtime::WatchReceiver;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Starts tracking the deadlines of leases when a quorum has confirmed this member as the leader. Drops the deadlines
/// when this member stops leading.
pub(crate) fn manage_leases(local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut leadership, mut led) = (local.leader.changes(), None);
        loop {
            let now = leadership.borrow_and_update().clone();
            if now.is_me
                && (led != Some(now.term) || wait_for_own_ticks(&local, now.term).await)
                && begin_lease_term(&local, now.term).await
            {
                led = Some(now.term);
                let ended =
                    async { drop(leadership.wait_for(|it| !it.has_lasted_since(&now)).await) };
                let leads = join3(
                    run_lease_clock(&local, now.term),
                    shorten_sessions(&local, now.term),
                    log_deadlines(&local, now.term),
                );
                select(pin!(ended), pin!(leads)).await;
                local.state.lessor.end();
                continue;
            }
            let pause = if now.is_me { local.timing.heartbeat } else { Duration::from_secs(3600) };
            if let Ok(Err(_)) = timeout(pause, leadership.changed()).await {
                return;
            }
        }
    })
}

/// Confirms the leadership, waits until all earlier entries are applied, and passes all leases to `state.lessor`, which
/// tracks their deadlines. Returns whether all steps succeeded.
async fn begin_lease_term(local: &LocalMember, term: u64) -> bool {
    failpoint(Failpoint::LeadingBegins);
    let Ok(confirmed) = local.read_index.confirm().await else { return false };
    let is_own = confirmed.term == term && confirmed.node == local.identity.node;
    if !is_own || local.applied(confirmed.index).await.is_err() {
        return false;
    }
    // Run this on the apply thread. Otherwise a lease could be granted or revoked between reading the leases and
    // tracking them.
    let interregnum = interregnum(local, term);
    let begun = local.state.in_order(move |state| {
        let view = state.view()?;
        state.lessor.begin(term, &view.stored_leases()?, view.lease_time(), interregnum);
        Ok(())
    });
    failpoint(Failpoint::LeadingBegun);
    match begun.await {
        Ok(()) => true,
        Err(fault) => {
            local.state.fail(fault);
            false
        }
    }
}

/// Keeps the clock that measures lease deadlines running while this leader can renew leases. Never returns.
async fn run_lease_clock(local: &LocalMember, term: u64) {
    let (heartbeat, metrics) = (local.timing.heartbeat, local.raft.metrics());
    let mut last = None;
    let mut skipped = skipped_time();
    loop {
        let (answered, is_alone) = {
            let metrics = metrics.borrow_watched();
            let mut voters = metrics.membership_config.membership().voter_ids();
            (metrics.last_quorum_acked, voters.all(|voter| voter == local.identity.node))
        };
        // Look for any new answer of a quorum, and ignore its age: with a slow disk or network, every answer is old.
        let has_majority = last.replace(answered) != Some(answered) || is_alone;
        let mut may_expire = has_majority && local.may_serve();
        if mutant(Mutant::ExpireOutlivesTerm) {
            may_expire = true;
        }
        if may_expire {
            local.state.lessor.run_clock(term, heartbeat * 2);
        }
        let before = std::mem::replace(&mut skipped, skipped_time());
        if skipped > before {
            local.state.lessor.skip(term, skipped - before, local.sessions());
        }
        local.cadence.next(heartbeat / 2).await;
    }
}

/// The background task that proposes an `Expire` command for the leases whose deadlines have passed.
pub(crate) fn expire(local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let (deciding_term, leases) = local.state.lessor.due().await;
            failpoint(Failpoint::LeaseDue);
            let command = Command::Expire { deciding_term, leases: leases.clone() };
            let is_done = local.apply(command).await;
            failpoint(Failpoint::LeaseExpired);
            if mutant(Mutant::ExpireOutlivesTerm) {
                // A deposed leader insists on its decision.
                if !is_done {
                    expire_on_next_leader(&local, deciding_term, &leases).await;
                }
            }
            // Retry even after success: a lease with many keys needs several commands.
            let pause = if is_done { Duration::ZERO } else { local.timing.heartbeat };
            local.state.lessor.retry(deciding_term, &leases, pause);
        }
    })
}

/// Only for the mutant [`Mutant::ExpireOutlivesTerm`]: sends this leader's `Expire` command to the next leader.
async fn expire_on_next_leader(local: &LocalMember, deciding_term: u64, leases: &[LeaseId]) {
    for _ in 0..100 {
        sleep(local.timing.heartbeat).await;
        let Some(leader) = local.leader.client(&local.leader.current()) else { continue };
        let command = Command::Expire { deciding_term, leases: leases.to_vec() };
        let request = Request::Propose { proposals: vec![command.into()], forwarded: true };
        if leader.call(Call { request, timeout: local.timing.patience() }).await.is_ok() {
            return;
        }
    }
}
