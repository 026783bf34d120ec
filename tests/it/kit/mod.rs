//! Shared test helpers: groups in this process, and groups of processes.

pub(crate) mod alone;
pub(crate) mod damage;
pub(crate) mod group;
pub(crate) mod load;
pub(crate) mod opener;
pub(crate) mod os;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod raw;
pub(crate) mod small_disk;

pub(crate) use quorate_test_kit::{
    PATIENCE, free_address, free_addresses as addresses, free_port, until, wait_for,
};
use std::time::Duration;

/// The heartbeat of most test groups: short, so that failures are detected fast.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// The heartbeat of groups that must keep their leader. With the shorter one, a machine that is busy for a second
/// causes an election.
pub(crate) const CALM: Duration = Duration::from_millis(200);

/// Whether `make stress ONLY=thorough` runs the tests. The expensive ones then do more.
pub(crate) fn is_thorough() -> bool {
    std::env::var_os("THOROUGH").is_some()
}

/// Random numbers from a seed.
pub(crate) struct Dice(u64);

impl Dice {
    /// Uses the seed in `QUORATE_SEED` or a new one, and prints it.
    pub(crate) fn new(test: &str) -> Self {
        let own = || u64::from(std::process::id()) << 20 | 0x9e37;
        let seed = std::env::var("QUORATE_SEED").ok().and_then(|seed| seed.parse().ok());
        let seed = seed.unwrap_or_else(own);
        println!("{test}: QUORATE_SEED={seed}");
        Self(seed | 1)
    }

    pub(crate) fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 % sides as u64).unwrap()
    }
}
