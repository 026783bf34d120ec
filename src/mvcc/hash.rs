//! The hash function for the state of a member.
//!
//! Two members at the same log position must have the same state. They compare their states by a hash that each change
//! updates. The hash is the *sum* of the hashes of all rows: a new row adds its hash, a deleted row subtracts its hash,
//! and no other row has to be read.
//!
//! ```text
//! hash = settings(revision, compact_revision, …) + membership
//!      + Σ key(k, its Image) + Σ lease(id, ttl) + Σ client(id, …) + Σ answer(client, number, bytes)    modulo 2^128
//! ```
//!
//! A row that is lost on disk does not change this running sum. The loss is found when a [full
//! scan](super::verify::FullScan) computes the sum again from all rows.
//!
//! The hashes of the rows must be pseudo-random, or errors could cancel out in the sum. The function is similar to
//! SipHash: four words of state, two rounds per input word and four rounds at the end. Its key is constant, because the
//! hash protects against accidents and bugs and not against a malicious member.
//!
//! The encoded rows are hashed. If the encoding changes, the hash changes too, and [`HASH_FORMAT`] must be increased.

use crate::codec::buffers::with_scratch;

/// The version of the hash. Members compare hashes only if their versions are equal. Increase it whenever a code change
/// gives the same state a different hash. Otherwise, during a rolling upgrade, old and new members would mistake their
/// different hashes for corruption.
pub(crate) const HASH_FORMAT: u8 = 4;

/// A 128-bit hash of the bytes and their length.
pub(super) fn digest(bytes: &[u8]) -> u128 {
    State::NEW.after(bytes).finish()
}

/// The digest of the byte `kind`, followed by the bytes that `write` appends.
pub(super) fn of_row(kind: u8, write: impl FnOnce(&mut Vec<u8>)) -> u128 {
    with_scratch(|bytes| {
        bytes.push(kind);
        write(bytes);
        digest(bytes)
    })
}

/// Hashes a key for in-memory hash tables. A client that does not know `seed` cannot predict which keys collide.
pub(super) fn seeded(seed: u64, key: &[u8]) -> u64 {
    let mut state = State::NEW;
    state.0[1] ^= seed;
    let mut state = state.after(key);
    state.stir(3);
    state.fold()
}

/// The four words of internal state.
struct State([u64; 4]);

impl State {
    /// The initial state: the first hexadecimal digits of the fraction of π. Well-known digits show that the constant
    /// was not chosen to weaken the hash.
    const NEW: Self = Self([
        0x243f_6a88_85a3_08d3,
        0x1319_8a2e_0370_7344,
        0xa409_3822_299f_31d0,
        0x082e_fa98_ec4e_6c89,
    ]);

    fn after(mut self, bytes: &[u8]) -> Self {
        let (words, tail) = bytes.as_chunks::<8>();
        for word in words {
            self.absorb(u64::from_be_bytes(*word));
        }
        let last = tail.iter().rev().fold(0, |word, byte| word >> 8 | u64::from(*byte) << 56);
        // The last word has at most seven bytes of input, so its low byte can hold the length.
        self.absorb(last | (bytes.len() as u64 & 0xff));
        self
    }

    fn absorb(&mut self, word: u64) {
        self.0[3] ^= word;
        self.stir(2);
        self.0[0] ^= word;
    }

    fn finish(mut self) -> u128 {
        self.0[2] ^= 0xee;
        self.stir(4);
        let high = self.fold();
        self.0[1] ^= 0xdd;
        self.stir(4);
        u128::from(high) << 64 | u128::from(self.fold())
    }

    fn fold(&self) -> u64 {
        self.0.iter().fold(0, |folded, word| folded ^ word)
    }

    fn stir(&mut self, rounds: u32) {
        let [mut a, mut b, mut c, mut d] = self.0;
        let mut left = rounds;
        // Use `while` and not `for`: in an unoptimized test build, the iterator of a `for` loop takes as much time as
        // the loop body.
        while left > 0 {
            left -= 1;
            a = a.wrapping_add(b);
            c = c.wrapping_add(d);
            b = b.rotate_left(13) ^ a;
            d = d.rotate_left(16) ^ c;
            a = a.rotate_left(32).wrapping_add(d);
            c = c.wrapping_add(b);
            b = b.rotate_left(17) ^ c;
            d = d.rotate_left(21) ^ a;
            c = c.rotate_left(32);
        }
        self.0 = [a, b, c, d];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn flipping_any_input_bit_or_changing_the_input_length_changes_the_digest() {
        let mut seen = BTreeSet::new();
        for length in 0..40 {
            let mut bytes = vec![0u8; length];
            assert!(seen.insert(digest(&bytes)), "{length} zeros");
            for bit in 0..length * 8 {
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert!(seen.insert(digest(&bytes)), "bit {bit} of {length}");
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }

    #[test]
    fn one_changed_input_bit_changes_half_of_the_digest_bits_on_average() {
        let changed = (0..512).map(|bit| {
            let mut bytes = [7u8; 64];
            bytes[bit / 8] ^= 1 << (bit % 8);
            (digest(&bytes) ^ digest(&[7u8; 64])).count_ones()
        });
        let average = changed.sum::<u32>() as f64 / 512.0;
        assert!((60.0..68.0).contains(&average), "{average}");
    }

    #[test]
    fn the_digest_of_known_inputs_does_not_change() {
        // Members of different versions compare hashes, so the function must not change.
        assert_eq!(format!("{:032x}", digest(b"")), GOLDEN_EMPTY);
        assert_eq!(format!("{:032x}", digest(b"quorate")), GOLDEN_NAME);
    }

    const GOLDEN_EMPTY: &str = "7293c9d5d54aab66631f2788f747bbbf";
    const GOLDEN_NAME: &str = "a4110067e3672e9ca518ad9318fdf810";
}
