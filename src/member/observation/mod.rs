//! Observation: the data from which a member reports its status, its health and its events.
//!
//! | file | what it does |
//! |---|---|
//! | [`vitals`] | the times and indexes from which the health is computed |
//! | [`event_log`] | keeps the events and alarms that the monitor reports |
//! | [`revision_times`] | remembers when this member has applied which revision |
//! | [`slow_requests`] | decides which requests are logged as slow |
//! | [`load`] | the numbers of clients at this member and at the others |
//! | [`profiles`], [`introductions`] | the names and client addresses of the members, and the task that exchanges them |

pub(crate) mod event_log;
pub(super) mod introductions;
pub(super) mod load;
pub(super) mod profiles;
pub(super) mod revision_times;
pub(super) mod slow_requests;
pub(super) mod vitals;

use crate::raft::replication::connection_log::ConnectionLog;
use std::sync::Arc;

/// The data that a member records for its operator. The metrics are in `State` instead, whose threads record many.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) vitals: vitals::Vitals,
    pub(crate) loads: Arc<load::Loads>,
    pub(crate) events: event_log::EventLog,
    pub(crate) revision_times: revision_times::RevisionTimes,
    pub(crate) slow_requests: slow_requests::SlowRequests,
    pub(crate) connection_log: ConnectionLog,
    pub(crate) profiles: Arc<profiles::Profiles>,
}
