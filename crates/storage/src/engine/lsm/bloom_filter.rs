//! A blocked Bloom filter, which identifies keys that a table file definitely does not contain. The
//! bits of one key lie within 64 bytes, so a lookup costs one memory access.
//!
//! Tested below.

use xxhash_rust::xxh3::xxh3_64;

/// Bits per key, which gives a false positive rate of about 1 in 300.
const BITS_PER_KEY: usize = 14;
/// Bits that one key sets.
const BITS_SET: u32 = 7;
/// The number of 64-bit words in a cache line, which holds all bits of one key.
const LINE: usize = 8;

/// The hash that the Bloom filter uses for keys.
pub fn hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// A Bloom filter over the keys of one table file.
#[derive(Debug, Default)]
pub struct BloomFilter {
    words: Vec<u64>,
}

/// The word index and the mask of each of a key's bits within its cache line. Each bit uses 9 bits of the hash.
fn bits(hash: u64) -> impl Iterator<Item = (usize, u64)> {
    let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (0..BITS_SET).map(move |n| {
        let bit = (mixed >> (9 * n)) & 511;
        (usize::try_from(bit / 64).unwrap_or(0), 1 << (bit % 64))
    })
}

impl BloomFilter {
    /// Builds a Bloom filter over the keys with these hashes.
    pub fn of(hashes: &[u64]) -> BloomFilter {
        let lines = (hashes.len() * BITS_PER_KEY).div_ceil(64 * LINE);
        let mut filter = BloomFilter { words: vec![0; lines * LINE] };
        for hash in hashes {
            let line = filter.line(*hash);
            for (word, bit) in bits(*hash) {
                if let Some(word) = filter.words.get_mut(line + word) {
                    *word |= bit;
                }
            }
        }
        filter
    }

    /// The index of the first word in a key's cache line.
    fn line(&self, hash: u64) -> usize {
        let lines = self.words.len() / LINE;
        let at = (u128::from(hash) * lines as u128) >> 64;
        usize::try_from(at).unwrap_or(0) * LINE
    }

    /// Returns false if the file certainly has no key with this hash.
    pub fn may_contain(&self, hash: u64) -> bool {
        let line = self.line(hash);
        let Some(line) = self.words.get(line..line + LINE) else { return false };
        bits(hash).all(|(word, bit)| line[word] & bit != 0)
    }

    pub fn encode(&self) -> Vec<u8> {
        self.words.iter().flat_map(|word| word.to_be_bytes()).collect()
    }

    pub fn decode(bytes: &[u8]) -> Option<BloomFilter> {
        let (words, rest) = bytes.as_chunks::<8>();
        let is_whole = rest.is_empty() && words.len() % LINE == 0;
        is_whole.then(|| BloomFilter {
            words: words.iter().map(|word| u64::from_be_bytes(*word)).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_are_there_are_found_and_few_others() {
        let keys = |from: u32| (from..from + 50_000).map(|n| hash(&n.to_be_bytes()));
        let filter = BloomFilter::of(&keys(0).collect::<Vec<_>>());
        let filter = BloomFilter::decode(&filter.encode()).unwrap();
        assert!(keys(0).all(|hash| filter.may_contain(hash)));
        let wrong = keys(1_000_000).filter(|hash| filter.may_contain(*hash)).count();
        assert!(wrong < 250, "{wrong} of 50,000");
        assert!(!BloomFilter::of(&[]).may_contain(7) && BloomFilter::decode(&[0; 65]).is_none());
    }
}
