//! Tracks and logs outages of the connections to other members.
//!
//! openraft calls each member several times in every heartbeat, over several connections, and each call to a member
//! that is down fails. All connections report their results here. One [`LoggedCondition`] for each member turns the
//! failures into a few log messages about the outage, instead of one for each call.

use crate::error::{Error, Reason};
use crate::logging::{Due, LoggedCondition};
use crate::raft::Peer;
use crate::raft::config::Timing;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::names::Labelled;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The state of this member's connections to all others.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionLog {
    own: u64,
    /// How long calls must keep failing before an outage is logged, so that a single late heartbeat is not logged.
    tolerance: Duration,
    members: Arc<Mutex<VecMap<u64, Link>>>,
    metrics: Metrics,
}

#[derive(Debug)]
struct Link {
    down: LoggedCondition,
    /// Tracks the period in which sending snapshots to the member fails.
    without_snapshot: LoggedCondition,
}

impl ConnectionLog {
    pub(crate) fn new(own: u64, timing: Timing, metrics: Metrics) -> Self {
        Self { own, tolerance: timing.election_max(), members: Arc::default(), metrics }
    }

    /// The members that count as unreachable: two calls to them have failed at least an election timeout apart,
    /// with no success in between.
    pub(crate) fn unreachable(&self) -> Vec<u64> {
        let members = self.members.lock().ignore_poison();
        members.iter().filter(|(_, link)| link.down.has_lasted()).map(|(id, _)| *id).collect()
    }

    /// Forgets a member that was removed.
    pub(crate) fn forget(&self, member: u64) {
        self.members.lock().ignore_poison().remove(&member);
    }

    /// Records the result of a call to a member.
    pub(crate) fn called<T>(&self, member: u64, peer: &Peer, answer: &Result<T, Error>) {
        let (node, address) = (self.own, &*peer.address);
        if answer.is_err() {
            self.metrics.labelled(Labelled::FailedCall { peer: member });
        }
        match (answer, self.note(member, answer.is_ok(), |link| &mut link.down)) {
            (Err(error), Noted::Due(Due::Begins)) => {
                tracing::warn!(node, member, address, %error, "a member is not reached");
            }
            (Err(error), Noted::Due(Due::Lasts(lasted))) => {
                tracing::warn!(node, member, address, ?lasted, %error, "a member is still not reached");
            }
            (_, Noted::Ended(lasted)) => {
                tracing::warn!(node, member, address, ?lasted, "a member is reached again");
            }
            (_, Noted::Nothing | Noted::Due(_)) => {}
        }
    }

    /// Records the result of sending a snapshot to a member.
    pub(crate) fn sent_snapshot<T>(&self, member: u64, sent: &Result<T, Error>) {
        let node = self.own;
        // Do not log an unreachable member here. Its heartbeats fail as well, so `called` logs the outage.
        if sent.as_ref().is_err_and(|error| matches!(error.reason(), Reason::Unreachable { .. })) {
            return;
        }
        match (sent, self.note(member, sent.is_ok(), |link| &mut link.without_snapshot)) {
            (Err(error), Noted::Due(_)) => {
                tracing::warn!(node, member, %error, "a snapshot was not sent; sending begins again");
            }
            (_, Noted::Ended(lasted)) => {
                tracing::warn!(
                    node,
                    member,
                    ?lasted,
                    "a snapshot was sent, after earlier attempts had failed"
                );
            }
            (_, Noted::Nothing | Noted::Due(_)) => {}
        }
    }

    fn note(
        &self,
        member: u64,
        is_ok: bool,
        of: impl Fn(&mut Link) -> &mut LoggedCondition,
    ) -> Noted {
        let mut members = self.members.lock().ignore_poison();
        let link = members.get_or_insert_with(member, || Link {
            down: LoggedCondition::new(self.tolerance),
            without_snapshot: LoggedCondition::new(Duration::ZERO),
        });
        let episode = of(link);
        if is_ok {
            episode.ends().map_or(Noted::Nothing, Noted::Ended)
        } else {
            episode.holds().map_or(Noted::Nothing, Noted::Due)
        }
    }
}

/// What to log after a call: nothing, that an outage has begun or continues (`Due`), or that it has ended.
enum Noted {
    Nothing,
    Due(Due),
    Ended(Duration),
}
