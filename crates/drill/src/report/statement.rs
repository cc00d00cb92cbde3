//! The plain sentences that open a report: what clients experienced and what became of their writes.
//!
//! # Invariants
//!
//! - "Not served" is said only where the throughput was zero for about as long as the RTO.
//! - "No write was stranded" is said only if no figure and no failback of the report shows one.
//! - "Recovered" is said only of writes that were found again.
//!
//! Tested by `report/tests.rs`.

use std::collections::BTreeSet;

use super::figures::count_of;
use super::{Ending, Kind, Report, Trial, TrialReport};
use crate::measure::rpo_rto::percentile;

/// An RTO up to this is the ordinary wait for the next response, not an outage.
const OUTAGE_MS_MIN: f64 = 100.0;

impl Report {
    /// What happened, in a few plain sentences.
    pub fn statement(&self) -> String {
        let trials = self.trials.len() as u64;
        let ended = match self.ending {
            Ending::Completed => None,
            Ending::Error(_) => Some("ended with an error"),
            Ending::Aborted(_) => Some("was aborted by its stop condition"),
            Ending::Interrupted => Some("was interrupted"),
            Ending::Skipped(_) => return "The drill was skipped, and changed nothing.".to_owned(),
        };
        let mut sentences = Vec::new();
        if trials == 0 {
            let ended = ended.unwrap_or("ended");
            return format!("The drill {ended} before it completed a trial; there are no results.");
        }
        match (ended, self.kind()) {
            (Some(ended), Kind::Monitor) => sentences.push(format!("The monitor {ended}.")),
            (Some(ended), _) => {
                sentences.push(format!("The drill {ended} after {}.", count_of(trials, "trial")));
            }
            (None, _) => {}
        }
        sentences.extend([self.service(), self.data()]);
        let (stranded, conflicts) =
            self.user_tables().values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        if stranded + conflicts > 0 {
            let (stranded, conflicts) =
                (count_of(stranded, "stranded write"), count_of(conflicts, "conflict"));
            sentences.push(format!(
                "Application tables had {stranded} and {conflicts}. They count towards the RPO, with the age of their versions."
            ));
        }
        sentences.extend(self.updates());
        sentences.extend(self.table_summary());
        sentences.join(" ")
    }

    /// The sum of a measure over the trials.
    fn total(&self, name: &str) -> u64 {
        self.values(name).iter().sum::<f64>() as u64
    }

    /// What became of the updates of the counters, if there were any.
    fn updates(&self) -> Option<String> {
        self.values("lost_updates").first()?;
        let mut parts = Vec::new();
        for name in ["failover", "evacuation", "failback"] {
            let lost = self.total(&format!("lost_updates_{name}"));
            let plural = if self.trials.len() > 1 { "s" } else { "" };
            parts.extend((lost > 0).then(|| format!("{lost} in the {name}{plural}")));
        }
        Some(match parts.is_empty() {
            true => "No update was lost.".to_owned(),
            false => format!("Updates of counters were lost: {}.", parts.join(" and ")),
        })
    }

    /// The sentence for a report in which no write was missing.
    fn nothing_missing(&self) -> String {
        let stranded = self.total("updates_stranded");
        let subject = match (self.kind(), &self.ending) {
            (Kind::Monitor, _) => "None of the monitor's writes",
            _ if stranded + self.total("lost_updates") > 0 => "None of the writes of unique values",
            (_, Ending::Completed) => "No acknowledged write",
            // The failback that undoes an unfinished trial can list stranded writes.
            _ => "In the completed trials, no acknowledged write",
        };
        let counters = match stranded {
            0 => String::new(),
            _ => format!(", but the counters had {}", count_of(stranded, "stranded write")),
        };
        format!("{subject} was stranded or lost{counters}.")
    }

    fn sum(&self, of: impl Fn(&Trial) -> u64) -> u64 {
        self.trials.iter().map(|one| of(&one.trial)).sum()
    }

    fn service(&self) -> String {
        let trials = self.trials.len();
        let unrecovered = self.sum(|one| u64::from(one.rto_ms.is_none()));
        match (unrecovered, trials) {
            (0, _) => {}
            (_, 1) => return "Service did not recover while it was observed.".to_owned(),
            _ => return format!("Service did not recover in {unrecovered} of {trials} trials."),
        }
        let rto = self.values("rto_ms");
        let at = |percent| percentile(&rto, percent).unwrap_or(0.0);
        let time = match trials {
            1 if self.trials[0].has_many_faults() => format!("up to {}", seconds(at(100.0))),
            1 => seconds(at(100.0)),
            _ => format!(
                "{} (median of {trials} trials; the longest was {})",
                seconds(at(50.0)),
                seconds(at(100.0))
            ),
        };
        let ordinary = OUTAGE_MS_MIN.max(self.resolution_ms().unwrap_or(0.0));
        let failed = self.sum(|one| one.failed + one.unknown);
        let worst = self.trials.iter().find(|one| one.trial.rto_ms == Some(at(100.0)));
        match self.kind() {
            Kind::Growth => {
                let [start, end, nodes] =
                    ["partitions_at_start", "partitions_at_end", "nodes_at_end"]
                        .map(|name| self.values(name).first().copied().unwrap_or(0.0));
                let failed =
                    if failed == 0 { "no request".to_owned() } else { count_of(failed, "request") };
                format!(
                    "The table grew from {start} to {end} partitions on {nodes} nodes, and {failed} failed."
                )
            }
            Kind::Restore => format!("The restored table was readable after {time}."),
            Kind::VaultRecovery => {
                format!("A new cluster served the table in every region after {time}.")
            }
            Kind::Transactions => format!("The longest pause in transactions was {time}."),
            _ if at(100.0) <= ordinary && failed == 0 => {
                "Clients were served without an outage, and no request failed.".to_owned()
            }
            _ if at(100.0) <= ordinary => {
                format!(
                    "There was no outage, but {} failed or timed out.",
                    count_of(failed, "request")
                )
            }
            _ if worst.is_some_and(TrialReport::was_total_outage) => {
                format!("Clients were not served for {time}.")
            }
            _ => format!("Requests failed or were delayed for {time}."),
        }
    }

    fn data(&self) -> String {
        let lost = self.sum(|one| one.lost);
        let equal = self.trials.iter().all(|one| one.trial.regions_equal);
        let clean = lost == 0 && equal && self.trials.iter().all(|one| one.findings.is_empty());
        match (self.kind(), clean) {
            (Kind::Growth, true) => "Nothing was lost, duplicated or reordered.".into(),
            (Kind::Growth, false) => "The checks against the clients' history failed.".into(),
            (Kind::RegionRebuild, true) => format!(
                "The rebuilt region was complete after at most {}. Its lost disks took {} with them.",
                seconds(percentile(&self.values("rebuild_ms"), 100.0).unwrap_or(0.0)),
                count_of(self.sum(|one| one.rpo_writes), "acknowledged write")
            ),
            (Kind::RegionRebuild, false) => "The checks of the rebuilt region failed.".into(),
            (Kind::Restore, true) => "Every item was as it had been at the chosen second.".into(),
            (Kind::Restore, false) => "It did not match the clients' history.".into(),
            (Kind::VaultRecovery, true) => {
                "It had every item, the routes and the paused plan.".into()
            }
            (Kind::VaultRecovery, false) => "It did not match the lost cluster.".into(),
            (Kind::Transactions, true) => "All were atomic and serializable.".into(),
            (Kind::Transactions, false) => "The checks of their history failed.".into(),
            (Kind::Fault | Kind::Monitor, _) if equal => self.writes(lost),
            (Kind::Fault | Kind::Monitor, _) => {
                format!("{} The regions or replicas differed at the end.", self.writes(lost))
            }
        }
    }

    fn writes(&self, lost: u64) -> String {
        let missing = self.sum(|one| one.rpo_writes);
        let stranded = self.sum(|one| one.stranded);
        let pending = self.sum(|one| one.rpo_writes.saturating_sub(one.stranded + one.lost));
        let overwritten = self.sum(|one| one.stranded.saturating_sub(one.merged));
        let total = if self.trials.len() > 1 { "In total, " } else { "" };
        let were = |count| if count == 1 { "was" } else { "were" };
        let writes = |count| format!("{} {}", count_of(count, "acknowledged write"), were(count));
        if lost > 0 {
            let others = format!("; {stranded} more {} stranded and found again", were(stranded));
            return format!(
                "{total}{} lost{}.",
                writes(lost),
                if stranded > 0 { &others } else { "" }
            );
        }
        if missing == 0 {
            return self.nothing_missing();
        }
        let affected = self.trials.iter().filter(|one| one.trial.rpo_writes > 0);
        let regions: BTreeSet<Option<&str>> = affected.map(|one| one.region.as_deref()).collect();
        let place = match (regions.len(), regions.first()) {
            (1, Some(Some(region))) => format!(" in {region}"),
            _ => String::new(),
        };
        let fate = match (pending, overwritten, missing) {
            (0, 0, 1) => "it was recovered".to_owned(),
            (0, 0, _) => "all were recovered".to_owned(),
            (0, _, 1) => "a newer write superseded it".to_owned(),
            (0, ..) if overwritten == missing => "newer writes superseded all of them".to_owned(),
            (0, ..) => {
                let merged = missing.saturating_sub(overwritten);
                format!(
                    "{merged} {} recovered and {overwritten} superseded by newer writes",
                    were(merged)
                )
            }
            (1, _, 1) => "it is not yet recovered".to_owned(),
            _ if pending == missing => "they are not yet recovered".to_owned(),
            (1, ..) => "1 is not yet recovered".to_owned(),
            _ => format!("{pending} are not yet recovered"),
        };
        format!("{total}{} stranded{place}; {fate}.", writes(missing))
    }
}

impl TrialReport {
    /// True for a chaos run, whose RTO does not count from the start of the timeline.
    pub(super) fn has_many_faults(&self) -> bool {
        self.measures.get("faults").is_some_and(|faults| *faults > 1.0)
    }

    /// True if no request at all was served for about as long as the RTO.
    fn was_total_outage(&self) -> bool {
        let [first, second, ..] = self.buckets[..] else { return true };
        let silent = self.buckets.split(|bucket| bucket.served > 0.0).map(<[_]>::len).max();
        // The buckets at both ends of an outage contain responses too.
        let silent_ms = (silent.unwrap_or(0) + 2) as f64 * (second.at_s - first.at_s) * 1000.0;
        silent_ms >= 0.9 * self.trial.rto_ms.unwrap_or(0.0)
    }
}

fn seconds(ms: f64) -> String {
    if ms < OUTAGE_MS_MIN { format!("{ms:.0} ms") } else { format!("{:.1} s", ms / 1000.0) }
}
