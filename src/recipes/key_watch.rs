//! Tells the holder of a lock, a leadership or a registration that another client has taken its key away.
//!
//! Renewals alone would report a revoked lease only after a third of its time to live, and a deleted key never. So the
//! holder watches its own key.
//!
//! | what the holder sees | cause | what follows |
//! |---|---|---|
//! | the key is deleted | a client has deleted it, or has revoked the lease | the client renews the lease at once, to learn whether the session is lost too |
//! | the key has no lease | a client has overwritten it | the session goes on |
//! | the key is attached to another lease | [`Client::force_out`] | the session is lost |

use super::range_watch::{RangeUpdate, RangeWatch, is_final};
use crate::client::backoff::Backoff;
use crate::client::{Client, Session};
use crate::error::{Error, Reason, Result};
use crate::types::{Event, KeyRange, KeyValue, LeaseId, Revision};
use bytes::Bytes;
use std::future::{Future, pending};
use std::time::Duration;

/// The watch begins after this time, so that a lock that is held briefly costs the group no watch.
const WATCH_AFTER: Duration = Duration::from_millis(100);

/// How a key was taken away.
enum Taken {
    Deleted,
    Overwritten,
    Moved,
}

/// A key that is attached to the lease of a session.
struct OwnKey {
    key: Bytes,
    lease: LeaseId,
    /// The create revision, if it is known.
    created: Option<Revision>,
}

/// Completes with the error for the holder when `key` has left the lease of `session`. Never completes if the client
/// has ended, because the session reports that.
///
/// The future does not keep the session alive. Otherwise the application could drop its last clone, and the lease would
/// not be revoked until a background task has dropped this future.
pub(super) fn until_taken(
    session: &Session,
    key: Bytes,
    created: Option<Revision>,
) -> impl Future<Output = Error> + Send + use<> {
    let own = OwnKey { key, lease: session.lease_id(), created };
    let (client, session) = (session.client().clone(), session.downgrade());
    async move {
        client.sender().sleep(WATCH_AFTER).await;
        let mut backoff = Backoff::outage();
        let taken = loop {
            // Boxed, because most of these futures are dropped during the first sleep.
            match Box::pin(own.watch(&client)).await {
                Ok(taken) => break taken,
                Err(error) if is_final(&client, &error) => pending().await,
                Err(_) => client.sender().sleep(backoff.next()).await,
            }
        };
        let lost = Error::new(Reason::SessionLost);
        match taken {
            Taken::Deleted => {
                session.renew_now();
                let key = own.key.escape_ascii();
                lost.worded(format!("the key {key} was deleted, or its lease has ended"))
            }
            Taken::Overwritten => {
                lost.worded(format!("the key {} was overwritten", own.key.escape_ascii()))
            }
            Taken::Moved => {
                let lost = lost.worded("an operator has forced the session out".to_owned());
                session.lose_to_operator(lost.clone());
                lost
            }
        }
    }
}

impl OwnKey {
    async fn watch(&self, client: &Client) -> Result<Taken> {
        let (mut range, entries, _) = RangeWatch::open(client, KeyRange::key(&self.key)).await?;
        let mut taken = self.check(entries.first());
        loop {
            if let Some(taken) = taken {
                return Ok(taken);
            }
            taken = match range.next().await? {
                RangeUpdate::Reread(entries, _) => self.check(entries.first()),
                RangeUpdate::Changes(changes) => match changes.events.first() {
                    Some(Event::Put { kv, .. }) => self.check(Some(kv)),
                    Some(Event::Delete { .. }) => Some(Taken::Deleted),
                    None => None,
                },
            };
        }
    }

    fn check(&self, stored: Option<&KeyValue>) -> Option<Taken> {
        let is_same = |kv: &&KeyValue| self.created.is_none_or(|it| it == kv.create_revision);
        match stored.filter(is_same).map(|kv| kv.lease) {
            Some(Some(lease)) => (lease != self.lease).then_some(Taken::Moved),
            Some(None) => Some(Taken::Overwritten),
            None => Some(Taken::Deleted),
        }
    }
}

#[cfg(test)]
mod tests;
