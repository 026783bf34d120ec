//! A queue whose entries have to agree on a size: the permits of a semaphore, or the parties of a barrier.
//!
//! The size is a part of each key, `<prefix><size>/<suffix>`, and a key is created only if no key has another size. So
//! the size can change whenever the queue is empty, and an unused name leaves no key behind.

use super::retry::until_answered;
use super::session_key::SessionKey;
use crate::client::Session;
use crate::error::Result;
use crate::recipes::bad_option;
use crate::types::{Compare, KeyRange};

#[derive(Clone, Debug)]
pub(crate) struct SizedQueue {
    pub(crate) session: Session,
    /// Ends in a slash.
    pub(crate) prefix: String,
    pub(crate) size: u32,
    /// For errors: the recipe with its name, and what the size counts.
    pub(crate) words: (String, &'static str),
}

impl SizedQueue {
    pub(crate) fn prefix_of_size(&self) -> String {
        format!("{}{}/", self.prefix, self.size)
    }

    /// Creates an entry at the end of the queue. Fails with `BadOption` if the queue has entries of another size.
    /// Also tells whether the queue was seen with at most `room` entries.
    pub(crate) async fn join(&self, value: bytes::Bytes, room: u32) -> Result<(SessionKey, bool)> {
        let Self { session, prefix, size, words: (recipe, unit) } = self;
        if *size == 0 {
            return Err(bad_option(format!("{recipe} cannot have 0 {unit}: give it at least 1")));
        }
        let own = self.prefix_of_size();
        // The character `0` follows the slash, so it ends the range of a prefix that ends in a slash.
        let end = |prefix: &str| format!("{}0", prefix.trim_end_matches('/'));
        let others: [KeyRange; 2] = [(prefix..&own).into(), (end(&own)..end(prefix)).into()];
        let agrees = others.clone().map(Compare::absent);
        loop {
            let created = SessionKey::enqueue(session, (&own, value.clone()), &agrees, room);
            if let Some(joined) = created.await? {
                return Ok(joined);
            }
            for range in &others {
                let read = || session.client().range(range.clone()).limit(1).into_future();
                if let Some(other) = until_answered(session, read).await?.entries.first() {
                    let rest = other.key[prefix.len()..].escape_ascii().to_string();
                    let used = rest.split('/').next().unwrap_or_default();
                    return Err(bad_option(format!(
                        "{recipe} is in use with {used} {unit}, not {size}: use that number or another name, or wait \
                         until no process uses it"
                    )));
                }
            }
        }
    }
}
