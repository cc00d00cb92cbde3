//! Limits the rate of restores in bytes per second.

use meridian_replica::pacer::Pacer;
use meridian_runtime as rt;
use std::sync::Arc;

/// A throttled restore may read this many times as fast as it writes.
const READ_RATE_FACTOR: u64 = 4;

/// The combined rate limit of a node's restores.
pub struct RateLimit {
    /// How many replicas process the same bytes, of which each counts its share.
    replicas: u64,
    pacer: Arc<Pacer>,
    /// Held during a read.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl RateLimit {
    /// `limit` is in bytes per second, and must be at least 1.
    pub fn new(limit: u64) -> Self {
        RateLimit { replicas: 1, pacer: Arc::new(Pacer::new(limit)), reading: Arc::default() }
    }

    /// The same limit for a bulk load, so that a table is restored as fast as if only its leaders did the work.
    pub fn shared_by(&self, replicas: u64) -> Self {
        let pacer = Arc::clone(&self.pacer);
        let reading = Arc::clone(&self.reading);
        RateLimit { replicas, pacer, reading }
    }

    /// Waits until the earlier reads and writes are within the limit, and charges `bytes` against it.
    pub async fn write(&self, bytes: u64) {
        rt::sleep_until(self.pacer.reserve(bytes / self.replicas)).await;
    }

    /// Runs reads one at a time. Each is charged afterwards, when its size is known.
    pub async fn read<E>(
        &self,
        read: impl Future<Output = Result<Option<Vec<u8>>, E>>,
    ) -> Result<Option<Vec<u8>>, E> {
        let _turn = self.reading.lock().await;
        self.write(0).await;
        let read = read.await?;
        self.pacer
            .reserve(read.as_ref().map_or(0, Vec::len) as u64 / READ_RATE_FACTOR / self.replicas);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn bytes_take_their_time_also_where_many_wait_and_none_is_saved_up() {
        let rate_limit = RateLimit::new(1000);
        let begin = rt::now();
        let passed = || begin.elapsed().as_millis();
        let write = || async {
            rate_limit.write(500).await;
            passed()
        };
        assert_eq!(tokio::join!(write(), write(), write()), (0, 500, 1000));
        rt::sleep(Duration::from_secs(9)).await;
        assert_eq!((write().await, write().await), (10_000, 10_500));
        let read = || async {
            let when = async { Ok::<_, ()>((passed() > 0).then(|| vec![0; 4000])) };
            rate_limit.read(when).await.unwrap().unwrap();
            passed()
        };
        assert_eq!(tokio::join!(read(), read(), read()), (11_000, 12_000, 13_000));
        assert_eq!(write().await, 14_000);
    }
}
