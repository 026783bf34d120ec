//! Makes rounds from short descriptions of replicas, and shows the steps of a course as text.

use crate::anchor::objects::{AnchorRecord, CopyPosition, RecordPhase};
use crate::anchor::rules::AnchorRules;
use crate::api::locate::{
    AnchorReport, GroupOrigin, Instruction, LastEntry, Located, MemberPresence, Presence,
    ReplicaOptions, ReplicaPresence,
};
use crate::error::Reason;
use crate::replica::course::leaving::{self, Closable, Parting};
use crate::replica::course::steps::{Awaiting, Conclusion, Following, Ground, Observed, PilotStep};
use crate::replica::course::{Course, CourseOptions};
use crate::replica::round::Round;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const GROUP: GroupOrigin = GroupOrigin { id: 7 << 64 | 9, revision: 100 };
/// A later group that is not related to [`GROUP`].
pub(super) const OTHER: GroupOrigin = GroupOrigin { id: 1 << 64 | 2, revision: 300 };
const ENTRY: LastEntry = LastEntry { term: 1, leader: 1, index: 10 };
pub(super) const SECOND: Duration = Duration::from_secs(1);
const PERMIT: Duration = Duration::from_secs(30);

fn options() -> ReplicaOptions {
    ReplicaOptions { heartbeat: SECOND / 5, expect: 3, voters: 3, ..Default::default() }
}

/// A replica. Its number is its process, its member id, and a part of its address.
#[derive(Clone)]
pub(super) struct Described {
    answer: Located,
    is_silent: bool,
    offered: Option<u64>,
}

pub(super) fn vacant(process: u64) -> Described {
    let replica = Some(ReplicaPresence { options: options(), clock: 5000, ..Default::default() });
    let callee =
        Presence { process, address: format!("h{process}:1"), replica, ..Default::default() };
    Described { answer: Located { callee, ..Default::default() }, is_silent: false, offered: None }
}

pub(super) fn silent(process: u64) -> Described {
    Described { is_silent: true, ..vacant(process) }
}

pub(super) fn client(process: u64) -> Described {
    vacant(process).of(GROUP)
}

/// A member that knows no leader. The voters are 1, 2 and 3.
pub(super) fn member(id: u64) -> Described {
    let voters = vec![vec![1, 2, 3]];
    let member = MemberPresence { id, last_entry: Some(ENTRY), voters, ..Default::default() };
    client(id).with_member(|it| *it = member)
}

pub(super) fn leader(id: u64) -> Described {
    member(id).with_member(|it| it.leader = Some((id, format!("h{id}:1"))))
}

/// The record of [`GROUP`], which has saved all that its members have.
pub(super) fn record(nonce: u64) -> AnchorRecord {
    AnchorRecord {
        nonce,
        phase: RecordPhase::Serving,
        group: Some(GROUP.into()),
        permit_ms: 30_000,
        saved: Some(CopyPosition::new(GROUP, ENTRY)),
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
        self.with_member(|it| it.voters = vec![vec![1, 2]])
    }

    pub(super) fn at_index(self, index: u64) -> Self {
        self.with_member(|it| it.last_entry = Some(LastEntry { index, ..ENTRY }))
    }

    pub(super) fn without_disk(self) -> Self {
        self.with_report(|it| it.details.faults.lacks_disk = true)
    }

    pub(super) fn restored(self) -> Self {
        self.with_report(|it| it.restored = 50)
    }

    pub(super) fn told_to_refound(self) -> Self {
        self.with_report(|it| it.is_told_to_refound = true)
    }
}

/// Stands in for the pilot of a replica that is starting.
pub(super) struct Transcript {
    pub(super) course: Course,
    pub(super) own: Described,
    pub(super) revision: u64,
    /// What the replica reads from its anchor once a second.
    pub(super) record: Option<AnchorRecord>,
    pub(super) silent_for: Duration,
    pub(super) stalled_for: Duration,
    pub(super) is_released: bool,
    rules: Option<AnchorRules>,
    began: Instant,
    second: u32,
    leaderless_since: Option<u32>,
}

impl Transcript {
    pub(super) fn of(own: Described) -> Self {
        let options = CourseOptions {
            replica: options(),
            is_folder_durable: false,
            has_list: true,
            source: "peers".into(),
        };
        Self {
            course: Course::new(options),
            own,
            revision: 0,
            record: None,
            silent_for: Duration::ZERO,
            stalled_for: Duration::ZERO,
            is_released: false,
            rules: None,
            began: Instant::now(),
            second: 0,
            leaderless_since: None,
        }
    }

    pub(super) fn anchored(own: Described, record: AnchorRecord) -> Self {
        let rules = Some(AnchorRules::new(String::new(), PERMIT, PERMIT / 6));
        let mut transcript = Self { record: Some(record), rules, ..Self::of(own) };
        transcript.course.options.has_list = false;
        transcript
    }

    pub(super) fn rules(&mut self) -> &mut AnchorRules {
        self.rules.as_mut().unwrap()
    }

    #[track_caller]
    pub(super) fn at<const N: usize>(&mut self, second: u32, others: [Described; N], steps: &str) {
        if let Some((rules, record)) = self.rules.as_mut().zip(self.record.as_ref()) {
            for second in self.second..=second {
                rules.note_record(self.began + SECOND * second, record.clone(), Some("v".into()));
            }
        }
        self.second = second;
        let round = self.round(others.into());
        let taken = self.course.next(&self.observe(&round), self.rules.as_mut());
        let lacks_leader =
            taken.iter().any(|it| matches!(it, PilotStep::Report(Conclusion::NoLeader)));
        self.leaderless_since = lacks_leader.then(|| self.leaderless_since.unwrap_or(second));
        for step in &taken {
            match step {
                PilotStep::Release { .. } => self.is_released = true,
                PilotStep::Hold => self.is_released = false,
                PilotStep::WriteNotes(swap) => self.record = Some(swap.record.clone()),
                _ => {}
            }
        }
        let mut shown: Vec<String> = taken.iter().filter_map(show).collect();
        // Each round without a leader begins with this step.
        if shown.len() > 1 {
            shown.retain(|it| it != "wait for Peers");
        }
        assert_eq!(shown.join(", "), steps);
    }

    /// The decision of a shutdown. Without `other`, the round is that of a leader.
    pub(super) fn leaves(&self, other: Option<Described>) -> Parting {
        let round = other.map_or_else(Round::default, |it| self.round(vec![it]));
        let closable = |record| Closable { record, is_last: false, can_save: true };
        leaving::next(&self.observe(&round), GROUP, self.record.clone().map(closable))
    }

    fn answer(&self, replica: Described) -> Located {
        let report = AnchorReport { permit_left: PERMIT, nonces: Vec::from_iter(replica.offered) };
        let leaderless_for = SECOND * self.leaderless_since.map_or(0, |since| self.second - since);
        let complete = |it: &mut ReplicaPresence| {
            it.details.anchor = self.rules.as_ref().map(|_| report);
            it.leaderless_for = leaderless_for;
        };
        replica.with_report(complete).answer
    }

    fn round(&self, others: Vec<Described>) -> Round {
        let ask = |it: Described| {
            let address = it.answer.callee.address.clone();
            (
                address,
                if it.is_silent { Err(Reason::ConnectionLost.into()) } else { Ok(self.answer(it)) },
            )
        };
        let asked = others.into_iter().chain([self.own.clone()]).map(ask).collect();
        Round { has_asked_all: true, ..Round::new("", asked, None) }
    }

    fn observe<'a>(&self, round: &'a Round) -> Observed<'a> {
        let now = self.began + SECOND * self.second;
        Observed {
            asked: now,
            now,
            round,
            own: self.answer(self.own.clone()).callee,
            revision: self.revision,
            served_by: None,
            has_started: false,
            has_joined: false,
            is_released: self.is_released,
            has_been_ready: false,
            knows_store: false,
            silent_for: self.silent_for,
            stalled_for: self.stalled_for,
            full_for: Duration::ZERO,
            is_stopping: false,
            record_error: None,
            unanchored_caller: None,
        }
    }
}

/// `None` for a step that the transcripts leave out.
fn show(step: &PilotStep) -> Option<String> {
    let head = |text: &str| text.split([':', '(']).next().unwrap_or_default().to_owned();
    Some(match step {
        PilotStep::Found(Ground::AllVacant) => "found with all vacant replicas".into(),
        PilotStep::Found(Ground::Named(_)) => "found as named".into(),
        PilotStep::Found(Ground::Survivor { first_revision, tail, .. }) => {
            format!("refound at {first_revision} and {tail:?} the tail")
        }
        PilotStep::Found(Ground::Anchor(ground, _)) => format!("claim: {ground:?}"),
        PilotStep::Enter(_) => "enter".into(),
        PilotStep::Follow(_, Following::Stay) => return None,
        PilotStep::Follow(_, following) => format!("{following:?}"),
        PilotStep::LeaveGroup(why) => format!("leave: {}", head(&format!("{why:?}"))),
        PilotStep::ServeIfCaughtUp => "serve".into(),
        PilotStep::ReadRecord => "read the record".into(),
        PilotStep::Wait(Awaiting::Sessions { left, .. }) => format!("wait {left:?} for sessions"),
        PilotStep::Wait(awaiting) => format!("wait for {awaiting:?}"),
        PilotStep::Report(Conclusion::NoMajority { obstacle, .. }) => match obstacle {
            Some(obstacle) => format!("no majority: {}", head(obstacle)),
            None => "no majority".into(),
        },
        PilotStep::Fail(error) => format!("fail: {}", head(&error.to_string())),
        PilotStep::GiveUpCopy(_) => "give up the copy".into(),
        PilotStep::Release { .. }
        | PilotStep::Hold
        | PilotStep::WriteNotes(_)
        | PilotStep::FollowBackup
        | PilotStep::ServeWithoutLeader
        | PilotStep::RenewPatience
        | PilotStep::Report(_) => {
            return None;
        }
    })
}
