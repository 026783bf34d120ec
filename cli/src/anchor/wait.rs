//! Says why replicas wait for a permit, and for how long. The replicas note their wait in the
//! anchor's record, and serve no request meanwhile.

use crate::output::counted;
use quorate::admin::{RecordInfo, StoredGroup};
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct PermitWait {
    pub(crate) left: Duration,
    /// Whether the record shows that replicas have begun to wait. Otherwise its group may run.
    pub(crate) is_certain: bool,
    pub(crate) text: String,
}

impl PermitWait {
    /// `record` is not closed.
    pub(super) fn of(group: &StoredGroup, record: &RecordInfo) -> Self {
        Self {
            left: record.wait_left,
            is_certain: has_begun(record),
            text: sentence(group, record),
        }
    }
}

fn has_begun(record: &RecordInfo) -> bool {
    record.group.is_none() || !record.waited.is_zero() || record.is_wait_ended
}

fn sentence(group: &StoredGroup, record: &RecordInfo) -> String {
    let name = group.name();
    let left = counted(record.wait_left.as_millis().div_ceil(1000) as u64, "more second");
    let without_replica = "If this does not change, check that a replica runs";
    if record.is_wait_ended {
        format!(
            "an operator has ended the wait, so the replicas of {name:?} found a group now. \
             {without_replica}"
        )
    } else if record.group.is_none() {
        format!(
            "the replicas of {name:?} wait for up to {left} before they found their group, because \
             a new anchor looks like a deleted one. That is normal at a first start. \
             {without_replica}"
        )
    } else if has_begun(record) {
        format!(
            "the replicas of {name:?} wait for up to {left} before they found a new group, because \
             the old one no longer renews the anchor, and could still serve until its permit ends. \
             {without_replica}"
        )
    } else {
        format!(
            "if the group {name:?} has lost its majority, its replicas wait for up to {left}, \
             until its permit has ended, and then found a new group by themselves"
        )
    }
}
