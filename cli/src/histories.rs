//! Deletes the old values of configurations together with their keys.

use crate::failure::Failure;
use crate::output::Output;
use quorate::auth::recipe_prefix;
use quorate::{Client, Compare, ErrorKind, KeyRange, Op, Reason};

/// Deletes the history of each deleted configuration whose key is `key`, or begins with it. The
/// application's processes do that too, but none may run.
pub(crate) async fn delete(
    client: &Client,
    key: &[u8],
    is_prefix: bool,
    out: Output,
) -> Result<(), Failure> {
    let Ok(key) = str::from_utf8(key) else { return Ok(()) };
    let history = recipe_prefix("config", key);
    let history = if is_prefix { &history[..history.len() - 1] } else { &history };
    let keys = if is_prefix { KeyRange::prefix(key) } else { KeyRange::key(key) };
    let found = client.range(KeyRange::prefix(history)).keys_only().limit(1).await;
    match found {
        Ok(page) if page.entries.is_empty() => return Ok(()),
        // Most keys are no configurations, and their users need no rights for a history.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
        Err(error) if matches!(error.reason(), Reason::KeyTooLong { .. }) => return Ok(()),
        _ => {}
    }
    // If the key is set again meanwhile, its processes delete the old history entries themselves.
    let is_deleted = Compare::create_revision(keys).equals(0);
    match client.txn().when(is_deleted).then(Op::delete(KeyRange::prefix(history))).await {
        Ok(outcome) if outcome.succeeded => out.note("the configuration's history is deleted too"),
        Ok(_) => {}
        Err(error) => {
            let text = format!("the key is deleted, but its old values are left in {history}");
            return Err(Failure::from(error).context(text));
        }
    }
    Ok(())
}
