//! The rules for an adapter that keeps changes beside the saved state.

use super::{Object, RIVALS};
use futures::future::{try_join, try_join_all};
use quorate::anchor::SwapOutcome;
use std::io;

/// The least that a change counts against the limit.
const CHANGE_BYTES_MIN: usize = 512;
/// How many changes the test appends beside a reader.
const SERIES: u32 = 20;

/// Needs a record, and leaves no change behind.
pub(super) async fn check(record: &Object<'_>) -> io::Result<()> {
    let anchor = record.anchor;
    let first = anchor.read_version(record.slot).await?.unwrap_or_default();
    holds(record, &[], "there are no changes at first").await?;
    let mut version = race(record, &first).await?;
    refuses(record, &first, "an append to an outdated version fails").await?;

    let bytes_max = anchor.changes_bytes_max();
    let largest = Vec::from_iter((0..=u8::MAX).cycle().take(bytes_max));
    version = append(record, version, 0, Vec::new()).await?;
    holds(record, &[], "the number 0 drops the changes").await?;
    version = append(record, version, 1, largest.clone()).await?;
    holds(record, &[largest], "a change can be as large as the limit").await?;

    let highest = u32::try_from(bytes_max / CHANGE_BYTES_MIN).unwrap_or(u32::MAX);
    version = append(record, version, 0, b"first".into()).await?;
    let mut kept = vec![b"first".to_vec()];
    for number in 1..=highest.min(SERIES) {
        kept.push(format!("change {number}").into_bytes());
        version = append(record, version, number, format!("change {number}").into()).await?;
    }
    holds(record, &kept, "a read returns each change since the number 0").await?;

    let interrupted = record.interrupt().await?;
    record.ensure(interrupted != version, "an interruption changes the version")?;
    refuses(record, &version, "an append fails after an interruption").await?;
    version = record.write(Some(&interrupted), record.content(1)).await?;
    holds(record, &kept, "neither an interruption nor a swap drops a change").await?;

    version = append(record, version, 0, Vec::new()).await?;
    version = append_beside_reads(record, version, highest.min(SERIES)).await?;
    append(record, version, 0, Vec::new()).await?;
    holds(record, &[], "the number 0 drops the changes").await
}

/// Neither a further change nor a drop may succeed with the version `old`.
pub(super) async fn refuses(record: &Object<'_>, old: &str, rule: &str) -> io::Result<()> {
    let anchor = record.anchor;
    let before = anchor.read(record.slot).await?;
    let changes = sorted_changes(record).await?;
    for number in [0, 1] {
        let outcome = anchor.append(old.into(), record.content(0), number, b"no".into()).await?;
        record.ensure(!outcome.is_written() && anchor.read(record.slot).await? == before, rule)?;
        holds(record, &changes, "a refused append leaves the changes as they are").await?;
    }
    Ok(())
}

async fn sorted_changes(record: &Object<'_>) -> io::Result<Vec<Vec<u8>>> {
    let mut changes = record.anchor.read_changes().await?;
    changes.retain(|change| !change.is_empty());
    changes.sort();
    Ok(changes)
}

async fn holds(record: &Object<'_>, expected: &[Vec<u8>], rule: &str) -> io::Result<()> {
    let mut expected = expected.to_vec();
    expected.sort();
    record.ensure(sorted_changes(record).await? == expected, rule)?;
    let count = record.anchor.count_changes().await?;
    record.ensure(count == expected.len(), "the count is that of the changes that are not empty")
}

/// Returns the record's new version.
async fn append(
    record: &Object<'_>,
    old: String,
    number: u32,
    change: Vec<u8>,
) -> io::Result<String> {
    let bytes = record.content(1000 + number as usize);
    let outcome = record.anchor.append(old, bytes.clone(), number, change).await?;
    record.ensure(outcome.is_written(), "an append to the present version succeeds")?;
    let version = record.version_of(&bytes).await?;
    let is_told = outcome == SwapOutcome::Written(Some(version.clone()));
    record.ensure(is_told, "an append tells the version that a read finds")?;
    Ok(version)
}

async fn race(record: &Object<'_>, old: &str) -> io::Result<String> {
    let bytes = |rival| record.content(300 + rival);
    let append = |rival| record.anchor.append(old.into(), bytes(rival), 0, bytes(rival));
    let results = try_join_all((0..RIVALS).map(append)).await?;
    let winners = Vec::from_iter((0..RIVALS).filter(|rival| results[*rival].is_written()));
    record.ensure(winners.len() == 1, "exactly one of several concurrent appends succeeds")?;
    holds(record, &[bytes(winners[0])], "only the append that succeeds stores its change").await?;
    record.version_of(&bytes(winners[0])).await
}

/// Appends `count` changes, and drops them, a few times. A reader may see no gap, and no changes
/// from both sides of a drop.
async fn append_beside_reads(record: &Object<'_>, old: String, count: u32) -> io::Result<String> {
    const DROPS: u8 = 3;
    let appending = async {
        let mut version = old;
        for series in 0..DROPS {
            version = append(record, version, 0, Vec::new()).await?;
            for number in 1..=count {
                version = append(record, version, number, vec![series, number as u8]).await?;
            }
        }
        Ok(version)
    };
    let reading = async {
        for _ in 0..3 * u32::from(DROPS) * count {
            let changes = sorted_changes(record).await?;
            let is_whole =
                changes.iter().zip(1..).all(|(it, number)| *it == [changes[0][0], number]);
            record.ensure(is_whole, "a read returns the changes of one moment")?;
        }
        io::Result::Ok(())
    };
    Ok(try_join(appending, reading).await?.0)
}
