//! Counts the stranded writes of a recorded outage, and tells them from late changes that arrived before it.
//!
//! Tested below, and by `cluster_tests/regions/outages.rs` of `meridian-node`.

use crate::context::Replication;
use crate::failover::drain_proof::other_active_regions;
use crate::failover::stranded::{CLOCK_SKEW_MS_MAX, shared_tables};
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

/// The time from which the other regions received the stranded writes of a region whose previous failback ended at
/// `restored_ms`. Changes also arrive late at a region that was absent itself, but those were never stranded.
pub(super) fn first_arrival_ms(history: &History, region: &str, restored_ms: u64) -> u64 {
    let outages = history.outages.iter();
    let unlisted = outages.filter(|it| it.region == region && it.restored_ms == restored_ms);
    unlisted.map(|outage| arrival_period(history, outage).start).min().unwrap_or(restored_ms)
}

/// The beginning of the outage during which a region became Lost or Evacuated at `marked_ms`. An operator may mark a
/// region long after it has failed.
pub(super) fn outage_start_ms(history: &History, region: &str, marked_ms: u64) -> u64 {
    let outages = history.outages.iter().filter(|it| it.region == region);
    let lasting = outages.filter(|it| it.ended_ms().is_none_or(|ended_ms| ended_ms > marked_ms));
    lasting.map(|it| it.began_ms).fold(marked_ms, u64::min)
}

/// The period in which the other regions received the stranded writes of this outage, and of no other.
fn arrival_period(history: &History, outage: &Outage) -> Range<u64> {
    let others = || history.outages.iter().filter(|it| it.region == outage.region);
    let earlier = others().filter(|it| it.began_ms < outage.began_ms);
    let mut start = earlier.filter_map(|it| it.ended_ms()).fold(outage.restored_ms, u64::max);
    if outage.was_witnessed() {
        let noticed_ms = outage.began_ms.saturating_sub(DETECTION_MS_MAX);
        // The list tolerates a skew before its start, which must not reach back into the drain.
        let drained_ms = proven_drain_ms(outage).map(|ms| ms.saturating_add(CLOCK_SKEW_MS_MAX));
        start = start.max(drained_ms.unwrap_or(noticed_ms));
    }
    let later = others().map(|it| it.began_ms).filter(|began_ms| *began_ms > outage.began_ms);
    start..later.min().unwrap_or(u64::MAX).max(outage.ended_ms().unwrap_or(0))
}

/// The end of the drain by which the traffic left, if it did not leave by a failure. The region's earlier writes may
/// have been delayed, but each had arrived before the traffic moved.
fn proven_drain_ms(outage: &Outage) -> Option<u64> {
    let evacuated_ms = outage.evacuated_ms.filter(|_| outage.is_planned())?;
    outage.lost_ms.is_none_or(|lost_ms| lost_ms >= evacuated_ms).then_some(evacuated_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_control::collections::shared::Shared;
    use meridian_control::outages::Observation;

    const RESTORED_MS: u64 = 100_000;

    fn witnessed(region: &str, restored_ms: u64, began_ms: u64) -> Outage {
        let ended_ms = Some(began_ms + 10_000);
        let observation = Observation { began_ms, ended_ms, ..Observation::default() };
        Outage {
            region: region.to_owned(),
            restored_ms,
            began_ms,
            observations: [("router".to_owned(), observation)].into(),
            ..Outage::default()
        }
    }

    fn first_arrival(outages: &[&Outage]) -> u64 {
        let outages = outages.iter().map(|it| Shared::new((*it).clone())).collect();
        first_arrival_ms(&History { outages, ..History::default() }, "a", RESTORED_MS)
    }

    #[test]
    fn a_failback_omits_the_backlog_that_another_region_received_before_the_outage() {
        let listed = witnessed("a", 0, 50_000);
        let other = witnessed("b", RESTORED_MS, 200_000);
        let first = witnessed("a", RESTORED_MS, 300_000);
        let second = witnessed("a", RESTORED_MS, 400_000);
        let found = first_arrival(&[&listed, &other, &first, &second]);
        assert_eq!(found, first.began_ms - DETECTION_MS_MAX);
    }

    #[test]
    fn a_failback_omits_the_delayed_writes_that_an_evacuation_has_waited_for() {
        let mut evacuation = witnessed("a", RESTORED_MS, 300_000);
        evacuation.drain_began_ms = Some(300_000);
        evacuation.evacuated_ms = Some(304_000);
        assert_eq!(first_arrival(&[&evacuation]), 304_000 + CLOCK_SKEW_MS_MAX);

        let failover = witnessed("a", RESTORED_MS, 200_000);
        assert_eq!(first_arrival(&[&failover, &evacuation]), 200_000 - DETECTION_MS_MAX);

        evacuation.observations.get_mut("router").unwrap().departure = Some("silent".to_owned());
        assert_eq!(first_arrival(&[&evacuation]), 300_000 - DETECTION_MS_MAX);
    }

    #[test]
    fn an_absence_begins_with_the_outage_and_not_with_the_mark() {
        let earlier = witnessed("a", RESTORED_MS, 200_000);
        let other = Outage { lost_ms: Some(260_000), ..witnessed("b", 0, 250_000) };
        let marked = Outage { lost_ms: Some(900_000), ..witnessed("a", RESTORED_MS, 300_000) };
        let outages = [earlier, other, marked].into_iter().map(Shared::new).collect();
        let history = History { outages, ..History::default() };
        assert_eq!(outage_start_ms(&history, "a", 900_000), 300_000);
        assert_eq!(outage_start_ms(&History::default(), "a", 900_000), 900_000);
    }

    #[test]
    fn a_failback_omits_nothing_if_the_beginning_of_the_outage_is_unknown() {
        let unwitnessed =
            Outage { observations: [].into(), ..witnessed("a", RESTORED_MS, 300_000) };
        assert_eq!(first_arrival(&[&unwitnessed]), RESTORED_MS);
        assert_eq!(first_arrival(&[]), RESTORED_MS);
    }
}
