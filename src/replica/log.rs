//! What a replica tells its operator: log records, events, and what its start waits for.

use super::awaited;
use super::machine::ReplicaMachine;
use super::machine::observed::Observed;
use super::machine::readiness;
use super::machine::steps::{Awaiting, Conclusion, Departure};
use super::shared::ReplicaShared;
use crate::anchor::objects::AnchorRecord;
use crate::error::{Error, Reason, Result};
use crate::logging::LoggedCondition;
use crate::member::context::MemberContext;
use crate::node::NodeOptions;
use crate::replica::autopilot::manager::is_last;
use crate::replica::roster::Roster;
use crate::types::{Alarm, AnchorUsage, GroupEvent, Problem};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The advice for a directory that a replica with an anchor has set aside. It names no command,
/// because a group that is made from the directory would run beside the anchor's group.
const OTHER_DIRECTORIES: &str = "see \"Other data directories\" in the manual's page on anchors";

pub(super) struct ReplicaLog {
    options: NodeOptions,
    shared: Arc<ReplicaShared>,
    roster: Arc<Roster>,
    cannot_follow: LoggedCondition,
    logged: ReplicaConditions,
}

/// The lasting conditions that are logged from their beginning on.
#[derive(Default)]
struct ReplicaConditions {
    majority_lost: LoggedCondition,
    waiting: LoggedCondition,
    two_groups: LoggedCondition,
    cut_off: LoggedCondition,
    stores_differ: LoggedCondition,
    no_copy: LoggedCondition,
    too_large: LoggedCondition,
}

impl ReplicaLog {
    pub(super) fn new(
        options: &NodeOptions,
        shared: &Arc<ReplicaShared>,
        roster: &Arc<Roster>,
    ) -> Self {
        Self {
            options: options.clone(),
            shared: Arc::clone(shared),
            roster: Arc::clone(roster),
            cannot_follow: LoggedCondition::new(options.timing().patience()),
            logged: ReplicaConditions::default(),
        }
    }

    pub(super) fn alarms(&mut self, seen: &Observed<'_>, is_cut_off: bool) {
        let group = &self.roster.name;
        if self.logged.two_groups.is_due(self.roster.report().sees_split_brain) {
            tracing::error!(group, "{}", Alarm::TwoGroups);
        }
        let anchor = self.roster.anchor.as_ref();
        let stores_differ = anchor.is_some_and(|anchor| anchor.rules().stores_differ(seen.now));
        if self.logged.stores_differ.is_due(stores_differ) {
            tracing::error!(group, "{}", Alarm::StoresDiffer);
        }
        if self.logged.cut_off.is_due(is_cut_off) {
            tracing::error!(group, calls = seen.probe.first_gaps(), "{}", Problem::CutOff);
        }
    }

    pub(super) fn concluded(&mut self, conclusion: &Conclusion) {
        match conclusion {
            Conclusion::Leader(_) => {
                self.logged.majority_lost.ends();
                self.logged.waiting.ends();
            }
            Conclusion::NoMajority { copies, obstacle }
                if self.logged.majority_lost.is_due(true) =>
            {
                let problem = Problem::MajorityLost { copies: *copies };
                let but =
                    obstacle.as_ref().map(|why| format!(". No refounding is possible now: {why}"));
                tracing::error!(group = self.roster.name, "{problem}{}", but.unwrap_or_default());
            }
            _ => {}
        }
    }

    /// Completes "the start waits for …", and logs the waits that can be long.
    pub(super) fn waits(&mut self, what: Awaiting, seen: &Observed<'_>, machine: &ReplicaMachine) {
        let mut text = match what {
            Awaiting::Peers => awaited::of_peers(seen, machine, self.options.listen_address()),
            Awaiting::Anchor | Awaiting::LeadersWrite => {
                let Some(anchor) = &self.roster.anchor else { return };
                let mut text = awaited::of_anchor(seen, machine, anchor);
                if anchor.rules().has_two_primaries(seen.now) {
                    text = awaited::ONE_PRIMARY.to_owned();
                } else if what == Awaiting::LeadersWrite {
                    text += ". A leader answers, but this store does not show its latest write. If \
                             the store is a copy, this replica founds a separate group";
                } else if !seen.probe.unanswered.is_empty() {
                    text += &format!(". The latest calls have failed: {}", seen.probe.first_gaps());
                }
                if seen.leaderless_for() >= seen.settled() && self.logged.waiting.is_due(true) {
                    tracing::info!("the replica waits for {text}");
                }
                text
            }
            Awaiting::OneGroup => format!("one group to join: {}", Alarm::TwoGroups),
            Awaiting::OwnAddress => {
                format!(
                    "its own address to appear in {}. Without that, set advertise",
                    seen.list_name
                )
            }
            Awaiting::Voters => {
                "the group to have its voters, and enough copies of its data".into()
            }
            Awaiting::Sessions { left } => return self.waits_for_sessions(left),
        };
        if matches!(what, Awaiting::Peers | Awaiting::Anchor) && readiness::needs_consent(seen) {
            text += &awaited::way_out(&self.options);
        }
        if let Some(fault) = &*self.shared.disk_fault.borrow() {
            text += &format!(". The replica cannot use its disk: {fault}");
        }
        self.shared.awaited.set(text);
    }

    fn waits_for_sessions(&mut self, left: Duration) {
        if self.logged.waiting.is_due(true) {
            tracing::warn!(
                group = self.roster.name,
                "the replicas found a new group in {left:.0?}, when the sessions of the lost one \
                 have run out. If no process holds a lock any more, you can restart all replicas"
            );
        }
    }

    /// The member serves, and the rollout waits for the first answer of the store.
    pub(super) fn lacks_store(&self, seen: &Observed<'_>, machine: &ReplicaMachine) {
        if let Some(anchor) = &self.roster.anchor {
            self.shared.awaited.set(awaited::of_anchor(seen, machine, anchor));
        }
    }

    /// `None` if the data fits into the anchor.
    pub(super) fn too_large(&mut self, excess: Option<&AnchorUsage>) {
        let is_due = self.logged.too_large.is_due(excess.is_some());
        if is_due && let Some(usage) = excess {
            let awaited = awaited::of_excess(usage);
            tracing::error!(group = self.roster.name, "the rollout waits for {awaited}");
        }
    }

    /// The replica has tried to do what the leader at `address` has asked for.
    pub(super) fn followed(&mut self, address: &str, error: Option<Error>) {
        let is_due = self.cannot_follow.is_due(error.is_some());
        let Some(error) = error else { return };
        self.shared.awaited.set(format!("the group at {address}: {error}"));
        if is_due {
            tracing::warn!(%error, "the replica cannot join or reach its group, and tries again");
        }
    }

    pub(super) fn cannot_found(&mut self, what: &str, error: &dyn Display) {
        if self.logged.majority_lost.is_due(true) {
            tracing::error!(group = self.roster.name, %error, "the replica cannot found {what}");
        }
    }

    /// Tells the application that the group of `record` replaces this replica's group.
    pub(super) fn replaced(&self, record: &AnchorRecord) {
        let Some(new) = record.group else { return };
        let old = self.roster.own().group;
        if old.is_some() {
            self.shared.events.push(GroupEvent::Refounded { group: new.id });
        }
        let is_news = |first| old.map_or(first == new.first_revision, |old| old.revision < first);
        if let Some(lost) = record.lost.filter(|lost| is_news(lost.before.get())) {
            tracing::warn!(group = self.roster.name, "{lost}");
            self.shared.events.push(GroupEvent::WritesLost { lost });
        }
    }

    pub(super) fn departs(&self, why: &Departure) {
        let group = &self.roster.name;
        match why {
            Departure::Unfounded => {
                tracing::warn!(group, "the founding was not completed, and begins again");
            }
            Departure::Lost(cause) => tracing::warn!(
                group,
                "the replica gives up its group, which has lost its majority, because {cause}"
            ),
            _ => {}
        }
    }

    /// `None` when the disk works again.
    pub(super) fn lacks_disk(&mut self, fault: Option<&Error>) {
        let group = &self.roster.name;
        let is_due = self.logged.no_copy.is_due(fault.is_some());
        match fault {
            Some(error) if is_due => tracing::error!(
                group,
                %error,
                "the replica has no copy of the data, and no vote, until its disk works again"
            ),
            Some(_) => {}
            None => tracing::info!(group, "the replica uses its disk again"),
        }
    }

    pub(super) fn closed(&self, outcome: &Result<()>) {
        match outcome {
            Ok(()) => tracing::info!("the last replica has left the data in the anchor"),
            Err(error) => tracing::warn!(%error, "the replica cannot leave the data in the anchor"),
        }
    }

    /// The shutdown has `waited` in vain. Returns its error, unless `member` is the last one of a
    /// group that has no anchor to leave the data in.
    pub(super) fn kept_vote(&self, member: &MemberContext, waited: Duration) -> Option<Error> {
        let node = member.identity.node;
        let dir = self.options.dir().display();
        tracing::warn!(
            node,
            limit = ?self.roster.options.leave_within,
            "no other replica has taken over: the group still counts on this data directory"
        );
        let text = if is_last(member) {
            let anchor = self.roster.anchor.as_ref().filter(|anchor| !anchor.is_adopting)?;
            format!(
                "the last replica has stopped, but could not leave all data in its anchor ({}): \
                 unsaved writes are only in the directory {dir}",
                anchor.status(member.identity.group)
            )
        } else {
            format!(
                "the replica has stopped, but could not give its vote back in {waited:.1?}, so the \
                 group still counts on member {node}: if the group has no leader now, start a \
                 replica with the directory {dir}"
            )
        };
        Some(Error::from(Reason::DeadlinePassed { waited }).worded(text))
    }

    pub(super) fn kept(&self, dir: Option<PathBuf>) {
        let Some(dir) = dir else { return };
        tracing::warn!(
            dir = %dir.display(),
            "the replica's earlier data is set aside, and may have writes that its group lacks: \
             delete the directory, or read it with `quorate recover`"
        );
    }

    /// Names the newest `dir` that is set aside. It may have the data that a new group lacks.
    pub(super) fn earlier_data(&self, dir: &Path) {
        let steps = format!("run `{}`, and follow the printed steps", self.recover_command(dir));
        tracing::warn!(
            group = self.roster.name,
            "the new group is empty, although this replica has had data. To get that back, {steps}"
        );
    }

    /// Says where a foreign or restored state is now, and how an operator can use it.
    pub(super) fn foreign(&self, dir: &Path, is_restored: bool) {
        let what = if is_restored {
            "the restored backup is NOT used, because the service still has its data"
        } else {
            "the data directory is not used, because the anchor does not know its group, or has \
             saved writes that the directory lacks"
        };
        let restart =
            "stop all replicas, empty their data directories, and start a replica on NEW_DIR first";
        let steps = match (&self.roster.anchor, is_restored) {
            (Some(_), true) => {
                "stop all replicas, and run `quorate restore FILE --into-anchor`".into()
            }
            (Some(_), false) => OTHER_DIRECTORIES.to_owned(),
            (None, true) => format!("run `quorate restore FILE NEW_DIR`, {restart}"),
            (None, false) => format!("run `{}`, {restart}", self.recover_command(dir)),
        };
        tracing::error!(
            group = self.roster.name,
            "{what}. It is set aside in {}. Only if it should replace the service's data: {steps}",
            dir.display()
        );
    }

    /// The command that makes a new data directory from the files that are set aside in `dir`.
    fn recover_command(&self, dir: &Path) -> String {
        let log = self.options.log_dir.as_ref().zip(dir.file_name());
        let flag =
            log.map(|(log_dir, name)| format!(" --log-dir {}", log_dir.join(name).display()));
        format!("quorate recover {}{} --into NEW_DIR", dir.display(), flag.unwrap_or_default())
    }
}
