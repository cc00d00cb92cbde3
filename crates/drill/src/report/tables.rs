//! The results of application tables: their verdicts, and their rows and sentences in a report.
//!
//! # Invariants
//!
//! - A table misses an objective only by what was observed. One that the probe interval or a missing figure leaves open
//!   is undecided, which does not change the report's verdict.
//!
//! Tested below.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_admin::types::{TableObjective, TableOutcome, TableResult};
use serde::Serialize;

use super::Report;
use super::figures::{Rows, count_of, duration};
use crate::measure::downtime::{Availability, Downtime, Track};
use crate::measure::rpo_rto::{MS, SECOND};
use crate::workload::record::Nanos;

/// A shorter downtime may only coincide with the end of a fault.
const OUTLASTING_MIN: Nanos = SECOND;
/// Tables that the reasons of a verdict, or one note, name.
const NAMED_MAX: usize = 10;

/// The stranded writes of a table, and the time that they span.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TableExposure {
    pub(crate) stranded: u64,
    pub(crate) rpo_ms: u64,
}

/// What a table is judged by, besides its probes.
#[derive(Default)]
pub(crate) struct TableTerms<'a> {
    /// The T0 of each step, in order of time.
    pub(crate) starts: &'a [Nanos],
    /// When faults were ended, and last when the healing began. Empty for an outage that nobody injected.
    pub(crate) ends: &'a [Nanos],
    pub(crate) objective: TableObjective,
    /// Why it is not expected to fail over.
    pub(crate) exemption: Option<String>,
    /// Absent if its stranded writes are not known.
    pub(crate) exposure: Option<TableExposure>,
}

/// What happened to an application table in one trial.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct TableTrial {
    #[serde(flatten)]
    pub result: TableResult,
    /// The resolution of its RTO.
    pub probe_interval_ms: u64,
    /// The sentence about the objective that it missed.
    #[serde(skip)]
    pub(super) miss: Option<String>,
}

/// The result of comparing one figure with its limit.
enum Comparison {
    Met,
    Undecided,
    Missed(String),
}

impl TableTrial {
    pub(crate) fn judge(table: &str, track: &Track, terms: &TableTerms<'_>) -> TableTrial {
        let healing = terms.ends.last().copied().unwrap_or(Nanos::MAX);
        let availability = track.availability(terms.starts, healing);
        let (outcome, rto, note) = match &availability {
            Availability::Unknown(why) => (TableOutcome::NotMeasured, None, Some(why.clone())),
            Availability::Up => (TableOutcome::Unaffected, Some(0), None),
            Availability::Down(down) => outcome_of(down, terms),
        };
        let rto_check = terms.objective.rto_ms_max.map(|limit| {
            let is_within = |time: Nanos| time / MS <= limit;
            match (&availability, &outcome) {
                (Availability::Up, _) if is_within(track.interval) => Comparison::Met,
                (Availability::Down(down), TableOutcome::Recovered) if is_within(down.proven) => {
                    if rto.is_some_and(is_within) {
                        Comparison::Met
                    } else {
                        Comparison::Undecided
                    }
                }
                (Availability::Down(_), TableOutcome::Recovered) => {
                    Comparison::Missed(missed("RTO", &time(rto.unwrap_or(0) / MS), limit))
                }
                (Availability::Down(down), _)
                    if !is_within(down.proven) || outlasts(down, terms.ends) =>
                {
                    Comparison::Missed(missed("RTO", "without a recovery", limit))
                }
                (Availability::Unknown(_), _) => match track.observed(terms.starts, healing) {
                    Availability::Down(down) if !is_within(down.proven) => {
                        let proven = format!("at least {}", time(down.proven / MS));
                        Comparison::Missed(missed("RTO", &proven, limit))
                    }
                    _ => Comparison::Undecided,
                },
                _ => Comparison::Undecided,
            }
        });
        let rpo_check = terms.objective.rpo_ms_max.map(|limit| match terms.exposure {
            None => Comparison::Undecided,
            Some(one) if one.rpo_ms > limit => {
                Comparison::Missed(missed("RPO", &time(one.rpo_ms), limit))
            }
            // One stranded write spans no time, but it is more than an RPO of zero permits.
            Some(one) if limit == 0 && one.stranded > 0 => {
                Comparison::Missed(missed("RPO", "above 0", limit))
            }
            Some(_) => Comparison::Met,
        });
        let (mut misses, mut is_met) = (Vec::new(), false);
        let mut is_undecided = outcome == TableOutcome::NotMeasured;
        for check in rto_check.into_iter().chain(rpo_check) {
            match check {
                Comparison::Met => is_met = true,
                Comparison::Undecided => is_undecided = true,
                Comparison::Missed(text) => misses.push(text),
            }
        }
        let miss = (!misses.is_empty()).then(|| format!("Table {table}: {}.", misses.join("; ")));
        let result = TableResult {
            table: table.to_owned(),
            outcome,
            rto_ms: rto.map(|rto| rto / MS),
            rpo_ms: terms.exposure.map(|one| one.rpo_ms),
            stranded: terms.exposure.map(|one| one.stranded),
            objective: terms.objective,
            is_met: if miss.is_some() {
                Some(false)
            } else {
                (is_met && !is_undecided).then_some(true)
            },
            note,
        };
        TableTrial { result, probe_interval_ms: track.interval / MS, miss }
    }

    /// Orders results from the best to the worst.
    fn badness(&self) -> (bool, u8, Option<u64>) {
        let rank = match self.result.outcome {
            TableOutcome::NotRecovered => 4,
            TableOutcome::Unavailable => 3,
            TableOutcome::Recovered => 2,
            TableOutcome::Unaffected => 1,
            TableOutcome::NotMeasured | TableOutcome::Other(_) => 0,
        };
        (self.miss.is_some(), rank, self.result.rto_ms)
    }
}

/// Whether a table was still down at one of these times.
fn outlasts(down: &Downtime, ends: &[Nanos]) -> bool {
    let covers = |end: &Nanos| down.from <= *end && down.until.is_none_or(|until| *end <= until);
    down.has_failures && down.proven >= OUTLASTING_MIN && ends.iter().any(covers)
}

/// The outcome of a table that was down, its RTO and a note.
fn outcome_of(
    down: &Downtime,
    terms: &TableTerms<'_>,
) -> (TableOutcome, Option<Nanos>, Option<String>) {
    let healing = &terms.ends[terms.ends.len().saturating_sub(1)..];
    let is_open = down.until.is_none();
    if terms.exemption.is_some() && (is_open || outlasts(down, terms.ends)) {
        (TableOutcome::Unavailable, down.length(), terms.exemption.clone())
    } else if is_open || outlasts(down, healing) {
        let note = "it did not recover while it was observed".to_owned();
        (TableOutcome::NotRecovered, None, Some(note))
    } else {
        let is_bound = terms.ends.is_empty() && !down.has_failures;
        let note = is_bound.then(|| "no probe failed, so the RTO is an upper bound".to_owned());
        (TableOutcome::Recovered, down.length(), note)
    }
}

fn time(ms: u64) -> String {
    duration(ms as f64)
}

fn missed(figure: &str, result: &str, limit_ms: u64) -> String {
    format!("{figure} {result}, but the objective is at most {}", time(limit_ms))
}

fn label(outcome: &TableOutcome) -> String {
    outcome.as_str().replace('_', " ")
}

impl Report {
    /// The worst trial of each application table, by name.
    pub fn tables(&self) -> Vec<TableResult> {
        let mut tables: Vec<_> = self.worst_tables().into_iter().map(|one| one.result).collect();
        tables.sort_by(|one, other| one.table.cmp(&other.table));
        tables
    }

    /// The same with the worst table first. The RPO is the largest of any trial.
    pub(super) fn worst_tables(&self) -> Vec<TableTrial> {
        let mut tables: BTreeMap<&str, TableTrial> = BTreeMap::new();
        for one in self.trials.iter().flat_map(|trial| &trial.tables) {
            let worst = tables.entry(&one.result.table).or_insert_with(|| one.clone());
            let rpo_ms = worst.result.rpo_ms.max(one.result.rpo_ms);
            let stranded = worst.result.stranded.max(one.result.stranded);
            if one.badness() > worst.badness() {
                worst.clone_from(one);
            }
            (worst.result.rpo_ms, worst.result.stranded) = (rpo_ms, stranded);
        }
        let mut tables: Vec<TableTrial> = tables.into_values().collect();
        tables.sort_by_key(|one| Reverse(one.badness()));
        tables
    }

    pub(super) fn has_table_miss(&self) -> bool {
        self.trials.iter().flat_map(|trial| &trial.tables).any(|one| one.miss.is_some())
    }

    /// A sentence for each of the first tables that missed an objective.
    pub(super) fn table_misses(&self) -> Vec<String> {
        let mut misses: Vec<String> =
            self.worst_tables().into_iter().filter_map(|one| one.miss).collect();
        let omitted = misses.len().saturating_sub(NAMED_MAX) as u64;
        misses.truncate(NAMED_MAX);
        misses.extend(
            (omitted > 0)
                .then(|| format!("{} missed an objective.", count_of(omitted, "more table"))),
        );
        misses
    }

    /// The sentence of the statement, if there are application tables.
    pub(super) fn table_summary(&self) -> Option<String> {
        let tables = self.worst_tables();
        let with =
            |outcome: TableOutcome| tables.iter().filter(move |one| one.result.outcome == outcome);
        let outcomes = [
            TableOutcome::Unaffected,
            TableOutcome::Recovered,
            TableOutcome::NotRecovered,
            TableOutcome::Unavailable,
            TableOutcome::NotMeasured,
        ];
        let parts: Vec<String> = (outcomes.into_iter())
            .map(|outcome| (label(&outcome), with(outcome).count()))
            .filter(|(_, count)| *count > 0)
            .map(|(label, count)| format!("{count} {label}"))
            .collect();
        let slowest = with(TableOutcome::Recovered).max_by_key(|one| one.result.rto_ms);
        let slowest = slowest.map_or(String::new(), |one| {
            let rto = time(one.result.rto_ms.unwrap_or(0));
            format!(" The slowest to recover was {}, after {rto}.", one.result.table)
        });
        (!parts.is_empty()).then(|| format!("Application tables: {}.{slowest}", parts.join(", ")))
    }

    /// One row for each table, the worst first.
    pub(super) fn table_rows(&self) -> Rows {
        let head = ["table", "outcome", "RTO", "probe interval", "RPO", "objective", ""];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for TableTrial { result, probe_interval_ms, .. } in self.worst_tables() {
            let TableObjective { rto_ms_max, rpo_ms_max } = result.objective;
            let limits: Vec<String> = [("RTO", rto_ms_max), ("RPO", rpo_ms_max)]
                .into_iter()
                .filter_map(|(figure, limit)| Some(format!("{figure} {}", time(limit?))))
                .collect();
            let verdict = match result.is_met {
                Some(true) => "met",
                Some(false) => "MISSED",
                None if limits.is_empty() => "",
                None => "undecided",
            };
            let show = |ms: Option<u64>| ms.map_or("-".to_owned(), time);
            rows.push(vec![
                result.table,
                label(&result.outcome),
                show(result.rto_ms),
                time(probe_interval_ms),
                show(result.rpo_ms),
                limits.join(", "),
                verdict.to_owned(),
            ]);
        }
        rows
    }

    /// Each distinct note, after the tables that it concerns.
    pub(super) fn table_notes(&self) -> Vec<String> {
        let mut notes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for TableTrial { result, .. } in self.worst_tables() {
            if let Some(note) = result.note {
                notes.entry(note).or_default().push(result.table);
            }
        }
        let line = |(note, tables): (String, Vec<String>)| {
            let (named, others) = tables.split_at(tables.len().min(NAMED_MAX));
            let others = (!others.is_empty()).then(|| format!(" and {} more", others.len()));
            format!("{}{}: {note}", named.join(", "), others.unwrap_or_default())
        };
        notes.into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::downtime::{Response, probed};
    use crate::report::{Trial, TrialReport, Verdict, html, junit};
    use TableOutcome::{NotMeasured, NotRecovered, Recovered, Unaffected, Unavailable};

    /// A fault from 10 s until the healing at 50 s, and an objective of 2 s.
    fn terms() -> TableTerms<'static> {
        TableTerms {
            starts: &[10 * SECOND],
            ends: &[50 * SECOND],
            objective: TableObjective { rto_ms_max: Some(2_000), rpo_ms_max: None },
            exposure: Some(TableExposure::default()),
            ..TableTerms::default()
        }
    }

    fn judged(table: &str, interval_ms: u64, until_ms: u64, terms: &TableTerms<'_>) -> TableTrial {
        let track = probed(Track::new(interval_ms * MS, None), 0, &[0..0, 10_000..until_ms]);
        TableTrial::judge(table, &track, terms)
    }

    fn report(trials: Vec<Vec<TableTrial>>) -> Report {
        let trial = Trial { rto_ms: Some(4.0), regions_equal: true, ..Trial::default() };
        let with = |tables| TrialReport { trial: trial.clone(), tables, ..TrialReport::default() };
        Report { trials: trials.into_iter().map(with).collect(), ..Report::default() }
    }

    #[test]
    fn an_objective_is_missed_only_by_what_the_probes_prove() {
        let exempt = || TableTerms { exemption: Some("it has no replica".to_owned()), ..terms() };
        let unjudged = TableTerms { objective: TableObjective::default(), ..exempt() };
        let patient = TableObjective { rto_ms_max: Some(600_000), rpo_ms_max: None };
        let monitored = TableTerms { ends: &[], objective: patient, ..terms() };
        for (interval_ms, until_ms, terms, expected) in [
            (100, 10_000, terms(), (Unaffected, Some(true))),
            (100, 11_500, terms(), (Recovered, Some(true))),
            (100, 45_000, terms(), (Recovered, Some(false))),
            (100, 52_000, terms(), (NotRecovered, Some(false))),
            (100, 52_000, exempt(), (Unavailable, Some(false))),
            (100, 52_000, unjudged, (Unavailable, None)),
            (100, 11_500, exempt(), (Recovered, Some(true))),
            (100, 90_000, monitored, (NotRecovered, None)),
            (10_000, 11_500, terms(), (Recovered, None)),
            (25_000, 11_500, terms(), (Unaffected, None)),
            (70_000, 45_000, terms(), (NotMeasured, None)),
        ] {
            let result = judged("orders", interval_ms, until_ms, &terms).result;
            assert_eq!((result.outcome, result.is_met), expected, "{interval_ms} {until_ms}");
        }
    }

    #[test]
    fn a_refused_probe_does_not_hide_an_earlier_miss() {
        for (until_ms, is_met) in [(11_500, None), (45_000, Some(false)), (90_000, Some(false))] {
            let mut track = probed(Track::new(100 * MS, None), 0, &[0..0, 10_000..until_ms]);
            track.note(60 * SECOND, 60 * SECOND, Response::Refused("denied".to_owned()));
            let result = TableTrial::judge("orders", &track, &terms()).result;
            assert_eq!((result.outcome, result.is_met), (NotMeasured, is_met), "{until_ms}");
        }
    }

    #[test]
    fn the_rpo_is_judged_where_it_is_known() {
        let is_met = |limit, exposure: Option<(u64, u64)>| {
            let objective = TableObjective { rto_ms_max: None, rpo_ms_max: Some(limit) };
            let exposure = exposure.map(|(stranded, rpo_ms)| TableExposure { stranded, rpo_ms });
            judged("orders", 100, 11_000, &TableTerms { objective, exposure, ..terms() })
                .result
                .is_met
        };
        assert_eq!(is_met(500, Some((3, 500))), Some(true));
        assert_eq!(is_met(500, Some((3, 501))), Some(false));
        assert_eq!(is_met(0, Some((1, 0))), Some(false));
        assert_eq!(is_met(500, None), None);
    }

    #[test]
    fn the_worst_trial_of_a_table_decides_in_every_format() {
        let of = |until_ms| vec![judged("<a&b>", 100, until_ms, &terms())];
        assert_eq!(report(vec![of(11_000)]).verdict(), Verdict::Passed);
        let report = report(vec![of(11_000), of(45_000), of(10_000)]);
        assert_eq!(report.verdict(), Verdict::ObjectiveMissed);
        assert_eq!(report.tables()[0].rto_ms, Some(35_005));
        assert_eq!(report.json()["tables"][0]["probe_interval_ms"], 100);
        assert!(report.table().contains("Table <a&b>: RTO 35.0 s, but the objective is at most"));
        let (page, xml) = (html::page(&report), junit::document(&report));
        assert!(page.contains("<td>&lt;a&amp;b&gt;</td>") && !page.contains("<a&b>"), "{page}");
        assert!(xml.contains("name=\"table &lt;a&amp;b&gt;\"><failure") && !xml.contains("<a&b>"));
    }

    #[test]
    fn the_text_is_bounded_for_many_tables() {
        let table = |number: u32| judged(&format!("t{number}"), 1_000, 55_000, &terms());
        let report = report(vec![(0..500).map(table).collect()]);
        assert!(report.table().lines().count() < 100, "{}", report.table());
        assert!(html::page(&report).contains("<td>t499</td>"));
    }
}
