//! Observation: what a member tells its operator through status, health, events, metrics, traces and log messages.
//!
//! | file | what it does |
//! |---|---|
//! | [`status`] | computes the status and the health |
//! | [`vitals`] | the times and indexes from which the health is computed |
//! | [`monitor`] | inspects the member once per heartbeat, and reports what has changed |
//! | [`event_log`] | keeps the events and alarms that the monitor reports |
//! | [`record`] | counts each request, measures its duration, and traces it |
//! | [`slow_requests`] | decides which requests are logged as slow |
//! | [`trace`] | carries the tracing span of a write from thread to thread |
//! | [`load`] | the numbers of clients at this member and at the others |
//! | [`meters`] | the metrics |
//! | [`connection_log`] | logs outages of the connections to other members |
//! | [`profiles`], [`introductions`] | the names and client addresses of the members, and the task that exchanges them |

pub(super) mod connection_log;
pub(crate) mod event_log;
pub(super) mod introductions;
pub(super) mod load;
pub(crate) mod meters;
pub(super) mod monitor;
pub(super) mod profiles;
pub(super) mod record;
pub(super) mod slow_requests;
mod status;
pub(super) mod trace;
pub(super) mod vitals;

use std::sync::Arc;

/// The data that a member records for its operator. The metrics are in `State` instead, whose threads record many.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) vitals: vitals::Vitals,
    pub(crate) loads: Arc<load::Loads>,
    pub(crate) events: event_log::EventLog,
    pub(crate) slow_requests: slow_requests::SlowRequests,
    pub(crate) connection_log: connection_log::ConnectionLog,
    pub(crate) profiles: Arc<profiles::Profiles>,
}
