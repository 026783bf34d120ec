//! Which replicas a replica asks in a round, and how often.
//!
//! A service can have hundreds of replicas. If each of them asked all others whenever the leader is lost, their
//! connections would disturb the election. So a replica asks the leader first, a client replica then the members, and
//! only then all listed replicas.

use super::{Pilot, URGENT_ROUNDS, is_leader_for, is_of_group};
use crate::api::locate::{Locate, Located, Presence};
use crate::erased::{boxed, sort_by_key};
use crate::fault::{Bug, bug};
use crate::node::autopilot::round::Round;
use crate::raft::autopilot::roster::{REPORT_HEARTBEATS, SEARCH_HEARTBEATS};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A replica that is not a member asks all listed replicas so rarely that it sends about this many requests per
/// heartbeat.
const REQUESTS_PER_HEARTBEAT: usize = 5;

impl Pilot {
    /// The time until the next round.
    pub(super) fn pause(&self) -> Duration {
        let heartbeat = self.builder.timing.heartbeat;
        let is_leaderless = self.roster.own().leaderless_since.is_some();
        if is_leaderless && (self.leader.is_some() || self.group().is_some()) {
            heartbeat
        } else if is_leaderless {
            self.search_pause()
        } else if self.node.is_some() && !self.is_served_by_member() {
            heartbeat / URGENT_ROUNDS
        } else if !*self.shared.has_started.borrow() {
            heartbeat
        } else {
            heartbeat * REPORT_HEARTBEATS
        }
    }

    /// The time that a replica which is not a member leaves between two rounds with all listed replicas.
    fn search_pause(&self) -> Duration {
        self.roster.heartbeats(self.listed.len().div_ceil(REQUESTS_PER_HEARTBEAT).max(1) as u32)
    }

    #[boxed]
    pub(super) async fn look_up(&self) -> (Vec<String>, Option<String>) {
        let listed =
            self.autopilot.look_up(self.builder.listen.as_deref().unwrap_or_default()).await;
        (listed.addresses.into_iter().collect(), listed.failure)
    }

    /// Asks only the leader if it is known and answers, and otherwise all listed replicas. The leader itself asks them
    /// now and then, to notice a second group.
    #[boxed]
    pub(super) async fn ask(&mut self) -> Round {
        let own = self.presence();
        let leader =
            own.leader().map(|(_, address)| address.clone()).or_else(|| self.leader.clone());
        if own.leads() && !own.address.is_empty() {
            let every = self.roster.heartbeats(SEARCH_HEARTBEATS);
            if self.searched.is_some_and(|at| at.elapsed() < every)
                || bug(Bug::SecondGroupIsNotSought)
            {
                return Round::default();
            }
        } else if let Some(leader) = leader.filter(|_| !own.address.is_empty()) {
            let asked =
                self.locator.ask(vec![(leader, Locate::of(own.clone()))], &mut |_| false).await;
            let round = Round::new(&own.name, asked, Some("only the leader was asked".to_owned()));
            if round.nodes().any(|node| is_leader_for(&own, node)) {
                return round;
            }
        }
        let is_client = own.member.is_none() && own.group.is_some() && !own.address.is_empty();
        if is_client && let Some(round) = self.ask_members().await {
            return round;
        }
        self.ask_all().await
    }

    /// Asks the known members in each heartbeat, until one of them shows a leader or belongs to a refounded group.
    /// Returns `None` when it is time to ask all listed replicas.
    async fn ask_members(&mut self) -> Option<Round> {
        let began = Instant::now();
        loop {
            let own = self.presence();
            let has_news = |node: &Presence| {
                let is_successor =
                    node.group.zip(own.group).is_some_and(|(its, own)| its.replaces(own));
                (is_successor && node.member.is_some())
                    || shows_leader(&own, self.leader.as_ref(), node)
            };
            let requests = self.members.iter().map(|it| (it.clone(), Locate::of(own.clone())));
            let asked = self.locator.ask(requests.collect(), &mut |it| has_news(&it.callee)).await;
            let round =
                Round::new(&own.name, asked, Some("only the members were asked".to_owned()));
            if round.nodes().any(has_news) {
                return Some(round);
            }
            self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
            let has_member = round.nodes().any(|it| it.member.is_some() && is_of_group(&own, it));
            let since = if has_member { Some(began) } else { self.searched };
            if since.is_none_or(|at| at.elapsed() >= self.search_pause()) {
                return None;
            }
            sleep(self.builder.timing.heartbeat).await;
        }
    }

    /// Looks the replicas up, and asks all of them. Ends early at the answer of this replica's leader, or if
    /// this replica is not a member, at any answer that names the leader.
    #[boxed]
    pub(super) async fn ask_all(&mut self) -> Round {
        let (own, context, failure);
        self.searched = Some(Instant::now());
        (self.listed, failure) = self.look_up().await;
        if failure.is_some() {
            let unlisted = self.members.iter().filter(|it| !self.listed.contains(it));
            self.listed.extend(unlisted.cloned().collect::<Vec<_>>());
        }
        (own, context) = (self.presence(), self.context());
        // Ask the members first, and the others in an order that differs between replicas.
        let first = self.roster.process as usize % self.listed.len().max(1);
        self.listed.rotate_left(first);
        sort_by_key(&mut self.listed, |address| !self.members.contains(address));
        let hint = self.leader.clone();
        let requests = self.listed.iter().map(|address| (address.clone(), Locate::of(own.clone())));
        let mut is_enough = |Located { callee, .. }: &Located| {
            context.iter().for_each(|context| context.note_address(callee));
            !own.address.is_empty() && !own.leads() && shows_leader(&own, hint.as_ref(), callee)
        };
        let asked = self.locator.ask(requests.collect(), &mut is_enough);
        let asked = asked.await;
        let cut =
            (asked.len() < self.listed.len()).then(|| "the leader was not reached yet".to_owned());
        let round = Round::new(&own.name, asked, failure.or(cut));
        // A replica that listens on all addresses of its host finds its own address where it answers itself.
        if let Some((address, _)) =
            round.answers.get(&own.process).filter(|_| own.address.is_empty())
        {
            self.roster.own().address = Some(address.clone());
            context.iter().for_each(|context| context.addresses.set_own(Some(address.clone())));
        }
        round
    }
}

/// Whether `node` leads the group of `own`. For a replica that is not a member, also whether `node` names another leader
/// than the one at `hint`.
fn shows_leader(own: &Presence, hint: Option<&String>, node: &Presence) -> bool {
    let is_news = |(_, address): &(u64, String)| hint != Some(address);
    is_leader_for(own, node)
        || (own.member.is_none() && is_of_group(own, node) && node.leader().is_some_and(is_news))
}
