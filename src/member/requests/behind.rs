//! Lets other members serve the clients of a member that is *behind*: it has a leader, but has not
//! been current for ten heartbeats, as while it receives a snapshot.
//!
//! The writes and renewals of its clients go to the leader, and succeed. If their reads and watches
//! waited for this member, a client could hold a lock without learning it, and block all others.
//!
//! | caller | its reads and watches |
//! |---|---|
//! | a client in this process | go to the leader |
//! | a remote client | are refused, so that it changes to a member that is ready |
//! | a user in this process | wait, because the leader would give it the rights of a member |
//! | another member | wait, because a request is forwarded only once |
//!
//! Invariant: a caller's watch streams exist either here or at the leader. Its client cannot tell
//! the two apart, and must not continue a stream that it has left.

use super::caller::CallerKind;
use super::gateway::{Gateway, ResponseFuture};
use crate::api::{Call, Request, Response, WatchRequest, WatchResponse};
use crate::error::{Error, Reason};
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::wire::RpcClient;
use futures::{FutureExt, select_biased};
use std::future::pending;
use tokio::time::Instant;

impl Gateway {
    fn can_be_served_elsewhere(&self) -> bool {
        matches!(self.caller, CallerKind::Local | CallerKind::RemoteClient(_))
    }

    pub(super) fn is_served_elsewhere(&self) -> bool {
        self.can_be_served_elsewhere() && *self.context.observation.vitals.is_behind.borrow()
    }

    /// Completes when [`Self::is_served_elsewhere`] has the value `wanted`.
    async fn until_served_elsewhere_is(&self, wanted: bool) {
        if !self.can_be_served_elsewhere() {
            return pending().await;
        }
        let mut is_behind = self.context.observation.vitals.is_behind.subscribe();
        _ = is_behind.wait_for(|is_behind| *is_behind == wanted).await;
    }

    /// Runs `wait`, which depends on this member's state. Returns `None` if the member is behind
    /// before that completes, and another one has to serve the caller.
    pub(super) async fn unless_behind<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        select_biased! {
            done = wait.fuse() => Some(done),
            () = self.until_served_elsewhere_is(true).fuse() => None,
        }
    }

    pub(super) fn read_elsewhere(&self, request: Request, deadline: Instant) -> ResponseFuture {
        let gateway = self.clone();
        Box::pin(async move {
            let leadership = gateway.leadership_to_ask()?;
            let leader = gateway.context.leader.client(&leadership).ok_or(Reason::NoLeader)?;
            gateway.ask(&leader, &leadership, request, deadline).await
        })
    }

    pub(super) fn watch_elsewhere(&self, watch: WatchRequest, deadline: Instant) -> ResponseFuture {
        let gateway = self.clone();
        Box::pin(async move {
            gateway.watch_streams.forget_all();
            let leadership = gateway.leadership_to_ask()?;
            let leader = gateway.leader_connection.to(&gateway.context.leader, &leadership);
            let leader = leader.ok_or(Reason::NoLeader)?;
            // The leader pushes steps to every remote caller. The request keeps the client's sink
            // for them, or they would be lost, and the client would notice only after its long poll.
            let request = Request::Watch(watch);
            select_biased! {
                answer = gateway.ask(&leader, &leadership, request, deadline).fuse() => answer,
                () = gateway.until_served_elsewhere_is(false).fuse() => {
                    Ok(Response::Watch(WatchResponse::UnknownStream))
                }
            }
        })
    }

    /// Fails for a remote client, which asks another member itself.
    fn leadership_to_ask(&self) -> Result<LeadershipTerm, Error> {
        if self.caller.is_remote() {
            let text = "the member is behind its group, and serves again when it has caught up";
            return Err(Error::from(Reason::Starting).worded(text.to_owned()));
        }
        Ok(self.context.leader.current())
    }

    async fn ask(
        &self,
        leader: &RpcClient,
        leadership: &LeadershipTerm,
        request: Request,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let tracker = &self.context.leader;
        let mut waits_ended = self.context.waits_ended.subscribe();
        let cancelled = async {
            select_biased! {
                reason = tracker.wait_until_replaced(leadership).fuse() => reason,
                () = waits_ended.wait_for(|ended| *ended).map(drop) => Reason::NoLeader,
            }
        };
        let call = Call { request, timeout: deadline.saturating_duration_since(Instant::now()) };
        let answer = leader.call_until(call, cancelled).await;
        answer.map_err(|error| tracker.convert_leader_error(error))
    }
}
