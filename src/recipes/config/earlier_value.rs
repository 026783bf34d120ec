//! Decides whether a process of a service may work with the earlier value that it has started with.
//!
//! After an operator's mistake no process accepts the stored value, and the earlier one is right.
//! If a process has accepted a later value, the earlier one would undo an operator's change.

use super::history::ValueHistory;
use super::uses::ConfigUse;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::recipes::support::retry::{Repeats, repeat_while};
use crate::types::Revision;
use std::time::Duration;

/// A process without a report adds a good value to the history within two seconds. So the history
/// is read for longer than that.
const READS: usize = 4;
const READ_PAUSE: Duration = Duration::from_millis(600);

/// Whether another process has accepted a value after that of the revision `earlier`.
///
/// `derived` is the type of a derived value. Only a process that derives that type can accept a
/// value for it, so the history does not count.
pub(super) async fn is_outdated(
    history: &ValueHistory,
    earlier: Revision,
    derived: Option<&str>,
) -> bool {
    let ValueHistory { client, key, .. } = history;
    let is_derived = derived.is_some();
    let (rewritten, _) = answered(client, || history.last_rewrite(earlier)).await;
    let has_later = |report: &ConfigUse| {
        let has_judged = derived.is_none_or(|own| report.derived.iter().any(|name| name == own));
        has_judged && report.revision > earlier.max(rewritten)
    };
    for _ in 0..READS {
        client.sleep(READ_PAUSE).await;
        if answered(client, || client.admin().config_uses(key)).await.iter().any(has_later)
            || (!is_derived && answered(client, || history.has_entry_after(earlier)).await)
        {
            return true;
        }
    }
    false
}

/// Repeats a read during an outage. A read that the group refuses shows nothing.
async fn answered<T: Default, F>(client: &Client, read: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T>>,
{
    repeat_while(client, Repeats::Silent, Error::is_retryable, read).await.unwrap_or_default()
}
