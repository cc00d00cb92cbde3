//! Limits the concurrent writes of an import, by their number and by the size of their items.

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

pub const WRITES_MAX: usize = 64;
/// A write holds its item in decoded form, which is about 20 times as large for a nested document.
const ITEM_BYTES_MAX: usize = 1 << 20;

/// The writes in flight, each of which ends with a `T`.
pub struct ImportWindow<'a, T> {
    /// Each write also returns the size of its item.
    writes: FuturesUnordered<BoxFuture<'a, (usize, T)>>,
    item_bytes: usize,
}

impl<'a, T: 'a> ImportWindow<'a, T> {
    pub fn empty() -> Self {
        ImportWindow { writes: FuturesUnordered::new(), item_bytes: 0 }
    }

    pub fn is_full(&self) -> bool {
        self.writes.len() >= WRITES_MAX || self.item_bytes >= ITEM_BYTES_MAX
    }

    pub fn push(&mut self, item_bytes: usize, write: impl Future<Output = T> + Send + 'a) {
        debug_assert!(!self.is_full(), "the writes of an import exceed their bound");
        self.item_bytes += item_bytes;
        self.writes.push(write.map(move |outcome| (item_bytes, outcome)).boxed());
    }

    /// Waits until a write ends. Returns `None` if none is in flight.
    pub async fn next_outcome(&mut self) -> Option<T> {
        let (item_bytes, outcome) = self.writes.next().await?;
        self.item_bytes -= item_bytes;
        Some(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_items_fill_the_window_sooner() {
        for (item_bytes, expected) in [(100, WRITES_MAX), (400 << 10, 3)] {
            let mut window = ImportWindow::empty();
            let mut writes = 0;
            while !window.is_full() {
                window.push(item_bytes, std::future::ready(()));
                writes += 1;
            }
            assert_eq!(writes, expected);
            assert_eq!(window.next_outcome().await, Some(()));
            assert!(!window.is_full());
        }
    }
}
