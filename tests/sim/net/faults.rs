//! The faults of the simulated network: links that are cut, hosts without power, and connections that are reset or refused.

use super::{CLIENT_HOSTS, Event, HostId, Inner, Net, State};
use crate::dice::Delay;
use crate::history::Moment;
use std::time::Duration;

impl Net {
    /// Cuts the link from one host to another, in this direction only.
    pub fn cut(&self, from: HostId, to: HostId) {
        self.inner().cut.insert((from, to));
    }

    /// Restores all links.
    pub fn mend(&self) {
        let mut inner = self.inner();
        inner.cut.clear();
        inner.release();
    }

    /// Cuts the power of a host: it sends nothing any more.
    pub fn power_off(&self, host: HostId) {
        let mut inner = self.inner();
        inner.off.insert(host);
        inner.ports.retain(|_, port| port.host != host);
    }

    /// Turns the power of a host on. All its earlier connections are reset.
    pub fn power_on(&self, host: HostId) {
        self.inner().off.remove(&host);
        self.reset_all(host);
    }

    /// Resets all connections of a host, as at the end of its process.
    pub fn reset_all(&self, host: HostId) {
        let mut inner = self.inner();
        let of_host = |connection: &&u64| inner.connections[connection].hosts.contains(&host);
        let ids: Vec<u64> = inner.connections.keys().filter(of_host).copied().collect();
        ids.into_iter().for_each(|id| inner.break_off(id));
    }

    /// Has connections to a host refused, although its port is open, until [`Self::accept_all`]. Also resets all its
    /// connections with other members. In half of the cases only the others get the resets, and this host does not notice.
    ///
    /// The connections of clients stay.
    ///
    /// If `is_mute`, the host never notices: the network also drops the resets that answer its next messages.
    pub fn refuse(&self, host: HostId, is_mute: bool) {
        let mut inner = self.inner();
        inner.refused.insert(host);
        let is_noticed = inner.dice.percent(50) && !is_mute;
        let of_host = |connection: &&u64| {
            let hosts = inner.connections[connection].hosts;
            hosts.contains(&host) && hosts[0] < CLIENT_HOSTS
        };
        let ids: Vec<u64> = inner.connections.keys().filter(of_host).copied().collect();
        inner.muted.extend(ids.iter().filter(|_| is_mute));
        for id in ids {
            if is_noticed {
                inner.break_off(id);
            } else {
                let side = usize::from(inner.connections[&id].hosts[0] == host);
                inner.soon(Event::Reset(id, side));
            }
        }
    }

    /// Resets all connections of a host, and refuses new ones to it, from it, or both, until [`Self::accept_all`]. Each
    /// reset reaches both sides or one of them, and the other side may never notice it.
    pub fn reject(&self, host: HostId) {
        let mut inner = self.inner();
        let direction = inner.dice.roll(3);
        inner.refused.extend((direction != 0).then_some(host));
        inner.refusing.extend((direction != 1).then_some(host));
        let is_mute = inner.dice.percent(50);
        let of_host = |it: &&u64| {
            inner.connections[it].hosts.contains(&host)
                && inner.connections[it].state == State::Open
        };
        let found: Vec<u64> = inner.connections.keys().filter(of_host).copied().collect();
        for id in found {
            inner.muted.extend(is_mute.then_some(id));
            inner.reset_some_side(id);
        }
    }

    pub fn accept_all(&self) {
        let mut inner = self.inner();
        inner.refusing.clear();
        inner.refused.clear();
        inner.muted.clear();
    }

    /// Resets the connections of clients to a member, each on both sides or on one of them.
    pub fn reset_clients(&self, member: HostId) {
        let mut inner = self.inner();
        let of_member = |it: &&u64| {
            let [caller, callee] = inner.connections[it].hosts;
            caller >= CLIENT_HOSTS && callee == member && inner.connections[it].state == State::Open
        };
        let found: Vec<u64> = inner.connections.keys().filter(of_member).copied().collect();
        found.into_iter().for_each(|id| inner.reset_some_side(id));
    }

    /// Loses the connection requests of clients until then. Their open connections work.
    pub fn keep_clients_out(&self, until: Moment) {
        self.inner().clients_connect = until;
    }

    /// Makes each new connection slow to open. Open connections stay fast.
    pub fn slow_down_opening(&self, delay: Delay) {
        self.inner().opening = Some(delay);
    }

    /// Resets one connection between two hosts, if there is any.
    pub fn reset_one(&self, one: HostId, other: HostId) {
        let mut inner = self.inner();
        let between = |it: &&u64| {
            let hosts = inner.connections[it].hosts;
            hosts == [one, other] || hosts == [other, one]
        };
        let found: Vec<u64> = inner.connections.keys().filter(between).copied().collect();
        if !found.is_empty() {
            let index = inner.dice.roll(found.len() as u64) as usize;
            inner.break_off(found[index]);
        }
    }
}

impl Inner {
    /// For how long the request to connect is under way, and when the callee gets the first bytes.
    /// The latter is late behind a proxy, or if the callee gets little processor time.
    pub(super) fn opening_delays(&mut self) -> (Duration, Duration) {
        let Some(opening) = self.opening else { return Default::default() };
        let whole = opening.draw(&mut self.dice);
        (whole * self.dice.roll(3) as u32 / 2, whole)
    }

    /// Resets a connection on both sides or on one of them.
    fn reset_some_side(&mut self, id: u64) {
        match self.dice.roll(3) {
            side @ (0 | 1) => self.soon(Event::Reset(id, side as usize)),
            _ => self.break_off(id),
        }
    }

    fn break_off(&mut self, id: u64) {
        self.counts.resets += 1;
        for side in [0, 1] {
            // A reset is delivered before data that is still in transit.
            self.soon(Event::Reset(id, side));
        }
        if self.connections[&id].state == State::Asking {
            self.soon(Event::Answer(id, false));
        }
    }

    /// Sends the events that waited for links which work again, in order.
    fn release(&mut self) {
        let whole: Vec<_> =
            self.held.keys().filter(|link| !self.cut.contains(link)).copied().collect();
        for link in whole {
            for event in self.held.remove(&link).unwrap_or_default() {
                match event {
                    Event::Chunk(id, side, _) | Event::End(id, side) => self.send(id, side, event),
                    other => self.soon(other),
                }
            }
        }
    }
}
