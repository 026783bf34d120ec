//! The field of a put or an entry that says when its key ends: with a lease, or at a deadline.
//!
//! ```text
//! 0  never     1 ++ lease: u64     2 ++ moment: u64     3 ++ milliseconds: u64     4  keeps the deadline
//! ```
//!
//! The first two forms are those of an `Option<LeaseId>`, which is all that levels below 7 know.

use crate::codec::layout::{Input, Layout, Malformed};
use crate::types::{LeaseId, Moment, PutDeadline};
use std::time::Duration;

const NEVER: u8 = 0;
const WITH_LEASE: u8 = 1;
pub(super) const AT_MOMENT: u8 = 2;
const AFTER_DURATION: u8 = 3;
const KEEPS_DEADLINE: u8 = 4;

/// A put with both a lease and a deadline is invalid, and is refused before it is sent.
pub(super) fn write_lifetime(
    lease: Option<LeaseId>,
    deadline: Option<PutDeadline>,
    out: &mut Vec<u8>,
) {
    match (lease, deadline) {
        (None, None) => out.push(NEVER),
        (Some(lease), _) => (WITH_LEASE, lease.get()).write(out),
        (None, Some(PutDeadline::At(moment))) => (AT_MOMENT, moment.millis()).write(out),
        (None, Some(PutDeadline::After(time))) => (AFTER_DURATION, time).write(out),
        (None, Some(PutDeadline::Keep)) => out.push(KEEPS_DEADLINE),
    }
}

pub(super) fn read_lifetime(
    input: &mut Input,
) -> Result<(Option<LeaseId>, Option<PutDeadline>), Malformed> {
    match u8::read(input)? {
        NEVER => Ok((None, None)),
        WITH_LEASE => Ok((Some(u64::read(input)?.into()), None)),
        KEEPS_DEADLINE => Ok((None, Some(PutDeadline::Keep))),
        tag => Ok((None, Some(deadline_of(tag, u64::read(input)?).ok_or(Malformed)?))),
    }
}

/// Reads the field in place, and returns it with its length. `None` if it has a lease, or is malformed.
pub(super) fn peek_deadline(bytes: &[u8]) -> Option<(Option<PutDeadline>, usize)> {
    match bytes.split_first()? {
        (&NEVER, _) => Some((None, 1)),
        (&KEEPS_DEADLINE, _) => Some((Some(PutDeadline::Keep), 1)),
        (&tag, rest) => {
            Some((Some(deadline_of(tag, u64::from_be_bytes(*rest.first_chunk()?))?), 9))
        }
    }
}

fn deadline_of(tag: u8, millis: u64) -> Option<PutDeadline> {
    match tag {
        AT_MOMENT => Moment::from_millis(millis).map(PutDeadline::At),
        AFTER_DURATION => Some(PutDeadline::After(Duration::from_millis(millis))),
        _ => None,
    }
}
