//! Waits for the writes that other regions have acknowledged, so that a backup has them or knows that it may not.
//!
//! Tested by `cluster_tests/backup/currency.rs` of `meridian-node`.

use crate::context::Replication;
use meridian_base::{boxed, is_ahead_of_clock};
use meridian_control::feature_level::Feature;
use meridian_control::region::TableRecord;
use meridian_geo::ReceivedTimestamps;
use meridian_runtime as rt;
use std::time::Duration;

/// Enough for the closed timestamps of idle and sleeping partitions, and less than a router waits for a response.
const TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Replication {
    /// Returns the time up to which this region has the other regions' writes to a table: at least that of the call, unless
    /// the wait has timed out. Returns `None` if no other region writes to it, or the feature level cannot record that.
    #[boxed]
    pub async fn await_earlier_writes(&self, table: &TableRecord) -> Option<u64> {
        let (own, global) = (self.regions.own(), self.control.global_state());
        let writers = self.regions.writers(table.id);
        // The move to a write region has proven that it has all earlier writes.
        if writers.is_empty() || table.write_region().is_some_and(|it| it.is(own)) {
            return None;
        }
        let writer = table.write_region().and_then(|it| global.regions().get(it.region.as_ref()?));
        let writers = writer.map_or(writers, |writer| vec![writer.id.number]);
        let (now_ms, deadline) = (self.options.clock.now_ms(), rt::now() + TIMEOUT);
        loop {
            let status = self.standing_in(own, table.id..=table.id).await;
            let heard = status.received_of(table.id);
            let stored = table
                .partitions
                .iter()
                .filter_map(|id| self.hosting.marks(*id))
                .collect::<Vec<_>>();
            let received = ReceivedTimestamps::new(
                stored.iter().flat_map(|it| it.received.values()).chain(&heard),
            );
            // A complete replica has what preceded its creation.
            let closed_ms = |writer: &u16| {
                let closed_ms = received.closed(*writer, &[], None).map(|it| it.ms());
                // A timestamp that is ahead of the clock does not tell when the missing writes were made.
                let is_evidence = |ms: &u64| {
                    !is_ahead_of_clock(*ms, self.options.clock.now_ms())
                        && status.parked_delay_ms(table.id, *writer).is_none()
                };
                closed_ms.filter(is_evidence).unwrap_or(table.created_ms.min(now_ms))
            };
            let received_ms = writers.iter().map(closed_ms).min()?;
            if received_ms > now_ms || rt::now() >= deadline {
                return global
                    .feature_level()
                    .allows(Feature::BackupCurrency)
                    .then_some(received_ms);
            }
            rt::sleep(POLL_INTERVAL).await;
        }
    }
}
