//! The encoding of what a member reports about itself: its status, health and events, and the summary of a backup.
//!
//! Never change or reuse the number of a variant: other versions depend on it.

use crate::codec::layout::{Input, Layout, Malformed, layout};
use crate::types::{
    Alarm, AnchorStatus, AnchorUsage, AutopilotStatus, BackupInfo, GroupEvent, Health, LeaderLoss,
    LostWrites, MemberProfile, Problem, RecentEvent, RevisionMark, Role, Status,
};

layout!(enum Role { 1 => Leader, 2 => Follower, 3 => Candidate, 4 => Learner });
layout!(enum Alarm {
    1 => NoSpace, 2 => QuotaNearlyUsed { percent }, 3 => QuotasDiffer, 4 => DiskNearlyFull, 5 => SlowDisk,
    6 => StatesDiffer, 7 => Diverged { member }, 8 => Unreachable { member }, 9 => TwoGroups, 10 => OptionsDiffer,
    11 => AuthWithoutTls, 12 => AnchorFails, 13 => NotSaved, 14 => AuthIsOff, 15 => LooseIdentity,
    16 => AnchorNearlyFull, 17 => NoCopy, 18 => ReplicaLost, 19 => StoresDiffer, 20 => StillSolo, 21 => WeakSecret,
    22 => WritesDropped, 23 => WrongClock { member },
});
layout!(enum Problem {
    1 => Failed { cause }, 2 => Blocked { lasted }, 3 => NoLeader, 4 => DiskStalled { lasted },
    5 => ReceivingSnapshot, 6 => Behind { entries }, 7 => MajorityLost { copies }, 8 => NoPermit,
    9 => CutOff,
});
layout!(struct Health { is_alive, is_ready, has_leader, behind, problems });
layout!(enum LeaderLoss {
    1 => HandedOver, 2 => ProcessEnded, 3 => Silent, 4 => NoMajority, 5 => Removed, 6 => LaterTerm,
});
layout!(enum GroupEvent {
    1 => LeaderFound { leader, term }, 2 => LeaderLost { leader, cause }, 3 => MemberJoined { member, address },
    4 => MemberPromoted { member }, 5 => MemberRemoved { member }, 6 => AlarmRaised { alarm },
    7 => AlarmCleared { alarm }, 8 => Failed { cause }, 9 => Missed { events }, 10 => MemberDemoted { member },
    11 => MemberMoved { member, address }, 12 => Decided { decision }, 13 => Refounded { group },
    14 => WritesLost { lost },
});
layout!(struct MemberProfile { id, name, client_addresses });
layout!(struct AutopilotStatus { voters_wanted, learners_wanted, clients, zones, leaving, summary });
layout!(struct AnchorUsage { bytes, bytes_max, largest });
layout!(struct LostWrites { after, before });
layout!(struct RecentEvent { number, age, event });
layout!(struct RevisionMark { revision, age, is_exact });
layout!(struct BackupInfo { group_name, group, revision, compact_revision, keys, leases, bytes, state_hash });

/// `usage` and `location` end the message, and take no byte if both are `None`.
impl Layout for AnchorStatus {
    fn write(&self, out: &mut Vec<u8>) {
        self.permit.write(out);
        self.permit_left.write(out);
        self.backup_age.write(out);
        self.lost.write(out);
        self.error.write(out);
        if self.usage.is_some() || self.location.is_some() {
            self.usage.write(out);
            self.location.write(out);
        }
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(Self {
            permit: Layout::read(input)?,
            permit_left: Layout::read(input)?,
            backup_age: Layout::read(input)?,
            lost: Layout::read(input)?,
            error: Layout::read(input)?,
            usage: if input.remaining() > 0 { Layout::read(input)? } else { None },
            location: if input.remaining() > 0 { Layout::read(input)? } else { None },
        })
    }
}

impl Layout for Status {
    fn write(&self, out: &mut Vec<u8>) {
        self.id.write(out);
        self.group.write(out);
        self.leader.write(out);
        self.term.write(out);
        self.revision.write(out);
        self.applied_index.write(out);
        self.state_hash.write(out);
        self.bytes_in_use.write(out);
        self.bytes_on_disk.write(out);
        self.quota.write(out);
        self.is_short_of_room.write(out);
        self.members.write(out);
        self.states_differ_at.write(out);
        self.format_level.write(out);
        self.version.write(out);
        self.role.write(out);
        self.voters.write(out);
        self.quorum.write(out);
        self.last_index.write(out);
        self.committed_index.write(out);
        self.compact_revision.write(out);
        self.requests.write(out);
        self.alarms.write(out);
        // A member always has a health. Only a deserialized status can lack it.
        self.health.iter().for_each(|health| health.write(out));
        self.profiles.write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(Self {
            id: Layout::read(input)?,
            group: Layout::read(input)?,
            leader: Layout::read(input)?,
            term: Layout::read(input)?,
            revision: Layout::read(input)?,
            applied_index: Layout::read(input)?,
            state_hash: Layout::read(input)?,
            bytes_in_use: Layout::read(input)?,
            bytes_on_disk: Layout::read(input)?,
            quota: Layout::read(input)?,
            is_short_of_room: Layout::read(input)?,
            members: Layout::read(input)?,
            states_differ_at: Layout::read(input)?,
            format_level: Layout::read(input)?,
            version: Layout::read(input)?,
            role: Layout::read(input)?,
            voters: Layout::read(input)?,
            quorum: Layout::read(input)?,
            last_index: Layout::read(input)?,
            committed_index: Layout::read(input)?,
            compact_revision: Layout::read(input)?,
            requests: Layout::read(input)?,
            alarms: Layout::read(input)?,
            health: Some(Layout::read(input)?),
            profiles: Layout::read(input)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::layout::tests::assert_encoding;
    use crate::api::{Request, Response, WatchResponse};
    use std::time::Duration;

    fn number(number: u8) -> [u8; 8] {
        u64::from(number).to_be_bytes()
    }

    #[test]
    fn a_status_keeps_its_byte_encoding() {
        let problems = vec![Problem::NoLeader];
        let health =
            Health { is_alive: true, is_ready: false, has_leader: false, behind: None, problems };
        let status = Status {
            version: "9".to_owned(),
            role: Some(Role::Candidate),
            voters: vec![1.into()],
            quorum: 1,
            last_index: Some(5),
            compact_revision: 6.into(),
            requests: 7,
            alarms: vec![Alarm::QuotaNearlyUsed { percent: 80 }],
            health: Some(health),
            ..Status::blank()
        };
        let later: [&[u8]; 10] = [
            &[0, 5, 0, 0, 0, 1, b'9', 1, 3], // level, version, role
            &[0, 0, 0, 1],                   // one voter
            &number(1),
            &[0, 0, 0, 1, 1], // quorum, a last index
            &number(5),
            &[0], // no committed index
            &number(6),
            &number(7),
            &[0, 0, 0, 1, 2, 80, 1, 0, 0, 0, 0, 0, 0, 1, 3], // one alarm, health with one problem
            &[0, 0, 0, 0],                                   // no profiles
        ];
        // The fields up to `states_differ_at` are all zero or absent.
        assert_eq!(status.to_bytes(), [&[0; 88][..], &later.concat()].concat());
        assert_eq!(Status::from_bytes(status.to_bytes()), Ok(status));
    }

    #[test]
    fn the_status_of_an_anchor_ends_early_without_usage_and_location() {
        let time = Duration::from_millis(1);
        let status = AnchorStatus {
            permit: time,
            permit_left: time,
            backup_age: None,
            lost: None,
            error: None,
            location: Some(4),
            usage: Some(AnchorUsage { bytes: 2, bytes_max: 3, largest: vec![("a".into(), 2)] }),
        };
        assert_eq!(AnchorStatus::from_bytes(status.to_bytes()), Ok(status.clone()));
        let short = AnchorStatus { usage: None, location: None, ..status };
        assert_eq!(AnchorStatus::from_bytes(short.to_bytes()), Ok(short.clone()));
        let answer = Response::Anchor(Some(short.into())).to_bytes();
        assert_eq!(answer, [&[27, 1][..], &number(1), &number(1), &[0, 0, 0]].concat());
        let request = Request::Anchor { save: Some(7.into()), forwarded: false };
        assert_encoding(&request, 25, &[&[1], &number(7)[..], &[0]].concat());
    }

    #[test]
    fn operator_requests_and_their_answers_keep_their_byte_encoding() {
        let move_leader = Request::MoveLeader { to: 3.into(), forwarded: true };
        assert_encoding(&move_leader, 15, &[&number(3)[..], &[1]].concat());
        assert_encoding(&Request::Events, 16, &[]);
        assert_encoding(&Request::GroupName, 19, &[]);
        assert_encoding(&Request::Autopilot { forwarded: true }, 21, &[1]);
        assert_encoding(&Request::Refound, 22, &[]);
        assert_eq!(Response::GroupName("n".into()).to_bytes()[..], [21, 0, 0, 0, 1, b'n']);
        assert_encoding(&Request::RevisionMarks, 26, &[]);
        let mark =
            RevisionMark { revision: 1.into(), age: Duration::from_millis(2), is_exact: true };
        let golden = [&[28, 0, 0, 0, 1][..], &number(1), &number(2), &[1]];
        assert_eq!(Response::RevisionMarks(vec![mark]).to_bytes(), golden.concat());
        let question =
            crate::api::SavesQuestion { revision: 5.into(), has_gap: true, knows_failure: false };
        assert_encoding(&Request::Saves(question), 27, &[&number(5)[..], &[1, 0]].concat());
        let unsaved = Some(vec![(5.into(), "k".into())]);
        let answer = crate::api::SavesAnswer { settled: 4.into(), unsaved, failure: None };
        let golden = [&[29][..], &number(4), &[1, 0, 0, 0, 1], &number(5), &[0, 0, 0, 1, b'k', 0]];
        assert_eq!(Response::Saves(answer.into()).to_bytes(), golden.concat());
        assert_encoding(&Request::GroupTime, 28, &[]);
        let time = crate::types::Moment::from_millis(6).unwrap();
        assert_eq!(Response::GroupTime(time).to_bytes(), [&[31][..], &number(6)].concat());
        let golden = [&[30][..], &number(5), &number(6)];
        assert_eq!(Response::TimedReadIndex(5, time).to_bytes(), golden.concat());
        let backup = Request::Backup { transfer: 4, offset: 5 };
        assert_encoding(&backup, 17, &[number(4), number(5)].concat());

        let profile =
            MemberProfile { id: 3.into(), name: "n".into(), client_addresses: vec!["a".into()] };
        let golden = [&number(3)[..], &[0, 0, 0, 1, b'n', 0, 0, 0, 1, 0, 0, 0, 1, b'a']].concat();
        assert_encoding(&Request::Introduce(profile.clone().into()), 18, &golden);
        assert_eq!(
            Response::Profiles(vec![profile]).to_bytes(),
            [vec![20, 0, 0, 0, 1], golden].concat()
        );

        let event = GroupEvent::LeaderLost { leader: 3.into(), cause: LeaderLoss::Silent };
        let recent = RecentEvent { number: 1, age: Duration::from_millis(2), event };
        let golden = [&[17, 0, 0, 0, 1][..], &number(1), &number(2), &[2], &number(3), &[3]];
        assert_eq!(Response::Events(vec![recent]).to_bytes(), golden.concat());
        assert_eq!(Response::MoveLeader.to_bytes()[..], [16]);
        assert_eq!(Response::BackupChunk("x".into()).to_bytes()[..], [18, 0, 0, 0, 1, b'x']);
        assert_eq!(Response::StaleWatch(WatchResponse::UnknownStream).to_bytes()[..], [15, 2]);
    }
}
