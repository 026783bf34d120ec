//! What a replica with an anchor does while no group serves it, apart from looking for one.
//!
//! | the record | the replica |
//! |---|---|
//! | is not renewed, and no leader answers | notes its watch there, and lets a rollout go on |
//! | is renewed | holds the rollout, unless it has once joined. Without a leader it is *cut off* |
//! | names a new backup | makes the service read its configurations from that backup |
//! | cannot be read | lets a rollout go on if its member has used this store before |

use super::steps::{Observed, PilotStep};
use super::{Course, UnservedTime};
use crate::anchor::objects::{PERIODS, RecordNotes, RecordPhase};
use crate::anchor::rules::AnchorRules;
use crate::api::locate::Presence;
use std::time::Duration;
use tokio::time::Instant;

/// Whether the time `next` has come. If so, sets it to one `pause` later.
fn take_turn(next: &mut Instant, now: Instant, pause: Duration) -> bool {
    let is_due = *next <= now;
    if is_due {
        *next = now + pause;
    }
    is_due
}

impl Course {
    pub(crate) fn is_cut_off(&self) -> bool {
        self.unserved.as_ref().is_some_and(|it| it.is_cut_off)
    }

    pub(super) fn while_unserved(
        &mut self,
        seen: &Observed<'_>,
        rules: &AnchorRules,
        has_leader: bool,
    ) -> Vec<PilotStep> {
        let now = seen.now;
        let period = rules.period();
        let is_named = |node: &Presence| {
            rules.record().zip(node.group).is_some_and(|(record, group)| record.names(group.id))
        };
        let has_leader = has_leader && (seen.own.group.is_none() || is_named(&seen.own));
        if self.options.has_list || (has_leader && seen.has_joined) {
            self.unserved = None;
            return Vec::new();
        }
        let time = self.unserved.get_or_insert(UnservedTime {
            serving_since: None,
            is_cut_off: false,
            followed: None,
            next_following: now + period,
            next_notes: now,
            next_release: now,
        });
        let holds = !seen.has_joined && !seen.is_released;
        let Some(sighting) = rules.current() else {
            let has_only_copy = rules.record().is_none() && seen.served_by.is_some();
            let release = PilotStep::Release { checks_backup: false };
            return Vec::from_iter((holds && seen.knows_store && has_only_copy).then_some(release));
        };
        let record = &sighting.record;
        let is_serving = record.phase == RecordPhase::Serving && !rules.is_overdue();
        time.serving_since = is_serving.then(|| time.serving_since.unwrap_or(now));
        // Earlier renewals do not count, because joining a new group takes a moment.
        let is_renewed = time.serving_since.is_some_and(|it| sighting.since > it + period / 2);
        let hears_leader = has_leader || seen.others().any(|it| it.leads() && is_named(it));
        time.is_cut_off = is_renewed && !hears_leader;

        let mut steps = Vec::new();
        if !has_leader
            && record.saved != time.followed
            && take_turn(&mut time.next_following, now, period / 2)
        {
            time.followed = record.saved;
            steps.push(PilotStep::FollowBackup);
        }
        if sighting.is_unrenewed() && !hears_leader {
            let swap = rules.watch_to_note();
            let swap = swap.filter(|_| take_turn(&mut time.next_notes, now, period / 2));
            steps.extend(swap.map(|it| PilotStep::WriteNotes(it.into())));
            if holds && take_turn(&mut time.next_release, now, period) {
                steps.push(PilotStep::Release { checks_backup: true });
            }
        } else if is_renewed && seen.is_released {
            steps.push(PilotStep::Hold);
        } else if time.is_cut_off
            && !record.notes.has_cut_off_replica
            && take_turn(&mut time.next_notes, now, period * PERIODS)
        {
            let notes = RecordNotes { has_cut_off_replica: true, ..record.notes };
            steps.push(PilotStep::WriteNotes(sighting.with_notes(notes).into()));
        }
        steps
    }
}
