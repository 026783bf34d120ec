//! How much address space LMDB reserves for a state. The file of the state can never grow beyond that.
//!
//! A process may map several states at once: the current one, a defragmented copy or snapshot that will replace it, and
//! an old one that a reader still uses. On 64-bit systems there is enough address space for that.
//!
//! On 32-bit systems a process has 2 to 4 GiB in total. So the default leaves space for three maps beside the
//! application, and the maximum is 1 GiB. If the system cannot reserve the requested size, `lmdb` tries half of the
//! size, and then half again.

use crate::lmdb::MAP_STEP;

/// The size if the application does not set one.
pub(crate) const DEFAULT: u64 = default_with(usize::BITS);
/// The smallest size that an application may set.
pub(super) const MIN: u64 = 16 << 20;

const fn default_with(pointer_bits: u32) -> u64 {
    if pointer_bits < 64 { 512 << 20 } else { 128 << 30 }
}

const fn max_with(pointer_bits: u32) -> u64 {
    // On 64-bit systems the maximum is 64 TiB (2^46 bytes), so that a map fits into the address space of a process,
    // which has only 47 or 48 bits.
    if pointer_bits < 64 { 1 << 30 } else { 64 << 40 }
}

/// Returns the size to reserve if the application asks for `asked` bytes. The result is a multiple of the page size,
/// and fits into a `usize`.
pub(crate) fn to_reserve(asked: u64) -> usize {
    let bytes = to_reserve_with(usize::BITS, asked);
    usize::try_from(bytes).expect("the most that is reserved fits a pointer")
}

fn to_reserve_with(pointer_bits: u32, asked: u64) -> u64 {
    asked.min(max_with(pointer_bits)).next_multiple_of(MAP_STEP as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The address space of a 32-bit process on most systems.
    const SPACE_OF_32_BITS: u64 = 2 << 30;

    #[test]
    fn the_default_on_32_bits_leaves_space_for_two_more_maps_and_the_application() {
        let bytes = to_reserve_with(32, default_with(32));
        assert_eq!(bytes, 512 << 20);
        assert!(3 * bytes < SPACE_OF_32_BITS);
        assert_eq!(to_reserve_with(64, default_with(64)), 128 << 30);
    }

    #[test]
    fn every_map_size_is_rounded_to_whole_pages_and_fits_the_address_space() {
        for asked in [MIN, MIN + 1, (1 << 30) - 1, (1 << 32) - 1, 128 << 30, u64::MAX] {
            for bits in [32, 64] {
                let bytes = to_reserve_with(bits, asked);
                assert_eq!(bytes % (64 << 10), 0, "{asked} with {bits} bits");
                assert!(bytes >= asked.min(1 << 30), "{asked} with {bits} bits");
                assert!(u128::from(bytes) < 1 << (bits - 1), "{asked} with {bits} bits");
            }
        }
        assert_eq!(to_reserve(MIN), 16 << 20);
    }
}
