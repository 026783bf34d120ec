//! Explains why a replica has no group yet, and what an operator can do about it.

use super::Pilot;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::RecordPhase;
use crate::replica::course::SETTLED_HEARTBEATS;
use crate::replica::course::steps::Awaiting;
use crate::replica::options::is_ipv4;
use crate::replica::round::Round;
use crate::types::{Alarm, Problem};
use std::time::Duration;
use tokio::time::Instant;

impl Pilot {
    /// Completes "the start waits for …", and logs the waits that can be long.
    pub(super) fn explain(&mut self, awaiting: Awaiting, round: &Round) {
        let text = match awaiting {
            Awaiting::Peers => self.awaited_of_peers(round),
            Awaiting::Anchor | Awaiting::LeadersWrite => {
                let Some(anchor) = &self.roster.anchor else { return };
                let mut text = self.awaited_of_anchor(anchor);
                if awaiting == Awaiting::LeadersWrite {
                    text += ". A leader answers, but this store does not show its latest write. If \
                             the store is a copy, this replica founds a separate group";
                } else if !round.unanswered.is_empty() {
                    text += &format!(". The latest calls have failed: {}", round.first_gaps());
                }
                let settled = self.roster.heartbeats(SETTLED_HEARTBEATS);
                let is_long = self.roster.report().leaderless_for >= settled;
                if is_long && self.logged.waiting.holds().is_some() {
                    tracing::info!("the replica waits for {text}");
                }
                text
            }
            Awaiting::OneGroup => format!("one group to join: {}", Alarm::TwoGroups),
            Awaiting::OwnAddress => format!(
                "its own address to appear in {}. Without that, set advertise",
                self.autopilot.source()
            ),
            Awaiting::Voters => {
                "the group to have its voters, and enough copies of its data".to_owned()
            }
            Awaiting::Sessions { left, copies } => return self.log_sessions(left, copies),
        };
        let fault = self.shared.disk_fault.borrow().clone();
        let fault = fault.map(|it| format!(". The replica cannot use its disk: {it}"));
        self.shared.awaited.set(text + &fault.unwrap_or_default());
    }

    fn log_sessions(&mut self, left: Duration, copies: u32) {
        if self.logged.waiting.holds().is_some() {
            let sooner = if copies == 0 { "restart all replicas" } else { "run `quorate refound`" };
            tracing::warn!(
                group = self.roster.name,
                "the replicas found a new group in {left:.0?}, when the sessions of the lost one \
                 have run out. If no process holds a lock any more, you can {sooner}"
            );
        }
    }

    pub(super) fn awaited_of_anchor(&self, anchor: &AnchorLink) -> String {
        let failure = self
            .course
            .claim_failure()
            .cloned()
            .filter(|it| it.1.elapsed() < anchor.short_permit());
        if let Some((error, _)) = anchor.troubles().record.clone().or(failure) {
            return format!("its anchor: {error}");
        }
        let rules = anchor.rules();
        let Some((record, left)) = rules.record().zip(rules.wait_left(Instant::now())) else {
            return "the first answer of its anchor".to_owned();
        };
        let unless = if anchor.is_adopting { " in which all listed replicas answer" } else { "" };
        let wait = format!("{} s{unless}", left.as_secs());
        match record.phase {
            _ if self.course.is_cut_off() => {
                format!("a leader at {}: {}", record.members.join(", "), Problem::CutOff)
            }
            RecordPhase::Blank => format!(
                "{wait}, because a new anchor looks like a deleted one. If you know that no group \
                 runs, `quorate anchor end-wait` ends this wait"
            ),
            RecordPhase::Closed => "the founding of a group from the anchor's backup".to_owned(),
            _ if record.members.is_empty() => {
                format!("a command that is changing the anchor, or for {wait} after its end")
            }
            _ => format!(
                "a leader at {}, or for {wait} without a renewal of the anchor. If that time does \
                 not run out, check the network, and that no other environment uses this anchor. \
                 If you know that no group runs, `quorate anchor end-wait` ends this wait",
                record.members.join(", ")
            ),
        }
    }

    fn awaited_of_peers(&self, round: &Round) -> String {
        let in_group = round.nodes().filter(|node| node.group.is_some());
        if let Some(node) = in_group.max_by_key(|node| node.member.is_some()) {
            let copies = node.group.and_then(|group| round.lost_majority(group));
            let advice =
                copies.map_or(Problem::NoLeader, |copies| Problem::MajorityLost { copies });
            return format!("a leader of the group that {} belongs to: {advice}", node.address);
        }
        let source = self.autopilot.source();
        let is_listed = round.answers.contains_key(&self.roster.process);
        let what = if !round.gaps.is_empty() {
            let gaps = round.first_gaps();
            format!(
                "an answer from each replica in {source}, because any of them could have the \
                 group: {gaps}"
            )
        } else if !is_listed {
            format!("its own address to appear in {source}")
        } else {
            let expect = self.roster.options.expect;
            format!("{expect} replicas that found a group: {source} lists {}", round.answers.len())
        };
        match self.fault_of_list(is_listed) {
            Some(fault) => format!("{what}. {fault}"),
            None => what,
        }
    }

    /// What seems to be wrong with the list of peers, and the remedy.
    fn fault_of_list(&self, is_listed: bool) -> Option<String> {
        let listen = self.builder.listen.as_deref().unwrap_or_default();
        let has_only_ipv6 = !self.contacts.listed.is_empty()
            && self.contacts.listed.iter().all(|it| it.starts_with('['));
        if has_only_ipv6 && is_ipv4(listen) && !is_listed {
            let port = listen.rsplit(':').next().unwrap_or_default();
            Some(format!(
                "The list has only IPv6 addresses, and this replica listens only on IPv4: listen \
                 on [::]:{port} (QUORATE_LISTEN)"
            ))
        } else if let Some(all) = self.contacts.list_history.alternates_among() {
            Some(format!(
                "The list keeps changing: its answers have had {all} different addresses, and the \
                 latest has {}. If that outlasts the DNS caches, the name server limits its \
                 answers, as Consul and AWS Cloud Map do: raise that limit, start with no more \
                 replicas than an answer holds, or list them with Autopilot::from_fn",
                self.contacts.listed.len()
            ))
        } else if !is_listed {
            let text = "This replica does not find itself in the list. If that outlasts the DNS \
                        caches, check the name and the port, and make the name list replicas that \
                        are not ready too: in Kubernetes, use a headless service with \
                        publishNotReadyAddresses: true";
            Some(text.to_owned())
        } else {
            None
        }
    }
}
