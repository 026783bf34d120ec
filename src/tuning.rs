//! The internal thresholds, sizes and intervals that tests vary. Applications cannot change them.
//!
//! A test is short and has few clients, so with the shipped values it would rarely evict from a cache, forget a client
//! or defragment a file. With only small values it would never run what users run. So there is one [`Tuning`], and:
//!
//! | who | uses |
//! |---|---|
//! | applications, and most integration tests | [`Tuning::SHIPPED`] |
//! | unit tests | `Tuning::UNIT_TESTS` |
//! | crash tests | `Tuning::SHORT_RUNS` |
//! | the simulation | values that each seed draws (`tests/sim/tuning.rs`). One seed in four draws the shipped ones |
//!
//! Invariants
//! - Without the feature `sim`, [`tuning`] is a constant, and the compiler folds each field into the code that reads it.
//! - A process has one tuning. A simulated group runs in one process, so its members agree on the values that affect
//!   the result of a log entry.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub))]
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "a client reads only a few values"))]

use crate::types::limits;
use std::num::NonZeroU64;
use std::time::Duration;

/// The values that tests vary. The default is [`Self::SHIPPED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// The longest time for which a member collects applied entries before it flushes them to the tables. With zero it
    /// flushes at each check.
    pub flush_collect_time: Duration,
    /// A member flushes before the unflushed entries take this much memory. A larger flush would not fit into the
    /// cache of recent flushes.
    pub flush_collect_bytes: u64,
    /// The size of the cache that keeps recently flushed memtables for reads.
    pub cache_bytes: usize,
    /// A cached memtable of at least this size is indexed, and not merged with others any more.
    pub cache_indexed_bytes: usize,

    /// The most keys that a transaction with writes may scan. It affects the result of a log entry.
    pub read_keys_max: u64,
    /// Once an `Expire` command has deleted this many keys, it skips its remaining leases. It affects the result of a
    /// log entry.
    pub expired_keys_max: u64,
    /// The most keys that one `ExpireKeys` command deletes. Other writes wait for it.
    pub overdue_keys_max: u32,
    /// The shortest time to live of a long lease, whose deadline the Raft leader writes into the log.
    pub long_lease_ttl: Duration,
    /// The group drops the state that deduplicates a client's writes after this long without a write.
    pub client_idle: Duration,

    /// A remote client sends its small writes directly to the Raft leader once it has made this many calls with such
    /// writes within 200 ms.
    pub direct_write_calls: u32,
    /// A write goes directly to the Raft leader only if the timeout of its attempt is longer than this. An attempt gets
    /// more than the shipped value only if that is a third of the write's timeout. So if a direct first attempt times
    /// out, time remains for a retry through the client's own member.
    pub direct_write_timeout_floor: Duration,
    /// How long queued reads and renewals wait for the call in flight before they are sent in a parallel call.
    pub batch_wait: Duration,
    /// A member with fewer connections than this sends no clients to other members: they have chosen it as the nearest,
    /// and cost it little.
    pub crowded_connections: usize,
    /// A member pushes a step of a watch only if this time has passed since the call began, and since its previous push.
    pub watch_quiet_time: Duration,
    /// A member's limit for the total size of the key ranges of one client's watches. Above it the member refuses the
    /// stream, and the client has to send all its watches again. So a client uses only half of the limit. The other half
    /// is a margin for watches that the client has closed and the member still counts.
    pub watch_range_bytes_max: usize,

    /// The size of the chunks in which the Raft leader sends a snapshot.
    pub snapshot_chunk_bytes: usize,
    /// How many bytes of committed entries are read from the log at once, to be applied.
    pub apply_bytes: usize,
    /// The pause after a receiver has refused a snapshot, and after a transfer was aborted.
    pub snapshot_retry_pause: Duration,
    /// A member drops a backup whose client has not asked for a chunk for this long.
    pub backup_idle: Duration,
    /// A slow disk counts as fast again after this time without a slow sync.
    pub disk_recovered_after: Duration,
    /// The time limit for each step of a shutdown, such as finishing the calls that are under way, or closing the files
    /// of the state or of the log.
    pub shutdown_grace: Duration,
    /// How long to wait for an LMDB environment to close after its node has shut down. The threads of the node finish
    /// their queued work first.
    pub lmdb_close_timeout: Duration,

    /// The lowest format level that a connection may have. The simulation lowers it, because it needs two levels to
    /// test how a group's level rises.
    pub connection_level_min: u16,

    /// When writes to the table of the current keys are deferred.
    pub deferral: DeferralTuning,
    /// The fewest rows that a step of a compaction removes. A step may have 16 times as many.
    pub compaction_rows_min: usize,
    /// When and how fast a member replaces the file of its tables with a smaller copy.
    pub defragmentation: DefragmentTuning,
    /// When and how a member checks all its rows for damage.
    pub scan: ScanTuning,
}

/// The thresholds, rates and pauses of defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragmentTuning {
    /// A file is defragmented if more than this percentage of it is free, and more than `free_bytes`.
    pub free_percent: u64,
    /// A file with at most this many free bytes is not defragmented, because the copy would cost more than it saves.
    pub free_bytes: u64,
    /// How many bytes of the copy are written and synced at once. The chunks are small because a sync of the Raft log,
    /// which every write needs, may have to wait for one chunk.
    pub piece_bytes: usize,
    /// The rate at which rows are copied, unless the group writes fast. It is low, because defragmentation is not urgent.
    pub bytes_per_second: NonZeroU64,
    /// How many bytes of the changes since the start of the copy are written to it at once.
    pub replay_bytes: usize,
    /// The space that a copy must leave on the disk for the log.
    pub spare_bytes: u64,
    /// How often the free space of the file is checked.
    pub look_every: Duration,
    /// The shortest time between two copies. It doubles, up to `rest_max`, after each copy that was aborted or that has
    /// saved little space.
    pub rest: Duration,
    /// The upper limit for the doubling pause between two copies. The member should still try several times a day: a
    /// group that writes too fast for a copy now is probably quieter at another hour.
    pub rest_max: Duration,
}

/// The limits for the overwrites that wait in memory, so that each written page has several of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeferralTuning {
    /// A flush with fewer changes defers none, because it is cheap anyway.
    pub changes_min: usize,
    /// Nothing is deferred for a smaller table, whose pages each get several changes of a large flush.
    pub table_bytes_min: u64,
    /// The most memory for deferred rows.
    pub bytes_max: usize,
    /// A row waits for about this many later changes at most. A start reads them all.
    pub changes_max: u64,
    /// The largest size of the runs of neighbouring rows that are written together.
    pub bucket_bytes: usize,
}

impl DeferralTuning {
    /// Limits that a few keys reach.
    const SMALL: Self = Self {
        changes_min: 2,
        table_bytes_min: 0,
        bytes_max: 2 << 10,
        changes_max: 200,
        bucket_bytes: 200,
    };
}

/// The timing and the limits of the scans that check all rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanTuning {
    /// The longest time between two scans. Each pause is shortened at random by up to half.
    pub every: Duration,
    /// The longest time before the first scan. It is shorter, because the data may have been damaged while the node
    /// was stopped.
    pub first: Duration,
    /// The shortest pause between two scans, however many reports of damage arrive.
    pub rest_min: Duration,
    /// How many bytes one step of a scan reads. A step takes a few milliseconds on one processor.
    pub piece_bytes: usize,
    /// A scan is cancelled if the LMDB file grows by more than this many bytes, or by more than a quarter of its size if
    /// that is larger. In both cases the allowed growth is capped at a quarter of the free disk space.
    pub growth: u64,
}

impl Tuning {
    /// The values that applications run.
    pub const SHIPPED: Self = Self {
        flush_collect_time: Duration::from_secs(2),
        flush_collect_bytes: 8 << 20,
        cache_bytes: 8 << 20,
        cache_indexed_bytes: 1 << 20,
        read_keys_max: limits::READ_KEYS_MAX,
        expired_keys_max: limits::DELETED_KEYS_MAX,
        overdue_keys_max: 2000,
        long_lease_ttl: Duration::from_secs(30),
        client_idle: limits::CLIENT_IDLE,
        direct_write_calls: 32,
        direct_write_timeout_floor: Duration::from_secs(2),
        batch_wait: Duration::from_millis(20),
        crowded_connections: 64,
        watch_quiet_time: Duration::from_millis(100),
        watch_range_bytes_max: 128 << 20,
        snapshot_chunk_bytes: 512 << 10,
        apply_bytes: 4 << 20,
        snapshot_retry_pause: Duration::from_secs(10),
        backup_idle: Duration::from_secs(30),
        disk_recovered_after: Duration::from_secs(10),
        shutdown_grace: Duration::from_secs(5),
        lmdb_close_timeout: Duration::from_secs(5),
        connection_level_min: 6,
        deferral: DeferralTuning {
            changes_min: 1000,
            table_bytes_min: 4 << 20,
            bytes_max: 32 << 20,
            changes_max: 1 << 19,
            bucket_bytes: 64 << 10,
        },
        compaction_rows_min: 500,
        defragmentation: DefragmentTuning {
            free_percent: 50,
            free_bytes: 64 << 20,
            piece_bytes: 1 << 20,
            bytes_per_second: NonZeroU64::new(16 << 20).expect("it is more than nothing"),
            replay_bytes: 8 << 20,
            spare_bytes: 512 << 20,
            look_every: Duration::from_secs(1),
            rest: Duration::from_secs(300),
            rest_max: Duration::from_secs(2 * 3600),
        },
        scan: ScanTuning {
            every: Duration::from_secs(24 * 3600),
            first: Duration::from_secs(3600),
            rest_min: Duration::from_secs(600),
            piece_bytes: 256 << 10,
            growth: 1 << 30,
        },
    };

    /// Limits that a unit test reaches with little data, and pauses that it can wait for.
    const UNIT_TESTS: Self = Self {
        cache_bytes: 512 << 10,
        cache_indexed_bytes: 16 << 10,
        deferral: DeferralTuning::SMALL,
        read_keys_max: 20_000,
        expired_keys_max: 1000,
        direct_write_calls: 3,
        // Longer than shipped, so that a busy machine does not split a batch that a test expects.
        batch_wait: Duration::from_secs(3),
        watch_range_bytes_max: 1 << 20,
        snapshot_retry_pause: Duration::from_secs(1),
        backup_idle: Duration::from_secs(5),
        disk_recovered_after: Duration::from_secs(1),
        shutdown_grace: Duration::from_millis(500),
        lmdb_close_timeout: Duration::from_millis(100),
        defragmentation: DefragmentTuning {
            rest: Duration::from_millis(100),
            ..Self::SHIPPED.defragmentation
        },
        ..Self::SHIPPED
    };

    /// Values with which a few clients reach the failpoints within seconds. A member flushes at each check, so that
    /// more faults hit a flush.
    #[cfg(feature = "sim")]
    pub const SHORT_RUNS: Self = Self {
        flush_collect_time: Duration::ZERO,
        cache_bytes: 512 << 10,
        cache_indexed_bytes: 16 << 10,
        deferral: DeferralTuning::SMALL,
        compaction_rows_min: 2,
        apply_bytes: 200,
        overdue_keys_max: 3,
        long_lease_ttl: Duration::from_millis(1500),
        client_idle: Duration::from_secs(30),
        direct_write_calls: 3,
        direct_write_timeout_floor: Duration::from_millis(400),
        crowded_connections: 3,
        watch_quiet_time: Duration::from_millis(2),
        ..Self::SHIPPED
    };
}

impl Default for Tuning {
    fn default() -> Self {
        Self::SHIPPED
    }
}

/// The tuning of this process.
#[inline(always)]
pub(crate) fn tuning() -> &'static Tuning {
    #[cfg(feature = "sim")]
    if let Some(installed) = crate::sim::installed_tuning() {
        return installed;
    }
    if cfg!(test) { &Tuning::UNIT_TESTS } else { &Tuning::SHIPPED }
}
