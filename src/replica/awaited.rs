//! Explains why a replica has no group yet, and what an operator can do about it. Each text
//! completes "the replica waits for …".

use super::machine::ReplicaMachine;
use super::machine::observed::Observed;
use super::peers::is_ipv4;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::RecordPhase;
use crate::node::NodeOptions;
use crate::types::{AnchorUsage, Problem};

const END_WAIT: &str = "If you know that no group runs, `quorate anchor end-wait` ends this wait";
pub(super) const ONE_PRIMARY: &str = "all replicas to use one primary of the store, because \
    another timeline of it may have a group: stop the old primary. If the failover was called off, \
    stop the promoted server for good instead, wait for one permit, and run `quorate anchor \
    end-wait`. If this store is a physical clone for another environment, stop this replica, and \
    delete the anchor's record there. If such a clone has reached this service, stop the clone, \
    and restart this replica";

pub(super) fn of_anchor(
    seen: &Observed<'_>,
    machine: &ReplicaMachine,
    link: &AnchorLink,
) -> String {
    let failure = machine.claim_failure.clone();
    let recent_failure = failure.filter(|failure| seen.now - failure.at < link.short_permit());
    if let Some(failure) = link.troubles().record.clone().or(recent_failure) {
        return format!("its anchor: {}", failure.error);
    }
    let rules = link.rules();
    let (Some(record), Some(left)) = (rules.record(), rules.wait_left(seen.now)) else {
        return "the first answer of its anchor".to_owned();
    };
    let condition = if link.is_adopting { " in which all listed replicas answer" } else { "" };
    let wait = format!("{} s{condition}", left.as_secs());
    let members = record.members.join(", ");
    match record.phase {
        _ if machine.is_cut_off() => format!("a leader at {members}: {}", Problem::CutOff),
        RecordPhase::Blank => {
            format!("{wait}, because a new anchor looks like a deleted one. {END_WAIT}")
        }
        RecordPhase::Closed => "the founding of a group from the anchor's saved state".to_owned(),
        _ if record.is_stale() => {
            format!("{wait}, because the store has failed over, and may have lost a later group")
        }
        _ if members.is_empty() => {
            format!("a command that is changing the anchor, or for {wait} after its end")
        }
        _ => format!(
            "a leader at {members}, or for {wait} without a renewal of the anchor. If that time \
             does not run out, check the network, and that no other environment uses this anchor. \
             {END_WAIT}"
        ),
    }
}

pub(super) fn of_peers(seen: &Observed<'_>, machine: &ReplicaMachine, listen: &str) -> String {
    let probe = seen.probe;
    let in_group = probe.nodes().filter(|node| node.group.is_some());
    if let Some(node) = in_group.max_by_key(|node| node.member.is_some()) {
        let copies = node.group.and_then(|group| probe.lost_majority(group));
        let advice = copies.map_or(Problem::NoLeader, |copies| Problem::MajorityLost { copies });
        return format!("a leader of the group that {} belongs to: {advice}", node.address);
    }
    let list = &seen.list_name;
    let is_listed = probe.answers.contains_key(&seen.own.process);
    let what = if !probe.gaps.is_empty() {
        let gaps = probe.first_gaps();
        format!(
            "an answer from each replica in {list}, because any of them could have the group: {gaps}"
        )
    } else if !is_listed {
        format!("its own address to appear in {list}")
    } else {
        let expect = seen.options.expect;
        format!("{expect} replicas that found a group: {list} lists {}", probe.answers.len())
    };
    let listed = &machine.listed;
    let has_only_ipv6 = !listed.is_empty() && listed.iter().all(|address| address.starts_with('['));
    if has_only_ipv6 && is_ipv4(listen) && !is_listed {
        let port = listen.rsplit(':').next().unwrap_or_default();
        format!(
            "{what}. The list has only IPv6 addresses, and this replica listens only on IPv4: \
             listen on [::]:{port} (QUORATE_LISTEN)"
        )
    } else if let Some(all) = machine.list_history.alternates_among(seen.now) {
        format!(
            "{what}. The list keeps changing: its answers have had {all} different addresses, and \
             the latest has {}. If that outlasts the DNS caches, the name server limits its \
             answers, as Consul and AWS Cloud Map do: raise that limit, start with no more \
             replicas than an answer holds, or list them with Autopilot::from_fn",
            listed.len()
        )
    } else if !is_listed {
        format!(
            "{what}. This replica does not find itself in the list. If that outlasts the DNS \
             caches, check the name and the port, and make the name list replicas that are not \
             ready too: in Kubernetes, use a headless service with publishNotReadyAddresses: true"
        )
    } else {
        what
    }
}

/// What an operator can do for a rollout beside addresses that do not answer.
pub(super) fn way_out(options: &NodeOptions) -> String {
    format!(
        ". If the old processes work, correct the port or the network. If they crash or lack \
         quorate, {} for one rollout, which then deletes any data that they have",
        options.accepting_data_loss()
    )
}

pub(super) fn of_excess(usage: &AnchorUsage) -> String {
    format!(
        "the group's data to fit into its anchor, which saves no write until then: {usage}. Delete \
         keys, and the rollout goes on by itself"
    )
}
