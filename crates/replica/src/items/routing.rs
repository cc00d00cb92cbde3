//! Finds the partition of a key, and follows splits that the catalog has not finished yet.
//!
//! # Invariants
//!
//! - A request goes to a pending child only after the parent has refused one as `Elsewhere`, which proves that
//!   the parent is sealed. No request therefore waits for the region group to finish a split.
//!
//! Tested by `cluster_tests/splits` of `meridian-node`.

use super::{BACKOFF_MAX, BACKOFF_MIN, Items, REQUEST_TIMEOUT};
use crate::messages::items::{ItemAnswer, ItemRequest};
use crate::refused::ItemError;
use crate::tasks::backoff::Backoff;
use futures_util::future::join_all;
use meridian_base::{PartitionId, TableId};
use meridian_control::region::{Catalog, PartitionRecord, Stage};
use meridian_model::KeyRange;
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Paces the attempts of a request that meets a split.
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
        let mut sealed = self.sealed.lock().expect("no holder panics");
        sealed.insert(id);
        sealed.retain(|id| catalog.partition(*id).is_some_and(|one| one.stage != Stage::Retired));
    }

    /// The pending children of a partition, if it is known to be sealed.
    fn children<'c>(
        &self,
        catalog: &'c Catalog,
        of: &PartitionRecord,
    ) -> Option<[&'c Arc<PartitionRecord>; 2]> {
        if of.stage != Stage::Splitting
            || !self.sealed.lock().expect("no holder panics").contains(&of.id)
        {
            return None;
        }
        let [left, right] = catalog.state().split_of(of)?.children;
        Some([catalog.partition(left)?, catalog.partition(right)?])
    }

    /// The partition that serves an encoded key, as far as this node knows.
    pub fn route<'c>(
        &self,
        catalog: &'c Catalog,
        table: TableId,
        key: &[u8],
    ) -> Option<&'c Arc<PartitionRecord>> {
        let listed = catalog.partition_at(table, key)?;
        match self.children(catalog, listed) {
            None => Some(listed),
            Some(children) => children.into_iter().find(|child| child.range.contains(key)),
        }
    }

    /// The same for a range of keys, in order.
    pub(crate) fn route_range(
        &self,
        table: TableId,
        range: &KeyRange,
    ) -> Vec<Arc<PartitionRecord>> {
        let (catalog, mut found) = (self.catalog(), Vec::new());
        for listed in catalog.partitions_over(table, range) {
            match self.children(&catalog, &listed) {
                None => found.push(listed),
                Some(both) => {
                    found.extend(both.into_iter().filter(|one| one.range.overlaps(range)).cloned())
                }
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
    ) -> Result<Vec<ItemAnswer>, ItemError> {
        let (mut answers, mut rerouting) = (Vec::new(), Rerouting::default());
        loop {
            let catalog = self.catalog();
            let mut parts: BTreeMap<PartitionId, Vec<T>> = BTreeMap::new();
            for entry in std::mem::take(&mut entries) {
                let holder =
                    self.route(&catalog, table, key_of(&entry)).ok_or(ItemError::NoTable)?;
                parts.entry(holder.id).or_default().push(entry);
            }
            let sent = parts.into_iter().map(|(id, part)| {
                let request = request_of(part.clone());
                async move { (self.at_partition(table, id, &request).await, part) }
            });
            for (answer, part) in join_all(sent).await {
                match answer {
                    Err(ItemError::Moved) => entries.extend(part),
                    answer => answers.push(answer?),
                }
            }
            if entries.is_empty() {
                return Ok(answers);
            }
            rerouting.wait().await?;
        }
    }
}
