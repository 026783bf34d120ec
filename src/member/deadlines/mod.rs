//! The leader's task for keys with a deadline. It keeps the [group's time](crate::raft::group_clock)
//! up to date ([`clocks`]), and proposes the deletion of the keys whose deadlines have passed.
//!
//! An expiry is a command in the log, so all members and watches agree on it. Nothing is written
//! while no deadline passes.

mod clocks;

use super::local_member::LocalMember;
use crate::api::Command;
use crate::api::level::Level;
use crate::tuning::tuning;
use crate::types::Moment;
use futures::future::{BoxFuture, join, select};
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The shortest time between two expiries, unless keys are left over from the first. Otherwise a
/// thousand deadlines a second would cost a thousand commits.
const EXPIRY_SPACING: Duration = Duration::from_millis(5);

/// Every member runs this task, but it is idle unless the member leads.
pub(crate) fn manage_deadlines(local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut leadership = local.leader.changes();
        loop {
            let Ok(now) = leadership.wait_for(|now| now.is_me).await.map(|now| now.clone()) else {
                return;
            };
            let ended = leadership.wait_for(|later| !later.has_lasted_since(&now)).map(drop);
            select(pin!(ended), pin!(lead(&local, now.term))).await;
            local.clock.end_leading();
        }
    })
}

/// Never returns.
async fn lead(local: &LocalMember, term: u64) {
    // Before that level no key has a deadline, and a member of 0.2 could not tell its time.
    if local.reached(|_| local.level.current() >= Level::DEADLINES).await.is_ok() {
        join(clocks::read_clocks(local, term), expire_keys(local, term)).await;
    }
    pending().await
}

async fn expire_keys(local: &LocalMember, term: u64) {
    // The entries of earlier terms can have deadlines that the state lacks so far.
    if local.reached(|_| local.has_applied_term(term)).await.is_err() {
        return;
    }
    let heartbeat = local.timing.heartbeat;
    let mut deadlines = local.state.next_deadline_changes();
    let mut first_time = None;
    loop {
        deadlines.mark_unchanged();
        let next = local.state.next_deadline();
        let time = local.clock.now(term);
        if let Some(time) = time {
            // New deadlines may pass all the time, so only those before the term hold reads back.
            let first_time = *first_time.get_or_insert(time);
            if next.is_none_or(|next| next > first_time.min(time)) {
                local.clock.note_cleared(term);
            }
        }
        // The next check is within a heartbeat, because it also notices a jump of this member's clock.
        let mut wake = local.cadence.next_at(heartbeat);
        if let Some((next, time)) = next.zip(time) {
            if next > time {
                wake = wake.min(Instant::now() + next.since(time).min(heartbeat));
            } else if local.may_serve() {
                expire_until(local, time).await;
                continue;
            }
        }
        let timer =
            async { if next.is_some() { sleep_until(wake).await } else { pending().await } };
        select_biased! {
            changed = deadlines.changed().fuse() => if changed.is_err() { return },
            () = local.clock.round_ended.notified().fuse() => {}
            () = timer.fuse() => {}
        }
    }
}

/// Proposes one expiry, and returns when the next one may follow.
async fn expire_until(local: &LocalMember, time: Moment) {
    let began = Instant::now();
    let keys_max = tuning().overdue_keys_max;
    if !local.apply(Command::ExpireKeys { time, keys_max }).await {
        return sleep(local.timing.heartbeat).await;
    }
    if local.state.next_deadline().is_none_or(|next| next > time) {
        sleep_until(began + EXPIRY_SPACING).await;
    }
}
