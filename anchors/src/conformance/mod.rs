//! The test that every implementation of `Anchor` has to pass against its real store.

mod changes;

use futures::future::try_join_all;
use quorate::anchor::{Anchor, AnchorSlot, SwapOutcome};
use std::io;

/// How many writers race for one version.
const RIVALS: usize = 8;

/// Runs the conformance test of an anchor adapter, which checks the behaviour that quorate's
/// guarantees rest on. **Use an anchor that no group uses.** `delete` has to delete an object from
/// the store, as an operator would. If the adapter keeps changes, the test fills them to their
/// limit, and drops them.
///
/// The test cannot show whether a write survives a crash or a failover of the store.
///
/// # Errors
///
/// The first rule that the store breaks, or the error of a call. Also if an object already exists.
pub async fn check(anchor: &dyn Anchor, mut delete: impl AsyncFnMut(AnchorSlot)) -> io::Result<()> {
    let slots = [AnchorSlot::Record, AnchorSlot::Backup];
    for slot in slots {
        Object { anchor, slot }
            .ensure(anchor.read(slot).await?.is_none(), "it is missing at first")?;
    }
    for slot in slots {
        let object = Object { anchor, slot };
        let first = object.race(None, 100).await?;
        object.refuses(None, "creating an existing object fails").await?;
        let second = object.race(Some(&first), 200).await?;
        object.refuses(Some(&first), "a swap of an outdated version fails").await?;
        let earlier = anchor.read(slot).await?.map(|it| it.bytes).unwrap_or_default();
        let largest = object.write(Some(&second), object.largest()).await?;
        let told = object.write_twice(largest).await?;
        let last = object.write(Some(&told), earlier).await?;
        object.refuses(Some(&second), "equal bytes do not bring a version back").await?;

        delete(slot).await;
        object.ensure(anchor.read(slot).await?.is_none(), "a deleted object is missing")?;
        object.ensure(
            anchor.read_version(slot).await?.is_none(),
            "a deleted object has no version",
        )?;
        object.refuses(Some(&last), "a swap of a deleted object fails").await?;
        object.write(None, object.content(1)).await?;
        for old in [&first, &second, &last] {
            object.refuses(Some(old), "no version returns after a deletion").await?;
        }
    }
    let record = Object { anchor, slot: AnchorSlot::Record };
    if anchor.changes_bytes_max() > 0 {
        changes::check(&record).await?;
    }
    let last = record.interrupt().await?;
    for slot in slots {
        delete(slot).await;
    }
    if anchor.changes_bytes_max() > 0 {
        changes::refuses(&record, &last, "an append to a deleted record fails").await?;
    }
    record.ensure(anchor.interrupt().await?.is_none(), "an interruption creates no record")
}

struct Object<'a> {
    anchor: &'a dyn Anchor,
    slot: AnchorSlot,
}

impl Object<'_> {
    fn ensure(&self, holds: bool, rule: &str) -> io::Result<()> {
        let broken = || io::Error::other(format!("{:?} breaks this rule: {rule}", self.slot));
        holds.then_some(()).ok_or_else(broken)
    }

    fn content(&self, number: usize) -> Vec<u8> {
        format!(r#"{{"name":"ä'\\","number":{number}}}"#).into_bytes()
    }

    fn largest(&self) -> Vec<u8> {
        match self.slot {
            AnchorSlot::Record => vec![b'7'; 4096],
            AnchorSlot::Backup => {
                (0..=u8::MAX).cycle().take(self.anchor.backup_bytes_max() + 4096).collect()
            }
        }
    }

    /// Checks that the object has `bytes`, and returns its version.
    async fn version_of(&self, bytes: &[u8]) -> io::Result<String> {
        let found = self.anchor.read(self.slot).await?.filter(|it| it.bytes == bytes);
        self.ensure(found.is_some(), "a read returns the latest swap")?;
        let version = self.anchor.read_version(self.slot).await?;
        self.ensure(version == found.map(|it| it.version), "both reads return one version")?;
        Ok(version.unwrap_or_default())
    }

    async fn write(&self, old: Option<&String>, bytes: Vec<u8>) -> io::Result<String> {
        let outcome = self.anchor.swap(self.slot, old.cloned(), bytes.clone()).await?;
        self.ensure(outcome.is_written(), "a swap of the present version succeeds")?;
        self.version_of(&bytes).await
    }

    /// Writes twice without a read in between, if the store tells the version of a write.
    async fn write_twice(&self, old: String) -> io::Result<String> {
        let mut version = old;
        for number in [2, 3] {
            let outcome = self.anchor.swap(self.slot, Some(version), self.content(number)).await?;
            self.ensure(outcome.is_written(), "a swap of a told version succeeds")?;
            version = match outcome {
                SwapOutcome::Written(Some(told)) => told,
                _ => self.version_of(&self.content(number)).await?,
            };
        }
        let found = self.version_of(&self.content(3)).await?;
        self.ensure(found == version, "a write tells the version that a read finds")?;
        Ok(version)
    }

    async fn refuses(&self, old: Option<&String>, rule: &str) -> io::Result<()> {
        let before = self.anchor.read(self.slot).await?;
        let is_written =
            self.anchor.swap(self.slot, old.cloned(), self.content(0)).await?.is_written();
        self.ensure(!is_written && self.anchor.read(self.slot).await? == before, rule)
    }

    /// Returns the version after the interruption.
    async fn interrupt(&self) -> io::Result<String> {
        let before = self.anchor.read(self.slot).await?.map(|object| object.bytes);
        let told = self.anchor.interrupt().await?;
        let found = self.anchor.read(self.slot).await?;
        self.ensure(told == found, "an interruption returns what a read finds")?;
        self.version_of(&before.unwrap_or_default()).await
    }

    async fn race(&self, old: Option<&String>, first: usize) -> io::Result<String> {
        let swap = |rival| self.anchor.swap(self.slot, old.cloned(), self.content(first + rival));
        let results = try_join_all((0..RIVALS).map(swap)).await?;
        let winners: Vec<usize> =
            (0..RIVALS).filter(|rival| results[*rival].is_written()).collect();
        self.ensure(winners.len() == 1, "exactly one of several concurrent swaps succeeds")?;
        self.version_of(&self.content(first + winners[0])).await
    }
}
