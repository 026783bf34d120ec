//! The timing of a group, its limits, and the openraft configuration that follows from them.
//!
//! Timing is a setting of the *group*: all members must use the same values, and they compare them when they connect.

use crate::error::{Error, Reason};
use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use std::time::Duration;

/// The heartbeat interval, and the timeouts that are derived from it. They decide how fast a lost leader is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    pub(crate) heartbeat: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        // All members need the same interval, so another default would break a rolling upgrade.
        Self { heartbeat: Duration::from_millis(200) }
    }
}

impl Timing {
    /// The accepted range of the heartbeat interval.
    const HEARTBEAT_MIN: Duration = Duration::from_millis(20);
    const HEARTBEAT_MAX: Duration = Duration::from_secs(10);

    pub(crate) fn check(self) -> Result<Self, Error> {
        if (Self::HEARTBEAT_MIN..=Self::HEARTBEAT_MAX).contains(&self.heartbeat) {
            return Ok(self);
        }
        let detail = format!(
            "a heartbeat every {:?} is outside of {:?} to {:?}",
            self.heartbeat,
            Self::HEARTBEAT_MIN,
            Self::HEARTBEAT_MAX
        );
        Err(Reason::BadOption { detail }.into())
    }

    /// The lower bound of the election timeout. After the last message of its leader, a follower
    /// refuses to vote for [`Self::election_max`], and then starts an election. If that fails,
    /// openraft repeats it after random times between `election_min` and `election_max`.
    pub(crate) fn election_min(self) -> Duration {
        self.heartbeat * 4
    }

    /// The upper bound of the election timeout, see [`Self::election_min`]. A leader also assumes that it still leads
    /// for this long after the last answer of a quorum.
    pub(crate) fn election_max(self) -> Duration {
        self.heartbeat * 5
    }

    /// The timeout for an operation that has to wait for a leader. An election usually completes within this time.
    pub(crate) fn patience(self) -> Duration {
        self.heartbeat * 10
    }

    /// The minimum time to live of a lease that is not a session. It must outlast the election of a new leader.
    pub(crate) fn ttl_floor(self) -> Duration {
        self.patience() * 3 / 2
    }

    /// The minimum time to live of a session, a lease that its client keeps renewing. It is below `ttl_floor` because a
    /// session tells its holder when it is lost. The holder gives it up 100 ms early; 300 ms leave time for a renewal.
    pub(crate) fn session_ttl_floor(self) -> Duration {
        (self.heartbeat * 5).max(Duration::from_millis(300))
    }
}

/// How much history is kept for reads and watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum History {
    /// Keeps history for an hour, unless it is large.
    #[default]
    Bounded,
    /// Keeps history for at least this long. If the leader does not change, keeps it at most a tenth longer.
    For(Duration),
    /// Keeps at least this many revisions, and at most a tenth more.
    Revisions(u64),
    /// Keeps all history until a client compacts it.
    All,
}

impl History {
    const TIME_MIN: Duration = Duration::from_secs(1);

    pub(crate) fn check(self) -> Result<Self, Error> {
        let detail = match self {
            Self::For(time) if time < Self::TIME_MIN => {
                "history must be kept for at least one second"
            }
            Self::Revisions(0) => "history must have at least one revision",
            Self::Bounded | Self::For(_) | Self::Revisions(_) | Self::All => return Ok(self),
        };
        Err(Reason::BadOption { detail: detail.to_owned() }.into())
    }
}

/// The quota of the database: how many bytes its tables may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quota(pub(crate) u64);

impl Default for Quota {
    fn default() -> Self {
        Self(8 << 30)
    }
}

impl Quota {
    const MIN: u64 = 1 << 20;

    /// The bytes of the database that are reserved beyond the quota: for writes that are in flight when the quota is
    /// reached, and for writes that a full database still accepts, such as deletes.
    const SPARE: u64 = 256 << 20;

    /// Lowers the quota so that it leaves a reserve in a database of at most `map_bytes`. The reserve is a quarter of
    /// `map_bytes` or `SPARE`, whichever is more, but at most half of `map_bytes`.
    pub(crate) fn within(self, map_bytes: u64) -> Result<Self, Error> {
        if self.0 < Self::MIN {
            let detail = format!("a quota must have at least {} bytes", Self::MIN);
            return Err(Reason::BadOption { detail }.into());
        }
        let spare = (map_bytes / 4).max(Self::SPARE).min(map_bytes / 2);
        Ok(Self(self.0.min(map_bytes - spare)))
    }

    /// Whether the quota is used up. The argument `is_short` is the previous result. A shortage begins when `used`
    /// reaches the quota and ends only below 90 % of the quota, so that the result does not flap.
    pub(crate) fn is_short(self, used: u64, is_short: bool) -> bool {
        if is_short { used >= self.0 / 10 * 9 } else { used >= self.0 }
    }
}

/// How much of the log is kept, and how often it is purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    /// The number of entries between two snapshots of the state. The log is purged after each snapshot.
    pub(crate) snapshot_every: u64,
    /// The number of entries that a purge keeps, so that a follower can catch up from the log after a short outage.
    pub(crate) kept: u64,
    /// Whether the leader postpones a purge for a member that is further behind than that.
    pub(crate) waits_for_members: bool,
    /// The size of the log in bytes at which it is purged, whatever the number of its entries.
    pub(crate) bytes: u64,
    /// The capacity of openraft's notification channel.
    pub(crate) notifications: u64,
}

impl Default for Retention {
    fn default() -> Self {
        // A member reads its whole log when it starts, so the log is short unless a member needs it.
        Self {
            snapshot_every: 20_000,
            kept: 10_000,
            waits_for_members: true,
            bytes: 1 << 30,
            notifications: 1 << 16,
        }
    }
}

impl Retention {
    /// The size of one log file. A purge removes only whole files, so a file holds about the data between two purges.
    pub(crate) fn segment_bytes(self) -> u64 {
        self.snapshot_every.saturating_mul(1024).min(16 << 20)
    }
}

/// The configuration of openraft.
pub(crate) fn config(timing: Timing, retention: Retention) -> Config {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: "quorate".to_owned(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min()),
        election_timeout_max: millis(timing.election_max()),
        // Without pre-vote, a member that returns after a network partition has a higher term, and forces a healthy
        // leader to step down.
        enable_pre_vote: Some(true),
        // With this option, a restarted leader would campaign at once and without a pre-vote, even
        // before the member has checked that its directory is not a copy.
        enable_leader_restore: Some(false),
        // Make a leader that has lost its quorum pause its heartbeats. It may still reach some followers, and its
        // heartbeats would keep them from voting for another candidate, which could block elections for ever.
        quorum_loss_probe_interval: Some(2 * millis(timing.election_max())),
        // This option limits only the number of entries in a message. Their total size is limited by the log store,
        // when it reads the entries for replication.
        max_payload_entries: 2048,
        max_append_entries: Some(4096),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(retention.snapshot_every),
        max_in_snapshot_log_to_keep: retention.kept,
        purge_batch_size: 1024.min(retention.kept.max(1)),
        replication_lag_threshold: retention.snapshot_every.saturating_add(retention.kept),
        install_snapshot_timeout: 30_000,
        api_channel_size: Some(8192),
        notification_channel_size: Some(retention.notifications),
        // Retry replication after at most one heartbeat or 200 ms, whichever is longer. A restarted follower must catch
        // up soon: only then does it see all sessions that its previous process opened, and can revoke their leases.
        backoff: Some(format!("50ms 100ms ...{}ms", millis(timing.heartbeat).max(200))),
        removed_leader_step_down: StepDownPolicy::After(500),
        // This is safe only because `replication::reversions` first rules out a forgotten vote.
        allow_log_reversion: Some(allows_reversion()),
        ..Config::default()
    };
    config.validate().expect("checked timing and constants make a valid configuration")
}

/// Whether a follower that has lost acknowledged entries may catch up. In the simulation only a bug
/// loses them, and an assertion of openraft has to report it.
pub(crate) fn allows_reversion() -> bool {
    cfg_select! {
        feature = "sim" => crate::sim::world().is_none(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_restore_is_off_and_pre_vote_is_on_for_every_timing() {
        for millis in [20, 50, 200, 10_000] {
            let timing = Timing { heartbeat: Duration::from_millis(millis) }.check().unwrap();
            let config = config(timing, Retention::default());
            assert_eq!(config.enable_leader_restore, Some(false));
            assert_eq!(config.enable_pre_vote, Some(true));
            assert!(config.quorum_loss_probe_interval >= Some(2 * config.election_timeout_max));
        }
    }

    #[test]
    fn a_space_shortage_begins_at_the_quota_and_ends_below_90_percent_of_it() {
        let quota = Quota(100 << 20).within(1 << 30).unwrap();
        let mut is_short = false;
        for (used, expected) in
            [(99, false), (100, true), (95, true), (90, true), (89, false), (95, false)]
        {
            is_short = quota.is_short(used << 20, is_short);
            assert_eq!(is_short, expected, "{used}");
        }
        assert_eq!(Quota::default().within(4 << 30).unwrap(), Quota(3 << 30));
        assert_eq!(Quota::default().within(512 << 20).unwrap(), Quota(256 << 20));
        assert_eq!(Quota::default().within(16 << 20).unwrap(), Quota(8 << 20));
        assert!(Quota(4096).within(1 << 30).is_err());
    }

    #[test]
    fn a_heartbeat_outside_of_the_range_is_refused() {
        for heartbeat in [Duration::ZERO, Duration::from_millis(1), Duration::from_secs(3600)] {
            assert!(Timing { heartbeat }.check().is_err());
        }
    }
}
