//! Compares every item of a source table with its target, in bounded memory.
//!
//! The source is scanned, and each item is looked up in the target. The target is then scanned for other items. Both
//! scans sum the hashes of the keys in buckets, and only the keys of buckets whose sums differ are looked up in the source.
//!
//! # Invariants
//!
//! - Items are compared as values: the notation of a number and the order of a set do not matter.
//! - An expired item that only one side has does not count as a difference, because either side may delete it at any
//!   time.
//!
//! Tested by `tests/operations/migration/test_migrate.py`.

use crate::items::{Key, MAX_SIZE_ITEMS_PER_READ, Segment, Table};
use crate::pair::{Sides, TableNames, TablePair};
use crate::tables::{describe, expiry_attribute};
use futures_util::future::try_join_all;
use meridian_client::now_ms;
use meridian_model::{AttributeValue, Item};
use serde::Serialize;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The differences that are kept and checked again.
const KEPT_DIFFERENCES_MAX: usize = 10_000;
const BUCKETS: usize = 1 << 16;
/// How often `verify` checks the differences again, because changes may be in flight.
const RECHECKS: u32 = 3;
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time to live ignores a timestamp that is more than five years old.
const EXPIRY_AGE_S_MAX: u64 = 5 * 365 * 24 * 60 * 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    OnlyInSource,
    OnlyInTarget,
    Different,
}

#[derive(Debug, Clone, Serialize)]
pub struct Difference {
    /// As DynamoDB JSON.
    pub key: Key,
    pub kind: DifferenceKind,
}

#[derive(Debug, Clone, Default)]
pub struct Comparison {
    /// The items of the source.
    pub items: u64,
    pub different_items: u64,
    /// The differences, up to [`KEPT_DIFFERENCES_MAX`].
    pub differences: Vec<Difference>,
}

impl Comparison {
    fn add(&mut self, key: &Key, kind: DifferenceKind) {
        self.different_items += 1;
        if self.differences.len() < KEPT_DIFFERENCES_MAX {
            self.differences.push(Difference { key: key.clone(), kind });
        }
    }
}

/// Compares two tables, which may be in use. `progress` counts the compared items.
pub async fn verify(
    sides: &Arc<Sides>,
    names: &TableNames,
    progress: &AtomicU64,
) -> anyhow::Result<Comparison> {
    let source = describe(&sides.source, &names.source).await?;
    let target = describe(&sides.target, &names.target).await?;
    let pair = TablePair::new(sides, names, &source, &target)?;
    let comparer = Comparer::new(&pair).await?;
    let mut comparison = comparer.compare(progress).await?;
    for _ in 0..RECHECKS {
        let kept = comparison.differences.len() as u64;
        if kept == 0 || kept < comparison.different_items {
            break;
        }
        tokio::time::sleep(RECHECK_INTERVAL).await;
        comparison = comparer.recheck(&comparison).await?;
    }
    Ok(comparison)
}

pub struct Comparer<'a> {
    pair: &'a TablePair,
    expiry_attribute: Option<String>,
}

impl<'a> Comparer<'a> {
    pub async fn new(pair: &'a TablePair) -> anyhow::Result<Self> {
        let expiry_attribute = expiry_attribute(&pair.source.service, &pair.source.name).await?;
        Ok(Comparer { pair, expiry_attribute })
    }

    fn is_expired(&self, item: &Item) -> bool {
        let value = self.expiry_attribute.as_ref().and_then(|name| item.get(name));
        let Some(AttributeValue::N(seconds)) = value else { return false };
        let age_s = seconds.floor_u64().and_then(|seconds| (now_ms() / 1000).checked_sub(seconds));
        age_s.is_some_and(|age_s| age_s <= EXPIRY_AGE_S_MAX)
    }

    fn difference(&self, source: Option<&Item>, target: Option<&Item>) -> Option<DifferenceKind> {
        match (source, target) {
            (Some(source), Some(target)) => (source != target).then_some(DifferenceKind::Different),
            (Some(item), None) => (!self.is_expired(item)).then_some(DifferenceKind::OnlyInSource),
            (None, Some(item)) => (!self.is_expired(item)).then_some(DifferenceKind::OnlyInTarget),
            (None, None) => None,
        }
    }

    pub async fn compare(&self, progress: &AtomicU64) -> anyhow::Result<Comparison> {
        let TablePair { source, target, .. } = self.pair;
        let comparison = Mutex::new(Comparison::default());
        let record_difference = |key: &Key, kind: Option<DifferenceKind>| {
            kind.map(|kind| comparison.lock().expect("the lock is not poisoned").add(key, kind))
        };
        let sums = Vec::from_iter((0..BUCKETS).map(|_| AtomicU64::new(0)));
        let hasher = RandomState::new();
        let bucket = |key: &Key| {
            let hash = hasher.hash_one(key);
            (&sums[hash as usize % BUCKETS], hash)
        };
        let items = self.for_each_page(source, async |page| {
            let keys = Vec::from_iter(page.iter().map(|item| source.key_of(item)));
            let found = target.get(&keys).await?;
            for (key, item) in keys.iter().zip(&page) {
                record_difference(key, self.difference(Some(item), found.get(key)));
            }
            for (sum, hash) in found.keys().map(bucket) {
                sum.fetch_add(hash, Ordering::Relaxed);
            }
            progress.fetch_add(page.len() as u64, Ordering::Relaxed);
            Ok(())
        });
        let items = items.await?;
        self.for_each_page(target, async |page| {
            for (sum, hash) in page.iter().map(|item| bucket(&target.key_of(item))) {
                sum.fetch_sub(hash, Ordering::Relaxed);
            }
            Ok(())
        })
        .await?;
        if sums.iter().any(|sum| sum.load(Ordering::Relaxed) != 0) {
            self.for_each_page(target, async |page| {
                let unexpired = page.iter().filter(|item| !self.is_expired(item));
                let keys = unexpired.map(|item| target.key_of(item));
                let keys =
                    Vec::from_iter(keys.filter(|key| bucket(key).0.load(Ordering::Relaxed) != 0));
                let found = source.get(&keys).await?;
                for key in keys.iter().filter(|key| !found.contains_key(*key)) {
                    record_difference(key, Some(DifferenceKind::OnlyInTarget));
                }
                Ok(())
            })
            .await?;
        }
        Ok(Comparison { items, ..comparison.into_inner().expect("the lock is not poisoned") })
    }

    /// Compares only the items that differed.
    async fn recheck(&self, earlier: &Comparison) -> anyhow::Result<Comparison> {
        let mut comparison = Comparison { items: earlier.items, ..Comparison::default() };
        let mut keys = Vec::from_iter(earlier.differences.iter().map(|it| it.key.clone()));
        keys.sort_unstable();
        keys.dedup();
        for keys in keys.chunks(MAX_SIZE_ITEMS_PER_READ) {
            let source = self.pair.source.get(keys).await?;
            let target = self.pair.target.get(keys).await?;
            for key in keys {
                if let Some(kind) = self.difference(source.get(key), target.get(key)) {
                    comparison.add(key, kind);
                }
            }
        }
        Ok(comparison)
    }

    /// Scans a table in parallel, and returns the number of its items.
    async fn for_each_page(
        &self,
        table: &Table,
        visit: impl AsyncFn(Vec<Item>) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let total = self.pair.sides.options.segments;
        let visit = &visit;
        let scan = |number: usize| async move {
            let mut segment = Segment::new(number, total, None);
            let mut items = 0;
            loop {
                let _permit = self.pair.scan_permit().await;
                let page = table.scan(&mut segment).await?;
                items += page.len() as u64;
                visit(page).await?;
                if segment.after.is_none() {
                    return anyhow::Ok(items);
                }
            }
        };
        Ok(try_join_all((0..total).map(scan)).await?.into_iter().sum())
    }
}
