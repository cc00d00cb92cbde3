//! Compressed bytes: the uncompressed length followed by an LZ4 block.
//!
//! # Invariants
//!
//! - Decompressed data always has the recorded length.
//! - No memory is allocated based on an unchecked length.
//!
//! Tested below, and by the crates that store compressed bytes.

/// Compression must save at least one in this many bytes to be worth the cost of decompression.
const SAVING_DIVISOR: usize = 8;
/// The size of the sample that is compressed first, to decide whether a long input is worth compressing.
const SAMPLE_BYTES: usize = 16 * 1024;

/// Compresses `plain` if that saves at least an eighth. For a long input, a sample from the middle is tried first,
/// because incompressible data takes as long to process as compressible data.
///
/// # Panics
///
/// As [`pack`].
pub fn pack_if_shorter(plain: &[u8]) -> Option<Vec<u8>> {
    let shorter = |packed: usize, plain: usize| packed <= plain - plain / SAVING_DIVISOR;
    if plain.len() >= 4 * SAMPLE_BYTES {
        let sample = &plain[plain.len() / 2..][..SAMPLE_BYTES];
        if !shorter(pack(sample).len(), SAMPLE_BYTES) {
            return None;
        }
    }
    Some(pack(plain)).filter(|packed| shorter(packed.len(), plain.len()))
}

/// Compresses `plain`. Incompressible data grows by 4 bytes, plus one byte in 255.
///
/// # Panics
///
/// When `plain` has 4 GiB or more.
pub fn pack(plain: &[u8]) -> Vec<u8> {
    let bytes = u32::try_from(plain.len()).expect("callers pack less than 4 GiB");
    let mut packed = bytes.to_be_bytes().to_vec();
    packed.extend_from_slice(&lz4_flex::block::compress(plain));
    packed
}

/// Decompresses data of at most `bytes_max` bytes. The error describes the defect in the input.
pub fn unpack(packed: &[u8], bytes_max: usize) -> Result<Vec<u8>, &'static str> {
    let (length, block) = packed.split_first_chunk::<4>().ok_or("its content is truncated")?;
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if length > bytes_max {
        return Err("its content is longer than allowed");
    }
    let plain = lz4_flex::block::decompress(block, length)
        .map_err(|_| "its content cannot be decompressed")?;
    if plain.len() == length { Ok(plain) } else { Err("its content has the wrong length") }
}

#[cfg(test)]
mod tests {
    use super::{SAMPLE_BYTES, pack, pack_if_shorter, unpack};
    use proptest::prelude::*;

    /// `length` bytes, of which all but one in `zeros_in` are noise.
    fn noise(length: usize, zeros_in: usize) -> Vec<u8> {
        let mut state = 1u64;
        let mut next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state.to_be_bytes()[0]
        };
        let blocks = (0..length).map(|at| if at / 64 % zeros_in == 0 { 0 } else { next() });
        blocks.collect()
    }

    #[test]
    fn what_saves_little_stays_as_it_is() {
        for length in [SAMPLE_BYTES, 16 * SAMPLE_BYTES] {
            assert_eq!(pack_if_shorter(&noise(length, 16)), None);
            let plain = noise(length, 4);
            let packed = pack_if_shorter(&plain).expect("a quarter of it is zeros");
            assert!(packed.len() < length * 7 / 8);
            assert_eq!(unpack(&packed, length), Ok(plain));
        }
        assert_eq!(pack_if_shorter(&[]), None);
    }

    proptest! {
        #[test]
        fn what_is_packed_is_unpacked(plain: Vec<u8>, times in 1usize..64) {
            let plain = plain.repeat(times);
            prop_assert_eq!(unpack(&pack(&plain), plain.len()), Ok(plain.clone()));
            if let Some(less) = plain.len().checked_sub(1) {
                prop_assert!(unpack(&pack(&plain), less).is_err());
            }
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
            let _ = unpack(&bytes, 1 << 20);
        }
    }
}
