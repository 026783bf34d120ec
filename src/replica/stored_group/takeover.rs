//! A tool replaces the data of an anchor: rule 12 of the [rules](crate::anchor::rules). Under
//! rule 14 it only ends the wait for a permit.
//!
//! ```text
//! block the record ─▶ wait for the last permit ─▶ edit a draft ─▶ claim ─▶ write it ─▶ close
//! ```
//!
//! To replicas, the tool is a recovered group that ends in order. So they prefer its saved state to
//! their own directories. If the tool ends early, they claim the record after a permit, by rule 4.

use super::{AnchorContents, POLL, StoredGroup};
use crate::anchor::AnchorSlot;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{AnchorError, DataPosition, PERIODS, RecordPhase, RecordedGroup};
use crate::anchor::rules::{
    ClaimReason, Claimant, ClaimedData, RecordSwap, SeenRecord, lease_deadlines,
};
use crate::api::founding::{EarlierRevisions, LeaseDeadlines};
use crate::error::{Error, Reason, Result};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::member::backup::running_member::{RestoreOptions, inspect, restore};
use crate::node::{Node, map_size};
use crate::raft::identity::{random_u128, wall_clock};
use crate::raft::run_blocking;
use crate::types::BackupInfo;
use crate::util::backoff::random;
use futures::future::BoxFuture;
use std::path::Path;
use tokio::time::{Instant, sleep, sleep_until};

/// The exclusive right to replace the data of an anchor. No group serves while it lasts, which is
/// for one permit. Made by [`StoredGroup::take_over`].
#[derive(Debug)]
pub struct Takeover {
    block: RecordBlock,
    contents: AnchorContents,
}

/// The data that will replace an anchor's, staged in a private node. Made by [`Takeover::draft`].
#[derive(Debug)]
pub struct AnchorDraft {
    block: RecordBlock,
    claim: RecordSwap,
    node: Node,
}

/// This tool's write of the record, which keeps the old group from renewing its permit.
#[derive(Debug)]
struct RecordBlock {
    group: StoredGroup,
    link: AnchorLink,
    nonce: u64,
    /// When the last permit of the old group ends, and with it the trust in its sessions.
    permit_ends: Instant,
    reason: ClaimReason,
}

impl StoredGroup {
    /// Ends the group, so that its data can be replaced. The call waits for one permit, unless the
    /// group has ended in order, or the [wait was ended](Self::end_wait).
    /// **Writes that are only in the directories of replicas are lost** when
    /// the [draft](Takeover::draft) is committed.
    ///
    /// Without `stops_replicas`, the call begins only if the record has missed three renewals, and
    /// fails at the first renewal that it sees. With it, running replicas lose their sessions, and
    /// go on with the new data.
    ///
    /// # Errors
    ///
    /// Those of [`contents`](Self::contents), and [`Reason::BadOption`] for an empty anchor without
    /// a key or [`plaintext`](Self::plaintext). [`Reason::ConditionFailed`] if replicas keep
    /// renewing the record, or another process takes it.
    ///
    /// # Cancel safety
    ///
    /// If the future or its result is dropped, replicas go on with the old data after one permit.
    pub fn take_over(&self, stops_replicas: bool) -> BoxFuture<'_, Result<Takeover>> {
        Box::pin(async move {
            self.check_keys().await?;
            let link = self.link(self.record().await?.map_or(self.permit, |it| it.permit));
            let began = Instant::now();
            let mut first_nonce = None;
            let mut has_lost_race = false;
            let mut block = loop {
                let old = read_or_mend(&link, has_lost_race).await.map_err(|it| self.error(it))?;
                let Some(old) = old else {
                    sleep(POLL).await;
                    continue;
                };
                let is_closed = old.record.phase == RecordPhase::Closed;
                if is_closed || stops_replicas || link.rules().is_overdue() {
                    let swap =
                        link.rules().block(Instant::now(), &old, wall_clock(), random_u128());
                    let sent = Instant::now();
                    if link.swap_record(&swap).await.map_err(|it| self.error(it))? {
                        break RecordBlock {
                            group: self.clone(),
                            link,
                            nonce: swap.record.nonce,
                            permit_ends: if old.record.notes.is_wait_ended {
                                began
                            } else {
                                old.permit_ends()
                            },
                            reason: if is_closed {
                                ClaimReason::Closed
                            } else {
                                ClaimReason::Expired
                            },
                        };
                    }
                    // In a slow store, the leader reads and swaps at the same pace as this loop.
                    // Its swap would come between the tool's read and swap again and again.
                    sleep(sent.elapsed()).await;
                    has_lost_race = true;
                }
                let is_renewed = *first_nonce.get_or_insert(old.record.nonce) != old.record.nonce;
                let has_lost_races = old.since - began > old.record.period() * PERIODS;
                if (is_renewed && !stops_replicas) || has_lost_races {
                    return Err(conflict("replicas keep renewing the anchor's record"));
                }
                sleep(POLL).await;
            };
            failpoint(Failpoint::RecordBlocked);
            if block.reason == ClaimReason::Expired {
                block.outlast_permit().await?;
            }
            Ok(Takeover { block, contents: self.contents().await? })
        })
    }

    /// Lets replicas found a group without waiting for a permit. Call this only if you know that no
    /// group runs: **beside a group that is cut off from the store, it causes split brain, in which
    /// a lock or an election has two holders.** So it does beside a remote client that still trusts
    /// a long session.
    ///
    /// The call first waits for two renewal periods, about ten seconds, to see that nothing renews
    /// the record, unless the anchor is new. Returns `false` if the group has ended in order, so
    /// that no replica has to wait.
    ///
    /// # Errors
    ///
    /// Those of [`take_over`](Self::take_over), and [`Reason::BadOption`] if the record is damaged.
    /// [`Reason::ConditionFailed`] if the record is renewed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the wait may have ended.
    pub fn end_wait(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let contents = self.contents().await?;
            let is_new = contents.record.is_none() && contents.bytes.is_none();
            // The first write decides whether a store may show the anchor to its readers.
            if is_new {
                self.check_keys().await?;
            }
            let link = self.link(contents.record.map_or(self.permit, |it| it.permit));
            let mut first_nonce = None;
            loop {
                link.read_record().await.map_err(|it| self.error(it))?;
                let Some(old) = link.rules().current().cloned() else {
                    sleep(POLL).await;
                    continue;
                };
                let record = &old.record;
                if record.phase == RecordPhase::Closed || record.notes.is_wait_ended {
                    return Ok(record.notes.is_wait_ended);
                }
                if *first_nonce.get_or_insert(record.nonce) != record.nonce {
                    return Err(conflict(
                        "the anchor's record is being renewed, by a group or a command",
                    ));
                }
                if (is_new && record.group.is_none()) || old.since.elapsed() > record.period() * 2 {
                    let mut swap =
                        link.rules().swap_over(Instant::now(), &old, random(), record.phase);
                    swap.record.notes.period_ms = record.notes.period_ms;
                    swap.record.notes.is_wait_ended = true;
                    // The first claim follows at once, and has to find the newest data.
                    swap.record.waiting.clone_from(&record.waiting);
                    if link.swap_record(&swap).await.map_err(|it| self.error(it))? {
                        return Ok(true);
                    }
                }
                sleep(POLL).await;
            }
        })
    }
}

/// Reads the record. Returns `None` after it has replaced a missing or damaged one by a blank.
async fn read_or_mend(
    link: &AnchorLink,
    interrupts: bool,
) -> Result<Option<SeenRecord>, AnchorError> {
    // A busy leader writes the record faster than this tool can read and swap it.
    match if interrupts { link.interrupt().await } else { link.read_record().await } {
        Err(AnchorError::DamagedRecord) => {}
        read => return read.map(|()| link.rules().current().cloned()),
    }
    let version = link.fetch(AnchorSlot::Record).await?.map(|it| it.version);
    // Another process may have mended the record before this one has read the version.
    if link.fetch_record().await == Err(AnchorError::DamagedRecord) {
        let blank = RecordSwap { version, ..link.rules().blank(random()) };
        link.swap_record(&blank).await?;
    }
    Ok(None)
}

fn conflict(cause: &str) -> Error {
    Error::from(Reason::ConditionFailed).worded(cause.to_owned())
}

fn taken() -> Error {
    conflict("another process has taken the anchor's record: try again")
}

impl RecordBlock {
    /// Fails unless this tool has made the latest write of the record.
    async fn read(&self) -> Result<SeenRecord> {
        self.link.read_record().await.map_err(|it| self.group.error(it))?;
        self.link
            .rules()
            .current()
            .filter(|it| it.record.nonce == self.nonce)
            .cloned()
            .ok_or_else(taken)
    }

    async fn write(&mut self, swap: &RecordSwap) -> Result<()> {
        let mut swap = swap.clone();
        while !self.link.swap_record(&swap).await.map_err(|it| self.group.error(it))? {
            // A waiting replica may have added notes, which changes the version and not the nonce.
            let version = self.read().await?.version;
            if version == swap.version {
                return Err(taken());
            }
            swap.version = version;
        }
        self.nonce = swap.record.nonce;
        Ok(())
    }

    /// Waits for the end of the old group's permit. New nonces keep replicas from claiming first.
    async fn outlast_permit(&mut self) -> Result<()> {
        self.reason = ClaimReason::Expired;
        if mutant(Mutant::TakeoverDoesNotWait) {
            return Ok(());
        }
        while Instant::now() < self.permit_ends {
            sleep_until(self.permit_ends.min(Instant::now() + self.link.period())).await;
            let old = self.read().await?;
            let phase = old.record.phase;
            let swap = self.link.rules().swap_over(Instant::now(), &old, random(), phase);
            self.write(&swap).await?;
        }
        Ok(())
    }
}

impl Takeover {
    /// The contents of the anchor, as the old group has left them.
    #[must_use]
    pub fn contents(&self) -> &AnchorContents {
        &self.contents
    }

    /// Starts a private node in the new `dir`, with the data of the file `backup`, or with no
    /// data. Its revisions are above all earlier ones. If that data is not the complete [present
    /// saved state](AnchorContents::bytes), the call first waits for the old sessions to end, and
    /// each lease gets its full time to live again.
    ///
    /// # Errors
    ///
    /// Those of [`StoredGroup::take_over`] and of [`Backup::restore`](crate::admin::Backup::restore).
    ///
    /// # Cancel safety
    ///
    /// As for `take_over`.
    pub fn draft<'a>(
        self,
        backup: Option<&'a Path>,
        dir: &'a Path,
    ) -> BoxFuture<'a, Result<AnchorDraft>> {
        Box::pin(async move {
            let Self { mut block, contents } = self;
            let file = backup.map(Path::to_owned);
            let info =
                run_blocking(move || file.map(|it| inspect(&it, &|| true)).transpose()).await??;
            let is_present_state = info == contents.backup && contents.fault.is_none();
            if !is_present_state {
                block.outlast_permit().await?;
            }
            let old = block.read().await?;
            let revision_of =
                |it: &Option<BackupInfo>| it.as_ref().map_or(0, |it| it.revision.get());
            let claimant = Claimant {
                reason: block.reason,
                address: String::new(),
                data: old
                    .record
                    .group
                    .map(|group| ClaimedData { group, revision: revision_of(&info) }),
                restored: Some(
                    EarlierRevisions::default().and_up_to(revision_of(&contents.backup)),
                ),
                clock: wall_clock(),
                random: random_u128(),
            };
            let mut claim = block.link.rules().claim(Instant::now(), &old, claimant);
            claim.record.members.clone_from(&old.record.members);
            if let Some(file) = backup.map(Path::to_owned) {
                let gap = Some(claim.record.revision - revision_of(&info));
                let deadlines = match is_present_state {
                    true => lease_deadlines(block.reason, &old.record),
                    false => LeaseDeadlines::Restart,
                };
                let options = RestoreOptions { gap, disables_auth: false, deadlines };
                let dir = dir.to_owned();
                let map_bytes = map_size::to_reserve(map_size::DEFAULT);
                run_blocking(move || restore(&file, &dir, options, map_bytes, &|| true)).await??;
            }
            // Replicas of an older release could not restore a saved state of a higher level.
            let builder = Node::builder(dir).hold_format_level();
            // A restored state has the revision of the claim already.
            let builder =
                if backup.is_some() { builder.revisions_without_clock() } else { builder };
            Ok(AnchorDraft { block, claim, node: builder.solo().await? })
        })
    }
}

impl AnchorDraft {
    /// The node whose data [`commit`](Self::commit) writes.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Makes the draft the data of the anchor. The next replica starts with it at once.
    ///
    /// # Errors
    ///
    /// Those of [`StoredGroup::take_over`], and [`Reason::TooLargeToSave`]. The data
    /// [may be replaced](Error::may_have_applied) nevertheless.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, replicas go on after one permit, with the old or the new data.
    pub fn commit(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let Self { mut block, claim, node } = self;
            let group: RecordedGroup = claim.record.group.ok_or_else(taken)?;
            let (last, excerpt) = block.group.excerpt_of(&node, group.id).await?;
            node.shutdown().await?;
            let too_large = || Error::from(Reason::TooLargeToSave).worded(excerpt.usage.excess());
            let position = DataPosition::new(group.into(), last);
            let backup = block.link.saved_state_at(position, excerpt.bytes.ok_or_else(too_large)?);
            block.write(&claim).await?;
            failpoint(Failpoint::ClaimWritten);
            let closed = async {
                let stored = block.link.store_saved_state(&backup, excerpt.level, true).await;
                stored.map_err(|error| block.group.error(error))?;
                failpoint(Failpoint::ClosingStored);
                block.read().await?;
                let swap = block.link.rules().closing(Instant::now(), position, random());
                block.write(&swap.ok_or_else(taken)?).await
            };
            closed.await.map_err(Error::unknown_outcome)
        })
    }
}
