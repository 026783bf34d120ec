//! The results of `scale`, as written to the JSON file.

use crate::report::Machine;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One run of `scale`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Scaled {
    /// The format version, shared with the reports of `compare`.
    pub(super) schema: u32,
    pub(super) command: String,
    pub(super) date: String,
    pub(super) seconds: f64,
    pub(super) machine: Machine,
    pub(super) versions: BTreeMap<String, String>,
    /// Peers that were requested and are missing, with the reason.
    pub(super) absent: BTreeMap<String, String>,
    /// `put`, `get-serializable`, `get-linearizable` or `txn`.
    pub(super) workload: String,
    /// The number of callers for `cost_us`.
    pub(super) callers: usize,
    pub(super) axes: Vec<Curves>,
}

/// The results of one axis.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Curves {
    /// The size that grows: `keys`, `watchers`, `value` (in bytes) or `members`.
    pub(super) by: String,
    /// The sizes that stay the same: `members`, `keys`, `value_bytes` and `watchers`, without the one that grows.
    pub(super) fixed: BTreeMap<String, u64>,
    /// `embedded`, `etcd`: points with increasing sizes. A shorter line means that the side failed at the next size.
    pub(super) columns: BTreeMap<String, Vec<Point>>,
}

/// The results at one size.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) size: u64,
    /// The wall time per operation with all callers, in microseconds: the median of the windows.
    pub(super) cost_us: f64,
    pub(super) cost_us_windows: Vec<f64>,
    /// The median latency with one caller, in microseconds: the median of the windows.
    pub(super) p50_us: f64,
    pub(super) p50_us_windows: Vec<f64>,
    /// The numbers of measured and of failed operations. Failed ones are not part of any other figure.
    pub(super) operations: u64,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}
