//! Makes probes from short descriptions of replicas, and shows the machine's steps as text.

use crate::anchor::objects::{AnchorRecord, DataPosition, RecordPhase};
use crate::anchor::rules::AnchorRules;
use crate::api::locate::{
    AnchorReport, GroupOrigin, Instruction, LastEntry, Located, MemberPresence, Presence,
    ReplicaOptions, ReplicaPresence,
};
use crate::error::Reason;
use crate::raft::identity::{BootstrapRecord, Founder};
use crate::replica::machine::ReplicaMachine;
use crate::replica::machine::leaving::{self, LeavingMember, LeavingStep};
use crate::replica::machine::observed::{Observed, RolloutState, ServedBy};
use crate::replica::machine::steps::{
    Awaiting, Conclusion, Following, FoundingReason, ReplicaStep,
};
use crate::replica::probe::Probe;
use crate::replica::roster::OwnState;
use crate::wire::PortState;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const GROUP: GroupOrigin = GroupOrigin { id: 7 << 64 | 9, revision: 100 };
/// A later group that is not related to [`GROUP`].
pub(super) const OTHER: GroupOrigin = GroupOrigin { id: 1 << 64 | 2, revision: 300 };
pub(super) const ENTRY: LastEntry = LastEntry { term: 1, leader: 1, index: 10 };
pub(super) const SECOND: Duration = Duration::from_secs(1);
const PERMIT: Duration = Duration::from_secs(30);

fn options() -> ReplicaOptions {
    ReplicaOptions { heartbeat: SECOND / 5, expect: 3, voters: 3, ..Default::default() }
}

/// A replica. Its number is its process, its member id, and a part of its address.
#[derive(Clone)]
pub(super) struct Described {
    answer: Located,
    error: Option<Reason>,
    offered: Option<u64>,
}

pub(super) fn vacant(process: u64) -> Described {
    let replica = Some(ReplicaPresence { options: options(), clock: 5000, ..Default::default() });
    let callee =
        Presence { process, address: format!("h{process}:1"), replica, ..Default::default() };
    Described { answer: Located { callee, ..Default::default() }, error: None, offered: None }
}

pub(super) fn silent(process: u64) -> Described {
    Described { error: Some(Reason::ConnectionLost), ..vacant(process) }
}

/// A process of a version that the replica cannot talk to.
pub(super) fn too_old(process: u64) -> Described {
    let detail = "too old".to_owned();
    Described { error: Some(Reason::VersionsDiffer { detail }), ..vacant(process) }
}

pub(super) fn client(process: u64) -> Described {
    vacant(process).of(GROUP)
}

/// A member that knows no leader. The voters are 1, 2 and 3.
pub(super) fn member(id: u64) -> Described {
    let voters = vec![vec![1, 2, 3]];
    let member = MemberPresence { id, last_entry: Some(ENTRY), voters, ..Default::default() };
    client(id).with_member(|own| *own = member)
}

pub(super) fn leader(id: u64) -> Described {
    follower(id, id)
}

pub(super) fn follower(id: u64, leader: u64) -> Described {
    member(id).with_member(|member| member.leader = Some((leader, format!("h{leader}:1"))))
}

/// The record of [`GROUP`], which has saved all that its members have.
pub(super) fn record(nonce: u64) -> AnchorRecord {
    AnchorRecord {
        nonce,
        phase: RecordPhase::Serving,
        group: Some(GROUP.into()),
        permit_ms: 30_000,
        members: Vec::from_iter((1..=3).map(|id| format!("h{id}:1"))),
        saved: Some(DataPosition::new(GROUP, ENTRY)),
        ..Default::default()
    }
}

impl Described {
    fn with_member(mut self, change: impl FnOnce(&mut MemberPresence)) -> Self {
        change(self.answer.callee.member.get_or_insert_default());
        self
    }

    fn with_report(mut self, change: impl FnOnce(&mut ReplicaPresence)) -> Self {
        change(self.answer.callee.replica.get_or_insert_default());
        self
    }

    pub(super) fn of(mut self, group: GroupOrigin) -> Self {
        self.answer.callee.group = Some(group);
        self
    }

    pub(super) fn says(mut self, instruction: Instruction) -> Self {
        self.answer.instruction = Some(instruction);
        self
    }

    pub(super) fn offers(self, nonce: u64) -> Self {
        Self { offered: Some(nonce), ..self }
    }

    pub(super) fn of_two(self) -> Self {
        self.with_member(|member| member.voters = vec![vec![1, 2]])
    }

    pub(super) fn at_index(self, index: u64) -> Self {
        self.with_member(|member| member.last_entry = Some(LastEntry { index, ..ENTRY }))
    }

    pub(super) fn without_disk(self) -> Self {
        self.with_report(|report| report.details.faults.lacks_disk = true)
    }

    pub(super) fn restored(self) -> Self {
        self.with_report(|report| report.restored = 50)
    }

    pub(super) fn blank(self) -> Self {
        self.with_member(|member| {
            member.is_blank = true;
            member.last_entry = None;
            member.voters.clear();
        })
    }

    pub(super) fn without_address(mut self) -> Self {
        self.answer.callee.address.clear();
        self
    }

    /// The same replica at the address `moved<process>:1`, which the record lacks.
    pub(super) fn moved(mut self) -> Self {
        self.answer.callee.address = format!("moved{}:1", self.answer.callee.process);
        self
    }

    pub(super) fn seeing_split_brain(self) -> Self {
        self.with_report(|report| report.sees_split_brain = true)
    }

    /// The first founder, whose record names the incarnation that all described replicas have.
    pub(super) fn founding(mut self) -> Self {
        let founders = vec![Founder { address: "h2:1".into(), incarnation: 0 }];
        let record = BootstrapRecord { group: GROUP.id, name: String::new(), founders, base: None };
        self.answer.founding = Some(crate::codec::encode(&record).into());
        self
    }

    pub(super) fn told_to_refound(self) -> Self {
        self.with_report(|report| report.is_told_to_refound = true)
    }
}

/// Stands in for the driver of a replica that is starting.
pub(super) struct Transcript {
    pub(super) machine: ReplicaMachine,
    pub(super) own: Described,
    has_list: bool,
    pub(super) revision: u64,
    /// What the replica reads from its anchor once a second.
    pub(super) record: Option<AnchorRecord>,
    pub(super) silent_for: Duration,
    pub(super) stalled_for: Option<Duration>,
    pub(super) rollout: RolloutState,
    pub(super) served_by: Option<ServedBy>,
    pub(super) knows_store: bool,
    pub(super) accepts_data_loss: bool,
    pub(super) is_directory_durable: bool,
    pub(super) has_asked_all: bool,
    pub(super) is_last: bool,
    pub(super) rules: Option<AnchorRules>,
    began: Instant,
    now: Instant,
    leaderless_since: Option<Instant>,
}

impl Transcript {
    pub(super) fn of(own: Described) -> Self {
        let began = Instant::now();
        Self {
            machine: ReplicaMachine::default(),
            own,
            has_list: true,
            revision: 0,
            record: None,
            silent_for: Duration::ZERO,
            stalled_for: None,
            rollout: RolloutState::Holds,
            served_by: None,
            knows_store: false,
            accepts_data_loss: false,
            is_directory_durable: false,
            has_asked_all: true,
            is_last: false,
            rules: None,
            began,
            now: began,
            leaderless_since: None,
        }
    }

    pub(super) fn anchored(own: Described, record: AnchorRecord) -> Self {
        let rules = Some(AnchorRules::new(String::new(), PERMIT, PERMIT / 6, false));
        Self { record: Some(record), rules, has_list: false, ..Self::of(own) }
    }

    /// A replica with both an anchor and a list.
    pub(super) fn adopting(own: Described, record: AnchorRecord) -> Self {
        let rules = Some(AnchorRules::new(String::new(), PERMIT, PERMIT / 6, true));
        Self { record: Some(record), rules, ..Self::of(own) }
    }

    pub(super) fn rules(&mut self) -> &mut AnchorRules {
        self.rules.as_mut().unwrap()
    }

    /// Checks the steps of a probe that ends at `second`, apart from the routine ones.
    #[track_caller]
    pub(super) fn at<const N: usize>(&mut self, second: u32, others: [Described; N], steps: &str) {
        let taken = self.next(second, others.into());
        let mut shown: Vec<String> =
            taken.iter().filter(|step| !is_routine(step)).map(show).collect();
        // Each probe without a leader begins with this step.
        if shown.len() > 1 {
            shown.retain(|step| step != "wait for Peers");
        }
        assert_eq!(shown.join(", "), steps);
    }

    /// Checks the phase after a probe, and all its steps.
    #[track_caller]
    pub(super) fn in_full<const N: usize>(
        &mut self,
        second: u32,
        others: [Described; N],
        text: &str,
    ) {
        let steps = self.next(second, others.into());
        assert_eq!(format!("{}: {}", self.phase(), show_all(&steps)), text);
    }

    pub(super) fn phase(&self) -> String {
        head(&format!("{:?}", self.machine.phase))
    }

    /// Checks the steps of a replica with a list, when the connections to `h2` have this result.
    #[track_caller]
    pub(super) fn checks_ports(
        &mut self,
        second: u32,
        other: Described,
        port: PortState,
        text: &str,
    ) {
        self.now = self.began + SECOND * second;
        let probe = self.probe(vec![silent(2), other]);
        let seen = self.observe(&probe);
        let ports = [("h2:1".to_owned(), port)].into_iter().collect();
        let are_needed = crate::replica::machine::readiness::PortChecks::are_needed(&seen);
        let steps = self.machine.ports.next(&seen, are_needed.then_some(&ports));
        self.take(&steps);
        assert_eq!(show_all(&steps), text);
    }

    pub(super) fn next(&mut self, second: u32, others: Vec<Described>) -> Vec<ReplicaStep> {
        if let (Some(rules), Some(record)) = (&mut self.rules, &self.record) {
            for second in (self.now - self.began).as_secs() as u32..=second {
                rules.note_record(self.began + SECOND * second, record.clone(), Some("v".into()));
            }
        }
        self.now = self.began + SECOND * second;
        let probe = self.probe(others);
        let steps = self.machine.next(&self.observe(&probe), self.rules.as_mut());
        let lacks_leader =
            steps.iter().any(|step| matches!(step, ReplicaStep::Report(Conclusion::NoLeader)));
        self.leaderless_since = lacks_leader.then(|| self.leaderless_since.unwrap_or(self.now));
        self.take(&steps);
        steps
    }

    fn take(&mut self, steps: &[ReplicaStep]) {
        for step in steps {
            match step {
                ReplicaStep::ReleaseIfSaved => self.rollout = RolloutState::Released,
                ReplicaStep::SetRollout(state) => self.rollout = *state,
                ReplicaStep::WriteNotes(swap) => self.record = Some(swap.record.clone()),
                _ => {}
            }
        }
    }

    /// The decision of a shutdown. Without `other`, the probe is that of a leader.
    pub(super) fn leaves(&mut self, other: Option<Described>) -> LeavingStep {
        if let (Some(rules), Some(record)) = (&mut self.rules, &self.record) {
            rules.note_record(self.now, record.clone(), Some("v".into()));
        }
        let probe = other.map_or_else(Probe::default, |other| self.probe(vec![other]));
        let member = LeavingMember { is_last: self.is_last, reaches_store: true };
        leaving::next(&self.observe(&probe), self.rules.as_ref(), member)
    }

    fn answer(&self, mut replica: Described) -> Located {
        if let Some(report) = &mut replica.answer.callee.replica {
            let nonces = Vec::from_iter(replica.offered);
            report.details.anchor = self.rules.as_ref().map(|_| AnchorReport {
                permit_left: PERMIT,
                nonces,
                timeline: None,
            });
            report.leaderless_for = self.now - self.leaderless_since.unwrap_or(self.now);
        }
        replica.answer
    }

    fn probe(&self, others: Vec<Described>) -> Probe {
        let ask = |replica: Described| {
            let address = replica.answer.callee.address.clone();
            if let Some(reason) = replica.error.clone() {
                return (address, Err(reason.into()));
            }
            (address, Ok(self.answer(replica)))
        };
        let asked = others.into_iter().chain([self.own.clone()]).map(ask).collect();
        Probe { has_asked_all: self.has_asked_all, ..Probe::new("", asked, None) }
    }

    pub(super) fn observe<'a>(&self, probe: &'a Probe) -> Observed<'a> {
        let own = self.answer(self.own.clone()).callee;
        let state = OwnState {
            address: Some(own.address.clone()),
            leaderless_since: self.leaderless_since,
            ..OwnState::default()
        };
        Observed {
            asked: self.now,
            now: self.now,
            probe,
            options: options(),
            has_list: self.has_list,
            list_name: "peers".into(),
            is_directory_durable: self.is_directory_durable,
            accepts_data_loss: self.accepts_data_loss,
            own,
            state,
            revision: self.revision,
            served_by: self.served_by,
            has_started: false,
            rollout: self.rollout,
            has_been_ready: false,
            knows_store: self.knows_store,
            silent_for: self.silent_for,
            stalled_for: self.stalled_for,
            leads_with_full_disk: false,
            is_stopping: false,
            record_error: None,
        }
    }
}

/// The steps that only [`Transcript::in_full`] shows.
fn is_routine(step: &ReplicaStep) -> bool {
    match step {
        ReplicaStep::Report(conclusion) => !matches!(conclusion, Conclusion::NoMajority { .. }),
        ReplicaStep::Follow(_, Following::Stay)
        | ReplicaStep::SetRollout(_)
        | ReplicaStep::ReleaseIfSaved
        | ReplicaStep::WriteNotes(_)
        | ReplicaStep::FollowSavedState
        | ReplicaStep::ServeWithoutLeader
        | ReplicaStep::RenewPatience => true,
        _ => false,
    }
}

fn head(text: &str) -> String {
    text.split([':', '(']).next().unwrap_or_default().to_owned()
}

fn show_all(steps: &[ReplicaStep]) -> String {
    steps.iter().map(show).collect::<Vec<_>>().join(", ")
}

fn show(step: &ReplicaStep) -> String {
    match step {
        ReplicaStep::Found(FoundingReason::NoGroup) => "found with all vacant replicas".into(),
        ReplicaStep::Found(FoundingReason::Named(_)) => "found as named".into(),
        ReplicaStep::Found(FoundingReason::Survivor { first_revision, tail, .. }) => {
            format!("refound at {first_revision} and {tail:?} the tail")
        }
        ReplicaStep::Found(FoundingReason::Claim(claim)) => format!("claim: {:?}", claim.reason),
        ReplicaStep::Enter(_) => "enter".into(),
        ReplicaStep::Follow(_, following) => format!("{following:?}"),
        ReplicaStep::LeaveGroup(why) => format!("leave: {}", head(&format!("{why:?}"))),
        ReplicaStep::ServeIfCaughtUp => "serve".into(),
        ReplicaStep::ServeWithoutLeader => "serve without a leader".into(),
        ReplicaStep::ReadRecord => "read the record".into(),
        ReplicaStep::WriteNotes(_) => "write notes".into(),
        ReplicaStep::SetRollout(state) => format!("{state:?}"),
        ReplicaStep::ReleaseIfSaved => "Released if saved".into(),
        ReplicaStep::FollowSavedState => "follow the saved state".into(),
        ReplicaStep::GiveUpDisk(_) => "give up the disk".into(),
        ReplicaStep::Wait(Awaiting::Sessions { left }) => format!("wait {left:?} for sessions"),
        ReplicaStep::Wait(awaiting) => format!("wait for {awaiting:?}"),
        ReplicaStep::RenewPatience => "renew the patience".into(),
        ReplicaStep::Report(Conclusion::Leader(_)) => "leader".into(),
        ReplicaStep::Report(Conclusion::NoLeader) => "no leader".into(),
        ReplicaStep::Report(Conclusion::Majority) => "majority".into(),
        ReplicaStep::Report(Conclusion::NoMajority { obstacle, .. }) => match obstacle {
            Some(obstacle) => format!("no majority: {}", head(obstacle)),
            None => "no majority".into(),
        },
        ReplicaStep::Report(Conclusion::Deleted(None)) => "no proof".into(),
        ReplicaStep::Report(Conclusion::Deleted(Some(addresses))) => {
            format!("deleted [{}]", addresses.join(" "))
        }
        ReplicaStep::Fail(error) => format!("fail: {}", head(&error.to_string())),
    }
}
