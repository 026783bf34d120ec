//! For `detect_exits(true)`: detects that the process of another member has ended, and ends its sessions.
//!
//! ```text
//! its port refuses connections ─▶ two heartbeats without a sign of life ─▶ a majority confirms this leader
//!                              ─▶ its port still refuses ─▶ its sessions end
//! ```
//!
//! A *session* is a lease that a process keeps renewing, and under which it holds locks. When the process ends, the
//! leader releases the locks by ending its sessions, without waiting for their leases to expire.
//!
//! Sessions of a running process must not end early, so the leader first waits two heartbeats for a sign of life. A
//! running process gives such a sign even if a firewall or proxy refuses connections to its port: it connects to all
//! members when the leader is silent or changes. If it is the leader itself, it connects when no majority answers.
//!
//! Invariants
//! - A new leader waits the full two heartbeats after its election, even if it noticed the exit earlier.
//! - A leader that cannot reach a majority forgets which ports have refused connections. The fault is then probably
//!   local: if the leader's sidecar proxy is down, for example, all other members seem to refuse connections.

use crate::api::member_leases::MemberLeases;
use crate::erased::Unordered;
use crate::fault::{Bug, Point, bug, point};
use crate::member::local_member::LocalMember;
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::raft::lessor::log_early_end;
use crate::raft::replication::process_exits::ProcessExits;
use crate::vec_map::VecMap;
use crate::wire::refuses_connections;
use futures::future::BoxFuture;
use futures::future::select;
use futures::stream::StreamExt;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// The number of heartbeats without a sign of life after which the sessions of a process end.
const GRACE_HEARTBEATS: u32 = 2;

/// Checks whether the process of a member has ended, whenever its last connection closes or a call to it fails.
pub(crate) fn watch_exits(local: Arc<LocalMember>, exits: ProcessExits) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut checks = Unordered::new();
        // The members whose ports are being probed. The value is true if the member needs another
        // probe after this one.
        let mut checked = VecMap::<u64, bool>::new();
        loop {
            let one_ended = async {
                match checks.next().await {
                    Some(member) => member,
                    None => pending().await,
                }
            };
            select_biased! {
                suspects = exits.suspects().fuse() => {
                    for member in suspects {
                        if let Some(again) = checked.get_mut(&member) {
                            *again = true;
                        } else {
                            checked.insert(member, false);
                            checks.push(check(&local, &exits, member));
                        }
                    }
                }
                member = one_ended.fuse() => match checked.insert(member, false) {
                    Some(true) => checks.push(check(&local, &exits, member)),
                    _ => drop(checked.remove(&member)),
                },
            }
        }
    })
}

/// Probes the port of `member` to see whether its process has ended. Returns `member`.
///
/// One probe can miss an exit, because a process may close its port some time after its connections. But the leader
/// keeps calling the member, and each failed call causes another probe.
async fn check(local: &LocalMember, exits: &ProcessExits, member: u64) -> u64 {
    let began = Instant::now();
    if local.membership().get_node(&member).is_some() && refuses(local, member).await {
        exits.note_ended(member);
    } else {
        // Start at most four probes per heartbeat. Count the pause from the start of the probe, so that a slow probe is
        // not followed by a pause, which would delay the detection of an exit.
        sleep_until(began + local.timing.heartbeat / 4).await;
    }
    member
}

/// Whether the port of a member refuses connections.
async fn refuses(local: &LocalMember, member: u64) -> bool {
    if bug(Bug::ExitWithoutProof) {
        return true;
    }
    let Some(address) = local.address_of(member) else { return false };
    let refuses = refuses_connections(&address, &local.security);
    timeout(local.timing.patience(), refuses).await == Ok(true)
}

/// Ends the sessions of processes that have ended, while this member leads.
pub(crate) fn end_sessions(local: Arc<LocalMember>, exits: ProcessExits) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut ended, mut leadership) = (exits.ended(), local.leader.changes());
        let heartbeat = local.timing.heartbeat;
        let grace = if bug(Bug::ExitWithoutGrace) { 0 } else { GRACE_HEARTBEATS } * heartbeat;
        let mut led = LedSince::default();
        // The members whose sessions were ended in this term, each with the time at which its exit
        // was detected.
        let mut done = VecMap::new();
        loop {
            let (leader, all) =
                (leadership.borrow_and_update().clone(), ended.borrow_and_update().clone());
            if led.update(&leader) {
                done.clear();
            }
            done.retain(|member, since| all.get(member) == Some(since));
            let mut next = None;
            for (member, since) in all {
                let Some((_, elected)) = led.0 else { break };
                let due = since.max(elected) + grace;
                if done.contains_key(&member) {
                    continue;
                }
                if due <= Instant::now()
                    && end_sessions_of(&local, &exits, leader.term, member, since).await
                {
                    done.insert(member, since);
                    continue;
                }
                let again = due.max(Instant::now() + heartbeat / 4);
                next = Some(next.map_or(again, |next: Instant| next.min(again)));
            }
            let changed = async {
                let _ = select(pin!(ended.changed()), pin!(leadership.changed())).await;
            };
            match next {
                Some(next) => drop(timeout_at(next, changed).await),
                None => changed.await,
            }
        }
    })
}

/// Ends the sessions of a member. Returns `false` if that member gives a sign of life, if no majority answers, or if
/// this leader has not loaded the leases for `term` yet.
async fn end_sessions_of(
    local: &LocalMember,
    exits: &ProcessExits,
    term: u64,
    member: u64,
    since: Instant,
) -> bool {
    // Confirm leadership, then probe again: the port may have refused earlier only because of a past network fault.
    let confirmed = timeout(local.timing.heartbeat * GRACE_HEARTBEATS, local.read_index.confirm());
    if !matches!(confirmed.await, Ok(Ok(_))) {
        exits.forget_ended();
        return false;
    }
    if !refuses(local, member).await {
        exits.lives(member);
    }
    if !exits.has_ended(member, since) {
        return false;
    }
    point(Point::SessionsEnd);
    let leases = MemberLeases::new(local.identity.group, member);
    let Some(ended) = local.state.lessor.end_early(term, |lease| leases.is_watched(lease)) else {
        return false;
    };
    let why = format!("the port of member {member} refuses connections, and the member is silent");
    log_early_end(local.identity.node, &ended, &why);
    true
}

/// The term in which this member leads, and when the member was elected.
#[derive(Default)]
struct LedSince(Option<(u64, Instant)>);

impl LedSince {
    /// Records the current leadership. Returns `true` if this member has been elected or has stopped leading.
    fn update(&mut self, leader: &LeadershipTerm) -> bool {
        let term = leader.is_me.then_some(leader.term);
        let has_changed = term != self.0.map(|(term, _)| term);
        if has_changed {
            self.0 = term.map(|term| (term, Instant::now()));
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_grace_period_starts_when_the_member_is_elected_not_when_it_is_a_candidate() {
        let candidate = LeadershipTerm { term: 7, ..LeadershipTerm::default() };
        let leader = LeadershipTerm { is_me: true, ..candidate.clone() };
        let mut led = LedSince::default();
        assert!(!led.update(&candidate));
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        assert!(led.update(&leader) && !led.update(&leader));
        assert_eq!(led.0, Some((7, Instant::now())));
    }
}
