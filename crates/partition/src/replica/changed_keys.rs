//! The keys of a replica's latest changes, with which a cache of its items catches up. They are not stored.

use meridian_base::Position;

/// Recording stops if the keys reach this size before the cache collects them.
const BYTES_MAX: usize = 1 << 20;

pub(super) struct ChangedKeys {
    after: Position,
    keys: Vec<Vec<u8>>,
    bytes: usize,
}

impl ChangedKeys {
    pub fn after(position: Position) -> Self {
        ChangedKeys { after: position, keys: Vec::new(), bytes: 0 }
    }

    /// Records the key of the next position.
    pub fn with_key(mut self, key: &[u8]) -> Option<Self> {
        self.bytes += key.len() + size_of::<Vec<u8>>();
        self.keys.push(key.to_vec());
        (self.bytes <= BYTES_MAX).then_some(self)
    }

    /// Returns the distinct keys, or `None` unless they cover exactly the changes in `(after, upto]`.
    pub fn between(mut self, after: Position, upto: Position) -> Option<Vec<Vec<u8>>> {
        let is_complete = self.after == after && after.0 + self.keys.len() as u64 == upto.0;
        self.keys.sort_unstable();
        self.keys.dedup();
        is_complete.then_some(self.keys)
    }
}
