//! Orders the receiver's acknowledgements. A batch is acknowledged once every target partition has committed its
//! part, and all earlier batches are acknowledged.

use meridian_base::{Hlc, PartitionId, Position};
use std::collections::{BTreeSet, VecDeque};

/// The batches of one origin partition that are being committed here.
#[derive(Debug, Clone, Default)]
pub struct Receiver {
    pending: VecDeque<PendingBatch>,
}

#[derive(Debug, Clone)]
struct PendingBatch {
    upto: Position,
    closed: Option<Hlc>,
    uncommitted_targets: BTreeSet<PartitionId>,
}

/// The progress that may be acknowledged to the origin, and stored as received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// All changes up to this position are committed.
    pub upto: Position,
    /// The closed timestamp that now holds, if a batch announced one.
    pub closed: Option<Hlc>,
}

impl Receiver {
    /// Records a batch and the target partitions to which its changes were sent.
    pub fn record_arrival(
        &mut self,
        upto: Position,
        closed: Option<Hlc>,
        targets: impl IntoIterator<Item = PartitionId>,
    ) {
        self.pending.push_back(PendingBatch {
            upto,
            closed,
            uncommitted_targets: targets.into_iter().collect(),
        });
    }

    /// Records that a target partition has committed its part of the batch that ends at `upto`.
    pub fn record_commit(&mut self, upto: Position, target: PartitionId) {
        if let Some(batch) = self
            .pending
            .iter_mut()
            .find(|b| b.upto == upto && b.uncommitted_targets.contains(&target))
        {
            batch.uncommitted_targets.remove(&target);
        }
    }

    /// Dequeues the leading batches that all their targets have committed; `None` if there are none.
    pub fn take_receipt(&mut self) -> Option<Receipt> {
        let mut receipt: Option<Receipt> = None;
        while self.pending.front().is_some_and(|batch| batch.uncommitted_targets.is_empty())
            && let Some(batch) = self.pending.pop_front()
        {
            let before = receipt.and_then(|r| r.closed);
            receipt = Some(Receipt { upto: batch.upto, closed: batch.closed.max(before) });
        }
        receipt
    }

    /// The number of batches in the queue.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_come_in_order_and_whole() {
        let left = PartitionId(16);
        let right = PartitionId(17);
        let mut receiver = Receiver::default();
        receiver.record_arrival(Position(5), Some(Hlc(50)), [left, right]);
        receiver.record_arrival(Position(9), None, [left]);
        receiver.record_arrival(Position(9), Some(Hlc(90)), []);
        receiver.record_commit(Position(9), left);
        receiver.record_commit(Position(5), left);
        assert_eq!(receiver.take_receipt(), None);
        receiver.record_commit(Position(5), right);
        assert_eq!(
            receiver.take_receipt(),
            Some(Receipt { upto: Position(9), closed: Some(Hlc(90)) })
        );
        assert!(receiver.is_empty());
    }
}
