//! The stranded writes of the application's own tables, which no client of the drill has seen.
//!
//! Their age comes from their versions, and so from the nodes' clocks. This is the only figure of a drill that does.
//!
//! Tested below.

use std::collections::BTreeMap;

use meridian_admin::types::{StrandedOutcome, StrandedSpan};

use crate::cluster::admin::StrandedWrite;
use crate::faults::timeline::{Course, Failback};
use crate::report::{TableExposure, TrialReport};

/// By how much the clocks of the drill and the nodes may differ when a write is attributed to a fault.
const CLOCKS_APART_MS: u64 = 1_000;

/// The writes of tables other than the drill's `own`. A failback also lists those that arrived late in earlier incidents.
fn writes_of_trial<'a>(failback: &'a Failback, own: &str) -> Vec<&'a StrandedWrite> {
    let is_of_trial = |write: &&StrandedWrite| {
        write.table != own
            && write.found_ms.is_none_or(|at| at + CLOCKS_APART_MS >= failback.left_ms)
    };
    failback.stranded.iter().filter(is_of_trial).collect()
}

/// Adds what the failbacks listed for tables other than the drill's `own` to the trial's RPO and its stranded writes.
pub fn add_user_tables(course: &Course, own: &str, report: &mut TrialReport) {
    let mut tables = BTreeMap::new();
    let mut worst_ms = None;
    for failback in &course.failbacks {
        let mut span = StrandedSpan::default();
        for write in writes_of_trial(failback, own) {
            let (stranded, conflicts) = tables.entry(write.table.clone()).or_insert((0, 0));
            *stranded += 1;
            *conflicts += u64::from(write.outcome == StrandedOutcome::Overwritten);
            span.add(write.written_ms, write.found_ms);
        }
        if span.writes == 0 {
            continue;
        }
        worst_ms = worst_ms.max(Some(span.rpo_ms(failback.left_ms)));
        let is_elsewhere = report.region.as_ref().is_some_and(|other| *other != failback.region);
        report.region = (!is_elsewhere).then(|| failback.region.clone());
    }
    if let Some(rpo_ms) = worst_ms {
        report.add_user_tables(tables, rpo_ms as f64);
    }
}

/// The RPO of each of those tables that had stranded writes.
pub fn exposure_by_table(course: &Course, own: &str) -> BTreeMap<String, TableExposure> {
    let mut tables: BTreeMap<String, TableExposure> = BTreeMap::new();
    for failback in &course.failbacks {
        let mut spans: BTreeMap<&str, StrandedSpan> = BTreeMap::new();
        for write in writes_of_trial(failback, own) {
            spans.entry(&write.table).or_default().add(write.written_ms, write.found_ms);
        }
        for (table, span) in spans {
            let exposure = tables.entry(table.to_owned()).or_default();
            exposure.stranded += span.writes;
            exposure.rpo_ms = exposure.rpo_ms.max(span.rpo_ms(failback.left_ms));
        }
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::admin::stranded;
    use crate::report::Trial;
    use meridian_admin::types::StrandedOutcome::{Merged, Overwritten};
    use meridian_admin::types::{StrandedOutcome, StrandedWrite};

    fn write(
        table: &str,
        ms: u64,
        outcome: StrandedOutcome,
        found_ms: Option<u64>,
    ) -> StrandedWrite {
        StrandedWrite {
            table: table.to_owned(),
            version: format!("{ms}:3@1.0"),
            outcome,
            found_ms,
            ..Default::default()
        }
    }

    #[test]
    fn writes_that_keep_arriving_promptly_do_not_lengthen_the_rpo() {
        let stranded =
            stranded(&[100_000, 120_000].map(|ms| write("orders", ms, Merged, Some(ms + 700))));
        let failbacks = vec![Failback { region: "a".into(), left_ms: 100_000, stranded }];
        let mut report = TrialReport::default();
        add_user_tables(&Course { failbacks, ..Course::default() }, "drill", &mut report);
        assert_eq!(report.trial.rpo_ms, 700.0);
    }

    #[test]
    fn each_table_has_its_own_rpo() {
        let listed = [("orders", 95_000), ("orders", 99_000), ("carts", 99_900), ("drill", 1)];
        let listed = listed.map(|(table, ms)| write(table, ms, Merged, Some(120_000)));
        let failback =
            Failback { region: "a".into(), left_ms: 100_000, stranded: stranded(&listed) };
        let course = Course { failbacks: vec![failback], ..Course::default() };
        let tables = exposure_by_table(&course, "drill");
        let found: Vec<_> =
            tables.iter().map(|(name, one)| (name.as_str(), one.stranded, one.rpo_ms)).collect();
        assert_eq!(found, [("carts", 1, 100), ("orders", 2, 5_000)]);
    }

    #[test]
    fn the_rpo_is_the_larger_of_the_two_figures() {
        let listed = [
            write("orders", 95_000, Merged, None),
            write("orders", 99_000, Overwritten, Some(120_000)),
            write("orders", 10_000, Merged, Some(12_000)),
            write("drill", 50_000, Merged, None),
        ];
        let failback =
            Failback { region: "a".into(), left_ms: 100_000, stranded: stranded(&listed) };
        let course = Course { failbacks: vec![failback], ..Course::default() };
        for (own_ms, expected_ms) in [(20.0, 5_000.0), (9_000.0, 9_000.0)] {
            let trial = Trial { rpo_ms: own_ms, rpo_writes: 1, ..Trial::default() };
            let mut report = TrialReport { trial, ..TrialReport::default() };
            add_user_tables(&course, "drill", &mut report);
            let Trial { rpo_ms, rpo_writes, stranded, merged, overwritten, .. } = report.trial;
            assert_eq!(
                (rpo_ms, rpo_writes, stranded, merged, overwritten),
                (expected_ms, 3, 2, 1, 1)
            );
            assert_eq!(report.measures["rpo_ms_user_tables"], 5_000.0);
            assert_eq!(report.measures["rpo_ms_drill_table"], own_ms);
        }
    }
}
