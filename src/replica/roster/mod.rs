//! What a replica knows about itself and about the other replicas. The replica shares it with its member, if it has one.
//! [`own_state`] has its own state, and [`place`] the zone and the host of a replica.

mod own_state;
pub(crate) mod place;
mod writers;

pub(crate) use own_state::{LostMajority, OwnState};

use crate::anchor::link::AnchorLink;
use crate::api::locate::{
    AnchorReport, GroupOrigin, Presence, ReplicaDetails, ReplicaFaults, ReplicaOptions,
    ReplicaPresence,
};
use crate::raft::identity::{random_incarnation, wall_clock};
use crate::types::Alarm;
use crate::util::backoff::random;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use place::Place;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A replica reports to the leader at this interval, in heartbeats.
pub(crate) const REPORT_HEARTBEATS: u32 = 5;
/// The leader looks for other groups among the listed replicas at this interval, in heartbeats.
pub(crate) const SEARCH_HEARTBEATS: u32 = 25;
/// The leader forgets a client replica that has not reported for this many heartbeats.
const CLIENT_HEARTBEATS: u32 = 3 * REPORT_HEARTBEATS;
/// The leader keeps a place for a replica that it has told to join, for this many heartbeats.
const INVITED_HEARTBEATS: u32 = 25;
/// A sign of another group, and an operator's request to refound, count for this many heartbeats.
pub(crate) const REMEMBERED_HEARTBEATS: u32 = 3 * SEARCH_HEARTBEATS;
/// A crash, and the loss of a replica, count for this many heartbeats: ten minutes by default.
const FAULT_HEARTBEATS: u32 = 3000;
/// The least time that a replica reports from its shutdown on. Messages have no smaller unit.
const LEAVING_MIN: Duration = Duration::from_millis(1);

/// Whether the replica *drains*: it will leave, but still needs the group until its shutdown.
pub(super) fn is_draining(report: &ReplicaPresence) -> bool {
    report.leaving_for == Some(Duration::ZERO)
}

/// The options and the state of this replica, and the latest reports of the others.
#[derive(Debug)]
pub(crate) struct Roster {
    pub(crate) name: String,
    /// A random number that identifies this process.
    pub(crate) process: u64,
    pub(crate) options: ReplicaOptions,
    host: String,
    pub(crate) anchor: Option<Arc<AnchorLink>>,
    /// See [`ReplicaDetails::is_protected`].
    pub(super) is_protected: AtomicBool,
    own: Mutex<OwnState>,
    others: Mutex<Reports>,
    /// Notified when a report has changed, so that the leader plans again.
    pub(super) reported: Notify,
    /// Notified when the replica should ask the others now, instead of after its pause.
    pub(crate) prompted: Notify,
}

/// The latest reports of other replicas of this group.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// By member id.
    pub(super) members: VecMap<u64, ReplicaPresence>,
    /// The replicas that are not members, by process, with the times of their first and their latest report.
    pub(super) clients: VecMap<u64, (Instant, Instant)>,
    /// The replicas that were told to join and are not members yet, by incarnation, with their
    /// places and the times of the instructions.
    pub(super) invited: VecMap<u64, (Place, Instant)>,
    /// The members that have not answered the latest leader. Each has the length of its silence,
    /// and the time at which that length was noted. A new leader continues these times.
    silent: VecMap<u64, (Duration, Instant)>,
    /// A term of this leader, and since when it has known each member in that term. A member that has never answered
    /// counts as silent since then.
    known_since: (u64, VecMap<u64, Instant>),
}

impl Reports {
    /// Records the report of a client replica. Returns the time since its first report.
    pub(super) fn note_client(&mut self, process: u64) -> Duration {
        let now = Instant::now();
        let (first, latest) = self.clients.get_or_insert_with(process, || (now, now));
        *latest = now;
        now - *first
    }

    /// The members that have not answered the latest leader, and for how long.
    pub(super) fn silences(&self) -> impl Iterator<Item = (u64, Duration)> {
        self.silent.iter().map(|(id, (before, at))| (*id, before.saturating_add(at.elapsed())))
    }

    pub(super) fn set_silences(&mut self, silences: &[(u64, Duration)]) {
        self.silent = silences.iter().map(|(id, time)| (*id, (*time, Instant::now()))).collect();
    }

    /// Forgets the reports of former members. Returns for how long the leader of `term` has known each of `members`.
    pub(crate) fn follow(
        &mut self,
        term: u64,
        members: impl Iterator<Item = u64>,
    ) -> Vec<(u64, Duration)> {
        let (known_in, before) = std::mem::take(&mut self.known_since);
        let since = |id| before.get(&id).filter(|_| known_in == term).copied();
        let known: VecMap<_, _> =
            members.map(|id| (id, since(id).unwrap_or_else(Instant::now))).collect();
        self.members.retain(|id, _| known.contains_key(id));
        self.known_since = (term, known);
        self.known_since.1.iter().map(|(id, since)| (*id, since.elapsed())).collect()
    }
}

impl Roster {
    pub(crate) fn new(
        name: String,
        address: Option<String>,
        options: ReplicaOptions,
        host: String,
        anchor: Option<Arc<AnchorLink>>,
    ) -> Self {
        let own = OwnState { address, incarnation: random_incarnation(), ..OwnState::default() };
        Self {
            name,
            process: random(),
            options,
            host,
            anchor,
            is_protected: AtomicBool::new(false),
            own: Mutex::new(own),
            others: Mutex::default(),
            reported: Notify::new(),
            prompted: Notify::new(),
        }
    }

    pub(crate) fn own(&self) -> MutexGuard<'_, OwnState> {
        self.own.lock().ignore_poison()
    }

    /// The reports, without the outdated ones.
    pub(super) fn reports(&self) -> MutexGuard<'_, Reports> {
        let mut reports = self.others.lock().ignore_poison();
        let now = Instant::now();
        let [client, invited] =
            [CLIENT_HEARTBEATS, INVITED_HEARTBEATS].map(|it| self.heartbeats(it));
        reports.clients.retain(|_, (_, at)| now - *at < client);
        reports.invited.retain(|_, (_, at)| now - *at < invited);
        reports
    }

    pub(crate) fn is_protected(&self) -> bool {
        self.is_protected.load(Ordering::Relaxed)
    }

    pub(crate) fn set_protected(&self, is_protected: bool) {
        self.is_protected.store(is_protected, Ordering::Relaxed);
    }

    /// Notes that the service is protected, if another of its replicas says so.
    pub(crate) fn learn_protection(&self, other: &Presence) {
        if other.name == self.name
            && other.replica.as_ref().is_some_and(|it| it.details.is_protected)
        {
            self.set_protected(true);
        }
    }

    pub(crate) fn heartbeats(&self, count: u32) -> Duration {
        self.options.heartbeat * count
    }

    /// What this replica says about itself, without the part that only a member has.
    pub(crate) fn presence(&self) -> Presence {
        let (replica, own) = (Some(self.report()), self.own());
        Presence {
            process: self.process,
            name: self.name.clone(),
            // A leader of any version invites no replica without an address.
            address: own.address.clone().filter(|_| !own.has_no_copy).unwrap_or_default(),
            incarnation: own.incarnation,
            group: own.group,
            member: None,
            replica,
        }
    }

    /// The options and the state of this replica, as the others learn them.
    pub(crate) fn report(&self) -> ReplicaPresence {
        let (own, remembered) = (self.own(), self.heartbeats(REMEMBERED_HEARTBEATS));
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < remembered);
        let crashed_ago = own.earlier_process.as_ref().map(|earlier| earlier.found.elapsed());
        let leaving_for = match own.leaving_since {
            Some(_) if own.must_leave_now => Some(self.options.leave_within.max(LEAVING_MIN)),
            Some(since) => Some(since.elapsed().max(LEAVING_MIN)),
            None => own.is_draining.then_some(Duration::ZERO),
        };
        ReplicaPresence {
            options: self.options.clone(),
            clock: wall_clock(),
            restored: own.restored,
            leaving_for,
            leaderless_for: own.leaderless_since.map_or(Duration::ZERO, |since| since.elapsed()),
            sees_split_brain: is_recent(own.saw_split_brain),
            is_told_to_refound: is_recent(own.told_to_refound),
            details: ReplicaDetails {
                host: self.host.clone(),
                longest_session: own.longest_session,
                silent: Vec::new(),
                deleted: own.deleted.clone(),
                is_protected: self.is_protected(),
                faults: ReplicaFaults {
                    lacks_disk: own.has_no_copy,
                    lacks_store: self.anchor.as_ref().is_some_and(|it| it.record_error().is_some()),
                    crashed_ago: crashed_ago.filter(|it| *it < self.heartbeats(FAULT_HEARTBEATS)),
                },
                anchor: self.anchor.as_ref().map(|anchor| {
                    let rules = anchor.rules();
                    let group = own.group.map_or(0, |group| group.id);
                    AnchorReport {
                        permit_left: rules.permit_left(Instant::now(), group),
                        nonces: rules.nonces().to_vec(),
                        timeline: rules.timeline(),
                    }
                }),
            },
        }
    }

    /// Tells the anchor's rules which timeline of the store `node` uses.
    pub(crate) fn compare_timelines(&self, node: &Presence) {
        if let (Some(anchor), Some(report)) = (&self.anchor, node.anchor())
            && node.name == self.name
            && node.process != self.process
        {
            anchor.rules().note_other_replica(Instant::now(), report);
        }
    }

    fn is_within(&self, at: Option<Instant>, heartbeats: u32) -> bool {
        at.is_some_and(|at| at.elapsed() < self.heartbeats(heartbeats))
    }

    /// The alarms about other replicas and their stores.
    pub(crate) fn alarms_about_others(&self, leads: bool) -> impl Iterator<Item = Alarm> + use<> {
        let differ =
            self.anchor.as_ref().is_some_and(|it| it.rules().stores_differ(Instant::now()));
        let own = self.own();
        let has_no_copy = self.is_within(own.heard_no_copy, CLIENT_HEARTBEATS);
        // A replica that is cut off repeats its note once in a short permit.
        let noted = self.anchor.as_ref().zip(own.read_cut_off);
        let is_cut_off = noted.is_some_and(|(anchor, at)| at.elapsed() < anchor.short_permit() * 2)
            && own.is_after_last_join(own.read_cut_off);
        let has_vanished = !has_no_copy
            && self.is_within(own.lost_replica, FAULT_HEARTBEATS)
            && own.is_after_last_join(own.lost_replica);
        let is_lost = leads && (is_cut_off || has_vanished);
        let all = [
            (Alarm::StoresDiffer, differ),
            (Alarm::NoCopy, has_no_copy),
            (Alarm::ReplicaLost, is_lost),
        ];
        all.into_iter().filter_map(|(alarm, holds)| holds.then_some(alarm))
    }

    /// Whether this replica has a leader that cannot serve, because the anchor's permit has ended.
    pub(crate) fn lacks_permit(&self) -> bool {
        let anchored = self.anchor.as_ref().zip(self.led_group());
        anchored.is_some_and(|(anchor, group)| anchor.lacks_permit(group.id))
    }

    /// The replica's group, unless that lacks a leader.
    pub(crate) fn led_group(&self) -> Option<GroupOrigin> {
        let own = self.own();
        if own.leaderless_since.is_none() { own.group } else { None }
    }

    /// Whether the leader has told a replica to join that has not reported as a member yet.
    pub(crate) fn awaits_member(&self) -> bool {
        !self.reports().invited.is_empty()
    }

    /// Forgets the reports, after this replica's member has stopped. The ids in them may belong to another group.
    pub(crate) fn forget_reports(&self) {
        *self.reports() = Reports::default();
    }

    /// Notes whether `other` belongs to a second working group of this name. The leader of this replica's own group may
    /// report that too, because only the leader asks all listed replicas.
    pub(crate) fn look_for_split_brain(&self, other: &Presence) {
        let (Some(group), Some(its)) = (self.own().group, other.group) else { return };
        let is_second = match its.id == group.id {
            true => {
                let reports_it = other.replica.as_ref().is_some_and(|it| it.sees_split_brain);
                reports_it && other.leads() && other.process != self.process
            }
            // The anchor lets only one of the two serve.
            false if self.anchor.is_some() && other.anchor().is_some() => false,
            false => {
                other.name == self.name && !its.is_related_to(group) && other.leader().is_some()
            }
        };
        if is_second {
            self.set_split_brain(true);
        }
    }

    /// Whether a member has reported other numbers of voters or learners than this replica has.
    pub(crate) fn options_differ(&self) -> bool {
        let shared = |it: &ReplicaOptions| (it.voters, it.learners);
        self.reports().members.values().any(|it| shared(&it.options) != shared(&self.options))
    }

    /// Records the report of a member.
    pub(crate) fn note_member(&self, id: u64, report: &ReplicaPresence) {
        let before = self.reports().members.insert(id, report.clone());
        let phase = |report: &ReplicaPresence| report.leaving_for.map(|time| time.is_zero());
        if before.is_none_or(|before| phase(&before) != phase(report)) {
            self.reported.notify_one();
        }
    }
}
