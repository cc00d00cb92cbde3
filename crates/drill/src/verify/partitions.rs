//! Decides how many partitions are read concurrently.

use futures_util::future::try_join_all;

use crate::cluster::admin::PartitionView;

/// The time for a partition up to this size is mostly round trips. Larger ones would compete for a node's processors,
/// and their digests could time out.
const SMALL_BYTES_MAX: u64 = 1 << 20;
const CONCURRENT_MAX: usize = 8;

/// The results of `read`, in the order of the partitions.
pub async fn read_all<'p, T, F: Future<Output = anyhow::Result<T>>>(
    partitions: &'p [PartitionView],
    read: impl Fn(&'p PartitionView) -> F,
) -> anyhow::Result<Vec<T>> {
    let are_small = partitions
        .iter()
        .all(|partition| partition.bytes.is_some_and(|bytes| bytes <= SMALL_BYTES_MAX));
    let mut results = Vec::new();
    for batch in partitions.chunks(if are_small { CONCURRENT_MAX } else { 1 }) {
        results.extend(try_join_all(batch.iter().map(&read)).await?);
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Duration, Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn only_small_partitions_are_read_concurrently() {
        for (bytes, seconds) in [(Some(0), 2), (Some(SMALL_BYTES_MAX + 1), 9), (None, 9)] {
            let view = |partition| PartitionView {
                table: "t".into(),
                partition,
                region: "eu".into(),
                leader: None,
                replicas: Vec::new(),
                is_available: true,
                bytes,
            };
            let partitions = Vec::from_iter((0..9).map(view));
            let began = Instant::now();
            let read = read_all(&partitions, |partition| async move {
                sleep(Duration::from_secs(1)).await;
                Ok(partition.partition)
            });
            assert_eq!(read.await.unwrap(), Vec::from_iter(0..9));
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
