//! The stranded writes of the application's own tables, which no client of the drill has seen.
//!
//! Their age comes from their versions, and so from the nodes' clocks. No other figure of a drill uses those clocks.
//!
//! Tested below.

use std::collections::BTreeMap;

use meridian_admin::types::{StrandedOutcome, StrandedSpan, WriteTimes};

use crate::cluster::admin::StrandedWrite;
use crate::faults::timeline::{Failback, TrialLog};
use crate::report::{TableRpo, TrialReport};

/// By how much the clocks of the drill and the nodes may differ when a write is attributed to a fault.
const CLOCKS_APART_MS: u64 = 1_000;

/// The trial's stranded writes in tables other than the drill's `drill_table`. A failback also lists writes of earlier
/// incidents that arrived late, and those are omitted.
fn writes_of_trial<'a>(failback: &'a Failback, drill_table: &str) -> Vec<&'a StrandedWrite> {
    let is_of_trial = |write: &&StrandedWrite| {
        write.table != drill_table
            && write.found_ms.is_none_or(|found_ms| found_ms + CLOCKS_APART_MS >= failback.left_ms)
    };
    failback.stranded.iter().filter(is_of_trial).collect()
}

fn times_of(write: &StrandedWrite) -> WriteTimes {
    WriteTimes { written_ms: write.written_ms, found_ms: write.found_ms }
}

/// Adds what the failbacks listed for tables other than the drill's `drill_table` to the trial's RPO and its stranded writes.
pub fn add_user_tables(log: &TrialLog, drill_table: &str, report: &mut TrialReport) {
    let mut tables = BTreeMap::new();
    let mut worst_ms = None;
    for failback in &log.failbacks {
        let mut times = Vec::new();
        for write in writes_of_trial(failback, drill_table) {
            let (stranded, conflicts) = tables.entry(write.table.clone()).or_insert((0, 0));
            *stranded += 1;
            *conflicts += u64::from(write.outcome == StrandedOutcome::Overwritten);
            times.push(times_of(write));
        }
        let span = StrandedSpan::of(&times);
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

/// What the failbacks listed, for each application table that had stranded writes.
pub fn rpo_by_table(log: &TrialLog, drill_table: &str) -> BTreeMap<String, TableRpo> {
    let mut tables: BTreeMap<String, TableRpo> = BTreeMap::new();
    for failback in &log.failbacks {
        let mut times: BTreeMap<&str, Vec<WriteTimes>> = BTreeMap::new();
        for write in writes_of_trial(failback, drill_table) {
            times.entry(&write.table).or_default().push(times_of(write));
        }
        for (table, times) in times {
            let span = StrandedSpan::of(&times);
            let listed = tables.entry(table.to_owned()).or_insert(TableRpo::measured(0, 0));
            let rpo_ms = listed.rpo_ms.lower_bound().max(span.rpo_ms(failback.left_ms));
            *listed = TableRpo::measured(listed.stranded.lower_bound() + span.writes, rpo_ms);
        }
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::admin::stranded_writes;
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
        let stranded = stranded_writes(
            &[100_000, 120_000].map(|ms| write("orders", ms, Merged, Some(ms + 700))),
        );
        let failbacks = vec![Failback { region: "a".into(), left_ms: 100_000, stranded }];
        let mut report = TrialReport::default();
        add_user_tables(&TrialLog { failbacks, ..TrialLog::default() }, "drill", &mut report);
        assert_eq!(report.trial.rpo_ms, 700.0);
    }

    #[test]
    fn a_write_after_the_failback_does_not_lengthen_the_rpo() {
        let rpo_with_prompt_write_at = |ms: u64| {
            let stranded = stranded_writes(&[
                write("orders", 99_900, Merged, Some(118_000)),
                write("orders", ms, Merged, Some(ms + 60)),
            ]);
            let failbacks = vec![Failback { region: "a".into(), left_ms: 100_000, stranded }];
            rpo_by_table(&TrialLog { failbacks, ..TrialLog::default() }, "drill").remove("orders")
        };
        assert_eq!(rpo_with_prompt_write_at(137_000), Some(TableRpo::measured(2, 100)));
        let before_arrival = rpo_with_prompt_write_at(117_900);
        assert_eq!(before_arrival, Some(TableRpo::measured(2, 18_000)));
    }

    #[test]
    fn each_table_has_its_own_rpo() {
        let listed = [("orders", 95_000), ("orders", 99_000), ("carts", 99_900), ("drill", 1)];
        let listed = listed.map(|(table, ms)| write(table, ms, Merged, Some(120_000)));
        let failback =
            Failback { region: "a".into(), left_ms: 100_000, stranded: stranded_writes(&listed) };
        let log = TrialLog { failbacks: vec![failback], ..TrialLog::default() };
        let tables = rpo_by_table(&log, "drill");
        assert_eq!(tables.len(), 2);
        assert_eq!(tables["carts"], TableRpo::measured(1, 100));
        assert_eq!(tables["orders"], TableRpo::measured(2, 5_000));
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
            Failback { region: "a".into(), left_ms: 100_000, stranded: stranded_writes(&listed) };
        let log = TrialLog { failbacks: vec![failback], ..TrialLog::default() };
        for (own_ms, expected_ms) in [(20.0, 5_000.0), (9_000.0, 9_000.0)] {
            let trial = Trial { rpo_ms: own_ms, rpo_writes: 1, ..Trial::default() };
            let mut report = TrialReport { trial, ..TrialReport::default() };
            add_user_tables(&log, "drill", &mut report);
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
