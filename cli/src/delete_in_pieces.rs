//! Deletes a range that has more keys than one transaction may delete.

use crate::failure::{Exit, Failure};
use crate::output::counted;
use crate::{progress, scan};
use quorate::{Client, Consistency, KeyRange, Op, OpResult};

/// A piece holds up other writes for some milliseconds.
const PIECE_KEYS: u32 = 10_000;
const RECIPES: &[u8] = b"quorate/";

/// Returns the number of deleted keys. Keys that are written meanwhile may stay.
pub(crate) async fn run(client: &Client, range: &KeyRange) -> Result<u64, Failure> {
    let bar = progress::bar("deleting");
    bar.set_length(client.range(range.clone()).count_only().await?.count);
    let deleted = pieces(client, range, |count| bar.inc(count)).await;
    match deleted.map_err(Failure::from) {
        Ok(()) => Ok(bar.position()),
        Err(mut failure) => {
            // The code for an unavailable group promises that nothing was changed.
            if bar.position() > 0 && failure.is(Exit::Unavailable) {
                failure = failure.with_exit(Exit::OutcomeUnknown);
            }
            let done = format!("stopped after deleting {}", counted(bar.position(), "key"));
            Err(failure.context(done).hint("the command can be repeated"))
        }
    }
}

async fn pieces(client: &Client, range: &KeyRange, note: impl Fn(u64)) -> quorate::Result<()> {
    let until_end = |start: &[u8]| match range.end() {
        Some(end) => KeyRange::from(start..end),
        None => KeyRange::from(start..),
    };
    let is_all = *range == KeyRange::all();
    let spares_recipes = !is_all && range.start() < RECIPES;
    let mut unread = range.start().to_vec();
    let mut start = unread.clone();
    loop {
        let rest = until_end(&unread);
        let page = scan::first_keys(client, rest, PIECE_KEYS, Consistency::Linearizable).await?;
        let next =
            page.entries.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        let piece = next.as_ref().map_or_else(|| until_end(&start), |next| (&start..next).into());
        let txn = client.txn().then(Op::delete(piece));
        let txn = if is_all { txn.delete_recipe_keys() } else { txn };
        if let [OpResult::Deleted { count, .. }] = txn.await?.results[..] {
            note(count);
        }
        let Some(next) = next else { return Ok(()) };
        // A piece that began among the keys of recipes would delete them.
        if !(spares_recipes && next.starts_with(RECIPES)) {
            start.clone_from(&next);
        }
        unread = next;
    }
}
