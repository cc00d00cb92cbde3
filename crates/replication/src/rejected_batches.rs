//! Remembers the batches that this node has rejected because their versions are ahead of its clock.
//!
//! Tested below.

use meridian_base::{PartitionId, TableId};
use meridian_replica::messages::regions::ParkedStatus;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

/// How long a rejected batch is still reported after it is due, while its sender repeats it.
const RESEND_MS_MAX: u64 = 3_000;

/// A table, the number of the sending region, and the sending partition.
type SenderId = (TableId, u16, PartitionId);

#[derive(Clone, Copy)]
struct RejectedBatch {
    due_ms: u64,
    delay_ms: u64,
}

/// The batch that this node has last rejected for each sender.
#[derive(Default)]
pub struct RejectedBatches(Mutex<BTreeMap<SenderId, RejectedBatch>>);

impl RejectedBatches {
    fn current(&self, now_ms: u64) -> MutexGuard<'_, BTreeMap<SenderId, RejectedBatch>> {
        let mut batches = self.0.lock().expect("the lock is not poisoned");
        batches.retain(|_, batch| now_ms < batch.due_ms.saturating_add(RESEND_MS_MAX));
        batches
    }

    pub fn record(&self, sender: SenderId, due_ms: u64, now_ms: u64) {
        let mut batches = self.current(now_ms);
        let mut delay_ms = due_ms.saturating_sub(now_ms);
        if let Some(earlier) = batches.get(&sender).filter(|earlier| earlier.due_ms > now_ms) {
            delay_ms = delay_ms.max(earlier.delay_ms);
        }
        batches.insert(sender, RejectedBatch { due_ms, delay_ms });
    }

    pub fn list(&self, now_ms: u64) -> Vec<ParkedStatus> {
        let status = |((table, origin, _), batch): (&SenderId, &RejectedBatch)| ParkedStatus {
            table: table.0,
            origin: *origin,
            delay_ms: batch.delay_ms,
            remaining_ms: batch.due_ms.saturating_sub(now_ms),
        };
        self.current(now_ms).iter().map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_batch_keeps_its_whole_delay_until_it_is_resent() {
        let batches = RejectedBatches::default();
        let sender = (TableId(1), 2, PartitionId(16));
        let reported =
            |now_ms| batches.list(now_ms).first().map(|it| (it.delay_ms, it.remaining_ms));
        batches.record(sender, 60_000, 10_000);
        batches.record(sender, 60_000, 40_000);
        assert_eq!(reported(50_000), Some((50_000, 10_000)));
        assert_eq!(reported(61_000), Some((50_000, 0)));
        assert_eq!(reported(60_000 + RESEND_MS_MAX), None);
    }
}
