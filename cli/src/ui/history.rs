//! Merges the recent events of all members into one list, which outlasts their restarts.
//!
//! Most events are seen by each member, at slightly different times. They become one entry that names these members.
//! One process of a member never reports the same occurrence twice, so its second report starts a new entry.

use quorate::admin::{Alarm, RecentEvent};
use quorate::{GroupEvent, LeaderLoss, NodeId};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The number of entries that are kept.
const ENTRIES_MAX: usize = 200;
/// Reports of different members that are further apart than this are different occurrences.
const SAME_OCCURRENCE_MS: u64 = 30_000;
/// How much the time of one event can differ between two answers. The delay of an answer causes that.
const JITTER_MS: i64 = 2_000;

#[derive(Debug)]
pub(super) struct History {
    /// Times are milliseconds since this instant, and negative for earlier events.
    origin: Instant,
    /// Oldest first.
    entries: Vec<Entry>,
    cursors: BTreeMap<NodeId, Cursor>,
}

#[derive(Debug)]
pub(super) struct Entry {
    at_ms: i64,
    pub(super) event: GroupEvent,
    /// The members that have reported the event, each with the [`Cursor::run`] of its report.
    pub(super) seen_by: BTreeMap<NodeId, u64>,
}

/// The newest event that was taken from a member.
#[derive(Debug)]
struct Cursor {
    /// Counts the restarts of the member that were noticed.
    run: u64,
    at_ms: i64,
    last: RecentEvent,
}

impl History {
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), entries: Vec::new(), cursors: BTreeMap::new() }
    }

    /// Adds the new ones among the events that `member` has listed at the time `at`.
    pub(super) fn add(&mut self, member: NodeId, events: &[RecentEvent], at: Instant) {
        let (Some(first), Some(last)) = (events.first(), events.last()) else { return };
        let now_ms = self.ms(at);
        let time =
            |it: &RecentEvent| now_ms - i64::try_from(it.age.as_millis()).unwrap_or(i64::MAX);
        let (mut run, mut taken, mut floor_ms) = (0, 0, i64::MIN);
        if let Some(cursor) = self.cursors.get(&member) {
            // After a restart the numbers begin again, so an event with the same number can be a later one.
            let known = events.iter().position(|it| {
                (it.number, &it.event) == (cursor.last.number, &cursor.last.event)
                    && time(it) <= cursor.at_ms + JITTER_MS
            });
            let has_restarted = known.is_none() && first.number <= cursor.last.number;
            run = cursor.run + u64::from(has_restarted);
            taken = known.map_or(0, |known| known + 1);
            floor_ms = cursor.at_ms;
        }
        for recent in &events[taken..] {
            self.merge(member, run, &recent.event, time(recent).max(floor_ms));
        }
        self.cursors.insert(member, Cursor { run, at_ms: time(last), last: last.clone() });
        self.entries.sort_by_key(|entry| entry.at_ms);
        self.entries.drain(..self.entries.len().saturating_sub(ENTRIES_MAX));
    }

    /// The entries with their ages in milliseconds, newest first.
    pub(super) fn entries(&self, now: Instant) -> impl Iterator<Item = (i64, &Entry)> {
        let now_ms = self.ms(now);
        self.entries.iter().rev().map(move |entry| (now_ms.saturating_sub(entry.at_ms), entry))
    }

    fn merge(&mut self, member: NodeId, run: u64, event: &GroupEvent, at_ms: i64) {
        let same =
            self.entries.iter_mut().filter(|it| it.is_reported_by(member, run, event, at_ms));
        let Some(entry) = same.min_by_key(|entry| entry.at_ms.abs_diff(at_ms)) else {
            let seen_by = BTreeMap::from([(member, run)]);
            return self.entries.push(Entry { at_ms, event: event.clone(), seen_by });
        };
        entry.at_ms = entry.at_ms.min(at_ms);
        entry.seen_by.insert(member, run);
        if precision(event) > precision(&entry.event) {
            entry.event = event.clone();
        }
    }

    fn ms(&self, at: Instant) -> i64 {
        i64::try_from(at.duration_since(self.origin).as_millis()).unwrap_or(i64::MAX)
    }
}

impl Entry {
    /// Whether the report of a member is about the occurrence that this entry stands for.
    fn is_reported_by(&self, member: NodeId, run: u64, event: &GroupEvent, at_ms: i64) -> bool {
        use GroupEvent::*;
        let is_first_report = self.seen_by.get(&member) != Some(&run);
        let is_near = self.at_ms.abs_diff(at_ms) <= SAME_OCCURRENCE_MS;
        match (event, &self.event) {
            _ if is_about_reporter(event) => false,
            // Ids are not used again, so each of these happens once.
            (MemberJoined { .. } | MemberRemoved { .. }, own) => event == own,
            // The leader of a group of replicas can demote a voter, and promote it again.
            (MemberPromoted { .. }, own) => event == own && is_first_report,
            // A member that starts learns of a leader that may have been elected long ago.
            (LeaderFound { .. }, own) => event == own && is_first_report,
            (LeaderLost { leader, .. }, LeaderLost { leader: own, .. }) => {
                leader == own && is_first_report && is_near
            }
            (_, own) => event == own && is_first_report && is_near,
        }
    }
}

/// Whether the event is about the member that reports it, and so differs from the same event of another member.
pub(super) fn is_about_reporter(event: &GroupEvent) -> bool {
    match event {
        GroupEvent::AlarmRaised { alarm } | GroupEvent::AlarmCleared { alarm } => {
            matches!(alarm, Alarm::SlowDisk | Alarm::DiskNearlyFull)
        }
        other => matches!(
            other,
            GroupEvent::Failed { .. } | GroupEvent::Missed { .. } | GroupEvent::Decided { .. }
        ),
    }
}

/// Members can name different causes for the loss of one leader. The entry keeps the cause that tells the most.
fn precision(event: &GroupEvent) -> u8 {
    match event {
        GroupEvent::LeaderLost { cause: LeaderLoss::LaterTerm, .. } => 0,
        GroupEvent::LeaderLost { cause: LeaderLoss::Silent, .. } => 1,
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::time::Duration;

    /// `member` answers in the second `now` with events of the given seconds.
    fn answer(history: &mut History, member: u64, now: u64, events: &[(u64, GroupEvent)]) {
        let recent = events.iter().zip(1..).map(|((at, event), number)| {
            let age = Duration::from_secs(now - at);
            serde_json::from_value(json!({ "number": number, "age": age, "event": event })).unwrap()
        });
        let at = history.origin + Duration::from_secs(now);
        history.add(member.into(), &recent.collect::<Vec<_>>(), at);
    }

    /// Each event with the number of members that have seen it.
    fn listed(history: &History) -> Vec<(GroupEvent, usize)> {
        history.entries.iter().map(|it| (it.event.clone(), it.seen_by.len())).collect()
    }

    fn found(leader: u64, term: u64) -> GroupEvent {
        GroupEvent::LeaderFound { leader: leader.into(), term }
    }

    fn lost(leader: u64, cause: LeaderLoss) -> GroupEvent {
        GroupEvent::LeaderLost { leader: leader.into(), cause }
    }

    #[test]
    fn reports_of_several_members_become_one_entry_with_the_best_cause() {
        let mut history = History::new();
        let (vague, ended) = (lost(1, LeaderLoss::LaterTerm), lost(1, LeaderLoss::ProcessEnded));
        for now in [60, 61] {
            answer(
                &mut history,
                2,
                now,
                &[(0, found(1, 1)), (50, vague.clone()), (50, found(3, 2))],
            );
            answer(
                &mut history,
                3,
                now,
                &[(1, found(1, 1)), (49, ended.clone()), (50, found(3, 2))],
            );
        }
        assert_eq!(listed(&history), [(found(1, 1), 2), (ended, 2), (found(3, 2), 2)]);
    }

    #[test]
    fn a_restart_keeps_the_old_events_and_adds_new_ones_with_the_same_numbers() {
        let mut history = History::new();
        let slow = GroupEvent::AlarmRaised { alarm: Alarm::SlowDisk };
        answer(&mut history, 2, 10, &[(0, found(1, 1)), (5, slow.clone())]);
        answer(&mut history, 2, 200, &[(100, found(1, 1)), (105, slow.clone())]);
        assert_eq!(listed(&history), [(found(1, 1), 1), (slow.clone(), 1), (slow, 1)]);
    }

    #[test]
    fn a_leader_that_is_lost_and_found_again_is_listed_again() {
        let mut history = History::new();
        let silent = lost(1, LeaderLoss::Silent);
        let events = [(0, found(1, 1)), (2, silent.clone()), (4, found(1, 1)), (6, silent.clone())];
        answer(&mut history, 2, 10, &events);
        answer(&mut history, 3, 10, &events);
        assert_eq!(listed(&history), events.map(|(_, event)| (event, 2)));
    }

    #[test]
    fn slow_disks_of_two_members_are_two_entries() {
        let mut history = History::new();
        for member in [1, 2] {
            answer(
                &mut history,
                member,
                1,
                &[(0, GroupEvent::AlarmRaised { alarm: Alarm::SlowDisk })],
            );
        }
        assert_eq!(history.entries.len(), 2);
    }

    #[test]
    fn only_the_newest_entries_are_kept() {
        let mut history = History::new();
        let events: Vec<_> = (1..=256).map(|term| (term, found(1, term))).collect();
        answer(&mut history, 1, 300, &events);
        answer(&mut history, 1, 301, &events);
        assert_eq!(history.entries.len(), ENTRIES_MAX);
        assert_eq!(history.entries.last().unwrap().event, found(1, 256));
    }
}
