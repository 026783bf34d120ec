//! The tuning of a run: the library's internal thresholds, sizes and intervals (`src/tuning.rs`).
//!
//! Small values let a short run reach the code for full caches, long leases and forgotten clients. The shipped values
//! are what users run, and have their own risks: with them, two seconds of applied entries can be only in memory. So one
//! seed in four runs the shipped tuning, and the others draw each value from a range between a small and the shipped one.
//!
//! All members and clients of a run share its tuning. It has its own random stream, so it does not change which faults
//! a seed draws. `TUNING=shipped` or `TUNING=small` replaces the draw, to show whether a failure depends on it.

use crate::dice::Dice;
use quorate::sim::{DefragmentTuning, ScanTuning, Tuning};
use std::num::NonZeroU64;
use std::time::Duration;

const SHIPPED: Tuning = Tuning::SHIPPED;
const SHIPPED_PERCENT: u64 = 25;
/// The format level of the members that act as an older version. Clients and members have to accept it.
const OLDER_LEVEL: u16 = 5;

/// Defragments all the time, as soon as a few pages are free.
const EAGER: DefragmentTuning = DefragmentTuning {
    free_percent: 5,
    free_bytes: 8 << 10,
    piece_bytes: 4 << 10,
    bytes_per_second: NonZeroU64::new(64 << 10).unwrap(),
    replay_bytes: 4 << 10,
    spare_bytes: 0,
    look_every: Duration::from_millis(25),
    rest: Duration::from_millis(50),
    rest_max: Duration::from_millis(200),
};

/// The tuning of a seed in the scenario that the variable `SCENARIO` names.
pub fn of_seed(seed: u64) -> Tuning {
    let scenario = std::env::var("SCENARIO").unwrap_or_default();
    let scenario = scenario.trim();
    let mut tuning = match std::env::var("TUNING").unwrap_or_default().trim() {
        "" => draw(seed, scenario),
        "shipped" => SHIPPED,
        "small" => between(&small(seed, scenario), || Position::SMALL),
        other => panic!("there is no tuning {other:?}: choose shipped, small, or none"),
    };
    tuning.connection_level_min = OLDER_LEVEL;
    // The shipped thresholds are far above the data of a run, so this scenario would test nothing.
    if scenario == "defragmentation" {
        tuning.defragmentation = EAGER;
    }
    tuning
}

/// The text with which a run prints its tuning.
pub fn describe(tuning: &Tuning) -> String {
    let is_shipped = *tuning == Tuning { connection_level_min: OLDER_LEVEL, ..SHIPPED };
    if is_shipped { "the shipped tuning".to_owned() } else { format!("{tuning:?}") }
}

fn draw(seed: u64, scenario: &str) -> Tuning {
    let mut dice = Dice::new(seed).fork("tuning");
    if dice.percent(SHIPPED_PERCENT) {
        return SHIPPED;
    }
    between(&small(seed, scenario), || Position::draw(&mut dice))
}

/// The small end of each range.
fn small(seed: u64, scenario: &str) -> Tuning {
    let seconds = Duration::from_secs;
    Tuning {
        flush_collect_bytes: 16 << 10,
        expired_keys_max: 1,
        batch_wait: Duration::from_millis(2),
        snapshot_chunk_bytes: 2 << 10,
        snapshot_retry_pause: seconds(1),
        backup_idle: seconds(5),
        disk_recovered_after: seconds(1),
        defragmentation: small_defragmentation(seed, scenario),
        scan: ScanTuning {
            every: seconds(4),
            first: seconds(4),
            rest_min: seconds(1),
            piece_bytes: 2 << 10,
            ..SHIPPED.scan
        },
        ..Tuning::SHORT_RUNS
    }
}

/// Constant defragmentation takes much of the time of a run, so most runs have pauses.
fn small_defragmentation(seed: u64, scenario: &str) -> DefragmentTuning {
    let may_be_eager = matches!(scenario, "" | "general" | "versions");
    if may_be_eager && !Dice::new(seed).fork("defragmentation").percent(75) {
        return EAGER;
    }
    let has_many_writes = may_be_eager || matches!(scenario, "auth" | "transact" | "recipes");
    let pause = Duration::from_secs(if has_many_writes { 3 } else { 3600 });
    DefragmentTuning { look_every: pause, rest: pause, rest_max: pause, ..EAGER }
}

/// A tuning whose values lie between those of `small` and the shipped ones, each at the position that `next` returns.
fn between(small: &Tuning, mut next: impl FnMut() -> Position) -> Tuning {
    macro_rules! value {
        ($position:expr, $($field:ident).+) => {
            $position.pick(small.$($field).+, SHIPPED.$($field).+)
        };
    }
    // A single large value would keep a copy or a scan from ever beginning. So their values share one position.
    let copies = next();
    let scans = next();
    // A run has so few keys that any larger value would be like the shipped one.
    let is_deferring = next().0 == Position::SMALL.0;
    let tables = if is_deferring { small } else { &SHIPPED };
    Tuning {
        deferral: tables.deferral,
        compaction_rows_min: tables.compaction_rows_min,
        apply_bytes: tables.apply_bytes,
        overdue_keys_max: tables.overdue_keys_max,
        flush_collect_time: value!(next(), flush_collect_time),
        flush_collect_bytes: value!(next(), flush_collect_bytes),
        cache_bytes: value!(next(), cache_bytes),
        cache_indexed_bytes: value!(next(), cache_indexed_bytes),
        expired_keys_max: value!(next(), expired_keys_max),
        long_lease_ttl: value!(next(), long_lease_ttl),
        client_idle: value!(next(), client_idle),
        direct_write_calls: value!(next(), direct_write_calls),
        direct_write_timeout_floor: value!(next(), direct_write_timeout_floor),
        batch_wait: value!(next(), batch_wait),
        crowded_connections: value!(next(), crowded_connections),
        watch_quiet_time: value!(next(), watch_quiet_time),
        snapshot_chunk_bytes: value!(next(), snapshot_chunk_bytes),
        snapshot_retry_pause: value!(next(), snapshot_retry_pause),
        backup_idle: value!(next(), backup_idle),
        disk_recovered_after: value!(next(), disk_recovered_after),
        // The clients of a run rely on these limits, as applications do.
        read_keys_max: SHIPPED.read_keys_max,
        connection_level_min: SHIPPED.connection_level_min,
        watch_range_bytes_max: SHIPPED.watch_range_bytes_max,
        // These also limit waits of real threads, so with small values a run would depend on the load of the machine.
        shutdown_grace: SHIPPED.shutdown_grace,
        lmdb_close_timeout: SHIPPED.lmdb_close_timeout,
        defragmentation: DefragmentTuning {
            free_percent: value!(copies, defragmentation.free_percent),
            free_bytes: value!(copies, defragmentation.free_bytes),
            piece_bytes: value!(copies, defragmentation.piece_bytes),
            bytes_per_second: value!(copies, defragmentation.bytes_per_second),
            replay_bytes: value!(copies, defragmentation.replay_bytes),
            spare_bytes: value!(copies, defragmentation.spare_bytes),
            look_every: value!(copies, defragmentation.look_every),
            rest: value!(copies, defragmentation.rest),
            rest_max: value!(copies, defragmentation.rest_max),
        },
        scan: ScanTuning {
            every: value!(scans, scan.every),
            first: value!(scans, scan.first),
            rest_min: value!(scans, scan.rest_min),
            piece_bytes: value!(scans, scan.piece_bytes),
            growth: value!(scans, scan.growth),
        },
    }
}

/// A place in a range, as the number of times that the distance from the small end to the shipped value is halved. The
/// ends differ by orders of magnitude, so with even steps nearly all values would be large.
#[derive(Clone, Copy)]
struct Position(u64);

impl Position {
    const SHIPPED: Self = Self(0);
    const SMALL: Self = Self(64);

    /// Half of the values are small, because those reach the most code.
    fn draw(dice: &mut Dice) -> Self {
        match dice.roll(6) {
            0 => Self::SHIPPED,
            1 | 2 => Self(dice.within(1, 10)),
            _ => Self::SMALL,
        }
    }

    fn pick<T: Amount>(self, small: T, shipped: T) -> T {
        let small = i128::from(small.amount());
        let distance = i128::from(shipped.amount()) - small;
        T::from_amount((small + distance / (1 << self.0)) as u64)
    }
}

/// The type of a value of the tuning.
trait Amount {
    fn amount(self) -> u64;
    fn from_amount(amount: u64) -> Self;
}

macro_rules! integer_amounts {
    ($($integer:ty),*) => {$(
        impl Amount for $integer {
            fn amount(self) -> u64 {
                self as u64
            }

            fn from_amount(amount: u64) -> Self {
                amount as Self
            }
        }
    )*};
}

integer_amounts!(u32, u64, usize);

impl Amount for NonZeroU64 {
    fn amount(self) -> u64 {
        self.get()
    }

    fn from_amount(amount: u64) -> Self {
        Self::new(amount).unwrap()
    }
}

impl Amount for Duration {
    fn amount(self) -> u64 {
        self.as_millis() as u64
    }

    fn from_amount(amount: u64) -> Self {
        Self::from_millis(amount)
    }
}

#[test]
fn a_quarter_of_the_seeds_draw_the_shipped_tuning_and_the_others_span_each_range() {
    let drawn = (0..1000).map(|seed| draw(seed, ""));
    let (shipped, others): (Vec<_>, Vec<_>) =
        drawn.partition(|tuning| *tuning == Tuning::default());
    assert!((200..300).contains(&shipped.len()), "{}", shipped.len());

    let times: Vec<_> = others.iter().map(|tuning| tuning.flush_collect_time).collect();
    assert_eq!(times.iter().min(), Some(&Duration::ZERO));
    assert_eq!(times.iter().max(), Some(&SHIPPED.flush_collect_time));
    assert!(times.contains(&(SHIPPED.flush_collect_time / 4)));
    // The values are independent: the shipped flush policy also meets a small cache.
    assert!(others.iter().any(|tuning| {
        tuning.flush_collect_time == SHIPPED.flush_collect_time
            && tuning.cache_bytes == Tuning::SHORT_RUNS.cache_bytes
    }));
}

#[test]
fn the_ends_of_the_ranges_are_the_small_and_the_shipped_tuning() {
    let small = small(1, "");
    assert_eq!(between(&small, || Position::SMALL), small);
    assert_eq!(between(&small, || Position::SHIPPED), SHIPPED);
}
