//! The names and meanings of all metrics, and the values of their labels.

#![cfg_attr(not(feature = "metrics"), allow(dead_code))]

use crate::error::{Error, ErrorKind};
use std::time::Duration;

/// The name of a metric, and the sentence that an exporter shows as its help text.
pub(crate) type Described = (&'static str, &'static str);

/// Declares an enum of metrics. `ALL` has the description of each variant, at the index `variant as usize`.
macro_rules! described {
    ($(#[$doc:meta])* $type:ident { $($variant:ident = $name:literal: $meaning:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum $type { $($variant,)* }

        impl $type {
            pub(crate) const ALL: &[Described] = &[$(($name, $meaning),)*];
        }
    };
}

described! {
    /// The counters that have only the labels `group` and `member`.
    Count {
        LeaderChanges = "quorate_leader_changes_total": "Raft leaders that this member has seen, each term counted once",
        Committed = "quorate_proposals_committed_total": "The highest log index that this member knows to be committed",
        Applied = "quorate_proposals_applied_total": "The highest log index that this member has applied",
        Failed = "quorate_proposals_failed_total":
            "Attempts to write that failed for lack of a Raft leader, of time or of capacity, or through a fault of this member",
        SlowRequests = "quorate_slow_requests_total": "Requests that took longer than the option slow_request",
        ClientReceived = "quorate_client_received_bytes_total":
            "Bytes of requests from other processes, including those that members have forwarded",
        ClientSent = "quorate_client_sent_bytes_total": "Bytes of the answers to requests from other processes",
        PeerReceived = "quorate_peer_received_bytes_total": "Bytes of Raft messages and snapshots from other members",
        PeerSent = "quorate_peer_sent_bytes_total": "Bytes of Raft messages and snapshots to other members",
        LeasesGranted = "quorate_leases_granted_total": "Grants of leases that this member has applied",
        LeasesRenewed = "quorate_leases_renewed_total": "Renewals of leases that this member has accepted as the Raft leader",
        LeasesRevoked = "quorate_leases_revoked_total": "Revocations of leases that this member has applied",
        LeasesExpired = "quorate_leases_expired_total": "Expiries of leases that this member has applied",
        SnapshotsSent = "quorate_snapshots_sent_total": "Snapshots that this member has sent completely",
        SnapshotsReceived = "quorate_snapshots_received_total": "Snapshots that this member has received completely",
        Decisions = "quorate_autopilot_decisions_total":
            "Changes of the members, and hand-overs, that this member has made as the Raft leader of a group of replicas",
    }
}

described! {
    /// The gauges that have only the labels `group` and `member`.
    Gauged {
        HasLeader = "quorate_has_leader": "1 if this member knows a Raft leader, else 0",
        IsLeader = "quorate_is_leader": "1 if this member leads and a majority answers it, else 0",
        IsLearner = "quorate_is_learner": "1 if this member has no vote, else 0",
        IsReady = "quorate_is_ready": "1 if this member can serve writes and current reads, else 0",
        Term = "quorate_term": "The Raft term",
        Voters = "quorate_voters": "Members that have a vote",
        Quorum = "quorate_quorum": "Voters that are needed for a majority",
        Pending = "quorate_proposals_pending": "Writes that this member has accepted and not answered yet",
        Behind = "quorate_behind_entries": "Committed log entries that this member has not applied yet",
        Revision = "quorate_revision": "The newest revision that this member has applied",
        CompactRevision = "quorate_compact_revision": "The oldest revision that can be read and watched",
        StateSize = "quorate_state_size_bytes": "The size of the state's file",
        StateInUse = "quorate_state_size_in_use_bytes": "The part of the state's file that counts against the quota",
        Quota = "quorate_quota_bytes": "The quota of this member",
        LogSize = "quorate_log_size_bytes": "The size of the log on the disk",
        ClientConnections = "quorate_client_connections": "Open connections of remote clients",
        Watches = "quorate_watches": "Watches at this member; equal watches of one client count once",
        WatchesBehind = "quorate_watches_behind": "Watches with changes that their client has not fetched yet",
        WatchLag = "quorate_watch_lag_revisions": "By how many revisions the slowest of these watches is behind",
        VotersWanted = "quorate_autopilot_voters_wanted": "On the Raft leader of a group of replicas: the voters that it wants, else 0",
        ClientReplicas = "quorate_autopilot_clients": "On the Raft leader of a group of replicas: the replicas that are clients, else 0",
        MajorityLost = "quorate_majority_lost": "1 if this replica reaches no majority of the voters, else 0",
        Permit = "quorate_anchor_permit_seconds":
            "On the Raft leader of a group with an anchor: the length of a permit, else 0",
        PermitLeft = "quorate_anchor_permit_left_seconds":
            "On the Raft leader of a group with an anchor: the rest of the permit, else 0",
        BackupAge = "quorate_anchor_backup_age_seconds":
            "On the Raft leader of a group with an anchor: the time since the saved state was current, else 0",
        AnchorUsed = "quorate_anchor_used_bytes":
            "On the Raft leader of a group with an anchor: the data that the saved state must hold, else 0",
        AnchorLimit = "quorate_anchor_limit_bytes":
            "On the Raft leader of a group with an anchor: the most data that its store keeps, else 0",
    }
}

described! {
    /// The histograms that have only the labels `group` and `member`.
    Timed {
        LogSync = "quorate_log_sync_seconds": "The time to write a batch to the log and to sync it",
        TableFlush = "quorate_table_flush_seconds": "The time to write applied entries into the state's file",
        SnapshotSend = "quorate_snapshot_send_seconds": "The time to send a snapshot and to have it installed",
    }
}

pub(crate) const INFO: Described =
    ("quorate_info", "Always 1; the label has the version of quorate");
pub(crate) const ALARM: Described = ("quorate_alarms", "Alarms of this name that are raised now");
pub(crate) const REQUESTS: Described =
    ("quorate_requests_total", "Requests that clients have sent to this member");
pub(crate) const REQUEST_TIME: Described =
    ("quorate_request_seconds", "The time from the arrival of a request to its answer");
pub(crate) const ROUND_TRIP: Described =
    ("quorate_peer_round_trip_seconds", "The time of a small call to another member");
pub(crate) const FAILED_CALLS: Described = (
    "quorate_peer_failed_calls_total",
    "Heartbeats and other calls to another member that have failed",
);

/// A measurement for a metric that has a third label besides `group` and `member`. Recording it allocates memory, so do
/// not use this type for per-request metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Labelled {
    Alarms { name: &'static str, raised: usize },
    RoundTrip { peer: u64, took: Duration },
    FailedCall { peer: u64 },
}

/// Declares an enum whose variants are the values of a label. `NAMES` has each value at the index `variant as usize`.
macro_rules! label {
    ($(#[$doc:meta])* $type:ident { $($variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $type { $($variant,)* }

        impl $type {
            pub(crate) const NAMES: &[&str] = &[$($name,)*];

            pub(crate) fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }
    };
}

label! {
    /// The label `kind` of a request.
    RequestKind {
        Get = "get", Range = "range", Put = "put", Delete = "delete", Txn = "txn", Compact = "compact",
        LeaseGrant = "lease_grant", LeaseRenew = "lease_renew", LeaseRevoke = "lease_revoke",
        LeaseStatus = "lease_status", Members = "members", Register = "register",
    }
}

label! {
    /// The label `outcome` of a request: `ok`, the kind of its error, or `cancelled` if the client has stopped waiting.
    RequestOutcome {
        Ok = "ok", Cancelled = "cancelled", InvalidInput = "invalid_input", NotFound = "not_found",
        Conflict = "conflict", Compacted = "compacted", LeaseExpired = "lease_expired", Overloaded = "overloaded",
        NoSpace = "no_space", Unavailable = "unavailable", Timeout = "timeout", Denied = "denied",
        Other = "other",
    }
}

impl RequestOutcome {
    pub(crate) fn of<T>(result: &Result<T, Error>) -> Self {
        let Err(error) = result else { return Self::Ok };
        match error.kind() {
            ErrorKind::InvalidInput => Self::InvalidInput,
            ErrorKind::NotFound => Self::NotFound,
            ErrorKind::Conflict => Self::Conflict,
            ErrorKind::Compacted => Self::Compacted,
            ErrorKind::LeaseExpired => Self::LeaseExpired,
            ErrorKind::Overloaded => Self::Overloaded,
            ErrorKind::NoSpace => Self::NoSpace,
            ErrorKind::NotSaved if error.is_retryable() => Self::Timeout,
            ErrorKind::NotSaved => Self::NoSpace,
            ErrorKind::Unavailable => Self::Unavailable,
            ErrorKind::Timeout => Self::Timeout,
            ErrorKind::PermissionDenied | ErrorKind::Unauthenticated => Self::Denied,
            ErrorKind::WrongGroup
            | ErrorKind::Codec
            | ErrorKind::Storage
            | ErrorKind::Work
            | ErrorKind::Closed => Self::Other,
        }
    }

    /// Whether the request has failed because of the state of the group, and not because of its own content.
    pub(crate) fn is_failure_of_group(self) -> bool {
        matches!(self, Self::Overloaded | Self::Unavailable | Self::Timeout | Self::Other)
    }
}

impl Gauged {
    /// The gauges of replicas and anchors. A fixed member reports them as 0.
    pub(crate) const OF_DEPLOYMENT: [Self; 7] = [
        Self::VotersWanted,
        Self::ClientReplicas,
        Self::Permit,
        Self::PermitLeft,
        Self::BackupAge,
        Self::AnchorUsed,
        Self::AnchorLimit,
    ];
}
