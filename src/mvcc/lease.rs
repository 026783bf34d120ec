//! The rules for leases: a lease has an id, a time to live, and keys that are deleted when it ends.
//!
//! The state machine does not measure time. The leader tracks the deadlines and proposes an `Expire` command, so that a
//! lease ends at the same log entry on all members. With `LeaseTick` the leader stores its clock and the deadlines of
//! long leases. Only later leaders read them.
//!
//! ```text
//! lease       7        → ttl 60 s
//! lease_keys  7 ++ b   →              revoke 7, or expire [7]:  one revision with  DELETE b, DELETE d
//!             7 ++ d   →
//! ```
//!
//! Invariants
//! - The table `lease_keys` has exactly one row under a lease for each current key of that lease.
//! - A lease ends together with its keys, in one revision and in key order. A lease without keys creates no revision.
//! - A lease has at most [`limits::LEASE_KEYS_MAX`] keys. Once an `Expire` command has deleted as many keys as one
//!   transaction may delete, the command skips its remaining leases.
//! - An expiry or a tick is valid only in the term of the leader that proposed it. Otherwise a deposed leader could
//!   end a lease that its successor has renewed.

use super::apply::Writer;
use super::batch::LeaseChange;
use super::read::OpError;
use super::records::{LeaseRow, Table};
use super::tables;
use crate::api::level::Level;
use crate::api::{Applied, LeaseTick};
use crate::error::{Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::tuning::tuning;
use crate::types::{LeaseId, limits};
use crate::util::erased::Gather;
use std::collections::BTreeSet;
use std::time::Duration;

impl Writer<'_> {
    pub(super) fn grant(
        &mut self,
        id: Option<LeaseId>,
        ttl: Duration,
        owner: u64,
    ) -> Result<Applied, OpError> {
        failpoint(Failpoint::MvccLease);
        if ttl > limits::TTL_MAX {
            return Err(Reason::TtlTooLarge.into());
        }
        // Round down to milliseconds, the precision of an encoded log entry. The leader can apply the command from
        // memory without decoding it, and would otherwise keep a more precise `ttl` than its followers.
        let ttl = Duration::from_millis(ttl.as_millis().try_into().expect("below 100 years"));
        // Id 0 stands for "no lease" in comparisons and on disk.
        let id = match id.filter(|id| id.get() != 0) {
            Some(lease) if self.reader().lease(lease)?.is_some() => {
                return Err(Reason::LeaseExists { lease }.into());
            }
            Some(id) => id,
            None => self.choose_lease()?,
        };
        if self.head.level >= Level::LEASE_TICKS {
            self.head.lease_time.grants += 1;
        }
        let lease = LeaseRow { ttl, owner, grant: self.head.lease_time.grants, deadline: None };
        self.write_lease(id, Some(lease));
        self.head.rows_hash = self.head.rows_hash.wrapping_add(lease.hash(id));
        self.leases.push(LeaseChange::Granted { id, ttl });
        Ok(Applied::Granted { id, ttl, revision: self.revision() })
    }

    fn write_lease(&mut self, id: LeaseId, row: Option<LeaseRow>) {
        self.active.lease(&tables::lease_key(id), row);
        self.lease_rows.push((id, row));
    }

    /// Chooses the next free lease id. The counter only increases, so the state machine never chooses an id twice.
    fn choose_lease(&mut self) -> Result<LeaseId, Fault> {
        loop {
            self.head.lease_chosen += 1;
            let id = LeaseId::from(self.head.lease_chosen);
            if self.reader().lease(id)?.is_none() {
                return Ok(id);
            }
        }
    }

    pub(super) fn revoke(&mut self, id: LeaseId) -> Result<Applied, OpError> {
        if self.end_lease(id)?.is_none() {
            return Err(Reason::LeaseNotFound { lease: id }.into());
        }
        Ok(Applied::Revoked { revision: self.revision() })
    }

    pub(super) fn expire(
        &mut self,
        deciding_term: u64,
        term: u64,
        leases: &[LeaseId],
    ) -> Result<Applied, OpError> {
        failpoint(Failpoint::MvccExpire);
        let mut is_of_other_term = term != deciding_term;
        if mutant(Mutant::ExpireOutlivesTerm) {
            is_of_other_term = false;
        }
        if is_of_other_term {
            return Err(Reason::LeaderChanged.into());
        }
        if leases.len() > limits::EXPIRE_LEASES_MAX {
            let (actual, limit) = (leases.len() as u64, limits::EXPIRE_LEASES_MAX as u64);
            return Err(Reason::TooManyOperations { actual, limit }.into());
        }
        let (mut ended, mut deleted) = (Vec::new(), 0);
        for id in leases.iter().copied().gather::<BTreeSet<_>>() {
            // The skipped leases are still past their deadlines, so the leader proposes their expiry again at once.
            if deleted >= tuning().expired_keys_max {
                break;
            }
            // The lease may be gone: another command can have revoked it since the leader proposed this expiry.
            if let Some(keys) = self.end_lease(id)? {
                deleted += keys;
                ended.push(id);
            }
        }
        Ok(Applied::Expired { leases: ended, revision: self.revision() })
    }

    pub(super) fn lease_tick(&mut self, tick: &LeaseTick, term: u64) -> Result<Applied, OpError> {
        if term != tick.deciding_term {
            return Err(Reason::LeaderChanged.into());
        }
        if self.head.level < Level::LEASE_TICKS {
            return Err(Reason::Malformed { what: "command".to_owned() }.into());
        }
        self.head.lease_time.time = tick.time;
        self.head.lease_time.ticks += 1;
        for (id, deadline) in &tick.deadlines {
            let old = self.reader().lease(*id)?.filter(|lease| lease.grant <= tick.grants);
            let Some(old) = old else { continue };
            let new = LeaseRow { deadline: *deadline, ..old };
            self.postpones_deadline |= old.deadline.is_some() && new != old;
            self.write_lease(*id, Some(new));
            self.head.subtract(old.hash(*id));
            self.head.add(new.hash(*id));
        }
        Ok(Applied::Acknowledged { revision: self.revision() })
    }

    /// Ends a lease and deletes its keys in one revision. Returns the number of its keys, or `None` if the lease does
    /// not exist.
    fn end_lease(&mut self, id: LeaseId) -> Result<Option<u64>, Fault> {
        let Some(lease) = self.reader().lease(id)? else { return Ok(None) };
        let attached = self.reader().lease_keys(id)?;
        let count = attached.len() as u64;
        for key in attached {
            let image = self.reader().image(&key)?.filter(|image| image.lease() == Some(id));
            let image = image.ok_or_else(|| Table::Attachments.corrupt(&key))?;
            self.remove(key, image);
        }
        self.end_revision();
        self.write_lease(id, None);
        self.head.rows_hash = self.head.rows_hash.wrapping_sub(lease.hash(id));
        self.leases.push(LeaseChange::Ended { id });
        self.lease_keys.remove(id);
        Ok(Some(count))
    }
}
