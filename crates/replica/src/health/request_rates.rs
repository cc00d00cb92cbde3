//! The request rates of the partitions that this node leads.

use meridian_base::PartitionId;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Requests per second in the last measuring interval, of the partitions that this node led throughout it.
#[derive(Debug, Default)]
pub struct RequestRates(Mutex<BTreeMap<PartitionId, u64>>);

impl RequestRates {
    pub fn replace(&self, rates: BTreeMap<PartitionId, u64>) {
        *self.0.lock().expect("the lock is not poisoned") = rates;
    }

    pub fn of(&self, partition: PartitionId) -> Option<u64> {
        self.0.lock().expect("the lock is not poisoned").get(&partition).copied()
    }
}
