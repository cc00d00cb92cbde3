//! How the tasks that open replicas obtain the items of a restored partition.

use futures_util::future::BoxFuture;
use meridian_partition::{BulkLoad, PartitionSpec};
use std::sync::Arc;

pub struct LoadRequest {
    pub spec: PartitionSpec,
    /// Gives exclusive access to the replica. Work that continues after its future is dropped must hold it.
    pub guard: Arc<dyn Send + Sync>,
}

/// Loads the items of a partition, and retries until it has all of them. It returns `None` if it fails after other
/// replicas have restored the partition.
pub type Loader = Box<dyn Fn(LoadRequest) -> BoxFuture<'static, Option<BulkLoad>> + Send + Sync>;
