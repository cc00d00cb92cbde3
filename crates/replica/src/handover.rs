//! Orders the consumers of a child's change log after those of its parent.
//!
//! # Invariants
//!
//! - A consumer's cursor passes a child's birth position only after the sealed parent has dropped its cursor for
//!   that consumer. A parent drops it only at the end of its log, and thus after its own birth position.
//!
//! Tested by `cluster_tests/splits` of `meridian-node`.

use crate::context::NodeContext;
use crate::messages::regions::{RegionsRequest, RegionsResponse};
use crate::partitions::hosting::HostedPartition;
use crate::partitions::pipeline::InternalRequest;
use crate::refused::Refused;
use crate::tasks::backoff::Backoff;
use meridian_base::{PartitionId, Position, boxed};
use meridian_partition::{Consumer, Marks};
use meridian_runtime as rt;
use std::time::Duration;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long a local replica of the parent is relied on before the other replicas are asked as well.
const LOCAL_ONLY: Duration = Duration::from_millis(500);

/// Why a consumer cannot begin to read a partition's change log.
#[derive(Debug, thiserror::Error)]
pub enum ConsumerError {
    /// The cursor could not be advanced past the partition's birth position.
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error("the consumer was dropped")]
    Dropped,
}

impl NodeContext {
    /// Waits until a consumer may read a partition's change log, and returns its cursor.
    #[boxed]
    pub async fn await_parent(
        &self,
        hosted: &HostedPartition,
        consumer: Consumer,
    ) -> Result<Position, ConsumerError> {
        let began = rt::now();
        let mut backoff = Backoff::new(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        while let Some(birth) = hosted.replica.marks().awaited_birth(consumer) {
            if self.has_drained(birth.parent, consumer, began.elapsed() < LOCAL_ONLY).await {
                hosted.execute_internal(InternalRequest::Cursor(consumer, birth.position)).await?;
            } else {
                backoff.wait().await;
            }
        }
        hosted.cursor(consumer).ok_or(ConsumerError::Dropped)
    }

    /// Whether the parent has dropped a consumer's cursor. Any sealed replica can prove that, because a sealed
    /// partition gains no cursor but that of a stream.
    async fn has_drained(
        &self,
        parent: PartitionId,
        consumer: Consumer,
        prefers_local: bool,
    ) -> bool {
        rt::planted!(
            EarlyIndexHandover,
            if matches!(consumer, Consumer::Index(_)) {
                return true;
            }
        );
        let has_dropped = |marks: &Marks| !marks.cursors.contains_key(&consumer);
        self.parent_satisfies(parent, prefers_local, &has_dropped).await
    }

    /// Whether a parent has been removed, or the marks of one of its sealed replicas satisfy a stable condition. With
    /// `prefers_local`, other nodes are asked only if this one has no replica.
    #[boxed]
    pub async fn parent_satisfies(
        &self,
        parent: PartitionId,
        prefers_local: bool,
        condition: &(dyn Fn(&Marks) -> bool + Sync),
    ) -> bool {
        let proves = |marks: &Marks| marks.seal.is_some() && condition(marks);
        // The child is in the catalog, so a parent that is not has been removed.
        let Some(record) = self.catalog().partition(parent).cloned() else { return true };
        match self.hosting.marks(parent) {
            Some(marks) if proves(&marks) => return true,
            Some(_) if prefers_local => return false,
            Some(_) | None => {}
        }
        let request = RegionsRequest::SealedMarks { partition: parent.0 };
        for voter in
            record.replicas.voters.iter().filter(|id| **id != self.id() && self.is_alive(**id))
        {
            if let Ok(RegionsResponse::Marks(bytes)) = self.call_regions(*voter, &request).await
                && Marks::decode(&bytes).is_ok_and(|marks| proves(&marks))
            {
                return true;
            }
        }
        false
    }
}
