//! Explains why a replica has no group yet, and what an operator can do about it.

use super::Pilot;
use crate::node::autopilot::options::is_ipv4;
use crate::node::autopilot::round::Round;
use crate::types::Problem;

/// The most silent addresses that one message names.
const GAPS_MAX: usize = 5;

impl Pilot {
    /// Completes "the start waits for …".
    pub(super) fn awaited(&self, round: &Round) -> String {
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
            let gaps = round.gaps[..round.gaps.len().min(GAPS_MAX)].join("; ");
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
        let has_only_ipv6 =
            !self.listed.is_empty() && self.listed.iter().all(|it| it.starts_with('['));
        if has_only_ipv6 && is_ipv4(listen) && !is_listed {
            let port = listen.rsplit(':').next().unwrap_or_default();
            Some(format!(
                "The list has only IPv6 addresses, and this replica listens only on IPv4: listen \
                 on [::]:{port}"
            ))
        } else if let Some(all) = self.list_history.alternates_among() {
            Some(format!(
                "The list keeps changing: its answers have had {all} different addresses, and the \
                 latest has {}. If that outlasts the DNS caches, the name server limits its \
                 answers, as Consul and AWS Cloud Map do: raise that limit, start with no more \
                 replicas than an answer holds, or list them with Autopilot::from_fn",
                self.listed.len()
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
