//! Logs what a start is waiting for: after five seconds, and then once a minute.
//!
//! ```text
//! solo, form or join is called ───────────▶ it returns ───────────▶ the member has caught up with a leader
//!                 `StartReporter`, a thread            `report_until_ready`, a task
//! ```
//!
//! `StartReporter` needs a thread: a start blocks the node's runtime while it reads files, so a timer might not fire.

use crate::logging::{Awaited, IF_NO_MAJORITY, REMIND_EVERY};
use crate::member::context::MemberContext;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// How long `StartReporter` and `report_until_ready` each wait before their first log message.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A thread that logs what the start is waiting for. Dropping this value ends the thread.
pub(crate) struct StartReporter {
    /// Nothing is ever sent on this channel. Dropping the sender closes the channel, which ends the thread.
    _running: mpsc::Sender<()>,
}

impl StartReporter {
    /// `usual` is the time that such a start always takes. The first message comes that much later.
    pub(crate) fn start(awaited: Awaited, usual: Duration) -> Self {
        let (_running, ended) = mpsc::channel();
        if crate::util::world::is_simulated() {
            return Self { _running };
        }
        let report = move || {
            let (mut pause, mut waited) = (usual + SILENCE_MAX, Duration::ZERO);
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                waited += std::mem::replace(&mut pause, REMIND_EVERY);
                tracing::warn!(?waited, "the start waits for {}", awaited.get());
            }
        };
        // If the thread cannot be created, the node starts anyway, without these log messages.
        let _ = std::thread::Builder::new().name("quorate-start".to_owned()).spawn(report);
        Self { _running }
    }
}

/// Logs what a started member is waiting for, until it has caught up with a leader for the first time. Later outages
/// are logged elsewhere, with a rate limit.
pub(super) fn report_until_ready(context: Arc<MemberContext>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (mut pause, mut waited) = (SILENCE_MAX, Duration::ZERO);
        loop {
            tokio::time::sleep(pause).await;
            waited += std::mem::replace(&mut pause, REMIND_EVERY);
            let health = context.health();
            if context.observation.vitals.has_caught_up() || context.failure().is_some() {
                return;
            }
            let what = match context.known_leader() {
                Some((leader, _)) => format!(
                    "the data of the leader, member {leader}, which the member fetches by itself ({health}). The voters are {}",
                    voters(&context)
                ),
                None => format!(
                    "a leader, which a majority of the voters elects, in about {:?} once they run: {}. {}",
                    context.timing.patience(),
                    voters(&context),
                    // A replica logs its own advice, which depends on the other replicas.
                    if context.manages_members() {
                        "Start those that are down"
                    } else {
                        IF_NO_MAJORITY
                    }
                ),
            };
            tracing::warn!(node = context.identity.node, ?waited, "the start waits for {what}");
        }
    })
}

/// Lists the voters and their addresses for a log message, or the founders if no membership has arrived yet.
fn voters(context: &MemberContext) -> String {
    let membership = context.membership();
    let with_peer = |id| Some((id, membership.get_node(&id)?.clone()));
    let mut voters: Vec<_> = membership.voter_ids().filter_map(with_peer).collect();
    if voters.is_empty() {
        voters.extend(context.bootstrap.members());
    }
    let voters = voters.iter().map(|(id, peer)| format!("member {id} at {}", peer.address));
    voters.collect::<Vec<_>>().join(", ")
}
