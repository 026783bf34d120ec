//! Answers the requests that administer the group: members, leadership, users, backups and status.
//!
//! The leader answers the requests about members and leadership, so a follower forwards them. Each
//! member answers the others from its own state.

use super::auth::users;
use super::forwarding::late;
use super::gateway::{Gateway, ResponseFuture};
use crate::api::auth::AuthRequest;
use crate::api::{Join, MembershipChange, Request, Response};
use crate::error::{Error, Reason};
use crate::member::backup::running_member::Piece;
use crate::member::elections::hand_over;
use crate::member::membership::changes;
use crate::raft::run_blocking;
use crate::types::{MemberProfile, NodeId};
use futures::FutureExt;
use futures::future::ready;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The maximum size of a backup chunk. A chunk is larger only if a single row of the state exceeds this size.
const CHUNK_BYTES: usize = 512 << 10;
/// A longer pause after a chunk could make its request time out.
const PAUSE_MAX: Duration = Duration::from_millis(100);

impl Gateway {
    /// Adds a node that asks to join, as a learner.
    pub(super) fn admit_member(
        self,
        join: Join,
        forwarded: bool,
        deadline: Instant,
    ) -> ResponseFuture {
        Box::pin(async move {
            let to_leader = Request::Join { join: join.clone(), forwarded: true };
            let as_leader = || within(deadline, changes::admit(&self.context, &join)).boxed();
            self.on_leader(&as_leader, to_leader, forwarded, deadline).await
        })
    }

    pub(super) fn list_members(self, forwarded: bool, deadline: Instant) -> ResponseFuture {
        Box::pin(async move {
            let to_leader = Request::Members { forwarded: true };
            let as_leader = || within(deadline, changes::list(&self.context)).boxed();
            self.on_leader(&as_leader, to_leader, forwarded, deadline).await
        })
    }

    pub(super) fn change_members(
        self,
        change: MembershipChange,
        forwarded: bool,
        deadline: Instant,
    ) -> ResponseFuture {
        Box::pin(async move {
            let to_leader = Request::ChangeMembers { change, forwarded: true };
            let as_leader = || within(deadline, changes::change(&self.context, change)).boxed();
            self.on_leader(&as_leader, to_leader, forwarded, deadline).await
        })
    }

    pub(super) fn move_leader(
        self,
        to: NodeId,
        forwarded: bool,
        deadline: Instant,
    ) -> ResponseFuture {
        Box::pin(async move {
            let to_leader = Request::MoveLeader { to, forwarded: true };
            let as_leader = || within(deadline, hand_over::move_leader(&self.context, to)).boxed();
            self.on_leader(&as_leader, to_leader, forwarded, deadline).await
        })
    }

    /// Answers a login, or a request about users and roles.
    pub(super) fn answer_auth(
        self,
        request: Arc<AuthRequest>,
        deadline: Instant,
    ) -> ResponseFuture {
        Box::pin(async move {
            let request = Arc::unwrap_or_clone(request);
            let response = users::answer(&self, request, self.before_answer(deadline)).await?;
            Ok(Response::Auth(Arc::new(response)))
        })
    }

    /// Returns the chunk of a backup that begins at `offset`, or the summary after the last chunk. Offset 0 begins a
    /// backup, under the id `transfer` that the client has chosen. A chunk cannot be requested twice, so if an answer
    /// is lost, the client must begin again.
    pub(super) fn backup(self, transfer: u64, offset: u64) -> ResponseFuture {
        Box::pin(async move {
            let backups = &self.context.client_backups;
            let reading = if offset == 0 {
                // A node that has just joined has no state yet, and its backup would be valid but
                // empty.
                if self.context.progress().applied.is_none() {
                    return Err(Reason::Starting.into());
                }
                backups.check_room()?;
                self.context.backup().await?
            } else {
                backups.take(transfer, offset)?
            };
            let (context, read) = (Arc::clone(&self.context), Arc::clone(&reading));
            let began = Instant::now();
            match run_blocking(move || context.read_backup(&read, CHUNK_BYTES)).await?? {
                Piece::Chunk(chunk) => {
                    backups.keep(transfer, offset + chunk.len() as u64, reading)?;
                    // The pause leaves disk and processor time for the group's writes. It follows
                    // the time of the read, so a slow or busy member gets a longer one.
                    sleep((began.elapsed() / 2).min(PAUSE_MAX)).await;
                    if self.context.is_rate_fixed {
                        self.context.rate_limiter.after(chunk.len()).await;
                    }
                    Ok(Response::BackupChunk(chunk))
                }
                Piece::End(info) => Ok(Response::BackupEnd(info.into())),
            }
        })
    }

    /// Passes a request to the [deployment](crate::member::deployment), or answers it as a member that has none.
    pub(super) fn ask_deployment(self, request: Request, deadline: Instant) -> ResponseFuture {
        Box::pin(async move {
            if let Some(deployment) = &self.context.deployment {
                return deployment.answer(&self, request, deadline).await;
            }
            match request {
                Request::Locate(locate) => {
                    Ok(Response::Located(Arc::new(self.context.locate(&locate.caller).await?)))
                }
                // The leader can be a replica, while a group of fixed members turns into replicas.
                Request::Autopilot { forwarded } => {
                    let as_leader = || ready(Ok(Response::Autopilot(None))).boxed();
                    let to_leader = Request::Autopilot { forwarded: true };
                    self.on_leader(&as_leader, to_leader, forwarded, deadline).await
                }
                Request::Anchor { .. } => Ok(Response::Anchor(None)),
                Request::Refound => {
                    let detail = "this member was not started with autopilot, so it cannot found its \
                                  group again: use `quorate recover`";
                    Err(Reason::BadMembers { detail: detail.to_owned() }.into())
                }
                _ => Err(Reason::Malformed { what: "request to a deployment".to_owned() }.into()),
            }
        })
    }

    pub(super) fn status(&self) -> Response {
        Response::Status(Arc::new(self.context.status()))
    }

    pub(super) fn load(&self) -> Response {
        let context = &self.context;
        let load = context.observation.loads.report(context, context.health().is_ready);
        Response::Load(load.into())
    }

    pub(super) fn events(&self) -> Response {
        Response::Events(self.context.observation.events.recent())
    }

    pub(super) fn revision_marks(&self) -> Response {
        let times = &self.context.observation.revision_times;
        times.note(self.context.progress().revision, self.context.health().is_ready);
        Response::RevisionMarks(times.marks())
    }

    pub(super) fn group_name(&self) -> Response {
        Response::GroupName(self.context.bootstrap.name())
    }

    /// Stores the profile of the member that calls, and returns the known profiles of all members.
    pub(super) fn exchange_profiles(&self, profile: Arc<MemberProfile>) -> Response {
        let profiles = &self.context.observation.profiles;
        let members = self.context.membership();
        profiles.learn(profile.id, Arc::unwrap_or_clone(profile), &members);
        Response::Profiles(profiles.of(&members))
    }
}

/// Runs `change`, a request about the members or the leadership, until the deadline. After a timeout the outcome is
/// reported as unknown: dropping the future does not undo what it has already passed to openraft.
async fn within<T>(
    deadline: Instant,
    change: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let started = Instant::now();
    timeout_at(deadline, change).await.map_err(|_| late(started).unknown_outcome())?
}
