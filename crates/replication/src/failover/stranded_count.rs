//! Counts the stranded writes of a recorded outage.
//!
//! Tested by `cluster_tests/regions/outages.rs` of `meridian-node`.

use crate::context::Replication;
use crate::failover::drain_proof::other_active_regions;
use crate::failover::failback::shared_tables;
use meridian_admin::backend::AdminError;
use meridian_admin::types::StrandedTables;
use meridian_base::boxed;
use meridian_control::outages::{History, Outage, Stranded, StrandedWrites};
use meridian_partition::replica::STRANDED_KEPT;
use std::ops::Range;

/// How much earlier than a router another region may notice that a region is failing.
const DETECTION_MS_MAX: u64 = 5_000;

impl Replication {
    #[boxed]
    pub async fn count_stranded(&self, outage: &Outage) -> Result<Stranded, AdminError> {
        let global = self.node.control.global_state();
        let region = outage.region.as_str();
        let arrival = arrival_period(global.outages(), outage);
        let shared = shared_tables(&global, region).into_keys().collect();
        let (mut writes, _) = self.stranded_writes_of(region, &shared, arrival.start).await?;
        writes.retain(|write| write.found_ms < Some(arrival.end));
        let spans = StrandedTables::of(writes).tables;
        let tables = spans.into_iter().map(|(table, span)| {
            let rpo_ms = span.rpo_ms(outage.began_ms);
            let is_truncated = span.writes >= STRANDED_KEPT;
            (table, StrandedWrites { writes: span.writes, rpo_ms, is_truncated })
        });
        // A region that has left service lists nothing, and may be the only one that received a write.
        let listing = other_active_regions(&self.node.control.global_state(), region);
        let is_complete = global.tables_of(region).all(|(_, table, _)| {
            table.replicas.len() == 1 || listing.get(&table.table).is_some_and(|it| !it.is_empty())
        });
        let ended_ms = outage.ended_ms().unwrap_or(outage.began_ms);
        Ok(Stranded { ended_ms, is_complete, tables: tables.collect() })
    }
}

/// The period in which the other regions received the stranded writes of this outage, and of no other.
fn arrival_period(history: &History, outage: &Outage) -> Range<u64> {
    let others = || history.outages.iter().filter(|it| it.region == outage.region);
    let earlier = others().filter(|it| it.began_ms < outage.began_ms);
    let mut start = earlier.filter_map(|it| it.ended_ms()).fold(outage.restored_ms, u64::max);
    if outage.was_witnessed() {
        start = start.max(outage.began_ms.saturating_sub(DETECTION_MS_MAX));
    }
    let later = others().map(|it| it.began_ms).filter(|began_ms| *began_ms > outage.began_ms);
    start..later.min().unwrap_or(u64::MAX).max(outage.ended_ms().unwrap_or(0))
}
