//! The result of applying a command, and its encoding.

use crate::codec::layout::{Input, Layout, Malformed};
use crate::types::{LeaseId, OpResult, Revision, TxnOutcome};
use std::time::Duration;

/// The result of applying a [`Command`](super::Command) successfully. If the state machine rejects the command, the
/// result is a [`Reason`](crate::error::Reason) instead.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Applied {
    Txn(TxnOutcome),
    /// A short form, without an allocation, of a successful `Txn` that has one put and returns no previous value. Both
    /// forms have the same encoding. [`Applied::expanded`] converts a `Put` to the `Txn`.
    Put {
        revision: Revision,
    },
    Granted {
        id: LeaseId,
        ttl: Duration,
        revision: Revision,
    },
    Revoked {
        revision: Revision,
    },
    /// The result of `Expire`: the leases that still existed, and were ended.
    Expired {
        leases: Vec<LeaseId>,
        revision: Revision,
    },
    /// The result of `HistoryTick`, `ClientTick`, `SpaceAlarm` and `RaiseLevel`.
    Acknowledged {
        revision: Revision,
    },
    Compacted {
        revision: Revision,
    },
    /// The result of `Register`: the new id of the client.
    Registered {
        client: u64,
        revision: Revision,
    },
}

impl Applied {
    /// The revision after the command.
    pub(crate) fn revision(&self) -> Revision {
        match self {
            Self::Txn(outcome) => outcome.revision,
            Self::Put { revision }
            | Self::Granted { revision, .. }
            | Self::Revoked { revision }
            | Self::Expired { revision, .. }
            | Self::Acknowledged { revision }
            | Self::Registered { revision, .. }
            | Self::Compacted { revision } => *revision,
        }
    }

    /// Converts a `Put` to the `Txn` that it stands for.
    pub(crate) fn expanded(self) -> Self {
        let Self::Put { revision } = self else { return self };
        let results = vec![OpResult::Put { prev: None }];
        Self::Txn(TxnOutcome { succeeded: true, revision, results })
    }
}

/// The bytes of an encoded `Put` before its revision: the variant number of `Txn`, and `succeeded` = true.
const BEFORE_PUT: [u8; 2] = [1, 1];
/// The bytes of an encoded `Put` after its revision: a list with one result, a put without a previous value.
const AFTER_PUT: [u8; 6] = [0, 0, 0, 1, 1, 0];
const PUT_BYTES: usize = BEFORE_PUT.len() + 8 + AFTER_PUT.len();

/// A result is encoded as its variant number, followed by its fields. Never change or reuse a variant number.
impl Layout for Applied {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Txn(outcome) => {
                out.push(1);
                outcome.write(out);
            }
            Self::Put { revision } => {
                out.extend_from_slice(&BEFORE_PUT);
                revision.write(out);
                out.extend_from_slice(&AFTER_PUT);
            }
            Self::Granted { id, ttl, revision } => ((2_u8, *id), (*ttl, *revision)).write(out),
            Self::Revoked { revision } => (3_u8, *revision).write(out),
            Self::Expired { leases, revision } => {
                out.push(4);
                leases.write(out);
                revision.write(out);
            }
            Self::Compacted { revision } => (5_u8, *revision).write(out),
            Self::Acknowledged { revision } => (6_u8, *revision).write(out),
            Self::Registered { client, revision } => (7_u8, (*client, *revision)).write(out),
        }
    }

    fn size_hint(&self) -> usize {
        match self {
            Self::Txn(outcome) => 1 + outcome.size_hint(),
            Self::Put { .. } => PUT_BYTES,
            _ => 32,
        }
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let is_put = |bytes: &[u8]| bytes.starts_with(&BEFORE_PUT) && bytes.ends_with(&AFTER_PUT);
        if input.peek().get(..PUT_BYTES).is_some_and(is_put) {
            let (_before, revision) = <(u16, Revision)>::read(input)?;
            let _after = <(u32, u16)>::read(input)?;
            return Ok(Self::Put { revision });
        }
        Ok(match u8::read(input)? {
            1 => Self::Txn(Layout::read(input)?),
            2 => {
                let (id, ttl) = Layout::read(input)?;
                Self::Granted { id, ttl, revision: Layout::read(input)? }
            }
            3 => Self::Revoked { revision: Layout::read(input)? },
            4 => Self::Expired { leases: Layout::read(input)?, revision: Layout::read(input)? },
            5 => Self::Compacted { revision: Layout::read(input)? },
            6 => Self::Acknowledged { revision: Layout::read(input)? },
            7 => Self::Registered { client: Layout::read(input)?, revision: Layout::read(input)? },
            _ => return Err(Malformed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding must not change, because members of all versions store and hash these bytes.
    #[test]
    fn command_results_keep_their_byte_encoding() {
        let (revision, id) = (Revision::from(9), LeaseId::from(4));
        let [nine, four] = [9, 4].map(u64::to_be_bytes);
        let ttl = Duration::from_millis(4);
        let all: [(Applied, &[&[u8]]); 7] = [
            (Applied::Put { revision }, &[&[1, 1], &nine, &[0, 0, 0, 1, 1, 0]]),
            (Applied::Granted { id, ttl, revision }, &[&[2], &four, &four, &nine]),
            (Applied::Revoked { revision }, &[&[3], &nine]),
            (Applied::Expired { leases: vec![id], revision }, &[&[4, 0, 0, 0, 1], &four, &nine]),
            (Applied::Compacted { revision }, &[&[5], &nine]),
            (Applied::Acknowledged { revision }, &[&[6], &nine]),
            (Applied::Registered { client: 4, revision }, &[&[7], &four, &nine]),
        ];
        for (applied, golden) in all {
            assert_eq!(applied.to_bytes(), golden.concat());
            assert_eq!(applied.clone().expanded().to_bytes(), golden.concat());
            assert_eq!(Applied::from_bytes(golden.concat().into()), Ok(applied));
        }
    }

    #[test]
    fn a_failed_transaction_with_one_put_is_not_decoded_as_a_successful_put() {
        let results = vec![OpResult::Put { prev: None }];
        let failed = Applied::Txn(TxnOutcome { succeeded: false, revision: 9.into(), results });
        assert_eq!(Applied::from_bytes(failed.to_bytes()), Ok(failed));
    }
}
