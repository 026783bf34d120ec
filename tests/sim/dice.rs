//! Random numbers from a seed.

use std::time::Duration;

/// A random number generator (splitmix64). Generators that are forked with different names are independent, so that a
/// change in one part of a run does not change the others.
#[derive(Clone, Debug)]
pub struct Dice(u64);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A generator for one part of the run.
    pub fn fork(&self, name: &str) -> Self {
        let mut fork = Self(self.0);
        for byte in name.bytes() {
            fork.0 = fork.0.rotate_left(9) ^ u64::from(byte);
            fork.next();
        }
        Self(fork.next())
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `sides`.
    pub fn roll(&mut self, sides: u64) -> u64 {
        self.next() % sides.max(1)
    }

    /// A number from `low` to `high`, both included.
    pub fn within(&mut self, low: u64, high: u64) -> u64 {
        low + self.roll(high - low + 1)
    }

    /// Returns true with a probability of `chance` percent.
    pub fn percent(&mut self, chance: u64) -> bool {
        self.roll(100) < chance
    }

    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.roll(from.len() as u64) as usize]
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.roll(last as u64 + 1) as usize);
        }
    }
}

/// How long each step of a slow part takes.
#[derive(Clone, Copy, Debug)]
pub enum Delay {
    Always(Duration),
    UpTo(Duration),
}

impl Delay {
    pub fn draw(self, dice: &mut Dice) -> Duration {
        match self {
            Self::Always(time) => time,
            Self::UpTo(time) => Duration::from_millis(dice.within(0, time.as_millis() as u64)),
        }
    }
}
