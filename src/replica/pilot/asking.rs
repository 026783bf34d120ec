//! Which replicas a replica asks in a round, and how often.
//!
//! A service can have hundreds of replicas. If each of them asked all others whenever the leader is lost, their
//! connections would disturb the election. So a replica asks the leader first, a client replica then the members, and
//! only then all listed replicas.

use super::other_voter::silence;
use super::{Pilot, URGENT_ROUNDS};
use crate::anchor::link::AnchorLink;
use crate::api::address;
use crate::api::locate::{Locate, Located, Presence};
use crate::erased::sort_by_key;
use crate::fault::{Bug, bug};
use crate::member::roster::{REPORT_HEARTBEATS, SEARCH_HEARTBEATS};
use crate::replica::course::{SILENT_HEARTBEATS, has_permit, is_leader_for, is_of_group};
use crate::replica::round::Round;
use crate::wire;
use futures::future::BoxFuture;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A replica that is not a member asks all listed replicas so rarely that it sends about this many requests per
/// heartbeat.
const REQUESTS_PER_HEARTBEAT: usize = 5;

impl Pilot {
    /// The time until the next round.
    pub(super) fn pause(&self) -> Duration {
        let heartbeat = self.builder.timing.heartbeat;
        let is_leaderless = self.roster.own().leaderless_since.is_some();
        let knows_group = self.course.leader().is_some() || self.group().is_some();
        if (is_leaderless && knows_group) || self.misses_other_voter() || self.has_bad_disk() {
            heartbeat
        } else if is_leaderless {
            self.search_pause()
        } else if self.node.is_some() && !self.is_served_by_member() && !self.doubts_group() {
            heartbeat / URGENT_ROUNDS
        } else if !*self.shared.has_started.borrow() {
            heartbeat
        } else {
            heartbeat * REPORT_HEARTBEATS
        }
    }

    /// The time that a replica which is not a member leaves between two rounds with all listed replicas.
    fn search_pause(&self) -> Duration {
        self.roster
            .heartbeats(self.contacts.listed.len().div_ceil(REQUESTS_PER_HEARTBEAT).max(1) as u32)
    }

    pub(super) fn look_up(&self) -> BoxFuture<'_, (Vec<String>, Option<String>)> {
        Box::pin(async move {
            let listed =
                self.autopilot.look_up(self.builder.listen.as_deref().unwrap_or_default()).await;
            (listed.addresses.into_iter().collect(), listed.failure)
        })
    }

    /// Asks only the leader if it is known and answers, and otherwise all listed replicas. The leader itself asks them
    /// now and then, to notice a second group.
    pub(super) fn ask(&mut self) -> BoxFuture<'_, Round> {
        Box::pin(async move {
            let misses_voter = self.misses_other_voter();
            if misses_voter && self.roster.own().leaderless_since.is_none() {
                // A claim needs a record that was read, and a leader has only written it.
                self.roster.anchor.iter().for_each(|it| it.prompted.notify_one());
            }
            if self.seeks_address() || self.doubts_group() || misses_voter || self.has_bad_disk() {
                return self.ask_all().await;
            }
            let own = self.presence();
            let leader = own
                .leader()
                .map(|(_, address)| address.clone())
                .or_else(|| self.course.leader().cloned());
            if own.leads() {
                let every = self.roster.heartbeats(SEARCH_HEARTBEATS);
                if self.contacts.searched.is_some_and(|at| at.elapsed() < every)
                    || bug(Bug::SecondGroupIsNotSought)
                {
                    return Round::default();
                }
            } else if let Some(leader) = leader {
                let asked = self
                    .contacts
                    .locator
                    .ask(vec![(leader, Locate::of(own.clone()))], &mut |_| false)
                    .await;
                let round =
                    Round::new(&own.name, asked, Some("only the leader was asked".to_owned()));
                if round.nodes().any(|node| is_leader_for(&own, node)) {
                    return round;
                }
            }
            let is_client = own.member.is_none() && own.group.is_some();
            if is_client && let Some(round) = self.ask_members().await {
                return round;
            }
            self.ask_all().await
        })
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
                    || shows_leader(&own, self.course.leader(), node)
            };
            let requests =
                self.course.members().iter().map(|it| (it.clone(), Locate::of(own.clone())));
            let asked =
                self.contacts.locator.ask(requests.collect(), &mut |it| has_news(&it.callee)).await;
            let round =
                Round::new(&own.name, asked, Some("only the members were asked".to_owned()));
            if round.nodes().any(has_news) {
                return Some(round);
            }
            self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
            let has_member = round.nodes().any(|it| it.member.is_some() && is_of_group(&own, it));
            let since = if has_member { Some(began) } else { self.contacts.searched };
            if since.is_none_or(|at| at.elapsed() >= self.search_pause()) {
                return None;
            }
            sleep(self.builder.timing.heartbeat).await;
        }
    }

    /// Looks the replicas up, and asks all of them. Ends early at the answer of this replica's leader, or if
    /// this replica is not a member, at any answer that names the leader.
    pub(super) fn ask_all(&mut self) -> BoxFuture<'_, Round> {
        Box::pin(async move {
            let (own, context, failure);
            self.contacts.searched = Some(Instant::now());
            (self.contacts.listed, failure) = self.look_up().await;
            if failure.is_some() {
                let unlisted =
                    self.course.members().iter().filter(|it| !self.contacts.listed.contains(it));
                self.contacts.listed.extend(unlisted.cloned().collect::<Vec<_>>());
            } else {
                self.contacts.list_history.note(&self.contacts.listed);
            }
            (own, context) = (self.presence(), self.context());
            // Ask the members first, and the others in an order that differs between replicas.
            let first = self.roster.process as usize % self.contacts.listed.len().max(1);
            self.contacts.listed.rotate_left(first);
            sort_by_key(&mut self.contacts.listed, |address| {
                !self.course.members().contains(address)
            });
            let hint = self.course.leader().cloned();
            let seeks_address = self.seeks_address();
            let needs_all = seeks_address || self.has_bad_disk();
            let doubts_group = self.doubts_group();
            // Members join without being listed, so a cached list can lack all of them.
            let mut unlisted = self.course.members().to_vec();
            let named = hint.clone().filter(|_| doubts_group);
            // One voter of two ends its group unless the other answers. The record can lack that
            // voter.
            let anchored = context.iter().filter(|it| it.anchor().is_some());
            for address in named.into_iter().chain(anchored.flat_map(|it| it.other_addresses())) {
                if !unlisted.contains(&address) {
                    unlisted.push(address);
                }
            }
            unlisted.retain(|it| !self.contacts.listed.contains(it));
            let addresses = self.contacts.listed.iter().chain(&unlisted);
            let requests: Vec<_> =
                addresses.map(|it| (it.clone(), Locate::of(own.clone()))).collect();
            let count = requests.len();
            let mut is_enough = |Located { callee, .. }: &Located| {
                context.iter().for_each(|context| context.note_address(callee));
                match doubts_group {
                    _ if needs_all => false,
                    true => Self::serves_record(self.roster.anchor.as_deref(), callee),
                    false => !own.leads() && shows_leader(&own, hint.as_ref(), callee),
                }
            };
            let mut asked = self.contacts.locator.ask(requests, &mut is_enough).await;
            let cut = (asked.len() < count).then(|| "the leader was not reached yet".to_owned());
            // An unlisted address counts only if another member still answers there.
            let is_other_member = |it: &Presence| {
                it.member.is_some() && it.name == own.name && it.process != own.process
            };
            asked.retain(|(address, answer)| {
                self.contacts.listed.contains(address)
                    || answer.as_ref().is_ok_and(|it| is_other_member(&it.callee))
            });
            let has_asked_all = cut.is_none();
            let round = Round { has_asked_all, ..Round::new(&own.name, asked, failure.or(cut)) };
            if seeks_address {
                self.find_address(&own, &round).await;
            }
            round
        })
    }

    fn misses_other_voter(&self) -> bool {
        self.context().and_then(|it| silence(&it))
            >= Some(self.roster.heartbeats(SILENT_HEARTBEATS))
    }

    /// Whether the replica's leader, if any, may be unable to serve. It then asks all members.
    fn doubts_group(&self) -> bool {
        let own = self.group().map_or(0, |it| it.id);
        self.roster.anchor.as_ref().is_some_and(|anchor| {
            let rules = anchor.rules();
            let is_named = rules.record().is_none_or(|it| it.names(own));
            (!is_named || rules.is_overdue()) && anchor.troubles().unanchored_leader.is_none()
        })
    }

    /// Whether `node` leads the group that the record names, and has a permit.
    fn serves_record(anchor: Option<&AnchorLink>, node: &Presence) -> bool {
        anchor.is_some_and(|it| it.rules().record().is_some_and(|it| has_permit(it, node)))
    }

    /// Whether this replica listens on all addresses of its host, and should now look for its own
    /// address in the list.
    fn seeks_address(&self) -> bool {
        let every = self.roster.heartbeats(SEARCH_HEARTBEATS);
        let own = self.roster.own();
        // A slow lookup must not delay the reports of a replica that leaves.
        let is_due = |at: Instant| at.elapsed() >= every && own.leaving_since.is_none();
        own.address.is_none() || self.contacts.guessed_at.is_some_and(is_due)
    }

    /// Takes the listed address at which this replica has answered itself.
    ///
    /// A DNS cache can hide that address for longer than the old members wait for a successor. So
    /// the replica meanwhile guesses its address. The leader tests the guess before it adds a
    /// member.
    async fn find_address(&mut self, own: &Presence, round: &Round) {
        let listed = round.answers.get(&own.process).map(|(address, _)| address.clone());
        self.contacts.guessed_at = listed.is_none().then(Instant::now);
        let found = match listed {
            // A member that hears its leader is reached at its recorded address, and needs no
            // guess.
            None if own.address.is_empty() && own.leader().is_none() => {
                self.guess_address(round).await
            }
            listed => listed,
        };
        if found.is_some() {
            self.context().iter().for_each(|context| context.addresses.set_own(found.clone()));
            self.roster.own().address = found;
            self.roster.prompted.notify_one();
        }
    }

    /// The IP address from which this replica reaches a member, with the port on which it listens.
    async fn guess_address(&self, round: &Round) -> Option<String> {
        let listen = self.builder.listen.as_deref()?;
        let (_, port) = address::parse(listen).ok()?;
        let (member, _) = round.answers.values().find(|(_, it)| it.callee.member.is_some())?;
        let resolved = timeout(self.builder.timing.patience(), wire::resolve(member)).await;
        let peers = resolved.ok()?.ok()?.into_iter();
        let mut peers = peers.filter(|peer| wire::accepts_version_of(listen, peer.ip()));
        Some(SocketAddr::new(peers.find_map(wire::source_towards)?, port).to_string())
    }
}

/// Whether `node` leads the group of `own`. For a replica that is not a member, also whether `node` names another leader
/// than the one at `hint`.
fn shows_leader(own: &Presence, hint: Option<&String>, node: &Presence) -> bool {
    let is_news = |(_, address): &(u64, String)| hint != Some(address);
    is_leader_for(own, node)
        || (own.member.is_none() && is_of_group(own, node) && node.leader().is_some_and(is_news))
}
