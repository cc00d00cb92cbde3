//! The indexes of the bundles that a node has read. Bundles never change, and a restore needs all of them for each
//! of its partitions.

use bytes::Bytes;
use meridian_archive::{BundledSegment, ObjectName};
use meridian_base::PartitionId;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The contents of bundles are cached up to this size, and their indexes up to twice as much.
const CONTENT_BYTES_MAX: usize = 32 * 1024 * 1024;
const UNUSED_MAX: Duration = Duration::from_secs(150);

#[derive(Clone)]
pub struct Bundle {
    pub name: ObjectName,
    /// The segments with their offsets, ordered by partition.
    segments: Vec<(BundledSegment, u64)>,
    /// The first bytes of the object, or empty if they are not cached.
    pub start: Bytes,
}

impl Bundle {
    /// `segments` are in stored order, from `offset` on.
    pub fn new(
        name: ObjectName,
        segments: &[BundledSegment],
        mut offset: u64,
        start: Bytes,
    ) -> Self {
        let located = segments.iter().map(|segment| {
            let end = offset.saturating_add(segment.bytes);
            (*segment, std::mem::replace(&mut offset, end))
        });
        let mut segments: Vec<_> = located.collect();
        segments.sort_by_key(|(segment, _)| segment.watermark.partition);
        let start = if segments.is_empty() { Bytes::new() } else { start };
        Bundle { name, segments, start }
    }

    pub fn segments(&self) -> impl Iterator<Item = &BundledSegment> {
        self.segments.iter().map(|(segment, _)| segment)
    }

    pub fn segments_of(&self, of: PartitionId) -> impl Iterator<Item = &(BundledSegment, u64)> {
        let first = self.segments.partition_point(|(one, _)| one.watermark.partition < of);
        self.segments.iter().skip(first).take_while(move |(one, _)| one.watermark.partition == of)
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(self.segments.as_slice()) + self.start.len()
    }
}

#[derive(Default)]
pub struct BundleCache {
    /// Held while missing indexes are read, so that concurrent readers do not repeat the requests.
    pub loading: tokio::sync::Mutex<()>,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    /// The bundles by prefix and name, with the time of the last use.
    bundles: BTreeMap<(String, ObjectName), (Arc<Bundle>, rt::Instant)>,
    bytes: usize,
}

impl BundleCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().expect("the lock is not poisoned")
    }

    pub fn get(&self, prefix: &str, name: ObjectName) -> Option<Arc<Bundle>> {
        let mut entries = self.entries();
        let (bundle, used) = entries.bundles.get_mut(&(prefix.to_owned(), name))?;
        *used = rt::now();
        Some(Arc::clone(bundle))
    }

    pub fn insert(&self, prefix: &str, mut bundle: Bundle) -> Arc<Bundle> {
        let mut entries = self.entries();
        if entries.bytes >= CONTENT_BYTES_MAX {
            bundle.start = Bytes::new();
        }
        let bundle = Arc::new(bundle);
        if entries.bytes < 2 * CONTENT_BYTES_MAX {
            entries.bytes += bundle.memory_bytes();
            entries
                .bundles
                .insert((prefix.to_owned(), bundle.name), (Arc::clone(&bundle), rt::now()));
        }
        bundle
    }

    /// Makes the next reader download a bundle again, which may have been repaired by then.
    pub fn remove(&self, prefix: &str, name: ObjectName) {
        self.entries().bundles.remove(&(prefix.to_owned(), name));
    }

    pub fn evict_unused(&self) {
        let mut entries = self.entries();
        entries.bundles.retain(|_, (_, used)| used.elapsed() < UNUSED_MAX);
        entries.bytes = entries.bundles.values().map(|(bundle, _)| bundle.memory_bytes()).sum();
    }
}
