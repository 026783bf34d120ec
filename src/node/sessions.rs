//! Makes the sessions of a node's clients last as long as the node's process, and no longer.
//!
//! A session is a lease that its client keeps renewing.
//!
//! ```text
//! this node ends ───▶ its sessions count as lost ─▶ revoke their leases
//! this node starts ─▶ revoke the leases of earlier processes on this directory
//! ```
//!
//! It is safe to end the sessions of earlier processes: this process holds the lock on the data directory, so every
//! earlier process that used the directory has exited.

use super::{Node, PrivateRuntime};
use crate::client::Client;
use crate::client::runtime::RuntimeHandle;
use crate::error::{Reason, Result};
use crate::fault::{Mutant, mutant};
use crate::member::context::MemberContext;
use crate::raft::run_blocking;
use crate::util::erased::{Tasks, join_all};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The maximum number of revocations that are in flight at the same time.
const REVOKED_AT_ONCE: usize = 64;
/// How long the destructor of a node waits for the group to end the node's sessions.
const DROP_WAIT_MAX: Duration = Duration::from_millis(500);

impl Node {
    pub(super) fn start_session_tasks(&mut self) {
        let client = self.client();
        let Some(running) = &mut self.running else { return };
        let context = &running.member.context;
        let revoke = revoke_earlier_sessions(Arc::clone(context), client);
        running.session_tasks.spawn_on(revoke, &self.runtime.handle());
    }
}

impl PrivateRuntime {
    /// For a destructor: ends the sessions of `clients`, and blocks until the group has confirmed that. The wait is needed
    /// because the process may exit right after the destructor.
    pub(crate) fn end_sessions_blocking(&self, clients: &RuntimeHandle) {
        if clients.has_sessions_or_cleanups() {
            let clients = clients.clone();
            self.block_on(
                async move { clients.end_sessions(DROP_WAIT_MAX).await }.boxed(),
                DROP_WAIT_MAX,
            );
        }
    }

    /// For a destructor: runs `work` on this runtime, and blocks until it ends or `limit` passes.
    pub(crate) fn block_on(&self, work: BoxFuture<'static, ()>, limit: Duration) {
        // In a simulation the node has no threads, so nothing could run while this call blocks.
        let Some(runtime) = &self.own else { return };
        let (done, is_done) = std::sync::mpsc::channel::<()>();
        let mut task = Tasks::default();
        task.spawn_on(work.map(|()| drop(done)), runtime.handle());
        let _ = is_done.recv_timeout(limit);
    }
}

/// Revokes the leases of the sessions that earlier processes of this member have left behind. Retries temporary errors.
async fn revoke_earlier_sessions(context: Arc<MemberContext>, client: Client) {
    while let Err(error) = try_to_revoke(&context, &client).await {
        if !error.is_retryable() {
            // The node has failed or was shut down. The remaining leases expire after their time to live.
            return;
        }
        sleep(context.timing.heartbeat / 4).await;
    }
}

async fn try_to_revoke(context: &Arc<MemberContext>, client: &Client) -> Result<()> {
    // Revoke the sessions in the local state now, and the rest after catching up. A node on a copy of this directory at
    // another address cannot revoke them, because a member forwards writes only after a leader has connected to it.
    let known = revoke_known(context, client).await?;
    let confirmed = context.read_index.confirm().await?;
    context.applied(confirmed.index).await?;
    let (node, sessions) = (context.identity.node, known + revoke_known(context, client).await?);
    if sessions > 0 {
        tracing::info!(node, sessions, "the sessions of this member's earlier process are revoked");
    }
    Ok(())
}

/// Revokes the sessions of earlier processes that the local state lists. Returns how many of them were revoked.
async fn revoke_known(context: &Arc<MemberContext>, client: &Client) -> Result<usize> {
    let state = Arc::clone(&context.state);
    let leases = run_blocking(move || state.view()?.leases()).await??;
    // The ids of a replica's sessions do not show their member.
    let noted = match &context.deployment {
        Some(deployment) => deployment.earlier_sessions(context.identity.incarnation),
        None => Vec::new(),
    };
    let is_earlier = |lease: &_| {
        if mutant(Mutant::StartEndsOtherSessions) {
            return true;
        }
        noted.contains(lease) || client.sender().runtime().is_of_earlier_process(*lease)
    };
    let earlier: Vec<_> = leases.into_iter().map(|(lease, _)| lease).filter(is_earlier).collect();
    let mut count = 0;
    for leases in earlier.chunks(REVOKED_AT_ONCE) {
        let client = client.for_sessions();
        let revoked = leases.iter().map(|lease| client.lease_revoke(*lease).into_future());
        for revoked in join_all(revoked).await {
            match revoked {
                Ok(()) => count += 1,
                Err(error) if matches!(error.reason(), Reason::LeaseNotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(count)
}
