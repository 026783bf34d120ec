//! Sends the requests of a probe. The [state machine](crate::replica::machine::asking) chooses
//! their addresses.

use super::{ReplicaDriver, now};
use crate::anchor::link::AnchorLink;
use crate::api::address;
use crate::api::locate::{Locate, Located, Presence};
use crate::replica::machine::ReplicaMachine;
use crate::replica::machine::observed::is_leader_for;
use crate::replica::probe::Probe;
use crate::util::vec_map::VecMap;
use crate::wire::{self, PortState, port_state};
use futures::FutureExt;
use futures::stream::{self, StreamExt};
use std::net::SocketAddr;
use tokio::time::{sleep, timeout};

/// An address counts as silent unless it refuses a connection within this many heartbeats.
const REFUSAL_HEARTBEATS: u32 = 2;
const CONNECTIONS_AT_ONCE: usize = 8;

impl ReplicaDriver {
    pub(super) async fn ask(&mut self) -> Probe {
        self.asked = now();
        let plan = self.consult(&Probe::default(), ReplicaMachine::plan_probe);
        if plan.reads_record
            && let Some(anchor) = self.anchor()
        {
            anchor.prompted.notify_one();
        }
        if let Some(leader) = plan.leader {
            let own = self.presence();
            let asked = self.locator.ask(requests(&[leader], &own), &mut |_| false).await;
            let probe = Probe::new(&own.name, asked, Some("only the leader was asked".to_owned()));
            if probe.nodes().any(|node| is_leader_for(&own, node)) {
                return probe;
            }
        }
        if plan.asks_members
            && let Some(probe) = self.ask_members().await
        {
            return probe;
        }
        if plan.searches { self.search().boxed().await } else { Probe::default() }
    }

    /// Asks the known members in each heartbeat. Returns `None` when it is time for a search.
    async fn ask_members(&mut self) -> Option<Probe> {
        let began = now();
        loop {
            let own = self.presence();
            let requests = requests(&self.machine.members, &own);
            let mut is_news = |answer: &Located| self.machine.is_news(&own, &answer.callee);
            let asked = self.locator.ask(requests, &mut is_news).await;
            let probe = Probe::new(&own.name, asked, Some("only the members were asked".into()));
            if probe.nodes().any(|node| self.machine.is_news(&own, node)) {
                return Some(probe);
            }
            self.roster.set_leaderless(true);
            if self.machine.is_search_due(&self.observe(&probe), began) {
                return None;
            }
            sleep(self.options.timing().heartbeat).await;
        }
    }

    /// Looks the replicas up, and asks all of them.
    pub(super) async fn search(&mut self) -> Probe {
        self.machine.searched = Some(now());
        let lookup = self.peers.look_up(self.options.listen_address()).await;
        let member = self.member();
        let anchor = self.roster.anchor.as_deref();
        let peers = member.as_ref().map(|member| member.other_addresses());
        let no_probe = Probe::default();
        let seen = self.observe(&no_probe);
        let rules = || anchor.map(AnchorLink::rules);
        let search =
            self.machine.plan_search(&seen, rules().as_deref(), lookup, peers.unwrap_or_default());
        let mut is_enough = |answer: &Located| {
            if let Some(member) = &member {
                member.note_address(&answer.callee);
            }
            search.is_ended_by(&answer.callee, rules().as_deref())
        };
        let asked =
            self.locator.ask(requests(&search.addresses, &search.own), &mut is_enough).await;
        let probe = search.probe(asked);
        if search.seeks_address {
            self.find_address(&search.own, &probe).await;
        }
        probe
    }

    /// Takes the listed address at which this replica has answered itself.
    ///
    /// A DNS cache can hide that address for longer than the old members wait for a replacement. So
    /// the replica meanwhile guesses its address. The leader tests the guess before it adds a
    /// member.
    async fn find_address(&mut self, own: &Presence, probe: &Probe) {
        let mut found = probe.answers.get(&own.process).map(|answer| answer.address.clone());
        self.machine.address_guessed = found.is_none().then(now);
        // A member that hears its leader is reached at its recorded address, and needs no guess.
        if found.is_none() && own.address.is_empty() && own.leader().is_none() {
            found = self.guess_address(probe).await;
        }
        if found.is_some() {
            if let Some(member) = self.member() {
                member.addresses.set_own(found.clone());
            }
            self.roster.own().address = found;
            self.roster.prompted.notify_one();
        }
    }

    /// The IP address from which this replica reaches a member, with the port on which it listens.
    async fn guess_address(&self, probe: &Probe) -> Option<String> {
        let listen = self.options.listen_address();
        let (_, port) = address::parse(listen).ok()?;
        let member =
            probe.answers.values().find(|answer| answer.located.callee.member.is_some())?;
        let resolved =
            timeout(self.options.timing().patience(), wire::resolve(&member.address)).await;
        let peers = resolved.ok()?.ok()?.into_iter();
        let mut peers = peers.filter(|peer| wire::accepts_version_of(listen, peer.ip()));
        Some(SocketAddr::new(peers.find_map(wire::source_towards)?, port).to_string())
    }

    /// Connects to the addresses that have not answered, until one accepts the connection.
    pub(super) async fn port_states(&self, probe: &Probe) -> VecMap<String, PortState> {
        let limit = self.roster.heartbeats(REFUSAL_HEARTBEATS);
        let security = &self.options.security();
        let connect = |at: String| async move { (port_state(&at, security, limit).await, at) };
        let addresses = stream::iter(probe.unanswered.clone());
        let mut attempts = addresses.map(connect).buffer_unordered(CONNECTIONS_AT_ONCE);
        let mut states = VecMap::new();
        while let Some((state, address)) = attempts.next().await {
            states.insert(address, state);
            if state == PortState::Accepts {
                break;
            }
        }
        states
    }
}

fn requests(addresses: &[String], own: &Presence) -> Vec<(String, Locate)> {
    addresses.iter().map(|address| (address.clone(), Locate::of(own.clone()))).collect()
}
