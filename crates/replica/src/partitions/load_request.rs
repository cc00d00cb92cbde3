//! How the tasks that open replicas obtain the items of a restored partition.

use futures_util::future::BoxFuture;
use meridian_partition::{BulkLoad, PartitionSpec};
use std::sync::Arc;

pub struct LoadRequest {
    pub spec: PartitionSpec,
    /// Keeps other tasks from the replica. Work that continues after its future is dropped must hold it.
    pub guard: Arc<dyn Send + Sync>,
}

/// Retries until it has all items. It returns none if it fails after the partition was restored by other replicas.
pub type Loader = Box<dyn Fn(LoadRequest) -> BoxFuture<'static, Option<BulkLoad>> + Send + Sync>;
