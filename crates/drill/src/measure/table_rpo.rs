//! The RPO of an application table in a trial, from what the steps did to its copies and what the failbacks listed.
//!
//! # Invariants
//!
//! - Zero needs a failback that listed nothing, or a trial that neither took a copy away nor cut it off.
//! - The RPO of a table whose only copy was lost is unbounded, although the drill brings that copy back.
//!
//! Tested below.

use std::collections::{BTreeMap, BTreeSet};

use meridian_admin::types::Figure;

use crate::faults::timeline::{Event, EventKind, TrialLog};
use crate::measure::rpo_rto::MS;
use crate::report::TableRpo;
use crate::scenario::Operation;

/// One region's copy of a table, before the fault.
#[derive(Debug, Clone, Default)]
pub struct CopyRisk {
    /// No other region has all of its items.
    pub is_only_copy: bool,
    /// The routers are known to commit the table's writes in other regions.
    pub is_standby: bool,
    /// The most that another copy lagged behind it. Absent if that is not known.
    pub unreplicated_ms: Option<u64>,
}

/// The copies of a table, before the fault.
#[derive(Debug, Clone, Default)]
pub struct TableCopies {
    pub by_region: BTreeMap<String, CopyRisk>,
    pub is_strong: bool,
}

/// Whether the step took its region away without a handover.
fn is_loss(event: &Event) -> bool {
    let is_planned = event.kind == EventKind::Operation(Operation::Evacuate);
    event.is_outage && event.done.is_some() && !is_planned
}

impl TableCopies {
    /// Whether the table had a copy in a region that the trial lost. `None` if it lost no region.
    pub fn has_lost_copy(&self, log: &TrialLog) -> Option<bool> {
        let losses = log.events.iter().filter(|event| is_loss(event));
        losses.map(|event| self.by_region.contains_key(&event.region)).max()
    }

    /// `listed` is what the failbacks listed for the table. `peers` are the other ends of the links with a fault.
    pub fn rpo(&self, listed: TableRpo, log: &TrialLog, peers: &BTreeSet<String>) -> TableRpo {
        let mut worst = listed;
        let faults = log.events.iter().filter(|event| event.kind == EventKind::Fault).count();
        let is_beside_link = faults == 1
            && !peers.is_empty()
            && peers.iter().all(|peer| !self.by_region.contains_key(peer));
        for event in &log.events {
            let region = &event.region;
            let Some(copy) = self.by_region.get(region).filter(|_| !self.is_strong) else {
                continue;
            };
            if is_loss(event) && copy.is_only_copy {
                return TableRpo::of_only_copy(region);
            }
            let has_failback = log.failbacks.iter().any(|failback| failback.region == *region);
            let unlisted = Figure::unknown(format!(
                "{region} needed no failback, so nothing listed the writes that only it had"
            ));
            let rpo_ms = if is_loss(event) && !has_failback {
                let value = copy.unreplicated_ms.filter(|_| copy.is_standby);
                value.map_or(unlisted.clone(), |value| Figure::AtMost { value })
            } else if event.cuts_replication && self.by_region.len() > 1 && !is_beside_link {
                // After several faults, a failback need not list the writes that an earlier one delayed.
                if has_failback && faults == 1 {
                    continue;
                }
                self.rpo_during_cut(event, log)
            } else {
                continue;
            };
            let stranded = if has_failback { Figure::measured(0) } else { unlisted };
            worst = worst.max(TableRpo { stranded, rpo_ms });
        }
        worst
    }

    /// The lag grows by at most the duration of the cut.
    fn rpo_during_cut(&self, cut: &Event, log: &TrialLog) -> Figure {
        let cut_ms = cut.ended.unwrap_or(log.healing_began).saturating_sub(cut.began) / MS;
        let lags: Option<Vec<u64>> =
            self.by_region.values().map(|copy| copy.unreplicated_ms).collect();
        match lags.and_then(|lags| lags.into_iter().max()) {
            Some(lag_ms) => Figure::AtMost { value: lag_ms.saturating_add(cut_ms) },
            None => Figure::unknown("replication was cut, and its lag before that is not known"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::timeline::Failback;
    use crate::measure::rpo_rto::SECOND;

    fn copies(regions: &[&str]) -> TableCopies {
        let is_only_copy = regions.len() == 1;
        let copy = CopyRisk { is_only_copy, is_standby: false, unreplicated_ms: Some(40) };
        let by_region = regions.iter().map(|region| ((*region).to_owned(), copy.clone())).collect();
        TableCopies { by_region, is_strong: false }
    }

    /// A step in region `a` that lasts for 12 s.
    fn log(change: fn(&mut Event), has_failback: bool) -> TrialLog {
        let mut event = Event {
            region: "a".to_owned(),
            began: SECOND,
            done: Some(SECOND),
            ended: Some(13 * SECOND),
            kind: EventKind::Fault,
            is_outage: false,
            cuts_replication: false,
        };
        change(&mut event);
        let failback = Failback { region: "a".to_owned(), left_ms: 0, stranded: Vec::new() };
        let failbacks = if has_failback { vec![failback] } else { Vec::new() };
        TrialLog { events: vec![event], failbacks, ..TrialLog::default() }
    }

    fn rpo_ms(copies: &TableCopies, log: &TrialLog) -> Figure {
        copies.rpo(TableRpo::measured(0, 0), log, &BTreeSet::new()).rpo_ms
    }

    #[test]
    fn a_cut_without_a_failback_is_bounded_by_its_duration() {
        let cut = |has_failback| log(|event| event.cuts_replication = true, has_failback);
        let mut global = copies(&["a", "b"]);
        assert_eq!(rpo_ms(&global, &cut(false)), Figure::AtMost { value: 12_040 });
        assert_eq!(rpo_ms(&global, &cut(true)), Figure::measured(0));
        assert_eq!(rpo_ms(&copies(&["b", "c"]), &cut(false)), Figure::measured(0));
        let other_link =
            global.rpo(TableRpo::measured(0, 0), &cut(false), &["c".to_owned()].into());
        assert_eq!(other_link, TableRpo::measured(0, 0));
        assert_eq!(global.has_lost_copy(&cut(false)), None);
        global.by_region.insert("c".to_owned(), CopyRisk::default());
        assert!(matches!(rpo_ms(&global, &cut(false)), Figure::Unknown { .. }));
    }

    #[test]
    fn a_lost_copy_needs_a_failback_and_another_copy() {
        let loss = |has_failback| log(|event| event.is_outage = true, has_failback);
        let global = copies(&["a", "b"]);
        assert_eq!(rpo_ms(&global, &loss(true)), Figure::measured(0));
        assert!(matches!(rpo_ms(&global, &loss(false)), Figure::Unknown { .. }));
        assert!(matches!(rpo_ms(&copies(&["a"]), &loss(true)), Figure::Unbounded { .. }));
        assert_eq!(global.has_lost_copy(&loss(true)), Some(true));
        assert_eq!(copies(&["b"]).has_lost_copy(&loss(true)), Some(false));
    }

    #[test]
    fn an_evacuation_loses_no_copy() {
        let evacuate = |event: &mut Event| {
            event.kind = EventKind::Operation(Operation::Evacuate);
            event.is_outage = true;
        };
        assert_eq!(rpo_ms(&copies(&["a"]), &log(evacuate, true)), Figure::measured(0));
        assert_eq!(copies(&["a"]).has_lost_copy(&log(evacuate, true)), None);
    }
}
