//! What a replica knows about itself and about the other replicas. The replica shares it with its member, if it has one.
//! [`place`] has the zone and the host of a replica.

pub(crate) mod place;

use crate::anchor::link::AnchorLink;
use crate::anchor::rules::family_of;
use crate::api::locate::{
    AnchorReport, GroupOrigin, Presence, ReplicaDetails, ReplicaFaults, ReplicaOptions,
    ReplicaPresence,
};
use crate::poison::IgnorePoison;
use crate::raft::identity::{random_incarnation, random_u64, wall_clock};
use crate::types::{Alarm, LeaseId};
use crate::vec_map::VecMap;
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
    is_protected: AtomicBool,
    own: Mutex<OwnState>,
    others: Mutex<Reports>,
    /// Notified when a report has changed, so that the leader plans again.
    pub(super) reported: Notify,
    /// Notified when the replica should ask the others now, instead of after its pause.
    pub(crate) prompted: Notify,
}

/// The state of this replica.
#[derive(Debug, Default)]
pub(crate) struct OwnState {
    /// The address at which others reach this replica, once it is known.
    pub(crate) address: Option<String>,
    /// The incarnation with which this replica would become a member.
    pub(crate) incarnation: u64,
    /// Makes a replica that leaves report that its time is up, so the leader awaits no successor.
    pub(crate) must_leave_now: bool,
    pub(crate) group: Option<GroupOrigin>,
    /// The revision of the restored backup in the data folder, or 0.
    pub(crate) restored: u64,
    pub(crate) leaving_since: Option<Instant>,
    /// Set when the service has stopped its work. See [`is_draining`].
    pub(crate) is_draining: bool,
    pub(crate) leaderless_since: Option<Instant>,
    /// Set while this replica reaches no majority of the voters: how many of the reached replicas have a copy.
    pub(crate) majority_lost: Option<u32>,
    pub(crate) saw_two_groups: Option<Instant>,
    pub(crate) told_to_refound: Option<Instant>,
    /// While `majority_lost` is set: why an operator's request to refound would have no effect.
    pub(crate) refounding_obstacle: Option<String>,
    /// The longest time to live among the group's sessions, according to the latest leader.
    pub(crate) longest_session: Duration,
    /// See [`ReplicaDetails::deleted`].
    pub(crate) deleted: Option<Vec<String>>,
    /// The address of a leader of this name without an anchor that has called this replica.
    pub(crate) unanchored_caller: Option<String>,
    /// Set while the replica has no member because of its disk.
    pub(crate) has_no_copy: bool,
    pub(crate) is_cut_off: bool,
    /// When this process has found that the previous one on its folder did not shut down.
    pub(crate) found_crash: Option<Instant>,
    /// The incarnation of that process's member, and its sessions.
    pub(crate) earlier_sessions: Option<(u64, Vec<LeaseId>)>,
    /// When this replica's group has lost a replica, unless one has joined since.
    pub(crate) lost_replica: Option<Instant>,
    /// Likewise, when the record has last had the note of a replica that is cut off.
    pub(crate) read_cut_off: Option<Instant>,
    /// When a replica has last joined this leader.
    pub(crate) gained_replica: Option<Instant>,
    /// When a replica without a copy has last reported to this leader.
    pub(crate) heard_no_copy: Option<Instant>,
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
        options: ReplicaOptions,
        host: String,
        anchor: Option<Arc<AnchorLink>>,
    ) -> Self {
        let own = OwnState { incarnation: random_incarnation(), ..OwnState::default() };
        Self {
            name,
            process: random_u64(),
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
        let crashed_ago = own.found_crash.map(|at| at.elapsed());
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
            sees_two_groups: is_recent(own.saw_two_groups),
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
                anchor: self.anchor.as_ref().map(|anchor| AnchorReport {
                    permit_left: anchor.permit_left(own.group.map_or(0, |it| it.id)),
                    nonces: anchor.rules().nonces().to_vec(),
                }),
            },
        }
    }

    fn is_within(&self, at: Option<Instant>, heartbeats: u32) -> bool {
        at.is_some_and(|at| at.elapsed() < self.heartbeats(heartbeats))
    }

    /// The alarms about other replicas and their stores.
    pub(crate) fn alarms(&self, leads: bool) -> impl Iterator<Item = Alarm> + use<> {
        let differ =
            self.anchor.as_ref().is_some_and(|it| it.rules().stores_differ(Instant::now()));
        let own = self.own();
        let has_no_copy = self.is_within(own.heard_no_copy, CLIENT_HEARTBEATS);
        // A replica that is cut off repeats its note once in a short permit.
        let noted = self.anchor.as_ref().zip(own.read_cut_off);
        let is_cut_off = noted.is_some_and(|(anchor, at)| at.elapsed() < anchor.short_permit() * 2);
        let has_vanished = !has_no_copy && self.is_within(own.lost_replica, FAULT_HEARTBEATS);
        let is_lost = leads && (is_cut_off || has_vanished);
        let all = [
            (Alarm::StoresDiffer, differ),
            (Alarm::NoCopy, has_no_copy),
            (Alarm::ReplicaLost, is_lost),
        ];
        all.into_iter().filter_map(|(alarm, holds)| holds.then_some(alarm))
    }

    /// Keeps those parts of the leader's report that this replica needs when that leader is gone.
    pub(crate) fn note_leader(&self, details: &ReplicaDetails) {
        self.own().longest_session = details.longest_session;
        self.set_protected(details.is_protected);
        self.reports().set_silences(&details.silent);
    }

    /// Whether a member of `own` serves the clients of `group`, because one of the two has replaced
    /// the other through the anchor. The earlier one has no permit, so it can only seem to lag.
    pub(crate) fn shares_clients(&self, own: u128, group: u128) -> bool {
        self.anchor.is_some() && family_of(own) == family_of(group)
    }

    /// Whether this replica has a leader that cannot serve, because the anchor's permit has ended.
    pub(crate) fn lacks_permit(&self) -> bool {
        let own = self.own();
        let led = own.group.filter(|_| own.leaderless_since.is_none());
        self.anchor.as_ref().zip(led).is_some_and(|(anchor, group)| anchor.lacks_permit(group.id))
    }

    /// Whether the leader has told a replica to join that has not reported as a member yet.
    pub(crate) fn awaits_member(&self) -> bool {
        !self.reports().invited.is_empty()
    }

    /// Marks this replica as leaving the group, or as staying.
    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        let mut own = self.own();
        own.leaving_since = is_leaving.then(|| own.leaving_since.unwrap_or_else(Instant::now));
        self.reported.notify_one();
    }

    /// Tells the leader that this replica [drains](is_draining).
    pub(crate) fn begin_drain(&self) {
        self.own().is_draining = true;
        self.reported.notify_one();
        self.prompted.notify_one();
    }

    /// Forgets the reports, after this replica's member has stopped. The ids in them may belong to another group.
    pub(crate) fn forget_reports(&self) {
        *self.reports() = Reports::default();
    }

    /// Takes the incarnation `new`, if this replica has no group and has the incarnation `old`.
    pub(crate) fn reserve(&self, (old, new): (u64, u64)) {
        let mut own = self.own();
        if own.group.is_none() && own.incarnation == old {
            own.incarnation = new;
        }
    }

    /// Makes this replica a founder of `group`, if it has no group and still has the reserved `incarnation`.
    pub(crate) fn commit_to(&self, group: GroupOrigin, incarnation: u64) -> bool {
        let mut own = self.own();
        let is_reserved = own.group.is_none() && own.incarnation == incarnation;
        own.group = own.group.or(is_reserved.then_some(group));
        is_reserved
    }

    /// Notes whether `other` belongs to a second working group of this name. The leader of this replica's own group may
    /// report that too, because only the leader asks all listed replicas.
    pub(crate) fn look_for_two_groups(&self, other: &Presence) {
        let mut own = self.own();
        let (Some(group), Some(its)) = (own.group, other.group) else { return };
        let is_second = match its.id == group.id {
            true => {
                let reports_it = other.replica.as_ref().is_some_and(|it| it.sees_two_groups);
                reports_it && other.leads() && other.process != self.process
            }
            // The anchor lets only one of the two serve.
            false if self.anchor.is_some() && other.anchor().is_some() => false,
            false => {
                other.name == self.name && !its.is_related_to(group) && other.leader().is_some()
            }
        };
        if is_second {
            own.saw_two_groups = Some(Instant::now());
        }
    }

    /// Whether a member has reported other numbers of voters or learners than this replica has, or another time for a
    /// refounding.
    pub(crate) fn options_differ(&self) -> bool {
        let shared = |it: &ReplicaOptions| (it.voters, it.learners, it.refound_after);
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
