//! The sizes of partitions, including those without a replica on this node.
//!
//! # Invariants
//!
//! - A caller waits at most [`TIMEOUT`]. Partitions that no node has reported by then are omitted.
//!
//! Tested by `cluster_tests/tables/indexes.rs`.

use crate::context::NodeContext;
use crate::messages::regions::{Contents, RegionsRequest, RegionsResponse};
use futures_util::future::join_all;
use meridian_api::backend::Size;
use meridian_base::{NodeId, PartitionId, boxed};
use meridian_control::region::PartitionRecord;
use meridian_partition::header::Marks;
use meridian_partition::{Consumer, Header};
use meridian_runtime as rt;
use std::collections::BTreeMap;
use std::time::Duration;

/// The total time for asking the other replicas of a partition.
const TIMEOUT: Duration = Duration::from_millis(500);

impl Contents {
    pub fn of(header: &Header, marks: &Marks) -> Self {
        let local = header.local.iter().map(|held| (held.entries, held.bytes));
        let indexed = marks.cursors.iter().filter_map(|(consumer, position)| match consumer {
            Consumer::Index(id) => Some((*id, position.0)),
            Consumer::Region(_)
            | Consumer::Stream
            | Consumer::Archive
            | Consumer::Backup
            | Consumer::Foreign(..)
            | Consumer::Copy(_) => None,
        });
        let sizes = std::iter::once((header.items, header.item_bytes)).chain(local).collect();
        Contents { sizes, indexed: indexed.collect() }
    }

    /// The size of the items and of the local index entries.
    pub fn bytes(&self) -> u64 {
        self.sizes.iter().map(|(_, bytes)| bytes).sum()
    }
}

/// The total size of partitions. `number` is an index into [`Contents::sizes`].
pub fn total_size(
    known: &BTreeMap<PartitionId, Contents>,
    partitions: &[PartitionId],
    number: usize,
) -> Size {
    let mut size = Size::default();
    for (items, bytes) in partitions.iter().filter_map(|id| known.get(id)?.sizes.get(number)) {
        size.items += items;
        size.bytes += bytes;
    }
    size
}

impl NodeContext {
    /// The contents of partitions, from the local replica if there is one, and otherwise from another node.
    #[boxed]
    pub async fn collect_contents(
        &self,
        partitions: Vec<PartitionId>,
    ) -> BTreeMap<PartitionId, Contents> {
        let catalog = self.catalog();
        let contents_of = async |id: PartitionId| match self.hosting.current_contents(id).await {
            Some(contents) => Some(contents),
            None => self.ask_contents(catalog.partition(id)?).await,
        };
        let requests = partitions.into_iter().map(|id| {
            let split = catalog.partition(id).and_then(|record| catalog.state().split_of(record));
            let contents_of = &contents_of;
            async move {
                let mut contents = contents_of(id).await?;
                // A sealed parent has transferred its counts to its children.
                let is_empty = contents.sizes.first().is_none_or(|(items, _)| *items == 0);
                for child in split.filter(|_| is_empty).into_iter().flat_map(|split| split.children)
                {
                    let sizes = contents_of(child).await.into_iter().flat_map(|child| child.sizes);
                    for (sum, (entries, bytes)) in contents.sizes.iter_mut().zip(sizes) {
                        *sum = (sum.0 + entries, sum.1 + bytes);
                    }
                }
                Some((id, contents))
            }
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Asks the voters in turn, beginning with the connected ones and the probable leader. Each gets an equal share of
    /// the timeout.
    async fn ask_contents(&self, partition: &PartitionRecord) -> Option<Contents> {
        let mut voters = partition.replicas.voters.clone();
        let is_silent = |id: NodeId| !self.peers.link(id).connected;
        voters.sort_by_key(|id| (is_silent(*id), Some(*id) != partition.first_leader));
        let timeout = TIMEOUT.checked_div(u32::try_from(voters.len()).ok()?)?;
        let request = RegionsRequest::Contents { partition: partition.id.0 };
        for voter in voters {
            let response = rt::timeout(timeout, self.call_regions(voter, &request)).await;
            if let Ok(Ok(RegionsResponse::Contents(contents))) = response {
                return Some(contents);
            }
        }
        None
    }
}
