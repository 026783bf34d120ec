//! The limits of keys, values and requests.
//!
//! Most limits are checked before a request reaches the log. Some depend on the stored data: how many keys a write
//! deletes or reads, how many keys a lease has, how large an answer is, and how many clients the group tracks for
//! deduplication. Every member checks these when it applies the request. A request over a limit changes nothing.
//!
//! ```
//! use quorate::limits;
//! assert!(limits::KEY_BYTES_MAX < limits::VALUE_BYTES_MAX);
//! ```

use std::time::Duration;

/// The unit of the limits on numbers of keys and clients. Unit tests use 250 instead of 1000, so that they reach these
/// limits sooner.
const THOUSAND: usize = if cfg!(test) { 250 } else { 1000 };

/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 1024;
/// The limit for the length of a key plus the number of its zero bytes. It exists because the history stores each zero
/// byte of a key as two bytes.
pub const ESCAPED_KEY_BYTES_MAX: usize = 1900;
/// The largest task of a queue, in bytes. Only [`REQUEST_BYTES_MAX`] limits other values.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;
/// The largest write, in bytes: the keys, values and comparisons of one transaction together.
pub const REQUEST_BYTES_MAX: usize = 1536 * 1024;
/// The most items in each of the three lists of a transaction: its comparisons and its two
/// branches.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// The most comparisons and operations of a transaction in total, in all branches and nested transactions.
pub const TXN_OPERATIONS_ALL_MAX: usize = 4096;
/// The deepest nesting of transactions.
pub const TXN_DEPTH_MAX: usize = 8;
/// The most writes, watches or leases that one batched request to another process may contain.
pub const BATCH_MAX: usize = 4096;
/// The maximum number of leases that one log entry can expire.
pub const EXPIRE_LEASES_MAX: usize = 1000;
/// The most keys that may be attached to one lease. When the lease ends, the group deletes them all in one revision.
pub const LEASE_KEYS_MAX: u64 = 100 * THOUSAND as u64;
/// The longest time to live of a lease or a key: 100 years.
pub const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// The maximum timeout of one call. A longer timeout is reduced to this value.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The most bytes of keys and values in one page of a range read.
pub const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most bytes of keys and values in the result of one transaction.
pub const ANSWER_BYTES_MAX: usize = 12 * 1024 * 1024;
/// The most keys that one transaction deletes. A key that lies in several deleted ranges counts once for each range.
/// The deletion of a single key counts even if the key does not exist.
pub const DELETED_KEYS_MAX: u64 = 100 * THOUSAND as u64;
/// The most keys that the comparisons and range reads of one write may examine. A longer scan would delay the next log
/// entry on every member. Reads outside of a write have no such limit.
///
/// A range read that returns a count examines all keys of the range, even those beyond its `limit` or the end of its
/// page. A read of a past revision examines the existing keys, and also deleted keys whose deletion has not been
/// compacted yet. If the write compares values or sorts by them, each 4 KiB of a value counts as one key.
pub const READ_KEYS_MAX: u64 = 1000 * THOUSAND as u64;
/// No key may begin with this byte: the group uses such keys itself.
pub const RESERVED_FIRST_BYTE: u8 = 0;
/// The most clients for which the group deduplicates retried writes. Clients beyond this limit do not retry a write
/// whose answer is lost, because the group could apply the write twice.
pub const CLIENTS_MAX: usize = 100 * THOUSAND;
/// The most writes that one client may have in flight. Further writes wait in the client.
pub const OUTSTANDING_MAX: usize = 4096;
/// How long the group keeps the deduplication state of a client after the client's last write. A change of Raft leader
/// can extend this time by up to a tenth: the leader measures the time in ten equal intervals, and a new leader
/// restarts the current interval.
pub const CLIENT_IDLE: Duration = Duration::from_secs(3600);

/// The most [shards](crate::recipes::shards) under one name. Their plan has to fit into one value.
pub const SHARDS_MAX: u32 = 64 * 1024;

/// The largest [policy](crate::auth::Policy), in bytes of its stored form. A user takes about 130 bytes.
pub const POLICY_BYTES_MAX: usize = 1024 * 1024;
/// The longest name of a user, a role or an owner of shards, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// The longest password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// The longest token, in bytes.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// The most [tokens](crate::auth::Auth::token) that a group keeps. A further token replaces the least recently used one
/// of the user that has the most.
pub const TOKENS_MAX: usize = 10 * THOUSAND;

/// The most data that an [anchor](crate::_docs::anchor) keeps, unless its adapter states another
/// limit: the current keys, values, leases, users and roles.
pub const ANCHOR_BYTES_MAX: usize = 512 * 1024;
