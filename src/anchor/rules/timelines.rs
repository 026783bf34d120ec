//! Rules 16 and 17, which prevent split brain after a failover of the anchor's store.
//!
//! A *timeline* is one history of the store, as in PostgreSQL: each promotion of a standby begins a
//! new one. The standby may lack the latest writes, so the new primary may not know of a claim
//! whose group is still running:
//!
//! ```text
//! timeline 1   closed ─▶ claimed by A ─▶ renewed ─▶ …      the old primary, if it stays writable
//!                 ╰─ the standby lacks the rest
//! timeline 2   closed, with the stamp of timeline 1        a claim at once would cause split brain
//! ```
//!
//! So each write with a new nonce *stamps* the record with the store's [`StoreTimeline`]. A replica
//! that reads it on another timeline treats it as *stale*, and waits one full permit (30 s) before
//! it claims, even if the record is closed. Notes and saves keep the stamp, or they would make a
//! stale record look new.
//!
//! Waiting is not enough if the old primary stays writable, because A's group goes on renewing its
//! permit there. So replicas also tell each other their timelines and permits (rule 17). That helps
//! only if they reach each other.
//!
//! If a failover is called off, replicas that know of timeline 2 read timeline 1 again. No wait
//! makes that safe: they cannot tell a stopped server from one that they do not reach, and a group
//! may renew its permit there for ever. So they stay without a group until an operator asserts that
//! none runs (rule 14). That write has a new nonce, and what a replica knows of other timelines
//! holds only for one nonce.

use super::{AnchorRules, CLOCK_PART, SeenRecord};
use crate::anchor::objects::RecordPhase;
use crate::api::locate::AnchorReport;
use crate::fault::{Mutant, mutant};
use crate::types::StoreTimeline;
use std::time::Duration;
use tokio::time::Instant;

impl SeenRecord {
    /// Whether another timeline may name a later group. That group may have handed out higher
    /// fencing tokens than the recorded one, and may still have a permit.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.record.is_stale() || self.is_superseded || self.has_rival
    }
}

impl AnchorRules {
    /// The timeline on which the replica has last read the record.
    pub(crate) fn timeline(&self) -> Option<StoreTimeline> {
        self.record()?.read_on
    }

    /// Rule 17: takes the report of another replica of the same name.
    pub(crate) fn note_other_replica(&mut self, now: Instant, report: &AnchorReport) {
        let (Some(own), Some(its)) = (self.timeline(), report.timeline) else { return };
        // A clone from a dump is another system, and a service of its own.
        if own.system != its.system {
            return;
        }
        if its.number > own.number {
            self.note_later_timeline();
        }
        if mutant(Mutant::ClaimsBesideOtherPrimary) {
            return;
        }
        // The renewals of that replica's group may go to a primary that this one does not read.
        let Some(seen) = &mut self.seen else { return };
        let left = report.permit_left;
        if (its.number != own.number || seen.record.is_stale()) && !left.is_zero() {
            seen.has_rival = true;
            let ends = now.checked_add(left.saturating_add(left / CLOCK_PART));
            self.rivals_permit_ends = self.rivals_permit_ends.max(ends);
        }
    }

    /// The replica reads the old primary, so only a replica of the new one may found a recovered
    /// group.
    pub(super) fn note_later_timeline(&mut self) {
        if mutant(Mutant::OldPrimaryFounds) {
            return;
        }
        if let Some(seen) = &mut self.seen {
            seen.is_superseded = true;
        }
    }

    /// For how long rule 17 forbids a claim at least.
    pub(super) fn held_back_for(&self, now: Instant) -> Duration {
        // The replicas of the new primary may be down now, and resume their group later.
        if self.seen.as_ref().is_some_and(|seen| seen.is_superseded) {
            return self.permit;
        }
        self.rivals_permit_ends.map_or(Duration::ZERO, |ends| ends.saturating_duration_since(now))
    }

    /// Whether only the replicas on another primary keep this one from a claim.
    pub(crate) fn has_two_primaries(&self, now: Instant) -> bool {
        let has_expired = |seen: &SeenRecord| seen.waited > seen.record.permit();
        self.current().is_some_and(has_expired) && self.held_back_for(now) > self.period * 2
    }

    /// Whether the record is a claim that the replica has known for less than a permit.
    pub(crate) fn is_new_claim(&self, now: Instant) -> bool {
        self.seen.as_ref().is_some_and(|seen| {
            seen.record.phase == RecordPhase::Claimed && now < seen.since + self.permit
        })
    }

    /// Whether `group` may not renew the record, and has to be replaced by a recovered group. Once
    /// its permit has expired, another timeline may have a later group. If `group` resumed, its
    /// fencing tokens would be lower than those of that group.
    pub(crate) fn forbids_resuming(&self, now: Instant, group: u128) -> bool {
        if mutant(Mutant::ResumesAfterFailover) {
            return false;
        }
        // The peers of an adopting replica may serve without any permit.
        !self.is_adopting
            && self.seen.as_ref().is_some_and(SeenRecord::is_doubtful)
            && self.permit_left(now, group).is_zero()
    }
}
