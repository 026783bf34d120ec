//! The part of this process that takes part in the group: a remote client, or one of `member.rs`.

use crate::client::group_events::GroupEvents;
use crate::client::relay::Relay;
use crate::client::{Client, ClientBuilder};
use crate::error::{Error, Reason, Result};
use crate::logging::{Awaited, LoggedCondition};
use crate::recipes::config::SavedKeysReader;
use crate::recipes::process_name;
use crate::types::{Health, Status};
use crate::util::backoff::Backoff;
use futures::future::BoxFuture;
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often a client checks that its group was not replaced, after which it has to start again.
const GROUP_CHECK_EVERY: Duration = Duration::from_secs(30);
/// How long a client that stops waits for the group to end its sessions.
pub(super) const RELEASE_TIME: Duration = Duration::from_secs(2);

pub(super) type AnyParticipant = Arc<dyn Participant>;
pub(super) type ReadParticipant<T> = fn(&(dyn Participant + 'static)) -> T;

/// A replica, a node or a remote client. The provided methods are those of a remote client.
pub(super) trait Participant: Any + Send + Sync {
    fn client(&self) -> Client;

    /// Completes when the participant has failed for good. Without `has_patience_limit`, a replica
    /// looks for its group for ever.
    fn failed(&self, has_patience_limit: bool) -> BoxFuture<'_, Error>;

    fn shutdown(self: Arc<Self>) -> BoxFuture<'static, Result<()>>;

    /// The id of the group.
    fn group(&self) -> u128 {
        self.status().map_or(0, |status| status.group)
    }

    /// Lets the participant serve the client that the application has had since its start.
    fn serve(&self, relay: &Relay) {
        let client = self.client();
        client.share_watches_of(&relay.client);
        relay.pass_to(&client, self.group());
    }

    /// The default for the address of the application.
    fn name(&self) -> String {
        String::from_utf8_lossy(&process_name()).into_owned()
    }

    fn health(&self) -> Option<Health> {
        None
    }

    fn status(&self) -> Option<Status> {
        None
    }

    fn events(&self) -> GroupEvents {
        GroupEvents::empty()
    }

    /// Whether a group or an anchor can tell this process its configurations.
    fn can_read_configs(&self) -> bool {
        true
    }

    fn follows_crash(&self) -> bool {
        false
    }

    /// The address under which the group lists this process, whenever it is a member.
    fn member_address(&self) -> Option<String> {
        None
    }

    fn saved_keys(&self) -> Option<SavedKeysReader> {
        None
    }

    /// Why a rolling update has to wait for this process, if it does.
    fn unreadiness(&self) -> Option<String> {
        None
    }

    /// Called when the service begins to stop.
    fn begin_drain(&self) {}
}

struct RemoteClient {
    client: Client,
    group: u128,
}

impl Participant for RemoteClient {
    fn client(&self) -> Client {
        self.client.clone()
    }

    fn failed(&self, _: bool) -> BoxFuture<'_, Error> {
        Box::pin(async move {
            loop {
                sleep(GROUP_CHECK_EVERY).await;
                if let Err(error) = self.client.status().await
                    && *error.reason() == Reason::GroupMismatch
                {
                    return error;
                }
            }
        })
    }

    fn shutdown(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.client.sender().runtime().end_sessions(RELEASE_TIME).await;
            Ok(())
        })
    }

    fn group(&self) -> u128 {
        self.group
    }
}

/// Connects without a time limit, because a restart of this process would not bring the group back.
pub(super) async fn connect(builder: &ClientBuilder, awaited: &Awaited) -> Result<AnyParticipant> {
    awaited.set("the client is waiting for the group".to_owned());
    let mut pauses = Backoff::outage();
    let mut waiting = LoggedCondition::new(Duration::ZERO);
    loop {
        let attempt = async {
            let client = builder.clone().connect().await?;
            let group = client.status().await?.group;
            Ok::<_, Error>(RemoteClient { client, group })
        };
        let error = match attempt.await {
            Err(error) if error.is_retryable() => error,
            connected => return Ok(Arc::new(connected?)),
        };
        if waiting.holds().is_some() {
            tracing::warn!(%error, "waiting for the group: start it, or correct QUORATE_ENDPOINTS");
        }
        sleep(pauses.next()).await;
    }
}
