//! Tracks whether work tends to arrive in batches.
//!
//! Yielding to ready tasks before forming a batch makes batches larger, but only adds latency if
//! work arrives one item at a time.

/// Which of the last eight batches had more than one member.
#[derive(Debug, Clone, Copy, Default)]
pub struct BatchHistory(u8);

impl BatchHistory {
    pub fn note_batch(&mut self, members: usize) {
        self.0 = (self.0 << 1) | u8::from(members > 1);
    }

    /// Whether a recent batch had several members, so that the first member of the next one should wait for others.
    pub fn expects_batch(self) -> bool {
        self.0 != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batching_is_expected_until_eight_batches_had_one_member() {
        let mut batch_history = BatchHistory::default();
        assert!(!batch_history.expects_batch());
        batch_history.note_batch(2);
        for _ in 0..8 {
            assert!(batch_history.expects_batch());
            batch_history.note_batch(1);
        }
        assert!(!batch_history.expects_batch());
    }
}
