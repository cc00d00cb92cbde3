//! Finds the partition of a key, and follows splits that the catalog has not finished yet.
//!
//! # Invariants
//!
//! - A request goes to a pending child only after the parent has refused one as `WrongPartition`, which proves that
//!   the parent is sealed. No request therefore waits for the region group to finish a split.
//! - One round of a scatter never divides its entries between a parent and its children.
//!
//! Tested by `cluster_tests/splits` of `meridian-node`.

use super::{BACKOFF_MAX, BACKOFF_MIN, Items, REQUEST_TIMEOUT};
use crate::messages::items::{ItemRequest, ItemResponse};
use crate::refused::ItemError;
use crate::tasks::backoff::Backoff;
use futures_util::future::join_all;
use meridian_base::{PartitionId, TableId};
use meridian_control::region::{Catalog, PartitionRecord, Stage};
use meridian_model::KeyRange;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Paces the retries of a request whose partition has been split, or whose table is being moved.
#[derive(Default)]
pub struct Rerouting(Option<(rt::Instant, Backoff)>);

impl Rerouting {
    /// Waits before the request is routed again. The first retry is immediate.
    pub async fn wait(&mut self) -> Result<(), ItemError> {
        match &mut self.0 {
            None => {
                self.0 = Some((rt::now() + REQUEST_TIMEOUT, Backoff::new(BACKOFF_MIN, BACKOFF_MAX)))
            }
            Some((deadline, _)) if rt::now() >= *deadline => return Err(ItemError::Unavailable),
            Some((_, backoff)) => backoff.wait().await,
        }
        Ok(())
    }
}

impl Items {
    pub(super) fn note_sealed(&self, id: PartitionId) {
        let catalog = self.catalog();
        let mut sealed = self.sealed.lock().expect("the lock is not poisoned");
        sealed.insert(id);
        sealed.retain(|id| {
            catalog.partition(*id).is_some_and(|record| record.stage != Stage::Retired)
        });
    }

    fn is_sealed(&self, id: PartitionId) -> bool {
        self.sealed.lock().expect("the lock is not poisoned").contains(&id)
    }

    /// The partition that serves an encoded key, as far as this node knows.
    pub fn route<'c>(
        &self,
        catalog: &'c Catalog,
        table: TableId,
        key: &[u8],
    ) -> Option<&'c Arc<PartitionRecord>> {
        route(catalog, table, key, |id| self.is_sealed(id))
    }

    /// As [`Items::route`], for a range of keys. The partitions are in key order.
    pub(crate) fn route_range(
        &self,
        table: TableId,
        range: &KeyRange,
    ) -> Vec<Arc<PartitionRecord>> {
        let catalog = self.catalog();
        let mut found = Vec::new();
        for listed in catalog.partitions_over(table, range) {
            match children(&catalog, &listed, |id| self.is_sealed(id)) {
                None => found.push(listed),
                Some(both) => found.extend(
                    both.into_iter().filter(|record| record.range.overlaps(range)).cloned(),
                ),
            }
        }
        found
    }

    /// Sends each entry to the leader of its key's partition, in one request per partition and in the given order.
    /// The entries of a partition that turns out to be split are grouped again.
    pub async fn scatter<T: Clone>(
        &self,
        table: TableId,
        mut entries: Vec<T>,
        key_of: impl Fn(&T) -> &[u8],
        request_of: impl Fn(Vec<T>) -> ItemRequest,
    ) -> Result<Vec<ItemResponse>, ItemError> {
        let mut responses = Vec::new();
        let mut rerouting = Rerouting::default();
        loop {
            let catalog = self.catalog();
            // Another request may discover a seal meanwhile. A child would then receive the later entries before the
            // earlier ones, which its parent refuses, and an index would skip those as already applied.
            let sealed = self.sealed.lock().expect("the lock is not poisoned").clone();
            let mut parts: BTreeMap<PartitionId, Vec<T>> = BTreeMap::new();
            for entry in std::mem::take(&mut entries) {
                let partition = route(&catalog, table, key_of(&entry), |id| sealed.contains(&id))
                    .ok_or(ItemError::NoTable)?;
                parts.entry(partition.id).or_default().push(entry);
            }
            let sent = parts.into_iter().map(|(id, part)| {
                let request = request_of(part.clone());
                async move { (self.send_to_partition(table, id, &request).await, part) }
            });
            for (response, part) in join_all(sent).await {
                match response {
                    Err(ItemError::Moved) => entries.extend(part),
                    response => responses.push(response?),
                }
            }
            if entries.is_empty() {
                return Ok(responses);
            }
            rerouting.wait().await?;
        }
    }
}

/// The pending children of a partition, if it is known to be sealed.
fn children<'c>(
    catalog: &'c Catalog,
    parent: &PartitionRecord,
    is_sealed: impl Fn(PartitionId) -> bool,
) -> Option<[&'c Arc<PartitionRecord>; 2]> {
    if parent.stage != Stage::Splitting || !is_sealed(parent.id) {
        return None;
    }
    let [left, right] = catalog.state().split_of(parent)?.children;
    Some([catalog.partition(left)?, catalog.partition(right)?])
}

fn route<'c>(
    catalog: &'c Catalog,
    table: TableId,
    key: &[u8],
    is_sealed: impl Fn(PartitionId) -> bool,
) -> Option<&'c Arc<PartitionRecord>> {
    let listed = catalog.partition_at(table, key)?;
    match children(catalog, listed, is_sealed) {
        None => Some(listed),
        Some(children) => children.into_iter().find(|child| child.range.contains(key)),
    }
}
