//! Limits the rate of restores in bytes per second.

use meridian_replica::pacer::Pacer;
use meridian_runtime as rt;

/// A restore that is held back reads so many times as fast as it writes.
const READ_FASTER: u64 = 4;

/// How fast a node's restores are, together.
pub struct RateLimit {
    /// Bytes a second that are written.
    pub limit: u64,
    pacer: Pacer,
    /// Held by who reads.
    reading: tokio::sync::Mutex<()>,
}

impl RateLimit {
    /// So many bytes a second, at least one.
    pub fn new(limit: u64) -> Self {
        RateLimit { limit, pacer: Pacer::new(limit), reading: tokio::sync::Mutex::default() }
    }

    /// Waits until what was read or written before has had its time; these bytes take theirs from then on.
    pub async fn write(&self, bytes: u64) {
        rt::sleep_until(self.pacer.reserve(bytes)).await;
    }

    /// Reads something once its turn has come, one after the other; how many bytes it has is known only then.
    pub async fn read<E>(
        &self,
        read: impl Future<Output = Result<Option<Vec<u8>>, E>>,
    ) -> Result<Option<Vec<u8>>, E> {
        let _turn = self.reading.lock().await;
        self.write(0).await;
        let read = read.await?;
        self.pacer.reserve(read.as_ref().map_or(0, Vec::len) as u64 / READ_FASTER);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn bytes_take_their_time_also_where_many_wait_and_none_is_saved_up() {
        let (rate_limit, begin) = (RateLimit::new(1000), rt::now());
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
