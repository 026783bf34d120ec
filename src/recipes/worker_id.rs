//! Worker ids: a small number for each live process that no other one has, such as for a port, a
//! device, or the machine bits of an id format.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
//! # let client = node.client();
//! # let session = client.session(std::time::Duration::from_secs(10)).await?;
//! let first = session.worker_id("api", 1024).await?;
//! let second = session.worker_id("api", 1024).await?;
//! assert_eq!((first.get(), second.get()), (0, 1));
//!
//! first.run(async { println!("serving as worker {}", first.get()) }).await?;
//! first.release().await?; // the next process gets 0 again, with a larger token
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - A number passes on only after its holder has released it or lost its session.
//! - Without fencing, a holder that was paused can use its number for a moment after that. With
//!   [`token`](WorkerId::token) or [`held`](WorkerId::held), a resource can refuse it.
//! - **Ids made of a worker id and a clock can repeat**, if a clock goes back, or the next holder's clock is behind.
//!   [Ids](super::ids) cannot.
//!
//! The holder has the key `quorate/worker-id/<name>/<number>/<suffix>`.

use super::bad_option;
use super::support::guard::guard_methods;
use super::support::offers::{Offer, Offers};
use super::support::process_name::process_name;
use super::support::range_mirror::{RangeMirror, number_after};
use super::support::retry::until_answered;
use super::support::session_key::SessionKey;
use crate::client::{Client, Session};
use crate::error::Result;
use crate::types::{Compare, FencingToken, KeyRange, recipe_prefix};
use crate::util::backoff::Backoff;
use futures::FutureExt;
use std::collections::BTreeSet;

/// A small number that is unique among the live sessions, such as the machine bits of a Snowflake id. Made by
/// [`Session::worker_id`]. Dropping it releases the number.
#[derive(Debug)]
#[must_use = "the number is released when this is dropped"]
pub struct WorkerId {
    key: SessionKey,
    number: u32,
}

impl Session {
    /// Takes the lowest free [worker id](crate::recipes::worker_id) below `limit`. If all are taken, waits for one: a
    /// process that has crashed keeps its number until its session ends.
    ///
    /// # Errors
    ///
    /// - [`BadOption`](crate::Reason::BadOption) if `limit` is 0.
    /// - [`SessionLost`](crate::Reason::SessionLost) if the session was lost during the wait.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped and has taken a number, the client releases the number in the background.
    pub async fn worker_id(&self, name: impl AsRef<str>, limit: u32) -> Result<WorkerId> {
        let prefix = recipe_prefix("worker-id", name.as_ref());
        let mut pauses = Backoff::contention();
        loop {
            if let Some(id) = WorkerId::try_take(self, &prefix, limit).await? {
                return Ok(id);
            }
            let mut mirror = RangeMirror::read(self, KeyRange::prefix(&prefix)).await?;
            if has_free(&mirror, &prefix, limit) {
                // Another caller of this process is about to take it.
                self.client().sleep(pauses.next()).await;
            }
            while !has_free(&mirror, &prefix, limit) {
                mirror.changed().await?;
            }
        }
    }

    /// Takes the lowest free worker id below `limit`. Returns `None` if all are taken.
    ///
    /// # Errors
    ///
    /// As for [`worker_id`](Self::worker_id).
    ///
    /// # Cancel safety
    ///
    /// As for `worker_id`.
    pub async fn try_worker_id(
        &self,
        name: impl AsRef<str>,
        limit: u32,
    ) -> Result<Option<WorkerId>> {
        let prefix = recipe_prefix("worker-id", name.as_ref());
        self.wait_for_deletions(&prefix).await?;
        WorkerId::try_take(self, &prefix, limit).await
    }
}

fn has_free(mirror: &RangeMirror, prefix: &str, limit: u32) -> bool {
    let taken: BTreeSet<u32> =
        mirror.below(prefix).filter_map(|kv| number_after(prefix, &kv.key)).collect();
    taken.range(..limit).count() < limit as usize
}

/// Offers each caller the lowest number that is still free, if that is below the caller's limit.
async fn offer_numbers(
    client: Client,
    prefix: String,
    limits: Vec<u32>,
) -> Result<Vec<Option<(u32, Offer)>>> {
    let offers = client.local_state::<Offers>(&prefix);
    let mut taken = offers.open();
    let (holders, _) = client.range(KeyRange::prefix(&prefix)).keys_only().read_all().await?;
    taken.extend(holders.iter().filter_map(|kv| number_after::<u64>(&prefix, &kv.key)));
    let mut free = (0..u32::MAX).filter(|number| !taken.contains(&(*number).into())).peekable();
    let offer = |limit| {
        let number = free.next_if(|number| *number < limit)?;
        Some((number, offers.make(number.into())))
    };
    Ok(limits.into_iter().map(offer).collect())
}

impl WorkerId {
    async fn try_take(session: &Session, prefix: &str, limit: u32) -> Result<Option<Self>> {
        if limit == 0 {
            return Err(bad_option(
                "no worker id is below the limit 0: give at least 1".to_owned(),
            ));
        }
        let ask = || {
            let (client, own_prefix) = (session.client().clone(), prefix.to_owned());
            let offer = |limits| offer_numbers(client, own_prefix, limits).boxed();
            session.client().in_batch(prefix, limit, offer)
        };
        let mut pauses = Backoff::contention();
        loop {
            let Some((number, _offer)) = until_answered(session, ask).await? else {
                return Ok(None);
            };
            let own = format!("{prefix}{number}/");
            let is_free = [Compare::absent(KeyRange::prefix(&own))];
            match SessionKey::create(session, (&own, process_name()), &is_free).await? {
                Some(key) => return Ok(Some(Self { key: key.watched()?, number })),
                // Without a random pause, all processes that start together would race for each further number.
                None => session.client().sleep(pauses.next()).await,
            }
        }
    }

    /// The number.
    #[must_use]
    pub fn get(&self) -> u32 {
        self.number
    }

    /// The fencing token. It is larger than that of every earlier holder of this number.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.key.token()
    }

    guard_methods!("the number", release);
}
