//! Converts etcd's signed numbers into quorate's types.

use quorate::{LeaseId, Revision};

/// In a request, a revision of 0 or less means that none is given.
pub(super) fn revision(number: i64) -> Option<Revision> {
    (number > 0).then(|| number.cast_unsigned().into())
}

/// Negative ids are valid. They keep their bits.
pub(super) fn lease(id: i64) -> LeaseId {
    id.cast_unsigned().into()
}
